"""A replica's bookkeeping of appends: callers waiting for a commit, the state of producers that may retry,
and traffic counters."""

from bisect import bisect_right
from collections import deque
from collections.abc import Callable, Sequence
from operator import itemgetter

from twisted.internet.defer import Deferred

from nebula.cluster.producers import ProducerState
from nebula.model import DecodeError, NebulaError, NotLeading, Offset, Position
from nebula.raft.interface import LeaderView, RaftView
from nebula.records.batch import NO_PRODUCER, PRODUCER_AT
from nebula.records.entries import DATA, TRANSACTION_END, Entry, StartRecord
from nebula.storage import NebulaLog


class ReplicasUnreachable(NebulaError):
    """Fewer voters are reachable than min.insync.replicas requires. Nothing was appended."""

    code = "NEB-2111"


class ReplicasLost(NebulaError):
    """A majority committed the batch, but fewer voters can be reached than min.insync.replicas asks for.

    A producer that sends it again under the same sequence number gets the same offset.
    """

    code = "NEB-2112"

    def __init__(self) -> None:
        super().__init__("the record is committed, but on fewer replicas than min.insync.replicas requires")


CommitCallback = Callable[[Offset, Exception | None], None]
"""A callback that is called once, with the batch's offset and with an error or None."""


class CommitWaiters:
    """The writes that wait for their log position to be committed, in log order.

    They need no bound of their own: each stands for a batch that Raft accepted,
    and Raft refuses batches once too many bytes are uncommitted.

    Plain calls and no Deferreds (hot path rule 3): there may be one per batch,
    and a Deferred costs more than its bookkeeping.
    """

    def __init__(self) -> None:
        self.row: deque[tuple[Position, CommitCallback, Offset]] = deque()
        """Sorted by position. Nearly every write waits for the log's newest end, and so is added at the back."""

    def __len__(self) -> int:
        return len(self.row)

    def wait(self, end: Position, value: Offset, done: CommitCallback) -> None:
        """Call `done(value, None)` when `end` is committed."""
        row = self.row
        if not row or end >= row[-1][0]:
            row.append((end, done, value))
        else:  # a retry, which waits for its original
            row.insert(bisect_right(row, end, key=itemgetter(0)), (end, done, value))

    def advance(self, commit: Position) -> None:
        """Run the callbacks whose position is at or before `commit`, in log order."""
        row = self.row
        while row and row[0][0] <= commit:
            _, done, value = row.popleft()
            done(value, None)

    def drop(self, position: Position, make_error: Callable[[], Exception]) -> None:
        """Fail the callbacks whose position is at or before `position`, in log order."""
        row = self.row
        while row and row[0][0] <= position:
            _, done, value = row.popleft()
            done(value, make_error())

    def fail(self, make_error: Callable[[], Exception] = NotLeading) -> None:
        """Fail all waiters: leadership is lost, and this node cannot know whether their batches will be committed."""
        row, self.row = self.row, deque()
        for _, done, value in row:
            done(value, make_error())


class StrictWaiters(CommitWaiters):
    """Produce requests that wait for more voters than a majority,
    because min.insync.replicas is higher (acknowledgement rule 3)."""

    def admit(self, lead: LeaderView, wanted: int, name: str) -> None:
        """Check that `wanted` voters of the partition `name` are reachable.

        :raises ReplicasUnreachable: they are not.
        """
        have = min(lead.reachable(), len(lead.raft.voters))
        if have < wanted:
            raise ReplicasUnreachable(f"{have} replicas of {name} are reachable, but {wanted} are required")

    def advance_durable(self, lead: LeaderView, wanted: int, commit: Position) -> None:
        """Complete the requests that `wanted` voters have on disk.
        Fail the other committed ones if fewer voters are reachable."""
        self.advance(min(commit, lead.durable(wanted)))
        if lead.reachable() < wanted:
            self.drop(commit, ReplicasLost)


MAX_WAITS = 1000
"""The maximum number of DeleteRecords requests waiting for one partition's followers. Each already delays its
connection's responses.
"""


class TooManyWaits(NebulaError):
    """Too many requests are already waiting for this partition's log start to advance."""

    code = "NEB-2110"


