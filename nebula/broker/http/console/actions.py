"""The console's actions. Each reports what it did or would do, and the equivalent command."""

from __future__ import annotations

import shlex
import time
from collections.abc import Awaitable, Callable, Mapping
from functools import partial

from attrs import define

from nebula.broker.http.console.chaos import Chaos
from nebula.broker.http.console.groups import GroupDetails
from nebula.broker.http.console.internal_calls import InternalCalls, offsets_of
from nebula.broker.http.console.permissions import operation_of, principal_of, resource_of, words
from nebula.broker.http.console.record_actions import RecordActions
from nebula.broker.http.console.responses.changes import ActionResponse, ChangedValue
from nebula.broker.http.console.tables import ActionBody, ActionOutcome, BadRequest, near, text, whole
from nebula.broker.http.console.topics import no_topic
from nebula.broker.http.console.transactions import LocalTransactions, open_everywhere
from nebula.broker.kafka.apis.configs import BROKERS, ORDER
from nebula.broker.kafka.connection import Caller
from nebula.broker.monitoring.cluster_snapshot import ClusterSnapshot
from nebula.broker.monitoring.health_checks import HANGS_S
from nebula.broker.monitoring.partition_health import partitions_in_words
from nebula.cluster.access.acls import ANYWHERE, CLUSTER_NAME, Filter, Operation, Pattern, Resource, Rule, describe_rule
from nebula.cluster.config_deletions import deletion_warning, lowered
from nebula.cluster.config_units import plain_number
from nebula.cluster.configs import DEFINITIONS, BadConfig
from nebula.cluster.placement import drained
from nebula.cluster.topics import Topic
from nebula.cluster.transactions.records import TOPIC as TRANSACTIONS_TOPIC
from nebula.errors.permissions import user
from nebula.errors.words import counted
from nebula.levels import DRAIN_ORDER
from nebula.model import NodeName, Offset

TIMEOUT_MS = 10_000
TOPICS, GROUPS = 2, 32
"""Kafka's numbers for the resources that have configs."""
MAX_COUNTED_PARTITIONS = 200
SHOWN = 500
"""The maximum number of changes listed in one response."""
AskSpan = Callable[[str, int, int, int], Awaitable[tuple[Offset, Offset, int]]]
"""Asks where the records of a time range are: topic, partition, from and to in milliseconds."""


