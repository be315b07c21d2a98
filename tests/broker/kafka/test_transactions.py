"""Transactions through one node: from InitProducerId to what readers of committed records get."""

from typing import Any
from unittest.mock import Mock

from twisted.internet.defer import Deferred, fail
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.coordinators.transaction_coordinators import EXPIRY_CHECK_S, EXPIRY_MS, TIMEOUT_CHECK_S
from nebula.cluster.groups.records import TOPIC as OFFSETS
from nebula.cluster.transactions.records import TOPIC as STATES
from nebula.cluster.transactions.records import read_value
from nebula.model import NotLeading, TopicPartition
from nebula.records.batch import TRANSACTIONAL, walk
from nebula.records.record import build_batch, read_records
from nebula.wire import errors
from tests.support.simulator.broker import ManualBroker, TurnClock

TIER = "quick"

NAME, GROUP = "x", "g"


class TransactionTestCase(SynchronousTestCase):
    """A node with the topic t of two partitions, and one producer with a transactional id.
    Calls have the older dialect's versions."""

    newer = False
    partitions = 2

    def setUp(self) -> None:
        self.wall = 1000
        self.patch(TurnClock, "wall_ms", lambda _clock: self.wall)
        self.node = ManualBroker()
        self.node.create("t", self.partitions)
        for topic in (OFFSETS, STATES):
            self.node.create(topic, 2)
        self.sequence = 0
        self.begin()

    def ask(self, call: str, version: int, body: dict[str, Any]) -> Any:
        outcome = self.node.ask(call, version, body)
        for _ in range(100):
            if not isinstance(outcome, Deferred) or outcome.called:
                break
            self.node.step_on(0.01)
        return self.successResultOf(outcome) if isinstance(outcome, Deferred) else outcome

    @property
    def producer(self) -> dict[str, Any]:
        return {"transactional_id": NAME, "producer_id": self.number, "producer_epoch": self.epoch}

    def init(self, **overrides: Any) -> Any:
        return self.ask("InitProducerId", 5, {"transactional_id": NAME, "transaction_timeout_ms": 60_000, **overrides})

    def begin(self, **options: Any) -> None:
        response = self.init(**options)
        self.assertEqual(response["error_code"], 0)
        self.number, self.epoch, self.sequence = response["producer_id"], response["producer_epoch"], 0

    def add(self, *partitions: int) -> list[int]:
        body = {**self.producer, "topics": [{"name": "t", "partitions": [*partitions]}]}
        response = self.ask("AddPartitionsToTxn", 3, {f"v3_and_below_{name}": value for name, value in body.items()})
        (topic,) = response["results_by_topic_v3_and_below"]
        return [row["partition_error_code"] for row in topic["results_by_partition"]]

    def batch(self, value: bytes, partition: int = 0, *, plain: bool = False) -> dict[str, Any]:
        """A request to publish it."""
        batch = build_batch(
            [(None, value, (), self.wall)],
            producer_id=self.number,
            producer_epoch=self.epoch,
            base_sequence=self.sequence,
            attributes=0 if plain else TRANSACTIONAL,
        )
        return {
            "transactional_id": None if plain else NAME,
            "acks": -1,
            "timeout_ms": 1000,
            "topic_data": [{"name": "t", "partition_data": [{"index": partition, "records": memoryview(batch)}]}],
        }

    def code(self, published: Any) -> int:
        """The error in the response to a publish."""
        return published["responses"][0]["partition_responses"][0]["error_code"]

    def publish(self, value: bytes, partition: int = 0, version: int | None = None, *, plain: bool = False) -> int:
        body = self.batch(value, partition, plain=plain)
        code = self.code(self.ask("Produce", version or (12 if self.newer else 11), body))
        self.sequence += not code
        return code

    def settle(self) -> None:
        """Give the coordinators and the partitions time to agree."""
        for _ in range(5):
            self.node.step_on()

    def end(self, committed: bool = True, version: int | None = None, **overrides: Any) -> int:
        """End the transaction; the markers are there when this returns."""
        version = version or (5 if self.newer else 4)
        response = self.ask("EndTxn", version, {**self.producer, "committed": committed, **overrides})
        if not response["error_code"] and version >= 5:
            self.number, self.epoch, self.sequence = response["producer_id"], response["producer_epoch"], 0
        self.settle()
        return response["error_code"]

    def commit_offset(self, offset: int, *, version: int | None = None, **overrides: Any) -> int:
        if not self.newer:
            self.assertEqual(self.ask("AddOffsetsToTxn", 3, {**self.producer, "group_id": GROUP})["error_code"], 0)
        part = {"partition_index": 0, "committed_offset": offset, "committed_metadata": ""}
        body = {**self.producer, "group_id": GROUP, "generation_id": -1, "member_id": "", **overrides}
        topic = {"topic_id": bytes.fromhex(self.node.cluster.topic("t").topic_id)} if version == 6 else {"name": "t"}
        body["topics"] = [{**topic, "partitions": [part]}]
        response = self.ask("TxnOffsetCommit", version or (5 if self.newer else 3), body)
        return response["topics"][0]["partitions"][0]["error_code"]

    def offset(self, *, stable: bool = False) -> tuple[int, int]:
        """Return the group's committed offset and the error code."""
        topics = [{"name": "t", "partition_indexes": [0]}]
        row = self.ask("OffsetFetch", 7, {"group_id": GROUP, "topics": topics, "require_stable": stable})
        part = row["topics"][0]["partitions"][0]
        return part["committed_offset"], part["error_code"]

    def read(self, partition: int = 0) -> list[bytes]:
        """Return the records that a read_committed consumer gets."""
        part = {"partition": partition, "fetch_offset": 0, "partition_max_bytes": 1 << 20}
        row = self.ask(
            "Fetch",
            11,
            {
                "max_wait_ms": 0,
                "min_bytes": 0,
                "max_bytes": 1 << 20,
                "isolation_level": 1,
                "topics": [{"topic": "t", "partitions": [part]}],
            },
        )["responses"][0]["partitions"][0]
        listed = [
            (transaction["first_offset"], transaction["producer_id"]) for transaction in row["aborted_transactions"]
        ]
        aborted: set[int] = set()
        values = []
        for chunk in row["records"] or ():
            for position, header in walk(chunk):
                aborted |= {number for first, number in listed if first <= header.base_offset}
                if header.is_control:
                    aborted.discard(header.producer_id)
                    listed = [each for each in listed if each[0] > header.base_offset]
                elif header.producer_id not in aborted:
                    values += [record.value or b"" for record in read_records(chunk, position)]
        return values

    def state(self) -> Any:
        return self.ask("DescribeTransactions", 0, {"transactional_ids": [NAME]})["transaction_states"][0]


