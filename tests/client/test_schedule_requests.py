"""The records that schedule and cancel a delivery, and the clusters that may get them."""

import json
from datetime import UTC, datetime, timedelta, timezone
from zoneinfo import ZoneInfo

from nebula import errors as raised
from nebula.client.core.connections import apis
from nebula.client.core.producing.schedules import RuleOptions, due_ms, due_ms_of_text, schedule_record, schedule_times
from nebula.levels import LEVEL_FEATURE, OLDEST
from nebula.records.recurrence_rules import RecurrenceRule
from nebula.records.schedules import (
    AT,
    MAX_ID_BYTES,
    MAX_TARGET_LENGTH,
    RuleDeclaration,
    schedule_topic,
    timing_of,
)
from nebula.wire import errors
from tests.client.scripted import ScriptedCase, config_response, one_row

TIER = "quick"

NOW_S, NOW_MS = 1_800_000_000, 1_800_000_000_000
TOPIC = schedule_topic("stars")


class ScheduleTests(ScriptedCase):
    def setUp(self):
        self.begin(topic_wait=0)
        self.world.features[LEVEL_FEATURE] = OLDEST
        self.world.topic(TOPIC)

    def schedule(self, topic="stars", at=NOW_S, **options):
        return self.client.publish(topic, "k", None, at=at, **options)

    def test_due_time_is_never_early(self):
        """If this failed, a record could be delivered before its time."""
        now, tick = datetime.fromtimestamp(NOW_S, UTC), timedelta(microseconds=1)
        for due, later_ms in ((now, 0), (now + tick, 1), (NOW_S, 0), (NOW_S + 0.0001, 1), (timedelta(), 1), (tick, 2)):
            self.assertEqual(due_ms(due, NOW_MS), NOW_MS + later_ms, due)
        for text, later_ms in (("1s", 1001), (f"@{NOW_S}", 0), (f"@{NOW_MS}", 0), (now.isoformat(), 0)):
            self.assertEqual(due_ms_of_text(text, NOW_MS), NOW_MS + later_ms, text)
        for text in ("20270101", "@5", "soon"):
            self.assertRaises(raised.InvalidArgument, due_ms_of_text, text, NOW_MS)

    def test_only_a_cancellation_is_a_tombstone(self):
        """If this failed, schedules would replace or cancel each other, or be delivered at once."""
        name = "x" * MAX_ID_BYTES
        self.result(self.schedule())
        self.result(self.client.publish_later("stars", "k", None, at=NOW_S))
        self.result(self.schedule(schedule_id=name))
        self.result(self.client.cancel_schedule("stars", name))
        keys = [record.key for record in self.stored(TOPIC)]
        self.assertEqual((len(set(keys)), keys[2:], self.values()), (3, [name.encode()] * 2, []))
        self.assertEqual([value is None for value in self.values(TOPIC)], [False, False, False, True])

    def test_invalid_schedules(self):
        """If this failed, a record would be acknowledged that is not delivered as the program means it."""
        for due in (60, NOW_MS, float("nan"), True, "10m", timedelta(days=9_000_000), None):
            self.fails(raised.InvalidArgument, self.schedule(at=due, schedule_id="id"))
        for options in ({"timestamp_ms": NOW_MS}, {"schedule_id": ""}, {"schedule_id": "x" * (MAX_ID_BYTES + 1)}):
            self.fails(raised.InvalidArgument, self.schedule(**options))
        for topic in (TOPIC, "x" * (MAX_TARGET_LENGTH + 1)):
            self.fails(raised.InvalidTopic, self.schedule(topic))
        self.fails(raised.InvalidRecord, self.schedule(headers={AT: "1"}))
        record, rule = (None, b"v", None, {"nebula.zone": "mine"}, None), RuleOptions(None, None, 60)
        self.assertIn(("nebula.zone", b"mine"), schedule_record(record, 4_000_000_000, "id", 1 << 41)[3])
        self.assertRaises(raised.InvalidRecord, schedule_record, record, None, "id", 1 << 41, rule)

    def test_rules(self):
        """If this failed, a schedule would recur at other times than the program means."""
        berlin = RecurrenceRule("0 3 * * *", "Europe/Berlin")
        for options, expected in (
            (RuleOptions(every=90), (NOW_MS + 90_001, RecurrenceRule(every_ms=90_000))),
            (RuleOptions(" 0  3 * * *", "Europe/Berlin"), (NOW_MS + 18 * 3_600_000, berlin)),
            (RuleOptions("0 3 * * *", ZoneInfo("Europe/Berlin")), (NOW_MS + 18 * 3_600_000, berlin)),
            (RuleOptions("@hourly", UTC), (NOW_MS + 3_600_000, RecurrenceRule("@hourly", "UTC"))),
        ):
            self.assertEqual(schedule_times(None, "id", options, NOW_MS), expected)
        self.result(self.schedule(schedule_id="id", every=timedelta(minutes=1)))
        self.assertEqual(timing_of(self.stored(TOPIC)[0]), RuleDeclaration(RecurrenceRule(every_ms=60_000), NOW_MS))

    def test_invalid_rules(self):
        """If this failed, a rule would be sent that never matches, or that each start of a program adds again."""
        for options in (
            *({"every": every} for every in (0, 0.5, -1, True, "1h", float("nan"), float("inf"), timedelta(40_000))),
            *({"cron": cron} for cron in ("", 5, "0 0 30 2 *", "* * * * * *")),
            *({"cron": "@daily", "zone": zone} for zone in ("", "Berlin", 1, timezone(timedelta(hours=1)))),
            {"zone": "UTC"},
            {"zone": "UTC", "every": 5},
            {"cron": "@daily", "every": 5},
            {"cron": "@daily", "schedule_id": None},
        ):
            self.fails(raised.InvalidArgument, self.schedule(**{"schedule_id": "id"} | options))
        self.assertEqual(self.values(TOPIC), [])

    def test_cluster_without_schedules(self):
        """If this failed, an older cluster would acknowledge a schedule and never deliver it."""
        self.world.features.clear()
        self.fails(raised.UnsupportedByBroker, self.schedule())
        self.fails(raised.UnsupportedByBroker, self.client.cancel_schedule("other", "id"))
        self.fails(raised.UnsupportedByBroker, self.client.schedules())
        self.assertEqual(self.result(self.client.publish(TOPIC, None, "ordinary"))["offset"], 0)

    def test_cancellation_creates_no_topic(self):
        """If this failed, a cancellation with a mistyped topic would report success."""
        for call, creates in ((self.client.cancel_schedule, False), (lambda topic, _id: self.schedule(topic), True)):
            self.fails(raised.NoSuchTopic, call("missing", "id"))
            self.assertEqual(any(body["allow_auto_topic_creation"] for body in self.sent(apis.METADATA)), creates)

    def test_status(self):
        """If this failed, the schedules of a deleted topic would be hidden, or a refusal would look like none."""
        row = {"topic": "t", "state": "failing", "pending": 3, "due": 2, "late_s": 1, "next_due_ms": None}
        missing, refusal = one_row(errors.UNKNOWN_TOPIC_OR_PARTITION), config_response("", '{"error": {"text": "no"}}')
        report = config_response("", json.dumps([row | {"error": "gone", "next": []}]))
        self.respond(apis.DESCRIBE_CONFIGS, missing, report, missing, missing, refusal)
        (status,) = self.result(self.client.schedules("t"))
        self.assertEqual((status.state, status.pending, status.due, status.error), ("failing", 3, 2, "gone"))
        self.fails(raised.NoSuchTopic, self.client.schedules("t"))
        self.fails(raised.InvalidRequest, self.client.schedules("t"))

    def test_schedule_beside_a_cancellation(self):
        """If this failed, a schedule would be acknowledged by a cluster that never delivers it."""
        self.world.features.clear()
        for call in [self.client.cancel_schedule("stars", "id"), self.schedule(headers={"own": "header"})]:
            self.fails(raised.UnsupportedByBroker, call)
        self.assertEqual(self.values(TOPIC), [])
