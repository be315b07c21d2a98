"""The driver for librdkafka, kafka-python and our own client. `clients.py` says what its orders mean."""

import json
import logging
import os
import sys
import threading
import time
from collections.abc import Callable, Iterable
from contextlib import closing
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, patch

import confluent_kafka
import kafka
from confluent_kafka.admin import AdminClient, NewTopic

from nebula import NebulaClient
from nebula.client.core.jobs.queue.dead_letter_topic import QueueDeadLetters

PATIENT_S = 20
Order = SimpleNamespace


def _until(last: int, poll: Callable[[], Iterable[tuple[int, int, bytes | None, bytes | None]]]) -> list[Any]:
    """The records of partition 0. `poll` gives partition, offset, key and value."""
    records: list[Any] = []
    deadline = time.monotonic() + PATIENT_S
    while not (records and records[-1][0] >= last) and time.monotonic() < deadline:
        records += [
            [offset, key and key.decode(), value and value.decode()]
            for index, offset, key, value in poll()
            if index == 0
        ]
    return records


class Librdkafka:
    """One producer; `create` and `read` need none."""

    @staticmethod
    def _settings(order: Order) -> dict[str, Any]:
        return {"bootstrap.servers": order.address, "logger": logging.getLogger(), "retry.backoff.ms": 10}

    def create(self, order: Order) -> None:
        admin = AdminClient(self._settings(order))
        admin.create_topics([NewTopic(order.topic, 1, 1, config=order.configs)])[order.topic].result()

    def open(self, order: Order) -> None:
        more = {"transactional.id": order.transactional} if order.transactional else {}
        more |= {"compression.type": order.codec, "enable.idempotence": order.idempotent, "linger.ms": 1000}
        self._producer = confluent_kafka.Producer(
            {**self._settings(order), **more, "message.timeout.ms": PATIENT_S * 1000}
        )
        self._producer.list_topics(order.topic, PATIENT_S)  # or it looks for the topic only after a second
        if order.transactional:
            self._producer.init_transactions(PATIENT_S)

    def begin(self, _order: Order) -> None:
        self._producer.begin_transaction()

    def send(self, order: Order) -> Any:
        reports: list[Any] = []
        for key, value, timestamp in order.records:
            self._producer.produce(
                order.topic, value, key, 0, lambda error, message: reports.append((error, message)), timestamp=timestamp
            )
        if order.wait:
            self._producer.flush()
        for error, _ in reports:
            if error:
                raise confluent_kafka.KafkaException(error)
        return [message.offset() for _, message in reports]

    def commit(self, _order: Order) -> None:
        self._producer.commit_transaction(PATIENT_S)

    def abort(self, _order: Order) -> None:
        self._producer.abort_transaction(PATIENT_S)

    def close(self, _order: Order) -> None:
        self.__dict__.clear()

    def read(self, order: Order) -> Any:
        settings = {
            "group.id": order.group or "none",
            "group.protocol": order.protocol,
            "enable.auto.commit": False,
            "fetch.wait.max.ms": 50,
            "auto.offset.reset": "earliest",
            "isolation.level": "read_committed" if order.committed else "read_uncommitted",
        }
        with closing(confluent_kafka.Consumer(self._settings(order) | settings)) as consumer:
            if order.group:
                consumer.subscribe([order.topic])
            else:
                consumer.assign([confluent_kafka.TopicPartition(order.topic, 0, confluent_kafka.OFFSET_BEGINNING)])

            def poll() -> Any:
                message = consumer.poll(1)
                if message is not None and message.error():
                    raise confluent_kafka.KafkaException(message.error())
                return (
                    [] if message is None else [(message.partition(), message.offset(), message.key(), message.value())]
                )

            records = _until(order.last, poll)
            if order.commit:
                consumer.commit(
                    offsets=[confluent_kafka.TopicPartition(order.topic, 0, order.last + 1)], asynchronous=False
                )
        return records


class KafkaPython:
    """One producer; `create` and `read` need none. Its groups are always classic."""

    _producer: Any = None

    def create(self, order: Order) -> None:
        with closing(kafka.KafkaAdminClient(bootstrap_servers=order.address)) as admin:
            admin.create_topics({order.topic: {"num_partitions": 1, "replication_factor": 1, "configs": order.configs}})

    def open(self, order: Order) -> None:
        self._producer = kafka.KafkaProducer(
            bootstrap_servers=order.address,
            transactional_id=order.transactional or None,
            enable_idempotence=order.idempotent,
            compression_type=None if order.codec == "none" else order.codec,
            linger_ms=1000,
            retry_backoff_ms=10,
            request_timeout_ms=PATIENT_S * 900,
            delivery_timeout_ms=PATIENT_S * 1000,
        )
        if order.transactional:
            self._producer.init_transactions()

    def begin(self, _order: Order) -> None:
        self._producer.begin_transaction()

    def send(self, order: Order) -> Any:
        send = self._producer.send
        sent = [
            send(order.topic, value.encode(), key and key.encode(), partition=0, timestamp_ms=timestamp)
            for key, value, timestamp in order.records
        ]
        if not order.wait:
            return None
        self._producer.flush()
        return [future.get().offset for future in sent]

    def commit(self, _order: Order) -> None:
        self._producer.commit_transaction()

    def abort(self, _order: Order) -> None:
        self._producer.abort_transaction()

    def close(self, _order: Order) -> None:
        if self._producer:
            self._producer.close(1)

    def read(self, order: Order) -> Any:
        consumer = kafka.KafkaConsumer(
            bootstrap_servers=order.address,
            group_id=order.group or None,
            enable_auto_commit=False,
            auto_offset_reset="earliest",
            isolation_level="read_committed" if order.committed else "read_uncommitted",
            fetch_max_wait_ms=50,
            retry_backoff_ms=10,
        )
        tp = kafka.TopicPartition(order.topic, 0)
        with closing(consumer):
            if order.group:
                consumer.subscribe([order.topic])
            else:
                consumer.assign([tp])
            records = _until(
                order.last,
                lambda: [(0, record.offset, record.key, record.value) for record in consumer.poll(1000).get(tp, ())],
            )
            if order.commit:
                consumer.commit({tp: kafka.OffsetAndMetadata(order.last + 1, "", -1)})
        return records


