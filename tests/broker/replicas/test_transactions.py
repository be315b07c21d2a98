"""Transactions in one partition: what readers get of them, what survives restarts, and what a truncation takes back."""

from typing import Any

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.replicas.replica import Replica
from nebula.cluster.producers import CoordinatorFenced, InvalidProducerEpoch, SequenceReused
from nebula.model import NotLeading, Position, TopicPartition
from nebula.raft import messages as m
from nebula.records import control
from nebula.records.batch import TRANSACTIONAL, read_header, stamp, walk
from nebula.records.control import TransactionEnd, end_batch
from nebula.records.entries import Run
from nebula.records.record import build_batch, read_records
from tests.broker.replicas.test_pauses import N2, Three
from tests.broker.upkeep.test_cleaner import Setting
from tests.support.simulator.broker import ManualBroker
from tests.support.simulator.host import ManualHost

TIER = "quick"

READ_COMMITTED = 1


def record(producer: int, sequence: int, *, epoch: int = 0, plain: bool = False, time_ms: int = 1000) -> bytearray:
    """One record of a producer, in its transaction unless it is plain."""
    return build_batch(
        [(b"k", b"%d.%d" % (producer, sequence), (), time_ms)],
        producer_id=producer,
        producer_epoch=epoch,
        base_sequence=sequence,
        attributes=0 if plain else TRANSACTIONAL,
    )


def write(replica: Replica, batch: bytearray) -> Deferred[int]:
    return replica.append(memoryview(batch), read_header(batch))


def finish(replica: Replica, producer: int, *, committed: bool = True, epoch: int = 0, term: int = 1) -> Deferred[int]:
    """End a producer's transaction."""
    done: Deferred[int] = Deferred()
    batch = end_batch(producer, epoch, TransactionEnd(committed, term), 2000)
    replica.appends.end_transaction(batch, lambda at, error: done.errback(error) if error else done.callback(at))
    return done


def stable(replica: Replica) -> int:
    return replica.producers.last_stable(replica.high_watermark)


def aborted(replica: Replica) -> list[tuple[int, int]]:
    """(producer, first offset) of all aborted transactions."""
    return [each[:2] for each in replica.producers.state.transactions.aborted]


