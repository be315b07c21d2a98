"""Rewriting: the jobs of a compaction pass. They read and write files that nothing else changes.
`compaction.py` explains a pass."""

from collections.abc import Callable, Generator, Iterable, Sequence
from dataclasses import dataclass, field
from struct import Struct
from typing import Any, NamedTuple

from nebula.model import Buffer, InvalidBatch, Offset, Position
from nebula.records.batch import HORIZON, Header, newest_ms, read_header
from nebula.records.batch_memory import BatchExceedsMemory
from nebula.records.compaction import (
    DIGEST_BYTES,
    MAX_FILLER_OFFSETS,
    compact_batch,
    filler_batch,
    key_or_digest,
    locate_records,
)
from nebula.records.control import ends_transaction
from nebula.storage.disk import File
from nebula.storage.ended_transactions import EndedTransactions
from nebula.storage.layout import SegmentFiles
from nebula.storage.segment import (
    NO_BATCH,
    CorruptLog,
    FoundBatch,
    Segment,
    SparseIndex,
    note,
    read_at_least,
    read_batch,
    walk,
)

RewritingSteps = Generator[None, None, Any]
MAP_BYTES = 64 << 20
"""Memory for the map of one pass. Keys that do not fit wait for the next pass."""
STEP_BYTES = 64 << 10
"""Uncompressed bytes in one step. A batch is never divided, so a step may be longer."""
BUFFER = 1 << 20
"""How many bytes are written at once."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CompactionPlan:
    """A pass over a log, as planned at its beginning."""

    files: SegmentFiles
    clean: Position
    """The position up to which the log is compacted already."""
    segments: Sequence[Segment]
    """The segments to compact, from the log's first on. They are sealed, committed, and covered by the checkpoint."""
    start: Position
    """The log's start. What lies before it in the first segment does not belong to the log."""
    settled: Offset
    """The tombstones before this offset may be removed: every replica has compacted them, and no group needs them."""
    needed: frozenset[Offset]
    """Base offsets of the batches that the producers' state refers to. Their headers are kept."""
    now_ms: int
    delete_after_ms: int
    segment_bytes: int
    merge_ms: int = 1 << 63
    """Segments are merged only if their files' times are in the same period of this length."""
    map_bytes: int = MAP_BYTES
    ended: EndedTransactions = field(default_factory=EndedTransactions)

    def open(self, segment: Segment) -> File:
        """Open a segment's file with a new descriptor, which only this pass uses."""
        return self.files.disk.open(self.files.segment(segment.base))

    def modified_ms(self, segment: Segment) -> int:
        return self.files.disk.modified_ms(self.files.segment(segment.base))


class ReplacedOffsets:
    """Where in the part that was not compacted yet records are to be removed or dated.
    The rest of it need not be read twice."""

    SHIFT = 6
    """One mark for 64 offsets: a bit more is read than must be,
    and a log of a hundred million records needs two megabytes."""

    def __init__(self, begin: Offset) -> None:
        self._begin = begin
        self._marks = bytearray()

    def add(self, offset: Offset) -> None:
        """Mark the record at this offset as one that compaction has to process."""
        at = (offset - self._begin) >> self.SHIFT
        if at >= len(self._marks):
            self._marks.extend(bytes(at + 1 - len(self._marks)))
        self._marks[at] = 1

    def touch(self, header: Header) -> bool:
        """Whether a batch may contain such a record."""
        first, last = ((offset - self._begin) >> self.SHIFT for offset in (header.base_offset, header.end_offset - 1))
        return first < 0 or self._marks.find(1, first, last + 1) >= 0


class KeyMap(NamedTuple):
    """The last offset of each key, over the offsets before `end`."""

    latest: LatestOffsets
    end: Position
    replaced: ReplacedOffsets


