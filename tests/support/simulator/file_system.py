"""The model of a simulated file system: what a sync, a failed sync, a full disk, bit rot and a power cut do.

Rules, each as strict as some real file system is:

1. A write is in the page cache. Only a sync makes it durable, and a power cut may keep any sectors of the rest.
2. A name is durable when its directory was synced.
   Otherwise a power cut keeps any subset of a directory's changes. Those of one name stay in order.
3. A sync that fails forgets: the pages count as clean, and the next sync succeeds.
4. A write that fills the disk is stored in part.

The model has two interfaces: `SimulatedDisk` is the storage layer's `Disk`,
and `SimulatedFiles` has the system calls of a whole node.
"""

import errno
import os
import random
from collections.abc import Callable, Sequence

from nebula.model import Buffer

SECTOR, PAGE = 512, 4096
UNLIMITED = 1 << 50
"""The capacity of a disk that never fills."""


def os_error(number: int, path: str = "") -> OSError:
    """The exception that Python raises for this `errno`."""
    return OSError(number, os.strerror(number), path or None)


class PowerLost(BaseException):
    """The power went in the middle of what the process did. Nothing that it tries from now on happens."""


class Worst(random.Random):
    """The choices of a power cut that loses everything that was not synced."""

    def random(self) -> float:
        return 1.0

    def randint(self, a: int, b: int) -> int:
        return a


class Inode:
    """One file's two images: what programs see, and what a power cut leaves."""

    __slots__ = ("_found", "dirty", "durable", "links", "lost", "modified_ms", "seen", "unreadable")

    def __init__(self, data: bytes = b"") -> None:
        self.seen = bytearray(data)
        self.durable = bytearray(data)
        self.modified_ms = 0
        self.links = 0
        """How many names it has."""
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

    def sync(self) -> None:
        """Make all dirty sectors durable."""
        size = len(self.seen)
        del self.durable[size:]
        self.durable.extend(bytes(size - len(self.durable)))
        for at in (sector * SECTOR for sector in self.dirty):
            self.durable[at : at + SECTOR] = self.seen[at : at + SECTOR]
        self.lost -= self.dirty
        self.dirty.clear()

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

    def sync_name(self, name: str) -> None:
        """Make one name durable, and leave the others as they are."""
        self.durable[name] = self.entries[name]
        self.changes = [names for names in self.changes if name not in names]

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


