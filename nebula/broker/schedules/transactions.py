"""The transactional producer of a schedule topic, and the peer calls that serve it.

It follows KIP-890: each partition's leader adds the partition to the transaction, and each transaction has an epoch of
its own. So a partition that refuses its batch needs no marker, and a late batch cannot join the next transaction.
"""

import base64
from collections.abc import Sequence

from attrs import define

from nebula.broker.calls.peer_calls import PeerCalls
from nebula.broker.control.creation import TopicCreation
from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.transaction_coordinators import RETRIABLE_ERRORS, TransactionCoordinators
from nebula.broker.kafka.apis.produce import validate_produced_batch
from nebula.broker.kafka.schema_topic import SchemaTopic
from nebula.broker.process.clock import DatedClock, pause
from nebula.broker.process.memory_budget import MemoryBudget
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.replica_manager import Replicas
from nebula.broker.schedules.calls import TransactionAction, append_scheduled, coordinate_delivery
from nebula.cluster.admission import Admission
from nebula.cluster.configs import MAX_BATCH
from nebula.cluster.topics import Topic
from nebula.cluster.transactions import ProducerEpoch, TransactionRefused
from nebula.cluster.transactions.records import TOPIC
from nebula.model import NebulaError, NotLeading, Offset, TopicPartition
from nebula.records.batch import Header, read_header
from nebula.records.batch_memory import RELAYED, check_batch_size
from nebula.wire import errors

TRANSACTION_TIMEOUT_MS = 20_000
"""The coordinator aborts a delivery after this time if its leader is gone and no other has taken the
transactional ID over."""
FAILOVER_S, RETRY_BACKOFF_S = 2.0, 0.05
"""Seconds for which a call is repeated while a leader or coordinator changes, and the interval."""
TRANSACTIONAL_IDS = 8
"""The transactional IDs of one schedule topic.
The next is used while a partition without a quorum keeps a transaction from ending."""


@define(eq=False, repr=False, kw_only=True)
class TransactionCalls:
    """The calls of all schedulers of a node, and their handlers."""

    cluster: ClusterView
    clock: DatedClock
    memory: MemoryBudget
    """The node's memory for decoded records."""
    _replicas: Replicas
    _topics: TopicCreation
    _transactions: TransactionCoordinators
    _schemas: SchemaTopic

    def serve_peers(self, calls: PeerCalls) -> None:
        coordinate_delivery.serve(calls, self._coordinate)
        append_scheduled.serve(calls, self._append_from_peer)

    async def call_coordinator(
        self, name: str, action: TransactionAction, producer: ProducerEpoch
    ) -> tuple[int, ProducerEpoch]:
        """Ask once to "begin", "commit" or "abort". Return Kafka's error code, and the producer that may write next."""
        if self.cluster.topic(TOPIC) is None:
            await self._topics.ensure(TOPIC)
        location = self._transactions.locate(name)
        if location is None:
            return errors.COORDINATOR_NOT_AVAILABLE, producer
        try:
            code, *after = await self.cluster.ask_leader(location[1], coordinate_delivery, name, action, *producer)
        except NebulaError:
            return errors.COORDINATOR_NOT_AVAILABLE, producer
        return code, ProducerEpoch(*after)

    async def _coordinate(self, name: str, action: str, producer_id: int, epoch: int) -> tuple[int, int, int]:
        coordinators = self._transactions
        try:
            if action == "begin":
                row = await coordinators.begin(name, TRANSACTION_TIMEOUT_MS, None)
            else:
                row = await coordinators.end(
                    name, ProducerEpoch(producer_id, epoch), action == "commit", next_epoch=True
                )
        except TransactionRefused as refused:
            return refused.kafka_code, producer_id, epoch
        return 0, *row.producer

    def admitted(self, topic: Topic, tp: TopicPartition, batch: bytearray) -> tuple[memoryview, Header]:
        """A batch as the topic would store it. :raises NebulaError: the topic refuses it."""
        admission, records = Admission.of(topic.configs), memoryview(batch)
        check_batch_size(len(batch), RELAYED)
        if read_header(batch).count == 1:  # rule 4 of the package
            admission = admission._replace(max_bytes=MAX_BATCH)
        header = validate_produced_batch(admission, str(tp), records, transactional_id=topic.name)
        if admission.schema_parts:
            self._schemas.check(topic.name, admission.schema_parts, records)
        return admission.take(str(tp), records, header, self.clock.wall_ms())

    async def _append_from_peer(self, topic_id: str, partition: int, name: str, batch: str) -> Offset:
        topic = self.cluster.state.topics.by_id.get(topic_id)
        tp = TopicPartition(topic.name if topic is not None else topic_id, partition)
        replica = self._replicas.by_name.get(tp)
        if topic is None or replica is None or not replica.leads or replica.group != topic.partitions[partition].group:
            raise NotLeading(f"{tp} is not led by {self.cluster.me.node}")
        return await self.append(replica, tp, name, *self.admitted(topic, tp, bytearray(base64.b64decode(batch))))

    async def append(
        self, replica: Replica, tp: TopicPartition, name: str, batch: memoryview, header: Header
    ) -> Offset:
        """Append a batch of the transaction `name` to a partition that this node leads.
        Return its base offset once it is committed."""
        producer = ProducerEpoch(header.producer_id, header.producer_epoch)
        if not replica.producers.state.in_transaction(*producer):
            await self._transactions.admit(replica, tp, name, producer, add=True)
        return await replica.append(batch, header)


