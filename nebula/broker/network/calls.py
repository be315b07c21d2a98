"""The calls by which nodes exchange their statuses (`link_monitor.py`).
They take several paths at once, and are not numbered."""

from typing import NamedTuple

from nebula.broker.calls.declaration import ReceiverChecks, peer_call
from nebula.broker.network.call_order import ProcessStamp
from nebula.model import NodeName


class NodeStatus(NamedTuple):
    """The status that a node reports to its peers."""

    node: NodeName
    unfit: list[str]
    """The names of the fitness checks that it fails."""
    applied: int
    """The offset up to which the node has applied the controller's log."""
    has_controller: bool
    unanswered: list[NodeName]
    """The peers that have missed a probe."""
    cut: list[NodeName]
    """The peers to which its links are cut."""
    passes_small: list[NodeName]
    """The peers whose cut links pass small packets. A node that sends no large ones cannot find that out by itself."""
    link_fault: str
    """The fault that the node has found in its own links, if any. Its health report may be too large to cross them."""
    was_sync_slow: bool
    """Whether its latest sync was slow, or an unfinished one is."""


@peer_call("stamped_status", ReceiverChecks("the caller's stamp"), is_relayed=False)
def exchange_statuses(status: NodeStatus, stamp: ProcessStamp, /) -> tuple[NodeStatus, ProcessStamp]:
    """Send the caller's status, and return the receiver's. Each has the stamp of its process."""
