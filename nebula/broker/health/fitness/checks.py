"""The table of fitness checks. Each row states its effect on these four, which have no conditions of their own:

- readiness: an unfit node fails /readyz (`is_unfit`);
- the handover: it moves its leaderships (`is_unfit`, `affects_all`, `stops_writes`);
- "safe to stop": the quorum that remains must not depend on it (`storage`, `stops_writes`);
- `doctor` and the log, which show the row's finding and advice (`kind`).

Two limits hold for every row. A node hands over only to a fitter one that can be elected (`handover.py`).
And no row depends on the controller having a quorum, so records keep flowing without one.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import IntEnum
from typing import NamedTuple

from nebula.broker.health.problem_kinds import ProblemKind
from nebula.errors.words import MAKE_DISK_SPACE, format_count, format_duration, join_names
from nebula.model import NodeName

MAX_SYNC_AGE_S = 5.0
"""A loaded disk may take a second or two for a sync.
Clients do not wait meanwhile, because the other replicas commit."""
MAX_SLOW_SYNCS_S = 3.9
"""For how long every sync may be slow (`disk/slow_syncs.py`).
An idle node's probes are whole seconds apart, so with exactly 4 s, jitter would decide whether it needs another one."""
DEAD_DISK_S = 60.0
"""The age of a sync from which the node fails /healthz too, so that its supervisor restarts it."""
MAX_REPAIRS = 2
"""One corrupt replica is bit rot, and is repaired by itself. Several at once are a failing disk."""
MAX_METADATA_LAG_S = 6.0
"""The maximum lag behind the controller. It is long enough to move the controller away from a cut link, and short
enough to enforce a revoked ACL within 10 s."""
MAX_COMMIT_WAIT_S = 8.0
"""Longer than the other rows take to explain a stall, on this node or on a follower."""


class Observations(NamedTuple):
    """A node's measurements of itself. The defaults are those of a fit node."""

    node: NodeName
    is_disk_full: bool = False
    """Whether the node refuses records, because a write has found no space or no inode."""
    lacks_descriptors: bool = False
    """Whether the node refuses records, because it could not open a file."""
    lacks_inodes: bool = False
    has_free_bytes: bool = True
    is_in_memory: bool = False
    """Whether the data directory is on tmpfs or ramfs."""
    expired_certificates: Sequence[str] = ()
    """The certificate files of the client listeners that have only expired certificates."""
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
    """The partitions led here that have committed nothing for `MAX_COMMIT_WAIT_S`,
    although a majority of their voters is fit."""
    cut_from: Sequence[NodeName] = ()
    """The running peers whose links to this node are cut, or recently were (`recent_cuts.py`).
    A peer that has more such links is not listed: the fault is its own."""
    loses_large_packets: bool = False
    blocked_ports: Sequence[int] = ()
    """The client ports that the peers no longer reach."""
    reaches_client_ports: bool = True
    """Whether the client ports of the peers are known to work."""


