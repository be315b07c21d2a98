"""Chain: the segments of a log, each beginning where the one before it ends.
The last one is written to; `LogReader` reads all.

Rules:

1. Writing syncs nothing.
   A segment's name is made durable by the same sync round as the first bytes in it, so before any acknowledgement.
2. A cut is durable before other batches are appended in the place of those that went.
   So it fences the journal first.
3. Before `cut` and `close` the log's jobs are settled, because some of them are about these files.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, closing, suppress
from typing import NoReturn, Protocol

from nebula.model import Buffer, InvalidBatch, InvariantBroken, Offset, Position
from nebula.native import verify
from nebula.records.batch import HEADER_SIZE, Header, newest_ms, read_header
from nebula.records.compaction import filler_from, is_filler
from nebula.records.control import TransactionEnd
from nebula.records.entries import DATA, TERM_MARKER, VOTERS, Entry, Run
from nebula.records.record import Record, timed_records
from nebula.storage.background import Work
from nebula.storage.disk import Directory, File, Syncable, is_full, keeping_modified_time
from nebula.storage.layout import SegmentFiles
from nebula.storage.outline import Outline
from nebula.storage.read_errors import read_readable
from nebula.storage.sealed import Sealed
from nebula.storage.segment import (
    NO_BATCH,
    CorruptLog,
    FoundBatch,
    LastBatch,
    NotLocal,
    OpenSegment,
    Segment,
    SparseIndex,
    is_next,
    newest_of,
    prefix,
    read_at_least,
    read_batch,
    transaction_end,
    walk,
)

RAFT_KINDS = (TERM_MARKER, VOTERS)
"""The entries that leave a segment's age as it is, or each election would delay retention. That costs two system calls,
so transaction markers are not among them: they are frequent, and follow their records within a timeout."""
MAX_SLACK_BYTES = 1 << 20
"""Reserved space that may stay behind a sealed segment's end.
Releasing it is a metadata update, which the next sync has to wait for."""
MIN_STAGGERED_BYTES = 1 << 20
"""Segments below Kafka's minimum size are not staggered: tests choose such sizes to get exact boundaries."""
MAX_STAGGER = 15 / 16
"""The largest share by which a first segment is smaller. Nearly 1, so that the rolls are spread over all the time."""
GOLDEN_RATIO = (1 + 5**0.5) / 2
"""The fractional parts of its multiples are spread evenly, however many there are."""
CURSORS = 32
"""The number of recent read positions to remember. A reader that continues from one need not search."""
UnsyncedRange = tuple[File, Segment, int]
"""A segment's file and row, and the byte from which on no sync was requested."""


class ChainJournal(Protocol):
    """The interface of the node's journal (`journal.py`) to one log."""

    def track(self, files: SegmentFiles, base: Position) -> None:
        """Record that a frame has an entry for this segment."""

    def oldest_segment(self) -> Position | None:
        """Return the base of the oldest segment that a replay could write to, if there is one."""

    def prepare_fence(self, path: str) -> Work:
        """Return the work that syncs the journaled segments and writes a fence file to `path`,
        so that a replay skips all entries so far."""

    def close_sealed(self, file: File) -> None:
        """Close a sealed segment's file once its journaled bytes are synced."""


