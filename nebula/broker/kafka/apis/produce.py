"""The Produce API: validates batches and appends them. Each request has one Deferred, which fires when all its batches
are committed.

A request with one plain batch takes a shortcut (`client_sockets.py`), which leaves all unusual cases to this module.

A topic that is being restored accepts backup batches at their original offsets. A producer sends base offset 0 and
leaves the choice to the broker. A backup batch has the bitwise complement of its offset there (5 is written as -6), so
the two cannot be confused. Offsets missing from the backup because of retention or compaction are covered by fillers
(`nebula.records.compaction`).
"""

from __future__ import annotations

import math
from collections import OrderedDict
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred

from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.transaction_coordinators import AGAIN, TransactionCoordinators
from nebula.broker.kafka.connection import Caller, NamedPartition, header_of
from nebula.broker.kafka.partition_servers import PartitionServers
from nebula.broker.kafka.quotas import ClientQuotas
from nebula.broker.kafka.refusals import CallRefused, CloseConnection, PublishOverdue, code_of, known_code
from nebula.broker.kafka.schema_topic import SchemaTopic
from nebula.broker.process.clock import Clock, Timer
from nebula.broker.process.turns import Once, at_turn_end
from nebula.broker.replicas.appends import CommitCallback
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.replicas import Replicas
from nebula.cluster.admission import Admission, RecordsRefused, inspects_records
from nebula.cluster.producers import ProducerError
from nebula.cluster.topics import INTERNAL, Topic
from nebula.cluster.transactions import ProducerEpoch, TransactionRefused
from nebula.model import GroupID, InvalidBatch, NebulaError, Offset, TopicPartition
from nebula.native.boundary import PermitRequest
from nebula.raft import Overloaded
from nebula.records.batch import (
    LOG_APPEND_TIME,
    MAX_RECORDS,
    Header,
    RefusedBatch,
    crc_ok,
    read_header,
    walk,
)
from nebula.records.compaction import WIDEST, filler_batch
from nebula.storage import CorruptLog
from nebula.wire import bodies, errors

if TYPE_CHECKING:
    from nebula.broker.kafka.connection import KafkaConnection

WITH_START = ("invalid_record", "invalid_timestamp", "unsupported_codec")
"""Rejections that include the log start offset.
In Kafka these come from the log layer, and the others from earlier checks."""
OF_THE_TOPIC = ("invalid_record", "invalid_timestamp", "too_large")
"""Rejections that depend on the topic's configs."""
ZSTD, ZSTD_SINCE = 4, 7
"""The codec number of zstd, and the first Produce version that supports it."""
ENDPOINTS, IDS = 10, 13
"""The first versions that return the new leaders' endpoints, and that identify topics by ID."""
ACKS = (-1, 0, 1)
MAX_INSPECTED_RECORDS = MAX_RECORDS
"""The maximum records inspected per request, which takes a third of a second. Clients retry the remaining batches."""
MIN_WAIT_S = 1.0
"""A batch waits under back-pressure for the request's timeout, but at least this long."""


class _Produce:
    """One produce request: its response, filled in batch by batch, and the number of uncommitted batches."""

    __slots__ = ("body", "caller", "done", "left", "looked_at", "response", "tp", "version")

    def __init__(
        self, response: bodies.ProduceResponse, body: bodies.ProduceRequest, caller: Caller, version: int
    ) -> None:
        self.response = response
        self.body = body
        self.caller = caller
        self.version = version
        self.tp: NamedPartition = (None, -1)
        """The partition of the current batch."""
        self.looked_at = 0
        """The number of records inspected so far, for topics with per-record requirements."""
        self.left = 0
        self.done: Deferred[bodies.ProduceResponse] | None = None
        """The request's only Deferred, created only if there is something to wait for."""

    def count_inspected(self, count: int) -> None:
        """Account for inspecting `count` records. :raises Overloaded: the request's limit is exceeded, and this is not
        its first batch.
        """
        if self.looked_at and self.looked_at + count > MAX_INSPECTED_RECORDS:
            raise Overloaded("the request has too many records to validate at once")
        self.looked_at += count

    def waiter(self, replica: Replica, row: bodies.ProduceResponsePartitionResponses, header: Header) -> CommitCallback:
        """Return the call that fills in `row` when its batch is done."""
        self.left += 1
        tp = self.tp

        def done(offset: int, error: Exception | None) -> None:
            if error is None:
                row["base_offset"], row["log_start_offset"] = offset, replica.log_start
            else:
                _refuse(row, error, self.version)
                row["base_offset"] = offset
                if isinstance(error, ProducerError):
                    row["log_start_offset"] = replica.log_start
                self.caller.connection.refused.note(tp, header, row["error_code"])
            self.left -= 1
            if not self.left and self.done is not None:
                self.done.callback(self.response)

        return done

    def held(
        self, api: ProduceApi, batch: bytearray | memoryview, header: Header, done: CommitCallback
    ) -> QueuedPublish:
        """Wrap a batch for the back-pressure queue. With acks=0, a later rejection closes the connection."""
        body, connection = self.body, self.caller.connection

        def refused(error: Exception) -> None:
            if body["acks"]:
                done(-1, error)
            else:
                connection.abort()

        seconds = max(MIN_WAIT_S, body["timeout_ms"] / 1000) if body["acks"] else math.inf
        return QueuedPublish(batch, header, done, refused, connection, api.reactor.seconds() + seconds)


