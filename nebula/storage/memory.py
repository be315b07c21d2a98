"""MemoryLog: a log without a disk, for tests and tools that need some log.

It passes the same tests as NebulaLog (`tests/storage/log_contract.py`). Everything counts as durable once `synced` was
called. It has segments too, because a log may only begin where a segment does.
"""

from bisect import bisect_right
from collections.abc import Iterator, Sequence
from typing import NoReturn

from nebula.model import Buffer, InvariantBroken, Offset, Position
from nebula.records.batch import Header, read_header
from nebula.records.entries import DATA, TERM_MARKER, Entry, Run, StartRecord
from nebula.records.record import read_records
from nebula.storage.disk import Syncable
from nebula.storage.log import SEGMENT_BYTES
from nebula.storage.outline import Outline, Outlined
from nebula.storage.segment import continues


class MemoryLog(Outlined):
    """A log that keeps its entries in a list. Its memory grows with the log, so a broker cannot use it."""

    quarantine: Position | None = None
    """Always None: an in-memory log cannot be corrupted."""
    compacted: Offset = 0
    """Always 0: a log in memory is never compacted."""

    def __init__(self, start: StartRecord, segment_bytes: int = SEGMENT_BYTES) -> None:
        self.segment_bytes = segment_bytes
        self._begin(start)

    def _begin(self, start: StartRecord) -> None:
        self.outline = Outline(start)
        self._entries: list[Entry] = []
        self._bases = [start.position]
        """Where segments begin."""
        self._filled = 0
        """How many bytes the last segment has."""

    def close(self) -> None:
        """Nothing to close."""

    def report_corruption(self, what: str) -> NoReturn:
        """An in-memory log cannot be corrupted, so the caller has a bug. :raises InvariantBroken: always."""
        raise InvariantBroken(what)

    # ── Raft's view ─────────────────────────────────────────────────────────────────────────────────────────────────

    def end(self) -> Position:
        return self._entries[-1].end if self._entries else self.start()

    def read(self, position: Position, max_bytes: int) -> Run:
        """Whole batches from `position` on; at least one if any follows."""
        chunks: list[Buffer] = []
        size, end = 0, position
        for entry in self._entries[self._number(position) :]:
            if size and size + len(entry.data) > max_bytes:
                break
            chunks.append(entry.data)
            size, end = size + len(entry.data), entry.end
        return Run(tuple(chunks), end, size)

    def _number(self, position: Position) -> int:
        """How many entries lie before `position`. :raises InvariantBroken: it is not between two batches."""
        number = bisect_right(self._entries, position, key=lambda e: e.end)
        if position != (self._entries[number - 1].end if number else self.start()) and position < self.end():
            raise InvariantBroken(f"{position} is not a batch boundary of this log")
        return number

    # ── writing ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def append(self, entries: Sequence[Entry]) -> None:
        """Keep the entries, without copying them."""
        for entry in entries:
            if not continues(self.end(), read_header(entry.data)):
                raise InvariantBroken(f"a batch that does not continue the log at {self.end()}")
            if self._filled and self._filled + len(entry.data) > self.segment_bytes:
                self._bases.append(self.end())
                self._filled = 0
            self._filled += len(entry.data)
            self._entries.append(entry)
            if entry.kind != DATA:
                self.outline.note(entry)

    def dirty_files(self) -> list[Syncable]:
        """Return no files, because there is nothing to sync."""
        return []

    def synced(self, end: Position, commit: Position) -> None:
        """A sync round is done."""

    def checkpoint(self) -> bool:
        """Does nothing, because there is no start that would read the log."""
        return True

    def truncate(self, position: Position) -> None:
        """Cut off everything after `position`, with its terms and memberships."""
        if not self.contains(position):
            raise InvariantBroken(f"cannot truncate to {position}: not in this log")
        del self._entries[self._number(position) :]
        self._bases = [base for base in self._bases if base <= position] or [self.start()]
        self._filled = sum(len(entry.data) for entry in self._entries if entry.end > self._bases[-1])
        self.outline.cut(position)

    def reset(self, start: StartRecord) -> None:
        """Start over from a leader's start record."""
        self._begin(start)

    def delete_before(self, start: StartRecord) -> None:
        """Let the log begin at `start`, and delete the segments that lie wholly before it."""
        self.outline.check_start(start, self.end())
        self.outline.begin(start)
        kept = self._bases[max(0, bisect_right(self._bases, start.position) - 1) :]
        self._entries = [entry for entry in self._entries if entry.end > kept[0]]
        self._bases = kept

    def base_below(self, offset: Offset, commit: Position) -> Position:
        """The last segment's base that is committed and not above `offset`; the start if there is none."""
        bases = [base for base in self._bases if base <= commit and base.offset <= offset]
        return max(self.start(), *bases) if bases else self.start()

    # ── what clients read ───────────────────────────────────────────────────────────────────────────────────────────

    @property
    def size_bytes(self) -> int:
        return sum(len(entry.data) for entry in self._entries)

    @property
    def newest_ms(self) -> int:
        """The largest timestamp of its records; -1 if none has one."""
        return max((read_header(entry.data).newest_ms for entry in self._entries if entry.kind == DATA), default=-1)

    def _from(self, offset: Offset) -> list[Entry]:
        return self._entries[bisect_right(self._entries, offset, key=lambda e: e.end.offset) :]

    def read_records_at(self, offset: Offset, max_bytes: int, below: Offset) -> list[Buffer]:
        """Whole batches, from the one that has `offset` on, up to the offset `below`. A read stops before a marker."""
        found: list[Buffer] = []
        for entry in self._from(offset):
            size = sum(map(len, found))
            if entry.end.offset > below or (found and size + len(entry.data) > max_bytes):
                break
            if entry.kind != TERM_MARKER:
                found.append(entry.data)
            elif found:
                break
        return found

    def headers_from(self, offset: Offset) -> Iterator[Header]:
        """Headers of the batches, from the one that has `offset` on."""
        return (read_header(entry.data) for entry in self._from(offset))

    def offset_for_time(self, timestamp_ms: int) -> tuple[int, Offset] | None:
        """(timestamp, offset) of the first record at or after `timestamp_ms`."""
        for entry in self._from(self.log_start):
            for record in read_records(entry.data) if entry.kind == DATA else ():
                if record.timestamp >= timestamp_ms and record.offset >= self.log_start:
                    return record.timestamp, record.offset
        return None

    def max_timestamp(self) -> tuple[int, Offset] | None:
        """(timestamp, offset) of the record with the largest timestamp."""
        batches = [read_header(entry.data) for entry in self._from(self.log_start) if entry.kind == DATA]
        newest = max((header.newest_ms for header in batches), default=-1)
        return self.offset_for_time(newest) if newest >= 0 else None
