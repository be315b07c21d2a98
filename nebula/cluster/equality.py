"""The definition of "equal" for a topic and its copy. Backups, restores, rescues and mirrors all use it.

- **Records.** Both logs have the same committed records: at each offset the same key, value, headers and timestamp.
  Two clusters compact at different times. So compacted logs are equal if no offset has different records, and each key
  has the same last record or is deleted in both.
- **Partitions.** Both topics have the same number. A copy with fewer gets more, and one with more is not continued.
- **Configs.** The copy has the source's own configs, and the same values of `INHERITED`, whatever its cluster's
  defaults are. The configs that close a topic to producers are no part of it.
- **Positions** of groups and queues are the source's, but never beyond the copy's end. Other records would get those
  offsets, and would be skipped.
- **Pending schedules and schemas** are compacted logs. The registry must also have each schema that a record names.

`nebula.records.history` defines when a copy may be continued.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from hashlib import blake2b
from heapq import merge
from itertools import groupby, zip_longest
from typing import Literal, NamedTuple

from nebula.cluster.config_edits import INHERITED
from nebula.cluster.configs import FENCED, FENCED_BY, RESTORING, effective_config
from nebula.cluster.mirrors import MIRROR
from nebula.cluster.shares.records import spans_before
from nebula.cluster.shares.spans import StoredSpan
from nebula.model import Buffer, InvalidBatch, Offset
from nebula.records.batch import read_header
from nebula.records.batch_memory import BatchExceedsMemory
from nebula.records.record import Record, read_records
from nebula.schemas.store import SchemaStore
from nebula.schemas.values import parse_framing

LogSide = Literal["source", "copy"]
OTHER_SIDE: dict[LogSide, LogSide] = {"source": "copy", "copy": "source"}


def missing_partitions(source_count: int, copy_count: int) -> int | None:
    """The number of partitions that a copy lacks; None if it has more than its source."""
    return source_count - copy_count if copy_count <= source_count else None


def config_differences(source: Mapping[str, str], copy: Mapping[str, str | None]) -> dict[str, str]:
    """The source's configs that the copy lacks, or has with another value."""
    return {name: value for name, value in source.items() if copy.get(name) != value}


def inherited_differences(source: Mapping[str, str], copy: Mapping[str, str]) -> dict[str, str]:
    """The source's values of `INHERITED` that are not in force for a topic with the configs or defaults `copy`."""
    inherited = {name: value for name, value in source.items() if name in INHERITED}
    return config_differences(inherited, {name: effective_config(copy, name) for name in inherited})


def without_closing_configs(configs: Mapping[str, str]) -> dict[str, str]:
    """The configs, except those with which a restore, a mirror or a fence has closed the source to producers."""
    return {name: value for name, value in configs.items() if name not in (RESTORING, MIRROR, FENCED, FENCED_BY)}


def copied_queue_position(
    start: Offset, spans: Iterable[StoredSpan], copy_end: Offset
) -> tuple[Offset, list[StoredSpan]]:
    """The start offset and the spans that a share group has in the copy of a partition."""
    return min(start, copy_end), spans_before(spans, copy_end)


def named_schemas(records: Iterable[Record]) -> set[int | str]:
    """The IDs and GUIDs that keys and values name. Other binary data can look like an ID."""
    framed = (parse_framing(getattr(each, part), each.headers, part) for each in records for part in ("key", "value"))
    return {each[0] for each in framed if each is not None and each[0]}


def missing_schemas(named: Iterable[int | str], registry: SchemaStore) -> list[str]:
    """The `named_schemas` that no context of a registry has."""
    return sorted(str(name) for name in named if not any(registry.having(name, each) for each in registry.last_ids))


def have_same_batches(source: Iterable[Buffer], copy: Iterable[Buffer]) -> bool:
    """Whether two logs have the same offsets and checksums. Then they are equal, and no record needs decoding."""
    return all(one == other for one, other in zip_longest(_checksums(source), _checksums(copy)))


def _checksums(batches: Iterable[Buffer]) -> Iterator[tuple[Offset, int]]:
    return ((header.base_offset, header.crc) for header in map(read_header, batches))


