"""DeletedFiles: frees the space of large deleted files on a thread.

A file's pages and blocks are freed by the call that removes its last name or closes its last descriptor, whichever is
later. That call takes longer the larger the file is, and waits for its write-back. The journal keeps sealed segments
open until their checkpoint, so under retention it is often a `close`.
"""

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from nebula.broker.disk.system import System
from nebula.broker.process.jobs import ThreadedReactor

LARGE_BYTES = 256 << 10
"""Freeing a smaller file costs no more than waking the thread."""


class DeletedFiles:
    """Takes the last descriptors of large deleted files from the reactor's thread. Other threads close their own."""

    def __init__(self, reactor: ThreadedReactor, system: System, is_disk_full: Callable[[], bool]) -> None:
        """:param is_disk_full: whether space is needed at once."""
        self._system = system
        self._files = system.files
        self._is_disk_full = is_disk_full
        self._home = system.get_ident()
        self._thread = system.thread(reactor, "deleted-files", self._close_last, self._closed)
        self._free_slots = system.allowed() // 32
        """The descriptors that may still wait for the thread. See `descriptors.py` for the shares of others."""

    def close(self, fd: int) -> None:
        """Close a descriptor, on the thread if that may free a large file."""
        if self._can_defer() and self._is_large_and_deleted(fd):
            self._free_slots -= 1
            self._thread.give(fd)
        else:
            self._files.close(fd)

    @contextmanager
    def keep_open(self, path: str) -> Iterator[None]:
        """Keep a large file open while the block removes or replaces its name."""
        fd = None
        with suppress(OSError):
            if self._can_defer() and self._files.stat(path).st_size >= LARGE_BYTES:
                fd = self._files.open(path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            yield
        finally:
            if fd is not None:
                self.close(fd)

    def stop(self) -> None:
        """Close the waiting descriptors, and end the thread. Later ones are closed in place."""
        self._thread.stop()
        self._free_slots = 0

    def _can_defer(self) -> bool:
        return self._system.get_ident() == self._home and self._free_slots > 0 and not self._is_disk_full()

    def _is_large_and_deleted(self, fd: int) -> bool:
        try:
            found = self._files.fstat(fd)
        except OSError:
            return False
        return bool(found.st_size >= LARGE_BYTES and not found.st_nlink)

    def _close_last(self, fd: int) -> None:
        with suppress(OSError):  # nothing depends on the content of a deleted file
            self._files.close(fd)

    def _closed(self, _fd: int) -> None:
        self._free_slots += 1
