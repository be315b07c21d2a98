"""The console's actions. Each reports what it did or would do, and the equivalent command."""

from __future__ import annotations

import shlex
import time
from collections.abc import Awaitable, Callable, Collection, Mapping
from functools import partial

from attrs import define

from nebula.broker.admin.acl_actions import Granter
from nebula.broker.admin.chaos import Chaos
from nebula.broker.admin.groups import GroupDetails
from nebula.broker.admin.internal_calls import TIMEOUT_MS, InternalCalls, offsets_of
from nebula.broker.admin.jobs.actions import JobActions
from nebula.broker.admin.node_actions import NodeRemoval
from nebula.broker.admin.record_actions import RecordActions
from nebula.broker.admin.responses.access import UsedRuleRow
from nebula.broker.admin.responses.changes import ActionResponse, ChangedValue
from nebula.broker.admin.tables import ActionBody, ActionOutcome, BadRequest, body_integer, suggest_name, text
from nebula.broker.admin.topics import existing_topic
from nebula.broker.admin.transaction_actions import TransactionAborter
from nebula.broker.health.monitoring.cluster_snapshot import ClusterSnapshot
from nebula.broker.kafka.connection import Caller
from nebula.cluster.access.acls import CLUSTER_NAME, Operation, Resource
from nebula.cluster.config_deletions import deletion_warning, lowered_limits
from nebula.cluster.config_units import plain_number
from nebula.cluster.configs import DEFINITIONS, BadConfig
from nebula.cluster.topics import Topic
from nebula.errors.words import format_count, format_duration
from nebula.levels import CONSOLE_POSITIONS, CURRENT_LAG
from nebula.model import Offset
from nebula.records.group_resets import PartitionReset, plan_commit_reset, plan_share_reset
from nebula.wire.queue_restrictions import RESUME_CHANGES, pause_changes

TOPICS, GROUPS = 2, 32
"""Kafka's numbers for the resources that have configs."""
END_OF_TIME_MS = 1 << 62
"""The upper bound of a time range that has none."""
MAX_COUNTED_PARTITIONS = 200
MAX_PAUSE_S = 365 * 86_400
MAX_LISTED_CHANGES = 500
"""The maximum number of changes listed in one response."""
PARAMETERS: Mapping[str, Collection[str]] = {
    "publish": ("topic", "key", "value", "headers", "partition"), "topic-resend": ("topic", "group"),
    "transaction-abort": ("transaction",), "topic-create": ("topic", "partitions", "replicas", "configs"),
    "topic-configure": ("topic", "configs"), "topic-delete": ("topic", "id"),
    "group-reset": ("group", "topic", "to", "partition"), "group-configure": ("group", "configs"),
    "group-delete": ("group",), "node-yield": ("node",), "node-drain": ("node", "fewer"), "node-remove": ("node",),
    "chaos": ("do", "node", "other", "seconds"), "right-add": UsedRuleRow.__required_keys__,
    "group-pause": ("group", "seconds"), "group-resume": ("group",),
    **dict.fromkeys(("job-retry", "job-discard", "job-resend"), ("group", "jobs", "error", "all")),
    "right-remove": UsedRuleRow.__required_keys__,
}  # fmt: skip
"""The parameters of each action, besides `preview`. A misspelt one is refused,
because the action could discard records without it. Other names are ignored, as in all releases.
"""
OLDER_COORDINATOR = (
    "The group's coordinator runs an earlier release, so this reset also repeats the later records that workers have "
    "finished. `nebula group reset` counts them, and keeps them when it skips records."
)
AskSpan = Callable[[str, int, int, int], Awaitable[tuple[Offset, Offset, int]]]
"""Asks where the records of a time range are: topic, partition, from and to in milliseconds."""