class FileSystem:
    """The files of one machine, and the faults that a test can set."""

    has_atomic_rename = True
    """Within one directory. Otherwise a power cut may leave the old name, the new one, both or neither."""

    def __init__(self) -> None:
        self.root = Folder()
        self.capacity = UNLIMITED
        """Bytes that all files may have together. Deleted files do not count."""
        self.failing = False
        """All syncs fail."""
        self.fuse = 0
        """The power fails at this many operations from now on; 0: it does not."""
        self.dark = False
        """The power is gone, and nobody has noticed yet."""
        self.now_ms: Callable[[], int] = lambda: 0
        """Returns the modification time for a file that is written now."""
        self.operations: dict[str, int] = {}
        """The number of operations of each kind."""

    # ── power ───────────────────────────────────────────────────────────────────────────────────────────────────────

    def operation(self, kind: str) -> None:
        """A change or a sync begins. :raises PowerLost: it does not happen."""
        if self.fuse:
            self.fuse -= 1
            self.dark = self.dark or not self.fuse
        if self.dark:
            raise PowerLost
        self.operations[kind] = self.operations.get(kind, 0) + 1

    def crash(self, rng: random.Random) -> None:
        """Cut the power: a random part of what was not synced survives."""
        self.fuse, self.dark = 0, False
        self._crash(self.root, rng)

    def _crash(self, folder: Folder, rng: random.Random) -> None:
        folder.crash(rng)
        for _name, entry in sorted(folder.entries.items()):
            if isinstance(entry, Folder):
                self._crash(entry, rng)
            else:
                entry.links = 1
                entry.settle(rng)

    # ── lookups; with `durable`, by the names that are on disk ──────────────────────────────────────────────────────

    def _find(self, path: str, durable: bool = False) -> Entry | None:
        entry: Entry | None = self.root
        for name in filter(None, path.split("/")):
            entry = (entry.durable if durable else entry.entries).get(name) if isinstance(entry, Folder) else None
        return entry

    def _below(self, path: str, durable: bool = False) -> list[Entry]:
        """A directory and everything in it, at any depth."""
        top = self._find(path, durable)
        found: list[Entry] = [top] if isinstance(top, Folder) else []
        for entry in found:
            if isinstance(entry, Folder):
                found += (entry.durable if durable else entry.entries).values()
        return found

    def _folder(self, path: str) -> Folder:
        if not isinstance(folder := self._find(path), Folder):
            raise os_error(errno.ENOENT, path)
        return folder

    def _parent(self, path: str) -> tuple[Folder, str]:
        """The directory in which a path's last name stands, and that name."""
        above, _, name = path.rstrip("/").rpartition("/")
        return self._folder(above), name

    def inode(self, path: str) -> Inode:
        """The file of this name. :raises FileNotFoundError: there is none."""
        if not isinstance(inode := self._find(path), Inode):
            raise os_error(errno.ENOENT, path)
        return inode

    def walk(self, path: str = "", durable: bool = False) -> list[tuple[str, Inode]]:
        """All files below a directory with their paths, sorted by name."""
        folder, found = self._find(path, durable), []
        if isinstance(folder, Folder):
            for name, entry in sorted((folder.durable if durable else folder.entries).items()):
                if isinstance(entry, Folder):
                    found += self.walk(f"{path}/{name}", durable)
                else:
                    found.append((f"{path}/{name}", entry))
        return found

    def exists(self, path: str) -> bool:
        return self._find(path) is not None

    def isdir(self, path: str) -> bool:
        return isinstance(self._find(path), Folder)

    def listdir(self, path: str) -> list[str]:
        return sorted(self._folder(path).entries)

    # ── names ───────────────────────────────────────────────────────────────────────────────────────────────────────

    def _link(self, path: str, entry: Entry | None) -> None:
        """Give a name to a file or directory, or (None) to nobody."""
        folder, name = self._parent(path)
        folder.change(**{name: entry})

    def rename(self, old: str, new: str) -> None:
        self.operation("rename")
        (source, name), (target, other) = self._parent(old), self._parent(new)
        entry = source.entries.get(name)
        if entry is None:
            raise os_error(errno.ENOENT, old)
        if source is target and self.has_atomic_rename:
            source.change(**{name: None, other: entry})
        else:
            target.change(**{other: entry})
            source.change(**{name: None})

    def unlink(self, path: str) -> None:
        self.operation("unlink")
        self.inode(path)  # raises if there is no such file
        self._link(path, None)

    def rmtree(self, path: str) -> None:
        for name, entry in sorted(self._folder(path).entries.items()):
            (self.rmtree if isinstance(entry, Folder) else self.unlink)(f"{path}/{name}")
        self._link(path, None)

    # ── space and content ───────────────────────────────────────────────────────────────────────────────────────────

    def used(self) -> int:
        """How many bytes all files have."""
        return sum(len(entry.seen) for entry in set(self._below("/")) if isinstance(entry, Inode))

    def free(self, path: str = "") -> int:
        """How many bytes are left, at any path."""
        return self.capacity - self.used() if self.capacity < UNLIMITED else UNLIMITED

    def require_space(self, size: int, path: str = "") -> None:
        """:raises OSError: fewer than `size` bytes are left."""
        if size > self.free():
            raise os_error(errno.ENOSPC, path)

    def write(self, inode: Inode, buffers: Sequence[Buffer], at: int) -> int:
        """Write as many bytes as fit, and return their number. :raises OSError: none fit."""
        self.operation("write")
        data, room = b"".join(map(bytes, buffers)), max(0, len(inode.seen) + max(0, self.free()) - at)
        if data and not room:
            raise os_error(errno.ENOSPC)
        inode.write(data[:room], at)
        inode.modified_ms = self.now_ms()
        return min(len(data), room)

    def resize(self, inode: Inode, size: int) -> None:
        """Cut a file, or extend it with zeros."""
        self.operation("truncate")
        inode.resize(size)
        inode.modified_ms = self.now_ms()

    def write_back(self, entries: Sequence[Entry]) -> None:
        """Make files and directories durable. :raises OSError: the disk is `failing`."""
        for entry in entries:
            if not self.failing:
                entry.sync()
            elif isinstance(entry, Inode) and entry.dirty:
                self._write_back_failed(entry)
        if self.failing:
            raise os_error(errno.EIO)

    def _write_back_failed(self, inode: Inode) -> None:
        inode.drop()
