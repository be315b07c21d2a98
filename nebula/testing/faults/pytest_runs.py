"""`pytest --nebula-faults` and `--nebula-replay`. All runs of a test happen in one process, and are reported as one test."""

from __future__ import annotations

import os
import shlex
from collections import Counter
from collections.abc import Generator, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, cast

import pytest
from _pytest.runner import runtestprotocol

from nebula.testing.faults.kinds import KINDS, FaultEvent, FaultTarget, RequestFault
from nebula.testing.faults.search import FaultDraw, parse_faults, subsets

if TYPE_CHECKING:
    from nebula.testing import Broker
    from nebula.testing.faults.injector import FaultInjector

MARKER = "nebula_faults"


@dataclass
class FaultRun:
    """One run of a test, with its setup and teardown."""

    faults: Sequence[RequestFault]
    injected: list[FaultEvent] = field(default_factory=list)
    seen: dict[FaultTarget, list[str]] = field(default_factory=dict)
    seen_in_setup: list[FaultTarget] = field(default_factory=list)
    reports: list[pytest.TestReport] = field(default_factory=list)
    failed_subtests: int = 0

    @property
    def failure(self) -> pytest.TestReport | None:
        return next((report for report in self.reports if report.failed), None)


class FaultRuns:
    """The plugin that is registered if one of the two options is given."""

    def __init__(self, config: pytest.Config) -> None:
        self._count: int = config.getoption("nebula_faults")
        self._seed: int = config.getoption("nebula_seed")
        try:
            self._replayed = parse_faults(config.getoption("nebula_replay"))
        except ValueError as error:
            raise pytest.UsageError(f"--nebula-replay: {error}") from None
        if self._replayed:
            self._count = 0  # the option may be in the project's configuration
        self.current: FaultRun | None = None
        """The run in progress."""
        self._injector: FaultInjector | None = None
        """The injector of the fixture's broker, while there is one."""
        self._unsearched: set[str] = set()
        """The tests that request the fixture only while they run."""
        self._totals = Counter[str]()
        self._without_faults: list[str] = []
        self._had_fixture: set[bool] = set()
        """For the tests that have run, whether they had the fixture's broker."""

    @contextmanager
    def injecting(self, broker: Broker) -> Iterator[None]:
        """Give the fixture's broker the faults of the current run, and note what happened."""
        run, injector = self.current, broker._intercept()
        broker._has_drawn_faults = run is not None and bool(run.faults)
        for fault in self._replayed if run is None else run.faults:
            broker._add_fault(fault, by_plugin=True)
        self._injector = injector
        try:
            yield
        finally:
            self._injector = None
        if run is not None:
            run.injected = [each for each in injector.timeline() if any(each.fault is fault for fault in run.faults)]
            run.seen = dict(injector.seen)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        run = self.current
        if self._injector is None:
            return report
        vars(report)["nebula_had_fixture"] = True
        if run is None:
            vars(report)["nebula_unsearched"] = bool(self._count and _kinds(item))
        elif report.when == "setup":
            run.seen_in_setup = list(self._injector.seen)
        return report

    @pytest.hookimpl(tryfirst=True)
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        for item in items:
            _kinds(item)

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_protocol(self, item: pytest.Item, nextitem: pytest.Item | None) -> bool | None:
        if not self._count or "nebula" not in getattr(item, "fixturenames", ()) or not _kinds(item):
            return None
        item.ihook.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
        run = self._once(item, ())
        if all(report.passed and not hasattr(report, "wasxfail") for report in run.reports):
            run = self._search(item, run)
        # The runs have kept the fixtures of wider scopes.
        finished = pytest.CallInfo.from_call(lambda: item.session._setupstate.teardown_exact(nextitem), "teardown")
        if finished.excinfo is not None:
            run.reports[-1] = pytest.TestReport.from_item_and_call(item, finished)
        for report in run.reports:
            item.ihook.pytest_runtest_logreport(report=report)
        item.ihook.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)
        return True

    def _once(self, item: pytest.Item, faults: Sequence[RequestFault]) -> FaultRun:
        run = self.current = FaultRun(faults)
        item._report_sections.clear()
        if isinstance(item, pytest.Function) and vars(item).get("_instance") is not None:
            del item._instance  # each run of a method gets a new instance of its class
            item._obj = None
        try:
            run.reports = runtestprotocol(item, log=False, nextitem=cast(pytest.Item, item.parent))
        finally:
            self.current = None
        for report in run.reports:
            if run.failed_subtests and report.when == "call" and report.passed:
                report.outcome, report.longrepr = "failed", f"failed subtests: {run.failed_subtests}"
        return run

    def _search(self, item: pytest.Item, plain: FaultRun) -> FaultRun:
        """Return the run to report: the smallest that fails, or else the one without faults."""
        draw = FaultDraw(f"{self._seed} {item.nodeid}", plain.seen, _kinds(item))
        result, runs, faults = plain, 0, 0
        while draw and runs < self._count and result is plain:
            run = self._once(item, draw.next())
            runs, faults = runs + 1, faults + len(run.injected)
            draw.observe(run.seen)
            if run.failure is not None:
                smaller = (self._once(item, subset) for subset in subsets(run.faults))
                result = next((each for each in smaller if each.failure is not None), run)
                _add_section(result, self._explanation(item, result, runs))
        vars(result.reports[0])["nebula_faults"] = {"tests": 1, "runs": runs, "faults": faults}
        return result

    def _explanation(self, item: pytest.Item, run: FaultRun, number: int) -> str:
        found = f"Run {number} of {self._count} with faults failed (--nebula-seed={self._seed})."
        if not run.faults:
            return f"{found}\nThe test then failed without faults too. It is flaky, or keeps state between its runs."
        calls = [fault.call() for fault in run.faults]
        path = os.path.relpath(item.path, item.config.invocation_params.dir)
        classes = [node.name for node in item.listchain() if isinstance(node, pytest.Class)]
        test = "::".join([path, *classes, item.name])  # xdist can append a group to the node ID
        command = ["pytest", test, "--nebula-replay", "; ".join(calls)]
        if any(fault.target.covers(target) for fault in run.faults for target in run.seen_in_setup):
            # Calls in the test would not count the requests of its fixtures.
            how, lines = "mark", [f"@pytest.mark.nebula_replay({command[-1]!r})"]
        else:
            how, lines = "begin", [f"nebula.{call}" for call in calls]
        return "\n".join(
            [
                f"{found} The smallest set of faults that fails:",
                *(f"  {each.at_s:6.2f} s  {each}" for each in run.injected),
                "Repeat it:",
                f"    {shlex.join(command)}",
                f"To make it a permanent test, {how} the test with:",
                *(f"    {line}" for line in lines),
            ]
        )

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if self.current is not None:  # only subtests are reported during a run
            self.current.failed_subtests += report.failed
        if report.when == "call":
            self._had_fixture.add(getattr(report, "nebula_had_fixture", False))
        if getattr(report, "nebula_unsearched", False):
            self._unsearched.add(report.nodeid)
        if counts := getattr(report, "nebula_faults", None):
            self._totals.update(counts)
            if not counts["faults"]:
                self._without_faults.append(report.nodeid)

    @property
    def _replayed_nothing(self) -> bool:
        return bool(self._replayed) and self._had_fixture == {False}

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if self._replayed_nothing and session.exitstatus == pytest.ExitCode.OK:
            session.exitstatus = pytest.ExitCode.TESTS_FAILED

    def pytest_terminal_summary(self, terminalreporter: Any) -> None:
        if self._replayed_nothing:
            text = "nebula: --nebula-replay has injected no fault, because no test has used the fixture `nebula`"
            terminalreporter.write_line(text, red=True)
        if self._count:
            text = "nebula: {faults} faults injected in {runs} runs of {tests} tests"
            terminalreporter.write_line(text.format_map(self._totals))
            for nodeid in self._without_faults:
                terminalreporter.write_line(f"nebula: no fault applied to the requests of {nodeid}", yellow=True)
            for nodeid in sorted(self._unsearched):
                advice = 'it requests the fixture dynamically; add @pytest.mark.usefixtures("nebula")'
                terminalreporter.write_line(f"nebula: {nodeid} ran without faults, because {advice}", yellow=True)


def _add_section(run: FaultRun, text: str) -> None:
    """Print `text` below the traceback of a failed run, also if captured output is hidden."""
    report = run.failure
    assert report is not None
    if add_section := getattr(report.longrepr, "addsection", None):
        add_section("Nebula faults", text)
    else:
        report.longrepr = f"{report.longrepr}\n\n{text}"


def _kinds(item: pytest.Item) -> set[str]:
    """The kinds of faults that a test's marker allows."""
    marker = item.get_closest_marker(MARKER)
    if marker is None:
        return set(KINDS)
    if marker.args == (False,):
        return set()
    exclude = marker.kwargs.get("exclude", ())
    excluded = {exclude} if isinstance(exclude, str) else set(exclude)
    unknown = [
        *(each for each in (*marker.args, *excluded) if each not in list(KINDS)),
        *marker.kwargs.keys() - {"exclude"},
    ]
    if unknown:
        raise pytest.UsageError(
            f"{item.nodeid}: the marker {MARKER} has {unknown[0]!r}; the faults are {', '.join(KINDS)}"
        )
    return set(marker.args or KINDS) - excluded