@define(eq=False, repr=False, slots=False, kw_only=True)
class Actions:
    """The actions, by their names in /api/actions.
    Each gets its parameters, the user, and whether to execute or only preview."""

    _snapshot: ClusterSnapshot
    _internal_calls: InternalCalls
    _records: RecordActions
    _jobs: JobActions
    _group_details: GroupDetails
    _aborter: TransactionAborter
    _span: AskSpan
    _mover: NodeRemoval
    _granter: Granter
    _check: Callable[[Caller, Operation, Resource, str], None]
    _chaos: Chaos

    def __attrs_post_init__(self) -> None:
        self._by_name: dict[str, Callable[[ActionBody, Caller, bool], Awaitable[ActionOutcome]]] = {
            "publish": self._records.publish,
            "topic-resend": self._records.resend,
            "transaction-abort": self._aborter.abort,
            "topic-create": self._create,
            "topic-configure": self._configure,
            "topic-delete": self._delete,
            "group-reset": self._reset,
            "group-configure": self._configure_group,
            "group-delete": self._delete_group,
            "group-pause": self._pause,
            "group-resume": self._resume,
            **self._jobs.by_name(),
            "node-yield": self._mover.give_up,
            "node-drain": self._mover.drain,
            "node-remove": self._mover.remove,
            "right-add": self._granter.add,
            "right-remove": self._granter.remove,
            "chaos": self._inject_fault,
        }

    async def act(self, name: str, body: ActionBody, reader: Caller) -> ActionResponse:
        """Execute or preview an action. :raises BadRequest: it is not possible."""
        if name not in self._by_name:
            raise BadRequest(f"There is no action {name!r}.", suggest_name(name, self._by_name), 404)
        known = {"preview", *PARAMETERS[name]}
        for unknown in sorted(body.keys() - known):
            if remedy := suggest_name(unknown, sorted(known - body.keys())):
                raise BadRequest(f"{name} has no parameter {unknown!r}.", remedy)
        execute = not body.get("preview")
        outcome = await self._by_name[name](body, reader, execute)
        changes = list(outcome.changes[:MAX_LISTED_CHANGES])
        return {
            "done": execute,
            "text": outcome.text,
            "command": outcome.command,
            "changes": changes,
            "warning": outcome.warning,
        }

    async def _inject_fault(self, body: ActionBody, reader: Caller, execute: bool) -> ActionOutcome:
        self._check(reader, Operation.ALTER, Resource.CLUSTER, CLUSTER_NAME)
        return await self._chaos.act(body, list(self._snapshot.nodes), execute)

    # ── topics ──────────────────────────────────────────────────────────────────────────────────────────────────────

    async def _create(self, body: ActionBody, reader: Caller, execute: bool) -> ActionOutcome:
        topic, configs = text(body, "topic"), _parse_configs(body)
        partitions, replicas = (body_integer(body, name, -1, (1 << 15) - 1) for name in ("partitions", "replicas"))
        row = {
            "name": topic,
            "num_partitions": partitions,
            "replication_factor": replicas,
            "assignments": [],
            "configs": [{"name": name, "value": str(value)} for name, value in configs.items()],
        }
        request = {"topics": [row], "timeout_ms": TIMEOUT_MS, "validate_only": not execute}
        await self._internal_calls.run("CreateTopics", request, reader, "topics")
        words = ["nebula", "topic", "create", topic, *(["-p", str(partitions)] if partitions > 0 else [])]
        words += ["-r", str(replicas)] if replicas > 0 else []
        command = shlex.join([*words, *(word for name, value in configs.items() for word in ("-c", f"{name}={value}"))])
        return ActionOutcome(f"The topic {topic} {'was' if execute else 'would be'} created.", command)

    async def _configure(self, body: ActionBody, reader: Caller, execute: bool) -> ActionOutcome:
        name, configs = text(body, "topic"), _parse_configs(body)
        self._check(reader, Operation.ALTER_CONFIGS, Resource.TOPIC, name)
        topic = existing_topic(name, self._snapshot)
        await self._alter_configs(TOPICS, name, configs, reader, execute=False)  # validates them
        defaults = {key: each.default for key, each in DEFINITIONS.items()} | dict(self._snapshot.state.topics.defaults)
        before = defaults | dict(topic.own)
        _check_names(configs, before)
        after = defaults | _edited(topic.own, configs)
        expiring = (
            await self._describe_expiring(topic, int(after["retention.ms"]))
            if "retention.ms" in lowered_limits(before, after)
            else ""
        )
        warning = deletion_warning(before, after, expiring)
        if execute:
            await self._alter_configs(TOPICS, name, configs, reader, execute)
        return _config_outcome("topic", name, configs, before, after, execute)._replace(warning=warning)

    async def _alter_configs(
        self, kind: int, name: str, configs: Mapping[str, str | None], reader: Caller, execute: bool
    ) -> None:
        rows = [{"name": key, "config_operation": int(value is None), "value": value} for key, value in configs.items()]
        resource = {"resource_type": kind, "resource_name": name, "configs": rows}
        request = {"resources": [resource], "validate_only": not execute}
        await self._internal_calls.run("IncrementalAlterConfigs", request, reader, "responses")

    async def _describe_expiring(self, topic: Topic, age_ms: float) -> str:
        """How many records are older than this, as the end of a sentence. Empty if counting would take long."""
        health = self._snapshot.of_topic(topic)
        if len(health) > MAX_COUNTED_PARTITIONS or any(each.leader is None for each in health):
            return ""
        until_ms = max(0, int(time.time() * 1000 - age_ms))
        spans = [await self._span(topic.name, index, 0, until_ms) for index in range(len(health))]
        return f": {format_count(sum(end - start for start, end, _size in spans), 'record')} right now"

    async def _delete(self, body: ActionBody, reader: Caller, execute: bool) -> ActionOutcome:
        name = text(body, "topic")
        self._check(reader, Operation.DELETE, Resource.TOPIC, name)
        topic = existing_topic(name, self._snapshot)
        if body.get("id", topic.topic_id) != topic.topic_id:
            raise BadRequest(f"{name} has another ID: it was deleted and created again.", "Reload the page.", 409)
        health = self._snapshot.of_topic(topic)
        counts = [each.commit - each.start for each in health if each.commit is not None and each.start is not None]
        records = f"its {sum(counts):,} records" if len(counts) == len(health) else "an unknown number of records"
        if self._snapshot.state.topics.schedules_of(name) is not None:
            records += " and pending schedules"
        if execute:
            request = {"topics": [{"name": None, "topic_id": topic.topic_id}], "timeout_ms": TIMEOUT_MS}
            await self._internal_calls.run("DeleteTopics", request, reader, "responses")
        summary = "were" if execute else "would be"
        return ActionOutcome(
            f"{name} and {records} {summary} deleted.",
            shlex.join(["nebula", "topic", "delete", name]),
        )

    # ── groups ──────────────────────────────────────────────────────────────────────────────────────────────────────

    async def _configure_group(self, body: ActionBody, reader: Caller, execute: bool) -> ActionOutcome:
        group = text(body, "group")
        configs = _parse_configs(body)
        self._check(reader, Operation.ALTER_CONFIGS, Resource.GROUP, group)
        own = self._snapshot.state.group_configs.get(group, {})
        before = self._group_details.in_effect(own)
        await self._alter_configs(GROUPS, group, configs, reader, execute=False)  # validates them
        _check_names(configs, before)
        after = self._group_details.in_effect(_edited(own, configs))
        if execute:
            await self._alter_configs(GROUPS, group, configs, reader, execute)
        return _config_outcome("group", group, configs, before, after, execute)

    async def _pause(self, body: ActionBody, reader: Caller, execute: bool) -> ActionOutcome:
        group, seconds = await self._queue_name(body, reader), body_integer(body, "seconds", -1, MAX_PAUSE_S)
        if not seconds:
            raise BadRequest("seconds is 0.", "Leave it out to pause the queue until it is resumed.")
        until_ms = None if seconds < 0 else self._group_details.wall_ms() + 1000 * seconds
        await self._alter_configs(GROUPS, group, pause_changes(until_ms), reader, execute)
        duration = "until it is resumed" if seconds < 0 else f"for {format_duration(seconds)}"
        command = shlex.join(["nebula", "group", "pause", group, *(() if seconds < 0 else ("--for", f"{seconds}s"))])
        verb = "was" if execute else "would be"
        return ActionOutcome(f"{group} {verb} paused {duration}. Running jobs finish.", command)

    async def _resume(self, body: ActionBody, reader: Caller, execute: bool) -> ActionOutcome:
        group = await self._queue_name(body, reader)
        await self._alter_configs(GROUPS, group, RESUME_CHANGES, reader, execute)
        command = shlex.join(["nebula", "group", "resume", group])
        return ActionOutcome(f"{group} {'was' if execute else 'would be'} resumed.", command)

    async def _queue_name(self, body: ActionBody, reader: Caller) -> str:
        """:raises BadRequest: the parameter `group` names no queue whose configs the user may change."""
        group = text(body, "group")
        self._check(reader, Operation.ALTER_CONFIGS, Resource.GROUP, group)
        if (found := await self._internal_calls.group(group)) is None or found.get("protocol") != "share":
            raise BadRequest(f"There is no queue {group!r}.", "Only a share group can be paused.", 404)
        return group

    async def _delete_group(self, body: ActionBody, reader: Caller, execute: bool) -> ActionOutcome:
        group = text(body, "group")
        self._check(reader, Operation.DELETE, Resource.GROUP, group)
        retries = await self._internal_calls.retries_before(group, None, reader)
        if execute:
            request = {"groups_names": [group]}
            await self._internal_calls.run(
                "DeleteGroups", request, reader, "results", partial(self._internal_calls.coordinator, group)
            )
        command = shlex.join(["nebula", "group", "delete", group])
        summary = f"The group {group} and its offsets {'were' if execute else 'would be'} deleted."
        return ActionOutcome(summary + _discards(retries, execute), command)

    async def _reset(self, body: ActionBody, reader: Caller, execute: bool) -> ActionOutcome:
        group, topic, to = text(body, "group"), text(body, "topic"), body.get("to")
        self._check(reader, Operation.READ, Resource.GROUP, group)
        self._check(reader, Operation.READ, Resource.TOPIC, topic)
        known_topic = existing_topic(topic, self._snapshot)
        unknown_partitions = (
            sorted(to.keys() - map(str, range(len(known_topic.partitions)))) if isinstance(to, Mapping) else []
        )
        if unknown_partitions or to == {}:
            summary = (
                f"{topic} has no partition {unknown_partitions[0]!r}."
                if unknown_partitions
                else "`to` does not specify any partition."
            )
            raise BadRequest(summary, f"Its partitions are 0 to {len(known_topic.partitions) - 1}.")
        only = body_integer(body, "partition", -1, len(known_topic.partitions) - 1)
        indices = range(len(known_topic.partitions)) if only < 0 or isinstance(to, Mapping) else [only]
        targets = {index: at for index in indices if (at := await self._target(topic, index, to)) is not None}
        described = await self._internal_calls.group(group)
        is_share = described is not None and described.get("protocol") == "share"
        before, plans, warning = await self._plan_reset(group, topic, targets, is_share, to, reader)
        offsets = {(topic, index): plan.skips_before for index, plan in plans.items()}
        retries = await self._internal_calls.retries_before(group, offsets, reader) if is_share else 0
        if execute and is_share:
            await self._internal_calls.set_share_states(group, topic, plans, reader)
        elif execute:
            commits = {index: (plan.offset, plan.metadata) for index, plan in plans.items()}
            await self._internal_calls.commit(group, topic, commits, reader)
        changes = tuple[ChangedValue, ...](
            {"what": f"{topic}-{index}", "from": before[index] if before[index] >= 0 else None, "to": plan.offset}
            for index, plan in plans.items()
        )
        summary = f"{group} {_reset_effects(topic, plans.values(), execute)}{_out_of_range_warning(topic, to, targets)}"
        return ActionOutcome(
            summary + _discards(retries, execute), _reset_command(group, topic, to, only), changes, warning
        )

    async def _plan_reset(
        self, group: str, topic: str, targets: Mapping[int, Offset], is_share: bool, to: object, reader: Caller
    ) -> tuple[dict[int, Offset], dict[int, PartitionReset], str | None]:
        """Return each partition's present offset or -1, its plan, and a warning if the finished records are unknown."""
        calls, state, indices = self._internal_calls, self._snapshot.state, list(targets)
        may_keep, is_latest = to not in ("earliest", "latest"), to == "latest"
        try:
            if is_share:
                states = dict.fromkeys(indices, (-1, b"")) | await calls.share_states(group, topic, reader)
                plans = {
                    index: plan_share_reset(*states[index], at, may_keep, is_latest) for index, at in targets.items()
                }
                return {index: states[index][0] for index in indices}, plans, None
            commits = await calls.committed(group, topic, indices, reader)
            plans = {index: plan_commit_reset(commits[index], at, may_keep) for index, at in targets.items()}
            return {index: commits[index][0] for index in indices}, plans, None
        except BadRequest as refused:
            if refused.status != 400 or state.finalized(CONSOLE_POSITIONS):
                raise
        described = await calls.group(group, current=is_share and state.finalized(CURRENT_LAG))
        before = dict.fromkeys(indices, -1) | offsets_of(described, topic)
        plans = {index: plan_commit_reset((before[index], ""), at, may_keep) for index, at in targets.items()}
        return before, plans, OLDER_COORDINATOR

    async def _target(self, topic: str, index: int, to: object) -> Offset | None:
        """The offset to begin at; None if the partition stays as it is."""
        if isinstance(to, Mapping):
            if str(index) not in to:
                return None
            if to[str(index)] is None:
                raise BadRequest(f"The offset of partition {index} is null.", "It must be an integer.")
            start, end, _size = await self._span(topic, index, 0, END_OF_TIME_MS)
            return min(max(start, body_integer(to, str(index), 0)), end)  # beyond them the group could not read on
        if to in ("earliest", "latest"):
            start, end, _size = await self._span(topic, index, 0, END_OF_TIME_MS)
            return int(start if to == "earliest" else end)
        if isinstance(to, int | float) and not isinstance(to, bool) and 0 <= to < 1 << 40:
            return int((await self._span(topic, index, int(to * 1000), END_OF_TIME_MS))[0])
        raise BadRequest(
            f"to is {to!r}.", "It must be earliest, latest, a Unix time in seconds, or an offset for each partition."
        )


