"""Reads selected parts of many records. With the C extension, unwanted records and fields cost no Python code."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress

from nebula import native
from nebula.model import Buffer, InvalidBatch, Offset
from nebula.records.batch import CODEC_MASK, HEADER, HEADER_SIZE, LENGTH_FROM, Header, walk
from nebula.records.compression import decompress
from nebula.records.record import MAX_RECORDS_BYTES, Record, read_records

ALL_OFFSETS = -(1 << 63), (1 << 63) - 1


def decompress_batch(batch: memoryview, header: Header) -> Buffer:
    """Return a batch without compression. Its checksum is not updated."""
    if not header.codec:
        return batch
    records = decompress(header.codec, bytes(batch[HEADER_SIZE:]), MAX_RECORDS_BYTES)
    length = HEADER_SIZE - LENGTH_FROM + len(records)
    return HEADER.pack(*header._replace(length=length, attributes=header.attributes & ~CODEC_MASK)) + records


class BinaryColumn:
    """Nullable byte strings in Arrow's layout."""

    __slots__ = ("data", "ends", "validity")

    def __init__(self, validity: bytes, ends: bytes, data: bytes) -> None:
        self.validity, self.ends, self.data = validity, memoryview(ends).cast("i"), data

    def __getitem__(self, row: int) -> bytes | None:
        return self.data[self.ends[row] : self.ends[row + 1]] if self.validity[row >> 3] >> (row & 7) & 1 else None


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


def records_between(chunks: Iterable[Buffer], first: Offset, end: Offset) -> Iterator[Record]:
    """The records from `first` to before `end` in consecutive batches. A batch that cannot be decoded is skipped."""
    for chunk in chunks:
        for at, header in walk(chunk):
            if header.base_offset >= end:
                return
            if offsets := range(max(first, header.base_offset), min(end, header.end_offset)):
                with suppress(InvalidBatch):
                    yield from records_at(memoryview(chunk)[at : at + header.size], header, offsets)


def records_at(batch: memoryview, header: Header, offsets: Sequence[Offset]) -> Iterator[Record]:
    """The records of a batch that have these offsets, which are sorted.

    :raises InvalidBatch: the batch cannot be decoded.
    """
    uncompressed = decompress_batch(batch, header)
    columns = RecordColumns.of(uncompressed, offsets[0], offsets[-1] + 1) if header.count > 1 else None
    if columns is None:
        wanted = set(offsets)
        return (record for record in read_records(uncompressed) if record.offset in wanted)
    rows = ((bisect_left(columns.offsets, offset), offset) for offset in offsets)
    return (
        columns.record(row) for row, offset in rows if row < len(columns.offsets) and columns.offsets[row] == offset
    )
