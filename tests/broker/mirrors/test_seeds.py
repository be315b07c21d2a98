"""Mirrors in simulated worlds, in which the source loses its tail,
compacts and rewinds groups while the mirror's nodes fail."""

from collections import Counter

from twisted.trial.unittest import SynchronousTestCase

from tests.support.simulator.kinds import WORLDS

TIER = "full"

SEEDS = (3, 4, 6, 8, 10, 11, 12, 13, 14)


class MirrorTests(SynchronousTestCase):
    def test_seeds_hold(self) -> None:
        """Some order of losses at the source and faults in the mirror would end in a wrong promotion,
        or in none without a reason."""
        counts = Counter()
        for seed in SEEDS:
            world = WORLDS["mirrors"](seed)
            world.run()
            counts += world.seen
        expected = ("promoted", "lost tails", "trims", "compactions", "verifications")
        self.assertEqual([feature for feature in expected if not counts[feature]], [])
