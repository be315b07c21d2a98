"""Prepared and retired files: what a roll costs, what is kept, and that nothing of an earlier life is ever read."""

from __future__ import annotations

import errno

from twisted.trial.unittest import SynchronousTestCase

from nebula.model import Position
from nebula.storage import NebulaLog
from nebula.storage.background import ImmediateBackground
from nebula.storage.segment import walk
from nebula.storage.spares import LARGE_SYNC, MOST_RETIRED, PATIENCE
from tests.simulator.disk import SimulatedDisk
from tests.storage.world import (
    PATH,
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
    spares_on,
    start_at,
)

SYNCS = ("sync", "sync_dir", "replace")


def syncs(disk: SimulatedDisk) -> int:
    return sum(disk.operations.get(kind, 0) for kind in SYNCS)


class RollTests(SynchronousTestCase):
    """What the reactor's thread does when a segment is full."""

    def setUp(self) -> None:
        self.disk = StoppableDisk()
        self.background = ByHand()
        self.spares = spares_on(self.disk, self.background)
        self.log = create(self.disk, spares=self.spares, background=self.background)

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

    def test_the_prepared_file_is_the_next_segment(self) -> None:
        """Broken: the work is done, and the log grows its files all the same."""
        fill(self.log, 12)
        self.assertGreater(self.background.run(), 0)
        self.assertTrue(self.log._reserve and self.log._reserve.ready)
        self.disk.operations.clear()
        self.roll()
        self.assertEqual(self.disk.operations.get("rename"), 1)
        self.assertEqual(self.disk.operations.get("truncate", 0), 0)
        self.assertEqual(self.log._chain.active.file.size(), 600)
        settle(self.log)
        wanted = content(self.log)
        self.assertEqual(content(reopen(self.disk)), wanted)

    def test_a_log_that_never_filled_a_segment_prepares_none(self) -> None:
        """Broken: 5,000 partitions with a record each cost 5,000 x 8 MiB."""
        self.log.append([mark(1, self.log.end()), data(self.log.end()._replace(term=1), 1, 350)])
        self.assertEqual(self.background.queue, [])

    def test_a_roll_for_age_reserves_nothing(self) -> None:
        """Broken: 5,000 idle partitions, whose segments roll because they are old, cost 5,000 x 8 MiB."""
        self.log.append([mark(1, self.log.end()), data(self.log.end()._replace(term=1), 1, 20)])
        settle(self.log)
        self.log.roll()
        self.assertEqual(self.log._chain.active.file.size(), 0)
        self.log.append([data(self.log.end(), 1, 350)])
        settle(self.log)
        self.assertEqual(self.spares.held_bytes, 0)
        again = reopen(self.disk, spares=self.spares)
        self.assertFalse(again._reserve and again._reserve.worthwhile)

    def test_nothing_is_ready(self) -> None:
        """Broken: a slow disk loses records instead of being slow."""
        entries = fill(self.log, 40)  # the background does nothing at all
        self.assertEqual(content(reopen(self.disk)), joined(entries))

    def test_a_full_disk(self) -> None:
        """Broken: a preparation that fails ends the node, or is tried with every write."""
        fill(self.log, 12)
        tried = [job for job in self.background.queue if job.done.__qualname__.startswith("Reserve")]
        self.assertEqual(len(tried), 1)
        self.background.queue.clear()
        tried[0].done(OSError(errno.ENOSPC, "by this test"))
        self.assertEqual(self.spares.held_bytes, 0)
        self.log.append([data(self.log.end(), 1, 1)])
        self.assertEqual(self.background.queue, [])
        self.assertRaises(OSError, tried[0].done, OSError(errno.EIO, "by this test"))

    def test_close_leaves_nothing(self) -> None:
        """Broken: deleted topics leave their files behind until the next start."""
        fill(self.log, 12)
        self.background.run()
        self.assertEqual(len(self.disk.listdir("/n1/spares")), 1)
        self.log.close()
        self.assertEqual((self.disk.listdir("/n1/spares"), self.spares.held_bytes), ([], 0))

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


