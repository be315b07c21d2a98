"""Batches of records that wait to be sent or acknowledged, and the targets that learn the outcome of each record."""

from collections.abc import Callable, Iterable, Mapping, Sequence, Set
from datetime import datetime
from typing import TYPE_CHECKING, Any, NamedTuple, NotRequired, Protocol, TypedDict

from nebula.client.core.field_texts import fields_in_help
from nebula.client.core.loop import NEVER, Loop, Promise
from nebula.client.core.records.building import Message, build, encoded, headers_of, size_of
from nebula.client.core.values import LAST_TIME, RECENT_SECONDS, KeptTime, check_integer, check_text, time_ms
from nebula.errors.client import ClientError, InvalidArgument, InvalidRecord, RecordTooLarge
from nebula.model import TopicPartition
from nebula.records.record import PlainRecord

if TYPE_CHECKING:
    from nebula.client.core.connections.connection import Connection


@fields_in_help
class Published(TypedDict):
    """Where a record is stored."""

    partition: int
    """The number of its partition."""
    offset: int
    """The record's offset; -1 if the broker does not report it (acks=0)."""
    duplicate: NotRequired[bool]
    """Only for a record with an `id`: whether that was there already. The place is then that of the first record."""


class Target(Protocol):
    """Receives the outcomes of records. `index` identifies a record among the target's records."""

    def stored(self, index: Any, partition: int, offset: int, /) -> None: ...
    def failed(self, index: Any, error: ClientError, /) -> None: ...
    def succeeded(self, index: Any, result: Any, /) -> None:
        """Like `stored`, with the whole result of a `ConditionalRecord`."""


class BatchTarget:
    """A target that can learn the outcome of a whole batch in one call."""

    __slots__ = ()

    def stored_all(self, indices: list[Any], partition: int, base: int, /) -> None:
        """Like `stored`, for records at consecutive offsets."""
        raise NotImplementedError


class Publication(Promise[Published]):
    """The promise for one record. Cancelling it withdraws the record if it was not sent yet."""

    __slots__ = ("_withdraw", "topic")

    count = 1
    """The number of records that the promise covers."""

    def __init__(self, loop: Loop, topic: str, withdraw: Callable[[str, Target], object]) -> None:
        Promise.__init__(self, loop)
        self.topic = topic
        self._withdraw = withdraw

    def cancel(self) -> None:
        if not self.done:
            self._withdraw(self.topic, self)
            super().cancel()

    def stored(self, _index: int, partition: int, offset: int) -> None:
        self.resolve({"partition": partition, "offset": offset})

    def succeeded(self, _index: int, result: Published) -> None:
        self.resolve(result)

    def failed(self, _index: int, error: ClientError) -> None:
        self.reject(error)


class Publications(Promise[list[Published]], BatchTarget):
    """One promise for many records. It is settled when all of them are."""

    __slots__ = ("_error", "_remaining", "results", "topic")

    def __init__(self, loop: Loop, topic: str, count: int) -> None:
        super().__init__(loop)
        self.topic = topic
        self.results: list[Any] = [None] * count
        self._remaining = count
        self._error: ClientError | None = None
        if not count:
            self.resolve([])

    @property
    def count(self) -> int:
        """The number of records that the promise covers."""
        return len(self.results)

    def stored(self, index: int, partition: int, offset: int) -> None:
        self._settled(index, {"partition": partition, "offset": offset})

    def stored_all(self, indices: list[int], partition: int, base: int) -> None:
        if not self.done:
            results = self.results
            for offset, index in enumerate(indices, base):
                results[index] = {"partition": partition, "offset": offset}
            self._remaining -= len(indices) - 1
            self._settled(indices[-1], results[indices[-1]])

    def succeeded(self, index: int, result: Published) -> None:
        self._settled(index, result)

    def failed(self, index: int, error: ClientError) -> None:
        self._error = self._error or error
        self._settled(index, error)

    def _settled(self, index: int, result: Any) -> None:
        if self.done:
            return  # the caller has already timed out
        self.results[index] = result
        self._remaining -= 1
        if self._remaining:
            return
        if self._error is not None:
            self._error.results = self.results
            self.reject(self._error)
        else:
            self.resolve(self.results)


