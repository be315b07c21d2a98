"""WriteTxnMarkers, by which operators end transactions that hang."""

from typing import Any

from twisted.internet.defer import succeed
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.coordinators.transaction_shard import TransactionShard
from nebula.cluster.access.acls import Operation, Pattern, Resource
from nebula.model import TopicPartition
from nebula.wire import errors
from tests.broker.kafka.test_authorization import GuardedNode, allow
from tests.broker.kafka.test_transactions import TransactionTestCase
from tests.broker.replicas.test_transactions import record, stable, write

TIER = "quick"

HANGING = 99


class MarkerTests(TransactionTestCase):
    """A partition with a transaction of which no coordinator knows."""

    def setUp(self) -> None:
        super().setUp()
        self.replica = self.node.replicas.by_name[TopicPartition("t", 0)]
        write(self.replica, record(HANGING, 0, epoch=3))
        self.node.run()

    def mark(self, *partitions: tuple[str, int], number: int = HANGING, epoch: int = 3, term: int = 1) -> list[int]:
        """Abort a producer's transaction in these partitions; the error of each."""
        marker = {
            "producer_id": number,
            "producer_epoch": epoch,
            "transaction_result": False,
            "coordinator_epoch": term,
            "topics": [{"name": topic, "partition_indexes": [index]} for topic, index in partitions],
        }
        response: Any = self.ask("WriteTxnMarkers", 1, {"markers": [marker]})
        (row,) = response["markers"]
        self.assertEqual(
            (row["producer_id"], [topic["name"] for topic in row["topics"]]), (number, [name for name, _ in partitions])
        )
        return [part["error_code"] for topic in row["topics"] for part in topic["partitions"]]

    def test_a_hanging_transaction(self) -> None:
        """If this failed, `kafka-transactions abort` would not help readers that wait behind a transaction
        indefinitely."""
        self.add(0)
        self.assertEqual(self.publish(b"good"), 0)
        self.end()
        self.assertEqual((self.read(), stable(self.replica)), ([], 0))
        self.assertEqual(self.mark(("t", 0)), [0])
        self.assertEqual((self.read(), stable(self.replica)), ([b"good"], self.replica.high_watermark))

    def test_a_live_transaction(self) -> None:
        """If this failed, an operator's abort would discard a part of a transaction,
        and its producer would commit the rest."""
        self.add(1)
        self.assertEqual(self.publish(b"live", 1), 0)
        live = {"number": self.number, "epoch": self.epoch}
        self.assertEqual(self.mark(("t", 1), ("t", 0), **live), [errors.INVALID_TXN_STATE, 0])
        self.end()
        self.assertEqual(self.read(1), [b"live"])

    def test_a_coordinator_that_does_not_respond(self) -> None:
        """If this failed, a transaction would count as hanging while its coordinator moves."""
        self.patch(TransactionShard, "still_leads", lambda _shard: succeed(False))
        self.assertEqual((self.mark(("t", 0)), stable(self.replica)), ([errors.COORDINATOR_NOT_AVAILABLE], 0))

    def test_refused_markers(self) -> None:
        """If this failed, a mistake of an operator would end another transaction than was meant,
        or nobody would learn of it."""
        unknown = errors.UNKNOWN_TOPIC_OR_PARTITION
        self.assertEqual(
            self.mark(("t", 0), ("t", 7), ("u", 0), epoch=2), [errors.INVALID_PRODUCER_EPOCH, unknown, unknown]
        )
        for nobody in ({"number": -2}, {"epoch": -1}):
            self.assertEqual(self.mark(("t", 0), **nobody), [errors.INVALID_REQUEST])
        self.assertEqual(stable(self.replica), 0)
        self.assertEqual(self.mark(("t", 0), term=5), [0])
        self.assertEqual(self.mark(("t", 0), term=4), [errors.TRANSACTION_COORDINATOR_FENCED])


class HiddenIdTests(SynchronousTestCase):
    def test_a_deny_acl_is_reported(self) -> None:
        """If this failed, `nebula txn list` would call a healthy transaction hanging,
        because it does not see its coordinator's row."""
        node, kind = GuardedNode(), Resource.TRANSACTIONAL_ID

        def code_after(rules) -> int:
            node.submit(rules)
            (row,) = node.answered("DescribeTransactions", 0, {"transactional_ids": ["*"]})["transaction_states"]
            return row["error_code"]

        everything = allow(Operation.DESCRIBE, name="*", kind=kind)
        denials = [
            allow(operation, name=f"{operation.name}-", kind=kind, pattern=Pattern.PREFIXED, allow=False)
            for operation in (Operation.WRITE, Operation.ALL)
        ]
        self.assertEqual(
            [code_after(rule) for rule in (everything, *denials)],
            [errors.TRANSACTIONAL_ID_NOT_FOUND] * 2 + [errors.TRANSACTIONAL_ID_AUTHORIZATION_FAILED],
        )
