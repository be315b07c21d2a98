"""Tiered storage in simulated worlds, in which the nodes and the store fail at once."""

from collections import Counter

from twisted.trial.unittest import SynchronousTestCase

from tests.support.simulator.cluster.bucket import FAULTS
from tests.support.simulator.kinds import WORLDS

TIER = "full"

SEEDS = 4
MORE_SEEDS = {"tiers": (16,), "queues in tiers": (700013,)}
"""A seed with a fault of the store that the others lack, and one that deletes a log whose file thread sleeps."""


class TierTests(SynchronousTestCase):
    def test_seeds_hold(self) -> None:
        """Some order of outages, lost responses, late uploads, corrupt objects and crashes would break a tier rule."""
        counts = Counter()
        for number, kind in enumerate(("tiers", "transactions in tiers", "queues in tiers")):
            for seed in (*range(number, 3 * SEEDS, 3), *MORE_SEEDS.get(kind, ())):
                world = WORLDS[kind](seed)
                world.run()
                counts += world.seen + world.bucket.faults + world.bucket.requests
        expected = ("local deletions", "deletions", "overlaps", "aborted transactions", "get", *FAULTS[:-1])
        self.assertEqual([feature for feature in expected if not counts[feature]], [])
