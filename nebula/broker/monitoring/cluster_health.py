"""ClusterAssessment: the cluster's health according to the snapshot.
The console, /api/cluster and `nebula doctor` all show it."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence

from nebula.broker.control.links import Links
from nebula.broker.monitoring.cluster_snapshot import ClusterSnapshot
from nebula.broker.monitoring.health_checks import filling
from nebula.broker.monitoring.report_types import NodeGauges
from nebula.broker.monitoring.types import LostPartition, StopResponse, Verdict
from nebula.broker.monitoring.verdict import (
    MINOR_PROBLEMS,
    NodeSeen,
    lost_partition,
    may_stop,
    verdict,
)
from nebula.broker.services.problems import HealthProblem
from nebula.errors.words import NEXT_UPGRADE_STEP, upgrade_in_progress
from nebula.levels import FIRST, NEWEST, level_of
from nebula.model import NodeName


class ClusterAssessment:
    """Finds the nodes' states, the health problems and the lost partitions, and derives the verdict from them."""

    def __init__(self, snapshot: ClusterSnapshot, links: Links, since: Callable[[NodeName], float | None]) -> None:
        """:param since: when gossip found out that a node is gone."""
        self._snapshot = snapshot
        self._links = links
        self._since = since

    def seen(self) -> list[NodeSeen]:
        """The nodes of the cluster, and whether they are there."""
        snapshot = self._snapshot  # its news may be of before a node was removed
        names = [name for name in snapshot.news if name in snapshot.state.nodes or name == snapshot.me]
        problems = (
            each for name in names if name in snapshot.heard for each in snapshot.news[name].now.get("troubles", ())
        )
        rejected = {each["about"]: each["todo"] for each in problems if each["kind"] == "peer"}
        return [
            self._one(name)._replace(drained=name in snapshot.state.drained, if_rejected=rejected.get(name, ""))
            for name in names
        ]

    def _one(self, name: NodeName) -> NodeSeen:
        news = self._snapshot.news[name]
        if name not in self._snapshot.heard:
            since = self._since(name)
            silence = self._links.silence(name)  # its report may be old only because the console was not in use
            # The silence is endless once the process has ended.
            if since is None and silence is not None and silence < float("inf"):
                since = round(time.time() - silence, 1)
            if cut_from := self._snapshot.cut_from(name):
                return NodeSeen(name, "away", since, cut_from=cut_from)
            if self._links.up(name):
                hello = self._links.hellos().get(name)
                return NodeSeen(name, "silent", since, is_older=hello is not None and level_of(hello) == FIRST)
            ended = self._links.ended(name)  # what another node said of it a moment ago may be older
            cut_from = self._snapshot.me if not ended and self._snapshot.reached(name) else None
            partitions = [health.expected for health in self._snapshot.health.values() if name in health.expected.hosts]
            # A node without replicas may still vote for the controller.
            # When it is removed, another node has to take that vote.
            empty = not partitions or (
                len(self._snapshot.heard) > 2 and all(expected.topic is None for expected in partitions)
            )
            return NodeSeen(name, "away", since, ended=ended, empty=empty, cut_from=cut_from)
        now = news.now
        return NodeSeen(name, "up", news.about["started"], _used(now), now["disk_full"], remedy=news.limits.remedy)

    def stop(self, names: list[NodeName]) -> StopResponse:
        """Check whether these nodes can be stopped safely."""
        return may_stop(names, self.seen(), self._snapshot.health.values())

    def problems(self) -> list[HealthProblem]:
        """The nodes' health problems, without duplicates, the most urgent first.
        Earlier releases report only their disk usage."""
        found: dict[tuple[str, str, str], HealthProblem] = {}
        for name in sorted(self._snapshot.heard):
            now = self._snapshot.news[name].now
            troubles = now["troubles"] if "troubles" in now else filling(name, now["disk_free"], now["disk_size"])
            for each in (*troubles, *now.get("minor_troubles", ()), *now.get("lost_jobs", ())):
                if each["kind"] == "disk" and now["disk_full"]:
                    continue  # the verdict says that it is full already
                found.setdefault((each["kind"], each["about"], "" if each["kind"] == "clock" else each["text"]), each)
        return sorted(found.values(), key=lambda each: (each["status"] != "bad", each["kind"] in MINOR_PROBLEMS))

    def lost(self) -> list[LostPartition]:
        """Find the leaderless partitions whose voters have no majority even when all nodes run."""
        snapshot = self._snapshot
        hellos = self._links.hellos()
        unregistered = {
            name
            for name, info in snapshot.state.nodes.items()
            if name in hellos and hellos[name]["incarnation"] != info.incarnation
        }
        found = []
        for group, health in sorted(snapshot.totals.dead.items()):
            rows = {
                name: snapshot.news[name].replicas[group]
                for name in snapshot.heard
                if group in snapshot.news[name].replicas
            }
            found.append(lost_partition(health.expected, rows, unregistered))
        return [each for each in found if each is not None]

    def verdict(
        self, seen: Sequence[NodeSeen], problems: Sequence[HealthProblem], lost: Sequence[LostPartition]
    ) -> Verdict:
        """The verdict, given the results of the methods with these names."""
        totals = self._snapshot.totals
        dead, tight, few = (list(each.values()) for each in (totals.dead, totals.tight, totals.few))
        return self._with_upgrade(verdict(seen, dead, tight, few, problems, lost))

    def _with_upgrade(self, result: Verdict) -> Verdict:
        """Mention a rolling upgrade in the verdict on a healthy cluster.
        The status stays, for playbooks check it between nodes."""
        hellos = self._links.hellos()
        levels = {name: level_of(hellos[name]) for name in self._snapshot.state.nodes if name in hellos}
        levels[self._snapshot.me] = NEWEST
        older = sorted(name for name, level in levels.items() if level < max(levels.values()))
        if not older or result["status"] != "ok":
            return result
        return {**result, "text": f"{result['text']} {upgrade_in_progress(older)}", "todo": NEXT_UPGRADE_STEP}


def _used(now: NodeGauges) -> float:
    return round(1 - now["disk_free"] / max(1, now["disk_size"]), 3)
