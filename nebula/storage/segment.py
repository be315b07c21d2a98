"""The chain of batches in one segment's file: walking along it, finding its end, and the sparse index of places in it.

The valid part of a file ends where its chain ends, never at the file's size: space may be reserved ahead, and a crash
may leave anything after the last synced batch. A batch continues the chain at `position` if its base offset is
`position.offset` and its term is not below `position.term`. It must be a marker if its term is higher, and must not be
one if its term is the same.
"""

import struct
from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from dataclasses import dataclass
from typing import NamedTuple

from crc32c import crc32c

from nebula.model import InvalidBatch, NebulaError, Offset, Position, Term
from nebula.records.batch import BEGINNING, HEADER_SIZE, Header, crc_ok, read_header
from nebula.records.control import TransactionEnd, ends_transaction, read_end
from nebula.records.entries import MARKED_EVERY, Entry, with_checksum
from nebula.storage.disk import File
from nebula.storage.read_errors import read_readable

BLOCK = 256 << 10
"""The most bytes that a walk reads at once. They hold the headers of many small batches."""
FIRST_BLOCK = 8 << 10
"""Bytes that a walk reads first, and after a large batch. So reading a single header is cheap."""


class CorruptLog(NebulaError):
    """Durable bytes of a log are corrupt. The partition stops, and its next start finds out how much is left."""

    code = "NEB-1303"


class UnreadableLog(CorruptLog):
    """Bytes of a segment cannot be read, although the read was repeated."""


class NotLocal(NebulaError):
    """Records are only in tiered storage, and cannot be read from there now.
    The local log is intact, and clients retry."""

    code = "NEB-1309"


@dataclass(slots=True)
class Segment:
    """A segment's row. For a sealed segment this is all that stays in memory."""

    base: Position
    end: Position
    size: int
    """How many bytes are valid; the file may be longer."""
    newest_ms: int
    """The largest timestamp of its data batches; -1 if it has none."""
    last: LastBatch


class FoundBatch(NamedTuple):
    before: Position
    end: Position
    at: int
    header: Header


def continues(position: Position, header: Header) -> bool:
    """Whether a batch with this header may follow at `position`."""
    if header.base_offset != position.offset or header.leader_epoch < position.term:
        return False
    return header.is_term_marker == (header.leader_epoch > position.term) and (
        header.is_term_marker or header.width > 0
    )


def is_next(position: Position, entry: Entry) -> bool:
    """Whether this entry may follow at `position`.
    The batches within an entry that was scanned are already known to be contiguous."""
    if entry.followed is None:
        return continues(position, read_header(entry.data))
    offset, _length, term = BEGINNING.unpack_from(entry.data)
    return bool(offset == position.offset and term == position.term)


def read_at_least(file: File, needed: int, size: int, at: int) -> bytes:
    """Read up to `size` bytes of a segment, as far as they can be read.

    :raises UnreadableLog: the first `needed` of them cannot.
    """
    data, failed = read_readable(file, size, at)
    if failed and len(data) < needed:
        raise UnreadableLog(f"byte {at + len(data)} of a segment cannot be read (I/O error)")
    return data


def read_batch(file: File, batch: FoundBatch) -> bytes:
    """Read a batch that a walk has found. :raises CorruptLog: it is unreadable, or has a wrong checksum."""
    size = batch.header.size
    data = read_at_least(file, size, size, batch.at)
    if len(data) < size or not crc_ok(data):
        raise CorruptLog(f"the batch at offset {batch.before.offset} has a wrong checksum")
    return data


