"""Metrics: their names, meanings and labels, and how they become Prometheus' text.

`METRICS` is the one table. The docs, the dashboard's test and the renderer go by it, and a sample that is not in it is an error.
The renderer adds `_total` to the names of counters.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Iterator
from operator import add
from typing import NamedTuple

from prometheus_client import CollectorRegistry, GCCollector, PlatformCollector, ProcessCollector, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.registry import Collector

from nebula.broker.monitoring.types import Labels, NodeSource

SLICE = 2000
"""Samples collected per reactor turn, which takes a few milliseconds."""


class MetricInfo(NamedTuple):
    kind: str
    """counter, gauge or histogram."""
    labels: tuple[str, ...]
    help: str


METRICS: dict[str, MetricInfo] = {
    "nebula_produce_requests": MetricInfo(
        "counter", ("topic",), "Batches appended to the topic's partitions that this node leads."
    ),
    "nebula_produce_records": MetricInfo("counter", ("topic",), "Records in them."),
    "nebula_produce_bytes": MetricInfo("counter", ("topic",), "Bytes of them, as stored."),
    "nebula_fetch_requests": MetricInfo("counter", ("topic",), "Reads of the topic's partitions that found something."),
    "nebula_fetch_records": MetricInfo("counter", ("topic",), "Offsets that these reads covered."),
    "nebula_fetch_bytes": MetricInfo("counter", ("topic",), "Bytes that they gave."),
    "nebula_request_seconds": MetricInfo(
        "histogram", ("api",), "From a request to its answer, waits of long polls included."
    ),
    "nebula_fsync_seconds": MetricInfo("histogram", ("what",), "How long syncs to disk take, for logs and for votes."),
    "nebula_raft_term": MetricInfo("gauge", ("group",), "The replica's term."),
    "nebula_raft_role": MetricInfo(
        "gauge", ("group",), "0 follower, 1 learner, 2 precandidate, 3 candidate, 4 leader."
    ),
    "nebula_partitions_without_leader": MetricInfo(
        "gauge", ("topic",), "The topic's partitions with a replica on this node for which it can reach no leader."
    ),
    "nebula_raft_commit_offset": MetricInfo("gauge", ("group",), "The high watermark as this replica knows it."),
    "nebula_raft_elections": MetricInfo("counter", ("group",), "New leaders seen since this process started."),
    "nebula_raft_match_lag": MetricInfo("gauge", ("group", "peer"), "Offsets a peer is behind this leader's end."),
    "nebula_log_bytes": MetricInfo("gauge", ("group",), "Bytes of the replica's segments."),
    "nebula_log_damaged": MetricInfo(
        "gauge", (), "Replicas with bit rot that wait for repair, or that could not be opened."
    ),
    "nebula_scrubbed_bytes": MetricInfo(
        "counter", (), "Bytes of segments that the search for bit rot has read and found whole."
    ),
    "nebula_disk_full": MetricInfo("gauge", (), "1 while publishes are refused because the disk is full."),
    "nebula_disk_free_bytes": MetricInfo(
        "gauge", (), "Bytes that are free on the file system of the data directory. A quota may leave the node less."
    ),
    "nebula_disk_size_bytes": MetricInfo("gauge", (), "Bytes of that file system, taken and free."),
    "nebula_insecure": MetricInfo(
        "gauge", (), "1 if other machines can reach the node and it trusts everybody (--insecure)."
    ),
    "nebula_log_files_open": MetricInfo("gauge", (), "Log files that are open."),
    "nebula_log_files_reopened": MetricInfo(
        "counter", (), "How often a log file had to be opened again. If this grows fast, let the node open more files."
    ),
    "nebula_tier_pending_bytes": MetricInfo(
        "gauge",
        ("topic",),
        "Estimated committed bytes that are not uploaded yet, in the partitions that this node leads.",
    ),
    "nebula_tier_pending_seconds": MetricInfo("gauge", ("topic",), "Time since the oldest pending upload became due."),
    "nebula_tier_stored_bytes": MetricInfo(
        "gauge", ("topic",), "Bytes in the bucket, of the partitions that this node leads."
    ),
    "nebula_tier_requests": MetricInfo("counter", ("operation", "outcome"), "Requests to the object store."),
    "nebula_tier_cache_bytes": MetricInfo("gauge", (), "Memory used by downloaded objects and downloads in progress."),
    "nebula_tier_waiting_reads": MetricInfo(
        "gauge", (), "Objects that are being downloaded, or wait for space in the cache."
    ),
    "nebula_tier_disk_full_seconds": MetricInfo(
        "gauge", (), "While the object store fails and the disk fills up: the time until the disk is full at this pace."
    ),
    "nebula_journal_size_bytes": MetricInfo(
        "gauge", (), "Size of the journal's ring; 0 while the journal is not in use."
    ),
    "nebula_journal_used_bytes": MetricInfo(
        "gauge", (), "Bytes of the journal that a restart after a crash would replay."
    ),
    "nebula_journal_frames": MetricInfo("counter", (), "Frames written to the journal, one for each sync."),
    "nebula_journal_written_bytes": MetricInfo("counter", (), "Bytes written to the journal, padding included."),
    "nebula_journal_bypasses": MetricInfo(
        "counter", (), "Sync rounds that bypassed the journal because the writes were large or the ring was full."
    ),
    "nebula_journal_checkpoints": MetricInfo(
        "counter", (), "Checkpoints that synced the segments and freed the journal."
    ),
    "nebula_gossip_members": MetricInfo(
        "gauge", ("state",), "Nodes by what gossip believes of them: alive, suspect, dead, left."
    ),
    "nebula_client_connections": MetricInfo("gauge", (), "Open connections of clients."),
    "nebula_lane_publishes": MetricInfo("counter", (), "Produce requests that the fast path has handled."),
    "nebula_fast_path_fetches": MetricInfo("counter", (), "Fetch requests that the fast path has handled."),
    "nebula_fast_path_replicas": MetricInfo("gauge", (), "Replicas that are attached to the fast path."),
    "nebula_fast_path_attachments": MetricInfo(
        "counter", (), "Times that a replica was attached to the fast path. It grows whenever Python has to change one."
    ),
    "nebula_publishes_waiting": MetricInfo(
        "gauge",
        (),
        "Batches that wait for room in a partition. Above 0 for long: producers send more than disks or network can take.",
    ),
    "nebula_group_members": MetricInfo("gauge", ("group",), "Members of a consumer group coordinated here."),
    "nebula_group_lag_records": MetricInfo(
        "gauge",
        ("group", "topic", "partition"),
        "How many records a group is behind, told by its coordinator; up to 10 s old.",
    ),
    "nebula_group_lag_seconds": MetricInfo(
        "gauge",
        ("group", "topic", "partition"),
        "Age of the first record that the group has not committed; 0 at the end.",
    ),
    "nebula_group_rebalances": MetricInfo(
        "counter", ("cause",), "Ends of generations of groups coordinated here, by cause."
    ),
    "nebula_group_records": MetricInfo(
        "counter",
        ("group", "topic", "outcome"),
        "Records of a share group, by what happened to them: acquired by a member; accepted, released, rejected or renewed by it; expired, "
        "for it did not answer in time; given_up, which is rejected or given out too often. "
        "Reported by the partition's leader.",
    ),
    "nebula_group_records_out": MetricInfo(
        "gauge", ("group", "topic"), "Records of a share group that its members work on."
    ),
    "nebula_reactor_stall_seconds_max": MetricInfo(
        "gauge", (), "The longest that the node stood still in the last one to two minutes."
    ),
    "nebula_reactor_stall_seconds": MetricInfo(
        "histogram", (), "How late the node's timer came: for so long it stood still."
    ),
    "nebula_long_turns": MetricInfo(
        "counter",
        (),
        "How often the node computed for more than 50 ms without a look at its sockets. Its log says on what.",
    ),
    "nebula_mirror_lag_records": MetricInfo(
        "gauge",
        ("mirror", "topic"),
        "Offsets by which the mirrored partitions led by this node are behind their source.",
    ),
    "nebula_mirror_lag_seconds": MetricInfo(
        "gauge",
        ("mirror", "topic"),
        "Longest time since one of the mirrored partitions led by this node was caught up.",
    ),
    "nebula_mirror_skipped_records": MetricInfo(
        "counter", ("mirror", "topic"), "Offsets that expired at the source before this node copied them."
    ),
    "nebula_trouble": MetricInfo(
        "gauge",
        ("kind", "about"),
        "1 for each thing that `nebula doctor` wants somebody to see to: a clock, certificate, disk, "
        "restore, group, transaction, dead_letter, mirror or turn.",
    ),
    "nebula_clock_ahead_seconds": MetricInfo(
        "gauge", (), "By how much the node's clock is ahead of those of a majority; 0 while they agree within 5 s."
    ),
    "nebula_certificate_left_seconds": MetricInfo(
        "gauge", (), "Time until the first of your own certificates ends that the node shows to clients."
    ),
    "nebula_transaction_open_seconds_max": MetricInfo(
        "gauge", (), "Age of the oldest open transaction in the partitions that this node leads."
    ),
    "nebula_ready": MetricInfo(
        "gauge", (), "1 from the node's registration until it stops. /readyz also asks for its replicas."
    ),
}


def exposed(name: str) -> list[str]:
    """The names under which a metric's samples are found."""
    kind = METRICS[name].kind
    suffixes = {"counter": ["_total"], "gauge": [""], "histogram": ["_bucket", "_sum", "_count"]}[kind]
    return [name + suffix for suffix in suffixes]


