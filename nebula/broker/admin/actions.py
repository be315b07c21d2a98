"""The console's actions. Each reports what it did or would do, and the equivalent command.

A preview returns a *plan*. An action that gets one is first previewed again, within the plan's offsets, and is executed
only if that shows the same. If it then changes less than its preview has counted, its result says so.
"""

import shlex
from collections.abc import Callable, Mapping
from functools import partial
from typing import cast

from attrs import define

from nebula.broker.admin.chaos import Chaos
from nebula.broker.admin.group_resets import discarded_retries, reset
from nebula.broker.admin.groups import GroupDetails
from nebula.broker.admin.plans import (
    Applicable,
    MakePlan,
    plan_group_deletion,
    plan_topic_deletion,
    run_plan,
    warn_of_config_change,
    warn_of_more_partitions,
    warn_of_release,
)
from nebula.broker.admin.responses.changes import ActionResponse, ChangedValue
from nebula.broker.admin.tables import (
    ActionBody,
    ActionOutcome,
    BadRequest,
    PlannedEffect,
    body_integer,
    planned_offsets,
    suggest_name,
    text,
)
from nebula.broker.admin.topics import existing_topic
from nebula.broker.admin.user_clients import UserClients
from nebula.broker.health.monitoring.cluster_snapshot import ClusterSnapshot
from nebula.broker.kafka.connection import Caller
from nebula.broker.lifecycle.operations import (
    AdminAcl,
    AdminOperation,
    admin_action,
)
from nebula.client.core.administration.admin import GROUP, TOPIC
from nebula.client.core.administration.open_transactions import (
    OpenTransaction,
    abort_transaction,
    open_transactions,
    select_for_abort,
)
from nebula.client.core.client import Core
from nebula.cluster.access.acls import CLUSTER_NAME, Operation, Resource
from nebula.cluster.config_units import in_words, plain_number
from nebula.cluster.configs import DEFINITIONS, BadConfig
from nebula.errors.words import format_count, format_duration
from nebula.wire.queue_restrictions import RESUME_CHANGES, pause_changes

MAX_PAUSE_S = 365 * 86_400
MAX_LISTED_CHANGES = 500
"""The maximum number of changes listed in one response."""


def check_parameters(action: AdminOperation, body: ActionBody) -> None:
    """Refuse a misspelt parameter, because the action could discard records without it. Other names are ignored."""
    known = {"preview", "plan", *action.parameters}
    for unknown in sorted(body.keys() - known):
        if remedy := suggest_name(unknown, sorted(known - body.keys())):
            raise BadRequest(f"{action.name} has no parameter {unknown!r}.", remedy)


async def run_action(action: AdminOperation, body: ActionBody, reader: Caller) -> ActionResponse:
    """Execute or preview an action that the user is permitted. :raises BadRequest: it is not possible."""
    execute, planned = not body.get("preview"), PlannedEffect(0, None)
    if execute and planned_offsets(body) is not None:
        planned = PlannedEffect.of(plan := cast(ActionBody, body["plan"]))
        if not (await action.run(body, reader, False)).matches(plan):
            problem = "Nothing was changed, because the state is no longer that of the preview."
            raise BadRequest(problem, "Check the new preview, and confirm it.", 412, "NEB-2406")
    outcome = await action.run(body, reader, execute)
    changes, shortfall = list(outcome.changes[:MAX_LISTED_CHANGES]), outcome.describe_shortfall(planned)
    return {
        "done": execute,
        "text": f"{outcome.text} {shortfall}" if shortfall else outcome.text,
        "command": outcome.command,
        "changes": changes,
        "warning": outcome.warning,
        "shortfall": shortfall,
        "plan": None if execute else outcome.plan(),
    }