class Actions:
    """The actions, by their names in /api/actions. Each gets its parameters, the user, and whether to execute or only preview."""

    def __init__(
        self,
        snapshot: ClusterSnapshot,
        internal_calls: InternalCalls,
        records: RecordActions,
        group_details: GroupDetails,
        aborter: TransactionAborter,
        span: AskSpan,
        mover: NodeRemoval,
        granter: Granter,
        check: Callable[[Caller, Operation, Resource, str], None],
        chaos: Chaos,
    ) -> None:
        self._snapshot = snapshot
        self._internal_calls = internal_calls
        self._group_details = group_details
        self._span = span
        self._check = check
        self._chaos = chaos
        self._all: dict[str, Callable[[ActionBody, Caller, bool], Awaitable[ActionOutcome]]] = {
            "publish": records.publish, "topic-create": self._create, "topic-configure": self._configure, "topic-delete": self._delete,
            "group-reset": self._reset, "group-delete": self._delete_group, "node-yield": mover.give_up, "node-drain": mover.drain,
            "node-remove": mover.remove, "right-add": granter.add, "right-remove": granter.remove, "chaos": self._break,
            "topic-resend": records.resend, "group-configure": self._configure_group, "transaction-abort": aborter.abort,
        }  # fmt: skip

    async def act(self, name: str, body: ActionBody, reader: Caller) -> ActionResponse:
        """Execute or preview an action. :raises BadRequest: it is not possible."""
        if name not in self._all:
            raise BadRequest(f"There is no action {name!r}.", near(name, self._all), 404)
        doing = not body.get("preview")
        done = await self._all[name](body, reader, doing)
        changes = list(done.changes[:SHOWN])
        return {"done": doing, "text": done.text, "command": done.command, "changes": changes, "warning": done.warning}

    async def _break(self, body: ActionBody, reader: Caller, doing: bool) -> ActionOutcome:
        self._check(reader, Operation.ALTER, Resource.CLUSTER, CLUSTER_NAME)
        return await self._chaos.act(body, list(self._snapshot.news), doing)

    # ── topics ──────────────────────────────────────────────────────────────────────────────────────────────────────

    async def _create(self, body: ActionBody, reader: Caller, doing: bool) -> ActionOutcome:
        topic, configs = text(body, "topic"), _plain(body)
        partitions, replicas = (whole(body, name, -1, (1 << 15) - 1) for name in ("partitions", "replicas"))
        row = {
            "name": topic, "num_partitions": partitions, "replication_factor": replicas, "assignments": [],
            "configs": [{"name": name, "value": str(value)} for name, value in configs.items()],
        }  # fmt: skip
        ask = {"topics": [row], "timeout_ms": TIMEOUT_MS, "validate_only": not doing}
        await self._internal_calls.run("CreateTopics", ask, reader, "topics")
        words = ["nebula", "topic", "create", topic, *(["-p", str(partitions)] if partitions > 0 else [])]
        words += ["-r", str(replicas)] if replicas > 0 else []
        command = shlex.join([*words, *(word for name, value in configs.items() for word in ("-c", f"{name}={value}"))])
        return ActionOutcome(f"The topic {topic} {'was' if doing else 'would be'} created.", command)

    async def _configure(self, body: ActionBody, reader: Caller, doing: bool) -> ActionOutcome:
        name, configs = text(body, "topic"), _plain(body)
        self._check(reader, Operation.ALTER_CONFIGS, Resource.TOPIC, name)
        topic = self._snapshot.state.topics.topics.get(name)
        if topic is None:
            raise no_topic(name, self._snapshot)
        await self._alter_configs(TOPICS, name, configs, reader, doing=False)  # validates them
        defaults = {key: each.default for key, each in DEFINITIONS.items()} | dict(self._snapshot.state.topics.defaults)
        before = defaults | dict(topic.own)
        after = defaults | _edited(topic.own, configs)
        expiring = (
            await self._older(topic, int(after["retention.ms"])) if "retention.ms" in lowered(before, after) else ""
        )
        warning = deletion_warning(before, after, expiring)
        if doing:
            await self._alter_configs(TOPICS, name, configs, reader, doing)
        return _configured("topic", name, configs, before, after, doing)._replace(warning=warning)

    async def _alter_configs(
        self, kind: int, name: str, configs: Mapping[str, str | None], reader: Caller, doing: bool
    ) -> None:
        rows = [{"name": key, "config_operation": int(value is None), "value": value} for key, value in configs.items()]
        resource = {"resource_type": kind, "resource_name": name, "configs": rows}
        request = {"resources": [resource], "validate_only": not doing}
        await self._internal_calls.run("IncrementalAlterConfigs", request, reader, "responses")

    async def _older(self, topic: Topic, age_ms: float) -> str:
        """How many records are older than this, as the end of a sentence. Empty if counting would take long."""
        health = self._snapshot.of_topic(topic)
        if len(health) > MAX_COUNTED_PARTITIONS or any(each.leader is None for each in health):
            return ""
        until_ms = max(0, int(time.time() * 1000 - age_ms))
        spans = [await self._span(topic.name, index, 0, until_ms) for index in range(len(health))]
        return f": {counted(sum(end - start for start, end, _size in spans), 'record')} right now"

    async def _delete(self, body: ActionBody, reader: Caller, doing: bool) -> ActionOutcome:
        name = text(body, "topic")
        self._check(reader, Operation.DELETE, Resource.TOPIC, name)
        topic = self._snapshot.state.topics.topics.get(name)
        if topic is None:
            raise no_topic(name, self._snapshot)
        health = self._snapshot.of_topic(topic)
        counts = [each.commit - each.start for each in health if each.commit is not None and each.start is not None]
        records = f"its {sum(counts):,} records" if len(counts) == len(health) else "an unknown number of records"
        if doing:
            ask = {"topic_names": [name], "timeout_ms": TIMEOUT_MS}
            await self._internal_calls.run("DeleteTopics", ask, reader, "responses")
        said = "were" if doing else "would be"
        return ActionOutcome(
            f"{name} and {records} {said} deleted.",
            shlex.join(["nebula", "topic", "delete", name, "--yes"]),
        )

    # ── groups ──────────────────────────────────────────────────────────────────────────────────────────────────────

    async def _configure_group(self, body: ActionBody, reader: Caller, doing: bool) -> ActionOutcome:
        group = text(body, "group")
        configs = _plain(body)
        self._check(reader, Operation.ALTER_CONFIGS, Resource.GROUP, group)
        own = self._snapshot.state.group_configs.get(group, {})
        before = self._group_details.in_effect(own)
        await self._alter_configs(GROUPS, group, configs, reader, doing=False)  # validates them
        after = self._group_details.in_effect(_edited(own, configs))
        if doing:
            await self._alter_configs(GROUPS, group, configs, reader, doing)
        return _configured("group", group, configs, before, after, doing)

    async def _delete_group(self, body: ActionBody, reader: Caller, doing: bool) -> ActionOutcome:
        group = text(body, "group")
        self._check(reader, Operation.DELETE, Resource.GROUP, group)
        if doing:
            ask = {"groups_names": [group]}
            await self._internal_calls.run(
                "DeleteGroups", ask, reader, "results", partial(self._internal_calls.coordinator, group)
            )
        command = shlex.join(["nebula", "group", "delete", group, "--yes"])
        return ActionOutcome(f"The group {group} and its offsets {'were' if doing else 'would be'} deleted.", command)

    async def _reset(self, body: ActionBody, reader: Caller, doing: bool) -> ActionOutcome:
        group, topic, to = text(body, "group"), text(body, "topic"), body.get("to")
        self._check(reader, Operation.READ, Resource.GROUP, group)
        self._check(reader, Operation.READ, Resource.TOPIC, topic)
        known = self._snapshot.state.topics.topics.get(topic)
        if known is None:
            raise no_topic(topic, self._snapshot)
        strange = sorted(to.keys() - map(str, range(len(known.partitions)))) if isinstance(to, Mapping) else []
        if strange or to == {}:
            said = f"{topic} has no partition {strange[0]!r}." if strange else "`to` does not specify any partition."
            raise BadRequest(said, f"Its partitions are 0 to {len(known.partitions) - 1}.")
        only = whole(body, "partition", -1, len(known.partitions) - 1)
        described = await self._internal_calls.group(group)
        before = offsets_of(described, topic)
        indices = range(len(known.partitions)) if only < 0 or isinstance(to, Mapping) else [only]
        targets = {index: await self._target(topic, index, to) for index in indices}
        after = {index: offset for index, offset in targets.items() if offset is not None}
        changes = tuple[ChangedValue, ...](
            {"what": f"{topic}-{index}", "from": before.get(index), "to": offset} for index, offset in after.items()
        )
        again = sum(before[index] - offset for index, offset in after.items() if index in before)
        if doing and described is not None and described.get("protocol") == "share":
            rows = [{"partition_index": index, "start_offset": offset} for index, offset in after.items()]
            request = {"group_id": group, "topics": [{"topic_name": topic, "partitions": rows}]}
            coordinator = partial(self._internal_calls.coordinator, group)
            await self._internal_calls.run(
                "AlterShareGroupOffsets", request, reader, "responses.partitions", coordinator
            )
        elif doing:
            await self._internal_calls.commit(group, topic, after, reader)
        if again >= 0:
            said = f"{'reads' if doing else 'would read'} {counted(again, 'record')} of {topic} again"
        else:
            said = f"{'skips' if doing else 'would skip'} {counted(-again, 'record')} of {topic}"
        return ActionOutcome(
            f"{group} {said}.{_moved(topic, to, after)}", _reset_command(group, topic, to, only), changes
        )

    async def _target(self, topic: str, index: int, to: object) -> Offset | None:
        """The offset to begin at; None if the partition stays as it is."""
        if isinstance(to, Mapping):
            if str(index) not in to:
                return None
            if to[str(index)] is None:
                raise BadRequest(f"The offset of partition {index} is null.", "It must be an integer.")
            start, end, _size = await self._span(topic, index, 0, 1 << 62)
            return min(max(start, whole(to, str(index), 0)), end)  # beyond them the group could not read on
        if to in ("earliest", "latest"):
            start, end, _size = await self._span(topic, index, 0, 1 << 62)
            return int(start if to == "earliest" else end)
        if isinstance(to, int | float) and not isinstance(to, bool) and 0 <= to < 1 << 40:
            return int((await self._span(topic, index, int(to * 1000), 1 << 62))[0])
        raise BadRequest(
            f"to is {to!r}.", "It must be earliest, latest, a Unix time in seconds, or an offset for each partition."
        )