class UnroutedRecord:
    """A record whose topic's partitions are not known yet."""

    __slots__ = ("index", "row", "target")

    def __init__(self, row: Outgoing, target: Target, index: int) -> None:
        self.row = row
        self.target = target
        self.index = index


class OutgoingBatch:
    """A batch of records for one partition."""

    __slots__ = (
        "attempts", "closed", "codec", "created", "deadline", "doubt", "error", "indices", "producer", "rows", "serial",
        "size", "targets", "width",
    )  # fmt: skip

    def __init__(self, serial: float, now: float, deadline: float) -> None:
        self.serial = serial
        """The batch's place in the partition's order."""
        self.width = 1.0
        """Distance to the next batch's serial. When a batch is split, its second half gets a serial in between."""
        self.created = now
        self.deadline = deadline
        self.rows: list[PlainRecord] = []
        self.targets: list[Target] = []
        self.indices: list[Any] = []
        """Each record's index among its target's records.
        A separate list, because a tuple per record would burden the garbage collector."""
        self.size = 0
        self.closed = False
        """No more records are added."""
        self.producer = (-1, -1, -1)
        """Producer id, epoch and first sequence number; -1 until they are assigned."""
        self.codec = 0
        """The codec that replaces the client's own, after the batch was too large with that."""
        self.attempts = 0
        self.doubt = False
        """Whether an attempt ended with an unknown outcome, so that the batch may be in the log."""
        self.error: ClientError | None = None
        """Error of the last try."""

    @property
    def is_divisible(self) -> bool:
        """Whether its records can have different outcomes. Those of `Producer.publish_together` have one target."""
        return len(self.targets) > 1

    def add(self, row: PlainRecord, size: int, target: Target, index: int) -> None:
        self.rows.append(row)
        self.targets.append(target)
        self.indices.append(index)
        self.size += size

    def remove(self, target: Target) -> list[int]:
        """Remove the records of `target`, and return which of its records they were."""
        positions = [at for at, each in enumerate(self.targets) if each is target]
        return [self.take_out(at)[1] for at in reversed(positions)]

    def take_out(self, at: int) -> tuple[Target, int]:
        """Remove one record, and return its target and index."""
        del self.rows[at]
        return self.targets.pop(at), self.indices.pop(at)

    def bytes(self, codec: int, transactional: bool = False) -> bytearray:
        """The encoded batch. It is built again for each try:
        retries are rare, and a kept copy would double the memory."""
        return build(self.rows, self.codec or codec, self.producer, transactional)

    def stored(self, partition: int, base: int) -> None:
        """Report that the batch is committed at offset `base`."""
        first = self.targets[0] if self.targets else None
        if base >= 0 and isinstance(first, BatchTarget) and self.targets.count(first) == len(self.targets):
            return first.stored_all(self.indices, partition, base)
        indices = self.indices
        for at, target in enumerate(self.targets):
            target.stored(indices[at], partition, base + at if base >= 0 else base)

    def fail(self, error: ClientError) -> None:
        for target, index in zip(self.targets, self.indices, strict=True):
            target.failed(index, error)

    def halves(self) -> tuple[OutgoingBatch, OutgoingBatch]:
        """Split a batch that was too large into two."""
        middle, width = len(self.rows) // 2, self.width / 2
        first, second = (
            type(self)(serial, self.created, self.deadline) for serial in (self.serial, self.serial + width)
        )
        first.rows, first.targets, first.size = self.rows[:middle], self.targets[:middle], self.size // 2
        second.rows, second.targets, second.size = self.rows[middle:], self.targets[middle:], self.size - self.size // 2
        first.indices, second.indices = self.indices[:middle], self.indices[middle:]
        for half in (first, second):
            half.width, half.closed = width, True
        return first, second


