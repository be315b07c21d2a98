"""The real file system behind the File and Disk protocols of `nebula.storage.disk`, and the lock on a data directory.

Rules: an OSError passes unchanged, for only the caller knows what it ends; nothing here retries a failed fsync
(durability rule 3); a file that is replaced is, after any crash, wholly the old one or wholly the new one.
"""

import errno
import os
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from typing import NamedTuple

from nebula.broker.disk.deleted_files import DeletedFiles
from nebula.broker.disk.descriptors import RESERVE_FOR_REACTOR, Descriptors, default_open_files
from nebula.broker.disk.system import (
    MAX_PARALLEL_SYNCS,
    SYNCFS_FROM_FILES,
    SYSTEM,
    FileCalls,
    FileSystemSync,
    SyncFileSystem,
    System,
)
from nebula.model import Buffer, StartRefused
from nebula.storage.disk import NONE_LEFT, PARKED, is_full
from nebula.storage.layout import NodeLayout

IOV_MAX = 1024
"""Linux takes no more buffers in one pwritev (limits.h)."""

TRIES, PAUSE_S = 500, 0.02
"""The attempts to get a file descriptor when the process has none, and the pause between them: ten seconds in total."""

MIN_FREE_INODES = 100
"""The free inodes that a disk needs in order not to count as full: enough for a few partitions."""


