"""Idempotent producers with several batches in flight, and a leader that refuses one of them."""

import os
import tempfile
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula import wire
from nebula.broker.disk.space import Room, Unlimited
from nebula.broker.kafka.connection import REFUSAL_WINDOW
from nebula.model import START, DiskFull, NotLeading, Position
from nebula.raft import messages as m
from nebula.records import control
from nebula.records.batch import read_header, stamp
from nebula.records.entries import Run
from nebula.records.record import build_batch
from nebula.wire import errors
from tests.broker.replicas.test_hotpath import Leader
from tests.broker.replicas.test_pauses import N2, N3, Three
from tests.support.apis import Api
from tests.support.simulator.threads import SyncsWhenTold

TIER = "quick"


def batch(sequence: int, producer: int = 7, value: bytes = b"v") -> bytearray:
    """One record of an idempotent producer."""
    return build_batch([(None, value, (), 1000)], producer_id=producer, producer_epoch=0, base_sequence=sequence)


class Base(SynchronousTestCase):
    """A leader of three whose first batch of producer 7 is committed."""

    def setUp(self) -> None:
        self.node = Three()
        self.replica = self.node.elect()
        self.publish(0)
        self.node.run()
        self.node.hear(N2, m.AppendReply(1, Position(1, 1), 0))
        self.node.run()

    def publish(self, sequence: int, producer: int = 7) -> Any:
        data = batch(sequence, producer)
        return self.replica.append(memoryview(data), read_header(data))


class TransferTests(Base):
    """The leader hands over."""

    def test_all_in_flight_are_refused_alike(self) -> None:
        """If this failed, librdkafka would get OUT_OF_ORDER_SEQUENCE_NUMBER for the second batch, begin a new epoch,
        and store again what other partitions have of it."""
        self.replica.raft.transfer(N2)
        for sequence in (1, 2, 3):
            self.assertRaises(NotLeading, self.publish, sequence)

    def test_nothing_is_left_in_doubt(self) -> None:
        """If this failed, publishes that a new leader commits would be answered "no leader" at a planned stop,
        and stored twice by clients that are not idempotent."""
        rounds = SyncsWhenTold()
        self.patch(self.node.drain, "_log_syncs", rounds)
        done = self.publish(1)
        self.node.run()
        self.replica.raft.transfer(N2)
        self.node.hear(N2, m.AppendReply(1, Position(1, 2), 0))  # it has everything before the leader's own disk
        self.node.run()
        self.assertNotIn((N2, 1, m.TimeoutNow(1)), self.node.said)
        rounds.end_first()
        self.node.run()
        self.assertIn((N2, 1, m.TimeoutNow(1)), self.node.said)
        self.assertEqual(self.successResultOf(done), 1)


class Crowded(Unlimited):
    """A disk that is full until the test says otherwise."""

    full, room = True, Room.BALLOTS


class PendingTests(SynchronousTestCase):
    """A follower whose disk was full is elected."""

    def test_a_batch_that_waits_for_the_disk_is_deduplicated(self) -> None:
        """If this failed, a retry that comes in the very turn in which there is room again would be
        stored a second time."""
        node = Three()
        original = batch(0)
        stamp(original, 0, 1)
        chunks = (control.term_marker(1, 0, 0), original)
        run = Run(chunks, Position(1, 1), sum(map(len, chunks)))
        node.hear(N2, m.Append(1, START, run, START, 1))
        space = node.drain.space = Crowded()  # in the very turn in which this was to be written
        node.run()
        self.assertEqual((node.replica.log.end(), node.replica.raft.end()), (START, Position(1, 1)))
        while not node.replica.raft.elector.campaign:
            node.now += 0.2
            node.replicas.tick()
            node.run()
        for answer in (m.PreVoteReply(2, True), m.VoteReply(2, True)):
            node.hear(N3, answer)
            node.run()
        self.assertTrue(node.replica.leads)
        space.full, space.room = False, Room.PRODUCERS
        again = batch(0)
        self.assertRaises(DiskFull, node.replica.append, memoryview(again), read_header(again))
        node.replica.touch()
        node.run()
        done = node.replica.append(memoryview(again), read_header(again))
        node.run()
        node.hear(N3, m.AppendReply(2, node.replica.raft.end(), 0))
        node.run()
        self.assertEqual((self.successResultOf(done), node.replica.log.end()), (0, Position(2, 1)))


