"""Simulated files: what Linux does behind the calls of Python's `os`, and what a power cut leaves of it.

Rules, each as strict as some real file system is:

1. A write is in the page cache. Only a sync makes it durable, and a power cut may keep any sectors of the rest.
2. A name is durable when its directory was synced.
   Otherwise a power cut keeps any subset of a directory's changes. Those of one name stay in order.
3. A sync that fails forgets: the pages count as clean, the next sync succeeds,
   and the cache may drop what the disk does not have.
4. A process has so many descriptors and no more. A closed one is nobody's file, or another's.
"""

from __future__ import annotations

import errno
import math
import os
import random
from collections.abc import Callable, Sequence
from heapq import heappop, heappush
from types import SimpleNamespace
from typing import Any

from nebula.model import Buffer
from tests.support.simulator.disk import Inode, PowerLost

BLOCK = 4096
"""Bytes of a block, as `statvfs` counts."""
UNLIMITED = 1 << 50
MOST_OPEN = 1 << 20
"""Descriptors of a process that has enough."""
FIRST_NUMBER = 3
"""Of a descriptor, behind the three that every process begins with."""
SYNC_S = 0.0002
"""How long a sync takes on a good disk, about."""


class Folder:
    """A directory. `entries` is what programs see, and `durable` what is on disk."""

    def __init__(self) -> None:
        self.entries: dict[str, Entry] = {}
        self.durable: dict[str, Entry] = {}
        self.changes: list[dict[str, Entry | None]] = []
        """Since the last sync; each happens wholly or not at all."""

    def change(self, **names: Entry | None) -> None:
        """Give these names to other files, or (None) to nobody."""
        self.changes.append(names)
        for name, new in names.items():
            for entry, difference in (self.entries.get(name), -1), (new, 1):
                if isinstance(entry, Inode):
                    entry.links += difference
        _apply(self.entries, names)

    def sync(self) -> None:
        """Make the names durable."""
        self.durable, self.changes = dict(self.entries), []

    def crash(self, rng: random.Random) -> None:
        """Keep some of the changes. One is lost if an earlier change of one of its names is."""
        lost, count = set[str](), rng.randint(0, len(self.changes))
        chooser = random.Random(f"{count} {[*map(list, self.changes)]}")
        kept = set(chooser.sample(range(len(self.changes)), count))
        for number, names in enumerate(self.changes):
            if number in kept and lost.isdisjoint(names):
                _apply(self.durable, names)
            else:
                lost.update(names)
        self.entries, self.changes = dict(self.durable), []


Entry = Inode | Folder


def _apply(entries: dict[str, Entry], names: dict[str, Entry | None]) -> None:
    for name, entry in names.items():
        if entry is None:
            entries.pop(name, None)
        else:
            entries[name] = entry


class Opened:
    """What a descriptor stands for."""

    __slots__ = ("entry", "failed")

    def __init__(self, entry: Entry) -> None:
        self.entry = entry
        self.failed = False
        """A write to the file has failed since it was opened, and nobody was told by this descriptor."""


def _error(number: int, path: str = "") -> OSError:
    return OSError(number, os.strerror(number), path or None)


