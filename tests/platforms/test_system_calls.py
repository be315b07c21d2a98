"""The functions of `nebula.platforms`, in this process."""

import errno
import os
import resource
import socket
import stat
from pathlib import Path
from tempfile import TemporaryDirectory
from types import SimpleNamespace
from unittest.mock import Mock

from twisted.trial.unittest import SynchronousTestCase

from nebula import platforms

TIER = "quick"


class FileTests(SynchronousTestCase):
    def setUp(self):
        self.folder = Path(self.enterContext(TemporaryDirectory()))
        self.path = self.folder / "file"
        self.path.write_bytes(b"abcdef")
        self.os = SimpleNamespace(**vars(os) | {"fsync": Mock()})
        self.patch(platforms, "os", self.os)

    def open(self, path, flags=os.O_RDWR):
        fd = os.open(path, flags)
        self.addCleanup(os.close, fd)
        return fd

    def test_a_lock_is_exclusive(self):
        """If this failed, two nodes could use one data directory."""
        platforms.try_lock(self.open(self.path))
        self.assertRaises(BlockingIOError, platforms.try_lock, self.open(self.path))

    def test_a_directory_is_synced_after_its_change(self):
        """If this failed, a renamed file could be lost in a power failure, or two writers would mix."""
        other = self.open(self.folder, os.O_RDONLY)
        with platforms.changing_directory(self.folder, exclusive=True):
            self.assertRaises(BlockingIOError, platforms.try_lock, other)
            self.os.fsync.assert_not_called()
        self.os.fsync.assert_called_once()
        self.os.fsync.side_effect = InterruptedError
        with self.assertRaises(InterruptedError), platforms.changing_directory(self.folder):
            platforms.try_lock(other)

    def test_replacements_for_linux_calls(self):
        """If this failed, a log on macOS would be truncated by its preallocation, or never synced."""
        files, fd = platforms.FilesWithoutLinuxCalls(), self.open(self.path)
        files.posix_fallocate(fd, 1, 2)
        files.posix_fallocate(fd, 4, 4)
        self.assertEqual(self.path.read_bytes(), b"abcdef\0\0")
        files.fdatasync(fd)
        self.os.fsync.assert_called_once_with(fd)
        self.assertEqual(platforms.pread(fd, 2, 3), b"de")
        del self.os.pread
        self.assertEqual(platforms.pread(fd, 2, 3), b"de")

    def test_macos_flushes_the_drive(self):
        """If this failed, a power failure on macOS would lose acknowledged records."""
        self.patch(platforms, "_fcntl", calls := Mock(F_FULLFSYNC=51))
        platforms.FilesWithoutLinuxCalls().fdatasync(7)
        calls.fcntl.assert_called_once_with(7, 51)

    def test_only_regular_files_are_restricted(self):
        """If this failed, a password would stay readable, or a shared device would lose its permissions."""
        for path, mode in ((self.path, 0o700), (self.folder, 0o775)):
            path.chmod(0o775)
            platforms.restrict_to_owner(self.open(path, os.O_RDONLY))
            self.assertEqual(stat.S_IMODE(path.stat().st_mode), mode)

    def test_only_a_read_that_would_block_is_not_cached(self):
        """If this failed, the event loop would wait for the disk, or every read would go to a thread."""
        self.patch(platforms, "LINUX", True)
        self.os.RWF_NOWAIT, self.os.preadv = 8, Mock(side_effect=[1, BlockingIOError, OSError])
        self.assertEqual([platforms.is_cached(-1, 0) for _ in range(3)], [True, False, True])

    def test_a_file_system_without_nonblocking_reads(self):
        """If this failed, the event loop would wait for the disk on overlayfs, or with conda's Python."""
        self.patch(platforms, "LINUX", True)
        self.os.RWF_NOWAIT, self.os.preadv = 8, Mock(side_effect=OSError(errno.EOPNOTSUPP, ""))
        self.path.write_bytes(b"x")
        os.truncate(self.path, 64 << 20)  # nothing has loaded the pages of the hole
        fd = self.open(self.path, os.O_RDWR)
        self.assertEqual([platforms.is_cached(fd, offset) for offset in (0, 50 << 20, 1 << 30)], [True, False, True])
        del self.os.RWF_NOWAIT
        self.assertEqual([platforms.is_cached(fd, offset) for offset in (0, 50 << 20, 1 << 30)], [True, False, True])

    def test_a_long_socket_path_gets_an_alias(self):
        """If this failed, a node in a deep directory could not open its socket."""
        path = self.folder / ("d" * platforms.MAX_SOCKET_PATH) / "socket"
        path.parent.mkdir()
        path.touch()
        for is_linux in (platforms.LINUX, False):
            self.patch(platforms, "LINUX", is_linux)
            with platforms.short_path(str(path)) as alias:
                self.assertEqual((len(alias) <= platforms.MAX_SOCKET_PATH, path.samefile(alias)), (True, True))

    def test_a_lock_on_windows(self):
        """If this failed, two backups on Windows would write to one file."""
        fd, windows = self.open(self.path), Mock()
        self.patch(platforms, "POSIX", False)
        self.patch(platforms, "_optional", {"msvcrt": windows}.get)
        platforms.try_lock(fd)
        self.assertEqual(os.read(fd, 1), b"a")
        for number, expected in ((errno.EACCES, errno.EAGAIN), (0, errno.EAGAIN), (errno.EIO, errno.EIO)):
            windows.locking.side_effect = OSError(number, "")
            self.assertEqual(self.assertRaises(OSError, platforms.try_lock, fd).errno, expected)