def _moved(topic: str, to: object, after: Mapping[int, Offset]) -> str:
    """A warning about offsets that the partitions do not have; empty if there are none."""
    moved = [
        f"{topic}-{n} at {offset:,}" for n, offset in after.items() if isinstance(to, Mapping) and to[str(n)] != offset
    ]
    return f" Some offsets are out of range, so the group resumes in {', '.join(moved)}." if moved else ""


def _plain(body: ActionBody) -> dict[str, str | None]:
    """The configs of a topic: `3d` is understood as well."""
    configs = body.get("configs") or {}
    if not isinstance(configs, Mapping):
        raise BadRequest(f"configs is {configs!r}.", 'It must be an object, such as {"retention.ms": "3d"}.')
    try:
        return {name: None if value is None else plain_number(name, str(value)) for name, value in configs.items()}
    except BadConfig as wrong:
        raise BadRequest(f"{wrong}.") from wrong


def _edited(own: Mapping[str, str], changes: Mapping[str, str | None]) -> dict[str, str]:
    return {name: value for name, value in {**own, **changes}.items() if value is not None}


def _configured(
    kind: str,
    name: str,
    configs: Mapping[str, str | None],
    before: Mapping[str, str],
    after: Mapping[str, str],
    doing: bool,
) -> ActionOutcome:
    """The outcome of a config change, with the values in effect before and after it."""
    words = [("--unset", key) if value is None else ("-c", f"{key}={value}") for key, value in configs.items()]
    command = shlex.join(["nebula", kind, "alter", name, *(word for pair in words for word in pair)])
    changes = tuple[ChangedValue, ...]({"what": key, "from": before.get(key), "to": after.get(key)} for key in configs)
    verb = "would be" if not doing else "was" if len(configs) == 1 else "were"
    return ActionOutcome(f"{counted(len(configs), 'config')} of {name} {verb} changed.", command, changes)


