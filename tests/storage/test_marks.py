"""The mark: rot in what was synced is never taken for a torn tail, and a torn tail never for rot."""

import errno
import random
from cProfile import Profile
from types import CodeType

from twisted.trial.unittest import SynchronousTestCase

from nebula.model import Position
from nebula.records.entries import Entry
from nebula.storage import NebulaLog, SyncMarks
from tests.storage.world import (
    ByHand,
    StoppableDisk,
    content,
    create,
    data,
    fill,
    joined,
    mark,
    mark_on,
    reopen,
    settle,
    start_at,
    tick,
)

TIER = "quick"

BIG = 1 << 20


class MarkTests(SynchronousTestCase):
    """One log and its mark; no checkpoint was ever made."""

    def setUp(self) -> None:
        self.disk = StoppableDisk()
        self.log = create(self.disk, BIG, mark=mark_on(self.disk))
        self.entries: list[Entry] = fill(self.log, 6)
        tick(self.log)

    def open(self) -> NebulaLog:
        return reopen(self.disk, BIG, mark=mark_on(self.disk))

    def test_rot_in_the_last_synced_batch(self) -> None:
        """Broken: rot looks like a torn tail, and this node helps to elect a leader without the record (scenario 6)."""
        size, last = len(joined(self.entries)), len(self.entries[-1].data)
        for at in range(size - last, size, 5):
            self.setUp()
            self.disk.damage(self.disk.files()[0], at)
            for _ in range(2):  # the second start, after the cut, still knows
                log = self.open()
                self.assertEqual((log.quarantine, log.end()), (self.entries[-1].end, self.entries[-2].end), at)

    def test_repair(self) -> None:
        """Broken: a replica that the leader has repaired stays out of elections."""
        self.disk.damage(self.disk.files()[0], len(joined(self.entries)) - 3)
        log = self.open()
        log.bound_quarantine(self.entries[-1].end)
        log.append(self.entries[-1:])
        settle(log)
        self.assertIsNone(log.quarantine)
        self.assertEqual((self.open().quarantine, content(self.open())), (None, joined(self.entries)))

    def test_a_torn_tail_behind_it(self) -> None:
        """Broken: after every power cut the replicas are kept from elections; with all of them, for ever."""
        for seed in range(20):
            disk = StoppableDisk()
            log = create(disk, BIG, mark=mark_on(disk))
            entries = fill(log, 3)
            log.append([data(log.end(), 1, 2000)])
            disk.crash(random.Random(seed))
            again = reopen(disk, BIG, mark=mark_on(disk))
            self.assertIsNone(again.quarantine)
            self.assertGreaterEqual(again.end(), entries[-1].end)

    def test_a_marker_whose_term_rotted(self) -> None:
        """Broken: no checksum covers the term, and the log ends in a term that never was."""
        self.log.append([mark(6, self.log.end())])
        settle(self.log)
        tick(self.log)
        end = self.log.end()
        at = len(joined(self.entries)) + 12 + 3  # the last byte of the leader's term
        self.disk.damage(self.disk.files()[0], at)
        log = self.open()
        self.assertEqual((log.end(), log.quarantine), (self.entries[-1].end, end))

    def test_truncation_lowers_it_first(self) -> None:
        """Broken: a follower whose entries were replaced is kept from elections after a power cut."""
        place = self.entries[2].end
        for stop in range(1, 12):
            disk = StoppableDisk()
            log = create(disk, BIG, mark=mark_on(disk))
            entries = fill(log, 6)
            marks = mark_on(disk)._marks
            marks.write(1, 1, entries[-1].end)
            marks.sync()
            disk.stop_at = disk.count + stop
            try:
                log.truncate(place)
            except Exception as cut:
                self.assertEqual(type(cut).__name__, "PowerCut")
            disk.stop_at = -1
            disk.crash(random.Random(stop))
            self.assertIsNone(reopen(disk, BIG, mark=mark_on(disk)).quarantine)

    def test_a_reset_forgets_it(self) -> None:
        """Broken: a log that starts over lower than it ended is quarantined."""
        self.log.reset(start_at(Position(1, 2), ((1, 0),)))
        self.assertEqual((self.open().quarantine, self.open().end()), (None, Position(1, 2)))

    def test_only_what_was_synced(self) -> None:
        """Broken: the mark claims what a power cut may take."""
        self.log.append([data(self.log.end())])
        found = mark_on(self.disk)._marks.read(1)
        self.assertEqual(found, (1, self.entries[-1].end))