class PartitionQueue:
    """The batches of one partition: waiting, in flight, and to be retried.

    Rules: batches get their sequence numbers once, in order, and reach the log in that order. A batch is retried only
    when no other batch of the partition is in flight, and before any newer batch. The sequence numbers of one producer
    ID form a chain. If a batch of the chain is permanently lost, the later ones are renumbered under a new producer ID,
    but each only after a broker has confirmed that it is not stored.
    """

    __slots__ = (
        "again",
        "awaited_calls",
        "awaited_until",
        "broken",
        "expires_at",
        "identity",
        "node",
        "pause_until",
        "sent",
        "sequence",
        "serial",
        "topic_id",
        "tp",
        "used",
        "waiting",
    )  # fmt: skip

    def __init__(self, tp: TopicPartition) -> None:
        self.tp = tp
        self.topic_id = b""
        """The ID that the topic had when the latest batch was routed here; empty if the brokers have none."""
        self.waiting: list[OutgoingBatch] = []
        """Batches that were never sent. The last one may still get records."""
        self.sent: list[OutgoingBatch] = []
        self.again: list[OutgoingBatch] = []
        """Batches to be sent again, in order."""
        self.identity: tuple[int, int] | None = None
        self.sequence = 0
        """The next record's sequence number under `identity`."""
        self.broken = False
        """A batch of the chain is lost permanently, so new batches need a new identity."""
        self.used: tuple[int, int] | None = None
        """The identity whose chain broke. The next one must differ."""
        self.pause_until = 0.0
        self.awaited_calls, self.awaited_until = 0, 0.0
        """For how many more calls, and until when at most, the next batch with conditions waits."""
        self.node: Connection
        """The connection that `sent` went to. It is set when the first batch is sent."""
        self.serial = 0
        self.expires_at = NEVER
        """No batch expires before this time. It may be the deadline of a batch that is already settled."""

    @property
    def idle(self) -> bool:
        return not (self.waiting or self.sent or self.again)

    def put_back(self, batch: OutgoingBatch) -> None:
        """Queue a batch to be sent again, in its place in the order."""
        self.expires_at = min(self.expires_at, batch.deadline)
        self.again.append(batch)
        self.again.sort(key=lambda each: each.serial)

    def break_chain(self) -> None:
        self.broken = True
        self.used = self.identity or self.used


# Records are validated and encoded in the call that publishes them, so a mistake fails that call and no other records.

Outgoing = tuple[PlainRecord, int, int | None]
"""A record that can be published: its row, about how many bytes it takes, and its explicit partition, if any."""
Time = int | float | datetime
"""A record's time as callers give it: milliseconds since 1970, or a datetime."""
MAX_RECORD = 64 << 20
"""The maximum record size. Brokers close the connection without a response if a request exceeds 100 MB."""
RECORD_FORMS = "(key, value), optionally followed by headers, timestamp_ms and partition"
FIELD_DEFAULTS: tuple[Any, ...] = None, None, (), None, None
NOT_RECORDS = str, bytes, Mapping, Set
MIN_UNAMBIGUOUS_MS = RECENT_SECONDS.stop
"""The smallest integer timestamp that is certainly in milliseconds."""


def outgoing(key: Any, value: Any, partition: Any, headers: Any, timestamp_ms: Any, now_ms: int) -> Outgoing:
    """Validate and encode one record.

    :raises InvalidRecord: a field has an invalid type.
    :raises RecordTooLarge: the record is too large.
    """
    pairs = () if headers.__class__ is tuple and not headers else headers_of(headers)
    if timestamp_ms is None:
        timestamp_ms = now_ms
    elif timestamp_ms.__class__ is not int or not MIN_UNAMBIGUOUS_MS <= timestamp_ms < LAST_TIME:
        timestamp_ms = _or_invalid_record(time_ms, "timestamp_ms", timestamp_ms)
    if partition is not None and (partition.__class__ is not int or partition < 0):
        partition = _or_invalid_record(check_integer, "partition", partition, 0)
    if key is not None and key.__class__ is not bytes:
        key = encoded(key, "key")
    if value.__class__ is not bytes:
        value = encoded(value, "value")
    size = size_of(key, value, pairs)
    if size > MAX_RECORD:
        raise RecordTooLarge(f"{size} bytes; the maximum is {MAX_RECORD}")
    return (key, value, pairs, timestamp_ms), size, partition