class ConnectionTests(SynchronousTestCase):
    """The errors for a connection's batches that follow a refused one."""

    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        os.makedirs(os.path.join(folder.name, "partitions"))
        self.leader = Leader(folder.name)
        self.disk_is_full = False
        self.patch(self.leader.drain, "space", self)

    @property
    def full(self) -> bool:
        """The test takes the place of the node's `DiskSpace`."""
        return self.disk_is_full

    @property
    def room(self) -> Room:
        return Room.ACCEPTED if self.disk_is_full else Room.PRODUCERS

    def publish(self, *sequences: int, value: bytes = b"v", **options: Any) -> list[int]:
        """The responses to one batch for each sequence number, sent together."""
        before = len(self.leader.client.answers)
        for sequence in sequences:
            self.leader.publish(batch(sequence, value=value, **options))
        self.leader.run()
        self.leader.acknowledge()
        answers = self.leader.client.answers[before:]
        bodies = [wire.decode_response(Api.Produce, 7, memoryview(answer))[1] for answer in answers]
        return [body["responses"][0]["partition_responses"][0]["error_code"] for body in bodies]

    def refused(self, sequence: int, **options: Any) -> None:
        """One batch meets a full disk, which then has room again."""
        self.disk_is_full = True
        self.assertEqual(self.publish(sequence, **options), [errors.KAFKA_STORAGE_ERROR])
        self.disk_is_full = False

    def test_the_chain_is_refused_alike(self) -> None:
        """If this failed, a batch behind a refused one would get OUT_OF_ORDER_SEQUENCE_NUMBER."""
        self.assertEqual(self.publish(0), [0])
        self.refused(1)
        self.assertEqual(self.publish(2, 3, 4), [errors.KAFKA_STORAGE_ERROR] * 3)
        self.assertEqual(self.publish(1, 2, 3, 4, 5), [0] * 5)
        self.assertEqual(self.leader.client.refused.rows, {})

    def test_a_new_producer(self) -> None:
        """If this failed, a new producer's second batch would be stored without its first, in a partition that others
        have written to; librdkafka then treats the first one as stored, and it is lost."""
        self.assertEqual(self.publish(0), [0])
        self.refused(0, producer=8)
        self.assertEqual(self.publish(1, 2, producer=8), [errors.KAFKA_STORAGE_ERROR] * 2)
        self.assertEqual(self.publish(0, 1, 2, producer=8), [0] * 3)

    def test_a_batch_that_is_refused_for_good(self) -> None:
        """If this failed, good records behind a bad one would be given up with it,
        or stored as if it had been there."""
        self.assertEqual(self.publish(0), [0])
        self.assertEqual(self.publish(1, value=b"x" * 2_000_000), [errors.MESSAGE_TOO_LARGE])
        self.assertEqual(self.publish(2), [errors.OUT_OF_ORDER_SEQUENCE_NUMBER])
        self.assertEqual(self.publish(1, 2), [0, 0])

    def test_a_repetition_that_is_refused(self) -> None:
        """If this failed, a producer's next batch would be refused for a gap that the log does not have."""
        self.assertEqual(self.publish(0), [0])
        self.assertEqual(self.publish(0, value=b"x" * 2_000_000), [errors.MESSAGE_TOO_LARGE])
        self.assertEqual(self.publish(1), [0])

    def test_no_producer_is_refused_permanently(self) -> None:
        """If this failed, a producer whose refused batch was stored by another leader would never get on here."""
        self.refused(0)
        self.assertEqual(self.publish(1), [errors.KAFKA_STORAGE_ERROR])
        self.assertNotEqual(self.publish(1), [errors.KAFKA_STORAGE_ERROR])

    def test_librdkafka_overtakes_a_batch(self) -> None:
        """If this failed, librdkafka would begin a new epoch after a leader change,
        and store its unanswered batches again."""
        self.leader.client.software = "confluent-kafka-python"
        self.assertEqual(self.publish(0), [0])
        self.assertEqual(self.publish(2, 3), [errors.NOT_ENOUGH_REPLICAS] * 2)
        self.assertEqual(self.publish(1, 2, 3), [0] * 3)

    def test_librdkafka_overtakes_its_first_batch(self) -> None:
        """If this failed, librdkafka would treat its first batch as stored, and that would be lost."""
        self.leader.client.software = "librdkafka"
        self.assertEqual(self.publish(1, 2), [errors.NOT_ENOUGH_REPLICAS] * 2)
        self.assertEqual(self.publish(0, 1, 2), [0] * 3)

    def test_librdkafka_repeats_a_gap(self) -> None:
        """If this failed, a producer that was forgotten, or whose earlier batch is gone, would retry indefinitely."""
        self.leader.client.software = "librdkafka"
        self.assertEqual(self.publish(5, 6, 5, 6), [errors.NOT_ENOUGH_REPLICAS] * 2 + [0] * 2)
        self.assertEqual(self.publish(9, 9), [errors.NOT_ENOUGH_REPLICAS, errors.OUT_OF_ORDER_SEQUENCE_NUMBER])

    def test_refusals_are_forgotten(self) -> None:
        """If this failed, one refusal would be remembered for as long as the connection lasts."""
        self.refused(0)
        for _ in range(REFUSAL_WINDOW + 1):
            self.publish(-1, producer=-1)
        self.assertEqual(self.publish(0), [0])
        self.assertFalse(self.leader.client.refused.rows)
