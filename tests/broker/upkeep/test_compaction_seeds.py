"""Simulated clusters whose logs are compacted all the time, by nodes that die between two of their steps."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.simulator.partition.compaction import CompactedWorld
from tests.support.simulator.partition.transacting import CompactedTransactionWorld

TIER = "full"

SEEDS = 40
TURMOIL_SEEDS = 20
ROT_SEEDS = (*range(5), 8, 108)
"""8 fails if deletions go once all replicas have them on disk;
108 found a start that was promised before it was durable."""
TRANSACTION_SEEDS = (2, 3, 4, 101)
"""All but 3 find readers that are told of an aborted transaction whose end is gone,
and leave out what its producer wrote later."""


class CompactionTests(SynchronousTestCase):
    """The last value of every key, whatever happens."""

    def test_seeds_hold(self) -> None:
        """If this failed, some crash in a pass, or some follower that lags,
        loses a key or brings a deleted one back."""
        passes = 0
        for seed in range(SEEDS):
            world = CompactedWorld(seed)
            world.run()
            passes += world.compacting.passes
        self.assertGreater(passes, SEEDS * 10, "hardly anything was compacted")

    def test_turmoil_holds(self) -> None:
        """If this failed, compaction loses a key or brings a deleted one back when leaders die all the time."""
        for seed in range(TURMOIL_SEEDS):
            CompactedWorld(seed, seconds=4.0, turmoil=True).run()

    def test_rot_holds(self) -> None:
        """If this failed, a replica that was cut at bit rot, and fed again by a leader that has forgotten a deletion,
        would show the deleted key for ever; or compaction would copy rot."""
        for seed in ROT_SEEDS:
            CompactedWorld(seed, rot=True).run()

    def test_transactions_hold(self) -> None:
        """If this failed, a pass would take committed records from readers, or leave a transaction open for ever."""
        for seed in TRANSACTION_SEEDS:
            CompactedTransactionWorld(seed, rot=seed == 3).run()
