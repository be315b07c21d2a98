"""The Produce API: validates batches and appends them. Each request has one Deferred, which fires when all its batches
are committed.

The fast path handles most requests (`client_sockets.py`), and leaves all unusual cases to this module.

A topic that is being restored accepts backup batches at their original offsets. A producer sends base offset 0 and
leaves the choice to the broker. A backup batch has the bitwise complement of its offset there (5 is written as -6), so
the two cannot be confused. Offsets missing from the backup because of retention or compaction are covered by fillers
(`nebula.records.compaction`).
"""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

from twisted.internet.defer import Deferred

from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.transaction_coordinators import RETRIABLE_ERRORS, TransactionCoordinators
from nebula.broker.kafka.conditions.appends import ConditionalAppends
from nebula.broker.kafka.connection import Caller, NamedPartition, header_of, requests_paused
from nebula.broker.kafka.leader_hints import LeaderHints
from nebula.broker.kafka.partition_servers import PartitionServers
from nebula.broker.kafka.quotas import ClientQuotas
from nebula.broker.kafka.refusals import CallRefused, CloseConnection, code_of, known_code
from nebula.broker.kafka.schema_topic import SchemaTopic
from nebula.broker.replicas.appends import CommitCallback
from nebula.broker.replicas.commit_budget import CommitBudget
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.replica_manager import Replicas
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
from nebula.records.compaction import MAX_FILLER_OFFSETS, filler_batch
from nebula.storage import CorruptLog
from nebula.wire import bodies, errors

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


class _Produce:
    """One produce request: its response, filled in batch by batch, and the number of uncommitted batches."""

    __slots__ = ("body", "caller", "done", "left", "looked_at", "release", "response", "tp", "version")

    def __init__(self, body: bodies.ProduceRequest, caller: Caller, version: int, looked_at: int = 0) -> None:
        self.response: bodies.ProduceResponse = {"responses": [], "throttle_time_ms": 0}
        self.body = body
        self.caller = caller
        self.version = version
        self.tp: NamedPartition = (None, -1)
        """The partition of the current batch."""
        self.looked_at = looked_at
        """The number of records inspected so far, for topics with per-record requirements."""
        self.left = 0
        self.done: Deferred[bodies.ProduceResponse] | None = None
        """The request's only Deferred, created only if there is something to wait for."""
        self.release: Callable[[GroupID | None], None] | None = None
        """Takes the request out of the commit budget. It gets the partition that has committed last."""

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
            if not self.left and self.release is not None:
                self.release(replica.group if error is None else None)
            if not self.left and self.done is not None:
                self.done.callback(self.response)

        return done


MAX_FILLERS = 4096
"""The maximum number of fillers before one batch. Together they cover four trillion offsets."""


