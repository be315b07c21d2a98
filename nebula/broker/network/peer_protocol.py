"""PeerProtocol: one connection between two nodes. Over TLS neither side says or believes anything before it knows the other."""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import suppress
from socket import IPPROTO_TCP, TCP_USER_TIMEOUT
from typing import TYPE_CHECKING, Any, cast

from twisted.internet.interfaces import IHandshakeListener
from twisted.logger import Logger
from zope.interface import implementer

from nebula.addresses import plain_if_address
from nebula.broker.network.peer_frames import ANSWER, CALL, HELLO, INVITATION, LENGTH, PORTS, body_of
from nebula.broker.network.tls import TLSProtocol, why_no_handshake
from nebula.broker.network.transport import FramedProtocol
from nebula.broker.replicas.environment import Hello
from nebula.broker.replicas.lanes import INLET
from nebula.broker.trust.stage import SecurityStage
from nebula.gossip.member import UNSPECIFIED
from nebula.levels import FIRST, level_of
from nebula.model import DecodeError, GroupID, NodeName, Voter
from nebula.raft import codec

if TYPE_CHECKING:
    from nebula.broker.network.peer_link import PeerLink
    from nebula.broker.network.peers import Peers

MAX_FRAME = 256 << 20
"""A group-0 install may carry a snapshot; everything else is a few MiB."""
UNACKNOWLEDGED_MS = 10_000
"""How long a peer's system may leave our bytes unacknowledged: heartbeats flow always, so a host that is gone shows."""
MAX_HELLO = 256 << 10
"""Bytes of a frame before the hello, and of the hello: the names of a thousand nodes."""
AT_ONCE = 16 << 20
"""Bytes that a node's frame may get before it came: one turn's appends of many partitions, which are not to be copied."""
HELLO_S = 10.0
"""Seconds that whoever connects has for the handshake of TLS and the hello."""


StepReplica = Callable[[Voter, GroupID, Any], None]
"""Takes a message of Raft: from whom, and for which group."""
RAFT = 0x52
"""The type of a frame with messages of Raft."""


