"""RaftServer and the links between nodes: admission of peers, one write per reactor turn, and small remote calls.

Every pair of nodes has two TCP connections in each direction: *control* (votes, heartbeats, acknowledgements, calls)
and *bulk* (appends, installs), so that bulk data never delays an election. Messages travel from the connecting node to
the listening one; responses to hellos and calls return on the same connection.

A frame is a length, a type byte and a body: ``H`` hello (JSON), ``R`` Raft messages (each with its own length),
``Q``/``A`` a call and its response (JSON), ``B`` an empty keepalive. The first frame of a connection is a hello; a peer
from another cluster is disconnected. A node that joins with a token has no certificate yet: it sends ``J``, gets a
response, and the connection closes.
"""

import json
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple, cast

from twisted.internet.defer import Deferred, fail, maybeDeferred
from twisted.internet.error import ConnectionRefusedError
from twisted.internet.interfaces import IHandshakeListener
from twisted.internet.protocol import ClientFactory, Factory
from twisted.logger import Logger
from twisted.python.failure import Failure
from zope.interface import implementer

from nebula.addresses import plain_if_address
from nebula.broker.calls.errors import PeerGone, describe_failure
from nebula.broker.calls.peer_calls import PeerCalls
from nebula.broker.calls.transport_calls import relay_call
from nebula.broker.network.call_order import NUMBERED_CALL, CallOrder, ProcessStamp
from nebula.broker.network.duplicate_names import find_duplicate
from nebula.broker.network.hello_order import newest, numbered
from nebula.broker.network.outgoing_calls import OutgoingCalls
from nebula.broker.network.peer_frames import (
    ANSWER,
    CALL,
    HELLO,
    INVITATION,
    LENGTH,
    PORTS,
    MessageEncoder,
    body_of,
    step_messages,
)
from nebula.broker.network.tls import TLSFactory, TLSProtocol, why_no_handshake
from nebula.broker.network.tls_or_plain import TLSOrPlain
from nebula.broker.network.transport import FramedProtocol, connect_tcp
from nebula.broker.network.waiting_frames import FIRST_MESSAGE, WaitingFrames
from nebula.broker.process.tuning import weaken_owner_references
from nebula.broker.process.turns import TIME_SLICE_S, SlicedQueue, SocketClass
from nebula.broker.replicas.commit_budget import LIGHT_BYTES
from nebula.broker.replicas.environment import Hello
from nebula.broker.replicas.fast_path import FastPath
from nebula.broker.security.trust.node_trust import NodeTrust
from nebula.broker.security.trust.stage import SecurityStage
from nebula.gossip.member import UNSPECIFIED
from nebula.levels import OLDEST, Level, is_too_old, level_of, supports_level
from nebula.model import Buffer, DecodeError, GroupID, NebulaError, NodeName, Voter
from nebula.platforms import set_user_timeout
from nebula.ports import Ports
from nebula.raft.messages import Append, Install

BEAT = LENGTH.pack(1) + b"B"
MAX_NAMELESS = 32
"""The maximum number of Raft connections that have sent no hello or come from an unknown node; the oldest is evicted. A
real peer sends its hello immediately, and others must not use up the descriptors that logs and clients need.
"""
MAX_JOINING_NODES = 32
"""The maximum number of joining nodes that are dialled before the cluster knows them.
Beyond it, an unreachable one is evicted."""


class Relay(NamedTuple):
    """The path of calls to a node whose link is cut."""

    through: NodeName
    receiver: ProcessStamp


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
    """Create the factory for incoming peer connections, with TLS if the cluster is secured.
    `step` receives Raft messages."""
    server, trust = RaftServer(peers, step), peers.trust
    if trust is None:
        return server
    tls = TLSFactory(trust, False, server, peers.reactor)
    if trust.stage is SecurityStage.CLOSED:
        return tls
    return TLSOrPlain(tls, server, lambda _transport: trust.stage < SecurityStage.CLOSED, peers.reactor)


