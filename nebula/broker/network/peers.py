"""RaftServer and the links between nodes: who may speak, two lanes, one burst per turn, and small calls.

Every pair of nodes has two TCP connections in each direction: *control* (votes, heartbeats, acknowledgements, calls) and
*bulk* (appends, installs), so that bulk data never delays an election. Messages travel from the dialler to the listener;
answers to hellos and calls go back on the connection they came by.

A frame is a length, a type byte and a body: ``H`` hello (JSON), ``R`` Raft messages (each with its own length),
``Q``/``A`` a call and its answer (JSON), ``B`` nothing but a sign of life. A connection's first frame is its hello; a foreign
cluster is closed on. A node that joins with a token has no certificate yet: it says ``J``, is answered, and the connection ends.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable
from itertools import count
from typing import Any

from twisted.internet.defer import Deferred, maybeDeferred
from twisted.internet.protocol import Factory
from twisted.logger import Logger
from twisted.python.failure import Failure

from nebula.broker.network.duplicate_names import GreetedConnection, find_twin
from nebula.broker.network.peer_frames import LENGTH, MessageEncoder
from nebula.broker.network.peer_link import PeerGone, PeerLink
from nebula.broker.network.peer_protocol import PeerProtocol, StepReplica
from nebula.broker.network.tls import TLSFactory
from nebula.broker.network.tls_or_plain import TLSOrPlain
from nebula.broker.replicas.environment import Hello
from nebula.broker.replicas.lanes import Lanes
from nebula.broker.trust.node_trust import NodeTrust
from nebula.broker.trust.stage import SecurityStage
from nebula.gossip.member import UNSPECIFIED
from nebula.model import GroupID, NebulaError, NodeName, Voter
from nebula.ports import Ports
from nebula.raft.messages import Append, Install

BEAT = LENGTH.pack(1) + b"B"
MAX_NAMELESS = 32
"""Connections to the Raft port that have not said hello, or whose node the cluster does not know; for more, the oldest goes. A peer says it
at once, and whoever does not must not take the descriptors that logs and clients need."""
MAX_GUESTS = 32
"""Nodes that are dialled though the cluster does not know them yet: those that join. For more, one that cannot be reached goes."""


class RaftServer(Factory):
    """Accepts the other nodes' connections."""

    noisy = False

    def __init__(self, peers: Peers, step: StepReplica) -> None:
        """`step` takes Raft's messages."""
        self.peers = peers
        self._step = step

    def buildProtocol(self, addr: object) -> PeerProtocol:
        nameless = [each for each in self.peers.accepted if each.open and not self.peers.knows(each)]
        if len(nameless) >= MAX_NAMELESS:
            del self.peers.accepted[nameless[0]]
            nameless[0].transport.abortConnection()
        protocol = PeerProtocol(self.peers, None, self._step)
        self.peers.accepted[protocol] = None
        return protocol


def raft_factory(peers: Peers, step: StepReplica) -> Any:
    """What listens for the other nodes: with TLS if the cluster is secured. `step` takes Raft's messages."""
    server, trust = RaftServer(peers, step), peers.trust
    if trust is None:
        return server
    tls = TLSFactory(trust, False, server, peers.reactor)
    if trust.stage is SecurityStage.CLOSED:
        return tls
    return TLSOrPlain(tls, server, lambda _transport: trust.stage < SecurityStage.CLOSED, peers.reactor)


