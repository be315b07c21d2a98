"""Writes the dead letters of share groups. `nebula.cluster.shares` decides when a record is given up."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from itertools import islice
from typing import NamedTuple

from attrs import define
from twisted.logger import Logger

from nebula.broker.control.change_refusals import TopicNameTaken, UnknownTopic
from nebula.broker.control.creation import TopicCreation
from nebula.broker.control.view import ClusterView
from nebula.broker.kafka.publish import InProcessPublisher
from nebula.broker.process.clock import Clock, pause
from nebula.broker.queues.led_partition import LedSharePartition
from nebula.cluster.config_edits import LETTER_TOPICS, in_force
from nebula.cluster.configs import effective_config
from nebula.cluster.shares import RecordSpan
from nebula.cluster.topics import Topic
from nebula.model import InvalidBatch, NebulaError, Offset
from nebula.records.columns import records_between
from nebula.records.letters import BROKER_PREFIX, LETTER_TOPIC_CONFIGS, LETTERS_ALLOWED
from nebula.records.record import HeaderPair, Record
from nebula.storage import CorruptLog

PREFIX = BROKER_PREFIX
READ = 1 << 20
"""Bytes of the log that are read for copies at once."""
MAX_COPIES = 200
"""The records that are decoded in one reactor turn."""
RETRY_S = 1.0
"""Seconds before a dead letter is retried while its topic is unavailable."""
MAX_REASON_LENGTH = 200
"""The maximum length of the header that explains why a dead letter has no copy of its record."""


class Letter(NamedTuple):
    """One form in which a dead letter can be published."""

    key: bytes | None
    value: bytes | None
    headers: Sequence[HeaderPair]


@define(eq=False, repr=False, slots=False)
class DeadLetters:
    """Dead letters (KIP-1191): records that a share group gives up go to a topic that the group names.

    A letter's headers say where the record was, which group gave it up, and why. If the group asks for copies, the
    letter also has the record's key, value and headers; if the topic refuses that copy, the letter goes without it.
    While the topic is missing or unavailable, or refuses even that, the letter waits and its record stays unsettled.
    Kafka drops such a letter.
    """

    log = Logger()

    _cluster: ClusterView
    _topics: TopicCreation
    _publisher: InProcessPublisher
    _clock: Clock

    async def write(self, led: LedSharePartition, given_up: RecordSpan) -> None:
        """Write a dead letter for each of these records.
        Returns early if leadership is lost; the next leader then writes them."""
        offset = given_up.first
        while offset < given_up.end and led.alive and (settings := led.settings).dead_letter_topic:
            try:
                target = await self._target(settings.dead_letter_topic)
                copies = await self._copies(led, offset, given_up.end) if settings.dead_letter_copies_record else {}
                last = max(copies, default=given_up.end - 1)
                while offset <= last and led.alive:
                    await self._write_one(led, target, offset, given_up.delivery_count, copies.get(offset))
                    offset += 1
                    led.dead_letter_error = ""
            except NebulaError as error:
                self._report(led, offset, error)
                await pause(self._clock, RETRY_S)
        led.dead_letter_error = ""

    def _report(self, led: LedSharePartition, offset: Offset, error: NebulaError) -> None:
        """Keep the error for the health check, and log it unless it is the same as at the last attempt."""
        if led.dead_letter_error != str(error):
            led.dead_letter_error = str(error)
            self.log.warn(
                "the dead letter of share group {group} for offset {offset} of {name} cannot be written, and will be "
                "retried: {error}",
                group=led.key.group,
                offset=offset,
                name=led.replica.name,
                error=error,
            )

    async def _target(self, name: str) -> Topic:
        """The dead letter topic. :raises ClusterChangeRefused: it does not exist or does not accept dead letters."""
        cluster = self._cluster
        if cluster.topic(name) is None and in_force(LETTER_TOPICS, cluster.state.cluster_configs):
            with suppress(TopicNameTaken):  # the leader of another partition was quicker
                await self._topics.create(self._topics.plan(name, configs=LETTER_TOPIC_CONFIGS))
        topic = cluster.topic(name)
        if topic is None:
            raise UnknownTopic(f"there is no topic {name!r}, and {LETTER_TOPICS.name} is not true")
        if effective_config(topic.configs, LETTERS_ALLOWED) != "true":
            raise UnknownTopic(f"the topic {name} does not accept dead letters: {LETTERS_ALLOWED} is not true")
        return topic

    async def _write_one(
        self, led: LedSharePartition, target: Topic, offset: Offset, deliveries: int, copy: Record | None
    ) -> None:
        """:raises PublishFailed: the topic is unavailable.

        :raises InvalidBatch: it refuses the letter even without the copy.
        """
        tp = led.replica.tp
        topic = tp.topic if tp is not None else led.key.topic_id
        at_limit = deliveries >= led.settings.delivery_count_limit
        origin = {
            "topic": topic,
            "partition": led.key.partition,
            "offset": offset,
            "group": led.key.group,
            "delivery.count": deliveries,
            "message": f"delivered {deliveries} times, which is the limit" if at_limit else "rejected by a member",
        }
        headers: list[HeaderPair] = [(PREFIX + name, str(value).encode()) for name, value in origin.items()]
        bare = Letter(None, None, headers)
        if "compact" in effective_config(target.configs, "cleanup.policy"):  # it needs a key, and deletes a null value
            bare = Letter(f"{led.key.group}:{topic}:{led.key.partition}:{offset}".encode(), b"", headers)
        partition = led.key.partition % len(target.partitions)
        if copy is not None:
            kept = [header for header in copy.headers if not header[0].startswith(PREFIX)]
            key = bare.key if copy.key is None else bytes(copy.key)
            try:
                await self._publisher.publish(target.name, key, _plain(copy.value), [*kept, *headers], partition)
                return
            except InvalidBatch as refused:
                headers.append((PREFIX + "copy.error", str(refused)[:MAX_REASON_LENGTH].encode()))
        await self._publisher.publish(target.name, *bare, partition)

    async def _copies(self, led: LedSharePartition, first: Offset, end: Offset) -> dict[Offset, Record]:
        """Some of the records, from the first on; none if the log cannot be read. :raises NotLocal: try again."""
        replica = led.replica
        try:
            # Deleted records have no copy.
            chunks = (await replica.await_batches(max(first, replica.log_start), READ, replica.high_watermark)).chunks
        except (CorruptLog, OSError) as error:
            replica.read_failed(error)
            return {}
        return {each.offset: each for each in islice(records_between(chunks, first, end), MAX_COPIES)}


def _plain(data: bytes | memoryview | None) -> bytes | None:
    return bytes(data) if data is not None else None
