"""How long records and tombstones stay in a real log: by their groups, their arrival, and the topic's purpose."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.upkeep.deleted_jobs import QueuePosition
from nebula.cluster.cleaning import NeededOffsets
from nebula.records.record import build_batch
from tests.broker.replicas.test_transactions import finish, record
from tests.broker.upkeep.node import START_MS, UpkeepNode, records_in

TIER = "quick"

DAY_MS = 86_400_000
OLD = -8 * DAY_MS
FINISHED = NeededOffsets(True, 100, 100)


class RetentionTestCase(SynchronousTestCase):
    def setUp(self):
        self.node = UpkeepNode()

    def start(self, needs, topic="t"):
        """The log start after a check."""
        self.node.needed = needs
        self.node.maintain()
        return self.node.replica(topic).log_start


class GroupTests(RetentionTestCase):
    def test_the_clusters_deletion_of_passed_records(self):
        """If this failed, 0.8.0's cleaning would not come back, or a reader of dead letters would delete them."""
        names = "t", "mails-dead", "dlq.g"
        for name in names:
            self.node.create(name)
            self.node.segments(OLD, 0, topic=name)
        self.assertEqual([self.start(FINISHED, name) for name in names], [0, 0, 0])
        self.node.configure("", nebula_retention_consumed=str(7 * DAY_MS))
        self.assertEqual([self.start(FINISHED, name) for name in names], [2, 0, 0])

    def test_passed_records_in_the_active_segment(self):
        """If this failed, the finished jobs of a small topic would stay for a week."""
        self.node.create("t", nebula_retention_consumed="true")
        for _ in range(2):
            self.node.write(build_batch([(b"k", b"v", (), START_MS)]))
        needs = NeededOffsets(True), NeededOffsets(True, 1, 1), NeededOffsets(True, 2, 2), NeededOffsets(True, 2, 2)
        self.assertEqual([self.start(each) for each in needs], [0, 0, 2, 2])
        self.assertEqual(len(self.node.replica().log.rows()), 1)

    def test_a_changed_limit_applies_at_once(self):
        """If this failed, a lower limit would free no space until the next periodic check."""
        self.node.create("t")
        self.node.segments(OLD, 0)
        self.node.maintain()
        self.node.configure(retention_ms=str(DAY_MS))
        self.node.maintain(seconds=0)
        self.assertEqual(self.node.replica().log_start, 2)

    def test_a_tombstone_waits_for_the_groups(self):
        """If this failed, a reader that was stopped for two days would keep a deleted key for ever."""
        for topic, configs, left in ("t", {}, [True, True, False]), ("set", {"delete_retention_ms": "9"}, [False] * 3):
            self.node.create(topic, cleanup_policy="compact", **configs)
            self.node.segments(0, topic=topic, value=None)
            found = []
            for needs in NeededOffsets(False), NeededOffsets(True, None, 1), NeededOffsets(True, None, 2):
                for _ in range(5):
                    self.node.now_ms += 2 * DAY_MS
                    self.node.segments(self.node.now_ms - START_MS, topic=topic, key=b"other")
                    self.start(needs, topic)
                found.append(b"k" in {each.key for each in records_in(self.node.replica(topic).read(0, 1 << 20))})
            self.assertEqual(found, left, topic)

    def test_other_keys_do_not_keep_an_old_record(self):
        """If this failed, compaction would merge a record with ever newer ones, and it would never expire."""
        self.node.create("t", cleanup_policy="compact,delete", retention_ms=str(3 * DAY_MS))
        self.node.segments(0, key=b"erased")
        for day in range(1, 10):
            self.node.now_ms = self.node.arrival_ms = START_MS + day * DAY_MS
            self.node.segments(day * DAY_MS)
            self.start(NeededOffsets(True)), self.start(NeededOffsets(True))
        self.assertGreaterEqual(self.node.replica().log_start, 2)

    def test_retries_have_their_own_policy(self):
        """If this failed, a default of the cluster would compact or expire waiting retries, or keep finished ones."""
        self.node.configure("", log_cleanup_policy="compact,delete", log_retention_ms="1")
        self.node.create("retry.g", nebula_retries_group="g")
        self.node.segments(OLD, OLD, topic="retry.g")
        self.node.positions = [QueuePosition("g", 2, 0)]
        self.assertEqual([self.start(NeededOffsets(True, each, each), "retry.g") for each in (0, 0, 2)], [0, 0, 2])
        self.assertEqual(self.node.replica("retry.g").log.compacted, 0)

    def test_a_last_transaction_marker_is_not_unread(self):
        """If this failed, a group that has finished a transactional topic would hold its last segment for ever."""
        self.node.create("t", nebula_retention_consumed="true")
        self.node.write(record(7, 0, time_ms=START_MS + OLD))
        finish(self.node.replica(), 7, committed=True)
        self.node.replica().roll()
        self.assertEqual([self.start(NeededOffsets(True, None, offset)) for offset in (0, 1)], [0, 2])

    def test_the_retries_of_a_deleted_queue(self):
        """If this failed, discarded retries would stay for ever, or another reader would let waiting ones expire."""
        self.node.create("retry.g", nebula_retries_group="g", nebula_retries_start_offsets="2")
        self.node.segments(OLD, OLD, topic="retry.g")
        self.assertEqual([self.start(needs, "retry.g") for needs in (NeededOffsets(True), FINISHED)], [2, 2])
        self.node.positions = [QueuePosition("g", 4, 0)]
        self.assertEqual(self.start(FINISHED, "retry.g"), 4)


