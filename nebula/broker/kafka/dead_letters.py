"""Dead letters (KIP-1191): what share groups give up goes to a topic that the group names.

A letter says in its headers where the record was, who gave it up and why. If the group wants that, it also has the record's key, value and
headers. A record does not wait for its letter for ever: where none can be written, the log says why.
"""

from __future__ import annotations

from collections.abc import Sequence

from twisted.logger import Logger

from nebula.broker.control.creation import TopicCreation
from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.led_share_partitions import LedSharePartition
from nebula.broker.kafka.publish import InProcessPublisher
from nebula.cluster.config_edits import LETTER_TOPICS, in_force
from nebula.cluster.configs import effective
from nebula.cluster.group_configs import LETTERS_ALLOWED
from nebula.cluster.shares import RecordSpan
from nebula.cluster.topics import Topic
from nebula.model import InvalidBatch, NebulaError, Offset
from nebula.records.batch import walk
from nebula.records.record import HeaderPair, Record, read_records
from nebula.storage import DamagedLog

PREFIX = "__dlq.errors."
READ = 1 << 20
"""Bytes of the log that are read for copies at once."""


class DeadLetters:
    """Writes the letters of this node's partitions."""

    log = Logger()

    def __init__(self, cluster: ClusterView, topics: TopicCreation, publisher: InProcessPublisher) -> None:
        self._cluster, self._topics = cluster, topics
        self._publisher = publisher

    async def write(self, led: LedSharePartition, given_up: RecordSpan) -> None:
        """Write a letter for each of these records, as far as that is possible."""
        settings, offset = led.settings, given_up.first
        try:
            target = await self._target(settings.letters_to)
            while offset < given_up.end:
                copies = self._copies(led, offset, given_up.end) if settings.letters_copy else {}
                until = max(copies, default=given_up.end - 1) + 1
                for number in range(offset, until):
                    await self._write_one(led, target, number, given_up.deliveries, copies.get(number))
                offset = until
        except (NebulaError, OSError) as error:
            self.log.error(
                "share group {group} gave up the records {first} to {last} of {name}, and their dead letters cannot be written: {error}",
                group=led.key.group, first=offset, last=given_up.end - 1, name=led.replica.name, error=error,
            )  # fmt: skip

    async def _target(self, name: str) -> Topic:
        """The topic for the letters. :raises NebulaError: there is none that takes them."""
        cluster = self._cluster
        if cluster.topic(name) is None and in_force(LETTER_TOPICS, cluster.state.cluster_configs):
            made = self._topics.plan(name, configs={LETTERS_ALLOWED: "true"})
            await self._topics.create(made)
        topic = cluster.topic(name)
        if topic is None:
            raise NebulaError(f"there is no topic {name!r}, and {LETTER_TOPICS.name} is not true")
        if effective(topic.configs, LETTERS_ALLOWED) != "true":
            raise NebulaError(f"the topic {name} takes no dead letters: {LETTERS_ALLOWED} is not true")
        return topic

    async def _write_one(
        self, led: LedSharePartition, target: Topic, offset: Offset, deliveries: int, copy: Record | None
    ) -> None:
        place = led.replica.place
        limit = led.settings.deliveries
        why = f"delivered {deliveries} times, the limit" if deliveries >= limit else "rejected by a member"
        told = {
            "topic": place.topic if place is not None else led.key.topic_id, "partition": led.key.partition,
            "offset": offset, "group": led.key.group, "delivery.count": deliveries, "message": why,
        }  # fmt: skip
        mine: list[HeaderPair] = [(PREFIX + name, str(value).encode()) for name, value in told.items()]
        names = {name for name, _value in mine}
        kept: Sequence[HeaderPair] = [row for row in copy.headers if row[0] not in names] if copy is not None else ()
        key, value = (copy.key, copy.value) if copy is not None else (None, None)
        await self._publisher.publish(
            target.name, _plain(key), _plain(value), [*kept, *mine], led.key.partition % len(target.partitions)
        )

    def _copies(self, led: LedSharePartition, first: Offset, end: Offset) -> dict[Offset, Record]:
        """Some of the records, from the first on. :raises DamagedLog, OSError: they cannot be read."""
        replica = led.replica
        try:
            chunks = replica.log.read_records_at(first, READ, replica.high_watermark)
        except DamagedLog as error:
            replica.damaged(error)
            raise
        found: dict[Offset, Record] = {}
        for chunk in chunks:
            for at, _header in walk(chunk):
                try:
                    rows = read_records(chunk, at)
                except InvalidBatch:  # as it was produced: the letter goes without a copy
                    continue
                found |= {row.offset: row for row in rows if first <= row.offset < end}
        return found


def _plain(data: bytes | memoryview | None) -> bytes | None:
    return bytes(data) if data is not None else None
