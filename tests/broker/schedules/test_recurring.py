"""Recurring schedules on a single node, whose time the test controls."""

from nebula.broker.schedules import scheduler
from nebula.cluster.configs import RESTORING, UNRECONCILED
from nebula.records.record import build_batch
from nebula.records.recurrence_rules import RecurrenceRule
from nebula.records.schedules import (
    DELIVERY_ID,
    DUE,
    NEXT,
    PROGRESS,
    Schedule,
    ScheduleProgress,
    occurrence_id,
)
from tests.broker.replicas.test_transactions import finish
from tests.broker.schedules.test_delivery import IN_TRANSACTION, OWN, ScheduleCase, cancellation, schedule
from tests.broker.upkeep.node import START_MS

TIER = "quick"

MINUTE = RecurrenceRule(every_ms=60_000)


def row(from_s=0, value=b"v", rule=MINUTE, name=b"a"):
    return name, *Schedule(START_MS + 1000 * from_s, b"k", value, [], 0, rule).stored(), START_MS


def declaration(*arguments, **options):
    return build_batch([row(*arguments, **options)])


class RecurringTests(ScheduleCase):
    def wait(self, seconds=1):
        super().wait(seconds)

    def at(self, seconds):
        """Set the clock. Return the value and the time of each occurrence that is then delivered."""
        before = len(self.committed())
        self.node.now_ms = START_MS + 1000 * seconds
        self.wait(2)
        return [
            (record.value, (int(dict(record.headers)[DUE]) - START_MS) / 1000) for record in self.committed()[before:]
        ]

    def live_keys(self):
        return {
            key
            for key, value in {record.key: record.value for record in self.committed(OWN)}.items()
            if value is not None
        }

    def elect(self):
        self.node.result(self.own.step_down)
        self.own.touch()

    def test_occurrences(self):
        """If this failed, an occurrence would be early, repeated or lost, or missed ones would pile up."""
        self.add(declaration(1, rule=RecurrenceRule("* * * * *", "UTC")))
        observed = [self.at(seconds) for seconds in (59, 60, 0, 61, 400, 419, 420)]
        self.assertEqual(observed, [[], [(b"v", 60)], [], [], [(b"v", 120)], [], [(b"v", 420)]])
        self.assertEqual(self.status("pending", "due", "next_due_ms"), (1, 0, START_MS + 480_000))
        self.assertEqual(self.scheduler.delivered, 3)

    def test_many_occurrences_take_several_deliveries(self):
        """If this failed, rules that are due together would stall their node."""
        self.patch(scheduler, "MAX_OCCURRENCES", 2)
        self.add(build_batch([row(1, name=b"%d" % number) for number in range(3)]))
        self.assertEqual((self.at(1), self.scheduler.deliveries(0)["serial"]), ([(b"v", 1)] * 3, 2))

    def test_the_delivered_record_and_the_listing(self):
        """If this failed, a handler or an operator could not tell which occurrence or rule a record has."""
        self.add(declaration(), declaration(1, rule=RecurrenceRule("@daily", "Asia/Tokyo"), name=b"b"))
        self.wait()
        times = {DUE: b"%d" % START_MS, NEXT: b"%d" % (START_MS + 60_000)}
        self.assertEqual(
            dict(self.committed()[0].headers), times | {DELIVERY_ID: occurrence_id("t", b"a", MINUTE, START_MS)}
        )
        self.assertEqual(
            [
                {name: row[name] for name in row.keys() - {"id_base64", "key", "preview"}}
                for row in self.status("next")[0]
            ],
            [
                {"id": "a", "due_ms": START_MS + 60_000, "offset": 0, "every_ms": 60_000}
                | dict.fromkeys(("cron", "zone")),
                {
                    "id": "b",
                    "due_ms": START_MS + 7 * 3_600_000,
                    "offset": 1,
                    "cron": "@daily",
                    "zone": "Asia/Tokyo",
                    "every_ms": None,
                },
            ],
        )

    def test_a_declaration_of_the_same_rule_keeps_the_due_time(self):
        """If this failed, the start of a process would postpone an occurrence, or repeat one if its clock is slow."""
        self.add(declaration(10), declaration(70, b"second"))
        self.assertEqual(self.at(10), [(b"second", 10)])
        self.add(declaration(10, b"third"))
        self.assertEqual((self.at(11), self.at(70)), ([], [(b"third", 70)]))

    def test_the_due_time_survives_compaction_and_an_election(self):
        """If this failed, a new leader would take the start of the latest declaration for the due time."""
        self.add(declaration(10))
        self.wait()
        self.add(declaration(70))
        self.own.follow_start(1)
        self.elect()
        self.assertEqual(self.at(10), [(b"v", 10)])

    def test_replacements_and_cancellations(self):
        """If this failed, a rule would outlive its schedule, or leave a record that compaction never removes."""
        self.add(declaration(), schedule(b"b", 5000))
        self.wait()
        self.add(declaration(30, rule=RecurrenceRule(every_ms=1000)), declaration(30, name=b"b"))
        self.assertEqual((self.at(29), self.at(30)), ([], [(b"v", 30)] * 2))
        self.add(cancellation(b"a"), schedule(b"b", 40_000))
        self.node.now_ms += 1_000_000
        self.assertEqual((self.delivered()[3:], self.status("pending")), ([b"b"], (0,)))
        self.assertEqual((self.live_keys(), self.scheduler.index.recurrences.states), (set(), {}))

    def test_a_change_during_a_delivery_wins(self):
        """If this failed, a delivery would bring a cancelled rule back, or move the time of its replacement."""
        for is_before in True, False:
            for change, next_s in (
                ([], None),
                ([row(500)], 500),
                ([row(700, rule=RecurrenceRule(every_ms=1000))], 700),
            ):
                self.add(cancellation(b"a"), declaration())
                self.at_the_tombstones(build_batch([(b"a", None, (), START_MS), *change]), is_before)
                self.assertEqual((self.at(0), self.status("next_due_ms")), ([], (next_s and START_MS + 1000 * next_s,)))
                self.assertEqual(self.live_keys(), {b"a", PROGRESS + b"a"} if change else set())

    def at_the_tombstones(self, batch, is_before):
        """Skip the batch that only saves the progress of a new rule."""
        self.node.now_ms -= 1
        self.wait()
        super().at_the_tombstones(batch, is_before)

    def test_a_declaration_during_a_delivery(self):
        """If this failed, a process that starts at the due time would cause an occurrence to be lost or repeated."""
        self.add(declaration(1, b"first"))
        self.at_the_tombstones(declaration(1, b"second"), True)
        self.assertEqual(self.at(1), [(b"first", 1)])
        self.at_the_tombstones(declaration(1, b"third"), False)
        self.assertEqual((self.at(61), self.at(121)), ([(b"second", 61)], [(b"third", 121)]))

    def test_an_open_delivery_of_an_earlier_leader(self):
        """If this failed, two leaders could both deliver an occurrence."""
        self.add(declaration(1))
        for epoch, committed, seconds in (0, False, 1), (1, True, 61):
            self.wait()
            stored = ScheduleProgress(MINUTE, 0, START_MS + 1000 * seconds + 60_000).stored(b"a")
            self.add(build_batch([(*stored, START_MS)], **IN_TRANSACTION | {"producer_epoch": epoch}), declaration())
            self.elect()
            self.assertEqual((self.at(seconds), self.scheduler.deliveries(0)["settled"]), ([], False))
            finish(self.own, IN_TRANSACTION["producer_id"], committed=committed, epoch=epoch)
            self.assertEqual(self.at(seconds), [] if committed else [(b"v", seconds)])

    def test_transactions_of_clients(self):
        """If this failed, an aborted declaration would count, or a committed one would not."""
        cancel = b"a", None, (), START_MS
        for epoch, (rows, committed, next_s) in enumerate(
            (
                ([row(10)], False, None),
                ([row(20)], True, 20),
                ([row(30)], True, 20),
                ([cancel, row(40), row(40)], True, 40),
                ([row(50), cancel], True, None),
            )
        ):
            self.add(build_batch(rows, **IN_TRANSACTION | {"producer_epoch": epoch}))
            finish(self.own, IN_TRANSACTION["producer_id"], committed=committed, epoch=epoch)
            self.wait()
            self.assertEqual(self.status("next_due_ms"), (next_s and START_MS + 1000 * next_s,), rows)

    def test_a_copy_gets_no_progress_record(self):
        """If this failed, the leader would write to a topic whose offsets or history belong to another cluster."""
        for config in RESTORING, UNRECONCILED:
            self.add(declaration(10, name=config.encode()))
            self.node.configure(OWN, **{config: "true"})
            end = self.own.end.offset
            self.scheduler.index.recurrences.unsaved[config.encode()] = None
            self.wait()
            self.assertEqual(self.own.end.offset, end)
            self.node.configure(OWN, **{config: None})
            self.wait(2)
            self.assertEqual(self.own.end.offset, end + 1)

    def test_rules_that_this_cluster_cannot_follow(self):
        """If this failed, a copied rule would be dropped silently."""
        self.add(declaration())
        self.add(declaration(rule=RecurrenceRule("@daily", "Mars/Olympus"), name=b"b"))
        self.assertEqual((self.at(0), self.status("state", "pending")), ([(b"v", 0)], ("failing", 2)))
        self.assertIn("'Mars/Olympus' is unknown", self.status("error")[0])
