"""ClusterAssessment: the cluster's health according to the snapshot.
The console, /api/cluster and `nebula doctor` all show it."""

import time
from collections.abc import Callable, Sequence

from nebula.broker.control.links import Links
from nebula.broker.health.monitoring.cluster_snapshot import ClusterSnapshot
from nebula.broker.health.monitoring.report_types import NodeGauges
from nebula.broker.health.monitoring.types import LostPartition, StopResponse, Verdict
from nebula.broker.health.monitoring.verdict import (
    NodeAssessment,
    lost_partition,
    may_stop,
    verdict,
)
from nebula.broker.health.problem_kinds import ProblemKind
from nebula.broker.health.problems import HealthProblem, is_minor
from nebula.errors.words import NEXT_UPGRADE_STEP, upgrade_in_progress
from nebula.levels import NEWEST, level_of
from nebula.model import NodeName


class ClusterAssessment:
    """Finds the nodes' states, the health problems and the lost partitions, and derives the verdict from them."""

    def __init__(self, snapshot: ClusterSnapshot, links: Links, since: Callable[[NodeName], float | None]) -> None:
        """:param since: returns the time at which gossip reported a node as dead."""
        self._snapshot = snapshot
        self._links = links
        self._down_since = since

    def assess_nodes(self) -> list[NodeAssessment]:
        """The state of each node of the cluster."""
        snapshot = self._snapshot  # it may still have the report of a removed node
        names = [name for name in snapshot.nodes if name in snapshot.state.nodes or name == snapshot.me]
        problems = (
            each
            for name in names
            if name in snapshot.reporting
            for each in snapshot.nodes[name].gauges.get("troubles", ())
        )
        rejected = {each["about"]: each["todo"] for each in problems if each["kind"] == ProblemKind.PEER}
        return [
            self._assess_node(name)._replace(drained=name in snapshot.state.drained, if_rejected=rejected.get(name, ""))
            for name in names
        ]

    def _assess_node(self, name: NodeName) -> NodeAssessment:
        if name not in self._snapshot.reporting:
            return self._assess_missing_node(name)
        node = self._snapshot.nodes[name]
        return NodeAssessment(
            name,
            "up",
            since=node.facts["started"],
            disk_used=_disk_usage(node.gauges),
            disk_full=node.gauges["disk_full"],
            remedy=node.limits.remedy,
        )

    def _assess_missing_node(self, name: NodeName) -> NodeAssessment:
        since = self._missing_since(name)
        if cut_from := self._snapshot.cut_from(name):
            return NodeAssessment(name, "away", since, cut_from=cut_from)
        if self._links.up(name):
            return NodeAssessment(name, "silent", since)
        ended = self._links.ended(name)  # this is more recent than the other nodes' reports
        cut_from = self._snapshot.me if not ended and self._snapshot.reached(name) else None
        return NodeAssessment(name, "away", since, ended=ended, empty=self._is_empty(name), cut_from=cut_from)

    def _missing_since(self, name: NodeName) -> float | None:
        """The time of the last contact with a node. Its report can be older, if the console was not in use."""
        since = self._down_since(name)
        silence = self._links.silence(name)  # infinite once the process has ended
        if since is None and silence is not None and silence < float("inf"):
            return round(time.time() - silence, 1)
        return since

    def _is_empty(self, name: NodeName) -> bool:
        """Whether a node has no replicas, except for a vote in the controller that another node can take over."""
        hosted = [health.expected for health in self._snapshot.health.values() if name in health.expected.hosts]
        if any(expected.topic is not None for expected in hosted):
            return False
        return not hosted or len(self._snapshot.reporting) > 2

    def check_stop(self, names: list[NodeName]) -> StopResponse:
        """Check whether these nodes can be stopped safely."""
        return may_stop(names, self.assess_nodes(), self._snapshot.health.values())

    def problems(self) -> list[HealthProblem]:
        """The nodes' health problems, without duplicates, the most urgent first."""
        unique: dict[tuple[str, str, str], HealthProblem] = {}
        for name in sorted(self._snapshot.reporting):
            gauges = self._snapshot.nodes[name].gauges
            for each in gauges.get("troubles", ()):
                if each["kind"] == ProblemKind.DISK and gauges["disk_full"]:
                    continue  # the verdict says that it is full already
                # Each node measures a slightly different skew, so the texts of clock problems are not compared.
                text = "" if each["kind"] == ProblemKind.CLOCK else each["text"]
                unique.setdefault((each["kind"], each["about"], text), each)
        return sorted(unique.values(), key=lambda each: (each["status"] != "bad", is_minor(each)))

    def lost(self) -> list[LostPartition]:
        """Find the leaderless partitions whose voters have no majority even when all nodes run."""
        snapshot = self._snapshot
        hellos = self._links.hellos()
        unregistered = {
            name
            for name, info in snapshot.state.nodes.items()
            if name in hellos and hellos[name]["incarnation"] != info.incarnation
        }
        partitions = []
        for group, health in sorted(snapshot.totals.offline.items()):
            rows = {
                name: snapshot.nodes[name].replicas[group]
                for name in snapshot.reporting
                if group in snapshot.nodes[name].replicas
            }
            partitions.append(lost_partition(health.expected, rows, unregistered))
        return [each for each in partitions if each is not None]

    def verdict(
        self, nodes: Sequence[NodeAssessment], problems: Sequence[HealthProblem], lost: Sequence[LostPartition]
    ) -> Verdict:
        """The verdict, given the results of `assess_nodes`, `problems` and `lost`."""
        totals = self._snapshot.totals
        offline, at_min_isr, without_redundancy = (
            list(each.values()) for each in (totals.offline, totals.at_min_isr, totals.without_redundancy)
        )
        return self._with_upgrade(verdict(nodes, offline, at_min_isr, without_redundancy, problems, lost))

    def _with_upgrade(self, result: Verdict) -> Verdict:
        """Mention a rolling upgrade in the verdict on a healthy cluster.
        The status does not change, because playbooks check it between nodes."""
        hellos = self._links.hellos()
        levels = {name: level_of(hellos[name]) for name in self._snapshot.state.nodes if name in hellos}
        levels[self._snapshot.me] = NEWEST
        older = sorted(name for name, level in levels.items() if level < max(levels.values()))
        if not older or result["status"] != "ok":
            return result
        return {
            **result,
            "text": f"{result['text']} {upgrade_in_progress(older)}",
            "todo": NEXT_UPGRADE_STEP,
            "mentions_upgrade": True,
        }


def _disk_usage(gauges: NodeGauges) -> float:
    return round(1 - gauges["disk_free"] / max(1, gauges["disk_size"]), 3)
