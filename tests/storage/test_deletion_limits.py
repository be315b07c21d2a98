"""The limits of what compaction, retention and recovery may remove, and what must be durable before that."""

import errno
from dataclasses import replace
from itertools import product
from types import SimpleNamespace
from unittest.mock import Mock

from twisted.trial.unittest import SynchronousTestCase

from nebula.model import START, InvariantBroken, Position
from nebula.records.batch import TRANSACTIONAL, read_header, stamp, walk
from nebula.records.control import TransactionEnd, end_batch
from nebula.records.entries import TRANSACTION_END, Entry
from nebula.records.record import build_batch
from nebula.storage import checkpoint, rewriting
from nebula.storage.checkpoint import Checkpoint
from nebula.storage.creation import is_half_made
from nebula.storage.ended_transactions import EndedTransactions
from nebula.storage.layout import LogLayout
from nebula.storage.log import NebulaLog
from nebula.storage.read_errors import read_readable, read_small_file
from nebula.storage.rewriting import make_map, rewrite
from nebula.storage.segment import CorruptLog, NotLocal
from nebula.storage.small_files import Cleaning, read_cleaning
from tests.storage.test_compaction import HIGH, NOW, compact, finish, keyed, write
from tests.storage.world import PATH, StoppableDisk, content, create, data, fill, mark, reopen, start_at, voters
from tests.support.simulator.file_system import Worst

TIER = "quick"


