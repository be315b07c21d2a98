"""A simulated cluster: whole nodes on machines of their own, and what must hold of them at every moment.

- After every event of a node: Raft's invariants of all its replicas.
  All nodes come to the same state at the same command (scenario 41).
- At every acknowledgement that a client gets: a majority of the partition's voters has the record on disk.
- No node ends by itself or logs an error, but for a disk that fails.
- No event of a node that is ready takes more than 50 ms of the real processor.

`world.py` draws from a seed what happens in a cluster, and `scene.py` lets a test tell it.
`settled.py` says what must hold at the end.
"""

import gc
import hashlib
import random
import sys
import threading
from collections import defaultdict, deque
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from types import FrameType
from typing import Any
from unittest import mock

from twisted.logger import LogLevel, globalLogPublisher
from twisted.trial._synctest import _logObserver

from nebula import wire
from nebula.broker.control import membership
from nebula.broker.control.assigned_replicas import AssignedReplicas
from nebula.broker.control.controller import Controller
from nebula.broker.kafka import client_sockets, connection_limits, quotas, server
from nebula.broker.process.stalls import LONG_S, STEP_S, Stack, doing, interrupt, stack_of
from nebula.broker.replicas.conditions import check_conditions, conditions_of
from nebula.broker.replicas.environment import ReplicaEnvironment
from nebula.broker.replicas.replica import Replica
from nebula.broker.settings import NodeSettings
from nebula.client.deferred import ReactorHost
from nebula.cluster.state import ClusterState
from nebula.model import GroupID, InvariantBroken, Offset
from nebula.storage.journal import JournalSettings
from nebula.storage.layout import LogLayout, NodeLayout
from nebula.supervisor.names import machine_of
from nebula.testing.history.recorder import History
from nebula.testing.storm.timeline import Timeline
from nebula.testing.storm.topics import OperatedTopic, OperatedTopics
from nebula.wire.source import FunctionSource
from tests.support.simulator.clock import SimulatedClock
from tests.support.simulator.cluster.machine import EPOCH_S, Machine, Process
from tests.support.simulator.cluster.member import DATA, Member
from tests.support.simulator.cluster.network import SimulatedNetwork
from tests.support.simulator.cluster.settled import differing, outdated_hellos, unsettled
from tests.support.simulator.cluster.users import LastReader
from tests.support.simulator.file_system import PowerLost
from tests.support.simulator.invariants import ClusterInvariants, SimulationFailed
from tests.support.simulator.journal import is_journaled

PORT = 5001
REMEMBERED = 60
"""What happened last, as the text of a failure tells it."""
MEASURING = client_sockets, connection_limits, quotas, server
"""Modules that ask the machine how long a client's request takes. Here it takes no time."""
TIME_SLICED = {
    each.__code__ for each in (AssignedReplicas._open_some, AssignedReplicas._configure_all, membership._some)
}
"""Loops that end their turn by the node's clock.
That does not advance during a simulated event, so they are no stalls."""
ONCE_PER_PROCESS = {wire._codec.__wrapped__.__code__, FunctionSource.compile.__code__}
"""Code generation. Like imports, it runs in whichever test comes first,
so it would make results depend on their order."""
EXPECTED = ("NEB-1301", "NEB-1303", "NEB-1304", "NEB-1306", "NEB-1308", "{dead_letter}")
"""Errors that nodes log of disks that fail, rot or are full, and of descriptors that have run out. Workers log their
dead letters."""
SNAPSHOT_BYTES = 600
"""So small that the controller takes a snapshot after a few commands."""
CONDITIONS_EVERY = 7
"""Events between two checks of all replicas' conditions."""
HELLOS_S = 3.0
"""Seconds within which every change of a hello has reached the peers."""
CALM_S = 90.0
"""Seconds that a cluster without faults has to settle, and clients to get their answers."""


