"""The objects of tiered storage: their names and their format.

An object is `tiers/CLUSTER_ID/TOPIC_ID/PARTITION/END-FIRST-NEWEST_MS-LAST_CRC`.
It has consecutive batches of one term, as consumers get them, and then a trailer. All numbers are big-endian:

    batches
    index      for a batch every 16 KiB: its position (4), its base offset (8), the largest timestamp before it (8)
    aborted    for each aborted transaction that overlaps the batches:
               producer id (8), first offset (8), offset of its marker (8)
    footer     bytes of batches (4), index rows (4), aborted rows (4), format (2), "NEBt",
               CRC-32C of everything before (4)

END and FIRST are offsets of 20 digits. NEWEST_MS is the largest timestamp, or `none`. LAST_CRC is the last batch's
checksum in hex, or 0 for an empty or compacted batch. The first index row's timestamp is -1, or -2 in a placeholder of
`nebula tier skip`.

Batches are checked one by one before the upload.
A download needs only the footer's checksum, so it costs the same for any batch size.
"""

import re
import struct
from bisect import bisect_right
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from crc32c import crc32c

from nebula.model import Buffer, DecodeError, InvalidBatch, Offset, Term
from nebula.native import follow
from nebula.records.batch import Header, crc_ok, read_header
from nebula.records.compaction import filler_batch
from nebula.records.entries import MARKED_EVERY
from nebula.records.history import batch_fingerprint
from nebula.records.record import timed_records

OBJECT_BYTES = 8 << 20
"""The maximum size of an object's batches, unless a single batch is larger."""
TIERS = "tiers"
"""The folder that has one folder for each cluster."""
FORMAT = 1
MAGIC = b"NEBt"
MAX_FILLER_WIDTH = (1 << 31) - 1
_POSITION, _BASE_OFFSET, _NEWEST_BEFORE = range(3)
"""The columns of the index."""
_PLACEHOLDER_MS = -2
"""The timestamp in the first index row of a `placeholder_object`.
Other objects have -1 there, including those that have no records."""
_INDEX_ROW = struct.Struct(">Iqq")
_ABORTED_ROW = struct.Struct(">qqq")
_FOOTER = struct.Struct(">IIIH4s")
_CRC_SIZE = 4
FOOTER_BYTES = _FOOTER.size + _CRC_SIZE
_NAME = re.compile(r"([0-9]{20})-([0-9]{20})-([0-9]{1,19}|none)-([0-9a-f]{8})")
AbortedRow = tuple[int, Offset, Offset]
"""An aborted transaction: producer id, first offset, and the offset of its marker."""


def cluster_prefix(cluster_id: str) -> str:
    """The folder of a cluster's objects. It has one folder for each topic id."""
    return f"{TIERS}/{cluster_id}"


def partition_prefix(cluster_id: str, topic_id: str, partition: int) -> str:
    """The folder of a partition's objects. `topic_id` is 32 hex digits."""
    return f"{cluster_prefix(cluster_id)}/{topic_id}/{partition}"


class ObjectName(NamedTuple):
    """The last part of an object's name; `str` gives the text.
    Names sort by their end offsets, as tuples and as text."""

    end: Offset
    first: Offset
    newest_ms: int
    """The largest timestamp of the object's records; -1 if they have none."""
    last_crc: int
    """The `fingerprint` of the last batch."""

    def __str__(self) -> str:
        newest = self.newest_ms if self.newest_ms >= 0 else "none"
        return f"{self.end:020}-{self.first:020}-{newest}-{self.last_crc:08x}"

    @classmethod
    def parse(cls, text: str) -> ObjectName | None:
        """Parse the last part of an object's name. Return None if Nebula has not made it."""
        found = _NAME.fullmatch(text)
        if found is None:
            return None
        name = cls(int(found[1]), int(found[2]), -1 if found[3] == "none" else int(found[3]), int(found[4], 16))
        return name if name.first < name.end and max(name) < 1 << 63 and str(name) == text else None


def outermost_objects(names: Iterable[ObjectName]) -> list[ObjectName]:
    """The objects that no other contains, in order. Both their first offsets and their ends increase."""
    kept: list[ObjectName] = []
    for name in sorted(names, key=lambda name: (name.first, -name.end)):
        if not kept or name.end > kept[-1].end:
            kept.append(name)
    return kept


