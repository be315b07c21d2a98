"""Kafka's clients, unmodified, against three real nodes."""

import asyncio
import subprocess
import time
from typing import Any

import aiokafka
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from kafka import KafkaConsumer, KafkaProducer
from kafka import TopicPartition as KTopicPartition
from twisted.trial.unittest import SynchronousTestCase

from tests.support.shared_clusters import shared
from tests.support.tools import need

TIER = "gate"
NEEDS = ("kcat",)

PAYLOADS = [b"plain", b"", None, b"line\nbreak", b"x" * 900_000]


class ClientTests(SynchronousTestCase):
    """Each client publishes to a new topic, and reads it back by manual assignment."""

    def setUp(self) -> None:
        self.cluster = shared(__name__)

    def confluent_read(self, topic: str, offset: int, count: int) -> list[tuple[int, object]]:
        consumer = Consumer(
            {
                "bootstrap.servers": self.cluster.bootstrap,
                "group.id": "none",
                "log_level": 0,
                "enable.auto.commit": False,
            }
        )
        consumer.assign([TopicPartition(topic, 0, offset)])
        records: list[tuple[int, object]] = []
        deadline = time.monotonic() + 20
        while len(records) < count and time.monotonic() < deadline:
            message: Any = consumer.poll(0.5)
            if message is not None and message.error() is None:
                records.append((message.offset(), message.value()))
        consumer.close()
        return records

    def test_confluent_every_codec_and_acks(self) -> None:
        """If this failed, librdkafka's users could not move here."""
        for codec in ("none", "gzip", "snappy", "lz4", "zstd"):
            for acks in ("all", "1"):
                topic = f"c-{codec}-{acks}"
                config = {"bootstrap.servers": self.cluster.bootstrap, "compression.type": codec, "acks": acks}
                producer, errors = Producer({**config, "log_level": 0}), []
                for payload in PAYLOADS:
                    producer.produce(
                        topic,
                        payload,
                        key=b"k",
                        partition=0,
                        headers=[("h", b"1")],
                        on_delivery=lambda error, _m: errors.append(error),
                    )
                producer.flush(20)
                self.assertEqual(errors, [None] * len(PAYLOADS), topic)
                self.assertEqual(self.confluent_read(topic, 0, 5), list(enumerate(PAYLOADS)), topic)

    def test_confluent_admin_and_errors(self) -> None:
        """If this failed, topics could not be managed, or bad ones would be accepted."""
        admin = AdminClient({"bootstrap.servers": self.cluster.bootstrap})
        admin.create_topics([NewTopic("made", 2, 3)])["made"].result(10)
        self.assertEqual(len(admin.list_topics("made", timeout=10).topics["made"].partitions), 2)
        for name, partitions in (("../x", 1), ("made", 1), ("zero", 0)):
            with self.assertRaises(KafkaException):
                admin.create_topics([NewTopic(name, partitions, 3)])[name].result(10)
        admin.delete_topics(["made"])["made"].result(10)

    def test_kafka_python(self) -> None:
        """If this failed, kafka-python's users could not move here."""
        producer = KafkaProducer(bootstrap_servers=self.cluster.bootstrap.split(","))
        sent = [producer.send("kp", value=b"%d" % i, key=b"k", partition=0).get(20).offset for i in range(20)]
        self.assertEqual(sent, list(range(20)))
        producer.close()
        consumer = KafkaConsumer(bootstrap_servers=self.cluster.bootstrap.split(","), consumer_timeout_ms=5000)
        tp = KTopicPartition("kp", 0)
        consumer.assign([tp])
        consumer.seek_to_beginning(tp)
        self.assertEqual([next(consumer).value for _ in range(20)], [b"%d" % i for i in range(20)])
        self.assertEqual((consumer.beginning_offsets([tp]), consumer.end_offsets([tp])), ({tp: 0}, {tp: 20}))
        consumer.seek(tp, 7)
        self.assertEqual(next(consumer).offset, 7)
        consumer.close()

    def test_aiokafka(self) -> None:
        """If this failed, aiokafka's users could not move here."""

        async def round_trip() -> list[bytes]:
            producer = aiokafka.AIOKafkaProducer(bootstrap_servers=self.cluster.bootstrap, enable_idempotence=True)
            await producer.start()
            for i in range(10):
                await producer.send_and_wait("aio", b"%d" % i, partition=0)
            await producer.stop()
            consumer = aiokafka.AIOKafkaConsumer(bootstrap_servers=self.cluster.bootstrap)
            await consumer.start()
            tp = aiokafka.TopicPartition("aio", 0)
            consumer.assign([tp])
            await consumer.seek_to_beginning(tp)
            records = [(await asyncio.wait_for(consumer.getone(), 20)).value for _ in range(10)]
            await consumer.stop()
            return records

        self.assertEqual(asyncio.run(round_trip()), [b"%d" % i for i in range(10)])

    def test_kcat(self) -> None:
        """If this failed, the tool everybody reaches for first would not work."""
        lines = "".join(f"{i}\n" for i in range(500)).encode()
        need("kcat")
        base = ["kcat", "-b", self.cluster.bootstrap, "-t", "kc", "-p", "0"]
        subprocess.run([*base, "-P", "-z", "gzip"], input=lines, check=True, timeout=30)
        result = subprocess.run(
            [*base, "-C", "-o", "beginning", "-e", "-q"], capture_output=True, check=True, timeout=30
        )
        self.assertEqual(result.stdout, lines)

    def test_oversize_is_refused(self) -> None:
        """If this failed, a record above max.message.bytes would be stored, or the connection would hang."""
        producer, errors = Producer({"bootstrap.servers": self.cluster.bootstrap, "message.max.bytes": 3_000_000}), []
        producer.produce(
            "big", b"x" * 2_000_000, partition=0, on_delivery=lambda error, _m: errors.append(error and error.name())
        )
        producer.flush(20)
        self.assertEqual(errors, ["MSG_SIZE_TOO_LARGE"])