class ArrivalTests(RetentionTestCase):
    """Records with old timestamps arrive now."""

    def setUp(self):
        super().setUp()
        self.node.create("t", retention_ms=str(DAY_MS))
        self.advance(0)

    def advance(self, days):
        self.node.now_ms = self.node.arrival_ms = START_MS + int(days * DAY_MS)

    def test_age_counts_from_arrival(self):
        """If this failed, imported records would vanish at the next check, or never."""
        for self.days in 0, 0.5:
            self.advance(self.days)
            self.node.segments(OLD)
        for days, start in (1, 0), (1.1, 2), (1.6, 4):
            self.advance(days)
            self.assertEqual(self.start(FINISHED), start, days)

    def test_another_replica_has_had_the_records_for_longer(self):
        """If this failed, moving or rebuilding a replica would begin its records' retention time again."""
        self.node.segments(OLD, OLD, 0)
        self.assertEqual((self.start(FINISHED), self.node.upkeep.retention.arrivals), (0, []))
        for self.node.arrived_elsewhere, start in (3, 2), (6, 4):
            self.assertEqual(self.start(FINISHED), start)

    def test_old_timestamps_do_not_leave_a_segment_at_each_check(self):
        """If this failed, a stream of old records would fill a log with tiny files."""
        for _ in range(5):
            self.node.write(build_batch([(b"k", b"v", (), START_MS + OLD)]))
            self.start(FINISHED)
        self.assertEqual(len(self.node.replica().log.rows()), 2)
        self.advance(1.1)
        self.assertEqual(self.start(FINISHED), 5)

    def test_compaction_keeps_the_arrival(self):
        """If this failed, each compaction would begin the retention time of a compact,delete topic again."""
        self.node.segments(OLD, OLD)
        self.advance(0.9)
        self.node.configure(cleanup_policy="compact,delete")
        for _ in range(2):
            self.assertEqual((self.start(FINISHED), self.node.replica().log_start), (0, 0))
        self.assertEqual(self.node.replica().log.compacted, 4)
        self.advance(1.1)
        self.assertEqual(self.start(FINISHED), 4)

    def test_a_quiet_topic_has_no_deadline_by_default(self):
        """If this failed, time alone would delete replaced values that nobody has read, as right after an upgrade."""
        self.node.configure(cleanup_policy="compact", min_cleanable_dirty_ratio="1")
        for days in (-9, 8, 400):
            self.node.segments(OLD)
            self.advance(days)
            self.start(FINISHED), self.start(FINISHED)
            self.assertEqual(self.node.replica().log.compacted, 2, days)

    def test_a_quiet_topic_is_compacted_by_its_deadline(self):
        """If this failed, an erased value would stay for ever, or each segment of an import would cost a pass."""
        self.node.configure(
            cleanup_policy="compact", min_cleanable_dirty_ratio="1", max_compaction_lag_ms=str(7 * DAY_MS)
        )
        for number, (begin, time_ms) in enumerate(((-9, OLD), (0, 0), (8, -30 * DAY_MS))):
            self.advance(begin)
            self.node.segments(time_ms)
            for days, segments in (6.9, max(1, number)), (7.1, number + 1):
                self.advance(begin + days)
                self.start(FINISHED), self.start(FINISHED)
                self.assertEqual(self.node.replica().log.compacted, 2 * segments, (begin, days))
