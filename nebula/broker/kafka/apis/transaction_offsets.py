"""TxnOffsetCommit: offsets of a consumer group that count together with a producer's records, or not at all."""

from __future__ import annotations

from typing import TYPE_CHECKING, cast

from twisted.internet.defer import Deferred, maybeDeferred

from nebula.broker.kafka.apis.group_offsets import commit, refused_rows
from nebula.broker.kafka.refusals import code_of, known_code
from nebula.cluster.groups.records import TOPIC as GROUPS_TOPIC
from nebula.cluster.transactions import ProducerEpoch
from nebula.model import NebulaError, TopicPartition
from nebula.wire import errors

if TYPE_CHECKING:
    from nebula.broker.kafka.broker import Caller, KafkaBroker
    from nebula.wire.bodies.groups import (
        OffsetCommitAnswer,
        OffsetCommitAnswerTopics,
        OffsetCommitRequest,
        OffsetCommitRequestTopics,
    )
    from nebula.wire.bodies.transactions import (
        TxnOffsetCommitAnswer,
        TxnOffsetCommitAnswerTopics,
        TxnOffsetCommitRequest,
    )

ADDS_SINCE = 5
"""First version whose clients leave it to the coordinator to add the offsets to the transaction (KIP-890)."""
BEFORE_IDS = 8
"""The version of OffsetCommit whose answer has the same codes."""


async def txn_offset_commit(
    broker: KafkaBroker, body: TxnOffsetCommitRequest, version: int, caller: Caller
) -> TxnOffsetCommitAnswer:
    """The call; answered when the offsets are stored. They can be read once the transaction is committed."""
    name, producer = body["group_id"], ProducerEpoch(body["producer_id"], body["producer_epoch"])
    named: OffsetCommitRequest = {
        "group_id": name, "generation_id_or_member_epoch": body.get("generation_id", -1),
        "member_id": body.get("member_id", ""), "group_instance_id": body.get("group_instance_id"),
        "topics": cast("list[OffsetCommitRequestTopics]", body["topics"]),
    }  # fmt: skip
    try:
        shard = broker.groups.shard(name)
        place = TopicPartition(GROUPS_TOPIC, shard.index)
        await broker.transactions.admit(
            shard.replica, place, body["transactional_id"], producer, add=version >= ADDS_SINCE
        )
    except NebulaError as refused:
        code = code_of(refused)
        if code == errors.PRODUCER_FENCED:  # clients do not know it here
            code = errors.INVALID_PRODUCER_EPOCH
        return _answer(refused_rows(named, known_code("TxnOffsetCommit", version, code)))
    done: Deferred[OffsetCommitAnswer] = maybeDeferred(commit, broker, named, BEFORE_IDS, producer)  # type: ignore[call-overload]
    return _answer((await done)["topics"])


def _answer(topics: list[OffsetCommitAnswerTopics]) -> TxnOffsetCommitAnswer:
    return {"throttle_time_ms": 0, "topics": cast("list[TxnOffsetCommitAnswerTopics]", topics)}
