"""The file system as storage needs it.
`broker/disk/files.py` has the real one, `tests/support/simulator/disk.py` the simulated one."""

import errno
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from typing import Protocol

from nebula.model import Buffer

PARKED = -2
"""Stands for a descriptor if the file has none at the moment. Then everything that was written to it is on disk."""


class File(Protocol):
    """One open file."""

    def pread(self, size: int, at: int) -> bytes: ...
    def pwritev(self, buffers: Sequence[Buffer], at: int) -> int:
        """Write all buffers, even if that takes several system calls. :raises OSError: the write failed."""

    def truncate(self, size: int) -> None: ...
    def size(self) -> int: ...
    def sync(self) -> None:
        """Wait for an fdatasync. The hot path does not use this, but the group commit."""

    def prepare(self, size: int) -> None:
        """Reserve space up to `size`; the bytes read as zeros."""

    def fileno(self) -> int: ...
    def close(self) -> None: ...


class Disk(Protocol):
    """A file system."""

    def open(self, path: str, create: bool = False, kept: bool = False) -> File:
        """Open a file.

        With `kept` it will be open for long, and only this thread uses it. So its descriptor may be closed meanwhile
        and opened again. Such a file must be closed before its name is removed or given to another file.
        """

    def exists(self, path: str) -> bool: ...
    def free(self, path: str) -> int:
        """How many bytes this process may still write to the file system of `path`."""

    def modified_ms(self, path: str) -> int:
        """When a file was last written, in wall-clock milliseconds."""

    def set_modified_ms(self, path: str, time_ms: int) -> None:
        """Set a file's modification time, if the file system allows it. A crash may undo this."""

    def listdir(self, path: str) -> list[str]: ...
    def makedirs(self, path: str) -> None: ...
    def rename(self, old: str, new: str) -> None:
        """Rename a file, atomically. The new name is durable only after `sync_dir` of its directory."""

    def unlink(self, path: str) -> None: ...
    def rmtree(self, path: str) -> None: ...
    def sync_dir(self, path: str) -> None: ...
    def sync_files(self, paths: Sequence[str]) -> None:
        """Make the content of these files durable, and the deletion of those that are gone. Any thread may call this.

        :raises OSError: also if a sync of any log's file has failed before, because the OS reports that only once.
        """

    def start_writeback(self, path: str, start: int, end: int) -> None:
        """Let the disk begin to write these bytes of a file, if it exists. Any thread may call this.

        It promises nothing, and a later sync still reports every failure.
        """

    def start_writeback_of_files(self, paths: Sequence[str]) -> None:
        """Like `start_writeback`, for all bytes of several files."""

    def drop_cached(self, path: str) -> None:
        """Free the clean pages that the page cache has of a file, if it exists. Any thread may call this."""

    def read_file(self, path: str) -> bytes: ...
    def replace_file(self, path: str, data: bytes) -> None:
        """Replace a file's content, atomically and durably: temporary file, fsync, rename, fsync of the directory."""

    def together(self, path: str) -> AbstractContextManager[None]:
        """Make all names and replaced files of this block durable together at its end, instead of one by one.

        This is for many new files that nothing depends on yet. A crash within the block may leave any of them torn.
        """


NONE_LEFT = frozenset({errno.EMFILE, errno.ENFILE})
"""Errors that say that this process, or the system, can open no more files at the moment."""
FULL = frozenset({errno.ENOSPC, errno.EDQUOT}) | NONE_LEFT
"""The errors that mean that a resource is exhausted.
They do not stop the node, because it may become available again."""


def is_full(error: BaseException) -> bool:
    """Whether the error only means a temporary lack of disk space or file descriptors."""
    return isinstance(error, OSError) and error.errno in FULL


def has_none_left(error: BaseException | None) -> bool:
    """Whether this error only means that no more files can be opened at the moment."""
    return isinstance(error, OSError) and error.errno in NONE_LEFT


class Directory:
    """The names in a directory. They become durable in the same sync round as their files."""

    def __init__(self, disk: Disk, path: str) -> None:
        self._disk = disk
        self._path = path

    def fileno(self) -> int:
        """-1, so that `sync` is called: an fdatasync would leave out names that did not change the directory's size."""
        return -1

    def sync(self) -> None:
        """Make the names durable."""
        with suppress(FileNotFoundError):  # the directory was deleted since the sync was requested
            self._disk.sync_dir(self._path)


class Syncable(Protocol):
    """A file or directory that a sync round can make durable."""

    def fileno(self) -> int:
        """The descriptor for fdatasync. If it is -1, call `sync` instead; if it is `PARKED`, there is nothing to do."""

    def sync(self) -> None: ...


@contextmanager
def keeping_modified_time(disk: Disk, path: str) -> Iterator[None]:
    """Let a change of a segment that adds no records keep the file's time, which says when its last record arrived."""
    time_ms = disk.modified_ms(path)
    yield
    disk.set_modified_ms(path, time_ms)


def remove_durably(disk: Disk, directory: str, paths: Sequence[str]) -> None:
    """Delete those of these files in `directory` that exist. Durable when this returns."""
    existing = [path for path in paths if disk.exists(path)]
    for path in existing:
        disk.unlink(path)
    if existing:
        disk.sync_dir(directory)


def write_cache(disk: Disk, path: str, data: bytes) -> None:
    """Write a file that is only a cache. It is not synced, and readers must check that it is whole.

    On a full disk it may be written in part, or not at all.
    """
    try:
        file = disk.open(path, create=True)
        try:
            file.pwritev([data], 0)
            if file.size() > len(data):  # truncating costs more than writing, and most caches keep their size
                file.truncate(len(data))
        finally:
            file.close()
    except OSError as error:
        if not is_full(error):
            raise
