"""The scrubber: every byte is read now and then, slowly, and rot is told of."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.upkeep import scrubber
from nebula.broker.upkeep.scrubber import BYTES_PER_TICK, SAVED_TICKS, Scrubber
from nebula.records.batch import read_header
from nebula.storage import NebulaLog
from nebula.storage.scrub import STEP_BYTES, scrub
from tests.broker.replicas.test_replica import batch
from tests.broker.upkeep.test_cleaner import Steps
from tests.storage.world import PATH, StoppableDisk, create, data, mark, settle
from tests.support.simulator.disk import SimulatedDisk
from tests.support.simulator.host import ManualHost

TIER = "quick"


class ScrubberTests(SynchronousTestCase):
    """Two partitions of one node."""

    def setUp(self) -> None:
        self.disk = SimulatedDisk()
        self.node = ManualHost(self.disk)
        self.steps = Steps()
        self.partitions = [self.node.open(group, segment_bytes=300) for group in (1, 2)]
        for replica in self.partitions:
            for sequence in range(12):
                records = batch(sequence)
                replica.append(memoryview(records), read_header(records))
                self.node.run()
        self.scrubber = Scrubber(self.steps, lambda: self.partitions, self.node.drain.call_replica)

    def stored(self) -> int:
        return sum(row.size for replica in self.partitions for row in replica.log.rows())

    def rounds(self, looks: int = 40) -> None:
        for _ in range(looks):
            self.scrubber.tick()
            self.steps.finish()

    def whole_round(self) -> None:
        """Until there is nothing left to read."""
        self.scrubber.tick()
        while not self.steps.jobs:
            self.scrubber.tick()
        while self.steps.jobs:
            self.steps.finish()

    def flip(self, group: int, number: int) -> None:
        """A bit in the records of a sealed segment's last batch: no header shows it."""
        row = self.partitions[group - 1].log.rows()[number]
        path = sorted(
            p for p in self.disk.by_path() if p.startswith(f"/d/partitions/{group:08d}-") and p.endswith(".log")
        )
        self.disk.inode(path[number]).flip(row.size - 2, 0)

    def test_many_small_segments_are_read_slowly(self) -> None:
        """If this failed, a node with thousands of small logs would run sixteen jobs a second without end."""
        self.patch(scrubber, "FEW_SEGMENTS", 1)
        self.patch(scrubber, "MIN_LATER_SEGMENT_COST", BYTES_PER_TICK)
        self.whole_round()  # as far as the budget of two ticks allows
        sizes = [row.size for row in self.partitions[0].log.rows()]
        self.assertEqual(self.scrubber.checked_bytes, sum(sizes[:3]))

    def test_all_is_read(self) -> None:
        """Broken: some segment is never looked at, or one without end."""
        self.assertGreater(self.stored(), 1000)
        self.whole_round()
        self.assertEqual(self.scrubber.checked_bytes, self.stored())
        self.whole_round()
        self.assertEqual(self.scrubber.checked_bytes, 2 * self.stored())
        self.assertEqual(self.node.broken, [])

    def test_rot_stops_the_replica_that_others_can_repair(self) -> None:
        """Broken: rot waits until the other replicas have rotted too."""
        replica = self.partitions[1]
        self.patch(NebulaLog, "is_alone", False)
        self.flip(2, 1)
        self.rounds()
        self.assertEqual(self.node.broken, [replica])
        self.assertTrue(self.disk.exists("/d/partitions/00000002-t-2/quarantine"))
        self.assertFalse(self.disk.exists("/d/partitions/00000001-t-1/quarantine"))

    def test_rot_in_the_segment_that_is_written_to(self) -> None:
        """If this failed, rot in a leader's newest segment would wait for a follower that needs it:
        most partitions have no other."""
        self.patch(NebulaLog, "is_alone", False)
        self.flip(1, -1)
        self.rounds()
        self.assertEqual(self.node.broken, [self.partitions[0]])

    def test_the_segment_is_written_to_meanwhile(self) -> None:
        """If this failed, a log that is cut and written again while it is read would look like rot."""
        replica = self.partitions[0]
        self.patch(NebulaLog, "is_alone", False)
        self.scrubber.tick()
        self.scrubber.tick()
        for _ in replica.log.rows()[:-1]:
            self.steps.finish()
        self.flip(1, -1)
        replica.raft.cuts += 1
        self.steps.finish()
        self.assertEqual(self.node.broken, [])

    def test_the_only_replica_goes_on(self) -> None:
        """Broken: a bad byte in one segment takes the other segments away too."""
        self.flip(1, 1)
        self.rounds()
        self.assertEqual(self.node.broken, [])

    def test_what_was_given_up_meanwhile(self) -> None:
        """Broken: a file that is deleted, and used again, while it is read looks like rot."""
        replica = self.partitions[0]
        self.patch(NebulaLog, "is_alone", False)
        self.scrubber.tick()
        self.scrubber.tick()
        self.assertEqual(len(self.steps.jobs), 1)
        self.flip(1, 0)
        log = replica.log
        place = log.base_below(8, replica.raft.commit)
        log.delete_before(log.record_at(place, place.offset, b""))
        self.steps.finish()
        self.assertEqual(self.node.broken, [])

    def test_pace(self) -> None:
        """Broken: the disk is busy with old bytes when new ones want it; or a large segment is never read."""
        self.scrubber.tick()  # takes stock
        for _ in range(10):
            self.steps.finish()
            self.scrubber._budget -= BYTES_PER_TICK * 3  # as after a large segment
            self.scrubber.tick()
        self.assertEqual(self.steps.jobs, [])
        for _ in range(50):
            self.scrubber.tick()
        self.assertEqual(len(self.steps.jobs), 1)  # one at a time
        self.assertLessEqual(self.scrubber._budget, BYTES_PER_TICK * SAVED_TICKS)

    def test_rounds_wait(self) -> None:
        """If this failed, an idle node would read its few records every second,
        or one that starts would wait before it reads them."""
        self.scrubber = Scrubber(self.steps, lambda: self.partitions, self.node.drain.call_replica, 1000)
        self.scrubber.tick(may_restart_round=True)
        self.rounds(200)
        self.assertEqual(self.scrubber.checked_bytes, 2 * self.stored())

    def test_small_batches(self) -> None:
        """Broken: a node whose producers send single records reads them again and again, with a third of a core."""
        self.patch(scrubber, "BATCH_BYTES", BYTES_PER_TICK)
        self.scrubber.tick()
        self.scrubber.tick()
        self.steps.finish()
        self.assertEqual(self.steps.jobs, [])
        self.assertLess(self.scrubber._budget, 0)

    def test_the_only_replica_reports_its_corruption(self):
        """If this failed, bit rot in a log without other replicas would go unreported, or count as checked."""
        reported, replica = [], self.partitions[0]
        replica.read_failed = reported.append
        self.flip(1, 1)
        self.whole_round()
        self.assertEqual((len(reported), self.scrubber.checked_bytes), (1, self.stored() - replica.log.rows()[1].size))

    def test_missing_and_unreadable_segments(self):
        """If this failed, a lost file would not be repaired, or a passing read error would discard a replica."""
        self.patch(NebulaLog, "is_alone", False)
        self.scrubber.tick()
        self.scrubber.tick()
        for error, broken in (PermissionError(), []), (FileNotFoundError(), self.partitions[:1]):
            _job, done = self.steps.jobs.pop()
            done(None, error)
            self.assertEqual((self.node.broken, self.scrubber.checked_bytes), (broken, 0))


class SegmentTests(SynchronousTestCase):
    """One segment."""

    def test_in_steps(self) -> None:
        """Broken: a gigabyte is read at once, and Python runs nothing else."""
        disk = StoppableDisk()
        log = create(disk, 4 << 20)
        log.append([mark(1, log.end())])
        for _ in range(30):
            log.append([data(log.end(), 1, 100_000)])
        settle(log)
        row = log.rows()[0]
        job = log.scrub(row)
        steps = 0
        try:
            while True:
                next(job)
                steps += 1
        except StopIteration as over:
            self.assertEqual(over.value, ("", 31))
        self.assertGreater(steps, row.size // STEP_BYTES - 3)
        path = disk.files()[0]
        for at in range(0, row.size, 99_991):
            disk.damage(path, at)
            found = scrub(disk, path, row)
            try:
                while True:
                    next(found)
            except StopIteration as over:
                self.assertIn("corrupt", over.value.wrong, at)
            disk.damage(path, at)
        self.assertTrue(path.startswith(PATH))
