"""Differences between Linux, macOS and Windows.
Other modules call these functions instead of checking the platform themselves.

- The client and the CLI run on all three.
- The broker needs POSIX.
  On macOS it is for development only: it has no fast path, and fsync does not flush the drive's cache there.
- Worker nodes and `nebula storm` need Linux.

Most functions test for the feature and not for the name of the system.
`tests/platforms` removes features to imitate the other two.
"""

import errno
import mmap
import os
import select
import socket
import stat
import struct
import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import cache
from importlib import import_module
from itertools import islice
from typing import Any, NamedTuple

from nebula.model import Buffer, StartRefused


@cache  # a failed import searches the whole path each time
def _optional(name: str) -> Any:
    try:
        return import_module(name)
    except ImportError:
        return None


_fcntl = _optional("fcntl")
POSIX = _fcntl is not None
LINUX = POSIX and sys.platform == "linux"
HAS_PIDFD = hasattr(os, "pidfd_open")
"""Portable builds of Python for Linux, such as conda's, lack it."""
FREE_THREADED = "free-threading" in sys.version


class UnsupportedPlatform(StartRefused):
    """A feature is not available on this operating system. The message names the alternative."""

    code = "NEB-1290"
    advises = True


def require_posix(feature: str, alternative: str = "run it in WSL 2 or in a Linux container") -> None:
    """:raises UnsupportedPlatform: this is Windows, where the broker does not run."""
    if not POSIX:
        raise UnsupportedPlatform(f"{feature} is not available on Windows: {alternative}.")


def require_linux(feature: str) -> None:
    """:raises UnsupportedPlatform: this is not Linux."""
    if not LINUX:
        where = "a Linux container" if POSIX else "WSL 2 or in a Linux container"
        raise UnsupportedPlatform(f"{feature} is only available on Linux: run it in {where}.")


# Files

O_BINARY: int = getattr(os, "O_BINARY", 0)
"""Without this flag, Windows translates line endings in `os.read`."""
WINDOWS_LOCK_OFFSET = 1 << 42
"""Locks are mandatory on Windows, so the locked byte lies beyond any data."""


class FilesWithoutLinuxCalls:
    """The module `os`, with replacements for the two file calls that macOS lacks."""

    def __getattr__(self, name: str) -> Any:
        return getattr(os, name)

    def fdatasync(self, fd: int) -> None:
        if hasattr(_fcntl, "F_FULLFSYNC"):  # on macOS, `fsync` leaves the data in the drive's cache
            _fcntl.fcntl(fd, _fcntl.F_FULLFSYNC)
        else:
            os.fsync(fd)

    def posix_fallocate(self, fd: int, offset: int, length: int) -> None:
        if os.fstat(fd).st_size < offset + length:
            os.ftruncate(fd, offset + length)


FILES: Any = os if hasattr(os, "fdatasync") and hasattr(os, "posix_fallocate") else FilesWithoutLinuxCalls()
"""The broker's file calls."""


def is_cached(fd: int, offset: int) -> bool:
    """Whether the byte at `offset` can be read without waiting for the disk. True where the system cannot tell."""
    if not LINUX:
        return True
    if not hasattr(os, "RWF_NOWAIT"):  # as in portable builds of Python
        return _is_resident(fd, offset)
    try:
        os.preadv(fd, [bytearray(1)], offset, os.RWF_NOWAIT)
    except OSError as error:
        if error.errno == errno.EOPNOTSUPP:  # as on overlayfs
            return _is_resident(fd, offset)
        return not isinstance(error, BlockingIOError)
    return True


def _is_resident(fd: int, offset: int) -> bool:
    """Ask mincore(2) about the page of a file's byte. True if it cannot tell."""
    if (ctypes := _optional("ctypes")) is None:
        return True
    try:
        # ctypes gives the address only of a writable buffer. The mapping is private, and is never accessed.
        with mmap.mmap(fd, 1, access=mmap.ACCESS_COPY, offset=offset - offset % mmap.PAGESIZE) as page:
            address, flags = ctypes.c_void_p(ctypes.addressof(ctypes.c_char.from_buffer(page))), ctypes.c_ubyte()
            return bool(_libc().mincore(address, ctypes.c_size_t(1), ctypes.byref(flags)) or flags.value & 1)
    except OSError, ValueError:
        return True


@cache
def _libc() -> Any:
    return _optional("ctypes").CDLL(None, use_errno=True)


