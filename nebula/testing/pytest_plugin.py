"""Nebula's pytest plugin, with the fixture `nebula`. It is registered when Nebula is installed, and costs nothing until it is used."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator, Sequence
from importlib.machinery import ModuleSpec, PathFinder
from types import ModuleType
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from nebula.testing import Broker, ExternalBroker


class PlainImports:
    """Finds Nebula's modules before pytest does. It would rewrite the asserts of all that come with a plugin, which takes seconds."""

    @staticmethod
    def find_spec(name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        return PathFinder.find_spec(name, path, target) if name.startswith("nebula.") else None


sys.meta_path.insert(0, PlainImports())


@pytest.fixture
def nebula() -> Iterator[Broker | ExternalBroker]:
    """A real, empty broker for one test, with `client()`, `bootstrap` and `registry_url`.

    If NEBULA_TEST_BROKERS is set, the fixture uses the broker at that address instead of starting one.
    """
    from nebula import testing
    from nebula.platforms import UnsupportedPlatform

    broker: Broker | ExternalBroker
    if bootstrap := os.environ.get("NEBULA_TEST_BROKERS"):
        alone = "PYTEST_XDIST_WORKER" not in os.environ
        broker = testing.ExternalBroker(bootstrap, os.environ.get("NEBULA_TEST_REGISTRY", ""), clean_up=alone)
    else:
        try:
            broker = testing.Broker()
        except UnsupportedPlatform as unsupported:
            raise pytest.fail.Exception(str(unsupported), pytrace=False) from None
    with broker:
        yield broker
