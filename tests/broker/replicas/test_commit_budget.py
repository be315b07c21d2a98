"""The commit budget in front of a modelled bottleneck."""

from collections import Counter

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.replicas.commit_budget import MAX_BYTES, MIN_BYTES, BudgetAccount, BudgetQueue

TIER = "quick"


class BudgetQueueTests(SynchronousTestCase):
    """Producers send without pause. Their bytes pass one queue at `rate`, and are committed `distance_s` later."""

    has_light_producer = True

    def start(self, rate, sizes, distance_s=0.002):
        self.clock, self.rate, self.distance_s, self.idle_at = Clock(), rate, distance_s, 0.0
        self.budget = BudgetQueue(self.clock)
        self.budget.unloaded_delay_s = distance_s
        self.sent, self.delays = Counter(), []
        self.tick()
        for size in sizes:
            self.send(BudgetAccount(), size)

    def tick(self):
        if self.has_light_producer:
            self.budget.admits(BudgetAccount(), 100)
        self.budget.tick()
        self.clock.callLater(0.1, self.tick)

    def send(self, account, size):
        now = self.clock.seconds()
        while self.rate and self.budget.admits(account, size):
            self.idle_at = max(self.idle_at, now) + size / self.rate
            self.delays.append(self.idle_at + self.distance_s - now)
            self.sent[size] += size
            self.clock.callLater(self.delays[-1], self.budget.release, self.budget.reserve(account, size))
        if self.rate:
            self.budget.wait(account, size, "client", lambda: self.send(account, size))

    def run_for(self, seconds):
        """Return the commit rate."""
        until, committed = self.clock.seconds() + seconds, self.budget.committed
        self.delays.clear()
        while self.clock.seconds() < until:
            self.clock.advance(min(call.getTime() for call in self.clock.calls) - self.clock.seconds() + 1e-9)
        return (self.budget.committed - committed) / seconds

    def test_the_bottleneck_is_busy_and_its_queue_is_short(self):
        """If this failed, the budget would waste a link or a disk, or let a bulk load delay all other writes."""
        for rate, sizes, distance_s, max_delay_s in (
            (2.5e6, [10**6], 0.002, 0.41),
            (10e6, [10**6] * 50, 0.002, 0.21),
            (10e6, [30_000] * 3, 0.002, 0.13),
            (100e6, [10**6] * 4, 0.002, 0.11),
            (20e6, [10**6], 0.15, 0.5),
        ):
            self.start(rate, sizes, distance_s)
            self.run_for(2)
            self.assertGreater(self.run_for(4), 0.89 * rate, (rate, sizes))
            self.assertLess(max(self.delays), max_delay_s, (rate, sizes))

    def test_the_limit_follows_a_change_of_the_rate(self):
        """If this failed, a disk that runs out of burst credits would keep a queue of seconds."""
        self.start(50e6, [500_000])
        self.run_for(1)
        self.rate = 5e6
        self.run_for(3)
        self.run_for(1)
        self.assertLess(max(self.delays), 0.25)
        self.rate = 0
        self.run_for(3)
        self.assertEqual((self.budget.limit, self.budget.uncommitted), (MIN_BYTES, 0))

    def test_a_longer_queue_without_light_producers(self):
        """If this failed, a bulk load would get small, inefficient writes although no producer gains by that."""
        self.has_light_producer = False
        self.start(10e6, [500_000])
        self.run_for(4)
        self.assertApproximates(max(self.delays), 0.5, 0.06)

    def test_a_bulk_producer_whose_requests_fit_is_not_light(self):
        """If this failed, several bulk loads would shorten the queue for each other, and all be slower."""
        self.has_light_producer = False
        self.start(10e6, [500_000])
        self.budget.wait(bulk := BudgetAccount(), 500_000, "client", list)
        self.run_for(4)
        self.budget.note_producer(bulk)
        self.run_for(2)
        self.assertApproximates(self.delays[-1], 0.5, 0.06)

    def test_the_maximum(self):
        """If this failed, a fast node could reach Raft's limit, and refuse batches of a healthy partition."""
        self.start(1e9, [10**6])
        self.run_for(0.3)
        self.assertEqual(self.budget.limit, MAX_BYTES)

    def test_unused_credit_is_small(self):
        """If this failed, idle connections could later exceed the budget by megabytes each."""
        self.start(1e9, [10**6])
        self.run_for(0.3)
        self.budget.wait(idle := BudgetAccount(), 20_000, "client", list)
        self.run_for(0.05)
        self.assertEqual(idle.credit, 260_000)

    def test_equal_shares(self):
        """If this failed, a producer would get more by sending larger requests, or starve for it."""
        self.start(10e6, [10**6, 50_000])
        self.run_for(5)
        self.assertApproximates(self.sent[10**6] / self.sent[50_000], 1, 0.4)

    def test_a_large_request_beside_many_light_clients(self):
        """If this failed, light clients that fill the budget together would starve all others."""
        self.start(1e6, [10_000] * 30 + [500_000])
        self.run_for(20)  # its share of the rate needs 15.5 s
        self.assertGreater(self.sent[500_000], 0)

    def test_requests_that_take_longer_than_a_stall(self):
        """If this failed, a very slow link would get one more request each second, from every producer."""
        self.start(400_000, [10**6] * 20)
        self.run_for(30)
        self.run_for(10)
        self.assertLess(max(self.delays), 2.6)
