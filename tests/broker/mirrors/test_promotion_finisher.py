"""The corrections of schedule topics and of the schema registry after a promotion."""

import json

from twisted.internet.defer import Deferred, fail

from nebula.broker.mirrors import promotion
from nebula.cluster.commands import EditConfigs
from nebula.cluster.configs import PROMOTION, UNFINISHED, UNRECONCILED, is_being_promoted
from nebula.model import NotLeading
from nebula.records.recurrence_rules import RecurrenceRule
from nebula.records.schedules import (
    AT,
    DELIVERED,
    DELIVERY_ID,
    NEXT,
    Receipt,
    Schedule,
    ScheduleProgress,
    delivery_id,
    occurrence_id,
    timing_of,
)
from tests.broker.mirrors.manual_mirror import START_MS, ManualMirrorCase
from tests.broker.upkeep.node import records_in

TIER = "quick"

SCHEDULES = "__schedules.orders"
FIRST_ID = delivery_id("orders", b"first", 0, START_MS)


class ScheduleTests(ManualMirrorCase):
    def setUp(self):
        super().setUp()
        self.schedules = self.source.create(SCHEDULES, cleanup_policy="compact")
        self.schedules.publish("first=1", "second=2", headers=[(AT, b"%d" % START_MS)])

    def mark_delivered(self, end):
        """Write the tombstone of the first schedule, and a receipt with the target's end."""
        ids = (self.source.topics[name].id.hex() for name in ("orders", SCHEDULES))
        self.schedules.publish("first", headers=[(DELIVERED, b"0")])
        self.schedules.publish("receipt", headers=Receipt(*ids, 2, 1, {0: end}).stored()[2])

    def corrections(self):
        self.assertFalse(is_being_promoted(self.configs(SCHEDULES)))
        return [record for offset, record in self.records(SCHEDULES).items() if offset >= self.schedules.end]

    def test_a_delivered_schedule_is_removed(self):
        """If this failed, a record would be delivered twice, or a pending schedule would be deleted."""
        self.log.publish("first=1", headers=[(DELIVERY_ID, FIRST_ID)])
        self.follow()
        self.assertTrue(self.promote())
        self.run_for(1)
        self.assertEqual(self.corrections(), ["first"])
        self.assertIn("removed 1 schedule", self.configs(SCHEDULES)[PROMOTION])

    def test_a_delivery_that_was_not_copied_is_repeated(self):
        """If this failed, a scheduled record would be in neither topic."""
        self.mark_delivered(end=4)
        self.follow()
        self.order("delete")
        self.run_for(1)
        self.assertEqual(self.corrections(), [f"recovered-{FIRST_ID.decode()}=1"])

    def test_a_delivered_occurrence_is_passed(self):
        """If this failed, a promoted mirror would deliver an occurrence again."""
        rule = RecurrenceRule(every_ms=1000)
        self.schedules.publish("rule=3", headers=Schedule(START_MS, None, b"3", [], rule=rule).stored()[1])
        identity = occurrence_id("orders", b"rule", rule, START_MS)
        self.log.publish("rule=3", headers=[(DELIVERY_ID, identity), (NEXT, b"%d" % (START_MS + 1000))])
        self.follow()
        self.assertTrue(self.promote())
        self.run_for(1)
        *_, last = records_in(self.replica(SCHEDULES).batches_at(0, 1 << 20, self.schedules.end + 1).chunks)
        self.assertEqual(timing_of(last), ScheduleProgress(rule, 2, START_MS + 1000))
        self.assertIn("advanced 1 recurring schedule", self.configs(SCHEDULES)[PROMOTION])

    def test_a_confirmed_delivery_needs_no_correction(self):
        """If this failed, a delivery that both topics have would be repeated."""
        self.mark_delivered(end=3)
        self.follow()
        self.assertTrue(self.promote(now=True))
        self.assertEqual((self.corrections(), self.configs(SCHEDULES).get(PROMOTION)), ([], None))

    def test_a_compacted_schedule_is_reported(self):
        """If this failed, a promotion would hide that a scheduled record is lost."""
        self.mark_delivered(end=4)
        del self.schedules.batches[0]
        self.follow()
        self.assertTrue(self.promote(now=True))
        self.assertIn("has compacted: 'first'", json.loads(self.configs(SCHEDULES)[PROMOTION])["failures"][0])

    def test_the_topic_must_be_open(self):
        """If this failed, corrections would take offsets of a mirror, or run together with those of a restore."""
        self.follow()
        self.node.submit(EditConfigs("topic", SCHEDULES, ((PROMOTION, "set", UNFINISHED),)))
        self.node.create("__schedules.restored", cleanup_policy="compact", **{PROMOTION: UNFINISHED, UNRECONCILED: "x"})
        self.run_for(1)
        self.assertEqual(
            [self.configs(name)[PROMOTION] for name in (SCHEDULES, "__schedules.restored")], [UNFINISHED] * 2
        )

    def test_deliveries_in_several_partitions(self):
        """If this failed, a delivery in a later partition would be repeated, or a failed correction not be retried."""
        self.patch(promotion, "MAX_DELIVERY_RECORDS", 1)
        self.log.publish("first=1", headers=[(DELIVERY_ID, FIRST_ID)])
        self.add_partition().publish("second=2", headers=[(DELIVERY_ID, delivery_id("orders", b"second", 1, START_MS))])
        self.follow()
        refusing = self.patch(self.replica(SCHEDULES), "append", lambda *_: fail(NotLeading()))
        self.assertTrue(self.promote(now=True))
        self.assertTrue(is_being_promoted(self.configs(SCHEDULES)))
        refusing.restore()
        self.run_for(2)
        self.assertEqual(self.corrections(), ["first", "second"])

    def test_a_deposed_leader_corrects_nothing(self):
        """If this failed, a former leader would schedule a record again that its successor has delivered."""
        self.mark_delivered(end=4)
        self.follow()
        confirmed = Deferred()
        self.replica().confirmed = lambda: confirmed
        self.assertTrue(self.promote(now=True))
        self.replica(SCHEDULES).step_down()
        self.replica(SCHEDULES).touch()
        self.run_for(3)
        self.assertTrue(self.replica(SCHEDULES).serving)
        self.replica().confirmed = Deferred  # holds back the attempt of the new term
        confirmed.callback(None)
        self.run_for(1)
        self.assertEqual(self.replica(SCHEDULES).end.offset, self.schedules.end)

    def test_work_that_no_promotion_has_described(self):
        """If this failed, schedules that could not be reconciled would be released without a report."""
        self.node.create(SCHEDULES, cleanup_policy="compact", **{PROMOTION: UNFINISHED + "{}"})
        self.run_for(1.5)
        self.assertIn("was not set by a promotion", json.loads(self.configs(SCHEDULES)[PROMOTION])["failures"][0])


class SchemaTests(ManualMirrorCase):
    def after_promotion(self, **options):
        self.source.create("_schemas", cleanup_policy="compact")
        self.follow()
        self.assertTrue(self.promote(**options))
        self.assertNotIn(PROMOTION, self.configs("_schemas"))
        return self.records("_schemas")

    def test_now_skips_ids(self):
        """If this failed, a new schema would get an ID that the source has given to another."""
        self.assertIn("NOOP", self.after_promotion(now=True)[0])

    def test_a_planned_promotion_skips_none(self):
        """If this failed, schema IDs would jump although the registries were compared."""
        self.assertEqual(self.after_promotion(), {})