def _reset_effects(topic: str, plans: Collection[PartitionReset], execute: bool) -> str:
    """The records that a reset skips, repeats and keeps, as the text after the group's name."""
    skipped, repeated = sum(plan.skipped for plan in plans), sum(plan.repeated for plan in plans)
    effects = (
        [f"{'skips' if execute else 'would skip'} {format_count(skipped, 'record')} of {topic}"] if skipped else []
    )
    if repeated or not skipped:
        effects.append(f"{'reads' if execute else 'would read'} {format_count(repeated, 'record')} of {topic} again")
    kept = sum(plan.kept for plan in plans)
    keeps = f" It {'keeps' if execute else 'would keep'} {format_count(kept, 'later record')} that it has finished."
    return f"{', and '.join(effects)}.{keeps if kept else ''}"


def _discards(retries: int, execute: bool) -> str:
    jobs = format_count(retries, "job")
    return f" This {'gives' if execute else 'would give'} up {jobs} waiting for a retry." if retries else ""


def _out_of_range_warning(topic: str, to: object, after: Mapping[int, Offset]) -> str:
    """A warning about offsets that the partitions do not have; empty if there are none."""
    moved = [
        f"{topic}-{n} at {offset:,}" for n, offset in after.items() if isinstance(to, Mapping) and to[str(n)] != offset
    ]
    return f" Some offsets are out of range, so the group resumes in {', '.join(moved)}." if moved else ""


