"""The real disk: nothing copied, nothing cut short, and one process per data directory."""

import errno
import os
import subprocess
import sys
import threading
from types import SimpleNamespace

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.disk import system
from nebula.broker.disk.files import RealDisk, lock_directory
from nebula.broker.disk.system import SYSTEM
from nebula.model import Buffer, StartRefused
from tests.native.test_functions import compiled_extension
from tests.support.tiers import in_tier
from tests.support.tools import need_page_cache, page_counts

TIER = "quick"


class DiskTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.disk = RealDisk()
        self.root = self.mktemp()
        self.disk.makedirs(self.root)
        self.path = os.path.join(self.root, "file")
        self.file = self.disk.open(self.path, create=True)
        self.addCleanup(self.file.close)

    def test_very_buffers_reach_the_kernel(self) -> None:
        """Broken: record bytes are copied once more before they are written."""
        seen: list[object] = []
        real = os.pwritev

        def pwritev(fd: int, buffers: list[bytes], at: int) -> int:
            seen.extend(buffers)
            return real(fd, buffers, at)

        self.patch(os, "pwritev", pwritev)
        chunks: list[Buffer] = [memoryview(bytearray(b"abc")), b"de", bytearray(b"f")]
        self.assertEqual(self.file.pwritev(chunks, 0), 6)
        self.assertTrue(all(one is other for one, other in zip(seen, chunks, strict=True)))
        self.assertEqual(self.file.pread(100, 0), b"abcdef")

    def test_the_extension_leaves_the_files_from_a_missing_one(self) -> None:
        """If this failed, a checkpoint would free frames whose segments, or their deletion, are not durable."""
        compiled_extension()
        missing, synced = os.path.join(self.root, "missing"), []
        self.patch(os, "fdatasync", lambda fd: synced.append(os.fstat(fd).st_ino))
        self.patch(self.disk, "sync_dir", synced.append)
        self.disk.sync_files([self.path, self.path])
        self.assertEqual(synced, [])
        self.disk.sync_files([self.path, missing, self.path])
        self.assertEqual(synced, [os.stat(self.path).st_ino, os.path.dirname(self.root), self.root])

    def test_a_write_back_passes_over_a_missing_file(self) -> None:
        """If this failed, one deleted segment would end the write-back of the others."""
        compiled_extension()
        started = []
        self.patch(SYSTEM, "start_writeback", lambda fd: started.append(os.fstat(fd).st_ino))
        self.disk.start_writeback_of_files([self.path, self.path])
        self.assertEqual(started, [])
        self.disk.start_writeback_of_files([self.path, os.path.join(self.root, "missing"), self.path])
        self.assertEqual(started, [os.stat(self.path).st_ino])

    @in_tier("full")
    def test_a_write_back_leaves_no_dirty_page(self) -> None:
        """If this failed, dirty pages would accumulate until Linux writes all of them at once."""
        self.file.pwritev([b"frame" * 2000], 0)
        need_page_cache(self.path)
        self.disk.start_writeback_of_files([self.path])
        self.assertEqual(page_counts(self.path).dirty, 0)

    @in_tier("full")
    def test_dropping_the_cache_frees_synced_pages(self) -> None:
        """If this failed, a large journal would take the page cache from the segments."""
        self.file.pwritev([b"frame" * 2000], 0)
        need_page_cache(self.path)
        self.disk.sync_files([self.path])
        self.disk.drop_cached(self.path)
        self.assertEqual(page_counts(self.path).cached, 0)

    def test_dropping_the_cache_keeps_unsynced_bytes(self) -> None:
        """If this failed, the frame that is being written to the journal could be lost."""
        self.file.pwritev([b"frame" * 2000], 0)
        self.disk.drop_cached(self.path)
        self.disk.drop_cached(os.path.join(self.root, "missing"))
        self.assertEqual(self.file.pread(20_000, 0), b"frame" * 2000)

    def test_a_failed_sync_of_any_file_is_final(self) -> None:
        """If this failed, a checkpoint would succeed although the kernel has dropped a segment's pages."""
        os.mkfifo(unsyncable := os.path.join(self.root, "pipe"))
        for paths in ([self.path, unsyncable, self.path], [self.path]):
            self.assertEqual(self.assertRaises(OSError, self.disk.sync_files, paths).errno, errno.EINVAL)

    def test_together_is_one_sync(self) -> None:
        """Broken: a thousand new partitions cost thousands of syncs, one after the other."""
        synced: list[str] = []
        self.patch(os, "fsync", lambda _fd: synced.append("one"))
        self.patch(os, "fdatasync", lambda _fd: synced.append("one"))
        self.patch(SYSTEM, "syncfs", lambda _of: lambda _fd: synced.append("all"))
        with self.disk.together(self.root):
            for number in range(20):
                folder = os.path.join(self.root, str(number))
                self.disk.makedirs(folder)
                self.disk.replace_file(os.path.join(folder, "start"), b"x")
                self.file.sync()
        self.assertEqual(synced, ["all"])
        self.disk.replace_file(os.path.join(self.root, "later"), b"x")
        self.assertEqual(synced, ["all", "one", "one"])

    def test_together_without_anything_new(self) -> None:
        """Broken: a start opens its replicas in hundreds of turns,
        and each waits for all that any program has written to that disk."""
        self.patch(SYSTEM, "syncfs", lambda _of: lambda _fd: self.fail("nothing was written"))
        with self.disk.together(self.root):
            self.assertEqual(self.file.pread(1, 0), b"")

    def test_together_without_syncfs(self) -> None:
        """If this failed, new replicas on FUSE, overlay or a network's file system would count as durable unsynced."""
        synced: list[str] = []
        self.patch(os, "sync", lambda: synced.append("it reports no failure"))
        self.patch(os, "fsync", lambda _fd: synced.append("one"))
        self.patch(os, "fdatasync", lambda _fd: synced.append("one"))
        self.patch(system, "KNOWN", frozenset())
        with self.disk.together(self.root):
            self.disk.replace_file(os.path.join(self.root, "start"), b"x")
            self.assertEqual(synced, ["one", "one"])  # the file and its name
            self.file.sync()
        self.assertEqual(synced, ["one"] * 3)

    def test_together_is_one_thread_s(self) -> None:
        """Broken: a checkpoint written in the background meanwhile is not durable when its writer says so."""
        synced: list[str] = []
        self.patch(os, "fsync", lambda _fd: synced.append("one"))
        with self.disk.together(self.root):
            other = threading.Thread(target=self.disk.sync_dir, args=(self.root,))
            other.start()
            other.join()
            self.assertEqual(synced, ["one"])

    def test_a_disk_that_takes_no_more_files(self) -> None:
        """Broken: it counts as one with room, and the node finds it full and not full again every second."""
        found = {"f_bavail": 1000, "f_blocks": 2000, "f_frsize": 4096, "f_files": 5000, "f_favail": 5000}
        self.patch(os, "statvfs", lambda _path: SimpleNamespace(**found))
        rooms = []
        for files in ({}, {"f_favail": 20}, {"f_files": 0, "f_favail": 0}):  # the last counts none
            found |= files
            rooms.append(self.disk.free(self.root))
        self.assertEqual(rooms, [4_096_000, 0, 4_096_000])

    def test_short_writes(self) -> None:
        """Broken: a short write leaves a hole in the log, or bytes twice."""
        real = os.pwrite
        self.patch(os, "pwritev", lambda fd, buffers, at: real(fd, b"".join(buffers)[:3], at))
        self.assertEqual(self.file.pwritev([b"ab", b"", b"cdefg", memoryview(b"hij")], 2), 10)
        self.assertEqual(self.file.pread(100, 0), b"\0\0abcdefghij")

    def test_more_buffers_than_iov_max(self) -> None:
        """Broken: a turn of many small batches fails with EINVAL."""
        chunks = [b"%05d" % number for number in range(2500)]
        self.assertEqual(self.file.pwritev(chunks, 0), 12500)
        self.assertEqual(self.file.pread(20000, 0), b"".join(chunks))

    def test_error_passes(self) -> None:
        """Broken: a full disk looks like a written batch."""

        def full(fd: int, buffers: list[bytes], at: int) -> int:
            raise OSError(28, "No space left on device")

        self.patch(os, "pwritev", full)
        self.assertRaises(OSError, self.file.pwritev, [b"x"], 0)

    def test_size_truncate_prepare_sync(self) -> None:
        """Broken: segments cannot be cut or reserved."""
        self.file.pwritev([b"123456"], 0)
        self.file.truncate(4)
        self.assertEqual((self.file.size(), self.file.pread(9, 2)), (4, b"34"))
        self.file.prepare(4096)
        self.assertEqual((self.file.size(), self.file.pread(4, 0)), (4096, b"1234"))
        self.file.sync()

    def test_closed_file_has_no_descriptor(self) -> None:
        """Broken: a late write reaches whatever file got the descriptor next."""
        self.file.close()
        self.file.close()
        self.assertEqual(self.file.fileno(), -1)
        self.assertRaises(OSError, self.file.pwritev, [b"x"], 0)

    def test_open_needs_create(self) -> None:
        """Broken: a segment that is missing is taken for an empty one."""
        self.assertRaises(FileNotFoundError, self.disk.open, self.path + "x")

    def test_replace_file(self) -> None:
        """Broken: a replaced file can be half old, half new; or its temporary stays."""
        self.disk.replace_file(self.path, b"old")
        self.disk.replace_file(self.path, b"new one")
        self.assertEqual(self.disk.read_file(self.path), b"new one")
        self.assertEqual(self.disk.listdir(self.root), ["file"])

    def test_replace_file_on_a_full_disk(self) -> None:
        """If this failed, a file that does not fit would keep the last free space, which ballots need."""

        def refuse(_fd):
            raise OSError(errno.ENOSPC, "full")

        self.disk.replace_file(self.path, b"old")
        self.patch(os, "fsync", refuse)
        self.assertRaises(OSError, self.disk.replace_file, self.path, b"new one")
        self.assertEqual((self.disk.listdir(self.root), self.disk.read_file(self.path)), (["file"], b"old"))

    def test_replace_file_syncs_before_rename(self) -> None:
        """Broken: after a power cut the name points at an empty file (durability rule 2)."""
        calls: list[str] = []
        for name in ("fsync", "replace"):
            real = getattr(os, name)
            self.patch(os, name, lambda *args, real=real, name=name: (calls.append(name), real(*args))[1])
        self.disk.replace_file(self.path, b"x")
        self.assertEqual(calls, ["fsync", "replace", "fsync"])

    def test_names(self) -> None:
        """Broken: directories cannot be made, renamed or removed; removing twice fails."""
        deep = os.path.join(self.root, "a", "b")
        self.disk.makedirs(deep)
        self.disk.makedirs(deep)
        self.disk.rename(self.path, os.path.join(deep, "moved"))
        self.assertEqual((self.disk.listdir(deep), self.disk.exists(self.path)), (["moved"], False))
        self.disk.unlink(os.path.join(deep, "moved"))
        self.disk.rmtree(os.path.join(self.root, "a"))
        self.disk.rmtree(os.path.join(self.root, "a"))
        self.assertEqual(self.disk.listdir(self.root), [])


class LockTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.root = self.mktemp()
        RealDisk().makedirs(self.root)

    def test_second_lock_names_the_holder(self) -> None:
        """Broken: two nodes write one log, or the operator is not told which process to stop."""
        lock = lock_directory(self.root)
        self.addCleanup(lock.release)
        error = self.assertRaises(StartRefused, lock_directory, self.root)
        self.assertIn(f"process {os.getpid()} ", str(error))
        self.assertIn(self.root, str(error))

    def test_the_holder_went_to_the_background(self) -> None:
        """Broken: with `twistd nebula` (no -n) the operator is told of a process that has ended."""
        lock = lock_directory(self.root)
        self.addCleanup(lock.release)
        child = os.fork()
        if not child:
            lock.sign()
            os._exit(0)
        os.waitpid(child, 0)
        self.assertIn(f"process {child} ", str(self.assertRaises(StartRefused, lock_directory, self.root)))

    def test_release(self) -> None:
        """Broken: a node that stopped cleanly cannot start again in the same process."""
        lock_directory(self.root).release()
        lock_directory(self.root).release()

    @in_tier("gate")
    def test_lock_dies_with_its_process(self) -> None:
        """Broken: after a crash the node refuses to start until someone removes a file."""
        code = (
            "import os, sys; from nebula.broker.disk.files import lock_directory; "
            "lock_directory(sys.argv[1]); os._exit(0)"
        )
        subprocess.run([sys.executable, "-c", code, os.path.abspath(self.root)], check=True, env=_environment())
        lock_directory(self.root).release()

    def test_missing_directory(self) -> None:
        """Broken: a mistyped directory ends in a traceback."""
        self.assertRaises(StartRefused, lock_directory, os.path.join(self.root, "none"))


def _environment() -> dict[str, str]:
    return {**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, sys.path))}
