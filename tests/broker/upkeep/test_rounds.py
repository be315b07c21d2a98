"""The periodic rounds of a node: which logs are trimmed and compacted, and when."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from nebula.cluster.cleaning import NeededOffsets
from nebula.cluster.mirrors import PromoteMirror, SetMirror
from nebula.cluster.topics import COORDINATED
from nebula.records.record import build_batch
from tests.broker.replicas.test_transactions import record
from tests.broker.upkeep.node import START_MS, UpkeepNode, records_in

TIER = "quick"


class RetentionTests(SynchronousTestCase):
    """The first two of three segments have expired."""

    def setUp(self):
        self.node = UpkeepNode()
        self.node.create("t", retention_ms="1000")
        self.node.segments(-3000, -1001, -1000)
        self.replica = self.node.replica()

    def start_after_a_round(self, **options):
        self.node.maintain(**options)
        self.assertEqual(self.replica.log.start().offset, self.replica.log_start)
        return self.replica.log_start

    def test_expired_segments(self):
        """If this failed, retention would delete records early, never, or outside its interval."""
        self.assertEqual(self.start_after_a_round(), 4)
        self.node.now_ms += 1
        self.assertEqual(self.start_after_a_round(seconds=0.5), 4)
        self.assertEqual(self.start_after_a_round(seconds=0.6), 6)

    def test_a_node_that_has_not_caught_up(self):
        """If this failed, a restarted node would delete records by outdated configs."""
        self.assertEqual(self.start_after_a_round(current=False), 0)

    def test_an_uncertain_clock(self):
        """If this failed, a clock that may be ahead would delete records early."""
        self.node.doubt_ms = 1
        self.assertEqual(self.start_after_a_round(), 2)

    def test_a_leader_that_may_be_deposed(self):
        """If this failed, a replica that does not serve would decide on the log start."""
        self.replica.doubted = True
        self.assertEqual(self.start_after_a_round(), 0)

    def test_a_mirror(self):
        """If this failed, a mirror would delete records that its source still has."""
        self.node.submit(SetMirror("source", "its ID", "t", "", False, 0))
        self.node.configure(nebula_mirror="source/" + "a" * 32)
        self.assertEqual(self.start_after_a_round(), 0)
        self.node.submit(PromoteMirror("source"))
        self.assertEqual(self.start_after_a_round(), 4)

    def test_the_topics_of_coordinators(self):
        """If this failed, retention would delete committed offsets or the state of transactions."""
        for name in COORDINATED:
            self.node.create(name, retention_ms="1000", cleanup_policy="delete")
            self.node.segments(-3000, topic=name)
        self.node.maintain()
        self.assertEqual({self.node.replica(name).log_start for name in COORDINATED}, {0})

    def test_groups_hold_records_back(self):
        """If this failed, retention would delete what a live group has not read, or may not have read."""
        for self.node.needed, start in (
            (NeededOffsets(False), 0),
            (NeededOffsets(True, 3, 3), 2),
            (NeededOffsets(True, 6, 0), 4),
        ):
            self.assertEqual(self.start_after_a_round(), start)

    def test_the_question_to_coordinators(self):
        """If this failed, coordinators would be asked about topics whose retention does not depend on them."""
        self.node.create("kept", retention_ms="-1")
        self.node.configure(nebula_retention_group_idle_ms="70000")
        self.node.maintain()
        self.assertEqual(self.node.question, [(70_000, ["t"])])

    def test_an_expired_active_segment(self):
        """If this failed, the last records of a quiet topic would outlive their retention."""
        self.node.write(build_batch([(b"k", b"v", (), START_MS)]))
        self.node.now_ms += 1001
        self.assertEqual(self.start_after_a_round(), 7)

    def test_a_failed_round(self):
        """If this failed, one error would silently end retention on a node."""
        broken = self.patch(self.node, "needs", lambda *_: 1 / 0)
        self.assertEqual(self.start_after_a_round(), 0)
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError)), 1)
        broken.restore()
        self.assertEqual(self.start_after_a_round(), 4)

    def test_silent_producers(self):
        """If this failed, producers would be remembered for ever, or forgotten while they may still retry."""
        self.node.configure("", producer_id_expiration_ms="100000")
        self.node.write(record(7, 0, plain=True, time_ms=START_MS))
        for is_known in (True, False):
            for _ in range(9):
                self.node.maintain(10)
            self.assertEqual(7 in self.replica.producers.state.numbers(), is_known)


class CompactionTests(SynchronousTestCase):
    """One key has six records, in three segments."""

    def setUp(self):
        self.node = UpkeepNode()
        self.node.create("t", cleanup_policy="compact", min_cleanable_dirty_ratio="0.01", delete_retention_ms="1000")
        self.node.segments(-3000, -2000, -1000)

    def offsets_after_rounds(self, **options):
        for _ in range(2):  # the first may wait for a checkpoint
            self.node.maintain(**options)
        replica, found, at = self.node.replica(), [], 0
        while (batches := replica.batches_at(at, 1 << 20, replica.high_watermark)).chunks:
            found, at = found + records_in(batches.chunks), batches.end
        return [each.offset for each in found if each.key == b"k"]

    def test_only_the_current_policy_compacts(self):
        """If this failed, a topic would lose records although it is not compacted, or may no longer be."""
        self.assertEqual(len(self.offsets_after_rounds(current=False)), 6)
        self.node.configure(cleanup_policy="delete")
        self.assertEqual(len(self.offsets_after_rounds()), 6)
        self.node.configure(cleanup_policy="compact,delete", nebula_schedules_unreconciled="copy")
        self.assertEqual(len(self.offsets_after_rounds()), 6)
        self.node.configure(nebula_schedules_unreconciled=None)
        self.assertEqual(self.offsets_after_rounds(), [5])

    def test_the_minimum_lag(self):
        """If this failed, records would be compacted before they are certain to be min.compaction.lag.ms old."""
        self.node.configure(min_compaction_lag_ms="2000")
        self.node.doubt_ms = 1
        self.assertEqual(self.offsets_after_rounds(), [1, 2, 3, 4, 5])
        self.node.doubt_ms = 0
        self.assertEqual(self.offsets_after_rounds(), [3, 4, 5])

    def test_an_unknown_time(self):
        """If this failed, a node that knows no time would date tombstones so that they vanish at once."""
        self.node.doubt_ms = START_MS + 1
        self.assertEqual(len(self.offsets_after_rounds()), 6)

    def test_tombstones_stay_by_the_latest_clock(self):
        """If this failed, a slow clock would shorten delete.retention.ms, and consumers would miss deletions."""
        self.node.segments(0, value=None)
        for self.node.doubt_ms, later_ms, left in (500, 0, [7]), (500, 0, [7]), (0, 1499, [7]), (0, 1501, []):
            self.node.now_ms = START_MS + later_ms
            self.node.segments(0, key=b"other")
            self.assertEqual(self.offsets_after_rounds(), left, later_ms)