class Peers:
    """All links of a node. Fits the drain's `Links`."""

    log = Logger()

    def __init__(
        self,
        reactor: Any,
        hello: Callable[[], Hello],
        on_call: Callable[[str, Any], Deferred[Any]],
        on_stranger: Callable[[Hello, str, NodeName | None], None],
        trust: NodeTrust | None = None,
        on_refused: Callable[[str, NodeName], None] = lambda _twin, _by: None,
        seconds: Callable[[], float] = time.monotonic,
        *,
        is_member: Callable[[NodeName], bool],
        on_met: Callable[[Hello], None],
        on_dead: Callable[[NodeName], None],
        invited: Callable[[dict[str, Any]], dict[str, Any]] = lambda _token: {"error": "this node invites nobody"},
    ) -> None:
        """`trust`: how the nodes of a secured cluster know each other. Those of an open one believe everybody.

        `on_refused` hears that a peer listens to another process of this node's name: where that is, and the peer's name.
        `on_met` hears of hellos, and `on_dead` that a peer's process has ended. `is_member`: is a node of this name meant to be dialled
        for ever? `invited` answers a new node that has a token."""
        self.reactor = reactor
        self.hello = numbered(hello)
        self.on_call = on_call
        self.on_stranger = on_stranger
        self.on_refused = on_refused
        self.trust = trust
        self.seconds = seconds
        self.is_member = is_member
        self.on_met = on_met
        self.on_dead = on_dead
        self.invited = invited
        self.accepted: dict[PeerProtocol, None] = {}
        """The connections that others made, the oldest first."""
        self.heard: dict[NodeName, float] = {}
        """When a frame of each node last came, in monotonic seconds."""
        self.addresses: dict[NodeName, tuple[str, int]] = {}
        self._elsewhere: dict[NodeName, tuple[str, int]] = {}
        """Where nodes that are connected are said to be as well: tried when they cannot be reached any more."""
        self._links: dict[NodeName, tuple[PeerLink, PeerLink]] = {}
        self.sending: list[PeerLink] = []
        """Links that have messages to send at the end of the turn."""
        self._encoder = MessageEncoder()
        self.lanes: Lanes | None = None
        self.apart: frozenset[NodeName] = frozenset()
        """Nodes that this one has no connections with: in clusters for coding links may be cut on purpose."""

    def address_of(self, name: NodeName) -> tuple[str, int]:
        return self.addresses[name]

    def know(self, name: NodeName, host: str, port: int) -> None:
        """`name` is said to listen for Raft at host and port; dial it if we do not yet. Anybody may say so: a node that is connected
        does not move by that."""
        if name == self.hello()["node"]:
            return
        if self.up(name) and (host, port) != self.addresses[name]:
            self._elsewhere[name] = (host, port)
            return
        self.addresses[name] = (host, port)
        if name not in self._links:
            guests = [other for other in self._links if not self.is_member(other)]
            if len(guests) >= MAX_GUESTS and not self.is_member(name):
                self.forget(min(guests, key=self.up))
            self._links[name] = (PeerLink(self, name, "control"), PeerLink(self, name, "bulk"))
            for link in self._links[name]:
                link.dial()

    def introduce(self, name: NodeName, host: str, port: int) -> None:
        """The cluster knows `name`, and where it listens for Raft. What the node itself has said since counts more."""
        if name not in self._links and host not in UNSPECIFIED:
            self.know(name, host, port)

    def try_elsewhere(self, name: NodeName) -> None:
        """`name` cannot be reached where it was. If it was said to be elsewhere, the two addresses take turns."""
        if name in self._elsewhere:
            self.addresses[name], self._elsewhere[name] = self._elsewhere[name], self.addresses[name]

    def forget(self, name: NodeName) -> None:
        """Dial `name` no more, until it is heard of again."""
        for link in self._links.pop(name, ()):
            link.stop()
        self.addresses.pop(name, None)
        self._elsewhere.pop(name, None)

    def accepts(self, hello: Hello, dialled: NodeName | None) -> bool:
        """Is it of this cluster, or of none yet? `dialled` is the name under which it was looked for."""
        mine = self.hello()["cluster"]
        if mine and hello["cluster"] and hello["cluster"] != mine:
            self.on_stranger(hello, mine, dialled)
            return False
        return True

    def twin_of(self, hello: Hello) -> Hello | None:
        """What another process of this name has said, if this node listens to that one, or is it."""
        name, mine = hello["node"], self.hello()
        if name == mine["node"]:
            return mine if hello.get("run") != mine.get("run") else None
        return find_twin(hello, self._connections(), self.seconds() - self.heard.get(name, float("-inf")))

    def newest(self, hello: Hello) -> Hello:
        """The last word of the process that has just said `hello`."""
        return newest(hello, self._connections())

    def met(self, hello: Hello, dialled: bool = False) -> None:
        """A hello came, on whichever connection: it is the newest word on that peer. `dialled`: the node was found where we looked."""
        name, address = hello["node"], (hello["host"], hello.get("raft", Ports.of(hello["port"]).raft))
        if dialled:
            self.addresses[name] = address
        self.know(name, *address)
        for link in self._links.get(hello["node"], ()):
            if link.remote is not None and link.remote["incarnation"] == hello["incarnation"]:
                link.remote = hello
            link.hurry()
        self.on_met(hello)

    def judge_again(self) -> None:
        """Close the connections of nodes that are not believed any more."""
        for protocol in self._connections():
            protocol.judge_again()

    def part(self, names: frozenset[NodeName]) -> None:
        """Have no connections with these nodes, until the next call."""
        self.apart = names
        for protocol in self._connections():
            if protocol.remote is not None and protocol.remote["node"] in names:
                protocol.transport.abortConnection()

    def _connections(self) -> list[PeerProtocol]:
        """All connections with other nodes, whoever made them."""
        dialled = [link.protocol_now for links in self._links.values() for link in links]
        return [*self.accepted, *(protocol for protocol in dialled if protocol is not None)]

    def hellos(self) -> dict[NodeName, Hello]:
        """The last hello of every peer whose control link is up."""
        up = ((name, links[0]) for name, links in self._links.items())
        return {name: link.remote for name, link in up if link.protocol_now is not None and link.remote is not None}

    def up(self, name: NodeName) -> bool:
        """Is the control link to `name` up?"""
        links = self._links.get(name)
        return links is not None and links[0].protocol_now is not None

    def ended(self, name: NodeName) -> bool:
        """Is it known that the process of `name` does not run? Its machine refuses connections. A network that fails is silent."""
        return name in self._links and self._links[name][0].refused and not self.up(name)

    def stage_of(self, name: NodeName) -> SecurityStage:
        """How far a node is on the way to a secured cluster: OPEN if it has not proved that it has the secret."""
        link = self._links[name][0] if self.up(name) else None
        if link is None or link.protocol_now is None or link.remote is None or not link.protocol_now.is_encrypted:
            return SecurityStage.OPEN
        return SecurityStage(min(link.remote.get("secured", SecurityStage.CLOSED), SecurityStage.CLOSED))

    def steady(self, name: NodeName, seconds: float) -> bool:
        """Has the control link to `name` been up for so long without a break?"""
        return self.up(name) and self.reactor.seconds() - self._links[name][0].up_at >= seconds

    def silence(self, name: NodeName) -> float | None:
        """Seconds since a frame of this node came; None if none ever did."""
        return self.seconds() - self.heard[name] if name in self.heard else None

    def greet_again(self) -> None:
        """Our identity changed: tell everybody."""
        for links in self._links.values():
            for link in links:
                if link.protocol_now is not None:
                    link.protocol_now.send_json(b"H", self.hello())

    def connected(self, voter: Voter) -> bool:
        """Is the control link to this node up, and is it the one with this disk?"""
        if not self.up(voter.node):
            return False
        hello = self._links[voter.node][0].remote
        return hello is not None and hello["incarnation"] == voter.incarnation

    def send(self, to: Voter, group: GroupID, message: Any) -> None:
        links = self._links.get(to.node)
        if links is None:
            return
        link = links[isinstance(message, (Append, Install))]
        if link.protocol_now is not None and link.remote is not None and link.remote["incarnation"] == to.incarnation:
            link.queue(*self._encoder.encode(group, message, link.protocol_now.level))

    def lend_to(self, lanes: Lanes) -> None:
        """Let lanes read the connections that others make."""
        self.lanes = lanes

    def outlet(self, to: Voter, bulk: bool) -> PeerProtocol | None:
        """The connection by which `send` would reach a voter now."""
        link = self._links[to.node][bulk] if to.node in self._links else None
        if link is None or link.remote is None or link.remote["incarnation"] != to.incarnation:
            return None
        return link.protocol_now

    def knows(self, protocol: PeerProtocol) -> bool:
        """Has the other end said hello, as a node that the cluster knows?"""
        return protocol.remote is not None and self.is_member(protocol.remote["node"])

    def beat(self) -> None:
        """Tell every peer that this node lives, once for all groups: the dormant ones send nothing of their own."""
        for control, _bulk in self._links.values():
            if control.protocol_now is not None:
                control.protocol_now.send([BEAT])

    def flush(self) -> None:
        if self.sending:
            self._encoder.forget()
            sending, self.sending = self.sending, []
            for link in sending:
                link.flush()

    def call(self, name: NodeName, method: str, params: Any) -> Deferred[Any]:
        if name not in self._links:
            gone: Deferred[Any] = Deferred()
            gone.errback(PeerGone(f"{name} is not known"))
            return gone
        return self._links[name][0].call(method, params)

    def call_received(self, protocol: PeerProtocol, call: dict[str, Any]) -> None:
        def answer(body: dict[str, Any]) -> None:
            if protocol.open:
                protocol.send_json(b"A", {"id": call["id"], **body})

        def failed(failure: Failure) -> None:
            if not failure.check(NebulaError):
                text = "{peer}'s call {method} failed"
                protocol.warnings.warn(self.log, "call", text, failure, peer=protocol._peer(), method=call["method"])
            answer({"error": str(failure.value)})

        # What fails at once is answered as well: an exception here would cost the link, and the heartbeats on it.
        outcome: Deferred[Any] = maybeDeferred(self.on_call, call["method"], call["params"])
        outcome.addCallbacks(lambda result: answer({"result": result}), failed)

    def stop(self) -> None:
        for links in self._links.values():
            for link in links:
                link.stop()
        for protocol in list(self.accepted):
            protocol.transport.abortConnection()


# Hellos in the order in which they were said.
#
# A node says hello on each connection, and again when something about it changes. Connections may overtake each other. So the hello
# that was said last counts, not the one that comes last. Otherwise an empty node could miss that its cluster has been created, and wait
# for ever.


def numbered(hello: Callable[[], Hello]) -> Callable[[], Hello]:
    """The same, with a number that grows each time."""
    said = count(1)

    def say() -> Hello:
        return {**hello(), "said": next(said)}

    return say


def newest(hello: Hello, connections: Iterable[GreetedConnection]) -> Hello:
    """The last word of the process that has just said `hello`: this one, or a later one that came by another of the connections."""
    known = [
        other
        for each in connections
        if (other := each.remote) is not None
        and other["node"] == hello["node"]
        and other.get("run") == hello.get("run")
    ]
    return max([hello, *known], key=_number)


def _number(hello: Hello) -> int:
    """Earlier versions say none."""
    said = hello.get("said", 0)
    return said if isinstance(said, int) else 0