def contiguous(names: Iterable[ObjectName], start: Offset) -> list[ObjectName]:
    """The objects that cover the offsets from `start` on, in order, up to the first gap. Neighbors may overlap."""
    run: list[ObjectName] = []
    for name in outermost_objects(names):
        if name.first <= start < name.end:
            run.append(name)
            start = name.end
    return run


class ObjectWriter:
    """Checks batches, and assembles an object of them."""

    def __init__(self, is_placeholder: bool = False) -> None:
        self.size = 0
        """The bytes of the batches so far."""
        self.aborted: set[AbortedRow] = set()
        self._chunks: list[Buffer] = []
        self._index: list[tuple[int, Offset, int]] = []
        self._newest_ms = _PLACEHOLDER_MS if is_placeholder else -1
        self._last: Header | None = None

    def add(self, chunk: Buffer) -> Iterator[None]:
        """Add whole batches that continue the earlier ones.
        Yields after each step of about ten microseconds or a native scan.

        :raises InvalidBatch: a batch is corrupt.
        """
        rest = memoryview(chunk)
        while rest:
            size = self._scan(rest)
            self.size += size
            rest = rest[size:]
            yield
        self._chunks.append(chunk)

    def _scan(self, batches: memoryview) -> int:
        """Check and index at least one batch, and return the number of bytes."""
        header = read_header(batches)
        previous = self._last
        if previous is not None and (header.base_offset, header.leader_epoch) != (
            previous.end_offset,
            previous.leader_epoch,
        ):
            raise InvalidBatch(f"the batch at offset {previous.end_offset} does not continue the log")
        if not self._index or self.size - self._index[-1][_POSITION] >= MARKED_EVERY:
            self._index.append((self.size, header.base_offset, self._newest_ms))
        size, _, newest_ms, last, count, _, marks = follow(
            batches, header.base_offset, header.leader_epoch, MARKED_EVERY
        )
        if count:
            self._index += [(self.size + at, offset, max(self._newest_ms, ms)) for at, offset, ms in marks if at]
        elif crc_ok(batches):  # the native scan stops at batches of transactions
            size = header.size
            last = 0
            newest_ms = -1 if header.is_control else header.newest_ms
        else:
            raise InvalidBatch(f"the batch at offset {header.base_offset} has a wrong checksum")
        self._newest_ms = max(self._newest_ms, newest_ms)
        self._last = read_header(batches, last)
        return int(size)

    @property
    def name(self) -> ObjectName:
        """The object's name. It must have a batch."""
        assert self._last is not None
        return ObjectName(
            self._last.end_offset, self._index[0][_BASE_OFFSET], self._newest_ms, batch_fingerprint(self._last)
        )

    def encode(self) -> bytes:
        """The object's bytes."""
        parts = [
            *self._chunks,
            b"".join(_INDEX_ROW.pack(*row) for row in self._index),
            b"".join(_ABORTED_ROW.pack(*row) for row in sorted(self.aborted, key=lambda row: row[1])),
            _FOOTER.pack(self.size, len(self._index), len(self.aborted), FORMAT, MAGIC),
        ]
        crc = 0
        for part in parts:
            crc = crc32c(part, crc)
        return b"".join([*parts, crc.to_bytes(_CRC_SIZE, "big")])


def placeholder_object(first: Offset, end: Offset, term: Term, newest_ms: int) -> tuple[ObjectName, bytes]:
    """An object without records, in place of lost ones.
    Consumers pass its offsets like those that compaction has removed."""
    writer = ObjectWriter(is_placeholder=True)
    for base in range(first, end, MAX_FILLER_WIDTH):
        for _ in writer.add(filler_batch(base, min(end, base + MAX_FILLER_WIDTH), term)):
            pass
    return writer.name._replace(newest_ms=newest_ms), writer.encode()


def is_footer(tail: Buffer, object_size: int) -> bool:
    """Whether the last `FOOTER_BYTES` of an object are the footer for its size. Those of a truncated one are not."""
    if len(tail) != FOOTER_BYTES:
        return False
    size, index_rows, aborted_rows, _version, magic = _FOOTER.unpack_from(tail)
    trailer = index_rows * _INDEX_ROW.size + aborted_rows * _ABORTED_ROW.size + FOOTER_BYTES
    return (magic, size + trailer) == (MAGIC, object_size)


