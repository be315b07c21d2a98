"""The batches that a topic accepts, and the rules of schedule topics."""

from twisted.trial.unittest import SynchronousTestCase

from nebula import levels
from nebula.cluster import schedules
from nebula.cluster.admission import Admission, RecordsRefused, RefusedBatch, TimestampRefused, TopicNotWritable
from nebula.cluster.config_edits import validate_topic
from nebula.cluster.configs import FENCED, RESTORING, BadConfig
from nebula.cluster.groups.records import TOPIC as OFFSETS
from nebula.cluster.mirrors import MIRROR
from nebula.cluster.topics import BadTopicName, Topic
from nebula.records.batch import LOG_APPEND_TIME, read_header
from nebula.records.record import build_batch
from nebula.records.recurrence_rules import CRON, EVERY, ZONE, RecurrenceRule
from nebula.records.schedules import AT, DUE_MS, FROM, MAX_ID_BYTES, Schedule, ScheduleProgress
from nebula.records.schedules import PREFIX as SCHEDULES_OF

TIER = "quick"


def admit(configs, *timestamps, key=b"k", **options):
    """The header that a batch gets at the time 1000."""
    batch, rules = (
        memoryview(build_batch([(key, b"v", (), timestamp) for timestamp in timestamps], **options)),
        Admission.of(configs),
    )
    return rules.take("t-0", batch, rules.check("t-0", batch), 1000)[1]


class AdmissionTests(SynchronousTestCase):
    def test_closed_topics_accept_nothing(self):
        """If this failed, producers could write to a mirror, a fenced topic or one that is being restored."""
        for configs in ({MIRROR: "m"}, {RESTORING: "true"}, {FENCED: "true"}, {MIRROR: "m", RESTORING: "true"}):
            self.assertRaises(TopicNotWritable, admit, configs, 1)
            self.assertEqual(Admission.of(configs).restoring, configs == {RESTORING: "true"})

    def test_timestamp_bounds_are_inclusive(self):
        """If this failed, a record outside the topic's bounds would be accepted, or one at a bound refused."""
        for policy in ("delete", "compact"):
            configs = {
                "message.timestamp.before.max.ms": "10",
                "message.timestamp.after.max.ms": "20",
                "cleanup.policy": policy,
            }
            self.assertEqual(admit(configs, 990, 1020, 1000).max_timestamp, 1020)
            for timestamps in ((989, 1000), (1000, 1021)):
                self.assertRaises(TimestampRefused, admit, configs, *timestamps)

    def test_log_append_time(self):
        """If this failed, a client could set the broker's timestamp, or store a record without a key in a table."""
        configs = {"message.timestamp.type": "LogAppendTime"}
        self.assertEqual(admit(configs, 5, key=None).max_timestamp, 1000)
        self.assertRaises(TimestampRefused, admit, configs, 5, attributes=LOG_APPEND_TIME)
        self.assertRaises(RecordsRefused, admit, configs | {"cleanup.policy": "compact"}, 5, key=None)

    def test_the_size_limit_and_schema_checks_of_the_topic(self):
        """If this failed, a topic would accept larger batches than configured, or validate the wrong part."""
        size = admit({}, 1).size
        admit({"max.message.bytes": str(size)}, 1)
        self.assertRaises(RefusedBatch, admit, {"max.message.bytes": str(size - 1)}, 1)
        for part in ("key", "value"):
            rules = Admission.of({f"confluent.{part}.schema.validation": "true", "retention.ms": "1"})
            self.assertEqual(rules.schema_parts, (part,))


def full(ids):
    return [(position, "full") for position in range(len(ids))]