class SystemTests(SynchronousTestCase):
    def test_features_that_a_system_lacks(self):
        """If this failed, a feature would fail with a traceback instead of naming its alternative."""
        self.patch(platforms, "LINUX", False)
        platforms.require_posix("The broker")
        self.assertRaises(platforms.UnsupportedPlatform, platforms.require_linux, "A storm")
        self.assertEqual(platforms.permissions_of_others(0o765), 0o5)
        self.patch(platforms, "POSIX", False)
        self.assertRaises(platforms.UnsupportedPlatform, platforms.require_posix, "The broker")
        self.assertEqual(platforms.permissions_of_others(0o765), 0)

    def test_chunks_of_one_send(self):
        """If this failed, a long queue of chunks would fail its connection, or bytes would count as sent."""
        sender, receiver = map(self.enterContext, socket.socketpair())
        self.assertFalse(platforms.input_is_ready(receiver.fileno()))
        self.assertEqual(platforms.send_chunks(sender, [b"x"] * 2000), platforms.MAX_SEND_CHUNKS)
        self.assertTrue(platforms.input_is_ready(receiver.fileno()))
        self.patch(platforms, "POSIX", False)
        self.assertEqual(platforms.send_chunks(sender, [b"ab", b"c"]), 2)

    def test_polling_input_repeats_no_import(self):
        """If this failed, `nebula produce` would search for the modules of Windows at each line of a pipe."""
        _sender, receiver = map(self.enterContext, socket.socketpair())
        platforms.input_is_ready(receiver.fileno())
        self.patch(platforms, "import_module", self.fail)
        self.assertFalse(platforms.input_is_ready(receiver.fileno()))

    def test_a_port_number_is_reserved_once(self):
        """If this failed, two test clusters would take the same ports."""
        number = 100_000 + os.getpid()  # no port, so no other process wants it
        for _ in range(2):
            self.assertTrue(platforms.reserve_port_number(number))
            self.assertEqual(platforms.reserve_port_number(number), not platforms.LINUX)
            platforms.release_port_number(number)

    def test_the_limit_of_open_files_is_the_granted_one(self):
        """If this failed, a node would plan with more descriptors than it has, or lower its limit."""
        for soft, outcomes, limit in (
            (256, [None], 90_000),
            (256, [ValueError, None], platforms.MACOS_OPEN_MAX),
            (20_000, [ValueError, None], 20_000),
            (256, [ValueError, OSError], 256),
        ):
            self.patch(resource, "getrlimit", Mock(return_value=(soft, 90_000)))
            self.patch(resource, "setrlimit", Mock(side_effect=outcomes))
            self.assertEqual(platforms.raise_open_files(), limit)

    def test_a_mapped_buffer_is_large_enough(self):
        """If this failed, a large request would not fit into its buffer."""
        for size in (1, 2 << 20, (2 << 20) + 1):
            with platforms.mapped_buffer(size) as buffer:
                self.assertIn(len(buffer) - size, range(2 << 20))

    def test_a_wait_on_windows_is_split(self):
        """If this failed, a call would end before its result or its timeout, or ignore Ctrl-C."""
        self.patch(platforms, "POSIX", False)
        step = platforms.WINDOWS_WAIT_S
        for outcomes, waits in (([False, True], [step, step]), ([False] * 3, [step, step, 0])):
            self.patch(platforms, "time", Mock(monotonic=iter([0, 0.5, 2]).__next__))
            lock = Mock(acquire=Mock(side_effect=outcomes))
            self.assertEqual(platforms.acquire(lock, 1), outcomes[-1])
            self.assertEqual([call.kwargs["timeout"] for call in lock.acquire.mock_calls], waits)
