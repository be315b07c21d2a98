"""The pending schedules of one schedule topic, by ID and by due time.

A schedule takes about 160 bytes whatever its size, because it is one integer, an *entry*: its due time, its offset,
and a 96-bit digest of its ID. Entries therefore sort by due time, and then in the order in which they were written.
The entry of a queue's retry also has a label, which `retry_labels` explains.

An entry stays in its heap when its schedule is replaced or cancelled.
It is then *stale*, and is dropped at the top of the heap or by `drop_stale`.

The entry of a recurring schedule has the time of its next occurrence, and the offset of its declaration.
`Recurrences` derives both from several records, so the entry is made only when the log has been read.
"""

from collections.abc import Iterable, Iterator
from hashlib import blake2b
from heapq import heapify, heappop, heappush
from itertools import islice
from typing import NamedTuple

from nebula.broker.schedules.retry_labels import LABEL_BITS, RetryFields, RetryLabels
from nebula.model import Offset
from nebula.records.recurrences import Recurrences
from nebula.records.schedules import CANCELLED, PROGRESS, DueRow, RuleDeclaration, ScheduleProgress

Entry = int
Digest = int
DIGEST_BYTES = 12
LABEL_SHIFT = 8 * DIGEST_BYTES
OFFSET_SHIFT = LABEL_SHIFT + LABEL_BITS
DUE_SHIFT = OFFSET_SHIFT + 63
DIGEST_MASK, LABEL_MASK, OFFSET_MASK = (1 << LABEL_SHIFT) - 1, (1 << LABEL_BITS) - 1, (1 << 63) - 1
TABLE_COUNT = 64
"""The number of hash tables. A single one would stall the node, and need twice its memory, whenever it grows."""
ENTRIES_PER_SLICE = 2000
"""Entries processed between two reactor turns."""


def digest_of(schedule_id: bytes) -> Digest:
    return int.from_bytes(blake2b(schedule_id, digest_size=DIGEST_BYTES).digest())


def due_of(entry: Entry) -> int:
    """The due time in milliseconds; `CANCELLED` for the entry of a tombstone."""
    return entry >> DUE_SHIFT


def offset_of(entry: Entry) -> Offset:
    return entry >> OFFSET_SHIFT & OFFSET_MASK


def label_of(entry: Entry) -> int:
    return entry >> LABEL_SHIFT & LABEL_MASK


def _entry(due_ms: int, offset: Offset, digest: Digest) -> Entry:
    return due_ms << DUE_SHIFT | offset << OFFSET_SHIFT | digest


class OpenDeclaration(NamedTuple):
    schedule_id: bytes
    declaration: RuleDeclaration
    follows_cancellation: bool
    """Whether its transaction has ended the schedule first, which then begins anew."""


class OpenProgress(NamedTuple):
    schedule_id: bytes
    progress: ScheduleProgress
    offset: Offset


