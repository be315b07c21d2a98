"""The rules of recurring schedules, their progress in a compacted log, and the comparison of their copies."""

from datetime import datetime
from itertools import product

from twisted.trial.unittest import SynchronousTestCase

from nebula.records.record import Record
from nebula.records.recurrence_rules import NEVER_MS, InvalidRule, RecurrenceRule
from nebula.records.schedule_history import CLOCK_MARGIN_MS, RECOVERED
from nebula.records.schedules import (
    DELIVERED,
    DELIVERY_ID,
    DUE,
    NEXT,
    PROGRESS,
    Schedule,
    ScheduleProgress,
    delivery_mark,
    occurrence_id,
)
from tests.records.test_schedules import DUE as START
from tests.records.test_schedules import history, receipt, scheduled

TIER = "quick"

SECOND, MINUTE = RecurrenceRule(every_ms=1000), RecurrenceRule(every_ms=60_000)
CANCELLATION = b"a", None, []


def ms(text):
    return int(datetime.fromisoformat(text).timestamp() * 1000)


def declared(seconds=0, rule=SECOND):
    return b"a", *Schedule(START + 1000 * seconds, b"k", b"v", [], rule=rule).stored()


def progress(seconds, offset=0, rule=SECOND):
    return ScheduleProgress(rule, offset, START + 1000 * seconds).stored(b"a")


def delivery(seconds, partition=0):
    key, value, headers = progress(seconds + 1)
    return key, value, [*headers, (DUE, b"%d" % (START + 1000 * seconds)), (DELIVERED, b"%d" % partition)]


def mark(seconds, next_s, rule=SECOND):
    identity = occurrence_id("t", b"a", rule, START + 1000 * seconds)
    return delivery_mark([(NEXT, b"%d" % (START + 1000 * next_s)), (DELIVERY_ID, identity)])


class RuleTests(SynchronousTestCase):
    def test_daylight_saving_time(self):
        """If this failed, a nightly job would be skipped or repeated when the clocks change."""
        for cron, after, expected in (
            ("30 2 * * *", "2027-03-27T02:30+01:00", "2027-03-28T03:00+02:00"),
            ("30 2 * * *", "2027-03-28T03:00+02:00", "2027-03-29T02:30+02:00"),
            ("30 2 * * *", "2027-10-30T02:30+02:00", "2027-10-31T02:30+02:00"),
            ("30 2 * * *", "2027-10-31T02:30+02:00", "2027-11-01T02:30+01:00"),
            ("30 2 * * *", "2027-10-31T02:10+01:00", "2027-11-01T02:30+01:00"),
            ("30 * * * *", "2027-10-31T02:30+02:00", "2027-10-31T02:30+01:00"),
        ):
            self.assertEqual(
                RecurrenceRule(cron, "Europe/Berlin").next_ms(START, ms(after)), ms(expected), (cron, after)
            )

    def test_first_and_next_occurrences(self):
        """If this failed, intervals would drift, missed occurrences pile up, or a slow clock would repeat one."""
        for rule in RecurrenceRule("* * * * *", "UTC"), MINUTE:
            self.assertEqual(rule.first_ms(START), START)
            for late_ms, minutes in (-5000, 1), (0, 1), (59_999, 1), (60_000, 2), (600_001, 11):
                self.assertEqual(rule.next_ms(START, START + late_ms), START + 60_000 * minutes)
            self.assertEqual(rule.next_ms(NEVER_MS - 5, 0), NEVER_MS)
        self.assertEqual(RecurrenceRule("@hourly", "UTC").first_ms(START + 1), START + 3_600_000)

    def test_invalid_rules(self):
        """If this failed, a rule would be accepted that never matches, or that nodes evaluate differently."""
        for cron in "", "@reboot", "* * * *", "* * * * * *", "60 * * * *", "0 0 31 2 *", "0 0 */20 * 1L", "é * * * *":
            self.assertRaises(InvalidRule, RecurrenceRule(cron, "UTC").first_ms, START)
            self.assertRaises(InvalidRule, RecurrenceRule(cron, "UTC").validate, START)
        for zone in "", "Europe", "Europe/Nowhere", "localtime", "/etc/localtime", "Europe/../UTC", "+01:00":
            self.assertRaises(InvalidRule, RecurrenceRule("@daily", zone).first_ms, START)
            self.assertRaises(InvalidRule, RecurrenceRule("@daily", zone).validate, START)

    def test_a_range_of_days_that_ends_on_sunday(self):
        """If this failed, SAT-SUN would be refused, or be stored in a form that nodes of 0.6.0 cannot evaluate."""
        for days, stored in ("SAT-SUN", "SAT-7"), ("1,fri-sun", "1,fri-7"), ("6-0", "6-7"), ("SUN-SUN", "SUN-SUN"):
            rule = RecurrenceRule.of_cron(f"0 0 * * {days}")
            self.assertEqual(rule.cron, f"0 0 * * {stored}")
            self.assertEqual(rule.first_ms(3 * 86_400_000), 3 * 86_400_000)  # a Sunday
        self.assertRaises(InvalidRule, RecurrenceRule.of({"nebula.cron": b"0 0 * * SAT-SUN"}).validate, 0)

    def test_round_trip(self):
        """If this failed, a delivered record would carry its rule, and recur when it is scheduled for a retry."""
        for rule in SECOND, RecurrenceRule("@daily", "Asia/Tokyo"):
            schedule = Schedule(START, b"k", b"v", [("h", None)], 1, rule)
            value, headers = schedule.stored()
            self.assertEqual(Schedule.of(Record(0, 0, b"a", value, [(DUE, b"0"), *headers])), schedule)

    def test_occurrence_ids_differ(self):
        """If this failed, an occurrence would be skipped because another one was delivered."""
        rows = product("tu", (b"a", b"b"), (SECOND, MINUTE), (START, START + 1))
        self.assertEqual(len({occurrence_id(*row) for row in rows}), 16)


