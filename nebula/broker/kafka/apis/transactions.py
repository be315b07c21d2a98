"""Transactions: what producers ask of the coordinators of their transactional ids, and looking at transactions."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from nebula.broker.kafka.pattern_topics import compile_pattern
from nebula.broker.kafka.refusals import code_of
from nebula.cluster.groups import GroupError
from nebula.cluster.groups.records import TOPIC as GROUPS_TOPIC
from nebula.cluster.topics import INTERNAL
from nebula.cluster.transactions import ProducerEpoch, Transaction, TransactionPartition, TransactionStatus
from nebula.model import NebulaError
from nebula.wire import errors

if TYPE_CHECKING:
    from nebula.broker.kafka.broker import Caller, KafkaBroker
    from nebula.wire.bodies import security, transactions
    from nebula.wire.bodies.core import InitProducerIdAnswer, InitProducerIdRequest

    AddedTopics = list[transactions.AddPartitionsToTxnRequestTopics]
    ResultRow = transactions.AddPartitionsToTxnAnswerResultsByTopicV3AndBelow
    AddedRow = transactions.AddPartitionsToTxnAnswerResultsByPartition

FENCED_SINCE = 2
"""First version of AddPartitionsToTxn, AddOffsetsToTxn and EndTxn whose clients know PRODUCER_FENCED; of InitProducerId it is 4."""
MANY_SINCE = 4
"""First version of AddPartitionsToTxn with several transactions."""
NEXT_EPOCH_SINCE = 5
"""First version of EndTxn whose clients go on with the epoch in the answer."""
LABELS = {status.label: status for status in TransactionStatus}
"""States as ListTransactions filters by them."""


async def init_transactions(broker: KafkaBroker, body: InitProducerIdRequest, version: int) -> InitProducerIdAnswer:
    """InitProducerId with a transactional id: its producer takes the id over, and whoever had it before is fenced."""
    given = ProducerEpoch(body.get("producer_id", -1), body.get("producer_epoch", -1))
    nobody: InitProducerIdAnswer = {"producer_id": -1, "producer_epoch": -1}
    if (given.producer_id == -1) != (given.epoch == -1):
        return {**nobody, "error_code": errors.INVALID_REQUEST}
    try:
        asker = given if given.epoch >= 0 else None
        row = await broker.transactions.begin(body["transactional_id"] or "", body["transaction_timeout_ms"], asker)
    except NebulaError as refused:
        return {**nobody, "error_code": _code(refused, version >= 4)}
    return {"error_code": 0, "producer_id": row.producer_id, "producer_epoch": row.epoch}


def _code(refused: BaseException, knows_fencing: bool) -> int:
    code = code_of(refused)
    return errors.INVALID_PRODUCER_EPOCH if code == errors.PRODUCER_FENCED and not knows_fencing else code


# ── what is in a transaction ────────────────────────────────────────────────────────────────────────────────────────


async def add_partitions_to_txn(
    broker: KafkaBroker, body: transactions.AddPartitionsToTxnRequest, version: int, caller: Caller
) -> transactions.AddPartitionsToTxnAnswer:
    """The call: a producer is about to write to these partitions. From version 4 on brokers make it, about several transactions."""
    if version < MANY_SINCE:
        asker = ProducerEpoch(body["v3_and_below_producer_id"], body["v3_and_below_producer_epoch"])
        name, topics = body["v3_and_below_transactional_id"], body["v3_and_below_topics"]
        rows = await _added(broker, name, asker, topics, version)
        return {"throttle_time_ms": 0, "results_by_topic_v3_and_below": rows}
    answers: list[transactions.AddPartitionsToTxnAnswerResultsByTransaction] = []
    for one in body["transactions"]:
        name, asker = one["transactional_id"], ProducerEpoch(one["producer_id"], one["producer_epoch"])
        rows = await _added(broker, name, asker, one["topics"], version, verify=one["verify_only"])
        answers.append({"transactional_id": name, "topic_results": rows})
    return {"throttle_time_ms": 0, "error_code": 0, "results_by_transaction": answers}


async def _added(
    broker: KafkaBroker, name: str, asker: ProducerEpoch, topics: AddedTopics, version: int, *, verify: bool = False
) -> list[ResultRow]:
    """The answer's rows. If one partition does not exist, none is added, as in Kafka."""
    places = [(topic["name"], index) for topic in topics for index in topic["partitions"]]
    unknown = broker.unknown(meanwhile=errors.COORDINATOR_LOAD_IN_PROGRESS)
    codes = {place: 0 if _exists(broker, place) else unknown for place in places}
    if version < MANY_SINCE:  # only brokers add the cluster's own topics
        codes.update((place, errors.TOPIC_AUTHORIZATION_FAILED) for place in places if place[0] in INTERNAL)
    if any(codes.values()):
        codes = {place: code or errors.OPERATION_NOT_ATTEMPTED for place, code in codes.items()}
    else:
        try:
            if verify:
                await broker.transactions.verify(name, asker, places)
            else:
                await broker.transactions.add(name, asker, places)
        except NebulaError as refused:
            codes = dict.fromkeys(places, _code(refused, version >= FENCED_SINCE))

    def row(topic: str, index: int) -> AddedRow:
        return {"partition_index": index, "partition_error_code": codes[topic, index]}

    return [
        {"name": topic["name"], "results_by_partition": [row(topic["name"], index) for index in topic["partitions"]]}
        for topic in topics
    ]


