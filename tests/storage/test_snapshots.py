"""Snapshots beside a log: a cache that is believed only about places the log holds, and of which one is always left."""

import random

from twisted.trial.unittest import SynchronousTestCase

from nebula.model import Position
from nebula.storage.layout import LogLayout
from nebula.storage.snapshots import FIRM_EVERY, Snapshots
from tests.support.simulator.disk import SimulatedDisk

TIER = "quick"


def everything(_place: Position) -> bool:
    return True


class SnapshotTests(SynchronousTestCase):
    """Two files on a simulated disk."""

    def setUp(self) -> None:
        self.disk = SimulatedDisk()
        self.disk.makedirs("/d/p")
        self.snapshots = Snapshots(self.disk, LogLayout("/d/p"))

    def again(self) -> Snapshots:
        """As the next start finds them."""
        return Snapshots(self.disk, LogLayout("/d/p"))

    def test_the_newest_that_is_believed(self) -> None:
        """Broken: after a crash a state is believed that speaks of batches the log has lost."""
        for offset in (5, 9, 12):
            self.snapshots.save(Position(1, offset), b"state %d" % offset, Position(1, offset))
        self.assertEqual(self.again().newest(everything), (Position(1, 12), b"state 12"))
        self.assertEqual(self.again().newest(lambda place: place.offset < 12), (Position(1, 5), b"state 5"))
        self.assertIsNone(self.again().newest(lambda place: place.offset < 5))

    def test_the_believed_one_is_not_written_over(self) -> None:
        """Broken: a crash during the next save would leave none of the two."""
        self.snapshots.save(Position(1, 5), b"five")
        self.snapshots.save(Position(2, 9), b"nine")
        again = self.again()
        again.newest(lambda place: place.term == 1)
        again.save(Position(1, 7), b"seven")
        self.assertEqual(again.newest(lambda place: place.offset < 7), (Position(1, 5), b"five"))

    def test_torn_files_are_no_snapshots(self) -> None:
        """Broken: half a file is decoded as state, or keeps the partition from opening."""
        self.snapshots.save(Position(1, 5), b"a state of some length")
        (name,) = self.disk.listdir("/d/p")
        for size in range(40):
            self.disk.open(f"/d/p/{name}").truncate(size)
            self.assertIsNone(self.again().newest(everything))

    def test_a_power_cut_leaves_one(self) -> None:
        """If this failed, a start after a power cut would read the headers of whole logs, for minutes."""
        for seed in range(20):
            self.setUp()
            state = random.Random(seed).randbytes(5000)
            for offset in range(1, 100):
                self.snapshots.save(Position(1, offset), state, Position(1, offset - 1))
            self.disk.sync_dir("/d/p")  # the names are as old as the log
            self.disk.crash(random.Random(seed))
            found = self.again().newest(everything)
            assert found is not None
            self.assertGreaterEqual(found[0].offset, 99 - FIRM_EVERY - 1)

    def test_a_long_tail_that_is_cut_leaves_one(self) -> None:
        """If this failed, a deposed leader that gives up some MiB would read the headers of its whole
        log, in one turn."""
        for offset in range(1, 100):
            self.snapshots.save(Position(1, offset), b"state", Position(1, min(offset, 30)))
        found = self.again().newest(lambda place: place.offset <= 30)
        assert found is not None
        self.assertGreaterEqual(found[0].offset, 30 - FIRM_EVERY - 1)

    def test_few_saves_are_synced(self) -> None:
        """If this failed, every MiB of every log would cost one more sync."""
        for offset in range(1, 161):
            self.snapshots.save(Position(1, offset), b"state", Position(1, offset))
        self.assertLessEqual(self.disk.operations["sync"], 160 // FIRM_EVERY + 1)

    def test_the_oldest_offset_is_that_of_the_older_file(self):
        """If this failed, a cleaner would remove records that a start from the older snapshot needs."""
        for offset in (5, 9):
            self.snapshots.save(Position(1, offset), b"state")
            self.assertEqual(self.snapshots.oldest_offset(), 5)
