"""A differential test of a reassignment as clients see it, with Apache Kafka and with Nebula."""

from contextlib import closing

from confluent_kafka import Consumer, Producer
from confluent_kafka import TopicPartition as KafkaPartition
from twisted.trial.unittest import SynchronousTestCase

from nebula.client import NebulaClient
from nebula.model import TopicPartition
from nebula.testing.processes import ProcessCluster, eventually
from tests.system.interop.kafka_broker import KafkaBroker

TIER = "full"
NEEDS = ("java",)
ALSO_TESTS = ("raft", "broker/control")

TP = TopicPartition("orders", 0)
COUNT = 100


class Reassignments:
    """A partition with one replica in a cluster of two nodes, which a group of librdkafka has read to its end."""

    def __init__(self, client: NebulaClient, bootstrap: str) -> None:
        self._client, self._config = client, {"bootstrap.servers": bootstrap, "log_level": 0}
        eventually("two nodes", lambda: len(client.nodes()) == 2)
        client.create_topic(TP.topic, 1, 1)
        client.publish_many(TP.topic, [(None, b"old")] * COUNT)
        self.first = client.leader(*TP).id
        (self.second,) = {node.id for node in client.nodes()} - {self.first}
        with closing(Consumer({**self._config, "group.id": "g", "auto.offset.reset": "earliest"})) as consumer:
            consumer.subscribe([TP.topic])
            assert len(consumer.consume(COUNT, 120)) == COUNT

    def _has_moved(self, goal: list[int]) -> bool:
        replicas = self._client.describe_topic(TP.topic).partitions[0].replicas
        return not self._client.moving() and sorted(replicas) == sorted(goal)

    def move(self, *goal: int) -> dict[str, object]:
        """Reassign the partition, and return its offsets and the group's lag."""
        self._client.move_replicas({TP: list(goal)})
        eventually("the reassignment ends", lambda: self._has_moved(list(goal)), 120)
        with closing(Consumer({**self._config, "group.id": "g"})) as consumer:
            offsets = eventually("the offsets", lambda: consumer.get_watermark_offsets(KafkaPartition(*TP), 30))
            committed = consumer.committed([KafkaPartition(*TP)], 60)[0].offset
        (row,) = self._client.group_lag("g", seconds=True)
        return {"offsets": offsets, "lag": offsets[1] - committed, "group_lag": (row.end, row.lag, row.seconds)}

    def move_while_producing(self, *goal: int) -> dict[str, object]:
        """Reassign the partition under a producer that repeats nothing, and return what became of its records."""
        producer = Producer({**self._config, "enable.idempotence": False, "retries": 0, "linger.ms": 0})
        end, results, sent = self._client.offsets(TP.topic)[0][1], [], 0

        def produce() -> None:
            nonlocal sent
            for _ in range(50):
                producer.produce(TP.topic, b"%d" % sent, on_delivery=lambda error, record: results.append(error))
                producer.poll(0.001)
                sent += 1

        produce()
        producer.flush(60)
        self._client.move_replicas({TP: list(goal)})
        for _ in range(2000):
            produce()
            if self._has_moved(list(goal)):
                break
        producer.flush(60)
        stored = [(record.offset - end, int(record.value)) for record in self._client.consume(*TP, end, until_end=True)]
        return {
            "moved": self._has_moved(list(goal)),
            "errors": {error.name() for error in results if error is not None},
            "once, in order and without gaps": stored == [(number, number) for number in range(sent)],
        }


def play(bootstrap: str) -> list[dict[str, object]]:
    """Add, remove and move a replica of an idle partition. Then add and remove a follower under traffic."""
    with NebulaClient(bootstrap, timeout=120) as client:
        partition = Reassignments(client, bootstrap)
        first, second = partition.first, partition.second
        seen = [partition.move(*goal) for goal in ((first, second), (first,), (second,))]
        return seen + [partition.move_while_producing(*goal) for goal in ((second, first), (second,))]


class ReassignmentTests(SynchronousTestCase):
    def test_offsets_and_lag_are_kafkas(self) -> None:
        """If this failed, batch readers would never reach the end of a moved partition, a group would lag permanently,
        or a change of followers would fail a producer's requests."""
        with closing(KafkaBroker()) as kafka, closing(KafkaBroker(joins=kafka)):
            expected = play("{}:{}".format(*kafka.address))
        with ProcessCluster(2) as cluster:
            self.assertEqual(play(cluster.bootstrap), expected)
        self.assertEqual(expected[2], {"offsets": (0, COUNT), "lag": 0, "group_lag": (COUNT, 0, 0.0)})
        self.assertEqual(expected[3], {"moved": True, "errors": set(), "once, in order and without gaps": True})