@dataclass(eq=False, repr=False)
class ProduceApi:
    """Handles the produce requests that the fast path does not."""

    cluster: ClusterView
    replicas: Replicas
    partitions: PartitionServers
    quotas: ClientQuotas
    transactional: TransactionalBatches
    budget: CommitBudget
    wall_ms: Callable[[], int]
    schemas: SchemaTopic
    hints: LeaderHints
    conditional: ConditionalAppends

    def produce(
        self, body: bodies.ProduceRequest, version: int, caller: Caller
    ) -> bodies.ProduceResponse | Deferred[Any] | None:
        """Handle Produce. acks=1 waits like acks=all (acknowledgement rule 2). acks=0 gets no response, and an error
        closes the connection.

        This is not a coroutine: it only waits for the last commit, and a coroutine would add 10% to the CPU time of a
        small request.
        """
        if waits := self._schedule_waits(body):
            return Deferred.fromCoroutine(self._produce_after(waits, body, version, caller))
        return self._produce_now(body, version, caller)

    def _schedule_waits(self, body: bodies.ProduceRequest) -> list[Deferred[None]]:
        """A Deferred for each schedule topic of the request that cannot check its limit of pending schedules yet."""
        waits = []
        for data in body["topic_data"]:
            topic = self.cluster.topic(data.get("name", ""), data.get("topic_id", b""))
            if topic is not None and topic.holds_schedules:
                replica = self.replicas.by_name.get(TopicPartition(topic.name, 0))
                if replica is not None and (wait := replica.schedules_wait()) is not None:
                    waits.append(wait)
        return waits

    async def _produce_after(
        self, waits: list[Deferred[None]], body: bodies.ProduceRequest, version: int, caller: Caller
    ) -> bodies.ProduceResponse | None:
        with requests_paused(caller.connection):
            for wait in waits:
                await wait
            outcome = self._produce_now(body, version, caller)
        return await outcome if isinstance(outcome, Deferred) else outcome

    def _produce_now(
        self, body: bodies.ProduceRequest, version: int, caller: Caller
    ) -> bodies.ProduceResponse | Deferred[Any] | None:
        caller.connection.refused.next_request()
        sizes = [len(part["records"] or b"") for data in body["topic_data"] for part in data["partition_data"]]
        if len(sizes) > 1 and sum(sizes) > self.budget.max_request_bytes(caller.connection.account):
            return Deferred.fromCoroutine(self._produce_each(body, version, caller))
        return self._produce_all(_Produce(body, caller, version))

    async def _produce_each(
        self, body: bodies.ProduceRequest, version: int, caller: Caller
    ) -> bodies.ProduceResponse | None:
        """Handle each piece of the batches as a request of its own, when the commit budget admits it.
        The batches of one reactor turn share `MAX_INSPECTED_RECORDS`."""
        response: bodies.ProduceResponse = {"responses": [], "throttle_time_ms": 0}
        account, outcomes = caller.connection.account, []
        looked_at = 0
        with requests_paused(caller.connection):
            for data in body["topic_data"]:
                rows: list[bodies.ProduceResponsePartitionResponses] = []
                response["responses"].append(_topic_row(data, rows))
                for parts, size in _pieces(data["partition_data"], self.budget.piece_bytes(account)):
                    while not self.budget.admits(account, size):
                        await self._wait_for_budget(caller, size)
                        looked_at = 0
                    piece: bodies.ProduceRequest = {**body, "topic_data": [{**data, "partition_data": parts}]}
                    call = _Produce(piece, caller, version, looked_at)
                    outcomes.append((rows, self._produce_all(call)))
                    looked_at = call.looked_at
        for rows, outcome in outcomes:
            if (result := await outcome if isinstance(outcome, Deferred) else outcome) is not None:
                rows += result["responses"][0]["partition_responses"]
                if "node_endpoints" in result:
                    response["node_endpoints"] = result["node_endpoints"]
        return response if body["acks"] else None

    async def _wait_for_budget(self, caller: Caller, size: int) -> None:
        """:raises CloseConnection: the client has disconnected."""
        connection = caller.connection
        granted: Deferred[None] = Deferred()
        closed = partial(granted.errback, CloseConnection())
        connection.at_close.add(closed)
        self.budget.wait(connection.account, max(1, size), caller.describe(), partial(granted.callback, None))
        await granted
        connection.at_close.discard(closed)

    def _produce_all(self, call: _Produce) -> bodies.ProduceResponse | Deferred[bodies.ProduceResponse] | None:
        """Append all batches of a request."""
        body, caller, version, responses = call.body, call.caller, call.version, call.response["responses"]
        refused = caller.connection.refused
        account, nbytes = caller.connection.account, 0
        for data in body["topic_data"]:
            name, topic_id = data.get("name", ""), data.get("topic_id", b"")
            topic = self.cluster.topic(name, topic_id)
            rows: list[bodies.ProduceResponsePartitionResponses] = []
            responses.append(_topic_row(data, rows))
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
                    nbytes += len(part["records"] or b"")
                except NebulaError as error:
                    call.left = waiting
                    _refuse(row, error, version)
                    refused.note(call.tp, header_of(part["records"]), row["error_code"])
                # The request lives until its response is sent, so release the records that were written.
                part["records"] = None
        if call.left:
            call.release = partial(self.budget.release, self.budget.reserve(account, nbytes, call.left))
        if body["acks"] == 0:
            _close_if_refused(responses)
            return None
        if not call.left:
            return self.hints.add_to(call.response, caller) if version >= ENDPOINTS else call.response
        call.done = Deferred()
        return call.done.addCallback(self.hints.add_to, caller) if version >= ENDPOINTS else call.done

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
        replica = self.partitions.leader(topic, part["index"])
        assert topic is not None
        admission = replica.admission_for(topic)
        self.budget.assign(call.caller.connection.account, replica.group)
        try:
            records = part["records"]
            if records is None:
                raise InvalidBatch("the produce request has no records")
            if admission.restoring and is_from_backup(records):
                restore(replica, records, lambda header: call.waiter(replica, row, header))
                return
            header = validate_produced_batch(admission, replica.name, records, version, call.body["transactional_id"])
            now = self.wall_ms()
            conditions = part.get("conditions")
            if conditions or admission.schema_parts or inspects_records(admission, header, now):
                call.count_inspected(header.count)
            if admission.schema_parts:
                self.schemas.check(topic.name, admission.schema_parts, records)
            batch, header = admission.take(replica.name, records, header, now)
            if conditions:  # its producer has no other batch in flight, so there is no order to check
                done = call.waiter(replica, row, header)
                return self.conditional.take(replica, topic, batch, header, conditions, row, done)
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
        """Append a batch. :raises NebulaError: the batch is rejected."""
        if header.is_transactional and call.version >= ADDS_SINCE:
            replica.producers.state.check_first(header)
        replica.append_then(batch, header, done)


