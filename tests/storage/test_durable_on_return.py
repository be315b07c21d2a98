"""Operations that are durable when they return: the worst power cut right afterwards changes no file."""

import contextlib
import errno
import random
from itertools import product
from unittest import mock
from unittest.mock import Mock

from twisted.trial.unittest import SynchronousTestCase

from nebula.model import START, DecodeError, Position
from nebula.storage.checkpoint import Checkpoint
from nebula.storage.creation import log_exists, remove_logs
from nebula.storage.journal import JournalSettings
from nebula.storage.journal_replay import replay_journal
from nebula.storage.layout import NodeLayout
from nebula.storage.log import NebulaLog
from nebula.storage.segment import NO_BATCH, SparseIndex
from nebula.storage.small_files import Quarantine
from tests.broker.replicas.test_acknowledgement import append
from tests.storage.test_compaction import compact, finish
from tests.storage.world import (
    PATH,
    ByHand,
    PowerCut,
    StoppableDisk,
    create,
    data,
    fill,
    mark_on,
    reopen,
    start_at,
    tick,
)
from tests.support.simulator.file_system import Worst
from tests.support.simulator.host import ME, ManualHost

TIER = "quick"


def files_of(disk):
    """The contents of all files but caches, without reserved space."""
    return {
        path: bytes(inode.seen).rstrip(b"\0")
        for path, inode in disk.by_path().items()
        if not path.endswith(".index") and "snapshot" not in path
    }


class DurableCase(SynchronousTestCase):
    def assert_durable(self):
        before = files_of(self.disk)
        self.disk.crash(Worst())
        self.assertEqual({path for path, _ in before.items() ^ files_of(self.disk).items()}, set())


