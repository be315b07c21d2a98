"""The storage layer's `Disk` and `File` on the model of `file_system`.

It promises no more than the protocol does: `makedirs` and `replace_file` make only their own name durable,
and a rename is not atomic. A new file gets its missing directories, so that a test need not create them.
"""

import errno
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from os.path import dirname

from nebula.model import Buffer
from tests.support.simulator.file_system import SECTOR, Entry, FileSystem, Folder, Inode, os_error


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
        written = self._disk.write(self.inode, buffers, at)
        if written < sum(memoryview(buffer).nbytes for buffer in buffers):
            raise os_error(errno.ENOSPC)
        return written

    def truncate(self, size: int) -> None:
        self._disk.resize(self.inode, size)

    def size(self) -> int:
        return len(self.inode.seen)

    def sync(self) -> None:
        self._disk.sync("sync", [self.inode])

    def prepare(self, size: int) -> None:
        self._disk.require_space(size - len(self.inode.seen))
        if size > len(self.inode.seen):
            self.truncate(size)

    def fileno(self) -> int:
        return -1

    def close(self) -> None:
        """Close the file. That makes nothing durable, and may be done twice."""
        self._inode = None


class SimulatedDisk(FileSystem):
    """A `nebula.storage.disk.Disk` in memory."""

    has_atomic_rename = False

    def __init__(self, sync_dirs: bool = True) -> None:
        super().__init__()
        self._sync_dirs = sync_dirs
        self._deferring = False
        """Syncs do nothing now, because `together` syncs everything at its end."""

    def sync(self, kind: str, entries: Sequence[Entry]) -> None:
        """Sync these entries in one operation, unless `together` will."""
        if not self._deferring:
            self.operation(kind)
            self.write_back(entries)

    def _link_durably(self, path: str, entry: Entry) -> None:
        self.makedirs(dirname(path))
        folder, name = self._parent(path)
        folder.change(**{name: entry})
        folder.sync_name(name)

    def durable_files(self, prefix: str, suffix: str) -> list[Inode]:
        """The files whose names are durable, sorted by name."""
        found = self.walk(dirname(prefix).rstrip("/"), durable=True)
        return [inode for path, inode in found if path.startswith(prefix) and path.endswith(suffix)]

    def has(self, prefix: str, data: bytes, durable: bool = True) -> bool:
        """Is `data` in a file below `prefix`? `durable`: so that no power cut can destroy it.
        The newest files are searched first."""
        return any(isinstance(each, Inode) and each.has(data, durable) for each in self._below(prefix, durable)[::-1])

    def by_path(self) -> dict[str, Inode]:
        """All files."""
        return dict(self.walk())

    # ── storage.disk.Disk ───────────────────────────────────────────────────────────────────────────────────────────

    def open(self, path: str, create: bool = False, kept: bool = False) -> SimulatedFile:
        if create and not self.exists(path):
            self.require_space(SECTOR, path)
            self.makedirs(dirname(path))
            self._link(path, Inode())
        return SimulatedFile(self, self.inode(path))

    def modified_ms(self, path: str) -> int:
        return self.inode(path).modified_ms

    def set_modified_ms(self, path: str, time_ms: int) -> None:
        self.inode(path).modified_ms = time_ms

    def makedirs(self, path: str) -> None:
        if not self.isdir(path):
            self._link_durably(path, Folder())

    def rmtree(self, path: str) -> None:
        if self.isdir(path):
            super().rmtree(path)

    def sync_dir(self, path: str) -> None:
        """Succeeds also on a `failing` disk, so that a test reaches the sync of the content."""
        if not self._deferring:
            self.operation("sync_dir")
            if self._sync_dirs:
                self._folder(path).sync()

    @contextmanager
    def together(self, path: str) -> Iterator[None]:
        """Sync everything once at the end of the block, as the real disk does.

        A crash within the block may keep the names of new files and any part of their contents.
        On a real disk that happens when another program's sync commits the journal.
        """
        if self._deferring:
            yield
            return
        self._deferring = True
        try:
            yield
        finally:
            self._deferring = False
        self.sync("sync all", self._below("/"))

    def sync_files(self, paths: Sequence[str]) -> None:
        for path in paths:
            while (entry := self._find(path)) is None:  # a deletion is a change of the directory above
                path = dirname(path)
            self.sync_dir(path) if isinstance(entry, Folder) else self.sync("sync", [entry])

    def start_writeback(self, path: str, start: int, end: int) -> None:
        """Does nothing: a power cut may keep any sectors that are not synced."""

    def start_writeback_of_files(self, paths: Sequence[str]) -> None:
        """See `start_writeback`."""

    def drop_cached(self, path: str) -> None:
        """Does nothing: there is no page cache."""

    def read_file(self, path: str) -> bytes:
        inode = self.inode(path)
        return inode.read(len(inode.seen), 0)

    def replace_file(self, path: str, data: bytes) -> None:
        self.operation("replace")
        self.require_space(len(data), path)
        inode = Inode()
        inode.write(data, 0)
        if not self._deferring:
            inode.sync()
        self._link_durably(path, inode)
