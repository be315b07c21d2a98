"""The ballot journal: a promise that was synced is never forgotten."""

import random

from twisted.trial.unittest import SynchronousTestCase

from nebula.model import StartRefused, Voter
from nebula.storage import BallotJournal, SyncMarks
from nebula.storage import ballots as module
from tests.storage.world import PowerCut, StoppableDisk
from tests.support.tiers import in_tier

TIER = "quick"

A, B = Voter("a", "1"), Voter("b", "2")
BOTH = "/n/ballots", "/n/ballots.copy"


def sync(journal: BallotJournal) -> None:
    for file in journal.files:
        file.sync()


class BallotTests(SynchronousTestCase):
    """Append, reopen, tear, compact."""

    def test_newest_wins(self) -> None:
        """If this failed, a node would vote twice in a term after a restart (scenario 2)."""
        disk = StoppableDisk()
        disk.makedirs("/n")
        journal = BallotJournal.open(disk, "/n")
        journal.append([(0, 1, A), (7, 3, None)])
        journal.append([(7, 3, B)])
        sync(journal)
        disk.crash(random.Random(1))
        self.assertEqual(BallotJournal.open(disk, "/n").ballots, {0: (1, A), 7: (3, B)})

    @in_tier("gate")
    def test_crash_at_every_operation(self, seeds=4) -> None:
        """If this failed, some crash would lose a synced ballot, or keep the node from starting."""
        self.patch(module, "COMPACT_ABOVE", 200)
        for stop in range(1, 90):
            for seed in range(seeds):
                disk = StoppableDisk()
                disk.makedirs("/n")
                disk.stop_at = stop
                synced = 0
                try:
                    journal = BallotJournal.open(disk, "/n")
                    for term in range(1, 20):
                        journal.append([(1, term, A)])
                        sync(journal)
                        synced = term
                except PowerCut:
                    pass
                disk.stop_at = -1
                disk.crash(random.Random(seed))
                self.assertGreaterEqual(BallotJournal.open(disk, "/n").ballots.get(1, (0, None))[0], synced)

    def test_crash_at_every_operation_with_one_seed(self) -> None:
        """If this failed, some crash would lose a synced ballot, or keep the node from starting."""
        self.test_crash_at_every_operation(1)

    def test_torn_tail_is_cut_for_good(self) -> None:
        """If this failed, what follows a torn record would be unreadable for ever."""
        disk = StoppableDisk()
        disk.makedirs("/n")
        journal = BallotJournal.open(disk, "/n")
        journal.append([(1, 1, A)])
        size = journal.file.size()
        journal.append([(1, 2, A)])
        journal.file.truncate(size + 11)
        journal = BallotJournal.open(disk, "/n")
        journal.append([(1, 3, B)])
        self.assertEqual(BallotJournal.open(disk, "/n").ballots, {1: (3, B)})

    def test_rot_in_the_snapshot_refuses_to_start(self) -> None:
        """If this failed, a node would forget its votes and give them again."""
        disk = StoppableDisk()
        disk.makedirs("/n")
        BallotJournal.open(disk, "/n").append([(1, 1, A)])
        BallotJournal.open(disk, "/n")
        disk.unlink("/n/ballots.copy")
        disk.damage("/n/ballots", 12)
        self.assertRaises(StartRefused, BallotJournal.open, disk, "/n")
        disk.open("/n/ballots").truncate(0)
        self.assertRaises(StartRefused, BallotJournal.open, disk, "/n")

    def test_compaction_bounds_the_file(self) -> None:
        """If this failed, the journal would grow with every election there ever was."""
        self.patch(module, "COMPACT_ABOVE", 500)
        disk = StoppableDisk()
        disk.makedirs("/n")
        journal = BallotJournal.open(disk, "/n")
        for term in range(500):
            journal.append([(1, term, B)])
        self.assertLess(len(disk.read_file(BOTH[0]).rstrip(b"\0")), 1200)
        self.assertEqual(BallotJournal.open(disk, "/n").ballots, {1: (499, B)})

    def test_ballots_are_stored_on_a_disk_without_free_space(self) -> None:
        """If this failed, a node would stop at its first election after another program has filled the disk."""
        self.patch(module, "COMPACT_ABOVE", 500)
        disk = StoppableDisk()
        disk.makedirs("/n")
        journal = BallotJournal.open(disk, "/n")
        journal.append([(group, 1, A) for group in range(1000)], is_disk_full=True)
        journal.append([(0, 1, A)])
        capacity, disk.capacity = disk.capacity, disk.used()
        for term in range(2, 8):
            journal.append([(group, term, B) for group in range(1000)], is_disk_full=True)
        sync(journal)
        disk.capacity = capacity
        self.assertEqual(BallotJournal.open(disk, "/n").ballots, dict.fromkeys(range(1000), (7, B)))


