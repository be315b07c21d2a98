"""The handlers of /api/cluster, /api/stop and /api/nodes."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from datetime import UTC, datetime
from itertools import chain
from typing import NamedTuple, cast

from nebula.broker.control.links import Links
from nebula.broker.http.console.cluster_snapshot import ClusterSnapshot, per_s
from nebula.broker.http.console.node_report import NodeGauges, ReplicaRow
from nebula.broker.http.console.partition_health import ExpectedPartition, PartitionHealth, partitions_in_words
from nebula.broker.http.console.responses.cluster import (
    ClusterHealth,
    DifferentSetting,
    LostPartition,
    NodeDetails,
    NodeNumbers,
    NodeRow,
    NodesResponse,
    NodeState,
    StopResponse,
    Verdict,
)
from nebula.broker.http.console.traffic_history import percentile_ms
from nebula.broker.monitoring.health_checks import filling
from nebula.broker.monitoring.types import HealthProblem, VerdictStatus
from nebula.broker.settings import ALIASES
from nebula.cluster.topics import INTERNAL
from nebula.errors.words import MAKE_DISK_SPACE, NEXT_UPGRADE_STEP, counted, listed, lost_advice, upgrade_in_progress
from nebula.levels import FIRST, NEWEST, level_of
from nebula.model import NodeName


class ClusterHandlers:
    """The handlers for the cluster and its nodes, which use the current snapshot."""

    def __init__(self, snapshot: ClusterSnapshot, links: Links, since: Callable[[NodeName], float | None]) -> None:
        """:param since: when gossip found out that a node is gone."""
        self._snapshot = snapshot
        self._links = links
        self._since = since

    # ── nodes ───────────────────────────────────────────────────────────────────────────────────────────────────────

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
            places = [health.place for health in self._snapshot.health.values() if name in health.place.hosts]
            # A node without replicas may still vote for the controller. When it is removed, another node has to take that vote.
            empty = not places or (len(self._snapshot.heard) > 2 and all(place.topic is None for place in places))
            return NodeSeen(name, "away", since, ended=ended, empty=empty, cut_from=cut_from)
        now = news.now
        return NodeSeen(name, "up", news.about["started"], _used(now), now["disk_full"])

    def _node(self, seen: NodeSeen) -> NodeRow:
        name, up = seen.name, seen.state == "up"
        return {
            "node": name, "id": self._snapshot.id_of(name), "state": seen.state, "since": seen.since, "age_s": self._snapshot.age(name),
            "todo": None if up else remedy([seen]), "drained": seen.drained, **(self._numbers(seen) if up else UNKNOWN),
        }  # fmt: skip

    def _numbers(self, seen: NodeSeen) -> NodeNumbers:
        """The figures that a reachable node reports."""
        name, snapshot = seen.name, self._snapshot
        news, rate = snapshot.news[name], snapshot.rate(node=name)
        now = news.now
        turns, longest = now.get("long_turns", (None, None))
        return {
            "version": news.about["version"], "kernel": news.about.get("kernel"), "kernel_reason": news.about.get("kernel_reason"),
            "fast_path": news.about.get("fast_path") or None,
            "ready": now["ready"], "leads": snapshot.totals.leads[name],
            "replicas": len(news.replicas) - len(news.replicas.keys() & snapshot.internal()),
            "disk_used": seen.disk_used, "disk_free_bytes": now["disk_free"], "disk_full": now["disk_full"],
            "log_bytes": sum(replica.nbytes for replica in news.replicas.values()),
            "long_turns": turns, "longest_turn": longest,
            "sync_ms": percentile_ms(news.histograms.get("sync", [])), "stall_ms": now["stall_ms"], "clients": now["clients"],
            "published_per_s": per_s(rate, 0), "read_per_s": per_s(rate, 2), "may_stop": not snapshot.totals.needed[name],
        }  # fmt: skip

    def nodes(self) -> NodesResponse:
        rows = []
        partitions = [info for topic in self._snapshot.state.topics.topics.values() for info in topic.partitions]
        here = Counter(chain.from_iterable(info.goal for info in partitions))
        moving = (info for info in partitions if info.target)
        leaving = Counter(name for info in moving for name in info.replicas if name not in info.target)
        for seen in self.seen():
            news = self._snapshot.news[seen.name]
            about = news.about if seen.state == "up" else None
            row: NodeDetails = {
                **self._node(seen), "address": about and about["address"], "client_addresses": about and about["client_addresses"],
                "python": about and about["python"], "started": about and about["started"], "settings": about and about["settings"],
                "memory_bytes": news.now["memory"] if about else None, "partitions": here[seen.name], "leaving": leaving[seen.name],
            }  # fmt: skip
            rows.append(row)
        return {"nodes": rows, "differ": self._differ()}

    def _differ(self) -> list[DifferentSetting]:
        """Settings that should be the same on all nodes, and are not."""
        known = {name: self._snapshot.news[name].about["all"] for name in sorted(self._snapshot.heard)}
        names = sorted({setting for settings in known.values() for setting in settings})
        rows = (
            (ALIASES.get(setting, setting), {name: settings.get(setting) for name, settings in known.items()})
            for setting in names
        )
        return [{"setting": setting, "values": values} for setting, values in rows if len({*values.values()}) > 1]

    # ── the whole ───────────────────────────────────────────────────────────────────────────────────────────────────

    def stop(self, names: list[NodeName]) -> StopResponse:
        """Check whether these nodes can be stopped safely."""
        return may_stop(names, self.seen(), self._snapshot.health.values())

    def _problems(self) -> list[HealthProblem]:
        """The nodes' health problems, without duplicates, the most urgent first. Earlier releases report only their disk usage."""
        found: dict[tuple[str, str, str], HealthProblem] = {}
        for name in sorted(self._snapshot.heard):
            now = self._snapshot.news[name].now
            for each in now["troubles"] if "troubles" in now else filling(name, now["disk_free"], now["disk_size"]):
                if each["kind"] == "disk" and now["disk_full"]:
                    continue  # the verdict says that it is full already
                found.setdefault((each["kind"], each["about"], "" if each["kind"] == "clock" else each["text"]), each)
        return sorted(found.values(), key=lambda each: (each["status"] != "bad", each["kind"] in MINOR_PROBLEMS))

    def _lost(self) -> list[LostPartition]:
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
            found.append(lost_partition(health.place, rows, unregistered))
        return [each for each in found if each is not None]

    def _with_upgrade(self, result: Verdict) -> Verdict:
        """Mention a rolling upgrade in the verdict on a healthy cluster. The status stays, for playbooks check it between nodes."""
        hellos = self._links.hellos()
        levels = {name: level_of(hellos[name]) for name in self._snapshot.state.nodes if name in hellos}
        levels[self._snapshot.me] = NEWEST
        older = sorted(name for name, level in levels.items() if level < max(levels.values()))
        if not older or result["status"] != "ok":
            return result
        return _verdict("ok", f"{result['text']} {upgrade_in_progress(older)}", NEXT_UPGRADE_STEP)

    def cluster(self) -> ClusterHealth:
        """The overview."""
        seen, snapshot = self.seen(), self._snapshot
        totals = snapshot.totals
        states, problems = totals.states, self._problems()
        lost = self._lost()
        result = verdict(
            seen, [*totals.dead.values()], [*totals.tight.values()], [*totals.few.values()], problems, lost
        )
        rate = snapshot.rate()
        acks = [news.histograms["ack"] for news in snapshot.news.values() if "ack" in news.histograms]
        return {
            "verdict": self._with_upgrade(result),
            "troubles": problems,
            "lost": lost,
            "nodes": [self._node(node) for node in seen],
            "partitions": {
                "total": sum(len(topic.partitions) for name, topic in snapshot.state.topics.topics.items() if name not in INTERNAL),
                "leaderless": states["leaderless"], "behind": states["behind"] + states["silent"], "moving": states["moving"],
            },
            "rates": {
                "published_per_s": per_s(rate, 0), "published_bytes_per_s": per_s(rate, 1), "read_per_s": per_s(rate, 2),
                "read_bytes_per_s": per_s(rate, 3), "ack_ms": percentile_ms([sum(each) for each in zip(*acks, strict=True)]),
            },
        }  # fmt: skip


