"""Reads a leader's log in order, for a reader that takes a few records at a time.

It reads ahead, and needs no refresh of the replica while it continues in a segment. What it keeps may not be
committed yet. That is safe only within one term, in which a leader never changes what it has written.
"""

import struct

from nebula.broker.replicas.read_ahead import LARGE_BATCH_BYTES
from nebula.broker.replicas.replica import Replica
from nebula.model import Buffer, Offset
from nebula.records.batch import CONTROL, LENGTH_FROM
from nebula.storage import CorruptLog, NotLocal

READ_AHEAD_BYTES = 16 << 10
"""The least that is read at once: some dozens of small jobs, and little enough to keep for thousands of partitions."""
CHECKED_BYTES = LARGE_BATCH_BYTES
"""The bytes that are read after one check of the page cache, which costs more than a read. No large batch fits in."""
_BATCH = struct.Struct(">qi9xhi30xi")
"""The fields of a batch's header that are needed: base offset, length, attributes, last offset delta and count."""
MAX_SPENT_BYTES = 256 << 10
"""A larger read is released as soon as all of it is taken, because each partition would keep its last one."""


class TailReader:
    """One reader of one term of a leader."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._offset_bytes = 1024
        """The bytes per offset of the latest read."""
        self.forget()

    def forget(self) -> None:
        """Release what was read ahead."""
        self._data, self._at = memoryview(b""), 0
        self._first = self._end = 0
        """The offsets of the batches from the byte `_at` on."""
        self._checked_bytes = 0
        """The bytes after `_end` that may be read without another check."""

    def take(
        self, first: Offset, count: int, max_bytes: int, below: Offset, refused: int = CONTROL
    ) -> tuple[list[Buffer], Offset]:
        """Whole batches from the one that has `first`, within the three limits, and their end.
        The first may exceed `max_bytes`. A batch that also has other offsets is a chunk of its own.

        There are none if an offset has no record, as after compaction, if a batch has one of the attributes `refused`,
        or if the log cannot be read, or not from the page cache.
        """
        chunks: list[Buffer] = []
        end, goal, unpack = first, min(first + count, below), _BATCH.unpack_from
        while end < goal:
            if not (
                self._first <= end < self._end
                or self._read(end, min(max_bytes, (goal - end) * self._offset_bytes), below)
            ):
                return [], first
            data, start = self._data, self._at
            base, length, attributes, delta, records = unpack(data, start)
            after, at = base + delta + 1, start + length + LENGTH_FROM
            if after > end:
                if base > end or after > below or attributes & refused or not records:
                    return [], first
                if chunks and at - start > max_bytes:
                    break
                if base == end and after < goal:
                    at, after = self._extend(at, after, start + max_bytes, min(goal, self._end), refused)
                chunks.append(data[start:at])
                end, max_bytes = after, max_bytes - (at - start)
            if after <= goal:  # otherwise the next reader may want the rest of this batch
                self._at, self._first = at, after
        if self._at > MAX_SPENT_BYTES and self._at == len(self._data):
            self.forget()
        return chunks, end

    def _extend(self, at: int, end: Offset, max_at: int, max_end: Offset, refused: int) -> tuple[int, Offset]:
        """Move a chunk's last byte and end offset past the plain batches that follow it, within a limit for each."""
        data, unpack = self._data, _BATCH.unpack_from
        while end < max_end:
            base, length, attributes, delta, records = unpack(data, at)
            following = at + length + LENGTH_FROM
            if base != end or base + delta >= max_end or following > max_at or attributes & refused or not records:
                break
            at, end = following, base + delta + 1
        return at, end

    def _read(self, offset: Offset, nbytes: int, below: Offset) -> bool:
        nbytes = max(nbytes, READ_AHEAD_BYTES)
        is_checked = offset == self._end and nbytes <= self._checked_bytes
        try:
            found = self._replica.continue_read(offset, nbytes) if is_checked else None
            found = found or self._check_and_read(offset, nbytes, below)
        except CorruptLog, NotLocal, OSError:
            return False  # an ordinary read meets the error again, and reports it
        if found is None:
            return False
        (self._data, self._end), self._at, self._first = found, 0, offset
        self._checked_bytes -= len(self._data)
        self._offset_bytes = len(self._data) // max(1, self._end - offset) + 1
        return self._end > offset

    def _check_and_read(self, offset: Offset, nbytes: int, below: Offset) -> tuple[memoryview, Offset] | None:
        """Batches and their end, unless they need the disk, or memory that is used up."""
        replica, self._checked_bytes = self._replica, 0
        if replica.cold_reads.must_wait(offset, max(nbytes, CHECKED_BYTES)):
            return None
        if (found := replica.continue_read(offset, nbytes)) is None:
            chunks, end, _aborted = replica.batches_at(offset, nbytes, below)
            if len(chunks) != 1:
                return None
            found = memoryview(chunks[0]), end
        self._checked_bytes = CHECKED_BYTES
        return found