def readable_records(batch: Buffer) -> list[Record]:
    """A batch's records; none if its producer has made it unreadable. :raises BatchExceedsMemory: it is too large."""
    try:
        return read_records(batch)
    except BatchExceedsMemory:
        raise
    except InvalidBatch:
        return []


def records_between(batches: Iterable[Buffer], first: Offset, end: Offset) -> Iterator[Record]:
    return (record for batch in batches for record in readable_records(batch) if first <= record.offset < end)


class RecordDifference(NamedTuple):
    offset: Offset
    only_in: LogSide | None
    """The only log that has the record; None if both have one there, and these differ."""


class RecordEquality:
    """Compares two logs whose records arrive in the order of their offsets. It keeps only the keys that differ so
    far."""

    def __init__(self, is_compacted: bool) -> None:
        self._is_compacted = is_compacted
        self.equal_count = 0
        self._last: dict[LogSide, dict[bytes, tuple[Offset, bool]]] = {"source": {}, "copy": {}}
        """By the digest of a key, each side's last record after those that both have: its offset, and whether it has a
        value."""

    @property
    def open_keys(self) -> int:
        """The number of records that only a later record of their key can excuse."""
        return sum(map(len, self._last.values()))

    def add_pair(self, source: Record, copy: Record) -> RecordDifference | None:
        """Compare the records of one offset."""
        self.add_replacement(source)
        self.equal_count += source == copy
        return None if source == copy else RecordDifference(source.offset, None)

    def add_single(self, side: LogSide, record: Record) -> RecordDifference | None:
        """Take a record that only one side has. In a compacted log, `key_differences` decides on it."""
        if not self._is_compacted:
            return RecordDifference(record.offset, side)
        if record.key is not None:
            self._last[side][_digest(record)] = record.offset, record.value is not None
        return None

    def add_replacement(self, record: Record) -> None:
        """Take a record that both sides have, or will have: one of the source after the copy's end."""
        for last in filter(None, self._last.values()):
            last.pop(_digest(record), None)

    def sides_to_reread(self) -> list[LogSide]:
        """The sides that lack a tombstone of the other. Only their earlier records show whether they still have its
        key."""
        return [
            side
            for side, other in OTHER_SIDE.items()
            if any(not has_value and key not in self._last[side] for key, (_at, has_value) in self._last[other].items())
        ]

    def add_reread(self, side: LogSide, record: Record) -> None:
        """Take the next record of a second reading of one of `sides_to_reread`."""
        if _digest(record) in self._last[OTHER_SIDE[side]]:
            self.add_single(side, record)

    def key_differences(self) -> Iterator[RecordDifference]:
        """For each key whose last values differ, the last record that only one side has."""
        for side, other in OTHER_SIDE.items():
            for key, (offset, has_value) in self._last[side].items():
                if has_value:
                    later, _has_value = self._last[other].get(key, (offset, False))
                    yield RecordDifference(later, other) if later > offset else RecordDifference(offset, side)


def compare_records(
    read: Callable[[LogSide], Iterable[Record]], copy_end: Offset, is_compacted: bool
) -> tuple[int, list[RecordDifference]]:
    """Compare two logs that `read` returns. Return the number of equal records, and the differences in order."""
    equality, found = RecordEquality(is_compacted), []

    def labeled(side: LogSide) -> Iterator[tuple[Offset, LogSide, Record]]:
        return ((record.offset, side, record) for record in read(side))

    for offset, rows in groupby(merge(*map(labeled, OTHER_SIDE)), lambda row: row[0]):
        records = {side: record for _offset, side, record in rows}
        if len(records) == 2:
            difference = equality.add_pair(records["source"], records["copy"])
        elif offset < copy_end:
            difference = equality.add_single(*records.popitem())
        else:
            equality.add_replacement(records["source"])
            continue
        if difference is not None:
            found.append(difference)
    for side in equality.sides_to_reread():
        for record in read(side):
            equality.add_reread(side, record)
    return equality.equal_count, sorted({*found, *equality.key_differences()}, key=lambda each: each.offset)


def _digest(record: Record) -> bytes:
    return blake2b(record.key or b"", digest_size=16).digest()
