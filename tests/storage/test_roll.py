"""Rolling a segment: what it costs the reactor, what it reserves, and what the background does meanwhile."""

import errno
from itertools import pairwise

from twisted.trial.unittest import SynchronousTestCase

from nebula.model import Position
from tests.storage.world import (
    ByHand,
    StoppableDisk,
    content,
    create,
    data,
    fill,
    joined,
    mark,
    reopen,
    settle,
)
from tests.support.simulator.disk import SimulatedDisk

TIER = "quick"

MIB = 1 << 20
SYNCS = ("sync", "sync_dir", "replace")


def syncs(disk: SimulatedDisk) -> int:
    return sum(disk.operations.get(kind, 0) for kind in SYNCS)


class RollTests(SynchronousTestCase):
    """What the reactor's thread does when a segment is full."""

    def setUp(self) -> None:
        self.disk = StoppableDisk()
        self.background = ByHand()
        self.log = create(self.disk, background=self.background)

    def roll(self, size: int = 100) -> None:
        """Append until the log has one segment more, and a little behind."""
        have = len(self.log.rows())
        while len(self.log.rows()) == have:
            self.log.append([data(self.log.end(), 1, size)])

    def test_nothing_is_synced_in_place(self) -> None:
        """Broken: every publish of the node waits for a segment's end, at 100 MB/s twelve times in a second."""
        self.log.append([mark(1, self.log.end())])
        settle(self.log)
        for _ in range(3):
            before = syncs(self.disk)
            self.roll()
            self.assertEqual(syncs(self.disk), before)
            files = self.log.dirty_files()
            self.assertEqual(len(files), 3)  # the full one, the new one and the names: one round
            for file in files:
                file.sync()
            self.log.synced(self.log.end(), self.log.end())
            self.assertEqual(self.log.dirty_files(), [])
            self.background.run()

    def test_a_filled_segment_reserves_the_next(self) -> None:
        """If this failed, every sync of a busy log would have to record a new file size."""
        fill(self.log, 2)
        self.roll()
        self.assertEqual(self.log.chain.active.file.size(), 600)

    def test_a_roll_for_age_reserves_nothing(self) -> None:
        """Broken: 5,000 idle partitions, whose segments roll because they are old, cost 5,000 x 8 MiB."""
        self.log.append([mark(1, self.log.end()), data(self.log.end()._replace(term=1), 1, 20)])
        settle(self.log)
        self.log.roll()
        self.assertEqual(self.log._chain.active.file.size(), 0)

    def test_a_stalled_background(self) -> None:
        """Broken: a slow disk loses records instead of being slow."""
        entries = fill(self.log, 40)  # the background does nothing at all
        self.assertEqual(content(reopen(self.disk)), joined(entries))

    def test_a_checkpoint_under_way_meets_a_truncation(self) -> None:
        """Broken: an older checkpoint comes back over the one that was moved, and the cut is taken for bit rot."""
        entries = fill(self.log, 12)
        self.background.run()
        for worked in (False, True):  # not begun yet; or done, and not told yet
            self.assertTrue(self.log.checkpoint_soon(0, lambda: None))
            if worked:
                self.background.work()
            self.log.truncate(entries[-2].end)
            self.background.run()
            again = reopen(self.disk)
            self.assertEqual((again.quarantine, again.end()), (None, entries[-2].end))
            self.log.append(entries[-1:])
            settle(self.log)

    def test_a_checkpoint_on_a_full_disk_is_due_again(self) -> None:
        """Broken: it counts as made, and a start reads all that was written since."""
        fill(self.log, 12)
        self.background.run()
        self.assertTrue(self.log.checkpoint_soon(1, lambda: None))
        self.assertFalse(self.log.checkpoint_soon(0, lambda: None))  # one at a time
        self.background.queue.pop().done(OSError(errno.ENOSPC, "by this test"))
        self.assertTrue(self.log.checkpoint_soon(1, lambda: None))
        self.background.run()
        self.assertFalse(self.log.checkpoint_soon(1, lambda: None))


class StaggerTests(SynchronousTestCase):
    """The first segments of a topic's partitions."""

    def staggered(self, partition, segment_bytes=MIB):
        log = create(StoppableDisk(), segment_bytes)
        log.chain.stagger(partition)
        return log

    def test_first_segments_end_apart(self):
        """If this failed, evenly loaded partitions would roll together, and delay all writes."""
        for count in (3, 16, 100):
            sizes = sorted(self.staggered(partition).chain.room for partition in range(count))
            self.assertGreater(sizes[0], MIB // 16)
            self.assertEqual(sizes[-1], MIB)
            self.assertGreater(min(larger - smaller for smaller, larger in pairwise(sizes)), MIB / count / 3)
        self.assertEqual(sum(size < MIB // 2 for size in sizes), count * 7 // 15)

    def test_small_segments_keep_their_size(self):
        """If this failed, users' tests of retention and compaction would find other records."""
        self.assertEqual(self.staggered(1, MIB - 1).chain.room, MIB - 1)

    def test_only_logs_without_records_are_staggered(self):
        """If this failed, a restart or an upgrade would expose stored records to compaction and retention sooner."""
        log = create(StoppableDisk(), MIB)
        log.append([mark(1, log.end())])
        log.chain.stagger(1)
        self.assertLess(log.chain.room, MIB // 2)
        log = create(StoppableDisk(), MIB)
        log.append([first := mark(1, log.end()), data(first.end, 1, 10)])
        log.chain.stagger(1)
        self.assertEqual(log.chain.room, MIB - log.size_bytes)

    def test_a_first_segment_that_is_full_already(self):
        """If this failed, a log of an earlier release would lose records, or its segment would never end."""
        log = create(StoppableDisk(), MIB)
        entries = [mark(1, log.end())]
        for size in (MIB - 1000, 1000):
            entries.append(data(entries[-1].end, 1, size))
        log.append(entries[:2])
        log.chain.stagger(1)
        log.append(entries[2:])
        self.assertEqual([row.base.offset for row in log.rows()], [0, 1])
        self.assertEqual(log.chain.room, MIB - len(entries[2].data))
        self.assertEqual(content(log), joined(entries))


class StaleBatchTests(SynchronousTestCase):
    """Old batches, whole and valid, behind the end of a segment."""

    def test_a_whole_old_file_behind_the_end(self) -> None:
        """Broken: what stands behind a torn tail, of this log's or another's earlier terms, becomes part of the log."""
        for term, offset in ((1, 0), (2, 0), (1, 7), (4, 7)):
            disk = StoppableDisk()
            log = create(disk, 1 << 20)
            fill(log, 3)
            log.append([mark(3, log.end())])
            settle(log)
            end, wanted = log.end(), content(log)
            old, place = [], Position(term, offset)
            for number in range(8):
                old.append(data(place, 1, 30, number))
                place = old[-1].end
            for at in (0, 3):
                file = disk.open(disk.files()[0])
                file.truncate(len(wanted))
                file.pwritev([joined(old[at:])], len(wanted))
                again = reopen(disk, 1 << 20)
                self.assertEqual((again.end(), content(again)), (end, wanted), (term, offset, at))
