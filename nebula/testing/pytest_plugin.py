"""What pytest gets from Nebula: the fixture `nebula`. It is registered when Nebula is installed, and costs nothing until it is used."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence
from importlib.machinery import ModuleSpec, PathFinder
from types import ModuleType
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from nebula.testing import Broker


class PlainImports:
    """Finds Nebula's modules before pytest does. It would rewrite the asserts of all that come with a plugin, which takes seconds."""

    @staticmethod
    def find_spec(name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        return PathFinder.find_spec(name, path, target) if name.startswith("nebula.") else None


sys.meta_path.insert(0, PlainImports())


@pytest.fixture
def nebula() -> Iterator[Broker]:
    """A real, empty broker for one test. Its `client()` is a client of it, its `bootstrap` the address for all others."""
    from nebula.testing import Broker

    with Broker() as broker:
        yield broker
