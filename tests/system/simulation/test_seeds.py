"""Whole simulated clusters: hundreds of seeds hold every invariant."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.simulator.kinds import REELECTED, STEADY, WORLDS
from tests.support.simulator.partition.plots import FigureEight, ForgottenVote
from tests.support.simulator.partition.world import World
from tests.support.tiers import in_tier

TIER = "full"
ALSO_TESTS = ("broker/replicas", "raft", "storage")

SEEDS, TURMOIL_SEEDS = range(60, 210), range(60, 100)
"""`test_clients` has the seeds before them, with the same checks and more.
Further ones add little: of 180 seeds, the last 110 ran two lines of the product that no earlier one had run."""
REGRESSIONS = (501, 1112)
"""Seeds of turmoil that found bugs. Both: a follower restarted in an idle term never learned the commit."""
PLOT_SEEDS = 10
STEADY_SEEDS = 5


class SeedTests(SynchronousTestCase):
    """Safety, and progress after healing."""

    def test_seeds_hold(self) -> None:
        """If this failed, some order of delays, losses, cuts and crashes loses, doubles or reorders a record."""
        acknowledged = 0
        for seed in SEEDS:
            world = World(seed, seconds=8.0)
            world.run()
            acknowledged += len(world.acked)
        self.assertGreater(acknowledged, len(SEEDS) * 20, "the clusters hardly acknowledged anything")

    def test_turmoil_holds(self) -> None:
        """If this failed, contested elections with deaths in their worst moments give two leaders or lose a commit."""
        for seed in TURMOIL_SEEDS:
            World(seed, seconds=4.0, turmoil=True).run()

    @in_tier("gate")
    def test_regression_seeds_hold(self) -> None:
        """If this failed, a bug that a seed once found would be back."""
        for seed in REGRESSIONS:
            World(seed, seconds=4.0, turmoil=True).run()

    @in_tier("gate")
    def test_corruption_shortly_before_a_power_cut(self) -> None:
        """If this failed, a node might again take corruption for a torn write, and vote without committed records."""
        WORLDS["busy nodes"](191193904).run()

    def test_reelections_hold(self) -> None:
        """If this failed, a fault during a change of members would lose or repeat a record that waits for it."""
        for seed in range(2 * len(REELECTED)):
            WORLDS["re-elections"](seed).run()

    def test_steady_groups_hold(self) -> None:
        """If this failed, a group without timers would break a rule, or not recover from a fault,
        in some kind of world."""
        for make in STEADY.values():
            for seed in range(STEADY_SEEDS):
                make(seed).run()

    @in_tier("gate")
    def test_plots_hold(self) -> None:
        """If this failed, a vote would be forgotten by a crash,
        or an entry of an older term be committed too early (figure 8)."""
        for seed in range(PLOT_SEEDS):
            FigureEight(seed).run()
            ForgottenVote(seed).run()

    @in_tier("gate")
    def test_same_seed_same_trace(self) -> None:
        """If this failed, a failing seed could not be replayed."""
        self.assertEqual(World(7, seconds=8.0).run(), World(7, seconds=8.0).run())
