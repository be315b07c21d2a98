"""Plans the changes that the console and the CLI both preview. The CLI imports this module, so it needs no reactor.

A planner changes nothing, and raises the error with which the change would be refused. Its plan has the effects to
show, and `apply` makes exactly that change: to those offsets, or to the topic with that ID.
"""

import json
from collections.abc import Callable, Coroutine, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple, Protocol
from urllib.parse import urlencode

from nebula.client.core.administration.authorized_operations import require_on_group, require_on_topic
from nebula.client.core.administration.groups import GroupReset
from nebula.client.core.administration.record_counts import RecordCount, count_older, count_records
from nebula.client.core.client import Core
from nebula.client.core.consuming.starts import Start
from nebula.client.core.producing.schedules import cluster_level
from nebula.cluster.cleaning import RetentionConfig
from nebula.cluster.config_deletions import Configs, deletion_warning, starts_compaction, tightens_retention
from nebula.cluster.configs import DELETION_PROTECTION, described_values, effective_config
from nebula.errors.client import ClientError, GroupNotEmpty, InvalidGroup, InvalidRequest, TopicProtected
from nebula.errors.words import format_count, join_names
from nebula.model import Offset, TopicPartition
from nebula.records.group_resets import MAX_OFFSET
from nebula.records.retries import PREFIX, retry_topic
from nebula.schemas.store import SCHEMAS_TOPIC

Apply = Callable[[float], Coroutine[Any, Any, object]]
"""Makes a planned change. It takes a deadline."""
SCHEMAS_WARNING = "This deletes all schemas of the registry. Records that use them can then no longer be decoded."
RETRY_COUNT_S = 3.0
"""The time for counting the retries of a topic's jobs. A coordinator that is down must not prevent a deletion."""
MAX_PATH_LENGTH = 30_000
"""A report's path is a string of Kafka's protocol. That limits the groups whose effect is counted exactly."""
RETENTION_PREVIEW_S = 4.0
"""The time for asking the leaders what a retention check would delete."""


class Applicable(Protocol):
    @property
    def apply(self) -> Apply: ...


type MakePlan[PlanT: Applicable] = Callable[[Core, float], Coroutine[Any, Any, PlanT]]


async def run_plan[PlanT: Applicable](planner: MakePlan[PlanT], execute: bool, core: Core, deadline: float) -> PlanT:
    """Make a plan and, with `execute`, apply it. So a change is reported with the figures of its preview."""
    plan = await planner(core, deadline)
    if execute:
        await plan.apply(deadline)
    return plan


class ResetPlan(NamedTuple):
    before: dict[TopicPartition, Offset]
    """The group's offsets in all its topics."""
    targets: dict[TopicPartition, Offset]
    """The offsets of the position. `after` has later ones where the group has finished the records in between."""
    after: GroupReset
    apply: Apply


async def plan_reset(
    group: str,
    topic: str,
    to: Start,
    partitions: Sequence[int] | None,
    core: Core,
    deadline: float,
    previewed: Mapping[str, Offset] | None = None,
) -> ResetPlan:
    """Plan to reset a group's offsets. :param previewed: the targets of an earlier plan, by their partitions' names."""
    groups = core.groups
    await require_on_group(core.cluster, "READ", group, deadline)
    await require_on_topic(core.cluster, "READ", topic, deadline)
    with suppress(InvalidGroup):  # a reset creates the group
        await groups.require_empty(group, deadline)
    before = {tp: each.offset for tp, each in (await groups.offsets(group, deadline)).items()}
    targets, is_out_of_range = await groups.reset_targets(topic, to, partitions, deadline)
    targets = {tp: (previewed or {}).get(str(tp), offset) for tp, offset in targets.items()}
    after = await groups.reset_to(group, targets, to, deadline, dry=True)
    after.is_out_of_range = is_out_of_range
    return ResetPlan(before, targets, after, partial(groups.reset_to, group, targets, to, dry=False))


