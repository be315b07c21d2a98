"""ClusterSnapshot: the whole cluster as its nodes tell of it, joined on the node that somebody looks at."""

from __future__ import annotations

from collections.abc import Callable

from nebula.broker.console.node_snapshot import NodeSnapshot, Rate, total
from nebula.broker.console.partition_health import ExpectedPartition, PartitionHealth, Totals, judge
from nebula.broker.process.turns import Pace
from nebula.broker.replicas.environment import CONTROLLER
from nebula.cluster.state import ClusterState
from nebula.cluster.topics import INTERNAL, Topic
from nebula.model import GroupID, NodeName

UNITS = 6
"""Work of judging one partition, in microseconds."""


class ClusterSnapshot:
    """It is brought up to date by `settle`, after the nodes' news have come. Only partitions of which there are news are judged again."""

    def __init__(
        self, me: NodeName, state: Callable[[], ClusterState], now: Callable[[], float], there: Callable[[NodeName], bool]
    ) -> None:  # fmt: skip
        """:param there: does a node live, as far as this one hears? That is known before its news are old."""
        self.me = me
        self._state = state
        self._now = now
        self._there = there
        self.news: dict[NodeName, NodeSnapshot] = {me: NodeSnapshot(me)}
        self.health: dict[GroupID, PartitionHealth] = {}
        self.totals = Totals()
        self.heard: frozenset[NodeName] = frozenset()
        """The nodes whose news are fresh."""
        self._beyond: frozenset[NodeName] = frozenset()
        """Those of the others that a heard one has a connection to."""
        self._topics: dict[str, Topic] = {}
        """As they were when their partitions were last judged."""

    @property
    def state(self) -> ClusterState:
        """What the controller has decided."""
        return self._state()

    def meet(self) -> list[NodeName]:
        """Follow the cluster's list of nodes, and return it."""
        names = sorted({self.me, *self.state.nodes}, key=lambda name: (self.id_of(name), name))
        self.news = {name: self.news.get(name) or NodeSnapshot(name) for name in names}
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
        """Has any node that is heard a connection to `name`?"""
        return any(self.news[other].now["links"].get(name, (False,))[0] for other in self.heard)

    # ── joining ─────────────────────────────────────────────────────────────────────────────────────────────────────

    async def settle(self, pace: Pace) -> None:
        """Judge again what may have changed."""
        now = self._now()
        heard = frozenset(name for name, news in self.news.items() if news.heard(now) and self._there(name))
        again = self._changed()
        known, self.heard = (self.heard, self._beyond), heard
        self._beyond = frozenset(name for name in self.news.keys() - heard if self.reached(name))
        if known != (heard, self._beyond):
            again = set(self.state.topics.by_group) | {CONTROLLER}
        for group in again:
            place, before = self.place(group), self.health.pop(group, None)
            if before is not None:
                self.totals.count(before, -1)
            if place is not None:
                health = self.health[group] = self._judged(place)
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

    def place(self, group: GroupID) -> ExpectedPartition | None:
        """Where a group belongs; None if it is no more."""
        if group == CONTROLLER:
            rows = (news.replicas.get(group) for news in self.news.values())
            hosts = max((row.voters for row in rows if row is not None), key=len, default=())
            return ExpectedPartition("controller", None, None, group, hosts)
        found = self.state.topics.by_group.get(group)
        if found is None:
            return None
        name, index = found
        info = self.state.topics.topics[name].partitions[index]
        return ExpectedPartition(f"{name}-{index}", name, index, group, info.hosts, info.settled)

    def _judged(self, place: ExpectedPartition) -> PartitionHealth:
        rows, before = {}, {}
        for name in self.heard:
            news = self.news[name]
            row = news.replicas.get(place.group)
            if row is not None:
                rows[name] = row
                if place.group in news.commits:
                    before[name] = news.commits[place.group]
        return judge(place, self.heard, rows, before, self._beyond)

    # ── what is asked ───────────────────────────────────────────────────────────────────────────────────────────────

    def of_topic(self, topic: Topic) -> list[PartitionHealth]:
        """The health of its partitions, in order. A topic that was made just now has none yet."""
        return [self.health[info.group] for info in topic.partitions if info.group in self.health]

    def rate(self, groups: list[GroupID] | None = None, node: NodeName | None = None) -> Rate | None:
        """What goes in and out of some partitions, or of all that users see; on one node, or on all that are heard. None if it is not
        known yet."""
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
