"""The fast path keeps turning while a frame of the journal is synced (`native/src/overlap.c`)."""

import errno
import struct

from twisted.trial.unittest import SynchronousTestCase

from nebula.raft import codec
from nebula.storage.journal_format import ENTRY, encode_frame
from tests.native import test_functions
from tests.native.harness import INBOUND, OUTBOUND, Harness, framed
from tests.native.test_fast_path import JOURNAL, LEASE, appends, one_batch

TIER = "quick"

NOTHING, FOR_PYTHON = {}, {INBOUND: framed(b"Q{}")}


def replies(sent):
    """The group and the offset of each reply in frames to the leader."""
    while sent:
        (size,) = struct.unpack_from(">I", sent)
        frame, sent = sent[5 : 4 + size], sent[4 + size :]
        while frame:
            (size,) = struct.unpack_from(">I", frame)
            group, reply = codec.decode(memoryview(frame)[4 : 4 + size])
            yield group, reply.match.offset
            frame = frame[4 + size :]


class OverlapTests(SynchronousTestCase):
    """Two followers whose logs end at offset 5. A sync ends when the test says so, or at the end of the wait."""

    def setUp(self):
        self.harness = harness = Harness(test_functions.compiled_extension())
        harness.connect_leader()
        for group in range(2):
            harness.attach(group, 3, 5, None)
        self.has_ended = False
        harness.has_sync_ended = lambda: self.has_ended

    def run_turns(self, turns, lease=LEASE, max_deferred_bytes=1 << 20):
        return self.harness.run(turns, lease, overlaps_syncs=True, max_deferred_bytes=max_deferred_bytes)

    def acknowledged(self):
        return list(replies(self.harness.sent[OUTBOUND]))

    def test_batches_that_arrive_during_a_sync_share_the_next_frame(self):
        def turns():
            yield appends(range(1), 5)
            first_frame = self.harness.files[JOURNAL]
            yield appends(range(1), 6)
            yield appends(range(1), 7)
            self.assertEqual((self.harness.files[JOURNAL], self.acknowledged()), (first_frame, []))
            self.has_ended = True
            yield NOTHING
            self.assertEqual((self.harness.synced, self.acknowledged()), ([JOURNAL], [(0, 6)]))

        report = self.run_turns(turns())
        first, *later = [bytes(one_batch(offset).run.chunks[0]) for offset in (5, 6, 7)]
        tables = ENTRY.pack(0, 1, len(first), 3, 0, 0, 3, 6), ENTRY.pack(0, 1, 2 * len(first), 3, 0, len(first), 3, 8)
        frames = encode_frame(LEASE.salt, LEASE.number, tables[0], LEASE.repeated, [first])
        frames += encode_frame(LEASE.salt, LEASE.number + 1, tables[1], tables[0], later)
        self.assertEqual((self.harness.files[JOURNAL], self.acknowledged()), (b"".join(frames), [(0, 6), (0, 8)]))
        self.assertEqual((report.journal_frames, report.journal_table, report.deferred_bytes), (2, tables[1], 0))
        self.assertEqual((report.urgent, self.harness.progress(0).journaled_size), ([], 3 * len(first)))

    def test_a_wait_ends_with_no_frame_in_flight_and_the_next_writes_the_rest(self):
        report = self.run_turns([appends(range(1), 5), appends(range(1, 2), 5), FOR_PYTHON])
        self.assertEqual((self.harness.synced, self.acknowledged(), report.keeps_deferred), ([JOURNAL], [(0, 6)], 1))
        self.assertTrue(self.harness.progress(1).is_deferred)
        report = self.run_turns([], LEASE._replace(position=report.journal_bytes))
        self.assertEqual((self.acknowledged(), report.keeps_deferred), ([(0, 6), (1, 6)], 0))

    def test_a_wait_of_one_turn_syncs_its_batches(self):
        self.run_turns([{INBOUND: appends(range(1), 5)[INBOUND] + FOR_PYTHON[INBOUND]}])
        self.assertEqual(self.acknowledged(), [(0, 6)])

    def test_a_failed_sync_acknowledges_nothing(self):
        self.patch(self.harness, "sync", lambda _file: errno.EIO)
        self.has_ended = True
        report = self.run_turns([appends(range(1), 5), appends(range(1), 6)])
        self.assertEqual((report.fatal_errno, self.acknowledged(), report.journal_frames), (errno.EIO, [], 1))

    def test_a_large_write_is_synced_after_the_deferred_batches(self):
        self.run_turns([appends(range(1), 5), appends(range(1), 6), appends(range(1), 7, 300_000)])
        self.assertEqual(self.harness.synced, [JOURNAL, JOURNAL, 0])
        self.assertEqual(self.acknowledged(), [(0, 6), (0, 7), (0, 8)])

    def test_a_turn_beyond_the_limit_of_deferred_bytes_is_synced_in_place(self):
        report = self.run_turns([appends(range(1), 5), appends(range(1), 6, 2000)], max_deferred_bytes=1000)
        self.assertEqual((self.acknowledged(), report.urgent), ([(0, 6), (0, 7)], []))

    def assert_left_to_python(self, report):
        self.assertEqual((self.harness.synced, self.acknowledged(), report.keeps_deferred), ([], [], 0))
        self.assertGreater(report.deferred_bytes, 0)

    def test_python_syncs_what_the_ring_has_no_space_for(self):
        self.assert_left_to_python(self.run_turns([appends(range(1), 5)], LEASE._replace(room=4095)))

    def test_python_syncs_a_log_whose_earlier_bytes_are_not_durable(self):
        self.harness.run([appends(range(1), 5)], LEASE._replace(room=0))
        self.harness.progress(0)
        self.assert_left_to_python(self.run_turns([appends(range(1), 6)]))

    def test_no_frame_begins_after_a_slow_sync(self):
        self.patch(self.harness, "microseconds", lambda: 2_000_000 * len(self.harness.synced))
        self.has_ended = True
        report = self.run_turns([appends(range(1), 5), appends(range(1), 6), appends(range(1), 7)])
        self.assertEqual((report.sync_times, self.acknowledged(), report.keeps_deferred), ([(2.0, 1)], [(0, 6)], 0))
