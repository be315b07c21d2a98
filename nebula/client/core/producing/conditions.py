"""Records with an ID or a version, which a leader stores only if its log allows it."""

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Any, cast

from nebula.client.core.producing.batches import Outgoing, OutgoingBatch
from nebula.client.core.producing.versions import Version
from nebula.client.core.records.building import build, encoded, size_of
from nebula.errors.client import ClientError, Conflict, InvalidRecord
from nebula.model import TopicPartition
from nebula.records.ids import CONFLICT, ELSEWHERE, ID_HEADER, MAX_ID_BYTES
from nebula.records.record import PlainRecord

if TYPE_CHECKING:
    from nebula.wire import bodies

NO_TOPIC_ID = bytes(16)
ID_HEADER_BYTES = size_of(None, None, [(ID_HEADER, b"")]) - size_of(None, None, ())


class ConditionalRecord(PlainRecord):
    """A record with conditions. It takes one place in a batch, even if it stands for several records."""

    id: bytes | None = None
    version: Version | None = None
    group: Sequence[PlainRecord] = ()
    """If not empty, the records that are stored together, and whose result is a list."""
    partition_count = 0
    """The count with which the caller has chosen its partition; 0 if the producer chooses."""


class ConditionalBatch(OutgoingBatch):
    """A batch of `ConditionalRecord`s. Either none has a version, or all have one of the same topic, and a key of their
    own. It is the only batch in flight for its partition, because only the response tells how many records it has."""

    __slots__ = ("keys", "partition_count", "position_count", "sent_at")

    def __init__(self, serial: float, now: float, deadline: float) -> None:
        super().__init__(serial, now, deadline)
        self.closed = True  # for ordinary records
        self.keys: set[Any] | None = None
        """The keys that have a version; None if no more records may be added."""
        self.partition_count = 0
        """The highest count with which one of its records was routed."""
        self.position_count = 0
        """The number of positions that the versions of new keys have; 0 if there are none."""
        self.sent_at = now

    @property
    def records(self) -> list[ConditionalRecord]:
        return cast("list[ConditionalRecord]", self.rows)

    def admits(self, record: ConditionalRecord) -> bool:
        if self.keys is None or self.attempts:
            return False
        first, version = self.records[0].version, record.version
        if first is None or version is None:
            return first is version
        has_same_count = not self.position_count or len(version.positions) in (0, self.position_count)
        return first.topic_id == version.topic_id and record[0] not in self.keys and has_same_count

    def bytes(self, codec: int, transactional: bool = False) -> bytearray:
        return build([row for each in self.records for row in each.group or (each[:],)], codec, self.producer)

    def conditions(self) -> bodies.ProduceRequestConditions:
        versions = [each.version for each in self.records if each.version for _ in each.group or (each,)]
        return {
            "by_id": True,
            "topic_id": versions[0].topic_id if versions else NO_TOPIC_ID,
            "versions": [each.offset for each in versions],
            "new_keys": [number for number, each in enumerate(versions) if each.positions],
            "positions": list(map(min, zip(*{each.positions for each in versions if each.positions}, strict=True))),
            "partition_count": self.partition_count,
        }

    def report(self, tp: TopicPartition, base: int, outcomes: bodies.ProduceResponseOutcomes) -> None:
        """Report the outcome of each record. Those that are stored begin at the offset `base`."""
        offsets, elsewhere = outcomes["offsets"], iter(outcomes["elsewhere"])
        at, next_new = 0, base
        for record, target, index in zip(self.records, self.targets, self.indices, strict=False):
            offset, count = offsets[at] if offsets else base + at, len(record.group) or 1
            at += count
            if offset == CONFLICT:
                text = f"the key {record[0]!r:.100} in {tp} has changed since its version, or that is out of date"
                target.failed(index, Conflict(text))
                continue
            result: Any = next(elsewhere) if offset == ELSEWHERE else {"partition": tp.partition, "offset": offset}
            if record.id is not None:
                result["duplicate"] = offset != next_new
            if record.group:
                result = [result | {"offset": each} for each in range(offset, offset + count)]
            next_new += count if offset == next_new else 0
            target.succeeded(index, result)
        self.targets, self.indices = [], []


def with_conditions(row: Outgoing, record_id: Any, version: Any, partition_count: int = 0) -> Outgoing:
    """A record with an ID or a version, each of which may be None. :raises InvalidRecord: one of them is invalid."""
    (key, value, headers, timestamp_ms), size, partition = row
    if headers:  # the ID of a record from which the headers were copied must not make this one a duplicate
        headers = tuple(pair for pair in headers if pair[0] != ID_HEADER)
    if record_id is not None:
        record_id = encoded(str(record_id) if type(record_id) is int else record_id, "record ID")
        if not 0 < len(record_id) <= MAX_ID_BYTES:
            raise InvalidRecord(f"an ID must have 1 to {MAX_ID_BYTES:,} bytes, and this one has {len(record_id):,}")
        headers = (*headers, (ID_HEADER, record_id))
        size += ID_HEADER_BYTES + len(record_id)
    record = ConditionalRecord((key, value, headers, timestamp_ms))
    record.id, record.partition_count = record_id, partition_count
    if version is not None:
        _check_version(version, key, partition)
        record.version, partition = version, version.partition
    return record, size, partition


def _check_version(version: Any, key: bytes | None, partition: int | None) -> None:
    match version:
        case Version(bytes(topic_id), int(index), offset, tuple(positions)) if (
            len(topic_id) == len(NO_TOPIC_ID)
            and 0 <= index < 1 << 31
            and all(isinstance(each, int) and 0 <= each < 1 << 63 for each in (offset, *positions))
        ):
            if key is None:
                raise InvalidRecord("a record with if_version needs a key")
            if partition not in (None, index):
                raise InvalidRecord(f"the record is for partition {partition}, but its version for partition {index}")
        case _:
            raise InvalidRecord(f"if_version is {version!r:.100}; it should be a valid Version, as a view gives it")


def with_ids(rows: Sequence[Outgoing | ClientError], ids: Any) -> list[Outgoing | ClientError]:
    """Records with an ID each. An invalid one is replaced by its error. :raises InvalidRecord: the numbers differ."""
    given = list(ids) if isinstance(ids, Iterable) and not isinstance(ids, str | bytes | set | frozenset) else None
    if given is None or len(given) != len(rows):
        raise InvalidRecord(f"ids should be a list with one ID for each record, {len(rows):,} in all")
    result: list[Outgoing | ClientError] = []
    for number, (row, record_id) in enumerate(zip(rows, given, strict=True)):
        try:
            result.append(with_conditions(row, record_id, None) if isinstance(row, tuple) else row)
        except ClientError as error:
            result.append(type(error)(f"record {number}: {error.text}"))
    return result


def as_group(rows: Sequence[Outgoing | ClientError], version: Any) -> Outgoing:
    """Records of one key as one, which is stored whole or not at all. :raises ClientError: one of them is invalid."""
    members = []
    for row in rows:
        if not isinstance(row, tuple):
            raise row
        members.append(with_conditions(row, None, version))
    first, _size, partition = members[0]
    if any(record[0] != first[0] for record, _size, _partition in members):
        raise InvalidRecord("all records with one if_version must have the same key")
    assert isinstance(first, ConditionalRecord)
    first.group = [record[:] for record, _size, _partition in members]
    return first, sum(size for _record, size, _partition in members), partition
