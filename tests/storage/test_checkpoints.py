"""Checkpoints of long logs: the rows of older segments stand in a list of their own."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.storage import NebulaLog, checkpoint
from tests.storage import test_compaction, test_crash
from tests.storage.world import PATH, StoppableDisk, content, create, fill, reopen
from tests.support.work import growth

TIER = "full"


def long_log(segments: int) -> tuple[StoppableDisk, NebulaLog]:
    disk = StoppableDisk()
    log = create(disk, segment_bytes=100)
    fill(log, segments)
    log.checkpoint()
    return disk, log


def lists(disk: StoppableDisk) -> list[str]:
    return [f"{PATH}/{name}" for name in disk.listdir(PATH) if ".segments" in name]


class LongLogTests(SynchronousTestCase):
    """What a checkpoint and a start cost where there are many segments."""

    def test_size(self) -> None:
        """If this failed, a long log would write more of checkpoints than of records,
        or keep every list that it ever had."""
        disk, log = long_log(200)
        seen = set()
        for _ in range(130):
            fill(log, 1)
            log.checkpoint()
            self.assertLess(len(disk.read_file(f"{PATH}/checkpoint")), 4000)
            (name,) = lists(disk)
            seen.add(name)
        self.assertEqual(len(seen), 3)
        self.assertEqual(content(reopen(disk)), content(log))

    def test_start(self) -> None:
        """If this failed, a start would take minutes where a partition has some hundred GB."""

        def prepare(segments):
            disk, _log = long_log(segments)
            return lambda: reopen(disk)

        self.assertLess(growth(prepare, 80), 11)

    def test_a_damaged_list(self) -> None:
        """If this failed, records would be lost with a file that only saves time."""
        for harm in (lambda disk, path: disk.damage(path, 30), StoppableDisk.unlink):
            disk, log = long_log(100)
            harm(disk, *lists(disk))
            again = reopen(disk)
            self.assertEqual((content(again), again.quarantine), (content(log), None))


class ShortLists:
    """Even a log of three segments has a list."""

    def setUp(self) -> None:
        self.patch(checkpoint, "OWN_ROWS", 2)
        super().setUp()


class EveryOperationWithListsTests(ShortLists, test_crash.EveryOperationTests):
    """Power cuts at every operation, where checkpoints name lists."""


class CompactionWithListsTests(ShortLists, test_compaction.PassTests):
    """Compaction changes rows that stand in a list."""