class KeptTests(SynchronousTestCase):
    """Which files a node keeps."""

    def setUp(self) -> None:
        self.disk = StoppableDisk()

    def test_bound(self) -> None:
        """Broken: files kept for silent partitions fill the disk."""
        spares = spares_on(self.disk, ImmediateBackground(), 2000)
        reserves = [spares.reserve() for _ in range(3)]
        for reserve in reserves:
            reserve.want(800)
        self.assertEqual([r.ready for r in reserves], [True, True, False])
        self.assertLessEqual(spares.held_bytes, 2000)

    def test_silent_logs_give_theirs_up(self) -> None:
        """Broken: the first partitions that filled a segment keep all files for ever, and the busy ones get none."""
        spares = spares_on(self.disk, ImmediateBackground(), 2000)
        silent, busy = [spares.reserve(), spares.reserve()], spares.reserve()
        for reserve in silent:
            reserve.want(800)
        taken = 0
        for number in range(6 * PATIENCE):
            busy.want(800)
            taken += busy.take(f"{PATH}/{number}") is not None
        self.assertGreater(taken, 2 * PATIENCE)
        self.assertLessEqual(len(self.disk.listdir("/n1/spares")), 2)

    def test_retired_files_are_used_again(self) -> None:
        """Broken: every segment costs the allocation of its blocks, and their release."""
        spares = spares_on(self.disk)
        log = create(self.disk, spares=spares)
        entries = fill(log, 30)
        inodes = {id(self.disk._seen[path]) for path in self.disk.files()}
        log.delete_before(start_at(entries[-4].end, ((1, 0),)))
        more = fill(log, 40)
        self.assertTrue(inodes & {id(self.disk._seen[path]) for path in self.disk.files()})
        self.assertEqual(content(reopen(self.disk)), joined(entries[-3:] + more))

    def test_small_files_are_bounded_too(self) -> None:
        """If this failed, each small segment that compaction replaces would leave a file behind, until the next start."""
        log = create(self.disk, spares=spares_on(self.disk))
        entries = fill(log, 20 * MOST_RETIRED)
        self.assertGreater(len(log.rows()), 2 * MOST_RETIRED)
        log.delete_before(start_at(entries[-4].end, ((1, 0),)))
        self.assertLessEqual(len(self.disk.listdir("/n1/spares")), MOST_RETIRED + 1)

    def test_leftovers_of_a_crash_are_removed(self) -> None:
        """Broken: every crash leaves files that nobody owns."""
        spares_on(self.disk).reserve().want(600)
        self.assertEqual(len(self.disk.listdir("/n1/spares")), 1)
        spares_on(self.disk)
        self.assertEqual(self.disk.listdir("/n1/spares"), [])


class EarlierLifeTests(SynchronousTestCase):
    """Old batches, whole and valid, in a file that is used again."""

    def test_a_mixture_passes_every_check(self) -> None:
        """This is why rule 1 of `storage/spares.py` has files overwritten. If it failed, the rule could go.

        Only the first bytes of a new batch reached the disk; behind them an old batch of the same length still lies.
        """
        disk = StoppableDisk()
        old, new = data(Position(1, 5), 1, 50, 0, b"old"), data(Position(1, 500), 1, 50, 0, b"new")
        file = disk.open("/mixture", create=True)
        file.pwritev([bytes(new.data[:12]), bytes(old.data[12:])], 0)
        found = [batch.end for batch in walk(file, 0, Position(1, 500), file.size(), check=True)]
        self.assertEqual(found, [new.end])  # under the new one's name, with the old one's records

    def test_prepared_files_hold_nothing_but_zeros(self) -> None:
        """Broken: a mixture as above is taken for a batch: two replicas differ at one place, and no checksum says so."""
        disk = StoppableDisk()
        log = create(disk, spares=spares_on(disk))
        other_path = "/n1/partitions/u-0"
        spares = log._spares
        assert spares is not None
        NebulaLog.create(disk, other_path, start_at())
        other = NebulaLog.open(disk, other_path, segment_bytes=600, spares=spares)
        entries = fill(log, 30)
        log.delete_before(start_at(entries[-4].end, ((1, 0),)))
        seen = 0
        for term in (1, 2):  # the same offsets as in the files' earlier life, in its term and in a later one
            other.append([mark(term, other.end())])
            for _ in range(20):
                other.append([data(other.end(), 1, 60)])
                settle(other)
                ready = other._reserve
                if ready is not None and ready.ready:
                    image = disk._seen[ready._path]
                    self.assertFalse(any(image.seen) or any(image.durable))
                    seen += 1
        self.assertGreater(seen, 5)

    def test_large_writes_get_reserved_blocks(self) -> None:
        """If this failed, large batches would be written twice, or a file with reserved blocks would still have old batches."""
        disk = StoppableDisk()
        spares = spares_on(disk)
        reserve, old = spares.reserve(), disk.open("/n1/old", create=True)
        old.pwritev([b"old" * 300], 0)
        old.sync()
        spares.retire("/n1/old")
        writes = disk.operations.get("write")
        reserve.want(800, LARGE_SYNC)
        self.assertEqual(disk.operations.get("write"), writes)
        image = disk._seen[reserve._path]
        self.assertEqual((bytes(image.seen), bytes(image.durable), bool(writes)), (bytes(800), bytes(800), True))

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
