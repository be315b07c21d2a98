"""ClusterSnapshot: the reports of all nodes, merged on the node that serves the console."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple, cast

from attrs import define

from nebula.broker.fitness.checks import Storage
from nebula.broker.fitness.quorum import NodeLimits, PartialFailures
from nebula.broker.monitoring.partition_health import (
    ExpectedPartition,
    PartitionHealth,
    Totals,
    assess_health,
)
from nebula.broker.monitoring.report_types import GroupReport, NodeFacts, NodeGauges, NodeReport, ReplicaRow
from nebula.broker.monitoring.traffic_history import KEPT, TrafficSample
from nebula.broker.process.turns import Pace
from nebula.broker.replicas.environment import CONTROLLER
from nebula.cluster.configs import effective_config
from nebula.cluster.state import ClusterState
from nebula.cluster.topics import INTERNAL, Topic
from nebula.model import GroupID, NodeName, Offset

UNITS = 18
"""Work of judging one partition, in microseconds."""


@define(eq=False, repr=False, slots=False)
class ClusterSnapshot:
    """The console's view of the cluster. `settle` updates it from the nodes' reports, and reevaluates only the
    partitions that changed.
    """

    me: NodeName
    _state: Callable[[], ClusterState]
    _now: Callable[[], float]
    _there: Callable[[NodeName], bool]
    """Does a node live, as far as this one hears? That is known before its news are old."""

    def __attrs_post_init__(self) -> None:
        self.news: dict[NodeName, NodeSnapshot] = {self.me: NodeSnapshot(self.me)}
        self.health: dict[GroupID, PartitionHealth] = {}
        self.totals = Totals()
        self.heard: frozenset[NodeName] = frozenset()
        """The nodes whose news are fresh. Each is in `news`."""
        self._assessed_with = self.heard
        """`heard` as it was when the partitions were last assessed."""
        self._beyond: frozenset[NodeName] = frozenset()
        """The unreachable nodes to which a reporting node is still connected."""
        self._failures = PartialFailures()
        self._topics: dict[str, Topic] = {}
        """The topics as they were when their partitions were last assessed."""

    @property
    def state(self) -> ClusterState:
        """The cluster state from the controller's log."""
        return self._state()

    def meet(self) -> list[NodeName]:
        """Follow the cluster's list of nodes, and return it."""
        names = sorted({self.me, *self.state.nodes}, key=lambda name: (self.id_of(name), name))
        self.news = {name: self.news.get(name) or NodeSnapshot(name) for name in names}
        self.heard = self.heard.intersection(names)  # readers come before the next `settle`
        return names

    def id_of(self, name: NodeName) -> int:
        """A node's number; 0 if it has none yet."""
        info = self.state.nodes.get(name)
        return info.node_id if info is not None else 0

    def age(self, name: NodeName) -> float | None:
        """How old the latest news of a node are, in seconds; None if there were none."""
        age = self._now() - self.news[name].heard_at
        return round(max(0.0, age), 1) if age < float("inf") else None

    def reached(self, name: NodeName) -> bool:
        """Whether any reporting node is connected to `name`."""
        return any(self.news[other].now["links"].get(name, (False,))[0] for other in self.heard)

    def cut_from(self, name: NodeName) -> NodeName | None:
        """A reporting node that has found its link to `name` cut, which proves that `name` runs."""
        return next((other for other in sorted(self.heard) if name in self.news[other].now.get("cut", ())), None)

    # ── joining ─────────────────────────────────────────────────────────────────────────────────────────────────────

    async def settle(self, pace: Pace) -> None:
        """Judge again what may have changed."""
        now = self._now()
        heard = frozenset(name for name, news in self.news.items() if news.heard(now) and self._there(name))
        again = self._changed()
        known = self._assessed_with, self._beyond, self._failures
        self.heard = self._assessed_with = heard
        self._beyond = frozenset(name for name in self.news.keys() - heard if self.reached(name))
        limits = {name: self.news[name].limits for name in heard}
        self._failures = PartialFailures(
            frozenset(name for name in heard if limits[name].storage == Storage.FAILED),
            frozenset(frozenset((name, peer)) for name in heard for peer in self.news[name].now.get("cut", ())),
            frozenset(
                frozenset((name, peer))
                for name in heard
                for peer in heard.intersection(self.news[name].now.get("overdue", ()))
            ),
            frozenset(name for name in heard if limits[name].storage == Storage.UNRELIABLE),
            frozenset(name for name in heard if not limits[name].accepts_writes),
        )
        if known != (heard, self._beyond, self._failures):
            again = set(self.state.topics.by_group) | {CONTROLLER}
        for group in again:
            expected, before = self.expected(group), self.health.pop(group, None)
            if before is not None:
                self.totals.count(before, -1)
            if expected is not None:
                health = self.health[group] = self._assess(expected)
                self.totals.count(health, 1)
            if pace.spend(UNITS):
                await pace.rest()

    def _changed(self) -> set[GroupID]:
        """The groups that have news, or whose topics were made, changed or deleted."""
        found: set[GroupID] = set()
        for news in self.news.values():
            found |= news.changed
            news.changed = set()
        before, topics = self._topics, self.state.topics.topics
        if before.keys() != topics.keys() or any(topics[name] is not topic for name, topic in before.items()):
            for name in before.keys() | topics.keys():
                if before.get(name) is not topics.get(name):
                    both = (before.get(name), topics.get(name))
                    found.update(info.group for topic in both if topic is not None for info in topic.partitions)
            self._topics = dict(topics)
        return found

    def expected(self, group: GroupID) -> ExpectedPartition | None:
        """Where a group belongs; None if it is no more."""
        if group == CONTROLLER:
            rows = (news.replicas.get(group) for news in self.news.values())
            hosts = max((row.voters for row in rows if row is not None), key=len, default=())
            return ExpectedPartition("controller", None, None, group, hosts)
        found = self.state.topics.by_group.get(group)
        if found is None:
            return None
        name, index = found
        topic = self.state.topics.topics[name]
        info = topic.partitions[index]
        min_isr = info.min_isr(int(effective_config(topic.configs, "min.insync.replicas")))
        return ExpectedPartition(f"{name}-{index}", name, index, group, info.hosts, info.settled, min_isr)

    def _assess(self, expected: ExpectedPartition) -> PartitionHealth:
        rows, before = {}, {}
        for name in self.heard:
            news = self.news[name]
            row = news.replicas.get(expected.group)
            if row is not None:
                rows[name] = row
                if expected.group in news.commits:
                    before[name] = news.commits[expected.group]
        return assess_health(expected, self.heard, rows, before, self._beyond, self._failures)

    # ── what is asked ───────────────────────────────────────────────────────────────────────────────────────────────

    def of_topic(self, topic: Topic) -> list[PartitionHealth]:
        """The health of its partitions, in order. A topic that was made just now has none yet."""
        return [self.health[info.group] for info in topic.partitions if info.group in self.health]

    def rate(self, groups: list[GroupID] | None = None, node: NodeName | None = None) -> Rate | None:
        """The traffic of the given partitions, or of all user partitions, on one node or on all reachable ones. None if
        not known yet.
        """
        found = [self.news[name].rates for name in ([node] if node is not None else self.heard) if name in self.heard]
        known = [rates for rates in found if rates is not None]
        if not known:
            return None
        if groups is None:
            own = self.internal()
            return total(rate for rates in known for group, rate in rates.items() if group not in own)
        return total(rates[group] for rates in known for group in groups if group in rates)

    def internal(self) -> set[GroupID]:
        """The partitions that are the cluster's own."""
        topics = self.state.topics.topics
        return {CONTROLLER, *(info.group for name in INTERNAL if name in topics for info in topics[name].partitions)}


