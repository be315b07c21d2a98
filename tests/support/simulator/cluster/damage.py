"""DamagedDisks: a world of whole nodes with unreadable sectors,
and with files that are damaged during a power failure."""

from itertools import pairwise

from nebula.storage.layout import NodeLayout
from tests.support.simulator.cluster.faults import PARTITIONS, SCRUBBED_S, Faults
from tests.support.simulator.cluster.member import DATA, Member
from tests.support.simulator.cluster.world import WholeWorld
from tests.support.simulator.damage import damage, replace_bad_sectors


class DamageFaults(Faults):
    """Damage comes first, while the cluster can bear it. The other faults then meet the repair."""

    def __init__(self, world: WholeWorld) -> None:
        super().__init__(world)
        self._others = self.kinds
        self.kinds = [self.bad_sector, self.damage_file, self.damage_file_while_all_are_off]
        self.lose_records = True
        self.every = 0.7

    def bad_sector(self, victim: Member) -> bool:
        """Make a sector of a segment unreadable.
        Never in one that is written to: its last page would be in the page cache."""
        logs = [(path, inode) for path, inode in victim.machine.files.walk(PARTITIONS) if path.endswith(".log")]
        sealed = [
            inode
            for (path, inode), (later, _) in pairwise(logs)
            if len(inode) and not inode.dirty and path.rpartition("/")[0] == later.rpartition("/")[0]
        ]
        if not sealed or not self._begin_damage(victim):
            return False
        inode = self.rng.choice(sealed)
        inode.spoil(self.rng.randrange(len(inode)))
        return True

    def damage_file(self, victim: Member) -> bool:
        return self._damage_after_power_loss(victim, [victim])

    def damage_file_while_all_are_off(self, victim: Member) -> bool:
        return self._damage_after_power_loss(victim, list(self.world.members.values()))

    def _damage_after_power_loss(self, victim: Member, members: list[Member]) -> bool:
        if not self._begin_damage(victim):
            return False
        for member in members:
            member.cut_power()
        self.world.note(damage(dict(victim.machine.files.walk(DATA)), NodeLayout(DATA), self.rng))
        return True

    def _begin_damage(self, victim: Member) -> bool:
        if not self._may_lose():
            return False
        for member in self.world.members.values():
            replace_bad_sectors(dict(member.machine.files.walk(DATA)))
        self.kinds = self._others
        self._found_at = self.world.clock.now + SCRUBBED_S
        victim.machine.files.excused = True  # a node does not go on without the controller's log
        return True


class DamagedDisks(WholeWorld):
    """Every partition has two or three replicas."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed, 4.0)
        self.faults = DamageFaults(self)
        self.copies = self.rng.choice([(3,), (2, 3)])