class SimulatedFiles:
    """The files of one machine, and the descriptors of the process that runs there.
    Has the calls of `os` that a node makes."""

    def __init__(self, rng: random.Random, spend: Callable[[float], None] = lambda _seconds: None) -> None:
        """`spend` is told how long a call takes."""
        self.root = Folder()
        self.capacity = UNLIMITED
        """Bytes that all files may have together."""
        self.free_inodes = 1 << 20
        """The figure of `statvfs`. Files can be created whatever it is."""
        self.most = MOST_OPEN
        """Descriptors that the process may have."""
        self.failing = False
        """All syncs fail."""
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
        self.fuse = 0
        """The power goes at so many changes from now on; 0: it does not."""
        self.dark = False
        """The power is gone, and nobody has noticed yet."""
        self.wall_s: Callable[[], float] = lambda: 0.0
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
        self.fuse, self.dark = 0, False
        self.end_process()
        self._crash(self.root)

    def _crash(self, folder: Folder) -> None:
        folder.crash(self._rng)
        for _name, entry in sorted(folder.entries.items()):
            if isinstance(entry, Folder):
                self._crash(entry)
            else:
                entry.links = 1
                entry.settle(self._rng)

    def flip(self, path: str, at: int, bit: int) -> None:
        """Flip one bit of a file, as bit rot does."""
        inode = self._find(path)
        assert isinstance(inode, Inode)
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

    def used(self) -> int:
        """How many bytes all files have."""
        return sum(len(inode.seen) for _path, inode in self.walk())

    def walk(self, path: str = "") -> list[tuple[str, Inode]]:
        """All files below a directory, as programs see them, with their paths."""
        folder, found = self._find(path) if path else self.root, []
        if isinstance(folder, Folder):
            for name, entry in sorted(folder.entries.items()):
                if isinstance(entry, Folder):
                    found += self.walk(f"{path}/{name}")
                else:
                    found.append((f"{path}/{name}", entry))
        return found

    def durable(self, path: str) -> list[bytes]:
        """What a power cut cannot take from the files in a directory."""
        folder: Entry | None = self.root
        for name in filter(None, path.split("/")):
            folder = folder.durable.get(name) if isinstance(folder, Folder) else None
        files = folder.durable.values() if isinstance(folder, Folder) else ()
        return [bytes(entry.durable) for entry in files if isinstance(entry, Inode)]

    # ── paths ───────────────────────────────────────────────────────────────────────────────────────────────────────

    def _find(self, path: str) -> Entry | None:
        entry: Entry | None = self.root
        for name in filter(None, path.split("/")):
            entry = entry.entries.get(name) if isinstance(entry, Folder) else None
        return entry

    def _folder(self, path: str) -> tuple[Folder, str]:
        """The directory in which a path's last name stands, and that name."""
        above, _, name = path.rstrip("/").rpartition("/")
        folder = self._find(above)
        if not isinstance(folder, Folder):
            raise _error(errno.ENOENT, path)
        return folder, name

    def exists(self, path: str) -> bool:
        return self._find(path) is not None

    def isdir(self, path: str) -> bool:
        return isinstance(self._find(path), Folder)

    def listdir(self, path: str) -> list[str]:
        folder = self._find(path)
        if not isinstance(folder, Folder):
            raise _error(errno.ENOENT, path)
        return sorted(folder.entries)

    def makedirs(self, name: str, mode: int = 0o777, exist_ok: bool = False) -> None:
        if self.isdir(name):
            if not exist_ok:
                raise _error(errno.EEXIST, name)
            return
        above = name.rstrip("/").rpartition("/")[0]
        if above and not self.isdir(above):
            self.makedirs(above, mode)
        self._change()
        folder, last = self._folder(name)
        folder.change(**{last: Folder()})

    def replace(self, src: str, dst: str) -> None:
        self._change()
        (old, name), (new, other) = self._folder(src), self._folder(dst)
        entry = old.entries.get(name)
        if entry is None:
            raise _error(errno.ENOENT, src)
        if old is new:
            old.change(**{name: None, other: entry})
        else:
            new.change(**{other: entry})
            old.change(**{name: None})

    def unlink(self, path: str) -> None:
        self._change()
        folder, name = self._folder(path)
        if not isinstance(folder.entries.get(name), Inode):
            raise _error(errno.ENOENT, path)
        folder.change(**{name: None})

    def rmtree(self, path: str) -> None:
        entry = self._find(path)
        if not isinstance(entry, Folder):
            raise _error(errno.ENOENT, path)
        for name, below in sorted(entry.entries.items()):
            if isinstance(below, Folder):
                self.rmtree(f"{path}/{name}")
            else:
                self._change()
                entry.change(**{name: None})
        folder, last = self._folder(path)
        folder.change(**{last: None})

    # ── descriptors ─────────────────────────────────────────────────────────────────────────────────────────────────

    def open(self, path: str, flags: int, mode: int = 0o777) -> int:
        if path == os.devnull:
            return self._give(Inode())
        entry = self._find(path)
        if entry is None:
            if not flags & os.O_CREAT:
                raise _error(errno.ENOENT, path)
            if self._free() < BLOCK:
                raise _error(errno.ENOSPC, path)
            self._change()
            folder, name = self._folder(path)
            entry = Inode()
            fd = self._give(entry)  # without a descriptor there is no file either
            folder.change(**{name: entry})
            return fd
        if flags & os.O_EXCL:
            raise _error(errno.EEXIST, path)
        if isinstance(entry, Folder) != bool(flags & os.O_DIRECTORY):
            raise _error(errno.EISDIR if isinstance(entry, Folder) else errno.ENOTDIR, path)
        fd = self._give(entry)
        if flags & os.O_TRUNC and isinstance(entry, Inode):
            self.ftruncate(fd, 0)
        return fd

    def _give(self, entry: Entry) -> int:
        """The lowest number that is free, as Linux does it: who uses a closed descriptor soon meets another's file."""
        if len(self._open) >= self.most:
            raise _error(errno.EMFILE)
        fd = heappop(self._free_numbers) if self._free_numbers else FIRST_NUMBER + len(self._open)
        self._open[fd] = Opened(entry)
        return fd

    def _opened(self, fd: int) -> Opened:
        try:
            return self._open[fd]
        except KeyError:
            raise _error(errno.EBADF) from None

    def _inode(self, fd: int) -> Inode:
        entry = self._opened(fd).entry
        if not isinstance(entry, Inode):
            raise _error(errno.EISDIR)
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
            raise _error(errno.ENOENT, path)
        return self._stat(entry)

    def _stat(self, entry: Entry) -> Any:
        size, links, ms = (len(entry.seen), entry.links, entry.modified_ms) if isinstance(entry, Inode) else (0, 1, 0)
        return SimpleNamespace(st_dev=1, st_ino=id(entry), st_nlink=links, st_size=size, st_mtime_ns=ms * 1_000_000)

    def utime(self, path: str, *, ns: tuple[int, int]) -> None:
        if isinstance(entry := self._find(path), Inode):
            entry.modified_ms = ns[1] // 1_000_000

    def statvfs(self, path: str) -> Any:
        free, blocks = max(0, self._free()) // BLOCK, self.capacity // BLOCK
        return SimpleNamespace(
            f_files=1 << 20, f_favail=self.free_inodes, f_bavail=free, f_blocks=blocks, f_frsize=BLOCK
        )

    def _free(self) -> int:
        return self.capacity - self.used() if self.capacity < UNLIMITED else UNLIMITED

    # ── content ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def _change(self) -> None:
        """A change begins. :raises PowerLost: it does not happen."""
        if self.fuse:
            self.fuse -= 1
            self.dark = self.dark or not self.fuse
        if self.dark:
            raise PowerLost

    def pread(self, fd: int, length: int, offset: int) -> bytes:
        return self._inode(fd).read(length, offset)

    def pwritev(self, fd: int, buffers: Sequence[Buffer], offset: int) -> int:
        """As on Linux, the write is a short one if the disk fills up in its middle,
        and so is a large one now and then."""
        self._change()
        data, inode = b"".join(map(bytes, buffers)), self._inode(fd)
        grows = max(0, offset + len(data) - len(inode.seen))
        room = self._free()
        if grows > room:
            data = data[: len(data) - grows + max(0, room)]
            if not data:
                raise _error(errno.ENOSPC)
        inode.write(data, offset)
        inode.modified_ms = int(self.wall_s() * 1000)
        self._unsynced_bytes += len(data)
        return len(data)

    def ftruncate(self, fd: int, length: int) -> None:
        self._change()
        self._inode(fd).resize(length)
        self._inode(fd).modified_ms = int(self.wall_s() * 1000)

    def posix_fallocate(self, fd: int, offset: int, length: int) -> None:
        inode, size = self._inode(fd), offset + length
        if size - len(inode.seen) > self._free():
            raise _error(errno.ENOSPC)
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
        found: list[Entry] = [self.root]
        for entry in found:
            if isinstance(entry, Folder):
                found += entry.entries.values()
        known = {opened.entry: opened for opened in self._open.values()}
        self._sync([known.get(entry) or Opened(entry) for entry in found])

    def _sync(self, files: list[Opened]) -> None:
        self._change()
        writing_s, self._unsynced_bytes = self._unsynced_bytes / self.bytes_per_s, 0
        self._spend(self._rng.expovariate(1 / self.sync_s) + self.latency_s + writing_s + self.hung_for_s())
        if self.failing:
            self._fail(files)
            raise _error(errno.EIO)
        told = [each for each in files if each.failed]
        for each in told:
            each.failed = False
        if told:
            raise _error(errno.EIO)
        for each in files:
            each.entry.sync()

    def _fail(self, files: list[Opened]) -> None:
        """The write-back has failed. Everybody who has such a file open by another descriptor will be told once."""
        for entry in {each.entry for each in files}:
            if isinstance(entry, Inode) and entry.dirty:
                for other in self._open.values():
                    other.failed = other.failed or (other.entry is entry and other not in files)
                entry.drop()
                if self._rng.random() < 0.5:
                    entry.forget()
