"""Producers that a replica remembers: forgotten in time on every replica, also in what is saved,
and bounded over a node."""

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.kafka.apis import logs
from nebula.broker.replicas.replica import Replica
from nebula.broker.upkeep import producer_expiry
from nebula.broker.upkeep.producer_expiry import INTERVAL_S, ProducerExpiry
from nebula.cluster.config_edits import PRODUCER_EXPIRATION
from nebula.cluster.producers import MAX_BYTES
from nebula.model import TopicPartition
from nebula.records.batch import read_header
from nebula.records.record import build_batch
from nebula.wire import errors
from tests.broker.upkeep.test_cleaner import Setting
from tests.support.simulator.broker import ManualBroker
from tests.support.simulator.disk import SimulatedDisk
from tests.support.simulator.host import ManualHost
from tests.support.tiers import in_tier

TIER = "quick"

DAY = 86_400.0


def publish(node: ManualHost, replica: Replica, producer: int, sequence: int = 0, size: int = 1) -> None:
    """One record, whose timestamp is of 1970: it says nothing of when the producer sent it."""
    data = build_batch([(None, b"v" * size, (), 0)], producer_id=producer, producer_epoch=0, base_sequence=sequence)
    replica.append(memoryview(data), read_header(data))
    node.run()


class ExpiryTests(SynchronousTestCase):
    """Partitions of one node, and its rounds."""

    def setUp(self) -> None:
        self.disk = SimulatedDisk()
        self.node = ManualHost(self.disk)
        self.partitions = [self.node.open(1)]
        self.expiry = ProducerExpiry(Clock())
        self.now = 1000.0
        self.configs: dict[str, str] = {}

    def known(self, number: int = 0) -> frozenset[int]:
        return self.partitions[number].producers.state.numbers()

    def wait(self, seconds: float) -> None:
        """A round every now and then, as in a node that runs."""
        until = self.now + seconds
        while self.now < until:
            self.now = min(until, self.now + max(INTERVAL_S, seconds / 100))
            self.expiry.tick(self.partitions, self.now, self.configs)

    def test_a_silent_producer_is_forgotten(self) -> None:
        """If this failed, producers that come and go would fill the memory of every node, for ever."""
        publish(self.node, self.partitions[0], 7)
        publish(self.node, self.partitions[0], 8)
        self.wait(DAY * 0.7)
        publish(self.node, self.partitions[0], 8, 1)
        self.wait(DAY * 0.2)
        self.assertEqual(self.known(), {7, 8})
        self.wait(DAY * 0.3)
        self.assertEqual(self.known(), {8})
        self.wait(DAY)
        self.assertEqual(self.known(), frozenset())

    def test_the_time_can_be_set(self) -> None:
        """If this failed, `producer.id.expiration.ms` would be taken and have no effect."""
        publish(self.node, self.partitions[0], 7)
        self.wait(3600)
        self.configs = {PRODUCER_EXPIRATION.name: "60000"}
        self.wait(INTERVAL_S)
        self.assertEqual(self.known(), frozenset())

    def test_what_is_written_again_after_a_cut_is_young(self) -> None:
        """If this failed, a replica that gave up a tail would forget the producers that wrote in its place,
        hours too early."""
        replica = self.partitions[0]
        publish(self.node, replica, 7)
        place = replica.log.end()
        for producer in (8, 9):
            publish(self.node, replica, producer)
        self.wait(DAY * 0.9)
        replica.log.truncate(place)
        replica.producers.rebuild()
        self.assertEqual(self.known(), {7})
        data = build_batch([(None, b"v", (), 0)], producer_id=10, producer_epoch=0, base_sequence=0)
        replica.producers.state.append(read_header(data), place._replace(offset=place.offset + 1))
        self.wait(DAY * 0.5)
        self.assertIn(10, self.known())

    def test_a_node_remembers_so_much(self) -> None:
        """If this failed, ten thousand partitions with some producers each would fill the memory; or a few large ones
        would cost the small ones their retries."""
        self.partitions += [self.node.open(group) for group in (2, 3, 4)]
        for number, count in enumerate((5, 40, 100, 90)):
            for producer in range(count):
                publish(self.node, self.partitions[number], producer)
        each = self.partitions[0].producers.state.size // 5
        self.patch(producer_expiry, "MAX_PRODUCER_BYTES", 165 * each)
        self.wait(INTERVAL_S)
        self.assertEqual([len(self.known(number)) for number in range(4)], [5, 40, 60, 60])
        self.assertEqual(self.known(2), set(range(40, 100)))

    @in_tier("gate")
    def test_little_is_saved_for_little_that_is_logged(self) -> None:
        """If this failed, each MiB of a small topic would cost the disk, and the reactor,
        some MiB of producers' state."""
        replica = self.partitions[0]
        for producer in range(2000):
            publish(self.node, replica, producer)
        replica.save_soon(1)
        saved: list[int] = []
        save = replica.log.snapshots.save
        self.patch(
            replica.log.snapshots,
            "save",
            lambda place, state, *at: (saved.append(len(state)), save(place, state, *at)),
        )
        before = replica.log.size_bytes
        for sequence in range(100):
            publish(self.node, replica, 1, 1 + sequence, size=10_000)
            replica.save_soon(1000)
        self.assertGreater(len(saved), 1)
        self.assertLess(sum(saved), replica.log.size_bytes - before)
        self.assertLess(replica.producers.state.size, MAX_BYTES)


class StartTests(SynchronousTestCase):
    """A log whose start moves."""

    def test_who_is_forgotten_stays_so(self) -> None:
        """If this failed, the start record would keep every producer there ever was,
        and give them to each new replica."""
        here = Setting(0)
        for producer in range(100):
            publish(here.node, here.replica, producer)
        here.replica.producers.state.forget(before=60)
        here.delete(80)
        here.start()
        self.assertEqual(here.replica.producers.state.numbers(), set(range(60, 100)))


class ListTests(SynchronousTestCase):
    """DescribeProducers."""

    def test_an_answer_is_bounded(self) -> None:
        """If this failed, one request that names a partition with many producers again and again
        would stop the node."""
        node = ManualBroker()
        node.create("t")
        for producer in range(100):
            publish(node, node.replicas.by_name[TopicPartition("t", 0)], producer)
        self.patch(logs, "MAX_PRODUCERS", 150)
        body = {"topics": [{"name": "t", "partition_indexes": [0] * 1000}]}
        (topic,) = node.ask("DescribeProducers", 0, body)["topics"]
        rows = topic["partitions"]
        self.assertEqual([len(row["active_producers"]) for row in rows], [100, 100, *[0] * 998])
        self.assertEqual({row["error_code"] for row in rows[2:]}, {errors.INVALID_REQUEST})
