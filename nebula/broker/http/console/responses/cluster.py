"""The response types of /api/cluster, /api/nodes, /api/stop and /api/timeline."""

from __future__ import annotations

from typing import Annotated, Literal, TypedDict

from nebula.broker.monitoring.types import HealthProblem, VerdictStatus
from nebula.model import NodeName

NodeState = Literal["up", "silent", "away"]


class Verdict(TypedDict):
    """The cluster's health, in one sentence."""

    status: Annotated[VerdictStatus, "`warn`: everything works, but something needs you"]
    text: Annotated[str, "the sentence"]
    todo: Annotated[str | None, "what to do, if there is something"]
    command: Annotated[str, "the command that tells more"]


class NodeNumbers(TypedDict):
    """The figures that a node reports. All are null while the node is unreachable."""

    version: Annotated[str | None, "its version of Nebula"]
    kernel: Annotated[str | None, "`C` if it has loaded the C extension, otherwise `Python`"]
    kernel_reason: Annotated[str | None, "the reason for that"]
    fast_path: Annotated[str | None, "`on`, or why its fast path is off or limited"]
    ready: Annotated[bool | None, "does it know all that the cluster has decided?"]
    leads: Annotated[int | None, "partitions that it leads, without internal ones"]
    replicas: Annotated[int | None, "partitions of which it has a replica, without internal ones"]
    disk_used: Annotated[float | None, "the used part of its disk, from 0 to 1"]
    disk_free_bytes: Annotated[int | None, "what is free there"]
    disk_full: Annotated[bool | None, "does it take no records, because the disk is full?"]
    log_bytes: Annotated[int | None, "the size of its replicas"]
    sync_ms: Annotated[float | None, "99 of 100 syncs of its disk took no longer"]
    stall_ms: Annotated[float | None, "the longest time that its event loop stood still lately"]
    long_turns: Annotated[int | None, "how often it computed for more than 50 ms at once in the last ten minutes"]
    longest_turn: Annotated[str | None, "how long the longest of them took, and what it did"]
    clients: Annotated[int | None, "connections of clients"]
    published_per_s: Annotated[float | None, "records that it takes as a leader"]
    read_per_s: Annotated[float | None, "records that are read from it"]
    may_stop: Annotated[bool | None, "do all partitions keep their majority without it?"]


class NodeRow(NodeNumbers):
    """A node."""

    node: Annotated[NodeName, "its name"]
    id: Annotated[int, "its number, for Kafka's clients"]
    state: Annotated[NodeState, "`silent`: not heard for some seconds; `away`: it does not run, or cannot be reached"]
    since: Annotated[float | None, "when it started, or since when it is not heard"]
    age_s: Annotated[float | None, "how old its latest numbers are"]
    todo: Annotated[str | None, "what brings it back"]
    drained: Annotated[bool, "whether it is drained, and so gets no replicas"]


class NodeDetails(NodeRow):
    """A node with all that is known of it."""

    address: Annotated[str | None, "where other nodes connect"]
    client_addresses: Annotated[list[str] | None, "where clients connect"]
    python: Annotated[str | None, "its version of Python"]
    started: Annotated[float | None, "when its process began"]
    settings: Annotated[dict[str, str] | None, "the settings that it was given"]
    memory_bytes: Annotated[int | None, "what its process takes"]
    partitions: Annotated[int, "partitions that shall have a replica on it, also internal ones"]
    leaving: Annotated[int, "its replicas that still have to move away"]


class DifferentSetting(TypedDict):
    """A setting that is not the same on all nodes."""

    setting: Annotated[str, "its name"]
    values: Annotated[dict[NodeName, str | None], "its value on each node"]


class NodesResponse(TypedDict):
    """The nodes with their settings."""

    nodes: Annotated[list[NodeDetails], "by their numbers"]
    differ: Annotated[list[DifferentSetting], "settings that should be the same on all nodes, and are not"]


class PartitionCounts(TypedDict):
    """How many partitions there are, without those of internal topics."""

    total: Annotated[int, "all of them"]
    leaderless: Annotated[int, "those that nobody leads: they take no records"]
    behind: Annotated[int, "those with a replica that is behind, or is not heard"]
    moving: Annotated[int, "those with a replica that moves"]


