"""The log as Raft sees it: what is written, overlaid with what Raft has decided and not yet handed to the drain."""

from typing import NoReturn, Protocol

from nebula.model import GroupMembers, InvalidBatch, InvariantBroken, Offset, Position, Term
from nebula.raft.runs import entries_of
from nebula.records.batch import read_header
from nebula.records.compaction import filler_from, is_filler
from nebula.records.entries import DATA, Entry, Run, StartRecord


class LogView(Protocol):
    """The log interface that Raft needs, implemented by `storage.NebulaLog`."""

    def start(self) -> Position: ...
    def end(self) -> Position: ...
    def contains(self, position: Position, /) -> bool:
        """Whether `position` is in the closed offset range of its term in this log.
        This is the consistency check of §5.3."""

    def last_in_term(self, term: Term) -> Position:
        """Where the entries of `term`, or of the nearest earlier term, end.
        With it one round trip repairs a follower."""

    def read(self, position: Position, max_bytes: int, /) -> Run:
        """Whole batches from `position` on; at least one if there is any."""

    def report_corruption(self, what: str) -> NoReturn:
        """Report that durable bytes of this log are corrupt. Always raises, and that exception stops the replica."""

    def configs(self) -> list[GroupMembers]:
        """The start record's membership, then every change in the log, oldest first."""

    def start_record(self) -> StartRecord: ...

    @property
    def log_start(self) -> Offset:
        """First offset that consumers may read; durable, and never moves back."""

    @property
    def compacted(self) -> Offset:
        """The offset before which the log is compacted: only the newest record of each key is left."""


class Tail:
    """Pending truncation and entries over a LogView."""

    def __init__(self, log: LogView) -> None:
        self.log = log
        self._base = log.end()
        """Where the written part that is still valid ends."""
        self._cut = False
        self.entries: list[Entry] = []
        self._terms: list[list[int]] = []
        """[term, first offset, end offset] of the pending entries."""
        self.pending_bytes = 0

    @property
    def base(self) -> Position:
        return self._base

    def end(self) -> Position:
        return self.entries[-1].end if self.entries else self._base

    def start(self) -> Position:
        return self.log.start()

    def contains(self, position: Position) -> bool:
        for term, low, high in self._terms:
            if term == position.term and low <= position.offset <= high:
                return True
        return position <= self._base and (position == self._base or self.log.contains(position))

    def last_in_term(self, term: Term) -> Position:
        for have, _low, high in reversed(self._terms):
            if have <= term:
                return Position(have, high)
        return min(self.log.last_in_term(term), self._base)

    def append(self, entry: Entry) -> None:
        before, end = self.end(), entry.end
        if end <= before or end.offset < before.offset:  # position rule 1
            raise InvariantBroken(f"an entry that ends at {end} cannot follow {before}")
        if self._terms and self._terms[-1][0] == end.term:
            self._terms[-1][2] = end.offset
        else:
            self._terms.append([end.term, before.offset, end.offset])
        self.entries.append(entry)
        self.pending_bytes += len(entry.data)

    @property
    def idle(self) -> bool:
        """Whether the drain has nothing to truncate or write."""
        return not (self.entries or self._cut)

    def wrote(self, end: Position) -> None:
        """An entry is in the log already, and ends there. Nothing was pending before it."""
        self._base = end

    def meet(self, position: Position, entry: Entry) -> tuple[Position, Entry]:
        """How far this log agrees with `entry`, and the part of `entry` behind that position.

        `entry` begins at `position`, and this log lacks the position where it ends. Only a filler can agree in part:
        compaction made it of entries of one term, some of which are still here. Both logs have that term in common up
        to where this one leaves it (log matching), so the rest of the filler continues there.
        """
        common, header = self.last_in_term(entry.end.term), read_header(entry.data)
        if is_filler(header) and common.term == entry.end.term and position < common < entry.end:
            return common, Entry(entry.end, filler_from(header, common.offset), entry.kind)
        return position, entry

    def truncate(self, position: Position) -> None:
        """Cut off everything behind `position`, which this log contains."""
        if position <= self._base:
            self._cut = self._cut or position < self._base
            self._base, kept = position, []
        else:
            self._split_at(position)
            kept = [entry for entry in self.entries if entry.end <= position]
        self.entries, self._terms, self.pending_bytes = [], [], 0
        for entry in kept:
            self.append(entry)

    def _split_at(self, position: Position) -> None:
        """Take the entry apart in which `position` is a boundary between two batches, if there is one."""
        before = self._base
        for number, entry in enumerate(self.entries):
            if entry.end >= position:
                if before < position < entry.end:
                    run = Run((entry.data,), entry.end, len(entry.data))
                    self.entries[number : number + 1] = entries_of(run, before)
                return
            before = entry.end

    def reset(self, position: Position) -> None:
        """The log starts over at `position`."""
        self.entries, self._terms, self.pending_bytes = [], [], 0
        self._base, self._cut = position, False

    @property
    def has_pending_records(self) -> bool:
        """Whether more than markers and memberships is pending."""
        return any(each.kind == DATA for each in self.entries)

    def take(self, write: bool = True) -> tuple[Position | None, list[Entry]]:
        """Where the drain must cut the log, and which entries it must write. From here on both count as done.

        Without `write` there is only the cut, and the entries stay pending.
        """
        cut = self._base if self._cut else None
        if not write:
            self._cut = False
            return cut, []
        entries, end = self.entries, self.end()
        self.entries, self._terms, self.pending_bytes = [], [], 0
        self._base, self._cut = end, False
        return cut, entries

    def put_back(self, entries: list[Entry]) -> None:
        """The disk is full, and the entries that were taken last are not all in the log:
        the missing ones are pending again."""
        self._base = self.log.end()
        later, self.entries, self._terms, self.pending_bytes = self.entries, [], [], 0
        for entry in (*entries, *later):
            if entry.end > self._base:
                self.append(entry)

    def run(self, position: Position, max_bytes: int) -> Run:
        """Batches from `position` on, either from the log or from what is pending."""
        if position < self._base:
            return self.log.read(position, max_bytes)
        self._split_at(position)
        chunks, size, end = [], 0, position
        for entry in self.entries:
            if entry.end <= position:
                continue
            if size and size + len(entry.data) > max_bytes:
                break
            chunks.append(entry.data)
            size += len(entry.data)
            end = entry.end
        return Run(tuple(chunks), end, size)

    def check(self, position: Position, max_bytes: int) -> None:
        """Check the bytes that a peer refused as corrupt, from `position` on.
        If they are corrupt here too, `report_corruption` raises."""
        try:
            entries_of(self.run(position, max_bytes), position)
        except InvalidBatch as bad:
            self.log.report_corruption(str(bad))
