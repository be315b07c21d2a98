"""The calls of the consumer protocol (KIP-848): members' heartbeats, and a description of such groups."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred

from nebula.assignors import SERVER_ASSIGNORS
from nebula.broker.coordinators.group_shard import GroupShard
from nebula.broker.kafka.apis.assigned_groups import assigned_partitions, describe_groups, heartbeat_answer
from nebula.broker.kafka.pattern_topics import compile_pattern
from nebula.broker.kafka.refusals import code_of
from nebula.cluster.access.acls import Operation, Resource
from nebula.cluster.groups import GroupError
from nebula.cluster.groups.assigned import MembershipAnswer
from nebula.cluster.groups.assigned.member import JOINS
from nebula.cluster.groups.consumer import ConsumerGroup, ConsumerHeartbeat
from nebula.cluster.groups.consumer.heartbeat import check_heartbeat
from nebula.cluster.groups.consumer.member import ConsumerMember, TopicIdPartition
from nebula.levels import CONSUMER_PROTOCOL
from nebula.wire import errors

if TYPE_CHECKING:
    from nebula.broker.kafka.broker import Caller, KafkaBroker
    from nebula.wire.bodies.consumer_groups import (
        ConsumerGroupDescribeAnswer,
        ConsumerGroupDescribeAnswerMembers,
        ConsumerGroupDescribeRequest,
        ConsumerGroupHeartbeatAnswer,
        ConsumerGroupHeartbeatRequest,
    )


def consumer_group_heartbeat(
    broker: KafkaBroker, body: ConsumerGroupHeartbeatRequest, version: int, caller: Caller
) -> ConsumerGroupHeartbeatAnswer | Deferred[ConsumerGroupHeartbeatAnswer]:
    """The call; answered when what it tells the member is committed."""
    try:
        ask = _asked(broker, body, version, caller)
        if not body["group_id"]:
            raise GroupError(errors.INVALID_REQUEST, "GroupId can't be empty.")
        check_heartbeat(ask, SERVER_ASSIGNORS)  # before it is said that there is no such group
        if ask.pattern:
            compile_pattern(ask.pattern)
        shard = broker.groups.shard(body["group_id"])
        group = _group(shard, body["group_id"], ask)
    except GroupError as refused:
        return {"error_code": code_of(refused), "error_message": str(refused), "member_id": body["member_id"]}
    done: Deferred[ConsumerGroupHeartbeatAnswer] = Deferred()

    def reply(answer: MembershipAnswer[TopicIdPartition]) -> None:
        done.callback(heartbeat_answer(answer, group))

    group.heartbeat(ask, broker.groups.now(), reply)
    member = group.members.get(ask.member_id)
    if member is not None and member.pattern:
        broker.patterns.look(group, member.pattern, caller)
    shard.tidy(group)
    return done


def _asked(broker: KafkaBroker, body: ConsumerGroupHeartbeatRequest, version: int, caller: Caller) -> ConsumerHeartbeat:
    """The request as groups know it. :raises GroupError: it cannot be served."""
    if not broker.cluster.finalized(CONSUMER_PROTOCOL):
        text = "Some node of this cluster does not know the consumer group protocol yet. Finish the upgrade, or set group.protocol=classic."
        raise GroupError(errors.UNSUPPORTED_VERSION, text)
    names, owned = body["subscribed_topic_names"], body["topic_partitions"]
    for name in names or ():
        if not broker.may(caller, Operation.DESCRIBE, Resource.TOPIC, name):
            text = broker.denied(caller, Operation.DESCRIBE, Resource.TOPIC, name)
            raise GroupError(errors.TOPIC_AUTHORIZATION_FAILED, text)
    member_id = body["member_id"]
    if not member_id and version == 0 and body["member_epoch"] == JOINS:
        member_id = broker.groups.new_id()
    places = None
    if owned is not None:
        places = frozenset(
            TopicIdPartition(bytes(row["topic_id"]), number) for row in owned for number in row["partitions"]
        )
    return ConsumerHeartbeat(
        member_id, body["member_epoch"], body["instance_id"], body["rack_id"], body["rebalance_timeout_ms"],
        frozenset(names) if names is not None else None, body.get("subscribed_topic_regex"), body["server_assignor"], places,
        caller.client_id or "", caller.host,
    )  # fmt: skip


def _group(shard: GroupShard, name: str, ask: ConsumerHeartbeat) -> ConsumerGroup:
    """The member's group; a new one only for who joins. :raises GroupError: there is none, or it speaks another protocol."""
    if ask.epoch != JOINS and not isinstance(shard.groups.get(name), ConsumerGroup):
        raise GroupError(errors.GROUP_ID_NOT_FOUND, f"Consumer group {name} not found.")
    return shard.consumer_group(name)


# ── looking at groups ───────────────────────────────────────────────────────────────────────────────────────────────


def consumer_group_describe(
    broker: KafkaBroker, body: ConsumerGroupDescribeRequest, version: int, caller: Caller
) -> ConsumerGroupDescribeAnswer:
    """The call. A group of another protocol is not found, and Java's Admin then asks DescribeGroups."""

    def details(group: ConsumerGroup) -> dict[str, Any]:
        return {"assignor_name": group.assignor, "members": [_member(broker, group, member) for member in group.roster]}

    answer: ConsumerGroupDescribeAnswer = describe_groups(broker, body, caller, ConsumerGroup, "consumer", details)
    return answer


def _member(broker: KafkaBroker, group: ConsumerGroup, member: ConsumerMember) -> ConsumerGroupDescribeAnswerMembers:
    return {
        "member_id": member.member_id, "instance_id": member.instance_id, "rack_id": member.rack, "member_epoch": member.epoch,
        "client_id": member.client_id, "client_host": member.client_host, "subscribed_topic_names": sorted(member.topics),
        "subscribed_topic_regex": member.pattern, "member_type": int(not member.speaks_classic),
        "assignment": assigned_partitions(broker, member.assigned),
        "target_assignment": assigned_partitions(broker, group.goals.get(member.member_id, ())),
    }  # fmt: skip
