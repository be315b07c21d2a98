"""Actions: what can be changed from the console. Each says what it does or would do, and the command that does the same."""

from __future__ import annotations

import shlex
from collections.abc import Awaitable, Callable, Mapping
from functools import partial

from nebula.broker.coordinators.shard import coordinating_partition
from nebula.broker.http.console.chaos import Chaos
from nebula.broker.http.console.cluster_snapshot import ClusterSnapshot
from nebula.broker.http.console.internal_calls import InternalCalls, LeaderMoving
from nebula.broker.http.console.partition_health import partitions_in_words
from nebula.broker.http.console.permissions import operation_of, principal_of, resource_of, words
from nebula.broker.http.console.responses.changes import ActionResponse, ChangedValue
from nebula.broker.http.console.tables import ActionBody, ActionOutcome, BadQuestion, near, text, whole
from nebula.broker.http.console.topics import no_topic
from nebula.broker.kafka.apis.configs import BROKERS, ORDER
from nebula.broker.kafka.connection import Caller
from nebula.broker.kafka.publish import InProcessPublisher
from nebula.cluster.access.acls import ANYWHERE, CLUSTER_NAME, Filter, Operation, Pattern, Resource, Rule, told
from nebula.cluster.config_units import plain_number
from nebula.cluster.configs import BadConfig
from nebula.cluster.groups.records import TOPIC
from nebula.cluster.placement import drained
from nebula.errors.rights import user
from nebula.errors.words import counted
from nebula.levels import FIFTH
from nebula.model import NodeName, Offset

TIMEOUT_MS = 10_000
TOPICS = 2
"""Kafka's number for topics among the resources that have configs."""
SHOWN = 500
"""Changes that one answer lists."""
AskSpan = Callable[[str, int, int, int], Awaitable[tuple[Offset, Offset, int]]]
"""Asks where the records of a time range are: topic, partition, from and to in milliseconds."""


