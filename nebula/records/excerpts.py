"""Makes batches that have only some records of a stored batch.

An excerpt has the header of its batch, except for the length, the count, the codec and the checksum. Its records keep
their bytes, and thus their offsets and timestamps. To a client it looks like a batch after compaction.
"""

from array import array
from bisect import bisect_left
from collections.abc import Iterable

from nebula.model import Buffer, InvalidBatch, Offset
from nebula.records.batch import CODEC_MASK, HEADER, HEADER_SIZE, LENGTH_FROM, Header, crc_ok
from nebula.records.compression import decompress
from nebula.records.record import compress_batch, read_varint, sealed_batch


class IndexedBatch:
    """The uncompressed records of a batch. They are scanned once, and only as far as excerpts need them."""

    def __init__(self, batch: Buffer, header: Header, max_bytes: int) -> None:
        """:raises InvalidBatch: the batch is corrupt, or its records have more than `max_bytes`."""
        if not crc_ok(batch):  # an excerpt would give corrupt records a valid checksum
            raise InvalidBatch(f"the checksum of the batch at offset {header.base_offset} is wrong")
        stored = bytes(batch[HEADER_SIZE : header.size])
        self._header = header
        self._data = decompress(header.codec, stored, max_bytes) if header.codec else stored
        self._deltas, self._starts = array("q"), array("q", [0])
        """The offset delta and the position of each scanned record. `_starts` ends with the position of the next."""

    @property
    def nbytes(self) -> int:
        """The memory that the batch uses when all its records are scanned."""
        return len(self._data) + 16 * self._header.count

    def excerpt(self, ranges: Iterable[tuple[Offset, Offset]]) -> bytearray | None:
        """A batch with the records in these ascending ranges of offsets; None if they have none.

        :raises InvalidBatch: a record's length or offset is invalid.
        """
        header, parts, count = self._header, [], 0
        for first, end in ranges:
            self._scan(end - header.base_offset)
            low, high = (bisect_left(self._deltas, each - header.base_offset) for each in (first, end))
            parts.append(memoryview(self._data)[self._starts[low] : self._starts[high]])
            count += high - low
        if not count:
            return None
        length = HEADER_SIZE - LENGTH_FROM + sum(map(len, parts))
        head = HEADER.pack(*header._replace(length=length, attributes=header.attributes & ~CODEC_MASK, count=count))
        batch = sealed_batch(head, b"".join(parts))
        return compress_batch(batch, header.codec) if len(batch) > header.size else batch

    def _scan(self, end_delta: int) -> None:
        """Index the records whose offset deltas are below `end_delta`."""
        data, deltas, starts = self._data, self._deltas, self._starts
        last = deltas[-1] if deltas else -1
        while last + 1 < end_delta and len(deltas) < self._header.count:
            size, at = read_varint(data, starts[-1])
            _timestamp, after_timestamp = read_varint(data, at + 1)
            delta, after_delta = read_varint(data, after_timestamp)
            if not (after_delta <= at + size <= len(data) and last < delta <= self._header.last_offset_delta):
                raise InvalidBatch("a record has an invalid length or offset delta")
            deltas.append(last := delta)
            starts.append(at + size)
