"""ShareAcknowledge: what a member of a share group says of the records that it has. ShareFetch may say it, too."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Any, NamedTuple

from twisted.internet.defer import Deferred, succeed

from nebula.broker.kafka.apis.lookup import brokers, current_leader
from nebula.broker.kafka.refusals import CallRefused, code_of
from nebula.broker.kafka.share_sessions import BEGINS, ENDS, MemberKey, TopicIdIndex
from nebula.cluster.access.acls import Operation, Resource
from nebula.cluster.shares import Answer, ShareRefused
from nebula.cluster.shares.partition import MemberAnswers
from nebula.cluster.shares.records import ShareKey
from nebula.levels import FOURTH, SHARE_GROUPS
from nebula.wire import errors

if TYPE_CHECKING:
    from nebula.broker.coordinators.led_share_partition import LedSharePartition
    from nebula.broker.kafka.broker import Caller, KafkaBroker
    from nebula.wire.bodies.share_groups import ShareAcknowledgeAnswer, ShareAcknowledgeRequest

MOVED = frozenset((errors.NOT_LEADER_OR_FOLLOWER, errors.FENCED_LEADER_EPOCH))


class AnswerOutcome(NamedTuple):
    """What came of the answers for one partition."""

    code: int = 0
    text: str | None = None


def member_of(broker: KafkaBroker, body: Any) -> MemberKey:
    """Who asks. :raises CallRefused: the request does not say it, or some node does not know share groups yet."""
    if not broker.cluster.finalized(SHARE_GROUPS):
        text = "Some node of this cluster does not know share groups yet. Finish the upgrade first."
        raise CallRefused(errors.UNSUPPORTED_VERSION, text)
    if not body["group_id"]:
        raise CallRefused(errors.INVALID_REQUEST, "Invalid group id in the request.")
    if not body["member_id"]:
        raise CallRefused(errors.INVALID_REQUEST, "Invalid member id in the request.")
    return MemberKey(body["group_id"], body["member_id"])


def led_partition(broker: KafkaBroker, caller: Caller, group: str, place: TopicIdIndex) -> LedSharePartition:
    """A partition that this node leads, as the group reads it. :raises CallRefused: there is none for this caller."""
    topic = broker.cluster.topic(None, place.topic_id)
    if topic is None:
        raise CallRefused(errors.UNKNOWN_TOPIC_ID)
    if not broker.may(caller, Operation.READ, Resource.TOPIC, topic.name):
        text = broker.denied(caller, Operation.READ, Resource.TOPIC, topic.name)
        raise CallRefused(errors.TOPIC_AUTHORIZATION_FAILED, text)
    return broker.shares.get(ShareKey(group, topic.topic_id, place.number), broker.led(topic, place.number))


async def acknowledge(
    broker: KafkaBroker, caller: Caller, member: MemberKey, topics: Iterable[Any], *, renews: bool
) -> dict[TopicIdIndex, AnswerOutcome]:
    """Take the answers of a request. Those of one partition count together, or not at all. `renews`: it may ask for more time."""
    waits: dict[TopicIdIndex, Deferred[int] | AnswerOutcome] = {}
    for topic in topics:
        for row in topic["partitions"]:
            place = TopicIdIndex(bytes(topic["topic_id"]), row["partition_index"])
            try:
                answers = _answers(row["acknowledgement_batches"], renews)
                if any(each.delay_ms for each in answers) and not broker.cluster.finalized(FOURTH):
                    raise CallRefused(
                        errors.UNSUPPORTED_VERSION, "Some node knows no delays yet. Finish the upgrade first."
                    )
                led = led_partition(broker, caller, member.group, place)
                waits[place] = led.answer(member.member, answers) if answers else succeed(0)
            except (CallRefused, ShareRefused) as refused:
                waits[place] = AnswerOutcome(code_of(refused), str(refused) or None)
    return {
        place: done if isinstance(done, AnswerOutcome) else AnswerOutcome(await done) for place, done in waits.items()
    }


def _answers(batches: Iterable[Any], renews: bool) -> list[MemberAnswers]:
    """:raises CallRefused: they are not in order, or ask for more time where the request has not said so."""
    found: list[MemberAnswers] = []
    for batch in batches:
        row = MemberAnswers(
            batch["first_offset"], batch["last_offset"], batch["acknowledge_types"], batch.get("delay_ms", 0)
        )
        if found and row.first < found[-1].last:
            raise CallRefused(errors.INVALID_REQUEST, f"The answers from offset {row.first} on are not in order.")
        if Answer.RENEW in row.kinds and not renews:
            raise CallRefused(errors.INVALID_REQUEST, "Only a request with IsRenewAck may ask for more time.")
        found.append(row)
    return found


def leader_hint(broker: KafkaBroker, place: TopicIdIndex, code: int) -> Any:
    """The field that says who leads a partition instead."""
    if code not in MOVED:
        return {"leader_id": -1, "leader_epoch": -1}
    return current_leader(broker, broker.cluster.topic(None, place.topic_id), place.number)


def by_topic(rows: Iterable[tuple[TopicIdIndex, Any]]) -> list[Any]:
    """Rows of partitions below their topics."""
    found: dict[bytes, list[Any]] = {}
    for place, row in rows:
        found.setdefault(place.topic_id, []).append(row)
    return [{"topic_id": topic_id, "partitions": parts} for topic_id, parts in found.items()]


async def share_acknowledge(
    broker: KafkaBroker, body: ShareAcknowledgeRequest, version: int, caller: Caller
) -> ShareAcknowledgeAnswer:
    """The call. Epoch -1 ends the session, too."""
    epoch, renews = body["share_session_epoch"], bool(body.get("is_renew_ack"))
    try:
        member = member_of(broker, body)
        if epoch == BEGINS:
            raise CallRefused(errors.INVALID_SHARE_SESSION_EPOCH, "A share session begins with a ShareFetch.")
        broker.share_sessions.of(member, epoch)
    except CallRefused as refused:
        return {"error_code": code_of(refused), "error_message": str(refused) or None, "responses": []}
    told = await acknowledge(broker, caller, member, body["topics"], renews=renews)
    if epoch == ENDS:
        broker.share_sessions.end(member)
    rows = [
        (place, {
            "partition_index": place.number, "error_code": outcome.code, "error_message": outcome.text,
            "current_leader": leader_hint(broker, place, outcome.code),
        })
        for place, outcome in told.items()
    ]  # fmt: skip
    moved = any(outcome.code in MOVED for outcome in told.values())
    return {
        "throttle_time_ms": 0, "error_code": 0, "error_message": None, "responses": by_topic(rows),
        "acquisition_lock_timeout_ms": round(broker.shares.settings(member.group).lock_s * 1000),
        "node_endpoints": brokers(broker, caller) if moved else [],
    }  # fmt: skip
