"""Groups' offsets: OffsetCommit, OffsetFetch, OffsetDelete.

From version 10 on the first two name topics by id. That is translated before and after, so that groups know names only. An id that no
topic has is answered with UNKNOWN_TOPIC_ID for its partitions; the rest of the request is served.
"""

from __future__ import annotations

from itertools import groupby
from operator import itemgetter
from typing import TYPE_CHECKING, Any, TypeVar

from twisted.internet.defer import Deferred, gatherResults, maybeDeferred, succeed

from nebula.broker.coordinators.group_shard import AnyGroup, GroupShard
from nebula.broker.kafka.apis.lookup import NO_ID
from nebula.broker.kafka.refusals import code_of
from nebula.cluster.access.acls import Operation, Resource
from nebula.cluster.groups import Committed, Group, GroupError
from nebula.cluster.groups.assigned import AssignedGroup
from nebula.cluster.groups.assigned.commits import check_reader, committing_member, may_commit
from nebula.cluster.groups.assigned.member import AssignedMember
from nebula.cluster.groups.classic.consumer import CONSUMER
from nebula.cluster.topics import Topic
from nebula.cluster.transactions import ProducerEpoch
from nebula.model import NotLeading
from nebula.wire import errors

if TYPE_CHECKING:
    from collections.abc import Container, Sequence

    from nebula.broker.kafka.broker import Caller, KafkaBroker
    from nebula.wire.bodies.groups import (
        OffsetCommitAnswer,
        OffsetCommitAnswerTopics,
        OffsetCommitRequest,
        OffsetCommitRequestPartitions,
        OffsetCommitRequestTopics,
        OffsetDeleteAnswer,
        OffsetDeleteAnswerPartitions,
        OffsetDeleteAnswerTopics,
        OffsetDeleteRequest,
        OffsetFetchAnswer,
        OffsetFetchAnswerGroups,
        OffsetFetchAnswerGroupsTopics,
        OffsetFetchAnswerGroupsTopicsPartitions,
        OffsetFetchRequest,
        OffsetFetchRequestGroups,
        OffsetFetchRequestGroupsTopics,
        OffsetFetchRequestTopics,
    )

    OffsetsOfTopics = TypeVar("OffsetsOfTopics", OffsetCommitRequestTopics, OffsetFetchRequestGroupsTopics)
    Answered = TypeVar("Answered", OffsetCommitAnswerTopics, OffsetFetchAnswerGroupsTopics)

BY_ID = 10
"""First version of OffsetCommit and OffsetFetch with ids."""


def offset_commit(
    broker: KafkaBroker, body: OffsetCommitRequest, version: int, caller: Caller
) -> OffsetCommitAnswer | Deferred[OffsetCommitAnswer]:
    """The call; answered when the offsets are committed by a majority."""
    if version < BY_ID:
        return commit(broker, body, version)
    known, strange = _named(broker, body["topics"])
    rows: list[OffsetCommitAnswerTopics] = [
        {"topic_id": topic["topic_id"],
         "partitions": [{"partition_index": part["partition_index"], "error_code": errors.UNKNOWN_TOPIC_ID}
                        for part in topic["partitions"]]}
        for topic in strange
    ]  # fmt: skip
    named: OffsetCommitRequest = {**body, "topics": known}
    done: Deferred[Any] = maybeDeferred(commit, broker, named, version)

    def answer(found: OffsetCommitAnswer) -> OffsetCommitAnswer:
        return {**found, "topics": _identified(broker, found["topics"]) + rows}

    return done.addCallback(answer)