UNKNOWN = cast(NodeNumbers, dict.fromkeys(NodeNumbers.__annotations__))
"""The numbers of a node that is not heard."""


def _used(now: NodeGauges) -> float:
    return round(1 - now["disk_free"] / max(1, now["disk_size"]), 3)


# Verdict: is the cluster well, and what is to be done? One cause at a time, the most urgent first, in words for whoever is woken by
# it.

SHOWN = 3
MINOR_PROBLEMS = ("group", "turn")
"""Problems that are shown but do not affect the verdict: the cluster works, and nothing gets worse by waiting."""


class NodeSeen(NamedTuple):
    """One node, as far as the verdict goes."""

    name: NodeName
    state: NodeState
    since: float | None = None
    disk_used: float | None = None
    disk_full: bool = False
    ended: bool = False
    """Whether the node is down because its process is not running. Otherwise the network may be at fault."""
    empty: bool = False
    """No partition has a replica there."""
    is_older: bool = False
    """Whether the node runs the first release, which does not report the state of its replicas."""
    cut_from: NodeName | None = None
    """The node that does not reach it, though another one does."""
    drained: bool = False
    if_rejected: str = ""
    """The remedy, if the node runs and the other nodes reject it."""


def lost_partition(
    place: ExpectedPartition, rows: Mapping[NodeName, ReplicaRow], unregistered: Collection[NodeName] = ()
) -> LostPartition | None:
    """Decide whether a leaderless partition has lost too many disks to hold an election.

    :param rows: the replicas on the nodes that are heard.
    :param unregistered: nodes with a new disk that the controller could not register.
    """
    voters = max((row.voters for row in rows.values()), key=len, default=()) or place.hosts
    blank = {name for name, row in rows.items() if row.sound and not row.voters and not row.end}
    learners = {name for name, row in rows.items() if row.role == "learner"}  # a voter's name, but not its disk
    new_disks = sorted({*blank, *learners, *unregistered}.intersection(voters))
    left = len(voters) - len(new_disks)
    goes_on_alone = len(voters) == 2 and left == 1 and place.settled and place.topic is not None  # see `LoneReplicas`
    if not new_disks or left > len(voters) // 2 or goes_on_alone:
        return None
    return {
        "name": place.name,
        "new_disks": new_disks,
        "empty": place.topic is not None and blank.issuperset(place.hosts),
    }


