"""The verdict on the cluster's health, and the action to take. It names one cause at a time, the most urgent first."""

from collections.abc import Collection, Iterable, Mapping, Sequence
from datetime import UTC, datetime
from typing import NamedTuple

from nebula.broker.health.monitoring.partition_health import ExpectedPartition, PartitionHealth, partitions_in_words
from nebula.broker.health.monitoring.report_types import ReplicaRow
from nebula.broker.health.monitoring.types import LostPartition, NodeState, StopResponse, Verdict
from nebula.broker.health.problem_kinds import ProblemKind
from nebula.broker.health.problems import HealthProblem, VerdictStatus, is_minor
from nebula.cluster.placement import DEFAULT_REPLICAS
from nebula.errors.words import (
    MAKE_DISK_SPACE,
    format_count,
    join_names,
    lost_advice,
)
from nebula.model import NodeName
from nebula.supervisor.names import machine_of

MAX_NAMED = 3


class NodeAssessment(NamedTuple):
    """The facts about one node on which the verdict depends."""

    name: NodeName
    state: NodeState
    since: float | None = None
    disk_used: float | None = None
    disk_full: bool = False
    ended: bool = False
    """Whether the node is down because its process is not running. Otherwise the network may be at fault."""
    empty: bool = False
    """Whether the node has no partition replicas."""
    cut_from: NodeName | None = None
    """A node that cannot reach this one, although another node can."""
    drained: bool = False
    if_rejected: str = ""
    """The remedy, if the node runs and the other nodes reject it."""
    remedy: str = ""
    """The remedy, if the node runs but fails a fitness check that affects quorums."""


def lost_partition(
    expected: ExpectedPartition, rows: Mapping[NodeName, ReplicaRow], unregistered: Collection[NodeName] = ()
) -> LostPartition | None:
    """Decide whether a leaderless partition has lost too many disks to hold an election.

    :param rows: the replicas on the reporting nodes.
    :param unregistered: nodes with a new disk that the controller could not register.
    """
    voters = max((row.voters for row in rows.values()), key=len, default=()) or expected.hosts
    empty = {name for name, row in rows.items() if row.is_intact and not row.voters and not row.end}
    learners = {name for name, row in rows.items() if row.role == "learner"}  # a voter's name, but not its disk
    new_disks = sorted({*empty, *learners, *unregistered}.intersection(voters))
    intact = len(voters) - len(new_disks)
    # See `LoneReplicas`.
    continues_alone = len(voters) == 2 and intact == 1 and expected.settled and expected.topic is not None
    if not new_disks or intact > len(voters) // 2 or continues_alone:
        return None
    return {
        "name": expected.name,
        "new_disks": new_disks,
        "empty": expected.topic is not None and empty.issuperset(expected.hosts),
    }


def verdict(
    nodes: Sequence[NodeAssessment],
    offline: Sequence[PartitionHealth],
    at_min_isr: Sequence[PartitionHealth],
    without_redundancy: Sequence[PartitionHealth] = (),
    problems: Sequence[HealthProblem] = (),
    lost: Sequence[LostPartition] = (),
) -> Verdict:
    """The verdict for the most urgent cause.

    :param offline: partitions without a leader.
    :param at_min_isr: partitions that one more failure would stop.
    :param without_redundancy: partitions that any node's failure stops, because their writes need all replicas.
    :param problems: the health problems, most urgent first.
    :param lost: those of `offline` that no election can recover.
    """
    missing = [node for node in nodes if node.state != "up"]
    missing_text = ", ".join(_describe_missing(node) for node in missing)
    missing_advice = missing_nodes_advice(missing)
    full = [node.name for node in nodes if node.disk_full]
    if lost and (not missing or len(lost) == len(offline)):
        return _verdict("bad", *lost_advice(**min(lost, key=lambda each: each["empty"]), more=len(lost) - 1))
    if unfit := next((each for each in problems if each["kind"] == ProblemKind.FITNESS), None):
        under_min_isr = [each for each in (*at_min_isr, *without_redundancy) if each.spare < 0]
        result = _partial_failure(unfit, [*offline, *under_min_isr], missing_text, missing_advice)
        return {**result, "problem_index": problems.index(unfit)}
    if offline:
        verb = "have" if len(offline) > 1 else "has"
        text = f"{format_partitions(offline)} {verb} no leader, and cannot accept writes."
        return _verdict(
            "bad",
            f"{text} {missing_text}." if missing_text else text,
            missing_advice or _election_advice(offline, problems),
        )
    blocked = _blocked_partitions([*at_min_isr, *without_redundancy], {*full, *(node.name for node in missing)})
    if full:
        effect = "other nodes have taken over the partitions that they replicate"
        if len(full) >= len(nodes) - len(missing):
            effect = "producers are refused"
        elif blocked:
            effect = f"{format_partitions(blocked)} cannot accept writes"
        subject = f"The disks of {join_names(full)} are" if len(full) > 1 else f"The disk of {full[0]} is"
        return _verdict("bad", f"{subject} full: {effect}.", _full_disk_advice(problems))
    if blocked:
        return _too_few_replicas(blocked, missing_text, missing_advice)
    problem = next((each for each in problems if not is_minor(each) and not each.get("fence")), None)
    if problem is not None and (problem["status"] == "bad" or not missing):
        return _verdict(problem["status"], problem["text"], problem["todo"], problems.index(problem))
    if missing:
        return _missing_nodes(missing, at_min_isr, without_redundancy, missing_text, missing_advice)
    if at_min_isr:
        text = (
            f"Replicas of {format_partitions(at_min_isr)} are catching up: "
            "one more failure would stop these partitions."
        )
        return _verdict("warn", text, "Do not stop a node until they have caught up.")
    if fence := next((each for each in problems if each.get("fence")), None):  # last, so that it hides no other cause
        return {**_verdict("warn", fence["text"], fence["todo"], problems.index(fence)), "only_fences": True}
    return _healthy(nodes, without_redundancy, problems)


