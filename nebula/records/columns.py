"""Reads many records, or selected parts of them. With the C extension, unwanted parts cost no Python code."""

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from io import BytesIO
from itertools import pairwise, repeat
from operator import sub
from typing import Any

from nebula import native
from nebula.model import Buffer, InvalidBatch, Offset
from nebula.records.batch import CODEC_MASK, HEADER, HEADER_SIZE, LENGTH_FROM, Header, walk
from nebula.records.batch_memory import STORED, check_batch_size
from nebula.records.record import Record, add_records, read_records, uncompressed_records

ALL_OFFSETS = -(1 << 63), (1 << 63) - 1
MIN_RECORDS_FOR_COLUMNS = 16
"""The smallest batch for which columns save more time than it takes to create them."""


def decompress_batch(batch: memoryview, header: Header, divisor: int = STORED) -> Buffer:
    """Return a batch without compression. Its checksum is not updated.

    :raises InvalidBatch: `uncompressed_records` raises it.
    """
    check_batch_size(len(batch), divisor)
    if not header.codec:
        return batch
    records = uncompressed_records(batch, header, divisor)
    length = HEADER_SIZE - LENGTH_FROM + len(records)
    return HEADER.pack(*header._replace(length=length, attributes=header.attributes & ~CODEC_MASK)) + records


class BinaryColumn:
    """Nullable byte strings in Arrow's layout."""

    __slots__ = ("data", "ends", "validity")

    def __init__(self, validity: bytes, ends: bytes, data: bytes) -> None:
        self.validity, self.ends, self.data = validity, memoryview(ends).cast("i"), data

    def __getitem__(self, row: int) -> bytes | None:
        return self.data[self.ends[row] : self.ends[row + 1]] if self.validity[row >> 3] >> (row & 7) & 1 else None

    def cells(self) -> list[bytes | None]:
        ends, validity = self.ends.tolist(), self.validity
        cells: list[Any] = list(map(BytesIO(self.data).read, map(sub, ends[1:], ends, strict=False)))
        if int.from_bytes(validity).bit_count() < len(cells):
            return [cell if cell or validity[row >> 3] >> (row & 7) & 1 else None for row, cell in enumerate(cells)]
        return cells


class RecordColumns:
    """The records of uncompressed batches, as the C extension returns them."""

    def __init__(self, buffers: Sequence[bytes]) -> None:
        self.offsets, self.timestamps = (memoryview(each).cast("q") for each in buffers[:2])
        self.header_ends = memoryview(buffers[2]).cast("i")
        # Each binary column has three buffers: validity, ends and data.
        self.keys, self.values, self.header_names, self.header_values = (
            BinaryColumn(*buffers[at : at + 3]) for at in range(3, 15, 3)
        )

    @classmethod
    def of(cls, batches: Buffer, first: Offset = ALL_OFFSETS[0], end: Offset = ALL_OFFSETS[1]) -> RecordColumns | None:
        """The records from `first` to before `end`. None without the C extension, and if a batch cannot be decoded."""
        found = native.columns(batches, first, end, False) if native.columns else None
        return None if found is None else cls(found[1])

    def record(self, row: int) -> Record:
        headers = tuple(
            ((self.header_names[at] or b"").decode("utf-8", "replace"), self.header_values[at])
            for at in range(self.header_ends[row], self.header_ends[row + 1])
        )
        return Record(self.offsets[row], self.timestamps[row], self.keys[row], self.values[row], headers)

    def key_record(self, row: int) -> Record:
        """A record without its value and its headers."""
        return Record(self.offsets[row], self.timestamps[row], self.keys[row], None, ())

    def fields(self) -> tuple[Iterable[Any], ...]:
        """The columns of all records, in the order of `Record`'s fields."""
        headers: Iterable[Any] = repeat(())
        if raw_names := self.header_names.cells():
            names = {name: (name or b"").decode("utf-8", "replace") for name in set(raw_names)}
            pairs = tuple(zip(map(names.get, raw_names), self.header_values.cells(), strict=True))
            headers = [pairs[start:end] for start, end in pairwise(self.header_ends)]
        return self.offsets, self.timestamps, self.keys.cells(), self.values.cells(), headers


def batch_records(
    data: Buffer, at: int, header: Header, kind: type[tuple[Any, ...]] = Record, prefix: tuple[Any, ...] = ()
) -> list[Any]:
    """The records of the data batch at `at`, as tuples of the class `kind` that have `prefix` before their fields.

    :raises InvalidBatch: the batch cannot be decoded.
    """
    if native.columns and header.count >= MIN_RECORDS_FOR_COLUMNS:
        columns = RecordColumns.of(decompress_batch(memoryview(data)[at : at + header.size], header))
        if columns is not None:
            rows = zip(*map(repeat, prefix), *columns.fields(), strict=False)
            return list(map(tuple.__new__, repeat(kind), rows))
    records: list[Any] = []
    add_records(records, kind, prefix, header, data, at)
    return records


def records_between(chunks: Iterable[Buffer], first: Offset, end: Offset) -> Iterator[Record]:
    """The records from `first` to before `end` in consecutive batches. A batch that cannot be decoded is skipped."""
    for chunk in chunks:
        for at, header in walk(chunk):
            if header.base_offset >= end:
                return
            if offsets := range(max(first, header.base_offset), min(end, header.end_offset)):
                with suppress(InvalidBatch):
                    yield from records_at(memoryview(chunk)[at : at + header.size], header, offsets)


def records_at(
    batch: memoryview, header: Header, offsets: Sequence[Offset], only_keys: bool = False
) -> Iterator[Record]:
    """The records of a batch that have these offsets, which are sorted.

    :param only_keys: whether their values and headers may be left out.
    :raises InvalidBatch: the batch cannot be decoded.
    """
    if header.count == 1:
        return (record for record in read_records(batch) if record.offset in offsets)
    uncompressed = decompress_batch(batch, header)
    columns = RecordColumns.of(uncompressed, offsets[0], offsets[-1] + 1)
    if columns is None:
        wanted = set(offsets)
        return (record for record in read_records(uncompressed) if record.offset in wanted)
    rows = ((bisect_left(columns.offsets, offset), offset) for offset in offsets)
    record = columns.key_record if only_keys else columns.record
    return (record(row) for row, offset in rows if row < len(columns.offsets) and columns.offsets[row] == offset)
