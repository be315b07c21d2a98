"""A Grafana dashboard. Its first row says whether all is well; the rows below it say why not."""

import json
from collections.abc import Iterator
from typing import Any, NamedTuple

COLUMNS = 24
"""The width of Grafana's grid."""
NODE, TOPIC, GROUP = 'instance=~"$node"', 'topic=~"$topic"', 'group=~"$group"'
"""Selectors of the three lists above the dashboard."""


class Panel(NamedTuple):
    """One graph, or one number of the first row."""

    title: str
    unit: str
    queries: tuple[tuple[str, str], ...]
    """(expression, legend)."""
    description: str
    bad: float | None = None
    """A number from which on it is red. Only for those of the first row."""


class PanelRow(NamedTuple):
    """Panels that belong together."""

    title: str
    panels: tuple[Panel, ...]
    width: int = 8
    height: int = 7
    open: bool = True
    """A closed row costs Prometheus nothing until somebody opens it."""


def _quantile(q: str, metric: str, by: str = "", where: str = "") -> str:
    selector = ",".join(filter(None, (NODE, where)))
    grouped = f"le, {by}" if by else "le"
    return f"histogram_quantile({q}, sum by ({grouped}) (rate({metric}_bucket{{{selector}}}[$__rate_interval])))"


def _rate(metric: str, by: str, where: str = "") -> str:
    selector = ",".join(filter(None, (NODE, where)))
    return f"sum by ({by}) (rate({metric}{{{selector}}}[$__rate_interval]))"


PRODUCE = 'api="produce"'
WELL = PanelRow("Health", (
    Panel("Unavailable nodes", "short", (('count(up{job="nebula"}) - (sum(nebula_ready) or vector(0))', ""),),
          "Nodes that are down or not ready. A three-node cluster tolerates one. "
          "`nebula doctor -v` shows which nodes can be stopped.", 1),
    Panel("Partitions without a leader", "short",
          (("sum(max by (topic) (nebula_partitions_without_leader)) or vector(0)", ""),),
          "These partitions can be neither written nor read. `nebula explain TOPIC-PARTITION` shows why.", 1),
    Panel("Full disks and corrupt replicas", "short", (("sum(nebula_disk_full) + sum(nebula_log_damaged)", ""),),
          "A node with a full disk rejects produce requests. A corrupt replica is repaired from another node.", 1),
    Panel("Other health problems", "short", (("count(max by (kind, about) (nebula_trouble)) or vector(0)", ""),),
          "Problems with clocks, certificates, disks, restores, groups or transactions that need attention. "
          "`nebula doctor` lists them.", 1),
    Panel("Oldest open transaction", "s", (("max(nebula_transaction_open_seconds_max)", ""),),
          "An open transaction blocks read_committed consumers. `nebula txn list` shows its producer.", 900),
    Panel("Produce latency p99", "s", ((_quantile("0.99", "nebula_request_seconds", where=PRODUCE), ""),),
          "Time until a quorum has the records on disk.", 0.5),
    Panel("Maximum consumer lag", "s", ((f"max(nebula_group_lag_seconds{{{GROUP}}}) or vector(0)", ""),),
          "Age of the oldest record that a consumer group has not committed.", 300),
    Panel("Longest stall", "s", ((f"max(nebula_reactor_stall_seconds_max{{{NODE}}})", ""),),
          "Longest event-loop stall in the last two minutes. Above 0.5 s, a node may lose its leaderships.", 0.5),
), 6, 4)  # fmt: skip

