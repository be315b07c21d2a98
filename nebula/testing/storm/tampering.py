"""Faults that a node sees in its own process: a disk that is slow or fails, and a clock that jumps.

The node's process replaces some functions of `os` and `time`. The storm controls them through a few bytes of shared
memory. Faults that the C extension must see too are in `disk_calls.c`, which a storm with such faults preloads.
"""

import ctypes
import errno
import mmap
import os
import struct
import subprocess
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from nebula.native.builder import STANDARD, compiler_commands
from nebula.testing import fork_server

_LAYOUT = struct.Struct("qqqqd?q?")
_LATE_COUNT = struct.Struct("q")
"""A counter that the node writes, after the orders."""
_SIZE = _LAYOUT.size + _LATE_COUNT.size


class Orders(NamedTuple):
    """The tampering that applies to a node's functions. `disk_calls.c` reads the first four fields."""

    hang: int = 0
    """No sync returns."""
    sync_delay_us: int = 0
    bad_inode: int = 0
    """The file with an unreadable sector."""
    bad_sector: int = 0
    wait_s: float = 0.0
    """The extra time that each sync takes."""
    fail: bool = False
    """Each sync fails."""
    ahead_s: int = 0
    """The offset of the wall clock."""
    late_requests: bool = False
    """Some requests arrive after their retry."""


_shared_memory: mmap.mmap | None = None


def prepare_nodes() -> None:
    """Prepare this process for forking nodes. A series does this once, before it forks its storms."""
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


def apply_faults_from(path: str) -> None:
    """Apply the faults that the file specifies to this process from now on."""
    global _shared_memory
    _shared_memory = _open(path)
    if preloaded := getattr(ctypes.CDLL(None), "storm_obey", None):
        preloaded(ctypes.byref(ctypes.c_char.from_buffer(_shared_memory)))


def allow_late_requests(_argument: str) -> None:
    """Let the node of this process delay requests when that is ordered."""
    from nebula.broker.node import NebulaNode
    from nebula.testing.storm.late_requests import LateRequests

    start = NebulaNode.startService

    def start_service(node: NebulaNode) -> None:
        start(node)
        LateRequests(node, lambda: _orders().late_requests, partial(_count_late, _shared_memory)).tick()

    NebulaNode.startService = start_service  # type: ignore[assignment]


def _count_late(shared: Any, increment: int) -> None:
    _LATE_COUNT.pack_into(shared, _LAYOUT.size, _LATE_COUNT.unpack_from(shared, _LAYOUT.size)[0] + increment)


def has_compiler() -> bool:
    return next(compiler_commands(), None) is not None


def build_disk_calls(directory: str) -> str:
    """Compile `disk_calls.c`, and return the library's path."""
    source, library = Path(__file__).with_name("disk_calls.c"), os.path.join(directory, "disk_calls.so")
    subprocess.run(
        [*next(compiler_commands()), STANDARD, "-O2", "-shared", "-fPIC", "-o", library, source, "-ldl"], check=True
    )
    return library


class Tampering:
    """The storm's side of the shared memory that controls one node's faults."""

    def __init__(self, path: str) -> None:
        with open(path, "wb") as file:
            file.write(bytes(_SIZE))
        self._orders = _open(path)

    def order(self, **changes: Any) -> None:
        """Change some of the `Orders`."""
        self._orders[: _LAYOUT.size] = _LAYOUT.pack(*self.orders()._replace(**changes))

    def orders(self) -> Orders:
        """The current orders. The node withdraws a bad sector when it writes to it."""
        return Orders(*_LAYOUT.unpack_from(self._orders))

    def late_count(self) -> int:
        """How many requests have arrived after their retry."""
        return int(_LATE_COUNT.unpack_from(self._orders, _LAYOUT.size)[0])


def _open(path: str) -> mmap.mmap:
    with open(path, "r+b") as file:
        return mmap.mmap(file.fileno(), _SIZE)


def _orders() -> Orders:
    return Orders(*_LAYOUT.unpack_from(_shared_memory)) if _shared_memory is not None else Orders()


def _sync(real: Callable[[int], None]) -> Callable[[Any], None]:
    def sync(file: Any) -> None:
        orders = _orders()
        if orders.wait_s:
            time.sleep(orders.wait_s)
        if orders.fail:
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        real(file)

    return sync