class Chain:
    """The segments of one generation."""

    def __init__(
        self,
        files: SegmentFiles,
        sealed: Sealed,
        outline: Outline,
        segment_bytes: int,
        rows: list[Segment],
        active: OpenSegment | None,
        report_corruption: Callable[[str], NoReturn],
        journal: ChainJournal | None,
    ) -> None:
        """
        :param outline: notes markers and membership changes.
        :param rows: the segments that are there. Without any, the first one begins at the log's start.
        :param active: the file and the index of the last one.
        :param report_corruption: called when durable bytes are corrupt.
        """
        self.files = files
        self._sealed = sealed
        self._outline = outline
        self._journal = journal
        self._unsynced = Unsynced(files, journal)
        self.report_corruption = report_corruption
        self.segment_bytes = segment_bytes
        """When a batch does not fit, the next segment begins. A batch larger than this has a segment of its own."""
        self._first_segment_share = 1.0
        self.appended = 0
        """How many bytes were appended since the log was opened."""
        self.cursors: dict[tuple[str, Position | Offset], tuple[Position, int, Position]] = {}
        """Read cursors: the point that a reader has reached -> (segment's base, index in the file,
        position in the log)."""
        self.rows = rows
        """The segments, oldest first. Only this class changes them."""
        self.active = active or self._begin(outline.start.position)
        """The file and the index of the last segment."""
        self._written_back = self.rows[-1].base, self.rows[-1].size
        """The segment and the byte up to which `take_dirty_bytes` has come."""

    @property
    def end(self) -> Position:
        return self.rows[-1].end

    def close(self) -> None:
        """Close all files. Syncs nothing."""
        self._sealed.close()
        self._unsynced.close()
        self.active.file.close()

    # ── finding ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def at(self, position: Position) -> int:
        """The number of the segment that has the batch after `position`."""
        return max(0, bisect_right(self.rows, position, key=lambda s: s.base) - 1)

    def at_offset(self, offset: Offset) -> int:
        """The number of the segment that has `offset`."""
        return max(0, bisect_right(self.rows, offset, key=lambda s: s.base.offset) - 1)

    def view(self, number: int) -> OpenSegment:
        """A segment's file and index."""
        if number == len(self.rows) - 1:
            return self.active
        try:
            return self._sealed.get(self.rows[number])
        except CorruptLog as corruption:
            self.report_corruption(str(corruption))

    def old_range(self, offset: Offset, max_bytes: int) -> tuple[File, int, int] | None:
        """The file that a read at `offset` needs, and about where the read begins and ends in it.
        None for the newest records, which were written a moment ago.

        :raises CorruptLog: the segment cannot be opened. That is not reported here.
        """
        if not self.rows[0].base.offset <= offset < self.active.sparse.marks[-1].position.offset:
            return None
        segment = self.rows[self.at_offset(offset)]
        file, index = self.active if segment is self.rows[-1] else self._sealed.get(segment)
        start = index.by_offset(offset).at
        return file, start, min(segment.size, start + max_bytes)

    def locate(self, number: int, position: Position) -> tuple[int, FoundBatch | None]:
        """Where the batch after `position` begins in its segment's file.
        If `position` is inside a filler, also returns that filler."""
        segment, (file, index) = self.rows[number], self.view(number)
        known = self.cursors.get(("position", position))
        if known is not None and known[0] == segment.base:
            return known[1], None
        mark = index.by_position(position)
        at, end, last = mark.at, mark.position, None
        for batch in walk(file, at, end, segment.size):
            if end >= position:
                break
            at, end, last = batch.at + batch.header.size, batch.end, batch
        if end < position:
            self.report_corruption(f"the segment at {segment.base} is truncated at {end}")
        if end > position:
            if last is None or not is_filler(last.header) or last.end.term != position.term:
                self._astray(number, at, end)
                raise InvariantBroken(f"{position} is not a batch boundary of {self.files.layout.directory}")
            return last.at, last
        return at, None

    def _astray(self, number: int, at: int, end: Position) -> None:
        """A batch ends at `end`, where none should.
        If a flipped bit in its header says so, the batches after it do not fit."""
        segment = self.rows[number]
        for batch in walk(self.view(number).file, at, end, segment.size):
            end = batch.end
        if end != segment.end:
            self.report_corruption(f"the segment at {segment.base} is truncated at {end}")

    def remember(self, what: str, key: Position | Offset, base: Position, at: int, position: Position) -> None:
        """Remember where a read ended, because the reader will continue there."""
        if len(self.cursors) >= CURSORS:
            del self.cursors[next(iter(self.cursors))]
        self.cursors[what, key] = base, at, position

    def continue_read(self, offset: Offset, max_bytes: int, last_size: int) -> tuple[memoryview, Offset] | None:
        """Verified batches of one term and one segment, if a read has ended at `offset`; and their end.

        :param last_size: the size of the last segment, which the fast path may have increased.
        """
        number, cursor = self.at_offset(offset), self.cursors.get(("offset", offset))
        if cursor is None:
            return None
        segment, (base, at, position) = self.rows[number], cursor
        size = last_size if segment is self.rows[-1] else segment.size
        if base != segment.base or size <= at:
            return None
        data = self.view(number).file.pread(min(max_bytes, size - at), at)
        intact, end, term = verify(data, offset, position.term)
        if not intact or term != position.term:
            return None
        self.remember("offset", end, base, at + intact, Position(term, end))
        return memoryview(data)[:intact], end

    # ── writing ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def stagger(self, partition: int) -> None:
        """Let the first segment of a log without records end early, at a size that depends on the partition.

        Evenly loaded partitions would otherwise roll together each time. A roll is handled outside the fast path,
        so many at once delay all writes. Stored records are left alone, or a start would let compaction reach them.
        """
        if not self.end.offset:
            self._first_segment_share = 1 - partition * GOLDEN_RATIO % 1 * MAX_STAGGER

    @property
    def room(self) -> int:
        """The bytes that still fit into the last segment. Negative if it is too large already."""
        last, limit = self.rows[-1], self.segment_bytes
        if not last.base.offset and limit >= MIN_STAGGERED_BYTES:
            limit = int(limit * self._first_segment_share)
        return limit - last.size

    def append(self, entries: Sequence[Entry]) -> None:
        """Write entries, without copying them."""
        group: list[Entry] = []
        room = self.room
        for entry in entries:
            if len(entry.data) > room and (group or self.rows[-1].size):
                self._write(group)
                self._roll()
                group, room = [], self.segment_bytes
            group.append(entry)
            room -= len(entry.data)
        self._write(group)

    def _write(self, entries: list[Entry]) -> None:
        if not entries:
            return
        segment, (file, index) = self.rows[-1], self.active
        if not is_next(segment.end, entries[0]):
            raise InvariantBroken(f"a batch that does not continue the log at {segment.end}")
        last = before = segment.size
        try:
            if entries[0].kind in RAFT_KINDS and before and all(entry.kind in RAFT_KINDS for entry in entries):
                with self._keeping_arrival(segment):
                    file.pwritev([entry.data for entry in entries], before)
            else:
                file.pwritev([entry.data for entry in entries], before)
        except OSError:  # a full disk, say: leave nothing after the end
            with suppress(OSError):  # the chain ends there all the same, and the next write covers the rest
                file.truncate(before)
            raise
        self._unsynced.wrote(file, segment, before)
        for entry in entries:
            last = segment.size
            index.add(segment.end, last, segment.newest_ms)
            followed = entry.followed
            if followed is not None:
                for at, offset, newest in followed.marks:
                    index.add(Position(entry.end.term, offset), last + at, max(segment.newest_ms, newest))
                segment.newest_ms = max(segment.newest_ms, followed.newest_ms)
            elif entry.kind == DATA:
                segment.newest_ms = max(segment.newest_ms, newest_ms(entry.data))
            else:
                self._outline.note(entry)
            segment.end, segment.size = entry.end, last + len(entry.data)
        at = followed.last if followed is not None else 0
        segment.last = LastBatch(last + at, int.from_bytes(entries[-1].data[at + 17 : at + 21], "big"))
        self.appended += segment.size - before

    def _keeping_arrival(self, segment: Segment) -> AbstractContextManager[None]:
        return keeping_modified_time(self.files.disk, self.files.segment(segment.base))

    def grew(
        self,
        end: Position,
        nbytes: int,
        newest_ms: int,
        last: LastBatch,
        marks: Sequence[tuple[int, Offset, int]],
        durable: bool,
    ) -> None:
        """Record that the fast path has appended batches to the last segment.
        `durable`: the segment needs no sync any more."""
        segment, (file, index) = self.rows[-1], self.active
        for at, offset, newest in marks:
            index.add(Position(end.term, offset), at, newest)
        segment.end, segment.size, segment.newest_ms, segment.last = end, segment.size + nbytes, newest_ms, last
        if durable:
            self._unsynced.covered(file, segment.size)
        else:
            self._unsynced.wrote(file, segment, segment.size - nbytes)
        self.appended += nbytes

    def journaled(self, size: int) -> None:
        """Record that a foreign writer's frames hold the last segment up to byte `size` (`NodeJournal.lease`).
        Call this after `grew`."""
        assert self._journal is not None
        self._journal.track(self.files, self.rows[-1].base)
        self._unsynced.covered(self.active.file, size)

    @property
    def is_handed_out(self) -> bool:
        """Whether a sync was requested for everything that was written or created."""
        return self._unsynced.is_empty

    def roll(self) -> None:
        """End the segment that is written to, unless it is empty, and begin the next."""
        if self.rows[-1].size:
            self._roll()

    def _roll(self) -> None:
        """Begin the next segment. Nothing is synced here: the next sync round covers the written bytes
        and the new name."""
        full, (file, index) = self.rows[-1], self.active
        filled = full.size * 2 >= self.segment_bytes  # an idle log, which rolls by age, reserves no space
        self.active = self._begin(full.end, allocate=filled)  # may fail, on a full disk: then nothing has changed
        if file.size() - full.size > MAX_SLACK_BYTES:
            with self._keeping_arrival(full):
                file.truncate(full.size)
        self._sealed.store_soon(full, index)
        self._unsynced.leave(file)

    def _begin(self, base: Position, *, allocate: bool = False) -> OpenSegment:
        """Create a new last segment. Its name is not durable yet."""
        file = self.files.open(base, create=True)
        if file.size():  # after any truncation to 0, ext4 flushes the whole file when it is closed
            file.truncate(0)
        if allocate:
            self._allocate(file)
        self.rows.append(Segment(base, base, 0, -1, NO_BATCH))
        self._unsynced.named()
        return OpenSegment(file, SparseIndex(base))

    def _allocate(self, file: File) -> None:
        """Reserve the blocks of a segment's file, so that its syncs need not record a new size."""
        try:
            file.prepare(self.segment_bytes)
        except OSError as error:
            if not is_full(error):
                raise

    def hand_out(self) -> list[Syncable]:
        """Return the files and directories that have changed since the last call. The caller must request its sync at
        once."""
        return self._unsynced.hand_out(self.active.file)

    def unsynced_ranges(self) -> Iterable[UnsyncedRange]:
        """Return the bytes that were written since they were last handed out."""
        return self._unsynced.ranges.values()

    def hand_out_names(self) -> list[Syncable]:
        """Like `hand_out`, when a frame of the journal holds the `unsynced_ranges`: only new names are left to sync."""
        return self._unsynced.hand_out_names(self.active.file)

    def take_dirty_bytes(self, base: Position, max_bytes: int) -> tuple[int, int, int]:
        """Return the start and the end of a segment's next bytes that no checkpoint of the journal has written back,
        and the segment's size. The caller writes them back. Some may be on disk already."""
        row, (last_base, last_end) = self.rows[self.at(base)], self._written_back
        if row.base != base or base < last_base <= self.rows[-1].base:
            return 0, 0, 0
        start = min(last_end, row.size) if base == last_base else 0
        end = min(start + max_bytes, row.size)
        self._written_back = base, end
        return start, end, row.size

    def fence(self) -> None:
        """Keep a replay of the journal from writing to this chain's segments,
        because their bytes are about to change."""
        if self._journal is not None:
            self._journal.prepare_fence(self.files.layout.fence)()

    @property
    def replayed_from(self) -> Position:
        """A replay of the journal writes to no segment that ends here or earlier."""
        oldest = self._journal.oldest_segment() if self._journal is not None else None
        return self.end if oldest is None else oldest

    def sync_between(self, position: Position, end: Position) -> Position:
        """Sync the segments between `position` and `end`, in place. Returns up to where the chain is synced then."""
        for number in range(self.at(position), len(self.rows)):
            if position < end and self.rows[number].end > position:
                self.view(number).file.sync()
                position = self.rows[number].end
        return position

    # ── giving up and replacing ─────────────────────────────────────────────────────────────────────────────────────

    def cut(self, position: Position) -> None:
        """Cut off everything after `position`."""
        number = self.at(position)
        at = self._locate_cut(number, position)
        self.fence()
        if number < len(self.rows) - 1:
            self._reopen(number)
        file = self.active.file
        self._shorten(position, at)
        file.truncate(at)
        file.sync()

    def cut_later(self, position: Position) -> Work:
        """Cut the last segment at `position`, but only in memory. Return the work for any thread that cuts the file,
        durably. It may be repeated, and nothing may be appended before it has succeeded."""
        at = self._locate_cut(len(self.rows) - 1, position)
        fence = self._journal.prepare_fence(self.files.layout.fence) if self._journal is not None else lambda: None
        self._shorten(position, at)
        disk, path = self.files.disk, self.files.segment(self.rows[-1].base)

        def work() -> None:
            fence()
            with closing(disk.open(path)) as file:
                file.truncate(at)
            disk.sync_files([path])

        return work

    def _locate_cut(self, number: int, position: Position) -> int:
        at, inside = self.locate(number, position)
        if inside is not None:  # a filler stands for committed entries, which are never truncated
            raise InvariantBroken(f"cannot truncate to {position}: inside a filler")
        return at

    def _shorten(self, position: Position, at: int) -> None:
        """Let the last segment's row and index end at `position`, which is at byte `at`. The caller syncs its file."""
        segment, (file, index) = self.rows[-1], self.active
        part = prefix(file, index, segment, position)
        if (part.end, part.size) != (position, at):
            self.report_corruption(f"{position} is not where it was in the segment at {segment.base}")
        segment.end, segment.size, segment.newest_ms, segment.last = part.end, part.size, part.newest_ms, part.last
        index.cut(at)
        self.cursors.clear()
        self._unsynced.covered(file, at)

    def _reopen(self, number: int) -> None:
        """Make a sealed segment the last one again."""
        opened = self.view(number)
        self._sealed.release(self.rows[number].base)
        self._unsynced.sync()  # among these files may be that of a segment that stays
        self._unsynced.close()
        self.active.file.close()
        for segment in reversed(self.rows[number + 1 :]):  # from the end: a crash in between leaves no hole
            self._sealed.remove(segment.base)
        del self.rows[number + 1 :]
        self.sync_names()
        self.active = opened

    def drop_before(self, position: Position) -> list[Position]:
        """Drop and close the segments that lie wholly before `position`, but never the last one.
        Return their bases. The caller deletes their files."""
        count = min(bisect_right(self.rows, position, key=lambda s: s.end), len(self.rows) - 1)
        dropped = self.rows[:count]
        del self.rows[:count]
        for segment in dropped:
            self._unsynced.forget(segment)
            self._sealed.forget(segment.base)
        self.cursors.clear()
        return [segment.base for segment in dropped]

    def replace(self, old: Sequence[Segment], new: Segment, index: SparseIndex, path: str) -> None:
        """Replace the segments `old` by one whose file is at `path`. Its name is durable after `sync_names`."""
        number = bisect_left(self.rows, old[0].base, key=lambda s: s.base)
        if self.rows[number : number + len(old)] != list(old) or new.end != old[-1].end:
            raise InvariantBroken(f"segments from {old[0].base} on are not those that were rewritten")
        disk, cache = self.files.disk, self.files.index(old[0].base)
        for segment in old:
            self._sealed.forget(segment.base)
        if disk.exists(cache):  # not written over: an unsynced file may have its old content again after a crash
            disk.unlink(cache)
        disk.rename(path, self.files.segment(old[0].base))
        self.rows[number : number + len(old)] = [new]
        self._sealed.store(new, index)
        self.cursors.clear()

    def retire(self, bases: Sequence[Position]) -> None:
        """Remove the files of segments that are not in the chain any more."""
        for base in bases:
            self._sealed.remove(base)

    def sync_names(self) -> None:
        """Make the segments' names durable, here and now."""
        self._unsynced.sync_names()