ROWS = (WELL, PanelRow("Produce and fetch", (
    Panel("Records produced", "cps", ((_rate("nebula_produce_records_total", "topic", TOPIC), "{{topic}}"),),
          "By topic."),
    Panel("Records fetched", "cps", ((_rate("nebula_fetch_records_total", "topic", TOPIC), "{{topic}}"),),
          "By topic. A record counts once for each consumer that fetches it."),
    Panel("Produce latency", "s", (
        (_quantile("0.5", "nebula_request_seconds", where=PRODUCE), "p50"),
        (_quantile("0.99", "nebula_request_seconds", where=PRODUCE), "p99"),
    ), "Time until a quorum has the records on disk."),
    Panel("Bytes produced", "Bps", ((_rate("nebula_produce_bytes_total", "topic", TOPIC), "{{topic}}"),),
          "Size as stored, after compression."),
    Panel("Bytes fetched", "Bps", ((_rate("nebula_fetch_bytes_total", "topic", TOPIC), "{{topic}}"),),
          "Size as sent, after compression."),
    Panel("Requests on the fast path", "reqps", (
        (_rate("nebula_lane_publishes_total", "instance"), "produce, {{instance}}"),
        (_rate("nebula_fast_path_fetches_total", "instance"), "fetch, {{instance}}"),
        (_rate("nebula_fast_path_submissions_total", "instance"), "writes from Python, {{instance}}"),
    ), "Under steady traffic the C extension handles nearly all produce and fetch requests."),
    Panel("Replicas on the fast path", "short", (
        ("nebula_fast_path_replicas", "attached, {{instance}}"),
        (_rate("nebula_fast_path_attachments_total", "instance"), "attachments per second, {{instance}}"),
    ), "A high attachment rate means that replicas keep falling back to Python."),
    Panel("Produce requests delayed by backpressure", "short",
          ((f"nebula_publishes_waiting{{{NODE}}}", "{{instance}}"),),
          "These requests are waiting because their node has too many uncommitted records."),
    Panel("Commit budget", "bytes", (
        (f"nebula_uncommitted_bytes{{{NODE}}}", "uncommitted, {{instance}}"),
        (f"nebula_commit_budget_bytes{{{NODE}}}", "budget, {{instance}}"),
    ), "The budget follows the rate at which a node commits."),
    Panel("Saturation", "short", ((f"nebula_saturated{{{NODE}}}", "{{bottleneck}}, {{instance}}"),),
          "`nebula doctor` names the producers that send most."),
)), PanelRow("Consumer groups", (
    Panel("Consumer lag (records)", "short", ((
          f"sum by (group, topic) (nebula_group_lag_records{{{GROUP},{TOPIC}}})", "{{group}} {{topic}}"),),
          "Records after the group's committed offset."),
    Panel("Consumer lag (time)", "s",
          ((f"max by (group, topic) (nebula_group_lag_seconds{{{GROUP},{TOPIC}}})", "{{group}} {{topic}}"),),
          "If this grows, the group is consuming more slowly than producers are writing."),
    Panel("Stalled offsets", "s",
          ((f"max by (group, topic) (nebula_group_stalled_seconds{{{GROUP},{TOPIC}}})", "{{group}} {{topic}}"),),
          "Time for which a committed offset has not moved, although the group has members and records are waiting."),
    Panel("Next record of stalled groups", "none", (
        (f"max by (group, topic, partition) (nebula_group_stalled_offset{{{GROUP},{TOPIC}}}) or on () vector(0)",
         "{{group}} {{topic}} {{partition}}"),
    ), "The offset of the record that a stalled group has not finished."),
    Panel("Rebalances", "short",
          ((f"sum by (cause) (increase(nebula_group_rebalances_total{{{NODE}}}[$__rate_interval]))", "{{cause}}"),),
          "During a rebalance, some or all members of the group stop consuming."),
    Panel("Share group records by outcome", "cps", (
        (f"sum by (outcome) (rate(nebula_group_records_total{{{GROUP},{TOPIC}}}[$__rate_interval]))", "{{outcome}}"),
    ),
    "Outcomes of the records delivered to share group members. "
    "Records whose locks expire or that reach the delivery limit need "
    "attention."),
    Panel("Share group records in flight", "short", (
        (f"sum by (group, topic) (nebula_group_records_out{{{GROUP},{TOPIC}}})", "{{group}} {{topic}}"),
    ), "Records that share group members have acquired but not yet acknowledged."),
    Panel("Dead letters", "short", (
        (f"sum by (group) (nebula_group_dead_letters{{{GROUP}}}) or on () vector(0)", "{{group}}"),
    ), "Dead letters that are neither resent nor deleted."),
    Panel("Waiting retries", "short", (
        (f"max by (group) (nebula_group_waiting_retries{{{GROUP}}}) or on () vector(0)", "{{group}}"),
    ), "Jobs of share groups that have failed or were postponed, and are not due yet."),
    Panel("Jobs deleted by retention", "short", (
        (f"sum by (group, topic) (nebula_group_deleted_jobs_total{{{GROUP},{TOPIC}}}) or on () vector(0)",
         "{{group}} {{topic}}"),
    ), "Unfinished jobs that retention has deleted since the nodes started."),
    Panel("Growth per day", "bytes", (
        (f"sum by (topic) (nebula_topic_growth_bytes_per_day{{{TOPIC}}}) or on () vector(0)", "{{topic}}"),
    ), "The growth of all replicas: the smaller one of the last two days."),
)), PanelRow("Replication", (
    Panel("Leader changes", "cps", ((_rate("nebula_raft_elections_total", "instance"), "{{instance}}"),),
          "As observed by each node. "
          "Frequent changes without a restart indicate a slow disk, an overloaded machine or an unreliable "
          "network."),
    Panel("Replication lag", "short", (("topk(10, nebula_raft_match_lag)", "{{group}} {{peer}}"),),
          "The ten replicas that are furthest behind their leaders, in records."),
    Panel("Nodes by gossip state", "short", (("max by (state) (nebula_gossip_members)", "{{state}}"),),
          "The state of the nodes according to the gossip protocol."),
)), PanelRow("Mirrors", (
    Panel("Mirror lag (records)", "short", (
        (f"sum by (mirror, topic) (nebula_mirror_lag_records{{{TOPIC}}}) or on () vector(0)", "{{mirror}} {{topic}}"),
    ), "Offsets by which each mirrored topic is behind its source."),
    Panel("Mirror lag (time)", "s", (
        (f"max by (mirror, topic) (nebula_mirror_lag_seconds{{{TOPIC}}}) or on () vector(0)", "{{mirror}} {{topic}}"),
    ), "Time since each mirrored topic was caught up. `nebula mirror status` says why it grows."),
    Panel("Records that mirrors have missed", "short", (
        (f"sum(increase(nebula_mirror_skipped_records_total{{{TOPIC}}}[$__rate_interval])) or vector(0)", "expired"),
    ), "Offsets that expired at the source before they were copied."),
), open=False), PanelRow("Scheduled records", (
    Panel("Pending schedules", "short",
          ((f"max by (topic) (nebula_schedules_pending{{{TOPIC}}}) or on () vector(0)", "{{topic}}"),),
          "Scheduled records that are neither delivered nor cancelled."),
    Panel("Delivered schedules", "short", (
        (f"sum by (topic) (rate(nebula_schedules_delivered_total{{{TOPIC}}}[$__rate_interval])) or on () vector(0)",
         "{{topic}}"),
    ), "Scheduled records delivered per second."),
    Panel("Schedules that are due", "short",
          ((f"max by (topic) (nebula_schedules_due{{{TOPIC}}}) or on () vector(0)", "{{topic}}"),),
          "Pending records whose time has come."),
    Panel("Lateness of schedules", "s",
          ((f"max by (topic) (nebula_schedules_late_seconds{{{TOPIC}}}) or on () vector(0)", "{{topic}}"),),
          "Time since the oldest pending record became due. `nebula doctor` says why it grows."),
), open=False), PanelRow("Nodes", (
    Panel("CPU", "percentunit",
          ((f'rate(process_cpu_seconds_total{{job="nebula",{NODE}}}[$__rate_interval])', "{{instance}}"),),
          "A node uses at most one core, plus a little for background threads."),
    Panel("Memory", "bytes", (
        (f'process_resident_memory_bytes{{job="nebula",{NODE}}}', "resident, {{instance}}"),
        (f"nebula_max_memory_bytes{{{NODE}}}", "max_memory, {{instance}}"),
        (f"nebula_buffer_bytes{{{NODE}}}", "{{use}}, {{instance}}"),
    ), "Responses shrink, and large requests wait, when their part of max_memory is in use."),
    Panel("Stalls", "s", ((f"nebula_reactor_stall_seconds_max{{{NODE}}}", "{{instance}}"),),
          "Longest event-loop stall in the last two minutes."),
    Panel("Event-loop stalls", "short",
          ((f"increase(nebula_long_turns_total{{{NODE}}}[$__rate_interval])", "{{instance}}"),),
          "Rate of event-loop iterations that took more than 50 ms. The node's log names the cause."),
    Panel("Clock skew", "s", ((f"abs(nebula_clock_ahead_seconds{{{NODE}}})", "{{instance}}"),),
          "Difference between a node's clock and the clocks of the majority."),
    Panel("Time until certificate expiry", "s",
          (("min(nebula_certificate_left_seconds) or vector(0)", "first to expire"),),
          "Covers the certificates that you supply. "
          "It is 0 if the nodes use only the cluster's certificates, which renew automatically."),
    Panel("Client connections", "short", ((f"nebula_client_connections{{{NODE}}}", "{{instance}}"),),
          "Open client connections."),
    Panel("Insecure nodes", "short", ((f"nebula_insecure{{{NODE}}}", "{{instance}}"),),
          "Nodes that were started with --insecure and are reachable from other machines."),
    Panel("Requests", "reqps", ((_rate("nebula_request_seconds_count", "api") + " > 0", "{{api}}"),), "By Kafka API."),
), open=False), PanelRow("Disks", (
    Panel("fsync latency", "s", (
        (_quantile("0.5", "nebula_fsync_seconds", "what"), "p50: {{what}}"),
        (_quantile("0.99", "nebula_fsync_seconds", "what"), "p99: {{what}}"),
    ), "Every produce request waits for the fsyncs of a quorum."),
    Panel("Unfinished fsyncs", "s", ((f"nebula_fsync_age_seconds{{{NODE}}}", "{{instance}}"),),
          "Age of the oldest fsync that has not returned. It keeps rising while a disk hangs."),
    Panel("Failed fitness checks", "short", ((f"nebula_unfit{{{NODE}}} > 0 or vector(0)", "{{instance}} {{check}}"),),
          "A node that fails a check hands its leaderships to fitter nodes. `nebula doctor` names the fault."),
    Panel("Free disk space", "bytes", (
        (f"nebula_disk_free_bytes{{{NODE}}}", "free: {{instance}}"),
        (f"nebula_disk_size_bytes{{{NODE}}}", "total: {{instance}}"),
    ), "A node with a full disk rejects produce requests."),
    Panel("Data on disk", "bytes", ((
          f"sum by (instance) (nebula_log_bytes{{{NODE}}})", "{{instance}}"),),
          "Total size of the segments of all replicas."),
    Panel("Full disks and corrupt replicas by node", "short", (
        (f"nebula_disk_full{{{NODE}}}", "full: {{instance}}"),
        (f"nebula_disk_full_seconds{{{NODE}}} / 86400", "days until it is full: {{instance}}"),
        (f"nebula_log_damaged{{{NODE}}}", "corrupt replicas: {{instance}}"),
    ), "Full disks and corrupt replicas should be zero. The days appear while topics keep growing."),
    Panel("Background backlogs", "short", (
        (f"nebula_backlog{{{NODE}}}", "{{work}}: {{instance}}"),
    ), "Logs, segments, replicas or files that wait. Each backlog should return to zero."),
    Panel("Compaction delay", "s", (
        (f"nebula_compaction_delay_seconds{{{NODE}}}", "{{instance}}"),
    ), "The longest wait of a log that is due for compaction."),
    Panel("Background scrubbing", "Bps", (
        (f"rate(nebula_scrubbed_bytes_total{{{NODE}}}[$__rate_interval])", "{{instance}}"),
    ), "Old segments are reread and verified against their checksums."),
    Panel("Journal size", "bytes", (
        (f"nebula_journal_size_bytes{{{NODE}}}", "size: {{instance}}"),
        (f"nebula_journal_used_bytes{{{NODE}}}", "used: {{instance}}"),
    ), "The journal grows with the load, up to 64 MiB. While it is full, each written segment is synced separately."),
    Panel("Journal throughput", "Bps", (
        (f"rate(nebula_journal_written_bytes_total{{{NODE}}}[$__rate_interval])", "{{instance}}"),
    ), "Each frame takes at least 4 KiB."),
    Panel("Journal operations", "ops", (
        (f"rate(nebula_journal_frames_total{{{NODE}}}[$__rate_interval])", "frames: {{instance}}"),
        (f"rate(nebula_journal_bypasses_total{{{NODE}}}[$__rate_interval])", "bypasses: {{instance}}"),
        (f"rate(nebula_journal_checkpoints_total{{{NODE}}}[$__rate_interval])", "checkpoints: {{instance}}"),
    ), "Bypasses are normal for large writes."),
    Panel("Open log files", "short", (
        (f"nebula_log_files_open{{{NODE}}}", "open: {{instance}}"),
        (f"rate(nebula_log_files_reopened_total{{{NODE}}}[$__rate_interval])", "reopened per second: {{instance}}"),
    ), "Many reopened files mean that `open_files` is too small for the partitions in use."),
), open=False), PanelRow("Backups and tiered storage", (
    Panel("Age of the last backup", "s", (
        (f"min(nebula_backup_age_seconds{{{NODE}}})", "age"),
    ), "Only a complete backup of all topics counts."),
    Panel("Bytes in the bucket", "bytes", (
        (f"sum by (topic) (nebula_tier_stored_bytes{{{TOPIC}}})", "{{topic}}"),
    ), "As the partitions' leaders have listed them."),
    Panel("Bytes not uploaded yet", "bytes", (
        (f"sum by (topic) (nebula_tier_pending_bytes{{{TOPIC}}})", "{{topic}}"),
    ), "Up to one segment for each partition is normal."),
    Panel("Upload delay", "s", (
        (f"max by (topic) (nebula_tier_pending_seconds{{{TOPIC}}})", "{{topic}}"),
        (f"nebula_tier_disk_full_seconds{{{NODE}}}", "until the disk is full: {{instance}}"),
    ), "The time until the disk is full is shown only while the object store fails."),
    Panel("Requests to the object store", "reqps", (
        (f"sum by (operation, outcome) (rate(nebula_tier_requests_total{{{NODE}}}[$__rate_interval]))",
         "{{operation}}: {{outcome}}"),
    ), "Failed requests are retried."),
    Panel("Cache of downloaded objects", "bytes", (
        (f"nebula_tier_cache_bytes{{{NODE}}}", "{{instance}}"),
    ), "The setting `tier_cache` is its limit."),
    Panel("Waiting downloads", "short", (
        (f"nebula_tier_waiting_reads{{{NODE}}}", "{{instance}}"),
    ),
    "Many waiting downloads mean that the store is slow, or that the cache is too small for the "
    "partitions being read."),
), open=False))  # fmt: skip

