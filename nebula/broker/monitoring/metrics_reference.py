"""Writes the manual's page of all metrics, when the manual is built: ``python -m nebula.broker.monitoring.metrics_reference`` prints it."""

from __future__ import annotations

import re

from nebula.broker.monitoring.metrics import METRICS

HEAD = """# Metrics

Each node serves its metrics at `/metrics` on port P+3000, as text for Prometheus. [Monitoring](monitoring.md#prometheus-and-grafana)
shows how to collect them, with alerts and a dashboard.

`group` is a Raft group, such as `orders-0` or `controller`; in the metrics of consumer groups it is the consumer group. With the setting
`metrics_by = "topic"` there is one value for each topic instead of one for each partition. Counters begin at 0 when the process starts. The
names of a histogram end in `_bucket`, `_sum` and `_count`. `process_*` and `python_*` come from Prometheus' own library.

| metric | kind | labels | meaning |
|---|---|---|---|
"""


def page() -> str:
    rows = []
    for name, about in METRICS.items():
        shown = name + "_total" if about.kind == "counter" else name
        labels = ", ".join(f"`{label}`" for label in about.labels)
        meaning = re.sub(r"(--\w+|/\w+z)", r"`\1`", about.help)
        rows.append(f"| `{shown}` | {about.kind} | {labels} | {meaning} |\n")
    return HEAD + "".join(rows)


if __name__ == "__main__":
    print(page(), end="")