class CompleteTests(TransactionTestCase):
    """The record of a complete transaction does not have a commit of its own, unless nothing else comes."""

    def logged(self) -> list[list[str]]:
        """The states in the coordinator's log, batch by batch."""
        replica = self.node.transactions.shard(NAME).replica
        chunks = dict.fromkeys(bytes(replica.read(offset, 1)[0]) for offset in range(replica.high_watermark))
        batches = [
            read_records(chunk, position)
            for chunk in chunks
            for position, header in walk(chunk)
            if not header.is_control
        ]
        return [[read_value(bytes(record.value)).status.label for record in batch] for batch in batches]

    def commit(self) -> None:
        """A transaction, up to the moment when its marker is there."""
        self.assertEqual((self.add(0), self.publish(b"a")), ([0], 0))
        self.ask("EndTxn", 4, {**self.producer, "committed": True})
        self.node.step_on(0)
        self.assertEqual(self.state()["transaction_state"], "CompleteCommit")

    def test_the_next_transaction_takes_it_along(self) -> None:
        """If this failed, each transaction would cost a third round of syncs,
        or Kafka's tools would miss a state in the log."""
        self.commit()
        self.add(0)
        self.end(False)
        expected = [["Ongoing"], ["PrepareCommit"], ["CompleteCommit", "Ongoing"], ["PrepareAbort"], ["CompleteAbort"]]
        self.assertEqual(self.logged(), [["Empty"], *expected])

    def test_it_is_lost(self) -> None:
        """If this failed, a coordinator's death right after the markers would leave its transaction
        unfinished, or undo it."""
        self.commit()
        replica = self.node.transactions.shard(NAME).replica
        replica.step_down()
        self.settle()
        replica.members.start_election()
        for _ in range(3):
            self.settle()
        self.assertEqual(self.node.replicas.by_name["t", 0].end.offset, 3)  # the record, and the marker twice
        self.assertEqual(self.logged()[-2:], [["PrepareCommit"], ["CompleteCommit"]])
        self.assertEqual((self.add(0), self.publish(b"b"), self.end(False), self.read()), ([0], 0, 0, [b"a"]))