class LostPartition(TypedDict):
    """A partition that cannot elect a leader, because too many of its nodes have new disks."""

    name: Annotated[str, "`orders-3`, or `controller`"]
    new_disks: Annotated[list[NodeName], "the nodes whose copies are gone"]
    empty: Annotated[bool, "whether no copy is left, so that `nebula topic recreate` applies"]


class ClusterRates(TypedDict):
    """The traffic of now; null for the first seconds."""

    published_per_s: Annotated[float | None, "records"]
    published_bytes_per_s: Annotated[float | None, "their bytes"]
    read_per_s: Annotated[float | None, "records"]
    read_bytes_per_s: Annotated[float | None, "their bytes"]
    ack_ms: Annotated[float | None, "99 of 100 publishes were acknowledged in this time"]


class TrafficSeries(TypedDict):
    """The traffic of the last hour, the newest value last; null where no node noted it."""

    step_s: Annotated[int, "the time between two values"]
    published_per_s: Annotated[list[float | None], "records"]
    read_per_s: Annotated[list[float | None], "records"]
    ack_ms: Annotated[list[float | None], "until publishes were acknowledged"]


class WorstLag(TypedDict):
    """The consumer group that is furthest behind."""

    group: Annotated[str, "its name"]
    records: Annotated[int, "how many it has not committed"]
    seconds: Annotated[float | None, "the age of the oldest of them"]


class RecentChange(TypedDict):
    """Something that happened, in a sentence for many events."""

    ts: Annotated[float, "when it began"]
    text: Annotated[str, "the sentence"]
    kind: Annotated[str, "the kind of its events"]
    node: Annotated[NodeName | None, "the node that it is about"]
    events: Annotated[int, "how many events it stands for"]


class ConsolePermissions(TypedDict):
    """The requester's permissions in the console."""

    writes: Annotated[bool, "does this console take changes?"]
    values: Annotated[bool, "does it show keys and values of records?"]
    chaos: Annotated[bool, "can nodes be broken on purpose?"]
    user: Annotated[str | None, "who has logged in"]
    open: Annotated[bool, "may everybody do everything, because clients do not log in?"]


class ReaderResponse(ConsolePermissions):
    """The requester's permissions, and how their programs connect. Available to every authenticated user."""

    addresses: Annotated[list[str], "where clients connect"]
    tls: Annotated[bool, "do clients need TLS there?"]
    sees_topics: Annotated[bool, "is there a topic, or could there be one, that you may see?"]
    sees_groups: Annotated[bool, "the same for consumer groups"]


class ClusterHealth(TypedDict):
    """The combined state that the nodes report."""

    verdict: Annotated[Verdict, "is it well?"]
    troubles: Annotated[list[HealthProblem], "the most urgent first; the verdict may say the same as one of them"]
    nodes: Annotated[list[NodeRow], "by their numbers"]
    partitions: Annotated[PartitionCounts, "how many, and how they are"]
    lost: Annotated[list[LostPartition], "the partitions that no election can give a leader"]
    rates: Annotated[ClusterRates, "the traffic of now"]


class ClusterResponse(ClusterHealth):
    """The cluster's health, and the action to take."""

    cluster: Annotated[str, "the cluster's id"]
    seen_from: Annotated[NodeName, "the node that answers"]
    version: Annotated[str, "its version of Nebula"]
    history: Annotated[TrafficSeries, "the traffic of the last hour"]
    worst_lag: Annotated[WorstLag | None, "null: every group is up to date, as far as is known"]
    groups_incomplete: Annotated[str | None, "why not all groups, or not all their lags, are known; null: they are"]
    lately: Annotated[list[RecentChange], "the newest first"]
    console: Annotated[ConsolePermissions, "what you may do here"]


class StopResponse(TypedDict):
    """Whether these nodes can all be stopped now."""

    nodes: Annotated[list[NodeName], "those that you named"]
    ok: Annotated[bool, "do all partitions keep their majority?"]
    text: Annotated[str, "the same as a sentence"]
    first: Annotated[str | None, "what to do before"]
    partitions: Annotated[list[str], "up to 100 that would take no records"]


class TimelineEntry(TypedDict):
    """One step of a fail-over or a rebalance."""

    ts: Annotated[float, "when"]
    text: Annotated[str, "what"]


class TimelineResponse(TypedDict):
    """A fail-over or a rebalance, step by step."""

    text: Annotated[str, "as in `lately`"]
    steps: Annotated[list[TimelineEntry], "the oldest first"]