def make_map(plan: CompactionPlan) -> RewritingSteps:
    """Job: make the map of what is not compacted yet, as far as memory allows."""
    limit, end, spent = plan.map_bytes // ENTRY_BYTES, plan.clean, 0
    replaced = ReplacedOffsets(plan.clean.offset)
    latest = LatestOffsets(limit, replaced.add)
    for segment in plan.segments:
        if segment.end <= plan.clean:
            continue
        file = plan.open(segment)
        try:
            for batch, data in _batches(file, segment):
                if len(latest) >= limit:
                    return KeyMap(latest, end, replaced)
                end = batch.end
                header = batch.header
                if end > plan.clean and header.count and not (header.is_control or plan.ended.is_aborted(header)):
                    spent += _note_keys(latest, replaced, data, header)
                if spent >= STEP_BYTES:
                    spent = 0
                    yield
        finally:
            file.close()
    return KeyMap(latest, end, replaced)


def _note_keys(latest: LatestOffsets, replaced: ReplacedOffsets, data: memoryview, header: Header) -> int:
    """Add the keys of one batch to the map. Returns how many bytes were read."""
    try:
        plain, found = locate_records(data, header)
    except BatchExceedsMemory:
        raise
    except InvalidBatch:  # rule 6 of `records.compaction`
        return header.size
    latest.update((key_or_digest(row.key), row.offset) for row in found if row.key is not None)
    for row in found:
        if row.key is None or row.tombstone:
            replaced.add(row.offset)
    return len(plain)


@dataclass(frozen=True, slots=True)
class RewrittenSegment:
    """The result of a job: one segment that replaces the first `count` of those it was given."""

    count: int
    segment: Segment
    index: SparseIndex
    path: str
    """The path of the new file."""
    changed: bool
    """Whether the new segment differs from the old ones. If not, its file is not needed."""


def rewrite(plan: CompactionPlan, keys: KeyMap, segments: Sequence[Segment]) -> RewritingSteps:
    """Job: write one new segment from as many of `segments` as fit into it."""
    path = plan.files.cleaned(segments[0].base)
    file = plan.files.disk.open(path, create=True)
    try:
        file.truncate(0)
        writer = SegmentWriter(file, segments[0].base)
        count, changed, period = 0, False, plan.modified_ms(segments[0]) // plan.merge_ms
        for segment in segments:
            if count and writer.size + segment.size > plan.segment_bytes:
                break
            if count and plan.modified_ms(segment) // plan.merge_ms != period:
                break
            if count and not changed:
                changed = True
                yield from writer.begin_writing(plan, segments[0])
            touched = yield from _rewrite_one(plan, keys, segment, writer)
            changed = changed or touched
            count += 1
        if changed:
            writer.finish()
            plan.files.disk.set_modified_ms(path, plan.modified_ms(segments[count - 1]))
            file.sync()
    finally:
        file.close()
    return RewrittenSegment(count, writer.segment, writer.index, path, changed)


def _rewrite_one(plan: CompactionPlan, keys: KeyMap, segment: Segment, writer: SegmentWriter) -> RewritingSteps:
    source, changed, spent = plan.open(segment), False, 0
    settled = min(plan.settled, keys.end.offset)
    try:
        for batch, data in _batches(source, segment):
            header = batch.header
            spent += header.size
            kept = _kept(plan, keys, header, data, settled) if batch.end > plan.start else data
            differs = kept is not data and (kept is not None or header.count > 0 or writer.may_widen(batch))
            if differs and not changed:
                changed = True
                yield from writer.begin_writing(plan, segment)
            if kept is None:
                writer.cover(batch, data)
            else:
                writer.copy(batch, kept)
            if spent >= STEP_BYTES:
                spent = 0
                yield
    finally:
        source.close()
    return changed