def _reset_command(group: str, topic: str, to: object, partition: int) -> str:
    start = ["nebula", "group", "reset", group, "-t", topic]
    if isinstance(to, Mapping):
        return "; ".join(
            shlex.join([*start, "-p", index, "--to", str(offset), "--yes"]) for index, offset in to.items()
        )
    start += ["-p", str(partition)] if partition >= 0 else []
    return shlex.join([*start, "--to", f"@{int(to * 1000)}" if isinstance(to, int | float) else str(to), "--yes"])


@define(eq=False, repr=False, slots=False)
class TransactionAborter:
    """Aborts an open transaction with the same requests as `nebula txn abort` (KIP-664)."""

    _snapshot: ClusterSnapshot
    _internal_calls: InternalCalls
    _ask: Callable[[NodeName], Awaitable[LocalTransactions]]
    _check: Callable[[Caller, Operation, Resource, str], None]

    async def abort(self, body: ActionBody, reader: Caller, doing: bool) -> ActionOutcome:
        name = text(body, "transaction")
        self._check(reader, Operation.DESCRIBE, Resource.TRANSACTIONAL_ID, name)
        reports = await open_everywhere(self._snapshot, self._ask)
        coordinated = {row[2]: row[1] for report in reports.values() for row in report["coordinated"]}
        if name in coordinated:
            self._check(reader, Operation.WRITE, Resource.TRANSACTIONAL_ID, name)
            if doing:
                await self._fence(name, reader)
        else:
            self._check(reader, Operation.ALTER, Resource.CLUSTER, CLUSTER_NAME)
            rows = [row for report in reports.values() for row in report["held"] if str(row[1]) == name]
            # A transaction that any coordinator may still commit must not be ended behind its back.
            if not rows or rows[0][1] in coordinated.values() or max(row[0] for row in rows) < HANGS_S:
                raise BadRequest(f"There is no open or hanging transaction {name!r}.", "It may have ended.", 404)
            if not self._all_coordinators_in(reports):
                raise BadRequest("A transaction coordinator is not responding.", "Retry when it is available.", 503)
            for _seconds, producer, topic, partition in rows if doing else ():
                await self._write_marker(producer, topic, partition, reader)
        return ActionOutcome(
            f"The transaction {name} {'was' if doing else 'would be'} aborted.",
            shlex.join(["nebula", "txn", "abort", name, "--yes"]),
            warning="read_committed consumers never receive its records, and its producer must start a new transaction.",
        )

    def _all_coordinators_in(self, reports: Mapping[NodeName, LocalTransactions]) -> bool:
        topic = self._snapshot.state.topics.topics.get(TRANSACTIONS_TOPIC)
        return topic is None or all(each.leader in reports for each in self._snapshot.of_topic(topic))

    async def _fence(self, name: str, reader: Caller) -> None:
        request = {"transactional_id": name, "producer_id": -1, "producer_epoch": -1, "transaction_timeout_ms": 60_000}
        coordinator = partial(self._internal_calls.coordinator, name, TRANSACTIONS_TOPIC)
        await self._internal_calls.run("InitProducerId", request, reader, "", coordinator)

    async def _write_marker(self, producer: int, topic: str, partition: int, reader: Caller) -> None:
        leader = partial(self._internal_calls.leader, topic, partition)
        topics = [{"name": topic, "partition_indexes": [partition]}]
        run = self._internal_calls.run
        described = await run("DescribeProducers", {"topics": topics}, reader, "topics.partitions", leader)
        for row in described["topics"][0]["partitions"][0]["active_producers"]:
            if row["producer_id"] == producer and row["current_txn_start_offset"] >= 0:
                marker = {
                    "producer_id": producer,
                    "producer_epoch": row["producer_epoch"],
                    "transaction_result": False,
                    "topics": topics,
                    "coordinator_epoch": max(0, row["coordinator_epoch"]),
                }
                await run("WriteTxnMarkers", {"markers": [marker]}, reader, "markers.topics.partitions", leader)


