"""Retention in a simulated cluster: who wants records gone, jobs in simulated steps,
and what must hold of a log's start."""

import random
from collections.abc import Callable
from typing import TYPE_CHECKING

from nebula.broker.process.jobs import Job, JobCallback
from nebula.broker.upkeep.cleaner import Cleaner
from nebula.model import NebulaError, Offset
from tests.support.simulator.threads import check_job

if TYPE_CHECKING:
    from nebula.broker.replicas.replica import Replica
    from tests.support.simulator.partition.node import SimulatedNode
    from tests.support.simulator.partition.world import World


class SteppedJobs:
    """Each step of a job at a simulated time: crashes and everything else happen in between."""

    def __init__(
        self, later: Callable[[float, Callable[[], None]], None], strike: Callable[[], None], rng: random.Random
    ) -> None:
        """`later` calls what the node is still there for; `strike` ends the node."""
        self._later = later
        self._strike = strike
        self._rng = rng
        self.deadly = 0.0
        """Part of all steps that are a node's last."""

    def run[R](self, job: Job[R], done: JobCallback[R]) -> Callable[[], None]:
        """Begin with the first step in a moment."""
        check_job(job)
        self._soon(job, done)
        return lambda: None

    def _soon[R](self, job: Job[R], done: JobCallback[R]) -> None:
        self._later(self._rng.expovariate(1 / 0.002), lambda: self._step(job, done))

    def _step[R](self, job: Job[R], done: JobCallback[R]) -> None:
        try:
            next(job)
        except StopIteration as over:
            return done(over.value, None)
        except Exception as error:
            return done(None, error)
        if self._rng.random() < self.deadly:
            self._strike()
        self._soon(job, done)


class Cleaning:
    """What the clients and the clocks of one world want deleted, drawn from a seed of its own."""

    def __init__(self, world: World) -> None:
        self._world = world
        self.rng = random.Random(world.seed * 7919 + 1)
        self.every = self.rng.choice([0.05, 0.3, 1.0])
        """Seconds between deletions, on average."""
        self.promised: Offset = 0
        """The furthest start that a caller was told of: no answer may be below it from then on."""
        self.asked: Offset = 0
        self.deletions = 0
        self._starts: dict[str, tuple[int, Offset]] = {}

    def attend(self, node: SimulatedNode) -> None:
        """A node starts: its replica will be cleaned."""
        jobs = SteppedJobs(node.later, lambda: self._world.strike(node), self.rng)
        node.cleaner = Cleaner(jobs, node.host.drain.call_replica, lambda p: node.replica is p)
        node.host.replicas.listen(node.cleaner)

    def started(self, node: SimulatedNode, replica: Replica) -> None:
        """The node's replica is open."""
        node.cleaner.start_lags(replica)

    def begin(self) -> None:
        """The first deletion, and from it on the next."""
        self._world.clock.later(self.rng.expovariate(1 / self.every), self._delete)

    def _delete(self) -> None:
        world, rng = self._world, self.rng
        if world.clock.now >= world.seconds:
            return
        self.begin()
        serving = [n.replica for n in world.nodes.values() if n.up and n.replica is not None and n.replica.serving]
        if not serving:
            return
        replica = rng.choice(serving)
        low, high = replica.log_start, replica.high_watermark
        before = rng.choice([low, high, rng.randint(low, high), rng.randint(low, high)])
        self.asked = max(self.asked, before)
        replica.delete_records(before).addCallbacks(self._deleted, lambda failure: failure.trap(NebulaError))

    def _deleted(self, start: Offset) -> None:
        self.promised = max(self.promised, start)
        self.deletions += 1

    def check(self, name: str, boot: int, replica: Replica) -> str:
        """What is wrong with a replica's start, if anything."""
        start, seen = replica.log.log_start, self._starts.get(name)
        self._starts[name] = boot, start
        if seen is not None and seen[1] > start:
            return f"{name}: the log's start went back from {seen[1]} to {start}"
        if start > self.asked:
            return f"{name}: the log begins at {start}, nobody asked for more than {self.asked}"
        return ""

    def check_end(self) -> str:
        """After healing: a promised start is everybody's."""
        for name, node in self._world.nodes.items():
            assert node.replica is not None
            if node.replica.log_start < self.promised:
                return f"{name} begins at {node.replica.log_start}, {self.promised} was promised"
        return ""