def _kept(plan: CompactionPlan, keys: KeyMap, header: Header, data: memoryview, settled: Offset) -> Buffer | None:
    """Return a batch's replacement: `data` itself if nothing changes, None if nothing remains."""
    ended, needed, below = plan.ended, header.base_offset in plan.needed, keys.end.offset
    if header.is_control:
        if header.base_offset >= below or not ends_transaction(header):
            return data
        return ended.rewritten(data, header, needed=needed, now_ms=plan.now_ms, delete_after_ms=plan.delete_after_ms)
    if not header.count:
        return data if header.producer_id >= 0 and needed else None
    if plan.clean.offset <= header.base_offset < header.end_offset <= below and not (
        keys.replaced.touch(header) or header.attributes & HORIZON or ended.is_aborted(header)
    ):
        ended.stays(header)
        return data
    kept = compact_batch(
        data,
        header,
        keys.latest.get,
        below=below,
        settled=settled,
        now_ms=plan.now_ms,
        delete_after_ms=plan.delete_after_ms,
        needed=needed,
        aborted=header.base_offset < below and ended.is_aborted(header),
    )
    if kept is not None and (kept is data or read_header(kept).count):
        ended.stays(header)
    return kept


def _batches(file: File, segment: Segment) -> Generator[tuple[FoundBatch, memoryview]]:
    """Every batch of a segment with its bytes, after a check. :raises CorruptLog: a batch is corrupt."""
    end = segment.base
    for batch in walk(file, 0, segment.base, segment.size):
        data = read_batch(file, batch)
        end = batch.end
        yield batch, memoryview(data)
    if end != segment.end:
        raise CorruptLog(f"the segment at {segment.base} ends at {end}, not at {segment.end}")


class SegmentWriter:
    """Writes a new segment, batch by batch. Nothing is written while it is the same as the old one."""

    def __init__(self, file: File, base: Position) -> None:
        self._file = file
        self.segment = Segment(base, base, 0, -1, NO_BATCH)
        self.index = SparseIndex(base)
        self._covered: tuple[Position, Position] | None = None
        """Where the filler that is being collected begins and ends."""
        self._covers: memoryview | None = None
        """The only batch that it covers so far. Where nothing else changes it stays as it is."""
        self._is_same = True
        self._parts: list[bytes | bytearray | memoryview] = []
        self._buffered = 0

    @property
    def size(self) -> int:
        """How many bytes the segment has so far."""
        return self.segment.size

    def copy(self, batch: FoundBatch, data: bytes | bytearray | memoryview) -> None:
        """Write a batch that stays, perhaps with fewer records."""
        self._close_filler()
        self._add(batch, data)

    def begin_writing(self, plan: CompactionPlan, old: Segment) -> RewritingSteps:
        """The output is about to differ from the old segment:
        copy the identical prefix, unless that is already done."""
        if not self._is_same:
            return
        self._is_same = False
        left = self.segment.size - self._buffered
        source = plan.open(old)
        try:
            for at in range(0, left, BUFFER):
                size = min(BUFFER, left - at)
                self._file.pwritev([read_at_least(source, size, size, at)], at)
                yield
        finally:
            source.close()

    def may_widen(self, batch: FoundBatch) -> bool:
        """Whether this batch's offsets would become part of the preceding filler."""
        covered = self._covered
        if covered is None or batch.end.term != covered[1].term:
            return False
        return batch.end.offset - covered[0].offset <= MAX_FILLER_OFFSETS

    def cover(self, batch: FoundBatch, data: memoryview) -> None:
        """Cover the offsets of a batch that is removed. :param data: its bytes."""
        if self._covered is not None and self.may_widen(batch):
            self._covered, self._covers = (self._covered[0], batch.end), None
            return
        self._close_filler()
        self._covered, self._covers = (batch.before, batch.end), data

    def _close_filler(self) -> None:
        if self._covered is None:
            return
        before, end = self._covered
        self._covered = None
        stays = self._covers if self._is_same else None
        self._put(end, filler_batch(before.offset, end.offset, end.term) if stays is None else stays, -1)

    def _add(self, batch: FoundBatch, data: bytes | bytearray | memoryview) -> None:
        self._put(batch.end, data, -1 if batch.header.is_control else newest_ms(data))

    def _put(self, end: Position, data: bytes | bytearray | memoryview, newest_ms: int) -> None:
        note(self.segment, self.index, end, len(data), newest_ms, int.from_bytes(data[17:21], "big"))
        self._parts.append(data)
        self._buffered += len(data)
        if self._buffered >= BUFFER:
            self._flush()

    def _flush(self) -> None:
        if self._parts and not self._is_same:
            self._file.pwritev(self._parts, self.segment.size - self._buffered)
        self._parts, self._buffered = [], 0

    def finish(self) -> None:
        """Write what is still in memory."""
        self._close_filler()
        self._flush()


