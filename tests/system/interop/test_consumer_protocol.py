"""librdkafka's consumers with `group.protocol=consumer` (KIP-848), as Kafka's clients advise, against real nodes."""

from typing import Any

from confluent_kafka import Consumer, Producer
from confluent_kafka.admin import AdminClient, NewTopic
from twisted.trial.unittest import SynchronousTestCase

from nebula.testing.processes import eventually
from tests.support.shared_clusters import NO_GROUP_DELAYS, fresh, shared

TIER = "gate"


class ConsumerProtocolTests(SynchronousTestCase):
    """Members that come and go."""

    def setUp(self) -> None:
        self.cluster = shared("clients", 3, NO_GROUP_DELAYS)
        self.servers = {"bootstrap.servers": self.cluster.bootstrap, "log_level": 0}
        self.values: list[bytes] = []
        """What the consumers have read."""

    def topic(self) -> str:
        topic = fresh("shared")
        admin = AdminClient(self.servers)
        admin.create_topics([NewTopic(topic, 4, 3)])[topic].result(30)
        return topic

    def produce(self, topic: str, word: str) -> set[bytes]:
        """Five records for each partition."""
        producer = Producer(self.servers)
        values = [f"{word} {number}".encode() for number in range(20)]
        for number, value in enumerate(values):
            producer.produce(topic, value, partition=number % 4)
        self.assertEqual(producer.flush(30), 0)
        return set(values)

    def join(self, group: str, topic: str, **overrides: Any) -> Consumer:
        config = {"group.id": group, "group.protocol": "consumer", "auto.offset.reset": "earliest"}
        consumer = Consumer({**self.servers, **config, **overrides})
        self.addCleanup(consumer.close)
        consumer.subscribe([topic])
        return consumer

    def read(self, *consumers: Consumer) -> None:
        """Read the available records."""
        for consumer in consumers:
            for message in consumer.consume(100, 0.05):
                self.assertIsNone(message.error())
                self.values.append(message.value() or b"")

    def wait_for(self, values: set[bytes], *consumers: Consumer) -> None:
        """Read until all of these are read."""

        def done() -> bool:
            self.read(*consumers)
            return values <= set(self.values)

        eventually("all values are read", done, 60)

    def wait_for_shares(self, shares: list[int], *consumers: Consumer) -> None:
        """Read until the consumers have so many partitions each, and none has two readers."""

        def done() -> bool:
            self.read(*consumers)
            # A partition may go from one member to the next between two questions.
            # So each is asked twice: what did it have all the time?
            before, now = ([{tp.partition for tp in consumer.assignment()} for consumer in consumers] for _ in range(2))
            kept = [old & has for old, has in zip(before, now, strict=True)]
            self.assertEqual(sum(map(len, kept)), len(set().union(*kept)), "two members read one partition")
            return [len(partitions) for partitions in kept] == shares

        eventually(f"{shares} partitions", done, 60)

    def test_members_share_the_partitions(self) -> None:
        """If this failed, such consumers would read nothing, or two of them the same."""
        topic, group = self.topic(), fresh("new")
        before = self.produce(topic, "before")
        first = self.join(group, topic)
        self.wait_for(before, first)
        second = self.join(group, topic)
        self.wait_for_shares([2, 2], first, second)
        self.wait_for(self.produce(topic, "shared"), first, second)
        first.close()
        self.wait_for_shares([4], second)
        self.wait_for(self.produce(topic, "after"), second)
        self.assertEqual(len(self.values), 60, "each record is read once")