def walk(file: File, at: int, position: Position, limit: int, *, check: bool = False) -> Iterator[FoundBatch]:
    """The batches from `at` in the file, which is at `position` in the log, as long as they continue the chain.
    `check` tests CRCs too.

    :raises UnreadableLog: the next batch cannot be read.
    """
    block, start, step, size = b"", at, FIRST_BLOCK // 4, 0
    while at + HEADER_SIZE <= limit:
        if at + HEADER_SIZE > start + len(block):
            step = min(BLOCK, step * 4) if size < step or check else FIRST_BLOCK
            block, start = read_at_least(file, HEADER_SIZE, min(step, limit - at), at), at
        try:
            header = read_header(block, at - start)
        except InvalidBatch:
            return
        size = header.size
        if at + size > limit or not continues(position, header):
            return
        if check:
            if at + size > start + len(block):
                block, start = read_at_least(file, size, max(size, min(BLOCK, limit - at)), at), at
            if len(block) < at - start + size or not crc_ok(block, at - start):
                return
        end = Position(header.leader_epoch, header.end_offset)
        yield FoundBatch(position, end, at, header)
        at, position = at + size, end


def newest_of(batch: FoundBatch) -> int:
    """The largest timestamp that a client can find in a batch; -1 for markers and membership changes."""
    return -1 if batch.header.is_control else batch.header.newest_ms


def note(segment: Segment, index: SparseIndex, end: Position, size: int, newest_ms: int, crc: int) -> None:
    """Note in the segment's row and index that a batch of `size` bytes was added at its end."""
    index.add(segment.end, segment.size, segment.newest_ms)
    segment.last = LastBatch(segment.size, crc)
    segment.newest_ms = max(segment.newest_ms, newest_ms)
    segment.end, segment.size = end, segment.size + size


def prefix(file: File, index: SparseIndex, segment: Segment, position: Position) -> Segment:
    """The row of the part of `segment` up to `position`, or up to the last boundary between batches before it."""
    mark = index.before(position)
    part = Segment(segment.base, mark.position, mark.at, mark.newest_ms, NO_BATCH)
    for batch in walk(file, mark.at, mark.position, segment.size):
        if batch.end > position:
            break
        part.end, part.size = batch.end, batch.at + batch.header.size
        part.newest_ms = max(part.newest_ms, newest_of(batch))
        part.last = LastBatch(batch.at, batch.header.crc)
    return part


def rebuild(file: File, segment: Segment) -> SparseIndex:
    """Rebuild the index from the batches' headers, and set the segment's newest time.

    :raises CorruptLog: the batches do not reach the segment's end.
    """
    index, newest = SparseIndex(segment.base), -1
    end = segment.base
    for batch in walk(file, 0, segment.base, segment.size):
        index.add(batch.before, batch.at, newest)
        newest, end = max(newest, newest_of(batch)), batch.end
    if end != segment.end:
        raise CorruptLog(f"the segment at {segment.base} ends at {end}, not at {segment.end}")
    segment.newest_ms = max(segment.newest_ms, newest)
    return index


def transaction_end(file: File, batch: FoundBatch) -> TransactionEnd | None:
    """Decode a transaction marker; None for any other batch. :raises CorruptLog: it cannot be read."""
    if not ends_transaction(batch.header):
        return None
    try:
        return read_end(read_batch(file, batch))
    except InvalidBatch as bad:
        raise CorruptLog(f"the batch at offset {batch.before.offset}: {bad}") from bad


class OpenSegment(NamedTuple):
    """A segment's file and index."""

    file: File
    sparse: SparseIndex


# The sparse index of one segment: it says where in the file to begin the search for a place, an offset or a time.
#
# The index file beside a segment is a cache. It is believed only if its checksum is good,
# and if the segment ends with the same batch. Otherwise the index is rebuilt from the batches' headers.

EVERY = MARKED_EVERY
"""Bytes between two marks at first. A read that ends at a mark is shorter than requested by less than this."""
MAX_MARKS = 1024
"""How many marks a segment may have (about 150 KiB of memory). With more, every other one is dropped."""

_HEAD = struct.Struct(">4sIQqI")
"""Magic, CRC-32C of what follows it, bytes covered, place of the last batch, its CRC."""
_MARK = struct.Struct(">qqqq")
MAGIC = b"NEBi"


