"""The console's action that resets a group's offsets."""

import shlex
from collections.abc import Mapping
from functools import partial

from nebula.broker.admin.plans import plan_reset, run_plan
from nebula.broker.admin.responses.changes import ChangedValue
from nebula.broker.admin.tables import ActionBody, ActionOutcome, BadRequest, body_integer, planned_offsets
from nebula.client.core.administration.groups import GroupReset
from nebula.client.core.administration.jobs import describe_blocking_transaction
from nebula.client.core.administration.record_counts import find_records
from nebula.client.core.client import Core
from nebula.cluster.topics import Topic
from nebula.errors.words import format_count
from nebula.model import Offset, TopicPartition
from nebula.records.group_resets import MAX_OFFSET

NEXT = "next"
"""The position after the first record that a group has not consumed."""


async def reset(
    group: str, topic: Topic, body: ActionBody, execute: bool, core: Core, deadline: float
) -> ActionOutcome:
    """Reset a group, to the offsets of the plan if there is one."""
    only = body_integer(body, "partition", -1, len(topic.partitions) - 1)
    to = _position(body.get("to"), topic, only)
    partitions = None if only < 0 or isinstance(body["to"], Mapping) else [only]
    if to == NEXT:
        to = f"{only}:{await _after_next_record(core, group, TopicPartition(topic.name, only), deadline)}"
    planner = partial(plan_reset, group, topic.name, to, partitions, previewed=planned_offsets(body))
    before, targets, result, _apply = await run_plan(planner, execute, core, deadline)
    summary = f"{group} {_effects(topic.name, result, execute)}{discarded_retries(result.discarded_retries, execute)}"
    if result.is_out_of_range:
        summary += " Some offsets are out of range, so the nearest valid ones are used."
    options = [word for index in partitions or () for word in ("-p", str(index))]
    return ActionOutcome(
        summary,
        shlex.join(["nebula", "group", "reset", group, "-t", topic.name, *options, "--to", to, "--yes"]),
        tuple[ChangedValue, ...]({"what": str(tp), "from": before.get(tp), "to": at} for tp, at in result.items()),
        offsets={str(tp): offset for tp, offset in targets.items()},
    )


def _position(to: object, topic: Topic, partition: int) -> str:
    """The parameter `to` as `nebula group reset` takes it."""
    if isinstance(to, Mapping):
        if not to or None in to.values() or to.keys() - map(str, range(len(topic.partitions))):
            raise BadRequest(
                f"to is {to!r:.100}.",
                f"It must have offsets for some of the partitions 0 to {len(topic.partitions) - 1}.",
            )
        return ",".join(f"{index}:{body_integer(to, index, 0, 1 << 59)}" for index in to)
    if to in ("earliest", "latest") or (to == NEXT and partition >= 0):
        return str(to)
    if isinstance(to, int | float) and not isinstance(to, bool) and 0 <= to < 1 << 40:
        return f"@{int(to * 1000)}"
    raise BadRequest(
        f"to is {to!r:.100}.",
        "It must be earliest, latest, a Unix time in seconds, an offset for each partition, or next with a partition.",
    )


async def _after_next_record(core: Core, group: str, tp: TopicPartition, deadline: float) -> Offset:
    committed = (await core.groups.offsets(group, deadline)).get(tp)
    offset = 0 if committed is None else committed.offset
    runs = (await find_records(core.cluster, {tp: range(offset, MAX_OFFSET)}, deadline, 1))[tp].runs
    if not runs:
        remedy = await describe_blocking_transaction(core.cluster, tp, deadline) or "Choose an offset instead."
        raise BadRequest(f"No record to skip was found in {tp}.", remedy, 409)
    return runs[0].start + 1


def _effects(topic: str, result: GroupReset, execute: bool) -> str:
    """The records that a reset skips, repeats and keeps, as the text after the group's name."""

    def records(count: int, noun: str = "record") -> str:
        return f"{'' if result.is_exact or not count else 'at most '}{format_count(count, noun)}"

    effects = [f"{'skips' if execute else 'would skip'} {records(result.skipped)} of {topic}"] * bool(result.skipped)
    if result.repeated or not result.skipped:
        effects.append(f"{'reads' if execute else 'would read'} {records(result.repeated)} of {topic} again")
    keeps = f" It {'keeps' if execute else 'would keep'} {records(result.kept, 'later record')} that it has finished."
    return f"{', and '.join(effects)}.{keeps if result.kept else ''}"


def discarded_retries(retries: int, execute: bool) -> str:
    jobs = format_count(retries, "job")
    return f" This {'gives' if execute else 'would give'} up {jobs} waiting for a retry." if retries else ""
