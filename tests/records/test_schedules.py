"""The format of schedules, and the comparison of a schedule topic's copy with that of its target."""

from itertools import product

from twisted.trial.unittest import SynchronousTestCase

from nebula.model import InvalidBatch
from nebula.records.batch import read_header
from nebula.records.record import Record, build_batch
from nebula.records.schedule_history import CLOCK_MARGIN_MS, RECOVERED, ScheduleHistory, TargetCopy
from nebula.records.schedules import (
    AT,
    CANCELLED,
    DELIVERED,
    DELIVERY_ID,
    DUE_MS,
    INVALID,
    PARTITION,
    Receipt,
    Schedule,
    delivery_id,
    due_times,
    target_of,
)

TIER = "quick"

DUE = 1_800_000_000_000
COPY = TargetCopy("t", "target", "schedules", [10, 10])


def scheduled(name, due=DUE):
    return name, *Schedule(due, None, b"v", []).stored()


def delivered(name, partition=0):
    return name, None, [(DELIVERED, b"%d" % partition)]


def receipt(first, count, ends, target="target", schedules="schedules"):
    return Receipt(target, schedules, first, count, ends).stored()


def history(*rows):
    """None stands for a record that compaction has removed."""
    return ScheduleHistory(COPY, [Record(offset, 0, *row) for offset, row in enumerate(rows) if row])


class FormatTests(SynchronousTestCase):
    def test_round_trip(self):
        """If this failed, a delivered record would differ from the scheduled one."""
        for key, value, partition in product((None, b""), (None, b"", b"v"), (None, 0)):
            schedule = Schedule(DUE, key, value, [("h", None)], partition)
            stored, headers = schedule.stored()
            self.assertIsNotNone(stored)
            self.assertEqual(Schedule.of(Record(0, 0, b"id", stored, [(DELIVERY_ID, b"old"), *headers])), schedule)

    def test_invalid_schedules(self):
        """If this failed, a time in seconds would be due at once."""
        for header in (
            (AT, None),
            (AT, b"x"),
            (AT, b"%d" % (10**12 - 1)),
            (AT, b"%d" % DUE_MS.stop),
            (PARTITION, b"-1"),
            (PARTITION, b"1" * 10),
        ):
            self.assertRaises(InvalidBatch, Schedule.of, Record(0, 0, b"id", b"", [(AT, b"%d" % DUE), header]))

    def test_due_times(self):
        """If this failed, a cancelled or invalid schedule would be delivered."""
        rows = [
            (b"a", b"", [(AT, b"1"), (AT, b"%d" % 10**12), ("h", b"")], 0),
            (b"b", b"v", [], 0),
            (b"c", None, [], 0),
        ]
        expected = [(b"a", 10**12), (b"b", INVALID), (b"c", CANCELLED)]
        for batches in ([build_batch(rows, codec=1)], [build_batch([row]) for row in rows]):
            self.assertEqual(
                [row[1:] for batch in batches for row in due_times(memoryview(batch), read_header(batch))], expected
            )

    def test_delivery_ids_differ(self):
        """If this failed, a schedule would be removed because another one was delivered."""
        self.assertEqual(
            len({delivery_id(*parts) for parts in product("tu", (b"a", b"b"), (0, 1), (DUE, DUE + 1))}), 16
        )

    def test_only_the_prefix_makes_a_schedule_topic(self):
        """If this failed, a topic with a similar name would get the ACLs of another, and be deleted with it."""
        names = "__schedules.a.b", "my__schedules.a", "__schedules_a", "__schedules.__schedules.a"
        self.assertEqual(list(map(target_of, names)), ["a.b", "", "", "__schedules.a"])


class HistoryTests(SynchronousTestCase):
    def test_a_pending_schedule_that_the_target_has(self):
        """If this failed, a record would be delivered twice after a failover, or never."""
        replayed = history(scheduled(b"a"), scheduled(b"b", DUE + 5), scheduled(b"c"), (b"c", None, []))
        self.assertEqual(replayed.corrections({delivery_id("t", b"a", 0, DUE)})[:2], ([b"a"], {}))
        self.assertEqual((replayed.search_from_ms(), history().search_from_ms()), (DUE - CLOCK_MARGIN_MS, None))

    def test_deliveries_beyond_the_copy(self):
        """If this failed, a record that neither copy has would be lost, or a copied one repeated."""
        for last, again in (
            (None, [0, 1]),
            (receipt(2, 2, {0: 10, 1: 10}), []),
            (receipt(2, 2, {0: 10, 1: 11}), [1]),
            (receipt(2, 1, {0: 10}), [1]),
            (receipt(2, 2, {0: 11, 1: 11}, "deleted"), []),
            (receipt(2, 2, {0: 11, 1: 11}, "restored", "restored"), [0, 1]),
        ):
            replayed = history(scheduled(b"a"), scheduled(b"b"), delivered(b"a"), delivered(b"b", 1), last)
            self.assertEqual(
                (list(replayed.corrections(())[1]), replayed.losses("t"), replayed.search_from_ms() is None),
                (again, [], not again),
                last,
            )
        self.assertFalse(COPY.reaches(2, 0))

    def test_a_record_is_scheduled_again_once(self):
        """If this failed, each correction would deliver the record again."""
        identity, rows = delivery_id("t", b"a", 0, DUE), (scheduled(b"a"), delivered(b"a"))
        self.assertEqual(history(*rows).corrections(())[:2], ([], {0: RECOVERED + identity}))
        self.assertEqual(history(*rows).corrections({identity})[:2], ([], {}))
        self.assertEqual(history(*rows, scheduled(RECOVERED + identity)).corrections(())[:2], ([], {}))

    def test_losses_are_reported(self):
        """If this failed, a restore would be called complete although scheduled records are lost."""
        replayed = history(None, delivered(b"a"), receipt(0, 2, {0: 11, 1: 4}))
        self.assertIn("'a'; up to 1 with unknown IDs", replayed.losses("t")[0])
        self.assertEqual(replayed.confirmed_ends, {1: 4})
        self.assertEqual(history(None, delivered(b"a"), receipt(0, 2, {0: 10})).losses("t"), [])
        self.assertEqual([TargetCopy.decode(text) for text in (COPY.encode(), "{}")], [COPY, None])

    def test_several_receipts(self):
        """If this failed, a later receipt would confirm an earlier delivery, or outdated ends be trusted."""
        first = scheduled(b"a"), delivered(b"a"), receipt(1, 1, {0: 11, 1: 4}), scheduled(b"b"), delivered(b"b")
        for target, again, ends in ("target", [0], {0: 2, 1: 4}), ("restored", [], {0: 2}):
            replayed = history(*first, receipt(4, 1, {0: 2}, target, "other schedules"))
            self.assertEqual((list(replayed.corrections(())[1]), replayed.confirmed_ends), (again, ends))

    def test_a_reused_schedule_id(self):
        """If this failed, the delivery of an earlier schedule would cancel the one that has replaced it."""
        replayed = history(scheduled(b"a"), scheduled(b"a"))
        self.assertEqual(
            [replayed.corrections({delivery_id("t", b"a", offset, DUE)})[0] for offset in (0, 1)], [[], [b"a"]]
        )
