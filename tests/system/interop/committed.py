"""Reads a topic's committed records with librdkafka."""

from confluent_kafka import Consumer, KafkaError, KafkaException, TopicPartition

from nebula.testing.processes import eventually


class CommittedRecords:
    """All values of a topic from its start. Each call of `read` adds the new ones."""

    def __init__(self, bootstrap: str, topic: str, partitions: int) -> None:
        self.values: dict[int, list[str]] = {number: [] for number in range(partitions)}
        self._ended: set[int] = set()
        self._consumer = Consumer(
            {
                "bootstrap.servers": bootstrap,
                "log_level": 0,
                "group.id": "judge",
                "enable.auto.commit": False,
                "isolation.level": "read_committed",
                "auto.offset.reset": "earliest",
                "enable.partition.eof": True,
            }
        )
        self._consumer.assign([TopicPartition(topic, number, 0) for number in range(partitions)])

    def read(self, seconds: float = 0.3) -> int:
        """Read, and return the number of values so far. :raises KafkaException: reading has failed permanently."""
        for record in self._consumer.consume(500, seconds):
            error = record.error()
            if error is None:
                self.values[record.partition()].append(record.value().decode())
            elif error.code() == KafkaError._PARTITION_EOF:
                self._ended.add(record.partition())
            elif error.fatal():
                raise KafkaException(error)
        return sum(map(len, self.values.values()))

    def has_ended(self) -> bool:
        """Was each partition read to its end at least once?"""
        self.read()
        return len(self._ended) == len(self.values)

    def close(self) -> None:
        """Stop reading."""
        self._consumer.close()


def committed(bootstrap: str, topic: str, partitions: int) -> dict[int, list[str]]:
    """All values of a topic to which nobody writes any more, by partition."""
    records = CommittedRecords(bootstrap, topic, partitions)
    try:
        eventually(f"{topic} read to its end", records.has_ended, 120)
    finally:
        records.close()
    return records.values