SUMMED: dict[str, Callable[[float, float], float] | None] = {
    "nebula_raft_term": None,
    "nebula_raft_role": None,
    "nebula_raft_commit_offset": add,
    "nebula_raft_elections": add,
    "nebula_raft_match_lag": max,
    "nebula_log_bytes": add,
    "nebula_group_lag_records": add,
    "nebula_group_lag_seconds": max,
}
"""How the values of a topic's partitions become one: added, the largest, or left out. With thousands of partitions these are most of the
text."""


def by_topic(values: Iterable[tuple[str, Labels, float]]) -> list[tuple[str, Labels, float]]:
    """The values with one for each topic instead of one for each partition."""
    found: dict[tuple[str, Labels], float] = {}
    for name, labels, value in values:
        if name not in SUMMED:
            found[name, labels] = value
            continue
        join, about = SUMMED[name], METRICS[name].labels
        if join is not None:
            topic = labels[0].rpartition("-")[0] or labels[0]  # where the label is the name of a Raft group: orders-3
            key = name, ((*labels[:-1], "") if about[-1] == "partition" else (topic, *labels[1:]))
            found[key] = join(found[key], value) if key in found else value
    return [(name, labels, value) for (name, labels), value in found.items()]


class MetricsSnapshot:
    """All metrics, at about one moment. They are taken on the reactor's thread, and may become text on any thread."""

    def __init__(self, by: str = "partition") -> None:
        """`by`: "partition", or "topic" for one value for each topic."""
        self.by = by
        self.values: list[tuple[str, Labels, float]] = []
        self.histograms: list[tuple[str, Labels, list[tuple[str, int]], float]] = []

    async def take(self, source: NodeSource, rest: Callable[[], Awaitable[object]]) -> None:
        """Collect the samples, yielding to the reactor after each SLICE."""
        for number, (name, labels, value) in enumerate(source.samples(), 1):
            if isinstance(value, int | float):
                self.values.append((name, labels, value))
            else:
                self.histograms.append((name, labels, value.cumulative(), value.total_s))
            if not number % SLICE:
                await rest()


