"""A member between rebalances, with librdkafka and kafka-python: pause, seek, commit, time lookups and lag."""

import time
from typing import Any

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from kafka import KafkaConsumer
from kafka import TopicPartition as Place
from kafka.structs import OffsetAndMetadata
from twisted.trial.unittest import SynchronousTestCase

from nebula.testing.processes import eventually
from tests.support.shared_clusters import fresh, hear_of_partitions, shared

TIER = "full"


class Base(SynchronousTestCase):
    """A topic of one partition with ten records, each a second apart."""

    def setUp(self) -> None:
        self.cluster = shared(__name__, settings={"GROUP_INITIAL_DELAY": "0"})
        self.topic, self.group = fresh("t"), fresh("g")
        admin = AdminClient({"bootstrap.servers": self.cluster.bootstrap, "log_level": 0})
        admin.create_topics([NewTopic(self.topic, 1, 3)])[self.topic].result(20)
        self.then = int(time.time() * 1000) - 100_000
        producer = Producer({"bootstrap.servers": self.cluster.bootstrap, "log_level": 0})
        for number in range(10):
            producer.produce(self.topic, b"%d" % number, partition=0, timestamp=self.then + number * 1000)
        self.assertEqual(producer.flush(20), 0)


class ConfluentTests(Base):
    """librdkafka."""

    def consumer(self, **overrides: Any) -> Consumer:
        consumer = Consumer(
            {
                "bootstrap.servers": self.cluster.bootstrap,
                "group.id": self.group,
                "auto.offset.reset": "earliest",
                "enable.auto.commit": False,
                "session.timeout.ms": 6000,
                "log_level": 0,
                **overrides,
            }
        )
        self.addCleanup(consumer.close)
        consumer.subscribe([self.topic])
        return consumer

    def take(self, consumer: Consumer, number: int) -> list[bytes]:
        values: list[bytes] = []

        def enough() -> bool:
            values.extend(
                message.value() or b""
                for message in consumer.consume(number - len(values), 0.1)
                if message.error() is None
            )
            return len(values) >= number

        eventually(f"{number} records", enough)
        return values

    def test_pause_and_resume(self) -> None:
        """If this fails, a paused member loses its partition, or its place in it."""
        consumer, tps = self.consumer(), [TopicPartition(self.topic, 0)]
        self.assertEqual(self.take(consumer, 3), [b"0", b"1", b"2"])
        consumer.pause(tps)
        self.assertEqual(consumer.consume(1, 0.5), [])
        consumer.resume(tps)
        self.assertEqual(self.take(consumer, 2), [b"3", b"4"])

    def test_seek(self) -> None:
        """If this fails, a member cannot read again what it has read."""
        consumer = self.consumer()
        self.take(consumer, 10)
        consumer.seek(TopicPartition(self.topic, 0, 7))
        self.assertEqual(self.take(consumer, 3), [b"7", b"8", b"9"])

    def test_commit_without_waiting(self) -> None:
        """If this fails, asynchronous commits are lost, or their callback never comes."""
        callbacks: list[Any] = []
        consumer = self.consumer(on_commit=lambda error, partitions: callbacks.append((error, partitions[0].offset)))
        self.take(consumer, 4)
        # Named, for librdkafka looks only later how far it is, and what serves the callback reads on meanwhile.
        consumer.commit(offsets=[TopicPartition(self.topic, 0, 4)], asynchronous=True)
        eventually("the commit's callback", lambda: (consumer.consume(1, 0.05), callbacks)[1])
        self.assertEqual(callbacks, [(None, 4)])
        self.assertEqual(consumer.committed([TopicPartition(self.topic, 0)], timeout=10)[0].offset, 4)

    def test_offsets_for_times(self) -> None:
        """If this fails, "from yesterday on" begins somewhere else."""
        consumer = self.consumer()
        for timestamp, offset in ((self.then, 0), (self.then + 4500, 5), (self.then + 9000, 9), (self.then + 9001, -1)):
            result = consumer.offsets_for_times([TopicPartition(self.topic, 0, timestamp)], timeout=10)
            self.assertEqual((result[0].offset, result[0].error), (offset, None), timestamp)

    def test_lag(self) -> None:
        """If this fails, monitoring shows a lag that is none."""
        consumer = self.consumer()
        self.take(consumer, 4)
        consumer.commit(asynchronous=False)
        low, high = consumer.get_watermark_offsets(TopicPartition(self.topic, 0), timeout=10)
        committed = consumer.committed([TopicPartition(self.topic, 0)], timeout=10)[0].offset
        self.assertEqual((low, high, high - committed), (0, 10, 6))


class KafkaPythonTests(Base):
    """kafka-python."""

    def setUp(self) -> None:
        super().setUp()
        self.place = Place(self.topic, 0)
        self.consumer = KafkaConsumer(
            self.topic,
            bootstrap_servers=self.cluster.bootstrap.split(","),
            group_id=self.group,
            auto_offset_reset="earliest",
            enable_auto_commit=False,
            session_timeout_ms=6000,
            max_poll_records=2,
        )
        self.addCleanup(self.consumer.close)
        hear_of_partitions(self.consumer, self.topic)

    def take(self, number: int) -> list[bytes]:
        values: list[bytes] = []

        def enough() -> bool:
            values.extend(m.value for rows in self.consumer.poll(200).values() for m in rows)
            return len(values) >= number

        eventually(f"{number} records", enough)
        return values

    def test_pause_seek_and_resume(self) -> None:
        """If this fails, a paused consumer returns records, or does not continue at the position that it has sought.

        With a second partition that has nothing to read, the client itself may forget to go on (3.0.12;
        see docs/clients.md).
        """
        self.assertEqual(self.take(4), [b"0", b"1", b"2", b"3"])
        self.consumer.pause(self.place)
        self.assertEqual(self.consumer.poll(300), {})
        self.consumer.seek(self.place, 8)
        self.consumer.resume(self.place)
        self.assertEqual(self.take(2), [b"8", b"9"])

    def test_commits(self) -> None:
        """If this fails, kafka-python's commits are lost, or their callbacks are not called."""
        self.take(4)
        callbacks: list[Any] = []
        self.consumer.commit_async(
            callback=lambda offsets, outcome: callbacks.append((offsets[self.place].offset, outcome))
        )
        eventually("the commit's callback", lambda: (self.consumer.poll(50), callbacks)[1])
        self.assertGreaterEqual(callbacks[0][0], 4)
        self.assertNotIsInstance(callbacks[0][1], Exception)
        self.consumer.commit({self.place: OffsetAndMetadata(5, "note", -1)})
        self.assertEqual(self.consumer.committed(self.place, metadata=True).metadata, "note")

    def test_times_and_lag(self) -> None:
        """If this fails, the client finds wrong offsets for times, or computes a wrong lag."""
        result = self.consumer.offsets_for_times({self.place: self.then + 4500})
        self.assertEqual((result[self.place].offset, result[self.place].timestamp), (5, self.then + 5000))
        self.take(4)
        ends = self.consumer.end_offsets([self.place])[self.place]
        self.assertEqual((ends, self.consumer.beginning_offsets([self.place])[self.place]), (10, 0))


del Base
