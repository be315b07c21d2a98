"""The handlers of /api/raft and /api/map: each partition, and each replica's report on itself."""

from collections.abc import Callable, Mapping
from typing import cast

from nebula.broker.admin.responses.partitions import (
    LeaderClaim,
    MapResponse,
    NodeLink,
    PartitionDetails,
    PartitionRow,
    RaftResponse,
    ReplicaReport,
    ReplicaSeen,
    TopicLetters,
)
from nebula.broker.admin.source import Query
from nebula.broker.admin.tables import page_of, query_text, table
from nebula.broker.health.monitoring.cluster_snapshot import ClusterSnapshot
from nebula.broker.health.monitoring.partition_health import PartitionHealth
from nebula.broker.health.monitoring.report_types import ReplicaRow
from nebula.broker.health.monitoring.types import PartitionState
from nebula.broker.process.turns import Pace
from nebula.cluster.topics import INTERNAL
from nebula.model import NodeName
from nebula.raft.leader import majority_of

LETTERS: dict[PartitionState, str] = {
    "ok": "+",
    "behind": ".",
    "silent": "-",
    "moving": "~",
    "leaderless": "!",
    "disputed": "x",
}
"""The letter of each state in the map."""
NOBODY, UNHEARD, SEVERAL = "!", "?", "x"
DIGITS = "123456789abcdefghijklmnopqrstuvwyz"
"""The map's letters for the nodes, in order. There is no x among them."""
UNKNOWN = cast(ReplicaReport, dict.fromkeys(ReplicaReport.__annotations__))
"""The placeholder report of a replica whose node is unreachable."""