class CorruptionTests(SynchronousTestCase):
    """Durability rule 14."""

    def prepare(self, has_copy: bool = True) -> dict:
        self.disk = StoppableDisk()
        self.journal = BallotJournal.open(self.disk, "/n")
        SyncMarks(self.disk, "/n/marks")
        for ballot in (1, 1, A), (2, 1, None), (2, 1, B), (1, 2, B):
            self.journal.append([ballot])
        sync(self.journal)
        if not has_copy:
            self.disk.unlink(BOTH[1])
            self.disk.sync_dir("/n")
        return dict(self.journal.ballots)

    def test_one_corrupt_file_loses_no_vote(self) -> None:
        """If this failed, one flipped bit, bad sector or truncation would make a node forget a vote,
        or keep it from starting."""
        self.patch(module, "RESERVE_BYTES", 16)
        self.patch(module, "RESERVE_BYTES_PER_GROUP", 0)
        for path in BOTH:
            self.prepare()
            for at in range(0, len(self.disk.read_file(path)), 3):
                for damage in (
                    lambda inode: inode.flip(at, at % 8),
                    lambda inode: inode.cut(at),
                    lambda inode: inode.spoil(at),
                ):
                    ballots = self.prepare()
                    damage(self.disk.inode(path))
                    self.assertEqual(BallotJournal.open(self.disk, "/n").ballots, ballots)
                    self.assertEqual(*map(self.disk.read_file, BOTH))

    def test_both_files_are_closed(self) -> None:
        """If this failed, each embedded node that stops would leak a descriptor."""
        self.prepare()
        self.journal.close()
        self.assertEqual(len(self.journal.files), 2)
        for file in self.journal.files:
            self.assertRaises(OSError, file.size)

    def test_it_is_reported(self) -> None:
        """If this failed, nobody would learn of a disk that corrupts files."""
        self.prepare()
        self.assertEqual(BallotJournal.open(self.disk, "/n").restored, [])
        self.disk.unlink(BOTH[0])
        self.assertEqual(BallotJournal.open(self.disk, "/n").restored, [BOTH[0]])
        self.disk.damage(BOTH[1], 12)
        self.assertEqual(BallotJournal.open(self.disk, "/n").restored, [BOTH[1]])

    def test_a_corrupt_record_without_a_copy(self) -> None:
        """If this failed, a node with the directory of an older release would silently forget votes,
        although an intact record proves the corruption."""
        for at in range(10, 40):
            self.prepare(has_copy=False)
            self.disk.damage(BOTH[0], at)
            self.assertIn("NEB-1303", str(self.assertRaises(StartRefused, BallotJournal.open, self.disk, "/n")))
            self.assertFalse(self.disk.exists(BOTH[1]))

    def test_both_files_are_gone(self) -> None:
        """If this failed, a node would start as if it had never voted."""
        self.prepare()
        for path in BOTH:
            self.disk.unlink(path)
        self.assertRaises(StartRefused, BallotJournal.open, self.disk, "/n")

    def test_many_unsynced_records(self) -> None:
        """If this failed, a power cut during many elections would leave gaps that keep the node from starting."""
        for seed in range(40):
            self.prepare(has_copy=False)
            for term in range(3, 60):
                self.journal.append([(1, term, A)] * (1 + seed % 3))
            self.disk.crash(random.Random(seed))
            self.assertEqual(BallotJournal.open(self.disk, "/n").ballots[2], (1, B))