class RealFile:
    """An open file. After close() its descriptor is -1, so a late call fails instead of reaching an unrelated file."""

    __slots__ = ("_disk", "_fd", "_files", "_identity", "clean", "detach", "path", "used")

    def __init__(self, path: str, fd: int, disk: RealDisk) -> None:
        self.path = path
        self._fd = fd
        self._disk = disk
        self._files = disk.system.files
        self.clean = True
        """Whether a sync was requested for everything written."""
        self.used = False
        """Whether the file was used since `Descriptors` last checked."""
        self.detach: Callable[[], None] | None = None
        """Takes the descriptor back from the fast path."""
        self._identity: tuple[int, int] | None = None
        """Device and inode of a file that is kept: its descriptor may be taken away,
        and comes back with its next use."""

    def __repr__(self) -> str:
        return f"<RealFile {self.path} fd={self._fd}>"

    def keep(self) -> RealFile:
        """Let its descriptor be taken away while it is not used."""
        found = self._files.fstat(self._fd)
        self._identity = found.st_dev, found.st_ino
        return self

    @property
    def descriptor(self) -> int:
        """The file descriptor, for the code that sets `detach`; negative if the file has none now."""
        return self._fd

    def park(self) -> None:
        """Give up the descriptor, until the next use."""
        if self.detach is not None:
            self.detach()
        if not self.clean:  # detaching has brought news of the fast path's writes
            self.sync()
        fd, self._fd = self._fd, PARKED
        self._files.close(fd)

    def _again(self) -> int:
        """Open the file again: its descriptor was given up.

        :raises OSError: it is closed, or another file has its name now.
        """
        if self._fd != PARKED:
            raise OSError(errno.EBADF, "the file is closed", self.path)
        fd = self._disk.descriptors.open(self.path, os.O_RDWR | os.O_CLOEXEC)
        found = self._files.fstat(fd)
        if (found.st_dev, found.st_ino) != self._identity:
            self._files.close(fd)
            raise OSError(errno.ESTALE, "the file was replaced by another one", self.path)
        self._fd = fd
        self._disk.descriptors.add(self)
        self._disk.descriptors.reopened += 1
        return fd

    def pread(self, size: int, at: int) -> bytes:
        """The bytes at `at`; fewer than `size` only at the end of the file."""
        self.used = True
        first = self._files.pread(self._fd if self._fd >= 0 else self._again(), size, at)
        if len(first) == size or not first:
            return first
        parts, have = [first], len(first)
        while have < size and (more := self._files.pread(self._fd, size - have, at + have)):
            parts.append(more)
            have += len(more)
        return b"".join(parts)

    def is_cached(self, at: int) -> bool:
        """Whether the byte at `at` is in the page cache."""
        return self._disk.system.is_cached(self._fd if self._fd >= 0 else self._again(), at)

    def pwritev(self, buffers: Sequence[Buffer], at: int) -> int:
        """Write all `buffers`, uncopied, one behind the other at `at`; their total size."""
        if len(buffers) <= IOV_MAX:
            return self._write_some(buffers, at)
        total = 0
        for first in range(0, len(buffers), IOV_MAX):
            total += self._write_some(buffers[first : first + IOV_MAX], at + total)
        return total

    def _write_some(self, buffers: Sequence[Buffer], at: int) -> int:
        size = sum(map(len, buffers))
        self.used, self.clean = True, False
        written = self._files.pwritev(self._fd if self._fd >= 0 else self._again(), buffers, at)
        while written < size:
            step = self._files.pwritev(self._fd, _rest(buffers, written), at + written)
            if not step:
                raise OSError(5, "the write made no progress", self.path)
            written += step
        return size

    def truncate(self, size: int) -> None:
        """Cut or extend the file to `size` bytes."""
        self.used, self.clean = True, False
        self._files.ftruncate(self._fd if self._fd >= 0 else self._again(), size)

    def size(self) -> int:
        return self._files.fstat(self._fd if self._fd >= 0 else self._again()).st_size

    def sync(self) -> None:
        """Wait until all written is on disk. Blocks: for rare paths only, the rest goes through GroupCommit."""
        if self._fd == PARKED:
            return  # it was clean then
        try:
            if not self._disk.put_off_sync():
                self._files.fdatasync(self._fd)
        except OSError as error:
            if self._identity is not None:
                self._disk.sync_error = error
            raise
        self.clean = True

    def prepare(self, size: int) -> None:
        """Reserve the first `size` bytes, so that writing into them needs no new blocks. Grows the file to `size`."""
        self.used, self.clean = True, False
        self._files.posix_fallocate(self._fd if self._fd >= 0 else self._again(), 0, size)

    def fileno(self) -> int:
        """The descriptor, for a sync round that covers all written so far; PARKED if that is on
        disk; -1 once closed."""
        self.clean = True
        return self._fd

    def close(self) -> None:
        """Close the file. What was not synced may be lost. A second call does nothing."""
        if self.detach is not None:
            self.detach()
        fd, self._fd = self._fd, -1
        if fd >= 0:
            if self._identity is not None:
                self._disk.descriptors.discard(self)
            (self._disk.deleted_files or self._files).close(fd)


def _rest(buffers: Sequence[Buffer], done: int) -> list[Buffer]:
    """The buffers that remain after a short write of `done` bytes."""
    for index, buffer in enumerate(buffers):
        if done < len(buffer):
            return [memoryview(buffer)[done:], *buffers[index + 1 :]]
        done -= len(buffer)
    return []


class DiskUsage(NamedTuple):
    """The bytes of a file system that a user other than root may still write, its size, and whether it takes no more
    files.
    """

    free: int
    size: int
    lacks_inodes: bool


