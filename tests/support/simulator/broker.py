"""ManualBroker: a node that is a cluster by itself, from its disk up to what clients ask, in the hand of a test.

Every part is the production's. Time, the ends of turns, sockets and other nodes are the test's.
"""

import random
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from nebula import wire
from nebula.broker.calls.peer_calls import PeerCalls
from nebula.broker.control.identity import Identity
from nebula.broker.control.membership import ClusterMembership
from nebula.broker.kafka.connection import ANONYMOUS, Caller
from nebula.broker.kafka.host import ServiceHost
from nebula.broker.kafka.server import ClientProtocol, NodeServer
from nebula.broker.replicas.environment import Hello, Syncer
from nebula.broker.settings import load_settings
from nebula.cluster.commands import CreateTopic, RegisterNode
from nebula.levels import NEWEST, Level
from nebula.model import Buffer, NodeName, Voter
from nebula.storage.disk import Disk
from nebula.storage.layout import NodeLayout
from tests.support.simulator.host import ME, ManualHost
from tests.support.simulator.threads import JobsAtOnce

STEP_S = 0.1
"""Seconds between two ticks of a node in hand."""


class TurnClock(Clock):
    """A clock that is a reactor whose turns end when the test says so."""

    def __init__(self, turns: list[Callable[[], None]]) -> None:
        super().__init__()  # type: ignore[no-untyped-call]
        self.at_turn_end = turns.append

    def wall_ms(self) -> int:
        return 1000

    def doubt_ms(self) -> int:
        return 0

    def turn(self) -> None:
        """Make the calls that are due now, and not those that they ask for."""
        due, self.calls = self.calls, []
        for call in due:
            call.called = 1
            call.func(*call.args, **call.kw)


class ManualClient(ClientProtocol):
    """A client's connection without a socket. It keeps its answers."""

    def __init__(self, server: NodeServer) -> None:
        super().__init__(server)
        self.open = True
        self.answers: list[bytes] = []
        self.sends = 0
        """Bursts of answers."""

    def send(self, chunks: Sequence[Buffer]) -> None:
        data = b"".join(map(bytes, chunks))
        self.sends += 1
        while data:
            size = int.from_bytes(data[:4], "big")
            self.answers.append(data[4 : 4 + size])
            data = data[4 + size :]


