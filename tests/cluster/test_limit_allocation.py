"""The division of a queue's slots and tokens among nodes."""

from bisect import bisect_left
from collections import Counter
from math import ceil

from twisted.trial.unittest import SynchronousTestCase

from nebula.cluster.shares.allocation import (
    GRACE_S,
    SILENCE_S,
    TAKEOVER_S,
    TOKEN_LIFE_S,
    TURN_S,
    LimitAllocator,
    LimitDemand,
)
from nebula.wire.queue_restrictions import QueueRestrictions

TIER = "quick"


class SlotTests(SynchronousTestCase):
    def setUp(self):
        self.allocator, self.now, self.limit = LimitAllocator(0.0), GRACE_S, 6

    def slots(self, node, held, wanted):
        limits = QueueRestrictions(max_running_jobs=self.limit)
        grant, self.outdated = self.allocator.allocate(node, LimitDemand(held, wanted), limits, self.now)
        return grant.slots

    def test_a_slot_moves_only_when_it_is_reported_free(self):
        """If this failed, two nodes could fill the same slot, or a node would keep more than its share."""
        self.assertEqual(self.slots("a", 0, 9), 6)
        self.assertEqual((self.slots("b", 0, 2), self.outdated), (0, ["a"]))
        self.assertEqual((self.slots("a", 6, 9), self.slots("b", 0, 2)), (4, 0))
        self.assertEqual((self.slots("a", 4, 9), self.outdated), (4, ["b"]))
        self.assertEqual(self.slots("b", 0, 2), 2)

    def test_a_new_allocator_waits_for_reports(self):
        """If this failed, a failover would grant the slots of running jobs again."""
        self.now = 0.0
        self.assertEqual((self.slots("a", 1, 9), self.slots("b", 4, 4)), (1, 3))
        self.now = GRACE_S
        self.assertEqual(self.slots("a", 1, 9), 2)

    def test_an_allocator_waits_longer_after_a_failover(self):
        """If this failed, it would grant the slots of a node whose report to the former allocator has not timed out."""
        self.allocator = LimitAllocator(0.0, taken_over_at=0.0)
        self.assertEqual(self.slots("a", 1, 9), 1)
        self.now = TAKEOVER_S
        self.assertEqual(self.slots("a", 1, 9), 6)

    def test_a_silent_node_loses_its_slots(self):
        """If this failed, a dead node would stop the queue, or a slow one would lose slots that it still uses."""
        self.slots("a", 0, 9)
        for seconds, slots in ((SILENCE_S, 0), (0.25, 0), (GRACE_S, 6)):
            self.now += seconds
            self.assertEqual(self.slots("b", 0, 9), slots)

    def test_nodes_take_turns_at_one_slot(self):
        """If this failed, a node's partitions would wait until those of another are empty."""
        self.limit, held, turns = 1, dict.fromkeys("abc", 0), Counter()
        for _ in range(9):
            for node in "abc" * 3:
                held[node] = self.slots(node, held[node], 2)
            turns.update(held)
            self.now += TURN_S
        self.assertEqual(turns, dict.fromkeys("abc", 3))


class TokenTests(SynchronousTestCase):
    def test_any_rate_is_kept_and_shared(self):
        """If this failed, a rate would be exceeded, as after an idle time, or be missed, or go to one node."""
        for limit in (0.3, 1, 7, 100, 2000):
            allocator, limits = LimitAllocator(-100.0), QueueRestrictions(max_jobs_per_second=limit)
            asks_at, times, counts = dict.fromkeys("abc", 0.0), [], Counter()
            while (now := asks_at[node := min(asks_at, key=asks_at.get)]) < 30:
                grant, _outdated = allocator.allocate(node, LimitDemand(wants_tokens=True), limits, now)
                times += [now] * grant.tokens
                counts[node] += grant.tokens
                asks_at[node] += grant.wait_s + 0.002
            busiest = max(bisect_left(times, first + 10 + TOKEN_LIFE_S) - index for index, first in enumerate(times))
            self.assertLessEqual(busiest, ceil(10 * limit))
            self.assertGreaterEqual(min(counts.values()), 9 * limit)