class ReaderTests(SynchronousTestCase):
    """What Fetch and ListOffsets answer."""

    def setUp(self) -> None:
        self.node = ManualBroker()
        self.node.create("t")
        self.replica = self.node.replicas.by_name[TopicPartition("t", 0)]

    def write(self, producer: int, sequence: int, **more: Any) -> int:
        done = write(self.replica, record(producer, sequence, **more))
        self.node.run()
        return self.successResultOf(done)

    def finish(self, producer: int, **more: Any) -> int:
        done = finish(self.replica, producer, **more)
        self.node.run()
        return self.successResultOf(done)

    def fetch(self, offset: int, isolation: int = READ_COMMITTED) -> Any:
        part = {"partition": 0, "fetch_offset": offset, "partition_max_bytes": 100_000}
        body = {
            "max_wait_ms": 0,
            "min_bytes": 1,
            "max_bytes": 100_000,
            "isolation_level": isolation,
            "topics": [{"topic": "t", "partitions": [part]}],
        }
        return self.node.ask("Fetch", 11, body)["responses"][0]["partitions"][0]

    def offsets(self, row: Any) -> list[int]:
        """Of the records in an answer, with those that the client leaves out."""
        return [
            each.offset
            for chunk in row["records"] or ()
            for at, header in walk(chunk)
            if not header.is_control
            for each in read_records(chunk, at)
        ]

    def test_an_open_transaction(self) -> None:
        """If this failed, readers would see records that may still be aborted."""
        before = self.write(1, 0, plain=True)
        first = self.write(7, 0)
        behind = self.write(1, 1, plain=True)
        row = self.fetch(0)
        self.assertEqual((row["last_stable_offset"], row["high_watermark"]), (first, behind + 1))
        self.assertEqual((self.offsets(row), row["aborted_transactions"]), ([before], []))
        self.assertEqual(self.offsets(self.fetch(first)), [])
        row = self.fetch(0, isolation=0)
        self.assertEqual((self.offsets(row), row["aborted_transactions"]), ([before, first, behind], None))
        self.finish(7)
        self.assertEqual(self.offsets(self.fetch(first)), [first, behind])

    def test_an_aborted_transaction(self) -> None:
        """If this failed, readers would take aborted records for good ones,
        also where they begin to read in their midst."""
        first, second = self.write(7, 0), self.write(7, 1)
        end = self.finish(7, committed=False)
        self.write(7, 2)
        self.finish(7)
        for offset in (first, second, end):
            self.assertEqual(self.fetch(offset)["aborted_transactions"], [{"producer_id": 7, "first_offset": first}])
        self.assertEqual(self.fetch(end + 1)["aborted_transactions"], [])
        self.assertIsNone(self.fetch(first, isolation=0)["aborted_transactions"])

    def test_nothing_to_read_waits(self) -> None:
        """If this failed, each reader behind an open transaction would ask again and again without a pause."""
        self.write(7, 0)
        part = {"partition": 0, "fetch_offset": 0, "partition_max_bytes": 100_000}
        body = {
            "max_wait_ms": 500,
            "min_bytes": 1,
            "max_bytes": 100_000,
            "isolation_level": READ_COMMITTED,
            "topics": [{"topic": "t", "partitions": [part]}],
        }
        waiting = self.node.ask("Fetch", 11, body)
        self.write(1, 0, plain=True)
        self.assertNoResult(waiting)
        self.finish(7)
        row = self.successResultOf(waiting)["responses"][0]["partitions"][0]
        self.assertEqual(self.offsets(row), [0, 1])

    def list_offset(self, timestamp: int, isolation: int = READ_COMMITTED) -> int:
        body = {
            "replica_id": -1,
            "isolation_level": isolation,
            "topics": [{"name": "t", "partitions": [{"partition_index": 0, "timestamp": timestamp}]}],
        }
        answer = self.node.ask("ListOffsets", 7, body)
        self.node.run()
        offset: int = self.successResultOf(answer)["topics"][0]["partitions"][0]["offset"]
        return offset

    def test_offsets_while_one_is_open(self) -> None:
        """If this failed, a consumer that begins at the end, or at a time,
        would not stand where Kafka lets it (asked)."""
        self.write(1, 0, plain=True, time_ms=1000)
        first = self.write(7, 0, time_ms=2000)
        self.write(1, 1, plain=True, time_ms=3000)
        self.assertEqual([self.list_offset(time) for time in (-1, -2, -3, 500, 1500, 2500)], [first, 0, -1, 0, -1, -1])
        self.assertEqual([self.list_offset(time, 0) for time in (-1, -3, 1500, 2500)], [3, 2, 1, 2])
        self.finish(7)
        self.assertEqual([self.list_offset(time) for time in (-1, 1500, 2500)], [4, 1, 2])

    def test_producers_are_described(self) -> None:
        """If this failed, `kafka-transactions find-hanging` would find none."""
        self.write(7, 0)
        self.finish(7, term=5)
        first = self.write(7, 1)
        self.write(8, 0, plain=True)
        (topic,) = self.node.ask("DescribeProducers", 0, {"topics": [{"name": "t", "partition_indexes": [0]}]})[
            "topics"
        ]
        rows = topic["partitions"][0]["active_producers"]
        found = {row["producer_id"]: (row["coordinator_epoch"], row["current_txn_start_offset"]) for row in rows}
        self.assertEqual(found, {7: (5, first), 8: (-1, -1)})

    def test_who_may_not_end_one(self) -> None:
        """If this failed, a coordinator or a producer that was replaced would decide what the new one has to decide."""
        self.write(7, 0, epoch=3)
        self.assertRaises(InvalidProducerEpoch, finish, self.replica, 7, epoch=2)
        self.finish(7, epoch=3, term=4)
        self.write(7, 1, epoch=3)
        self.assertRaises(CoordinatorFenced, finish, self.replica, 7, epoch=3, term=3)
        self.assertEqual(stable(self.replica), 2)


class LifeTests(SynchronousTestCase):
    """The replica of one node, over restarts."""

    def test_restarts(self) -> None:
        """If this failed, a node that starts would show aborted records, or hold back committed ones for ever."""
        node = ManualHost()
        for saved in (False, True):
            replica = node.replicas.groups.get(1) or node.open(1, segment_bytes=700)
            for sequence in range(6 * saved, 6 + 6 * saved):
                write(replica, record(7, sequence))
                write(replica, record(8, sequence))
                finish(replica, 7, committed=sequence % 2 == 0)
                if sequence == 9:
                    replica.save_soon(1)
            node.run()
            before = stable(replica), aborted(replica), replica.producers.state.transactions.last_ends
            self.assertEqual((before[0], len(before[1])), (1, 3 + 3 * saved))
            node = ManualHost(node.disk)
            again = node.open(1, segment_bytes=700)
            self.assertEqual((stable(again), aborted(again), again.producers.state.transactions.last_ends), before)
        finish(again, 8)
        node.run()
        self.assertEqual(stable(again), again.high_watermark)

    def test_a_reused_sequence_after_a_restart(self) -> None:
        """If this failed, a restarted node would acknowledge a batch as a retry of an aborted one."""
        node = ManualHost()
        replica = node.open(1)
        write(replica, record(7, 0))
        finish(replica, 7, committed=False)
        node.run()
        node = ManualHost(node.disk)
        self.assertRaises(SequenceReused, write, node.open(1), record(7, 0))

    def test_a_log_that_lost_its_beginning(self) -> None:
        """If this failed, retention would leave a transaction open whose first records it has deleted,
        or show aborted ones."""
        here = Setting(0)
        replica = here.replica
        write(replica, record(7, 0))
        write(replica, record(8, 0))
        for number in range(60):
            write(replica, record(9, number, plain=True))
        here.node.run()
        here.delete(40)
        self.assertEqual(stable(replica), 40)
        here.start()
        replica = here.replica
        self.assertGreater(replica.log.start().offset, 2)
        self.assertEqual((stable(replica), set(replica.producers.state.transactions.open)), (40, {7, 8}))
        finish(replica, 7, committed=False)
        finish(replica, 8)
        here.node.run()
        self.assertEqual((stable(replica), aborted(replica)), (replica.high_watermark, [(7, 0)]))

    def test_expiry_keeps_the_aborted_transactions_of_the_log(self):
        """If this failed, read_committed consumers would get aborted records after producers have expired."""
        node = ManualHost()
        replica = node.open(1)
        for producer in (7, 8):
            write(replica, record(producer, 0))
            finish(replica, producer, committed=False)
        node.run()
        replica.begin_at(replica.log.start(), 2, b"", b"")
        for now, known in ((0, {7, 8}), (9, {7, 8}), (10, set())):
            replica.producers.expire(now, 10, high=3)
            self.assertEqual((aborted(replica), replica.producers.state.numbers()), ([(8, 2)], known))
        self.assertEqual(replica.producers.last_stable(3), 2)


