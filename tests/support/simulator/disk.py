"""A simulated disk. Each file has two images: what programs see, and what a power cut leaves.

A power cut may lose any 512-byte sectors that were not synced, so a write can be lost in part.
It may also lose a new file whose directory was not synced. `replace_file` is atomic and durable, as the real one is.
"""

from __future__ import annotations

import errno
import random
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from nebula.model import Buffer

SECTOR, PAGE = 512, 4096


class PowerLost(BaseException):
    """The power went in the middle of what the process did. Nothing that it tries from now on happens."""


class Inode:
    """One file's two images."""

    __slots__ = ("_found", "dirty", "durable", "links", "lost", "modified_ms", "seen", "unreadable")

    def __init__(self, data: bytes = b"") -> None:
        self.seen = bytearray(data)
        self.durable = bytearray(data)
        self.modified_ms = 0
        self.links = 0
        """The names that `SimulatedFiles` has for it."""
        self.dirty: set[int] = set()
        """Sectors that may differ in the two images."""
        self.lost: set[int] = set()
        """Sectors that a failed sync has dropped. They can still be read, but no later sync writes them."""
        self.unreadable: set[int] = set()
        """Bad sectors. A read of their page fails until they are written again or cut off."""
        self._found = 0
        """Where `has` has found something last. What is looked for next mostly lies behind it."""

    def __len__(self) -> int:
        return len(self.durable)

    def has(self, data: bytes, durable: bool) -> bool:
        """Is `data` in the file as programs see it, or in what a power cut leaves of it?"""
        image = self.durable if durable else self.seen
        at = image.find(data, self._found)
        if at < 0:
            at = image.find(data)
        self._found = max(at, 0)
        return at >= 0

    def persist(self) -> None:
        """Make all dirty sectors durable."""
        size = len(self.seen)
        del self.durable[size:]
        self.durable.extend(bytes(size - len(self.durable)))
        for at in (sector * SECTOR for sector in self.dirty):
            self.durable[at : at + SECTOR] = self.seen[at : at + SECTOR]
        self.lost -= self.dirty
        self.dirty.clear()

    sync = persist

    def read(self, size: int, at: int) -> bytes:
        """Read as programs do. :raises OSError: the range touches a page with a bad sector."""
        end = min(at + size, len(self.seen))
        if at < end and any(at // PAGE <= sector * SECTOR // PAGE <= (end - 1) // PAGE for sector in self.unreadable):
            raise OSError(errno.EIO, "the simulated sector is unreadable")
        return bytes(self.seen[at:end])

    def write(self, data: bytes, at: int) -> None:
        """Write into the page cache."""
        if self.unreadable:
            self.unreadable -= set(range(at // SECTOR, (at + len(data) - 1) // SECTOR + 1))
        if len(self.seen) < at:
            self.seen.extend(bytes(at - len(self.seen)))
        self.seen[at : at + len(data)] = data
        self.dirty.update(range(at // SECTOR, (at + len(data)) // SECTOR + 1))

    def resize(self, size: int) -> None:
        """Cut the file, or extend it with zeros."""
        first = min(size, len(self.seen)) // SECTOR
        if size < len(self.seen):
            del self.seen[size:]
            self.unreadable = {sector for sector in self.unreadable if sector * SECTOR < size}
        else:
            self.seen.extend(bytes(size - len(self.seen)))
        last = max(len(self.seen), len(self.durable)) // SECTOR
        self.dirty.update(range(first, last + 1))

    def settle(self, rng: random.Random) -> None:
        """Write a random part of the dirty sectors, and drop the others.
        The file ends with the last one that was written."""
        if not (self.dirty or self.lost):
            return
        result = bytearray(self.durable)
        for sector in sorted(self.dirty):
            if rng.random() < 0.5:
                part = self.seen[sector * SECTOR : (sector + 1) * SECTOR]
                if part:
                    at = sector * SECTOR
                    if len(result) < at:
                        result.extend(bytes(at - len(result)))
                    result[at : at + len(part)] = part
        self.seen, self.durable = result, bytearray(result)
        self.dirty.clear()
        self.lost.clear()

    def forget(self) -> None:
        """The page cache drops what a failed sync has left there: programs see again what is on disk."""
        for at in (sector * SECTOR for sector in sorted(self.lost)):
            size = len(self.seen[at : at + SECTOR])
            self.seen[at : at + size] = self.durable[at : at + size].ljust(size, b"\0")
        self.lost.clear()

    def drop(self) -> None:
        """A sync failed. As in Linux, the dirty sectors are not written and count as clean from now on."""
        self.lost |= self.dirty
        self.dirty.clear()

    def flip(self, at: int, bit: int) -> None:
        """Flip one bit in both images, as bit rot does."""
        for image in (self.durable, self.seen):
            if at < len(image):
                image[at] ^= 1 << bit

    def cut(self, size: int) -> None:
        """Truncate both images, as a corrupt file system does."""
        del self.seen[size:], self.durable[size:]

    def spoil(self, at: int) -> None:
        """Make the sector that has the byte `at` unreadable."""
        self.unreadable.add(at // SECTOR)


class SimulatedFile:
    """An open file of a SimulatedDisk. It cannot be used after it was closed, as a real one."""

    def __init__(self, disk: SimulatedDisk, inode: Inode) -> None:
        self._disk = disk
        self._inode: Inode | None = inode

    @property
    def inode(self) -> Inode:
        """The file's content. :raises OSError: the file is closed."""
        if self._inode is None:
            raise OSError(errno.EBADF, "the simulated file is closed")
        return self._inode

    def duplicate(self) -> SimulatedFile:
        """Another descriptor of the same file. It stays open when this one is closed."""
        return SimulatedFile(self._disk, self.inode)

    def pread(self, size: int, at: int) -> bytes:
        return self.inode.read(size, at)

    def pwritev(self, buffers: Sequence[Buffer], at: int) -> int:
        self._disk.operation("write")
        data = b"".join(map(bytes, buffers))
        seen = self.inode.seen
        room = self._disk.free() - max(0, at - len(seen))
        fits = data[: len(data) if at + len(data) - len(seen) <= room else max(0, len(seen) - at + room)]
        self.inode.write(fits, at)
        self.inode.modified_ms = self._disk.now_ms()
        if len(fits) < len(data):
            raise OSError(errno.ENOSPC, "the simulated disk is full")
        return len(data)

    def truncate(self, size: int) -> None:
        self._disk.operation("truncate")
        self.inode.resize(size)
        self.inode.modified_ms = self._disk.now_ms()

    def size(self) -> int:
        return len(self.inode.seen)

    def sync(self) -> None:
        inode = self.inode
        if self._disk.later:
            return
        self._disk.operation("sync")
        if self._disk.failing:
            inode.drop()
            raise OSError(errno.EIO, "the simulated disk fails")
        inode.persist()

    def prepare(self, size: int) -> None:
        if size - len(self.inode.seen) > self._disk.free():
            raise OSError(errno.ENOSPC, "the simulated disk is full")
        if size > len(self.inode.seen):
            self.truncate(size)

    def fileno(self) -> int:
        return -1

    def close(self) -> None:
        """Close the file. That makes nothing durable, and may be done twice."""
        self._inode = None


class SimulatedDisk:
    """A file system in memory. `operations` counts the calls by their kind."""

    def __init__(self, sync_dirs: bool = True) -> None:
        self._seen: dict[str, Inode] = {}
        self._durable: dict[str, Inode] = {}
        self._sync_dirs = sync_dirs
        self.operations: dict[str, int] = {}
        self.capacity = 1 << 62
        """How many bytes all files may have together. Deleted files do not count."""
        self.now_ms = lambda: 0
        """Returns the modification time for a file that is written now."""
        self.loses_names = False
        """If a name was given to another file and not synced, a crash may leave it with either file."""
        self.failing = False
        """All syncs fail."""
        self.fuse = 0
        """The power fails at this many operations from now on; 0: it does not."""
        self.later = False
        """Syncs do nothing now, because `together` syncs everything at its end."""

    def operation(self, kind: str) -> None:
        """Count one call. :raises PowerLost: the fuse has run out."""
        if self.fuse:
            self.fuse -= 1
            if not self.fuse:
                raise PowerLost
        self.operations[kind] = self.operations.get(kind, 0) + 1

    def crash(self, rng: random.Random) -> None:
        """Cut the power: a random part of what was not synced survives."""
        for path in sorted(self._seen.keys() - self._durable.keys()):
            if rng.random() < 0.5:
                self._durable[path] = self._seen[path]
        for path in sorted(self._durable.keys() - self._seen.keys()):
            if rng.random() < 0.5:
                del self._durable[path]
        if self.loses_names:
            for path in sorted(
                path for path, inode in self._seen.items() if self._durable.get(path, inode) is not inode
            ):
                if rng.random() < 0.5:
                    self._durable[path] = self._seen[path]
        self._seen = dict(self._durable)
        for inode in self._seen.values():
            inode.settle(rng)

    def durable_files(self, prefix: str, suffix: str) -> list[Inode]:
        """The files whose names are durable, sorted by name."""
        found = (path for path in self._durable if path.startswith(prefix) and path.endswith(suffix))
        return [self._durable[path] for path in sorted(found)]

    def has(self, prefix: str, data: bytes, durable: bool = True) -> bool:
        """Is `data` in a file below `prefix`? `durable`: so that no power cut can destroy it.
        The newest files are searched first."""
        files = self._durable if durable else self._seen
        return any(path.startswith(prefix + "/") and files[path].has(data, durable) for path in reversed(files))

    def inode(self, path: str) -> Inode:
        """The file of this name, for a test that damages it."""
        return self._seen[path]

    def by_path(self) -> dict[str, Inode]:
        """All files."""
        return dict(self._seen)

    # ── storage.disk.Disk ───────────────────────────────────────────────────────────────────────────────────────────

    def open(self, path: str, create: bool = False, kept: bool = False) -> SimulatedFile:
        if path not in self._seen:
            if not create:
                raise FileNotFoundError(path)
            if self.free() < SECTOR:
                raise OSError(errno.ENOSPC, "the simulated disk is full")
            self._seen[path] = Inode()
        return SimulatedFile(self, self._seen[path])

    def free(self, path: str = "") -> int:
        """How many bytes are left; a huge number if there is no limit."""
        if self.capacity >> 62:
            return self.capacity
        return self.capacity - self.used()

    def used(self) -> int:
        """How many bytes all files have."""
        return sum(len(inode.seen) for inode in set(self._seen.values()))

    def modified_ms(self, path: str) -> int:
        return self._seen[path].modified_ms

    def set_modified_ms(self, path: str, time_ms: int) -> None:
        self._seen[path].modified_ms = time_ms

    def exists(self, path: str) -> bool:
        return path in self._seen or any(p.startswith(path + "/") for p in self._seen)

    def listdir(self, path: str) -> list[str]:
        return sorted({p[len(path) + 1 :].partition("/")[0] for p in self._seen if p.startswith(path + "/")})

    def makedirs(self, path: str) -> None:
        """Does nothing: a directory exists as soon as there is a file in it."""

    def rename(self, old: str, new: str) -> None:
        """Rename a file. A crash before the directory's sync may leave the old name, the new one, both or neither.

        That is worse than a real disk, whose rename is atomic.
        """
        self.operation("rename")
        self._seen[new] = self._seen.pop(old)

    def unlink(self, path: str) -> None:
        self.operation("unlink")
        if path not in self._seen:
            raise FileNotFoundError(path)
        del self._seen[path]

    def rmtree(self, path: str) -> None:
        for name in [p for p in self._seen if p.startswith(path + "/")]:
            self.unlink(name)

    def sync_dir(self, path: str) -> None:
        if self.later:
            return
        self.operation("sync_dir")
        if not self._sync_dirs:
            return
        for name, inode in self._seen.items():
            if name.rpartition("/")[0] == path:
                self._durable[name] = inode
        for name in [p for p in self._durable if p.rpartition("/")[0] == path and p not in self._seen]:
            del self._durable[name]

    @contextmanager
    def together(self, path: str) -> Iterator[None]:
        """Sync everything once at the end of the block, as the real disk does.

        A crash within the block may keep the names of new files and any part of their contents.
        On a real disk that happens when another program's sync commits the journal.
        """
        if self.later:
            yield
            return
        self.later = True
        try:
            yield
        finally:
            self.later = False
        self.operation("sync all")
        for inode in set(self._seen.values()):
            if self.failing:
                inode.drop()
            elif inode.dirty:
                inode.persist()
        if self.failing:
            raise OSError(errno.EIO, "the simulated disk fails")
        self._durable = dict(self._seen)

    def sync_files(self, paths: Sequence[str]) -> None:
        for path in paths:
            if path in self._seen:
                self.open(path).sync()
            else:
                self.sync_dir(path.rpartition("/")[0])

    def start_writeback(self, path: str, start: int, end: int) -> None:
        """Does nothing: a power cut may keep any sectors that are not synced."""

    def start_writeback_of_files(self, paths: Sequence[str]) -> None:
        """See `start_writeback`."""

    def drop_cached(self, path: str) -> None:
        """Does nothing: there is no page cache."""

    def read_file(self, path: str) -> bytes:
        if path not in self._seen:
            raise FileNotFoundError(path)
        return self._seen[path].read(len(self._seen[path].seen), 0)

    def replace_file(self, path: str, data: bytes) -> None:
        self.operation("replace")
        if len(data) > self.free():
            raise OSError(errno.ENOSPC, "the simulated disk is full")
        inode = self._seen[path] = self._durable[path] = Inode(data)
        if self.later:
            inode.durable.clear()
            inode.dirty.update(range(len(data) // SECTOR + 1))
