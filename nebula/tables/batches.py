"""Converts record batches to columns of bytes.
With the C extension, no Python runs per record, and usually none per batch."""

from collections.abc import Callable, Iterator
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from nebula import native
from nebula.errors.client import CorruptRecords
from nebula.model import Buffer, InvalidBatch, Offset, TopicPartition
from nebula.records.batch import HEADER_SIZE, Header, crc_ok, read_header, walk
from nebula.records.columns import decompress_batch
from nebula.records.record import read_records

Hidden = Callable[[memoryview, int, Header], bool]
"""Returns whether a batch belongs to an aborted transaction.
Called in order, with the bytes, the batch's position and its header."""
PIECE = 8 << 20
"""The maximum decompressed bytes per table. A small response may expand to gigabytes."""
HEADER_PAIR = pa.struct([("name", pa.binary()), ("value", pa.binary())])
RAW = pa.schema([
    ("partition", pa.int32()), ("offset", pa.int64()), ("time", pa.int64()), ("key", pa.binary()),
    ("value", pa.binary()), ("headers", pa.list_(HEADER_PAIR)),
])  # fmt: skip
"""Records as they are stored."""


def raw_rows(
    data: Buffer, tp: TopicPartition, first: Offset, end: Offset, hidden: Hidden | None = None
) -> Iterator[tuple[pa.RecordBatch, Offset]]:
    """Yield the records from `first` to before `end` as tables of the schema `RAW`, each with the next offset to read.

    A table may be empty. A truncated last batch is ignored, so nothing is yielded without a complete one.

    :raises CorruptRecords: a batch is corrupt.
    """
    found = native.columns(data, first, end, True) if native.columns and hidden is None else None
    if found is not None:
        next_offset, buffers = found
        if next_offset >= 0:
            yield _from_buffers(tp.partition, buffers), next_offset
        return
    view, at, next_offset, uncompressed = memoryview(data), 0, -1, bytearray()
    try:
        while len(view) - at >= HEADER_SIZE and (header := read_header(view, at)).size <= len(view) - at:
            if not crc_ok(view, at):
                raise InvalidBatch("its checksum is wrong")
            wanted = not (hidden is not None and hidden(view, at, header)) and not header.is_control
            if wanted and header.base_offset < end and header.end_offset > first:
                uncompressed += decompress_batch(view[at : at + header.size], header)
            at, next_offset = at + header.size, header.end_offset
            if len(uncompressed) >= PIECE:
                yield _from_uncompressed(uncompressed, tp, first, end), next_offset
                uncompressed = bytearray()
    except InvalidBatch as error:
        raise CorruptRecords(f"the batch at offset {max(first, next_offset)} of {tp}: {error}") from error
    if next_offset >= 0:
        yield _from_uncompressed(uncompressed, tp, first, end), next_offset


def within_times(raw: pa.RecordBatch, times: range | None) -> pa.RecordBatch:
    """The records of a table of the schema `RAW` whose timestamps are in a range; all of them without one."""
    if times is None:
        return raw
    first, last = (min(each, (1 << 63) - 1) for each in (times.start, times.stop - 1))
    return raw.filter(pc.and_(pc.greater_equal(raw["time"], first), pc.less_equal(raw["time"], last)))


def _from_uncompressed(uncompressed: bytearray, tp: TopicPartition, first: Offset, end: Offset) -> pa.RecordBatch:
    """The records of uncompressed batches.
    Python parses them if the C extension is missing, or to identify a corrupt one."""
    found = native.columns(uncompressed, first, end, False) if native.columns else None
    if found is not None:
        return _from_buffers(tp.partition, found[1])
    rows: list[Any] = []
    for at, header in walk(uncompressed):
        try:
            records = [record for record in read_records(uncompressed, at) if first <= record.offset < end]
            if any(not -(1 << 63) <= record.timestamp < 1 << 63 for record in records):
                raise InvalidBatch("a timestamp that exceeds 64 bits")
        except InvalidBatch as error:
            raise CorruptRecords(f"offsets {header.base_offset} to {header.end_offset - 1} of {tp}: {error}") from error
        rows += records
    return pa.record_batch([[tp.partition] * len(rows), *(zip(*rows, strict=True) if rows else [[]] * 5)], schema=RAW)


def _from_buffers(partition: int, buffers: list[bytes]) -> pa.RecordBatch:
    """Build a table from the C extension's buffers: offsets, timestamps, header ends, and four binary columns."""
    offsets, times, ends, *cells = map(pa.py_buffer, buffers)
    count = offsets.size // 8
    keys, values, names, contents = (
        pa.Array.from_buffers(pa.binary(), cells[at + 1].size // 4 - 1, cells[at : at + 3]) for at in range(0, 12, 3)
    )
    pairs = pa.StructArray.from_arrays([names, contents], fields=list(HEADER_PAIR))
    numbers = [pa.Array.from_buffers(pa.int64(), count, [None, each]) for each in (offsets, times)]
    headers = pa.Array.from_buffers(pa.list_(HEADER_PAIR), count, [None, ends], children=[pairs])
    return pa.record_batch(
        [pa.repeat(pa.scalar(partition, pa.int32()), count), *numbers, keys, values, headers], schema=RAW
    )


def json_lines(values: pa.Array) -> tuple[bytes, int, int]:
    """Join values into JSON lines, as `nebula.native.reference.json_lines` describes."""
    _bits, ends, data = values.buffers()
    return native.json_lines(ends.slice(4 * values.offset, 4 * (len(values) + 1)), data or b"")
