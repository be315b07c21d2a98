"""`nebula explain`: describes the state of a topic, partition or group, its causes, and the remedy."""

import difflib
from collections.abc import Container, Iterable, Iterator, Sequence
from functools import cached_property
from typing import TYPE_CHECKING

import click

from nebula.cli import names
from nebula.cli.advice import with_cluster
from nebula.cli.celery_priorities import note_priority_topics
from nebula.cli.cluster import BrokerList, brokers_option, connect, is_nebula, parse_partition, unreachable_reason
from nebula.cli.commands.transactions import age
from nebula.cli.doctor.failures import describe_failed_jobs, describe_failures
from nebula.cli.doctor.restricted_queues import describe_restrictions
from nebula.cli.group_life import describe_problems, describe_remedies, rebalances
from nebula.cli.health import group_lag, is_healthy, node_names, note_missing_offsets, out_of_sync, with_reported_isr
from nebula.cli.output import format_count, printable
from nebula.cli.terminal import TERMINAL
from nebula.client.core.administration.open_transactions import typed_name
from nebula.concurrency import map_concurrently
from nebula.errors.client import ClientError, InvalidGroup, NoSuchTopic, NotAuthorised, UnsupportedByBroker
from nebula.errors.words import format_duration, lost_advice
from nebula.model import TopicPartition
from nebula.operations.reports import REPORT_TIMEOUT_S, cluster_report

if TYPE_CHECKING:
    from nebula.broker.admin.responses.groups import GroupResponse
    from nebula.broker.health.monitoring.types import GroupPartition
    from nebula.client import GroupInfo, Lag, Moving, NebulaClient, Node, PartitionInfo

MAX_SHOWN = 10
"""Partitions of a topic that are described one by one."""


@click.command()
@click.argument("name", shell_complete=names.topics_and_groups)
@brokers_option
def explain(name: str, brokers: BrokerList) -> None:
    """Explain the state of NAME: a topic, a partition (such as alerts-0) or a consumer group.

    Records and in-sync replicas are counted as by `nebula topic describe`.
    """
    with connect(brokers) as client:
        topics = client.topics(internal=True)
        topic, number = parse_partition(client, name)
        cluster = _ClusterDetails(client)
        try:
            lines = _explain_topic(client, topic, number, cluster) if topic in topics else None
            if lines is not None and _waits_for_restore(client, topic):
                _print(
                    f"{topic} accepts no records until its restore is finished. Run `nebula doctor` for the next step."
                )
            if lines is not None and (mirror := _config(client, topic, "nebula.mirror").partition("/")[0]):
                _print(
                    f"{topic} is a mirror, and accepts no records until its promotion. "
                    f"Run `nebula mirror status {mirror}`."
                )
            for line in lines or _explain_group(client, name):
                _print(line)
            if lines is not None and _is_group(client, name):
                _print("", *_explain_group(client, name))
            note_priority_topics(client, topic)
        except InvalidGroup as error:
            similar = difflib.get_close_matches(name, [*topics, *(each.name for each in client.groups())], 1, 0.6)
            hint = f" Did you mean {similar[0]!r}?" if similar else ""
            raise click.UsageError(f"there is no topic, partition or group {name!r}.{hint}") from error


def _is_group(client: NebulaClient, name: str) -> bool:
    """Whether a group has this name too. A coordinator that is down must not delay the explanation of a topic."""
    try:
        client.describe_group(name, timeout=REPORT_TIMEOUT_S)
    except ClientError:
        return False
    return True


def _config(client: NebulaClient, topic: str, name: str) -> str:
    """The value of a topic's config; empty if there is none, or the user may not describe it."""
    try:
        config = client.topic_configs(topic).get(name)
    except ClientError:
        return ""
    return (config.value or "") if config is not None else ""


def _print(*lines: str) -> None:
    click.echo(with_cluster("\n".join(map(printable, lines))))


def _waits_for_restore(client: NebulaClient, topic: str) -> bool:
    """Whether the topic is closed to producers by a restore."""
    return _config(client, topic, "nebula.restoring") == "true"


