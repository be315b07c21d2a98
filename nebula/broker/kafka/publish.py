"""Publishing in process: `NebulaNode.publish` finds or creates the topic, picks a partition, and waits for the commit."""

from __future__ import annotations

import base64
from collections.abc import Callable, Sequence

from twisted.internet.defer import Deferred

from nebula.broker.control.creation import TopicCreation
from nebula.broker.control.links import Links
from nebula.broker.control.view import ClusterView
from nebula.broker.kafka.apis.produce import checked
from nebula.broker.process.clock import Clock, pause
from nebula.broker.replicas.replicas import Replicas
from nebula.cluster.topics import INTERNAL, BadTopicName, Topic, validate_name
from nebula.model import InvalidBatch, NebulaError, NotLeading, TopicPartition
from nebula.records.partitioner import partition_of
from nebula.records.record import HeaderPair, build_batch

ATTEMPTS = 100
PAUSE = 0.1
"""Up to ten seconds of looking for a leader before a publish fails."""


class PublishFailed(NebulaError):
    """No leader took the record in time. It may or may not have been stored."""

    code = "NEB-2302"


class InProcessPublisher:
    """One node's in-process publishes."""

    def __init__(
        self,
        cluster: ClusterView,
        replicas: Replicas,
        topics: TopicCreation,
        peers: Links,
        reactor: Clock,
        wall_ms: Callable[[], int],
    ) -> None:
        self._cluster, self._replicas, self._topics, self._peers, self._reactor, self._wall_ms = (
            cluster,
            replicas,
            topics,
            peers,
            reactor,
            wall_ms,
        )
        self._turn = 0

    def publish(
        self, topic: str, key: str | bytes | None, value: str | bytes | None, headers: Sequence[HeaderPair] = (),
        partition: int | None = None,
    ) -> Deferred[dict[str, int]]:  # fmt: skip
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
    ) -> dict[str, int]:  # fmt: skip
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
