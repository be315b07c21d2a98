"""Renders a scrape in Prometheus' text format.

A large node has tens of thousands of series. They are formatted on the event loop in slices, because a thread would
compete for the GIL with each system call of the fast path. Prometheus' client library can only format all
series at once; a test compares its text with this one.
"""

import hmac
from collections.abc import Callable
from functools import cache, partial
from operator import add

from prometheus_client import CollectorRegistry, GCCollector, PlatformCollector, generate_latest
from prometheus_client.utils import floatToGoString

from nebula.broker.health.monitoring.metrics import METRICS, exposed
from nebula.broker.health.monitoring.process_metrics import ProcessMetrics
from nebula.broker.health.monitoring.types import Durations, Labels, NodeSource
from nebula.broker.process.turns import Pace

SAMPLE_COST_US, LINE_COST_US = 20, 3
"""The cost of taking a sample if its replica has traffic, and of formatting it."""
TOPIC_AGGREGATES: dict[str, Callable[[float, float], float] | None] = {
    "nebula_raft_term": None,
    "nebula_raft_role": None,
    "nebula_raft_commit_offset": add,
    "nebula_raft_elections": add,
    "nebula_raft_match_lag": max,
    "nebula_log_bytes": add,
    "nebula_group_lag_records": add,
    "nebula_group_lag_seconds": max,
    "nebula_group_stalled_seconds": max,
    "nebula_group_stalled_offset": None,
}
"""The function that combines the values of a topic's partitions; None omits the metric."""
NAMING_LABELS = frozenset({"topic", "group", "mirror", "about"})
"""The labels whose values are names that users have chosen."""
OF_RAFT_GROUPS = ("nebula_raft_", "nebula_log_")
"""The prefixes of the metrics whose label `group` is a partition, as in orders-3, or the controller."""
HELP_ESCAPES = str.maketrans({"\\": r"\\", "\n": r"\n"})
LABEL_ESCAPES = HELP_ESCAPES | {ord('"'): r"\""}
BUCKET = "_bucket"
RENDERED_ORDER = sorted(METRICS, key=lambda name: METRICS[name].kind == "histogram")
_format_number: Callable[[float], str] = floatToGoString


class MetricsSnapshot:
    """All metrics, at about one moment."""

    def __init__(self, by: str = "partition", pseudonym_key: bytes = b"") -> None:
        """:param by: "partition", or "topic" for one value for each topic.
        :param pseudonym_key: if given, pseudonyms that are derived from it replace the names of topics and groups.
        """
        self._pseudonym = cache(partial(_pseudonym, pseudonym_key)) if pseudonym_key else None
        self._is_by_topic = by == "topic"
        self._series: dict[str, dict[tuple[str, Labels], float]] = {name: {} for name in METRICS}
        """The values of each metric, by the suffix of their name and their labels."""

    async def take(self, source: NodeSource, pace: Pace) -> None:
        """Collect the samples in slices."""
        for name, labels, value in source.samples():
            if self._pseudonym is not None:
                labels = _without_names(name, labels, self._pseudonym)
            if isinstance(value, int | float):
                self._add_number(name, labels, value)
            else:
                self._add_histogram(name, labels, value)
            if pace.spend(SAMPLE_COST_US):
                await pace.rest()

    def _add_number(self, name: str, labels: Labels, value: float) -> None:
        series = self._series[name]
        if not (self._is_by_topic and name in TOPIC_AGGREGATES):
            series["", labels] = value
        elif (aggregate := TOPIC_AGGREGATES[name]) is not None:
            key = "", _topic_labels(name, labels)
            series[key] = aggregate(series[key], value) if key in series else value

    def _add_histogram(self, name: str, labels: Labels, durations: Durations) -> None:
        series, buckets = self._series[name], durations.cumulative()
        for bound, count in buckets:
            series[BUCKET, (*labels, bound)] = count
        series["_count", labels] = buckets[-1][1]
        series["_sum", labels] = durations.total_s

    async def render(self, pace: Pace) -> bytes:
        """Format the node's metrics in slices, and append the standard metrics of a Python process.
        A metric without samples still has its header. The snapshot is emptied, so that it is freed in slices too."""
        parts = []
        for name in RENDERED_ORDER:
            lines = [_header(name)]
            async for (suffix, labels), value in pace.through(self._series.pop(name).items(), LINE_COST_US):
                escaped = [label.translate(LABEL_ESCAPES) for label in labels]
                lines.append(_line_template(name, suffix).format(*escaped, value=_format_number(value)))
            parts.append("".join(lines).encode())
        registry = CollectorRegistry(auto_describe=False)
        registry.register(ProcessMetrics())
        PlatformCollector(registry=registry)
        GCCollector(registry=registry)
        return b"".join([*parts, generate_latest(registry)])


def _pseudonym(key: bytes, name: str) -> str:
    return "hidden_" + hmac.digest(key, b"metric " + name.encode("utf-8", "surrogatepass"), "sha256")[:6].hex()


def _without_names(name: str, labels: Labels, pseudonym: Callable[[str], str]) -> Labels:
    """The labels of a sample, with a pseudonym for each name. Partition numbers stay."""

    def hide(value: str) -> str:
        if not name.startswith(OF_RAFT_GROUPS):
            return value and pseudonym(value)
        topic, _, index = value.rpartition("-")
        return f"{pseudonym(topic)}-{index}" if topic else value

    pairs = zip(METRICS[name].labels, labels, strict=True)
    return tuple(hide(value) if label in NAMING_LABELS else value for label, value in pairs)


def _topic_labels(name: str, labels: Labels) -> Labels:
    """The labels of the aggregate to which a partition's sample belongs."""
    if METRICS[name].labels[-1] == "partition":
        return *labels[:-1], ""
    return labels[0].rpartition("-")[0] or labels[0], *labels[1:]  # the first label names a Raft group, as in orders-3


def _family_name(name: str) -> str:
    return exposed(name)[0].removesuffix(BUCKET)


@cache
def _header(name: str) -> str:
    info, family = METRICS[name], _family_name(name)
    return f"# HELP {family} {info.help.translate(HELP_ESCAPES)}\n# TYPE {family} {info.kind}\n"


@cache
def _line_template(name: str, suffix: str) -> str:
    """The format string of a series, which takes the labels in the order of `METRICS`, and sorts them by name."""
    names = (*METRICS[name].labels, "le") if suffix == BUCKET else METRICS[name].labels
    pairs = ",".join(f'{label}="{{{names.index(label)}}}"' for label in sorted(names))
    return _family_name(name) + suffix + ("{{" + pairs + "}}" if pairs else "") + " {value}\n"