class Actions:
    """By their names in /api/actions. Each gets its parameters, the reader, and whether to do it."""

    def __init__(
        self,
        snapshot: ClusterSnapshot,
        internal_calls: InternalCalls,
        publisher: InProcessPublisher,
        span: AskSpan,
        mover: NodeRemoval,
        granter: Granter,
        check: Callable[[Caller, Operation, Resource, str], None],
        leader: Callable[[int], Awaitable[NodeName | None]],
        chaos: Chaos,
    ) -> None:
        self._snapshot = snapshot
        self._internal_calls = internal_calls
        self._publisher = publisher
        self._span = span
        self._check = check
        self._leader = leader
        self._chaos = chaos
        self._all: dict[str, Callable[[ActionBody, Caller, bool], Awaitable[ActionOutcome]]] = {
            "publish": self._publish, "topic-create": self._create, "topic-configure": self._configure, "topic-delete": self._delete,
            "group-reset": self._reset, "group-delete": self._delete_group, "node-yield": mover.give_up, "node-drain": mover.drain,
            "node-remove": mover.remove, "right-add": granter.add, "right-remove": granter.remove, "chaos": self._break,
        }  # fmt: skip

    async def act(self, name: str, body: ActionBody, reader: Caller) -> ActionResponse:
        """Do what an action says, or tell what it would do. :raises BadQuestion: it cannot be done."""
        if name not in self._all:
            raise BadQuestion(f"There is no action {name!r}.", near(name, self._all), 404)
        doing = not body.get("preview")
        done = await self._all[name](body, reader, doing)
        return {"done": doing, "text": done.text, "command": done.command, "changes": list(done.changes[:SHOWN])}

    async def _break(self, body: ActionBody, reader: Caller, doing: bool) -> ActionOutcome:
        self._check(reader, Operation.ALTER, Resource.CLUSTER, CLUSTER_NAME)
        return await self._chaos.act(body, list(self._snapshot.news), doing)

    # ── topics ──────────────────────────────────────────────────────────────────────────────────────────────────────

    async def _publish(self, body: ActionBody, reader: Caller, doing: bool) -> ActionOutcome:
        topic, partition = text(body, "topic"), body.get("partition")
        self._check(reader, Operation.WRITE, Resource.TOPIC, topic)
        known = self._snapshot.state.topics.topics.get(topic)
        if known is None:
            raise no_topic(topic, self._snapshot)
        if partition is not None and (type(partition) is not int or partition not in range(len(known.partitions))):
            raise BadQuestion(f"{topic} has no partition {partition!r}.", f"It has 0 to {len(known.partitions) - 1}.")
        key, value = (None if body.get(name) is None else text(body, name).encode() for name in ("key", "value"))
        rows = body.get("headers") or []
        if not isinstance(rows, list) or not all(isinstance(row, Mapping) for row in rows):
            raise BadQuestion(f"headers is {rows!r}.", 'It is a list: [{"name": "trace", "value": "4bf9"}].')
        headers = tuple((text(row, "name"), text(row, "value").encode()) for row in rows)
        words = ["nebula", "topic", "produce", topic]
        words += ["-k", text(body, "key")] if key is not None else []
        words += ["-p", str(partition)] if partition is not None else []
        words += [word for name, part in headers for word in ("-H", f"{name}={part.decode()}")]
        command = (
            f"echo {shlex.quote((value or b'').decode())} | {shlex.join([*words, *(['-Z'] if value is None else [])])}"
        )
        if not doing:
            return ActionOutcome(f"One record would be published to {topic}.", command)
        place = await self._publisher.publish(topic, key, value, headers, partition)
        return ActionOutcome(f"Published to {topic}-{place['partition']} at offset {place['offset']:,}.", command)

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
        return ActionOutcome(f"The topic {topic} {'is' if doing else 'would be'} created.", command)

    async def _configure(self, body: ActionBody, reader: Caller, doing: bool) -> ActionOutcome:
        name, configs = text(body, "topic"), _plain(body)
        self._check(reader, Operation.ALTER_CONFIGS, Resource.TOPIC, name)
        topic = self._snapshot.state.topics.topics.get(name)
        if topic is None:
            raise no_topic(name, self._snapshot)
        rows = [
            {"name": key, "config_operation": 1 if value is None else 0, "value": None if value is None else str(value)}
            for key, value in configs.items()
        ]
        resource = {"resource_type": TOPICS, "resource_name": name, "configs": rows}
        ask = {"resources": [resource], "validate_only": not doing}
        changes = tuple[ChangedValue, ...](
            {"what": key, "from": topic.own.get(key), "to": value} for key, value in configs.items()
        )
        await self._internal_calls.run("IncrementalAlterConfigs", ask, reader, "responses")
        words = [("--unset", key) if value is None else ("-c", f"{key}={value}") for key, value in configs.items()]
        command = shlex.join(["nebula", "topic", "alter", name, *(word for pair in words for word in pair)])
        return ActionOutcome(
            f"{len(rows)} configs of {name} {'are' if doing else 'would be'} changed.", command, changes
        )

    async def _delete(self, body: ActionBody, reader: Caller, doing: bool) -> ActionOutcome:
        name = text(body, "topic")
        self._check(reader, Operation.DELETE, Resource.TOPIC, name)
        topic = self._snapshot.state.topics.topics.get(name)
        if topic is None:
            raise no_topic(name, self._snapshot)
        health = self._snapshot.of_topic(topic)
        records = sum((each.commit or 0) - (each.start or 0) for each in health)
        if doing:
            ask = {"topic_names": [name], "timeout_ms": TIMEOUT_MS}
            await self._internal_calls.run("DeleteTopics", ask, reader, "responses")
        said = "are" if doing else "would be"
        return ActionOutcome(
            f"{name} and its {records:,} records {said} deleted.",
            shlex.join(["nebula", "topic", "delete", name, "--yes"]),
        )

    # ── groups ──────────────────────────────────────────────────────────────────────────────────────────────────────

    async def _coordinator(self, group: str) -> NodeName:
        topic = self._snapshot.state.topics.topics.get(TOPIC)
        if topic is None:
            raise BadQuestion("There are no groups yet.", "A group begins with its first consumer.", 404)
        leader = await self._leader(topic.partitions[coordinating_partition(group, len(topic.partitions))].group)
        if leader is None:
            raise LeaderMoving(f"{group} has no coordinator right now.")
        return leader

    async def _delete_group(self, body: ActionBody, reader: Caller, doing: bool) -> ActionOutcome:
        group = text(body, "group")
        self._check(reader, Operation.DELETE, Resource.GROUP, group)
        if doing:
            ask = {"groups_names": [group]}
            await self._internal_calls.run("DeleteGroups", ask, reader, "results", partial(self._coordinator, group))
        command = shlex.join(["nebula", "group", "delete", group, "--yes"])
        return ActionOutcome(f"The group {group} and its offsets {'are' if doing else 'would be'} deleted.", command)

    async def _reset(self, body: ActionBody, reader: Caller, doing: bool) -> ActionOutcome:
        group, topic, to = text(body, "group"), text(body, "topic"), body.get("to")
        self._check(reader, Operation.READ, Resource.GROUP, group)
        self._check(reader, Operation.READ, Resource.TOPIC, topic)
        known = self._snapshot.state.topics.topics.get(topic)
        if known is None:
            raise no_topic(topic, self._snapshot)
        strange = sorted(to.keys() - map(str, range(len(known.partitions)))) if isinstance(to, Mapping) else []
        if strange or to == {}:
            said = f"{topic} has no partition {strange[0]!r}." if strange else "to names no partition."
            raise BadQuestion(said, f"It has 0 to {len(known.partitions) - 1}.")
        coordinator = partial(self._coordinator, group)
        told = await self._internal_calls.group(coordinator, group)
        before = {
            row["partition"]: row["committed"]
            for row in (told["partitions"] if told is not None else ())
            if row["topic"] == topic and row["committed"] is not None
        }
        targets = {index: await self._target(topic, index, to) for index in range(len(known.partitions))}
        after = {index: offset for index, offset in targets.items() if offset is not None}
        changes = tuple[ChangedValue, ...](
            {"what": f"{topic}-{index}", "from": before.get(index), "to": offset} for index, offset in after.items()
        )
        again = sum(before[index] - offset for index, offset in after.items() if index in before)
        if doing:
            rows = [
                {
                    "partition_index": index,
                    "committed_offset": offset,
                    "committed_leader_epoch": -1,
                    "committed_metadata": "",
                }
                for index, offset in after.items()
            ]
            ask = {
                "group_id": group, "generation_id_or_member_epoch": -1, "member_id": "",
                "topics": [{"name": topic, "partitions": rows}],
            }  # fmt: skip
            await self._internal_calls.run("OffsetCommit", ask, reader, "topics.partitions", coordinator)
        if again >= 0:
            said = f"{'reads' if doing else 'would read'} {counted(again, 'record')} of {topic} again"
        else:
            said = f"{'skips' if doing else 'would skip'} {counted(-again, 'record')} of {topic}"
        return ActionOutcome(f"{group} {said}.{_moved(topic, to, after)}", _reset_command(group, topic, to), changes)

    async def _target(self, topic: str, index: int, to: object) -> Offset | None:
        """The offset to begin at; None if the partition stays as it is."""
        if isinstance(to, Mapping):
            if str(index) not in to:
                return None
            if to[str(index)] is None:
                raise BadQuestion(f"The offset of partition {index} is null.", "It is a whole number.")
            start, end, _size = await self._span(topic, index, 0, 1 << 62)
            return min(max(start, whole(to, str(index), 0)), end)  # beyond them the group could not read on
        if to in ("earliest", "latest"):
            start, end, _size = await self._span(topic, index, 0, 1 << 62)
            return int(start if to == "earliest" else end)
        if isinstance(to, int | float) and not isinstance(to, bool) and 0 <= to < 1 << 40:
            return int((await self._span(topic, index, int(to * 1000), 1 << 62))[0])
        raise BadQuestion(
            f"to is {to!r}.", "It is earliest, latest, a moment in seconds, or an offset for each partition."
        )