def commit(
    broker: KafkaBroker, body: OffsetCommitRequest, version: int, producer: ProducerEpoch | None = None
) -> OffsetCommitAnswer | Deferred[OffsetCommitAnswer]:
    """Commit offsets of topics that are given by name. `producer`: they belong to its transaction."""
    try:
        shard = broker.groups.shard(body["group_id"], nameless=True)
        group, member = _committing(shard, body, version, broker.groups.now(), in_transaction=producer is not None)
    except GroupError as refused:
        return _answer(refused_rows(body, code_of(refused)))
    if member is not None and isinstance(group, AssignedGroup):
        places = (
            group.place_of(row["name"], part["partition_index"]) for row in body["topics"] for part in row["partitions"]
        )
        if not all(may_commit(member, place, body["generation_id_or_member_epoch"]) for place in places):
            return _answer(refused_rows(body, _stale(in_transaction=producer is not None)))
    topics = refused_rows(body, 0)
    offsets: dict[tuple[str, int], Committed] = {}
    for wanted, answered in zip(body["topics"], topics, strict=True):
        topic = broker.cluster.topic(wanted["name"])
        for part, row in zip(wanted["partitions"], answered["partitions"], strict=True):
            row["error_code"] = _refusal(broker, topic, part, shard.settings.metadata_max)
            if topic is not None and not row["error_code"]:
                offsets[wanted["name"], part["partition_index"]] = Committed(
                    part["committed_offset"], part.get("committed_leader_epoch", -1),
                    part["committed_metadata"] or "", broker.wall_ms(),
                    bytes.fromhex(topic.topic_id),
                )  # fmt: skip
    if not offsets:
        shard.tidy(group)
        return _answer(topics)
    done: Deferred[OffsetCommitAnswer] = Deferred()

    def stored(code: int) -> None:
        for row in [row for topic in topics for row in topic["partitions"] if not row["error_code"]]:
            row["error_code"] = code
        done.callback(_answer(topics))

    shard.commit(group, offsets, stored, producer)
    return done


def _committing(
    shard: GroupShard, body: OffsetCommitRequest, version: int, now: float, *, in_transaction: bool
) -> tuple[AnyGroup, AssignedMember[Any] | None]:
    """The group that offsets are committed for, a new one only for who is no member; and the member, if the coordinator assigns to it.

    :raises GroupError: this member may not, or there is no such group.
    """
    generation = body["generation_id_or_member_epoch"]
    if generation >= 0 and body["group_id"] not in shard.groups:
        raise GroupError(errors.GROUP_ID_NOT_FOUND if version >= 9 else errors.ILLEGAL_GENERATION)
    group, member_id, instance_id = shard.any_group(body["group_id"]), body["member_id"], body.get("group_instance_id")
    _check_commits(group)
    if isinstance(group, Group):
        group.check_commit(member_id, instance_id, generation, now, in_transaction=in_transaction)
        return group, None
    try:
        return group, committing_member(
            group, member_id, instance_id, generation, version, in_transaction=in_transaction
        )
    except GroupError as refused:
        stale = refused.kafka_code == errors.STALE_MEMBER_EPOCH
        raise GroupError(_stale(in_transaction=in_transaction), str(refused)) if stale else refused from None


def _check_commits(group: AnyGroup) -> None:
    """:raises GroupError: it has no offsets that members commit."""
    if not group.commits:
        raise GroupError(errors.GROUP_ID_NOT_FOUND, f"Group {group.name} is not a consumer group.")


def _stale(*, in_transaction: bool) -> int:
    """The code for a member's epoch that is not right. Producers know no epochs of members."""
    return errors.ILLEGAL_GENERATION if in_transaction else errors.STALE_MEMBER_EPOCH


def _refusal(broker: KafkaBroker, topic: Topic | None, part: OffsetCommitRequestPartitions, metadata_max: int) -> int:
    too_large = len(part["committed_metadata"] or "") > metadata_max
    return _unknown(broker, topic, part["partition_index"]) or (errors.OFFSET_METADATA_TOO_LARGE if too_large else 0)


def _unknown(broker: KafkaBroker, topic: Topic | None, index: int) -> int:
    known = topic is not None and 0 <= index < len(topic.partitions)
    return 0 if known else broker.unknown(meanwhile=errors.COORDINATOR_LOAD_IN_PROGRESS)


def refused_rows(body: OffsetCommitRequest, code: int) -> list[OffsetCommitAnswerTopics]:
    return [
        {"name": topic["name"],
         "partitions": [{"partition_index": p["partition_index"], "error_code": code} for p in topic["partitions"]]}
        for topic in body["topics"]
    ]  # fmt: skip


def _answer(topics: list[OffsetCommitAnswerTopics]) -> OffsetCommitAnswer:
    return {"throttle_time_ms": 0, "topics": topics}


def offset_fetch(
    broker: KafkaBroker, body: OffsetFetchRequest, version: int, caller: Caller
) -> Deferred[OffsetFetchAnswer]:
    """The call. Answered once a heartbeat round has shown that no other node coordinates meanwhile.

    A group asked for all its offsets is not told of topics that are gone: they have no id any more.
    """
    if version < BY_ID:
        return _fetch(broker, body, version, caller)
    groups: list[OffsetFetchRequestGroups] = []
    unknown = []
    for group in body["groups"]:
        known, strange = _named(broker, group["topics"]) if group["topics"] is not None else (None, [])
        groups.append({**group, "topics": known})
        unknown.append([_unknown_offsets(topic) for topic in strange])
    done = _fetch(broker, {**body, "groups": groups}, version, caller)

    def answer(found: OffsetFetchAnswer) -> OffsetFetchAnswer:
        for row, strange in zip(found["groups"], unknown, strict=True):
            row["topics"] = _identified(broker, row["topics"]) + (strange if not row["error_code"] else [])
        return found

    return done.addCallback(answer)


