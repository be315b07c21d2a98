"""Fault injection: cut links, and slow or full disks. Only development clusters support it.

A file that all nodes of such a cluster read lists each fault, its node, and its end. So a fault ends by itself, even if
the node that received it has stopped. The machine is not touched: the node only simulates the fault.
"""

from __future__ import annotations

import json
import os
import time
from collections.abc import Iterable
from contextlib import suppress
from typing import NamedTuple, Protocol

from nebula.broker.control.identity import Identity
from nebula.broker.disk.data_directory import DataDirectory
from nebula.broker.network.gossip import GossipProtocol
from nebula.broker.network.peers import Peers
from nebula.broker.process.clock import Clock
from nebula.broker.process.repeated import Repeated
from nebula.broker.services.service import NodeService
from nebula.model import NodeName

CHECK_INTERVAL_S = 0.25
SLOW_S = 0.3
"""Seconds that each sync takes longer on a slow disk."""


class FaultyNode(Protocol):
    """The parts of a node that suffer. They are there once it has begun."""

    identity: Identity
    peers: Peers
    gossip: GossipProtocol
    data: DataDirectory
    breaker: str

    @property
    def clock(self) -> Clock: ...


class InjectedFault(NamedTuple):
    """A fault that somebody has asked for."""

    do: str
    """cut, slow or fill."""
    node: NodeName
    other: NodeName
    """The other end of a link that is cut; empty for all."""
    until: float
    """The time at which the fault ends, in seconds since 1970."""

    def parts(self, me: NodeName, others: Iterable[NodeName]) -> set[NodeName]:
        """The nodes that `me` does not reach because of it."""
        if self.do != "cut" or me not in (self.node, self.other or me):
            return set()
        if me != self.node:
            return {self.node}
        return {self.other} if self.other else set(others)


def file_of(path: str) -> str:
    """The file beside the demo's socket, which need not be there."""
    return f"{path}.mishaps"


def current(path: str) -> list[InjectedFault]:
    """The faults that last now."""
    with suppress(OSError, ValueError), open(file_of(path)) as file:
        return [fault for fault in map(InjectedFault._make, json.load(file)) if fault.until > time.time()]
    return []


def note(path: str, faults: list[InjectedFault]) -> None:
    """Set the faults that are active, replacing all others."""
    temporary = f"{file_of(path)}.tmp"
    with open(temporary, "w") as file:
        json.dump(faults, file)
    os.replace(temporary, file_of(path))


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
        """A node should be able to stop in order."""
        self._timer.stop()

    def apply_faults(self, _late: float = 0.0) -> None:
        """Apply the faults that the file lists."""
        node, faults = self._node, current(self._node.breaker)
        me, peers = node.identity.node, node.peers
        apart = frozenset(name for fault in faults for name in fault.parts(me, peers.addresses))
        if apart != peers.apart:
            peers.part(apart)
            members = node.gossip.cluster.members()
            node.gossip.apart = {
                (members[name].member.host, members[name].member.port) for name in apart & members.keys()
            }
        wrong = {fault.do for fault in faults if fault.node == me}
        node.data.log_syncs.slower_s = SLOW_S * ("slow" in wrong)
        node.data.space.shut = "fill" in wrong
        if node.data.space.shut and not node.data.space.full:
            node.data.space.ran_out()