def verdict(
    nodes: Sequence[NodeSeen],
    dead: Sequence[PartitionHealth],
    tight: Sequence[PartitionHealth],
    few: Sequence[PartitionHealth] = (),
    problems: Sequence[HealthProblem] = (),
    lost: Sequence[LostPartition] = (),
) -> Verdict:
    """The verdict for the most urgent cause.

    :param dead: partitions without a leader.
    :param tight: partitions that one more failure would stop.
    :param few: partitions that any node's failure stops, because they have fewer than three replicas.
    :param problems: the health problems, most urgent first.
    :param lost: those of `dead` that no election can recover.
    """
    older = [node.name for node in nodes if node.is_older]
    if older:
        return _verdict("warn", upgrade_in_progress(older), NEXT_UPGRADE_STEP)
    missing = [node for node in nodes if node.state != "up"]
    gone = ", ".join(_absent(node) for node in missing)
    start = remedy(missing)
    full = [node.name for node in nodes if node.disk_full]
    if lost and (not missing or len(lost) == len(dead)):
        return _verdict("bad", *lost_advice(**min(lost, key=lambda each: each["empty"]), more=len(lost) - 1))
    unfit = [each for each in problems if each["kind"] == "fitness"]
    if unfit:
        return _partial_failure(unfit, [*dead, *(each for each in (*tight, *few) if each.spare < 0)], gone, start)
    if dead:
        text = f"{some(dead)} {'have' if len(dead) > 1 else 'has'} no leader, and cannot accept writes."
        return _verdict(
            "bad",
            f"{text} {gone}." if gone else text,
            start or "Wait a few seconds for an election. If this lasts, run `nebula explain PARTITION`.",
        )
    if full:
        rest = (
            "other nodes have taken over the partitions that they replicate"
            if len(full) < len(nodes) - len(missing)
            else "no writes are accepted"
        )
        text = (
            f"The disks of {listed(full)} are full: {rest}."
            if len(full) > 1
            else f"The disk of {full[0]} is full: {rest}."
        )
        return _verdict("bad", text, _full_disk_advice(problems))
    problem = next((each for each in problems if each["kind"] not in MINOR_PROBLEMS), None)
    if problem is not None and (problem["status"] == "bad" or not missing):
        works = "Everything works. " if problem["kind"] == "disk" else ""
        return _verdict(problem["status"], works + problem["text"], problem["todo"])
    if missing and not tight and all(node.drained and node.empty for node in missing):
        text = f"Everything works. {listed([node.name for node in missing])} {'are' if len(missing) > 1 else 'is'} drained and stopped."
        return _verdict("warn", text, start)
    if missing:
        what = "writes" if any(each.place.topic for each in tight) else "the controller"
        harm = f"would stop {what}" if tight else _stops(few) or "would be tolerated"
        text = f"Everything works. One more failure {harm}: {gone}."
        return _verdict("warn", text, f"{start} Do not stop another node." if tight else start)
    if tight:
        text = f"Everything works. Replicas of {some(tight)} are catching up: one more failure would stop these partitions."
        return _verdict("warn", text, "Do not stop a node until they have caught up.")
    if len(nodes) < 3:
        return _verdict(
            "ok", f"Everything works. With {counted(len(nodes), 'node')}, the cluster cannot tolerate a failure.", None
        )
    if few:
        return _verdict("ok", f"Everything works. A node failure {_stops(few)}.", None)
    return _verdict("ok", "Everything works. The cluster can tolerate the failure of any one node.", None)


