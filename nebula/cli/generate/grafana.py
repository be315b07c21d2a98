"""A Grafana dashboard. Its first row says whether all is well; the rows below it say why not."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any, NamedTuple

COLUMNS = 24
"""Of Grafana's grid."""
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
WELL = PanelRow("Is it well?", (
    Panel("Nodes that do not work", "short", (('count(up{job="nebula"}) - (sum(nebula_ready) or vector(0))', ""),),
          "Nodes that do not answer, or that are not ready. Three nodes can miss one; `nebula doctor` says which may be stopped.", 1),
    Panel("Partitions without a leader", "short", (("sum(max by (topic) (nebula_partitions_without_leader)) or vector(0)", ""),),
          "Nothing can be published to them, or read. `nebula explain TOPIC-PARTITION` says why.", 1),
    Panel("Full or damaged disks", "short", (("sum(nebula_disk_full) + sum(nebula_log_damaged)", ""),),
          "Full disks refuse publishes. Damaged replicas wait for a good copy from another node.", 1),
    Panel("Other troubles", "short", (("count(max by (kind, about) (nebula_trouble)) or vector(0)", ""),),
          "Clocks, certificates, disks, restores, groups and transactions that somebody has to see to. `nebula doctor` names them.", 1),
    Panel("Oldest open transaction", "s", (("max(nebula_transaction_open_seconds_max)", ""),),
          "Readers of committed records wait for it. `nebula txn list` says whose it is.", 900),
    Panel("Slowest 1 % of publishes", "s", ((_quantile("0.99", "nebula_request_seconds", where=PRODUCE), ""),),
          "Time until a majority has the records on disk.", 0.5),
    Panel("Oldest unread record", "s", ((f"max(nebula_group_lag_seconds{{{GROUP}}}) or vector(0)", ""),),
          "Age of the oldest record that a consumer group has yet to commit.", 300),
    Panel("Longest stall", "s", ((f"max(nebula_reactor_stall_seconds_max{{{NODE}}})", ""),),
          "How long a node stood still in the last two minutes. Above half a second it may lose its leadership.", 0.5),
), 6, 4)  # fmt: skip