class CompactionTests(SynchronousTestCase):
    """Three sealed segments: two values of a key, and its tombstone."""

    def setUp(self):
        self.disk = StoppableDisk()
        self.log = create(self.disk)
        write(self.log, mark(1, START))
        for value in (b"1", b"2", None):
            write(self.log, keyed(self.log.end(), (b"k", value)))
            self.log.roll()
        write(self.log, keyed(self.log.end(), (b"last", b"")))

    def offsets(self):
        return [header.base_offset for _, header in walk(content(self.log)) if header.count]

    def test_candidates(self):
        """If this failed, compaction would rewrite segments that may still be truncated."""
        compaction = self.log.compaction
        self.assertEqual((compaction.candidates(self.log.end()), compaction.awaits_checkpoint()), ([], True))
        self.log.checkpoint()
        self.assertEqual([len(compaction.candidates(Position(1, commit))) for commit in range(5)], [0, 1, 2, 3, 3])
        self.assertFalse(compaction.awaits_checkpoint())

    def test_a_tombstone_needs_its_time_and_all_replicas(self):
        """If this failed, a consumer or a replica would miss a deletion."""
        self.log.checkpoint()
        for now, settled, offsets in (
            (NOW, HIGH, [2, 3]),
            (NOW + 9, HIGH, [2, 3]),
            (NOW + 10, 2, [2, 3]),
            (NOW + 10, 3, [3]),
        ):
            compact(self.log, now_ms=now, settled=settled, delete_after_ms=10)
            self.assertEqual(self.offsets(), offsets, (now, settled))

    def test_a_power_cut_after_a_replacement(self):
        """If this failed, a rewritten segment would not be durable, or a start would believe its old size."""
        self.log.checkpoint()
        plan = self.log.compaction.plan(
            self.log.rows()[:3], settled=0, needed=frozenset(), now_ms=NOW, delete_after_ms=0
        )
        self.log.compaction.announce(plan.segments, 1, self.assertTrue)
        old = plan.segments[:1]
        self.log.compaction.take_over(old, finish(rewrite(plan, finish(make_map(plan)), old)))()
        rows = self.log.rows()
        self.disk.crash(Worst())
        self.log = reopen(self.disk)
        self.assertEqual((self.log.rows(), self.offsets()), (rows, [1, 2, 3]))

    def test_a_cleaning_file_that_does_not_count(self):
        """If this failed, tombstones would be removed from a log that is not compacted."""
        files = self.log.chain.files
        for stored, expected in (
            (b"corrupt", Cleaning(1, running=True)),
            (Cleaning(2, Position(1, 3)).encode(), Cleaning(1)),
        ):
            self.disk.replace_file(files.layout.cleaning, stored)
            self.assertEqual(read_cleaning(files), expected)

    def test_the_next_start_of_the_log(self):
        """If this failed, retention would delete a segment with needed or uncommitted records."""
        for offset, commit in product(range(5), repeat=2):
            self.assertEqual(self.log.base_below(offset, Position(1, commit)).offset, min(offset, commit, 3))

    def test_the_start_never_moves_back_or_out(self):
        """If this failed, deleted records would come back, or a log would begin behind its end."""
        self.log.delete_before(start := self.log.record_at(Position(1, 1), 2, b""))
        self.assertEqual(
            (self.offsets(), len(self.disk.files()), self.log.record_at(start.position, 0, b"").log_start),
            ([1, 2, 3], 3, 2),
        )
        for wrong in ({"position": START}, {"visible": 1}, {"position": Position(1, 5)}):
            self.assertRaises(InvariantBroken, self.log.delete_before, replace(start, **wrong))

    def test_tiered_records_are_not_skipped(self):
        """If this failed, a consumer would skip the records that are only in the bucket."""
        self.log.delete_before(replace(self.log.record_at(Position(1, 2), 0, b""), tiered=True, cold_newest_ms=7))
        log = reopen(self.disk)
        self.assertEqual(
            (log.log_start, log.start_record().cold_newest_ms, len(log.read_records_at(2, 1, 4))), (0, 7, 1)
        )
        self.assertRaises(NotLocal, log.read_records_at, 1, 1, 4)

    def test_the_batches_that_retention_deletes(self):
        """If this failed, the state of producers would omit a deleted batch, or include a kept one."""
        self.disk.damage(self.disk.files()[1], 65)
        runs = self.log.beginning.producers_before(Position(1, 2))
        self.assertEqual([header.base_offset for run in runs for _, header in walk(run) if header.count], [0, 1])
        self.disk.inode(self.disk.files()[1]).cut(10)
        self.assertRaises(CorruptLog, list, self.log.beginning.producers_before(Position(1, 2)))

    def test_a_new_start_has_the_members_of_its_position(self):
        """If this failed, retention would make an uncommitted change of members permanent, or undo a committed one."""
        before = self.log.end()
        write(self.log, voters(before, "a", "b", "c"))
        self.assertEqual([len(self.log.record_at(each, 0, b"").voters) for each in (before, self.log.end())], [2, 3])

    def test_a_segment_is_as_old_as_its_newest_record(self):
        """If this failed, one old timestamp would make retention delete the recent records before it."""
        for time_ms in (900, 100, 50):
            write(self.log, data(self.log.end(), time_ms=time_ms))
        self.assertEqual((self.log.newest_ms, reopen(self.disk).newest_ms), (900, 900))
        self.log.truncate(Position(1, 6))
        self.assertEqual(self.log.newest_ms, 900)

    def test_the_unchanged_beginning_of_a_large_segment_is_kept(self):
        """If this failed, compaction would lose the records before the first one that it removes."""
        self.patch(rewriting, "BUFFER", 50)
        for key in (b"a", b"b", b"b"):
            write(self.log, keyed(self.log.end(), (key, b"v")))
        self.log.roll()
        self.log.checkpoint()
        self.log.segment_bytes = 1
        compact(self.log)
        self.assertEqual(self.offsets(), [2, 3, 4, 6])

    def test_a_segment_that_vanishes_is_corruption(self):
        """If this failed, a replica that has lost a segment would not be repaired."""
        self.disk.unlink(self.disk.files()[1])
        self.assertRaises(CorruptLog, self.log.read_records_at, 1, 1, 4)
        self.assertTrue(self.disk.exists(PATH + "/quarantine"))

    def test_a_continued_read_is_bounded_and_checked(self):
        """If this failed, a share group would get corrupt records, or bytes beyond the end of the log."""
        position, size = self.log.end(), self.log.rows()[-1].size
        self.log.read_records_at(3, 1, 4)
        write(self.log, entry := data(position))
        read, whole = self.log.chain.continue_read, self.log.rows()[-1].size
        self.assertEqual([read(4, 999, each) for each in (size, whole - 1, whole)], [None, None, (entry.data, 5)])
        self.disk.damage(self.disk.files()[-1], whole - 1)
        self.assertIsNone(read(4, 999, whole))

    def test_a_read_continues_in_an_earlier_term_unless_it_reaches_the_next(self):
        """If this failed, a backlog would be slow after each election, or a worker would get a term's marker."""
        for _ in range(2):
            write(self.log, entry := data(self.log.end()))
        write(self.log, mark(2, self.log.end()))
        write(self.log, data(self.log.end()))
        self.log.read_records_at(4, 1, 7)
        read, size = self.log.chain.continue_read, self.log.rows()[-1].size
        self.assertEqual([read(5, 999, size), read(5, len(entry.data), size)], [None, (entry.data, 6)])

    def test_retention_reads_each_batch_once_and_no_corrupt_marker(self):
        """If this failed, retention would repeat a producer's batch, or guess the outcome of a transaction."""
        marker = end_batch(7, 0, TransactionEnd(True, 0), 0)
        stamp(marker, 4, 1)
        write(self.log, Entry(Position(1, 5), marker, TRANSACTION_END))
        self.log.delete_before(self.log.record_at(Position(1, 4), 4, b""))
        self.assertEqual([*self.log.beginning.producers_before(self.log.end())], [marker])
        self.disk.damage(self.disk.files()[-1], self.log.rows()[-1].size - 1)
        self.assertRaises(CorruptLog, list, self.log.beginning.producers_before(self.log.end()))


