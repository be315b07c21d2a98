"""Simulated clusters of one partition whose disks corrupt data, fill up and fail."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.simulator.kinds import WORLDS
from tests.support.simulator.partition.world import World

TIER = "full"
ALSO_TESTS = ("broker/disk", "storage")

SEEDS = 60
ROT_SEEDS = range(60, 90)
"""`test_clients` has the seeds before them."""
FAILING_SEEDS = 20


class DiskTests(SynchronousTestCase):
    """No disk takes a record with it."""

    def test_bit_rot_loses_nothing(self) -> None:
        """If this failed, one node's bit rot loses a record, keeps a replica from being repaired, or passes unseen."""
        for seed in ROT_SEEDS:
            World(seed, seconds=6.0, rot=True).run()

    def test_corrupt_files_lose_nothing(self) -> None:
        """If this failed, damage to one file of one node after a power failure loses a record,
        or leaves a replica in quarantine."""
        for kind, seeds in ("damaged files", 30), ("steady damaged files", 15), ("damaged disks of whole nodes", 6):
            for seed in range(seeds):
                WORLDS[kind](seed).run()

    def test_full_disks_hold(self) -> None:
        """If this failed, a disk that fills, on one node or on all, loses or doubles a record,
        or stays stuck with room."""
        for seed in range(SEEDS):
            World(seed, seconds=6.0, full=True).run()

    def test_failed_syncs_hold(self) -> None:
        """If this failed, a node that is started again after a failed sync promises what its disk never got."""
        for seed in range(FAILING_SEEDS):
            World(seed, seconds=4.0, failing=True).run()

    def test_caching_holds(self) -> None:
        """If this failed, write.caching loses records though no power was cut."""
        for seed in range(SEEDS):
            World(seed, seconds=6.0, caching=True).run()