class NodeCollector(Collector):
    """One node's part of the text."""

    def __init__(self, frozen: MetricsSnapshot) -> None:
        self._frozen = frozen

    def collect(self) -> Iterator[Metric]:
        """All families, also those without samples: a graph should show zero, not nothing."""
        simple: dict[str, CounterMetricFamily | GaugeMetricFamily] = {}
        spread: dict[str, HistogramMetricFamily] = {}
        for name, about in METRICS.items():
            if about.kind == "histogram":
                spread[name] = HistogramMetricFamily(name, about.help, labels=about.labels)
            else:
                kind = CounterMetricFamily if about.kind == "counter" else GaugeMetricFamily
                simple[name] = kind(name, about.help, labels=about.labels)
        values = self._frozen.values
        for name, labels, value in by_topic(values) if self._frozen.by == "topic" else values:
            simple[name].add_metric(labels, value)
        for name, labels, buckets, total_s in self._frozen.histograms:
            spread[name].add_metric(labels, buckets, total_s)
        yield from simple.values()
        yield from spread.values()


def render(frozen: MetricsSnapshot) -> bytes:
    """Prometheus' text: the node's metrics, and those of the process and its Python that Prometheus' library knows."""
    registry = CollectorRegistry(auto_describe=False)
    registry.register(NodeCollector(frozen))
    ProcessCollector(registry=registry)
    PlatformCollector(registry=registry)
    GCCollector(registry=registry)
    return generate_latest(registry)
