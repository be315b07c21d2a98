"""A few seeds of each kind of simulated world. `tests.system.simulation` has hundreds,
and shows the faults that each kind detects."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.simulator.cluster.world import WholeWorld
from tests.support.simulator.kinds import STEADY
from tests.support.simulator.partition import groups
from tests.support.simulator.partition.compaction import CompactedWorld
from tests.support.simulator.partition.damage import DamagedWorld
from tests.support.simulator.partition.observed import ObservedWorld
from tests.support.simulator.partition.transacting import CompactedTransactionWorld, TransactionWorld
from tests.support.simulator.partition.world import World
from tests.support.tiers import in_tier

TIER = "gate"
ALSO_TESTS = ("broker/replicas", "raft", "storage")


class SeedTests(SynchronousTestCase):
    """Safety, and progress after healing."""

    seeds = range(1)
    """`tests.system.simulation.test_first_seeds` runs the next ones."""

    def twice_as_many(self) -> range:
        return range(2 * self.seeds.start, 2 * self.seeds.stop)

    @in_tier("quick")
    def test_one_partition(self) -> None:
        """If this failed, delays, losses, cuts and crashes lose, double or reorder a record."""
        for seed in self.twice_as_many():
            World(seed, seconds=8.0).run()
            World(seed, seconds=4.0, turmoil=True, producing=True).run()

    def test_what_clients_see(self) -> None:
        """If this failed, a client gets an old answer from a deposed leader, or records that are not
        committed, or skips some."""
        for seed in self.twice_as_many():
            ObservedWorld(seed, seconds=4.0, turmoil=seed % 2 == 1).run()

    def test_bad_disks(self) -> None:
        """If this failed, a disk that rots, fills or fails to sync takes a record with it."""
        for seed in self.seeds:
            World(seed, seconds=4.0, rot=True).run()
            World(seed, seconds=4.0, full=True).run()
            World(seed, seconds=4.0, failing=True).run()
        DamagedWorld(self.seeds[0]).run()

    def test_logs_that_lose_their_beginning(self) -> None:
        """If this failed, deletion or compaction under crashes loses the last value of a key."""
        for seed in self.seeds:
            World(seed, seconds=4.0, cleaning=True).run()
            CompactedWorld(seed, seconds=4.0).run()

    def test_transactions(self) -> None:
        """If this failed, a reader of committed records would get others, or miss some, after crashes and elections."""
        for seed in self.seeds:
            TransactionWorld(seed, seconds=3.0, turmoil=seed == 1, cleaning=seed == 2).run()
            CompactedTransactionWorld(seed, seconds=3.0).run()

    def test_groups(self) -> None:
        """If this failed, a coordinator's crash loses a committed offset."""
        for seed in self.seeds:
            groups.run(seed)

    def test_steady_groups(self) -> None:
        """If this failed, a group without timers would lose a record, or not recover from a lost message,
        a cut or a crash."""
        for kind in ("plain", "clients", "deletions"):
            for seed in self.seeds:
                STEADY[f"steady {kind}"](seed).run()

    def test_whole_nodes(self) -> None:
        """If this failed, requests of clients and operators to whole nodes would be lost during ordinary faults."""
        for seed in self.seeds:
            WholeWorld(seed, 3.0).run()
