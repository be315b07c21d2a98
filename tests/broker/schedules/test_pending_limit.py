"""The limit of pending schedules, on a single node whose time the test controls."""

from base64 import b64encode
from unittest.mock import Mock

from twisted.internet.defer import maybeDeferred

from nebula.broker.schedules import log_reader, pending_limit, scheduler
from nebula.broker.schedules.index import ScheduleIndex
from nebula.cluster.configs import MAX_PENDING
from nebula.records.recurrence_rules import RecurrenceRule
from nebula.records.schedules import CANCELLED, RuleDeclaration
from nebula.wire import errors
from tests.broker.kafka.api_case import values
from tests.broker.replicas.test_transactions import write
from tests.broker.schedules.test_delivery import OWN, ScheduleCase, cancellation, schedule

TIER = "quick"


class LimitCase(ScheduleCase):
    def refused(self, *ids):
        return [position for position, _reason in self.own.admit_schedules(ids)]

    def admit_and_write(self, *names):
        for name in names:
            self.assertEqual(self.refused(name), [])
            write(self.own, schedule(name, 1))


class CountTests(LimitCase):
    def test_the_limit_of_pending_schedules(self):
        """If this failed, schedules could fill the memory, or could not be replaced at the limit."""
        self.node.configure(**{MAX_PENDING: "2"})
        for name, refused in (b"a", [False, False]), (b"b", [False, True]):
            self.add(schedule(name, 1))
            self.wait(1)
            self.assertEqual([bool(self.own.admit_schedules([key])) for key in (b"a", b"new")], refused)

    def test_a_burst_at_the_limit(self):
        """If this failed, schedules that are not committed yet would not count, or refused ones would."""
        self.node.configure(**{MAX_PENDING: "3"})
        self.add(schedule(b"a", 1))
        self.wait(1)
        refused = self.refused
        self.assertEqual(refused(b"a", b"b", b"b", b"c", b"d", b"e"), [4, 5])
        for name in b"d", b"e":
            self.assertEqual(refused(name), [])
            write(self.own, schedule(name, 1))
        self.assertEqual((refused(b"d", b"f"), self.scheduler.index.pending), ([1], 1))
        self.assertIn(f"raise the topic's config {MAX_PENDING}", self.own.admit_schedules([b"f"])[0][1])
        self.add(cancellation(b"e"))
        self.wait(1)
        self.assertEqual(refused(b"f", b"g"), [1])

    def test_unread_replacements(self):
        """If this failed, replacements that the index has not read would make new schedules fail below the limit."""
        self.node.configure(**{MAX_PENDING: "4"})
        for _round in range(2):
            self.wait(1)
            self.admit_and_write(b"a", b"b", b"c")
        self.assertEqual((self.refused(b"y", b"z"), self.refused(b"y", b"a")), ([1], []))

    def test_recurring_schedules_without_entries(self):
        """If this failed, recurring schedules that the index has just read would not count, or cancelled ones would."""
        index, declaration = ScheduleIndex(0), RuleDeclaration(RecurrenceRule(every_ms=1000), 5000)
        index.add([(0, b"a", declaration), (1, b"gone", declaration), (2, b"gone", CANCELLED)])
        self.assertEqual(pending_limit.PendingLimit(index).admit([b"a", b"b", b"c"], 2, 3), [2])
        self.assertEqual(pending_limit.PendingLimit(index).admit([b"b"], 1, 3), [0])


class WaitTests(LimitCase):
    def produce(self, name):
        data = [{"name": OWN, "partition_data": [{"index": 0, "records": memoryview(schedule(name, 1))}]}]
        body = {"acks": -1, "timeout_ms": 1000, "transactional_id": None, "topic_data": data}
        return maybeDeferred(self.node.ask, "Produce", 11, body).addCallback(values, "error_code")

    def begin_bulk_replacement(self):
        """Three of four schedules are pending, and the index has not read their replacements."""
        self.patch(pending_limit, "MAX_UNREAD", 1)
        self.node.configure(**{MAX_PENDING: "4"})
        for _round in range(2):
            self.wait(1)
            self.admit_and_write(b"a", b"b", b"c")

    def test_a_bulk_load_that_reaches_the_limit(self):
        """If this failed, each request would stall the node for as long as it takes to compare the whole load,
        or a load would wait far below the limit."""
        limit = pending_limit.PendingLimit(index := Mock(pending=0, outdated=0))
        admitted = read = 0
        first_wait = None
        while admitted < 100_000:
            if limit.must_wait(100_000):
                first_wait = first_wait or admitted
                index.pending = read = read + 1000
                limit.release(read, admitted)
                continue
            self.assertEqual(limit.admit([b"%d" % (admitted + each) for each in range(1000)], 100_000, admitted), [])
            admitted += 1000
        self.assertEqual(first_wait, 51_000)
        self.assertLessEqual(admitted - read, pending_limit.MAX_UNREAD + 1000)

    def test_a_request_waits_for_the_index(self):
        """If this failed, a producer without retries would fail below the limit, or a later request would overtake."""
        self.begin_bulk_replacement()
        end, response = self.own.end.offset, self.produce(b"y")
        self.assertEqual((self.own.end.offset, self.node.client.paused), (end, True))
        self.wait(1)
        self.assertEqual((self.successResultOf(response), self.node.client.paused), ([errors.NONE], False))
        self.assertEqual(self.successResultOf(self.produce(b"z")), [errors.INVALID_RECORD])

    def test_a_publish_in_the_node_waits_too(self):
        self.begin_bulk_replacement()
        end = self.own.end.offset
        published = self.node.broker.publisher.publish_here(OWN, 0, b64encode(schedule(b"y", 1)).decode())
        self.assertEqual(self.own.end.offset, end)
        self.wait(1)
        self.assertEqual(self.successResultOf(published), {"partition": 0, "offset": end})

    def test_an_index_that_does_not_advance(self):
        """If this failed, a loop that waits for its coordinator would hold back producers indefinitely."""
        self.begin_bulk_replacement()
        self.scheduler._running.cancel()
        response = self.produce(b"y")
        self.wait(int(scheduler.ADMISSION_WAIT_S) - 1)
        self.assertNoResult(response)
        self.wait(2)
        self.assertEqual(self.successResultOf(response), [errors.NONE])

    def test_the_wait_ends_with_the_leadership(self):
        """If this failed, a producer would learn of the new leader seconds late."""
        self.begin_bulk_replacement()
        self.scheduler._running.cancel()
        wait = self.own.schedules_wait()
        self.assertNoResult(wait)
        self.patch(log_reader.ScheduleReader, "leads", False)
        self.wait(1)
        self.successResultOf(wait)

    def test_the_wait_ends_while_the_index_catches_up(self):
        """If this failed, a request would wait until the index has read a whole bulk load."""
        self.patch(pending_limit, "MAX_UNREAD", 1)
        self.patch(log_reader, "READ_BYTES", log_reader.ONE_BATCH)
        self.node.configure(**{MAX_PENDING: "8"})
        self.wait(1)
        add, waits = self.scheduler.index.add, []

        def note_and_add(*arguments):
            waits.append(self.own.schedules_wait() is not None)
            add(*arguments)

        self.scheduler.index.add = note_and_add
        self.admit_and_write(b"a", b"b", b"c", b"d", b"e")
        self.wait(1)
        self.assertEqual(waits, [True, True, False, False, False])
