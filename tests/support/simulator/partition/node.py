"""One node of a simulated cluster with a single group: the production host of replicas over a simulated disk."""

import random
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred, fail

from nebula.broker.disk.space import Space
from nebula.broker.replicas.environment import ReplicaEnvironment
from nebula.broker.replicas.host import ReplicaHost
from nebula.broker.replicas.replica import Replica
from nebula.broker.upkeep.cleaner import Cleaner
from nebula.model import GroupID, NebulaError, Voter
from nebula.raft import codec
from nebula.storage import CorruptLog
from nebula.storage.disk import is_full
from nebula.storage.layout import NodeLayout
from tests.support.simulator.calls import calls_through
from tests.support.simulator.clock import BootClock
from tests.support.simulator.disk import SimulatedDisk
from tests.support.simulator.file_system import PowerLost
from tests.support.simulator.invariants import SimulationFailed
from tests.support.simulator.partition.background import SimulatedBackground
from tests.support.simulator.partition.fullness import BALLAST, ROOM
from tests.support.simulator.partition.syncer import SimulatedSyncer

if TYPE_CHECKING:
    from tests.support.simulator.partition.world import World

GROUP: GroupID = 1
TICK = 0.02
CHECKPOINT_BYTES = 4096
"""Bytes written between two checkpoints: few, so that crashes hit every step of one."""


