"""The handlers of /api/cluster and /api/nodes."""

from collections import Counter
from itertools import chain
from operator import attrgetter
from typing import cast

from nebula.broker.admin.raft import shown_health
from nebula.broker.admin.responses.cluster import (
    ClusterHealth,
    DifferentSetting,
    NodeDetails,
    NodeNumbers,
    NodeRow,
    NodesResponse,
)
from nebula.broker.health.monitoring.cluster_health import ClusterAssessment
from nebula.broker.health.monitoring.cluster_snapshot import ClusterSnapshot
from nebula.broker.health.monitoring.node_snapshot import per_s
from nebula.broker.health.monitoring.partition_health import PartitionHealth
from nebula.broker.health.monitoring.traffic_history import percentile_ms
from nebula.broker.health.monitoring.verdict import (
    NodeAssessment,
    missing_nodes_advice,
)
from nebula.cluster.topics import INTERNAL


class ClusterHandlers:
    """The handlers for the cluster and its nodes, which use the current snapshot."""

    def __init__(self, snapshot: ClusterSnapshot, health: ClusterAssessment) -> None:
        self._snapshot = snapshot
        self._health = health

    def _leaderless(self) -> list[PartitionHealth]:
        """The users' partitions that are shown without a leader, as they were assessed."""
        totals = self._snapshot.totals
        at_risk = chain(totals.offline.values(), totals.at_min_isr.values(), totals.without_redundancy.values())
        return [each for each in at_risk if shown_health(self._snapshot, each).leader is None and not each.internal]

    def _node(self, assessment: NodeAssessment) -> NodeRow:
        name, up = assessment.name, assessment.state == "up"
        return {
            "node": name,
            "id": self._snapshot.id_of(name),
            "state": assessment.state,
            "since": assessment.since,
            "age_s": self._snapshot.age(name),
            "todo": None if up else missing_nodes_advice([assessment]),
            "drained": assessment.drained,
            **(self._numbers(assessment) if up else UNKNOWN_NUMBERS),
        }

    def _numbers(self, assessment: NodeAssessment) -> NodeNumbers:
        """The figures that a reachable node reports."""
        name, snapshot = assessment.name, self._snapshot
        node_snapshot, rate = snapshot.nodes[name], snapshot.rate(node=name)
        gauges = node_snapshot.gauges
        turns, longest = gauges.get("long_turns", (None, None))
        return {
            "version": node_snapshot.facts["version"],
            "kernel": node_snapshot.facts.get("kernel"),
            "kernel_reason": node_snapshot.facts.get("kernel_reason"),
            "fast_path": node_snapshot.facts.get("fast_path") or None,
            "fast_path_disabled": node_snapshot.facts.get("fast_path_disabled"),
            "ready": gauges["ready"],
            "leads": snapshot.totals.leads[name] - sum(each.leader == name for each in self._leaderless()),
            "replicas": len(node_snapshot.replicas) - len(node_snapshot.replicas.keys() & snapshot.internal()),
            "disk_used": assessment.disk_used,
            "disk_free_bytes": gauges["disk_free"],
            "disk_full": gauges["disk_full"],
            "log_bytes": sum(map(attrgetter("nbytes"), node_snapshot.replicas.values())),
            "long_turns": turns,
            "longest_turn": longest,
            "sync_ms": percentile_ms(node_snapshot.sync_counts()),
            "stall_ms": gauges["stall_ms"],
            "clients": gauges["clients"],
            "published_per_s": per_s(rate, 0),
            "read_per_s": per_s(rate, 2),
            "may_stop": not snapshot.totals.needed[name],
        }

    def nodes(self) -> NodesResponse:
        rows = []
        partitions = [info for topic in self._snapshot.state.topics.topics.values() for info in topic.partitions]
        assigned = Counter(chain.from_iterable(info.goal for info in partitions))
        moving = (info for info in partitions if info.target)
        leaving = Counter(name for info in moving for name in info.replicas if name not in info.target)
        for assessment in self._health.assess_nodes():
            node_snapshot = self._snapshot.nodes[assessment.name]
            facts = node_snapshot.facts if assessment.state == "up" else None
            row: NodeDetails = {
                **self._node(assessment),
                "address": facts and facts["address"],
                "client_addresses": facts and facts["client_addresses"],
                "python": facts and facts["python"],
                "started": facts and facts["started"],
                "settings": facts and facts["settings"],
                "memory_bytes": node_snapshot.gauges["memory"] if facts else None,
                "partitions": assigned[assessment.name],
                "leaving": leaving[assessment.name],
            }
            rows.append(row)
        return {"nodes": rows, "differ": self._differing_settings()}

    def _differing_settings(self) -> list[DifferentSetting]:
        """Settings that should be the same on all nodes, and are not. A node of another release may lack one."""
        by_node = {name: self._snapshot.nodes[name].facts["all"] for name in sorted(self._snapshot.reporting)}
        rows = (
            (setting, {name: settings.get(setting) for name, settings in by_node.items() if setting in settings})
            for setting in sorted({setting for settings in by_node.values() for setting in settings})
        )
        return [{"setting": setting, "values": values} for setting, values in rows if len({*values.values()}) > 1]

    def cluster(self) -> ClusterHealth:
        """The overview."""
        assessments, snapshot = self._health.assess_nodes(), self._snapshot
        problems, lost = self._health.problems(), self._health.lost()
        states, rate = snapshot.totals.states, snapshot.rate()
        offline = Counter(each.state for each in self._leaderless())
        led = states - offline
        acks = [
            node_snapshot.histograms["ack"]
            for node_snapshot in snapshot.nodes.values()
            if "ack" in node_snapshot.histograms
        ]
        return {
            "verdict": self._health.verdict(assessments, problems, lost),
            "troubles": problems,
            "lost": lost,
            "nodes": [self._node(node) for node in assessments],
            "partitions": {
                "total": sum(
                    len(topic.partitions)
                    for name, topic in snapshot.state.topics.topics.items()
                    if name not in INTERNAL
                ),
                "leaderless": offline.total(),
                "behind": led["behind"] + led["silent"],
                "moving": led["moving"],
            },
            "rates": {
                "published_per_s": per_s(rate, 0),
                "published_bytes_per_s": per_s(rate, 1),
                "read_per_s": per_s(rate, 2),
                "read_bytes_per_s": per_s(rate, 3),
                "ack_ms": percentile_ms([sum(each) for each in zip(*acks, strict=True)]),
            },
        }


UNKNOWN_NUMBERS = cast(NodeNumbers, dict.fromkeys(NodeNumbers.__annotations__))
"""The figures of an unreachable node: all are None."""
