"""Workers that read numbers and write two results for each with exactly-once, by each client that can.
Every worker is a process.

A result is a text of four words: the number, "a" or "b", the transaction that wrote it,
and how many results that transaction has. So a judge can tell what was lost, doubled or half seen.

A worker gives up every tenth transaction on purpose. After any error it begins anew, as the same producer.
"""

import asyncio
import os
import signal
import subprocess
from collections.abc import Mapping, Sequence
from contextlib import closing, suppress
from threading import Event
from typing import Any, NamedTuple

from nebula.testing.fork_server import fork_server
from nebula.testing.processes import NodeProcess
from tests.support import ROOT
from tests.system.interop import go_program, java_programs
from tests.system.interop.group_members import SESSION_MS

PARTITIONS, WORKERS = 3, 2
"""Partitions of both topics, and workers that share them."""
RECORDS_PER_TRANSACTION = 20
"""Numbers in one transaction."""
POLL_S = 0.3
LIMIT_S = 15
"""Most seconds of a transaction by kafka-python.
If a coordinator dies just before a request, it waits for ever (3.0.13)."""
over = Event()
"""Set in a worker that is to end after its transaction."""


class Order(NamedTuple):
    """A worker's parameters."""

    bootstrap: str
    name: str
    """Its transactional id."""
    number: int
    """Which of the workers it is."""
    group: str
    numbers: str
    """The topic that it reads."""
    results: str
    """The topic that it writes."""


def start_worker(client: str, order: Order, log: str) -> NodeProcess:
    """Start a worker with this client. It ends after its transaction when it gets SIGTERM.
    `log` is a file for its messages."""
    if client in PROGRAMS:
        calls = [(f"{__name__}:main", [client, *order])]
        return fork_server().start(calls, os.environ, str(ROOT), log)
    arguments = [
        order.bootstrap,
        order.name,
        order.group,
        order.numbers,
        order.results,
        PARTITIONS,
        RECORDS_PER_TRANSACTION,
        SESSION_MS,
    ]
    argv = [*OTHERS[client](), *map(str, arguments)]
    with open(log, "ab") as output:
        return subprocess.Popen(argv, stdin=subprocess.DEVNULL, stdout=output, stderr=output, start_new_session=True)


class GivenUp(Exception):
    """This transaction is to be aborted, and its numbers are to come again."""