def _partial_failure(
    unfit: Sequence[HealthProblem], stopped: Sequence[PartitionHealth], gone: str, start: str
) -> Verdict:
    """The verdict while a running node fails a fitness check. `stopped` are the partitions without a leader or a quorum."""
    harm = f"{some(stopped)} cannot accept writes." if stopped else ""
    text = " ".join(filter(None, (unfit[0]["text"], harm, f"{gone}." if gone else "")))
    todo = " ".join(filter(None, (unfit[0]["todo"], start, "Do not stop another node.")))
    return _verdict("bad" if stopped else "warn", text, todo)


def _stops(few: Sequence[PartitionHealth]) -> str:
    """Describe how one node's failure would affect topics with few replicas; empty if there are none."""
    replicas: dict[str, int] = {}
    for each in few:
        name = each.place.topic or "the controller"
        replicas[name] = min(each.voters, replicas.get(name, each.voters))
    if not replicas:
        return ""
    names = [*sorted(replicas)[:SHOWN], *([f"{len(replicas) - SHOWN:,} more topics"] if len(replicas) > SHOWN else [])]
    topics = f"{', '.join(names[:-1])} or {names[-1]}" if len(names) > 1 else names[0]
    has, most = "has" if len(replicas) == 1 else "have", max(replicas.values())
    return f"may stop {topics}, which {has} {'a single replica' if most == 1 else 'fewer than three replicas'}"


