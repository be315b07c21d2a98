"""ReplicaProducers: a replica's memory of the producers that wrote to it, by which it recognises retries."""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence

from nebula.cluster.producers import ProducerState
from nebula.levels import FinalizedLevel
from nebula.model import DecodeError, Offset, Position
from nebula.records.batch import ATTRIBUTES_AT, NO_PRODUCER, PRODUCER_AT, TRANSACTIONAL, read_header
from nebula.records.control import read_end
from nebula.records.entries import DATA, TRANSACTION_END, Entry, StartRecord
from nebula.storage import NebulaLog

MARKS = 8
"""Moments remembered within one expiration time. A producer is forgotten late by up to an eighth of that time."""


class ReplicaProducers:
    """The state follows the log: it grows with it, is rebuilt when the log is cut, and is saved for the next start.

    A batch that a leader accepts counts at once, so within a turn the state is ahead of the log.
    """

    def __init__(self, log: NebulaLog, level: FinalizedLevel) -> None:
        self._log = log
        self.level = level
        """What the files with the state must be readable for."""
        self.state = ProducerState()
        self.end = log.end()
        """`state` includes all batches up to here."""
        self._marks: deque[tuple[float, Offset]] = deque()
        """(time, where the log ended then), oldest first."""
        self.rebuild()

    def wrote(self, entries: Sequence[Entry]) -> None:
        """Include entries that were written to the log. Those that this replica accepted as leader are included already."""
        if entries[-1].end <= self.end:
            return
        for entry in entries:
            if entry.end <= self.end or entry.kind not in (DATA, TRANSACTION_END):
                continue
            if entry.followed is None and entry.data[ATTRIBUTES_AT] & TRANSACTIONAL:
                ended = read_end(entry.data) if entry.kind == TRANSACTION_END else None
                self.state.append(read_header(entry.data), entry.end, ended)
            elif entry.followed.numbered if entry.followed is not None else entry.data[PRODUCER_AT] != NO_PRODUCER:
                self.state.append_all(entry.data)
        self.end = entries[-1].end

    def last_stable(self, high: Offset) -> Offset:
        """The last stable offset: the first that belongs to a transaction without a committed end, or else `high`, the high watermark.

        It is never below the log's start.
        """
        transactions = self.state.transactions
        return max(transactions.first_unstable(high), min(self._log.log_start, high)) if transactions else high

    def expire(self, now: float, after: float, high: Offset = 0) -> None:
        """Forget the producers that sent nothing for `after` seconds, and what the high watermark has made certain of transactions.

        Each replica measures the time itself, from when a batch arrived here, and anew after a start. So every replica remembers a
        producer for at least that long, and the next leader recognises its retries. The records' timestamps cannot be used: a producer
        may send records of last year.
        """
        self.state.transactions.commit(high)  # it is asked for that only where somebody reads
        self.state.transactions.aborted.forget(self._log.log_start)
        marks, before = self._marks, 0
        while marks and now - marks[0][0] >= after:
            before = marks.popleft()[1]
        if before:
            self.state.forget(before)
        if self.state and (not marks or (now - marks[-1][0] >= after / MARKS and marks[-1][1] < self.end.offset)):
            marks.append((now, self.end.offset))

    def start_at(self, start: StartRecord) -> None:
        """Begin anew with the state in `start`, which replaced the log."""
        self.state, self.end = ProducerState.decode(start.producers), start.position
        self._marks.clear()
        self._log.snapshots.forget()

    def rebuild(self) -> None:
        """Compute the state at the log's end: from the newest snapshot, or the start record, and every batch header after it."""
        log = self._log
        self.end = log.end()
        place, state = self._saved() or (log.start(), ProducerState.decode(log.start_producers()))
        for header, ended in log.producers_from(place.offset) if place < self.end else ():
            state.append(header, Position(header.leader_epoch, header.end_offset), ended)
        state.transactions.aborted.forget(log.compacted)
        self.state = state
        while self._marks and self._marks[-1][1] > self.end.offset:
            self._marks.pop()  # what is written there from now on is younger

    def _saved(self) -> tuple[Position, ProducerState] | None:
        log, start = self._log, self._log.start()
        found = log.snapshots.newest(lambda place: place >= start and log.contains(place))
        if found is None:
            return None
        try:
            return found[0], ProducerState.decode(found[1])
        except DecodeError:  # another version's cache
            return None

    @property
    def saved_bytes(self) -> int:
        """Roughly how large the state is when it is saved."""
        return self.state.size + self.state.transactions.size

    def encode(self) -> bytes | None:
        """Encode the state at the log's end; None while the state is ahead of the log."""
        return self.state.encode(self.level.now) if self.end == self._log.end() else None
