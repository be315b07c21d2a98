"""Mutants of the node's journal: at least one for each rule of `nebula/storage/journal.py`, by its number."""

from nebula.broker.replicas.drain import Drain
from nebula.broker.replicas.replica_manager import Replicas
from nebula.storage import journal_format, journal_replay
from nebula.storage.chain import Chain, Unsynced
from nebula.storage.compaction import Compaction
from nebula.storage.journal import NodeJournal, Ring
from nebula.storage.journal_replay import JournalContents
from nebula.storage.spread_sync import Piece, Pieces, SpreadSync
from tests.support.mutants.catchers import Seeds, Test
from tests.support.mutants.mutation import Mutant

FRAMES = "storage.test_journal.FrameTests"
CHECKPOINTS = "storage.test_journal.CheckpointTests"
CRASHES = "storage.test_journal.CrashTests"
CORRUPTION = "storage.test_journal.CorruptionTests"
MARKS = "storage.test_journal.MarkTests"
SPREAD = "storage.test_spread_sync.SpreadTests"
SPACE = "storage.test_journal.DiskSpaceTests"
OTHERS = "storage.test_journal.CachingAndLevelTests"

# fmt: off
JOURNAL = (
    Mutant("journal 1: a frame counts without its sync",
           NodeJournal.write, "return [file, ", "return [chains[0][1]._unsynced._names, ",
           (Test(f"{FRAMES}.test_one_sync_for_each_turn"), Seeds("plain"))),
    Mutant("journal 1: a bypass syncs nothing",
           Drain._request_sync, "in chain.hand_out()]", "in chain.hand_out_names()]",
           (Test(f"{FRAMES}.test_large_writes_bypass_it"),)),
    Mutant("journal 1: a full ring is overwritten",
           Ring.free_extent, "at_start = self._tail - RING_START", "at_start = self.size",
           (Test(f"{FRAMES}.test_a_full_ring_is_bypassed"),)),
    Mutant("journal 1: a frame's round leaves the name of a new segment out",
           Chain.hand_out_names, "hand_out_names(self.active.file)", "hand_out_names(self.active.file)[:0]",
           (Test(f"{FRAMES}.test_new_segments"),)),
    Mutant("journal 2: a checkpoint does not sync the segments",
           Pieces.take_rest, "self._segments.paths(groups)", "[]",
           (Test(f"{CHECKPOINTS}.test_segments_are_synced_first"), Seeds("plain"))),
    Mutant("journal 2: the pieces of a checkpoint only start the write-back",
           Piece.run, "disk.sync_files(self.paths)", "pass",
           (Test(f"{SPREAD}.test_a_power_cut_after_any_piece"),)),
    Mutant("journal 2: a checkpoint frees frames before the marks are written",
           NodeJournal.checkpoint, "self._logs.write_marks()", "pass",
           (Test(f"{MARKS}.test_in_freed_frames"),)),
    Mutant("journal 3: a replay leaves the marks where they were",
           journal_replay.replay_journal, "if not contents.has_unknown_frames:", "if False:",
           (Test(f"{MARKS}.test_before_a_synced_frame"),)),
    Mutant("journal 3: the last frame raises a mark",
           JournalContents.entries, "number < self.next_number - 1", "True",
           (Test(f"{MARKS}.test_the_last_frame_proves_nothing"),)),
    Mutant("journal 7: a checkpoint continues after a piece has failed",
           SpreadSync._piece_done, "error is not None or ", "",
           (Test(f"{SPREAD}.test_a_failed_piece_is_final"),)),
    Mutant("journal 2: a checkpoint frees frames that came after it began",
           NodeJournal.checkpoint, "self._write_header(header)",
           "self._write_header(header._replace(first=self._number))",
           (Test(f"{CHECKPOINTS}.test_writes_during_a_checkpoint"),)),
    Mutant("journal 2: a checkpoint does not ask the fast path for its logs",
           NodeJournal.checkpoint, "self._logs.report_frames()", "pass",
           (Test(f"{FRAMES}.test_a_foreign_writer"),)),
    Mutant("journal 2: a checkpoint does not wait for sync rounds in flight",
           NodeJournal.checkpoint, "self._after_syncs(rounds_over)", "rounds_over(None)",
           (Test(f"{CHECKPOINTS}.test_it_waits_for_rounds_in_flight"),)),
    Mutant("journal 2: compaction rewrites segments that a replay writes to",
           Compaction.candidates, "limit = min(limit, self._chain.replayed_from)", "pass",
           (Test(f"{CHECKPOINTS}.test_an_idle_journal_is_emptied"),)),
    Mutant("journal 3: a replay does not sync the segments",
           journal_replay.replay_journal, "disk.sync_files(written)", "pass",
           (Test(f"{CRASHES}.test_during_a_replay"),)),
    Mutant("journal 3: a replay skips bytes that look intact",
           journal_replay._replay_log, "segment.pwritev([data], entry.at)",
           "segment.pread(entry.size, entry.at) == data or segment.pwritev([data], entry.at)",
           (Test(f"{CHECKPOINTS}.test_a_failed_checkpoint_is_final"),)),
    Mutant("journal 4: frames of an earlier lap are replayed",
           journal_format.scan_ring, " and number >= header.first", "",
           (Test(f"{FRAMES}.test_freed_frames_are_not_replayed"),)),
    Mutant("journal 4: a second frame is written while one is in flight",
           NodeJournal.write, "self.in_flight = True", "pass",
           (Test(f"{FRAMES}.test_one_frame_is_in_flight"),)),
    Mutant("journal 4: a frame's checksum is not checked",
           journal_format.decode_frame, " or crc32c(memoryview(data)[4:length]) != crc", "",
           (Test(f"{CORRUPTION}.test_one_frame"),)),
    Mutant("journal 5: a corrupt frame is passed over in silence",
           journal_replay.replay_journal, "found.has_lost or ", "",
           (Test(f"{CORRUPTION}.test_one_frame"),)),
    Mutant("journal 5: two corrupt frames in a row quarantine only the logs of the second",
           JournalContents.read, "frame.number > contents.next_number + 1", "False",
           (Test(f"{CORRUPTION}.test_two_frames_in_a_row"),)),
    Mutant("journal 6: a log is cut without a fence",
           Chain.cut_later, "    fence()", "    pass",
           (Test(f"{CRASHES}.test_during_a_truncation"),)),
    Mutant("journal 6: a log is cut in an earlier segment without a fence",
           Chain.cut, "self.fence()", "pass",
           (Test(f"{CRASHES}.test_during_a_truncation_of_two_segments"),)),
    Mutant("journal 6: a fence is written before the log is synced",
           NodeJournal.prepare_fence, "disk.sync_files(paths)", "pass",
           (Test(f"{CRASHES}.test_during_a_truncation"),)),
    Mutant("journal 6: a log is repaired without a fence",
           Replicas.give_up, "self._drain.retry_if_disk_full(replica.log.chain.fence)", "pass",
           (Test(f"{CRASHES}.test_a_replica_that_is_repaired"),)),
    Mutant("journal 6: a replica that returns has the generation of its former log",
           NodeJournal.next_generation, "default=0) + 1", "default=1)",
           (Test(f"{CRASHES}.test_a_replica_that_returns"),)),
    Mutant("journal 6: a fence holds for the frames of another start",
           journal_format.decode_fence, "if fence_salt == salt", "if True",
           (Test(f"{CRASHES}.test_a_fence_of_an_earlier_journal"),)),
    Mutant("journal 7: a stop empties the journal after a failed sync",
           NodeJournal.fail, "self.failed = True", "pass",
           (Test(f"{CHECKPOINTS}.test_a_failed_checkpoint_is_final"),
            Test(f"{CHECKPOINTS}.test_a_failure_elsewhere_keeps_the_journal"))),
    Mutant("journal 7: a sealed segment is closed before it is synced",
           NodeJournal.close_sealed, "if self.live_segments(group):", "if False:",
           (Test(f"{CHECKPOINTS}.test_sealed_segments_stay_open"),)),
    Mutant("journal 8: a replay goes on without the bytes that found no space",
           journal_replay._replay_log, "with closing(disk.open(path)) as segment:",
           "with closing(disk.open(path)) as segment, suppress(OSError):",
           (Test(f"{SPACE}.test_a_replay_without_space"),)),
    Mutant("journal 9: a frame leaves out the cached bytes before the last write",
           Unsynced.wrote, "if file not in self.ranges:", "if True:",
           (Test(f"{OTHERS}.test_write_caching_is_switched_off"),)),
    Mutant("journal 10: a clean stop leaves records only in the journal",
           NodeJournal.close, "if not self.failed:", "if False:",
           (Test(f"{OTHERS}.test_a_clean_stop"),)),
)