class RaftHandlers:
    """The handlers for Raft groups, which use the current snapshot."""

    def __init__(self, snapshot: ClusterSnapshot) -> None:
        self._snapshot = snapshot

    async def map(self, query: Query, may_see: Callable[[str], bool], pace: Pace) -> MapResponse:
        """Two letters for each partition."""
        snapshot = self._snapshot
        numbers = {name: number for number, name in enumerate(snapshot.nodes)}
        topics: dict[str, TopicLetters] = {}
        async for name, topic in pace.through(sorted(snapshot.state.topics.topics.items()), 6):
            if (name not in INTERNAL or query_text(query, "internal")) and may_see(name):
                pairs = [letters(shown_health(snapshot, health), numbers) for health in snapshot.of_topic(topic)]
                topics[name] = {
                    "leaders": "".join(leader for leader, _ in pairs),
                    "states": "".join(state for _, state in pairs),
                }
        return {"nodes": list(numbers), "topics": topics}

    def _chosen(self, query: Query) -> list[PartitionHealth]:
        """The partitions that the query selects: those of a topic, a single one, or all that are not internal."""
        topic, partition = query_text(query, "topic"), query_text(query, "partition")
        health = self._snapshot.health
        if topic and partition.isdecimal():
            known = self._snapshot.state.topics.topics.get(topic)
            groups = (
                [known.partitions[int(partition)].group] if known and int(partition) < len(known.partitions) else []
            )
            return [health[group] for group in groups if group in health]
        internal = topic or query_text(query, "internal")
        return [
            health
            for health in health.values()
            if (not topic or health.expected.topic == topic) and (internal or health.expected.topic not in INTERNAL)
        ]

    def rows(self, query: Query, may_see: Callable[[str], bool]) -> RaftResponse:
        """The partitions that are asked for, with their replicas, and the links between the nodes."""
        chosen = [each for each in self._chosen(query) if not each.expected.topic or may_see(each.expected.topic)]
        search_text = query_text(query, "q").lower()
        matching = [health for health in chosen if search_text in health.expected.name.lower()]
        matching.sort(key=lambda health: (health.expected.topic or "", health.expected.partition or 0))
        if not query_text(query, "sort"):  # without sorting, only the page's rows need to be built
            numbers, shown = page_of(matching, len(chosen), query)
            rows = [self._summary(health) for health in shown]
        else:
            numbers, rows = table([self._summary(health) for health in matching], "name", query)
            numbers["total"] = len(chosen)
        return {**numbers, "rows": [self._details(row) for row in rows], "links": self._links()}

    def _summary(self, health: PartitionHealth) -> PartitionRow:
        expected, health = health.expected, shown_health(self._snapshot, health)
        topic = self._snapshot.state.topics.topics.get(expected.topic or "")
        return {
            "name": expected.name,
            "topic": expected.topic,
            "partition": expected.partition,
            "internal": topic is None or topic.is_internal,
            "group": expected.group,
            "state": health.state,
            "leader": health.leader,
            "term": health.term,
            "commit": health.commit,
            "start": health.start,
        }

    def _details(self, row: PartitionRow) -> PartitionDetails:
        health = shown_health(self._snapshot, self._snapshot.health[row["group"]])
        leaders: list[LeaderClaim] = [{"node": name, "term": term} for name, term in health.claims]
        return {**row, "leaders": leaders, "replicas": self._replicas(health), "in_sync": sorted(health.isr)}

    def _replicas(self, health: PartitionHealth) -> list[ReplicaSeen]:
        snapshot, group = self._snapshot, health.expected.group
        leader = snapshot.nodes[health.leader].replicas.get(group) if health.leader in snapshot.nodes else None
        matches = dict(leader.matches) | {health.leader or "": leader.end} if leader is not None else {}
        names = [name for name, node_snapshot in snapshot.nodes.items() if group in node_snapshot.replicas]
        return [
            self._replica(
                name, snapshot.nodes[name].replicas.get(group) if name in snapshot.nodes else None, matches.get(name)
            )
            for name in dict.fromkeys((*health.expected.hosts, *names))
        ]

    def _replica(self, name: NodeName, row: ReplicaRow | None, match: int | None) -> ReplicaSeen:
        snapshot = self._snapshot
        is_reporting = name in snapshot.reporting
        report = _report(row) if row else None
        return {
            "node": name,
            "heard": is_reporting,
            "age_s": snapshot.age(name) if name in snapshot.nodes else None,
            **(report if report and is_reporting else UNKNOWN),
            "match": match if is_reporting else None,
            "last": report if not is_reporting else None,
        }

    def _links(self) -> list[NodeLink]:
        """Each node's view of its link to each other node."""
        snapshot, rows = self._snapshot, list[NodeLink]()
        for name, node_snapshot in snapshot.nodes.items():
            report = node_snapshot.gauges["links"] if name in snapshot.reporting else {}
            for other in snapshot.nodes:
                if other != name:
                    raft, gossip = report.get(other, (None, None))
                    rows.append(
                        {"from": name, "to": other, "raft": raft, "gossip": gossip, "age_s": snapshot.age(name)}
                    )
        return rows


def _report(row: ReplicaRow) -> ReplicaReport:
    return {"role": row.role, "follows": row.follows or None, "term": row.term, "end": row.end, "commit": row.commit}


def shown_health(snapshot: ClusterSnapshot, health: PartitionHealth) -> PartitionHealth:
    """A partition's health as pages show it. An idle leader does not notice that it has lost its quorum."""
    if not health.claims or health.spare >= 0:
        return health
    if sum(name in snapshot.reporting or snapshot.reached(name) for name in health.involved) >= majority_of(
        health.voters
    ):
        return health
    return health._replace(state="leaderless", leader=None, claims=(), isr=frozenset())


def letters(health: PartitionHealth, nodes: Mapping[NodeName, int]) -> tuple[str, str]:
    """The partition's two letters in the map: its leader and its state. `nodes` maps names to their indices."""
    if len(health.claims) > 1:
        leads = SEVERAL
    elif health.leader is None:
        leads = NOBODY if health.state == "leaderless" else UNHEARD
    else:
        leads = DIGITS[nodes.get(health.leader, 0) % len(DIGITS)]
    return leads, LETTERS[health.state]
