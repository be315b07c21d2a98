"""The periodic rounds of a node: which logs are trimmed and compacted, and when."""

import errno
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.replicas import rounds
from nebula.broker.replicas.rounds import SLICE_US
from nebula.broker.upkeep import producer_expiry, retention
from nebula.broker.upkeep.deleted_jobs import REPORTED_S, QueuePosition
from nebula.cluster import cleaning
from nebula.cluster.cleaning import NeededOffsets
from nebula.cluster.mirrors import PromoteMirror, SetMirror
from nebula.cluster.topics import COORDINATED
from nebula.records.record import build_batch
from tests.broker.replicas.test_transactions import finish, record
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

    def test_a_long_log_needs_few_summaries(self):
        """If this failed, each round would stall the event loop on a log with tens of thousands of segments."""
        self.node.configure(retention_ms="9000", cleanup_policy="compact,delete", min_compaction_lag_ms="9000")
        self.node.segments(*[0] * 100)
        with mock.patch.object(cleaning, "SegmentSummary", wraps=cleaning.SegmentSummary) as made:
            self.node.maintain()
        self.assertIn(made.call_count, range(1, 25))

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

    def deleted_jobs(self):
        return {labels: count for name, labels, count in self.node.upkeep.samples() if name.endswith("deleted_jobs")}

    def test_jobs_beyond_the_size_limit_are_reported(self):
        """If this failed, a queue would lose waiting jobs unnoticed, or finished ones would be reported as lost."""
        problems = self.node.upkeep.retention.deleted_jobs.problems
        self.node.needed = NeededOffsets(True, 0, 0)
        self.node.positions = [QueuePosition(*each) for each in (("idle", 0, 1), ("long job", 1, 4), ("done", 4, 0))]
        self.assertEqual((self.start_after_a_round(), self.deleted_jobs(), [*problems()]), (0, {}, []))
        self.node.configure(nebula_retention_group_bytes="0")
        self.assertEqual(self.start_after_a_round(), 4)
        self.assertEqual(self.deleted_jobs(), {("idle", "t"): 3, ("long job", "t"): 1})
        self.node.now_ms += 1
        self.assertEqual(self.start_after_a_round(), 6)
        self.assertEqual(self.deleted_jobs(), {("idle", "t"): 5, ("long job", "t"): 3, ("done", "t"): 2})
        self.assertIn("5 unfinished jobs of share group idle from t", [*problems()][-1]["text"])
        self.node.clock.advance(REPORTED_S)
        self.assertEqual(([*problems()], len(self.deleted_jobs())), ([], 3))

    def test_jobs_that_do_not_hold_retention_back_are_reported(self):
        """If this failed, a topic with nebula.retention.groups=false would lose jobs unnoticed."""
        self.node.configure(nebula_retention_groups="false")
        self.node.needed, self.node.positions = NeededOffsets(True, 0, 0), [QueuePosition("g", 0, 0)]
        self.assertEqual((self.start_after_a_round(), self.deleted_jobs()), (4, {("g", "t"): 4}))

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

    def test_the_memory_of_producers(self):
        """If this failed, producers could fill a node's memory, or those of a quiet partition would be forgotten."""
        self.node.create("busy")
        for topic, count in ("t", 2), ("busy", 10):
            for producer in range(count):
                self.node.write(record(producer, 0, plain=True, time_ms=START_MS), topic)
        quiet, busy = (self.node.replica(name).producers.state for name in ("t", "busy"))
        self.patch(producer_expiry, "MAX_PRODUCER_BYTES", 4 * quiet.size)
        self.node.maintain()
        self.assertEqual((len(quiet.numbers()), quiet.size < busy.size <= 3 * quiet.size), (2, True))

    def test_scrubbing_needs_no_controller(self):
        """If this failed, bit rot would not be looked for."""
        for _ in range(2):
            self.node.maintain(current=False)
        self.assertGreater(next(self.node.upkeep.samples())[2], 0)

    def test_a_replica_closes_during_its_job(self):
        """If this failed, a job would go on with closed files, or retention would never run after a repair."""
        cleaner = self.node.upkeep.cleaner
        with mock.patch.object(cleaner.jobs, "run") as run:
            self.node.result(self.replica.follow_start, 2)
            self.node.upkeep.clean(self.replica)
        cleaner.closing(self.replica)
        self.assertEqual((run.call_count, run.return_value.call_count, self.start_after_a_round()), (1, 1, 4))
        self.assertFalse(self.replica.log.start_record().tiered)

    def test_each_topic_has_its_own_policy(self):
        """If this failed, the retention of one topic would delete records of another, or a slice would be missed."""
        self.patch(retention, "CHECK_US", SLICE_US // 2)
        self.patch(rounds, "PAUSE_S", 0)
        others = {"kept": ("-1", "delete"), "table": ("1000", "compact"), "both": ("1000", "compact,delete")}
        for name, (ms, policy) in others.items():
            self.node.create(name, retention_ms=ms, cleanup_policy=policy)
            self.node.segments(-3000, topic=name)
        self.node.needed = NeededOffsets(True, 2, 2)
        self.node.maintain()
        self.assertEqual([self.node.replica(name).log_start for name in ("t", *others)], [2, 0, 0, 2])
        self.assertEqual([names for _idle_ms, names in self.node.question], [["t", "table", "both"]])

    def test_uncommitted_records_stay(self):
        """If this failed, the log start would pass records that another leader may still replace."""
        self.patch(type(self.replica), "start_goal", 9)
        self.node.result(self.node.upkeep.clean, self.replica)
        self.assertEqual(self.replica.log.log_start, 6)

    def test_a_start_record_that_cannot_be_written(self):
        """If this failed, segments would be deleted although a restart expects them, or a disk error be ignored."""
        self.patch(
            type(self.replica.log.beginning),
            "write",
            lambda _self, _start, done: done(OSError(errno.EIO, "bad sector")),
        )
        self.node.maintain()
        self.flushLoggedErrors(OSError)
        self.assertEqual((self.replica.log.start().offset, bool(self.node.failures)), (0, True))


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

    def test_a_log_with_a_running_job(self):
        """If this failed, compaction would rewrite files that retention is deleting."""
        cleaner = self.node.upkeep.cleaner
        with mock.patch.object(cleaner.jobs, "run"):
            cleaner.work(self.node.replica(), iter(()), self.fail)
        self.assertEqual(len(self.offsets_after_rounds()), 6)

    def test_an_aborted_transaction(self):
        """If this failed, an aborted record would replace a committed one, or be listed for ever."""
        self.node.write(record(7, 0, time_ms=START_MS))
        finish(self.node.replica(), 7, committed=False)
        self.node.segments(0, key=b"other")
        self.assertEqual(
            (self.offsets_after_rounds(), len(self.node.replica().producers.state.transactions.aborted)), ([5], 0)
        )

    def test_tombstones_wait_for_the_other_replicas(self):
        """If this failed, a replica that has not compacted yet could keep a deleted key for ever."""
        self.node.segments(0, value=None)
        self.offsets_after_rounds()
        self.node.now_ms += 5000
        for settled, left in (7, [7]), (8, []):
            with mock.patch.object(type(self.node.replica()), "compacted", settled):
                self.node.segments(0, key=b"other")
                self.assertEqual(self.offsets_after_rounds(), left)