class SimulatedCluster:
    """The nodes n1, n2 … and the network between them."""

    machines = 0
    """If it is set, the further nodes are the second workers of these first ones.
    Here they too have addresses and disks of their own."""

    retention_check_s = 1.0
    """The nodes also scrub their logs this often."""

    def __init__(self, seed: int, size: int = 3, late: str = "") -> None:
        """`late` is a node that is not there when the cluster is born."""
        self.seed = seed
        self.rng = random.Random(seed)
        self.clock = SimulatedClock()
        self.network = SimulatedNetwork(self.clock, random.Random(self.rng.random()))
        self.history = History(lambda: self.clock.now)
        self.topics = OperatedTopics(now=lambda: self.clock.now)
        self.timeline = Timeline(lambda _at, text: self.note(text), self.is_blamed, lambda: self.clock.now)
        self.users: list[Any] = []
        """All programs that ever used the cluster."""
        self.watchers: list[Callable[[], bool]] = []
        """Each is called after every event, until it returns True."""
        self.copies: tuple[int, ...] = (3,)
        """How many replicas a new topic may have."""
        self.end = float("inf")
        """When users stop to begin something."""
        self.journal = JournalSettings()
        self.events = self.acks = 0
        self.failure = ""
        self._event: FrameType | None = None
        self._stacks: list[Stack] = []
        """The event that was at work at the latest interruption, and what it did at each."""
        self._is_collecting = False
        self.trace = hashlib.sha256()
        self._notes: deque[str] = deque(maxlen=REMEMBERED)
        self._invariants = defaultdict[GroupID, ClusterInvariants](ClusterInvariants)
        self._states: dict[int, bytes] = {}
        """The cluster's state after each command, by the offset behind it."""
        at = {self._name(number): f"127.0.0.{number}" for number in range(1, size + 1)}
        late = late and self._name(int(late[1:]))
        self.bootstrap = ",".join(f"{address}:{PORT + 2000}" for address in at.values())
        self.racks = random.Random(f"{seed} racks").choice([("",), ("north", "south"), ("north", "south", "east")])
        """The nodes stand in these, one after the other."""
        self.members = {name: self._member(name, at, late) for name in at}

    def _name(self, number: int) -> str:
        return f"n{number - self.machines}.w2" if 0 < self.machines < number else f"n{number}"

    def _member(self, name: str, at: dict[str, str], late: str) -> Member:
        peers = {other: (there, PORT) for other, there in at.items() if other not in (name, late)}
        settings = NodeSettings(
            node=name,
            host=at[name],
            port=PORT,
            peers=peers,
            data_dir=DATA,
            offsets_partitions=1,
            group_initial_delay=0.0,
            retention_check=self.retention_check_s,
            leader_return=2.0,
            auto_create=False,
            rack=self.racks[int(machine_of(name)[1:]) % len(self.racks)],
        )
        member = Member(self, name, Machine(self.network, at[name], random.Random(self.rng.random())), settings)
        member.wanted = name != late
        member.machine.after_event = partial(self._check, member)
        return member

    # ── what happens ────────────────────────────────────────────────────────────────────────────────────────────────

    def note(self, text: str) -> None:
        """Remember what happens, for whoever looks into a failure."""
        self._notes.append(f"{self.clock.now:9.3f}  {text}")
        self.trace.update(self._notes[-1].encode())

    def fail(self, text: str) -> None:
        """Record a failure, which ends the run. An exception would not do, because a Deferred may swallow it."""
        self.failure = self.failure or f"at {self.clock.now:.3f} s: {text}"

    def is_blamed(self, _began: float) -> bool:
        """Must an operation have succeeded that began then, and fails now?"""
        return True

    @contextmanager
    def running(self) -> Iterator[None]:
        """Nodes run only inside of this block. :raises SimulationFailed: something did not hold."""
        kept = random.getstate()
        random.seed(self.seed)  # clients draw from it
        observer: Any = self._observe
        globalLogPublisher.addObserver(observer)
        try:
            with ExitStack() as patched:
                patched.enter_context(mock.patch.object(Controller.compact, "__defaults__", (SNAPSHOT_BYTES,)))
                environment = partial(ReplicaEnvironment, journal=self.journal)
                patched.enter_context(
                    mock.patch("nebula.broker.lifecycle.components.replicas.ReplicaEnvironment", environment)
                )
                patched.enter_context(
                    mock.patch("nebula.broker.disk.sync_modes.SLOW_FLUSH_S", 0.0015)
                )  # more worlds defer syncs
                patched.enter_context(mock.patch("nebula.cluster.transactions.delegation.MIN_PARTITIONS", 2))
                for module in MEASURING:
                    patched.enter_context(mock.patch.object(module, "perf_counter", lambda: self.clock.now))
                wall_ms = lambda _client: int((EPOCH_S + self.clock.skipped_s + self.clock.now) * 1000)  # noqa: E731
                patched.enter_context(mock.patch.object(ReactorHost, "wall_ms", wall_ms))
                patched.enter_context(mock.patch.object(ReactorHost, "random", lambda _client: random.random()))
                if threading.current_thread() is threading.main_thread() and sys.gettrace() is None:
                    interrupt(self._interrupted)
                    patched.callback(interrupt, None)
                    gc.callbacks.append(self._collecting)
                    patched.callback(gc.callbacks.remove, self._collecting)
                yield
        except SimulationFailed:
            raise
        except Exception as error:
            self.fail(f"{type(error).__name__}: {error}")
            raise SimulationFailed(self._story()) from error
        finally:
            globalLogPublisher.removeObserver(observer)
            _logObserver.flushErrors(PowerLost)  # a coroutine logs it, which a machine without power cannot
            random.setstate(kept)

    def _collecting(self, phase: str, _counts: dict[str, int]) -> None:
        self._is_collecting = phase == "start"

    def _interrupted(self, _number: int, frame: FrameType | None) -> None:
        """The process has computed for another 10 ms. An event of a node that is met at work too often is a long turn.

        Meetings are counted, not time: a pause of the machine is one meeting however long it lasts.
        The collector is not counted, because it runs the finalizers of earlier worlds' coroutines.
        """
        if self._is_collecting:
            return
        event = frame
        while event is not None and event.f_code is not Process._run.__code__:
            if event.f_code is SimulatedCluster._check.__code__ or "importlib" in event.f_code.co_filename:
                return
            if event.f_code in TIME_SLICED or event.f_code in ONCE_PER_PROCESS:
                return
            event = event.f_back
        if (
            event is None
            or event.f_locals["thread"] is not None
            or frame.f_globals.get("__name__", "").startswith("tests.")
        ):
            return
        if event is not self._event:
            self._event, self._stacks = event, []
        self._stacks.append(stack_of(frame))
        nodes = [name for name, member in self.members.items() if member.machine.process is event.f_locals["self"]]
        if nodes and len(self._stacks) > LONG_S / STEP_S:
            node = self.members[nodes[0]].node
            if node is None or not node.ready.called:
                return  # as in `StallProfiler`: a node that is starting delays no client
            if node.replicas.has_resumed_within(1.0):
                return  # it reads all that has arrived during its pause, and others lead its partitions
            self.fail(f"{nodes[0]} computed for more than {LONG_S * 1000:.0f} ms in one turn, in {doing(self._stacks)}")

    def _observe(self, event: dict[str, Any]) -> None:
        """A node, or a client, has written to its log."""
        level = event.get("log_level")
        if any(member.machine.files.dark for member in self.members.values()):
            return  # it cannot say that any more
        if self._is_collecting and "cannot reuse already awaited coroutine" in str(event.get("log_failure")):
            return  # the collector closes the coroutines of a killed process, and one's `finally` resumes another
        if "log_failure" in event or level in (LogLevel.error, LogLevel.critical):
            text = str(event.get("log_format"))
            failure = event.get("log_failure")
            detail = failure.getTraceback() if failure is not None else ""
            self.note(f"log: {text.format_map({**event}) if '{' in text else text} {detail}")
            if not text.startswith(EXPECTED):
                self.fail(f"a node or client logged an error: {self._notes[-1]}")

    def run_for(self, seconds: float) -> None:
        """Let time pass. :raises SimulationFailed: something did not hold."""
        end = self.clock.now + seconds
        while self.clock.now < end and self.clock.step():
            self._count()

    def wait(self, what: str, reached: Callable[[], object], seconds: float = CALM_S, every: int = 1) -> None:
        """Let time pass until it is `reached`, which is looked at after so many events.

        :raises SimulationFailed: something did not hold, or it is not reached in time.
        """
        end = self.clock.now + seconds
        while self.events % every or not reached():
            if self.clock.now > end or not self.clock.step():
                self.fail(f"not in {seconds:g} s: {what}. {self.explain()}")
            self._count()

    def _count(self) -> None:
        self.events += 1
        if self.watchers:
            self.watchers = [watcher for watcher in self.watchers if not watcher()]
        if self.timeline.failed:
            self.fail(self.timeline.failed[0])
        if self.failure:
            raise SimulationFailed(self._story())

    def explain(self) -> str:
        """What else is to be said if something does not happen."""
        return unsettled(self) or outdated_hellos(self)

    def _story(self) -> str:
        return "\n".join([f"seed {self.seed} {self.failure}", "What happened last:", *self._notes])

    def judge(self) -> None:
        """When nothing is broken any more: read everything back, and compare.

        :raises SimulationFailed: something did not hold.
        """
        last = LastReader(self, "the last reader")
        last.begin(last.read())
        self.wait("everything is read back", lambda: not last.works, every=10)
        # Leaderships may go back to their preferred nodes just now, and a new leader writes first.
        self.wait("the replicas agree", lambda: not unsettled(self), every=100)
        self.wait("the hellos are current", lambda: not outdated_hellos(self), HELLOS_S)
        wrong = [f"{each.rule}: {each.where}: {each.what}" for each in self.history.judge()[:10]]
        if wrong or differing(self):
            self.fail("\n".join(wrong or [differing(self)]))
            raise SimulationFailed(self._story())

    # ── checks ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def _check(self, member: Member, _process: Process) -> None:
        """After every event of a node."""
        node = member.node
        if node is None:
            return
        name = node.identity.incarnation
        fast_path = node.peers.fast_path
        for group, replica in node.replicas.groups.items():
            try:
                if self.events % CONDITIONS_EVERY == 0:
                    check_conditions(conditions_of(replica, node.replicas, fast_path and fast_path.partitions))
                if replica.take_progress is None:  # a refresh would hide the faults of replicas that lag behind C
                    self._invariants[group].check(name, replica.raft)
            except InvariantBroken as broken:
                self.fail(f"{member.name}, group {group}: {broken}")
        controller = node.view.controller
        if controller is not None and controller.applied != member.applied:
            member.applied = controller.applied
            self._compare(member.name, controller.applied, controller.state)

    def _compare(self, name: str, place: Offset, state: ClusterState) -> None:
        """A node has applied a command of the controller."""
        encoded = state.encode()
        if self._states.setdefault(place, encoded) != encoded:
            self.fail(f"{name} has another state than the others at offset {place}")
        for group, invariants in self._invariants.items():
            gone = 0 < group < state.next_group and group not in state.topics.by_group
            invariants.deleted = invariants.deleted or gone

    def acknowledged(self, topic: OperatedTopic, partition: int, value: bytes) -> None:
        """A client got an acknowledgement: a majority of the voters must have the record on disk."""
        self.acks += 1
        packed = topic.was_recompressed
        if topic.ended is not None or packed or topic.recorded.retained or topic.recorded.compacted:
            return
        replica = self.leader(topic.name, partition)
        if replica is None or topic.recorded.part(partition).trimmed:
            return
        folder = NodeLayout(DATA).log(replica.group, replica.name)
        voters = replica.raft.voters
        having = [v.node for v in voters if self._has(v.node, v.incarnation, folder, value)]
        before = replica.members.voters_before  # a response may arrive after a voter that counted was removed
        counts = len(before) > len(voters) or replica.members.since > replica.commit  # or a lagging one is being added
        had = sum(self._has(v.node, v.incarnation, folder, value) for v in before) if counts else 0
        if len(having) * 2 <= len(voters) and had * 2 <= len(before):
            self.fail(f"{replica.name}: {value[:20]!r} is acknowledged, and durable on {having} of {voters} only")

    def in_deleted(self, topic: OperatedTopic, partition: int, value: bytes) -> bool:
        """Did a deleted topic of the same name get this record? A node that is cut off goes on with one whose only
        replica it has, and clients name topics, not their ids."""
        now = self.leader(topic.name, partition)
        if now is None or topic.ended is not None:  # a late acknowledgement from the topic that it was sent to
            return False
        folder = NodeLayout(DATA).log(now.group, now.name)
        if any(self._has(voter.node, voter.incarnation, folder, value) for voter in now.raft.voters):
            return False  # the deleted topic did not acknowledge it, and the client has sent it again
        return any(
            self._has(member.name, member.node.identity.incarnation, NodeLayout(DATA).log(group, former.name), value)
            for member in self.members.values()
            if member.node is not None
            for group, former in member.node.replicas.groups.items()
            if former.name == now.name and group < now.group
        )

    def _has(self, name: str, incarnation: str, folder: str, value: bytes) -> bool:
        disk = self.members[name].disks.get(incarnation)
        if disk is None:
            return False
        if any(value in image for image in disk.durable(folder)):
            return True
        if disk.was_corrupted(folder, value):  # between the sync and the arrival of the acknowledgement
            return True
        if disk.has_flips(folder) and any(value in image for image in disk.durable(LogLayout(folder).remains)):
            return True  # in that time, the repair has set it aside
        journal = disk.root.durable[DATA.strip("/")].durable.get("journal")
        return journal is not None and is_journaled(journal.durable, value, LogLayout(folder).group)

    def leader(self, topic: str, partition: int = 0) -> Replica | None:
        """The replica that leads now, by the highest term."""
        found = [
            replica
            for member in self.members.values()
            if member.node is not None
            for replica in member.node.replicas.groups.values()
            if replica.tp == (topic, partition) and replica.leads
        ]
        return max(found, key=lambda replica: replica.raft.term, default=None)