class IndexMark(NamedTuple):
    """The batch after `position` begins at `at` in the file.
    No record before it in the segment is newer than `newest_ms`."""

    position: Position
    at: int
    newest_ms: int


class LastBatch(NamedTuple):
    """The last batch of a segment: where it begins, and its checksum.
    It shows whether an index belongs to the segment's bytes."""

    at: int
    crc: int


NO_BATCH = LastBatch(-1, 0)


class SparseIndex:
    """The marks of one segment, in order. The first is the beginning of the segment."""

    def __init__(self, base: Position) -> None:
        self.marks = [IndexMark(base, 0, -1)]
        self._every = EVERY

    def add(self, position: Position, at: int, newest_ms: int) -> None:
        """Note that the batch after `position` begins at `at`."""
        if at - self.marks[-1].at >= self._every:
            self.marks.append(IndexMark(position, at, newest_ms))
            if len(self.marks) > MAX_MARKS:
                self.marks, self._every = self.marks[::2], self._every * 2

    def cut(self, at: int) -> None:
        """The segment now ends at `at`."""
        self.marks = self.marks[:1] + [mark for mark in self.marks[1:] if mark.at <= at]

    def head(self, at: int) -> SparseIndex:
        """A copy that ends at `at`."""
        part = SparseIndex(self.marks[0].position)
        part.marks = list(self.marks)
        part.cut(at)
        return part

    def by_position(self, position: Position) -> IndexMark:
        """Where to begin the search for the batch after `position`."""
        return self.marks[max(0, bisect_right(self.marks, position, key=lambda m: m.position) - 1)]

    def before(self, position: Position) -> IndexMark:
        """The last mark that stands before `position`, or the first of all."""
        return self.marks[max(0, bisect_left(self.marks, position, key=lambda m: m.position) - 1)]

    def by_offset(self, offset: Offset) -> IndexMark:
        """Where to begin the search for the batch that has `offset`."""
        return self.marks[max(0, bisect_right(self.marks, offset, key=lambda m: m.position.offset) - 1)]

    def reach(self, at: int, limit: int, below: Offset, term: Term) -> IndexMark | None:
        """The furthest mark within `limit` bytes behind `at`, up to the offset `below`, with no term marker in between.

        There is none in between if the mark's place is still in `term`.
        """
        number = bisect_right(self.marks, at + limit, key=lambda m: m.at)
        while number and (mark := self.marks[number - 1]).at > at:
            if mark.position.term == term and mark.position.offset <= below:
                return mark
            number = min(number - 1, bisect_right(self.marks, Position(term, below), key=lambda m: m.position))
        return None

    def by_time(self, timestamp_ms: int) -> IndexMark:
        """Where to begin the search for the first record at or after `timestamp_ms`."""
        return self.marks[max(0, bisect_right(self.marks, timestamp_ms - 1, key=lambda m: m.newest_ms) - 1)]

    def encode(self, size: int, last: LastBatch) -> bytes:
        rows = b"".join(_MARK.pack(*mark.position, mark.at, mark.newest_ms) for mark in self.marks)
        body = _HEAD.pack(MAGIC, 0, size, *last)[8:] + rows
        return MAGIC + with_checksum(body)

    @classmethod
    def decode(cls, data: bytes, base: Position, size: int, last: LastBatch) -> SparseIndex | None:
        """Decode the index of a segment. None if it is corrupt, or belongs to other bytes than these."""
        if len(data) < _HEAD.size + _MARK.size or (len(data) - _HEAD.size) % _MARK.size:
            return None
        magic, crc, covers, *ends = _HEAD.unpack_from(data)
        if magic != MAGIC or crc32c(data[8:]) != crc or covers != size:
            return None
        index = cls(base)
        index.marks = [IndexMark(Position(t, o), at, ms) for t, o, at, ms in _MARK.iter_unpack(data[_HEAD.size :])]
        if index.marks[0] != IndexMark(base, 0, -1) or last != LastBatch(*ends):
            return None
        return index
