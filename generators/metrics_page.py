"""The manual's page of all metrics."""

import re

from nebula.broker.health.monitoring.metrics import METRICS

HEAD = """# Metrics

Each node serves its metrics at `/metrics` on port P+3000, in Prometheus' text format. [Monitoring](monitoring.md#prometheus-and-grafana)
shows how to collect them, with alerts and a dashboard.

The label `group` is the consumer group in `nebula_group_*` metrics. In all others it is a Raft group, such as `orders-0` or `controller`.
With the setting `metrics_by = "topic"`, there is one series per topic instead of one per partition. Counters start at 0 when the process
starts. A histogram's series end in `_bucket`, `_sum` and `_count`. `process_*` and `python_*` are those of Prometheus' client library.

| Metric | Type | Labels | Description |
|---|---|---|---|
"""  # noqa: E501


def page() -> str:
    rows = []
    for name, metric in METRICS.items():
        series = name + "_total" if metric.kind == "counter" else name
        labels = ", ".join(f"`{label}`" for label in metric.labels)
        meaning = re.sub(r"(--\w+|/\w+z)", r"`\1`", metric.help)
        rows.append(f"| `{series}` | {metric.kind} | {labels} | {meaning} |\n")
    return HEAD + "".join(rows)
