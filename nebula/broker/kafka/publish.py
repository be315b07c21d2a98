"""Publishing in process: `NebulaNode.publish` finds or creates the topic, picks a partition,
and waits for the commit."""

import base64
from collections.abc import Callable, Sequence
from functools import partial

from attrs import define
from twisted.internet.defer import Deferred

from nebula.broker.calls.retries import retry_while_transient
from nebula.broker.control.change_refusals import UnknownTopic
from nebula.broker.control.creation import TopicCreation
from nebula.broker.control.view import ClusterView
from nebula.broker.kafka.apis.produce import validate_produced_batch
from nebula.broker.kafka.calls import publish_batch
from nebula.broker.kafka.schema_topic import SchemaTopic
from nebula.broker.process.clock import Clock
from nebula.broker.replicas.commit_budget import CommitBudget
from nebula.broker.replicas.internal_producer import InternalProducer
from nebula.broker.replicas.replica_manager import Replicas
from nebula.cluster.admission import Admission
from nebula.cluster.topics import INTERNAL, BadTopicName, Topic, validate_name
from nebula.model import InvalidBatch, NebulaError, NotLeading, TopicPartition
from nebula.records.batch import Header
from nebula.records.batch_memory import RELAYED, check_batch_size
from nebula.records.partitioner import partition_of
from nebula.records.record import HeaderPair, build_batch

TIMEOUT_S = 10.0
"""How long a write is repeated after its first refusal."""


class PublishFailed(NebulaError):
    """No leader took the record in time. It may or may not have been stored."""

    code = "NEB-2302"


@define(eq=False, repr=False, slots=False)
class InProcessPublisher:
    _cluster: ClusterView
    _replicas: Replicas
    _topics: TopicCreation
    _reactor: Clock
    _wall_ms: Callable[[], int]
    _schemas: SchemaTopic
    _budget: CommitBudget

    def __attrs_post_init__(self) -> None:
        self._turn = 0
        self._producer = InternalProducer(self._budget, "the node's own process")

    def publish(
        self,
        topic: str,
        key: str | bytes | None,
        value: str | bytes | None,
        headers: Sequence[HeaderPair] = (),
        partition: int | None = None,
        codec: int = 0,
    ) -> Deferred[dict[str, int]]:
        """Fires with ``{"partition": p, "offset": o}`` once a majority has the record on disk. Stores str as UTF-8.
        Without a `partition` the key decides, as in other clients.

        :raises nebula.cluster.topics.BadTopicName: at once. :raises TypeError: so is a key or value of another type.
        """
        validate_name(topic)
        _refuse_internal(topic)
        record = _as_bytes(key, "key"), _as_bytes(value, "value"), headers, self._wall_ms()
        return Deferred.fromCoroutine(self._publish(topic, record[0], build_batch([record], codec=codec), partition))

    async def _publish(self, topic: str, key: bytes | None, batch: bytearray, partition: int | None) -> dict[str, int]:
        check_batch_size(len(batch), RELAYED)
        attempt = partial(self._attempt, topic, key, batch, partition)
        try:
            return await retry_while_transient(self._reactor, attempt, _is_transient, TIMEOUT_S)
        except NebulaError as error:
            if not _is_transient(error):
                raise
            raise PublishFailed(
                f"NEB-2302 no leader accepted the record for {topic} in time; last error: {error}"
            ) from error

    async def _attempt(self, topic: str, key: bytes | None, batch: bytearray, partition: int | None) -> dict[str, int]:
        known = self._cluster.topic(topic)
        if known is None:
            refusal = await self._topics.first_use(topic) if self._cluster.state.nodes else None
            raise refusal or UnknownTopic(f"there is no topic {topic!r}")
        index = self._partition(len(known.partitions), key) if partition is None else partition
        group = known.partitions[index].group
        await self._producer.wait_for_budget(len(batch), [group])
        with self._producer.reserving(len(batch), group):
            return await self._send(known, topic, index, batch)

    def _partition(self, count: int, key: bytes | None) -> int:
        if key is not None:
            return partition_of(key, count)
        self._turn += 1
        return self._turn % count

    async def _send(self, known: Topic, topic: str, index: int, batch: bytearray) -> dict[str, int]:
        group = known.partitions[index].group
        if self._cluster.leader(group)[0] == self._cluster.me.node:
            return await self._publish_locally(topic, index, bytearray(batch))
        return await self._cluster.ask_leader(group, publish_batch, topic, index, base64.b64encode(batch).decode())

    def publish_here(self, topic: str, index: int, batch: str) -> Deferred[dict[str, int]]:
        """A peer's publish for a partition that this node leads.
        It is checked as a client's is: the peer may have a fault."""
        return Deferred.fromCoroutine(self._publish_locally(topic, index, bytearray(base64.b64decode(batch))))

    async def _publish_locally(self, topic: str, index: int, batch: bytearray) -> dict[str, int]:
        _refuse_internal(topic)
        replica = self._replicas.by_name.get(TopicPartition(topic, index))
        if replica is not None and (wait := replica.schedules_wait()) is not None:
            await wait
        known = self._cluster.topic(topic)
        if known is None or replica is None:
            raise NotLeading(f"{topic}-{index} is not on this node")
        admission = replica.admission_for(known)
        records, header = self._admit_batch(admission, TopicPartition(topic, index), batch)
        return {"partition": index, "offset": await replica.append(records, header)}

    def _admit_batch(self, admission: Admission, tp: TopicPartition, batch: bytearray) -> tuple[memoryview, Header]:
        """The batch as it is to be stored. :raises InvalidBatch: the topic refuses it."""
        records = memoryview(batch)
        records, header = admission.take(
            str(tp), records, validate_produced_batch(admission, str(tp), records), self._wall_ms()
        )
        if admission.schema_parts:
            self._schemas.check(tp.topic, admission.schema_parts, records)
        return records, header


def _is_transient(error: Exception) -> bool:
    return isinstance(error, NebulaError) and not isinstance(error, InvalidBatch)


def _as_bytes(value: str | bytes | None, what: str) -> bytes | None:
    if isinstance(value, str):
        return value.encode()
    if value is None or isinstance(value, bytes):
        return value
    raise TypeError(f"a {what} must be str, bytes or None, not {type(value).__name__}")


def _refuse_internal(topic: str) -> None:
    if topic in INTERNAL:
        raise BadTopicName(f"{topic} is an internal topic, and clients cannot write to it")
