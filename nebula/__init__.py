"""Nebula: a distributed event-streaming server on Twisted that speaks Apache Kafka's wire protocol.

`from nebula import NebulaClient` gives the client library's blocking client.
"""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from importlib.machinery import ModuleSpec

    from nebula.client import NebulaClient

__version__ = "0.7.0"
__all__ = ["NebulaClient", "__version__"]


def __getattr__(name: str) -> Any:
    """Import the client when it is asked for: the server and the command line need this package, and not the client."""
    if name != "NebulaClient":
        raise AttributeError(f"module 'nebula' has no attribute {name!r}")
    from nebula.client import NebulaClient

    return NebulaClient


class _MovedModuleFinder:
    """Finds the import paths of earlier releases. Python asks it only about modules that have no file."""

    def find_spec(self, name: str, _path: object = None, _target: object = None, /) -> ModuleSpec | None:
        if not name.startswith("nebula.") or name.startswith("nebula.compat"):
            return None
        from nebula.compat.modules import find_moved_module

        return find_moved_module(name)


sys.meta_path.append(_MovedModuleFinder())
