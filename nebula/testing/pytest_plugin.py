"""Nebula's pytest plugin, with the fixture `nebula`. It costs nothing until it is used.

Once Nebula is installed, every pytest run loads this module. So it uses only what pytest 7.3 and pluggy 0.12 have.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator, Sequence
from importlib.machinery import ModuleSpec, PathFinder
from types import ModuleType
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from nebula.testing import Broker, ExternalBroker


class PlainImports:
    """Finds Nebula's modules before pytest's import hook does.

    That hook would rewrite the asserts of every module in a plugin's distribution, which takes seconds.
    """

    @staticmethod
    def find_spec(name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        return PathFinder.find_spec(name, path, target) if name.startswith("nebula.") else None


sys.meta_path.insert(0, PlainImports())


RUNS = "nebula-fault-runs"
"""The name under which `FaultRuns` is registered."""
REPLAY_MARKER = "nebula_replay"
MAX_TIMEOUT_S = 86_400
NEEDS_OWN_BROKER = "faults need a broker in the test's process; unset NEBULA_TEST_BROKERS"
BROKER: pytest.StashKey[Broker] = pytest.StashKey()
CHECKED: pytest.StashKey[Broker] = pytest.StashKey()
"""The broker of a run that has passed the check of its faults.
Its fixtures can ask for further faults in their teardown."""


def pytest_addoption(parser: pytest.Parser) -> None:
    add = parser.getgroup("nebula", "faults of Nebula's test brokers").addoption
    add("--nebula-faults", type=int, default=0, metavar="N", help="run each test N more times, with faults")
    add("--nebula-seed", type=int, default=0, metavar="SEED", help="the seed from which the faults are drawn (0)")
    add("--nebula-replay", default="", metavar="FAULTS", help="inject these faults, as a failed run has printed them")
    add("--nebula-timeout", type=float, default=0, metavar="SECONDS", help="the deadline of each of these runs")


def pytest_configure(config: pytest.Config) -> None:
    text = (
        "nebula_faults(*kinds, exclude=(), topics=(), exclude_topics=(), clients=(), exclude_clients=(), max_pause=7): "
        "the faults that --nebula-faults draws for this test; False for none"
    )
    config.addinivalue_line("markers", text)
    config.addinivalue_line("markers", f"{REPLAY_MARKER}(faults): inject these faults, as --nebula-replay does")
    count, replay = config.getoption("nebula_faults"), config.getoption("nebula_replay")
    if count < 0:
        raise pytest.UsageError("--nebula-faults must not be negative")
    if not 0 <= config.getoption("nebula_timeout") <= MAX_TIMEOUT_S:
        raise pytest.UsageError(f"--nebula-timeout must be from 0 to {MAX_TIMEOUT_S} seconds")
    if count or replay:
        if os.environ.get("NEBULA_TEST_BROKERS"):
            raise pytest.UsageError(NEEDS_OWN_BROKER)
        _register_runs(config)


def pytest_collection_finish(session: pytest.Session) -> None:
    has_replay_marker = any(item.get_closest_marker(REPLAY_MARKER) for item in session.items)
    if has_replay_marker and not os.environ.get("NEBULA_TEST_BROKERS"):
        _register_runs(session.config)


def pytest_runtest_setup(item: pytest.Item) -> None:
    if item.get_closest_marker(REPLAY_MARKER) and os.environ.get("NEBULA_TEST_BROKERS"):
        pytest.fail(NEEDS_OWN_BROKER, pytrace=False)


def _register_runs(config: pytest.Config) -> None:
    from nebula.testing.faults.pytest_runs import FaultRuns

    if not config.pluginmanager.has_plugin(RUNS):
        config.pluginmanager.register(FaultRuns(config), RUNS)


def pytest_terminal_summary(terminalreporter: Any, config: pytest.Config) -> None:
    if config.getoption("nebula_seed") and not config.getoption("nebula_faults"):
        terminalreporter.write_line("nebula: --nebula-seed has no effect without --nebula-faults", yellow=True)


@pytest.hookimpl(trylast=True)
def pytest_runtest_call(item: pytest.Item) -> None:
    """Fail a test if a fault that it asked for has not happened."""
    __tracebackhide__ = True
    if (broker := item.stash.get(BROKER, None)) is not None:
        broker.check_faults()
        item.stash[CHECKED] = broker


@pytest.fixture
def nebula(request: pytest.FixtureRequest) -> Iterator[Broker | ExternalBroker]:
    """A real, empty broker for one test, with `client()`, `bootstrap`, `registry_url` and the faults of `Broker`.

    If NEBULA_TEST_BROKERS is set, the fixture uses the broker at that address instead of starting one.
    """
    from nebula import testing
    from nebula.platforms import UnsupportedPlatform

    if bootstrap := os.environ.get("NEBULA_TEST_BROKERS"):
        is_only_user = "PYTEST_XDIST_WORKER" not in os.environ
        with testing.ExternalBroker(
            bootstrap, os.environ.get("NEBULA_TEST_REGISTRY", ""), clean_up=is_only_user
        ) as external:
            yield external
        return
    try:
        broker = testing.Broker().start()
    except UnsupportedPlatform as unsupported:
        raise pytest.fail.Exception(str(unsupported), pytrace=False) from None
    request.node.stash[BROKER] = broker
    try:
        yield broker
        if request.node.stash.get(CHECKED, None) is broker:
            del request.node.stash[CHECKED]
            broker.check_faults()
    finally:
        del request.node.stash[BROKER]
        broker.stop()
