"""Collects records into batches, and delivers each to its leader in order and exactly once, until its deadline."""

from bisect import bisect_right
from collections import deque
from collections.abc import Iterable, Sequence
from functools import partial
from itertools import accumulate
from typing import Any, Protocol

from nebula.client.core.connections.cluster import Cluster, KnownTopic, error_without_remedy
from nebula.client.core.connections.connection import Connection
from nebula.client.core.loop import NEVER, Alarm, Loop, Promise
from nebula.client.core.producing.batches import (
    Outgoing,
    OutgoingBatch,
    OutgoingColumns,
    PartitionQueue,
    Publication,
    Publications,
    PublishCall,
    Target,
    UnroutedRecord,
    outgoing,
    outgoing_rows,
    topic_name,
)
from nebula.client.core.producing.conditions import ConditionalBatch, ConditionalRecord, with_conditions
from nebula.client.core.producing.routes import RecordGroup, Routes
from nebula.client.core.producing.schedules import find_schedule_topic, is_schedule
from nebula.client.core.producing.sender import Sender
from nebula.client.core.producing.transactions import ClientTransactions
from nebula.client.core.settings import CODECS
from nebula.errors.client import (
    BufferFull,
    ClientClosed,
    ClientError,
    Conflict,
    DeliveryTimeout,
    DeliveryUnknown,
    InvalidRecord,
    NoSuchTopic,
    TimedOut,
)
from nebula.errors.words import format_count
from nebula.model import TopicPartition
from nebula.records.partitioner import partition_of
from nebula.records.record import PlainRecord
from nebula.records.schedules import target_of


class SendingLease(Protocol):
    """The right of other threads to send in the place of an idle producer; see `nebula.client.producer_lease`."""

    @property
    def is_claimed(self) -> bool: ...
    def recall(self) -> Promise[None]: ...
    def end(self) -> None: ...