class Ours:
    """One producer; `create`, `read` and `work` need none."""

    def create(self, order: Order) -> None:
        with NebulaClient(order.address) as client:
            client.create_topic(order.topic, 1, 1, order.configs)

    def open(self, order: Order) -> None:
        settings = {
            "compression": order.codec,
            "idempotence": order.idempotent,
            "transactional_id": order.transactional or None,
        }
        self._client = NebulaClient(order.address, delivery_timeout=PATIENT_S, **settings)
        if order.transactional:  # it takes its id over with its first transaction
            with self._client.transaction():
                pass

    def begin(self, _order: Order) -> None:
        self._block = self._client.transaction()
        self._block.__enter__()

    def send(self, order: Order) -> Any:
        if order.wait:
            rows = [(key, value, (), timestamp) for key, value, timestamp in order.records]
            return [row["offset"] for row in self._client.publish_many(order.topic, rows, partition=0)]
        for key, value, at in order.records:
            self._client.publish_later(order.topic, key, value, partition=0, timestamp_ms=at)
        return None

    def commit(self, _order: Order) -> None:
        self._block.__exit__(None, None, None)

    def abort(self, _order: Order) -> None:
        self._block.__exit__(ValueError, ValueError("the program has changed its mind"), None)

    def close(self, _order: Order) -> None:
        self._client.close()

    def read(self, order: Order) -> Any:
        isolation = "read_committed" if order.committed else "read_uncommitted"
        options = (
            {"group": order.group, "protocol": order.protocol, "auto_commit": False}
            if order.group
            else {"partition": 0}
        )
        with (
            NebulaClient(order.address, isolation=isolation, fetch_max_wait=0.05) as client,
            client.consume(order.topic, **options) as read,
        ):
            records = _until(
                order.last,
                lambda: [(record.partition, record.offset, record.key, record.value) for record in read.poll(1)],
            )
            if order.commit:
                read.commit({(order.topic, 0): order.last + 1})
        return records

    def work(self, order: Order) -> Any:
        seen, awaited, hold = [], {order.last}, order.hold
        with (
            # Kafka announces no last attempt, so only Nebula would get a dead letter topic.
            patch.object(QueueDeadLetters, "_set_up", AsyncMock()),
            NebulaClient(order.address, fetch_max_wait=0.05) as client,
            client.consume(order.topic, group=order.group, protocol="share", timeout=PATIENT_S) as jobs,
        ):
            for job in jobs:
                if job.partition:
                    continue
                seen.append([job.offset, job.deliveries])
                awaited.discard(job.offset)
                action = order.hows[job.offset % len(order.hows)]
                if action == "release" and job.deliveries <= order.fails:
                    jobs.release(job)
                    awaited |= {job.offset} if job.deliveries < order.limit else set()
                elif action == "reject":
                    jobs.reject(job)
                elif action == "renew":
                    time.sleep(hold)
                    hold = 0
                if not awaited:
                    jobs.commit()
                    break
        return [seen, []]


KINDS = {"librdkafka": Librdkafka, "kafka-python": KafkaPython, "nebula": Ours}
_producers: dict[str, Any] = {}


def _name(error: Exception) -> str:
    if isinstance(error, confluent_kafka.KafkaException):
        inner = error.args[0]
        return inner.name() + " fatal" * inner.fatal() + " abort" * inner.txn_requires_abort()
    return type(error).__name__


def _obey(order: Order, speaking: threading.Lock) -> None:
    client = _producers.pop(order.producer, None) or KINDS[order.client]()
    if order.do not in ("create", "read", "work", "close"):
        _producers[order.producer] = client
    try:
        answer = {"seen": getattr(client, order.do)(order)}
    except Exception as error:
        answer = {"error": _name(error)}
    with speaking:
        print(json.dumps({"id": order.id, **answer}), flush=True)


def main() -> None:
    logging.disable()
    speaking = threading.Lock()
    for line in sys.stdin:
        threading.Thread(target=_obey, args=(Order(**json.loads(line)), speaking), daemon=True).start()
    os._exit(0)  # the player is gone, and clients would try to say goodbye to brokers that are gone too


if __name__ == "__main__":
    main()
