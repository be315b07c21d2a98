"""Finds a client port that is blocked although its node runs.
Once a second, each node asks its peers to probe its ports. Rules:

1. A peer probes only the IP address to which its Raft link is connected, and the ports that the node has bound there.
   It never dials an advertised address.
2. Only a peer that has reached a port before can report a failure: many networks never let nodes reach each other's
   client ports. The peer remembers this, so a rule that appears while the node reboots is found too.
3. A port is *blocked* when most of these peers have failed `BLOCKED_AFTER` times in a row.
   Probes are sent only on request, so a node that is down, paused or stopping collects no failures.
4. The workers of one machine do not probe each other, because their packets bypass most firewall rules.

Probes need Linux. They miss a rule that admits the handshake and drops the data. If several nodes are blocked, they are
reported, but keep their leaderships.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any

from nebula.addresses import plain_if_address
from nebula.broker.health.fitness.calls import probe_client_ports
from nebula.broker.network.listeners import MAX_LISTENERS, Listeners
from nebula.broker.network.peers import Peers
from nebula.broker.network.port_probe import PortProbe, port_prober
from nebula.gossip.member import UNSPECIFIED
from nebula.model import NodeName
from nebula.supervisor.names import machine_of

BLOCKED_AFTER = 4
"""The number of consecutive failures after which a port is blocked.

A reload of the firewall or a burst of connections causes fewer, and a handover still happens within 10 s.
"""


@dataclass
class _ProbedPort:
    """A client port of a peer."""

    probe: PortProbe | None = None
    failures: int | None = None
    """The failed probes since the last success; None if none has succeeded."""

    def finish_probe(self) -> None:
        is_open = self.probe.finish() if self.probe is not None else None
        self.probe = None
        if is_open:
            self.failures = 0
        elif is_open is not None and self.failures is not None:
            self.failures += 1


@dataclass
class _ProbingPeer:
    failures: dict[int, int] = field(default_factory=dict)
    """For each of this node's ports that the peer has ever reached, its failed probes since."""
    responses: int = 0
    """The number of the peer's responses since it was last unreachable.

    Failures from before that, or from before this node's restart, do not count.
    """
    is_asked: bool = False
    """Whether a request is in flight. Requests that queue up would leave their probes no time."""


class ClientPorts:
    """Asks peers to probe this node's client ports, and probes theirs."""

    def __init__(self, me: NodeName, peers: Peers, listeners: Listeners) -> None:
        self._me = me
        self._peers = peers
        self._listeners = listeners
        self._start_probe = port_prober(peers.reactor)
        self._running: dict[NodeName, _ProbingPeer] = {}
        self._probed: dict[NodeName, dict[tuple[str, int], _ProbedPort]] = {}

    def serve_peers(self) -> None:
        probe_client_ports.serve(self._peers.peer_calls, self._probe)

    def stop(self) -> None:
        self._running = {}
        for ports in self._probed.values():
            for port in ports.values():
                port.finish_probe()

    @property
    def blocked(self) -> list[int]:
        """This node's blocked ports."""
        votes: dict[int, list[bool]] = {}
        for peer in self._running.values():
            for port, failures in peer.failures.items():
                votes.setdefault(port, []).append(min(failures, peer.responses) >= BLOCKED_AFTER)
        return sorted(port for port, each in votes.items() if sum(each) > len(each) / 2)

    @property
    def reaches_peers(self) -> bool:
        """Whether this node reaches a client port of a running peer, and has lost none."""
        failures = {port.failures for name in self._running for port in self._probed.get(name, {}).values()}
        return failures - {None} == {0}

    @property
    def blocked_peers(self) -> set[NodeName]:
        """The peers with a client port that this node no longer reaches."""
        return {
            name
            for name, ports in self._probed.items()
            if any((port.failures or 0) >= BLOCKED_AFTER for port in ports.values())
        }

    def tick(self, running: Iterable[NodeName]) -> None:
        """Request the next probes. `running` are the peers that have a status, and whose links work."""
        if self._start_probe is None:
            return
        others = (name for name in running if machine_of(name) != machine_of(self._me))
        self._running = {name: self._running.get(name) or _ProbingPeer() for name in others}
        bound = [address for each in self._listeners.clients if (address := each.address)]
        for name, peer in self._running.items():
            if not peer.is_asked:
                peer.is_asked = True
                self._peers.peer_calls.ask(name, probe_client_ports, self._me, bound).addBoth(self._on_response, peer)

    def _on_response(self, outcome: Any, peer: _ProbingPeer) -> None:
        peer.is_asked = False
        peer.responses += 1
        peer.failures = dict(outcome) if probe_client_ports.is_result(outcome) else {}

    def _probe(self, name: NodeName, bound: list[tuple[str, int]]) -> list[tuple[int, int]]:
        """Finish the last probes of a peer's ports, and start the next.
        Return each port that was ever reached, with its failures."""
        links = self._peers.channels(name) if name in self._running else None
        connection = links[0].protocol_now if links is not None else None
        if connection is None or self._start_probe is None:
            return []
        host = plain_if_address(connection.transport.getPeer().host)
        previous = self._probed.get(name, {})
        for probed in previous.values():
            probed.finish_probe()
        addresses = [(host, port) for interface, port in bound[:MAX_LISTENERS] if interface in (host, *UNSPECIFIED)]
        ports = self._probed[name] = {address: previous.get(address) or _ProbedPort() for address in addresses}
        for address, probed in ports.items():
            probed.probe = self._start_probe(address)
        return [(port, probed.failures) for (_host, port), probed in ports.items() if probed.failures is not None]
