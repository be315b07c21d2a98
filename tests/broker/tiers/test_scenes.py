"""Tiered storage on simulated nodes: a store that hangs under many partitions, and a whole world."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.control import assigned_replicas
from tests.broker.tiers.test_rules import TierCase
from tests.support.simulator.cluster.tiers import TieredWorld

TIER = "full"


class Failures(TierCase):
    def test_a_store_that_hangs(self):
        """Each partition would wait for its own timeout, and the node would take hours to notice that
        the store is back."""
        self.patch(
            assigned_replicas, "MAX_OPENS_AT_ONCE", 15
        )  # the limit of a turn's time has no effect in simulated time
        self.bucket.fault = "hangs"
        self.create(90)
        self.scene.run_for(33)
        partitions = [
            partition for member in self.scene.members.values() for partition in member.node.tiers._led.values()
        ]
        self.assertGreater(sum(bool(partition.error) for partition in partitions), 75)


class Worlds(SynchronousTestCase):
    def test_one_seed(self):
        """Some order of operations and faults would break a tier rule.
        `tests.broker.tiers.test_seeds` plays more seeds."""
        world = TieredWorld(0, 3.0)
        world.run()
        self.assertGreater(world.seen["local deletions"], 0)