class Peers:
    """All of a node's links to its peers. Implements the drain's `Links`."""

    log = Logger()

    def __init__(
        self,
        reactor: Any,
        hello: Callable[[], Hello],
        me: NodeName,
        on_foreign_peer: Callable[[Hello, Hello, NodeName | None], None],
        trust: NodeTrust | None = None,
        on_refused: Callable[[str, NodeName], None] = lambda _twin, _by: None,
        seconds: Callable[[], float] = time.monotonic,
        *,
        is_member: Callable[[NodeName], bool],
        on_met: Callable[[Hello], None],
        on_dead: Callable[[NodeName], None],
        invited: Callable[[dict[str, Any]], Any] = lambda _token: {"error": "this node does not accept join requests"},
    ) -> None:
        """`trust` authenticates the nodes of a secured cluster. In an open cluster, every peer is accepted.

        `on_refused` is called when a peer has accepted another process with this node's name, with that process's
        address and the peer's name. `on_met` is called for hellos, and `on_dead` when a peer's process has exited.
        `is_member` returns whether a node should be redialled indefinitely. `invited` responds to a new node that has a
        token.
        """
        self.reactor = reactor
        self.hello = numbered(hello)
        self.peer_calls = PeerCalls(me, self, reactor)
        self._order = CallOrder(self.hello)
        self.on_foreign_peer = on_foreign_peer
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
        """When each node last sent a frame on a connection of its own, in monotonic seconds.
        Responses do not count: a node that can only respond cannot lead."""
        self.relays: dict[NodeName, Relay] = {}
        """The nodes whose links are cut, and whose calls a third node passes on (`link_monitor.py`)."""
        self.addresses: dict[NodeName, tuple[str, int]] = {}
        self._elsewhere: dict[NodeName, tuple[str, int]] = {}
        """Alternative addresses reported for connected nodes, to be tried when they become unreachable."""
        self._links: dict[NodeName, tuple[PeerLink, PeerLink]] = {}
        self.sending: list[PeerLink] = []
        """Links with messages to send at the end of this reactor turn."""
        self.waiting_connections = SlicedQueue(reactor, TIME_SLICE_S)
        """The connections with frames that wait for a time slice."""
        self._encoder = MessageEncoder()
        self.fast_path: FastPath | None = None
        self.is_urgent: Callable[[Voter, GroupID], bool] = lambda _to, _group: False
        """Whether a group's small appends use the control connection (`health/load/congestion.py`)."""
        self.apart: frozenset[NodeName] = frozenset()
        """Nodes with which this one keeps no connections, because a development cluster simulates a cut link."""

    def address_of(self, name: NodeName) -> tuple[str, int]:
        return self.addresses[name]

    def know(self, name: NodeName, host: str, port: int) -> None:
        """Record a reported Raft address of `name`, and dial it if necessary. The report is unverified, so it does not
        move a connected node.
        """
        if name == self.hello()["node"]:
            return
        if self.up(name) and (host, port) != self.addresses[name]:
            self._elsewhere[name] = (host, port)
            return
        self.addresses[name] = (host, port)
        if name not in self._links:
            guests = [other for other in self._links if not self.is_member(other)]
            if len(guests) >= MAX_JOINING_NODES and not self.is_member(name):
                self.forget(min(guests, key=self.up))
            self._links[name] = (PeerLink(self, name, "control"), PeerLink(self, name, "bulk"))
            for link in self._links[name]:
                link.dial()

    def introduce(self, name: NodeName, host: str, port: int) -> None:
        """Record the registered Raft address of `name`.
        An address that the node itself has sent since takes precedence."""
        if name not in self._links and host not in UNSPECIFIED:
            self.know(name, host, port)

    def try_elsewhere(self, name: NodeName) -> None:
        """Switch to the alternative address of the unreachable node `name`, if it has one."""
        if name in self._elsewhere:
            self.addresses[name], self._elsewhere[name] = self._elsewhere[name], self.addresses[name]

    def forget(self, name: NodeName) -> None:
        """Stop dialling `name` until it is announced again."""
        for link in self._links.pop(name, ()):
            link.stop()
        self.addresses.pop(name, None)
        self._elsewhere.pop(name, None)

    def accepts(self, hello: Hello, dialled: NodeName | None) -> bool:
        """Whether the peer is of this cluster or none, and both support its level.
        `dialled` is the node that was expected."""
        own = self.hello()
        is_foreign = own["cluster"] and hello["cluster"] and hello["cluster"] != own["cluster"]
        is_supported = supports_level(hello, own) and supports_level(own, hello)
        if is_foreign or not is_supported or (not own["cluster"] and is_too_old(hello)):
            self.on_foreign_peer(hello, own, dialled)
            return False
        return True

    def duplicate_of(self, hello: Hello) -> Hello | None:
        """The hello of a different process with the same node name,
        if that process is this node or is connected to it."""
        name, mine = hello["node"], self.hello()
        if name == mine["node"]:
            return mine if hello.get("run") != mine.get("run") else None
        return find_duplicate(hello, self._connections(), self.seconds() - self.heard.get(name, float("-inf")))

    def newest(self, hello: Hello) -> Hello:
        """The latest hello of the process that has just sent `hello`."""
        return newest(hello, self._connections())

    def met(self, hello: Hello, dialled: bool = False) -> None:
        """Record a peer's latest hello, from any connection. `dialled`: the node was found at the dialled address."""
        name, address = hello["node"], (hello["host"], hello.get("raft", Ports.of(hello["port"]).raft))
        if dialled:
            self.addresses[name] = address
        self.know(name, *address)
        for link in self._links.get(hello["node"], ()):
            if link.remote is not None and link.remote["incarnation"] == hello["incarnation"]:
                link.remote = hello
            link.redial_now()
        self.on_met(hello)

    def recheck_trust(self) -> None:
        """Close the connections of nodes that are no longer trusted."""
        for protocol in self._connections():
            protocol.recheck_trust()

    def part(self, names: frozenset[NodeName]) -> None:
        """Keep these nodes disconnected until the next call."""
        self.apart = names
        for protocol in self._connections():
            if protocol.remote is not None and protocol.remote["node"] in names:
                protocol.transport.abortConnection()

    def _connections(self) -> list[PeerProtocol]:
        """All connections with other nodes, inbound and outbound."""
        dialled = [link.protocol_now for links in self._links.values() for link in links]
        return [*self.accepted, *(protocol for protocol in dialled if protocol is not None)]

    def hellos(self) -> dict[NodeName, Hello]:
        """The last hello of every peer whose control link is up."""
        up = ((name, links[0]) for name, links in self._links.items())
        return {name: link.remote for name, link in up if link.protocol_now is not None and link.remote is not None}

    def up(self, name: NodeName) -> bool:
        """Whether the control link to `name` is up."""
        links = self._links.get(name)
        return links is not None and links[0].protocol_now is not None

    def ended(self, name: NodeName) -> bool:
        """Whether the process of `name` is known to have exited: its machine refuses connections.
        A failed network would be silent."""
        return name in self._links and self._links[name][0].refused and not self.up(name)

    def stage_of(self, name: NodeName) -> SecurityStage:
        """A node's security stage; OPEN if it has not proved that it has the secret."""
        link = self._links[name][0] if self.up(name) else None
        if link is None or link.protocol_now is None or link.remote is None or not link.protocol_now.is_encrypted:
            return SecurityStage.OPEN
        return SecurityStage(min(link.remote.get("secured", SecurityStage.CLOSED), SecurityStage.CLOSED))

    def is_stable(self, name: NodeName, seconds: float) -> bool:
        """Whether the control link to `name` has been up continuously for `seconds`."""
        return self.up(name) and self.reactor.seconds() - self._links[name][0].up_at >= seconds

    def silence(self, name: NodeName) -> float | None:
        """Seconds since a frame of this node came; None if none ever did."""
        return self.seconds() - self.heard[name] if name in self.heard else None

    def greet_again(self) -> None:
        """Send the hello to each peer whose latest one differs from it (call rule 3).
        Called every second, and after a change.

        A peer that has not responded on this node's control connection yet gets it on its own connections.
        So does a peer whose latest hello was a response there: the control connection may have missed that state.
        """
        hello = self.hello()
        for protocol in self._connections():
            if protocol.remote is not None and (protocol.link is not None or not self.up(protocol.remote["node"])):
                protocol.update_hello(hello)
        for protocol in list(self.accepted):
            links = self._links.get(protocol.remote["node"]) if protocol.remote is not None else None
            if links and (control := links[0].protocol_now) and protocol.hello_number > control.hello_number:
                protocol.update_hello(hello)

    def connected(self, voter: Voter) -> bool:
        """Whether the control link to the voter's node is up, and that node has the voter's disk."""
        if not self.up(voter.node):
            return False
        hello = self._links[voter.node][0].remote
        return hello is not None and hello["incarnation"] == voter.incarnation

    def send(self, to: Voter, group: GroupID, message: Any) -> None:
        links = self._links.get(to.node)
        if links is None:
            return
        is_urgent = isinstance(message, Append) and message.run.size <= LIGHT_BYTES and self.is_urgent(to, group)
        link = links[isinstance(message, (Append, Install)) and not is_urgent]
        if link.protocol_now is not None and link.remote is not None and link.remote["incarnation"] == to.incarnation:
            link.queue(*self._encoder.encode(group, message))

    def attach_to(self, fast_path: FastPath) -> None:
        """Let the fast path read the connections that other nodes make."""
        self.fast_path = fast_path

    def outbound(self, to: Voter, bulk: bool) -> PeerProtocol | None:
        """The connection by which `send` would reach a voter now."""
        link = self._links[to.node][bulk] if to.node in self._links else None
        if link is None or link.remote is None or link.remote["incarnation"] != to.incarnation:
            return None
        return link.protocol_now

    def knows(self, protocol: PeerProtocol) -> bool:
        """Whether the connection's peer has sent a hello and is a cluster member."""
        return protocol.remote is not None and self.is_member(protocol.remote["node"])

    def beat(self) -> None:
        """Send each peer one node-level heartbeat for all groups, since dormant groups send none. Links that carried
        Raft messages since the last call are skipped.
        """
        for control, _bulk in self._links.values():
            if control.protocol_now is not None and not control.spoke:
                control.protocol_now.send([BEAT])
            control.spoke = False

    def flush(self) -> None:
        if self.sending:
            self._encoder.forget()
            sending, self.sending = self.sending, []
            for link in sending:
                link.flush()

    def call(self, name: NodeName, method: str, params: Any) -> Deferred[Any]:
        """Call another node, through a third one if the link to it is cut."""
        if name in self.relays:
            through, receiver = self.relays[name]
            wrapped = self._order.wrap(receiver, method, params)
            return self.call_directly(through, relay_call.name, [name, NUMBERED_CALL, wrapped])
        control = self._control(name)
        if control is None or control.remote is None:
            return self.call_directly(name, method, params)
        wrapped = self._order.wrap(ProcessStamp.of(control.remote), method, params)
        return self.call_directly(name, NUMBERED_CALL, wrapped)

    def level_for_calls(self, name: NodeName) -> Level:
        """A level that the process supports which a call to `name` would reach now; 0 if none."""
        control = self._control(name)
        return OLDEST if name in self.relays else control.level if control is not None else 0

    def run_of(self, name: NodeName) -> str:
        """The ID of the process that a call to `name` would reach now; empty if none."""
        if name in self.relays:
            return self.relays[name].receiver.run
        control = self._control(name)
        return ProcessStamp.of(control.remote).run if control is not None and control.remote is not None else ""

    def _control(self, name: NodeName) -> PeerProtocol | None:
        return self._links[name][0].protocol_now if name in self._links else None

    def call_directly(self, name: NodeName, method: str, params: Any) -> Deferred[Any]:
        """Call another node on its own link, so that no third node sees the call.
        The connection keeps the order of such calls."""
        if name not in self._links:
            return fail(PeerGone(f"{name} is not known"))
        return self._links[name][0].calls.call(method, params)

    def channels(self, name: NodeName) -> tuple[PeerLink, PeerLink] | None:
        """The control link and the bulk link to a node; None if its address is not known."""
        return self._links.get(name)

    def call_received(self, protocol: PeerProtocol, call: dict[str, Any]) -> None:
        def execute() -> Deferred[Any]:
            if call["method"] == NUMBERED_CALL:
                call["method"], call["params"] = self._order.unwrap(call["params"])
            return self.peer_calls.answer(call["method"], call["params"])

        def answer(body: dict[str, Any]) -> None:
            if protocol.open:
                protocol.send_json(b"A", {"id": call["id"], **body})

        def failed(failure: Failure) -> None:
            if not failure.check(NebulaError):
                text = "the request {method} from {peer} failed"
                protocol.warnings.warn(self.log, "call", text, failure, peer=protocol._peer(), method=call["method"])
            answer(describe_failure(failure.value))

        # Immediate failures also become responses: an exception here would close the link and stop its heartbeats.
        outcome: Deferred[Any] = maybeDeferred(execute)
        outcome.addCallbacks(lambda result: answer({"result": result}), failed)

    def stop(self) -> None:
        for links in self._links.values():
            for link in links:
                link.stop()
        for protocol in list(self.accepted):
            protocol.transport.abortConnection()