LISTS = (
    ("node", "Node", "label_values(nebula_ready, instance)"),
    ("topic", "Topic", "label_values(nebula_produce_records_total, topic)"),
    ("group", "Consumer group", "label_values(nebula_group_lag_records, group)"),
)
"""The lists above the dashboard: name, label, and the query for what can be chosen."""


def dashboard() -> str:
    """The dashboard as JSON. When it is imported, Grafana asks for the data source."""
    return (
        json.dumps(
            {
                "__inputs": [{"name": "DS", "label": "Prometheus", "type": "datasource", "pluginId": "prometheus"}],
                "title": "Nebula",
                "uid": "nebula",
                "tags": ["nebula"],
                "schemaVersion": 39,
                "version": 2,
                "editable": True,
                "refresh": "10s",
                "time": {"from": "now-1h", "to": "now"},
                "timezone": "browser",
                "templating": {"list": [_list(*row) for row in LISTS]},
                "panels": list(_panels()),
            },
            indent=2,
        )
        + "\n"
    )


def _list(name: str, label: str, query: str) -> dict[str, Any]:
    """Choose one, several or all."""
    return {
        "name": name,
        "label": label,
        "type": "query",
        "datasource": SOURCE,
        "query": query,
        "refresh": 2,
        "sort": 1,
        "multi": True,
        "includeAll": True,
        "allValue": ".*",
        "current": {"text": "All", "value": "$__all"},
    }


