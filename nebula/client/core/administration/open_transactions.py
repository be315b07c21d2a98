"""Lists open transactions, with their producers and first offsets, and aborts them (KIP-664).

Two sides know of a transaction: the coordinator of its transactional ID, and the leader of each partition that has its
records. A transaction that only partitions know of is *hanging*: nothing will ever end it.
"""

from collections.abc import Iterable
from typing import TYPE_CHECKING, NamedTuple

from nebula.client.core.connections import apis
from nebula.client.core.connections.cluster import Cluster
from nebula.client.core.connections.connection import Connection
from nebula.client.core.field_texts import fields_in_help
from nebula.client.core.producing.transactions import TransactionalIdCoordinator
from nebula.errors.client import InvalidArgument, from_kafka
from nebula.model import TopicPartition
from nebula.wire import errors

if TYPE_CHECKING:
    from nebula.wire import bodies

COORDINATORS = "__transaction_state"
"""The leaders of this topic's partitions coordinate transactional ids."""
OPEN = "Ongoing", "PrepareCommit", "PrepareAbort"
ABORTED = "PrepareAbort", "CompleteAbort"
HANGING = "Hanging"
QUIET_MS = 60_000
"""A transaction counts as hanging only after this long without a record,
because its coordinator may just have moved."""
PARTITIONS_PER_REQUEST = 500
"""The maximum number of partitions per request, so that the node does not stall while it responds."""


@fields_in_help
class OpenTransaction(NamedTuple):
    """A transaction that is neither committed nor aborted yet."""

    name: str
    """The transactional id; "" if it hangs."""
    state: str
    """Ongoing, PrepareCommit or PrepareAbort; Hanging if no coordinator knows the transaction,
    so that it never ends by itself."""
    producer_id: int
    """The cluster's number for its producer."""
    producer_epoch: int
    """How often the transactional id was taken over, or a transaction aborted."""
    since_ms: int
    """The transaction's start, in milliseconds since 1970. For a hanging one, the time of its last record."""
    timeout_ms: int
    """The transaction timeout, after which the cluster aborts it; -1 for a hanging transaction."""
    partitions: dict[TopicPartition, int]
    """The transaction's first offset in each partition, at which `read_committed` consumers wait;
    -1 if it has no record there yet."""
    coordinator_epoch: int = 0
    """The coordinator's epoch, which is needed to abort a hanging transaction."""


class PartitionTransaction(NamedTuple):
    """A transaction as one partition knows it."""

    tp: TopicPartition
    first: int
    epoch: int
    last_ms: int
    coordinator_epoch: int


async def open_transactions(cluster: Cluster, deadline: float, topic: str | None = None) -> list[OpenTransaction]:
    """All open transactions, or those that have records in a topic; the oldest first."""

    async def ask() -> list[OpenTransaction]:
        await cluster.refresh(None if topic is None else [topic, COORDINATORS])
        names = cluster.metadata.topics if topic is None else [topic]
        by_producer = await _open_in_partitions(cluster, _partitions_by_leader(cluster, names), deadline)
        has_offline_partition = topic is not None and -1 in _leaders(cluster, topic)
        if topic is not None and not by_producer and not has_offline_partition:
            return []
        coordinators = _leaders(cluster, COORDINATORS)
        known = await _open_at_coordinators(cluster, deadline, by_producer)
        uncoordinated = [_hanging(producer, rows) for producer, rows in by_producer.items() if producer not in known]
        now_ms, complete = cluster.environment.wall_ms(), -1 not in coordinators
        candidates = [each for each in uncoordinated if complete and now_ms - each.since_ms >= QUIET_MS]
        # A transaction may have ended before its coordinator was asked, and its records may have old timestamps.
        hanging = await _still_open(cluster, candidates, deadline)
        if hanging and _leaders(cluster, COORDINATORS) != coordinators:
            raise from_kafka(errors.NOT_COORDINATOR, "a transaction coordinator has moved")
        if hanging:
            await _check_sees_all(cluster, deadline)
        found = [*known.values(), *hanging]
        if topic is not None:  # for a partition without a leader, only the coordinator knows
            found = [
                each
                for each in found
                if each.producer_id in by_producer
                or (has_offline_partition and any(tp.topic == topic for tp in each.partitions))
            ]
        if not found and not complete:
            raise from_kafka(errors.COORDINATOR_NOT_AVAILABLE, f"a partition of {COORDINATORS} has no leader")
        return sorted(found, key=lambda each: each.since_ms)

    return await cluster.retried("listing transactions", ask, deadline)


def _leaders(cluster: Cluster, topic: str) -> list[int]:
    known = cluster.metadata.topics.get(topic)
    return [] if known is None or known.error else list(known.leaders)


def _partitions_by_leader(cluster: Cluster, topics: Iterable[str]) -> dict[int, list[TopicPartition]]:
    """The partitions of these topics, grouped by leader. Partitions without a leader are omitted."""
    led: dict[int, list[TopicPartition]] = {}
    for name in sorted(topics):
        for number, leader in enumerate(_leaders(cluster, name)):
            if leader >= 0:
                led.setdefault(leader, []).append(TopicPartition(name, number))
    return led


