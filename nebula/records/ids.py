"""The ID of a record, which lies in a header, and a quick scan of the keys and IDs in a log."""

from bisect import bisect_right
from collections.abc import Iterable, Sequence
from contextlib import suppress

from nebula.model import Buffer, InvalidBatch, Offset
from nebula.records.batch import CONTROL, walk
from nebula.records.batch_memory import ALWAYS_FITS_BYTES, BatchExceedsMemory
from nebula.records.columns import RecordColumns, decompress_batch
from nebula.records.record import HeaderPair, Record, read_records

ID_HEADER = "nebula.id"
MAX_ID_BYTES = 1024
CONFLICT, ELSEWHERE = -1, -2
"""In a response, the offset of a record whose key has changed since its version, or whose ID another partition has."""
_ID_NAME = ID_HEADER.encode()


def id_of(headers: Sequence[HeaderPair]) -> bytes | None:
    """The ID in a record's headers."""
    for name, content in headers:
        if name == ID_HEADER:
            return content
    return None


def numbered_id(common: bytes, number: int) -> bytes:
    """The ID of one line of an input that has an ID as a whole. The first line is number 1."""
    return b"%b/%d" % (common, number)


class RecordScan:
    """The records of consecutive batches. A batch that cannot be decoded has none, because no consumer can read it."""

    def __init__(self, batches: Iterable[Buffer]) -> None:
        """:param batches: data batches without compression."""
        batches = list(batches)
        self._columns = RecordColumns.of(b"".join(batches))
        self._records: list[Record] = []
        for batch in batches if self._columns is None else ():
            with suppress(InvalidBatch):
                self._records += read_records(batch)

    def keyed(self) -> Iterable[tuple[Offset, bytes | None]]:
        """The offset and the key of each record."""
        if self._columns is None:
            return [(record.offset, record.key) for record in self._records]
        return zip(self._columns.offsets, self._columns.keys.cells(), strict=True)

    def ids(self) -> list[tuple[Offset, bytes]]:
        """The offset and the ID of each record that has one."""
        if (columns := self._columns) is None:
            return [(record.offset, found) for record in self._records if (found := id_of(record.headers))]
        offsets, ends = columns.offsets, columns.header_ends.tolist()
        headers = enumerate(zip(columns.header_names.cells(), columns.header_values.cells(), strict=True))
        return [
            (offsets[bisect_right(ends, at) - 1], value) for at, (name, value) in headers if name == _ID_NAME and value
        ]


def scan(chunks: Iterable[Buffer], skipped: int = 0) -> tuple[RecordScan, Offset]:
    """Scan the first batches, up to a megabyte after decompression, and return their end too.

    :param skipped: the attributes of batches to leave out.
    :raises BatchExceedsMemory: a batch is too large for this process.
    """
    batches: list[Buffer] = []
    size = end = 0
    for chunk in chunks:
        view = memoryview(chunk)
        for at, header in walk(view):
            end = header.end_offset
            if header.attributes & (CONTROL | skipped) or not header.count:
                continue
            batch: Buffer = view[at : at + header.size]
            if header.codec or len(batch) > ALWAYS_FITS_BYTES:
                try:
                    batch = decompress_batch(memoryview(batch), header)
                except BatchExceedsMemory:
                    raise
                except InvalidBatch:
                    continue
            batches.append(batch)
            if (size := size + len(batch)) >= 1 << 20:
                return RecordScan(batches), end
    return RecordScan(batches), end
