"""Finds links that are cut although both nodes run, relays calls around them, and exchanges the nodes' statuses.

Once a second, each node probes both of its connections to each peer, and exchanges a `NodeStatus` with it. Rules:

1. A link is *cut* only on proof that the peer runs: it has responded on another path in consecutive rounds, while an
   older probe is still unanswered. So a peer that is down, paused or slow cuts no link. Rounds are counted, not
   seconds, so neither does a pause of this node. A probe is not unanswered while the bytes that are queued before it
   are being acknowledged, so neither does a slow link.
2. The other path is the control connection, or a third node that reports no failure of its own link to the peer.
3. A cut link has to pass a large probe before it is trusted again. Otherwise a link with a wrong MTU would seem
   repaired whenever TCP reconnects. Healthy links get only small probes, which cannot block a connection.
4. Calls to a peer with a cut link go through that third node.
   Raft's messages do not: leaderships move instead (`health/fitness/handover.py`).
5. Only numbered calls are relayed (call rule 1).
6. If both connections of a cut link are silent, the bulk connection is replaced once, before TCP gives up on it. One
   lost packet blocks all that follows it, so only a new connection can show that small packets pass.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from itertools import chain
from typing import Any

from twisted.internet.defer import Deferred

from nebula.broker.calls.transport_calls import get_applied_offset, relay_call
from nebula.broker.network.call_order import NUMBERED_CALL, ProcessStamp
from nebula.broker.network.calls import NodeStatus, exchange_statuses
from nebula.broker.network.peers import PeerLink, Peers, Relay
from nebula.model import NebulaError, NodeName

CONTROL_PROOFS, BULK_PROOFS = 2, 4
"""The consecutive rounds of proof after which a link is cut.
A probe on the bulk connection may wait in the peer's receive buffer, behind megabytes of appends."""
SMALL_PACKET_PROOFS = 8
"""The rounds for which only the control connection must work before the size of packets is blamed.
After a repair of the network, one connection recovers some seconds before the other."""
LOST_LARGE_PROBES = 2
"""The large probes that the bulk connection must lose after it has passed a hello or a small probe, before the size of
packets is blamed. The control connection is no proof while large calls block it.
"""
NEW_CONNECTION_S = 2.0
"""For so long, the missed probes of a connection may be those of its predecessor."""
MAX_STATUS_AGE = 3
"""The rounds for which a status is believed."""
StampedStatus = tuple[NodeStatus, ProcessStamp]


@dataclass
class _Peer:
    status: NodeStatus | None = None
    status_age: int = 0
    status_stamp: ProcessStamp | None = None
    """The stamp of `status`, if it has one."""
    responded: bool = False
    """Whether the peer has responded in this round, on any path."""
    relay: NodeName | None = None
    """The third node through which it has responded last."""
    stamp: ProcessStamp | None = None
    """The stamp of its latest response; None unless it supports numbered calls."""
    proofs: int = 0
    control_rounds: int = 0
    """The consecutive rounds in which the control connection has worked."""
    bulk_up_at: float = 0.0
    lost_large: int | None = None
    """The large probes that the bulk connection has lost since it passed something small; None if it has not, on the
    cut link.
    """
    is_distrusted: bool = False
    """Whether the link was found cut, and has not passed a large probe since."""
    was_redialled: bool = False
    """Whether rule 6 has been applied since the link was found cut."""

    @property
    def is_cut(self) -> bool:
        return self.is_distrusted and self.status is not None

    def take(self, status: NodeStatus, stamp: ProcessStamp) -> None:
        """Record a status as proof that the peer runs, unless the same process has sent a later one."""
        known = self.status_stamp
        if known is None or stamp.run != known.run or stamp.number > known.number:
            self.status, self.status_stamp, self.status_age, self.responded = status, stamp, 0, True