ROW = DIGEST_BYTES + 8
"""Bytes of a key, or of its digest, and of its offset."""
ENTRY_BYTES = 40
"""Memory for one key in a bucket, with what the bucket has in reserve."""
FEW = 50_000
"""Keys that are kept in a dict, where each takes some 190 bytes."""
IN_BUCKET = 64
"""The average number of rows per bucket when the map is full. A lookup scans all of them."""
FILL = [bytes(DIGEST_BYTES - 1 - length) + bytes([length]) for length in range(DIGEST_BYTES)]
"""Padding that extends a short key to the length of a digest.
It ends with the key's length, so padded keys never collide."""
OFFSET = Struct(">Q")


class LatestOffsets:
    """The last offset of each key, in a small part of the memory that a dict would take.

    Keys and the offsets of their last records, in two forms.

    While there are few keys they are in a dict. Then they move to buckets. Each of these is a string of rows,
    and Python finds a key in it as it finds a word in a text: that is slower, and takes a fifth of the memory.
    """

    def __init__(self, limit: int, replaced: Callable[[Offset], None]) -> None:
        """:param limit: how many keys it will have.

        :param replaced: called with each offset in whose place a later one comes.
        """
        self._most = limit
        self._replaced = replaced
        self._few: dict[bytes, Offset] = {}
        self._mask = 0
        self._buckets: list[bytearray | None] = []
        self._count = 0

    def __len__(self) -> int:
        return self._count or len(self._few)

    def update(self, rows: Iterable[tuple[bytes, Offset]]) -> None:
        """Later records: their keys, as `nebula.records.compaction.key_or_digest` gives them, and their offsets."""
        if self._buckets:
            self._put(rows)
            return
        few = self._few
        for key, offset in rows:
            before = few.get(key)
            if before is not None:
                self._replaced(before)
            few[key] = offset
        if len(few) > FEW:
            self._mask = (1 << (self._most // IN_BUCKET).bit_length()) - 1
            self._buckets = [None] * (self._mask + 1)
            self._put(few.items())
            self._few = {}

    def _put(self, rows: Iterable[tuple[bytes, Offset]]) -> None:
        buckets, mask, pack = self._buckets, self._mask, OFFSET.pack
        for key, offset in rows:
            word = key if len(key) == DIGEST_BYTES else key + FILL[len(key)]
            number = hash(word) & mask
            bucket = buckets[number]
            if bucket is None:
                bucket = buckets[number] = bytearray()
            at = bucket.find(word)
            if at > 0 and at % ROW:
                at = _find(bucket, word, at)
            if at < 0:
                bucket += word + pack(offset)
                self._count += 1
            else:
                self._replaced(OFFSET.unpack_from(bucket, at + DIGEST_BYTES)[0])
                OFFSET.pack_into(bucket, at + DIGEST_BYTES, offset)

    def get(self, key: bytes) -> Offset | None:
        """The key's last offset; None if it is not here."""
        if not self._buckets:
            return self._few.get(key)
        word = key if len(key) == DIGEST_BYTES else key + FILL[len(key)]
        bucket = self._buckets[hash(word) & self._mask]
        if bucket is None:
            return None
        at = bucket.find(word)
        if at > 0 and at % ROW:
            at = _find(bucket, word, at)
        return OFFSET.unpack_from(bucket, at + DIGEST_BYTES)[0] if at >= 0 else None


def _find(bucket: bytearray, word: bytes, at: int) -> int:
    """The position of a key's row; -1 if it has none. The match at `at` happened to straddle two rows."""
    while at > 0 and at % ROW:
        at = bucket.find(word, at + 1)
    return at
