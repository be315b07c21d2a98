"""The positions of keys in a share partition, which keep its state small while waiting and finished jobs alternate.

Spans alone need one span for each run of waiting jobs that later jobs have passed. So each key with waiting jobs has
a *position*, and a stretch that has only waiting and complete jobs becomes one span in the state PASSED::

    offset     10  11  12  13  14  15  16  17  18  19
    jobs        A   a   x   a   x   a   R   a   x   a     A, R running    a waiting    x complete
    spans       ACQ PASSED------------  ACQ PASSED---     and the position of key a: 11

It is the model of a consumer group's worker (`nebula.client.core.jobs.progress`), with spans as its list.

Rules:

1. A record in a PASSED span waits, and was never delivered, if its key has a position at or before it. Otherwise it is
   complete. Positions say nothing about other spans.
2. So a waiting job may become PASSED only if its key's position covers it, and a complete one only if none does or
   will. A position moves past a PASSED job only after that job has got a span of its own again. `tenants` reads the
   keys, and keeps this rule.
3. The start offset passes no part of a PASSED span that a position may cover. So retention keeps the waiting jobs.
4. A *discard* is a key and a range of offsets, in which that key's jobs are complete, whatever their spans say.
5. Positions and discards are stored as further spans, which follow the others and reach over all offsets that they
   concern. So whoever cuts the spans at either end, as resets, backups and mirrors do, leaves a correct state.
6. A leader with many positions stores them in *pages* instead, and a write has only the pages that have changed. So an
   acknowledgement costs about the same with any number of keys. Readers of the state get the spans of rule 5.

Nodes of 0.8.0 cannot read these spans. They are written only from level `ELEVENTH` on.
"""

import struct
from collections.abc import Iterable, Iterator
from heapq import heappop, heappush
from itertools import starmap

from nebula.cluster.shares.offset_runs import OffsetRuns
from nebula.cluster.shares.spans import ACKNOWLEDGED, PASSED, UNBOUNDED, RecordSpan, StoredSpan, merge_adjacent
from nebula.model import Offset

Tenant = int
"""The digest of a key."""
POSITION, DISCARD = 6, 7
"""The states of the stored spans of rule 5."""
MAX_DISCARDS = 2_000
"""The discards of one partition. Each adds 31 bytes to each write of the state."""
PAGE_COUNT = 256
"""The pages of rule 6. A key's page is its digest modulo this number."""
MAX_UNPAGED, MIN_PAGED = 64, 16
"""The numbers of positions at which pages begin and end. They differ because both changes write all pages."""
PAGE_ROW = struct.Struct(">qq")
"""A key's digest and its position."""
Pages = tuple[bytes | None, ...]
"""All pages, or none. A page is None if a write leaves it unchanged, or if it is missing from the log."""


