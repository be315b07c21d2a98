"""Many files in one round: by one syncfs where that is trusted, and never less durable than one by one."""

import errno
import gc
import os
import random
import tempfile
import threading
from typing import Any
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.disk import system as module
from nebula.broker.disk.commit import GroupCommit
from nebula.broker.disk.descriptors import Descriptors
from nebula.broker.disk.files import RealDisk
from nebula.broker.disk.slow_syncs import SlowSyncs
from nebula.broker.disk.system import SYNCFS_FROM_FILES
from tests.broker.disk.test_commit import CalledReactor
from tests.support.simulator.clock import SimulatedClock
from tests.support.simulator.cluster.machine import Machine
from tests.support.simulator.cluster.network import SimulatedNetwork

TIER = "quick"


class ManyFilesTests(SynchronousTestCase):
    """Sync rounds of real files, with an fdatasync and a syncfs that only count."""

    def setUp(self) -> None:
        self.synced: list[int] = []
        self.syncfs_calls = 0
        self.syncfs_error: OSError | None = None
        self.sync_error: OSError | None = None
        self.files = [self.enterContext(tempfile.TemporaryFile()) for _ in range(SYNCFS_FROM_FILES)]
        self.reactor = CalledReactor()
        self.commit = GroupCommit(self.reactor, self.sync, inline_bytes=0, sync_system=self.syncfs)
        self.addCleanup(self.commit.stop)

    def sync(self, fd: int) -> None:
        self.synced.append(fd)
        if self.sync_error is not None:
            raise self.sync_error

    def syncfs(self, _fd: int) -> None:
        self.syncfs_calls += 1
        if self.syncfs_error is not None:
            raise self.syncfs_error

    def round(self, files: list[Any]) -> BaseException | None:
        results: list[BaseException | None] = []
        self.commit.request(files, 1, results.append)
        self.reactor.turn()
        return results[0]

    def test_many_files_share_one_syncfs(self) -> None:
        """If this failed, a cluster without the journal would wait for one fdatasync for each partition."""
        self.assertEqual((self.round(self.files), self.syncfs_calls, self.synced), (None, 1, []))

    def test_few_files_are_synced_themselves(self) -> None:
        """If this failed, a few partitions would wait for everything on the disk."""
        self.assertEqual((self.round(self.files[:3]), self.syncfs_calls, len(self.synced)), (None, 0, 3))

    def slow_round(self, sync, files=None):
        slow_syncs = SlowSyncs(lambda: 0.0)
        slow_syncs.observe(1.5)
        self.commit = GroupCommit(self.reactor, sync, inline_bytes=0, slow_syncs=slow_syncs)
        self.addCleanup(self.commit.stop)
        return self.round(files or self.files[:3])

    def test_a_slow_disk_syncs_files_in_parallel(self) -> None:
        """If this failed, a backlog would wait for the latency of a slow disk once for each partition."""
        all_began = threading.Barrier(3, timeout=30)
        self.assertIsNone(self.slow_round(lambda _fd: all_began.wait()))

    def test_a_slow_disk_syncs_directories_in_parallel(self) -> None:
        """If this failed, a round would wait for the latency of a slow disk once for each new segment."""
        all_began = threading.Barrier(3, timeout=30)
        directories = [mock.Mock(fileno=lambda: -1, sync=all_began.wait) for _ in range(3)]
        self.assertIsNone(self.slow_round(self.sync, directories))

    def test_a_lack_of_descriptors_hides_no_failed_sync(self) -> None:
        """If this failed, a round would be repeated after a failed sync, and its success would prove nothing."""
        outcomes = [OSError(errno.EMFILE, "the first"), OSError(errno.EIO, "the second")]
        raised = self.assertRaises(OSError, module.sync_in_parallel, mock.Mock(side_effect=outcomes), [1, 2])
        self.assertIs(raised, outcomes[1])

    def test_a_failure_of_one_parallel_sync_fails_the_round(self) -> None:
        """If this failed, records would be acknowledged although the sync of their file has failed."""
        outcomes = [None, OSError(errno.EIO, "the second"), None]
        sync = mock.Mock(side_effect=outcomes)
        self.assertEqual((self.slow_round(sync), sync.call_count), (outcomes[1], 3))

    def test_parallel_syncs_without_threads(self) -> None:
        """If this failed, a lack of threads would be taken for a failed disk, or a file would stay unsynced."""
        fds = list(range(2 * module.MAX_PARALLEL_SYNCS + 1))
        with mock.patch.object(threading.Thread, "start", side_effect=RuntimeError):
            module.sync_in_parallel(self.sync, fds)
        self.assertEqual(sorted(self.synced), fds)

    def test_two_disks(self) -> None:
        """If this failed, a file on another disk would be reported durable when this one is."""
        self.round([*self.files, self.enterContext(open("/proc/self/status", "rb"))])
        self.assertEqual(self.syncfs_calls, 2)

    def test_a_file_system_that_reports_a_failure(self) -> None:
        """If this failed, another program's failed write would end the node,
        or a failure of our own files would be overlooked."""
        self.syncfs_error = OSError(errno.EIO, "another program's")
        self.assertEqual((self.round(self.files), len(self.synced)), (None, len(self.files)))
        self.syncfs_error = None
        self.sync_error = OSError(errno.EIO, "our own")
        self.assertEqual((self.round(self.files), self.syncfs_calls), (self.sync_error, 1))