async def _open_in_partitions(
    cluster: Cluster, led: dict[int, list[TopicPartition]], deadline: float
) -> dict[int, list[PartitionTransaction]]:
    """The partitions that have an open transaction, by producer ID."""
    by_producer: dict[int, list[PartitionTransaction]] = {}
    for leader, partitions in led.items():
        groups = [
            partitions[first : first + PARTITIONS_PER_REQUEST]
            for first in range(0, len(partitions), PARTITIONS_PER_REQUEST)
        ]
        while groups:
            requested = groups.pop()
            request: bodies.DescribeProducersRequest = {
                "topics": [
                    {"name": topic, "partition_indexes": [tp.partition for tp in tps]}
                    for topic, tps in apis.by_topic(requested)
                ]
            }
            response = await cluster.node(leader).call(apis.DESCRIBE_PRODUCERS, request, cluster.timeout(deadline))
            for topic in response.body["topics"]:
                for row in topic["partitions"]:
                    tp = TopicPartition(topic["name"], row["partition_index"])
                    if row["error_code"] == errors.INVALID_REQUEST and len(requested) > 1:
                        groups.append([tp])  # a combined response would be too large
                    elif row["error_code"]:
                        text = f"describing the producers of {tp}: {row['error_message'] or ''}".removesuffix(": ")
                        raise from_kafka(row["error_code"], text)
                    for each in row["active_producers"]:
                        if each["current_txn_start_offset"] >= 0:
                            by_producer.setdefault(each["producer_id"], []).append(_partition_transaction(tp, each))
    return by_producer


async def _still_open(cluster: Cluster, listed: list[OpenTransaction], deadline: float) -> list[OpenTransaction]:
    """Return the listed transactions that are still open at the same offsets, each with only those partitions."""
    if not listed:
        return []
    topics = {tp.topic for each in listed for tp in each.partitions}
    await cluster.refresh([*topics, COORDINATORS])
    if any(-1 in _leaders(cluster, tp.topic)[tp.partition :][:1] for each in listed for tp in each.partitions):
        raise from_kafka(errors.LEADER_NOT_AVAILABLE, "a partition with an open transaction has no leader")
    by_producer, found = await _open_in_partitions(cluster, _partitions_by_leader(cluster, topics), deadline), []
    for each in listed:
        same = {
            row.tp: row.first
            for row in by_producer.get(each.producer_id, ())
            if each.partitions.get(row.tp) == row.first
        }
        if same:
            found.append(each._replace(partitions=same))
    return found


async def _check_sees_all(cluster: Cluster, deadline: float) -> None:
    """:raises NotAuthorised: coordinators may hide transactions from this user, which would then seem to hang."""
    request: bodies.DescribeTransactionsRequest = {"transactional_ids": ["*"]}
    response = await cluster.any_node(apis.DESCRIBE_TRANSACTIONS, request, deadline)
    code = errors.TRANSACTIONAL_ID_AUTHORIZATION_FAILED
    if any(row["error_code"] == code for row in response.body["transaction_states"]):
        raise cluster.refusal(code, "checking whether a transaction hangs", "DESCRIBE", "TRANSACTIONAL_ID", "*")


def _partition_transaction(
    tp: TopicPartition, row: bodies.DescribeProducersResponseActiveProducers
) -> PartitionTransaction:
    return PartitionTransaction(
        tp, row["current_txn_start_offset"], row["producer_epoch"], row["last_timestamp"], row["coordinator_epoch"]
    )


async def _open_at_coordinators(
    cluster: Cluster, deadline: float, by_producer: dict[int, list[PartitionTransaction]]
) -> dict[int, OpenTransaction]:
    """The open transactions that the coordinators know, by producer ID."""
    found: dict[int, OpenTransaction] = {}
    for node in sorted({*_leaders(cluster, COORDINATORS)} - {-1}):
        connection = cluster.node(node)
        filters: bodies.ListTransactionsRequest = {"state_filters": list(OPEN), "producer_id_filters": []}
        listed = (await connection.call(apis.LIST_TRANSACTIONS, filters, cluster.timeout(deadline))).body
        if listed["error_code"]:
            raise from_kafka(listed["error_code"], f"listing transactions of node {node}")
        names: bodies.DescribeTransactionsRequest = {
            "transactional_ids": [row["transactional_id"] for row in listed["transaction_states"]]
        }
        response = await connection.call(apis.DESCRIBE_TRANSACTIONS, names, cluster.timeout(deadline))
        for row in response.body["transaction_states"]:
            if row["error_code"] not in (errors.NONE, errors.TRANSACTIONAL_ID_NOT_FOUND):
                raise from_kafka(row["error_code"], f"describing the transaction of {row['transactional_id']!r}")
            if row["error_code"] or row["transaction_state"] not in OPEN:
                continue  # it is over by now
            first = {each.tp: each.first for each in by_producer.get(row["producer_id"], ())}
            partitions = [
                TopicPartition(topic["topic"], index) for topic in row["topics"] for index in topic["partitions"]
            ]
            found[row["producer_id"]] = OpenTransaction(
                row["transactional_id"],
                row["transaction_state"],
                row["producer_id"],
                row["producer_epoch"],
                row["transaction_start_time_ms"],
                row["transaction_timeout_ms"],
                {tp: first.get(tp, -1) for tp in partitions},
            )
    return found