class Unsynced:
    """The bytes and names of a log that the next sync round must cover,
    by their own files or by a frame of the journal."""

    def __init__(self, files: SegmentFiles, journal: ChainJournal | None) -> None:
        self._names = Directory(files.disk, files.layout.directory)
        self._journal = journal
        self._unnamed = False
        """The last segment's name is not durable yet."""
        self.ranges: dict[File, UnsyncedRange] = {}
        self._left: list[File] = []
        """Files of sealed segments that were handed out to be synced. They are closed with the next hand-out."""

    def wrote(self, file: File, segment: Segment, at: int) -> None:
        if file not in self.ranges:
            self.ranges[file] = file, segment, at

    def covered(self, file: File, size: int) -> None:
        """Record that the first `size` bytes of `file` need no sync any more."""
        found = self.ranges.pop(file, None)
        if found is not None and size < found[1].size:
            self.ranges[file] = file, found[1], max(size, found[2])

    @property
    def is_empty(self) -> bool:
        return not (self.ranges or self._unnamed)

    def named(self) -> None:
        """Record that a segment was created."""
        self._unnamed = True

    def leave(self, file: File) -> None:
        """Close the file of a segment that was just sealed, now or once it is synced."""
        if file not in self.ranges:
            self._close_sealed(file)

    def forget(self, segment: Segment) -> None:
        """Close the file of a segment that is deleted before it was handed out."""
        for file in [file for file, row, _at in self.ranges.values() if row is segment]:
            del self.ranges[file]
            file.close()

    def hand_out(self, active: File) -> list[Syncable]:
        """Return everything that is not synced yet. The caller must request its sync at once.
        `active` is still written to."""
        return [*self.ranges, *self.hand_out_names(active)]

    def hand_out_names(self, active: File) -> list[Syncable]:
        """Like `hand_out`, but return only the directory, if it has a new name."""
        while self._left:
            self._close_sealed(self._left.pop())
        self.ranges.pop(active, None)
        if self.ranges:
            self._left = list(self.ranges)
            self.ranges.clear()
        if not self._unnamed:
            return []
        self._unnamed = False
        return [self._names]

    def _close_sealed(self, file: File) -> None:
        if self._journal is None:
            file.close()
        else:
            self._journal.close_sealed(file)

    def sync(self) -> None:
        for file in self.ranges:
            file.sync()

    def sync_names(self) -> None:
        self._names.sync()
        self._unnamed = False

    def close(self) -> None:
        for file in [*self.ranges, *self._left]:
            file.close()
        self.ranges.clear()
        self._left.clear()