class OlderDialectTests(TransactionTestCase):
    """The transaction protocol of librdkafka and aiokafka."""

    def test_all_or_nothing(self) -> None:
        """If this failed, readers would get half a transaction, or an aborted one."""
        self.assertEqual(self.add(0, 1), [0, 0])
        self.assertEqual((self.publish(b"a"), self.read()), (0, []))
        self.sequence = 0
        self.publish(b"b", 1)
        self.assertEqual((self.state()["transaction_state"], self.end()), ("Ongoing", 0))
        self.assertEqual((self.read(), self.read(1)), ([b"a"], [b"b"]))
        self.assertEqual(self.state()["transaction_state"], "CompleteCommit")
        self.add(0)
        self.sequence = 1
        self.assertEqual((self.publish(b"c"), self.end(False), self.read()), (0, 0, [b"a"]))

    def test_a_partition_that_was_not_added(self) -> None:
        """If this failed, its records would never get a marker, and readers would wait indefinitely."""
        self.add(0)
        self.assertEqual(self.publish(b"a", 1), errors.TRANSACTION_ABORTABLE)
        self.assertEqual(self.publish(b"a", 1, version=9), errors.INVALID_TXN_STATE)
        self.assertEqual(self.add(0, 7), [errors.OPERATION_NOT_ATTEMPTED, errors.UNKNOWN_TOPIC_OR_PARTITION])

    def test_a_batch_outside(self) -> None:
        """If this failed, a record that belongs to no transaction would be aborted with one."""
        self.add(0)
        self.publish(b"a")
        self.assertEqual(self.publish(b"b", plain=True), errors.INVALID_TXN_STATE)

    def reuse_an_aborted_sequence(self) -> None:
        self.assertEqual((self.add(0), self.publish(b"aborted"), self.end(False), self.add(0)), ([0], 0, 0, [0]))
        self.sequence = 0

    def test_a_reused_sequence_needs_a_new_epoch(self) -> None:
        """If this failed, librdkafka would commit a transaction without its records, or could not recover."""
        self.reuse_an_aborted_sequence()
        row = self.ask("Produce", 9, self.batch(b"a"))["responses"][0]["partition_responses"][0]
        # Without a log start offset, Java's producer would only retry.
        self.assertEqual((row["error_code"], row["log_start_offset"]), (errors.UNKNOWN_PRODUCER_ID, 0))
        self.end(False)
        self.begin(producer_id=self.number, producer_epoch=self.epoch)
        self.assertEqual((self.add(0), self.publish(b"a"), self.end(), self.read()), ([0], 0, 0, [b"a"]))

    def test_no_batch_overtakes_a_reused_sequence(self) -> None:
        """If this failed, librdkafka would take the second batch's success as an acknowledgement of the first."""
        self.reuse_an_aborted_sequence()
        moving = self.patch(self.node.replicas.by_name["t", 0], "append_then", Mock(side_effect=NotLeading()))
        self.assertEqual(self.publish(b"a"), errors.NOT_LEADER_OR_FOLLOWER)
        moving.restore()
        self.sequence = 1
        self.assertEqual(self.publish(b"b"), errors.NOT_LEADER_OR_FOLLOWER)
        self.sequence = 0
        self.assertEqual(self.publish(b"a"), errors.UNKNOWN_PRODUCER_ID)

    def test_a_late_batch(self) -> None:
        """If this failed, a batch that was on its way when its transaction ended would open another,
        which nobody ends."""
        self.add(0)
        self.publish(b"a")
        self.end()
        self.assertEqual(self.publish(b"b"), errors.TRANSACTION_ABORTABLE)
        self.assertEqual(self.read(), [b"a"])

    def test_an_end_while_the_coordinator_is_asked(self) -> None:
        """If this failed, the coordinator's response about one transaction would let a batch open another,
        which nobody ends."""
        self.add(0)
        answered: list[Deferred[None]] = []
        enter = self.node.transactions.enter

        async def late(*args: Any) -> Any:
            listed = await enter(*args)
            answered.append(Deferred())
            if len(answered) == 1:
                await answered[0]
            return listed

        self.patch(self.node.transactions, "enter", late)
        publishing = self.node.ask("Produce", 11, self.batch(b"a"))
        self.settle()
        self.assertEqual((len(answered), self.end(False)), (1, 0))
        answered[0].callback(None)
        self.settle()
        self.assertEqual(self.code(self.successResultOf(publishing)), errors.TRANSACTION_ABORTABLE)

    def test_a_coordinator_that_was_replaced(self) -> None:
        """If this failed, one that does not know that it was replaced would call another transaction committed,
        or let a late batch in."""
        self.add(0)
        shard = self.node.transactions.shard(NAME)
        self.patch(shard.replica, "confirmed", lambda: fail(NotLeading("another node leads")))
        for add in (True, False):
            pending = self.node.transactions._entered(NAME, self.number, self.epoch, [("t", 0)], add)
            self.assertEqual(self.successResultOf(pending), errors.NOT_COORDINATOR)
        self.assertEqual((self.end(), self.end(), self.end(producer_epoch=9)), (0, *[errors.NOT_COORDINATOR] * 2))

    def test_another_producer(self) -> None:
        """If this failed, a program that was replaced would keep writing."""
        self.add(0)
        self.publish(b"a")
        old = self.producer
        self.assertEqual(self.init()["error_code"], errors.CONCURRENT_TRANSACTIONS)
        self.settle()
        self.begin()
        self.assertEqual((self.epoch, self.read()), (old["producer_epoch"] + 2, []))
        for version, code in ((4, errors.PRODUCER_FENCED), (1, errors.INVALID_PRODUCER_EPOCH)):
            self.assertEqual(self.end(version=version, **old), code)
        new, self.epoch, self.sequence = self.epoch, old["producer_epoch"], 1
        self.assertEqual(self.publish(b"b"), errors.INVALID_PRODUCER_EPOCH)
        self.epoch = new

    def test_bad_requests(self) -> None:
        """If this failed, a wrong program would be told something else than by Kafka."""
        self.assertEqual(self.init(transactional_id="")["error_code"], errors.INVALID_REQUEST)
        self.assertEqual(self.init(transaction_timeout_ms=900_001)["error_code"], errors.INVALID_TRANSACTION_TIMEOUT)
        self.assertEqual(self.end(transactional_id="nobody"), errors.INVALID_PRODUCER_ID_MAPPING)
        unknown = self.ask("DescribeTransactions", 0, {"transactional_ids": ["nobody", ""]})["transaction_states"]
        self.assertEqual(
            [row["error_code"] for row in unknown], [errors.TRANSACTIONAL_ID_NOT_FOUND, errors.INVALID_REQUEST]
        )


