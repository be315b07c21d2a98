"""System: what a node asks of the operating system beside sockets and timers: files, threads, clocks and chance.

Its calls have the names of Python's own. A node runs on the `SYSTEM` of its process. A test may bring a simulated one,
on which the same node runs in simulated time: its files forget what was not synced, and its descriptors run out.
"""

import ctypes
import errno
import fcntl
import os
import random
import resource
import shutil
import sys
import threading
import time
import weakref
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack
from typing import Any, Protocol

from nebula import native
from nebula.broker.process.jobs import JobRunner, JobThread, ThreadedReactor, WorkThread
from nebula.buckets import NODE_RETRIES, ObjectStore, open_bucket
from nebula.model import Buffer
from nebula.platforms import FILES, is_cached
from nebula.storage.disk import has_none_left

# syncfs(2), which Python does not have: everything written to one file system, durable at once.
#
# One call for hundreds of small files costs as much as a few fdatasyncs. But its guarantee depends on the file system,
# and many give none: FUSE reports success without informing its server, and network or stacked file systems may omit
# errors. So it is used only where it is known to be reliable. Everywhere else each file is synced individually.

TRUSTED_FROM = (5, 17)
"""Linux 5.8 began to report failed writes of data to syncfs;
a journal that could not be written went unreported until 5.17."""

KNOWN = frozenset(
    {
        0xEF53,  # ext4, which drives ext2 and ext3 as well
        0x58465342,  # XFS
    }
)
"""File systems, by statfs(2)'s `f_type`, whose syncfs waits for all data and the journal, flushes the disk's cache, and
fails if any of this did: both were seen to fail it after a shutdown (`EXT4_IOC_SHUTDOWN`, `XFS_IOC_GOINGDOWN`). A
further one is added when that was seen."""

LIBC = ctypes.CDLL(None, use_errno=True)
SyncFileSystem = Callable[[int], None]


def syncfs(fd: int) -> SyncFileSystem | None:
    """The call for the file system of `fd`, if it is known to be true there.

    It takes any descriptor of that file system *that was opened before what it is to cover was written*,
    and raises OSError for a write that failed since.
    """
    if not sys.platform.startswith("linux") or _release() < TRUSTED_FROM or _kind(fd) not in KNOWN:
        return None
    found = getattr(LIBC, "syncfs", None)
    if found is None:
        return None

    def call(fd: int) -> None:
        if found(fd):
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))

    return call


def syncfs_from_now(path: str) -> SyncFileSystem | None:
    """Return a syncfs function for the file system of `path`, which uses a descriptor that stays open from now on.

    A file in a round may have been opened after another file's write failed, and after that error was reported to
    another process; its own descriptor would then show no error. For a file on another file system, the function raises
    OSError (EXDEV).
    """
    first = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    plain, device = syncfs(first), os.fstat(first).st_dev
    if plain is None:
        os.close(first)
        return None

    def call(fd: int) -> None:
        if os.fstat(fd).st_dev != device:
            raise OSError(errno.EXDEV, "the file is on another file system")
        plain(first)

    weakref.finalize(call, os.close, first)
    return call


SYNCFS_FROM_FILES = 32
"""The number of files from which one syncfs is cheaper than separate syncs. It also waits for the dirty pages of other
programs."""


class FileSystemSync:
    """Syncs many files by one syncfs where that is trusted.

    A failure may be that of another program's file.
    So it is not raised: each file's own fdatasync decides, from then on.
    """

    def __init__(self, call: SyncFileSystem | None, files: FileCalls) -> None:
        """`call` is the result of `syncfs_from_now`."""
        self._call = call
        self._files = files

    def covers(self, fds: Iterable[int]) -> bool:
        """Try to make the files durable. Return False if the caller has to sync each of them."""
        call = self._call
        if call is None:
            return False
        try:
            for fd in {self._files.fstat(fd).st_dev: fd for fd in fds}.values():
                call(fd)
        except OSError:
            self.close()
            return False
        return True

    def close(self) -> None:
        """Use syncfs no more, and release its descriptor."""
        self._call = None


_begin_writing = getattr(LIBC, "sync_file_range", lambda *_: 0)


def start_writeback(fd: int, offset: int = 0, length: int = 0) -> None:
    """Let the disk begin with a file that is about to be synced; with a `length` of 0, up to the file's end.
    This promises nothing, and takes no failure away from fdatasync."""
    _begin_writing(fd, ctypes.c_int64(offset), ctypes.c_int64(length), 2)  # SYNC_FILE_RANGE_WRITE


