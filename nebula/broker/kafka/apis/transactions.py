"""The transaction APIs: producer IDs, producers' requests to their coordinators, and listing and describing
transactions.

WriteTxnMarkers is for operators who abort hanging transactions, as `kafka-transactions abort` does. Coordinators do not
use it. It refuses to end a transaction that a coordinator knows, whose other partitions could get the opposite marker.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import TYPE_CHECKING

from nebula.broker.control.creation import TopicCreation
from nebula.broker.control.producer_ids import ProducerIds
from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.calls import MarkerRow
from nebula.broker.coordinators.consumer_groups import Coordinators
from nebula.broker.coordinators.transaction_coordinators import TransactionCoordinators
from nebula.broker.kafka.connection import Caller
from nebula.broker.kafka.partition_servers import PartitionServers
from nebula.broker.kafka.pattern_topics import compile_pattern
from nebula.broker.kafka.refusals import code_of
from nebula.broker.security.clients.authorizer import Authorizer
from nebula.cluster.access.acls import Operation, Resource
from nebula.cluster.groups import GroupError
from nebula.cluster.groups.records import TOPIC as GROUPS_TOPIC
from nebula.cluster.topics import INTERNAL
from nebula.cluster.transactions import ProducerEpoch, Transaction, TransactionPartition, TransactionStatus
from nebula.cluster.transactions.transitions import by_topic
from nebula.model import NebulaError
from nebula.wire import bodies, errors

if TYPE_CHECKING:
    AddedTopics = list[bodies.AddPartitionsToTxnRequestTopics]
    ResultRow = bodies.AddPartitionsToTxnResponseResultsByTopicV3AndBelow
    AddedRow = bodies.AddPartitionsToTxnResponseResultsByPartition

FENCED_SINCE = 2
"""First version of AddPartitionsToTxn, AddOffsetsToTxn and EndTxn whose clients know PRODUCER_FENCED;
of InitProducerId it is 4."""
MANY_SINCE = 4
"""First version of AddPartitionsToTxn with several transactions."""
NEXT_EPOCH_SINCE = 5
"""The first version of EndTxn whose clients continue with the epoch from the response."""
LABELS = {status.label: status for status in TransactionStatus}
"""States as ListTransactions filters by them."""


@dataclass(eq=False, repr=False)
class TransactionApi:
    """Handles the APIs for producers and their transactions."""

    cluster: ClusterView
    partitions: PartitionServers
    topics: TopicCreation
    groups: Coordinators
    transactions: TransactionCoordinators
    producer_ids: ProducerIds
    wall_ms: Callable[[], int]
    authorizer: Authorizer

    async def init_producer_id(
        self, body: bodies.InitProducerIdRequest, version: int, caller: Caller
    ) -> bodies.InitProducerIdResponse:
        """Handle InitProducerId. A producer takes over its transactional ID, and the previous owner is fenced.

        Without a transactional ID, each producer gets a new producer ID, whatever ID it sends (some send 0 for none).
        If two producers shared an ID, each one's records could be taken for the other's retries, and be acknowledged
        without being stored.
        """
        name = body["transactional_id"]
        given = ProducerEpoch(body.get("producer_id", -1), body.get("producer_epoch", -1))
        no_producer: bodies.InitProducerIdResponse = {"producer_id": -1, "producer_epoch": -1}
        if (given.producer_id == -1) != (given.epoch == -1):
            return {**no_producer, "error_code": errors.INVALID_REQUEST}
        try:
            if name is None:
                return {"error_code": 0, "producer_id": await self.producer_ids.take(), "producer_epoch": 0}
            row = await self.transactions.begin(
                name, body["transaction_timeout_ms"], given if given.epoch >= 0 else None
            )
        except NebulaError as refused:
            # For COORDINATOR_NOT_AVAILABLE clients look for the coordinator of their transactional id;
            # kafka-python does so forever if it has none.
            code = errors.COORDINATOR_LOAD_IN_PROGRESS if name is None else _code(refused, version >= 4)
            return {**no_producer, "error_code": code}
        return {"error_code": 0, "producer_id": row.producer_id, "producer_epoch": row.epoch}

    async def add_partitions_to_txn(
        self, body: bodies.AddPartitionsToTxnRequest, version: int, caller: Caller
    ) -> bodies.AddPartitionsToTxnResponse:
        """Handle AddPartitionsToTxn, which precedes writes to these partitions. From version 4, brokers send it for
        several transactions.
        """
        if version < MANY_SINCE:
            producer = ProducerEpoch(body["v3_and_below_producer_id"], body["v3_and_below_producer_epoch"])
            name, topics = body["v3_and_below_transactional_id"], body["v3_and_below_topics"]
            rows = await self._add_to_transaction(name, producer, topics, version)
            return {"results_by_topic_v3_and_below": rows}
        responses: list[bodies.AddPartitionsToTxnResponseResultsByTransaction] = []
        for one in body["transactions"]:
            name, producer = one["transactional_id"], ProducerEpoch(one["producer_id"], one["producer_epoch"])
            rows = await self._add_to_transaction(name, producer, one["topics"], version, verify=one["verify_only"])
            responses.append({"transactional_id": name, "topic_results": rows})
        return {"error_code": 0, "results_by_transaction": responses}

    async def _add_to_transaction(
        self, name: str, producer: ProducerEpoch, topics: AddedTopics, version: int, *, verify: bool = False
    ) -> list[ResultRow]:
        """Add the partitions and return the response rows. If one does not exist, none is added, as in Kafka."""
        partitions = [(topic["name"], index) for topic in topics for index in topic["partitions"]]
        unknown = self.partitions.unknown(meanwhile=errors.COORDINATOR_LOAD_IN_PROGRESS)
        codes = {tp: 0 if self._exists(tp) else unknown for tp in partitions}
        if version < MANY_SINCE:  # only brokers add the cluster's own topics
            codes.update((tp, errors.TOPIC_AUTHORIZATION_FAILED) for tp in partitions if tp[0] in INTERNAL)
        if any(codes.values()):
            codes = {tp: code or errors.OPERATION_NOT_ATTEMPTED for tp, code in codes.items()}
        else:
            try:
                if verify:
                    await self.transactions.verify(name, producer, partitions)
                else:
                    await self.transactions.add(name, producer, partitions)
            except NebulaError as refused:
                codes = dict.fromkeys(partitions, _code(refused, version >= FENCED_SINCE))

        def row(topic: str, index: int) -> AddedRow:
            return {"partition_index": index, "partition_error_code": codes[topic, index]}

        return [
            {
                "name": topic["name"],
                "results_by_partition": [row(topic["name"], index) for index in topic["partitions"]],
            }
            for topic in topics
        ]

    def _exists(self, tp: TransactionPartition) -> bool:
        topic = self.cluster.topic(tp[0])
        return topic is not None and 0 <= tp[1] < len(topic.partitions)

    async def add_offsets_to_txn(
        self, body: bodies.AddOffsetsToTxnRequest, version: int, caller: Caller
    ) -> bodies.AddOffsetsToTxnResponse:
        """Handle AddOffsetsToTxn, which precedes a transactional offset commit: add the group's offsets partition to
        the transaction.
        """
        # librdkafka looks for the group's coordinator only after this.
        if self.groups.locate(body["group_id"]) is None:
            await self.topics.ensure(GROUPS_TOPIC)
        location = self.groups.locate(body["group_id"])
        producer = ProducerEpoch(body["producer_id"], body["producer_epoch"])
        code = errors.COORDINATOR_NOT_AVAILABLE
        if location is not None:
            try:
                await self.transactions.add(body["transactional_id"], producer, [(GROUPS_TOPIC, location[0])])
                code = 0
            except NebulaError as refused:
                code = _code(refused, version >= FENCED_SINCE)
        return {"error_code": code}

    async def end_txn(self, body: bodies.EndTxnRequest, version: int, caller: Caller) -> bodies.EndTxnResponse:
        """Handle EndTxn. The response is sent once the outcome is decided; the markers are written afterwards."""
        producer = ProducerEpoch(body["producer_id"], body["producer_epoch"])
        try:
            row = await self.transactions.end(
                body["transactional_id"], producer, body["committed"], version >= NEXT_EPOCH_SINCE
            )
        except NebulaError as refused:
            return {"error_code": _code(refused, version >= FENCED_SINCE)}
        producer_id, epoch = row.producer
        return {"error_code": 0, "producer_id": producer_id, "producer_epoch": epoch}

    def describe_transactions(
        self, body: bodies.DescribeTransactionsRequest, version: int, caller: Caller
    ) -> bodies.DescribeTransactionsResponse:
        """DescribeTransactions: the transactional ids that are asked for, as far as this node coordinates them."""
        return {
            "transaction_states": [self._description_row(name, caller) for name in body["transactional_ids"]],
        }

    def _hides_some(self, caller: Caller) -> bool:
        """Whether a deny ACL hides a transactional ID from the caller."""
        kind = Resource.TRANSACTIONAL_ID
        names = (rule.name for rule in self.authorizer.fresh().rules if rule.resource is kind and not rule.allow)
        return not all(self.authorizer.may(caller, Operation.DESCRIBE, kind, name) for name in names)

    def _description_row(self, name: str, caller: Caller) -> bodies.DescribeTransactionsResponseTransactionStates:
        if name == "*" and self._hides_some(caller):  # the Python client asks so before it calls a transaction hanging
            return {"transactional_id": name, "error_code": errors.TRANSACTIONAL_ID_AUTHORIZATION_FAILED}
        try:
            known = not name or self.transactions.locate(name) is not None or not self.cluster.caught_up
            row = self.transactions.shard(name).rows.get(name) if known else None
        except NebulaError as refused:
            return {"transactional_id": name, "error_code": code_of(refused)}
        if row is None:
            return {"transactional_id": name, "error_code": errors.TRANSACTIONAL_ID_NOT_FOUND}
        return {
            "transactional_id": name,
            "error_code": 0,
            "transaction_state": row.status.label,
            "producer_id": row.producer_id,
            "producer_epoch": row.epoch,
            "transaction_timeout_ms": row.timeout_ms,
            "transaction_start_time_ms": row.started_ms,
            "topics": [
                {"topic": topic, "partitions": indexes}
                for topic, indexes in by_topic(row.partitions).items()
                if self.authorizer.may(caller, Operation.DESCRIBE, Resource.TOPIC, topic)
            ],
        }

    def list_transactions(
        self, body: bodies.ListTransactionsRequest, version: int, caller: Caller
    ) -> bodies.ListTransactionsResponse:
        """Handle ListTransactions for the transactional IDs that this node coordinates.
        Unknown state filters are reported."""
        unknown = [state for state in body["state_filters"] if state not in LABELS]
        if self.transactions.loading:
            return {
                "error_code": errors.COORDINATOR_LOAD_IN_PROGRESS,
                "unknown_state_filters": unknown,
                "transaction_states": [],
            }
        chosen, pattern = dict(self._filter_transactions(body)), body.get("transactional_id_pattern")
        try:
            names = compile_pattern(pattern)(list(chosen)) if pattern else chosen
        except GroupError as wrong:
            return {"error_code": wrong.kafka_code, "unknown_state_filters": unknown, "transaction_states": []}
        rows: list[bodies.ListTransactionsResponseTransactionStates] = [
            {
                "transactional_id": name,
                "producer_id": chosen[name].producer_id,
                "transaction_state": chosen[name].status.label,
            }
            for name in names
            if name in chosen
        ]
        return {"error_code": 0, "unknown_state_filters": unknown, "transaction_states": rows}

    def _filter_transactions(self, body: bodies.ListTransactionsRequest) -> Iterable[tuple[str, Transaction]]:
        states = {LABELS.get(state) for state in body["state_filters"]}
        producers, longer_ms = set(body["producer_id_filters"]), body.get("duration_filter", -1)
        now_ms = self.wall_ms()
        for shard in self.transactions.shards():
            for name, row in shard.rows.items():
                is_open = row.status is TransactionStatus.ONGOING or row.status.ending
                if (
                    (not states or row.status in states)
                    and (not producers or row.producer_id in producers)
                    and (longer_ms < 0 or (is_open and now_ms - row.started_ms > longer_ms))
                ):
                    yield name, row

    async def write_txn_markers(
        self, body: bodies.WriteTxnMarkersRequest, version: int, caller: Caller
    ) -> bodies.WriteTxnMarkersResponse:
        """Handle WriteTxnMarkers for partitions that this node leads. One request covers many transactions."""
        codes: dict[MarkerRow, int] = {}
        responses: list[bodies.WriteTxnMarkersResponseMarkers] = []
        wanted: list[list[tuple[str, list[MarkerRow]]]] = []
        for marker in body["markers"]:
            ending = (
                marker["producer_id"],
                marker["producer_epoch"],
                marker["transaction_result"],
                marker["coordinator_epoch"],
            )
            topics = [
                (t["name"], [(t["name"], index, *ending) for index in t["partition_indexes"]]) for t in marker["topics"]
            ]
            wanted.append(topics)
            codes.update((row, self._refusal(row)) for _name, rows in topics for row in rows)
        codes.update(await self._live_refusals([row for row, code in codes.items() if not code]))
        taken = [row for row, code in codes.items() if not code]
        codes.update(zip(taken, await self.transactions.markers.write(taken), strict=True))
        for marker, topics in zip(body["markers"], wanted, strict=True):
            results: list[bodies.WriteTxnMarkersResponseTopics] = [
                {"name": name, "partitions": [{"partition_index": row[1], "error_code": codes[row]} for row in rows]}
                for name, rows in topics
            ]
            responses.append({"producer_id": marker["producer_id"], "topics": results})
        return {"markers": responses}

    async def _live_refusals(self, rows: list[MarkerRow]) -> dict[MarkerRow, int]:
        """The error codes of the markers whose transactions do not hang, or may not."""
        try:
            live = await self.transactions.open_partitions(sorted({row[2] for row in rows})) if rows else set()
        except NebulaError:
            return dict.fromkeys(rows, errors.COORDINATOR_NOT_AVAILABLE)
        return {row: errors.INVALID_TXN_STATE for row in rows if row[:3] in live}

    def _refusal(self, row: MarkerRow) -> int:
        """The error code that prevents writing a marker; 0 if it may be written."""
        if row[2] < 0 or row[3] < 0:
            return errors.INVALID_REQUEST
        topic = self.cluster.topic(row[0])
        if topic is None or not 0 <= row[1] < len(topic.partitions):
            return self.partitions.unknown(meanwhile=errors.NOT_LEADER_OR_FOLLOWER)
        return 0


def _code(refused: BaseException, knows_fencing: bool) -> int:
    code = code_of(refused)
    return errors.INVALID_PRODUCER_EPOCH if code == errors.PRODUCER_FENCED and not knows_fencing else code
