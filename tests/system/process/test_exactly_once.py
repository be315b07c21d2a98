"""Read, transform, write with exactly-once, while nodes are killed: each record's result is there once."""

import random
import signal
from collections import Counter
from threading import Event, Thread
from typing import Any

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

from nebula.testing.processes import START_S, eventually
from tests.support.process_world import ThreeNodes

TIER = "full"

RECORDS, WORKERS, KILLS = 3_000, 2, 4
RECORDS_PER_TRANSACTION = 50
"""Records in one transaction."""


class Worker(Thread):
    """A transactional program as Kafka documents it. After any error it starts again,
    with the same transactional ID."""

    def __init__(self, bootstrap: str, number: int) -> None:
        super().__init__(daemon=True)
        self._servers = {"bootstrap.servers": bootstrap, "log_level": 0}
        self._name = f"worker-{number}"
        self._rng = random.Random(number)
        self.stopping = Event()
        self.failures = 0

    def run(self) -> None:
        while not self.stopping.is_set():
            consumer = Consumer(
                {
                    **self._servers,
                    "group.id": "workers",
                    "auto.offset.reset": "earliest",
                    "enable.auto.commit": False,
                    "isolation.level": "read_committed",
                    "session.timeout.ms": 6000,
                }
            )
            producer = Producer({**self._servers, "transactional.id": self._name, "transaction.timeout.ms": 10_000})
            try:
                producer.init_transactions(60)
                consumer.subscribe(["in"])
                while not self.stopping.is_set():
                    self._work(consumer, producer)
            except KafkaException:
                self.failures += 1
            finally:
                producer.purge()
                consumer.close()

    def _work(self, consumer: Consumer, producer: Producer) -> None:
        """Run one transaction. Some are aborted, and their records are read again."""
        records = [record for record in consumer.consume(RECORDS_PER_TRANSACTION, 0.3) if record.error() is None]
        if not records:
            return
        producer.begin_transaction()
        ends: dict[int, int] = {}
        for record in records:
            producer.produce("out", record.value(), partition=self._rng.randrange(3))
            ends[record.partition()] = record.offset() + 1
        partitions = [TopicPartition("in", partition, end) for partition, end in ends.items()]
        producer.send_offsets_to_transaction(partitions, consumer.consumer_group_metadata(), 60)
        if self._rng.random() < 0.1:
            producer.abort_transaction(60)
            raise KafkaException("given up on purpose")
        producer.commit_transaction(60)


class ExactlyOnceTests(ThreeNodes):
    """Three nodes, of which one after the other is killed."""

    def test_each_result_once(self) -> None:
        """If this failed, a program that asks for exactly-once would lose results, or have them twice,
        when a node dies."""
        self.create("in", 3)
        self.create("out", 3)
        load = self.load("in", 3)
        load.send(RECORDS // 3)
        load.finish()
        workers = [Worker(self.cluster.bootstrap, number) for number in range(WORKERS)]
        for worker in workers:
            worker.start()
            self.addCleanup(worker.join, START_S)
            self.addCleanup(worker.stopping.set)
        counts = Counter[bytes]()
        reader = Consumer(
            {
                "bootstrap.servers": self.cluster.bootstrap,
                "log_level": 0,
                "group.id": "judge",
                "auto.offset.reset": "earliest",
                "isolation.level": "read_committed",
            }
        )
        self.addCleanup(reader.close)
        reader.assign([TopicPartition("out", index, 0) for index in range(3)])

        def read(wanted: int) -> Any:
            counts.update(record.value() for record in reader.consume(500, 0.5) if record.error() is None)
            return len(counts) >= wanted

        for turn in range(KILLS):
            target = RECORDS * turn // KILLS + 1
            eventually(f"{target} results", lambda wanted=target: read(wanted), START_S)
            victim = self.cluster.names[turn % 3]
            self.cluster.kill(victim, signal.SIGKILL)
            self.cluster.restart(victim)
        eventually("all results", lambda: read(RECORDS), 2 * START_S)
        expected = {value for sent in load.sent for value in sent}
        for worker in workers:
            worker.stopping.set()
            worker.join(START_S)
        read(RECORDS + 1)
        self.assertEqual(counts, Counter(expected))