def drop_cached(fd: int) -> None:
    """Free a file's clean pages, where the system can."""
    if hasattr(os, "posix_fadvise"):
        os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)


def sync_existing(paths: Sequence[str]) -> int:
    """See `System`."""
    return _call_with_files("sync_files", paths)


def write_back_existing(paths: Sequence[str]) -> int:
    """See `System`."""
    return _call_with_files("write_back_files", paths)


def _call_with_files(name: str, paths: Sequence[str]) -> int:
    """Call a function of the C extension. Without the extension, all files are left to the caller."""
    call = getattr(native.EXTENSION, name, None)
    return call(b"".join([os.fsencode(path) + b"\0" for path in paths])) if call is not None else 0


MAX_PARALLEL_SYNCS = 32


def sync_in_parallel[W](sync: Callable[[W], object], files: Sequence[W]) -> None:
    """Sync the files on threads, so that the disk's latencies overlap. Returns or raises once all syncs have ended."""
    errors: list[BaseException] = []

    def sync_each(share: Sequence[W]) -> None:
        try:
            for file in share:
                sync(file)
        except BaseException as error:  # raised on the caller's thread
            errors.append(error)

    with ExitStack() as joins:
        for first in range(min(len(files), MAX_PARALLEL_SYNCS)):
            thread = threading.Thread(target=sync_each, args=[files[first::MAX_PARALLEL_SYNCS]], name="nebula-sync")
            try:
                thread.start()
                joins.callback(thread.join)
            except RuntimeError:  # the process may have no more threads
                thread.run()
    if errors:
        raise min(errors, key=has_none_left)  # a lack of descriptors is retried; a failed sync must not be


def _kind(fd: int) -> int:
    """`f_type`, the first field of `struct statfs` and a long; where it is not, no known file system is found."""
    room = ctypes.create_string_buffer(512)  # the structure has 120 bytes at most
    if LIBC.fstatfs(fd, room):
        return 0
    return ctypes.c_long.from_buffer(room).value & 0xFFFFFFFF


IN_MEMORY = 0x01021994, 0x858458F6
"""The `f_type` of tmpfs and of ramfs, whose syncs succeed and store nothing."""


def max_ballast_bytes(path: str) -> int:
    return 16 << 20 if is_in_memory(path) else 64 << 20


def is_in_memory(path: str) -> bool:
    """Whether the file system of a directory loses its files at a reboot. Known only on Linux."""
    fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        return sys.platform.startswith("linux") and _kind(fd) in IN_MEMORY
    finally:
        os.close(fd)


def _release() -> tuple[int, ...]:
    words = os.uname().release.split("-")[0].split(".")[:2]
    return tuple(int(word) for word in words if word.isdigit())


UNLIMITED = 1 << 20
"""Stands for no limit of descriptors: more than there are partitions of a node."""


def descriptor_limit() -> int:
    """How many descriptors this process may have."""
    soft = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    return soft if soft != resource.RLIM_INFINITY else UNLIMITED


class Thread[W](Protocol):
    """A thread that does pieces of work in order: `nebula.broker.process.jobs.WorkThread`."""

    def give(self, work: W) -> None: ...
    def stop(self) -> None: ...
    def collect(self) -> None: ...


class StoppableJobRunner(JobRunner, Protocol):
    """A thread for long work in short steps: `nebula.broker.process.jobs.JobThread`."""

    def stop(self) -> None: ...


class FileCalls(Protocol):
    """The calls for files, by the names that they have in Python's module `os`, which is the real one."""

    def open(self, path: str, flags: int, mode: int = 0o777) -> int: ...
    def close(self, fd: int) -> None: ...
    def dup(self, fd: int) -> int: ...
    def fstat(self, fd: int) -> Any: ...
    def pread(self, fd: int, length: int, offset: int) -> bytes: ...
    def pwritev(self, fd: int, buffers: Sequence[Buffer], offset: int) -> int: ...
    def ftruncate(self, fd: int, length: int) -> None: ...
    def posix_fallocate(self, fd: int, offset: int, length: int) -> None: ...
    def fsync(self, fd: int) -> None: ...
    def fdatasync(self, fd: int) -> None: ...
    def stat(self, path: str) -> Any: ...
    def utime(self, path: str, *, ns: tuple[int, int]) -> None: ...
    def statvfs(self, path: str) -> Any: ...
    def listdir(self, path: str) -> list[str]: ...
    def makedirs(self, name: str, mode: int = 0o777, exist_ok: bool = False) -> None: ...
    def replace(self, src: str, dst: str) -> None: ...
    def unlink(self, path: str) -> None: ...