class Producer:
    """Accepts records and settles them; `Sender` sends the batches that are ready."""

    def __init__(self, cluster: Cluster) -> None:
        settings = cluster.settings
        if settings.compression not in CODECS:
            raise InvalidRecord(
                f"compression {settings.compression!r}; the supported codecs are {', '.join(map(str, CODECS))}"
            )
        self._cluster = cluster
        self._loop = cluster.loop
        self._settings = settings
        self.routes = Routes(cluster.environment)
        self._busy: dict[PartitionQueue, None] = {}
        """The non-empty partition queues, in the order in which they got batches.
        The next `_pump` removes idle ones."""
        self._unrouted: dict[str, list[UnroutedRecord]] = {}
        """Records of topics whose partitions are not known yet, in order."""
        self.held = 0
        """Bytes of records that are not acknowledged yet."""
        self._space_waiters: deque[tuple[int, Promise[None]]] = deque()
        self._flushes: list[Promise[None]] = []
        self._alarm = Alarm(cluster.loop, self.pump_soon)
        self._is_pump_scheduled = False
        name = settings.transactional_id
        self.transactions = None if name is None else ClientTransactions(cluster, name, self)
        self._sender = Sender(cluster, self, self.transactions)
        self.closed: ClientError | None = None
        """Why no record is accepted any more."""
        self.lease: SendingLease | None = None
        cluster.on_metadata.append(self._on_metadata)

    # The interface for callers.

    def prepared(
        self,
        key: Any,
        value: Any,
        partition: Any = None,
        headers: Any = (),
        timestamp_ms: Any = None,
        conditions: tuple[Any, Any] | None = None,
    ) -> Outgoing:
        """A record, checked and encoded. May be called in any thread.

        :param conditions: its ID and its version.
        :raises ClientError: it cannot be published.
        """
        row = outgoing(key, value, partition, headers, timestamp_ms, self._cluster.environment.wall_ms())
        if conditions is None:
            return row
        self.check_conditions()
        return with_conditions(row, *conditions)

    def check_conditions(self) -> None:
        """:raises InvalidRecord: with its settings, this producer cannot publish with IDs and versions."""
        if self.transactions is not None:
            raise InvalidRecord("a record in a transaction can have neither an ID nor if_version")
        if not self._settings.acks:
            raise InvalidRecord("a record with an ID or if_version needs a response, which acks=0 does not get")

    def prepared_rows(self, records: Iterable[Any], partition: Any = None) -> list[Outgoing | ClientError]:
        """Records, each as (key, value) and more, or the error of each that cannot be published.
        May be called in any thread."""
        return outgoing_rows(records, partition, self._cluster.environment.wall_ms())

    def publish(
        self,
        topic: str,
        key: Any = None,
        value: Any = None,
        *,
        partition: int | None = None,
        headers: Any = (),
        timestamp_ms: int | None = None,
    ) -> Publication:
        """Publish one record. The promise is resolved when it is committed;
        cancelling it withdraws a record that was not sent yet.

        Beyond the byte budget, the promise is rejected with `BufferFull` at once.
        """
        promise = Publication(self._loop, topic, self.withdraw)
        try:
            self.accept_one(topic, self.prepared(key, value, partition, headers, timestamp_ms), promise)
        except ClientError as error:
            promise.reject(error)
        return promise

    def publish_many(self, topic: str, records: Iterable[Any], partition: int | None = None) -> Publications:
        """Publish records, each (key, value) or (key, value, headers). The promise gives their results in order.

        If a record failed, the promise is rejected with the first error, once all records are settled. The error's
        `results` has the result or error of each. The byte budget accepts all records or, with `BufferFull`, none. If
        no others wait, it accepts any number.
        """
        rows = self.prepared_rows(records, partition)
        promise = Publications(self._loop, topic, len(rows))
        try:
            self.accept(PublishCall(topic, rows, promise))
        except ClientError as error:
            promise.reject(error)
        return promise

    def publish_together(self, tp: TopicPartition, rows: Sequence[PlainRecord], size: int) -> Publication:
        """Publish valid records, which are stored or refused as a whole. The promise gives the place of the first.
        Cancelling it does not withdraw them.

        :raises ClientError: they are refused; nothing was accepted.
        """
        self._reserve(size)
        promise = Publication(self._loop, tp.topic, lambda _topic, _target: None)
        queue = self.routes.topic(tp.topic).queue_at(tp.partition)
        needs_own_batch = len(rows) > 1
        if needs_own_batch and queue.waiting:
            queue.waiting[-1].closed = True
        batch = self._put(queue, rows[0], size, promise, 0)
        batch.rows += rows[1:]
        batch.closed = needs_own_batch
        return promise

    def accept_one(self, topic: str, row: Outgoing, target: Target) -> None:
        """Accept one record, and report its outcome to `target`.

        :raises ClientError: it is refused; nothing was accepted.
        """
        if topic.__class__ is not str or topic not in self._cluster.metadata.topics:
            topic = topic_name(topic)
        self._reserve(row[1])
        self._take(topic, row, target, 0)

    def accept(self, publish: PublishCall) -> None:
        """Accept the records of one call. :raises ClientError: they are refused; nothing was accepted."""
        topic = topic_name(publish.topic)
        self._reserve(publish.size)
        known, target, limit = self._cluster.metadata.topics.get(topic), publish.target, self._settings.batch_bytes
        count = len(known.leaders) if known is not None else 0
        latest: dict[int | None, OutgoingBatch] = {}  # by partition: the batch that took the previous record
        for index, row in enumerate(publish.rows):
            if not isinstance(row, tuple):
                self.spoil(row)
                target.failed(index, row)
                continue
            record, size, partition = row
            if partition is None and record[0] is not None and count:
                partition = partition_of(record[0], count)
            batch = latest.get(partition)
            if batch is not None and batch.size + size < limit and not batch.closed:
                batch.add(record, size, target, index)
            elif (batch := self._take_one(topic, row, target, index)) is not None:
                latest[partition] = batch
            else:  # later records must not overtake one that waits for the topic's partitions
                latest.clear()

    def accept_columns(self, topic: str, records: OutgoingColumns, target: Target | None) -> int:
        """Accept as many records as can go into batches now, and return their number. This refuses nothing: the caller
        publishes the others one by one."""
        known, highest = self._cluster.metadata.topics.get(topic), max(filter(None, records.partitions), default=0)
        if known is None or known.error or highest >= len(known.leaders) or topic in self._unrouted:
            return 0
        if sum(records.sizes) > (free := self._settings.buffer_bytes - self.held):
            records = records.first(bisect_right(list(accumulate(records.sizes)), free))
        try:
            self._reserve(sum(records.sizes))
        except ClientError:
            return 0
        for partition, group in self.routes.topic(topic).split(known, records, self._settings.batch_bytes).items():
            self._put_columns(known, partition, group, target)
        self.pump_soon()
        return len(records.rows)

    def _put_columns(self, known: KnownTopic, partition: int | None, group: RecordGroup, target: Target | None) -> None:
        (rows, sizes, handles), limit = group, self._settings.batch_bytes
        totals, at = list(accumulate(sizes)), 0
        while at < len(rows):
            queue = self.routes.topic(known.name).queue_for(known, None, partition, limit)
            batch = self._put(queue, rows[at], sizes[at], target or handles[at], handles[at])
            end = bisect_right(totals, totals[at] + limit - batch.size, at + 1)
            more = handles[at + 1 : end]
            batch.rows += rows[at + 1 : end]
            batch.targets += more if target is None else [target] * len(more)
            batch.indices += more
            batch.size += totals[end - 1] - totals[at]
            at = end

    def _take_one(
        self, topic: str, row: Outgoing, target: Target, index: int, is_refreshed: bool = False
    ) -> OutgoingBatch | None:
        try:
            return self._take(topic, row, target, index, is_refreshed)
        except ClientError as error:
            self.spoil(error)
            target.failed(index, error)
            return None

    def spoil(self, error: ClientError) -> None:
        """Fail the open transaction, if any, because one of its records is not stored."""
        if self.transactions is not None:
            self.transactions.fail(error)

    @property
    def left(self) -> int:
        """How many records are not acknowledged yet."""
        batches = (batch for queue in self.routes.queues for batch in (*queue.sent, *queue.again, *queue.waiting))
        unrouted = sum(map(len, list(self._unrouted.values())))
        return sum(len(batch.targets) for batch in batches) + unrouted + self.has_leased_record

    def is_stalled(self, seconds: float) -> bool:
        """Whether a record waits for an unavailable cluster: it is being retried, or has waited for `seconds`."""
        before = self._loop.now - seconds
        batches = (batch for queue in self._busy for batch in (*queue.sent, *queue.again, *queue.waiting))
        is_late = any(each.targets and (each.error is not None or each.created <= before) for each in batches)
        errors = (self._cluster.not_found.get(topic) for topic, each in self._unrouted.items() if each)
        return is_late or any(error is not None and not isinstance(error, NoSuchTopic) for error in errors)

    def room(self, size: int = 1) -> Promise[None]:
        """Resolves when the buffer has space for `size` bytes.
        Callers that do not wait for each record wait for this."""
        promise: Promise[None] = self._loop.promise()
        if self._fits(size):
            promise.resolve(None)
        else:
            self._space_waiters.append((size, promise))
        return promise

    @property
    def has_room(self) -> bool:
        """Whether a further record would be accepted now."""
        return self.closed is None and self._fits(1)

    def _fits(self, size: int) -> bool:
        return not self.held or self.held + size <= self._settings.buffer_bytes

    def flush(self) -> Promise[None]:
        """Send waiting records without lingering. Resolved when every record is acknowledged or has failed."""
        promise: Promise[None] = self._loop.promise()
        if self.lease is not None:
            self.lease.recall()
        if self.held or self.lease is not None:
            self._flushes.append(promise)
            self.pump_soon()
        else:
            promise.resolve(None)
        return promise

    def close(self, error: ClientError | None = None) -> None:
        """Close at once. Records that are not acknowledged yet fail with `error`."""
        if self.lease is not None:
            self.lease.end()
        error = self.closed = error or ClientClosed("the client was closed before the record was acknowledged")
        for queue in self.routes.queues:
            sent, queue.sent = queue.sent, []
            for batch in sent:
                self.settle(batch, error)
        self.drop(error)

    def drop(self, error: ClientError) -> None:
        """Fail all records that are not in flight."""
        for queue in self.routes.queues:
            queued, queue.again, queue.waiting = [*queue.again, *queue.waiting], [], []
            for batch in queued:
                batch.closed = True
                self.settle(batch, error)
        for name in list(self._unrouted):
            self._fail_unrouted(name, error)

    # The lease.

    @property
    def is_idle(self) -> bool:
        """Whether a lease may be granted. An expired batch holds no buffer space, but may still be in flight."""
        return not (self.held or self.lease or self.closed) and all(queue.idle for queue in self._busy)

    @property
    def has_leased_record(self) -> bool:
        """Whether another thread is sending a record under the lease."""
        return (lease := self.lease) is not None and lease.is_claimed

    def adopt(self, queue: PartitionQueue, batch: OutgoingBatch, connection: Connection, version: int) -> None:
        """Take over a numbered batch that was sent under the lease."""
        self.held += batch.size
        self._busy[queue] = None
        queue.topic_id = self._cluster.metadata.topic_id(queue.tp.topic)
        queue.expires_at = min(queue.expires_at, batch.deadline)
        self._sender.adopt(queue, batch, connection, version)

    def lease_ended(self) -> None:
        self.lease = None
        self._release(0)
        self.pump_soon()

    def _on_metadata(self) -> None:
        if self.lease is not None:  # its routes may be outdated
            self.lease.recall()
        self.pump_soon()

    # Taking records.

    def _reserve(self, size: int) -> None:
        """Take bytes from the budget. :raises BufferFull: too few bytes are left; nothing was taken."""
        if self.closed is not None:
            raise type(self.closed)(self.closed.text)
        if self.transactions is not None:
            self.transactions.check()
        if self.lease is not None:
            self.lease.recall()
        if self.held and not self._fits(size):
            budget = self._settings.buffer_bytes
            raise BufferFull(
                f"{self.held} bytes are already buffered, and {size} more would exceed {budget}", size=size
            )
        self.held += size

    def _take(
        self, topic: str, row: Outgoing, target: Target, index: int, is_refreshed: bool = False
    ) -> OutgoingBatch | None:
        """Route a record whose bytes are reserved, and return its batch, if it has one yet.

        :param is_refreshed: the cluster was just asked for the topic's partitions.
        :raises NoSuchTopic: the given partition does not exist; the bytes are released.
        """
        known, partition = self._cluster.metadata.topics.get(topic), row[2]
        if (
            known is None
            or known.error
            or not known.leaders
            or topic in self._unrouted
            or (
                partition is not None
                and partition >= len(known.leaders)
                and not is_refreshed  # the partition may be new
            )
        ):
            self._defer_routing(topic, UnroutedRecord(row, target, index))
            return None
        try:
            if row[0].__class__ is ConditionalRecord:
                self._put_conditional(known, row[0], row[1], partition, target, index)
                return None
            queue = self.routes.topic(topic).queue_for(known, row[0][0], partition, self._settings.batch_bytes)
        except ClientError:
            self._release(row[1])
            raise
        return self._put(queue, row[0], row[1], target, index)

    def _put(self, queue: PartitionQueue, row: Any, size: int, target: Target, index: int) -> OutgoingBatch:
        waiting = queue.waiting
        if not waiting or waiting[-1].closed or waiting[-1].size + size > self._settings.batch_bytes:
            self._begin_batch(queue, OutgoingBatch)
        batch = waiting[-1]
        batch.add(row, size, target, index)
        if len(batch.rows) == 1 or batch.size >= self._settings.batch_bytes:
            self.pump_soon()
        return batch

    def _put_conditional(
        self, known: KnownTopic, record: ConditionalRecord, size: int, partition: int | None, target: Target, index: int
    ) -> None:
        if record.version is not None and record.version.partition >= len(known.leaders):
            raise Conflict(f"{known.name} has no partition {partition}, so the version is of another topic")
        limit, key = self._settings.batch_bytes, record.id if record[0] is None else record[0]
        queue = self.routes.topic(known.name).queue_for(known, key, partition, limit)
        batch = queue.waiting[-1] if queue.waiting else None
        if not (isinstance(batch, ConditionalBatch) and batch.size + size <= limit and batch.admits(record)):
            batch = self._begin_batch(queue, ConditionalBatch)
            batch.keys = set()
            self.pump_soon()
        if queue.awaited_calls and not (batch.targets and batch.targets[-1] is target):
            queue.awaited_calls -= 1
            self.pump_soon()
        batch.add(record, size, target, index)
        batch.partition_count = max(batch.partition_count, record.partition_count, len(known.leaders))
        if record.version is not None and batch.keys is not None:
            batch.keys.add(record[0])
            batch.position_count = batch.position_count or len(record.version.positions)

    def _begin_batch[T: OutgoingBatch](self, queue: PartitionQueue, kind: type[T]) -> T:
        if queue.waiting:
            queue.waiting[-1].closed = True
        now = self._loop.now
        deadline = now + self._settings.delivery_timeout
        if deadline < queue.expires_at:
            queue.expires_at = deadline
        queue.serial += 1
        queue.topic_id = self._cluster.metadata.topic_id(queue.tp.topic)
        queue.waiting.append(batch := kind(queue.serial, now, deadline))
        self._busy[queue] = None
        return batch

    def _defer_routing(self, topic: str, pending: UnroutedRecord) -> None:
        waiting = self._unrouted.get(topic)
        if waiting is None:
            self._unrouted[topic] = [pending]
            self._loop.background(self._route_deferred(topic))
        else:
            waiting.append(pending)

    async def _route_deferred(self, topic: str) -> None:
        """Look up the topic's partitions, then route the records that wait for them.
        This creates the topic if the broker allows it."""
        try:
            end = self._loop.now + self._settings.delivery_timeout
            wanted = max((each.row[2] or 0 for each in self._unrouted.get(topic, ())), default=0)
            if target_of(topic):
                cancels, is_ordinary = partial(self._has_only_tombstones, topic), partial(self._has_no_schedule, topic)
                await find_schedule_topic(self._cluster, topic, end, cancels, is_ordinary)
            await self._cluster.topic(topic, end, create=True, partition=wanted)
        except ClientError as error:
            self._fail_unrouted(topic, error)
            return
        for each in self._unrouted.pop(topic, []):
            self._take_one(topic, each.row, each.target, each.index, True)

    def _has_only_tombstones(self, topic: str) -> bool:
        return all(each.row[0][1] is None for each in self._unrouted.get(topic, ()))

    def _has_no_schedule(self, topic: str) -> bool:
        return not any(is_schedule(each.row[0][2]) for each in self._unrouted.get(topic, ()))

    def _fail_unrouted(self, topic: str, error: ClientError) -> None:
        self.spoil(error)
        for each in self._unrouted.pop(topic, []):
            self._release(each.row[1])
            each.target.failed(each.index, error)

    def withdraw(self, topic: str, target: Target) -> list[int]:
        """Remove the target's unsent records, and return their indices.
        Records that were already sent are not affected."""
        found: list[int] = []
        for queue in self.routes.queues:
            if queue.tp.topic == topic:
                for batch in list(queue.waiting):
                    found += batch.remove(target)
                    if not batch.rows:
                        queue.waiting.remove(batch)
                        self._release(batch.size)
        unrouted = self._unrouted.get(topic, [])
        for pending in [each for each in unrouted if each.target is target]:
            unrouted.remove(pending)
            self._release(pending.row[1])
            found.append(pending.index)
        return found

    def give_up(self, promise: Publication | Publications, seconds: float) -> None:
        """Handle the caller's timeout. Unsent records are withdrawn, and so certainly not stored; the others may be."""
        missing = self._cluster.not_found.get(promise.topic)
        error = missing or self._retry_error_of(promise) or self._sender.last_error
        unsent = self.withdraw(promise.topic, promise)
        in_doubt = sorted(set(range(promise.count)) - set(unsent))
        if isinstance(promise, Publications):
            in_doubt = [index for index in in_doubt if promise.results[index] is None]
        for kind, indices in ((DeliveryTimeout, unsent), (DeliveryUnknown, in_doubt)):
            for index in indices:
                self.spoil(kind())
                text = (
                    f"{format_count(len(indices), 'record')} for {promise.topic} waited {seconds:g} s, the "
                    "call's timeout"
                )
                timeout_error = kind(
                    text + (f"; last error: {error_without_remedy(error)}" if error is not None else "")
                )
                timeout_error.__cause__ = error if isinstance(error, NoSuchTopic) and error is missing else None
                promise.failed(index, timeout_error)

    def _retry_error_of(self, promise: Publication | Publications) -> ClientError | None:
        """The error of the last attempt in a partition queue that has records of `promise`."""
        for queue in self._busy:
            if queue.tp.topic == promise.topic and (error := _retry_error(queue)) is not None:
                batches = (*queue.sent, *queue.again, *queue.waiting)
                if any(promise in batch.targets for batch in batches):
                    return error
        return None

    # Settling batches.

    def settle(self, batch: OutgoingBatch, error: ClientError | None, partition: int = -1, base: int = -1) -> None:
        """Report a batch's outcome to the targets of its records, and release its buffer space."""
        if error is not None:
            self.spoil(error)
            batch.fail(error)
        else:
            batch.stored(partition, base)
        batch.targets, batch.indices = [], []
        self._release(batch.size)

    def refuse_unnumbered(self, error: ClientError) -> None:
        """Fail the batches that need a new producer ID, after the cluster has permanently refused one."""
        for queue in self._busy:
            if queue.identity is None or queue.broken:
                topic = queue.tp.topic
                code, what = error.kafka_code, f"publishing to {queue.tp}"
                refused = error if code is None else self._cluster.refusal(code, what, "WRITE", "TOPIC", topic)
                for batches in (queue.again, queue.waiting):
                    for batch in [each for each in batches if each.producer[0] < 0]:
                        batches.remove(batch)
                        batch.closed = True
                        self.settle(batch, refused)

    def _release(self, size: int) -> None:
        self.held -= size
        while self._space_waiters and self._fits(self._space_waiters[0][0]):
            self._space_waiters.popleft()[1].resolve(None)
        if self._flushes and not self.held:
            flushes, self._flushes = self._flushes, []
            for promise in flushes:
                promise.resolve(None)

    # Sending what is ready.

    def pump_soon(self) -> None:
        """Send ready batches once in this loop iteration, after everything else that is queued."""
        if self.held and not self._is_pump_scheduled:
            self._is_pump_scheduled = True
            self._loop.soon(self._defer)

    def _defer(self) -> None:
        self._loop.soon(self._pump)

    def _pump(self) -> None:
        self._is_pump_scheduled = False
        if self.lease is not None:
            return
        now, flushing = self._loop.now, bool(self._flushes)
        busy = []
        for queue in list(self._busy):
            if queue.waiting or queue.sent or queue.again:
                busy.append(queue)
                if queue.expires_at <= now:
                    self._expire(queue, now)
            else:
                del self._busy[queue]
        self._alarm.at(self._sender.send_ready(busy, now, flushing))

    def _expire(self, queue: PartitionQueue, now: float) -> None:
        error = None
        for batches in (queue.again, queue.waiting):
            while batches and batches[0].deadline <= now:
                error = batches[0].error = batches[0].error or error or _retry_error(queue)
                batch = batches.pop(0)
                batch.closed = True
                if batch.producer[0] >= 0:
                    queue.break_chain()
                self.settle(batch, self._delivery_error(queue, batch))
        for batch in queue.sent:
            if batch.deadline <= now and batch.targets:
                batch.doubt = True
                self.settle(batch, self._delivery_error(queue, batch))
                batch.size = 0
        batches = [*queue.sent, *queue.again, *queue.waiting]
        # An overdue batch in flight needs no timer: its response, or the close of its connection, wakes the sender.
        queue.expires_at = min((each.deadline for each in batches if each.deadline > now), default=NEVER)

    def _delivery_error(self, queue: PartitionQueue, batch: OutgoingBatch) -> ClientError:
        error = batch.error or self._sender.last_error
        text = f"{format_count(len(batch.rows), 'record')} for {queue.tp} waited {self._settings.delivery_timeout:g} s"
        if error is not None:
            text += f"; last error: {error_without_remedy(error)}"
        return DeliveryUnknown(text) if batch.doubt else DeliveryTimeout(text)