def _hanging(producer_id: int, rows: list[PartitionTransaction]) -> OpenTransaction:
    return OpenTransaction(
        name="",
        state=HANGING,
        producer_id=producer_id,
        producer_epoch=max(each.epoch for each in rows),
        since_ms=max(each.last_ms for each in rows),
        timeout_ms=-1,
        partitions={each.tp: each.first for each in rows},
        coordinator_epoch=max(0, *(each.coordinator_epoch for each in rows)),
    )


def typed_name(transaction: OpenTransaction) -> str:
    """The name by which a user selects a transaction: its transactional ID or, if it hangs, its producer ID."""
    return transaction.name or str(transaction.producer_id)


def select_for_abort(transactions: Iterable[OpenTransaction], name: str) -> list[OpenTransaction]:
    """The transactions with a `typed_name`. :raises InvalidArgument: there is none, or it cannot be aborted."""
    selected = [each for each in transactions if typed_name(each) == name]
    if not selected:
        raise InvalidArgument(f"no transaction {name!r} is open; `nebula txn list` lists the open transactions")
    if selected[0].state == "PrepareCommit":
        raise InvalidArgument(f"the transaction {name!r} is committed, and cannot be aborted")
    return selected


async def abort_transaction(cluster: Cluster, transaction: OpenTransaction, deadline: float) -> None:
    """Abort a transaction and fence its producer.
    For a hanging transaction, write an abort marker to each of its partitions.

    :raises InvalidArgument: the transaction is committed, or has ended in some other way since it was listed.
    """
    if transaction.state != HANGING:
        return await _take_over(cluster, transaction, deadline)
    # A marker ends whichever transaction of the producer is open, even one that its coordinator is about to commit.
    still_open = await cluster.retried(
        "checking a transaction", lambda: _still_open(cluster, [transaction], deadline), deadline
    )
    if not still_open:
        raise InvalidArgument(f"the transaction of producer {transaction.producer_id} has ended, and was not aborted")
    for tp in still_open[0].partitions:
        marker: bodies.WriteTxnMarkersRequestMarkers = {
            "producer_id": transaction.producer_id,
            "producer_epoch": transaction.producer_epoch,
            "transaction_result": False,
            "topics": [{"name": tp.topic, "partition_indexes": [tp.partition]}],
            "coordinator_epoch": transaction.coordinator_epoch,
        }

        async def end(
            connection: Connection, tp: TopicPartition = tp, marker: bodies.WriteTxnMarkersRequestMarkers = marker
        ) -> None:
            request: bodies.WriteTxnMarkersRequest = {"markers": [marker]}
            response = await connection.call(apis.WRITE_TXN_MARKERS, request, cluster.timeout(deadline))
            code = response.body["markers"][0]["topics"][0]["partitions"][0]["error_code"]
            if code == errors.INVALID_TXN_STATE:
                raise InvalidArgument(
                    f"the transaction in {tp} does not hang, and was not aborted: its coordinator has it open"
                )
            if code:
                raise cluster.refusal(code, f"ending a transaction in {tp}", "ALTER", "CLUSTER", "kafka-cluster")

        await cluster.leader_call(tp, end, deadline)


async def _take_over(cluster: Cluster, transaction: OpenTransaction, deadline: float) -> None:
    """Abort a transaction by taking over its transactional ID.
    That succeeds after a commit too, so the coordinator must first report the abort."""
    coordinator, name, is_aborted = TransactionalIdCoordinator(cluster, transaction.name), transaction.name, False
    body: bodies.InitProducerIdRequest = {
        "transactional_id": name,
        "producer_id": -1,
        "producer_epoch": -1,
        "transaction_timeout_ms": 60_000,
    }
    too_late = f"the transaction of {name!r} was not aborted: it is committed, or has ended since it was listed"

    async def attempt() -> None:
        nonlocal is_aborted
        if not is_aborted:
            request: bodies.DescribeTransactionsRequest = {"transactional_ids": [name]}
            response = await coordinator.call("main", apis.DESCRIBE_TRANSACTIONS, request, cluster.timeout(deadline))
            row = response["transaction_states"][0]
            if row["error_code"]:
                coordinator.refused(row["error_code"])
            state = row["transaction_state"]
            if row["transaction_start_time_ms"] != transaction.since_ms or state not in ("Ongoing", *ABORTED):
                raise InvalidArgument(too_late)
            is_aborted = state in ABORTED
        # For an open transaction, this request begins the abort and gets a retriable error.
        await coordinator.call("main", apis.INIT_PRODUCER_ID, body, cluster.timeout(deadline))
        if not is_aborted:
            raise InvalidArgument(f"{too_late}; its producer is now fenced")

    await cluster.retried(f"aborting the transaction of {name!r}", attempt, deadline)