class ScheduleIndex:
    """Follows a log in order, as a `read_committed` consumer would.
    Of an ID's committed records, the last in the log counts."""

    def __init__(self, now_ms: int) -> None:
        self.pending = 0
        self.due = 0
        """The number of pending schedules that `advance` has found due."""
        self._tables: list[dict[Digest, Entry]] = [{} for _ in range(TABLE_COUNT)]
        self._boundary: Entry = max(0, now_ms) << DUE_SHIFT
        """Entries below this are counted as due, and the others are in `_future`."""
        self._future: list[Entry] = []
        self._ready: list[Entry] = []
        self._refused: list[Entry] = []
        self._retrying: list[Entry] = []
        """Refused entries whose turn has come. When none is left, `_refused` takes its place."""
        self._open: dict[int, dict[Digest, Entry]] = {}
        """By producer ID, the records of open transactions that no committed record follows."""
        self._held: dict[Digest, Entry] = {}
        """Due entries whose IDs an open transaction has written (rule 2)."""
        self.labels = RetryLabels()
        self.recurrences = Recurrences()
        self._recurring: dict[Digest, bytes] = {}
        """The IDs that `recurrences` knows."""
        self._changed: dict[bytes, None] = {}
        """The recurring schedules whose entries are outdated."""
        self._open_declarations: dict[int, dict[Digest, OpenDeclaration]] = {}
        """By producer ID, the declarations among the records of `_open`."""
        self._open_progress: dict[int, dict[Digest, OpenProgress]] = {}
        """By producer ID, the progress records of open transactions, under the digests of their schedules."""

    # ── following the log ───────────────────────────────────────────────────────────────────────────────────────────

    def add(
        self,
        rows: Iterable[DueRow],
        producer_id: int | None = None,
        retries: Iterator[RetryFields | None] | None = None,
    ) -> None:
        """Apply records. `producer_id`: they belong to its open transaction. `retries` has an item for each.
        Invalid schedules are due at once, to be refused."""
        written = None if producer_id is None else self._open.setdefault(producer_id, {})
        for offset, schedule_id, due_ms in rows:
            retry = retries and next(retries)
            if not isinstance(due_ms, int):
                self._add_recurring(offset, schedule_id, due_ms, producer_id)
                continue
            if due_ms == CANCELLED and self._recurring and schedule_id.startswith(PROGRESS):
                self._delete_progress(schedule_id.removeprefix(PROGRESS))
            if due_ms < CANCELLED:
                due_ms = max(0, due_of(self._boundary) - 1)
            digest = digest_of(schedule_id)
            entry = due_ms << DUE_SHIFT | offset << OFFSET_SHIFT | digest
            if written is None:
                if retry and due_ms != CANCELLED:
                    entry |= self.labels.acquire(*retry) << LABEL_SHIFT
                self._commit(digest, entry)
            else:
                written[digest] = entry
                if producer_id in self._open_declarations:
                    self._open_declarations[producer_id].pop(digest, None)

    def _add_recurring(
        self, offset: Offset, key: bytes, timing: RuleDeclaration | ScheduleProgress, producer_id: int | None
    ) -> None:
        schedule_id = key.removeprefix(PROGRESS)
        digest = digest_of(schedule_id)
        if isinstance(timing, ScheduleProgress):
            if producer_id is None:
                self._advance(digest, schedule_id, timing)
            else:
                self._open_progress.setdefault(producer_id, {})[digest] = OpenProgress(schedule_id, timing, offset)
        elif producer_id is None:
            self._declare(digest, schedule_id, offset, timing)
        else:
            written, declared = self._open[producer_id], self._open_declarations.setdefault(producer_id, {})
            is_ended = digest in written and (digest not in declared or declared[digest].follows_cancellation)
            written[digest] = _entry(timing.from_ms, offset, digest)
            declared[digest] = OpenDeclaration(schedule_id, timing, is_ended)

    def _declare(self, digest: Digest, schedule_id: bytes, offset: Offset, declaration: RuleDeclaration) -> None:
        self.recurrences.declare(schedule_id, offset, declaration)
        self._recurring[digest], self._changed[schedule_id] = schedule_id, None
        self._supersede(digest, offset)

    def _advance(self, digest: Digest, schedule_id: bytes, progress: ScheduleProgress) -> None:
        self.recurrences.advance(schedule_id, progress)
        self._recurring[digest], self._changed[schedule_id] = schedule_id, None

    def _delete_progress(self, schedule_id: bytes) -> None:
        self.recurrences.delete_progress(schedule_id)
        if schedule_id not in self.recurrences.states:
            self._recurring.pop(digest_of(schedule_id), None)

    @property
    def outdated(self) -> int:
        """The number of recurring schedules that wait for `update_recurring`. `pending` may lack them."""
        return len(self._changed)

    def outdated_ids(self) -> Iterator[bytes]:
        """The IDs of those among them that have not ended."""
        states = self.recurrences.states
        return (each for each in self._changed if each in states and states[each].declared is not None)

    def update_recurring(self) -> Iterator[None]:
        """Give each recurring schedule that has changed its entry, one at each step."""
        for schedule_id in list(self._changed):
            del self._changed[schedule_id]
            if (progress := self.recurrences.progress(schedule_id)) is not None:
                digest = digest_of(schedule_id)
                if not self.is_current(entry := _entry(progress.next_ms, progress.declared, digest)):
                    self._replace(digest, entry)
            yield

    def end_transaction(self, producer_id: int, committed: bool) -> Iterator[None]:
        """Apply a transaction marker, a slice at each step."""
        declared = self._open_declarations.pop(producer_id, {})
        for count, (digest, entry) in enumerate(self._open.pop(producer_id, {}).items(), 1):
            if not committed:
                self._release(digest)
            elif digest in declared:
                schedule_id, declaration, follows_cancellation = declared[digest]
                if follows_cancellation:
                    self.recurrences.end(schedule_id, offset_of(entry))
                self._declare(digest, schedule_id, offset_of(entry), declaration)
            else:
                self._commit(digest, entry)
            if count % ENTRIES_PER_SLICE == 0:
                yield
        for digest, (schedule_id, progress, _offset) in self._open_progress.pop(producer_id, {}).items():
            if committed:
                self._advance(digest, schedule_id, progress)
            self._release(digest)

    def _release(self, digest: Digest) -> None:
        if digest in self._held:
            heappush(self._ready, self._held.pop(digest))

    def _commit(self, digest: Digest, entry: Entry) -> None:
        """Apply a tombstone, or a schedule that does not recur."""
        if digest in self._recurring:
            self.recurrences.end(self._recurring[digest], offset_of(entry))
        self._replace(digest, entry)
        if self._open:
            self._supersede(digest, offset_of(entry))

    def _replace(self, digest: Digest, entry: Entry) -> None:
        table = self._tables[digest % TABLE_COUNT]
        before = table.pop(digest, None)
        if before is not None:
            self.pending -= 1
            self.due -= before < self._boundary
            self._held.pop(digest, None)
            if label := before >> LABEL_SHIFT & LABEL_MASK:
                self.labels.release(label)
        if entry >= 0:
            table[digest] = entry
            self.pending += 1
            if entry < self._boundary:
                self.due += 1
                heappush(self._ready, entry)
            else:
                heappush(self._future, entry)

    def _supersede(self, digest: Digest, offset: Offset) -> None:
        """Drop the records of open transactions that a committed record follows."""
        for written in self._open.values():
            if digest in written and offset_of(written[digest]) < offset:
                del written[digest]

    def forget(self, entry: Entry) -> None:
        """Remove a schedule whose record is no longer in the log."""
        if self.is_current(entry):
            self._commit(entry & DIGEST_MASK, CANCELLED << DUE_SHIFT | entry & ((1 << DUE_SHIFT) - 1))

    # ── delivering ──────────────────────────────────────────────────────────────────────────────────────────────────

    def is_pending(self, schedule_id: bytes) -> bool:
        digest = digest_of(schedule_id)
        return digest in self._tables[digest % TABLE_COUNT]

    def pending_entry(self, schedule_id: bytes) -> Entry | None:
        digest = digest_of(schedule_id)
        return self._tables[digest % TABLE_COUNT].get(digest)

    def pending_offset(self, schedule_id: bytes) -> Offset | None:
        """The offset of a pending schedule's record."""
        entry = self.pending_entry(schedule_id)
        return None if entry is None else offset_of(entry)

    def is_current(self, entry: Entry) -> bool:
        digest = entry & DIGEST_MASK
        return self._tables[digest % TABLE_COUNT].get(digest) == entry

    def advance(self, now_ms: int) -> bool:
        """Count a slice of the schedules that have become due. Return whether there are more."""
        future, limit = self._future, now_ms + 1 << DUE_SHIFT
        for _ in range(ENTRIES_PER_SLICE):
            if not future or future[0] >= limit:
                self._boundary = max(self._boundary, limit)
                return False
            entry = heappop(future)
            self._boundary = entry + 1
            if self.is_current(entry):
                self.due += 1
                heappush(self._ready, entry)
        return True

    def take(self, now_ms: int, count: int, *, refused: bool = False) -> list[Entry]:
        """Take up to `count` due entries in order, either new or refused ones.
        Each must go to `put_back` or `refuse` afterwards."""
        if refused and not self._retrying:
            self._retrying, self._refused = self._refused, []
        heap, taken = self._retrying if refused else self._ready, list[Entry]()
        for _ in range(count + ENTRIES_PER_SLICE):
            if not heap or len(taken) == count or due_of(heap[0]) > now_ms:  # rule 1: the clock may have been set back
                break
            entry = heappop(heap)
            if self.is_current(entry) and not self._hold(entry):
                taken.append(entry)
        return taken

    def _hold(self, entry: Entry) -> bool:
        """Set an entry aside if an open transaction has written its ID or its progress."""
        digest = entry & DIGEST_MASK
        if self._open and self._is_open(digest):
            self._held[digest] = entry
            return True
        return False

    def is_in_transaction(self, entry: Entry) -> bool:
        """Whether an open transaction has written an entry's ID."""
        return bool(self._open) and self._is_open(entry & DIGEST_MASK)

    def _is_open(self, digest: Digest) -> bool:
        is_written = any(digest in written for written in self._open.values())
        return is_written or any(digest in written for written in self._open_progress.values())

    def unsaved(self, count: int) -> dict[bytes, ScheduleProgress | None]:
        """Up to `count` IDs whose progress records are to be written, or for None to be deleted."""
        ids = (each for each in self.recurrences.unsaved if not self._is_open(digest_of(each)))
        return {each: self.recurrences.progress(each) for each in islice(ids, count)}

    def put_back(self, entries: Iterable[Entry]) -> None:
        """Return entries after a delivery, whatever its outcome: only the log says whether they were delivered."""
        for entry in entries:
            if self.is_current(entry) and not self._hold(entry):
                heappush(self._ready, entry)

    def refuse(self, entries: Iterable[Entry]) -> None:
        """Return entries that the target has refused."""
        for entry in entries:
            heappush(self._refused, entry)

    def is_rewritten_before(self, entry: Entry, offset: Offset) -> bool:
        """Whether a tombstone at `offset` could delete another version of the schedule than `entry`."""
        digest = entry & DIGEST_MASK
        current = self._tables[digest % TABLE_COUNT].get(digest, entry)
        if current != entry and offset_of(current) < offset:
            return True
        return any(digest in written and offset_of(written[digest]) < offset for written in self._open.values())

    def has_tombstones_open_before(self, offset: Offset) -> bool:
        """Whether an open transaction has a tombstone or a progress record before `offset`."""
        if any(each.offset < offset for written in self._open_progress.values() for each in written.values()):
            return True
        return any(
            entry < 0 and offset_of(entry) < offset for written in self._open.values() for entry in written.values()
        )

    # ── looking ahead ───────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def next_due_ms(self) -> int | None:
        """When `take` may next return a new entry; None if there is none."""
        heap = self._ready or self._future
        return due_of(heap[0]) if heap else None

    @property
    def has_refused(self) -> bool:
        return bool(self._refused or self._retrying)

    def recurring_entries(self) -> Iterator[list[Entry]]:
        """The entries of the recurring schedules, a slice at each step."""
        digests = list(self._recurring)
        for at in range(0, len(digests), ENTRIES_PER_SLICE):
            entries = (
                self._tables[digest % TABLE_COUNT].get(digest) for digest in digests[at : at + ENTRIES_PER_SLICE]
            )
            yield [entry for entry in entries if entry is not None]

    def first(self, count: int, until_ms: int | None = None) -> Iterator[Entry]:
        """The `count` pending schedules that are due first, without those that are taken.
        Call `drop_stale` to keep this cheap."""
        heaps = self._future, self._ready, self._refused, self._retrying, sorted(self._held.values())
        frontier = [(heap[0], 0, heap) for heap in heaps if heap]
        heapify(frontier)
        while frontier and count:
            entry, at, heap = heappop(frontier)
            if until_ms is not None and due_of(entry) > until_ms:
                break
            if self.is_current(entry):
                count -= 1
                yield entry
            for child in range(2 * at + 1, min(2 * at + 3, len(heap))):
                heappush(frontier, (heap[child], child, heap))

    def slices(self) -> Iterator[list[Entry]]:
        """All pending entries, in no order. The index may change between two slices."""
        for table in self._tables:
            entries = list(table.values())
            yield from (entries[at : at + ENTRIES_PER_SLICE] for at in range(0, len(entries), ENTRIES_PER_SLICE))

    def drop_stale(self) -> Iterator[None]:
        """Drop the stale entries at the top of each heap, and all of them if they are many.
        Each step does a slice of the work."""
        heaps = self._future, self._ready, self._refused, self._retrying
        is_wasteful = sum(map(len, heaps)) > self.pending + self.pending // 8 + ENTRIES_PER_SLICE
        for heap in heaps:
            if is_wasteful:
                kept: list[Entry] = []
                for at in range(0, len(heap), ENTRIES_PER_SLICE):
                    for entry in filter(self.is_current, heap[at : at + ENTRIES_PER_SLICE]):
                        heappush(kept, entry)
                    yield
                heap[:] = kept
            while heap and not self.is_current(heap[0]):
                heappop(heap)
                if len(heap) % ENTRIES_PER_SLICE == ENTRIES_PER_SLICE - 1:
                    yield