def write_back(fd: int) -> None:
    """Wait for the write-back of a file that is in progress, and begin that of its other dirty pages.
    This makes nothing durable, and does nothing where the system lacks sync_file_range(2).

    :raises OSError: a write has failed. A later fsync would not report it again.
    """
    ctypes: Any = _optional("ctypes") if LINUX else None
    sync_file_range = ctypes and getattr(ctypes.CDLL(None, use_errno=True), "sync_file_range", None)
    if sync_file_range and sync_file_range(
        fd, ctypes.c_int64(0), ctypes.c_int64(0), 1 | 2
    ):  # SYNC_FILE_RANGE_WAIT_BEFORE and _WRITE
        error_number = ctypes.get_errno()
        if error_number != errno.ENOSYS:
            raise OSError(error_number, os.strerror(error_number))


def pread(fd: int, size: int, offset: int) -> bytes:
    """Read at an offset. On Windows this moves the file position, so threads must not share the descriptor."""
    if hasattr(os, "pread"):
        return os.pread(fd, size, offset)
    os.lseek(fd, offset, os.SEEK_SET)
    return os.read(fd, size)


def try_lock(fd: int) -> None:
    """Lock a file until the descriptor is closed. :raises BlockingIOError: another process holds the lock."""
    if POSIX:
        _fcntl.flock(fd, _fcntl.LOCK_EX | _fcntl.LOCK_NB)
    elif msvcrt := _optional("msvcrt"):
        os.lseek(fd, WINDOWS_LOCK_OFFSET, os.SEEK_SET)
        try:
            msvcrt.locking(fd, msvcrt.LK_NBLCK, 1)
        except OSError as error:
            if error.errno in (errno.EACCES, 0):  # Wine sets no error number
                raise BlockingIOError(errno.EAGAIN, "the file is locked") from None
            raise
        finally:
            os.lseek(fd, 0, os.SEEK_SET)


@contextmanager
def changing_directory(path: str, exclusive: bool = False) -> Iterator[None]:
    """Sync a directory after the block has renamed files in it.
    `exclusive` also makes other processes wait that do the same.

    Windows can neither open nor sync a directory.
    """
    if not POSIX:
        yield
        return
    fd = os.open(path, os.O_RDONLY)
    try:
        if exclusive:
            with suppress(OSError):  # some file systems have no locks
                _fcntl.flock(fd, _fcntl.LOCK_EX)
        yield
        os.fsync(fd)
    finally:
        os.close(fd)


def permissions_of_others(mode: int) -> int:
    """The bits of a file mode that apply to all users.
    Windows uses ACLs, and reports these bits as set for every file."""
    return mode & stat.S_IRWXO if POSIX else 0


def restrict_to_owner(fd: int) -> None:
    """Remove all permissions of other users from a regular file. On Windows the file keeps the ACL of its directory."""
    mode = os.fstat(fd).st_mode
    if POSIX and stat.S_ISREG(mode):
        os.fchmod(fd, stat.S_IMODE(mode) & stat.S_IRWXU)


def input_is_ready(fd: int) -> bool:
    """Whether a read would return at once. :raises OSError: the platform cannot determine that."""
    winapi, msvcrt = _optional("_winapi"), _optional("msvcrt")
    if winapi is None:
        return bool(select.select([fd], [], [], 0)[0])
    mode = os.fstat(fd).st_mode  # select takes only sockets on Windows
    if stat.S_ISFIFO(mode):
        return bool(winapi.PeekNamedPipe(msvcrt.get_osfhandle(fd))[0])
    return stat.S_ISREG(mode)


# Sockets

TCP_KEEPIDLE: int = getattr(socket, "TCP_KEEPIDLE", getattr(socket, "TCP_KEEPALIVE", 0))
TCP_DEFER_ACCEPT: int = getattr(socket, "TCP_DEFER_ACCEPT", 0)
"""Only Linux has this option; 0 elsewhere."""
MAX_SEND_CHUNKS = 64
"""The maximum number of chunks in one sendmsg. The system allows 1,024."""
MAX_SOCKET_PATH = 103
"""The maximum length in bytes of a Unix socket's path on macOS. Linux allows 107."""
_reserved_names: dict[int, socket.socket] = {}