MAX_FILLERS = 4096
"""The maximum number of fillers before one batch. Together they cover four trillion offsets."""


@dataclass(eq=False, repr=False)
class ProduceApi:
    """Handles the produce requests that `ProduceShortcut` does not."""

    cluster: ClusterView
    replicas: Replicas
    partitions: PartitionServers
    quotas: ClientQuotas
    transactional: TransactionalBatches
    backlog: PublishQueues
    reactor: Clock
    wall_ms: Callable[[], int]
    schemas: SchemaTopic

    def produce(
        self, body: bodies.ProduceRequest, version: int, caller: Caller
    ) -> bodies.ProduceResponse | Deferred[bodies.ProduceResponse] | None:
        """Handle Produce. acks=1 waits like acks=all (acknowledgement rule 2). acks=0 gets no response, and an error
        closes the connection.

        This is not a coroutine: it only waits for the last commit, and a coroutine would add 10% to the CPU time of a
        small request.
        """
        responses: list[bodies.ProduceResponseResponses] = []
        call = _Produce({"responses": responses, "throttle_time_ms": 0}, body, caller, version)
        refused = caller.connection.refused
        refused.next_request()
        for data in body["topic_data"]:
            name, topic_id = data.get("name", ""), data.get("topic_id", b"")
            topic = self.cluster.topic(name, topic_id)
            rows: list[bodies.ProduceResponsePartitionResponses] = []
            responses.append({"name": name, "topic_id": topic_id, "partition_responses": rows})
            for part in data["partition_data"]:
                row = _row(part["index"])
                rows.append(row)
                call.tp = name or topic_id, part["index"]
                waiting = call.left
                try:
                    if topic is None and version >= IDS:
                        raise CallRefused(errors.UNKNOWN_TOPIC_ID)
                    if body["acks"] not in ACKS:
                        raise CallRefused(errors.INVALID_REQUIRED_ACKS)
                    self._append(topic, name, part, row, version, call)
                except NebulaError as error:
                    call.left = waiting
                    _refuse(row, error, version)
                    refused.note(call.tp, header_of(part["records"]), row["error_code"])
                # The request lives until its response is sent, so release the records that were written.
                part["records"] = None
        if body["acks"] == 0:
            _close_if_refused(responses)
            return None
        if version >= ENDPOINTS and _moved(responses):
            call.response["node_endpoints"] = self.partitions.brokers(caller)
        if not call.left:
            return call.response
        call.done = Deferred()
        return call.done

    def _append(
        self,
        topic: Topic | None,
        name: str,
        part: bodies.ProduceRequestPartitionData,
        row: bodies.ProduceResponsePartitionResponses,
        version: int,
        call: _Produce,
    ) -> None:
        """Append one partition's batch for `call`.

        :raises NebulaError: it is refused, and was not appended.
        """
        if (topic.name if topic is not None else name) in INTERNAL:  # it could forge any group's committed offsets
            raise CallRefused(errors.INVALID_TOPIC_EXCEPTION, "the topic is internal")
        try:
            replica = self.partitions.leader(topic, part["index"])
        except CallRefused as refused:
            if refused.kafka_code == errors.NOT_LEADER_OR_FOLLOWER:
                row["current_leader"] = self.partitions.current_leader(topic, part["index"])
            raise
        assert topic is not None
        admission = replica.admission_for(topic)
        try:
            records = part["records"]
            if records is None:
                raise InvalidBatch("the produce request has no records")
            if admission.restoring and is_from_backup(records):
                restore(replica, records, lambda header: call.waiter(replica, row, header))
                return
            header = validate_produced_batch(admission, replica.name, records, version, call.body["transactional_id"])
            now = self.wall_ms()
            if admission.schema_parts or inspects_records(admission, header, now):
                call.count_inspected(header.count)
            if admission.schema_parts:
                self.schemas.check(topic.name, admission.schema_parts, records)
            batch, header = admission.take(replica.name, records, header, now)
            self._check_order(call, replica, header)
            if header.attributes & LOG_APPEND_TIME:
                row["log_append_time_ms"] = header.max_timestamp
            done = call.waiter(replica, row, header)
            if replica.producers.state.repeats(header):
                done = partial(_retry_done, replica, row, header, done)
            if header.is_transactional:
                tp, transaction = TopicPartition(topic.name, part["index"]), call.body["transactional_id"] or ""
                append = partial(self._put, call, replica, batch, header, done)
                self.transactional.take(replica, tp, transaction, header, version, append, partial(done, -1))
            else:
                self._put(call, replica, batch, header, done)
        except NebulaError as error:
            if isinstance(error, ProducerError) or (isinstance(error, RefusedBatch) and error.reason in WITH_START):
                row["log_start_offset"] = replica.log_start
            if not (isinstance(error, RefusedBatch) and self._joins(call, replica, topic, part, row, error)):
                raise

    def _check_order(self, call: _Produce, replica: Replica, header: Header) -> None:
        """Check that a batch does not overtake one that its producer will send again. :raises CallRefused: it does."""
        connection, state = call.caller.connection, replica.producers.state
        behind = connection.refused.behind(call.tp, header)
        # If this batch is the next one, the rejected batch was a duplicate, or it reused an aborted batch's numbers.
        # Only its retry can tell, and librdkafka would take this batch's success as an acknowledgement of both.
        needs_retry = header.is_transactional and behind != errors.OUT_OF_ORDER_SEQUENCE_NUMBER
        if behind and (needs_retry or not state.expects(header)):
            raise CallRefused(behind, "an earlier batch was rejected")
        if (
            state.skips(header)
            and not self.transactional.holds(replica, header.producer_id)
            and connection.refused.defers(call.tp, header, connection.software)
        ):
            raise CallRefused(errors.NOT_ENOUGH_REPLICAS, "an earlier batch has not arrived; send them again in order")

    def _joins(
        self,
        call: _Produce,
        replica: Replica,
        topic: Topic,
        part: bodies.ProduceRequestPartitionData,
        row: bodies.ProduceResponsePartitionResponses,
        error: RefusedBatch,
    ) -> bool:
        """Reject a transactional batch only after consulting its coordinator, as Kafka does. Return False if that does
        not apply.

        A fenced producer thus learns of the fencing first, and one that continues without the batch has a transaction
        to commit.
        """
        header, name = header_of(part["records"]), call.body["transactional_id"]
        if not (name and header and header.is_transactional and call.body["acks"] and error.reason in OF_THE_TOPIC):
            return False
        refuse, tp = partial(call.waiter(replica, row, header), -1), TopicPartition(topic.name, part["index"])
        self.transactional.take(replica, tp, name, header, call.version, partial(refuse, error), refuse)
        return True

    def _put(
        self, call: _Produce, replica: Replica, batch: bytearray | memoryview, header: Header, done: CommitCallback
    ) -> None:
        """Append a batch, or queue it under back-pressure. :raises NebulaError: the batch is rejected."""
        if (
            header.is_transactional
            and call.version >= ADDS_SINCE
            and not self.backlog.holds(replica, header.producer_id)
        ):
            replica.producers.state.check_first(header)
        try:
            replica.append_then(batch, header, done)
        except Overloaded:
            self.backlog.wait(replica, call.held(self, batch, header, done))


