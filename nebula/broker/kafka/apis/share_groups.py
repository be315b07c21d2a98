"""The calls about the members of share groups (KIP-932): their heartbeats, and a description of such groups."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred

from nebula.broker.kafka.apis.assigned_groups import (
    assigned_partitions,
    describe_groups,
    group_of_kind,
    heartbeat_answer,
)
from nebula.broker.kafka.refusals import code_of
from nebula.cluster.access.acls import Operation, Resource
from nebula.cluster.groups import GroupError
from nebula.cluster.groups.assigned import MembershipAnswer
from nebula.cluster.groups.assigned.member import JOINS
from nebula.cluster.groups.consumer.member import TopicIdPartition
from nebula.cluster.groups.share import ShareGroup, ShareHeartbeat, ShareMember
from nebula.cluster.groups.share.group import SIMPLE
from nebula.cluster.groups.share.member import check_share_heartbeat
from nebula.cluster.shares.records import TOPIC
from nebula.levels import SHARE_GROUPS
from nebula.wire import errors

if TYPE_CHECKING:
    from nebula.broker.coordinators.group_shard import GroupShard
    from nebula.broker.kafka.broker import Caller, KafkaBroker
    from nebula.wire.bodies.share_groups import (
        ShareGroupDescribeAnswer,
        ShareGroupDescribeAnswerMembers,
        ShareGroupDescribeRequest,
        ShareGroupHeartbeatAnswer,
        ShareGroupHeartbeatRequest,
    )


async def share_group_heartbeat(
    broker: KafkaBroker, body: ShareGroupHeartbeatRequest, version: int, caller: Caller
) -> ShareGroupHeartbeatAnswer:
    """The call; answered when what it tells the member is committed. The first member makes the topic for the groups' states."""
    name = body["group_id"]
    try:
        ask = _asked(broker, body, caller)
        if not name:
            raise GroupError(errors.INVALID_REQUEST, "GroupId can't be empty.")
        check_share_heartbeat(ask)  # before it is said that there is no such group
        broker.groups.shard(name)
        if ask.epoch == JOINS and broker.cluster.topic(TOPIC) is None:
            await broker.topics.ensure(TOPIC)
        shard = broker.groups.shard(name)
        group = known_group(shard, name) if ask.epoch != JOINS else shard.share_group(name)
    except GroupError as refused:
        return {"error_code": code_of(refused), "error_message": str(refused), "member_id": body["member_id"]}
    done: Deferred[MembershipAnswer[TopicIdPartition]] = Deferred()
    group.heartbeat(ask, broker.groups.now(), done.callback)
    answer = await done
    shard.tidy(group)
    told: ShareGroupHeartbeatAnswer = heartbeat_answer(answer, group)
    return told


def _asked(broker: KafkaBroker, body: ShareGroupHeartbeatRequest, caller: Caller) -> ShareHeartbeat:
    """The request as groups know it. :raises GroupError: it cannot be served."""
    if not broker.cluster.finalized(SHARE_GROUPS):
        text = "Some node of this cluster does not know share groups yet. Finish the upgrade first."
        raise GroupError(errors.UNSUPPORTED_VERSION, text)
    names = body["subscribed_topic_names"]
    for name in names or ():
        if not broker.may(caller, Operation.DESCRIBE, Resource.TOPIC, name):
            text = broker.denied(caller, Operation.DESCRIBE, Resource.TOPIC, name)
            raise GroupError(errors.TOPIC_AUTHORIZATION_FAILED, text)
    topics = frozenset(names) if names is not None else None
    from_start = bool(body.get("from_start")) and not broker.shares.has_start(body["group_id"])
    return ShareHeartbeat(
        body["member_id"],
        body["member_epoch"],
        body["rack_id"],
        topics,
        caller.client_id or "",
        caller.host,
        from_start,
    )


def known_group(shard: GroupShard, name: str) -> ShareGroup:
    """A share group that is there. :raises GroupError: there is none of this name."""
    return group_of_kind(shard, name, ShareGroup, "share")


# ── looking at groups ───────────────────────────────────────────────────────────────────────────────────────────────


def share_group_describe(
    broker: KafkaBroker, body: ShareGroupDescribeRequest, version: int, caller: Caller
) -> ShareGroupDescribeAnswer:
    """The call."""

    def details(group: ShareGroup) -> dict[str, Any]:
        return {"assignor_name": SIMPLE, "members": [_member(broker, member) for member in group.roster]}

    answer: ShareGroupDescribeAnswer = describe_groups(broker, body, caller, ShareGroup, "share", details)
    return answer


def _member(broker: KafkaBroker, member: ShareMember) -> ShareGroupDescribeAnswerMembers:
    return {
        "member_id": member.member_id, "rack_id": member.rack, "member_epoch": member.epoch, "client_id": member.client_id,
        "client_host": member.client_host, "subscribed_topic_names": sorted(member.topics),
        "assignment": assigned_partitions(broker, member.assigned),
    }  # fmt: skip
