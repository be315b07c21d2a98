"""Whole clusters in one process from one seed: the production drain, Raft and storage in a simulated world.

Simulated are the reactor (a heap of events), the sockets (which lose, repeat and reorder messages), the commit threads
and the files (with one image that programs see, and one that is durable). After every event the Raft invariants of
every replica are checked. At every acknowledgement a majority of voters must have the batch in its *durable* image. At
the end, when all faults are over, replicas must be byte-equal, with every acknowledged batch once, at the offset that
was acknowledged. The same seed gives the same trace.
"""

import hashlib
import random
from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import suppress

from nebula.broker.replicas.replica import Replica
from nebula.model import START, InvariantBroken, NebulaError, NotLeading, Offset, Position, TopicPartition, Voter
from nebula.raft import ChangeRefused, RaftNode, RaftSettings
from nebula.records.batch import read_header, walk
from nebula.records.record import build_batch
from tests.support.simulator.clock import SimulatedClock
from tests.support.simulator.invariants import ClusterInvariants, SimulationFailed, batches_from
from tests.support.simulator.journal import is_journaled, tiny_journal
from tests.support.simulator.partition.cleaning import Cleaning
from tests.support.simulator.partition.fullness import Fullness
from tests.support.simulator.partition.links import Links
from tests.support.simulator.partition.node import SimulatedNode
from tests.support.simulator.partition.producing import Producing