def send_chunks(sock: socket.socket, chunks: Iterable[Buffer]) -> int:
    """Send the beginning of `chunks` with one system call, and return the number of bytes sent."""
    first = list(islice(chunks, MAX_SEND_CHUNKS))
    return sock.sendmsg(first) if POSIX else sock.send(first[0])


def input_waiter(sock: socket.socket) -> Callable[[int], object]:
    """A function that waits for up to a given number of milliseconds. Its result is true if the socket is readable."""
    if not hasattr(select, "poll"):
        return lambda wait_ms: select.select([sock], [], [], wait_ms / 1000)[0]
    poller = select.poll()
    poller.register(sock, select.POLLIN)
    return poller.poll


def set_user_timeout(sock: socket.socket, timeout_ms: int) -> None:
    """Close the connection when sent data stays unacknowledged for this long.
    Systems other than Linux keep their default."""
    if hasattr(socket, "TCP_USER_TIMEOUT"):
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, timeout_ms)


class SendProgress(NamedTuple):
    """The bytes that were written to a TCP connection, by how far they have come."""

    acknowledged: int
    in_flight: int
    unsent: int
    min_rtt_s: float = 0.0
    """The shortest recent round trip of the connection."""

    @property
    def written(self) -> int:
        return self.acknowledged + self.in_flight + self.unsent


_TCP_INFO = struct.Struct("=120xQ16xII")
"""`tcpi_bytes_acked`, `tcpi_notsent_bytes` and `tcpi_min_rtt` of Linux's `struct tcp_info`."""


def backlog_length(listener: socket.socket) -> int:
    """Return the number of connections that wait for `accept`; 0 if the system does not report it."""
    return _tcp_info_field(listener, 24)  # tcpi_unacked


def backlog_seconds(accepted: socket.socket) -> float:
    """Return for how long a connection that was just accepted has waited; 0 if the system does not report it."""
    return _tcp_info_field(accepted, 44) / 1000  # tcpi_last_data_sent


def _tcp_info_field(sock: socket.socket, offset: int) -> int:
    try:
        info = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, offset + 4) if LINUX else b""
    except OSError:
        return 0
    return int.from_bytes(info[offset:], sys.byteorder)


def send_progress(sock: socket.socket) -> SendProgress | None:
    """The progress of what was written to a socket. None if it is closed, and on systems other than Linux."""
    if not (LINUX and hasattr(socket, "TCP_INFO")):
        return None
    try:
        (queued,) = struct.unpack("i", _fcntl.ioctl(sock, import_module("termios").TIOCOUTQ, bytes(4)))
        acknowledged, unsent, min_rtt_us = _TCP_INFO.unpack(
            sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)
        )
    except OSError, ValueError, struct.error:
        return None
    return SendProgress(acknowledged, max(0, queued - unsent), unsent, min_rtt_us / 1e6)


@contextmanager
def short_path(path: str) -> Iterator[str]:
    """An alias for the path of a Unix socket that is short enough to bind or connect to."""
    directory, name = os.path.split(path)
    if len(os.fsencode(path)) <= MAX_SOCKET_PATH:
        yield path
    elif LINUX:
        fd = os.open(directory, os.O_PATH)
        try:
            yield f"/proc/self/fd/{fd}/{name}"
        finally:
            os.close(fd)
    else:
        from tempfile import TemporaryDirectory

        with TemporaryDirectory(dir="/tmp") as short:  # TMPDIR may be the long part
            os.symlink(os.path.abspath(directory), os.path.join(short, "d"))
            yield os.path.join(short, "d", name)


def kill_at_end_of_file(read_end: int, group: int) -> None:
    """Let Linux kill a process group when the write end of a pipe closes. A process of the group must hold `read_end`.

    PR_SET_PDEATHSIG would kill it as soon as the thread that started it ends. Other systems have neither.
    """
    if hasattr(_fcntl, "F_SETSIG"):
        _fcntl.fcntl(read_end, _fcntl.F_SETOWN, -group)
        _fcntl.fcntl(read_end, _fcntl.F_SETSIG, SIGKILL)
        _fcntl.fcntl(read_end, _fcntl.F_SETFL, os.O_ASYNC)


def reserve_port_number(port: int) -> bool:
    """Reserve a number against other processes until this one ends, without binding the port. False if it is taken."""
    try:
        if LINUX:
            reservation = socket.socket(socket.AF_UNIX)
            try:
                reservation.bind(f"\0nebula-ports-{port}")  # an abstract name, see unix(7)
            except OSError:
                reservation.close()
                raise
            _reserved_names[port] = reservation
        else:
            _fcntl.lockf(_reservations_file(), _fcntl.LOCK_EX | _fcntl.LOCK_NB, 1, port)
    except OSError:
        return False
    return True