def _retry_error(queue: PartitionQueue) -> ClientError | None:
    """The error for which a batch of the queue is retried. It also holds back the batches behind that one."""
    return next((batch.error for batch in (*queue.again, *queue.sent) if batch.error is not None), None)


class Publisher:
    """Accepts records from callers, in order. While the buffer is full, they wait here.

    Runs on the core's loop. It holds only what callers published before they learned that they must wait: a few
    milliseconds' worth.
    """

    def __init__(self, loop: Loop, producer: Producer) -> None:
        self._loop = loop
        self._producer = producer
        self._waiting: deque[PublishCall] = deque()
        self._queue_waiters: list[Promise[None]] = []
        self.prepared = producer.prepared

    def __bool__(self) -> bool:
        """Whether any records are waiting for buffer space, so that callers must wait too."""
        return bool(self._waiting)

    @property
    def left(self) -> int:
        """How many records are not acknowledged yet."""
        return self._producer.left + sum(len(each.rows) for each in self._waiting)

    def one(self, topic: str, row: Outgoing, seconds: float | None = None) -> Publication:
        """Publish a record. The promise gives its place; cancelling withdraws it if it was not sent yet.

        :param seconds: how long the caller waits; None: until the record is acknowledged or has failed.
        """
        promise = Publication(self._loop, topic, self.withdraw)
        self.publish(topic, row, promise)
        if seconds is not None:
            self._limit(promise, seconds)
        return promise

    def many(self, topic: str, rows: Sequence[Outgoing | ClientError], seconds: float | None = None) -> Publications:
        """Publish records. The promise gives their places in order, or the first error once all records are settled.

        Cancelling does not stop them from being published.
        """
        promise = Publications(self._loop, topic, len(rows))
        if rows:
            self._queue(PublishCall(topic, rows, promise))
            if seconds is not None:
                self._limit(promise, seconds)
        return promise

    def publish(self, topic: str, row: Outgoing, target: Target) -> None:
        """Publish a record, now or when all earlier publishes are accepted. `target` learns the outcome."""
        if not self._waiting:
            try:
                self._producer.accept_one(topic, row, target)
                return
            except BufferFull:
                pass
            except ClientError as error:
                self._producer.spoil(error)
                target.failed(0, error)
                return
        self._queue(PublishCall(topic, (row,), target))

    def publish_now(self, topic: str, row: Outgoing, target: Target) -> None:
        """As `publish`, for a caller that does not wait for buffer space.

        :raises ClientError: the record is refused.
        """
        self._refuse_if_waiting(row[1])
        self._producer.accept_one(topic, row, target)

    def many_now(self, topic: str, rows: Sequence[Outgoing | ClientError]) -> Publications:
        """As `many`, for a caller that does not wait for buffer space. :raises ClientError: all are refused."""
        promise = Publications(self._loop, topic, len(rows))
        publish = PublishCall(topic, rows, promise)
        try:
            self._refuse_if_waiting(publish.size)
            self._producer.accept(publish)
        except ClientError as error:
            self._producer.spoil(error)
            raise
        return promise

    def _refuse_if_waiting(self, size: int) -> None:
        if self._waiting:
            raise BufferFull("earlier records are still waiting for buffer space", size=size)

    def _queue(self, publish: PublishCall) -> None:
        self._waiting.append(publish)
        if len(self._waiting) == 1:
            self._take()

    def _limit(self, promise: Publication | Publications, seconds: float) -> None:
        if not promise.done:
            timer = self._loop.at(self._loop.now + seconds, self.give_up, promise, seconds)
            promise.then(lambda _settled: timer.cancel())

    def room(self) -> Promise[None]:
        """Resolves when no records are waiting and the buffer has space."""
        if not self._waiting:
            return self._producer.room()
        gate: Promise[None] = self._loop.promise()
        self._queue_waiters.append(gate)
        return gate

    async def room_by(self, deadline: float) -> None:
        """Wait for buffer space. :raises BufferFull: there is none by the deadline."""
        room = self.room()
        late = BufferFull(f"{self._producer.held} bytes are still not acknowledged")
        timer = self._loop.at(deadline, room.reject, late)
        try:
            await room
        finally:
            timer.cancel()

    async def flush(self, deadline: float) -> None:
        """Send waiting records without lingering, and wait until each is acknowledged or has failed.

        :raises TimedOut: some are still pending at the deadline.
        """
        while self._waiting or self._producer.held or self._producer.has_leased_record:
            sent = self._producer.flush()
            timer = self._loop.at(
                deadline, sent.reject, TimedOut(f"{format_count(self.left, 'record')} not acknowledged yet")
            )
            try:
                await sent
                if self._waiting:
                    await self.room_by(deadline)
            finally:
                timer.cancel()

    def _take(self, _space_waiters: object = None) -> None:
        while self._waiting:
            first = self._waiting[0]
            try:
                self._producer.accept(first)
            except BufferFull as full:
                self._producer.room(full.size).then(self._take)
                return
            except ClientError as error:
                self._producer.spoil(error)
                first.refused(error)
            self._waiting.popleft()
        gates, self._queue_waiters = self._queue_waiters, []
        for gate in gates:
            gate.resolve(None)

    def withdraw(self, topic: str, target: Target) -> None:
        """Withdraw the target's records that were not sent yet."""
        if self._forget(target) is None:
            self._producer.withdraw(topic, target)

    def give_up(self, promise: Any, seconds: float) -> None:
        """Reject a promise after the caller's timeout, stating which records are not stored and which may be."""
        waiting = self._forget(promise)
        if waiting is not None:
            full = BufferFull(f"no buffer space for {waiting.size} bytes within {seconds:g} s", size=waiting.size)
            self._producer.spoil(full)
            waiting.refused(full)
        else:
            self._producer.give_up(promise, seconds)

    def _forget(self, target: Target) -> PublishCall | None:
        """Remove a call from those waiting for buffer space; None if it is not waiting."""
        found = next((each for each in self._waiting if each.target is target), None)
        if found is not None:
            self._waiting.remove(found)
        return found