def _pieces(
    parts: list[bodies.ProduceRequestPartitionData], max_bytes: int
) -> Iterator[tuple[list[bodies.ProduceRequestPartitionData], int]]:
    """Yield consecutive batches and their bytes. Only a single batch exceeds `max_bytes`."""
    piece: list[bodies.ProduceRequestPartitionData] = []
    total = 0
    for part in parts:
        size = len(part["records"] or b"")
        if piece and total + size > max_bytes:
            yield piece, total
            piece, total = [], 0
        piece.append(part)
        total += size
    if piece:
        yield piece, total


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


def _topic_row(
    data: bodies.ProduceRequestTopicData, rows: list[bodies.ProduceResponsePartitionResponses]
) -> bodies.ProduceResponseResponses:
    return {"name": data.get("name", ""), "topic_id": data.get("topic_id", b""), "partition_responses": rows}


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
        for base in range(end, header.base_offset, MAX_FILLER_OFFSETS):
            gap = bytearray(filler_batch(base, min(base + MAX_FILLER_OFFSETS, header.base_offset), 0))
            replica.append_then(gap, read_header(gap), _ignore_commit)
        last = header is batches[-1][1]
        replica.append_then(records[at : at + header.size], header, done if last else _ignore_commit)
        end = header.end_offset


def _check_restored(header: Header, batch: memoryview, end: Offset) -> None:
    if header.base_offset < end:
        raise CallRefused(
            errors.OUT_OF_ORDER_SEQUENCE_NUMBER, f"the log ends at {end}, but the batch begins at {header.base_offset}"
        )
    if header.base_offset - end > MAX_FILLERS * MAX_FILLER_OFFSETS:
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
        name, producer = request.name.decode(errors="replace"), ProducerEpoch(request.producer_id, request.epoch)
        return await self._coordinators.obtain_permit(request.group, name, producer, add=request.version >= ADDS_SINCE)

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
            producer = ProducerEpoch(header.producer_id, header.producer_epoch)
            asked = self._coordinators.admit(replica, tp, name, producer, add=version >= ADDS_SINCE)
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
    if code in RETRIABLE_ERRORS:
        return errors.NOT_ENOUGH_REPLICAS
    if code == errors.TRANSACTION_ABORTABLE and version < ABORTABLE_SINCE:
        return errors.INVALID_TXN_STATE
    return errors.INVALID_PRODUCER_EPOCH if code == errors.PRODUCER_FENCED else code