@implementer(IHandshakeListener)
class PeerProtocol(FramedProtocol):
    """One connection between two nodes, either side."""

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
        self.level = FIRST
        """The highest level that the other side knows (`nebula.levels`)."""
        self._sender: Voter | None = None
        """The same as Raft's messages need it."""
        self.open = False
        self._deadline: Any = None

    def connectionMade(self) -> None:
        super().connectionMade()
        self.open = True
        with suppress(OSError, AttributeError):  # no socket, or gone already: shows elsewhere
            self.transport.socket.setsockopt(IPPROTO_TCP, TCP_USER_TIMEOUT, UNACKNOWLEDGED_MS)
        self._deadline = self.peers.reactor.callLater(HELLO_S, self._silent)
        if not self.is_encrypted:
            self._greet()

    @property
    def is_encrypted(self) -> bool:
        """Is it by TLS?"""
        return isinstance(self.transport, TLSProtocol)

    def handshakeCompleted(self) -> None:
        """TLS: the other side's certificate is by our authority. Before this there was nobody to speak to."""
        self._greet()

    def _greet(self) -> None:
        if self.link is not None:
            self.send_json(b"H", self.peers.hello())

    def _silent(self) -> None:
        """It said no hello in time."""
        self.transport.abortConnection()

    def send_json(self, kind: bytes, body: Any) -> None:
        data = kind + json.dumps(body).encode()
        self.send([LENGTH.pack(len(data)) + data])

    def frame_received(self, frame: memoryview) -> None:
        """Whoever speaks another language is told of in one line, and its connection ends."""
        try:
            if frame[0] == RAFT and self._sender is not None and self._step is not None:
                self._raft(frame, self._sender, self._step)
            else:
                self._take(frame)
        except DecodeError as error:
            self.frame_error(error)
        if self.take_back is None and self._step is not None and self.peers.lanes is not None:
            self.peers.lanes.offer(self, self._lend)

    def _lend(self) -> None:
        lanes = self.peers.lanes
        if lanes is not None and self._sender is not None:
            lanes.watch(self, INLET, sender=lanes.number(self._sender))

    def _take(self, frame: memoryview) -> None:
        kind = frame[0] if len(frame) else 0
        if self.remote is not None:
            self.peers.heard[self.remote["node"]] = self.peers.seconds()
        if kind == 0x48:
            self._hello(cast(Hello, body_of(frame, HELLO)))
        elif kind == 0x4A and self.remote is None and self.link is None and self.is_encrypted:
            self.send_json(b"J", self.peers.invited(body_of(frame, INVITATION)))
            self.transport.loseConnection()
        elif self.remote is None:
            raise DecodeError("it spoke before its hello; this port is for Raft between nodes")
        elif kind == 0x51:
            self.peers.call_received(self, body_of(frame, CALL))
        elif kind == 0x42:
            return  # it lives, that is all
        elif kind == 0x41 and self.link is not None:
            self.link.answered(body_of(frame, ANSWER))
        else:
            raise DecodeError(f"unknown peer frame {kind}")

    def _hello(self, hello: Hello) -> None:
        self.recall()
        if hello["port"] not in PORTS or hello.get("raft", 1) not in PORTS:
            raise DecodeError("its hello names no port that there is")
        if not self.is_believed(hello["node"]):
            raise DecodeError(f"it calls itself {hello['node']!r}, and its certificate names another node")
        if hello["host"] in UNSPECIFIED:  # it listens everywhere: it is where it speaks from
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
        self._frames.max, self._frames.most = MAX_FRAME, AT_ONCE
        if self.link is None:
            self.send_json(b"H", self.peers.hello())
        else:
            self.link.greeted(self, hello)
            if self.peers.trust is not None:
                self.peers.trust.lost.discard(self.link.name)
        self.peers.met(hello, self.link is not None)

    def _is_another(self, link: PeerLink, hello: Hello) -> None:
        """Addresses have changed, or `--peers` has mixed them up: another node is where we looked for `link.name`. Both are met again
        under their own names."""
        text = "{node} answers at {peer}, where {name} was looked for"
        self.warnings.warn(self.log, "another", text, node=hello["node"], peer=self._peer(), name=link.name)
        self.transport.loseConnection()
        link.wrong_node()
        self.peers.met(hello)

    def _is_refused(self, hello: Hello) -> bool:
        """Is the link cut, or one of the two ends a second process under the name of a node that is there? (`duplicate_names.py`)"""
        peers = self.peers
        if hello["node"] in peers.apart:
            return True
        if self.link is not None and "twin" in hello:
            peers.on_refused(str(hello["twin"]), hello["node"])
            return True
        twin = peers.twin_of(hello)
        if twin is None:
            return False
        if self.link is None:
            self.send_json(b"H", {**peers.hello(), "twin": f"{twin['host']}:{twin.get('raft', twin['port'])}"})
        else:
            peers.try_elsewhere(self.link.name)
        return True

    def is_believed(self, node: NodeName) -> bool:
        """Has the other side proved to be `node`? It need not in an open cluster, and in one that is being secured."""
        trust = self.peers.trust
        if trust is None or not self.is_encrypted:
            return trust is None or trust.stage < SecurityStage.CLOSED
        return trust.believes(self.transport.getHandle(), node)

    def judge_again(self) -> None:
        """Secrets have changed: is the other side still believed?"""
        if self.remote is not None and not self.is_believed(self.remote["node"]):
            self.log.info("{node} has no secret that counts: its connection is closed", node=self.remote["node"])
            self.transport.abortConnection()

    def _raft(self, frame: memoryview, sender: Voter, step: StepReplica) -> None:
        """Raft's messages of one turn of the other node."""
        self.peers.heard[sender.node] = self.peers.seconds()
        at, size = 1, len(frame)
        while at < size:
            length = LENGTH.unpack_from(frame, at)[0] if size - at >= 4 else size
            if length > size - at - 4:
                raise DecodeError("a Raft message longer than its frame")
            group, message = codec.decode(frame[at + 4 : at + 4 + length], self.level)
            step(sender, group, message)
            at += 4 + length

    def connectionLost(self, reason: Any = None) -> None:
        super().connectionLost(reason)
        self.open = False
        self._over(self._deadline)
        if self.remote is None:
            self._complain(why_no_handshake(reason))
        self.peers.accepted.pop(self, None)
        if self.link is not None:
            self.link.lost(self)

    def _complain(self, why: str) -> None:
        if why:
            there = f"{self.link.name} at " if self.link is not None else ""
            if self.link is not None and self.peers.trust is not None:
                self.peers.trust.lost.add(self.link.name)
            text = "NEB-2202 no trust between this node and {there}{peer}: {why}. Do both have the same secret_file?"
            self.warnings.warn(self.log, "trust", text, there=there, peer=self._peer(), why=why)

    def _over(self, timer: Any) -> None:
        if timer is not None and timer.active():
            timer.cancel()
