"""Publishing in process: `NebulaNode.publish` finds or creates the topic, picks a partition, and waits for the commit."""

from __future__ import annotations

import base64
from collections.abc import Callable, Sequence

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from nebula.broker.control.creation import TopicCreation
from nebula.broker.control.links import Links
from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.led_share_partitions import LedSharePartition
from nebula.broker.kafka.apis.produce import checked
from nebula.broker.kafka.schema_topic import SchemaTopic
from nebula.broker.process.clock import Clock, pause
from nebula.broker.replicas.replicas import Replicas
from nebula.cluster.config_edits import LETTER_TOPICS, in_force
from nebula.cluster.configs import effective
from nebula.cluster.group_configs import LETTERS_ALLOWED
from nebula.cluster.shares import RecordSpan
from nebula.cluster.topics import INTERNAL, BadTopicName, Topic, validate_name
from nebula.model import InvalidBatch, NebulaError, NotLeading, Offset, TopicPartition
from nebula.records.batch import walk
from nebula.records.partitioner import partition_of
from nebula.records.record import HeaderPair, Record, build_batch, read_records
from nebula.storage import DamagedLog

ATTEMPTS = 100
PAUSE = 0.1
"""Up to ten seconds of looking for a leader before a publish fails."""


class PublishFailed(NebulaError):
    """No leader took the record in time. It may or may not have been stored."""

    code = "NEB-2302"


class InProcessPublisher:
    def __init__(
        self,
        cluster: ClusterView,
        replicas: Replicas,
        topics: TopicCreation,
        peers: Links,
        reactor: Clock,
        wall_ms: Callable[[], int],
        schemas: SchemaTopic,
    ) -> None:
        self._cluster = cluster
        self._replicas = replicas
        self._topics = topics
        self._peers = peers
        self._reactor = reactor
        self._wall_ms = wall_ms
        self._schemas = schemas
        self._turn = 0

    def publish(
        self,
        topic: str,
        key: str | bytes | None,
        value: str | bytes | None,
        headers: Sequence[HeaderPair] = (),
        partition: int | None = None,
    ) -> Deferred[dict[str, int]]:
        """Fires with ``{"partition": p, "offset": o}`` once a majority has the record on disk. Stores str as UTF-8. Without a `partition`
        the key decides, as in other clients.

        :raises nebula.cluster.topics.BadTopicName: at once. :raises TypeError: so is a key or value of another type.
        """
        validate_name(topic)
        _refuse_internal(topic)
        record = _as_bytes(key, "key"), _as_bytes(value, "value"), headers, self._wall_ms()
        return Deferred.fromCoroutine(self._publish(topic, record, partition))

    async def _publish(
        self, topic: str, record: tuple[bytes | None, bytes | None, Sequence[HeaderPair], int], partition: int | None
    ) -> dict[str, int]:
        key = record[0]
        batch = build_batch([record])
        error: Exception | None = None
        for _ in range(ATTEMPTS):
            known = self._cluster.topic(topic)
            if known is not None:
                index = self._partition(len(known.partitions), key) if partition is None else partition
                try:
                    return await self._send(known, topic, index, batch)
                except InvalidBatch:
                    raise  # it would be refused again
                except NebulaError as refused:
                    error = refused
            elif self._cluster.state.nodes:
                error = await self._topics.first_use(topic) or error
            await pause(self._reactor, PAUSE)
        raise PublishFailed(f"NEB-2302 no leader took a record for {topic} in time; last: {error}") from error

    def _partition(self, count: int, key: bytes | None) -> int:
        if key is not None:
            return partition_of(key, count)
        self._turn += 1
        return self._turn % count

    async def _send(self, known: Topic, topic: str, index: int, batch: bytearray) -> dict[str, int]:
        leader, _term = self._cluster.leader(known.partitions[index].group)
        if leader == self._cluster.me.node:
            return await self._here(topic, index, bytearray(batch))
        if leader is None:
            raise NotLeading(f"{topic}-{index} has no leader right now")
        encoded = base64.b64encode(batch).decode()
        return dict(await self._peers.call(leader, "publish", [topic, index, encoded]))

    def publish_here(self, topic: str, index: int, batch: str) -> Deferred[dict[str, int]]:
        """A peer's publish for a partition that this node leads. It is checked as a client's is: the peer may have a fault."""
        return Deferred.fromCoroutine(self._here(topic, index, bytearray(base64.b64decode(batch))))

    async def _here(self, topic: str, index: int, batch: bytearray) -> dict[str, int]:
        _refuse_internal(topic)
        known = self._cluster.topic(topic)
        replica = self._replicas.by_name.get(TopicPartition(topic, index))
        if known is None or replica is None:
            raise NotLeading(f"{topic}-{index} is not here")
        admission = replica.admit(known.configs)
        records = memoryview(batch)
        records, header = admission.take(replica.name, records, checked(admission, records), self._wall_ms())
        if admission.schema_parts:
            self._schemas.check(topic, admission.schema_parts, records)
        return {"partition": index, "offset": await replica.append(records, header)}


def _as_bytes(thing: str | bytes | None, what: str) -> bytes | None:
    if isinstance(thing, str):
        return thing.encode()
    if thing is None or isinstance(thing, bytes):
        return thing
    raise TypeError(f"a {what} is str, bytes or None, not {type(thing).__name__}")


def _refuse_internal(topic: str) -> None:
    if topic in INTERNAL:
        raise BadTopicName(f"{topic} is the cluster's own topic, and takes no records from outside")


PREFIX = "__dlq.errors."
READ = 1 << 20
"""Bytes of the log that are read for copies at once."""


class DeadLetters:
    """Dead letters (KIP-1191): what share groups give up goes to a topic that the group names.

    A letter says in its headers where the record was, who gave it up and why. If the group wants that, it also has the record's key,
    value and headers. A record does not wait for its letter for ever: where none can be written, the log says why.
    """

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