ROWS = (WELL, PanelRow("Publish and read", (
    Panel("Records published", "cps", ((_rate("nebula_produce_records_total", "topic", TOPIC), "{{topic}}"),), "By topic."),
    Panel("Records read", "cps", ((_rate("nebula_fetch_records_total", "topic", TOPIC), "{{topic}}"),), "By topic; each reader counts."),
    Panel("Time to acknowledge a publish", "s", (
        (_quantile("0.5", "nebula_request_seconds", where=PRODUCE), "half are faster"),
        (_quantile("0.99", "nebula_request_seconds", where=PRODUCE), "99 % are faster"),
    ), "Until a majority of the replicas has the records on disk."),
    Panel("Bytes published", "Bps", ((_rate("nebula_produce_bytes_total", "topic", TOPIC), "{{topic}}"),), "As stored, compressed."),
    Panel("Bytes read", "Bps", ((_rate("nebula_fetch_bytes_total", "topic", TOPIC), "{{topic}}"),), "As sent, compressed."),
    Panel("Requests on the fast path", "reqps", (
        (_rate("nebula_lane_publishes_total", "instance"), "produce, {{instance}}"),
        (_rate("nebula_fast_path_fetches_total", "instance"), "fetch, {{instance}}"),
    ), "Under steady traffic the C extension handles nearly all produce and fetch requests."),
    Panel("Replicas on the fast path", "short", (
        ("nebula_fast_path_replicas", "attached, {{instance}}"),
        (_rate("nebula_fast_path_attachments_total", "instance"), "attachments per second, {{instance}}"),
    ), "Many attachments mean that replicas keep returning to Python."),
    Panel("Publishes that wait for room", "short", ((f"nebula_publishes_waiting{{{NODE}}}", "{{instance}}"),),
          "Producers are slowed down, because their partitions take no more at the moment."),
)), PanelRow("Consumer groups", (
    Panel("Unread records", "short", ((f"sum by (group, topic) (nebula_group_lag_records{{{GROUP},{TOPIC}}})", "{{group}} {{topic}}"),),
          "Records behind the last committed offset."),
    Panel("Oldest unread record", "s", ((f"max by (group, topic) (nebula_group_lag_seconds{{{GROUP},{TOPIC}}})", "{{group}} {{topic}}"),),
          "If it grows, the group reads more slowly than others publish."),
    Panel("Rebalances", "short", ((f"sum by (cause) (increase(nebula_group_rebalances_total{{{NODE}}}[$__rate_interval]))", "{{cause}}"),),
          "While a group rebalances, some or all of its members do not read."),
    Panel("Records of queues", "cps", (
        (f"sum by (outcome) (rate(nebula_group_records_total{{{GROUP},{TOPIC}}}[$__rate_interval]))", "{{outcome}}"),
    ), "What members of share groups make of the records that they get. Those that expire or are given up need somebody's attention."),
    Panel("Records that queues work on", "short", (
        (f"sum by (group, topic) (nebula_group_records_out{{{GROUP},{TOPIC}}})", "{{group}} {{topic}}"),
    ), "Members of share groups have them, and have not answered for them yet."),
)), PanelRow("Replication", (
    Panel("New leaders", "cps", ((_rate("nebula_raft_elections_total", "instance"), "{{instance}}"),),
          "As each node saw them. Many without a restart mean a slow disk, a busy machine or a bad network."),
    Panel("Replicas behind their leader", "short", (("topk(10, nebula_raft_match_lag)", "{{group}} {{peer}}"),),
          "Records; the ten that are furthest behind."),
    Panel("Members, by gossip", "short", (("max by (state) (nebula_gossip_members)", "{{state}}"),), "What nodes believe of each other."),
)), PanelRow("Nodes", (
    Panel("CPU", "percentunit", ((f'rate(process_cpu_seconds_total{{job="nebula",{NODE}}}[$__rate_interval])', "{{instance}}"),),
          "A node uses one core, and a little more for threads."),
    Panel("Memory", "bytes", ((f'process_resident_memory_bytes{{job="nebula",{NODE}}}', "{{instance}}"),), "Resident."),
    Panel("Stalls", "s", ((f"nebula_reactor_stall_seconds_max{{{NODE}}}", "{{instance}}"),),
          "The longest that a node stood still in the last two minutes."),
    Panel("Long turns", "short", ((f"increase(nebula_long_turns_total{{{NODE}}}[$__rate_interval])", "{{instance}}"),),
          "How often a node computed for more than 50 ms at once. Its log says on what."),
    Panel("Wrong clocks", "s", ((f"abs(nebula_clock_ahead_seconds{{{NODE}}})", "{{instance}}"),), "Beside those of a majority."),
    Panel("Time left for certificates", "s", (("min(nebula_certificate_left_seconds) or vector(0)", "the first to end"),),
          "Of your own; 0 if the nodes show only the cluster's, which they renew themselves."),
    Panel("Client connections", "short", ((f"nebula_client_connections{{{NODE}}}", "{{instance}}"),), "Open ones."),
    Panel("Nodes that trust everybody", "short", ((f"nebula_insecure{{{NODE}}}", "{{instance}}"),),
          "Other machines can reach them, and they were started with --insecure."),
    Panel("Requests", "reqps", ((_rate("nebula_request_seconds_count", "api") + " > 0", "{{api}}"),), "By call of Kafka's protocol."),
), open=False), PanelRow("Disks", (
    Panel("Time of an fsync", "s", (
        (_quantile("0.5", "nebula_fsync_seconds", "what"), "half are faster: {{what}}"),
        (_quantile("0.99", "nebula_fsync_seconds", "what"), "99 % are faster: {{what}}"),
    ), "Every publish waits for the fsyncs of a majority."),
    Panel("Free space", "bytes", (
        (f"nebula_disk_free_bytes{{{NODE}}}", "free: {{instance}}"), (f"nebula_disk_size_bytes{{{NODE}}}", "in all: {{instance}}"),
    ), "A node with a full disk refuses publishes."),
    Panel("Data on disk", "bytes", ((f"sum by (instance) (nebula_log_bytes{{{NODE}}})", "{{instance}}"),), "Segments of all replicas."),
    Panel("Full disks, damaged replicas", "short", (
        (f"nebula_disk_full{{{NODE}}}", "full: {{instance}}"), (f"nebula_log_damaged{{{NODE}}}", "damaged replicas: {{instance}}"),
    ), "Both should be zero."),
    Panel("Background check of stored data", "Bps", (
        (f"rate(nebula_scrubbed_bytes_total{{{NODE}}}[$__rate_interval])", "{{instance}}"),
    ), "Old segments are read again and compared with their checksums."),
    Panel("Journal size", "bytes", (
        (f"nebula_journal_size_bytes{{{NODE}}}", "size: {{instance}}"), (f"nebula_journal_used_bytes{{{NODE}}}", "used: {{instance}}"),
    ), "The ring grows with the load, up to 64 MiB. While it is full, each written segment is synced by itself."),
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
), open=False))  # fmt: skip

LISTS = (
    ("node", "Node", "label_values(nebula_ready, instance)"),
    ("topic", "Topic", "label_values(nebula_produce_records_total, topic)"),
    ("group", "Consumer group", "label_values(nebula_group_lag_records, group)"),
)
"""The lists above the dashboard: name, label, and the query for what can be chosen."""


def dashboard() -> str:
    """The dashboard as JSON. When it is imported, Grafana asks for the data source."""
    return json.dumps(
        {
            "__inputs": [{"name": "DS", "label": "Prometheus", "type": "datasource", "pluginId": "prometheus"}],
            "title": "Nebula", "uid": "nebula", "tags": ["nebula"], "schemaVersion": 39, "version": 2, "editable": True,
            "refresh": "10s", "time": {"from": "now-1h", "to": "now"}, "timezone": "browser",
            "templating": {"list": [_list(*row) for row in LISTS]}, "panels": list(_panels()),
        },
        indent=2,
    ) + "\n"  # fmt: skip


def _list(name: str, label: str, query: str) -> dict[str, Any]:
    """Choose one, several or all."""
    return {
        "name": name, "label": label, "type": "query", "datasource": SOURCE, "query": query, "refresh": 2, "sort": 1,
        "multi": True, "includeAll": True, "allValue": ".*", "current": {"text": "All", "value": "$__all"},
    }  # fmt: skip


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
            place = {"x": across * row.width, "y": y + down * row.height, "w": row.width, "h": row.height}
            number += 1
            panels.append(_panel(number, panel, place))
        y += -(-len(panels) * row.width // COLUMNS) * row.height if row.open else 0
        yield {**heading, "panels": [] if row.open else panels}
        yield from panels if row.open else ()


def _panel(number: int, panel: Panel, place: dict[str, int]) -> dict[str, Any]:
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
        "id": number, "title": panel.title, "description": panel.description, **look, "datasource": SOURCE,
        "gridPos": place, "fieldConfig": {"defaults": defaults, "overrides": []}, "targets": targets,
    }  # fmt: skip
