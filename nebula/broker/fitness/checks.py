"""The fitness table. A node that fails a row hands over, fails /readyz, logs the reason, and reports it to `doctor`.

Two limits hold for every row. A node hands over only to a fitter one that can be elected (`handover.py`). And no row depends on the
controller having a quorum, so records keep flowing without one.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from nebula.errors.words import counted, listed, span
from nebula.model import NodeName

MAX_SYNC_AGE_S = 5.0
"""A loaded disk may take a second or two for a sync. Clients do not wait meanwhile, because the other replicas commit."""
MAX_SLOW_SYNCS_S = 4.0
"""For how long every sync may be slow (`disk/slow_syncs.py`)."""
DEAD_DISK_S = 60.0
"""The age of a sync from which the node fails /healthz too, so that its supervisor restarts it."""
MAX_REPAIRS = 2
"""One corrupt replica is bit rot, and is repaired by itself. Several at once are a failing disk."""
MAX_METADATA_LAG_S = 6.0
"""Longer than it takes to move the controller away from a cut link, and short enough to enforce a revoked ACL within 10 s."""
MAX_COMMIT_WAIT_S = 8.0
"""Longer than the other rows take to explain a stall, on this node or on a follower."""


class Observations(NamedTuple):
    """What a node has measured of itself. The defaults are those of a fit node."""

    node: NodeName
    is_disk_full: bool = False
    sync_age_s: float = 0.0
    """The age of the oldest unfinished sync."""
    slow_sync_s: float = 0.0
    """The duration of the latest sync, if all have been slow for `MAX_SLOW_SYNCS_S`; otherwise 0."""
    has_faster_peer: bool = True
    """Whether the latest sync of some peer was not slow."""
    repairs: int = 0
    """The replicas that were stopped by corruption or read errors, and wait for their repair."""
    metadata_lag_s: float = 0.0
    """For how long this node has applied no command, although a peer with a controller has applied more."""
    stalled: Sequence[str] = ()
    """The partitions led here that have committed nothing for `MAX_COMMIT_WAIT_S`, although a majority of their voters is fit."""
    cut_from: Sequence[NodeName] = ()
    """The running peers whose links to this node are cut, or recently were (`recent_cuts.py`). A peer that has more such links is not
    listed: the fault is its own."""
    loses_large_packets: bool = False
    blocked_ports: Sequence[int] = ()
    """The client ports that the peers no longer reach."""
    reaches_client_ports: bool = True
    """Whether the client ports of the peers are known to work."""


@dataclass(frozen=True, slots=True, kw_only=True)
class FitnessCheck:
    """One row of the table."""

    name: str
    """The name in statuses between nodes, and in the metric `nebula_unfit`."""
    finds: Callable[[Observations], str]
    """Returns a sentence about what is wrong; empty if the check passes."""
    advice: str
    """What the operator should do. Empty if the condition has a report of its own."""
    affects_all: bool = True
    """Whether the node should lead nothing. Otherwise it hands over only the groups that the fault affects."""
    is_persisting: bool = True
    """Whether the node's replicas still count towards a quorum while it fails this check."""
    stops_writes: bool = False
    """Whether clients cannot write to any partition that the node leads, so that a failed election would cost them no write."""
    refuses_clients: bool = False
    hold_s: float = 0.0
    """For how long the check keeps failing after the last finding, so that an intermittent fault does not move leaderships in a loop."""


def _disk_space(seen: Observations) -> str:
    return f"The disk of {seen.node} is full." if seen.is_disk_full else ""


def _syncs(seen: Observations) -> str:
    if seen.sync_age_s <= MAX_SYNC_AGE_S:
        return ""
    return f"The disk of {seen.node} hangs: an fsync has not returned within {span(seen.sync_age_s)}."


def describe_slow(node: NodeName, seconds: float) -> str:
    return f"The disk of {node} is slow: its latest fsync took {seconds:.1f} s."