def _full_disk_advice(problems: Sequence[HealthProblem]) -> str:
    if any(each["kind"] in ("store", "tier") for each in problems):
        return (
            "Repair tiered storage (`nebula tier check`), or add disk space: records stay on the disks until they are uploaded."
            " Shortening retention.* of a tiered topic deletes its history in the bucket first."
        )
    return MAKE_DISK_SPACE


def _verdict(status: VerdictStatus, text: str, todo: str | None) -> Verdict:
    return {"status": status, "text": text, "todo": todo, "command": "nebula doctor"}


def _absent(node: NodeSeen) -> str:
    since = f" (since {clock(node.since)})" if node.since else ""
    return f"{node.name} is {'unreachable' if node.state == 'away' else 'not responding'}{since}"


def remedy(missing: Sequence[NodeSeen]) -> str:
    """Describe how to bring missing nodes back, or to remove those that are drained."""
    retired = [node.name for node in missing if node.drained and node.empty]
    rejected = [node.if_rejected for node in missing if node.if_rejected]
    missing = [node for node in missing if node.name not in retired and not node.if_rejected]
    silent = [node.name for node in missing if node.state != "away"]
    cut = [node for node in missing if node.state == "away" and node.cut_from]
    ended = [node.name for node in missing if node.state == "away" and node.ended and not node.cut_from]
    unsure = [node.name for node in missing if node.state == "away" and not node.ended and not node.cut_from]
    parts = [f"Start {' and '.join(ended)}."] if ended else []
    if unsure:
        runs = "they are running, check their network" if len(unsure) > 1 else "it is running, check its network"
        parts.append(f"Start {' and '.join(unsure)}; if {runs}.")
    parts += [f"Remove {name}: nebula members remove {name} --yes." for name in retired]
    for node in missing:
        if node.empty:
            parts.append(f"Or remove {node.name}, which has no replicas: nebula members remove {node.name}.")
    parts += [f"Repair the network between {node.cut_from} and {node.name}, which is running." for node in cut]
    return " ".join(
        [*rejected, *parts, *([f"Check the process and the network of {' and '.join(silent)}."] if silent else [])]
    )


def clock(moment: float) -> str:
    """A time of the day, as logs have it."""
    return f"{datetime.fromtimestamp(moment, UTC):%H:%M:%S} UTC"


def some(health: Sequence[PartitionHealth]) -> str:
    """The names of a few partitions, and how many there are more."""
    names = ["the controller" if each.place.topic is None else each.place.name for each in health[:SHOWN]]
    more = len(health) - SHOWN
    return ", ".join(names) + (f" and {more:,} more" if more > 0 else "")


def may_stop(names: Collection[NodeName], nodes: Sequence[NodeSeen], health: Iterable[PartitionHealth]) -> StopResponse:
    """Check whether these nodes can all be stopped now."""
    stopped = []
    for each in health:
        is_involved = each.leader is None or each.leader in names or not each.isr.isdisjoint(names)
        if is_involved and not each.has_quorum_without(names):
            stopped.append(each)
    stopped.sort(key=lambda each: each.internal)
    if not stopped:
        text = "Yes: every partition keeps its quorum."
        return {"nodes": sorted(names), "ok": True, "text": text, "first": None, "partitions": []}
    text = f"No: {partitions_in_words([each.place.name for each in stopped])} would lose quorum."
    missing = [node for node in nodes if node.state != "up"]
    if missing:
        first = remedy(missing)
    elif all(each.voters < 3 for each in stopped):
        first = "Give them three replicas, or accept their downtime."
    elif any(len(each.isr) < each.voters for each in stopped):
        first = "Wait until all replicas have caught up."
    else:
        first = "Stop one node at a time."
    shown = [each.place.name for each in stopped[:100]]
    return {"nodes": sorted(names), "ok": False, "text": text, "first": first, "partitions": shown}