def _fetch(broker: KafkaBroker, body: OffsetFetchRequest, version: int, caller: Caller) -> Deferred[OffsetFetchAnswer]:
    """Before version 8, a request is about one group."""

    def alone(row: OffsetFetchAnswerGroups) -> OffsetFetchAnswer:
        return {"throttle_time_ms": 0, "error_code": row["error_code"], "topics": [*row["topics"]]}

    def together(rows: list[OffsetFetchAnswerGroups]) -> OffsetFetchAnswer:
        return {"throttle_time_ms": 0, "groups": rows}

    stable = bool(body.get("require_stable"))
    if version < 8:
        return _fetch_group(broker, body["group_id"], body["topics"], version, caller, stable).addCallback(alone)
    waits = [
        _fetch_group(
            broker, group["group_id"], group["topics"], version, caller, stable,
            (group.get("member_id"), group.get("member_epoch", -1)),
        )
        for group in body["groups"]
    ]  # fmt: skip
    return gatherResults(waits).addCallback(together)


def _fetch_group(
    broker: KafkaBroker,
    name: str,
    asked: Sequence[OffsetFetchRequestTopics] | None,
    version: int,
    caller: Caller,
    stable: bool,
    member: tuple[str | None, int] = (None, -1),
) -> Deferred[OffsetFetchAnswerGroups]:
    """`member`: the id and epoch of who asks, if it speaks the consumer protocol."""

    def failed(code: int) -> OffsetFetchAnswerGroups:
        # From version 2 on Kafka says it of the group alone. aiokafka (version 3) looks only at the partitions: it would read all again.
        # Of the two codes for a coordinator that is elsewhere, it tries again after one.
        told = asked if asked is not None and version < 8 else ()
        why = errors.NOT_COORDINATOR if code == errors.COORDINATOR_NOT_AVAILABLE else code
        topics = [_fetched(topic["name"], topic["partition_indexes"], {}, why) for topic in told]
        return {"group_id": name, "error_code": code, "topics": topics}

    def found(_none: None) -> OffsetFetchAnswerGroups:
        topics = _offsets(broker, shard.groups.get(name), asked, caller, stable)
        return {"group_id": name, "error_code": 0, "topics": topics}

    def lost(failure: Any) -> OffsetFetchAnswerGroups:
        failure.trap(NotLeading)
        return failed(errors.NOT_COORDINATOR)

    try:
        shard = broker.groups.shard(name, nameless=True)
        group = shard.groups.get(name)
        if group is not None:
            _check_commits(group)
        if isinstance(group, AssignedGroup):
            check_reader(group, *member)
        confirmed = shard.replica.confirmed()
    except GroupError as refused:
        return succeed(failed(code_of(refused)))
    except NotLeading:
        return succeed(failed(errors.NOT_COORDINATOR))
    return confirmed.addCallbacks(found, lost)


def _offsets(
    broker: KafkaBroker, group: AnyGroup | None, asked: Sequence[OffsetFetchRequestTopics] | None, caller: Caller,
    stable: bool,
) -> list[OffsetFetchAnswerGroupsTopics]:  # fmt: skip
    """The group's offsets of topics that the caller may see. `stable`: not those that an open transaction may replace."""
    offsets = group.offsets if group is not None else {}
    unstable = group.offsets.waiting if group is not None and stable else ()
    places = offsets if asked is None else [(row["name"], index) for row in asked for index in row["partition_indexes"]]
    meant = {
        place: offsets[place]
        for place in places
        if place in offsets and broker.cluster.still_meant(place[0], offsets[place])
    }
    if asked is None:
        topics = groupby(sorted(meant), itemgetter(0))
        return [
            _fetched(name, [p for _t, p in same], meant, 0, unstable)
            for name, same in topics
            if _seen(broker, caller, name)
        ]
    rows = []
    for topic in asked:
        seen = _seen(broker, caller, topic["name"])
        code = 0 if seen else errors.TOPIC_AUTHORIZATION_FAILED
        rows.append(_fetched(topic["name"], topic["partition_indexes"], meant if seen else {}, code, unstable))
    return rows


def _seen(broker: KafkaBroker, caller: Caller, topic: str) -> bool:
    return broker.may(caller, Operation.DESCRIBE, Resource.TOPIC, topic)