def _slow_syncs(seen: Observations) -> str:
    # Too much load slows down all disks. If all nodes failed /readyz for it, a load balancer would cause an outage.
    return describe_slow(seen.node, seen.slow_sync_s) if seen.slow_sync_s and seen.has_faster_peer else ""


def _reads(seen: Observations) -> str:
    if seen.repairs <= MAX_REPAIRS:
        return ""
    return f"The disk of {seen.node} is failing: {counted(seen.repairs, 'replica')} are corrupt or unreadable."


def _metadata(seen: Observations) -> str:
    if seen.metadata_lag_s <= MAX_METADATA_LAG_S:
        return ""
    return f"{seen.node} has missed the controller's changes for {span(seen.metadata_lag_s)}, and refuses clients."


def _commits(seen: Observations) -> str:
    if not seen.stalled:
        return ""
    more = f" and {len(seen.stalled) - 1:,} more" if len(seen.stalled) > 1 else ""
    return f"{seen.node} cannot commit the records of {seen.stalled[0]}{more}."


def _links(seen: Observations) -> str:
    if not seen.cut_from:
        return ""
    how = "loses large packets" if seen.loses_large_packets else "fails"
    peers = f"{'its peers ' if len(seen.cut_from) > 1 else ''}{listed(list(seen.cut_from))}"
    return f"The network between {seen.node} and {peers} {how}, although the nodes are running."


def describe_blocked(node: NodeName, ports: Sequence[int]) -> str:
    which = f"client port{'s' if len(ports) > 1 else ''} {listed([str(port) for port in ports])}"
    return (
        f"{node} is running, but other nodes can no longer connect to its {which}, so clients probably cannot either."
    )


def _client_ports(seen: Observations) -> str:
    # A rule on several nodes may be meant to admit only clients. If all failed /readyz for it, a load balancer would cause an outage.
    return describe_blocked(seen.node, seen.blocked_ports) if seen.blocked_ports and seen.reaches_client_ports else ""


DISK_SPACE = FitnessCheck(name="disk_space", finds=_disk_space, advice="", is_persisting=False, stops_writes=True)
SYNCS = FitnessCheck(
    name="syncs",
    finds=_syncs,
    advice="Check the disk of {node} and the output of `dmesg` there. The node resumes by itself if the disk recovers.",
    is_persisting=False,
    hold_s=10.0,
)
SLOW_SYNCS = FitnessCheck(
    name="slow_syncs",
    finds=_slow_syncs,
    advice="Check the disk of {node}: its load, its I/O limits and the output of `dmesg` there.",
    is_persisting=False,
    hold_s=10.0,
)
READS = FitnessCheck(
    name="reads",
    finds=_reads,
    advice="Check the disk of {node} and the output of `dmesg` there. The replicas are repaired from the other nodes.",
)
METADATA = FitnessCheck(
    name="metadata",
    finds=_metadata,
    advice="Check the disk of {node}, and its network links to the controller's leader.",
    stops_writes=True,
    refuses_clients=True,
)
COMMITS = FitnessCheck(
    name="commits",
    finds=_commits,
    advice="Check the logs of {node} and of the other replicas' nodes.",
    affects_all=False,
)
LINKS = FitnessCheck(
    name="links",
    finds=_links,
    advice="Repair the network between these nodes: check the firewall rules, the routes and the MTU.",
    affects_all=False,
)
CLIENT_PORTS = FitnessCheck(
    name="client_ports",
    finds=_client_ports,
    advice="Check the firewall rules for {node}: let clients and the other nodes connect to its client ports.",
    stops_writes=True,
    hold_s=5.0,
)
CHECKS = {check.name: check for check in (DISK_SPACE, SYNCS, SLOW_SYNCS, READS, LINKS, CLIENT_PORTS, METADATA, COMMITS)}
"""All rows. A cause comes before its possible effects, which is also the order in which they are reported."""