class LogStartAgreement:
    """Agreement on the log start offset among a group's replicas. Requests wait until a majority has reached it.

    The furthest start that any replica has on disk is the target of all (`RaftNode.start_goal`). A leader reports its
    start in heartbeats, and a follower in its responses. So a start that a majority has survives the loss of any
    minority: a new leader learns it from the majority that confirms its leadership.
    """

    def __init__(self) -> None:
        self._waits: list[tuple[Offset, Deferred[Offset]]] = []

    def wait(self, offset: Offset) -> Deferred[Offset]:
        """Fires with the log's start once a majority's begins at `offset` or later; fails with NotLeading.

        :raises TooManyWaits: (at once) try again later.
        """
        self._waits = [row for row in self._waits if not row[1].called]  # given up by their callers
        if len(self._waits) >= MAX_WAITS:
            raise TooManyWaits(f"{MAX_WAITS} requests are already waiting for this log's start offset to move")
        done: Deferred[Offset] = Deferred()
        self._waits.append((offset, done))
        return done

    @property
    def waited_for(self) -> bool:
        return bool(self._waits)

    def advance(self, raft: RaftView) -> None:
        """Complete the requests whose log start a majority has reached."""
        if self._waits and raft.lead is not None:
            agreed = raft.lead.agreed_start
            over = [done for offset, done in self._waits if offset <= agreed]
            self._waits = [row for row in self._waits if row[0] > agreed]
            for done in over:
                if not done.called:
                    # Not `log_start`, which may be on its way to a later deletion that can still be lost.
                    done.callback(agreed)

    def fail(self) -> None:
        """Fail all waiters: leadership is lost, and the next leader decides where the log begins."""
        waits, self._waits = self._waits, []
        for _, done in waits:
            if not done.called:
                done.errback(NotLeading("the partition's leader has changed"))


MARKS = 8
"""The number of marks per expiration period. A producer therefore expires up to an eighth of that period late."""


class ReplicaProducers:
    """A replica's producer state. It follows the log, is rebuilt when the log is truncated, and is saved for the next
    start.

    A batch counts as soon as the leader accepts it, so within a reactor turn the state is ahead of the log.
    """

    def __init__(self, log: NebulaLog) -> None:
        self._log = log
        self.state = ProducerState()
        self.end = log.end()
        """The position up to which `state` includes all batches."""
        self._marks: deque[tuple[float, Offset]] = deque()
        """(time, where the log ended then), oldest first."""
        self.rebuild()

    def wrote(self, entries: Sequence[Entry]) -> None:
        """Include entries that were written to the log.
        Those that this replica accepted as leader are included already."""
        if entries[-1].end <= self.end:
            return
        for entry in entries:
            if entry.end <= self.end or entry.kind not in (DATA, TRANSACTION_END):
                continue
            if entry.followed.numbered if entry.followed is not None else entry.data[PRODUCER_AT] != NO_PRODUCER:
                self.state.append_all(entry.data)
        self.end = entries[-1].end

    def last_stable(self, high: Offset) -> Offset:
        """The last stable offset: the first that belongs to a transaction without a committed end, or else `high`,
        the high watermark.

        It is never below the log's start.
        """
        transactions = self.state.transactions
        return max(transactions.first_unstable(high), min(self._log.log_start, high)) if transactions else high

    def needs_expiry(self, now: float, after: float) -> bool:
        """Return whether `expire` may change anything."""
        marks = self._marks
        is_due = not marks or now - marks[0][0] >= after or now - marks[-1][0] >= after / MARKS
        return is_due or bool(self.state.transactions)

    def expire(self, now: float, after: float, high: Offset = 0) -> None:
        """Forget the producers that sent nothing for `after` seconds,
        and the transaction state that the high watermark has made final.

        Each replica measures the time itself, from when a batch arrived here, and afresh after a start. So every
        replica remembers a producer for at least that long, and the next leader recognises its retries. The records'
        timestamps cannot be used: a producer may send records with last year's timestamps.
        """
        self.state.transactions.commit(high)  # otherwise this happens only on reads
        self.state.transactions.aborted.forget(max(self._log.log_start, self._log.start().offset))
        marks, before = self._marks, 0
        while marks and now - marks[0][0] >= after:
            before = marks.popleft()[1]
        if before:
            self.state.forget(before)
        if self.state and (not marks or (now - marks[-1][0] >= after / MARKS and marks[-1][1] < self.end.offset)):
            marks.append((now, self.end.offset))

    def start_at(self, start: StartRecord) -> None:
        """Reset to the state in `start`, which has replaced the log."""
        self.state, self.end = ProducerState.decode(start.producers), start.position
        self._marks.clear()
        self._log.snapshots.forget()

    def rebuild(self) -> None:
        """Compute the state at the log's end: from the newest snapshot, or the start record,
        and every batch header after it."""
        log = self._log
        self.end = log.end()
        position, state = self._saved() or (log.start(), ProducerState.decode(log.start_producers()))
        for header, ended in log.producers_from(position.offset) if position < self.end else ():
            state.append(header, Position(header.leader_epoch, header.end_offset), ended)
        state.transactions.aborted.forget(log.compacted)
        self.state = state
        while self._marks and self._marks[-1][1] > self.end.offset:
            self._marks.pop()  # records written there from now on are newer

    def _saved(self) -> tuple[Position, ProducerState] | None:
        log, start = self._log, self._log.start()
        found = log.snapshots.newest(lambda position: position >= start and log.contains(position))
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
        return self.state.encode() if self.end == self._log.end() else None


class Traffic:
    """Counters of a partition's traffic since this process opened it."""

    __slots__ = ("bytes", "records", "requests")

    def __init__(self) -> None:
        self.requests = 0
        self.records = 0
        self.bytes = 0

    def add(self, records: int, nbytes: int, requests: int = 1) -> None:
        """Count one request, or several together."""
        self.requests += requests
        self.records += records
        self.bytes += nbytes