HEARD_S = 3.0
"""Seconds after which the latest account is old: its node is not heard any more."""


class Rate(NamedTuple):
    """Incoming and outgoing traffic per second."""

    published: float = 0.0
    published_bytes: float = 0.0
    read: float = 0.0
    read_bytes: float = 0.0


def total(rates: Iterable[Rate]) -> Rate:
    """All of them together."""
    return Rate(*map(sum, zip(Rate(), *rates, strict=True)))


def replica_row(row: Sequence[object]) -> ReplicaRow:
    """A row as it comes from JSON, where tuples are lists. A node of an older version may leave out the last fields."""
    fields = (
        tuple(tuple(part) if isinstance(part, list) else part for part in each) if isinstance(each, list) else each
        for each in row
    )
    return ReplicaRow(*cast(ReplicaRow, fields))


class NodeSnapshot:
    """One node's latest report as another node stores it, with the rates of its counters."""

    def __init__(self, name: NodeName) -> None:
        self.name = name
        self.heard_at = float("-inf")
        """When its latest account was true, in seconds of the reader's clock."""
        self.life = ""
        self.about = cast(NodeFacts, {})
        self.now = cast(NodeGauges, {})
        """Both are empty until the node is heard."""
        self.replicas: dict[GroupID, ReplicaRow] = {}
        self.groups: dict[str, GroupReport] = {}
        self.whole = False
        """Whether the node has reported all its replicas and groups. Long reports arrive in parts."""
        self.rates: dict[GroupID, Rate] | None = None
        """The rates of the partitions that had traffic since the previous report; None after the first report."""
        self.commits: dict[GroupID, Offset] = {}
        """The commits of the account before the latest, where they have changed since."""
        self.changed: set[GroupID] = set()
        """Replicas whose rows are new, until somebody clears it."""
        self.histograms: dict[str, list[int]] = {}
        """How many durations fell into each bucket between the latest two accounts."""
        self.event = 0
        """The last event that is known."""
        self.beats: deque[TrafficSample] = deque(maxlen=KEPT)
        """The node's traffic of the last hour."""
        self._replica_serial = self._group_serial = 0
        self._look = 0
        """The look at all replicas that the latest account is of."""
        self._seconds = 0.0
        """How long that was after the one before."""

    def ask(self) -> tuple[str, int, int, int, int]:
        """The parameters of the question for what is new."""
        beat = self.beats[-1].step if self.beats else 0
        return self.life, self._replica_serial, self._group_serial, self.event, beat

    def heard(self, now: float) -> bool:
        """Whether the node's latest report is recent enough to be used."""
        return now - self.heard_at < HEARD_S

    @property
    def limits(self) -> NodeLimits:
        """How far the other nodes can count on this one. Releases up to 0.4.0 report only the state of their disks."""
        if "limits" in self.now:
            storage, accepts_writes, remedy = self.now["limits"]
            return NodeLimits(Storage(storage), accepts_writes, remedy)
        if not self.now.get("persists", True):
            return NodeLimits(Storage.FAILED, remedy=f"Check the disk of {self.name}.")
        if self.now.get("disk_size") and not self.now["disk_free"]:
            return NodeLimits(Storage.UNRELIABLE, remedy=f"Free disk space on {self.name}.")
        return NodeLimits()

    def sync_counts(self) -> list[int]:
        """The histogram of the syncs since the previous report, or since the node's start if this is its first."""
        return (self.histograms or self.now["histograms"]).get("sync", [])

    def take(self, account: NodeReport, now: float) -> None:
        """Add an account that has come, or the next part of one."""
        same = account["life"] == self.life
        self.whole = not account["more"]
        self.event = account["events"][-1]["id"] if account["events"] else self.event if same else 0
        if not same:
            self.changed |= self.replicas.keys()
            self.life, self.about = account["life"], account["about"] or self.about
            self.replicas, self.groups = {}, {}
        self.beats += [TrafficSample(*beat) for beat in account["beats"]]
        if not same or account["look"] != self._look:
            self._begin(account, now - account["age"], same)
        self._take_replicas(*account["replicas"])
        self._group_serial, rows, gone = account["groups"]
        self.groups.update({row["group"]: row for row in rows})
        for name in gone:
            self.groups.pop(name, None)

    def _begin(self, account: NodeReport, at: float, same: bool) -> None:
        """The account is of another look than the one before."""
        before, self.now, self._look = self.now, account["now"], account["look"]
        self._seconds, self.heard_at = (at - self.heard_at if same else 0.0), at
        self.changed |= self.commits.keys()  # whether a replica is behind is judged by the account before
        self.commits, self.rates = {}, {} if same else None
        self.histograms = {
            name: [new - old for new, old in zip(counts, before["histograms"][name], strict=True)]
            for name, counts in self.now["histograms"].items()
            if same
        }

    def _take_replicas(self, serial: int, rows: list[Sequence[object]], gone: list[GroupID]) -> None:
        self._replica_serial = serial
        for each in rows:
            row = replica_row(each)
            old = self.replicas.get(row.group)
            if old is not None:
                self.commits[row.group] = old.commit
                rate = _rate(old, row, self._seconds)
                if rate is not None and self.rates is not None:
                    self.rates[row.group] = rate
            self.replicas[row.group] = row
            self.changed.add(row.group)
        for group in gone:
            self.replicas.pop(group, None)
            self.changed.add(group)


def per_s(rate: Rate | None, column: int) -> float | None:
    """One number of a rate, as the API has it."""
    return None if rate is None else round(rate[column], 1)


def _rate(old: ReplicaRow, row: ReplicaRow, seconds: float) -> Rate | None:
    if seconds <= 0 or (old.published, old.read) == (row.published, row.read):
        return None
    pairs = zip((*row.published, *row.read), (*old.published, *old.read), strict=True)
    return Rate(*(max(0.0, (new - was) / seconds) for new, was in pairs))  # opened again, a replica counts from 0