class RealDisk:
    """The file system. Names last only after sync_dir of the directory they stand in."""

    def __init__(
        self, descriptors: Descriptors | None = None, system: System = SYSTEM, syncfs: SyncFileSystem | None = None
    ) -> None:
        """
        :param descriptors: holds the descriptors of the files that are kept open.
            The default allows half of what this process may have.
        :param syncfs: syncs the whole file system and reports every failure since it was made
            (`System.syncfs_from_now`).
        """
        self.syncfs = FileSystemSync(syncfs, system.files)
        self.sync_error: OSError | None = None
        """The error of a failed sync of a log's file.
        Another sync of that file could succeed and would prove nothing."""
        self.system = system
        self.descriptors = (
            descriptors if descriptors is not None else Descriptors(default_open_files(system.allowed()), system)
        )
        self.deleted_files: DeletedFiles | None = None
        """Set by a node. Without it, the space of a deleted file is freed in place."""
        self._home = self.system.get_ident()
        """The reactor's thread: only there may a log's file lose its descriptor."""
        self._deferred_syncs: dict[int, dict[str | None, None]] = {}
        """For each thread whose files are made durable together: the paths whose syncs it has deferred.
        A directory's ends with a slash, and None stands for files that are known only by their descriptors."""

    def _open(self, path: str, flags: int, mode: int = 0o640) -> int:
        """A descriptor for a moment."""
        return self._with_descriptor(self.system.files.open, path, flags | os.O_CLOEXEC, mode)

    def _with_descriptor[**P, R](self, call: Callable[P, R], *args: P.args, **more: P.kwargs) -> R:
        """Run `call`, which needs a file descriptor briefly. It may be run several times.

        Running out of descriptors is not a disk failure.
        One is taken from a log or from the reserve, or, outside the reactor thread, waited for.
        """
        at_home = self.system.get_ident() == self._home
        for _ in range(TRIES):
            try:
                return call(*args, **more)
            except OSError as error:
                if error.errno not in NONE_LEFT:
                    raise
            keep = 0 if at_home else RESERVE_FOR_REACTOR
            if (at_home and self.descriptors.free_from_log()) or self.descriptors.free_reserved(keep):
                continue
            if at_home:
                break
            self.system.sleep(PAUSE_S)
        return call(*args, **more)

    @contextmanager
    def together(self, path: str) -> Iterator[None]:
        """Many new files on the file system of `path`, made durable by one sync of it at the end, if anything is to be.

        Where no such sync is to be trusted, each is made durable by itself, at once. Another thread than the reactor's
        syncs a few files by themselves at the end: a sync of the file system would flush all logs, and delay them.
        """
        thread = self.system.get_ident()
        if thread in self._deferred_syncs:
            yield  # the outer one does it
            return
        fd = self._open(path, os.O_RDONLY | os.O_DIRECTORY)  # before the writes whose errors it must report
        try:
            whole = self.system.syncfs(fd)
            if whole is None:
                yield
                return
            self._deferred_syncs[thread] = {}
            try:
                yield
            finally:
                deferred = self._deferred_syncs.pop(thread)
                if thread != self._home and None not in deferred and len(deferred) <= MAX_PARALLEL_SYNCS:
                    self.system.sync_in_parallel(self._sync_path, list(filter(None, deferred)))
                elif deferred:
                    whole(fd)
        finally:
            self.system.files.close(fd)

    def put_off_sync(self, path: str | None = None) -> bool:
        """Whether this thread may defer a sync, because all its work is made durable together at the end."""
        deferred = self._deferred_syncs.get(self.system.get_ident())
        if deferred is not None:
            deferred[path] = None
        return deferred is not None

    def _sync_path(self, path: str) -> None:
        """Sync a file, or a directory if `path` ends with a slash."""
        fd = self._open(path, os.O_RDONLY | os.O_DIRECTORY if path.endswith("/") else os.O_RDWR)
        try:
            self.system.files.fsync(fd)
        finally:
            self.system.files.close(fd)

    def open(self, path: str, create: bool = False, kept: bool = False) -> RealFile:
        """Open for reading and writing; FileNotFoundError unless it exists or `create`."""
        flags = os.O_RDWR | os.O_CLOEXEC | (os.O_CREAT if create else 0)
        if not kept:
            return RealFile(path, self._open(path, flags), self)
        file = RealFile(path, self.descriptors.open(path, flags), self).keep()
        self.descriptors.add(file)
        return file

    def exists(self, path: str) -> bool:
        """Whether a file or directory exists at `path`."""
        return self.system.exists(path)

    def usage(self, path: str) -> DiskUsage:
        """The usage of the file system of `path`."""
        found = self.system.files.statvfs(path)
        lacks_inodes = bool(found.f_files) and found.f_favail < MIN_FREE_INODES  # some count none, and say 0 of both
        return DiskUsage(found.f_bavail * found.f_frsize, found.f_blocks * found.f_frsize, lacks_inodes)

    def free(self, path: str) -> int:
        """Bytes that a user other than root may still write to the file system of `path`.
        0 if it takes no more files."""
        usage = self.usage(path)
        return 0 if usage.lacks_inodes else usage.free

    def size(self, path: str) -> int:
        """Bytes of the file system of `path`, taken and free."""
        return self.usage(path).size

    def modified_ms(self, path: str) -> int:
        """When the file was last written, by the system's clock."""
        return self.system.files.stat(path).st_mtime_ns // 1_000_000

    def set_modified_ms(self, path: str, time_ms: int) -> None:
        """Only a file's owner may do this. For another user the file stays younger, which only delays retention."""
        with suppress(OSError):
            self.system.files.utime(path, ns=(time_ms * 1_000_000,) * 2)

    def listdir(self, path: str) -> list[str]:
        """The names in a directory, sorted."""
        return sorted(self._with_descriptor(self.system.files.listdir, path))

    def makedirs(self, path: str) -> None:
        """Create a directory and its parents durably. An existing directory is not an error."""
        missing = []
        while path and not self.system.isdir(path):
            missing.append(path)
            path = os.path.dirname(path)
        for name in reversed(missing):
            self.system.files.makedirs(name, mode=0o750, exist_ok=True)
            self.sync_dir(os.path.dirname(name) or ".")

    def rename(self, old: str, new: str) -> None:
        """Give a file a new name, replacing what had it."""
        with self.deleted_files.keep_open(new) if self.deleted_files else nullcontext():
            self.system.files.replace(old, new)

    def unlink(self, path: str) -> None:
        """Remove a file's name."""
        with self.deleted_files.keep_open(path) if self.deleted_files else nullcontext():
            self.system.files.unlink(path)

    def rmtree(self, path: str) -> None:
        """Remove a directory and all in it; no error if it is not there."""
        with suppress(FileNotFoundError):
            self._with_descriptor(self.system.rmtree, path)

    def sync_dir(self, path: str) -> None:
        """Make the names in a directory durable."""
        if not self.put_off_sync(directory := os.path.join(path, "")):
            self._sync_path(directory)

    def sync_files(self, paths: Sequence[str]) -> None:
        """See `nebula.storage.disk.Disk`. Only one descriptor is open at a time."""
        try:
            if len(paths) < SYNCFS_FROM_FILES:
                paths = paths[self.system.sync_existing(paths) :]
            if len(paths) > 1:
                # One large flush would stall the journal's syncs for longer.
                self._for_each(paths, self.system.start_writeback)
            if len(paths) < SYNCFS_FROM_FILES or not self._sync_file_system(paths):
                self._sync_deletions(self._for_each(paths, self.system.files.fdatasync))
        except OSError as error:
            if error.errno not in NONE_LEFT:
                self.sync_error = error
            raise
        if self.sync_error is not None:
            raise self.sync_error

    def start_writeback(self, path: str, start: int, end: int) -> None:
        """See `nebula.storage.disk.Disk`."""
        if start < end:
            self._for_each([path], lambda fd: self.system.start_writeback(fd, start, end - start))

    def start_writeback_of_files(self, paths: Sequence[str]) -> None:
        """See `nebula.storage.disk.Disk`."""
        self._for_each(paths[self.system.write_back_existing(paths) :], self.system.start_writeback)

    def drop_cached(self, path: str) -> None:
        """See `nebula.storage.disk.Disk`."""
        self._for_each([path], self.system.drop_cached)

    def _for_each(self, paths: Iterable[str], call: Callable[[int], object]) -> list[str]:
        """Call `call` with a descriptor of each file, and return the paths of those that do not exist."""
        missing = []
        for path in paths:
            try:
                fd = self._open(path, os.O_RDWR)
            except FileNotFoundError:
                missing.append(path)
                continue
            try:
                call(fd)
            finally:
                self.system.files.close(fd)
        return missing

    def _sync_file_system(self, paths: Sequence[str]) -> bool:
        """Try to cover all files by syncfs. Return False if each has to be synced by itself."""
        devices = {}
        for path in paths:
            with suppress(FileNotFoundError):
                devices[self.system.files.stat(path).st_dev] = path
        covered = []
        missing = self._for_each(devices.values(), lambda fd: covered.append(self.syncfs.covers([fd])))
        return bool(covered) and all(covered) and not missing

    def _sync_deletions(self, paths: Iterable[str]) -> None:
        """Make sure that no crash brings back these files, which were deleted alone or with their directories."""
        directories = {os.path.dirname(path) for path in paths}
        for directory in sorted(directories | {os.path.dirname(each) for each in directories}):
            with suppress(FileNotFoundError):
                self.sync_dir(directory)

    def read_file(self, path: str) -> bytes:
        """The whole of a small file."""
        file = RealFile(path, self._open(path, os.O_RDONLY), self)
        try:
            return file.pread(file.size(), 0)
        finally:
            file.close()

    def replace_file(self, path: str, data: bytes) -> None:
        """Put `data` in place of the file, durably and atomically. A crash may leave a `.tmp` beside it."""
        temporary = path + ".tmp"
        fd = self._open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC)
        file = RealFile(temporary, fd, self)
        try:
            file.pwritev([data], 0)
            if not self.put_off_sync(path):
                self.system.files.fsync(fd)
        except OSError as error:
            if is_full(error):  # the part that was written would use up the space that is reserved for ballots
                self.unlink(temporary)
            raise
        finally:
            file.close()
        self.system.files.replace(temporary, path)
        self.sync_dir(os.path.dirname(path) or ".")