class World:
    """A cluster, its network, its clients and its faults, all drawn from one seed."""

    place: TopicPartition | None = None  # what its one group replicates, where that matters
    marks_every_s = 0.0  # between a node's writes of marks and checkpoints; 0: at every tick
    links: Links | None = None  # with them the group becomes steady

    def __init__(
        self,
        seed: int,
        *,
        seconds: float = 20.0,
        turmoil: bool = False,
        cleaning: bool = False,
        rot: bool = False,
        caching: bool = False,
        full: bool = False,
        producing: bool = False,
        failing: bool = False,
    ) -> None:
        """
        :param turmoil: candidates compete all the time, and nodes die right after a vote or a victory.
        :param cleaning: records are deleted all the time.
        :param rot: bits flip in the logs, at one node at a time. Never in a cluster of one, which could not repair it.
        :param caching: the topic has write.caching. Processes die, and the power is never cut.
        :param full: disks fill up, and get room again.
        :param failing: now and then a sync fails. The next start finds data in the page cache that the disk lacks.
        :param producing: the clients are idempotent producers (`tests.support.simulator.partition.producing`).
        """
        self.seed = seed
        self.rng = random.Random(seed)
        self.clock = SimulatedClock()
        size = self.rng.choice([1, 3, 3, 3, 3, 5])
        self.voters = tuple(Voter(f"n{i}", f"disk-n{i}") for i in range(1, size + 1))
        self.segment_bytes = self.rng.choice([2048, 8192, 1 << 20])
        self.journal = tiny_journal(self.rng)
        self.loss, self.repeat = self.rng.choice([0.0, 0.0, 0.02, 0.1]), self.rng.choice([0.0, 0.05])
        self.delay = self.rng.choice([0.0005, 0.003, 0.02])
        self.crash_every = self.rng.choice([0.0, 2.0, 5.0])
        self.cut_every = self.rng.choice([0.0, 2.0, 5.0])
        self.seconds = seconds
        self.settings = RaftSettings(election_timeout=1.0, heartbeat=0.1)
        self.slow = 0.0
        """The share of messages that take ten times as long."""
        self.turmoil = turmoil
        self.rot = self.verify = rot and size > 1
        self.caching, self.failing = caching, failing
        if failing:
            self.crash_every = 1.0
        if turmoil:
            self._draw_turmoil()
        self.producing = Producing(self) if producing else None
        if self.producing is not None:
            self.voters = tuple(Voter(f"n{i}", f"disk-n{i}") for i in range(1, self.producing.size + 1))
        self.nodes = {v.node: SimulatedNode(self, v.node) for v in self.voters}
        self.cuts: set[tuple[str, str]] = set()
        self.acked: dict[int, tuple[int, bytes]] = {}
        self.published = 0
        self.faults_on = True
        self.failure = ""
        """The first check that failed. It is kept here, because a Deferred may swallow an exception."""
        self.trace = hashlib.sha256()
        self.events = 0
        self.acting: SimulatedNode | None = None
        """The node that the present event belongs to; None if it may concern them all."""
        self._invariants = ClusterInvariants()
        self._moments: dict[str, tuple[int, Voter | None, str, Position]] = {}
        self.cleaning = Cleaning(self) if cleaning else None
        self.fullness = Fullness(self) if full else None

    def _draw_turmoil(self) -> None:
        rng = self.rng
        self.voters = tuple(Voter(f"n{i}", f"disk-n{i}") for i in range(1, rng.choice([3, 3, 5]) + 1))
        self.delay = rng.choice([0.003, 0.01, 0.03])
        self.settings = RaftSettings(
            election_timeout=rng.choice([0.06, 0.12, 0.2]), heartbeat=0.03, run_bytes=rng.choice([100, 1000, 1 << 20])
        )
        self.loss, self.repeat, self.slow = rng.choice([0.0, 0.05]), rng.choice([0.0, 0.5]), rng.choice([0.0, 0.2])
        self.cut_every = rng.choice([0.0, 0.0, 2.0])

    # ── network ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def transmit(self, sender: SimulatedNode, to: Voter, data: bytes) -> None:
        target = self.nodes.get(to.node)
        if target is None or (sender.voter.node, to.node) in self.cuts:
            return
        copies = 1 + (self.faults_on and self.rng.random() < self.repeat)
        if self.faults_on and self.rng.random() < self.loss:
            copies -= 1
        for _ in range(copies):
            delay = self.rng.expovariate(1 / self.delay)
            if self.slow and self.rng.random() < self.slow:
                delay *= 10
            self.clock.later(delay, lambda: target.receive(sender.voter, data))

    # ── faults ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def _crash_some(self) -> None:
        if not self.faults_on:
            return
        self.clock.later(self.rng.expovariate(1 / self.crash_every), self._crash_some)
        alive = [n for n in self.nodes.values() if n.up]
        victims = alive if self.rng.random() < 0.1 else alive and [self.rng.choice(alive)]
        for node in victims or []:
            if self.failing and self.rng.random() < 0.6:
                node.disk.failing = True
            else:
                node.crash()
                self.restart_soon(node)

    def restart_soon(self, node: SimulatedNode) -> None:
        """Start `node` again within three seconds, unless it is up by then."""
        self.clock.later(self.rng.uniform(0.01, 3.0), self._starter(node))

    def strike(self, node: SimulatedNode) -> None:
        """Crash `node` now, if faults are on, and start it again soon."""
        if self.faults_on and node.up:
            node.crash()
            self.clock.later(self.rng.uniform(0.01, 0.5), self._starter(node))

    def _starter(self, node: SimulatedNode) -> Callable[[], None]:
        return lambda: None if node.up else node.start()

    def _rot_some(self) -> None:
        """Flip bits on the disks of running nodes, again and again."""
        if self.faults_on:
            self.clock.later(self.rng.expovariate(1.0), self._rot_some)
            node = self.rng.choice(list(self.nodes.values()))
            node.rotting = node.rotting or (node.up and node.flip())

    def _cut_some(self) -> None:
        self.cuts.clear()
        if not self.faults_on:
            return
        self.clock.later(self.rng.expovariate(1 / self.cut_every), self._cut_some)
        names = list(self.nodes)
        lonely = self.rng.choice(names)
        for other in names:
            if other != lonely and self.rng.random() < 0.8:
                self.cuts.add((lonely, other))
                if self.rng.random() < 0.7:
                    self.cuts.add((other, lonely))

    def reelect_often(self) -> World:
        """Let the leaders of a world that has not run yet name their members in term markers, again and again."""
        self.clock.later(0.5, self._reelect)
        return self

    def _reelect(self) -> None:
        if self.faults_on:
            self.clock.later(self.rng.expovariate(5.0), self._reelect)
        for node in self.nodes.values():
            if node.up and node.replica is not None and node.replica.serving:
                with suppress(NotLeading, ChangeRefused):
                    node.replica.members.change(set(self.voters), set(), in_marker=True)

    # ── clients ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def _publish(self) -> None:
        if self.clock.now < self.seconds:
            self.clock.later(self.rng.expovariate(50.0), self._publish)
        leaders = [n for n in self.nodes.values() if n.up and n.replica is not None and n.replica.leads]
        if not leaders:
            return
        node = self.rng.choice(leaders)
        serial, self.published = self.published, self.published + 1
        batch = self._batch(serial)
        assert node.replica is not None
        try:
            waiter = node.replica.append(batch, read_header(batch))
        except NebulaError:
            return
        waiter.addCallbacks(lambda offset: self._acknowledged(serial, offset, batch), lambda f: f.trap(NebulaError))

    def _batch(self, serial: int) -> bytearray:
        sizes = [0, 10, 300] if not self.failing else [300, 1500]  # a write to a lost sector would save it
        value = b"%d:" % serial + b"x" * self.rng.choice(sizes)
        records = [(None, value, (), 0)] * self.rng.choice([1, 1, 3])
        return build_batch(records)

    def _acknowledged(self, serial: int, offset: int, batch: bytearray) -> None:
        self.acked[serial] = (offset, bytes(batch))
        self.check_durable(str(serial), offset, bytes(batch))

    def check_durable(self, name: str, offset: Offset, batch: bytes) -> None:
        """Check that a majority has on disk what is acknowledged now."""
        holders = [n for n in self.nodes.values() if self._durable(n, batch)]
        if len(holders) * 2 <= len(self.nodes):
            self.blame(f"batch {name} acknowledged at {offset}, durable on {[n.voter.node for n in holders]} only")

    def blame(self, text: str) -> None:
        """Record that a check failed. The run ends after the present event."""
        self.failure = self.failure or f"seed {self.seed} at {self.clock.now:.3f} s: {text}"

    def _durable(self, node: SimulatedNode, batch: bytes) -> bool:
        if node.rotten or node.rotting or node.disk.has(node.path, batch, durable=not self.caching):
            return True
        return any(is_journaled(image.durable, batch) for image in node.disk.durable_files(node.journal_path, ""))

    # ── run and check ───────────────────────────────────────────────────────────────────────────────────────────────

    def run(self) -> str:
        """Run the seed, and return the hash of its trace. :raises SimulationFailed: a check failed."""
        for node in self.nodes.values():
            node.start()
        if self.crash_every:
            self.clock.later(self.crash_every, self._crash_some)
        if self.rot:
            self.clock.later(1.0, self._rot_some)
        if self.cut_every and len(self.nodes) > 1:
            self.clock.later(self.cut_every, self._cut_some)
        self.clock.later(0.5, self._publish if self.producing is None else self.producing.begin)
        if self.cleaning is not None:
            self.cleaning.begin()
        if self.fullness is not None:
            self.fullness.begin()
        self._until(self.seconds)
        self.faults_on = False
        self.cuts.clear()
        if self.fullness is not None:
            self.fullness.end()
        for node in self.nodes.values():
            node.disk.failing = False
            if not node.up or node.rotting:  # a start finds the damage, as the scrubber would
                node.start()
        self._until(self.seconds + 30, self._converged)
        self._check_end()
        return self.trace.hexdigest()

    def _until(self, end: float, reached: Callable[[], bool] | None = None) -> None:
        self._check_nodes(self.nodes.values())  # they may have been started since the last event
        while self.clock.now < end and self.clock.step():
            self.events += 1
            self._check_event()
            if self.failure:
                raise SimulationFailed(self.failure)
            if reached is not None and self.events % 50 == 0 and reached():
                return

    def _check_event(self) -> None:
        acting, self.acting = self.acting, None
        self._check_nodes(self.nodes.values() if acting is None else (acting,))

    def _check_nodes(self, nodes: Iterable[SimulatedNode]) -> None:
        for node in nodes:
            if node.up and node.replica is not None:
                self._check_node(node, node.replica)

    def _check_node(self, node: SimulatedNode, replica: Replica) -> None:
        raft, name = replica.raft, node.voter.node
        try:
            changed = self._invariants.check(name, raft)
        except InvariantBroken as broken:
            self._fail(f"{name}: {broken}")
        wrong = self.cleaning.check(name, node.boot, replica) if self.cleaning is not None else ""
        if wrong:
            self._fail(wrong)
        if changed:
            state = (node.boot, raft.term, raft.commit)
            self.trace.update(repr((round(self.clock.now, 6), name, state, raft.role)).encode())
            if self.turmoil and self.faults_on:
                self._disturb(node, raft)

    def _disturb(self, node: SimulatedNode, raft: RaftNode) -> None:
        """Crash or cut off a node in the moments that matter: right after a vote, a victory, or a leader's commit."""
        moment = (raft.term, raft.ballot.voted_for, raft.role, raft.commit if raft.role == "leader" else START)
        before, self._moments[node.voter.node] = self._moments.get(node.voter.node), moment
        if before is None or moment == before or raft.ballot.voted_for is None:
            return
        voted, won = moment[:2] != before[:2], raft.role == "leader" and before[2] != "leader"
        if won and self.rng.random() < 0.4:
            self._mute(node.voter.node)
        elif self.rng.random() < (0.4 if voted or won else 0.05):
            self._kill_soon(node)

    def _mute(self, name: str) -> None:
        """Lose everything that `name` sends for a while, so that nobody else gets a new leader's entries."""
        ways = {(name, other) for other in self.nodes if other != name}
        self.cuts |= ways
        self.clock.later(self.rng.choice([0.05, 0.3]), lambda: self.cuts.difference_update(ways))

    def _kill_soon(self, node: SimulatedNode) -> None:
        """Crash `node` before its sync is over, or a little later.
        Restart it at once, or when another node may lead."""
        boot = node.boot

        def kill() -> None:
            if node.up and node.boot == boot and self.faults_on:
                node.crash()
                self.clock.later(self.rng.choice([0.0005, 0.02, 0.2]) * self.rng.uniform(0.5, 2), self._starter(node))

        self.clock.later(self.rng.choice([0.0002, 0.0002, 0.005, 0.05]) * self.rng.random(), kill)

    def _converged(self) -> bool:
        partitions = [n.replica for n in self.nodes.values() if n.replica is not None]
        ends = {(p.raft.commit, p.log.end(), p.log.log_start) for p in partitions}
        if self.producing is not None and self.producing.unanswered():
            return False
        return len(partitions) == len(self.nodes) and len(ends) == 1 and any(p.serving for p in partitions)

    def _check_end(self) -> None:
        if not self._converged():
            places = {n.voter.node: str(n.replica.raft.commit) for n in self.nodes.values() if n.replica}
            self._fail(f"not converged 30 s after healing: {places}")
        wrong = self.cleaning.check_end() if self.cleaning is not None else ""
        if wrong:
            self._fail(wrong)
        self._check_contents(max(n.replica.log.log_start for n in self.nodes.values() if n.replica is not None))

    def _check_contents(self, start: Offset) -> None:
        contents = {n.voter.node: batches_from(n.replica.log, start) for n in self.nodes.values()}
        first = next(iter(contents.values()))
        for name, content in contents.items():
            if content != first:
                self._fail(f"{name} differs from the others at the end")
        wrong = self.producing.check_end(first) if self.producing is not None else ""
        if wrong:
            self._fail(wrong)
        stored = Counter(first[at : at + header.size] for at, header in walk(first))
        for serial, (offset, batch) in self.acked.items():
            header = read_header(batch)
            if header.base_offset != offset:
                self._fail(f"batch {serial} was acknowledged at {offset}, and its header says {header.base_offset}")
            if header.end_offset > start and stored[batch] != 1:
                self._fail(f"batch {serial} acknowledged at {offset} is stored {stored[batch]} times")

    def _fail(self, text: str) -> None:
        self.blame(text)
        raise SimulationFailed(self.failure)