class ScheduleTopicTests(SynchronousTestCase):
    def test_names_and_cleanup_policy(self):
        """If this failed, records could be scheduled into an internal topic, or retention would delete schedules."""
        schedules.validate_new(SCHEDULES_OF + "t")
        for target in OFFSETS, SCHEDULES_OF + "t":
            self.assertRaises(BadTopicName, schedules.validate_new, SCHEDULES_OF + target)
        for configs in ({"cleanup.policy": "compact"}, {RESTORING: "true"}):
            schedules.validate_schedule_configs("s", configs)
        for configs in ({}, {"cleanup.policy": "compact,delete"}):
            self.assertRaises(BadConfig, schedules.validate_schedule_configs, "s", configs)

    def test_cancellations_need_an_id_and_schedules_a_due_time(self):
        """If this failed, a record would be acknowledged and never delivered,
        or a full topic would refuse cancellations."""
        rows = [(b"a", b"no due time"), (b"", None), (b"a" * (MAX_ID_BYTES + 1), None), (b"a" * MAX_ID_BYTES, None)]
        batch = memoryview(build_batch([(*row, (), 1) for row in rows]))
        self.assertEqual([*dict(schedules.invalid_schedules(batch, read_header(batch), full))], [0, 1, 2])

    def refusals(self, *headers, key=b"id", codec=0):
        batch = memoryview(build_batch([(key, b"v", headers, 1), (b"other", None, (), 1)], codec=codec))
        return [*schedules.invalid_schedules(batch, read_header(batch), lambda _ids: ())]

    def test_the_rules_of_one_batch_are_limited(self):
        """If this failed, the validation of one batch could stall a node."""
        self.patch(schedules, "MAX_BATCH_RULES", 2)
        rule, single = (
            Schedule(DUE_MS[0], None, b"v", (), rule=each) for each in (RecurrenceRule(every_ms=1000), None)
        )

        def check(*rows):
            batch = memoryview(build_batch([(b"id", *row.stored(), 1) for row in rows]))
            return [*schedules.invalid_schedules(batch, read_header(batch), lambda _ids: ())]

        self.assertEqual(check(rule, rule, single), [])
        self.assertEqual(self.assertRaises(RefusedBatch, check, rule, rule, rule).reason, "too_large")

    def test_rules_of_other_clients(self):
        """If this failed, a rule would be acknowledged and then never delivered, or only once."""
        start, daily = (FROM, b"%d" % DUE_MS[0]), (CRON, b"0 3 * * *")
        progress = ScheduleProgress(RecurrenceRule(every_ms=1000), 0, DUE_MS[0]).stored(b"a" * MAX_ID_BYTES)
        self.assertEqual(self.refusals(start, daily) + self.refusals(*progress[2], key=progress[0]), [])
        for reason, *headers in (
            ("bad hour", start, (CRON, b"0 24 * * *")),
            ("is unknown", start, daily, (ZONE, b"Mars/Olympus")),
            ("1 second to", start, (EVERY, b"999")),
            ("needs either", start, daily, (EVERY, b"1000")),
            ("needs either", start),
            (f"needs the header {FROM}", daily),
            ("in the place of", (AT, start[1]), daily),
        ):
            for codec in 0, 1:
                ((number, refusal),) = self.refusals(*headers, codec=codec)
                self.assertEqual((number, reason in refusal), (0, True), refusal)
        self.assertIn("a progress record needs", self.refusals(start, daily, key=progress[0])[0][1])

    def test_configs_follow_the_target_until_they_differ(self):
        """If this failed, schedules would be stored with less durability than their topic asks for."""
        name = "min.insync.replicas"
        topic = Topic("s", "id", (), {}, {name: "2"})
        self.assertEqual(schedules.default_configs(topic)[name], "2")
        self.assertEqual(schedules.following_edits(topic, {name: "2"}, {name: "3"}), ((name, "set", "3"),))
        self.assertEqual(schedules.following_edits(topic, {name: "2"}, {}), ((name, "delete", None),))
        self.assertEqual(schedules.following_edits(topic, {name: "1"}, {name: "3"}), ())

    def test_a_valid_schedule_needs_a_topic_that_delivers_it(self):
        """If this failed, a schedule would be acknowledged by a full or an ordinary topic."""
        batch = memoryview(
            build_batch([(b"id", *Schedule(DUE_MS[0], None, b"v", ()).stored(), 1), (b"id", None, (), 1)])
        )
        header = read_header(batch)
        self.assertEqual([*schedules.invalid_schedules(batch, header, lambda _ids: ())], [])
        self.assertEqual([*schedules.invalid_schedules(batch, header, full)], [(0, "full")])
        rules = Admission.of({})._replace(check_schedules=schedules.misplaced_schedules)
        self.assertEqual(len(self.assertRaises(RecordsRefused, rules.take, "t-0", batch, header, 1).record_errors), 1)


class ContradictionTests(SynchronousTestCase):
    def test_a_copy_may_keep_contradictory_configs(self):
        """If this failed, a topic that a later default contradicts could not be restored, mirrored or fenced."""
        lags = {"min.compaction.lag.ms": "9", "max.compaction.lag.ms": "5"}
        self.assertRaises(BadConfig, validate_topic, lags, {}, levels.NEWEST)
        for extra, before in (
            ({MIRROR: "m"}, None),
            ({RESTORING: "true"}, None),
            ({}, {RESTORING: "true"}),
            ({FENCED: "true"}, lags),
        ):
            validate_topic(lags | extra, {}, levels.NEWEST, before)