def _missing_nodes(
    missing: Sequence[NodeAssessment],
    at_min_isr: Sequence[PartitionHealth],
    without_redundancy: Sequence[PartitionHealth],
    missing_text: str,
    missing_advice: str,
) -> Verdict:
    """The verdict while nodes are missing, and all partitions still accept writes."""
    if not at_min_isr and all(node.drained and node.empty for node in missing):
        text = (
            f"{join_names([node.name for node in missing])} {'are' if len(missing) > 1 else 'is'} drained and stopped."
        )
        return _verdict("warn", text, missing_advice)
    affected = "writes" if any(each.expected.topic for each in at_min_isr) else "the controller"
    impact = f"would stop {affected}" if at_min_isr else _failure_impact(without_redundancy) or "would be tolerated"
    text = f"One more failure {impact}: {missing_text}."
    return _verdict("warn", text, f"{missing_advice} Do not stop another node." if at_min_isr else missing_advice)


def _healthy(
    nodes: Sequence[NodeAssessment], without_redundancy: Sequence[PartitionHealth], problems: Sequence[HealthProblem]
) -> Verdict:
    """The verdict on a cluster without a fault. No other verdict begins with "Everything works"."""
    if len(nodes) < 3:
        tolerance = f"With {format_count(len(nodes), 'node')}, the cluster cannot tolerate a failure."
    else:
        tolerance = (
            f"A node failure {_failure_impact(without_redundancy)}."
            if without_redundancy
            else "The cluster can tolerate the failure of any one node."
        )
    volatile = next((each for each in problems if each["kind"] == ProblemKind.FILE_SYSTEM), None)
    if volatile is not None:
        return _verdict("ok", f"{volatile['text']} {tolerance}", volatile["todo"], problems.index(volatile))
    return _verdict("ok", f"Everything works. {tolerance}", _replication_advice(nodes, without_redundancy))


def _replication_advice(nodes: Sequence[NodeAssessment], without_redundancy: Sequence[PartitionHealth]) -> str | None:
    """The advice for topics with too few replicas, if the cluster has the machines for more."""
    machines = {machine_of(node.name) for node in nodes if not node.drained}
    if len(machines) >= DEFAULT_REPLICAS and any(
        each.expected.topic and each.voters < DEFAULT_REPLICAS for each in without_redundancy
    ):
        return f"Add replicas with `nebula members balance --replicas {DEFAULT_REPLICAS}`."
    return None


def _partial_failure(
    unfit: HealthProblem, stopped: Sequence[PartitionHealth], missing_text: str, missing_advice: str
) -> Verdict:
    """The verdict while a running node fails a fitness check.
    `stopped` are the partitions without a leader or a quorum."""
    impact = f"{format_partitions(stopped)} cannot accept writes." if stopped else ""
    text = " ".join(filter(None, (unfit["text"], impact, f"{missing_text}." if missing_text else "")))
    todo = " ".join(filter(None, (unfit["todo"], missing_advice, "Do not stop another node.")))
    return _verdict("bad" if stopped else "warn", text, todo)


def _election_advice(offline: Sequence[PartitionHealth], problems: Sequence[HealthProblem]) -> str:
    """The advice for partitions without a leader, while all nodes run."""
    damaged = {each["about"] for each in problems if each["kind"] == ProblemKind.REPLICA}
    corrupt = [each for each in offline if each.expected.name in damaged]
    if not corrupt:
        return "Wait a few seconds for an election. If this lasts, run `nebula explain PARTITION`."
    return (
        f"If this lasts, corruption prevents an election for {format_partitions(corrupt)}. "
        "Keep all data directories, and copy the records "
        "with `nebula log rescue`: see 'Data corruption' in docs/recovery.md."
    )


def _blocked_partitions(led: Sequence[PartitionHealth], absent: Collection[NodeName]) -> list[PartitionHealth]:
    """The partitions that have a leader, but too few replicas for a write.
    `absent` are the nodes that are missing or full.

    A new leader does not know its followers' progress yet,
    so a small ISR alone does not show that a majority is missing.
    """
    return [
        each
        for each in led
        if each.spare < 0 and (each.is_strict or len(set(each.expected.hosts).difference(absent)) < each.required)
    ]