class GroupDeletion(NamedTuple):
    partitions: list[TopicPartition]
    """The partitions whose offsets are deleted."""
    retries: int
    """The jobs that wait in its retry topic, and become dead letters."""
    apply: Apply


async def plan_group_deletion(group: str, core: Core, deadline: float, topic: str | None = None) -> GroupDeletion:
    """Plan to delete a group, or only its offsets in `topic`. For that, its members may go on reading other topics."""
    groups = core.groups
    await require_on_group(core.cluster, "DELETE", group, deadline)
    if topic is None:
        await groups.require_empty(group, deadline)
        offsets, retries = await groups.offsets(group, deadline), await groups.retries_before(group, None, deadline)
        return GroupDeletion(list(offsets), retries, partial(groups.delete, group))
    await require_on_topic(core.cluster, "READ", topic, deadline)
    described = await groups.describe(group, deadline)
    partitions = [tp for tp in await groups.offsets(group, deadline) if tp.topic == topic]
    if not partitions:
        raise InvalidRequest(f"group {group!r} has no offset in {topic}")
    if described.protocol != "share":
        if any(tp.topic == topic for member in described.members for tp in member.assignment):
            raise GroupNotEmpty(f"members of group {group!r} read {topic}")
        return GroupDeletion(partitions, 0, partial(groups.delete_offsets, group, partitions))
    await groups.require_empty(group, deadline)
    retries = await groups.retries_before(group, dict.fromkeys(partitions, MAX_OFFSET), deadline)
    return GroupDeletion(partitions, retries, partial(groups.delete_share_offsets, group, topic))


async def count_released(topic: str, groups: Sequence[str], core: Core, deadline: float) -> RecordCount:
    """Count the records that retention deletes once these groups have no offsets in a topic.
    If the leaders do not say, the result is an upper bound."""
    rows, path = None, f"released/{topic}/{json.dumps(groups)}"
    if not await cluster_level(core.cluster, deadline):  # Kafka's retention ignores groups
        return RecordCount(0, is_exact=True)
    with suppress(ClientError):
        if len(path) < MAX_PATH_LENGTH:
            rows = await core.admin.report(path, min(deadline, core.loop.now + RETENTION_PREVIEW_S), topic=topic)
    if not isinstance(rows, list):
        with suppress(ClientError):
            if not RetentionConfig.of(described_values(await core.admin.configs(topic, deadline))).asks_groups:
                return RecordCount(0, is_exact=True)
        return RecordCount((await count_records(core.cluster, topic, deadline)).number)
    if not rows:
        return RecordCount(0, is_exact=True)
    before, after = [
        await count_records(core.cluster, topic, deadline, {row[0]: row[at] for row in rows}) for at in (1, 2)
    ]
    if after.number is None or not before.is_exact:
        return RecordCount(after.number)
    return RecordCount(after.number - (before.number or 0), after.is_exact)


async def warn_of_release(
    partitions: Mapping[str, Sequence[TopicPartition]], core: Core, deadline: float
) -> str | None:
    """Describe the records that retention deletes once these groups have no offsets in these partitions."""
    by_topic, counts = dict[str, list[str]](), []
    for group, tps in partitions.items():
        for topic in {tp.topic for tp in tps}:
            by_topic.setdefault(topic, []).append(group)
    for topic, groups in sorted(by_topic.items()):
        if (count := await count_released(topic, groups, core, deadline)).number != 0:
            counts.append(f"{count.describe()} of {topic}")
    return f"Retention then deletes {join_names(counts)}. Deleted records cannot be recovered." if counts else None


class TopicDeletion(NamedTuple):
    records: RecordCount
    warning: str | None
    apply: Apply


async def plan_topic_deletion(topic: str, configs: Configs, core: Core, deadline: float) -> TopicDeletion:
    """:param configs: the topic's configs, as far as they are known."""
    await require_on_topic(core.cluster, "DELETE", topic, deadline)
    if configs.get(DELETION_PROTECTION) == "true":
        raise TopicProtected(f"{topic} is protected from deletion by the config {DELETION_PROTECTION}")
    topic_id = (await core.cluster.topic(topic, deadline)).id
    return TopicDeletion(
        await count_records(core.cluster, topic, deadline),
        SCHEMAS_WARNING if topic == SCHEMAS_TOPIC else await _warn_of_retries(topic, core, deadline),
        partial(core.admin.delete, topic, topic_id=topic_id),
    )


