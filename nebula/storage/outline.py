"""A log's metadata: its start, terms and memberships. `NebulaLog` and `MemoryLog` each have one."""

from abc import ABC, abstractmethod
from bisect import bisect_right
from collections.abc import Iterable, Sequence

from nebula.model import GroupMembers, InvariantBroken, Offset, Position, Term
from nebula.records.control import read_voters
from nebula.records.entries import TERM_MARKER, Entry, StartRecord


class Outline:
    """The start record, the terms and the memberships. They change together when the log is cut at either end.

    Only the segments know where the log ends. So the methods that need the end get it as an argument.
    """

    start: StartRecord
    terms: Terms
    configs: list[GroupMembers]
    """All memberships, oldest first. The first is in force at the log's start."""

    def __init__(self, start: StartRecord, terms: Terms | None = None, configs: Sequence[GroupMembers] = ()) -> None:
        """The outline of a log that begins at `start`.
        `terms` and `configs` were found in it, and perhaps before its start."""
        self._begin(start, terms or Terms(), configs)

    def _begin(self, start: StartRecord, terms: Terms, configs: Sequence[GroupMembers]) -> None:
        self.start, self.log_start = start, start.log_start
        self.terms = terms.since(start.position, start.terms)
        later = [config for config in configs if config[0] > start.position]
        self.configs = [(start.position, start.voters, start.learners), *later]

    def note(self, entry: Entry) -> None:
        """Note an appended entry that is a marker or a membership change."""
        if entry.kind == TERM_MARKER:
            self.terms.add(entry.end)
        if entry.changes_members:
            self.configs.append((entry.end, *read_voters(entry.data)))

    def cut(self, position: Position) -> None:
        """Forget what lies after `position`."""
        self.terms.cut(position)
        self.configs = [config for config in self.configs if config[0] <= position]

    def check_start(self, start: StartRecord, end: Position) -> None:
        """Check that the log may begin at `start`.

        :raises InvariantBroken: its start would move back, or leave the log.
        """
        known = self.start
        if start.position < known.position or start.log_start < known.log_start:
            raise InvariantBroken(f"the log's start would move back from {known.position} to {start.position}")
        if not self.contains(start.position, end):
            raise InvariantBroken(f"the log cannot begin at {start.position}")

    def begin(self, start: StartRecord) -> None:
        """The log begins at `start` now: forget what lies before it."""
        self._begin(start, self.terms, self.configs)

    @property
    def is_alone(self) -> bool:
        """Whether the group has only one voter, so that perhaps no other replica has the whole log:
        a learner may have less.

        A log does not know which replica it belongs to. So this is also True for a learner beside the only voter,
        which is then not repaired. That is better than truncating the voter's log.
        """
        return len(self.configs[-1][1]) == 1

    def is_replicated_since(self, position: Position) -> bool:
        """Whether the membership in force at `position`, and every later one, has several voters."""
        first = max(0, bisect_right(self.configs, position, key=lambda config: config[0]) - 1)
        return all(len(config[1]) > 1 for config in self.configs[first:])

    def contains(self, position: Position, end: Position) -> bool:
        """Whether `position` is in the closed offset range of its term in this log."""
        start = self.start.position
        if position == start:
            return True
        found = self.terms.find(position.term, end.offset)
        if found is None or found[0] != position.term:
            return False
        return found[1] <= position.offset <= found[2] and start <= position <= end

    def record_at(self, position: Position, visible: Offset, producers: bytes) -> StartRecord:
        """The start record of a log that begins at `position`, where the producers have the state `producers`."""
        config = [config for config in self.configs if config[0] <= position][-1]
        terms = tuple((row.term, row.offset) for row in self.terms.upto(position))
        visible = max(visible, self.start.log_start)
        return StartRecord(position, terms, config[1], config[2], producers, self.start.snapshot, visible)


class Outlined(ABC):
    """The queries that need only a log's outline and its end. `NebulaLog` and `MemoryLog` inherit them."""

    outline: Outline

    @abstractmethod
    def end(self) -> Position:
        """Where the log ends."""

    # ── Raft's view ─────────────────────────────────────────────────────────────────────────────────────────────────

    def start(self) -> Position:
        return self.outline.start.position

    def start_record(self) -> StartRecord:
        return self.outline.start

    def start_producers(self) -> bytes:
        """Producer state at the log's start."""
        return self.outline.start.producers

    def record_at(self, place: Position, visible: Offset, producers: bytes) -> StartRecord:
        """The start record of a log that begins at `place`, where the producers have the state `producers`."""
        return self.outline.record_at(place, visible, producers)

    def configs(self) -> list[GroupMembers]:
        return list(self.outline.configs)

    @property
    def is_alone(self) -> bool:
        """Whether the group has only one voter."""
        return self.outline.is_alone

    def contains(self, place: Position) -> bool:
        """Whether `place` is in the closed offset range of its term in this log.
        This is the consistency check of AppendEntries."""
        return self.outline.contains(place, self.end())

    def last_in_term(self, term: Term) -> Position:
        """Where `term` ends in this log, or the nearest earlier term that is here."""
        found = self.outline.terms.find(term, self.end().offset)
        return max(Position(found[0], found[2]), self.start()) if found is not None else self.start()

    # ── what clients read ───────────────────────────────────────────────────────────────────────────────────────────

    @property
    def log_start(self) -> Offset:
        return self.outline.log_start

    def epoch_end(self, term: Term) -> tuple[Term, Offset]:
        """The largest term up to `term` that is here, and where its records end;
        (-1, -1) if there is none (KIP-101)."""
        found = self.outline.terms.find(term, self.end().offset)
        return (found[0], found[2]) if found is not None else (-1, -1)

    def term_at(self, offset: Offset) -> Term:
        term = self.outline.terms.at(offset)
        return term if term is not None else self.start().term


_LAST = 1 << 62
"""Above every offset."""


class Terms:
    """The terms index: where each term begins. It answers Raft's consistency check and Kafka's OffsetForLeaderEpoch.

    (term, first offset) of each term that has a marker in this log or before its start. Both numbers only grow.

    Each row is also the Position right after that term's marker.
    """

    def __init__(self, rows: Iterable[tuple[Term, Offset]] = ()) -> None:
        self.rows = [Position(*row) for row in rows]

    def add(self, marker_end: Position) -> None:
        self.rows.append(marker_end)

    def cut(self, position: Position) -> None:
        """Forget terms that begin after `position`."""
        self.rows = [row for row in self.rows if row <= position]

    def upto(self, position: Position) -> tuple[Position, ...]:
        return tuple(row for row in self.rows if row <= position)

    def since(self, start: Position, before: Iterable[tuple[Term, Offset]]) -> Terms:
        """The index of a log that begins at `start`. `before` are the terms in its start record."""
        return Terms([*before, *(row for row in self.rows if row > start)])

    def find(self, term: Term, end: Offset) -> tuple[Term, Offset, Offset] | None:
        """(term, first offset, end offset) of the largest term up to `term`. `end` is the log's end offset."""
        index = bisect_right(self.rows, (term, _LAST)) - 1
        if index < 0:
            return None
        row = self.rows[index]
        return row.term, row.offset, self.rows[index + 1].offset if index + 1 < len(self.rows) else end

    def at(self, offset: Offset) -> Term | None:
        """The term of the record at `offset`: the latest that begins at or before it."""
        index = bisect_right(self.rows, offset, key=lambda row: row.offset) - 1
        return self.rows[index].term if index >= 0 else None
