"""Faults that a node sees in its own process: a disk that is slow or fails, and a clock that jumps.

The node's process replaces some functions of `os` and `time`. The storm controls them through a few bytes of shared memory.
"""

from __future__ import annotations

import errno
import mmap
import os
import struct
import time
from collections.abc import Callable
from typing import Any, NamedTuple

from nebula.testing import fork_server

_LAYOUT = struct.Struct("d?q")


class Orders(NamedTuple):
    """The tampering that applies to a node's functions."""

    wait_s: float = 0.0
    """The extra time that each sync takes."""
    fail: bool = False
    """Each sync fails."""
    ahead_s: int = 0
    """The offset of the wall clock."""


_given: mmap.mmap | None = None


def prepare_nodes() -> None:
    """Get this process ready for forks that are nodes. A process that does so before it begins storms saves each of them the time."""
    _replace()
    fork_server.prepare()


def _replace() -> None:
    """Replace the functions before the server is imported, because some of its modules keep a reference to them."""
    if os.fsync.__module__ == __name__:
        return
    for name in ("fdatasync", "fsync"):
        setattr(os, name, _sync(getattr(os, name)))
    real = time.time
    time.time = lambda: real() + _orders().ahead_s


def obey(path: str) -> None:
    """Apply the faults that the file specifies to this process from now on."""
    global _given
    _given = _open(path)


class Tampering:
    """The storm's end."""

    def __init__(self, path: str) -> None:
        with open(path, "wb") as file:
            file.write(bytes(_LAYOUT.size))
        self._orders = _open(path)

    def order(self, **changes: Any) -> None:
        """Change some of the `Orders`."""
        self._orders[:] = _LAYOUT.pack(*Orders(*_LAYOUT.unpack(self._orders))._replace(**changes))


def _open(path: str) -> mmap.mmap:
    with open(path, "r+b") as file:
        return mmap.mmap(file.fileno(), _LAYOUT.size)


def _orders() -> Orders:
    return Orders(*_LAYOUT.unpack(_given)) if _given is not None else Orders()


def _sync(real: Callable[[int], None]) -> Callable[[Any], None]:
    def sync(file: Any) -> None:
        orders = _orders()
        if orders.wait_s:
            time.sleep(orders.wait_s)
        if orders.fail:
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        real(file)

    return sync
