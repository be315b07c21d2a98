"""The types of the reports that nodes send each other. During a rolling upgrade, two releases use them."""

from collections.abc import Sequence
from typing import NamedTuple, NotRequired, TypedDict

from nebula.broker.health.monitoring.types import Event, GroupPartition, LagForecast, LagSeries, MemberRow, RebalanceRow
from nebula.broker.health.problems import HealthProblem
from nebula.model import GroupID, NodeName, Offset, Term


class ReplicaRow(NamedTuple):
    """One replica, as its node reports it."""

    group: GroupID
    role: str
    term: Term
    follows: NodeName
    """The leader that the replica knows; empty if none."""
    end: Offset
    commit: Offset
    start: Offset
    """The first offset that can be read."""
    nbytes: int
    published: tuple[int, int]
    """Records and bytes appended to it as the leader, since its process opened it."""
    read: tuple[int, int]
    voters: tuple[NodeName, ...]
    """The voters, as far as this replica knows."""
    matches: tuple[tuple[NodeName, Offset], ...]
    """The match offset of each follower. Only a leader reports them."""
    is_intact: bool
    """Whether the replica's log is intact, and the group's voter on this node has this disk, not a replaced one."""
    newest_ms: int = -1
    """The largest timestamp of its records; -1 if it is not known."""


class NodeFacts(TypedDict):
    """The facts about a node that are constant while its process runs."""

    version: str
    kernel: str
    """The implementation of `nebula.native` that the node uses: "C" or "Python". This is not the system's kernel."""
    kernel_reason: str
    """Why the node uses that implementation of `nebula.native`."""
    fast_path: NotRequired[str]
    fast_path_disabled: NotRequired[bool]
    python: str
    started: float
    address: str
    client_addresses: list[str]
    settings: dict[str, str]
    """The settings that were given explicitly."""
    all: dict[str, str]
    """The settings that should be the same on all nodes, explicit or not."""


class NodeGauges(TypedDict):
    """A node's current figures."""

    at: float
    ready: bool
    clients: int
    stall_ms: float
    disk_free: int
    disk_size: int
    disk_full: bool
    memory: int | None
    histograms: dict[str, list[int]]
    """The number of durations in each bucket, since the process started."""
    links: dict[NodeName, tuple[bool, str]]
    """For each other node, whether the Raft link is up, and its state according to gossip."""
    limits: NotRequired[tuple[int, bool, str]]
    """The node's `NodeLimits`."""
    cut: NotRequired[list[NodeName]]
    """The running peers that do not receive what the node sends."""
    overdue: NotRequired[list[NodeName]]
    """The peers whose response to a probe is overdue."""
    troubles: NotRequired[list[HealthProblem]]
    long_turns: NotRequired[tuple[int, str | None]]
    """The number of recent event-loop stalls, and a description of the longest."""


class GroupFigures(LagForecast):
    """The figures of a consumer group that its coordinator includes in every report."""

    group: str
    state: str
    topics: dict[str, tuple[int, float] | None]
    """For each of the group's topics, its lag in records, and the age of the oldest unread record in seconds."""
    lag: int | None
    seconds: float | None
    protocol: str
    generation: int
    trouble: str | None
    """A sentence that describes the group's problem; None if it has none."""
    held_up: NotRequired[bool]
    """Whether the group has members, and is stalled or at its limit of record locks in some partition."""


class GroupReport(GroupFigures):
    """A consumer group in a node's report."""

    members: int
    partitions: NotRequired[int]


class DetailedGroupReport(GroupFigures):
    """The coordinator's full description of a group."""

    members: list[MemberRow]
    partitions: list[GroupPartition]
    rebalances: list[RebalanceRow]
    waits_for: list[str]
    waits_s: float | None
    history: LagSeries
    current: NotRequired[bool]
    """Whether the lag of every partition was measured for this request, instead of by the last periodic scan."""


class NodeReport(TypedDict):
    """A node's report on itself, with only what is new to the requester."""

    life: str
    """The session ID, within which the serial numbers are valid."""
    about: NodeFacts | None
    """The node's facts; None if the requester has them already."""
    now: NodeGauges
    look: int
    """The number of the scan that the report comes from."""
    age: float
    """Seconds since that scan."""
    replicas: tuple[int, list[Sequence[object]], list[GroupID]]
    """The next request's serial number, the changed rows, and the deleted replicas."""
    more: bool
    """Whether another part follows."""
    groups: tuple[int, list[GroupReport], list[str]]
    beats: Sequence[tuple[int, float, float, float | None]]
    """The traffic samples that the requester does not have yet, each with the fields of a `TrafficSample`."""
    events: list[Event]