# Adding and removing ACLs.

DENY, ALLOW = 2, 3
"""Kafka's numbers."""


def rule_of(body: ActionBody) -> Rule:
    """Parse an ACL from the fields that /api/rights uses. :raises BadRequest: it is invalid."""
    resource, name = resource_of(text(body, "kind"), str(body.get("name") or ""))
    return Rule(
        principal_of(text(body, "user")), str(body.get("host") or ANYWHERE), operation_of(text(body, "do")), resource,
        Pattern.PREFIXED if body.get("prefix") else Pattern.LITERAL, name, body.get("allow") is not False,
    )  # fmt: skip


class Granter:
    """Adds and removes ACLs for the console."""

    def __init__(
        self,
        snapshot: ClusterSnapshot,
        internal_calls: InternalCalls,
        check: Callable[[Caller, Operation, Resource, str], None],
    ) -> None:
        self._snapshot = snapshot
        self._internal_calls = internal_calls
        self._check = check

    async def add(self, body: ActionBody, reader: Caller, doing: bool) -> ActionOutcome:
        self._check(reader, Operation.ALTER, Resource.CLUSTER, CLUSTER_NAME)
        rule = rule_of(body)
        if rule in self._snapshot.state.access.acls.rules:
            raise BadRequest(f"This ACL already exists: {describe_rule(rule)}.", "", 409)
        if doing:
            row = {
                "principal": rule.principal, "host": rule.host, "operation": rule.operation, "resource_type": rule.resource,
                "resource_name": rule.name, "resource_pattern_type": rule.pattern,
                "permission_type": ALLOW if rule.allow else DENY,
            }  # fmt: skip
            await self._internal_calls.run("CreateAcls", {"creations": [row]}, reader, "results")
        return ActionOutcome(
            f"{'Added' if doing else 'This would be added'}: {describe_rule(rule)}.", _rule_command("add", rule, True)
        )

    async def remove(self, body: ActionBody, reader: Caller, doing: bool) -> ActionOutcome:
        """Remove a rule, and no other that is like it."""
        self._check(reader, Operation.ALTER, Resource.CLUSTER, CLUSTER_NAME)
        rule, acls = rule_of(body), self._snapshot.state.access.acls
        if rule not in acls.rules:
            raise BadRequest(f"There is no such ACL: {describe_rule(rule)}.", "", 404)
        alike = acls.listed(Filter(rule.principal, None, rule.operation, rule.resource, Pattern.ANY, rule.name))
        if doing:
            row = {
                "principal_filter": rule.principal, "host_filter": rule.host, "operation": rule.operation,
                "resource_type_filter": rule.resource, "resource_name_filter": rule.name, "pattern_type_filter": rule.pattern,
                "permission_type": ALLOW if rule.allow else DENY,
            }  # fmt: skip
            await self._internal_calls.run("DeleteAcls", {"filters": [row]}, reader, "filter_results")
        said = "Removed" if doing else "This would be removed"
        return ActionOutcome(f"{said}: {describe_rule(rule)}.", _rule_command("remove", rule, len(alike) > 1))


