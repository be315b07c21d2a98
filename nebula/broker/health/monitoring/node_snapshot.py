"""NodeSnapshot: the state of one node, assembled from its incremental reports."""

from collections import deque
from collections.abc import Iterable, Sequence
from operator import itemgetter
from typing import Any, NamedTuple, cast

from nebula.broker.health.fitness.checks import Storage
from nebula.broker.health.fitness.quorum import NodeLimits
from nebula.broker.health.monitoring.report_types import GroupReport, NodeFacts, NodeGauges, NodeReport, ReplicaRow
from nebula.broker.health.monitoring.traffic_history import MAX_SAMPLES, TrafficSample
from nebula.model import GroupID, NodeName, Offset

MAX_REPORT_AGE_S = 3.0
"""The age of its latest report at which a node no longer counts as reporting."""
_MATCHES = ReplicaRow._fields.index("matches")


class Rate(NamedTuple):
    """Incoming and outgoing traffic per second."""

    published: float = 0.0
    published_bytes: float = 0.0
    read: float = 0.0
    read_bytes: float = 0.0


def total(rates: Iterable[Rate]) -> Rate:
    """The sum of the rates."""
    rows = [Rate(), *rates]
    return Rate(*(sum(map(itemgetter(column), rows)) for column in range(len(Rate._fields))))


def replica_row(row: Sequence[object]) -> ReplicaRow:
    """Convert a row from JSON, where tuples are lists."""
    fields: list[Any] = [tuple(each) if type(each) is list else each for each in row]
    fields[_MATCHES] = tuple(map(tuple, fields[_MATCHES]))
    return ReplicaRow(*cast(ReplicaRow, fields))


class NodeSnapshot:
    """One node's latest report as another node stores it, with the rates of its counters."""

    def __init__(self, name: NodeName) -> None:
        self.name = name
        self.reported_at = float("-inf")
        """The time of the latest report's scan, on this node's clock."""
        self.session_id = ""
        self.facts = cast(NodeFacts, {})
        self.gauges = cast(NodeGauges, {})
        """`facts` and `gauges` are empty until the first report."""
        self.replicas: dict[GroupID, ReplicaRow] = {}
        self.groups: dict[str, GroupReport] = {}
        self.is_complete = False
        """Whether the node has reported all its replicas and groups. Long reports arrive in parts."""
        self.rates: dict[GroupID, Rate] | None = None
        """The rates of the partitions that had traffic since the previous report; None after the first report."""
        self.previous_commits: dict[GroupID, Offset] = {}
        """The commit offsets in the previous report, for the replicas that have changed since."""
        self.changed: set[GroupID] = set()
        """The replicas whose rows have changed. `ClusterSnapshot.reassess` clears it."""
        self.histograms: dict[str, list[int]] = {}
        """The number of durations in each bucket between the latest two reports."""
        self.event = 0
        """The ID of the last event received."""
        self.traffic_samples: deque[TrafficSample] = deque(maxlen=MAX_SAMPLES)
        """The node's traffic of the last hour."""
        self._replica_serial = self._group_serial = 0
        self._scan = 0
        """The number of the scan that the latest report comes from."""
        self._scan_interval_s = 0.0
        """The time between the latest two scans."""

    def request_arguments(self) -> tuple[str, int, int, int, int]:
        """The arguments of `get_node_report` that request the changes since the latest report."""
        sample = self.traffic_samples[-1].step if self.traffic_samples else 0
        return self.session_id, self._replica_serial, self._group_serial, self.event, sample

    def is_current(self, now: float) -> bool:
        """Whether the node's latest report is recent enough to be used."""
        return now - self.reported_at < MAX_REPORT_AGE_S

    @property
    def limits(self) -> NodeLimits:
        """The effects of this node's faults on the others."""
        if "limits" in self.gauges:
            storage, accepts_writes, remedy = self.gauges["limits"]
            return NodeLimits(Storage(storage), accepts_writes, remedy)
        return NodeLimits()

    def sync_counts(self) -> list[int]:
        """The histogram of the syncs since the previous report, or since the node's start if this is its first."""
        return (self.histograms or self.gauges["histograms"]).get("sync", [])

    def apply_report(self, report: NodeReport, now: float) -> None:
        """Apply a report, or the next part of one."""
        same_session = report["life"] == self.session_id
        self.is_complete = not report["more"]
        if report["events"]:
            self.event = report["events"][-1]["id"]
        elif not same_session:
            self.event = 0
        if not same_session:
            self.changed |= self.replicas.keys()
            self.session_id, self.facts = report["life"], report["about"] or self.facts
            self.replicas, self.groups = {}, {}
        self.traffic_samples += [TrafficSample(*sample) for sample in report["beats"]]
        if not same_session or report["look"] != self._scan:
            self._begin_scan(report, now - report["age"], same_session)
        self._apply_replicas(*report["replicas"])
        self._group_serial, rows, removed = report["groups"]
        self.groups.update({row["group"]: row for row in rows})
        for name in removed:
            self.groups.pop(name, None)

    def _begin_scan(self, report: NodeReport, scanned_at: float, same_session: bool) -> None:
        """Begin to apply a new scan. Rates and histograms need an earlier scan of the same session."""
        self.changed |= self.previous_commits.keys()  # whether a replica is in sync depends on these
        self.previous_commits = {}
        self.histograms = {}
        if same_session:
            self._scan_interval_s, self.rates = scanned_at - self.reported_at, {}
            for name, counts in report["now"]["histograms"].items():
                previous = self.gauges["histograms"][name]
                self.histograms[name] = [new - old for new, old in zip(counts, previous, strict=True)]
        else:
            self._scan_interval_s, self.rates = 0.0, None
        self.gauges = report["now"]
        self._scan = report["look"]
        self.reported_at = scanned_at

    def _apply_replicas(self, serial: int, rows: list[Sequence[object]], removed: list[GroupID]) -> None:
        self._replica_serial = serial
        for each in rows:
            row = replica_row(each)
            old = self.replicas.get(row.group)
            if old is not None:
                self.previous_commits[row.group] = old.commit
                rate = _rate(old, row, self._scan_interval_s)
                if rate is not None and self.rates is not None:
                    self.rates[row.group] = rate
            self.replicas[row.group] = row
            self.changed.add(row.group)
        for group in removed:
            self.replicas.pop(group, None)
            self.changed.add(group)


def per_s(rate: Rate | None, column: int) -> float | None:
    """One field of a rate, rounded for the HTTP API."""
    return None if rate is None else round(rate[column], 1)


def _rate(old: ReplicaRow, row: ReplicaRow, seconds: float) -> Rate | None:
    if seconds <= 0 or (old.published, old.read) == (row.published, row.read):
        return None
    pairs = zip((*row.published, *row.read), (*old.published, *old.read), strict=True)
    return Rate(*(max(0.0, (new - previous) / seconds) for new, previous in pairs))  # a reopened replica counts from 0
