"""Input is finished only after its work is, with the real client and real nodes in simulated time."""

import gc

from twisted.trial.unittest import SynchronousTestCase

from nebula.errors import ClientError
from tests.support.simulator.cluster.outputs import COPIERS, OutputWorld
from tests.support.tiers import in_tier

TIER = "gate"
ALSO_TESTS = ("client",)


class OutputTests(SynchronousTestCase):
    def check(self, seeds, size):
        for kind in COPIERS:
            lost = 0
            for seed in seeds:
                world = OutputWorld(seed, kind, size)
                world.run()
                lost += world.lost
            self.assertGreater(lost, 0, f"no output of {kind.__name__} has failed, so nothing was checked")
        del world
        gc.collect()
        self.flushLoggedErrors(ClientError)  # those of killed programs

    def test_one_node(self):
        """If this failed, a loop or a worker would finish a record whose output is not stored."""
        self.check([1], 1)

    @in_tier("full")
    def test_three_nodes(self):
        """If this failed, a failover would let a loop or a worker finish a record whose output is not stored."""
        self.check(range(2, 6), 3)