MAX_FRAME = 256 << 20
"""A group-0 install may carry a snapshot; everything else is a few MiB."""
UNACKNOWLEDGED_MS = 10_000
"""The TCP user timeout of peer links. Heartbeats flow constantly, so this detects a vanished host."""
MAX_HELLO = 256 << 10
"""The maximum frame size up to and including the hello: enough for the names of a thousand nodes."""
HELLO_S = 10.0
"""Seconds allowed for an incoming connection's TLS handshake and hello."""


StepReplica = Callable[[Voter, GroupID, Any], None]
"""Receives a Raft message, with its sender and group."""
RAFT = 0x52
"""The type of a frame with messages of Raft."""


@implementer(IHandshakeListener)
class PeerProtocol(FramedProtocol):
    """One connection between two nodes. With TLS, nothing is sent or accepted until both sides are authenticated."""

    max_frame = MAX_HELLO
    log = Logger()

    def __init__(self, peers: Peers, link: PeerLink | None, step: StepReplica | None = None) -> None:
        """`step` takes Raft's messages. They come only by connections that the other side has made."""
        super().__init__()
        self._step = step
        self.peers = peers
        self.link = link
        """Set on the dialling side."""
        self.remote: Hello | None = None
        self._sent_hello: Hello | None = None
        self.level: Level = 0
        """The highest level that the other side knows (`nebula.levels`)."""
        self._sender: Voter | None = None
        """The peer's identity in the form that Raft messages need."""
        self.open = False
        self._deadline: Any = None
        self._waiting = WaitingFrames(self, peers.waiting_connections, self._handle, self._offer)

    def connectionMade(self) -> None:
        super().connectionMade()
        self.open = True
        with suppress(OSError, AttributeError):  # no socket, or gone already: shows elsewhere
            set_user_timeout(self.transport.socket, UNACKNOWLEDGED_MS)
        self._deadline = self.peers.reactor.callLater(HELLO_S, self._silent)
        if not self.is_encrypted:
            self._greet()

    @property
    def is_encrypted(self) -> bool:
        return isinstance(self.transport, TLSProtocol)

    def handshakeCompleted(self) -> None:
        """Send the hello, now that TLS has verified the peer's certificate against the cluster's authority."""
        self._greet()

    def _greet(self) -> None:
        if self.link is not None:
            self._send_hello(self.peers.hello())

    def _send_hello(self, hello: Hello) -> None:
        self._sent_hello = hello
        self.send_json(b"H", hello)

    @property
    def hello_number(self) -> int:
        """The number of the last hello that was sent on this connection."""
        return 0 if self._sent_hello is None else self._sent_hello["said"]

    def update_hello(self, hello: Hello) -> None:
        """Send `hello`, unless it differs only by its number from the last one that was sent on this connection."""
        if self._sent_hello is None or {**self._sent_hello, "said": hello["said"]} != hello:
            self._send_hello(hello)

    def _silent(self) -> None:
        """Abort a connection that sent no hello in time."""
        self.transport.abortConnection()

    def send_json(self, kind: bytes, body: Any) -> None:
        data = kind + json.dumps(body).encode()
        self.send([LENGTH.pack(len(data)) + data])

    def frame_received(self, frame: memoryview) -> None:
        """Handle a frame. Pausing a connection that this node has dialled would detach all replicas,
        and it brings only responses, so its frames never wait."""
        if self.link is None and self._sender is not None:
            self._waiting.received(frame)
        else:
            self._handle(frame, FIRST_MESSAGE)
            self._offer()

    def _handle(self, frame: memoryview, at: int) -> int:
        """Handle a frame, as far as there is time, and return the position of its rest.
        An undecodable one is logged and closes the connection."""
        try:
            if frame[0] == RAFT and self._sender is not None and self._step is not None:
                self.peers.heard[self._sender.node] = self.peers.seconds()
                must_wait = self.peers.waiting_connections.must_wait
                return step_messages(frame, at, partial(self._step, self._sender), must_wait)
            self._take(frame)
        except DecodeError as error:
            self.frame_error(error)
        return len(frame)

    def _offer(self) -> None:
        if self.take_back is None and self._step is not None and self.peers.fast_path is not None:
            self.peers.fast_path.offer(self, self._attach)

    def _attach(self) -> None:
        if self.peers.fast_path is not None and self._sender is not None:
            self.peers.fast_path.attach_inbound(self, self._sender)

    def _take(self, frame: memoryview) -> None:
        kind = frame[0] if len(frame) else 0
        if self.remote is not None and self.link is None:
            self.peers.heard[self.remote["node"]] = self.peers.seconds()
        if kind == 0x48:
            self._hello(cast(Hello, body_of(frame, HELLO)))
        elif kind == 0x4A and self.remote is None and self.link is None and self.is_encrypted:
            response = maybeDeferred(self.peers.invited, body_of(frame, INVITATION))
            response.addCallback(partial(self.send_json, b"J")).addCallback(lambda _: self.transport.loseConnection())
        elif self.remote is None:
            raise DecodeError("it sent data before its hello; this port is for Raft between nodes")
        elif kind == 0x51:
            self.peers.call_received(self, body_of(frame, CALL))
        elif kind == 0x42:
            return  # it lives, that is all
        elif kind == 0x41 and self.link is not None:
            self.link.calls.answered(body_of(frame, ANSWER))
        else:
            raise DecodeError(f"unknown peer frame {kind}")

    def _hello(self, hello: Hello) -> None:
        self.detach()
        if hello["port"] not in PORTS or hello.get("raft", 1) not in PORTS:
            raise DecodeError("its hello contains an invalid port")
        if not self.is_believed(hello["node"]):
            raise DecodeError(f"it claims to be {hello['node']!r}, but its certificate names another node")
        if hello["host"] in UNSPECIFIED:  # wildcard address: use the connection's source address
            hello["host"] = plain_if_address(self.transport.getPeer().host)
        if not self.peers.accepts(hello, self.link.name if self.link is not None else None):
            if self.link is None:
                self.send_json(b"H", self.peers.hello())  # so that the other side can say why, too
            self.transport.loseConnection()
            return
        if self._is_refused(hello):
            self.transport.loseConnection()
            return
        if self.link is not None and hello["node"] != self.link.name:
            self._is_another(self.link, hello)
            return
        self.remote = hello = self.peers.newest(hello)
        self.level = level_of(hello)
        self._sender = Voter(hello["node"], hello["incarnation"])
        self._over(self._deadline)
        self.join_socket_class(SocketClass.PEERS)
        self._frames.max = MAX_FRAME
        if self.link is None:
            self._send_hello(self.peers.hello())
        else:
            self.link.greeted(self, hello)
            if self.peers.trust is not None:
                self.peers.trust.lost.discard(self.link.name)
        self.peers.met(hello, self.link is not None)

    def _is_another(self, link: PeerLink, hello: Hello) -> None:
        """Handle finding another node at the address of `link.name`, after an address change or a mix-up in `--peers`.
        Both are reconnected under their own names.
        """
        text = "{node} responds at {peer}, where {name} was expected"
        self.warnings.warn(self.log, "another", text, node=hello["node"], peer=self._peer(), name=link.name)
        self.transport.loseConnection()
        link.wrong_node()
        self.peers.met(hello)

    def _is_refused(self, hello: Hello) -> bool:
        """Whether the link is cut, or either end is a duplicate of a running node (`duplicate_names.py`)."""
        peers = self.peers
        if hello["node"] in peers.apart:
            return True
        if self.link is not None and "twin" in hello:
            peers.on_refused(str(hello["twin"]), hello["node"])
            return True
        twin = peers.duplicate_of(hello)
        if twin is None:
            return False
        if self.link is None:
            self.send_json(b"H", {**peers.hello(), "twin": f"{twin['host']}:{twin.get('raft', twin['port'])}"})
        else:
            peers.try_elsewhere(self.link.name)
        return True

    def is_believed(self, node: NodeName) -> bool:
        """Whether the peer has proved to be `node`.
        No proof is needed in an open cluster, or in one that is being secured."""
        trust = self.peers.trust
        if trust is None or not self.is_encrypted:
            return trust is None or trust.stage < SecurityStage.CLOSED
        return trust.believes(self.transport.getHandle(), node)

    def recheck_trust(self) -> None:
        """Close the connection if the peer is no longer trusted after a change of secrets."""
        if self.remote is not None and not self.is_believed(self.remote["node"]):
            self.log.info("{node} has no accepted secret: closing its connection", node=self.remote["node"])
            self.transport.abortConnection()

    def connectionLost(self, reason: Any = None) -> None:
        super().connectionLost(reason)
        self.open = False
        self._waiting.clear()
        weaken_owner_references(self, self._waiting)
        self._over(self._deadline)
        if self.remote is None:
            self._log_distrust(why_no_handshake(reason))
        self.peers.accepted.pop(self, None)
        if self.link is not None:
            self.link.lost(self)

    def _log_distrust(self, why: str) -> None:
        if why:
            there = f"{self.link.name} at " if self.link is not None else ""
            if self.link is not None and self.peers.trust is not None:
                self.peers.trust.lost.add(self.link.name)
            text = (
                "NEB-2202 this node and {there}{peer} could not authenticate each other: {why}. "
                "Check that both have the same secret_file."
            )
            self.warnings.warn(self.log, "trust", text, there=there, peer=self._peer(), why=why)

    def _over(self, timer: Any) -> None:
        if timer is not None and timer.active():
            timer.cancel()


