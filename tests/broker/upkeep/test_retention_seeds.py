"""Simulated clusters whose logs lose their beginnings all the time."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.simulator.partition.world import World

TIER = "full"

SEEDS = 60
TURMOIL_SEEDS = 30


class DeletionTests(SynchronousTestCase):
    """DeleteRecords under crashes, cuts and elections."""

    def test_seeds_hold(self) -> None:
        """If this failed, a start moves back, passes the commit, or is promised and forgotten; or a replica differs."""
        deletions = 0
        for seed in range(SEEDS):
            world = World(seed, seconds=8.0, cleaning=True)
            world.run()
            assert world.cleaning is not None
            deletions += world.cleaning.deletions
        self.assertGreater(deletions, SEEDS * 10, "hardly anything was deleted")

    def test_turmoil_holds(self) -> None:
        """If this failed, a start moves back or is forgotten when leaders die all the time."""
        for seed in range(TURMOIL_SEEDS):
            World(seed, seconds=4.0, turmoil=True, cleaning=True).run()