def _explain_topic(client: NebulaClient, topic: str, number: int | None, cluster: _ClusterDetails) -> Iterator[str]:
    """Explain the partition `number`, or a whole topic: one summary of its healthy partitions,
    and each of the others individually."""
    (info,) = with_reported_isr(client, [client.describe_topic(topic)], cluster.names_by_id)
    partitions = info.partitions
    if number is not None and number >= len(partitions):
        raise NoSuchTopic(f"{topic}-{number}: the topic has {len(partitions)} partitions")
    partitions = partitions if number is None else [partitions[number]]
    note_missing_offsets(topic, (each for each in partitions if each.leader >= 0))  # the others are explained
    if len(partitions) == 1:
        yield from _explain_partition(client, topic, partitions[0], cluster)
        return
    unhealthy = [each for each in partitions if not is_healthy(each)]
    healthy_count = len(partitions) - len(unhealthy)
    if healthy_count:
        which = f"{healthy_count} of {len(partitions)} partitions of {topic} are" if unhealthy else f"{topic} is"
        how = "intact" if _waits_for_restore(client, topic) else "healthy"
        yield f"{which} {how}: every partition has a leader, and every replica is in sync."
    if not unhealthy and all(min(each.low, each.high) >= 0 for each in partitions):
        record_count = sum(each.high - each.low for each in partitions)
        yield (
            f"It holds at most {format_count(record_count, 'record')} in {format_count(healthy_count, 'partition')}. "
            f"For the details of one partition, run `nebula explain {topic}-0`."
        )
    lagging = {frozenset(out_of_sync(each)) for each in unhealthy}
    if len(unhealthy) > 1 and len(lagging) == 1 and all(each.leader >= 0 for each in unhealthy):
        yield (
            f"{len(unhealthy)} of {len(partitions)} partitions of {topic} have the same replicas out of sync. "
            "The first of them:"
        )
        yield from _explain_partition(client, topic, unhealthy[0], cluster)
        return
    for each in unhealthy[:MAX_SHOWN]:
        if healthy_count or each is not unhealthy[0]:
            yield ""
        yield from _explain_partition(client, topic, each, cluster)
    if len(unhealthy) > MAX_SHOWN:
        yield ""
        yield f"{len(unhealthy) - MAX_SHOWN} more partitions are unhealthy. `nebula topic describe {topic}` lists them."


def _explain_partition(
    client: NebulaClient, topic: str, partition: PartitionInfo, cluster: _ClusterDetails
) -> Iterator[str]:
    number, nodes = partition.partition, client.nodes()
    on_nebula = is_nebula(client, nodes)
    registered = {node.id for node in nodes if on_nebula or node.running}
    name, move = f"{topic}-{number}", None
    if on_nebula and not is_healthy(partition):
        move = cluster.moves.get(TopicPartition(topic, number))
    if move is not None:  # a new replica becomes a voter only when it has caught up
        voters = [node for node in partition.replicas if node not in move.adding or node in partition.isr]
        partition = partition._replace(replicas=voters)
    needed = (
        len(partition.replicas) // 2 + 1
        if on_nebula
        else int(client.topic_configs(topic)["min.insync.replicas"].value or 1)
    )
    min_isr = _min_isr(client, topic) if on_nebula and partition.leader >= 0 else 1
    needed = max(needed, min(min_isr or 1, len(partition.replicas), len(move.goal if move else partition.replicas)))
    is_replicated = len(partition.replicas) != 1
    on_disk = "on disk " if on_nebula else ""
    needing = f"{needed} of them" if is_replicated else "it"
    yield (
        f"{name} is stored on {cluster.names(partition.replicas)}; "
        f"{needing} must have a record {on_disk}before it is acknowledged."
    )
    if min_isr is None and needed < len(partition.replicas):
        yield "More are needed if the topic's min.insync.replicas is higher, which could not be read."
    if move is not None:
        yield _describe_move(move, partition.replicas, registered, cluster)
    if partition.leader < 0:
        yield "It has no leader, so it can be neither written nor read."
        yield _describe_lost_disks(client, name) or _leaderless_advice(partition, nodes, needed, on_nebula, cluster)
        return
    leader = cluster.names([partition.leader])
    yield f"Its leader is {leader}, in term {partition.term} (each election begins a new term)."
    low, high = partition.low, partition.high
    if 0 <= low < high:
        yield f"It holds at most {format_count(high - low, 'record')}, offsets {low} to {high - 1}."
    elif low >= 0:
        yield f"It holds no records; the next one gets offset {high}."
    yield from _describe_open_transactions(client, TopicPartition(topic, number))
    lagging = out_of_sync(partition)
    if lagging:
        unregistered = [node for node in lagging if node not in registered]
        yield f"Out of sync or down: {cluster.names(lagging)}" + (
            f"; not registered as running: {cluster.names(unregistered)}." if unregistered else "."
        )
        spare = len(partition.isr) - needed
        if spare > 0:
            yield f"It can lose {spare} more of its replicas and still accept writes."
        else:
            effect = "Too few replicas are in sync to accept writes" if spare else "One more failure would stop writes"
            yield f"{effect}. Bring these nodes back before you stop another one."
    else:
        yield "Every replica is in sync" + ("." if _waits_for_restore(client, topic) else ": the partition is healthy.")
    preferred = partition.replicas[0]
    if preferred != partition.leader and move is None:
        yield f"Its preferred leader is {cluster.names([preferred])}; leadership returns to it once it has caught up."