class DeliveryProducer:
    """Runs a scheduler's transactions in sequence.
    Each coroutine raises a NebulaError if it fails; `reset` must then follow."""

    def __init__(self, topic: str, calls: TransactionCalls) -> None:
        self._topic, self._calls, self._clock = topic, calls, calls.clock
        self._number = 0
        self._producer: ProducerEpoch | None = None

    @property
    def _name(self) -> str:
        return f"{self._topic}/{self._number}"

    async def ready(self) -> ProducerEpoch:
        """The producer of the next transaction.
        After a start or a reset, an open transaction of the ID is aborted first."""
        if self._producer is None:
            try:
                self._producer = await self._coordinator("begin", ProducerEpoch(-1, -1))
            except TransactionRefused:
                self._number = (self._number + 1) % TRANSACTIONAL_IDS
                raise
        return self._producer

    def reset(self) -> None:
        """Give up the open transaction, if there is one."""
        self._producer = None

    async def _coordinator(self, action: TransactionAction, producer: ProducerEpoch) -> ProducerEpoch:
        until = self._clock.seconds() + FAILOVER_S
        while True:
            code, after = await self._calls.call_coordinator(self._name, action, producer)
            if not code:
                return after
            if code not in RETRIABLE_ERRORS or self._clock.seconds() >= until:
                raise TransactionRefused(code)
            await pause(self._clock, RETRY_BACKOFF_S)

    async def append_here(self, replica: Replica, batch: bytearray) -> Offset:
        """Append a batch to the schedule topic, and return its base offset."""
        tp = TopicPartition(self._topic, 0)
        return await self._calls.append(replica, tp, self._name, memoryview(batch), read_header(batch))

    async def send(
        self, topic: Topic, partition: int, batches: Sequence[bytearray], patient: bool
    ) -> tuple[Offset, Offset]:
        """Append batches to a partition of the target, and return the range of their offsets.

        :param patient: repeat a call that fails, in case the leader is changing. Sequence numbers make that safe.
        """
        group, cluster = topic.partitions[partition].group, self._calls.cluster
        offsets: list[Offset] = []
        until = self._clock.seconds() + (FAILOVER_S if patient else 0)
        while len(offsets) < len(batches):
            params = topic.topic_id, partition, self._name, base64.b64encode(batches[len(offsets)]).decode()
            try:
                offsets.append(await cluster.ask_leader(group, append_scheduled, *params))
            except NebulaError:
                if self._clock.seconds() >= until:
                    raise
                await pause(self._clock, RETRY_BACKOFF_S)
        return offsets[0], offsets[-1] + read_header(batches[-1]).count

    async def end(self, commit: bool) -> None:
        self._producer = await self._coordinator("commit" if commit else "abort", await self.ready())