class MarksTests(SynchronousTestCase):
    """The file."""

    def setUp(self) -> None:
        self.disk = StoppableDisk()
        self.marks = SyncMarks(self.disk, "/n1/marks")

    def test_slots(self) -> None:
        """Broken: one log's mark is taken for another's."""
        for group in (0, 1, 500):
            self.marks.write(group, 3, Position(2, group * 10))
        again = SyncMarks(self.disk, "/n1/marks")
        self.assertEqual(
            [again.read(g) for g in (0, 1, 2, 500, 501)],
            [(3, Position(2, 0)), (3, Position(2, 10)), None, (3, Position(2, 5000)), None],
        )
        self.assertIsNone(again.of(1).begin(4))  # of an earlier generation
        self.marks.write(1 << 40, 1, Position(1, 1))
        self.assertIsNone(self.marks.read(1 << 40))

    def test_a_damaged_slot_is_no_mark(self) -> None:
        """Broken: a torn slot invents a place, and the log is quarantined for what it never had."""
        self.marks.write(1, 3, Position(2, 10))
        for at in range(32, 64):
            self.disk.damage("/n1/marks", at)
            self.assertIsNone(self.marks.read(1), at)
            self.disk.damage("/n1/marks", at)

    def test_cleared(self) -> None:
        """Broken: a replica that is moved away and back is quarantined for what its earlier log had."""
        self.marks.write(1, 1, Position(2, 10))
        self.marks.sync()
        self.marks.of(1).clear()
        self.disk.crash(random.Random(1))
        self.assertIsNone(SyncMarks(self.disk, "/n1/marks").read(1))
        before = dict(self.disk.operations)
        self.marks.of(2).clear()
        self.assertEqual(self.disk.operations, before)  # nothing to do, so nothing synced

    def test_synced_in_the_background(self) -> None:
        """Broken: marks stay in the page cache for as long as the kernel likes; or each second syncs for nothing."""
        background = ByHand()
        self.marks.sync_soon(background)
        self.assertEqual(background.run(), 0)
        self.marks.write(1, 1, Position(1, 1))
        self.marks.sync_soon(background)
        self.marks.sync_soon(background)
        self.assertEqual(background.run(), 1)
        self.marks.sync_soon(background)
        self.assertEqual(background.run(), 0)

    def test_a_busy_log(self) -> None:
        """Broken: each sync round costs a write more; or a mark that waits comes above a lower one,
        or is not known to who asks."""
        self.marks.write(1, 1, Position(1, 0))
        mark, before = self.marks.of(1), self.disk.operations["write"]
        mark.begin(1)
        for offset in range(10):
            mark.move(Position(1, offset))
        self.assertEqual((self.disk.operations["write"], self.marks.read(1)), (before, (1, Position(1, 9))))
        self.marks.write_moved()
        self.assertEqual(self.disk.operations["write"], before + 1)
        mark.move(Position(1, 20))
        mark.lower(Position(1, 5))
        self.marks.write_moved()
        self.assertEqual(self.disk.operations["write"], before + 2)
        mark.move(Position(1, 6))
        self.marks.close()
        self.assertEqual(self.disk.operations["write"], before + 3)

    def test_a_full_disk(self) -> None:
        """Broken: a log cannot go on for the sake of a lower bound."""

        def full(kind: str) -> None:
            if kind == "write":
                raise OSError(errno.ENOSPC, "by this test")

        self.disk.fail = full
        self.marks.of(1).move(Position(1, 1))
        self.disk.fail = lambda kind: None
        self.assertIsNone(self.marks.read(1))

    def test_many_moved_marks(self):
        """If this failed, writing the marks would call Python code for each log, and stall a large node."""
        for group in range(1000):
            self.marks.move(group, 1, Position(1, group))
        with Profile() as profile:
            self.marks.write_moved()
        self.assertLess(sum(each.callcount for each in profile.getstats() if isinstance(each.code, CodeType)), 300)
        self.assertEqual([self.marks.read(group)[1].offset for group in range(1000)], list(range(1000)))

    def test_moved_marks_keep_their_neighbours(self):
        """If this failed, writing the marks of busy logs would erase those of the idle logs between them."""
        self.marks.write(2, 1, Position(1, 2))
        for group in (3, 1, 500):
            self.marks.move(group, 1, Position(1, group))
        self.marks.write_moved()
        self.assertEqual([self.marks.read(group)[1].offset for group in (1, 2, 3, 500)], [1, 2, 3, 500])
