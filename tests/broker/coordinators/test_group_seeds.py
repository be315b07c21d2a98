"""Worlds of consumer groups: what a coordinator has answered stays true, whatever becomes of it."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.simulator.partition.groups import run

TIER = "full"

SEEDS, TURMOIL_SEEDS = 40, 30


class GroupSeedTests(SynchronousTestCase):
    """Safety of groups and their offsets."""

    def test_seeds_hold(self) -> None:
        """If this failed, some order of crashes, cuts and late timers loses a committed offset,
        or two members read the same."""
        worlds = [run(seed) for seed in range(SEEDS)]
        self.assertGreater(sum(world.commits for world in worlds), SEEDS * 30, "hardly anything was committed")
        self.assertGreater(sum(world.fetches for world in worlds), SEEDS * 30, "hardly anybody looked")

    def test_turmoil_holds(self) -> None:
        """If this failed, contested elections lose a committed offset, or let two members read the same."""
        worlds = [run(seed, 4.0, turmoil=True) for seed in range(TURMOIL_SEEDS)]
        self.assertGreater(sum(world.commits for world in worlds), TURMOIL_SEEDS * 5)
