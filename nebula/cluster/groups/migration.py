"""Migrates a running group between the classic protocol and the consumer protocol.
Its members keep their partitions."""

from typing import Any

from nebula.assignors.protocol import decode_subscription, encode_assignment, has_user_data
from nebula.cluster.groups.assigned.member import JOIN_EPOCH, NEVER, ReconciliationState
from nebula.cluster.groups.classic.group import Group
from nebula.cluster.groups.classic.member import (
    CONSUMER,
    JoinRequest,
    JoinResult,
    SyncResult,
    reads_of,
    topics_of,
)
from nebula.cluster.groups.consumer import ClassicPart, ConsumerGroup, ConsumerHeartbeat, ConsumerMember
from nebula.cluster.groups.group_error import GroupError, GroupReply, answer_if_saved
from nebula.cluster.wrapping import is_later, latest_counter
from nebula.model import DecodeError, TopicPartition
from nebula.wire import errors

STANDARD_ASSIGNORS = ("range", "roundrobin", "sticky", "cooperative-sticky")
"""The assignors whose members need no user data in their assignments.
librdkafka copies that of the subscription there."""


def upgraded_members(before: Group, group: ConsumerGroup, now: float) -> list[ConsumerMember]:
    """Convert a classic group's members for `group`, which replaces it.

    :raises GroupError: their metadata cannot be decoded, or their assignments have user data that would be lost.
    """
    members = []
    for old in before.roster:
        topics = topics_of(old.metadata(before.protocol) or old.protocols[0][1])
        reads = reads_of(old.assignment) if old.assignment else {}
        has_custom_data = before.protocol not in STANDARD_ASSIGNORS and has_user_data(old.assignment)
        if before.protocol_type != CONSUMER or topics is None or reads is None or has_custom_data:
            text = f"Group {before.name} has members that do not use the standard consumer assignors."
            raise GroupError(errors.GROUP_ID_NOT_FOUND, text)
        partitions = group.identified([TopicPartition(topic, number) for topic in reads for number in reads[topic]])
        members.append(
            ConsumerMember(
                old.member_id,
                old.instance_id,
                None,
                old.client_id,
                old.client_host,
                old.rebalance_ms,
                topics=topics,
                classic=ClassicPart(old.session_ms, old.protocols),
                epoch=before.generation,
                previous_epoch=before.generation,
                assigned=dict.fromkeys(partitions, before.generation),
                heard_at=now,
            )
        )
    return members


def classic_record(group: ConsumerGroup, wall_ms: int) -> dict[str, Any]:
    """Build the record of a classic group from a consumer group whose members all use the classic protocol.

    The record has no leader, which tells a coordinator that loads it that the members have yet to rebalance. As in
    Kafka, its generation is the epoch in which the last member of the consumer protocol left: a member of an earlier
    one gets ILLEGAL_GENERATION.
    """
    members = [(member, member.classic) for member in group.roster if member.classic is not None]
    known = [[name for name, _metadata in classic.protocols] for _member, classic in members]
    common = set(known[0]).intersection(*known)
    protocol = next(name for name in known[0] if name in common)
    generation = latest_counter(group.epoch_at_last_leave, *(member.epoch for member, _classic in members))
    rows = [
        {
            "member_id": member.member_id,
            "group_instance_id": member.instance_id,
            "client_id": member.client_id,
            "client_host": member.client_host,
            "rebalance_timeout": member.rebalance_ms,
            "session_timeout": classic.session_ms,
            "subscription": dict(classic.protocols)[protocol],
            "assignment": _assignment(group, member),
        }
        for member, classic in members
    ]
    return {
        "protocol_type": CONSUMER,
        "generation": generation,
        "protocol": protocol,
        "leader": None,
        "current_state_timestamp": wall_ms,
        "members": rows,
    }


def _assignment(group: ConsumerGroup, member: ConsumerMember) -> bytes:
    """A classic member's assignment, in the version of its subscription."""
    assert member.classic is not None
    owned = sorted(group.reads(member).items())
    version = int.from_bytes(member.classic.protocols[0][1][:2])
    return encode_assignment([TopicPartition(topic, number) for topic, numbers in owned for number in numbers], version)


# Members that speak the classic protocol, in a group of the consumer protocol.
# That lets a running group be upgraded one process at a time.
#
# The coordinator computes the assignment. So each JoinGroup gets its response at once, no member is the leader, and
# SyncGroup only returns the member's assignment. When that changes, the responses to its heartbeats ask it to rejoin.