def outgoing_rows(records: Iterable[Any], partition: Any, now_ms: int) -> list[Outgoing | ClientError]:
    """Validate and encode many records.

    An invalid one is replaced by its error.
    :raises InvalidRecord: `records` is not iterable.
    """
    if not isinstance(records, Iterable):
        raise InvalidRecord(f"records is of type {type(records).__name__}; it should be an iterable of {RECORD_FORMS}")
    rows: list[Outgoing | ClientError] = []
    for number, record in enumerate(records):
        try:
            if record.__class__ is tuple and len(record) == 2:  # as most are
                rows.append(outgoing(record[0], record[1], partition, (), None, now_ms))
                continue
            key, value, headers, timestamp_ms, own_partition = _record_fields(record)
            rows.append(
                outgoing(
                    key, value, partition if own_partition is None else own_partition, headers, timestamp_ms, now_ms
                )
            )
        except ClientError as error:
            rows.append(type(error)(f"record {number}: {error.text}"))
    return rows


def _record_fields(record: Any) -> tuple[Any, ...]:
    """Key, value, headers, time and partition of a row that a caller gives, or of a record that was read."""
    if type(record) is tuple and len(record) == len(FIELD_DEFAULTS):
        return record
    if isinstance(record, Message):
        when = record.timestamp
        if when.__class__ is int and when < MIN_UNAMBIGUOUS_MS:
            when = KeptTime(when)
        return record.key, record.value, record.headers, when, None
    if record.__class__ is not tuple and (not isinstance(record, Iterable) or isinstance(record, NOT_RECORDS)):
        raise InvalidRecord(f"it is of type {type(record).__name__}; it should be {RECORD_FORMS}")
    given = tuple(record)
    if not 2 <= len(given) <= 5:
        raise InvalidRecord(f"it has {len(given)} parts; it should be {RECORD_FORMS}")
    return given + FIELD_DEFAULTS[len(given) :]


def topic_name(topic: Any) -> str:
    """A topic's name as plain text. :raises InvalidRecord: it is not a valid string."""
    return _or_invalid_record(check_text, "topic", topic)


def _or_invalid_record(check: Any, name: str, value: Any, *limits: int) -> Any:
    try:
        return check(name, value, *limits)
    except InvalidArgument as error:
        raise InvalidRecord(error.text) from error.__cause__


class OutgoingColumns(NamedTuple):
    """Records of one topic, as a list for each field, so that slices move them without a Python statement for each."""

    rows: list[PlainRecord]
    sizes: list[int]
    partitions: list[int | None]
    handles: list[Any]
    """Each record's index for a shared target or, if there is none, its own target."""

    def first(self, count: int) -> OutgoingColumns:
        return OutgoingColumns(self.rows[:count], self.sizes[:count], self.partitions[:count], self.handles[:count])


class PublishCall:
    """One call of a publish method: its records, and the target that receives their outcomes."""

    __slots__ = ("rows", "target", "topic")

    def __init__(self, topic: str, rows: Sequence[Outgoing | ClientError], target: Target) -> None:
        self.topic = topic
        self.rows = rows
        """The records. One that cannot be published is replaced by its error."""
        self.target = target

    @property
    def size(self) -> int:
        """About how many bytes the records take."""
        return sum([row[1] for row in self.rows if isinstance(row, tuple)])

    def refused(self, error: ClientError) -> None:
        """Report to the target that none of the records was accepted."""
        for index in range(len(self.rows)):
            self.target.failed(index, error)