class LogTests(DurableCase):
    def setUp(self):
        self.disk, self.background = StoppableDisk(), ByHand()
        self.log = create(self.disk, background=self.background, mark=mark_on(self.disk))
        self.entries = fill(self.log, 8)

    def quarantine(self, at=70):
        self.log.close()
        self.disk.damage(self.disk.files()[1], at)
        self.log = reopen(self.disk, verify=True)

    def test_a_truncation(self):
        """If this failed, removed records or a mark that is too high would come back after a power cut."""
        tick(self.log)
        self.log.truncate(self.entries[1].end)
        self.assertEqual(len(self.disk.files()), 1)
        self.assert_durable()

    def test_a_truncation_of_unsynced_segments(self):
        """If this failed, the records that stay would be left out of every later sync."""
        self.log.roll()
        for _ in range(3):
            self.log.append([data(self.log.end(), size=500)])
        self.log.truncate(self.log.rows()[-2].base)
        self.assert_durable()

    def test_a_truncation_shortens_the_index(self):
        """If this failed, reads would begin in the middle of a batch."""
        self.log.segment_bytes, end = 1 << 20, self.log.end()
        for size in (20_000, 10):
            self.log.truncate(end)
            entries = fill(self.log, 3, size=size)
        self.assertEqual(self.log.read_records_at(entries[-1].end.offset - 1, 1, 99), [entries[-1].data])

    def test_a_reset(self):
        """If this failed, a log that starts over would keep its old segments, or stay in quarantine."""
        self.quarantine()
        self.log.bound_quarantine(START)
        self.log.reset(start_at(Position(1, 99)))
        self.assertEqual((self.log.quarantine, len(self.disk.files())), (None, 1))
        self.setUp()
        self.log.reset(start_at(Position(1, 99)))
        self.assert_durable()

    def test_what_recovery_cuts_off(self):
        """If this failed, a power cut would lose the only copy of intact records."""
        self.quarantine()
        self.assertGreater(sum("/damaged/" in path for path in self.disk.files()), 1)
        self.assert_durable()

    def test_segments_behind_a_missing_one_are_kept(self):
        """If this failed, one lost file would delete all later records."""
        self.log.close()
        _first, lost, *later = self.disk.files()
        self.disk.unlink(lost)
        reopen(self.disk)
        self.assertEqual(sum("/damaged/" in path for path in self.disk.files()), len(later))

    def test_a_start_after_the_end_of_a_process(self):
        """If this failed, Raft would count files as persisted that are only in the page cache."""
        self.log.append([data(self.log.end(), size=600)])
        start = self.disk.inode(PATH + "/start")
        start.durable.clear()
        reopen(self.disk)
        self.assert_durable()

    def test_recovery_removes_leftovers(self):
        """If this failed, a stale segment or tail could later continue the log, or a quarantine never end."""
        before, files = files_of(self.disk), self.log.chain.files
        self.log.chain.active.file.pwritev([b"torn"], self.log.rows()[-1].size)
        self.log.chain.active.file.sync()
        for path in (files.segment(Position(1, 99)), files.cleaned(START), files.layout.quarantine):
            self.disk.replace_file(path, Quarantine(self.log.end()).encode())
        reopen(self.disk, mark=Mock(begin=lambda _generation: self.log.end()))
        self.assertEqual(files_of(self.disk), before)
        self.disk.sync_dir(PATH)  # an obsolete quarantine file may come back, and is then removed again
        self.assert_durable()

    def test_a_bounded_quarantine_ends_at_once(self):
        """If this failed, an idle replica that lacks nothing would stay in quarantine."""
        self.disk.replace_file(PATH + "/quarantine", Quarantine(START, "", True).encode())
        log = reopen(self.disk)
        log.bound_quarantine(log.end())
        self.assertEqual((log.quarantine, self.disk.exists(PATH + "/quarantine")), (None, False))
        self.assert_durable()

    def test_a_deletion_overtakes_one_in_the_background(self):
        """If this failed, a late write would move the start back to deleted segments."""
        first, second = (self.log.record_at(row.base, 0, b"") for row in self.log.rows()[1:3])
        self.log.beginning.write(first, self.fail)
        self.log.delete_before(second)
        self.background.run()
        self.assertEqual(reopen(self.disk).start(), second.position)

    def test_an_interrupted_removal(self):
        """If this failed, a power failure could leave half of a deleted log, which would be opened as a corrupt one."""
        outcomes = set()
        for operation, seed in product(range(1, 6), range(12)):
            self.setUp()
            files, self.disk.stop_at = self.disk.files(), self.disk.count + operation
            with contextlib.suppress(PowerCut):
                list(remove_logs(self.disk, [PATH]))
            self.disk.crash(random.Random(seed))
            outcomes.add((log_exists(self.disk, PATH), self.disk.files() == files))
        self.assertEqual(outcomes, {(True, True), (False, True), (False, False)})

    def test_a_pass_without_changes(self):
        """If this failed, compaction would leave files behind, or records after a repair would count as compacted."""
        self.log.close()
        self.log = reopen(self.disk)
        for _ in range(3):
            compact(self.log)
        self.assertEqual(self.disk.files(".cleaned"), [])
        self.disk.damage(self.disk.files()[0], 90)
        self.assertEqual(reopen(self.disk, verify=True).compacted, 0)

    def test_checksums_of_small_files(self):
        """If this failed, a flipped bit in the generation would delete every segment."""
        self.disk.damage(PATH + "/start", 10)
        self.assertRaises(DecodeError, reopen, self.disk)
        index = SparseIndex(START)
        index.add(Position(1, 9), 1 << 20, 0)
        self.assertIsNone(SparseIndex.decode(index.encode(5, NO_BATCH)[:-1] + b"\1", START, 5, NO_BATCH))

    def test_a_sync_counts_only_for_what_the_log_still_has(self):
        """If this failed, truncated records would count as durable, and so would their replacements."""
        end, cut = self.log.end(), self.entries[3].end
        self.log.truncate(cut)
        for late in (end, self.entries[1].end):
            self.log.synced(late, START)
            self.assertEqual(self.log.persisted, cut)

    def test_a_checkpoint_needs_the_commit_and_the_sync(self):
        """If this failed, a checkpoint would claim records that a power failure or a new leader can remove."""
        for is_synced in (True, False):
            for save in (NebulaLog.checkpoint, lambda log: log.checkpoint_soon(0, lambda: None)):
                self.setUp()
                end = self.log.end()
                self.log.append([data(end)])
                self.log.synced(*((self.log.end(), end) if is_synced else (end, self.log.end())))
                save(self.log)
                self.background.run()
                self.assertEqual(Checkpoint.decode(self.disk.read_file(PATH + "/checkpoint")).position, end)

    def test_a_truncation_needs_its_checkpoint_and_mark(self):
        """If this failed, a truncation on a full disk would look like lost records at the next start."""
        self.log.checkpoint()
        for refused in ("replace", "write"):

            def fail(kind, refused=refused):
                if kind == refused:
                    raise OSError(errno.ENOSPC, "full")

            self.disk.fail = fail
            self.assertRaises(OSError, self.log.truncate, self.entries[1].end)
            self.assertEqual(self.log.end(), self.entries[-1].end)

    def test_more_corruption_does_not_shorten_a_quarantine(self):
        """If this failed, a replica that is damaged twice would forget how far its log had reached."""
        far = Position(1, 99)
        self.disk.replace_file(PATH + "/quarantine", Quarantine(far, "", True).encode())
        reopen(self.disk).note_corruption()
        log = reopen(self.disk)
        self.assertEqual((log.quarantine, log.former_end_unknown), (far, True))

    def test_cut_off_segments_stay_until_they_are_replaced(self):
        """If this failed, the only copy of records would be deleted before the repair has synced them."""
        ends = [row.end for row in self.log.rows()[1:]]
        self.quarantine()
        self.log.bound_quarantine(START)
        missing = [each for each in self.entries if each.end > self.log.end()]
        self.log.append(missing)
        for entry in missing:
            self.log.synced(entry.end, START)
            self.assertEqual(
                sum("/damaged/" in path for path in self.disk.files()), sum(end > entry.end for end in ends)
            )

    def test_the_scrubber_checks_each_batch(self):
        """If this failed, the scrubber would call a segment intact whose first or last batch is corrupt."""
        row, path = self.log.rows()[0], self.disk.files()[0]
        for at in (30, row.size - 1):
            for is_corrupt in (True, False):
                self.disk.damage(path, at)
                self.assertEqual(bool(finish(self.log.scrub(row)).wrong), is_corrupt)

    def test_a_partly_journaled_segment_needs_a_sync(self):
        """If this failed, records behind the fast path's last frame would be acknowledged without a sync."""
        chain = NebulaLog.open(self.disk, PATH, journal=Mock()).chain
        before = chain.rows[-1].size
        chain.append([data(chain.end)])
        for size, starts in ((0, [before]), (before + 1, [before + 1]), (chain.rows[-1].size, [])):
            chain.journaled(size)
            self.assertEqual([start for _file, _segment, start in chain.unsynced_ranges()], starts)