def release_port_number(port: int) -> None:
    """Undo `reserve_port_number`."""
    if LINUX:
        _reserved_names.pop(port).close()
    else:
        _fcntl.lockf(_reservations_file(), _fcntl.LOCK_UN, 1, port)


@cache
def _reservations_file() -> int:
    """An empty file in which each reserved port number is a locked byte."""
    from tempfile import gettempdir

    path = os.path.join(gettempdir(), f"nebula.{os.getuid()}.ports")
    return os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)


# Processes and threads

SIGKILL = 9
"""For modules that Windows imports, where `signal` lacks the name."""
MACOS_OPEN_MAX = 10_240
"""macOS reports an unlimited hard limit of open files, and grants this many."""
WINDOWS_WAIT_S = 0.2
MADV_WIPEONFORK = 18


def raise_open_files() -> int:
    """Raise the limit of open files as far as the system allows, and return the new limit."""
    import resource

    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    for limit in (hard, max(soft, MACOS_OPEN_MAX)):
        with suppress(ValueError, OSError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (limit, hard))
            return limit
    return soft


def mapped_buffer(size: int) -> mmap.mmap:
    """Allocate at least `size` bytes outside the heap, which the system gets back when they are freed.
    Huge pages make that cheap."""
    if not LINUX:
        return mmap.mmap(-1, size)
    huge_page = 2 << 20
    buffer = mmap.mmap(-1, size + -size % huge_page, flags=mmap.MAP_PRIVATE)  # Linux aligns whole huge pages
    with suppress(OSError):  # a kernel without transparent huge pages
        buffer.madvise(mmap.MADV_HUGEPAGE, 0, (size + size // 32) // huge_page * huge_page)  # wastes at most 3 %
    return buffer


@cache
def fork_marker(_pid: int) -> mmap.mmap | bytes:
    """Memory whose first byte is 1 in this process and 0 in its children, also after a fork without Python's hooks.
    Reading it saves a call of getpid(2). Without MADV_WIPEONFORK, the byte is always 0."""
    if LINUX:
        page = mmap.mmap(-1, 1, flags=mmap.MAP_PRIVATE)
        try:
            page.madvise(-1)
        except OSError:  # an emulator that accepts invalid advice may ignore valid advice
            with suppress(OSError):
                page.madvise(MADV_WIPEONFORK)
                page[0] = 1
                return page
    return b"\0"


def resident_bytes(pid: int) -> int:
    """The resident memory of a process. Without /proc this runs `ps`. :raises OSError: the process has ended."""
    if LINUX:
        with open(f"/proc/{pid}/statm", "rb") as statm:
            return int(statm.read().split()[1]) * os.sysconf("SC_PAGE_SIZE")
    import subprocess

    kib = subprocess.run(["ps", "-o", "rss=", "-p", str(pid)], capture_output=True).stdout.strip()
    if not kib.isdigit():
        raise ProcessLookupError(f"ps does not list process {pid}")
    return int(kib) << 10


def own_resident_bytes() -> int | None:
    """The resident memory of this process, or None where it cannot be read without blocking."""
    with suppress(OSError, ValueError):
        return resident_bytes(os.getpid()) if LINUX else None
    return None


def acquire(lock: threading.Lock, timeout_s: float) -> bool:
    """Wait for a lock. On Windows one wait is limited to 49 days and ignores Ctrl-C, so it is split into short ones."""
    longest_s = threading.TIMEOUT_MAX if POSIX else WINDOWS_WAIT_S
    if 0 <= timeout_s <= longest_s:
        return lock.acquire(True, timeout_s)
    deadline = time.monotonic() + timeout_s
    while timeout_s > longest_s:
        if lock.acquire(timeout=longest_s):
            return True
        timeout_s = deadline - time.monotonic()
    return lock.acquire(timeout=max(0.0, timeout_s))


def base_reactor() -> Any:
    """Twisted's reactor class for a system without epoll."""
    if hasattr(select, "kqueue"):
        return import_module("twisted.internet.kqreactor").KQueueReactor
    return import_module("twisted.internet.selectreactor").SelectReactor