class SimulatedNode:
    """One node: its disk survives a crash, and the rest of it does not."""

    def __init__(self, world: World, name: str) -> None:
        self.world = world
        self.voter = Voter(name, f"disk-{name}")
        self.disk = SimulatedDisk()
        self.path = NodeLayout(f"/{name}").log(GROUP, "p")
        self.journal_path = NodeLayout(f"/{name}").journal
        self.up = False
        self.boot = 0
        self._marks_at = 0.0
        self.replica: Replica | None = None
        self.cleaner: Cleaner
        self.heard: dict[str, float] = {}
        self.rotten = self.rotting = False
        """A durable bit has flipped. `rotting`: the running node does not know it yet.
        `rotten`: it waits for the leader's copy."""
        self.was_damaged = False
        """One of its files was damaged once (`damage.py`). Any later start may be the first to notice."""

    def start(self) -> None:
        """Start the node. If its disk is too full for that, or the power fails meanwhile, try again later."""
        self.boot += 1
        self.up = True
        self.rotten, self.rotting = self.rotten or self.rotting, False
        try:
            self._start()
        except PowerLost:
            self.crash()
            self.world.clock.later(0.01, lambda: None if self.up else self.start())
        except OSError as error:
            if not is_full(error):
                raise
            self.up = False
            self.world.clock.later(0.3, lambda: None if self.up else self.start())

    def _start(self) -> None:
        world, disk = self.world, self.disk
        self.heard = {}
        self.peer_calls = calls_through(self.call, self.voter.node)
        self._space = Space(disk, f"/{self.voter.node}", ballast=BALLAST, margin=ROOM)
        self._space.begin()
        environment = ReplicaEnvironment(
            disk=disk,
            directory=f"/{self.voter.node}",
            peers=self,
            log_syncs=SimulatedSyncer(world.rng, self.later),
            ballot_syncs=SimulatedSyncer(world.rng, self.later),
            at_turn_end=self._at_turn_end,
            clock=lambda: world.clock.now,
            rng=random.Random(world.rng.random()),
            space=self._space,
            background=SimulatedBackground(world.clock, world.rng.random(), self.guarded),
            removals=SimulatedBackground(world.clock, world.seed + self.boot / 1000, self.guarded),
            journal=world.journal,
            timers=BootClock(world.clock, self.later),
            verify=world.verify,
        )
        disk.fuse = world.rng.choice([0, 0, 0, 1, 3, 9, 27]) if world.faults_on else 0  # the host replays the journal
        try:
            self.host = ReplicaHost(self.voter, environment, world.settings, self._failed, self._broken)
        finally:
            disk.fuse, disk.dark = 0, False
        self.host.serve_peers(self.peer_calls)
        if world.cleaning is not None:
            world.cleaning.attend(self)
        replica = self.host.replicas.open(GROUP, "p", world.voters, world.place, world.segment_bytes)
        if replica.log.quarantine is not None and not (self.rotten or self.was_damaged):
            raise SimulationFailed(f"seed {world.seed}: {self.voter.node}: it mistakes a torn tail for bit rot")
        self.rotten = replica.log.quarantine is not None
        self.replica = replica
        if world.cleaning is not None:
            world.cleaning.started(self, replica)
        self._tick(self.boot)

    def later(self, delay: float, call: Callable[[], None]) -> None:
        self.world.clock.later(delay, self.guarded(call))

    def _at_turn_end(self, call: Callable[[], None]) -> None:
        producing = self.world.producing
        self.later(producing.turn() if producing is not None else 0.0, call)

    def guarded(self, call: Callable[[], None]) -> Callable[[], None]:
        boot = self.boot

        def run() -> None:
            self.world.acting = self
            try:
                if self.up and self.boot == boot:
                    call()
            except OSError as error:
                self._failed(error)

        return run

    def _broken(self, replica: Replica, error: BaseException) -> None:
        """A read or a peer has found bit rot.
        Restart the node, so that the log is checked whole, as `broker/replicas/repair.py` does."""
        if not (self.rotting and isinstance(error, CorruptLog)):
            raise error
        self.up, self.replica = False, None
        self.world.restart_soon(self)

    def _failed(self, error: BaseException) -> None:
        """A sync failed: the process ends and is started again. The page cache stays, and hides what the disk lacks."""
        if not self.disk.failing:
            raise SimulationFailed(f"seed {self.world.seed}: {self.voter.node}: {error!r}") from error
        self.up, self.replica, self.disk.failing = False, None, False
        self.world.restart_soon(self)

    def _tick(self, boot: int) -> None:
        self.world.acting = self
        if self.up and self.boot == boot and self.replica is not None:
            self.host.tick() if self.world.links is not None else self.host.replicas.tick()
            if self._space.tick():
                self.host.replicas.resume()
            if self.world.clock.now >= self._marks_at:
                self._marks_at = self.world.clock.now + self.world.marks_every_s
                self.host.replicas.checkpoint(CHECKPOINT_BYTES)
            self.replica.configure(segment_bytes=self.world.segment_bytes, min_durable=1, caching=self.world.caching)
            self.host.drain.tick()
            self.rotten = self.rotten and self.replica.log.quarantine is not None
            self.world.clock.later(TICK, lambda: self._tick(boot))

    def crash(self) -> None:
        """Cut the power: any part of what was not synced may be lost. With `caching` or `rot` only the process dies."""
        self.up = self.disk.failing = False
        self.replica = None
        if self.world.caching:  # the page cache must survive
            return
        if self.world.rot:  # nothing written is lost, so the log's mark is exact, and no torn tail can look like rot
            return self._rot()
        self.disk.crash(random.Random(self.world.rng.random()))

    def _rot(self) -> None:
        """Perhaps flip one bit of a segment, as `flip` does."""
        if self.world.rng.random() < 0.5:
            self.rotten = self.flip() or self.rotten

    def flip(self) -> bool:
        """Flip one bit of a segment, unless a node waits for repair already: only a minority may be
        damaged. True if it did."""
        rng, images = self.world.rng, [i for i in self.disk.durable_files(self.path + "/", ".log")[-2:] if len(i)]
        if not images or any(n.rotten or n.rotting for n in self.world.nodes.values()):
            return False
        image = rng.choice(images)
        image.flip(rng.randrange(len(image)), rng.randrange(8))
        return True

    def send(self, to: Voter, group: GroupID, message: Any) -> None:
        self.world.transmit(self, to, b"".join(map(bytes, codec.encode(group, message))))

    def flush(self) -> None:
        """Does nothing, because `send` does not hold messages back."""

    def connected(self, voter: Voter) -> bool:
        return self.world.links is None or self.world.links.connected(self, voter.node)

    def call(self, name: str, method: str, params: Any) -> Deferred[Any]:
        if self.world.links is None:
            return fail(NebulaError("only Raft's messages are simulated here"))
        return self.world.links.call(self, name, method, params)

    def beat(self) -> None:
        if self.world.links is not None:
            self.world.links.beat(self)

    def receive(self, sender: Voter, data: bytes) -> None:
        self.world.acting = self
        if self.up:
            group, message = codec.decode(memoryview(bytearray(data)))
            self.host.replicas.step(sender, group, message)