class ProgressTests(SynchronousTestCase):
    def test_orders_of_records(self):
        """If this failed, some order of declarations, deliveries and compaction would repeat or skip an occurrence."""
        for seconds, is_saved, rows in (
            (0, False, [declared(), declared(9)]),
            (1, True, [declared(), progress(1), declared(9)]),
            (1, True, [declared(), declared(9), progress(1)]),
            (1, True, [None, progress(1), declared()]),
            (1, True, [None, declared(9), progress(1)]),
            (1, True, [progress(5, rule=MINUTE), None, declared(9), progress(1, 1)]),
            (1, False, [declared(), progress(1), (PROGRESS + b"a", None, [])]),
            (9, False, [declared(), progress(1), CANCELLATION, declared(9)]),
            (9, False, [declared(), CANCELLATION, progress(1), declared(9)]),
            (9, False, [declared(), CANCELLATION, declared(9), progress(1)]),
            (9, False, [declared(), declared(5, MINUTE), declared(9), progress(1)]),
            (9, False, [None, declared(9, MINUTE), progress(1)]),
            (9, False, [None, progress(1), declared(9, MINUTE)]),
            (None, False, [declared(), scheduled(b"a"), progress(1)]),
            (None, False, [None, progress(1)]),
            (None, True, [declared(), progress(1), CANCELLATION, (PROGRESS + b"a", None, [])]),
        ):
            recurrences = history(*rows).recurrences
            current = recurrences.progress(b"a")
            self.assertEqual(
                (current and (current.next_ms - START) / 1000, not recurrences.unsaved), (seconds, is_saved), rows
            )


class CopyTests(SynchronousTestCase):
    def corrected(self, rows, *present):
        """The times of the occurrences that are scheduled again, and of the next one. A repetition changes nothing."""
        corrections = history(*rows).corrections(present)
        records = [Record(offset, 0, *row) for offset, row in enumerate(rows) if row]
        again = [new for record in records for new in corrections.scheduled_again(record)]
        after = history(*rows, *again, *corrections.removals())
        self.assertEqual((after.corrections(present).notes("t"), after.losses("t")), ([], []))
        self.assertTrue(all(key.startswith(RECOVERED) and value == b"v" for key, value, _headers in again))
        times = [int(dict(headers)[DUE]) for _key, _value, headers in again]
        return [
            (time_ms - START) / 1000 for time_ms in (*times, *(each.next_ms for each in after.recurring().values()))
        ]

    def test_occurrences_that_the_target_has(self):
        """If this failed, a promotion would repeat occurrences, or skip those of another rule or partition."""
        rows = declared(), progress(1)
        self.assertEqual(self.corrected(rows, mark(0, 9), mark(1, 60, MINUTE), b"a.b.c", None), [1])
        self.assertEqual(self.corrected(rows, mark(1, 2), mark(2, 7)), [7])
        self.assertEqual(self.corrected(rows, mark(2, 3)), [1, 3])
        self.assertEqual(history(*rows).search_from_ms(), START + 1000 - CLOCK_MARGIN_MS)

    def test_occurrences_that_the_target_lacks(self):
        """If this failed, a promotion would lose occurrences, repeat them, or deliver cancelled ones."""
        rows = delivery(0), receipt(1, 1, {0: 10}), delivery(1), receipt(3, 1, {0: 11}), delivery(2)
        self.assertEqual(self.corrected([declared(), *rows]), [1, 2, 3])
        self.assertEqual(self.corrected([declared(), *rows], mark(1, 2)), [2, 3])
        self.assertEqual(self.corrected([None, *rows, declared(9)]), [1, 2, 3])
        self.assertEqual(self.corrected([declared(), *rows, CANCELLATION]), [1, 2])
        self.assertEqual(self.corrected([declared(), CANCELLATION, delivery(0), receipt(2, 1, {0: 11})]), [])
        self.assertIn("'a'", history(None, delivery(0)).losses("t")[0])
