"""Retention that nobody has set, the arrival of records, and the report of topics that are kept beyond their age."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.health.monitoring.health_checks import _limit_problems
from nebula.broker.upkeep.deleted_jobs import QueuePosition
from nebula.broker.upkeep.holds import hold_problem, with_merged_holds
from nebula.cluster.cleaning import NeededOffsets
from nebula.records.record import build_batch
from tests.broker.replicas.test_transactions import finish, record
from tests.broker.upkeep.node import START_MS, UpkeepNode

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

    def holds(self):
        return [(topic, hold["reason"], hold["group"]) for topic, hold in self.node.upkeep.retention.holds()]


class HoldTests(RetentionTestCase):
    def test_each_reason_is_reported_with_the_command_that_ends_it(self):
        """If this failed, a topic would lose unread records, grow unnoticed, or get advice that does not help."""
        for number, (needs, reason, group, config) in enumerate(
            (
                (NeededOffsets(True), "no_group", "", "retention.ms=7d"),
                (NeededOffsets(True, 6, 1), "idle_group", "stopped", "retention.ms=7d"),
                (NeededOffsets(True, 1, 0), "active_group", "running", "nebula.retention.groups=false"),
            )
        ):
            self.node.create(topic := f"t{number}")
            self.node.segments(OLD, OLD, 0, topic=topic)
            self.assertEqual((self.start(needs, topic), self.holds()), (0, [(topic, reason, group)]))
            (problem,), rows = self.node.upkeep.problems(), self.node.replica(topic).log.rows()
            figures = problem["hold"]["bytes"], problem["hold"]["bytes_per_day"]
            self.assertEqual(figures, (rows[0].size + rows[1].size, rows[2].size // 7))
            self.assertIn(f"`nebula topic alter {topic} -c {config}`", problem["todo"])
            self.assertIn(
                ("nebula_retention_held_bytes", (topic, group, reason), figures[0]), self.node.upkeep.samples()
            )
            name, value = config.replace("7d", str(7 * DAY_MS)).split("=")
            self.node.configure(topic, **{name: value})
            self.assertEqual((self.start(needs, topic), self.holds()), (4, []))

    def test_deleting_a_group_helps_only_beside_another(self):
        """If this failed, the advice would be to delete a topic's last group, which releases nothing."""
        self.node.create("t")
        self.node.segments(OLD, OLD, 0)
        for needs in NeededOffsets(True, 6, 1), NeededOffsets(True, 1, 0):
            self.start(needs)
            (problem,) = self.node.upkeep.problems()
            self.assertIn("and the topic has another group, delete it", problem["todo"])
        self.assertEqual([self.start(needs) for needs in (NeededOffsets(True), FINISHED)], [0, 4])

    def test_unknown_positions(self):
        """If this failed, a coordinator's outage would delete records, or end the alert."""
        self.node.create("t")
        self.node.segments(OLD)
        for needs in NeededOffsets(True), NeededOffsets(False):
            self.assertEqual((self.start(needs), self.holds()), (0, [("t", "no_group", "")]))

    def test_the_leaders_reports_are_added_up(self):
        """If this failed, `doctor` would list a topic once for each node, with a part of its size."""
        hold = {"reason": "idle_group", "group": "a", "age_ms": 7 * DAY_MS, "bytes": 1 << 30, "bytes_per_day": 1 << 20}
        (merged,) = with_merged_holds(
            [hold_problem("t", hold), hold_problem("t", hold | {"group": "b", "bytes": 2 << 30})]
        )
        self.assertEqual(
            merged["text"],
            "The topic t keeps 3.0 GiB of records that are older than 7 days, because the group b is not reading them. "
            "It grows by 2.0 MiB a day.",
        )

    def test_many_topics(self):
        """If this failed, the line that counts the unlisted topics would be shown as a topic."""
        hold = {"reason": "no_group", "group": "", "age_ms": DAY_MS, "bytes": 1, "bytes_per_day": 1}
        shown = with_merged_holds(_limit_problems((hold_problem(f"t{number}", hold) for number in range(23)), "n1"))
        self.assertEqual((len(shown), shown[0]["text"]), (21, "n1 has 3 more problems of the kind 'retention'."))

    def test_dead_letters_stay_although_somebody_has_read_them(self):
        """If this failed, letters would expire in a topic that Nebula has not created."""
        letter = build_batch([(None, b"v", (("dead.topic", b"mails"),), START_MS + OLD)], codec=1)
        for topic, batch in (
            ("mails-dead", build_batch([(None, b"v", (), START_MS + OLD)])),
            ("failures", letter),
            ("t", build_batch([(None, b"dead.topic", (), START_MS + OLD)])),
        ):
            self.node.create(topic)
            self.node.write(batch, topic)
            self.assertEqual(self.start(FINISHED, topic), int(topic == "t"), topic)
        self.assertEqual(sorted(self.holds()), [(name, "dead_letters", "") for name in ("failures", "mails-dead")])

    def test_a_last_transaction_marker_is_not_unread(self):
        """If this failed, a group that has finished a transactional topic would hold its last segment for ever."""
        self.node.create("t")
        self.node.write(record(7, 0, time_ms=START_MS + OLD))
        finish(self.node.replica(), 7, committed=True)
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
