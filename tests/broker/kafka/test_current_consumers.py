"""A node accepts no more than it can deliver: producers wait for current consumers, and for no others."""

from twisted.trial.unittest import SynchronousTestCase

from nebula import wire
from nebula.broker.kafka.apis import fetch
from nebula.broker.replicas.commit_budget import LIGHT_BYTES, MAX_BYTES, BudgetAccount, BudgetQueue
from nebula.broker.replicas.producer_hold import MAX_HOLD_S, MAX_TURN_BYTES
from nebula.broker.replicas.recent_records import INTERVAL_S, RecentRecords
from tests.broker.kafka import test_fetch
from tests.support.apis import Api
from tests.support.simulator.broker import TurnClock

TIER = "quick"
ALSO_TESTS = ("broker/replicas",)

MB = 1 << 20


class HoldTests(SynchronousTestCase):
    """A budget with room for everything."""

    def setUp(self):
        self.turn_ends, self.accepted = [], 0
        self.clock = TurnClock(self.turn_ends)
        self.budget = BudgetQueue(self.clock)
        self.budget.limit = MAX_BYTES

    def produce(self, account):
        while self.budget.admits(account, MB):
            self.accepted += MB
            self.budget.release(self.budget.reserve(account, MB))
        self.budget.wait(account, MB, "client", lambda: self.produce(account))

    def turn(self):
        """Run a turn of a millisecond, and return the bytes that it has accepted."""
        before = self.accepted
        self.clock.rightNow += 0.001
        for call in [call for call in self.clock.calls if call.time <= self.clock.seconds()]:
            self.clock.calls.remove(call)
            call.func(*call.args)
        while self.turn_ends:
            self.turn_ends.pop(0)()
        return self.accepted - before

    def test_consumers_get_every_second_turn(self):
        """If this failed, a turn would accept 32 MB, while a consumer's socket takes 4."""
        for _ in range(3):
            self.produce(BudgetAccount())
        self.assertEqual(self.accepted, MAX_TURN_BYTES)
        self.assertEqual([self.turn() for _ in range(4)], [0, MAX_TURN_BYTES] * 2)

    def test_a_delivery_holds_all_but_light_producers(self):
        """If this failed, consumers would fall behind without limit, or small writes would wait for them."""
        self.budget.hold.delivered(3 * MB)
        self.assertEqual(self.budget.fast_path_limits()[0], 0)
        self.assertTrue(self.budget.admits(BudgetAccount(), LIGHT_BYTES))
        self.produce(BudgetAccount())
        self.assertEqual([self.turn() for _ in range(4)], [0, 0, 0, MAX_TURN_BYTES])

    def test_a_slow_consumer_costs_producers_little(self):
        """If this failed, a consumer on a slow link would set the rate of all producers."""
        held = 0
        for number in range(100):
            if not number % 20:
                self.budget.hold.delivered(100_000)
            self.turn()
            held += self.budget.hold.is_on
        self.assertEqual(held, 5)

    def test_consumers_cannot_stop_producers(self):
        """If this failed, a client that reads the latest records again and again would end all bulk writes."""
        self.budget.hold.delivered(MB)
        self.produce(BudgetAccount())
        while not self.turn():
            self.budget.hold.delivered(MB)
            self.assertLess(self.clock.seconds(), 1.1 * MAX_HOLD_S)
        self.assertGreater(self.clock.seconds(), MAX_HOLD_S)


class RecentRecordsTests(SynchronousTestCase):
    def test_the_last_two_intervals_are_recent(self):
        """If this failed, a replay would hold producers, or a consumer that is a moment behind would not."""
        recent = RecentRecords()
        self.assertFalse(recent.include(0, 0))
        for step in range(8):
            recent.appended(100 + 50 * step, now := step * INTERVAL_S / 2)
        self.assertEqual([recent.include(offset, now) for offset in (299, 300, 450)], [False, True, True])
        self.assertFalse(recent.include(450, now := now + 2 * INTERVAL_S))
        recent.appended(500, now)
        self.assertEqual([recent.include(offset, now) for offset in (499, 500)], [False, True])


class FetchTests(test_fetch.FetchTestCase):
    """Each partition has three batches of 100 kB, and a fetch gets one of each."""

    def setUp(self):
        super().setUp()
        self.patch(test_fetch, "BATCH", bytes(100_000))
        self.hold = self.node.server.budget.own.hold
        self.offered, self.reports = [], []
        self.node.server.sockets.offer = self.offered.append
        self.connection.report_partial_writes = self.reports.append
        for part in self.parts:
            part.high = 3

    def fetch(self, offset, *, is_recent):
        for part in self.parts if is_recent else ():
            part.recent.appended(0, self.clock.seconds())
        rows = [{"partition": number, "fetch_offset": offset, "partition_max_bytes": 100_000} for number in range(4)]
        body = {"max_wait_ms": 500, "min_bytes": 1, "max_bytes": MB, "topics": [{"topic": "t", "partitions": rows}]}
        self.connection._appetite = MB
        self.connection.frame_received(memoryview(b"".join(wire.encode_request(Api.Fetch, 11, 1, "c", body))[4:]))

    def test_a_full_response_holds_producers(self):
        """If this failed, a consumer of few partitions would get a megabyte of each while the node accepts more."""
        self.fetch(0, is_recent=True)
        self.assertEqual((self.hold.is_on, self.reports, self.offered), (True, [self.hold.delivered], []))

    def test_a_complete_response_holds_nobody(self):
        """If this failed, consumers that keep up would delay producers, and never return to the fast path."""
        self.fetch(2, is_recent=True)
        self.assertEqual((self.hold.is_on, self.offered), (False, [self.connection]))

    def test_a_slice_holds_producers(self):
        """If this failed, each slice of a fetch would wait for a turn that accepts more than the slice has read."""
        self.patch(fetch, "SLICE_BYTES", 200_000)
        self.fetch(2, is_recent=True)
        self.assertEqual((self.hold.is_on, self.reports), (True, []))

    def test_a_replay_holds_nobody(self):
        """If this failed, reading old records would slow the producers."""
        self.patch(fetch, "SLICE_BYTES", 200_000)
        self.fetch(0, is_recent=False)
        self.clock.turn()
        self.assertFalse(self.hold.is_on)
        self.clock.turn()
        self.assertEqual((self.hold.is_on, self.reports), (False, [None]))