class NodeTests(DurableCase):
    """One record that is durable only in the journal."""

    def setUp(self):
        self.node = ManualHost(journal=JournalSettings(initial_bytes=64 << 10))
        self.disk, self.replica = self.node.disk, self.node.open(1)
        self.node.drain.tick()
        append(self.replica, 0)
        self.node.run()

    def test_a_clean_stop(self):
        """If this failed, the journal would be emptied before the segments are synced."""
        self.node.drain.journal.close()
        self.assert_durable()

    def test_checkpoints(self):
        """If this failed, the journal's start or the marks would not be durable, or the last record would not be
        covered."""
        self.node.drain.journal.checkpoint()
        self.node.replicas.checkpoint(0)
        self.assert_durable()
        self.assertEqual(
            Checkpoint.decode(self.disk.read_file(self.replica.log.chain.files.layout.checkpoint)).position,
            self.replica.end,
        )

    def test_a_replay(self):
        """If this failed, a later start would replay old entries, or take the closed journal for a truncated one."""
        self.disk.crash(Worst())
        replay_journal(self.disk, NodeLayout("/d"))
        self.assertFalse(self.disk.exists("/d/journal.size"))
        self.assert_durable()

    def test_a_sync_that_fails_elsewhere_during_a_checkpoint(self):
        """If this failed, the journal would free the only durable copy of a record."""
        self.disk.sync_files = Mock(side_effect=[None, OSError(errno.EIO, "failed")])
        self.assertRaises(OSError, self.node.drain.journal.checkpoint)
        self.disk.crash(Worst())
        del self.disk.sync_files
        self.assertEqual(ManualHost(self.disk).open(1).high_watermark, 1)

    def test_a_ballot_after_a_failed_rewrite(self):
        """If this failed, a vote would be written to a file that has lost its name."""
        with mock.patch.object(self.disk, "open", side_effect=OSError(errno.EMFILE, "no descriptor")):
            self.assertRaises(OSError, self.node.ballots.compact)
        self.node.ballots.append([(1, 9, ME)])
        self.assertEqual(ManualHost(self.disk).ballots.ballots[1], (9, ME))