SOURCE = {"type": "prometheus", "uid": "${DS}"}


def _panels() -> Iterator[dict[str, Any]]:
    """All rows and panels, from top to bottom. A closed row holds its panels itself."""
    number, y = 0, 0
    for row in ROWS:
        number += 1
        title = {"id": number, "type": "row", "title": row.title, "collapsed": not row.open}
        heading = {**title, "gridPos": {"x": 0, "y": y, "w": COLUMNS, "h": 1}, "panels": []}
        y += 1
        panels: list[dict[str, Any]] = []
        for panel in row.panels:
            across, down = len(panels) % (COLUMNS // row.width), len(panels) // (COLUMNS // row.width)
            grid_position = {"x": across * row.width, "y": y + down * row.height, "w": row.width, "h": row.height}
            number += 1
            panels.append(_panel(number, panel, grid_position))
        y += -(-len(panels) * row.width // COLUMNS) * row.height if row.open else 0
        yield {**heading, "panels": [] if row.open else panels}
        yield from panels if row.open else ()


def _panel(number: int, panel: Panel, grid_position: dict[str, int]) -> dict[str, Any]:
    targets = [
        {"refId": chr(ord("A") + at), "datasource": SOURCE, "expr": expression, "legendFormat": legend}
        for at, (expression, legend) in enumerate(panel.queries)
    ]
    defaults: dict[str, Any] = {"unit": panel.unit, "min": 0}
    look: dict[str, Any] = {"type": "timeseries"}
    if panel.bad is not None:
        steps = [{"color": "green", "value": None}, {"color": "red", "value": panel.bad}]
        defaults["thresholds"] = {"mode": "absolute", "steps": steps}
        look = {"type": "stat", "options": {"colorMode": "background", "graphMode": "none"}}
    return {
        "id": number,
        "title": panel.title,
        "description": panel.description,
        **look,
        "datasource": SOURCE,
        "gridPos": grid_position,
        "fieldConfig": {"defaults": defaults, "overrides": []},
        "targets": targets,
    }