def _retry_done(
    replica: Replica,
    row: bodies.ProduceResponsePartitionResponses,
    header: Header,
    done: CommitCallback,
    offset: Offset,
    error: Exception | None,
) -> None:
    """Complete a retried batch.
    As in Kafka, the response has the original's timestamp, whatever the topic's timestamp type."""
    if error is None:
        row["log_append_time_ms"] = header.max_timestamp
        if header.attributes & LOG_APPEND_TIME and offset >= replica.log_start:  # the retry got a new timestamp
            with suppress(CorruptLog, OSError):
                original = next(replica.log.headers_from(offset), None)
                if original is not None and original.base_offset == offset:
                    row["log_append_time_ms"] = original.max_timestamp
    done(offset, error)


def _moved(responses: list[bodies.ProduceResponseResponses]) -> bool:
    """Whether any row names another leader. The response must then include its address (KIP-951)."""
    return any("current_leader" in row for response in responses for row in response["partition_responses"])


def _close_if_refused(responses: list[bodies.ProduceResponseResponses]) -> None:
    if any(row["error_code"] for response in responses for row in response["partition_responses"]):
        raise CloseConnection  # gotcha 8: the only way to report an error to an acks=0 producer


def validate_produced_batch(
    admission: Admission,
    label: str,
    records: memoryview,
    version: int = ZSTD_SINCE,
    transactional_id: str | None = None,
) -> Header:
    """Validate a client's batch and return its header. :raises InvalidBatch: it must not enter the log."""
    header = admission.check(label, records)
    if header.is_transactional and not transactional_id:
        raise RefusedBatch("no_transaction", "the batch is transactional, but the request has no transactional id")
    if header.codec == ZSTD and version < ZSTD_SINCE:  # gotcha 18
        raise RefusedBatch("unsupported_codec", "zstd requires Produce v7 or later")
    return header


