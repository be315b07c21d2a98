"""Unsynced data that a start finds: it can be read, but may be only in the page cache."""

import random

from twisted.trial.unittest import SynchronousTestCase

from nebula.model import START, Position
from nebula.records.entries import Entry
from nebula.storage import NebulaLog, SyncMarks
from nebula.storage.background import ImmediateBackground
from tests.storage.world import (
    PATH,
    StoppableDisk,
    content,
    create,
    data,
    fill,
    joined,
    mark_on,
    reopen,
    settle,
    start_at,
    tick,
)

TIER = "quick"


class FailedSyncTests(SynchronousTestCase):
    """The fsync of a log's tail fails, the node ends as it should,
    and is started again with the page cache as it was."""

    def lose_a_tail(self, disk: StoppableDisk, log: NebulaLog) -> list[Entry]:
        """Batches over several segments, whose sync fails."""
        entries = [data(Position(1, log.end().offset + number), 1, 200) for number in range(8)]
        log.append(entries)
        disk.failing = True
        self.assertRaises(OSError, settle, log)
        disk.failing = False
        return entries

    def test_what_the_next_start_counts_as_persisted(self) -> None:
        """If this failed, a follower would promise what the kernel has dropped: with two such nodes a record that was
        acknowledged is gone after a power cut."""
        for seed in range(10):
            disk = StoppableDisk()
            log = create(disk, 600, mark=mark_on(disk))
            entries = fill(log, 5) + self.lose_a_tail(disk, log)
            again = reopen(disk, 600, mark=mark_on(disk))
            self.assertEqual(again.end(), entries[-1].end)
            disk.crash(random.Random(seed))
            after = reopen(disk, 600, mark=mark_on(disk))
            self.assertEqual((after.quarantine, content(after)), (None, joined(entries)), seed)

    def test_a_disk_that_still_fails(self) -> None:
        """If this failed, a second start would find synced what the first could not sync."""
        disk = StoppableDisk()
        log = create(disk, 600, mark=mark_on(disk))
        entries = fill(log, 5) + self.lose_a_tail(disk, log)
        disk.failing = True
        for _ in range(2):
            self.assertRaises(OSError, reopen, disk, 600, mark=mark_on(disk))
        disk.failing = False
        reopen(disk, 600, mark=mark_on(disk))
        disk.crash(random.Random(1))
        self.assertEqual(content(reopen(disk, 600, mark=mark_on(disk))), joined(entries))

    def test_only_what_no_mark_vouches_for_is_written_again(self) -> None:
        """If this failed, every start would write all it reads."""
        disk = StoppableDisk()
        log = create(disk, 1 << 20, mark=mark_on(disk))
        fill(log, 50)
        tick(log)
        before = disk.operations["write"]
        reopen(disk, 1 << 20, mark=mark_on(disk))
        self.assertEqual(disk.operations["write"], before)


class TogetherTests(SynchronousTestCase):
    """Logs that are made together, with one sync at the end."""

    def make(self, disk: StoppableDisk) -> SyncMarks:
        marks = SyncMarks(disk, "/n1/marks")
        disk.sync_dir("/n1")
        with marks.held(), disk.together("/n1"):
            NebulaLog.create(disk, PATH, start_at())
            NebulaLog.open(disk, PATH, mark=marks.of(1))
            self.assertEqual(marks.read(1), (1, START))
            marks.sync_soon(ImmediateBackground())  # as the background may do at any time
        return marks

    def test_a_sync_that_fails(self) -> None:
        """If this failed, the next start would take records into a log whose start file the disk never had."""
        disk = StoppableDisk()
        disk.failing = True
        self.assertRaises(OSError, self.make, disk)
        disk.failing = False
        self.assertIsNone(SyncMarks(disk, "/n1/marks").read(1))
        entries = fill(reopen(disk, mark=mark_on(disk)), 3)
        disk.crash(random.Random(1))
        self.assertEqual(content(reopen(disk, mark=mark_on(disk))), joined(entries))

    def test_marks_wait_for_it(self) -> None:
        """If this failed, a mark would vouch for files that are not on the disk yet, or for none at all."""
        disk = StoppableDisk()
        self.assertEqual(self.make(disk).read(1), (1, START))
