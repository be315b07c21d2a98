"""Share groups on logs that do not only grow: with transactions, and with records that are deleted."""

from typing import Any

from nebula.broker.queues import delivery as share_delivery
from nebula.cluster.commands import EditConfigs
from nebula.cluster.transactions.records import TOPIC as TRANSACTIONS
from nebula.model import TopicPartition
from nebula.records.batch import TRANSACTIONAL
from nebula.records.record import build_batch
from tests.broker.queues.share_group_case import ShareGroupTestCase

TIER = "quick"


class TransactionTests(ShareGroupTestCase):
    """A group with share.isolation.level=read_committed."""

    def setUp(self) -> None:
        super().setUp()
        self.node.create(TRANSACTIONS)
        self.config("share.isolation.level", "read_committed")
        self.beat("a", 0, ["t"])

    def transaction(self, name: str, *values: str) -> dict[str, Any]:
        """Publish records in a transaction that stays open."""
        producer = self.ask("InitProducerId", 5, {"transactional_id": name, "transaction_timeout_ms": 60_000})
        number, epoch = producer["producer_id"], producer["producer_epoch"]
        records = [(None, value.encode(), (), 1000) for value in values]
        batch = build_batch(
            records, producer_id=number, producer_epoch=epoch, base_sequence=0, attributes=TRANSACTIONAL
        )
        data = {"name": "t", "partition_data": [{"index": 0, "records": memoryview(batch)}]}
        body = {"transactional_id": name, "acks": -1, "timeout_ms": 1000, "topic_data": [data]}
        self.assertEqual(self.ask("Produce", 12, body)["responses"][0]["partition_responses"][0]["error_code"], 0)
        return {"transactional_id": name, "producer_id": number, "producer_epoch": epoch}

    def end(self, opened: dict[str, Any], committed: bool) -> None:
        self.assertEqual(self.ask("EndTxn", 5, {**opened, "committed": committed})["error_code"], 0)
        for _ in range(5):
            self.node.step_on()

    def test_committed_only(self) -> None:
        """If this failed, members would get uncommitted records, miss those that are committed late,
        or get them out of order."""
        self.publish("before")
        first, second = self.transaction("x", "aborted"), self.transaction("y", "committed")
        self.publish("behind")
        self.assertEqual(self.got(self.fetch("a", 0)), [("before", 1)])
        self.end(second, True)
        self.assertEqual(self.got(self.fetch("a", 1)), [], "a transaction before it is open")
        self.assertEqual(self.acknowledge("a", 2, (0, 0, [2])), [0])
        self.assertEqual(self.got(self.fetch("b", 0)), [("before", 2)], "others go on meanwhile")
        waits = self.begin("ShareFetch", 2, self.request("a", 3, max_wait_ms=60_000))
        self.assertNoResult(waits)
        self.end(first, False)
        self.assertEqual(self.got(self.successResultOf(waits)), [("committed", 1), ("behind", 1)])
        self.assertEqual(self.acknowledge("a", 4, (2, 3, [1])), [0])
        self.assertEqual(self.acknowledge("b", 1, (0, 0, [1])), [0])
        self.assertEqual(self.got(self.fetch("a", 5)), [])
        self.node.step_on(1)
        self.assertEqual(self.offsets("t"), [("t", 6, 0)], "markers and aborted records are nobody's work")

    def test_enough_committed(self) -> None:
        """If this fails, a member that waits for much gets an empty answer, because a large transaction was aborted."""
        self.publish("one")
        size = len(self.fetch("a", 0)["responses"][0]["partitions"][0]["records"][0])
        waits = self.begin("ShareFetch", 2, self.request("a", 1, min_bytes=2 * size, max_wait_ms=60_000))
        self.end(self.transaction("x", "long " * 100), False)
        self.publish("two")
        self.assertNoResult(waits)
        self.end(self.transaction("y", "three"), True)
        self.assertEqual(self.got(self.successResultOf(waits)), [("two", 1), ("three", 1)])

    def test_much_aborted(self) -> None:
        """If this fails, behind many aborted records, a member waits its whole time for those that are there."""
        self.patch(share_delivery, "MAX_READS", 1)
        self.publish("one")
        self.fetch("a", 0)
        self.end(self.transaction("x", "aborted"), False)
        self.publish("two")
        size = 80  # of one batch at a time
        answers = [self.got(self.fetch("a", epoch, max_bytes=size, max_wait_ms=60_000)) for epoch in (1, 2, 3)]
        self.assertEqual(answers, [[], [], [("two", 1)]])

    def test_a_commit_after_the_same_producers_abort_is_delivered(self) -> None:
        """If this failed, an abort would hide later transactions, or aborted jobs would run by default."""
        self.node.submit(EditConfigs("group", "g", (("share.isolation.level", "delete", None),)))
        for value, committed in (("a", True), ("b", False), ("c", True), ("d", False)):
            self.end(self.transaction("x", value), committed)
        self.assertEqual(self.got(self.fetch("a", 0)), [("a", 1), ("c", 1)])


class DeletionTests(ShareGroupTestCase):
    """Records go while members have them, or before anybody has got them."""

    def setUp(self) -> None:
        super().setUp()
        self.beat("a", 0, ["t"])

    def delete(self, before: int) -> None:
        """Delete records, like retention and DeleteRecords."""
        self.node.replicas.by_name[TopicPartition("t", 0)].follow_start(before)

    def test_out_and_new(self) -> None:
        """If this fails, a group waits for answers about records that are gone, or counts them as work that is left."""
        for value in ("one", "two", "three", "four", "five", "six"):
            self.publish(value)
        self.assertEqual(len(self.got(self.fetch("a", 0, share_acquire_mode=1, max_records=3))), 3)
        self.delete(2)
        self.node.step_on(1)
        self.assertEqual(self.offsets("t"), [("t", 2, 4)])
        self.delete(5)
        self.node.step_on(1)
        self.assertEqual(self.offsets("t"), [("t", 5, 1)])
        self.assertEqual(self.acknowledge("a", 1, (0, 2, [1])), [0], "what is gone is settled")
        self.assertEqual(self.got(self.fetch("a", 2)), [("six", 1)])
        self.assertEqual(self.acknowledge("a", 3, (5, 5, [1])), [0])
        self.assertEqual(self.offsets("t"), [("t", 6, 0)])

    def test_room(self) -> None:
        """If this fails, as many records are out as may be, they are deleted,
        and nobody gets new ones before the locks run out."""
        self.config("share.partition.max.record.locks", "100")
        self.publish(*map(str, range(100)))
        self.publish("new")
        self.assertEqual(len(self.got(self.fetch("a", 0))), 100)
        waits = self.begin("ShareFetch", 2, self.request("b", 0, max_wait_ms=20_000))
        self.assertNoResult(waits)
        self.delete(100)
        self.node.step_on(1)
        self.node.step_on()
        self.assertEqual(self.got(self.successResultOf(waits)), [("new", 1)])

    def test_a_group_without_members(self) -> None:
        """If this fails, the lag of a group whose workers are stopped counts what was deleted."""
        self.publish("one", "two", "three", "four")
        self.fetch("a", 0)
        self.assertEqual(self.acknowledge("a", 1, (1, 2, [1])), [0])
        self.fetch("a", -1)
        self.beat("a", -1)
        self.node.step_on(400)
        self.assertEqual(self.offsets("t"), [("t", 0, 2)])
        self.delete(2)
        self.assertEqual(self.offsets("t"), [("t", 3, 1)], "the third was answered for")
