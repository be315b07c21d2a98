"""Reduces the batches of a share fetch to the records that the member has acquired.

A worker takes a few jobs at a time, and a producer writes thousands in one batch. Whole batches would make the member
receive and parse all of them for each job. A whole batch is always a correct response, and is sent whenever an excerpt
cannot be made.
"""

from collections.abc import Sequence
from weakref import WeakSet

from nebula.cluster.shares import Acquired
from nebula.model import Buffer, InvalidBatch, Offset
from nebula.records.batch import ATTRIBUTES_AT, CODEC_MASK, Header, read_header
from nebula.records.excerpts import IndexedBatch

MIN_BATCH_BYTES = 512
"""A smaller batch costs less to send than to reduce, unless it is compressed."""
KEPT_BATCHES = 4
"""The indexed batches of one share-partition: the one with its new records, and some with redelivered ones."""
SCATTERED_BATCHES = 256
"""The indexed batches of a fair queue's partition, where each key may have its next job in another."""
MAX_INDEXED_BYTES = 16 << 20
"""The uncompressed size of one indexed batch."""
KEPT_S = 60.0
"""Seconds for which unused batches stay indexed, so that slow jobs need not decompress and scan theirs again."""
_INDEXED = WeakSet[IndexedBatch]()


class ShareExcerpts:
    """Makes the excerpts of one share-partition, and keeps their batches indexed for the next fetches."""

    def __init__(self, memory: int) -> None:
        """:param memory: the size of all indexed batches from which the process indexes no more."""
        self._memory = memory
        self._kept: dict[tuple[Offset, int], IndexedBatch | None] = {}
        """The cached batches by base offset and checksum, with the most recently used last. None for a batch that is
        sent whole."""
        self._max_kept = KEPT_BATCHES
        self._is_used, self._used_at = False, 0.0
        """Whether a fetch has needed them since the last call of `expire`, and when a call has last found that."""
        self._has_spare_memory = True
        """Whether the process had used less than half of its memory for indexes when the latest one was made."""

    def expire(self, now: float) -> None:
        """Release the indexed batches if they are unused: after `KEPT_S`, or at once if memory for them is short."""
        if self._is_used:
            self._is_used, self._used_at = False, now
        elif now - self._used_at >= KEPT_S or not self._has_spare_memory:
            self.forget()

    def forget(self) -> None:
        """Release the indexed batches."""
        self._kept.clear()

    def reduce(self, batches: Sequence[Buffer], rows: Sequence[Acquired], is_scattered: bool = False) -> list[Buffer]:
        """Replace each batch with an excerpt if the rows have at most half of its offsets. Both are in order.
        Batches of which the rows have all offsets may be joined in one chunk.

        :param is_scattered: whether the next rows may be in any of the batches that earlier ones were in.
        """
        found, at = list(batches), 0
        for number, batch in enumerate(batches):
            if len(batch) < MIN_BATCH_BYTES and not batch[ATTRIBUTES_AT] & CODEC_MASK:
                continue
            header = read_header(batch)
            first, end = header.base_offset, header.end_offset
            while at < len(rows) and rows[at].end <= first:
                at += 1
            ranges, after = list[tuple[Offset, Offset]](), at
            while after < len(rows) and rows[after].first < end:
                ranges.append((max(first, rows[after].first), min(end, rows[after].end)))
                after += 1
            if 2 * sum(high - low for low, high in ranges) <= header.width:
                self._max_kept = SCATTERED_BATCHES if is_scattered and self._has_spare_memory else KEPT_BATCHES
                found[number] = self._excerpt(batch, header, ranges) or batch
        return found

    def _excerpt(self, batch: Buffer, header: Header, ranges: Sequence[tuple[Offset, Offset]]) -> Buffer | None:
        key, self._is_used = (header.base_offset, header.crc), True
        try:
            indexed = self._kept[key] = self._kept.pop(key) if key in self._kept else self._index(batch, header)
            excerpt = None if indexed is None else indexed.excerpt(ranges)
        except InvalidBatch:  # the member reports what is wrong with it
            self._kept[key] = excerpt = None
        if ranges and ranges[-1][1] == header.end_offset:  # only a redelivery needs it again
            del self._kept[key]
        return excerpt if excerpt is not None and len(excerpt) < len(batch) else None

    def _index(self, batch: Buffer, header: Header) -> IndexedBatch | None:
        """:raises InvalidBatch: the batch is corrupt or too large."""
        if len(self._kept) >= self._max_kept:
            del self._kept[next(iter(self._kept))]
        total = sum(each.nbytes for each in _INDEXED)
        self._has_spare_memory = 2 * total < self._memory
        if header.size > MAX_INDEXED_BYTES or total >= self._memory:
            return None
        _INDEXED.add(indexed := IndexedBatch(batch, header, MAX_INDEXED_BYTES))
        return indexed
