"""A log's start that moves in the background: nothing goes before its record is durable, and a cut takes it back."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.model import START, Position
from nebula.records.entries import StartRecord
from nebula.storage import NebulaLog
from nebula.storage.obsolete_segments import Removals
from nebula.storage.recovery import Recovery
from tests.storage.world import PATH, ByHand, StoppableDisk, content, create, fill, joined, reopen, settle, start_at

TIER = "quick"


class MovingTests(SynchronousTestCase):
    """One log, whose background works when the test says so."""

    def setUp(self) -> None:
        self.disk = StoppableDisk()
        self.background = ByHand()
        self.log = create(self.disk, background=self.background)
        self.entries = fill(self.log, 20)
        self.background.run()
        self.start = start_at(self.entries[12].end, ((1, 0),))

    def move(self) -> None:
        def written(error: BaseException | None) -> None:
            self.assertIsNone(error)
            self.log.beginning.begin(self.start)

        self.log.beginning.write(self.start, written)

    def test_the_record_is_durable_first(self) -> None:
        """Broken: the reactor waits for a disk; or a crash leaves a log whose beginning is gone,
        and nothing that says so."""
        files, before = self.disk.files(), dict(self.disk.operations)
        self.move()
        self.assertEqual((self.disk.operations, self.log.beginning.is_moving, self.log.start()), (before, True, START))
        job = self.background.work()
        self.assertEqual((self.disk.files(), self.log.start()), (files, START))
        synced = [self.disk.operations.get(kind) for kind in ("sync", "sync_dir", "replace")]
        job.done(None)
        self.assertEqual([self.disk.operations.get(kind) for kind in ("sync", "sync_dir", "replace")], synced)
        self.assertEqual((self.log.beginning.is_moving, self.log.start()), (False, self.start.position))
        self.assertEqual(self.disk.files(), files)
        self.background.run()
        self.assertLess(len(self.disk.files()), len(files))
        for log in (self.log, reopen(self.disk)):
            self.assertEqual((log.start_record(), content(log)), (self.start, joined(self.entries[13:])))

    def test_nothing_waits_for_the_deletion(self) -> None:
        """If this failed, a checkpoint, a truncation or a stop would wait for the deletion of old segments."""
        removals = Removals(ByHand())
        self.log = NebulaLog.open(self.disk, PATH, background=self.background, removals=removals)
        files = self.disk.files()
        self.move()
        self.background.run()
        self.assertEqual(removals.segments, len(files) - len(self.log.rows()))
        self.log.truncate(self.entries[-2].end)
        self.log.close()
        removals.background.run()
        self.assertEqual((self.disk.files()[0], removals.segments), (files[0], 0))

    def test_the_next_opening_continues_the_deletion(self) -> None:
        """If this failed, deleted records would stay on the disk, or a start would wait for their deletion."""
        for give_up in self.move, lambda: self.log.reset(start_at(Position(3, 500), ((1, 0), (3, 400)))):
            first = self.disk.files()[0]
            give_up()
            if self.log.beginning.is_moving:
                self.background.work().done(None)
            self.log.close()
            self.log = NebulaLog.open(self.disk, PATH, background=self.background)
            self.assertEqual((self.disk.files()[0], len(self.log.obsolete) > 0), (first, True))
            self.background.run()
            self.assertEqual((len(self.disk.files()), len(self.log.obsolete)), (len(self.log.rows()), 0))

    def test_a_start_record_that_is_only_in_the_page_cache(self) -> None:
        """If this failed, a crash and then a power failure could leave the old start without its segments."""
        self.move()
        self.background.work()
        synced = self.disk.operations["sync_dir"]
        files = self.log.chain.files
        Recovery(files, self.start, verify=False, marked=self.log.end()).run()
        self.assertEqual(self.disk.operations["sync_dir"], synced + 1)

    def after(self, worked: bool) -> StartRecord:
        """The start record that the next start of the node finds."""
        self.assertFalse(self.log.beginning.is_moving)
        self.background.run()
        again = reopen(self.disk)
        self.assertIsNone(again.quarantine, worked)
        return again.start_record()

    def test_a_cut_takes_it_back(self) -> None:
        """Broken: the record on disk is one that nobody in this process knows of, whatever the log becomes."""
        for worked in (False, True):  # not begun yet; or done, and not told yet
            self.move()
            if worked:
                self.background.work()
            self.log.truncate(self.entries[-2].end)
            self.assertEqual(self.after(worked), start_at())
            self.log.append(self.entries[-1:])
            settle(self.log)
        self.move()  # and it can be asked for again
        self.background.run()
        self.assertEqual(self.after(True), self.start)

    def test_a_cut_that_finds_the_disk_full(self) -> None:
        """Broken: the cut is made once there is room, and the start that was to lie behind it stays:
        the log is gone."""
        self.move()
        self.background.work()
        capacity, self.disk.capacity = self.disk.capacity, 0
        self.assertRaises(OSError, self.log.truncate, self.entries[2].end)
        self.disk.capacity = capacity
        self.log.truncate(self.entries[2].end)
        self.assertEqual(self.after(True), start_at())
        self.assertEqual(content(reopen(self.disk)), joined(self.entries[:3]))

    def test_a_log_that_starts_over(self) -> None:
        """Broken: the old log's record comes over the new one's,
        and all that is written from then on is thrown away."""
        for worked in (False, True):
            self.log = create(StoppableDisk(), background=self.background)
            self.disk = self.log._files.disk  # type: ignore[assignment]
            self.entries = fill(self.log, 20)
            self.background.run()
            self.move()
            if worked:
                self.background.work()
            new = start_at(Position(3, 500), ((1, 0), (3, 400)))
            self.log.reset(new)
            self.assertEqual(self.after(worked), new)