def _describe_move(move: Moving, voters: Sequence[int], running: Container[int], cluster: _ClusterDetails) -> str:
    text = f"It is moving to {cluster.names(move.goal)}."
    if learners := [node for node in move.adding if node not in voters]:
        text += f" A new replica ({cluster.names(learners)}) counts only once it has caught up."
    if down := [node for node in learners if node not in running]:
        text += f" The move waits for {cluster.names(down)}, which is down."
    return text


def _min_isr(client: NebulaClient, topic: str) -> int | None:
    """The topic's min.insync.replicas; None if the configs cannot be read."""
    with TERMINAL.leaving_out("the topic's min.insync.replicas"):
        return int(client.topic_configs(topic, timeout=REPORT_TIMEOUT_S)["min.insync.replicas"].value or 1)
    return None


def _describe_open_transactions(client: NebulaClient, tp: TopicPartition) -> Iterator[str]:
    """Describe the open transactions that block read_committed consumers, in the order of their offsets."""
    try:
        blocking = [
            each
            for each in client.open_transactions(tp.topic, timeout=REPORT_TIMEOUT_S)
            if each.partitions.get(tp, -1) >= 0
        ]
    except UnsupportedByBroker, NotAuthorised:
        return
    except ClientError as error:  # this command is needed most when nodes are down
        yield f"Open transactions could not be checked: {error.text or error.what}."
        return
    for each in sorted(blocking, key=lambda each: each.partitions[tp])[:MAX_SHOWN]:
        name, first = typed_name(each), each.partitions[tp]
        if each.name:
            open_for, timeout = format_duration(age(each)), format_duration(each.timeout_ms / 1000)
            state = f"transaction {name} has been open for {open_for}, and times out after {timeout}"
        else:
            state = f"a transaction of producer {name} is hanging, and no coordinator will end it"
        abort = f"To abort it now, which discards its records, run `nebula txn abort {name}`."
        yield f"read_committed consumers are blocked at offset {first}: {state}. {abort}"
    if len(blocking) > MAX_SHOWN:
        yield f"`nebula txn list` has {format_count(len(blocking) - MAX_SHOWN, 'more open transaction')} there."


def _describe_lost_disks(client: NebulaClient, name: str) -> str:
    """Explain that the partition has lost too many disks to hold an election; return an empty string if it has not."""
    report = None
    with TERMINAL.leaving_out("whether the partition has lost its disks"):
        report = cluster_report(client)
    lost = report.get("lost", ()) if report else ()
    return next(
        (
            " ".join(lost_advice(each["name"], each["new_disks"], each["empty"]))
            for each in lost
            if each["name"] == name
        ),
        "",
    )


def _leaderless_advice(
    partition: PartitionInfo, nodes: list[Node], needed: int, on_nebula: bool, cluster: _ClusterDetails
) -> str:
    """Advice on how to get a leader for the partition."""
    if not on_nebula:
        return f"Start a node that was in the ISR: {cluster.names(partition.isr)}."
    hosts = [node for node in nodes if node.id in partition.replicas]
    reasons = map_concurrently(unreachable_reason, [(node.host, node.port) for node in hosts])
    unreachable = [node.id for node, why in zip(hosts, reasons, strict=True) if why is not None]
    if len(partition.replicas) - len(unreachable) < needed:
        return (
            f"Start {cluster.names(unreachable)}: a quorum needs {needed} of {len(partition.replicas)} replicas, "
            "and too few respond. If these nodes are running, run `nebula doctor`."
        )
    return (
        "A quorum of its nodes responds, so it should elect a leader within seconds. "
        "If it does not, run `nebula doctor`."
    )