def _moved(topic: str, to: object, after: Mapping[int, Offset]) -> str:
    """A warning about offsets that the partitions do not have; empty if there are none."""
    moved = [
        f"{topic}-{n} at {offset:,}" for n, offset in after.items() if isinstance(to, Mapping) and to[str(n)] != offset
    ]
    return f" Not all offsets are there: it goes on in {', '.join(moved)}." if moved else ""


def _plain(body: ActionBody) -> dict[str, str | None]:
    """The configs of a topic: `3d` is understood as well."""
    configs = body.get("configs") or {}
    if not isinstance(configs, Mapping):
        raise BadQuestion(f"configs is {configs!r}.", 'It is an object: {"retention.ms": "3d"}.')
    try:
        return {name: None if value is None else plain_number(name, str(value)) for name, value in configs.items()}
    except BadConfig as wrong:
        raise BadQuestion(f"{wrong}.") from wrong


def _reset_command(group: str, topic: str, to: object) -> str:
    start = ["nebula", "group", "reset", group, "-t", topic]
    if isinstance(to, Mapping):
        return "; ".join(
            shlex.join([*start, "-p", index, "--to", str(offset), "--yes"]) for index, offset in to.items()
        )
    return shlex.join([*start, "--to", f"@{int(to * 1000)}" if isinstance(to, int | float) else str(to), "--yes"])