class DirectoryLock:
    """A lock on a directory, held until `release` or until the process exits."""

    def __init__(self, path: str, fd: int, files: FileCalls) -> None:
        self.path = path
        self._fd = fd
        self._files = files

    def sign(self) -> None:
        """Write down which process holds the lock.
        Going to the background makes twistd another process: repeat this then."""
        self._files.ftruncate(self._fd, 0)
        self._files.pwritev(self._fd, [b"%d\n" % os.getpid()], 0)

    def rewrite(self) -> None:
        """Write the same content again, and wait until it is on disk."""
        self._files.pwritev(self._fd, [b"%d\n" % os.getpid()], 0)
        self._files.fdatasync(self._fd)

    def release(self) -> None:
        """Release the lock. The file stays: if it were removed, two processes could lock two files of the same name."""
        fd, self._fd = self._fd, -1
        if fd >= 0:
            self._files.close(fd)


def lock_directory(path: str, system: System = SYSTEM) -> DirectoryLock:
    """Take `path` for this process alone, or raise StartRefused naming the process that has it."""
    name, files = NodeLayout(path).lock, system.files
    try:
        fd = files.open(name, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o640)
    except OSError as error:
        raise StartRefused(f"NEB-1201 cannot open the lock file {name}: {error.strerror}") from error
    try:
        system.flock(fd)
        lock = DirectoryLock(name, fd, files)
        lock.sign()
    except BlockingIOError:
        holder = files.pread(fd, 32, 0).decode("ascii", "replace").strip() or "unknown"
        files.close(fd)
        raise StartRefused(
            f"NEB-1207 data directory {path} is in use by process {holder} (it holds {name}). "
            "Stop that node first, or give this node another directory with --data-dir."
        ) from None
    except OSError as error:
        files.close(fd)
        raise StartRefused(f"NEB-1201 cannot lock {name}: {error.strerror}") from error
    return lock