def _too_few_replicas(blocked: Sequence[PartitionHealth], missing_text: str, missing_advice: str) -> Verdict:
    need = "min.insync.replicas" if all(each.is_strict for each in blocked) else "a write"
    text = f"{format_partitions(blocked)} cannot accept writes: fewer replicas are in sync than {need} requires."
    return _verdict(
        "bad",
        f"{text} {missing_text}." if missing_text else text,
        missing_advice or "Wait until all replicas have caught up.",
    )


def _failure_impact(without_redundancy: Sequence[PartitionHealth]) -> str:
    """Describe how one node's failure would affect the topics that need all replicas; empty if there are none."""
    replicas: dict[str, int] = {}
    for each in without_redundancy:
        name = each.expected.topic or "the controller"
        replicas[name] = min(each.voters, replicas.get(name, each.voters))
    if not replicas:
        return ""
    names = sorted(replicas)[:MAX_NAMED]
    if len(replicas) > MAX_NAMED:
        names.append(format_count(len(replicas) - MAX_NAMED, "more topic"))
    topics = f"{', '.join(names[:-1])} or {names[-1]}" if len(names) > 1 else names[0]
    has, largest = "has" if len(replicas) == 1 else "have", max(replicas.values())
    if any(each.is_strict for each in without_redundancy):
        return f"may stop {topics}, whose writes need all replicas (see min.insync.replicas)"
    return f"may stop {topics}, which {has} {'a single replica' if largest == 1 else 'fewer than three replicas'}"


def _full_disk_advice(problems: Sequence[HealthProblem]) -> str:
    if any(each["kind"] in (ProblemKind.STORE, ProblemKind.TIER) for each in problems):
        return (
            "Repair tiered storage (`nebula tier check`), or add disk space: "
            "records stay on the disks until they are uploaded."
            " Shortening retention.* of a tiered topic deletes its history in the bucket first."
        )
    return MAKE_DISK_SPACE


def _verdict(status: VerdictStatus, text: str, todo: str | None, problem_index: int | None = None) -> Verdict:
    result = Verdict(status=status, text=text, todo=todo, command="nebula doctor", mentions_upgrade=False)
    if problem_index is not None:
        result["problem_index"] = problem_index
    return result


def _describe_missing(node: NodeAssessment) -> str:
    since = f" (since {format_time(node.since)})" if node.since else ""
    return f"{node.name} is {'unreachable' if node.state == 'away' else 'not responding'}{since}"


def missing_nodes_advice(missing: Sequence[NodeAssessment]) -> str:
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
    parts += [f"Remove {name}: nebula members remove {name}." for name in retired]
    for node in missing:
        if node.empty:
            parts.append(f"Or remove {node.name}, which has no replicas: nebula members remove {node.name}.")
    parts += [f"Repair the network between {node.cut_from} and {node.name}, which is running." for node in cut]
    if silent:
        parts.append(f"Check the process, the disk and the network of {' and '.join(silent)}.")
    return " ".join([*rejected, *parts])


def format_time(moment: float) -> str:
    """Format a time of day as the logs do."""
    return f"{datetime.fromtimestamp(moment, UTC):%H:%M:%S} UTC"


def format_partitions(health: Sequence[PartitionHealth]) -> str:
    """Name the first few partitions, and count the rest."""
    names = ["the controller" if each.expected.topic is None else each.expected.name for each in health[:MAX_NAMED]]
    more = len(health) - MAX_NAMED
    return ", ".join(names) + (f" and {more:,} more" if more > 0 else "")


def may_stop(
    names: Collection[NodeName], nodes: Sequence[NodeAssessment], health: Iterable[PartitionHealth]
) -> StopResponse:
    """Check whether these nodes can all be stopped now."""
    stopped = []
    for each in health:
        is_involved = each.leader is None or not each.involved.isdisjoint(names)
        if is_involved and not each.is_safe_without(names):
            stopped.append(each)
    stopped.sort(key=lambda each: each.internal)
    if not stopped:
        text = "Yes: every partition keeps its quorum."
        return {"nodes": sorted(names), "ok": True, "text": text, "first": None, "partitions": []}
    text = f"No: {partitions_in_words([each.expected.name for each in stopped])} would lose quorum."
    missing = [node for node in nodes if node.state != "up"]
    if missing:
        first = missing_nodes_advice(missing)
    elif all(each.voters < 3 for each in stopped):
        first = "Give them three replicas, or accept their downtime."
    elif all(each.needs_all for each in stopped):
        first = "Give them three replicas or more, and more than their min.insync.replicas, or accept their downtime."
    elif remedies := [node.remedy for node in nodes if node.remedy and node.name in stopped[0].involved - {*names}]:
        first = " ".join(dict.fromkeys(remedies))
    elif all(each.has_quorum_without(names) for each in stopped):
        first = "A link between two other nodes does not respond. Try again in a few seconds."
    elif any(len(each.isr) < each.voters for each in stopped):
        first = "Wait until all replicas have caught up."
    else:
        first = "Stop one node at a time."
    shown = [each.expected.name for each in stopped[:100]]
    return {"nodes": sorted(names), "ok": False, "text": text, "first": first, "partitions": shown}
