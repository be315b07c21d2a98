"""Limits the file descriptors of logs. An idle file is closed when the limit is reached, and reopened when it is used.

Five thousand partitions on three nodes are five thousand active segments on each, most of them idle. Rules:

1. A file is closed only at the limit, when another is to be opened. It is about the least recently used one:
   a file that was used since the last scan is passed over once.
2. A file with unsynced writes, even journaled ones, is passed over too. If all candidates have such writes,
   one is synced in place and then closed: Linux may forget a failed write-back of a file that nobody has open.
3. A sync round has a duplicate of its own of each descriptor (`commit.py`), so closing takes nothing away from it.
4. A closed file is opened again by its path, and only if it is the same file: its device and inode are remembered.
5. All of this happens on the reactor's thread. Files that other threads use are not kept here.
6. A few descriptors are kept in reserve. When connections have taken all others, the disk's work continues with these:
   a node must not take "too many open files" for a failed disk. Any thread may take one, and the reactor's thread fills
   the reserve up again.
"""

import os
from collections import OrderedDict
from typing import Protocol

from nebula.broker.disk.system import SYSTEM, System
from nebula.model import StartRefused
from nebula.storage.disk import NONE_LEFT

MAX_EVICTION_SCAN = 32
"""The most files that are passed over, so that closing one does not scan them all."""
MIN_OPEN_FILES = 16
"""Files open at once, however few descriptors there are: a log reads from one while it writes to another."""
RESERVE = 8
"""Descriptors in reserve: each of the node's threads may need two at a time, to remove a directory."""
RESERVE_FOR_REACTOR = 4
"""The reserved descriptors that only the reactor thread may use, because it cannot wait for others to close theirs."""


class ClosableFile(Protocol):
    """A file that can do without its descriptor for a while."""

    used: bool
    """Whether the file was used since the last eviction scan."""
    clean: bool
    """Whether a sync was requested for everything written to the file."""

    def park(self) -> None:
        """Close the descriptor, and keep the file."""

    def sync(self) -> None: ...


def default_open_files(limit: int) -> int:
    """How many descriptors logs may have where a process may have `limit`: half of them.

    The other half is for connections, for the duplicates of sync rounds (`max_sync_duplicates`),
    and for files open for a moment.
    """
    return max(MIN_OPEN_FILES, limit // 2)


def max_open_files(asked: int, limit: int) -> int:
    """`default_open_files`, or the number that the user asked for.

    :raises StartRefused: this number is too small, or leaves less than a quarter for everything else.
    """
    if not asked:
        return default_open_files(limit)
    if not MIN_OPEN_FILES <= asked <= limit * 3 // 4:
        raise StartRefused(
            f"NEB-1206 open_files: must be between {MIN_OPEN_FILES} and {limit * 3 // 4} (three quarters of this "
            "process's limit of "
            f"{limit} open files), not {asked}. Raise the limit (ulimit -n, LimitNOFILE), or omit open_files."
        )
    return asked


def max_sync_duplicates(limit: int) -> int:
    """How many descriptors one sync round may duplicate: two rounds, one running and one waiting, take a quarter."""
    return max(MIN_OPEN_FILES, limit // 8)


def max_client_connections(limit: int) -> int:
    """How many clients may be connected: a fifth. The last twentieth is for peers, and for files open for a moment."""
    return max(MIN_OPEN_FILES, limit // 5)


class Descriptors:
    """The open files of logs, and the reserve."""

    def __init__(self, cap: int, system: System = SYSTEM) -> None:
        self.cap = max(MIN_OPEN_FILES, cap)
        self._files = system.files
        self._open: OrderedDict[ClosableFile, None] = OrderedDict()
        """The oldest first. A plain dict would pass over all deleted entries to find its first."""
        self._reserve: list[int] = []
        self.reopened = 0
        """The number of times that a file was reopened. If it grows quickly, the limit on open files is too low."""

    def __len__(self) -> int:
        return len(self._open)

    def open(self, path: str, flags: int) -> int:
        """Open a file that will be kept open; `add` it afterwards. Returns its descriptor."""
        while len(self._open) >= self.cap:
            self._park_one()
        while True:
            try:
                return self._files.open(path, flags, 0o640)
            except OSError as error:  # others took more than was left to them
                if error.errno not in NONE_LEFT or not (self.free_from_log() or self.free_reserved()):
                    raise

    def free_from_log(self) -> bool:
        """Take a descriptor from a log, for a file that is open for a moment. False if no log has one."""
        if not self._open:
            return False
        self._park_one()
        return True

    def free_reserved(self, keep: int = 0) -> bool:
        """Take a descriptor from the reserve. False if it has no more than `keep`. Any thread may call this."""
        if len(self._reserve) <= keep:
            return False
        try:
            self._files.close(self._reserve.pop())
        except IndexError:
            return False
        return True

    def fill_reserve(self) -> None:
        """Called at the start, and about once a second. Where there are no more descriptors, logs give theirs."""
        while len(self._reserve) < RESERVE:
            try:
                self._reserve.append(self._files.open(os.devnull, os.O_RDONLY | os.O_CLOEXEC))
            except OSError:
                if not self.free_from_log():
                    return

    def release_reserve(self) -> None:
        """Close the reserve, when the node stops."""
        while self.free_reserved():
            pass

    def add(self, file: ClosableFile) -> None:
        self._open[file] = None

    def discard(self, file: ClosableFile) -> None:
        """`file` is closed permanently."""
        self._open.pop(file, None)

    def _park_one(self) -> None:
        idle = None
        for _ in range(min(MAX_EVICTION_SCAN, len(self._open))):
            file = next(iter(self._open))
            del self._open[file]
            if not file.used:
                if file.clean:
                    file.park()
                    return
                idle = idle or file
            file.used = False
            self._open[file] = None
        file = idle or next(iter(self._open))
        if not file.clean:
            file.sync()
        del self._open[file]
        file.park()
