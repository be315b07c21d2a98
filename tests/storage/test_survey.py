"""A damaged log that is surveyed beside the reactor: what opening it finds, and what it reads."""

import random
from collections.abc import Generator

from twisted.trial.unittest import SynchronousTestCase

from nebula.storage import CorruptLog, recovery, segment
from nebula.storage.survey import survey
from tests.storage.world import PATH, PowerCut, StoppableDisk, content, create, fill, reopen, settle
from tests.support.tiers import in_tier

TIER = "quick"


def finish(job: Generator[None]) -> int:
    """Carry out a job; in how many steps."""
    return sum(1 for _ in job)


class SurveyTests(SynchronousTestCase):
    """A log of some twenty segments, with rot in one in the middle."""

    def setUp(self) -> None:
        self.disk = StoppableDisk()
        log = create(self.disk)
        fill(log, 40)
        log.checkpoint()
        self.end, self.whole = log.end(), log.rows()[9].end
        log.close()
        self.damaged = self.disk.files()[10]

    def damage(self) -> None:
        """A reader has met rot in the eleventh segment's first batch."""
        log = reopen(self.disk)
        self.disk.damage(self.damaged, 70)
        self.assertRaises(CorruptLog, log.report_corruption, "rot")
        log.close()

    def read_by_opening(self) -> int:
        """Opens the log: how many bytes recovery read and checked for that."""
        read = 0
        plain = segment.walk

        def walk(*args: object, **more: object) -> object:
            nonlocal read
            for batch in plain(*args, **more):  # type: ignore[arg-type]
                read += batch.header.size
                yield batch

        self.patch(recovery, "walk", walk)
        self.log = reopen(self.disk)
        self.patch(recovery, "walk", plain)
        return read

    def test_what_is_left(self) -> None:
        """If this failed, a replica would be repaired by a second look at gigabytes that stops the whole node,
        or be taken for whole."""
        self.damage()
        finish(survey(self.disk, PATH, None))
        self.assertEqual(self.read_by_opening(), 0)
        self.assertEqual((self.log.end(), self.log.quarantine), (self.whole, self.end))
        self.assertTrue(content(self.log))
        fill(self.log, 100)
        settle(self.log)
        self.assertIsNone(self.log.quarantine)

    def test_the_note_is_for_one_opening(self) -> None:
        """If this failed, rot that comes after the repair has begun would be passed over by the next start."""
        self.damage()
        finish(survey(self.disk, PATH, None))
        self.read_by_opening()
        self.assertGreater(self.read_by_opening(), 1000)

    def test_nothing_is_wrong(self) -> None:
        """If this failed, a replica whose disk had read badly once would be in quarantine for ever."""
        log = reopen(self.disk)
        self.assertRaises(CorruptLog, log.report_corruption, "a passing fault")
        log.close()
        finish(survey(self.disk, PATH, None))
        self.assertEqual((self.read_by_opening(), self.log.end(), self.log.quarantine), (0, self.end, None))

    def test_in_steps(self) -> None:
        """If this failed, a log of gigabytes would be read in one go, and Python runs nothing else."""
        self.damage()
        self.patch(recovery, "STEP_BYTES", 100)
        self.assertGreater(finish(survey(self.disk, PATH, None)), 20)

    @in_tier("gate")
    def test_every_crash(self, last=0) -> None:
        """If this failed, a power cut during a repair would leave a log that does not open, or that counts as whole."""
        self.damage()
        before = self.disk.count
        finish(survey(self.disk, PATH, None))
        for stop in range(1, self.disk.count - before + 1)[-last:]:
            self.setUp()
            self.damage()
            self.disk.stop_at = self.disk.count + stop
            with self.assertRaises(PowerCut):
                finish(survey(self.disk, PATH, None))
            self.disk.crash(random.Random(stop))
            log = reopen(self.disk)
            self.assertEqual((log.end(), log.quarantine), (self.whole, self.end), f"stopped at {stop}")

    def test_every_crash_at_the_last_steps(self) -> None:
        """If this failed, a power cut during a repair would leave a log that does not open, or that counts as whole."""
        self.test_every_crash(last=10)