# Granting: rights are given and taken away.

DENY, ALLOW = 2, 3
"""Kafka's numbers."""


def rule_of(body: ActionBody) -> Rule:
    """The rule that is meant, by the fields that /api/rights has. :raises BadQuestion: there can be none like it."""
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
            raise BadQuestion(f"There is this rule already: {told(rule)}.", "", 409)
        if doing:
            row = {
                "principal": rule.principal, "host": rule.host, "operation": rule.operation, "resource_type": rule.resource,
                "resource_name": rule.name, "resource_pattern_type": rule.pattern,
                "permission_type": ALLOW if rule.allow else DENY,
            }  # fmt: skip
            await self._internal_calls.run("CreateAcls", {"creations": [row]}, reader, "results")
        return ActionOutcome(
            f"{'Added' if doing else 'This would be added'}: {told(rule)}.", _rule_command("add", rule, True)
        )

    async def remove(self, body: ActionBody, reader: Caller, doing: bool) -> ActionOutcome:
        """Remove a rule, and no other that is like it."""
        self._check(reader, Operation.ALTER, Resource.CLUSTER, CLUSTER_NAME)
        rule, acls = rule_of(body), self._snapshot.state.access.acls
        if rule not in acls.rules:
            raise BadQuestion(f"There is no such rule: {told(rule)}.", "", 404)
        alike = acls.listed(Filter(rule.principal, None, rule.operation, rule.resource, Pattern.ANY, rule.name))
        if doing:
            row = {
                "principal_filter": rule.principal, "host_filter": rule.host, "operation": rule.operation,
                "resource_type_filter": rule.resource, "resource_name_filter": rule.name, "pattern_type_filter": rule.pattern,
                "permission_type": ALLOW if rule.allow else DENY,
            }  # fmt: skip
            await self._internal_calls.run("DeleteAcls", {"filters": [row]}, reader, "filter_results")
        said = "Removed" if doing else "This would be removed"
        return ActionOutcome(f"{said}: {told(rule)}.", _rule_command("remove", rule, len(alike) > 1))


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


AT_ONCE = 200
"""Partitions in one request."""