class FollowerTests(SynchronousTestCase):
    """A replica that follows, leads, and follows again."""

    def hear(self, term: int, prev: Position, *batches: bytearray, commit: int = 0) -> None:
        """The leader of a term sends these batches behind `prev`."""
        place = prev
        chunks: list[bytearray] = []
        if prev.term < term:
            chunks.append(control.term_marker(term, prev.offset, 0))
            place = Position(term, prev.offset)
        for batch in batches:
            stamp(batch, place.offset, term)
            chunks.append(batch)
            place = Position(term, place.offset + read_header(batch).width)
        self.end = place
        run = Run(tuple(chunks), place, sum(map(len, chunks)))
        self.node.hear(N2, m.Append(term, prev, run, Position(term, commit), 1))
        self.node.run()

    def setUp(self) -> None:
        self.node = Three()
        self.replica = self.node.replica

    def test_a_follower_knows_them(self) -> None:
        """If this failed, a new leader would have a transaction open for ever, and readers would wait for ever."""
        batches = record(7, 0), record(1, 0, plain=True), record(8, 0), end_batch(7, 0, TransactionEnd(False, 2), 5)
        self.hear(1, Position(0, 0), *batches, commit=3)
        self.assertEqual((stable(self.replica), self.replica.high_watermark), (0, 3))
        self.hear(1, self.end, record(1, 1, plain=True), commit=5)
        self.assertEqual((stable(self.replica), aborted(self.replica)), (2, [(7, 0)]))
        self.assertEqual(self.replica.producers.state.transactions.last_ends[7], (2, 3))

    def test_a_follower_tells_reused_sequences_from_retries(self) -> None:
        """If this failed, a new leader would acknowledge a batch as a retry of an aborted one, or reject a retry."""
        self.hear(1, Position(0, 0), record(7, 0), end_batch(7, 0, TransactionEnd(False, 2), 5), record(7, 1), commit=3)
        check = self.replica.producers.state.check
        self.assertRaises(SequenceReused, check, read_header(record(7, 0)))
        self.assertEqual(check(read_header(record(7, 1))).base_offset, 2)

    def test_an_end_that_is_cut_off(self) -> None:
        """If this failed, readers would see a transaction as committed whose end was lost,
        and that may be aborted now."""
        self.hear(1, Position(0, 0), record(7, 0), commit=1)
        before = self.end
        self.hear(1, before, end_batch(7, 1, TransactionEnd(True, 2), 5), record(7, 0, epoch=1), commit=1)
        self.assertEqual(stable(self.replica), 0)
        self.hear(2, before, record(1, 0, plain=True), commit=2)
        self.assertEqual(self.replica.end, self.end)
        self.assertEqual((stable(self.replica), self.replica.high_watermark), (0, 2))
        self.hear(2, self.end, end_batch(7, 0, TransactionEnd(False, 3), 5), commit=3)
        self.assertEqual((stable(self.replica), aborted(self.replica)), (3, [(7, 0)]))

    def test_a_leader_that_is_deposed(self) -> None:
        """If this failed, a transaction would count as ended on a node that led,
        though its end is in no log any more."""
        replica = self.node.elect()
        write(replica, record(7, 0)).addErrback(lambda failure: failure.trap(NotLeading))
        self.node.run()
        self.node.hear(N2, m.AppendReply(1, Position(1, 1), 0))
        self.node.run()
        done = finish(replica, 7)
        self.assertEqual((stable(replica), replica.high_watermark), (0, 1))
        self.hear(2, Position(1, 1), record(1, 0, plain=True), commit=2)  # before the end was written
        self.failureResultOf(done, NotLeading)
        self.assertEqual((stable(replica), replica.high_watermark), (0, 2))
        self.assertEqual(set(replica.producers.state.transactions.open), {7})