def _rule_command(do: str, rule: Rule, exact: bool) -> str:
    """The command that does it. `exact`: it must name all that the rule says."""
    line = ["nebula", "acl", do, user(rule.principal), words(rule.operation.name), words(rule.resource.name)]
    line += [rule.name] if rule.resource is not Resource.CLUSTER else []
    if exact:
        line += ["--prefix"] * (rule.pattern is Pattern.PREFIXED) + ["--deny"] * (not rule.allow)
        line += ["--host", rule.host] if rule.host != ANYWHERE else []
    if do == "remove":
        line += ["--exact"] * exact + ["--yes"]
    return shlex.join(line)


PARTITIONS_PER_REQUEST = 200
"""Partitions in one request."""


@define(eq=False, repr=False, slots=False)
class NodeRemoval:
    """Leaderships and replicas leave a node, and then the node leaves the cluster."""

    _snapshot: ClusterSnapshot
    _internal_calls: InternalCalls
    _hand_over: Callable[[NodeName], Awaitable[object]]
    """Has a node give away what it leads."""
    _check: Callable[[Caller, Operation, Resource, str], None]

    def _node(self, body: ActionBody, reader: Caller) -> NodeName:
        self._check(reader, Operation.ALTER, Resource.CLUSTER, CLUSTER_NAME)
        name = text(body, "node")
        if name not in self._snapshot.news:
            raise BadRequest(f"There is no node {name!r}.", near(name, self._snapshot.news), 404)
        return name

    async def give_up(self, body: ActionBody, reader: Caller, doing: bool) -> ActionOutcome:
        """Transfer a node's leaderships to others. Partitions that prefer it return after a few seconds."""
        name = self._node(body, reader)
        if name not in self._snapshot.heard:
            raise BadRequest(f"{name} is unreachable.", "Other nodes take over its leaderships if they can.", 409)
        led = [health.expected.name for health in self._snapshot.health.values() if health.leader == name]
        if doing:
            await self._hand_over(name)
        gives = "transfers" if doing else "would transfer"
        return ActionOutcome(f"{name} {gives} the leadership of {partitions_in_words(led)} to other nodes.")

    async def drain(self, body: ActionBody, reader: Caller, doing: bool) -> ActionOutcome:
        """Move all of a node's replicas to the other nodes."""
        name, state = self._node(body, reader), self._snapshot.state
        partitions = {
            (topic.name, index): info.goal
            for topic in state.topics.topics.values()
            for index, info in enumerate(topic.partitions)
        }
        others = [
            other for other in self._snapshot.news if other != name and other in self._snapshot.heard - state.drained
        ]
        moves, stuck = drained(partitions, name, others, bool(body.get("fewer")), state.racks)
        if stuck:
            names = ", ".join(f"{topic}-{index}" for topic, index in stuck[:3])
            said = f"No other node can take the replicas of {names}{' and others' if len(stuck) > 3 else ''}."
            raise BadRequest(
                said,
                "Start another node first, or set `fewer` to lower the replication factor of these partitions.",
                409,
            )
        if doing and state.finalized(DRAIN_ORDER):
            order = {"name": f"{ORDER}drain", "config_operation": 0, "value": name}
            me = {
                "resource_type": BROKERS,
                "resource_name": str(self._snapshot.id_of(self._snapshot.me)),
                "configs": [order],
            }
            ask = {"resources": [me], "validate_only": False}
            await self._internal_calls.run("IncrementalAlterConfigs", ask, reader, "responses")
        rows = list(moves.items())
        for first in range(0, len(rows) if doing else 0, PARTITIONS_PER_REQUEST):
            await self._move(rows[first : first + PARTITIONS_PER_REQUEST], reader)
        changes = tuple[ChangedValue, ...](
            {"what": f"{topic}-{index}", "from": ", ".join(partitions[topic, index]), "to": ", ".join(replicas)}
            for (topic, index), replicas in moves.items()
        )
        count = counted(len(moves), "replica")
        return ActionOutcome(
            f"{count} {'move' if doing else 'would move'} from {name} to other nodes.",
            f"nebula members drain {name}",
            changes,
        )

    async def _move(self, moves: list[tuple[tuple[str, int], list[NodeName]]], reader: Caller) -> None:
        topics: dict[str, list[dict[str, object]]] = {}
        for (topic, index), replicas in moves:
            row = {"partition_index": index, "replicas": [self._snapshot.id_of(each) for each in replicas]}
            topics.setdefault(topic, []).append(row)
        ask = {
            "topics": [{"name": topic, "partitions": parts} for topic, parts in topics.items()],
            "timeout_ms": TIMEOUT_MS,
        }
        await self._internal_calls.run("AlterPartitionReassignments", ask, reader, "responses.partitions")

    def _check_gone(self, name: NodeName) -> None:
        """:raises BadRequest: the node cannot be removed yet."""
        partitions = (info for topic in self._snapshot.state.topics.topics.values() for info in topic.partitions)
        copies = sum(name in info.listed for info in partitions)
        if copies:
            raise BadRequest(
                f"{name} has replicas of {counted(copies, 'partition')}.", "Drain it first, then stop it.", 409
            )
        if name in self._snapshot.heard:
            raise BadRequest(f"{name} is still running.", "Stop it first.", 409)

    async def remove(self, body: ActionBody, reader: Caller, doing: bool) -> ActionOutcome:
        """Unregister a node that was drained and stopped."""
        name = self._node(body, reader)
        if not doing:
            self._check_gone(name)
        else:
            await self._internal_calls.run("UnregisterBroker", {"broker_id": self._snapshot.id_of(name)}, reader)
        return ActionOutcome(
            f"{name} {'was' if doing else 'would be'} removed from the cluster.", f"nebula members remove {name} --yes"
        )