class Storage(IntEnum):
    """How reliable a node's replicas are as members of a quorum."""

    RELIABLE = 0
    UNRELIABLE = 1
    """The replicas store records now, but too slowly for an election, or not for long. Another node is not safe to stop
    if a quorum would then need them."""
    FAILED = 2
    """The replicas store nothing, so a partition that needs them accepts no writes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class FitnessCheck:
    """One row of the table."""

    name: str
    """The name in the metric `nebula_unfit`, and by default in statuses between nodes."""
    sent_as: str = ""
    """The name in statuses between nodes, if it is that of another row with the same effects."""
    finds: Callable[[Observations], str]
    """Returns a sentence about what is wrong; empty if the check passes."""
    advice: str
    """The advice for the operator."""
    kind: ProblemKind | None = ProblemKind.FITNESS
    """The kind of its health problem. None if `doctor` has a more detailed report of the condition."""
    is_unfit: bool = True
    """Whether the node fails /readyz and hands over. Otherwise it works, and the row is a warning."""
    affects_all: bool = True
    """Whether the node should lead nothing. Otherwise it hands over only the groups that the fault affects."""
    storage: Storage = Storage.RELIABLE
    stops_writes: bool = False
    """Whether clients cannot write to any partition that the node leads,
    so that a failed election would cost them no write."""
    refuses_clients: bool = False
    hold_s: float = 0.0
    """For how long the check keeps failing after the last finding,
    so that an intermittent fault does not move leaderships in a loop."""


def _descriptors(observed: Observations) -> str:
    return (
        f"{observed.node} has no file descriptors left, and rejects produce requests."
        if observed.lacks_descriptors
        else ""
    )


def _inodes(observed: Observations) -> str:
    return f"The file system of {observed.node} has run out of inodes." if observed.lacks_inodes else ""


def _disk_space(observed: Observations) -> str:
    return f"The disk of {observed.node} is full: produce requests are rejected." if observed.is_disk_full else ""


def _free_space(observed: Observations) -> str:
    # The node can still write to the space that it has allocated, and as root to the file system's reserved blocks.
    return (
        "" if observed.has_free_bytes else f"The disk of {observed.node} has no free space, so its next write may fail."
    )


def _file_system(observed: Observations) -> str:
    text = f"The data directory of {observed.node} is in memory (tmpfs or ramfs), so a reboot deletes its records."
    return text if observed.is_in_memory else ""


def _certificates(observed: Observations) -> str:
    text = "The certificate of {} in {} has expired, so clients reject it."
    return " ".join(text.format(observed.node, files) for files in observed.expired_certificates)


def _syncs(observed: Observations) -> str:
    if observed.sync_age_s <= MAX_SYNC_AGE_S:
        return ""
    return (
        f"The disk of {observed.node} hangs: an fsync has not returned within {format_duration(observed.sync_age_s)}."
    )


def describe_slow(node: NodeName, seconds: float) -> str:
    return f"The disk of {node} is slow: its latest fsync took {seconds:.1f} s."


def _slow_syncs(observed: Observations) -> str:
    # Too much load slows down all disks. If all nodes failed /readyz for it, a load balancer would cause an outage.
    return (
        describe_slow(observed.node, observed.slow_sync_s) if observed.slow_sync_s and observed.has_faster_peer else ""
    )


def _reads(observed: Observations) -> str:
    if observed.repairs <= MAX_REPAIRS:
        return ""
    replicas = format_count(observed.repairs, "replica")
    return f"The disk of {observed.node} is failing: {replicas} are corrupt or unreadable."


def _metadata(observed: Observations) -> str:
    if observed.metadata_lag_s <= MAX_METADATA_LAG_S:
        return ""
    return (
        f"{observed.node} has missed the controller's changes for {format_duration(observed.metadata_lag_s)}, and "
        "refuses clients."
    )


def _commits(observed: Observations) -> str:
    if not observed.stalled:
        return ""
    more = f" and {len(observed.stalled) - 1:,} more" if len(observed.stalled) > 1 else ""
    return f"{observed.node} cannot commit the records of {observed.stalled[0]}{more}."


def _links(observed: Observations) -> str:
    if not observed.cut_from:
        return ""
    how = "loses large packets" if observed.loses_large_packets else "fails"
    peers = f"{'its peers ' if len(observed.cut_from) > 1 else ''}{join_names(list(observed.cut_from))}"
    return f"The network between {observed.node} and {peers} {how}, although the nodes are running."


def describe_blocked(node: NodeName, ports: Sequence[int]) -> str:
    which = f"client port{'s' if len(ports) > 1 else ''} {join_names([str(port) for port in ports])}"
    return (
        f"{node} is running, but other nodes can no longer connect to its {which}, so clients probably cannot either."
    )


def _client_ports(observed: Observations) -> str:
    # A rule on several nodes may be meant to admit only clients.
    # If all failed /readyz for it, a load balancer would cause an outage.
    return (
        describe_blocked(observed.node, observed.blocked_ports)
        if observed.blocked_ports and observed.reaches_client_ports
        else ""
    )


DESCRIPTORS = FitnessCheck(
    name="descriptors",
    sent_as="disk_space",
    finds=_descriptors,
    advice="Raise the limit of open files of {node} (ulimit -n, LimitNOFILE), or of its machine (fs.file-max).",
    storage=Storage.FAILED,
    stops_writes=True,
)
INODES = FitnessCheck(
    name="inodes",
    sent_as="slow_syncs",
    finds=_inodes,
    advice="Enlarge the file system of {node}, or remove files outside its data directory. `df -i` shows the inodes.",
    storage=Storage.UNRELIABLE,
)
DISK_SPACE = FitnessCheck(
    name="disk_space", finds=_disk_space, advice=MAKE_DISK_SPACE, kind=None, storage=Storage.FAILED, stops_writes=True
)
FREE_SPACE = FitnessCheck(
    name="free_space",
    finds=_free_space,
    advice=MAKE_DISK_SPACE,
    kind=ProblemKind.DISK,
    is_unfit=False,
    storage=Storage.UNRELIABLE,
)
FILE_SYSTEM = FitnessCheck(
    name="file_system",
    finds=_file_system,
    advice="Unless the records are disposable, stop {node} and move its data directory to a disk.",
    kind=ProblemKind.FILE_SYSTEM,
    is_unfit=False,
)
SYNCS = FitnessCheck(
    name="syncs",
    finds=_syncs,
    advice="Check the disk of {node} and the output of `dmesg` there. The node resumes by itself if the disk recovers.",
    storage=Storage.FAILED,
    hold_s=10.0,
)
SLOW_SYNCS = FitnessCheck(
    name="slow_syncs",
    finds=_slow_syncs,
    advice="Check the disk of {node}: its load, its I/O limits and the output of `dmesg` there.",
    storage=Storage.UNRELIABLE,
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
CERTIFICATES = FitnessCheck(
    name="certificates",
    sent_as="client_ports",
    finds=_certificates,
    advice="Replace the certificate files of {node}. No restart is needed.",
    kind=None,
    stops_writes=True,
)
_DISKS = DESCRIPTORS, INODES, DISK_SPACE, SYNCS, SLOW_SYNCS, READS
CHECKS = {
    check.name: check
    for check in (*_DISKS, LINKS, CLIENT_PORTS, CERTIFICATES, METADATA, COMMITS, FREE_SPACE, FILE_SYSTEM)
}
"""All rows. A cause comes before its possible effects, which is also the order in which they are reported."""