class NodeRemoval:
    """Leaderships and replicas leave a node, and then the node leaves the cluster."""

    def __init__(
        self,
        snapshot: ClusterSnapshot,
        internal_calls: InternalCalls,
        hand_over: Callable[[NodeName], Awaitable[object]],
        check: Callable[[Caller, Operation, Resource, str], None],
    ) -> None:
        """:param hand_over: has a node give away what it leads."""
        self._snapshot = snapshot
        self._internal_calls = internal_calls
        self._hand_over = hand_over
        self._check = check

    def _node(self, body: ActionBody, reader: Caller) -> NodeName:
        self._check(reader, Operation.ALTER, Resource.CLUSTER, CLUSTER_NAME)
        name = text(body, "node")
        if name not in self._snapshot.news:
            raise BadQuestion(f"There is no node {name!r}.", near(name, self._snapshot.news), 404)
        return name

    async def give_up(self, body: ActionBody, reader: Caller, doing: bool) -> ActionOutcome:
        """Have a node give its leaderships to others. Partitions that prefer it come back to it after some seconds."""
        name = self._node(body, reader)
        if name not in self._snapshot.heard:
            raise BadQuestion(f"{name} is not heard.", "Others lead in its place if they can.", 409)
        led = [health.place.name for health in self._snapshot.health.values() if health.leader == name]
        if doing:
            await self._hand_over(name)
        gives = "gives" if doing else "would give"
        return ActionOutcome(f"{name} {gives} the lead of {partitions_in_words(led)} to other nodes.")

    async def drain(self, body: ActionBody, reader: Caller, doing: bool) -> ActionOutcome:
        """Have all replicas of a node move to the others."""
        name, state = self._node(body, reader), self._snapshot.state
        places = {
            (topic.name, index): info.goal
            for topic in state.topics.topics.values()
            for index, info in enumerate(topic.partitions)
        }
        others = [
            other for other in self._snapshot.news if other != name and other in self._snapshot.heard - state.drained
        ]
        moves, stuck = drained(places, name, others, bool(body.get("fewer")), state.racks)
        if stuck:
            names = ", ".join(f"{topic}-{index}" for topic, index in stuck[:3])
            said = f"There is no node for the replicas of {names}{' and others' if len(stuck) > 3 else ''}."
            raise BadQuestion(
                said, "Start one more node first, or let these partitions have fewer replicas: fewer.", 409
            )
        if doing and state.finalized(FIFTH):
            order = {"name": f"{ORDER}drain", "config_operation": 0, "value": name}
            me = {
                "resource_type": BROKERS,
                "resource_name": str(self._snapshot.id_of(self._snapshot.me)),
                "configs": [order],
            }
            ask = {"resources": [me], "validate_only": False}
            await self._internal_calls.run("IncrementalAlterConfigs", ask, reader, "responses")
        rows = list(moves.items())
        for first in range(0, len(rows) if doing else 0, AT_ONCE):
            await self._move(rows[first : first + AT_ONCE], reader)
        changes = tuple[ChangedValue, ...](
            {"what": f"{topic}-{index}", "from": ", ".join(places[topic, index]), "to": ", ".join(replicas)}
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
        """:raises BadQuestion: the node cannot be removed yet."""
        partitions = (info for topic in self._snapshot.state.topics.topics.values() for info in topic.partitions)
        copies = sum(name in info.listed for info in partitions)
        if copies:
            raise BadQuestion(
                f"{name} has copies of {counted(copies, 'partition')}.", "Drain it first, then stop it.", 409
            )
        if name in self._snapshot.heard:
            raise BadQuestion(f"{name} runs.", "Stop it first.", 409)

    async def remove(self, body: ActionBody, reader: Caller, doing: bool) -> ActionOutcome:
        """Have the cluster forget a node that was drained and stopped."""
        name = self._node(body, reader)
        if not doing:
            self._check_gone(name)
        else:
            await self._internal_calls.run("UnregisterBroker", {"broker_id": self._snapshot.id_of(name)}, reader)
        return ActionOutcome(
            f"The cluster {'forgets' if doing else 'would forget'} {name}.", f"nebula members remove {name} --yes"
        )
