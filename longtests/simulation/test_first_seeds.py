"""The seeds that follow those of `tests.simulation.test_ration`, with the same options."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from tests.simulation.test_ration import PARTITION_SEEDS, SEEDS, WHOLE_SEEDS, run_partition, run_whole_nodes


class SeedTests(SynchronousTestCase):
    """Safety, and progress after healing."""

    def test_one_partition(self) -> None:
        """If this failed, delays, losses, cuts and crashes lose, double or reorder a record."""
        for seed in range(PARTITION_SEEDS, SEEDS):
            run_partition(seed)

    def test_whole_nodes(self) -> None:
        """If this failed, what clients and operators ask of whole nodes is lost in the middle of ordinary faults."""
        for seed in range(WHOLE_SEEDS, 3):
            run_whole_nodes(seed)