class Results:
    """Writes the texts of a worker's results."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._transactions = 0

    def of(self, numbers: Sequence[bytes | None]) -> list[tuple[int, str]]:
        """Partition and text of each result of one more transaction."""
        self._transactions += 1
        end = f"{self._name}/{os.getpid()}/{self._transactions} {2 * len(numbers)}"
        read = [int(number or b"") for number in numbers]
        return [((n + index) % PARTITIONS, f"{n} {half} {end}") for n in read for index, half in enumerate("ab")]

    def may_be_committed(self) -> None:
        """:raises GivenUp: this transaction is one of those that are given up."""
        if self._transactions % 10 == 5:
            raise GivenUp("on purpose")


def nebula(order: Order) -> None:
    """Our own client."""
    from nebula.client import NebulaClient
    from nebula.errors.client import TransactionAborted, TransactionUnknown

    results = Results(order.name)
    settings = {
        "session_timeout": SESSION_MS / 1000,
        "heartbeat_interval": 0.3,
        "timeout": 120.0,
        "delivery_timeout": 120.0,
    }
    with NebulaClient(order.bootstrap, transactional_id=order.name, **settings) as client:
        records = client.consume(order.numbers, group=order.group)
        while not over.is_set():
            received = records.poll(timeout=POLL_S, max_records=RECORDS_PER_TRANSACTION)
            if not received:
                continue
            try:
                with client.transaction(records):
                    for partition, text in results.of([record.value for record in received]):
                        client.publish_later(order.results, None, text, partition=partition)
                    results.may_be_committed()
            except (GivenUp, TransactionAborted, TransactionUnknown) as error:
                print("again after", repr(error), flush=True)


def librdkafka(order: Order) -> None:
    """confluent-kafka."""
    from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

    results = Results(order.name)
    while not over.is_set():
        consumer = Consumer({
            "bootstrap.servers": order.bootstrap, "log_level": 0, "group.id": order.group,
            "auto.offset.reset": "earliest", "enable.auto.commit": False, "isolation.level": "read_committed",
            "session.timeout.ms": SESSION_MS, "heartbeat.interval.ms": 300,
        })  # fmt: skip
        producer = Producer({"bootstrap.servers": order.bootstrap, "log_level": 0, "transactional.id": order.name})
        try:
            producer.init_transactions(60)
            consumer.subscribe([order.numbers])
            while not over.is_set():
                records = [
                    record for record in consumer.consume(RECORDS_PER_TRANSACTION, POLL_S) if record.error() is None
                ]
                if not records:
                    continue
                producer.begin_transaction()
                for partition, text in results.of([record.value() for record in records]):
                    producer.produce(order.results, text, partition=partition)
                ends = {record.partition(): record.offset() + 1 for record in records}
                partitions = [TopicPartition(order.numbers, partition, end) for partition, end in ends.items()]
                producer.send_offsets_to_transaction(partitions, consumer.consumer_group_metadata(), 60)
                try:
                    results.may_be_committed()
                except GivenUp:
                    producer.flush(60)
                    producer.abort_transaction(60)
                    raise
                producer.commit_transaction(60)
        except (GivenUp, KafkaException) as error:
            print("begins anew after", repr(error), flush=True)
        finally:
            producer.purge()
            consumer.close()


def aiokafka(order: Order) -> None:
    """aiokafka. It does not wait for offsets of transactions that are just ending, as members of a group must.

    So each of its workers has partitions of its own: when its producer has begun,
    the transaction of the one before it has ended.
    """
    from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, TopicPartition
    from aiokafka.errors import KafkaError

    results = Results(order.name)
    partitions = [TopicPartition(order.numbers, partition) for partition in range(order.number, PARTITIONS, WORKERS)]

    async def work(producer: AIOKafkaProducer) -> None:
        consumer = AIOKafkaConsumer(
            bootstrap_servers=order.bootstrap,
            group_id=order.group,
            enable_auto_commit=False,
            auto_offset_reset="earliest",
            isolation_level="read_committed",
        )
        consumer.assign(partitions)
        async with consumer:
            while not over.is_set():
                received = await consumer.getmany(timeout_ms=int(POLL_S * 1000), max_records=RECORDS_PER_TRANSACTION)
                records = [record for partition_records in received.values() for record in partition_records]
                if not records:
                    continue
                async with producer.transaction():
                    for partition, text in results.of([record.value for record in records]):
                        await producer.send(order.results, text.encode(), partition=partition)
                    ends = {
                        tp: partition_records[-1].offset + 1
                        for tp, partition_records in received.items()
                        if partition_records
                    }
                    await producer.send_offsets_to_transaction(ends, order.group)
                    results.may_be_committed()

    async def run_worker() -> None:
        while not over.is_set():
            try:
                async with AIOKafkaProducer(bootstrap_servers=order.bootstrap, transactional_id=order.name) as producer:
                    await work(producer)
            except (GivenUp, KafkaError) as error:
                print("begins anew after", repr(error), flush=True)

    asyncio.run(run_worker())


def kafka_python(order: Order) -> None:
    """kafka-python."""
    from kafka import KafkaConsumer, KafkaProducer, OffsetAndMetadata
    from kafka.errors import KafkaError, KafkaTimeoutError

    results = Results(order.name)
    servers = order.bootstrap.split(",")

    def late(*_: object) -> None:
        raise GivenUp(f"no end within {LIMIT_S} s")

    def work(consumer: KafkaConsumer, producer: KafkaProducer) -> None:
        producer.init_transactions()
        while not over.is_set():
            records = consumer.poll(timeout_ms=int(POLL_S * 1000), max_records=RECORDS_PER_TRANSACTION)
            if any(records.values()):
                signal.alarm(LIMIT_S)
                try:
                    transform(records, consumer, producer)
                finally:
                    signal.alarm(0)

    def transform(received: Mapping[Any, Any], consumer: KafkaConsumer, producer: KafkaProducer) -> None:
        records = [record for partition_records in received.values() for record in partition_records]
        producer.begin_transaction()
        for partition, text in results.of([record.value for record in records]):
            producer.send(order.results, text.encode(), partition=partition)
        ends = {
            tp: OffsetAndMetadata(partition_records[-1].offset + 1, "", -1)
            for tp, partition_records in received.items()
            if partition_records
        }
        producer.send_offsets_to_transaction(ends, consumer.group_metadata())
        try:
            results.may_be_committed()
        except GivenUp:
            producer.flush()
            producer.abort_transaction()
            raise
        producer.commit_transaction()

    signal.signal(signal.SIGALRM, late)
    while not over.is_set():
        try:
            reading = KafkaConsumer(
                order.numbers,
                bootstrap_servers=servers,
                group_id=order.group,
                enable_auto_commit=False,
                auto_offset_reset="earliest",
                isolation_level="read_committed",
                session_timeout_ms=SESSION_MS,
                heartbeat_interval_ms=300,
            )
            with closing(reading) as consumer:
                producer = KafkaProducer(bootstrap_servers=servers, transactional_id=order.name)
                try:
                    work(consumer, producer)
                finally:
                    with suppress(KafkaTimeoutError):  # then its thread goes on until the next producer has fenced it
                        producer.close(timeout=POLL_S)
        except (GivenUp, KafkaError) as error:
            print("begins anew after", repr(error), flush=True)


PROGRAMS = {"nebula": nebula, "librdkafka": librdkafka, "aiokafka": aiokafka, "kafka-python": kafka_python}
OTHERS = {
    "java": lambda: java_programs.program(java_programs.with_program("Transform"), "Transform"),
    "franz-go": lambda: [go_program.program("transform")],
}
"""Commands of the workers that are not written in Python."""
CLIENTS = (*OTHERS, *PROGRAMS)


def main(arguments: Sequence[object]) -> None:
    """Work until SIGTERM. The arguments are the client and the parts of an `Order`."""
    signal.signal(signal.SIGTERM, lambda *_: over.set())
    client, *order = arguments
    PROGRAMS[str(client)](Order(*order))  # type: ignore[arg-type]