class NewerDialectTests(TransactionTestCase):
    """The transaction protocol of Java's clients since version 4 (KIP-890)."""

    newer = True

    def test_epochs(self) -> None:
        """If this failed, a batch of one transaction could enter the next."""
        self.assertEqual((self.publish(b"a"), self.end()), (0, 0))
        self.assertEqual((self.epoch, self.publish(b"b"), self.end(False)), (1, 0, 0))
        self.assertEqual((self.epoch, self.read()), (2, [b"a"]))
        self.epoch = 1
        self.assertEqual(self.publish(b"c"), errors.INVALID_PRODUCER_EPOCH)

    def test_the_first_sequence(self) -> None:
        """If this failed, a transaction could be committed without its first batch,
        in a partition that did not know its producer."""
        self.sequence = 2
        self.assertEqual(self.publish(b"c"), errors.OUT_OF_ORDER_SEQUENCE_NUMBER)
        self.sequence = 0
        self.assertEqual((self.publish(b"a"), self.publish(b"b"), self.end()), (0, 0, 0))
        self.assertEqual(self.read(), [b"a", b"b"])

    def test_the_next_one_at_once(self) -> None:
        """If this failed, a producer would get errors whenever it is quicker than the markers."""
        self.publish(b"a")
        response = self.ask("EndTxn", 5, {**self.producer, "committed": True})
        self.epoch, self.sequence = response["producer_epoch"], 0
        self.assertEqual((self.publish(b"b"), self.read()), (0, [b"a"]))