async def _warn_of_retries(topic: str, core: Core, deadline: float) -> str | None:
    """Name the queues in which jobs of a topic wait for a retry. Each retry is a copy of its job."""
    deadline, counts = min(deadline, core.loop.now + RETRY_COUNT_S), list[str]()
    with suppress(ClientError):
        partitions = len((await core.cluster.topic(topic, deadline)).leaders)
        ends = {TopicPartition(topic, number): MAX_OFFSET for number in range(partitions)}
        topics = {name for name in await core.topics(deadline, internal=True) if name.startswith(PREFIX)}
        for group in await core.groups.all(deadline) if topics else ():
            if retry_topic(group.name) in topics:
                with suppress(ClientError):
                    if count := await core.groups.retries_before(group.name, ends, deadline):
                        counts.append(f"{format_count(count, 'job')} of {group.name}")
    if not counts:
        return None
    return (
        f"Jobs that wait for a retry are not deleted with their topic, and may still run: {', '.join(counts)}. "
        "`nebula job discard` deletes them."
    )


async def plan_trim(tp: TopicPartition, before: Offset, configs: Configs, core: Core, deadline: float) -> RecordCount:
    """Count the records that a partition loses if it begins at an offset or, with -1, at its end.

    :param configs: the topic's configs, as far as they are known.
    """
    await require_on_topic(core.cluster, "DELETE", tp.topic, deadline)
    if "delete" not in effective_config(configs, "cleanup.policy"):
        raise InvalidRequest(f"records of {tp} cannot be deleted: its topic is compacted")
    return await count_records(core.cluster, tp.topic, deadline, {tp.partition: before if before >= 0 else MAX_OFFSET})


async def warn_of_config_change(
    topic: str, before: Configs, after: Configs, core: Core, deadline: float
) -> tuple[str | None, int | None]:
    """The `deletion_warning` for a topic, with the numbers of the records that it concerns, and their sum if known."""
    counts = dict[str, RecordCount]()
    if tightens_retention(before, after):
        counts["expiring"] = await _count_expiring(topic, after, core, deadline)
    if starts_compaction(before, after):
        counts["keyless"] = await count_records(core.cluster, topic, deadline, is_counted=lambda each: each.key is None)
    described = {name: count.describe() for name, count in counts.items()}
    warning = deletion_warning(before, after, **described)
    numbers = [count.number for count in counts.values() if warning]
    return warning, None if None in numbers else sum(filter(None, numbers))


async def _count_expiring(topic: str, configs: Configs, core: Core, deadline: float) -> RecordCount:
    """Count the records that a retention check with these configs would delete now, as the leaders decide it.
    If they do not say, the result is an upper bound."""
    cluster, starts, policy = core.cluster, None, RetentionConfig.of(configs)
    with suppress(ClientError):
        path = f"retention/{topic}/{urlencode(configs)}"
        starts = await core.admin.report(path, min(deadline, core.loop.now + RETENTION_PREVIEW_S), topic=topic)
    if isinstance(starts, list):
        return await count_records(cluster, topic, deadline, dict(starts))
    if policy.bytes >= 0 or policy.segments > 0 or policy.consumed or policy.ms < 0:
        return RecordCount((await count_records(cluster, topic, deadline)).number)
    return RecordCount((await count_older(cluster, topic, cluster.environment.wall_ms() - policy.ms, deadline)).number)


def warn_of_more_partitions(configs: Configs) -> str:
    """Describe what more partitions do to the keys of a topic."""
    if "compact" in effective_config(configs, "cleanup.policy"):
        return (
            "Most keys move to another partition, where their new values and tombstones do not replace the old "
            "values. Copy the records to a new topic instead."
        )
    return "Most keys move to another partition, so their new records can be consumed before their old ones."