class LinkMonitor:
    """One node's view of its links. `tick` must be called once a second."""

    def __init__(self, peers: Peers, own_status: Callable[[], NodeStatus]) -> None:
        self._peers = peers
        self._calls = peers.peer_calls
        self._own_status = own_status
        self._known: dict[NodeName, _Peer] = {}
        self._rounds = 0
        self.unanswered: list[NodeName] = []

    def serve_peers(self) -> None:
        exchange_statuses.serve(self._calls, self._exchange)
        relay_call.serve(self._calls, self._forward)

    @property
    def statuses(self) -> dict[NodeName, NodeStatus]:
        """The recent statuses of the peers."""
        return {name: peer.status for name, peer in self._known.items() if peer.status is not None}

    @property
    def cut(self) -> list[NodeName]:
        """The running peers that do not receive what this node sends."""
        return [name for name, peer in self._known.items() if peer.is_cut]

    @property
    def overdue(self) -> list[NodeName]:
        """The peers that have left a probe unanswered for a round, except on a new connection.
        Their links may be cut."""
        since = self._peers.reactor.seconds() - NEW_CONNECTION_S
        return [
            name
            for name in self._known
            if any(not _works(link) and link.up_at < since for link in self._peers.channels(name) or ())
        ]

    def can_call(self, name: NodeName) -> bool:
        """Whether calls reach a peer, on its own link or through a third node."""
        return name in self._peers.relays or self._has_control(name)

    def passes_small_packets(self, name: NodeName) -> bool:
        """Whether a cut link keeps passing the probes of the control connection, or loses only the large ones of the
        other.
        """
        if name not in self.cut:
            return False
        peer = self._known[name]
        return peer.control_rounds >= SMALL_PACKET_PROOFS or (peer.lost_large or 0) >= LOST_LARGE_PROBES

    def loses_large_packets(self, me: NodeName, name: NodeName) -> bool:
        """Whether either end of a cut link has found that it passes small packets."""
        status = self.statuses.get(name)
        return self.passes_small_packets(name) or (status is not None and me in status.passes_small)

    def _has_control(self, name: NodeName) -> bool:
        links = self._peers.channels(name)
        return links is not None and _works(links[0])

    def tick(self, members: Iterable[NodeName]) -> None:
        """Judge the last round, and begin the next. `members` are the other registered nodes."""
        self._rounds += 1
        links = {name: found for name in members if (found := self._peers.channels(name))}
        self._known = {name: self._known.get(name) or _Peer() for name in links}
        for link in chain.from_iterable(links.values()):
            link.calls.excuse_queued_probes()
        self.unanswered = [name for name, both in links.items() if any(each.calls.missed_probes for each in both)]
        for name, peer in self._known.items():
            self._judge(peer, *links[name])
        before = {name: relay.through for name, relay in self._peers.relays.items()}
        self._peers.relays = {
            name: Relay(peer.relay, peer.stamp)
            for name, peer in self._known.items()
            if peer.is_cut and peer.relay and peer.stamp
        }
        status = self._own_status(), ProcessStamp.of(self._peers.hello())
        for name, peer in self._known.items():
            self._follow_path(name, links[name][0], before.get(name))
            self._redial_if_blocked(peer, *links[name])
            self._probe(name, peer, *links[name], status)

    def _follow_path(self, name: NodeName, control: PeerLink, before: NodeName | None) -> None:
        """If calls to a peer take another path now, make it refuse those that are still on the previous one."""
        relay = self._peers.relays.get(name)
        if (relay.through if relay is not None else None) != before:
            self._calls.ask(name, get_applied_offset).addErrback(_ignore)
            if before is None:
                control.calls.fail("does not receive this node's requests")  # their callers try again

    def _redial_if_blocked(self, peer: _Peer, control: PeerLink, bulk: PeerLink) -> None:
        """Apply rule 6. A bulk connection that is silent alone may only be busy, and keeps its queue."""
        if not peer.is_distrusted:
            peer.was_redialled = False
        elif not peer.was_redialled and peer.lost_large is None and not _works(control) and not _works(bulk):
            peer.was_redialled = True
            if bulk.protocol_now is not None:
                bulk.protocol_now.transport.abortConnection()

    def _judge(self, peer: _Peer, control: PeerLink, bulk: PeerLink) -> None:
        peer.status_age += 1
        if peer.status_age > MAX_STATUS_AGE:
            peer.status = peer.relay = None
        peer.control_rounds = peer.control_rounds + 1 if _works(control) else 0
        is_new, peer.bulk_up_at = bulk.up_at != peer.bulk_up_at, bulk.up_at
        if not bulk.calls.missed_probes:
            peer.lost_large = None if peer.is_distrusted else 0  # the probes of a distrusted link are large
        elif not peer.is_distrusted:
            peer.lost_large = None
        elif is_new or peer.lost_large is not None:
            peer.lost_large = 0 if peer.lost_large is None else peer.lost_large + 1
        missed = max(control.calls.missed_probes, bulk.calls.missed_probes)
        peer.proofs = peer.proofs + 1 if peer.responded and missed > 1 else 0
        if peer.proofs >= (BULK_PROOFS if _works(control) else CONTROL_PROOFS):
            peer.is_distrusted = True
        elif not missed:
            peer.is_distrusted, peer.relay = False, None
        peer.responded = False

    def _probe(self, name: NodeName, peer: _Peer, control: PeerLink, bulk: PeerLink, status: StampedStatus) -> None:
        control.calls.probe()
        bulk.calls.probe(large=peer.is_distrusted)
        self._calls.ask(name, exchange_statuses, *status).addCallbacks(self._responded, _ignore, (peer, None))
        if name not in self.unanswered:
            return
        thirds = [
            third
            for third, known in self.statuses.items()
            if third not in self.unanswered and name not in known.unanswered
        ]
        if peer.relay not in thirds:
            peer.relay = None
        if thirds:
            third = peer.relay or thirds[self._rounds % len(thirds)]
            relayed = self._calls.ask(third, relay_call, name, exchange_statuses.name, status)
            relayed.addCallback(exchange_statuses.to_result).addCallbacks(self._responded, _ignore, (peer, third))

    def _forward(self, name: NodeName, method: str, params: Any) -> Deferred[Any]:
        if method not in (NUMBERED_CALL, exchange_statuses.name):
            raise NebulaError(f"the request {method!r} is not relayed to {name}, because it has no number")
        return self._peers.call_directly(name, method, params)

    def _responded(self, response: StampedStatus, peer: _Peer, third: NodeName | None) -> None:
        if exchange_statuses.is_result(response):
            peer.take(*response)
            peer.responded, peer.stamp = True, response[1]
            peer.relay = third or peer.relay

    def _exchange(self, status: NodeStatus, stamp: ProcessStamp) -> StampedStatus:
        self._received(status, stamp)
        return self._own_status(), ProcessStamp.of(self._peers.hello())

    def _received(self, status: NodeStatus, stamp: ProcessStamp) -> None:
        peer = self._known.get(status.node)
        if peer is not None:
            peer.take(status, stamp)  # a node that cannot connect to any peer has no other proof that they run


def _works(link: PeerLink) -> bool:
    return link.calls.missed_probes <= 1


def _ignore(_failure: object) -> None:
    """A missing response is what the next round judges."""
