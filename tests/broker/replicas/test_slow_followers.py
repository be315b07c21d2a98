"""The commit budget in front of modelled followers of different speeds."""

from collections import Counter
from types import SimpleNamespace

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.replicas.commit_budget import FOLLOWER_QUEUE_S, BudgetAccount, CommitBudget
from nebula.broker.replicas.slow_followers import HOLD_S, MAX_SAMPLE_AGE_S
from nebula.model import Voter

TIER = "quick"

SIZE = 200_000
ON_N2, ON_N3, ON_N4, ON_ALL, STRICT, ALSO_ON_ALL = range(1, 7)


def partition(followers, min_durable=1):
    """A leader whose followers are the further behind, the later they are named."""
    peers = {Voter(name, "i"): SimpleNamespace(match=-number) for number, name in enumerate(followers.split())}
    raft = SimpleNamespace(voters=(Voter("n1", "i"), *peers), lead=SimpleNamespace(peers=peers))
    return SimpleNamespace(raft=raft, min_durable=min_durable)


class SlowFollowersTests(SynchronousTestCase):
    """Each follower writes one batch after the other."""

    def setUp(self):
        self.clock = Clock()
        self.partitions = {
            **{ON_N2: partition("n2"), ON_N3: partition("n3"), ON_N4: partition("n4")},
            **{ON_ALL: partition("n2 n3"), ALSO_ON_ALL: partition("n2 n3"), STRICT: partition("n2 n3", 3)},
        }
        self.needs = {ON_N2: "n2", ON_N3: "n3", ON_N4: "n4", ON_ALL: "n2", ALSO_ON_ALL: "n2", STRICT: "n3"}
        self.budget = CommitBudget(self.clock, self.partitions.get)
        self.rates, self.idle_at = {"n2": 20e6, "n3": 1e6, "n4": 1e6}, Counter()
        self.committed, self.longest_s, self.stopped = Counter(), Counter(), set()
        self.tick()

    def tick(self):
        self.budget.tick()
        self.clock.callLater(0.1, self.tick)

    def start(self, group, producers=1, interval_s=0.0):
        accounts = [BudgetAccount() for _ in range(producers)]
        for account in accounts:
            self.send(account, group, interval_s, self.clock.seconds())
        return accounts

    def send(self, account, group, interval_s, since):
        now, follower = self.clock.seconds(), self.needs[group]
        if group in self.stopped:
            return
        self.budget.assign(account, group)
        if not self.budget.admits(account, SIZE):
            return self.budget.wait(account, SIZE, "client", lambda: self.send(account, group, interval_s, since))
        self.idle_at[follower] = max(self.idle_at[follower], now) + SIZE / self.rates[follower]
        reservation = self.budget.reserve(account, SIZE)
        self.clock.callLater(self.idle_at[follower] - now, self.commit, reservation, group, since)
        self.clock.callLater(interval_s, self.send, account, group, interval_s, now + interval_s)

    def commit(self, reservation, group, since):
        self.budget.release(reservation, group)
        self.committed[group] += SIZE
        self.longest_s[group] = max(self.longest_s[group], self.clock.seconds() - since)

    def run_for(self, seconds):
        """Return the commit rate of each partition."""
        until = self.clock.seconds() + seconds
        self.committed.clear()
        while self.clock.seconds() < until:
            self.clock.advance(min(call.getTime() for call in self.clock.calls) - self.clock.seconds() + 1e-9)
        return Counter({group: nbytes / seconds for group, nbytes in self.committed.items()})

    def test_other_quorums_keep_their_rate(self):
        """If this failed, a slow follower would throttle partitions that do not need it, or flood its own."""
        for slow, healthy in (ON_N3, ON_N2), (ON_N3, ON_ALL), (STRICT, ON_ALL):
            self.setUp()
            loaders = self.start(slow, 10)
            self.run_for(3)
            self.start(healthy, interval_s=0.1)
            rates = self.run_for(5)
            self.assertGreater(rates[healthy], 0.9 * SIZE / 0.1)
            self.assertApproximates(rates[slow], 1e6, 1e5)
            self.assertLess(self.longest_s[healthy], 0.2)
            self.assertEqual({each.follower for each in loaders}, {"n3"})
            self.assertLess(self.idle_at["n3"] - self.clock.seconds(), 1)

    def test_a_follower_that_commits_nothing(self):
        """If this failed, others would wait until the first commit of a very slow partition."""
        self.rates["n3"] = 1000
        self.start(ON_N2, interval_s=0.1)
        self.run_for(1)
        self.start(ON_N3, 10)
        self.assertGreater(self.run_for(2)[ON_N2], 0.9 * SIZE / 0.1)
        self.assertLess(self.longest_s[ON_N2], 0.3)

    def test_the_fastest_follower_becomes_slow(self):
        """If this failed, the earlier samples of a follower would hide that it has become slow."""
        self.rates["n3"] = 40e6
        self.start(ON_N2, interval_s=0.1)
        self.run_for(1)
        self.start(ON_N3, interval_s=10)
        self.run_for(0.05)
        self.rates["n3"] = 1000
        self.start(ON_N3, 10)
        self.assertGreater(self.run_for(2)[ON_N2], 0.9 * SIZE / 0.1)
        self.assertLess(self.longest_s[ON_N2], 0.3)

    def test_all_followers_become_slow(self):
        """If this failed, a slow disk of the leader would be attributed to its followers."""
        self.rates["n3"] = 40e6
        for group in ON_N2, ON_N3:
            self.start(group, interval_s=0.1)
        self.run_for(1)
        self.rates.update(n2=1e6, n3=1e6)
        self.run_for(5)
        self.assertEqual(list(self.budget.queues), [None])

    def test_each_slow_follower_has_its_own_queue(self):
        """If this failed, the slowest follower would set the rate of all slow partitions."""
        self.rates["n4"] = 4e6
        for group in ON_N3, ON_N4:
            self.start(group, 3)
        self.start(ON_N2, interval_s=0.1)
        self.run_for(3)
        self.assertGreater(self.run_for(3)[ON_N4], 3.6e6)

    def test_equal_followers_share_one_queue(self):
        """If this failed, an evenly loaded node would multiply its uncommitted bytes, and leave the fast path."""
        for groups in (ON_N3, ON_N4), (ON_ALL, ALSO_ON_ALL):
            self.setUp()
            self.rates["n2"] = 1e6
            for group in groups:
                self.start(group, 3)
            self.run_for(8)
            self.assertEqual(list(self.budget.queues), [None])

    def test_connections_return(self):
        """If this failed, a follower that was slow once would keep its producers off the fast path forever."""
        (loader,) = self.start(ON_N3, interval_s=0.15)
        self.start(ON_N2, interval_s=0.2)
        self.run_for(HOLD_S + 5)
        self.assertEqual(loader.follower, "n3")
        self.rates["n3"] = 20e6
        self.run_for(MAX_SAMPLE_AGE_S + HOLD_S + FOLLOWER_QUEUE_S)
        self.assertIsNone(loader.follower)
        self.stopped |= {ON_N2, ON_N3}
        self.run_for(1)
        self.assertEqual((self.budget.uncommitted, self.budget.waiting, loader.uncommitted), (0, 0, 0))

    def test_a_closed_connection_leaves_its_followers_queue(self):
        """If this failed, the request of a closed connection would be granted."""
        loaders = self.start(ON_N3, 3)
        self.start(ON_N2, interval_s=0.1)
        self.run_for(2)
        for each in loaders:
            self.budget.cancel(each)
        self.assertEqual(self.budget.queues["n3"].waiting, 0)
