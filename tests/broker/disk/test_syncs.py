"""Many files in one round: by the quicker way, and never less durable than one by one."""

from __future__ import annotations

import errno
import gc
import os
import threading

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.disk import system as module
from nebula.broker.disk.commit import EXPLORE, Syncs


class SyncsTests(SynchronousTestCase):
    """Over calls that take a given time."""

    def setUp(self) -> None:
        self.now = 0.0
        self.each_s, self.whole_s = 0.001, 0.002
        self.synced: list[int] = []
        self.wholes = 0
        self.broken: set[int] = set()
        self.lock = threading.Lock()
        self.failure: OSError | None = None
        self.disks = 1
        self.syncs = Syncs(self.sync, self.whole, clock=lambda: self.now, device=lambda fd: fd % self.disks)
        self.addCleanup(self.syncs.stop)

    def sync(self, fd: int) -> None:
        with self.lock:
            self.synced.append(fd)
            self.now += self.each_s
        if fd in self.broken:
            raise OSError(errno.EIO, "by this test")

    def whole(self, fd: int) -> None:
        if self.failure is not None:
            raise self.failure
        self.wholes += 1
        self.now += self.whole_s

    def test_the_quicker_way(self) -> None:
        """Broken: fifty partitions are acknowledged five times slower than one."""
        for _ in range(200):
            self.syncs.run(range(50))
        self.assertGreater(self.wholes, 180)
        self.each_s, self.whole_s = 0.001, 1.0  # a neighbour fills the page cache
        before = self.wholes
        for _ in range(200):
            self.syncs.run(range(50))
        self.assertLess(self.wholes - before, 8 + 200 // EXPLORE)
        self.assertGreater(self.wholes - before, 0)  # but it is looked at now and then
        self.whole_s = 0.002
        before = self.wholes
        for _ in range(20 * EXPLORE):
            self.syncs.run(range(50))
        self.assertGreater(self.wholes - before, 10 * EXPLORE)

    def test_few_files_are_synced_themselves(self) -> None:
        """Broken: two partitions wait for everything on the disk."""
        for _ in range(10):
            self.syncs.run([1, 2, 3])
        self.assertEqual((self.wholes, len(self.synced)), (0, 30))

    def test_two_disks(self) -> None:
        """Broken: a directory on another disk is reported durable when this one is."""
        self.disks = 2
        for _ in range(10):
            self.syncs.run(range(20))
        self.assertEqual((self.wholes, self.syncs.whole_rounds), (18, 9))

    def test_a_failure_is_told_when_all_are_over(self) -> None:
        """Broken: a failed fdatasync among many is overlooked; or descriptors are closed under a running one."""
        self.broken = {3}
        syncs = Syncs(self.sync)
        self.addCleanup(syncs.stop)
        self.assertRaises(OSError, syncs.run, list(range(20)))
        self.assertEqual(sorted(self.synced), list(range(20)))

    def test_a_file_system_that_reports_a_failure(self) -> None:
        """Broken: a neighbour's failed write ends the node; or a failure of our own files is overlooked."""
        self.syncs.run(range(10))

        self.failure = OSError(errno.EIO, "somebody's")
        self.synced.clear()
        self.syncs.run(range(10))  # our own are fine
        self.assertEqual(sorted(self.synced), list(range(10)))
        self.failure = None
        self.syncs.run(range(10))
        self.assertEqual(self.wholes, 0)  # not asked again
        self.broken = {4}
        self.assertRaises(OSError, self.syncs.run, range(10))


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
        """If this failed, the type would be read from the wrong place, and a strange file system taken for a known one."""
        for path, kind in {"/proc": 0x9FA0, "/sys": 0x62656572}.items():
            there = os.open(path, os.O_RDONLY)
            self.addCleanup(os.close, there)
            self.assertEqual(module._kind(there), kind)

    def test_a_kernel_that_leaves_failures_out(self) -> None:
        """If this failed, a journal that could not be written would pass for a sync before Linux 5.17."""
        self.patch(module, "_kind", lambda _fd: 0xEF53)
        self.patch(module, "_release", lambda: (5, 16))
        self.assertIsNone(module.syncfs(0))