class ManualBroker(ManualHost):
    """The node n1, unless it is told another name."""

    def __init__(
        self,
        disk: Disk | None = None,
        me: Voter = ME,
        *,
        directory: str = "/d",
        syncs: Syncer | None = None,
        environ: Mapping[str, str] | None = None,
        **flags: Any,
    ) -> None:
        """`environ` and `flags` are the node's settings, as at a start."""
        super().__init__(disk, me, directory=directory, syncs=syncs)
        self.clock = TurnClock(self.turns)
        self.settings = load_settings({"node": me.node, **flags}, environ or {})
        self.others: dict[NodeName, str] = {}
        """Nodes that are connected, and the incarnations of their disks."""
        self.full: set[NodeName] = set()
        """Those of them whose disks are full."""
        self.addresses: dict[NodeName, tuple[str, int]] = {}
        self.relays: dict[NodeName, NodeName] = {}
        rng = random.Random(1)
        identity = Identity(self.disk, NodeLayout(directory).identity, me.node, me.incarnation)
        self.peer_calls = PeerCalls(me.node, self, self.clock)
        self.membership = ClusterMembership(
            identity,
            self,
            self,
            self,
            self.settings,
            self.clock,
            rng,
            joined=lambda _cluster: None,
            caught_up=self._caught_up,
            look_within=lambda _seconds: None,
        )
        self.cluster = self.membership.view
        self.broker = broker = ServiceHost(
            identity,
            self.cluster,
            self.replicas,
            self,
            self,
            self.settings,
            clock=self.clock,
            reactor=self.clock,
            rng=rng,
            jobs=JobsAtOnce,
            trust=None,
            rebalanced=lambda *_told: None,
            awaited=str,
            wall_ms=self.wall_ms,
        )
        self.groups, self.transactions, self.shares = broker.groups, broker.transactions, broker.shares
        self.calls, self.server = broker.calls, broker.server
        self.client = ManualClient(self.server)
        self.membership.startService()
        while not self.cluster.caught_up:
            self.step_on()
            self.membership.tick()
            self.run()

    def wall_ms(self) -> int:
        return self.clock.wall_ms()

    def _caught_up(self) -> None:
        self.membership.become_current()

    # ── what a test does ────────────────────────────────────────────────────────────────────────────────────────────

    def step_on(self, seconds: float = STEP_S) -> None:
        """Let a little time pass, and carry out what is due."""
        self.now += seconds
        self.clock.advance(seconds)
        self.tick()
        self.broker.tick()
        self.run()

    def submit(self, *commands: Any) -> None:
        """Have the controller decide."""
        for command in commands:
            self.cluster.submit(command)
            self.run()

    def meet(self, name: NodeName, incarnation: str = "i") -> None:
        """Another node is registered and connected."""
        self.others[name], self.heard[name] = incarnation, float("inf")
        self.submit(RegisterNode(name, incarnation, "127.0.0.1", 5000))

    def create(self, name: str, partitions: int = 1, replicas: tuple[NodeName, ...] = (), **configs: str) -> None:
        """A topic of this node alone, or of `replicas`. In the names of configs "_" stands for "."."""
        rows = ((0, replicas or (self.replicas.me.node,)),) * partitions
        named = {key.replace("_", "."): value for key, value in configs.items()}
        self.submit(CreateTopic(name, f"{abs(hash(name)):032x}"[:32], rows, named))
        for _ in range(2):  # its replicas have leaders, and then who works on them finds that out
            self.step_on()

    def ask(self, call: str, version: int, body: dict[str, Any], principal: str = ANONYMOUS) -> Any:
        """What a call returns: the answer's body, or a Deferred of it."""
        request = wire.Request(wire.NUMBERS[call], version, 1, "c", body)
        return self.calls.dispatch(request, Caller(self.client, "c", "/10.0.0.1", principal=principal))

    # ── the links to other nodes, and this node's addresses ─────────────────────────────────────────────────────────

    def hellos(self) -> dict[NodeName, Hello]:
        return {name: self._hello(name, disk) for name, disk in self.others.items()}

    def _hello(self, name: NodeName, incarnation: str) -> Hello:
        cluster, members = self.broker.identity.cluster, [self.replicas.me.node, name]
        return {
            "node": name, "incarnation": incarnation, "cluster": cluster, "voters": [], "members": members,
            "host": "127.0.0.1", "port": 5000, "full": name in self.full,
        }  # fmt: skip

    def up(self, name: NodeName) -> bool:
        return name in self.others

    def ended(self, name: NodeName) -> bool:
        return name not in self.others

    def silence(self, name: NodeName) -> float | None:
        return 0.0 if name in self.others else None

    def connected(self, voter: Voter) -> bool:
        return self.others.get(voter.node) == voter.incarnation

    def is_stable(self, name: NodeName, _seconds: float) -> bool:
        return name in self.others

    def run_of(self, _name: NodeName) -> str:
        return ""

    def level_for_calls(self, _name: NodeName) -> Level:
        return NEWEST

    def greet_again(self) -> None:
        """Nobody listens for it."""

    def call(self, name: NodeName, method: str, params: Any) -> Deferred[Any]:
        return Deferred()

    gossip = ("127.0.0.1", 5001)
    raft_address = ("127.0.0.1", 6001)
    client_addresses = (("127.0.0.1", 7001),)
    listening_at, advertised_as = ["PLAINTEXT://127.0.0.1:7001"], ["PLAINTEXT://broker.example:7001"]

    def address_for_client(self, _number: int, local: tuple[str, int] | None) -> tuple[str, int] | None:
        return local