class TimeTests(TransactionTestCase):
    """Timeouts and other changes that need no request."""

    def test_too_late(self) -> None:
        """If this failed, one crashed producer would stop all readers of committed records."""
        self.add(0)
        self.publish(b"a")
        self.wall += 3_600_000  # somebody sets the clock
        self.node.step_on(60 - 2 * TIMEOUT_CHECK_S)
        self.assertEqual(self.state()["transaction_state"], "Ongoing")
        self.node.step_on(3 * TIMEOUT_CHECK_S)
        self.settle()
        self.assertEqual((self.state()["transaction_state"], self.read()), ("CompleteAbort", []))
        self.assertEqual(self.end(version=5), errors.INVALID_TXN_STATE)
        self.begin(producer_id=self.number, producer_epoch=self.epoch)
        self.assertEqual((self.add(0), self.publish(b"b"), self.end(), self.read()), ([0], 0, 0, [b"b"]))

    def test_a_deleted_topic(self) -> None:
        """If this failed, a transaction would never end because one of its topics is gone."""
        self.add(0)
        self.publish(b"a")
        self.ask("DeleteTopics", 5, {"topic_names": ["t"], "timeout_ms": 1000})
        self.assertEqual(self.end(), 0)
        self.settle()
        self.assertEqual(self.state()["transaction_state"], "CompleteCommit")

    def test_ids_expire(self) -> None:
        """If this failed, programs that make an id for each run would fill the coordinators' memory."""
        self.wall += EXPIRY_MS
        self.node.step_on(EXPIRY_CHECK_S)
        self.node.step_on(0.1)
        self.assertEqual(self.state()["error_code"], errors.TRANSACTIONAL_ID_NOT_FOUND)