def _row(index: int) -> bodies.ProduceResponsePartitionResponses:
    return {"index": index, "error_code": 0, "base_offset": -1, "log_start_offset": -1}


def _refuse(row: bodies.ProduceResponsePartitionResponses, error: Exception, version: int) -> None:
    if isinstance(error, RecordsRefused):
        row["record_errors"] = error.record_errors
    row["error_code"], row["error_message"] = known_code("Produce", version, code_of(error)), str(error) or None


def is_from_backup(records: memoryview) -> bool:
    """Whether all these batches carry the offsets that they have in a backup."""
    return {header.base_offset < 0 for _at, header in walk(records)} == {True}


def restore(replica: Replica, records: memoryview, waiter: Callable[[Header], CommitCallback]) -> None:
    """Append backup batches at their original offsets. `waiter` creates the callback for the last one's commit.

    :raises CallRefused: the log has their offsets already. :raises RefusedBatch: they are not valid.
    """
    batches = [(at, header._replace(base_offset=~header.base_offset)) for at, header in walk(records)]
    end = replica.end.offset
    for at, header in batches:
        _check_restored(header, records[at : at + header.size], end)
        end = header.end_offset
    end, done = replica.end.offset, waiter(batches[-1][1])
    for at, header in batches:
        for base in range(end, header.base_offset, WIDEST):
            gap = bytearray(filler_batch(base, min(base + WIDEST, header.base_offset), 0))
            replica.append_then(gap, read_header(gap), _ignore_commit)
        last = header is batches[-1][1]
        replica.append_then(records[at : at + header.size], header, done if last else _ignore_commit)
        end = header.end_offset


def _check_restored(header: Header, batch: memoryview, end: Offset) -> None:
    if header.base_offset < end:
        raise CallRefused(
            errors.OUT_OF_ORDER_SEQUENCE_NUMBER, f"the log ends at {end}, but the batch begins at {header.base_offset}"
        )
    if header.base_offset - end > MAX_FILLERS * WIDEST:
        raise RefusedBatch(
            "invalid_record", f"the batch begins at {header.base_offset}, too far after the log end offset {end}"
        )
    if not crc_ok(batch):
        raise RefusedBatch("corrupt", "the batch is corrupt: its CRC-32C does not match its contents")
    if header.producer_id >= 0 or header.is_control or header.is_transactional:
        raise RefusedBatch("invalid_record", "a restored batch must not have a producer id or be transactional")
    if not 0 <= header.count <= header.width or header.codec > 4:
        raise RefusedBatch("invalid_record", "the batch's record count, last offset and compression are inconsistent")


def _ignore_commit(_offset: Offset, _error: Exception | None) -> None:
    """Ignore a commit: the request's last batch reports the result for all."""


ADDS_SINCE = 12
"""The first Produce version whose clients rely on the broker to add the partition to the transaction (KIP-890)."""
ABORTABLE_SINCE = 11
"""The first Produce version whose clients understand TRANSACTION_ABORTABLE."""
AppendBatch = Callable[[], None]
"""Puts a batch into the log. It may raise a NebulaError."""
RefuseBatch = Callable[[Any], None]
"""Receives the exception that explains a rejection."""


