"""The handlers of /api/cluster and /api/nodes."""

from __future__ import annotations

from collections import Counter
from itertools import chain
from operator import attrgetter
from typing import cast

from nebula.broker.http.console.responses.cluster import (
    ClusterHealth,
    DifferentSetting,
    NodeDetails,
    NodeNumbers,
    NodeRow,
    NodesResponse,
)
from nebula.broker.monitoring.cluster_health import ClusterAssessment
from nebula.broker.monitoring.cluster_snapshot import ClusterSnapshot
from nebula.broker.monitoring.node_snapshot import per_s
from nebula.broker.monitoring.traffic_history import percentile_ms
from nebula.broker.monitoring.verdict import (
    NodeAssessment,
    missing_nodes_advice,
)
from nebula.broker.settings import ALIASES
from nebula.cluster.topics import INTERNAL


class ClusterHandlers:
    """The handlers for the cluster and its nodes, which use the current snapshot."""

    def __init__(self, snapshot: ClusterSnapshot, health: ClusterAssessment) -> None:
        self._snapshot = snapshot
        self._health = health

    def _node(self, seen: NodeAssessment) -> NodeRow:
        name, up = seen.name, seen.state == "up"
        return {
            "node": name,
            "id": self._snapshot.id_of(name),
            "state": seen.state,
            "since": seen.since,
            "age_s": self._snapshot.age(name),
            "todo": None if up else missing_nodes_advice([seen]),
            "drained": seen.drained,
            **(self._numbers(seen) if up else UNKNOWN),
        }

    def _numbers(self, seen: NodeAssessment) -> NodeNumbers:
        """The figures that a reachable node reports."""
        name, snapshot = seen.name, self._snapshot
        news, rate = snapshot.nodes[name], snapshot.rate(node=name)
        now = news.gauges
        turns, longest = now.get("long_turns", (None, None))
        return {
            "version": news.facts["version"],
            "kernel": news.facts.get("kernel"),
            "kernel_reason": news.facts.get("kernel_reason"),
            "fast_path": news.facts.get("fast_path") or None,
            "fast_path_disabled": news.facts.get("fast_path_disabled"),
            "ready": now["ready"],
            "leads": snapshot.totals.leads[name],
            "replicas": len(news.replicas) - len(news.replicas.keys() & snapshot.internal()),
            "disk_used": seen.disk_used,
            "disk_free_bytes": now["disk_free"],
            "disk_full": now["disk_full"],
            "log_bytes": sum(map(attrgetter("nbytes"), news.replicas.values())),
            "long_turns": turns,
            "longest_turn": longest,
            "sync_ms": percentile_ms(news.sync_counts()),
            "stall_ms": now["stall_ms"],
            "clients": now["clients"],
            "published_per_s": per_s(rate, 0),
            "read_per_s": per_s(rate, 2),
            "may_stop": not snapshot.totals.needed[name],
        }

    def nodes(self) -> NodesResponse:
        rows = []
        partitions = [info for topic in self._snapshot.state.topics.topics.values() for info in topic.partitions]
        here = Counter(chain.from_iterable(info.goal for info in partitions))
        moving = (info for info in partitions if info.target)
        leaving = Counter(name for info in moving for name in info.replicas if name not in info.target)
        for seen in self._health.assess_nodes():
            news = self._snapshot.nodes[seen.name]
            about = news.facts if seen.state == "up" else None
            row: NodeDetails = {
                **self._node(seen),
                "address": about and about["address"],
                "client_addresses": about and about["client_addresses"],
                "python": about and about["python"],
                "started": about and about["started"],
                "settings": about and about["settings"],
                "memory_bytes": news.gauges["memory"] if about else None,
                "partitions": here[seen.name],
                "leaving": leaving[seen.name],
            }
            rows.append(row)
        return {"nodes": rows, "differ": self._differ()}

    def _differ(self) -> list[DifferentSetting]:
        """Settings that should be the same on all nodes, and are not."""
        known = {name: self._snapshot.nodes[name].facts["all"] for name in sorted(self._snapshot.reporting)}
        names = sorted({setting for settings in known.values() for setting in settings})
        rows = (
            (ALIASES.get(setting, setting), {name: settings.get(setting) for name, settings in known.items()})
            for setting in names
        )
        return [{"setting": setting, "values": values} for setting, values in rows if len({*values.values()}) > 1]

    def cluster(self) -> ClusterHealth:
        """The overview."""
        seen, snapshot = self._health.assess_nodes(), self._snapshot
        problems, lost = self._health.problems(), self._health.lost()
        states, rate = snapshot.totals.states, snapshot.rate()
        acks = [news.histograms["ack"] for news in snapshot.nodes.values() if "ack" in news.histograms]
        return {
            "verdict": self._health.verdict(seen, problems, lost),
            "troubles": problems,
            "lost": lost,
            "nodes": [self._node(node) for node in seen],
            "partitions": {
                "total": sum(
                    len(topic.partitions)
                    for name, topic in snapshot.state.topics.topics.items()
                    if name not in INTERNAL
                ),
                "leaderless": states["leaderless"],
                "behind": states["behind"] + states["silent"],
                "moving": states["moving"],
            },
            "rates": {
                "published_per_s": per_s(rate, 0),
                "published_bytes_per_s": per_s(rate, 1),
                "read_per_s": per_s(rate, 2),
                "read_bytes_per_s": per_s(rate, 3),
                "ack_ms": percentile_ms([sum(each) for each in zip(*acks, strict=True)]),
            },
        }


UNKNOWN = cast(NodeNumbers, dict.fromkeys(NodeNumbers.__annotations__))
"""The numbers of a node that is not heard."""