class TierObject:
    """A downloaded object."""

    def __init__(self, name: ObjectName, data: Buffer) -> None:
        """:raises DecodeError: the object is corrupt, has another format, or is not the one that its name describes."""
        view = memoryview(data)
        footer_at = len(view) - _CRC_SIZE - _FOOTER.size
        if footer_at < 0 or crc32c(view[:-_CRC_SIZE]) != int.from_bytes(view[-_CRC_SIZE:], "big"):
            raise DecodeError("its checksum is wrong")
        size, index_rows, aborted_rows, version, magic = _FOOTER.unpack_from(view, footer_at)
        aborted_at = size + index_rows * _INDEX_ROW.size
        if (magic, version) != (MAGIC, FORMAT):
            raise DecodeError(f"it has the unknown format {version}")
        if not index_rows or aborted_at + aborted_rows * _ABORTED_ROW.size != footer_at:
            raise DecodeError("its trailer is invalid")
        self.name = name
        self.batches = view[:size]
        """All batches, including those of aborted transactions and the markers of transactions."""
        self._index = view[size:aborted_at]
        self._aborted = view[aborted_at:footer_at]
        try:
            *_, (_, last) = self._walk(self._row(index_rows - 1)[_POSITION])
        except (InvalidBatch, ValueError) as error:
            raise DecodeError(f"its batches are invalid: {error}") from error
        if (self._row(0)[_BASE_OFFSET], last.end_offset, batch_fingerprint(last)) != (
            name.first,
            name.end,
            name.last_crc,
        ):
            raise DecodeError("it has other batches than its name says")

    @property
    def is_placeholder(self) -> bool:
        """Whether the object stands for records that are lost."""
        return self._row(0)[_NEWEST_BEFORE] == _PLACEHOLDER_MS

    def _row(self, number: int) -> tuple[int, Offset, int]:
        return _INDEX_ROW.unpack_from(self._index, number * _INDEX_ROW.size)

    def _seek(self, column: int, value: int) -> int:
        """The position of the last indexed batch whose `column` is at most `value`, or else of the first batch."""
        rows = range(len(self._index) // _INDEX_ROW.size)
        after = bisect_right(rows, value, key=lambda number: self._row(number)[column])
        return self._row(max(0, after - 1))[_POSITION]

    def _walk(self, at: int) -> Iterator[tuple[int, Header]]:
        while at < len(self.batches):
            header = read_header(self.batches, at)
            yield at, header
            at += header.size

    def _from_offset(self, offset: Offset, at_least: int = 0) -> Iterator[tuple[int, Header]]:
        return (
            each for each in self._walk(max(at_least, self._seek(_BASE_OFFSET, offset))) if each[1].end_offset > offset
        )

    def read(self, offset: Offset, max_bytes: int, below: Offset) -> tuple[memoryview, Offset]:
        """Whole batches from the one that has `offset` on, up to the offset `below`, and their end.
        The first may exceed `max_bytes`."""
        start, first = next(self._from_offset(offset))
        if first.end_offset > below:
            return self.batches[:0], offset
        stop = start + first.size
        end = first.end_offset
        for at, header in self._walk(
            max(stop, min(self._seek(_POSITION, start + max_bytes), self._seek(_BASE_OFFSET, below)))
        ):
            stop = at
            end = header.base_offset
            if at + header.size > start + max_bytes or header.end_offset > below:
                break
            stop += header.size
            end = header.end_offset
        return self.batches[start:stop], end

    def between(self, low: Offset, high: Offset) -> list[AbortedRow]:
        """The aborted transactions that overlap the offsets from `low` to before `high`, sorted by first offset."""
        return [row for row in _ABORTED_ROW.iter_unpack(self._aborted) if row[1] < high and row[2] >= low]

    def offset_for_time(self, timestamp_ms: int, start: Offset) -> tuple[int, Offset] | None:
        """(timestamp, offset) of the first record from the offset `start` on that is at or after `timestamp_ms`."""
        for at, header in self._from_offset(start, self._seek(_NEWEST_BEFORE, timestamp_ms - 1)):
            if not header.is_control and header.newest_ms >= timestamp_ms:
                for record in timed_records(self.batches[at : at + header.size]):
                    if record.timestamp >= timestamp_ms and record.offset >= start:
                        return record.timestamp, record.offset
        return None

    def newest_from(self, start: Offset) -> int:
        """The largest timestamp of the batches from the one that has the offset `start` on; -1 if they have none."""
        return max((header.newest_ms for _, header in self._from_offset(start) if not header.is_control), default=-1)