def _explain_group(client: NebulaClient, name: str) -> Iterator[str]:
    info = client.describe_group(name)
    lags, report = group_lag(client, name)
    states = {
        "Stable": "Its members have their assignments and are consuming.",
        "PreparingRebalance": "A rebalance is in progress: the group is waiting for its members to rejoin.",
        "CompletingRebalance": (
            "A rebalance is in progress: the group is waiting for its leader to assign the partitions."
        ),
        "Assigning": "Its coordinator is computing a new assignment. The members keep consuming meanwhile.",
        "Reconciling": "Some partitions are moving between members. All other partitions are still being consumed.",
        "Empty": "It has no members. Its committed offsets are retained.",
    }
    description = client.group_portrait(name)
    assignments = {member.id: [str(tp) for tp in member.assignment] for member in info.members}
    problems = (
        []
        if description is None
        else [*describe_problems(description, assignments), *describe_remedies(name, description)]
    )
    trouble, queue = (report.get("trouble"), report.get("queue")) if report else (None, None)
    limits = queue.get("limits") if queue else None
    causes = [trouble] if trouble else limits
    if not problems and info.members and causes:
        states["Stable"] = "Its members have their assignments."
        problems = [f"It is held up: {each}." for each in causes]
    if info.protocol == "share" and (restrictions := describe_restrictions(client, name)) != []:
        states["Stable"], problems = "Its members have their assignments.", [*(restrictions or ()), *problems]
    yield f"Group {name} is {info.state}. {states.get(info.state, '')}".rstrip()
    yield from problems
    if info.members and info.state == "Stable":
        idle = [member.client_id for member in info.members if not member.assignment]
        shared = (
            f"{len(info.members)} members share the partitions, assigned by {info.assignor or 'their own assignor'}."
        )
        yield shared if len(info.members) > 1 else "Its only member consumes all partitions."
        if idle:
            yield f"{len(idle)} of them are idle, because there are more members than partitions."
    yield from _describe_lag(info, lags, report)
    yield from _waiting_retries(report.get("partitions", ()) if report else ())
    if report and (failures := report.get("failures")):
        yield from describe_failures(client, name, failures)
    elif report is None and description is not None:
        with TERMINAL.leaving_out("the group's dead letters and retries"):
            yield from describe_failed_jobs(client, name)
    if description is not None and description["rebalances"]:
        yield "Its latest rebalances:"
        yield from (f"  {line}" for line in rebalances(description))


def _describe_lag(info: GroupInfo, lags: Sequence[Lag], report: GroupResponse | None) -> Iterator[str]:
    """Describe a group's lag, and name the partitions with lag that no member consumes."""
    known = [each for each in lags if each.lag >= 0]
    if not known:
        yield "It has not committed any offsets yet."
        return
    worst = max(known, key=lambda each: each.lag)
    total = sum(each.lag for each in known)
    yield f"Its total lag is {format_count(total, 'record')}" + (
        f", and the highest lag is in {worst.topic}-{worst.partition} ({worst.lag})." if total else "."
    )
    if len(known) < len(lags):
        yield f"That leaves out {format_count(len(lags) - len(known), 'partition')} without a committed offset."
    waiting = max((each.seconds or 0.0 for each in known), default=0.0)
    if report and (queue := report.get("queue")) and (delayed := queue.get("delayed")):
        yield f"That includes {format_count(delayed, 'delayed job')}."
        waiting = report["seconds"] or 0.0  # Kafka's APIs, the fallback, cannot tell which job is due first
    if waiting:
        bound = "at least " if any(each.lag and each.seconds is None for each in known) else ""
        yield f"The oldest record that it has not consumed was published {bound}{format_duration(waiting)} ago."
    assigned = {tp for member in info.members for tp in member.assignment}
    stuck = [each for each in known if each.lag and (each.topic, each.partition) not in assigned]
    if stuck:
        yield (
            f"No member is consuming {_join(f'{each.topic}-{each.partition}' for each in stuck)}, although records "
            "are waiting."
        )


def _waiting_retries(partitions: Iterable[GroupPartition]) -> Iterator[str]:
    """Name the first record of each partition that waits for a retry."""
    rows = [row for row in partitions if row.get("retry_offset") is not None]
    for row in rows[:MAX_SHOWN]:
        finished = f", and it has finished {format_count(row['finished'], 'other record')}" if row["finished"] else ""
        finished += f" after offset {row['committed']}" if finished else ""
        name = f"{row['topic']}-{row['partition']}"
        yield f"In {name}, offset {row['retry_offset']} waits for its next attempt{finished}."
    if len(rows) > MAX_SHOWN:
        yield f"Records also wait for a retry in {format_count(len(rows) - MAX_SHOWN, 'other partition')}."


class _ClusterDetails:
    """The names of the nodes, and the reassignments, fetched on first use.
    Kafka's brokers, and the nodes of an unresponsive cluster, have only numbers."""

    def __init__(self, client: NebulaClient) -> None:
        self._client = client

    @cached_property
    def names_by_id(self) -> dict[int, str]:
        return node_names(self._client)

    @cached_property
    def moves(self) -> dict[TopicPartition, Moving]:
        with TERMINAL.leaving_out("the reassignments in progress, whose new replicas are counted too"):
            return dict(self._client.moving(timeout=REPORT_TIMEOUT_S))
        return {}

    def names(self, numbers: Sequence[int]) -> str:
        return _join(self.names_by_id.get(number, f"node {number}") for number in numbers)


def _join(items: Iterable[object]) -> str:
    return ", ".join(map(str, items)) or "none"
