"""The calls of Python's `os` on the model of `file_system`, as strict as Linux. They add these rules:

1. A process has so many descriptors and no more. A closed one is nobody's file, or another's.
2. A sync takes time.
3. Each descriptor reports a failed sync once, and the cache may drop what the disk does not have.
"""

import errno
import math
import os
import random
from collections.abc import Callable, Sequence
from heapq import heappop, heappush
from types import SimpleNamespace
from typing import Any

from nebula.model import Buffer
from tests.support.simulator.file_system import Entry, FileSystem, Folder, Inode, os_error

BLOCK = 4096
"""Bytes of a block, as `statvfs` counts."""
MOST_OPEN = 1 << 20
"""Descriptors of a process that has enough."""
FIRST_NUMBER = 3
"""Of a descriptor, behind the three that every process begins with."""
SYNC_S = 0.0002
"""How long a sync takes on a good disk, about."""


class Opened:
    """What a descriptor stands for."""

    __slots__ = ("entry", "failed")

    def __init__(self, entry: Entry) -> None:
        self.entry = entry
        self.failed = False
        """A write to the file has failed since it was opened, and nobody was told by this descriptor."""


class SimulatedFiles(FileSystem):
    """The files of one machine, and the descriptors of the process that runs there.
    Has the calls of `os` that a node makes."""

    def __init__(self, rng: random.Random, spend: Callable[[float], None] = lambda _seconds: None) -> None:
        """`spend` is told how long a call takes."""
        super().__init__()
        self.free_inodes = 1 << 20
        """The figure of `statvfs`. Files can be created whatever it is."""
        self.most = MOST_OPEN
        """Descriptors that the process may have."""
        self.excused = False
        """A sync was made to fail or a bit to flip, so the node may end."""
        self.sync_s = SYNC_S
        """How long a sync takes, about."""
        self.latency_s = 0.0
        """How much longer every sync takes, as on network storage."""
        self.bytes_per_s = math.inf
        """The disk's throughput: a sync waits for all bytes that were written since the previous one."""
        self._unsynced_bytes = 0
        self.hung_for_s: Callable[[], float] = lambda: 0.0
        """How much longer a sync takes that begins now."""
        self._rng = rng
        self._spend = spend
        self._flips: list[tuple[str, bytes, bytes]] = []
        """For each flipped bit: the file's directory, and its durable image before and after."""
        self._open: dict[int, Opened] = {}
        self._free_numbers: list[int] = []
        """A heap: closed descriptors below the highest that was ever open. There may be tens of thousands."""
        self._locks: dict[Entry, int] = {}

    # ── what happens to a machine ───────────────────────────────────────────────────────────────────────────────────

    def end_process(self) -> None:
        """The process has ended. Its descriptors are closed; the page cache stays."""
        self._open.clear()
        self._free_numbers.clear()
        self._locks.clear()

    def cut_power(self) -> None:
        """A part of what was not synced survives."""
        self.end_process()
        self.crash(self._rng)

    def flip(self, path: str, at: int, bit: int) -> None:
        """Flip one bit of a file, as bit rot does."""
        inode = self.inode(path)
        before = bytes(inode.durable)
        inode.flip(at, bit)
        self._flips.append((os.path.dirname(path), before, bytes(inode.durable)))

    def was_corrupted(self, folder: str, data: bytes) -> bool:
        """Return whether `data` was durable in a file of `folder` until `flip` changed one of its bits."""
        return any(where == folder and data in before and data not in after for where, before, after in self._flips)

    def has_flips(self, folder: str) -> bool:
        """Return whether `flip` has changed a file of `folder`."""
        return any(where == folder for where, _before, _after in self._flips)

    @property
    def opened(self) -> int:
        """How many descriptors the process has."""
        return len(self._open)

    def durable(self, path: str) -> list[bytes]:
        """What a power cut cannot take from the files in a directory."""
        folder = self._find(path, durable=True)
        files = folder.durable.values() if isinstance(folder, Folder) else ()
        return [bytes(entry.durable) for entry in files if isinstance(entry, Inode)]

    # ── paths ───────────────────────────────────────────────────────────────────────────────────────────────────────

    def makedirs(self, name: str, mode: int = 0o777, exist_ok: bool = False) -> None:
        if self.isdir(name):
            if not exist_ok:
                raise os_error(errno.EEXIST, name)
            return
        above = name.rstrip("/").rpartition("/")[0]
        if above and not self.isdir(above):
            self.makedirs(above, mode)
        self.operation("mkdir")
        self._link(name, Folder())

    def replace(self, src: str, dst: str) -> None:
        self.rename(src, dst)

    # ── descriptors ─────────────────────────────────────────────────────────────────────────────────────────────────

    def open(self, path: str, flags: int, mode: int = 0o777) -> int:
        if path == os.devnull:
            return self._give(Inode())
        entry = self._find(path)
        if entry is None:
            if not flags & os.O_CREAT:
                raise os_error(errno.ENOENT, path)
            self.require_space(BLOCK, path)
            self.operation("create")
            folder, name = self._parent(path)
            entry = Inode()
            fd = self._give(entry)  # without a descriptor there is no file either
            folder.change(**{name: entry})
            return fd
        if flags & os.O_EXCL:
            raise os_error(errno.EEXIST, path)
        if isinstance(entry, Folder) != bool(flags & os.O_DIRECTORY):
            raise os_error(errno.EISDIR if isinstance(entry, Folder) else errno.ENOTDIR, path)
        fd = self._give(entry)
        if flags & os.O_TRUNC and isinstance(entry, Inode):
            self.ftruncate(fd, 0)
        return fd

    def _give(self, entry: Entry) -> int:
        """The lowest number that is free, as Linux does it: who uses a closed descriptor soon meets another's file."""
        if len(self._open) >= self.most:
            raise os_error(errno.EMFILE)
        fd = heappop(self._free_numbers) if self._free_numbers else FIRST_NUMBER + len(self._open)
        self._open[fd] = Opened(entry)
        return fd

    def _opened(self, fd: int) -> Opened:
        try:
            return self._open[fd]
        except KeyError:
            raise os_error(errno.EBADF) from None

    def _inode(self, fd: int) -> Inode:
        entry = self._opened(fd).entry
        if not isinstance(entry, Inode):
            raise os_error(errno.EISDIR)
        return entry

    def close(self, fd: int) -> None:
        entry = self._opened(fd).entry
        del self._open[fd]
        heappush(self._free_numbers, fd)
        if self._locks.get(entry) == fd:
            del self._locks[entry]

    def dup(self, fd: int) -> int:
        opened = self._opened(fd)
        copy = self._give(opened.entry)
        self._open[copy] = opened  # both are one to the system: whoever is told of a failure first is the only one
        return copy

    def flock(self, fd: int) -> None:
        if self._locks.setdefault(self._opened(fd).entry, fd) != fd:
            raise BlockingIOError(errno.EWOULDBLOCK, os.strerror(errno.EWOULDBLOCK))

    def fstat(self, fd: int) -> Any:
        return self._stat(self._opened(fd).entry)

    def stat(self, path: str) -> Any:
        entry = self._find(path)
        if entry is None:
            raise os_error(errno.ENOENT, path)
        return self._stat(entry)

    def _stat(self, entry: Entry) -> Any:
        size, links, ms = (len(entry.seen), entry.links, entry.modified_ms) if isinstance(entry, Inode) else (0, 1, 0)
        return SimpleNamespace(st_dev=1, st_ino=id(entry), st_nlink=links, st_size=size, st_mtime_ns=ms * 1_000_000)

    def utime(self, path: str, *, ns: tuple[int, int]) -> None:
        if isinstance(entry := self._find(path), Inode):
            entry.modified_ms = ns[1] // 1_000_000

    def statvfs(self, path: str) -> Any:
        free, blocks = max(0, self.free()) // BLOCK, self.capacity // BLOCK
        return SimpleNamespace(
            f_files=1 << 20, f_favail=self.free_inodes, f_bavail=free, f_blocks=blocks, f_frsize=BLOCK
        )

    # ── content ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def pread(self, fd: int, length: int, offset: int) -> bytes:
        return self._inode(fd).read(length, offset)

    def pwritev(self, fd: int, buffers: Sequence[Buffer], offset: int) -> int:
        """As on Linux, the write is a short one if the disk fills up in its middle."""
        written = self.write(self._inode(fd), buffers, offset)
        self._unsynced_bytes += written
        return written

    def ftruncate(self, fd: int, length: int) -> None:
        self.resize(self._inode(fd), length)

    def posix_fallocate(self, fd: int, offset: int, length: int) -> None:
        inode, size = self._inode(fd), offset + length
        self.require_space(size - len(inode.seen))
        if size > len(inode.seen):
            inode.resize(size)

    def fsync(self, fd: int) -> None:
        self._sync([self._opened(fd)])

    fdatasync = fsync

    def syncfs(self, fd: int) -> Callable[[int], None]:
        """`nebula.broker.disk.system.syncfs` for this file system, whose syncfs tells the truth."""
        return self._sync_all

    def syncfs_from_now(self, path: str) -> Callable[[int], None]:
        return self._sync_all

    def _sync_all(self, _fd: int) -> None:
        known = {opened.entry: opened for opened in self._open.values()}
        self._sync([known.get(entry) or Opened(entry) for entry in self._below("/")])

    def _sync(self, files: list[Opened]) -> None:
        self.operation("sync")
        writing_s, self._unsynced_bytes = self._unsynced_bytes / self.bytes_per_s, 0
        self._spend(self._rng.expovariate(1 / self.sync_s) + self.latency_s + writing_s + self.hung_for_s())
        try:
            if not self.failing and any(each.failed for each in files):
                raise os_error(errno.EIO)
            self.write_back([each.entry for each in files])
        finally:
            for each in files:
                each.failed = False

    def _write_back_failed(self, inode: Inode) -> None:
        """Everybody who has the file open will be told once."""
        super()._write_back_failed(inode)
        for opened in self._open.values():
            opened.failed = opened.failed or opened.entry is inode
        if self._rng.random() < 0.5:
            inode.forget()
