"""The response types of /api/cluster, /api/nodes, /api/stop and /api/timeline."""

from typing import Annotated, TypedDict

from nebula.broker.health.monitoring.types import LostPartition, NodeState, TrafficSeries, Verdict
from nebula.broker.health.problems import HealthProblem
from nebula.model import NodeName


class NodeNumbers(TypedDict):
    """The figures that a node reports. All are null while the node is unreachable."""

    version: Annotated[str | None, "the node's Nebula version"]
    kernel: Annotated[str | None, "`C` if it has loaded the C extension, otherwise `Python`"]
    kernel_reason: Annotated[str | None, "why the C extension is or is not loaded"]
    fast_path: Annotated[str | None, "`on`, or why its fast path is off or limited"]
    fast_path_disabled: Annotated[bool | None, "whether a setting or NEBULA_NATIVE turns its fast path off"]
    ready: Annotated[bool | None, "whether it has caught up with the cluster's metadata"]
    leads: Annotated[int | None, "partitions that it leads, excluding internal ones"]
    replicas: Annotated[int | None, "partitions that it has a replica of, excluding internal ones"]
    disk_used: Annotated[float | None, "the used fraction of its disk, from 0 to 1"]
    disk_free_bytes: Annotated[int | None, "free disk space"]
    disk_full: Annotated[bool | None, "whether it rejects writes because its disk is full"]
    log_bytes: Annotated[int | None, "the total size of its replicas"]
    sync_ms: Annotated[float | None, "p99 fsync latency"]
    stall_ms: Annotated[float | None, "the longest recent event-loop stall"]
    long_turns: Annotated[int | None, "event-loop stalls of more than 50 ms in the last ten minutes"]
    longest_turn: Annotated[str | None, "the duration and cause of the longest of those stalls"]
    clients: Annotated[int | None, "open client connections"]
    published_per_s: Annotated[float | None, "records produced to the partitions that it leads"]
    read_per_s: Annotated[float | None, "records fetched from it"]
    may_stop: Annotated[bool | None, "whether all partitions keep their quorum without it"]


class NodeRow(NodeNumbers):
    """A node."""

    node: Annotated[NodeName, "the name"]
    id: Annotated[int, "its Kafka broker id"]
    state: Annotated[NodeState, "`silent`: no response for a few seconds; `away`: down or unreachable"]
    since: Annotated[float | None, "the time when it started, or when it became unreachable"]
    age_s: Annotated[float | None, "the age of its latest report"]
    todo: Annotated[str | None, "the recommended action to bring it back"]
    drained: Annotated[bool, "whether it is drained, and so gets no replicas"]


class NodeDetails(NodeRow):
    """A node with all its details."""

    address: Annotated[str | None, "its address for other nodes"]
    client_addresses: Annotated[list[str] | None, "the addresses for clients"]
    python: Annotated[str | None, "its Python version"]
    started: Annotated[float | None, "the start time of its process"]
    settings: Annotated[dict[str, str] | None, "its explicitly configured settings"]
    memory_bytes: Annotated[int | None, "the memory used by its process"]
    partitions: Annotated[int, "partitions assigned to it, including internal ones"]
    leaving: Annotated[int, "replicas that still have to move off it"]


class DifferentSetting(TypedDict):
    """A setting that is not the same on all nodes."""

    setting: Annotated[str, "the name"]
    values: Annotated[dict[NodeName, str | None], "its value on each node"]


class NodesResponse(TypedDict):
    """The nodes with their settings."""

    nodes: Annotated[list[NodeDetails], "sorted by id"]
    differ: Annotated[list[DifferentSetting], "settings that should be the same on all nodes, but differ"]


class PartitionCounts(TypedDict):
    """Partition counts, excluding internal topics."""

    total: Annotated[int, "all partitions"]
    leaderless: Annotated[int, "partitions without a leader, or without a quorum of reachable replicas"]
    behind: Annotated[int, "under-replicated partitions"]
    moving: Annotated[int, "partitions that are being reassigned"]


class ClusterRates(TypedDict):
    """The current traffic. The values are null for the first few seconds."""

    published_per_s: Annotated[float | None, "records produced"]
    published_bytes_per_s: Annotated[float | None, "bytes of those records"]
    read_per_s: Annotated[float | None, "records fetched"]
    read_bytes_per_s: Annotated[float | None, "bytes of those records"]
    ack_ms: Annotated[float | None, "p99 produce latency"]


class WorstLag(TypedDict):
    """The consumer group with the highest lag."""

    group: Annotated[str, "the name"]
    records: Annotated[int, "its lag in records"]
    seconds: Annotated[float | None, "the age of its oldest uncommitted record"]


class RecentChange(TypedDict):
    """A recent change, which summarizes related events in one sentence."""

    ts: Annotated[float, "the start time"]
    text: Annotated[str, "a one-sentence summary"]
    kind: Annotated[str, "the kind of its events"]
    node: Annotated[NodeName | None, "the affected node"]
    events: Annotated[int, "the number of events that it summarizes"]


class ConsolePermissions(TypedDict):
    """The requester's permissions in the console."""

    writes: Annotated[bool, "whether this console can change the cluster"]
    values: Annotated[bool, "whether it shows the keys and values of records"]
    chaos: Annotated[bool, "whether fault injection is available"]
    user: Annotated[str | None, "the authenticated user"]
    open: Annotated[bool, "whether authentication is disabled"]


class ReaderResponse(ConsolePermissions):
    """The requester's permissions, and how their programs connect. Available to every authenticated user."""

    addresses: Annotated[list[str], "the addresses for clients"]
    tls: Annotated[bool, "whether clients must use TLS"]
    sees_topics: Annotated[bool, "whether your ACLs let you describe any topic"]
    sees_groups: Annotated[bool, "whether your ACLs let you describe any consumer group"]


class ClusterHealth(TypedDict):
    """The combined state that the nodes report."""

    verdict: Annotated[Verdict, "the overall health"]
    troubles: Annotated[list[HealthProblem], "health problems, most urgent first; the verdict may repeat one of them"]
    nodes: Annotated[list[NodeRow], "sorted by id"]
    partitions: Annotated[PartitionCounts, "partition counts by state"]
    lost: Annotated[list[LostPartition], "partitions that cannot elect a leader because of lost disks"]
    rates: Annotated[ClusterRates, "the current traffic"]


class ClusterResponse(ClusterHealth):
    """The cluster's health, and the action to take."""

    cluster: Annotated[str, "the cluster id"]
    seen_from: Annotated[NodeName, "the node that served this response"]
    version: Annotated[str, "the node's Nebula version"]
    history: Annotated[TrafficSeries, "the traffic of the last hour"]
    worst_lag: Annotated[WorstLag | None, "the group with the highest lag; null if no group is known to lag"]
    groups_incomplete: Annotated[str | None, "why some groups or lags are unknown; null if all are known"]
    lately: Annotated[list[RecentChange], "recent changes, newest first"]
    console: Annotated[ConsolePermissions, "your permissions in this console"]


class TimelineEntry(TypedDict):
    """One step of a failover or a rebalance."""

    ts: Annotated[float, "the time"]
    text: Annotated[str, "a description of the step"]


class TimelineResponse(TypedDict):
    """A failover or a rebalance, step by step."""

    text: Annotated[str, "the summary, as in `lately`"]
    steps: Annotated[list[TimelineEntry], "oldest first"]