@define(eq=False, repr=False, slots=False, kw_only=True)
class Actions:
    """The actions on topics, groups and transactions.
    Each gets its parameters, the user, and whether to execute or only preview."""

    _snapshot: ClusterSnapshot
    _clients: UserClients
    _group_details: GroupDetails
    _check: Callable[[Caller, Operation, Resource, str], None]
    _chaos: Chaos

    @admin_action(
        "chaos",
        AdminAcl.ALTER_CLUSTER,
        early=True,
        do="one of the `deeds` of `/api/chaos`",
        node="",
        other="the other end of a `cut`",
        seconds="default 60",
    )
    async def _inject_fault(self, body: ActionBody, reader: Caller, execute: bool) -> ActionOutcome:
        return await self._chaos.act(body, list(self._snapshot.nodes), execute)

    async def _planned[PlanT: Applicable](self, planner: MakePlan[PlanT], reader: Caller, execute: bool) -> PlanT:
        return await self._clients.run(reader, partial(run_plan, planner, execute))

    # ── topics ──────────────────────────────────────────────────────────────────────────────────────────────────────

    @admin_action(
        "topic-create",
        AdminAcl.BY_HANDLER,
        topic="",
        partitions="optional",
        replicas="optional",
        configs='optional, such as `{"retention.ms": "3d"}`',
    )
    async def _create(self, body: ActionBody, reader: Caller, execute: bool) -> ActionOutcome:
        topic, configs = text(body, "topic"), _parse_configs(body)
        partitions, replicas = (body_integer(body, name, -1, (1 << 15) - 1) for name in ("partitions", "replicas"))
        await self._clients.run(
            reader,
            lambda core, deadline: core.admin.create(topic, deadline, partitions, replicas, configs, not execute),
        )
        words = ["nebula", "topic", "create", topic, *(["-p", str(partitions)] if partitions > 0 else [])]
        words += ["-r", str(replicas)] if replicas > 0 else []
        command = shlex.join([*words, *(word for name, value in configs.items() for word in ("-c", f"{name}={value}"))])
        return ActionOutcome(f"The topic {topic} {'was' if execute else 'would be'} created.", command)

    @admin_action("topic-grow", AdminAcl.ALTER_TOPIC, topic="", partitions="the new total")
    async def _grow(self, body: ActionBody, reader: Caller, execute: bool) -> ActionOutcome:
        name, total = text(body, "topic"), body_integer(body, "partitions", 0, (1 << 15) - 1)
        topic = existing_topic(name, self._snapshot)
        await self._clients.run(
            reader, lambda core, deadline: core.admin.add_partitions(name, total, deadline, not execute)
        )
        return ActionOutcome(
            f"{name} {'has' if execute else 'would have'} {format_count(total, 'partition')}.",
            shlex.join(["nebula", "topic", "alter", name, "-p", str(total)]),
            ({"what": "partitions", "from": len(topic.partitions), "to": total},),
            f"{warn_of_more_partitions(topic.configs)} Partitions cannot be removed.",
        )

    @admin_action(
        "topic-configure", AdminAcl.ALTER_TOPIC_CONFIGS, topic="", configs="an object; `null` restores a default"
    )
    async def _configure(self, body: ActionBody, reader: Caller, execute: bool) -> ActionOutcome:
        name, configs = text(body, "topic"), _parse_configs(body)
        topic = existing_topic(name, self._snapshot)
        await self._alter_configs(TOPIC, name, configs, reader, execute=False)  # validates them
        topics, built_in = self._snapshot.state.topics, {k: v.default for k, v in DEFINITIONS.items()}
        set_before, set_after = topic.configs, topics.in_force(name, _edited(topic.own, configs))
        before, after = {**built_in, **set_before}, built_in | set_after
        _check_names(configs, before)
        warning, deleted = await self._clients.run(reader, partial(warn_of_config_change, name, set_before, set_after))
        if execute:
            await self._alter_configs(TOPIC, name, configs, reader, execute)
        outcome = _config_outcome("topic", name, configs, before, after, execute)
        return outcome._replace(warning=warning, deleted=deleted)

    async def _alter_configs(
        self, kind: int, name: str, configs: Mapping[str, str | None], reader: Caller, execute: bool
    ) -> None:
        await self._clients.run(
            reader, lambda core, deadline: core.admin.alter_configs(name, configs, deadline, kind, not execute)
        )

    @admin_action(
        "topic-delete",
        AdminAcl.DESCRIBE_TOPIC,
        topic="",
        id="optional, so that a later topic of that name is not deleted",
    )
    async def _delete(self, body: ActionBody, reader: Caller, execute: bool) -> ActionOutcome:
        name = text(body, "topic")
        topic = existing_topic(name, self._snapshot)
        self._check(reader, Operation.DELETE, Resource.TOPIC, name)  # a missing topic is reported first, as by the CLI
        if body.get("id", topic.topic_id) != topic.topic_id:
            raise BadRequest(f"{name} has another ID: it was deleted and created again.", "Reload the page.", 409)
        plan = await self._planned(partial(plan_topic_deletion, name, topic.configs), reader, execute)
        records = f"{'its ' * plan.records.is_exact}{plan.records.describe()}"
        if self._snapshot.state.topics.schedules_of(name) is not None:
            records += " and pending schedules"
        return ActionOutcome(
            f"{name} and {records} {'were' if execute else 'would be'} deleted.",
            shlex.join(["nebula", "topic", "delete", name]),
            warning=plan.warning,
            identity=topic.topic_id,
            deleted=plan.records.number,
        )

    # ── groups ──────────────────────────────────────────────────────────────────────────────────────────────────────

    @admin_action(
        "group-configure", AdminAcl.ALTER_GROUP_CONFIGS, group="", configs="an object; `null` restores a default"
    )
    async def _configure_group(self, body: ActionBody, reader: Caller, execute: bool) -> ActionOutcome:
        group = text(body, "group")
        configs = _parse_configs(body)
        own = self._snapshot.state.group_configs.get(group, {})
        before = self._group_details.in_effect(own)
        await self._alter_configs(GROUP, group, configs, reader, execute=False)  # validates them
        _check_names(configs, before)
        after = self._group_details.in_effect(_edited(own, configs))
        if execute:
            await self._alter_configs(GROUP, group, configs, reader, execute)
        return _config_outcome("group", group, configs, before, after, execute)

    @admin_action("group-pause", AdminAcl.DESCRIBE_GROUP, group="a queue", seconds="optional")
    async def _pause(self, body: ActionBody, reader: Caller, execute: bool) -> ActionOutcome:
        group, seconds = await self._queue_name(body, reader), body_integer(body, "seconds", -1, MAX_PAUSE_S)
        if not seconds:
            raise BadRequest("seconds is 0.", "Leave it out to pause the queue until it is resumed.")
        until_ms = None if seconds < 0 else self._group_details.wall_ms() + 1000 * seconds
        await self._alter_configs(GROUP, group, pause_changes(until_ms), reader, execute)
        duration = "until it is resumed" if seconds < 0 else f"for {format_duration(seconds)}"
        command = shlex.join(["nebula", "group", "pause", group, *(() if seconds < 0 else ("--for", f"{seconds}s"))])
        verb = "was" if execute else "would be"
        return ActionOutcome(f"{group} {verb} paused {duration}. Running jobs finish.", command)

    @admin_action("group-resume", AdminAcl.DESCRIBE_GROUP, group="a queue")
    async def _resume(self, body: ActionBody, reader: Caller, execute: bool) -> ActionOutcome:
        group = await self._queue_name(body, reader)
        await self._alter_configs(GROUP, group, RESUME_CHANGES, reader, execute)
        command = shlex.join(["nebula", "group", "resume", group])
        return ActionOutcome(f"{group} {'was' if execute else 'would be'} resumed.", command)

    async def _queue_name(self, body: ActionBody, reader: Caller) -> str:
        """:raises BadRequest: the parameter `group` names no queue whose configs the user may change."""
        group = text(body, "group")
        await self._clients.run(reader, lambda core, deadline: core.groups.require_pausable(group, deadline))
        self._check(reader, Operation.ALTER_CONFIGS, Resource.GROUP, group)
        return group

    @admin_action("group-delete", AdminAcl.DELETE_GROUP, group="")
    async def _delete_group(self, body: ActionBody, reader: Caller, execute: bool) -> ActionOutcome:
        group = text(body, "group")
        partitions = (await self._planned(partial(plan_group_deletion, group), reader, execute=False)).partitions
        warning = await self._clients.run(reader, partial(warn_of_release, {group: partitions}))
        retries = (await self._planned(partial(plan_group_deletion, group), reader, execute)).retries
        command = shlex.join(["nebula", "group", "delete", group])
        summary = f"The group {group} and its offsets {'were' if execute else 'would be'} deleted."
        return ActionOutcome(summary + discarded_retries(retries, execute), command, identity=retries, warning=warning)

    @admin_action(
        "group-reset",
        AdminAcl.READ_GROUP,
        AdminAcl.READ_TOPIC,
        group="",
        topic="",
        to='`earliest`, `latest`, a Unix time, or an offset for each partition, such as `{"0": 17}`',
        partition="limits the first three to one partition, in which `next` skips one record",
    )
    async def _reset(self, body: ActionBody, reader: Caller, execute: bool) -> ActionOutcome:
        group, topic = text(body, "group"), text(body, "topic")
        return await self._clients.run(
            reader, partial(reset, group, existing_topic(topic, self._snapshot), body, execute)
        )

    @admin_action("transaction-abort", AdminAcl.BY_HANDLER, transaction="as in `/api/transactions`")
    async def _abort_transaction(self, body: ActionBody, reader: Caller, execute: bool) -> ActionOutcome:
        name = text(body, "transaction")

        async def run(core: Core, deadline: float) -> list[OpenTransaction]:
            selected = select_for_abort(await open_transactions(core.cluster, deadline), name)
            if selected[0].name:
                self._check(reader, Operation.WRITE, Resource.TRANSACTIONAL_ID, name)
            else:
                self._check(reader, Operation.ALTER, Resource.CLUSTER, CLUSTER_NAME)
            for each in selected if execute else ():
                await abort_transaction(core.cluster, each, deadline)
            return selected

        transactions = await self._clients.run(reader, run)
        return ActionOutcome(
            f"The transaction {name} {'was' if execute else 'would be'} aborted.",
            shlex.join(["nebula", "txn", "abort", name]),
            warning="read_committed consumers never receive its records, "
            "and its producer must start a new transaction.",
            identity=[(each.producer_id, each.producer_epoch, each.since_ms) for each in transactions],
        )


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
    changes = tuple[ChangedValue, ...](
        {"what": key, "from": old, "to": new, "means": [in_words(key, old), in_words(key, new)]}
        for key, old, new in ((key, before.get(key), after.get(key)) for key in configs)
    )
    past = "was" if len(configs) == 1 else "were"
    verb = past if execute else "would be"
    return ActionOutcome(f"{format_count(len(configs), 'config')} of {name} {verb} changed.", command, changes)