WRONG_NODE_PAUSE_S = 1.0
"""Seconds before a node is dialled again after a different node responded at its address."""
MAX_NON_MEMBER_DIALS = 60
"""The number of failed dials, half a minute's worth, after which a non-member is forgotten."""
BULK_LIMIT = 64 << 20
"""Bytes queued on one link before messages are dropped; Raft sends them again."""


class PeerLink(ClientFactory):
    """One outgoing connection to a peer.
    Reconnects, batches messages per reactor turn, and matches responses to calls."""

    noisy = False
    log = Logger()

    def __init__(self, peers: Peers, name: NodeName, channel: str) -> None:
        self.peers = peers
        self.name = name
        self.channel = channel
        self.protocol_now: PeerProtocol | None = None
        self.remote: Hello | None = None
        self.outbox: list[Buffer] = []
        self.size, self.spoke = 0, False
        self.calls = OutgoingCalls(name, peers.reactor, lambda: self.protocol_now)
        self._delay = 0.05
        self._tries = 0
        """Dials since the last hello."""
        self._retry: Any = None
        self._connector: Any = None
        self._was_up = False
        self.up_at = 0.0
        """When the last connection was greeted, in the reactor's seconds."""
        self._greeted = False
        """Whether the current or last connection received a hello."""
        self.refused = False  # its machine did not refuse the last dial
        self.stopped = False
        self._plain = False
        """Whether the next connection uses plaintext.
        Only while a cluster is being secured, when some nodes have no secret yet."""
        self._refused_tls = False
        """Whether TLS has failed although the node claims to have a secret."""

    def dial(self) -> None:
        self._retry = None
        if not self.stopped:
            self._tries += 1
            host, port = self.peers.address_of(self.name)
            trust = self.peers.trust
            plain = trust is None or (self._plain and trust.stage < SecurityStage.CLOSED)
            factory = (
                self if plain or trust is None else TLSFactory(trust.towards(self.name), True, self, self.peers.reactor)
            )
            self._connector = connect_tcp(self.peers.reactor, host, port, factory, 5.0)

    def buildProtocol(self, addr: object) -> PeerProtocol:
        return PeerProtocol(self.peers, self)

    def clientConnectionFailed(self, connector: object, reason: Failure) -> None:
        self.refused = bool(reason.check(ConnectionRefusedError))
        if self._was_up and self.refused:
            # The process was there, its connections fell, and its port refuses:
            # the best evidence there is that it died.
            self._was_up = False
            if self.channel == "control":
                self.log.info("{name} closed its connections and refuses new ones: treating it as down", name=self.name)
                self.peers.on_dead(self.name)
        if self.channel == "control":
            self.peers.try_elsewhere(self.name)
        self._again()

    def clientConnectionLost(self, connector: object, reason: Failure) -> None:
        self.refused = False
        if self._greeted:  # otherwise no known node is there, as with a refused connection
            self._greeted, self._delay, self._plain = False, 0.02, False
        else:
            self._plain = not self._plain
        self._again()

    def _again(self) -> None:
        if self._tries >= MAX_NON_MEMBER_DIALS and not self.stopped and not self.peers.is_member(self.name):
            self.peers.forget(self.name)
        if not self.stopped and self._retry is None:
            self._retry = self.peers.reactor.callLater(self._delay, self.dial)
            self._delay = min(self._delay * 1.6, 0.5)

    def redial_now(self) -> None:
        """Redial immediately if a retry is pending, because the node has shown that it is alive."""
        if self._retry is not None:
            self._retry.cancel()
            self.dial()

    def wrong_node(self) -> None:
        """Handle another node at the address: redial after a delay, at the alternative address if there is one."""
        self._delay = WRONG_NODE_PAUSE_S
        self.peers.try_elsewhere(self.name)

    def greeted(self, protocol: PeerProtocol, hello: Hello) -> None:
        if self.protocol_now is not protocol:
            self.up_at = self.peers.reactor.seconds()
        self._tries = 0
        self.protocol_now, self.remote, self._delay, self._was_up, self._greeted = protocol, hello, 0.05, True, True
        self._prefer_tls(protocol, hello)

    def _prefer_tls(self, protocol: PeerProtocol, hello: Hello) -> None:
        """A node without a secret was restarted with one while it was dialled: dial it again, once."""
        if protocol.is_encrypted:
            self._refused_tls = False
        elif self.peers.trust is not None and hello.get("secured") and not self._refused_tls:
            self._refused_tls = True
            protocol.transport.loseConnection()

    def lost(self, protocol: PeerProtocol) -> None:
        if self.protocol_now is protocol:
            self.protocol_now = None
            self.calls.fail("closed the connection before it responded")

    def queue(self, chunks: list[Buffer], size: int) -> None:
        """Add a Raft message of `size` bytes, including its length prefix, to the next frame."""
        if self.protocol_now is None or self.protocol_now.pending_bytes + self.size > BULK_LIMIT:
            return  # Raft resends lost messages; a queue for a stalled peer would only grow
        if not self.outbox:
            self.peers.sending.append(self)
        self.outbox += chunks
        self.size += size

    def flush(self) -> None:
        outbox, size, self.outbox, self.size = self.outbox, self.size, [], 0
        if outbox and self.protocol_now is not None:
            self.protocol_now.send([LENGTH.pack(size + 1) + b"R", *outbox])
            self.spoke = True

    def stop(self) -> None:
        self.stopped = True
        if self._retry is not None:
            self._retry.cancel()
            self._retry = None
        if self._connector is not None:
            self._connector.disconnect()
