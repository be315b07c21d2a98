"""Which syncs are made, and that a failed one is final wherever it happens."""

import errno
import os
from contextlib import closing
from unittest.mock import Mock

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.disk.commit import GroupCommit
from nebula.broker.disk.data_directory import DataDirectory
from nebula.broker.disk.file_thread import FileThread
from nebula.broker.disk.files import RealDisk, lock_directory
from nebula.broker.disk.slow_syncs import SlowSyncs
from nebula.broker.disk.space import Space, retry_if_disk_full
from nebula.broker.disk.system import SYNCFS_FROM_FILES
from nebula.storage.disk import Directory
from tests.broker.disk.recording import RecordingSystem

TIER = "quick"


class FailureTests(SynchronousTestCase):
    def setUp(self):
        self.system, self.root = RecordingSystem(), self.mktemp()
        self.disk, self.error = RealDisk(system=self.system), OSError(errno.EIO, "failed")
        self.disk.makedirs(self.root)
        self.file = self.enterContext(closing(self.disk.open(self.root + "/f", create=True)))

    def test_a_failed_sync_in_place(self):
        """If this failed, the commonest kind of sync round would report success after an error."""
        commit, results = GroupCommit(None, system=self.system), []
        self.assertGreater(commit.in_place()[0], 0)
        self.system.sync.side_effect = [self.error, None]
        for _ in range(2):
            commit.request([self.file], 1, results.append)
        self.assertEqual((results, commit.in_place()[0]), ([self.error] * 2, 0))

    def test_a_file_that_cannot_join_a_round(self):
        """If this failed, a file that was never synced would count as durable."""
        commit, results = GroupCommit(None, system=self.system), []
        self.system.files.dup = Mock(side_effect=self.error)
        commit.request([self.file, Directory(self.disk, self.root)], 1, results.append)
        self.assertEqual((results, commit.failed), ([self.error], self.error))

    def test_a_round_covers_files_and_directories(self):
        """If this failed, the name of a new segment would not be durable, or rounds would overlap."""
        commit, limits = GroupCommit(None, system=self.system), []
        commit.request(
            [self.file, Directory(self.disk, self.root)], 1, lambda _error: limits.append(commit.in_place()[0])
        )
        self.assertEqual(
            (self.system.has_synced(self.file.path), self.system.has_synced(self.root), limits), (True, True, [-1])
        )

    def test_a_failed_checkpoint_sync_is_remembered(self):
        """If this failed, a second sync would free the journal although the segments lack its bytes."""
        self.system.sync.side_effect = [OSError(errno.EMFILE, "no descriptor"), None, self.error, None]
        self.assertRaises(OSError, self.disk.sync_files, [self.file.path])
        self.disk.sync_files([self.file.path])
        for _ in range(2):
            self.assertIs(self.assertRaises(OSError, self.disk.sync_files, [self.file.path]), self.error)

    def test_new_directories_are_durable_and_private(self):
        """If this failed, a power cut would lose a whole directory, or other users could read it."""
        self.disk.makedirs(self.root + "/a/b")
        directory = DataDirectory(self.root + "/a/b/c/d", 0, None, self.fail, self.system)
        self.addCleanup(directory.release)
        self.assertEqual(
            [self.system.has_synced(self.root + name) for name in ("", "/a", "/a/b", "/a/b/c")], [True] * 4
        )
        self.assertEqual((os.stat(directory.path).st_mode & 0o077, os.stat(self.file.path).st_mode & 0o007), (0, 0))
        for error, is_full in (
            (None, 0),
            (OSError(errno.EMFILE, "no descriptor"), 0),
            (OSError(errno.ENOSPC, "full"), 1),
        ):
            directory.space.full = directory.space.lacks_descriptors = False
            if error:
                directory.space.ran_out(error)
            self.assertIn(("nebula_disk_full", (), is_full), list(directory.samples()))

    def test_short_reads_and_stuck_writes(self):
        """If this failed, a short read would look like the end of a log, or a partial write like a whole one."""
        self.file.pwritev([b"abcde"], 0)
        self.system.files.pread = lambda fd, size, at: os.pread(fd, min(size, 2), at)
        self.assertEqual([self.file.pread(size, 1) for size in (3, 9)], [b"bcd", b"bcde"])
        self.system.files.pwritev = Mock(side_effect=[1, 0])
        self.assertRaises(OSError, self.file.pwritev, [b"ab"], 0)

    def test_only_a_full_disk_is_retried(self):
        """If this failed, a failed write would be repeated, and its error hidden."""
        space = Mock()
        self.assertRaises(OSError, retry_if_disk_full, space, Mock(side_effect=[self.error, 1]))
        self.assertEqual(
            (
                retry_if_disk_full(space, Mock(side_effect=[OSError(errno.EDQUOT, "quota"), 1])),
                space.ran_out.call_count,
            ),
            (1, 1),
        )

    def test_a_failed_syncfs_proves_nothing(self):
        """If this failed, a checkpoint of many segments would sync none of them."""
        disk = RealDisk(system=self.system, syncfs=Mock(side_effect=self.error))
        disk.sync_files([self.file.path] * SYNCFS_FROM_FILES)
        self.assertTrue(self.system.has_synced(self.file.path))

    def test_a_slow_disk(self):
        """If this failed, a slow sync in place would go unnoticed, or new names would not be synced afterwards."""
        slow = SlowSyncs(float)
        GroupCommit(None, system=self.system, slow_syncs=slow).synced_in_place([(2.0, 1)], None)
        self.assertEqual(slow.latest_s, 2.0)
        GroupCommit(None, system=self.system, slow_syncs=slow).request(
            [Directory(self.disk, self.root) for _ in range(2)], 1, Mock()
        )
        self.assertTrue(self.system.has_synced(self.root))

    def test_the_probe_reaches_the_disk(self):
        """If this failed, the probe of a hung disk would succeed in the page cache."""
        lock = lock_directory(self.root, self.system)
        self.addCleanup(lock.release)
        lock.rewrite()
        self.assertTrue(self.system.has_synced(lock.path))

    def test_failed_background_work_ends_the_node(self):
        """If this failed, a failed sync of a checkpoint would be ignored."""
        self.system.thread = lambda _reactor, _name, run, over: Mock(give=lambda work: (run(work), over(work)))
        errors, failures = [self.error, ValueError()], []
        for error in errors:
            FileThread(None, failures.append, self.system).submit(Mock(), Mock(side_effect=error))
        self.assertEqual((failures, len(self.flushLoggedErrors(ValueError))), (errors, 1))

    def test_a_stop_waits_for_every_thread(self):
        """If this failed, a node would close its files during a sync."""
        self.system.thread = Mock()
        directory = DataDirectory(self.root, 0, None, self.fail, self.system)
        self.addCleanup(directory.release)
        directory.stop()
        self.assertEqual(self.system.thread.return_value.stop.call_count, self.system.thread.call_count)

    def test_a_round_in_place_syncs_every_file(self):
        """If this failed, only one of the logs of a round would be durable when all are acknowledged."""
        other = self.enterContext(closing(self.disk.open(self.root + "/g", create=True)))
        GroupCommit(None, system=self.system).request([self.file, other], 1, Mock())
        self.assertEqual([self.system.has_synced(each.path) for each in (self.file, other)], [True, True])

    def test_a_later_sync_in_place_clears_no_failure(self):
        """If this failed, a sync after a failed one would acknowledge writes that the kernel has dropped."""
        commit = GroupCommit(None, system=self.system)
        for error in (self.error, None):
            commit.synced_in_place([(0.001, 1)], error)
        self.assertIs(commit.failed, self.error)

    def test_each_change_is_synced_before_the_descriptor_is_closed(self):
        """If this failed, a truncation or an allocation of an evicted file would never be synced."""
        for change in ("truncate", "prepare"):
            file = self.disk.open(f"{self.root}/{change}", create=True)
            getattr(file, change)(10)
            file.park()
            self.assertTrue(self.system.has_synced(file.path), change)

    def test_a_shared_sync_follows_an_error_and_reports_its_own(self):
        """If this failed, files whose syncs were postponed would count as durable without a successful sync."""
        self.system.syncfs = lambda _fd: Mock(side_effect=self.error)
        with self.assertRaises(OSError), self.disk.together(self.root):
            self.file.sync()
            with self.disk.together(self.root):
                raise ValueError

    def test_a_leftover_temporary_file_is_replaced_whole(self):
        """If this failed, a small file would end with bytes of an interrupted earlier replacement."""
        self.disk.replace_file(self.file.path + ".tmp", b"a longer leftover")
        self.disk.replace_file(self.file.path, b"new")
        self.assertEqual(self.disk.read_file(self.file.path), b"new")

    def test_a_failing_disk_is_not_taken_for_a_full_one(self):
        """If this failed, a node would wait for free space on a disk that has failed."""
        space, full = Space(self.disk, self.root, ballast=1, margin=1), OSError(errno.ENOSPC, "full")
        space.ran_out()
        for call, errors in ((space.tick, []), (space.begin, [full])):
            self.system.files.posix_fallocate = Mock(side_effect=[*errors, self.error])
            self.assertIs(self.assertRaises(OSError, call), self.error)

    def test_a_stuck_sync_of_either_kind_is_a_stall(self):
        """If this failed, a node whose disk hangs would be reported as healthy."""
        self.system.thread = Mock()
        for kind in ("log_syncs", "ballot_syncs"):
            self.system.monotonic = now = Mock(return_value=0.0)
            directory = DataDirectory(f"{self.root}/{kind}", 0, None, self.fail, self.system)
            self.addCleanup(directory.release)
            getattr(directory, kind).request([Directory(self.disk, self.root)], 1 << 30, self.fail)
            for seconds in (0.9, 1.0):
                now.return_value = seconds
                self.assertEqual((directory.sync_age_s, directory.is_stalled()), (seconds, seconds == 1.0))
