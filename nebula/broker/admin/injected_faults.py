"""Fault injection: cut links, and slow or full disks. Only development clusters support it.

A file that all nodes of such a cluster read lists each fault, its node, and its end. So a fault ends by itself, even if
the node that received it has stopped. The machine is not touched: the node only simulates the fault.
"""

import json
import os
import time
from collections.abc import Iterable
from contextlib import suppress
from typing import NamedTuple, Protocol

from nebula.broker.control.identity import Identity
from nebula.broker.disk.data_directory import DataDirectory
from nebula.broker.lifecycle.service import NodeService
from nebula.broker.network.gossip import GossipProtocol
from nebula.broker.network.peers import Peers
from nebula.broker.process.clock import Clock
from nebula.broker.process.repeated import Repeated
from nebula.model import NodeName

CHECK_INTERVAL_S = 0.25
SLOW_S = 0.3
"""Seconds that each sync takes longer on a slow disk."""


class FaultyNode(Protocol):
    """The parts of a node that faults affect. They exist once the node has begun to start."""

    identity: Identity
    peers: Peers
    gossip: GossipProtocol
    data: DataDirectory
    breaker: str

    @property
    def clock(self) -> Clock: ...


class InjectedFault(NamedTuple):
    """A fault that was injected through the console."""

    do: str
    """cut, slow or fill."""
    node: NodeName
    other: NodeName
    """The other end of a link that is cut; empty for all."""
    until: float
    """The time at which the fault ends, in seconds since 1970."""

    def unreachable_from(self, me: NodeName, others: Iterable[NodeName]) -> set[NodeName]:
        """The nodes that `me` cannot reach because of this fault."""
        if self.do != "cut" or me not in (self.node, self.other or me):
            return set()
        if me != self.node:
            return {self.node}
        return {self.other} if self.other else set(others)


def faults_file(path: str) -> str:
    """The path of the file that lists the faults. It is beside the demo's socket, which need not exist."""
    return f"{path}.mishaps"


def active_faults(path: str) -> list[InjectedFault]:
    """The faults that have not ended yet."""
    with suppress(OSError, ValueError), open(faults_file(path)) as file:
        return [fault for fault in map(InjectedFault._make, json.load(file)) if fault.until > time.time()]
    return []


def write_faults(path: str, faults: list[InjectedFault]) -> None:
    """Set the faults that are active, replacing all others."""
    temporary = f"{faults_file(path)}.tmp"
    with open(temporary, "w") as file:
        json.dump(faults, file)
    os.replace(temporary, faults_file(path))


class InjectedFaults(NodeService):
    """Applies the injected faults of its node."""

    name = "injected_faults"

    def __init__(self, node: FaultyNode) -> None:
        self._node = node
        self._timer = Repeated(node.clock, self.apply_faults, lambda: CHECK_INTERVAL_S)

    def startService(self) -> None:
        super().startService()
        self._timer.start()

    def stopping(self) -> None:
        """Stop applying faults, so that the node can shut down gracefully."""
        self._timer.stop()

    def apply_faults(self, _late: float = 0.0) -> None:
        """Apply the faults that the file lists."""
        node, faults = self._node, active_faults(self._node.breaker)
        me, peers = node.identity.node, node.peers
        cut_off = frozenset(name for fault in faults for name in fault.unreachable_from(me, peers.addresses))
        if cut_off != peers.apart:
            peers.part(cut_off)
            members = node.gossip.cluster.members()
            node.gossip.apart = {
                (members[name].member.host, members[name].member.port) for name in cut_off & members.keys()
            }
        own_faults = {fault.do for fault in faults if fault.node == me}
        node.data.log_syncs.slower_s = SLOW_S if "slow" in own_faults else 0.0
        node.data.space.shut = "fill" in own_faults
        if node.data.space.shut and not node.data.space.full:
            node.data.space.ran_out()
