"""Transactions for `World`: the server's own state transitions, and a check of the committed records."""

from typing import Any

from nebula import wire
from nebula.cluster.groups import GroupError
from nebula.cluster.transactions import ProducerEpoch, Transaction, TransactionRefused, transitions
from nebula.records.batch import TRANSACTIONAL, read_header
from nebula.records.record import read_records
from nebula.wire import errors
from tests.client.coordinator import Coordinator
from tests.client.world import Body, World
from tests.support.apis import Api


class Transactor:
    """All transactional IDs of a world. It replaces `World.body`, and delegates other requests to it."""

    def __init__(self, world: World, groups: Coordinator | None = None) -> None:
        self.world, self.groups = world, groups
        self.rows: dict[str, Transaction] = {}
        self.committed: list[tuple[str, bytes | None]] = []
        """(topic, value) of all that readers of committed records get."""
        self.calls: list[int] = []
        self.refuse: dict[int, list[int]] = {}
        """By API key: codes for the next requests, which are not carried out."""
        self._open: dict[str, list[tuple[str, bytes | None]]] = {}
        self._offsets: dict[str, dict[tuple[str, str, int], int]] = {}
        if groups is not None:
            groups.unstable = lambda place: any(place in offsets for offsets in self._offsets.values())
        self.markers_at = 0.0
        """Until when a committed transaction is described as lacking its markers."""
        self._ids = 1000
        self._version = 0
        self._node = world.body
        world.body = self.body  # type: ignore[method-assign]

    def body(self, number: int, request: wire.Request) -> Body:
        """Return the body of a node's response."""
        key, body = request.api_key, request.body
        transactional = key in (Api.AddPartitionsToTxn, Api.AddOffsetsToTxn, Api.EndTxn, Api.TxnOffsetCommit) or (
            key in (Api.Produce, Api.InitProducerId) and body["transactional_id"] is not None
        )
        if key == Api.FindCoordinator:
            address = self.world.nodes[1]
            return {"error_code": 0, "node_id": 1, "host": address.host, "port": address.port}
        if key == Api.DescribeTransactions and key not in self.world.answers:
            state = "PrepareCommit" if self.world.loop.now < self.markers_at else "CompleteCommit"
            return {"transaction_states": [{"transaction_state": state}]}
        if not transactional:
            return self._node(number, request)
        self.calls.append(key)
        self._version = request.version
        respond = {
            Api.Produce: self._produce,
            Api.InitProducerId: self._begin,
            Api.AddPartitionsToTxn: self._add,
            Api.AddOffsetsToTxn: self._add_offsets,
            Api.EndTxn: self._end,
            Api.TxnOffsetCommit: self._commit_offsets,
        }[key]
        if self.refuse.get(key):
            return respond(number, body, self.refuse[key].pop(0))
        try:
            return respond(number, body, 0)
        except TransactionRefused as refused:
            return respond(number, body, refused.kafka_code)

    def time_out(self, name: str) -> None:
        """The open transaction took too long."""
        self._over(name, transitions.fence(self.rows[name], 0), False)

    def _over(self, name: str, row: Transaction, committed: bool) -> None:
        self.rows[name] = transitions.complete(row, 0)
        records, offsets = self._open.pop(name, []), self._offsets.pop(name, {})
        if committed:
            self.committed += records
            if self.groups is not None:
                self.groups.offsets.update(offsets)

    def _begin(self, _number: int, body: Body, code: int) -> Body:
        if code:
            return {"error_code": code, "producer_id": -1, "producer_epoch": -1}
        name, producer = body["transactional_id"], ProducerEpoch(body["producer_id"], body["producer_epoch"])
        self._ids += 1
        row = transitions.begin(self.rows.get(name), producer if producer.epoch >= 0 else None, 60_000, 0, self._ids)
        if row.status.ending:
            self._over(name, row, False)
            raise TransactionRefused(errors.CONCURRENT_TRANSACTIONS)
        self.rows[name] = row
        return {"error_code": 0, "producer_id": row.producer_id, "producer_epoch": row.epoch}

    def _add(self, _number: int, body: Body, code: int) -> Body:
        topics = body["v3_and_below_topics"]
        if not code:
            producer = ProducerEpoch(body["v3_and_below_producer_id"], body["v3_and_below_producer_epoch"])
            partitions = [(topic["name"], index) for topic in topics for index in topic["partitions"]]
            self._added(body["v3_and_below_transactional_id"], producer, partitions)
        return {
            "results_by_topic_v3_and_below": [
                {
                    "name": topic["name"],
                    "results_by_partition": [
                        {"partition_index": index, "partition_error_code": code} for index in topic["partitions"]
                    ],
                }
                for topic in topics
            ]
        }

    def _added(self, name: str, asker: ProducerEpoch, partitions: list[tuple[str, int]]) -> None:
        self.rows[name] = transitions.add(self.rows.get(name), asker, partitions, 0)

    def _produce(self, number: int, body: Body, code: int) -> Body:
        name = body["transactional_id"]
        if code:
            return {
                "responses": [
                    {
                        "name": topic["name"],
                        "partition_responses": [
                            {"index": part["index"], "error_code": code, "base_offset": -1}
                            for part in topic["partition_data"]
                        ],
                    }
                    for topic in body["topic_data"]
                ]
            }
        for topic in body["topic_data"]:
            for part in topic["partition_data"]:
                header = read_header(part["records"])
                if not header.attributes & TRANSACTIONAL:
                    raise TransactionRefused(errors.INVALID_TXN_STATE)
                producer = ProducerEpoch(header.producer_id, header.producer_epoch)
                if self._version >= 12:
                    self._added(name, producer, [(topic["name"], part["index"])])
                transitions.verify(self.rows.get(name), producer, [(topic["name"], part["index"])])
        before = {tp: log.end for tp, log in self.world.logs.items()}
        response = self.world._produce(number, body)
        for topic in body["topic_data"]:
            for part in topic["partition_data"]:
                topic_partition = topic["name"], part["index"]
                if topic_partition in before and self.world.logs[topic_partition].end > before[topic_partition]:
                    values = [(topic["name"], record.value) for record in read_records(part["records"])]
                    self._open.setdefault(name, []).extend(values)
        return response

    def _end(self, _number: int, body: Body, code: int) -> Body:
        if code:
            return {"error_code": code}
        name, producer = body["transactional_id"], ProducerEpoch(body["producer_id"], body["producer_epoch"])
        self._ids += 1
        row = transitions.end(
            self.rows.get(name), producer, body["committed"], 0, self._ids, next_epoch=self._version >= 5
        )
        self.rows[name] = row
        if row.status.ending:
            self._over(name, row, body["committed"])
        return {"error_code": 0, "producer_id": row.producer.producer_id, "producer_epoch": row.producer.epoch}

    def _add_offsets(self, _number: int, body: Body, code: int) -> Body:
        if not code:
            producer = ProducerEpoch(body["producer_id"], body["producer_epoch"])
            self._added(body["transactional_id"], producer, [("__consumer_offsets", 0)])
        return {"error_code": code}

    def _commit_offsets(self, _number: int, body: Body, code: int) -> Body:
        assert self.groups is not None
        name, group = body["transactional_id"], self.groups.group(body["group_id"])
        if not code:
            producer = ProducerEpoch(body["producer_id"], body["producer_epoch"])
            if self._version >= 5:
                self._added(name, producer, [("__consumer_offsets", 0)])
            transitions.verify(self.rows.get(name), producer, [("__consumer_offsets", 0)])
        try:
            group.check_commit(
                body["member_id"],
                body["group_instance_id"],
                body["generation_id"],
                self.world.loop.now,
                in_transaction=True,
            )
        except GroupError as refused:
            code = refused.kafka_code
        rows: list[dict[str, Any]] = []
        for topic in body["topics"]:
            for part in topic["partitions"] if not code else ():
                key = group.name, topic["name"], part["partition_index"]
                self._offsets.setdefault(name, {})[key] = part["committed_offset"]
            parts = [{"partition_index": part["partition_index"], "error_code": code} for part in topic["partitions"]]
            rows.append({"name": topic["name"], "partitions": parts})
        return {"topics": rows}