class KeyPositions:
    """The part of a share partition's state that is about keys."""

    def __init__(self) -> None:
        self.positions: dict[Tenant, Offset] = {}
        """Only `move` and `remove` change the positions."""
        self._lowest: list[tuple[Offset, Tenant]] = []
        """A heap of the positions, which also has outdated ones."""
        self._pages: list[dict[Tenant, Offset]] = []
        self._changed_pages: set[int] = set()
        self.discards: dict[Tenant, OffsetRuns] = {}
        self.end: Offset = 0
        """An offset that no PASSED span exceeds; 0 if there is none."""
        self.waiting = 0
        """The number of waiting jobs in PASSED spans. It only informs, and is too high after some were deleted."""

    @property
    def is_in_use(self) -> bool:
        """Whether the keys must be read to know which jobs wait."""
        return bool(self.end or self.discards)

    def move(self, tenant: Tenant, offset: Offset) -> None:
        """Set a key's position."""
        if self.positions.get(tenant) == offset:
            return
        self.positions[tenant] = offset
        heappush(self._lowest, (offset, tenant))
        if len(self._lowest) > 2 * len(self.positions):
            self._lowest = sorted(zip(self.positions.values(), self.positions, strict=True))
        if self._pages:
            self._page_to_change(tenant)[tenant] = offset

    def remove(self, tenant: Tenant) -> None:
        """Remove a key's position."""
        del self.positions[tenant]
        if self._pages:
            del self._page_to_change(tenant)[tenant]
        if not self.positions:
            self._lowest.clear()

    def _lowest_position(self) -> Offset:
        while self._lowest and self.positions.get(self._lowest[0][1]) != self._lowest[0][0]:
            heappop(self._lowest)
        return self._lowest[0][0] if self._lowest else UNBOUNDED

    def covers(self, tenant: Tenant, offset: Offset) -> bool:
        return offset >= self.positions.get(tenant, UNBOUNDED)

    def is_waiting(self, tenant: Tenant, offset: Offset, is_passed: bool) -> bool:
        """Whether a job in an available or PASSED span is unfinished."""
        is_discarded = tenant in self.discards and self.discards[tenant].run_end(offset) > offset
        return not is_discarded and (not is_passed or self.covers(tenant, offset))

    def discard(self, tenant: Tenant, first: Offset, end: Offset) -> None:
        self.discards.setdefault(tenant, OffsetRuns()).add(first, end)

    def count_waiting(self, spans: Iterable[RecordSpan]) -> int:
        """The waiting jobs in the PASSED spans among these, or more."""
        return min(self.waiting, sum(span.size for span in spans if span.state is PASSED)) if self.end else 0

    def settle(self, spans: list[RecordSpan]) -> bool:
        """Mark the leading PASSED records that no position covers as complete. Returns whether there were any."""
        first, settled, count = self._lowest_position(), list[RecordSpan](), 0
        if first >= self.end:
            self.end = self.waiting = 0
        for span in spans:
            if span.first >= first:
                break
            if span.state is PASSED:
                settled.append(RecordSpan(span.first, min(first, span.end), ACKNOWLEDGED))
            if span.state is not PASSED or span.end > first:
                settled.append(span.part(first, span.end) if span.state is PASSED else span)
            count += 1
        if is_changed := settled != spans[:count]:
            spans[:count] = merge_adjacent(settled)
        return is_changed

    def trim(self, start: Offset) -> None:
        """Forget the discards before an offset."""
        for runs in self.discards.values():
            runs.remove(0, start)
        self.discards = {tenant: runs for tenant, runs in self.discards.items() if runs}

    # The stored form. A span's `due_ms` holds the digest, as a negative number, so that nobody takes it for a time. In
    # the last PASSED span it holds `waiting`, as -1 - waiting.

    def load(self, stored: Iterable[StoredSpan]) -> Iterator[StoredSpan]:
        """Take the positions and discards from stored spans, and yield the others."""
        for span in stored:
            first, end, state, is_inverted, number = span
            if state == POSITION:
                self.move(~number if is_inverted else number, first)
            elif state == DISCARD:
                self.discard(~number if is_inverted else number, first, end)
            else:
                if state == PASSED:
                    self.end, self.waiting = end, ~number if number < 0 else self.waiting + end - first
                yield span

    def store(self, spans: list[StoredSpan], start: Offset, is_paged: bool = False) -> None:
        """Add the discards to the stored spans of the records, and the positions unless they are in pages."""
        if (last := next((at for at in reversed(range(len(spans))) if spans[at].state == PASSED), None)) is not None:
            spans[last] = spans[last]._replace(due_ms=~self.waiting)
            spans += () if is_paged else _position_spans(self.positions.items(), start, spans[last].end)
        for tenant, runs in self.discards.items():
            spans += [_key_span(DISCARD, tenant, *run) for run in runs]

    def take_changed_pages(self) -> Pages:
        """The pages for the next write. If that write fails, call `forget_pages`."""
        if not self._pages and self.end and len(self.positions) > MAX_UNPAGED:
            self._pages, self._changed_pages = [{} for _ in range(PAGE_COUNT)], set(range(PAGE_COUNT))
            for tenant, offset in self.positions.items():
                self._page_to_change(tenant)[tenant] = offset
        elif len(self.positions) < MIN_PAGED:
            self.forget_pages()
        pages: list[bytes | None] = [None] * len(self._pages)
        while self._changed_pages:
            number = self._changed_pages.pop()
            pages[number] = b"".join(starmap(PAGE_ROW.pack, self._pages[number].items()))
        return tuple(pages)

    def forget_pages(self) -> None:
        """Make the next write have all positions."""
        self._pages, self._changed_pages = [], set()

    def _page_to_change(self, tenant: Tenant) -> dict[Tenant, Offset]:
        self._changed_pages.add(number := tenant % PAGE_COUNT)
        return self._pages[number]


def add_paged_positions(spans: tuple[StoredSpan, ...], start: Offset, pages: Pages) -> tuple[StoredSpan, ...]:
    """The spans with the positions of their pages. If a page is missing, no passed job is known to be complete."""
    if None in pages:
        return tuple(without_positions(spans))
    end = max((span.end for span in spans if span.state == PASSED), default=0)
    return *spans, *_position_spans(PAGE_ROW.iter_unpack(b"".join(filter(None, pages))), start, end)


def _position_spans(positions: Iterable[tuple[Tenant, Offset]], start: Offset, end: Offset) -> list[StoredSpan]:
    """The stored form of the positions that concern the PASSED spans, which reach to `end`."""
    return [_key_span(POSITION, tenant, max(at, start), end) for tenant, at in positions if at < end]


def _key_span(state: int, tenant: Tenant, first: Offset, end: Offset) -> StoredSpan:
    return StoredSpan(first, end, state, int(tenant >= 0), min(tenant, ~tenant))


def without_positions(spans: Iterable[StoredSpan]) -> list[StoredSpan]:
    """The spans for a cluster below level `ELEVENTH`. It repeats the complete jobs that only keys tell apart."""
    return [span for span in spans if span.state < PASSED]