class LogReader:
    """Reads a log by place for Raft, and by offset and by time for clients.
    It returns only verified batches (durability rule 11).

    A batch's checksum must be right, and its offset and term, which the checksum does not cover, must continue the log.
    The fast path serves only the verified batches before a corrupt one, and leaves the next fetch to Python, which
    starts the repair.
    """

    def __init__(self, chain: Chain, outline: Outline) -> None:
        self._chain = chain
        self._outline = outline
        self.read_to: Offset = 0
        """Where the latest `read_records_at` that found something ended."""

    def read(self, position: Position, max_bytes: int) -> Run:
        """Whole batches from `position` on, all from one segment; at least one if any follows.
        A read stops before a corrupt batch."""
        chain = self._chain
        if position >= chain.rows[-1].end:
            return Run((), position, 0)
        number = chain.at(position)
        segment, (file, _) = chain.rows[number], chain.view(number)
        at, inside = chain.locate(number, position)
        if inside is not None:
            return _rest_of(inside, position)
        data = read_at_least(file, HEADER_SIZE, min(max(max_bytes, HEADER_SIZE), segment.size - at), at)
        try:
            first_size = read_header(data).size
        except InvalidBatch as bad:
            chain.report_corruption(f"no batch after {position}: {bad}")
        if len(data) < first_size <= segment.size - at:  # one batch above the limit: it goes alone
            data = read_at_least(file, first_size, first_size, at)
        size, offset, term = verify(data, position.offset, position.term)
        end = Position(term, offset)
        # Only the next batch could show that a marker's term is corrupt, and it may not be among these.
        if not size or (term != position.term and not self._outline.contains(end, chain.end)):
            chain.report_corruption(f"the log is corrupt after {position}")
        chain.remember("position", end, segment.base, at + size, end)
        return Run((memoryview(data)[:size],) if size < len(data) else (data,), end, size)

    # ── by offset ───────────────────────────────────────────────────────────────────────────────────────────────────

    def _batches_from(self, offset: Offset, *, check: bool = False) -> Iterator[tuple[int, FoundBatch]]:
        """(segment's number, batch) of each batch, from the one that has `offset` on, with markers.
        `check` tests CRCs too."""
        rows, known = self._chain.rows, self._chain.cursors.get(("offset", offset))
        first = self._chain.at_offset(offset)
        for number in range(first, len(rows)):
            segment, (file, index) = rows[number], self._chain.view(number)
            mark = index.by_offset(offset) if number == first else index.marks[0]
            at, end = mark.at, mark.position
            if known is not None and known[0] == segment.base and known[1] >= at:
                at, end = known[1:]
            for batch in walk(file, at, end, segment.size, check=check):
                end = batch.end
                if end.offset > offset:
                    yield number, batch
            if end != segment.end:
                self._chain.report_corruption(f"the segment at {segment.base} is corrupt or truncated at {end}")

    def read_records_at(self, offset: Offset, max_bytes: int, below: Offset) -> list[Buffer]:
        """Whole batches, from the one that has `offset` on, up to the offset `below`. A read stops before a marker.

        The only replica of a log returns the intact batches before a corrupt one.
        Any other reports the corruption at once.
        """
        number = at = size = 0
        first = self._outline.start.position
        if offset < first.offset and self._outline.start.tiered:
            raise NotLocal(f"Offset {offset} is in tiered storage, which only a leader with --tier can read")
        try:
            for found, batch in self._batches_from(offset) if offset < below else ():
                width = batch.header.size
                if batch.end.offset > below and not size:
                    # A corrupt header must not make a reader wait forever.
                    read_batch(self._chain.view(found).file, batch)
                if batch.end.offset > below or (size and (found != number or size + width > max_bytes)):
                    break
                if batch.header.is_term_marker:
                    if size:
                        break
                    continue
                if not size:
                    number, at, first = found, batch.at, batch.before
                    mark = self._chain.view(number).sparse.reach(at, max_bytes, below, batch.end.term)
                    if mark is not None and mark.at > at + width:  # no need to scan every batch up to there
                        size = mark.at - at
                        break
                size += width
        except CorruptLog:
            # The only replica returns what it has read: no other replica could serve the records before the corruption.
            if not size or not self._outline.is_alone:
                raise
        return [self._verified(number, at, size, first)] if size else []

    def _verified(self, number: int, at: int, size: int, first: Position) -> bytes:
        """Read and verify the batches after `first`, which are `size` bytes at `at` in a segment."""
        data, failed = read_readable(self._chain.view(number).file, size, at)
        intact, offset, term = verify(data, first.offset, first.term)
        if intact < size and not (intact and self._outline.is_alone):
            cause = "cannot be read (I/O error)" if failed else "has a wrong checksum"
            self._chain.report_corruption(f"the batch at offset {offset} {cause}")
        self.read_to = offset
        self._chain.remember("offset", offset, self._chain.rows[number].base, at + intact, Position(term, offset))
        return data[:intact]

    def headers_from(self, offset: Offset) -> Iterator[Header]:
        """Headers of the batches, from the one that has `offset` on."""
        return (batch.header for _, batch in self._batches_from(offset))

    def producers_from(self, offset: Offset) -> Iterator[tuple[Header, TransactionEnd | None]]:
        """Headers of the batches that have producers, from the one that has `offset` on,
        and what the ends of transactions say.

        A wrong header could reveal aborted records, so the batches are verified.
        Only a log without another replica is taken as it is.
        """
        for number, batch in self._batches_from(offset, check=not self._outline.is_alone):
            if batch.header.producer_id >= 0:
                yield batch.header, transaction_end(self._chain.view(number).file, batch)

    # ── by time ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def offset_for_time(self, timestamp_ms: int, first: Offset = 0) -> tuple[int, Offset] | None:
        """(timestamp, offset) of the first record at or after both `timestamp_ms` and `first` (gotcha 21)."""
        for records in self._records_since(timestamp_ms, first):
            for record in records:
                if record.timestamp >= timestamp_ms:
                    return record.timestamp, record.offset
        return None

    def _records_since(self, timestamp_ms: int, first: Offset) -> Iterator[list[Record]]:
        """The records of each batch whose largest timestamp, according to its header, is at or after `timestamp_ms`."""
        start = self._outline.start
        first = max(first, start.log_start)
        for number, segment in enumerate(self._chain.rows):
            if 0 <= segment.newest_ms < timestamp_ms or segment.end.offset <= first:
                continue
            file, index = self._chain.view(number)
            mark = index.by_time(timestamp_ms)
            end = mark.position
            for batch in walk(file, mark.at, mark.position, segment.size, check=True):
                end = batch.end
                if newest_of(batch) >= timestamp_ms and batch.end > start.position:
                    records = timed_records(read_batch(file, batch))
                    yield [record for record in records if record.offset >= first]
            if end != segment.end:
                self._chain.report_corruption(f"the segment at {segment.base} is corrupt after {end}")

    def max_timestamp(self, first: Offset = 0) -> tuple[int, Offset] | None:
        """(timestamp, offset) of the record with the largest timestamp, from the offset `first` on."""
        newest, start = -1, max(first, self._outline.start.log_start)
        for number, segment in enumerate(self._chain.rows):
            if segment.base.offset >= start:
                newest = max(newest, segment.newest_ms)
            elif segment.end.offset > start:  # part of it lies before the start
                batches = walk(self._chain.view(number).file, 0, segment.base, segment.size)
                newest = max(newest, max((newest_of(b) for b in batches if b.end.offset > start), default=-1))
        if newest < 0:
            return None
        found = next(filter(None, self._records_since(newest, start)), [])  # a header may claim a wrong time
        return max(((r.timestamp, r.offset) for r in found), key=lambda row: (row[0], -row[1]), default=None)


def _rest_of(inside: FoundBatch, position: Position) -> Run:
    """The part of a filler after `position`."""
    data = filler_from(inside.header, position.offset)
    return Run((data,), inside.end, len(data))