def join_classic(
    group: ConsumerGroup, request: JoinRequest, new_id: str, now: float, reply: GroupReply[JoinResult]
) -> None:
    """Handle a JoinGroup. `new_id`: for a member that has no id yet. :raises GroupError: it may not join."""
    member_id = request.member_id or f"{request.instance_id or request.client_id}-{new_id}"
    heartbeat = _as_heartbeat(group, request, member_id)
    if not request.member_id and request.require_id and request.instance_id is None:
        raise GroupError(errors.MEMBER_ID_REQUIRED, member_id=member_id)
    if request.member_id and request.member_id not in group.members and heartbeat.owned:
        raise GroupError(errors.UNKNOWN_MEMBER_ID)  # others may read its partitions by now
    joined = JoinResult(member_id, group.process_heartbeat(heartbeat, now).epoch, CONSUMER, request.protocols[0][0])
    group.when_saved(answer_if_saved(reply, joined, member_id))


def _as_heartbeat(group: ConsumerGroup, request: JoinRequest, member_id: str) -> ConsumerHeartbeat:
    """Translate a JoinGroup into a heartbeat. :raises GroupError: the coordinator cannot assign to this member."""
    others = [member.classic for member in group.roster if member.classic and member.member_id != member_id]
    common = {name for name, _metadata in request.protocols}.intersection(
        *({name for name, _metadata in classic.protocols} for classic in others)
    )
    if request.protocol_type != CONSUMER or not common:
        raise GroupError(errors.INCONSISTENT_GROUP_PROTOCOL, member_id="")
    name, metadata = request.protocols[0]
    try:
        subscription = decode_subscription(metadata, name)
    except DecodeError as bad:
        raise GroupError(errors.INCONSISTENT_GROUP_PROTOCOL, str(bad)) from bad
    return ConsumerHeartbeat(
        member_id,
        JOIN_EPOCH,
        instance_id=request.instance_id,
        rebalance_ms=request.rebalance_ms,
        topics=frozenset(subscription.topics),
        pattern="",
        owned=group.identified(subscription.owned),
        client_id=request.client_id,
        client_host=request.client_host,
        classic=ClassicPart(request.session_ms, request.protocols),
    )


def _require_member(
    group: ConsumerGroup, member_id: str, instance_id: str | None, generation: int | None
) -> ConsumerMember:
    """Find a classic member. Without a generation, find a member of either protocol, which an operator may remove.

    :raises GroupError: it is unknown, fenced, or of another generation.
    """
    static = group.roster.of_instance(instance_id)
    if static is not None and member_id and static.member_id != member_id:
        raise GroupError(errors.FENCED_INSTANCE_ID)
    member = group.members.get(member_id) if member_id else static
    if member is None or (member.classic is None and generation is not None):
        raise GroupError(errors.UNKNOWN_MEMBER_ID)
    if generation not in (None, member.epoch):
        raise GroupError(errors.ILLEGAL_GENERATION)
    return member


def sync_classic(
    group: ConsumerGroup,
    member_id: str,
    instance_id: str | None,
    generation: int,
    protocol: tuple[str | None, str | None],
    now: float,
    reply: GroupReply[SyncResult],
) -> None:
    """Handle SyncGroup: send the member its assignment. `protocol` is (type, name); older clients send None for both.

    :raises GroupError: the member is not in this generation, or has joined with another protocol.
    """
    member = _require_member(group, member_id, instance_id, generation)
    name = member.classic.protocols[0][0] if member.classic is not None else None
    if protocol[0] not in (None, CONSUMER) or protocol[1] not in (None, name):
        raise GroupError(errors.INCONSISTENT_GROUP_PROTOCOL)
    member.heard_at = now
    group.when_saved(answer_if_saved(reply, SyncResult(CONSUMER, name, _assignment(group, member))))


def heartbeat_classic(
    group: ConsumerGroup, member_id: str, instance_id: str | None, generation: int, now: float
) -> None:
    """Handle a heartbeat. :raises GroupError: the member is not of this generation, or has to join again."""
    member = _require_member(group, member_id, instance_id, generation)
    member.heard_at = now
    if _must_rejoin(group, member):
        if member.revoke_until == NEVER:
            group.start_rebalance_timeout(member, now)
        raise GroupError(errors.REBALANCE_IN_PROGRESS)


def _must_rejoin(group: ConsumerGroup, member: ConsumerMember) -> bool:
    if is_later(group.assignment_epoch, member.epoch) or member.state is ReconciliationState.UNREVOKED:
        return True
    missing = group.target_assignment.get(member.member_id, frozenset()) - member.assigned.keys()
    return member.state is ReconciliationState.UNRELEASED and any(group.roster.free(member, tp) for tp in missing)


def leave_classic(group: ConsumerGroup, member_id: str, instance_id: str | None) -> None:
    """Remove a member that leaves. A static member may be named by its instance id alone.

    :raises GroupError: it is unknown.
    """
    group.remove(_require_member(group, member_id, instance_id, None))
