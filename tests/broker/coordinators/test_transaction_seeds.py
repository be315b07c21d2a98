"""Transactions in simulated worlds of whole nodes: coordinators, partitions and groups at once, under all faults."""

from collections import Counter

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing.history.transactions import TransactionOutcome
from tests.support.simulator.cluster.world import WholeWorld

TIER = "full"

SEEDS = 6
SECONDS = 6.0


class ExactlyOnceTests(SynchronousTestCase):
    """Programs of both dialects, whose nodes die, freeze, and lose their disks."""

    def test_seeds_hold(self) -> None:
        """If this failed, some order of faults would leave half a transaction, or one that never ends."""
        outcomes = Counter[TransactionOutcome]()
        for seed in range(SEEDS):
            world = WholeWorld(seed, SECONDS, transacting=True)
            world.run()
            outcomes.update(world.transactions.outcomes.values())
        fewest = min(outcomes[TransactionOutcome.COMMITTED], outcomes[TransactionOutcome.NOT_COMMITTED])
        self.assertGreater(fewest, SEEDS, f"hardly anything was tried: {outcomes}")
