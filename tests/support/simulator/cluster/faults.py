"""The faults of machines under load, one at a time and several at once.

Two rules keep it to what a cluster must survive. A disk loses what it had synced only while all replicas vote,
and the one before it has everything again. And every fault ends.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING

from nebula.storage.layout import NodeLayout
from tests.support.simulator.cluster.files import MOST_OPEN, SYNC_S
from tests.support.simulator.cluster.member import DATA, Member
from tests.support.simulator.cluster.settled import unsettled, weakened
from tests.support.simulator.file_system import UNLIMITED

if TYPE_CHECKING:
    from tests.support.simulator.cluster.cluster import SimulatedCluster
    from tests.support.simulator.cluster.world import WholeWorld

PARTITIONS = NodeLayout(DATA).partitions
SCRUBBED_S = 8.0
"""In this time a node reads all that it has for damage."""
EVERY_S = (0.7, 1.5, 3.0)
"""Seconds between two faults, about; each world has one of these."""


def heal(cluster: SimulatedCluster) -> None:
    """Everything works again."""
    cluster.network.repair()
    for member in cluster.members.values():
        files, process = member.machine.files, member.machine.process
        files.fuse, files.capacity, files.most, files.sync_s, files.failing = 0, UNLIMITED, MOST_OPEN, SYNC_S, False
        member.machine.wrong_by = 0.0
        if process is not None and process.stands_still:
            process.go_on()


class Faults:
    """The faults of one world."""

    def __init__(self, world: WholeWorld) -> None:
        self.world = world
        self.rng = world.rng
        self.on = False
        self.began: float | None = None
        self.ended: float | None = None
        """When the last fault was over."""
        self.counts: dict[str, int] = {}
        kinds: tuple[Callable[[Member], bool], ...] = (
            self.kill, self.cut_power, self.freeze, self.cut_off, self.restart, self.fail_syncs, self.slow_disk,
            self.fill_disk, self.wipe, self.cut_power_soon, self.rot, self.set_clock, self.take_descriptors,
            self.all_lose_power,
        )  # fmt: skip
        self.kinds = [kind for kind in kinds if self.rng.random() < 0.5]
        self.lose_records = self.wipe in self.kinds or self.rot in self.kinds
        """May a disk lose what it had synced? Then one replica is too few."""
        self._found_at = 0.0
        """When the last damage has surely been found."""
        self.every = self.rng.choice(EVERY_S)

    def begin(self) -> None:
        self.on, self.began = True, self.world.clock.now
        self._wait()

    def _wait(self) -> None:
        self.world.clock.later(self.rng.expovariate(1 / self.every), self._strike)

    def _strike(self) -> None:
        if not self.on:
            return
        self._wait()
        if self.kinds:
            kind, victim = self.rng.choice(self.kinds), self.rng.choice(list(self.world.members.values()))
            if victim.runs and kind(victim):
                name = kind.__name__
                self.counts[name] = self.counts.get(name, 0) + 1
                self.world.note(f"fault: {name.replace('_', ' ')} {victim.name}")

    def rot_at_rest(self) -> None:
        """Damage one replica of a partition that sleeps.
        Nobody writes there again, so nothing but the repair itself wakes it."""
        members = [member for member in self.world.members.values() if member.runs]
        held = [
            (member, replica)
            for member in members
            if member.node is not None
            for replica in member.node.replicas.dormant()
            if len(replica.raft.voters) > 1 and replica.log.end().offset
        ]
        if not held or unsettled(self.world):
            return
        member, replica = self.rng.choice(held)
        folder = NodeLayout(DATA).log(replica.group, replica.name)
        logs = [inode for path, inode in member.machine.files.walk(folder) if path.endswith(".log") and len(inode)]
        if not logs:
            return  # retention has deleted all records
        inode = self.rng.choice(logs)
        inode.flip(self.rng.randrange(len(inode)), self.rng.randrange(8))
        self.world.note(f"fault: rot in {replica.name}, which sleeps on {member.name}")

    def heal(self) -> None:
        """There are no more faults."""
        self.on, self.ended = False, self.world.clock.now
        heal(self.world)

    def _may_lose(self) -> bool:
        """May a disk lose records that it had synced?"""
        return self.world.clock.now >= self._found_at and not weakened(self.world)

    def _later(self, seconds: float, call: Callable[[], None]) -> bool:
        self.world.clock.later(seconds, call)
        return True

    # ── the faults; each says whether it happened ───────────────────────────────────────────────────────────────────

    def kill(self, victim: Member) -> bool:
        victim.kill()
        return True

    def cut_power(self, victim: Member) -> bool:
        """Sometimes the power fails again during the next start, which replays the journal."""
        victim.cut_power()
        victim.machine.files.fuse = self.rng.choice([0, 0, 4, 8, 16])
        return True

    def cut_power_soon(self, victim: Member) -> bool:
        """In the middle of something: between two changes that belong together, on whichever thread."""
        victim.machine.files.fuse = self.rng.choice([1, 3, 10, 30, 100])
        return True

    def rot(self, victim: Member) -> bool:
        """Flip a bit in a log, while all others have what it holds."""
        files = victim.machine.files
        logs = [(path, len(inode)) for path, inode in files.walk(PARTITIONS) if path.endswith(".log") and len(inode)]
        if not logs or not self._may_lose():
            return False
        self._found_at = self.world.clock.now + SCRUBBED_S
        files.excused = True  # a node does not go on without the controller's log
        path, size = self.rng.choice(logs)
        files.flip(path, self.rng.randrange(size), self.rng.randrange(8))
        return True

    def all_lose_power(self, _victim: Member) -> bool:
        for member in self.world.members.values():
            member.cut_power()
        return True

    def restart(self, victim: Member) -> bool:
        victim.restart()
        return True

    def freeze(self, victim: Member) -> bool:
        process = victim.machine.process
        assert process is not None
        process.stand_still()
        return self._later(self.rng.choice([0.3, 1.5, 4.0]), lambda: process.go_on() if process.stands_still else None)

    def cut_off(self, victim: Member) -> bool:
        """From some others or all, one way or both."""
        here = victim.machine.address
        there = [other.machine.address for other in self.world.members.values() if other is not victim]
        some = self.rng.sample(there, self.rng.randint(1, len(there))) if there else []
        out, back = {(here, other) for other in some}, {(other, here) for other in some}
        cuts = self.rng.choice([out, back, out | back, out | back])
        self.world.network.cuts |= cuts
        return self._later(self.rng.uniform(0.3, 6.0), lambda: self.world.network.cuts.difference_update(cuts))

    def fail_syncs(self, victim: Member) -> bool:
        victim.machine.files.failing = victim.machine.files.excused = True
        return True

    def slow_disk(self, victim: Member) -> bool:
        files = victim.machine.files
        files.sync_s = self.rng.choice([0.01, 0.1, 0.5])
        return self._later(self.rng.uniform(0.5, 5.0), lambda: setattr(files, "sync_s", SYNC_S))

    def fill_disk(self, victim: Member) -> bool:
        if victim.node is not None and victim.node.drain.space.is_disk_full:
            return False  # that would take the ballast's space too, without which a node has to stop
        files = victim.machine.files
        files.capacity = files.used() + self.rng.choice([0, 500, 5000, 1 << 20])
        return self._later(self.rng.uniform(0.5, 5.0), lambda: setattr(files, "capacity", UNLIMITED))

    def take_descriptors(self, victim: Member) -> bool:
        files = victim.machine.files
        files.most = files.opened + self.rng.choice([0, 1, 5])
        return self._later(self.rng.uniform(0.5, 5.0), lambda: setattr(files, "most", MOST_OPEN))

    def set_clock(self, victim: Member) -> bool:
        victim.machine.wrong_by = self.rng.choice([-3600.0, -5.0, 5.0, 3000.0])
        return self._later(self.rng.uniform(0.5, 5.0), lambda: setattr(victim.machine, "wrong_by", 0.0))

    def wipe(self, victim: Member) -> bool:
        if not self._may_lose():
            return False
        victim.wipe(quietly=self.rng.random() < 0.5)
        return True