class TransactionalBatches:
    """Holds a transaction's first batch in a partition until the coordinator has added the partition.

    Only then will the partition get a marker. A batch that arrived after its transaction ended would open a hanging
    transaction, which would block read_committed consumers forever.
    """

    def __init__(self, coordinators: TransactionCoordinators) -> None:
        self._coordinators = coordinators
        self._waiting: dict[tuple[GroupID, int], list[tuple[AppendBatch, RefuseBatch]]] = {}
        """Waiting batches by partition and producer ID. The limits of their connections bound them."""

    def holds(self, replica: Replica, producer_id: int) -> bool:
        """Whether a batch of this producer waits for the coordinator."""
        return (replica.group, producer_id) in self._waiting

    async def obtain_permit(self, request: PermitRequest) -> bool:
        """Ask for the permit of a batch that the fast path holds, and return whether there is one now."""
        name, asker = request.name.decode(errors="replace"), ProducerEpoch(request.producer_id, request.epoch)
        return await self._coordinators.obtain_permit(request.group, name, asker, add=request.version >= ADDS_SINCE)

    def take(
        self,
        replica: Replica,
        tp: TopicPartition,
        name: str,
        header: Header,
        version: int,
        append: AppendBatch,
        refuse: RefuseBatch,
    ) -> None:
        """Append a batch of the producer with the transactional id `name`, now or when its coordinator has agreed."""
        key = replica.group, header.producer_id
        if key in self._waiting:
            self._waiting[key].append((append, refuse))
        elif replica.producers.state.in_transaction(header.producer_id, header.producer_epoch):
            _try(append, refuse)
        else:
            self._waiting[key] = [(append, refuse)]
            asker = ProducerEpoch(header.producer_id, header.producer_epoch)
            asked = self._coordinators.admit(replica, tp, name, asker, add=version >= ADDS_SINCE)
            Deferred.fromCoroutine(self._admit(key, asked, version))

    async def _admit(self, key: tuple[GroupID, int], asked: Awaitable[None], version: int) -> None:
        try:
            await asked
        except Exception as error:  # every batch needs a result, whatever the error
            if isinstance(error, TransactionRefused):
                error = TransactionRefused(_produce_error_code(error.kafka_code, version), str(error))
            for _append, refuse in self._waiting.pop(key):
                refuse(error)
        else:
            for append, refuse in self._waiting.pop(key):
                _try(append, refuse)


def _try(append: AppendBatch, refuse: RefuseBatch) -> None:
    try:
        append()
    except NebulaError as error:
        refuse(error)


def _produce_error_code(code: int, version: int) -> int:
    """Translate the coordinator's error code to one that producers understand in a Produce response."""
    if code in AGAIN:
        return errors.NOT_ENOUGH_REPLICAS
    if code == errors.TRANSACTION_ABORTABLE and version < ABORTABLE_SINCE:
        return errors.INVALID_TXN_STATE
    return errors.INVALID_PRODUCER_EPOCH if code == errors.PRODUCER_FENCED else code


# Back-pressure.
#
# A leader accepts a limited number of uncommitted bytes (`raft.leader.MAX_UNCOMMITTED`). Further batches are queued
# here and appended as commits free up space. Meanwhile their connection's later requests are not processed, which
# preserves order and lets TCP slow the client down. Other connections are unaffected.
#
# A queued batch is rejected only if this node loses leadership, if nothing is committed for COMMIT_STALL_S (there is no
# quorum), or if the request times out. Each connection has at most one queued request, and `connection_limits.py`
# limits their total memory.

COMMIT_STALL_S = 5.0
"""Seconds without a commit after which queued batches are rejected. A leader without a quorum steps down after a
second; this covers followers that are alive but write nothing.
"""
TIMEOUT_CHECK_INTERVAL_S = 1.0
"""Seconds between timeout checks while batches are queued."""


class QueuedPublish:
    """A queued batch, which also pauses its connection."""

    __slots__ = ("batch", "connection", "done", "header", "line", "refused", "until")

    def __init__(
        self,
        batch: bytearray | memoryview,
        header: Header,
        done: CommitCallback,
        refused: Callable[[NebulaError], None],
        connection: KafkaConnection,
        until: float,
    ) -> None:
        self.batch, self.header, self.done, self.refused = batch, header, done, refused
        self.connection, self.until = connection, until
        self.line: PublishQueue | None = None

    def leave(self) -> None:
        """Drop the batch, because its connection has closed."""
        if self.line is not None:
            self.line.leave(self)


