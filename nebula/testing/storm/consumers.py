"""Consumers of several libraries with one small interface.
Each reads one partition from its beginning, or is in a group."""

from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple, Protocol

MAX_POLL_RECORDS = 500
"""How many records one `poll` returns at most."""


class ConsumedRecord(NamedTuple):
    """One record as a consumer returned it."""

    partition: int
    offset: int
    key: bytes | None
    value: bytes


class StormConsumer(Protocol):
    """One client, used by one thread."""

    def poll(self, seconds: float) -> list[ConsumedRecord]:
        """The records that arrive within `seconds`."""

    def close(self) -> None:
        """Close the consumer. In a group, it first commits the offsets of the polled records."""


class LibrdkafkaConsumer:
    def __init__(
        self, bootstrap: str, topic: str, partition: int | None, group: str | None, protocol: str = "classic"
    ) -> None:
        from confluent_kafka import Consumer, TopicPartition

        settings = {
            "bootstrap.servers": bootstrap,
            "group.id": group or "none",
            "enable.auto.commit": group is not None,
            "auto.offset.reset": "earliest",
            "log_level": 0,
            "topic.metadata.refresh.interval.ms": 5000,
        }
        if group is not None:
            settings["group.protocol"] = protocol
        self._consumer = Consumer(settings)
        if partition is None:
            self._consumer.subscribe([topic])
        else:
            self._consumer.assign([TopicPartition(topic, partition, 0)])

    def poll(self, seconds: float) -> list[ConsumedRecord]:
        # One by one, as most programs do it.
        messages: list[Any] = []
        while (
            len(messages) < MAX_POLL_RECORDS
            and (message := self._consumer.poll(0 if messages else seconds)) is not None
        ):
            messages.append(message)
        return [
            ConsumedRecord(each.partition(), each.offset(), each.key(), each.value())
            for each in messages
            if each.error() is None
        ]

    def close(self) -> None:
        self._consumer.close()


class KafkaPythonConsumer:
    def __init__(self, bootstrap: str, topic: str, partition: int | None, group: str | None) -> None:
        from kafka import KafkaConsumer, TopicPartition

        self._consumer = KafkaConsumer(
            bootstrap_servers=bootstrap.split(","),
            group_id=group,
            enable_auto_commit=group is not None,
            auto_offset_reset="earliest",
            metadata_max_age_ms=5000,
        )
        if partition is None:
            self._consumer.subscribe([topic])
        else:
            self._consumer.assign([TopicPartition(topic, partition)])
            self._consumer.seek_to_beginning()

    def poll(self, seconds: float) -> list[ConsumedRecord]:
        by_partition = self._consumer.poll(timeout_ms=int(seconds * 1000), max_records=MAX_POLL_RECORDS)
        return [
            ConsumedRecord(message.partition, message.offset, message.key, message.value)
            for messages in by_partition.values()
            for message in messages
        ]

    def close(self) -> None:
        self._consumer.close()


class NebulaConsumer:
    def __init__(
        self, bootstrap: str, topic: str, partition: int | None, group: str | None, protocol: str = "classic"
    ) -> None:
        from nebula.client import NebulaClient

        self._client = NebulaClient.at(bootstrap, metadata_max_age=5.0)
        options: Any = {} if group is None else {"protocol": protocol}
        self._records: Any = self._client.consume(topic, partition, group=group, reset="earliest", **options)

    def poll(self, seconds: float) -> list[ConsumedRecord]:
        return [
            ConsumedRecord(message.partition, message.offset, message.key, message.value or b"")
            for message in self._records.poll(seconds)
        ]

    def close(self) -> None:
        try:
            self._records.close()
        finally:
            self._client.close()


MODULES = {
    "librdkafka": "confluent_kafka", "librdkafka-coordinated": "confluent_kafka", "kafka-python": "kafka",
    "nebula": "nebula", "nebula-coordinated": "nebula",
}  # fmt: skip
"""The module that each kind of consumer requires."""
CONSUMERS: dict[str, Callable[[str, str, int | None, str | None], StormConsumer]] = {
    "librdkafka": LibrdkafkaConsumer,
    "librdkafka-coordinated": partial(LibrdkafkaConsumer, protocol="consumer"),
    "kafka-python": KafkaPythonConsumer,
    "nebula": NebulaConsumer,
    "nebula-coordinated": partial(NebulaConsumer, protocol="consumer"),
}
"""The consumer factories by name.
Each takes bootstrap addresses, topic, partition (None in a group) and group (None outside one)."""