class System(Protocol):
    """An operating system."""

    files: FileCalls
    rng: random.Random
    """A cryptographically secure random generator."""

    def isdir(self, path: str) -> bool: ...
    def exists(self, path: str) -> bool: ...
    def rmtree(self, path: str) -> None: ...
    def flock(self, fd: int) -> None:
        """Lock the file for this process. :raises BlockingIOError: another one has it."""

    def syncfs(self, fd: int) -> SyncFileSystem | None:
        """See `syncfs.syncfs`."""

    def syncfs_from_now(self, path: str) -> SyncFileSystem | None:
        """See `syncfs.syncfs_from_now`."""

    def start_writeback(self, fd: int, offset: int = 0, length: int = 0) -> None: ...
    def sync_existing(self, paths: Sequence[str]) -> int:
        """Sync the first files without taking the GIL in between, and return their number. The caller has to sync the
        rest, such as one that cannot be opened. :raises OSError: a sync has failed."""

    def write_back_existing(self, paths: Sequence[str]) -> int:
        """Like `sync_existing`, but only start their write-back."""

    def sync_in_parallel[W](self, sync: Callable[[W], object], files: Sequence[W]) -> None: ...
    def is_cached(self, fd: int, offset: int) -> bool: ...
    def drop_cached(self, fd: int) -> None: ...
    def is_in_memory(self, path: str) -> bool: ...

    def max_ballast_bytes(self, path: str) -> int:
        """The most that a data directory reserves for the time when its disk is full."""

    def allowed(self) -> int:
        """How many descriptors this process may have."""

    def monotonic(self) -> float: ...
    def time(self) -> float: ...
    def sleep(self, seconds: float) -> None:
        """Sleep. Not for the reactor thread, which never blocks."""

    def runnable_seconds(self) -> float:
        """The time for which the calling thread has run, or waited for a core."""

    def get_ident(self) -> int:
        """The thread that asks."""

    def thread[W](
        self, reactor: ThreadedReactor, name: str, run: Callable[[W], object], over: Callable[[W], object]
    ) -> Thread[W]:
        """A new thread; see `WorkThread`."""

    def jobs(self, reactor: Any) -> StoppableJobRunner:
        """A new thread for long work in short steps."""

    def bucket(self, url: str, keys_file: str | None, use_role: bool) -> ObjectStore:
        """See `nebula.buckets.open_bucket`."""


class RealSystem:
    """The operating system that this process runs on."""

    files: FileCalls = FILES
    rng: random.Random = random.SystemRandom()
    isdir, exists = staticmethod(os.path.isdir), staticmethod(os.path.exists)
    syncfs, syncfs_from_now, allowed = (
        staticmethod(syncfs),
        staticmethod(syncfs_from_now),
        staticmethod(descriptor_limit),
    )
    monotonic, time, sleep = staticmethod(time.monotonic), staticmethod(time.time), staticmethod(time.sleep)
    get_ident, start_writeback = staticmethod(threading.get_ident), staticmethod(start_writeback)
    sync_existing, write_back_existing = staticmethod(sync_existing), staticmethod(write_back_existing)
    is_cached, is_in_memory = staticmethod(is_cached), staticmethod(is_in_memory)
    max_ballast_bytes = staticmethod(max_ballast_bytes)
    sync_in_parallel, drop_cached = staticmethod(sync_in_parallel), staticmethod(drop_cached)

    def runnable_seconds(self) -> float:
        try:
            with open("/proc/thread-self/schedstat", "rb", buffering=0) as file:
                return time.thread_time() + int(file.read().split()[1]) / 1e9
        except OSError, ValueError, IndexError:  # only Linux reports the wait
            return time.thread_time()

    def rmtree(self, path: str) -> None:
        shutil.rmtree(path)

    def flock(self, fd: int) -> None:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)

    def thread[W](
        self, reactor: ThreadedReactor, name: str, run: Callable[[W], object], over: Callable[[W], object]
    ) -> WorkThread[W]:
        return WorkThread(reactor, name, run, over)

    def jobs(self, reactor: Any) -> JobThread:
        return JobThread(reactor)

    def bucket(self, url: str, keys_file: str | None, use_role: bool) -> ObjectStore:
        return open_bucket(url, keys_file, use_role, retries=NODE_RETRIES)


SYSTEM: System = RealSystem()