def _parse_configs(body: ActionBody) -> dict[str, str | None]:
    """The parameter `configs`, with values such as `3d` converted to plain numbers."""
    configs = body.get("configs") or {}
    if not isinstance(configs, Mapping):
        raise BadRequest(f"configs is {configs!r}.", 'It must be an object, such as {"retention.ms": "3d"}.')
    try:
        return {name: None if value is None else plain_number(name, str(value)) for name, value in configs.items()}
    except BadConfig as error:
        raise BadRequest(f"{error}.") from error


def _check_names(configs: Mapping[str, str | None], known: Mapping[str, str]) -> None:
    """:raises BadRequest: a name is unknown. Kafka's protocol accepts the deletion of any name."""
    if unknown := sorted(configs.keys() - known.keys()):
        raise BadRequest(f"There is no config {unknown[0]!r}.", suggest_name(unknown[0], known))


def _edited(own: Mapping[str, str], changes: Mapping[str, str | None]) -> dict[str, str]:
    return {name: value for name, value in {**own, **changes}.items() if value is not None}


def _config_outcome(
    kind: str,
    name: str,
    configs: Mapping[str, str | None],
    before: Mapping[str, str],
    after: Mapping[str, str],
    execute: bool,
) -> ActionOutcome:
    """The outcome of a config change, with the values in effect before and after it."""
    words = [("--unset", key) if value is None else ("-c", f"{key}={value}") for key, value in configs.items()]
    command = shlex.join(["nebula", kind, "alter", name, *(word for pair in words for word in pair)])
    changes = tuple[ChangedValue, ...]({"what": key, "from": before.get(key), "to": after.get(key)} for key in configs)
    past = "was" if len(configs) == 1 else "were"
    verb = past if execute else "would be"
    return ActionOutcome(f"{format_count(len(configs), 'config')} of {name} {verb} changed.", command, changes)


def _reset_command(group: str, topic: str, to: object, partition: int) -> str:
    start = ["nebula", "group", "reset", group, "-t", topic]
    if isinstance(to, Mapping):
        return "; ".join(
            shlex.join([*start, "-p", index, "--to", str(offset), "--yes"]) for index, offset in to.items()
        )
    start += ["-p", str(partition)] if partition >= 0 else []
    return shlex.join([*start, "--to", f"@{int(to * 1000)}" if isinstance(to, int | float) else str(to), "--yes"])