class OffsetTests(TransactionTestCase):
    """Consumer offsets that are committed atomically with a transaction's records."""

    def plain_commit(self, offset: int) -> None:
        part = {"partition_index": 0, "committed_offset": offset, "committed_metadata": ""}
        self.ask(
            "OffsetCommit",
            2,
            {
                "group_id": GROUP,
                "generation_id_or_member_epoch": -1,
                "member_id": "",
                "topics": [{"name": "t", "partitions": [part]}],
            },
        )

    def reload(self) -> None:
        """The coordinators know only what their logs have."""
        for coordinated in (self.node.groups, self.node.transactions):
            coordinated._led._shards.clear()
            coordinated._changes.is_pending = True
        self.node.step_on()

    def test_with_the_transaction(self) -> None:
        """If this failed, a program would read records again whose results count,
        or never those whose results do not."""
        self.plain_commit(1)
        self.assertEqual(self.commit_offset(5), 0)
        for _ in range(2):
            self.assertEqual((self.offset(), self.offset(stable=True)), ((1, 0), (-1, errors.UNSTABLE_OFFSET_COMMIT)))
            self.reload()
        self.end()
        self.assertEqual(self.offset(stable=True), (5, 0))
        self.commit_offset(9)
        self.end(False)
        for _ in range(2):
            self.assertEqual(self.offset(stable=True), (5, 0))
            self.reload()

    def test_a_plain_commit_after_it(self) -> None:
        """If this failed, a group would go back to an older offset when a transaction ends."""
        self.commit_offset(5)
        self.plain_commit(6)
        self.end()
        self.assertEqual(self.offset(), (6, 0))
        self.commit_offset(5)
        self.plain_commit(7)
        for _ in range(2):
            self.assertEqual((self.offset(), self.offset(stable=True)[1]), ((7, 0), errors.UNSTABLE_OFFSET_COMMIT))
            self.reload()
        self.end()
        for _ in range(2):
            self.assertEqual(self.offset(stable=True), (7, 0))
            self.reload()

    def test_fencing(self) -> None:
        """If this failed, a member that slept through a rebalance would commit for partitions that another one
        reads (KIP-447)."""
        self.assertEqual(self.commit_offset(5, generation_id=3, member_id="m"), errors.ILLEGAL_GENERATION)
        self.assertEqual(self.commit_offset(5, producer_epoch=9), errors.INVALID_PRODUCER_EPOCH)

    def test_by_topic_id(self) -> None:
        """If this failed, an offset of a deleted topic would count for a new topic of its name (KIP-1319)."""
        ids = [bytes.fromhex(self.node.cluster.topic("t").topic_id), b"\1" * 16]
        part = {"partition_index": 0, "committed_offset": 5, "committed_metadata": ""}
        topics = [{"topic_id": topic_id, "partitions": [part]} for topic_id in ids]
        rows = self.ask("TxnOffsetCommit", 6, {**self.producer, "group_id": GROUP, "topics": topics})["topics"]
        codes = {row["topic_id"]: row["partitions"][0]["error_code"] for row in rows}
        self.assertEqual(codes, {ids[0]: 0, ids[1]: errors.UNKNOWN_TOPIC_ID})
        self.assertEqual(self.offset(stable=True), (-1, errors.UNSTABLE_OFFSET_COMMIT))
        self.end(version=5)
        self.assertEqual(self.offset(stable=True), (5, 0))

    def test_fencing_by_version(self) -> None:
        """If this failed, a producer would get a code that it does not know,
        or could not tell a stale member from a missing group."""
        for version, code in ((5, errors.ILLEGAL_GENERATION), (6, errors.GROUP_ID_NOT_FOUND)):
            self.assertEqual(self.commit_offset(5, version=version, generation_id=3, member_id="m"), code)
        epoch = self.ask("ConsumerGroupHeartbeat", 1, {
            "group_id": GROUP, "member_id": "m", "member_epoch": 0, "instance_id": None, "rack_id": None,
            "rebalance_timeout_ms": 60_000,
            "subscribed_topic_names": [], "subscribed_topic_regex": None, "server_assignor": None,
            "topic_partitions": [],
        })["member_epoch"]  # fmt: skip
        for version, code in ((5, errors.ILLEGAL_GENERATION), (6, errors.STALE_MEMBER_EPOCH)):
            codes = [
                self.commit_offset(5, version=version, generation_id=epoch + by, member_id="m") for by in (-1, 0, 1)
            ]
            self.assertEqual(codes, [code, 0, code])

    def test_the_group_stays(self) -> None:
        """If this failed, a tool would not find a group whose only commit was aborted, as it does with Kafka."""
        self.commit_offset(5)
        self.end(False)
        (row,) = self.ask("DescribeGroups", 6, {"groups": [GROUP]})["groups"]
        self.assertEqual((row["error_code"], row["group_state"]), (0, "Empty"))

    def test_topic_deleted_during_the_transaction(self) -> None:
        """If this failed, a group would get an offset for a deleted topic when the transaction commits."""
        self.commit_offset(5)
        self.ask("DeleteTopics", 5, {"topic_names": ["t"], "timeout_ms": 1000})
        self.settle()
        self.assertEqual((self.end(), self.offset(stable=True)), (0, (-1, 0)))
        self.reload()
        self.assertEqual(self.offset(stable=True), (-1, 0))

    def test_group_or_offset_deleted_during_the_transaction(self) -> None:
        """If this failed, a group or an offset that was deleted would come back with its transaction,
        or with the next coordinator."""
        topics = [{"name": "t", "partitions": [{"partition_index": 0}]}]
        for call, body in (
            ("OffsetDelete", {"group_id": GROUP, "topics": topics}),
            ("DeleteGroups", {"groups_names": [GROUP]}),
        ):
            for reloaded in (False, True):
                self.commit_offset(5)
                self.ask(call, 0, body)
                if reloaded:
                    self.reload()
                self.assertEqual(self.offset(stable=True), (-1, 0))
                self.assertEqual((self.end(), self.offset(stable=True)), (0, (-1, 0)))
                self.reload()
                self.assertEqual((self.offset(stable=True), self.node.groups.shard(GROUP).nbytes), ((-1, 0), 0))