def _fetched(
    name: str,
    indexes: list[int],
    offsets: dict[tuple[str, int], Committed],
    code: int,
    unstable: Container[tuple[str, int]] = (),
) -> OffsetFetchAnswerGroupsTopics:
    nothing = Committed(-1, -1, "", 0)
    rows: list[OffsetFetchAnswerGroupsTopicsPartitions] = []
    for index in indexes:
        waits = not code and (name, index) in unstable
        committed = nothing if waits else offsets.get((name, index), nothing)
        rows.append({
            "partition_index": index, "committed_offset": committed.offset, "metadata": committed.metadata,
            "committed_leader_epoch": committed.leader_epoch,
            "error_code": errors.UNSTABLE_OFFSET_COMMIT if waits else code,
        })  # fmt: skip
    return {"name": name, "partitions": rows}


def offset_delete(
    broker: KafkaBroker, body: OffsetDeleteRequest, version: int, caller: Caller
) -> OffsetDeleteAnswer | Deferred[OffsetDeleteAnswer]:
    """The call (KIP-496): offsets of topics that no member is subscribed to."""

    def refused(code: int) -> OffsetDeleteAnswer:
        return {"error_code": code, "throttle_time_ms": 0, "topics": []}

    try:
        shard = broker.groups.shard(body["group_id"])
    except GroupError as error:
        return refused(code_of(error))
    group = shard.groups.get(body["group_id"])
    if group is None or group.state == "Dead" or not group.commits:
        return refused(errors.GROUP_ID_NOT_FOUND)
    if group.state != "Empty" and isinstance(group, Group) and group.protocol_type != CONSUMER:
        return refused(errors.NON_EMPTY_GROUP)
    read = group.subscribed()
    topics: list[OffsetDeleteAnswerTopics] = []
    for wanted in body["topics"]:
        topic = broker.cluster.topic(wanted["name"])
        subscribed = errors.GROUP_SUBSCRIBED_TO_TOPIC if read is None or wanted["name"] in read else 0
        indexes = [part["partition_index"] for part in wanted["partitions"]]
        rows: list[OffsetDeleteAnswerPartitions] = [
            {"partition_index": index, "error_code": _unknown(broker, topic, index) or subscribed} for index in indexes
        ]
        topics.append({"name": wanted["name"], "partitions": rows})
    return _delete(shard, group, topics)


def _delete(shard: GroupShard, group: AnyGroup, topics: list[OffsetDeleteAnswerTopics]) -> Deferred[OffsetDeleteAnswer]:
    done: Deferred[OffsetDeleteAnswer] = Deferred()

    def stored(code: int) -> None:
        done.callback({"error_code": code, "throttle_time_ms": 0, "topics": topics if not code else []})

    shard.forget(
        group,
        [(t["name"], p["partition_index"]) for t in topics for p in t["partitions"] if not p["error_code"]],
        stored,
    )
    return done


# ── topics by id ────────────────────────────────────────────────────────────────────────────────────────────────────


def _named(broker: KafkaBroker, topics: list[OffsetsOfTopics]) -> tuple[list[OffsetsOfTopics], list[OffsetsOfTopics]]:
    """The topics that exist, with their names; those that do not, as they are."""
    known: list[OffsetsOfTopics] = []
    strange: list[OffsetsOfTopics] = []
    for wanted in topics:
        topic = broker.cluster.topic(None, wanted["topic_id"])
        if topic is None:
            strange.append(wanted)
        else:
            known.append({**wanted, "name": topic.name})
    return known, strange


def _identified(broker: KafkaBroker, topics: list[Answered]) -> list[Answered]:
    """Rows with the ids of their topics; a topic deleted meanwhile has none and is left out."""
    rows: list[Answered] = []
    for row in topics:
        topic = broker.cluster.topic(row["name"])
        topic_id = bytes.fromhex(topic.topic_id) if topic is not None else NO_ID
        if topic_id != NO_ID:
            rows.append({**row, "topic_id": topic_id})
    return rows


def _unknown_offsets(topic: OffsetFetchRequestGroupsTopics) -> OffsetFetchAnswerGroupsTopics:
    parts: list[OffsetFetchAnswerGroupsTopicsPartitions] = [
        {"partition_index": index, "committed_offset": -1, "metadata": "", "error_code": errors.UNKNOWN_TOPIC_ID}
        for index in topic["partition_indexes"]
    ]
    return {"topic_id": topic["topic_id"], "partitions": parts}