def _exists(broker: KafkaBroker, place: TransactionPartition) -> bool:
    topic = broker.cluster.topic(place[0])
    return topic is not None and 0 <= place[1] < len(topic.partitions)


async def add_offsets_to_txn(
    broker: KafkaBroker, body: transactions.AddOffsetsToTxnRequest, version: int, caller: Caller
) -> transactions.AddOffsetsToTxnAnswer:
    """The call: a producer is about to commit offsets of a group. They have a partition like all records."""
    if broker.groups.place_of(body["group_id"]) is None:  # librdkafka looks for the group's coordinator only after this
        await broker.topics.ensure(GROUPS_TOPIC)
    place = broker.groups.place_of(body["group_id"])
    asker = ProducerEpoch(body["producer_id"], body["producer_epoch"])
    code = errors.COORDINATOR_NOT_AVAILABLE
    if place is not None:
        try:
            await broker.transactions.add(body["transactional_id"], asker, [(GROUPS_TOPIC, place[0])])
            code = 0
        except NebulaError as refused:
            code = _code(refused, version >= FENCED_SINCE)
    return {"throttle_time_ms": 0, "error_code": code}


async def end_txn(
    broker: KafkaBroker, body: transactions.EndTxnRequest, version: int, caller: Caller
) -> transactions.EndTxnAnswer:
    """The call: answered once it is certain how the transaction ends. Its partitions are told after that."""
    asker = ProducerEpoch(body["producer_id"], body["producer_epoch"])
    try:
        row = await broker.transactions.end(
            body["transactional_id"], asker, body["committed"], version >= NEXT_EPOCH_SINCE
        )
    except NebulaError as refused:
        return {"throttle_time_ms": 0, "error_code": _code(refused, version >= FENCED_SINCE)}
    producer_id, epoch = row.producer
    return {"throttle_time_ms": 0, "error_code": 0, "producer_id": producer_id, "producer_epoch": epoch}


# ── looking at transactions ─────────────────────────────────────────────────────────────────────────────────────────


def describe_transactions(
    broker: KafkaBroker, body: security.DescribeTransactionsRequest, version: int, caller: Caller
) -> security.DescribeTransactionsAnswer:
    """The call: the transactional ids that are asked for, as far as this node coordinates them."""
    return {
        "throttle_time_ms": 0,
        "transaction_states": [_described(broker, name) for name in body["transactional_ids"]],
    }


def _described(broker: KafkaBroker, name: str) -> security.DescribeTransactionsAnswerTransactionStates:
    try:
        known = not name or broker.transactions.place_of(name) is not None or not broker.cluster.caught_up
        row = broker.transactions.shard(name).rows.get(name) if known else None
    except NebulaError as refused:
        return {"transactional_id": name, "error_code": code_of(refused)}
    if row is None:
        return {"transactional_id": name, "error_code": errors.TRANSACTIONAL_ID_NOT_FOUND}
    topics: dict[str, list[int]] = {}
    for topic, index in sorted(row.partitions):
        topics.setdefault(topic, []).append(index)
    return {
        "transactional_id": name, "error_code": 0, "transaction_state": row.status.label, "producer_id": row.producer_id,
        "producer_epoch": row.epoch, "transaction_timeout_ms": row.timeout_ms, "transaction_start_time_ms": row.started_ms,
        "topics": [{"topic": topic, "partitions": indexes} for topic, indexes in topics.items()],
    }  # fmt: skip


def list_transactions(
    broker: KafkaBroker, body: security.ListTransactionsRequest, version: int, caller: Caller
) -> security.ListTransactionsAnswer:
    """The call: the transactional ids that this node coordinates. States that are none are named."""
    strange = [state for state in body["state_filters"] if state not in LABELS]
    if broker.transactions.loading:
        return {
            "error_code": errors.COORDINATOR_LOAD_IN_PROGRESS,
            "unknown_state_filters": strange,
            "transaction_states": [],
        }
    chosen, pattern = dict(_chosen(broker, body)), body.get("transactional_id_pattern")
    try:
        names = compile_pattern(pattern)(list(chosen)) if pattern else chosen
    except GroupError as wrong:
        return {"error_code": wrong.kafka_code, "unknown_state_filters": strange, "transaction_states": []}
    rows: list[security.ListTransactionsAnswerTransactionStates] = [
        {
            "transactional_id": name,
            "producer_id": chosen[name].producer_id,
            "transaction_state": chosen[name].status.label,
        }
        for name in names
        if name in chosen
    ]
    return {"throttle_time_ms": 0, "error_code": 0, "unknown_state_filters": strange, "transaction_states": rows}


def _chosen(broker: KafkaBroker, body: security.ListTransactionsRequest) -> Iterable[tuple[str, Transaction]]:
    states = {LABELS.get(state) for state in body["state_filters"]}
    producers, longer_ms = set(body["producer_id_filters"]), body.get("duration_filter", -1)
    now_ms = broker.wall_ms()
    for shard in broker.transactions.shards():
        for name, row in shard.rows.items():
            lasts = row.status is TransactionStatus.ONGOING or row.status.ending
            if (
                (not states or row.status in states)
                and (not producers or row.producer_id in producers)
                and (longer_ms < 0 or (lasts and now_ms - row.started_ms > longer_ms))
            ):
                yield name, row