class ListTests(TransactionTestCase):
    """The responses to `kafka-transactions list` and `describe`."""

    def listed(self, version: int = 2, **overrides: Any) -> Any:
        body = {"state_filters": [], "producer_id_filters": [], "duration_filter": -1, **overrides}
        response = self.ask("ListTransactions", version, body)
        return response["error_code"] or [row["transactional_id"] for row in response["transaction_states"]]

    def test_filters(self) -> None:
        """If this failed, users would not find the transaction that holds their readers up."""
        self.add(1)
        self.wall += 5000
        self.init(transactional_id="other.7")
        self.assertEqual(sorted(self.listed()), ["other.7", NAME])
        self.assertEqual(self.listed(state_filters=["Ongoing", "Strange"]), [NAME])
        self.assertEqual(self.listed(producer_id_filters=[self.number]), [NAME])
        self.assertEqual((self.listed(duration_filter=4999), self.listed(duration_filter=5000)), ([NAME], []))
        self.assertEqual(self.state()["topics"], [{"topic": "t", "partitions": [1]}])

    def test_partitions_that_old_clients_may_not_add(self) -> None:
        """If this failed, a producer could block all groups' offsets, or get an error code that it does not know."""
        body = {**self.producer, "topics": [{"name": name, "partitions": [0]} for name in (OFFSETS, "t")]}
        response = self.ask("AddPartitionsToTxn", 3, {f"v3_and_below_{name}": value for name, value in body.items()})
        codes = [
            row["results_by_partition"][0]["partition_error_code"] for row in response["results_by_topic_v3_and_below"]
        ]
        self.assertEqual(codes, [errors.TOPIC_AUTHORIZATION_FAILED, errors.OPERATION_NOT_ATTEMPTED])
        offsets = [
            {"name": "t", "partitions": [{"partition_index": 0, "committed_offset": 1, "committed_metadata": None}]}
        ]
        for version, code in ((3, errors.INVALID_TXN_STATE), (4, errors.TRANSACTION_ABORTABLE)):
            response = self.ask("TxnOffsetCommit", version, {**self.producer, "group_id": GROUP, "topics": offsets})
            self.assertEqual(response["topics"][0]["partitions"][0]["error_code"], code)

    def test_patterns(self) -> None:
        """If this failed, a pattern would find other ids than in Kafka, or one client's could stop the node."""
        self.init(transactional_id="other.7")
        for pattern, expected in (
            ("other.*", ["other.7"]),
            (r"other\.7", ["other.7"]),
            ("o.*r.*7", ["other.7"]),
            ("other", []),
            (".", [NAME]),
            (".*7", ["other.7"]),
            ("o.*7.*7", []),
            ("(a+)+b", []),
            (r"^[a-z]+\.\d$", ["other.7"]),
            ("x|y", [NAME]),
            ("(a", errors.INVALID_REGULAR_EXPRESSION),
        ):
            self.assertEqual(self.listed(transactional_id_pattern=pattern), expected, pattern)


class GuardTests(SynchronousTestCase):
    """The coordinators' topic."""

    def test_the_topic_is_created_once(self) -> None:
        """If this failed, the first producer with a transactional id would wait for a topic that nobody makes."""
        node = ManualBroker()
        response = node.ask("FindCoordinator", 4, {"key_type": 1, "coordinator_keys": [NAME]})
        for _ in range(20):
            node.step_on()
        (row,) = self.successResultOf(response)["coordinators"]
        self.assertEqual((row["error_code"], row["node_id"]), (0, 1))
        self.assertIn(TopicPartition(STATES, 0), node.replicas.by_name)

    def test_offsets_before_there_are_groups(self) -> None:
        """If this failed, the first offsets that librdkafka sends in a transaction would wait for a topic
        that nobody makes."""
        node = ManualBroker()
        node.create(STATES)
        body = {"transactional_id": NAME, "producer_id": 1, "producer_epoch": 0, "group_id": GROUP}
        response = node.ask("AddOffsetsToTxn", 3, body)
        for _ in range(5):
            node.step_on()
        self.assertEqual(self.successResultOf(response)["error_code"], errors.INVALID_PRODUCER_ID_MAPPING)
        self.assertIn(TopicPartition(OFFSETS, 0), node.replicas.by_name)