class PublishQueue:
    """The queued batches of one partition, in arrival order."""

    def __init__(self, replica: Replica, backlog: PublishQueues) -> None:
        self._replica = replica
        self._backlog = backlog
        self._row: OrderedDict[QueuedPublish, None] = OrderedDict()
        self._commit = replica.commit
        self._moved = backlog.reactor.seconds()
        """The time at which the commit offset was last seen to advance."""
        self._wake = Once(partial(at_turn_end, backlog.reactor), self._go_on)
        """Schedules the queue's processing, outside the drain, after a commit or a leader change."""
        self._over = False
        replica.watch(self._wake)

    @property
    def length(self) -> int:
        return len(self._row)

    def holds(self, producer_id: int) -> bool:
        return any(held.header.producer_id == producer_id for held in self._row)

    def join(self, held: QueuedPublish) -> None:
        """Enqueue a batch and pause its connection."""
        held.line, self._row[held] = self, None
        held.connection.pause_requests(held.leave)
        self._reserve()

    def leave(self, held: QueuedPublish) -> None:
        """Remove a batch and resume its connection."""
        del self._row[held]
        held.line = None
        held.connection.resume_requests(held.leave)
        self._end()

    def _end(self) -> None:
        """Close an empty queue, unless commits are stalled: the next batch then need not wait to
        find that out again."""
        if not self._over and not self._row and not self._still():
            self._over = True
            self._reserve()
            self._replica.unwatch(self._wake)
            self._backlog.over(self._replica)

    def _still(self) -> bool:
        """Whether commits have stalled for so long that waiting is pointless."""
        replica, now = self._replica, self._backlog.reactor.seconds()
        if replica.commit != self._commit:
            self._commit, self._moved = replica.commit, now
        return replica.leads and now - self._moved >= COMMIT_STALL_S

    def _reserve(self) -> None:
        """Reserve the space that commits free for the queued batches, ahead of new ones."""
        self._replica.appends.reserve(bool(self._row))

    def _go_on(self) -> None:
        """Append as many queued batches as fit. Reject all of them if this node has lost leadership."""
        replica = self._replica
        while self._row and not (replica.leads and replica.appends.full):
            held = next(iter(self._row))
            self.leave(held)
            replica.appends.reserve(False)
            try:
                replica.append_then(held.batch, held.header, held.done)
            except NebulaError as error:
                held.refused(error)
        if not self._over:  # otherwise the partition may already have another queue
            self._reserve()
            self._end()

    def tick(self, now: float) -> None:
        """Reject the batches that have waited too long."""
        name, still = self._replica.name, self._still()
        for held in [held for held in self._row if still or held.until <= now]:
            if held.line is None:
                continue  # its connection was closed because of an earlier batch
            self.leave(held)
            if still:
                held.refused(Overloaded(f"no quorum of {name} has written anything for {COMMIT_STALL_S:.0f} s"))
            else:
                held.refused(PublishOverdue(f"{name} could not accept the batch within the request's timeout"))
        self._end()


class PublishQueues:
    """The back-pressure queues of all partitions of a node."""

    def __init__(self, reactor: Clock) -> None:
        self.reactor = reactor
        self._lines: dict[Replica, PublishQueue] = {}
        self._timer: Timer | None = None

    @property
    def waiting(self) -> int:
        return sum(line.length for line in self._lines.values())

    def holds(self, replica: Replica, producer_id: int) -> bool:
        """Whether a batch of this producer is queued for `replica`."""
        line = self._lines.get(replica)
        return line is not None and line.holds(producer_id)

    def wait(self, replica: Replica, held: QueuedPublish) -> None:
        """Queue a batch until `replica` can accept it."""
        line = self._lines.get(replica)
        if line is None:
            line = self._lines[replica] = PublishQueue(replica, self)
        line.join(held)
        if self._timer is None:
            self._timer = self.reactor.callLater(TIMEOUT_CHECK_INTERVAL_S, self._check_timeouts)

    def over(self, replica: Replica) -> None:
        """Remove the empty queue of `replica`."""
        self._lines.pop(replica, None)
        if not self._lines and self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _check_timeouts(self) -> None:
        self._timer = self.reactor.callLater(TIMEOUT_CHECK_INTERVAL_S, self._check_timeouts)
        for line in list(self._lines.values()):
            line.tick(self.reactor.seconds())