class TransactionTests(SynchronousTestCase):
    def test_which_batches_are_aborted(self):
        """If this failed, compaction would delete committed records."""
        ended = EndedTransactions([(7, 2, 4), (7, 6, 7)])
        for producer, attributes, expected in ((7, TRANSACTIONAL, [2, 3, 6]), (7, 0, []), (8, TRANSACTIONAL, [])):
            header = read_header(build_batch([(b"k", b"v", (), 0)], producer_id=producer, attributes=attributes))
            self.assertEqual(
                [offset for offset in range(9) if ended.is_aborted(header._replace(base_offset=offset))], expected
            )

    def test_when_a_marker_is_removed(self):
        """If this failed, a reader would wait forever for the end of a transaction."""
        batch = end_batch(7, 0, TransactionEnd(True, 0), 0)
        batch = EndedTransactions().rewritten(batch, read_header(batch), needed=False, now_ms=5, delete_after_ms=5)
        for case in product(((), (7,)), (1, 0), (False, True), (10, 9)):
            kept, settled, needed, now = case
            result = EndedTransactions((), kept, settled).rewritten(
                batch, read_header(batch), needed=needed, now_ms=now, delete_after_ms=5
            )
            self.assertEqual(result is None, case == ((), 1, False, 10), case)


class RecoveryTests(SynchronousTestCase):
    def test_which_log_is_half_made(self):
        """If this failed, a log with a corrupt start file would be replaced by an empty one."""
        synced = 1, Position(1, 1)
        for records, known, returned, expected in (
            (0, None, False, True),
            (0, (1, START), False, True),
            (0, synced, True, True),
            (0, synced, False, False),
            (1, None, False, False),
        ):
            disk = StoppableDisk()
            NebulaLog.create(disk, PATH, start_at(), synced[1] if returned else None)
            if records:
                fill(reopen(disk), records)
            self.assertFalse(is_half_made(disk, PATH, known))
            disk.damage(PATH + "/start", 20)
            self.assertEqual(is_half_made(disk, PATH, known), expected, (records, known, returned))

    def test_a_start_beyond_the_synced_part(self):
        """If this failed, a log would end before its start after a power cut."""
        disk = StoppableDisk()
        log = create(disk)
        log.append([mark(1, START), data(Position(1, 0)), data(Position(1, 1))])
        log.delete_before(log.record_at(Position(1, 1), 1, b""))
        disk.crash(Worst())
        log = reopen(disk)
        self.assertEqual((log.end(), log.quarantine), (Position(1, 2), None))

    def test_only_media_errors_are_corruption(self):
        """If this failed, a lack of memory would truncate a log."""
        for errors in ([errno.ENOMEM], [errno.EIO, errno.ENOMEM]):
            failures = [OSError(number, "no") for number in errors]
            self.assertRaises(OSError, read_readable, SimpleNamespace(pread=Mock(side_effect=failures)), 10, 0)
            self.assertRaises(OSError, read_small_file, SimpleNamespace(read_file=Mock(side_effect=failures)), "/f")

    def test_lists_of_segments(self):
        """If this failed, the list that a checkpoint names would be deleted, or a corrupt one believed."""
        self.patch(checkpoint, "OWN_ROWS", 2)
        disk = StoppableDisk()
        log = create(disk, 100)
        for count in (3, 1, 3):
            fill(log, count)
            log.checkpoint()
            (path,) = disk.files(".segments")
            stored = Checkpoint.decode(disk.read_file(PATH + "/checkpoint"))
            self.assertEqual(list(stored.whole(disk, LogLayout(PATH)).segments), log.rows())
        disk.damage(path, 20)
        self.assertIsNone(stored.whole(disk, LogLayout(PATH)))