class SyncFilesTests(SynchronousTestCase):
    """`RealDisk.sync_files`, which the journal's checkpoints use, on a simulated machine."""

    def setUp(self) -> None:
        machine = Machine(SimulatedNetwork(SimulatedClock(), random.Random(1)), "127.0.0.1", random.Random(1))
        self.system = machine.boot()
        self.files = machine.files
        self.disk = RealDisk(Descriptors(0, self.system), self.system, self.system.syncfs_from_now("/"))

    def write(self, count: int) -> list[str]:
        paths = [f"/logs/{number}/segment" for number in range(count)]
        for path in paths:
            self.disk.makedirs(os.path.dirname(path))
            file = self.disk.open(path, create=True)
            file.pwritev([b"records"], 0)
            file.close()
            self.disk.sync_dir(os.path.dirname(path))
        return paths

    def test_contents_and_deletions(self) -> None:
        """If this failed, a power cut after a checkpoint would lose batches, or bring a deleted log back with holes."""
        for count in (3, SYNCFS_FROM_FILES):
            paths = self.write(count)
            self.disk.rmtree("/logs/0")
            self.disk.sync_files(paths)
            found = [self.files.durable(os.path.dirname(path)) for path in paths]
            self.assertEqual((found, self.files.opened), ([[], *[[b"records"]] * (count - 1)], 0))

    def test_an_error_that_was_reported_elsewhere(self) -> None:
        """If this failed, a checkpoint would free the journal after a sync of the segment had failed
        (durability rule 3)."""
        (path,) = self.write(1)
        self.files.failing = True
        self.assertRaises(OSError, self.disk.open(path, kept=True).sync)
        self.files.failing = False
        self.assertRaises(OSError, self.disk.sync_files, [path])


class FromNowTests(SynchronousTestCase):
    """By which descriptor the whole file system is synced."""

    def test_it_is_older_than_what_it_covers(self) -> None:
        """Broken: a round is durable by the word of a file that was opened after another's write had failed."""
        asked: list[int] = []
        self.patch(module, "syncfs", lambda _fd: asked.append)
        call = module.syncfs_from_now(".")
        assert call is not None
        with open("later", "wb") as later:
            call(later.fileno())
            self.assertNotIn(later.fileno(), asked)
        (first,) = asked
        self.assertTrue(os.path.samestat(os.fstat(first), os.stat(".")))
        del call
        gc.collect()
        self.assertRaises(OSError, os.fstat, first)

    def test_another_file_system(self) -> None:
        """If this failed, files on a second disk would be reported durable because the first one was synced."""
        self.patch(module, "syncfs", lambda _fd: lambda _first: None)
        call = module.syncfs_from_now(".")
        assert call is not None
        elsewhere = os.open("/proc/self/status", os.O_RDONLY)
        self.addCleanup(os.close, elsewhere)
        self.assertRaises(OSError, call, elsewhere)


class KnownTests(SynchronousTestCase):
    """Where syncfs is believed."""

    def test_only_known_file_systems(self) -> None:
        """If this failed, a file system that does not pass syncfs on would lose what was acknowledged."""
        self.patch(module, "_release", lambda: (6, 1))
        here = os.open(".", os.O_RDONLY)
        self.addCleanup(os.close, here)
        answers = {}
        for name, kind in {
            "ext4": 0xEF53,
            "XFS": 0x58465342,
            "FUSE": 0x65735546,
            "overlay": 0x794C7630,
            "NFS": 0x6969,
        }.items():
            self.patch(module, "_kind", lambda _fd, kind=kind: kind)
            answers[name] = module.syncfs(here) is not None
        self.assertEqual(answers, {"ext4": True, "XFS": True, "FUSE": False, "overlay": False, "NFS": False})

    def test_the_kernel_says_which_it_is(self) -> None:
        """If this failed, the type would be read from the wrong place,
        and a strange file system taken for a known one."""
        for path, kind in {"/proc": 0x9FA0, "/sys": 0x62656572}.items():
            there = os.open(path, os.O_RDONLY)
            self.addCleanup(os.close, there)
            self.assertEqual(module._kind(there), kind)

    def test_a_kernel_that_leaves_failures_out(self) -> None:
        """If this failed, a journal that could not be written would pass for a sync before Linux 5.17."""
        self.patch(module, "_kind", lambda _fd: 0xEF53)
        self.patch(module, "_release", lambda: (5, 16))
        self.assertIsNone(module.syncfs(0))
