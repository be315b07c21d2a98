"""ClusterSnapshot: the reports of all nodes, merged on the node that serves the console."""

from collections.abc import Callable

from attrs import define

from nebula.broker.health.fitness.checks import Storage
from nebula.broker.health.fitness.quorum import PartialFailures
from nebula.broker.health.monitoring.node_snapshot import NodeSnapshot, Rate, total
from nebula.broker.health.monitoring.partition_health import (
    ExpectedPartition,
    PartitionHealth,
    PartitionTotals,
    assess_health,
)
from nebula.broker.process.turns import Pace
from nebula.broker.replicas.environment import CONTROLLER
from nebula.cluster.configs import effective_config
from nebula.cluster.state import ClusterState
from nebula.cluster.topics import INTERNAL, Topic
from nebula.model import GroupID, NodeName

ASSESS_COST_US = 30
"""The cost of assessing one partition."""


@define(eq=False, repr=False, slots=False)
class ClusterSnapshot:
    """The console's view of the cluster. `reassess` updates the health of the partitions whose reports changed."""

    me: NodeName
    _state: Callable[[], ClusterState]
    _now: Callable[[], float]
    _is_reachable: Callable[[NodeName], bool]
    """Whether this node reaches another. That is known before the other's report expires."""

    def __attrs_post_init__(self) -> None:
        self.nodes: dict[NodeName, NodeSnapshot] = {self.me: NodeSnapshot(self.me)}
        self.health: dict[GroupID, PartitionHealth] = {}
        self.totals = PartitionTotals()
        self.reporting: frozenset[NodeName] = frozenset()
        """The nodes that have a current report. Each is in `nodes`."""
        self._assessed_with = self.reporting
        """`reporting` as it was when the partitions were last assessed."""
        self._reached_by_others: frozenset[NodeName] = frozenset()
        """The unreachable nodes to which a reporting node is still connected."""
        self._failures = PartialFailures()
        self._topics: dict[str, Topic] = {}
        """The topics as they were when their partitions were last assessed."""

    @property
    def state(self) -> ClusterState:
        """The cluster state from the controller's log."""
        return self._state()

    def sync_nodes(self) -> list[NodeName]:
        """Update `nodes` from the cluster's list of nodes, and return their names."""
        names = sorted({self.me, *self.state.nodes}, key=lambda name: (self.id_of(name), name))
        self.nodes = {name: self.nodes.get(name) or NodeSnapshot(name) for name in names}
        self.reporting = self.reporting.intersection(names)  # readers may run before the next `reassess`
        return names

    def id_of(self, name: NodeName) -> int:
        """A node's number; 0 if it has none yet."""
        info = self.state.nodes.get(name)
        return info.node_id if info is not None else 0

    def age(self, name: NodeName) -> float | None:
        """The age of a node's latest report in seconds; None if it has sent none."""
        age = self._now() - self.nodes[name].reported_at
        return round(max(0.0, age), 1) if age < float("inf") else None

    def reached(self, name: NodeName) -> bool:
        """Whether any reporting node is connected to `name`."""
        return any(self.nodes[other].gauges["links"].get(name, (False,))[0] for other in self.reporting)

    def cut_from(self, name: NodeName) -> NodeName | None:
        """A reporting node that has found its link to `name` cut, which proves that `name` runs."""
        return next(
            (other for other in sorted(self.reporting) if name in self.nodes[other].gauges.get("cut", ())), None
        )

    # ── merging ───────────────────────────────────────────────────────────────────────────────────────────────────────

    async def reassess(self, pace: Pace) -> None:
        """Recompute the health of the partitions that may have changed."""
        now = self._now()
        reporting = frozenset(
            name for name, node in self.nodes.items() if node.is_current(now) and self._is_reachable(name)
        )
        to_assess = self._changed_groups()
        previous_inputs = self._assessed_with, self._reached_by_others, self._failures
        self.reporting = self._assessed_with = reporting
        self._reached_by_others = frozenset(name for name in self.nodes.keys() - reporting if self.reached(name))
        self._failures = self._partial_failures()
        if previous_inputs != (reporting, self._reached_by_others, self._failures):
            to_assess = set(self.state.topics.by_group) | {CONTROLLER}
        for group in to_assess:
            expected, previous = self.expected(group), self.health.pop(group, None)
            if previous is not None:
                self.totals.count(previous, -1)
            if expected is not None:
                health = self.health[group] = self._assess(expected)
                self.totals.count(health, 1)
            if pace.spend(ASSESS_COST_US):
                await pace.rest()

    def _partial_failures(self) -> PartialFailures:
        """The failed disks and links of the nodes that are reporting."""
        cuts: set[frozenset[NodeName]] = set()
        suspected_cuts: set[frozenset[NodeName]] = set()
        for name in self.reporting:
            gauges = self.nodes[name].gauges
            overdue = self.reporting.intersection(gauges.get("overdue", ()))
            cuts.update(frozenset((name, peer)) for peer in gauges.get("cut", ()))
            suspected_cuts.update(frozenset((name, peer)) for peer in overdue)
        limits = {name: self.nodes[name].limits for name in self.reporting}
        return PartialFailures(
            unwritable=frozenset(name for name in limits if limits[name].storage == Storage.FAILED),
            cuts=frozenset(cuts),
            suspected_cuts=frozenset(suspected_cuts),
            unreliable=frozenset(name for name in limits if limits[name].storage == Storage.UNRELIABLE),
            without_clients=frozenset(name for name in limits if not limits[name].accepts_writes),
        )

    def _changed_groups(self) -> set[GroupID]:
        """The Raft groups with changed rows, or whose topics were created, changed or deleted."""
        changed: set[GroupID] = set()
        for node in self.nodes.values():
            changed |= node.changed
            node.changed = set()
        previous, topics = self._topics, self.state.topics.topics
        if previous.keys() != topics.keys() or any(topics[name] is not topic for name, topic in previous.items()):
            for name in previous.keys() | topics.keys():
                if previous.get(name) is not topics.get(name):
                    both = (previous.get(name), topics.get(name))
                    changed.update(info.group for topic in both if topic is not None for info in topic.partitions)
            self._topics = dict(topics)
        return changed

    def expected(self, group: GroupID) -> ExpectedPartition | None:
        """A Raft group's partition and assigned replicas; None if it was deleted."""
        if group == CONTROLLER:
            rows = (node.replicas.get(group) for node in self.nodes.values())
            hosts = max((row.voters for row in rows if row is not None), key=len, default=())
            return ExpectedPartition("controller", None, None, group, hosts)
        tp = self.state.topics.by_group.get(group)
        if tp is None:
            return None
        name, index = tp
        topic = self.state.topics.topics[name]
        info = topic.partitions[index]
        min_isr = info.min_isr(int(effective_config(topic.configs, "min.insync.replicas")))
        return ExpectedPartition(f"{name}-{index}", name, index, group, info.hosts, info.settled, min_isr)

    def _assess(self, expected: ExpectedPartition) -> PartitionHealth:
        rows, previous_commits = {}, {}
        for name in self.reporting:
            node = self.nodes[name]
            row = node.replicas.get(expected.group)
            if row is not None:
                rows[name] = row
                if expected.group in node.previous_commits:
                    previous_commits[name] = node.previous_commits[expected.group]
        return assess_health(expected, self.reporting, rows, previous_commits, self._reached_by_others, self._failures)

    # ── queries ───────────────────────────────────────────────────────────────────────────────────────────────────────

    def of_topic(self, topic: Topic) -> list[PartitionHealth]:
        """The health of a topic's partitions, in order. Partitions that are not assessed yet are left out."""
        return [self.health[info.group] for info in topic.partitions if info.group in self.health]

    def rate(self, groups: list[GroupID] | None = None, node: NodeName | None = None) -> Rate | None:
        """The traffic of the given partitions, or of all user partitions, on one node or on all reachable ones. None if
        not known yet.
        """
        node_rates = [
            self.nodes[name].rates
            for name in ([node] if node is not None else self.reporting)
            if name in self.reporting
        ]
        known = [rates for rates in node_rates if rates is not None]
        if not known:
            return None
        if groups is None:
            internal = self.internal()
            return total(rate for rates in known for group, rate in rates.items() if group not in internal)
        return total(rates[group] for rates in known for group in groups if group in rates)

    def internal(self) -> set[GroupID]:
        """The Raft groups of the controller and of the internal topics."""
        topics = self.state.topics.topics
        return {CONTROLLER, *(info.group for name in INTERNAL if name in topics for info in topics[name].partitions)}
