"""Appends: the replica that leads accepts clients' batches, and answers each when it is committed."""

from __future__ import annotations

import math
from bisect import bisect_right
from collections import deque
from collections.abc import Callable
from operator import itemgetter
from typing import TYPE_CHECKING, Protocol

from twisted.internet.defer import Deferred

from nebula.broker.replicas.drain import Drain
from nebula.cluster.admission import Admission
from nebula.kernel.reference import Producers
from nebula.model import DiskFull, InvariantBroken, NebulaError, NotLeading, Offset, Position
from nebula.raft.leader import Leader, majority
from nebula.records.batch import Header, read_header
from nebula.records.control import read_end
from nebula.records.entries import TRANSACTION_END, follow_entry

if TYPE_CHECKING:
    from nebula.broker.replicas.replica import Replica


class ReplicasUnreachable(NebulaError):
    """Fewer voters can be reached than min.insync.replicas asks for; nothing was appended."""

    code = "NEB-2111"


class ReplicasLost(NebulaError):
    """A majority committed the batch, but fewer voters can be reached than min.insync.replicas asks for.

    A producer that sends it again under the same sequence number gets the same offset.
    """

    code = "NEB-2112"

    def __init__(self) -> None:
        super().__init__("the record is committed, on fewer replicas than min.insync.replicas asks for")


class Appends:
    """The publishes of one partition."""

    def __init__(self, replica: Replica, drain: Drain) -> None:
        self._replica = replica
        self._raft = replica.raft
        self._drain = drain
        self._waiters = Waiters()
        self.run: OpenRun | None = None
        """What clients have sent in this turn, and is not in the log yet."""
        self.strict = Waiters()
        """Publishes that wait for more voters than a majority."""

    def append(self, batch: bytearray | memoryview, header: Header) -> Deferred[Offset]:
        """Append one checked batch; fires with its base offset once a majority has it on disk.

        :raises NotLeading: this replica does not lead (also the Deferred's failure when leadership is lost later).
        :raises ReplicasUnreachable: the topic asks for more durable voters than can be had; nothing was appended.
        :raises nebula.cluster.producers.ProducerError: the sequence number or epoch does not fit.
        """
        waiter: Deferred[Offset] = Deferred()

        def done(offset: Offset, error: Exception | None) -> None:
            if error is None:
                waiter.callback(offset)
            else:
                waiter.errback(error)

        self.append_then(batch, header, done)
        return waiter

    def append_then(self, batch: bytearray | memoryview, header: Header, done: CommitCallback) -> None:
        """Append one checked batch; `done` (see `Waiters`) may be called before this returns. Raises what `append` does."""
        replica, raft, waiters = self._replica, self._raft, self._waiters
        if self.run is not None:
            self.close_run()
        lead = raft.lead
        if lead is None or lead.target is not None or replica.stopped:  # before sequence numbers
            raise NotLeading(f"{replica.name} is not led by this node")
        if replica.dormant:
            replica.wake()
        if replica.min_durable > 1 and replica.min_durable > majority(len(raft.voters)):
            self._require_voters(lead)
            waiters = self.strict
        if self._drain.shut(replica) or replica.short:  # what waits for room is not in `producers` yet
            raise DiskFull(f"the disk of the leader of {replica.name} is full; try again later")
        width = header.last_offset_delta + 1
        if header.producer_id < 0:
            end = raft.propose(batch, width)
            base = end.offset - width
        else:
            known = replica.producers.state.check(header)
            if known is not None:
                if waiters is self._waiters and known.end <= raft.commit:
                    done(known.base_offset, None)
                else:
                    waiters.wait(known.end, known.base_offset, done)
                    self._drain.mark(replica)
                return
            end = raft.propose(batch, width)
            base = end.offset - width
            replica.producers.state.append(header, end)
        replica.produced.add(width, len(batch))
        replica.producers.end = end
        self._drain.mark(replica)
        waiters.wait(end, base, done)

    def end_transaction(self, batch: bytearray, done: CommitCallback) -> None:
        """Append the end of a producer's transaction (`nebula.records.control`); `done` is called at its commit.

        It waits for no more than a majority, and needs no room in the pipeline: others wait for it.
        :raises NotLeading, DiskFull, InvalidProducerEpoch, CoordinatorFenced: nothing was appended.
        """
        replica, raft, producers = self._replica, self._raft, self._replica.producers
        if self.run is not None:
            self.close_run()
        if raft.lead is None or raft.lead.target is not None or replica.stopped:
            raise NotLeading(f"{replica.name} is not led by this node")
        if replica.dormant:
            replica.wake()
        if self._drain.shut(replica) or replica.short:
            raise DiskFull(f"the disk of the leader of {replica.name} is full; try again later")
        header, ended = read_header(batch), read_end(batch)
        producers.state.check_end(header, ended)
        end = raft.propose(batch, 1, TRANSACTION_END)
        producers.state.append(header, end, ended)
        producers.end = end
        self._drain.mark(replica)
        self._waiters.wait(end, end.offset - 1, done)

    def open_run(self, runs: Runs, index: int, now_ms: int) -> bool:
        """Let everyday batches of clients come together in `runs[index]` until the end of the turn, or until the run is closed because
        it is full. False: there is something unusual, and they must come one by one."""
        if self.run is not None:
            self.close_run()
        replica, raft = self._replica, self._raft
        lead = raft.lead
        if lead is None or lead.target is not None or replica.stopped or lead.uncommitted > lead.most:
            return False
        if replica.min_durable > majority(len(raft.voters)) or self._drain.shut(replica) or replica.short:
            return False
        if replica.dormant:
            replica.wake()
        self.run = OpenRun(
            runs, index, raft.end(), replica.log_start, replica.admission, now_ms, replica.producers.state.rows,
            lead.most - lead.uncommitted,
        )  # fmt: skip
        self._drain.look(replica)
        return True

    def close_run(self) -> None:
        """Put what clients have sent in this turn into the log."""
        run, self.run = self.run, None
        if run is None:
            return
        replica, data = self._replica, run.close()
        if not data:
            return
        entry, size = follow_entry(data, run.start)
        if entry is None or size != len(data) or entry.end.offset != run.offset or entry.followed is None:
            raise InvariantBroken(f"{replica.name}: batches for {run.start} that do not follow each other")
        # If the run does not enter the log, the drain sees by this that the producers have to be counted anew.
        replica.producers.end = entry.end
        replica.producers.state.grow(run.grown)
        lead = self._raft.lead
        if lead is None or self._raft.term != run.term:
            run.done(-1, NotLeading(f"{replica.name} is led elsewhere now"))
            return
        lead.append_run(run.start, entry)
        run.entered = True
        replica.produced.add(run.offset - run.start.offset, size, entry.followed.batches)
        self._waiters.wait(entry.end, run.start.offset, run.done)

    def _require_voters(self, lead: Leader) -> None:
        have, wanted = min(lead.reachable(), len(self._raft.voters)), self._replica.min_durable
        if have < wanted:
            raise ReplicasUnreachable(f"{have} replicas of {self._replica.name} can be reached, {wanted} are asked for")

    @property
    def full(self) -> bool:
        """This leader accepts no more until a majority has written some of what waits."""
        return self._raft.lead is not None and self._raft.lead.full

    def reserve(self, reserved: bool) -> None:
        """Keep the room that the next commit makes for the publishes in the backlog, or open it to all."""
        if self._raft.lead is not None:
            self._raft.lead.reserve(reserved)
            self._drain.recall(self._replica)

    def wait(self, end: Position, done: CommitCallback) -> None:
        """Call `done` when a batch that a lane has appended is committed."""
        self._waiters.wait(end, -1, done)

    @property
    def awaited(self) -> float:
        """Where the first batch ends that somebody waits for."""
        return self._waiters.row[0][0].offset if self._waiters.row else math.inf

    @property
    def waiting(self) -> bool:
        """A publish waits for its commit."""
        return bool(self._waiters or self.strict or self.run)

    def fail(self) -> None:
        """Fail all publishes that wait: leadership is lost, and their clients ask the next leader."""
        run, self.run = self.run, None
        if run is not None:
            run.close()
            run.done(-1, NotLeading())
        self._waiters.fail()
        self.strict.fail()

    def advance(self, commit: Position) -> None:
        """Answer the publishes before `commit`."""
        if self._waiters.row:
            self._waiters.advance(commit)
        if self.strict.row:
            self._advance_strict(commit)

    def _advance_strict(self, commit: Position) -> None:
        """Answer those that more voters than a majority have, and fail them when so many cannot be reached (acknowledgement rule 3)."""
        lead = self._raft.lead
        if lead is None:
            return
        self.strict.advance(min(commit, lead.durable(self._replica.min_durable)))
        if lead.reachable() < self._replica.min_durable:
            self.strict.drop(commit, ReplicasLost)


Runs = dict[int, "OpenRun"]
"""The open runs of one topic, by partition."""


RUN_BYTES = 256 << 10
"""With more than this a run is closed, and another one begins: an entry has to fit into a segment, and followers check it as a whole."""


def times(admission: Admission, now_ms: int) -> tuple[int, int]:
    """The oldest and the latest time that a record may have now, as numbers of 64 bits: the kernel takes no others."""
    return max(now_ms - admission.before_ms, -(1 << 63)), min(now_ms + admission.after_ms, (1 << 63) - 1)


class RunWaiter(Protocol):
    """Somebody who waits for the commit of one or several runs."""

    def committed(self) -> None:
        """One of the runs is committed."""

    def lost(self, run: OpenRun, error: Exception) -> None:
        """Nobody knows whether `run` will be committed."""


class OpenRun:
    """The everyday batches that clients send a partition in one turn. They enter the log together, as one entry.

    Rules:

    1. A run is stamped for one place and one term. It enters the log only if the log still ends there in that term
       (`Leader.append_run`).
    2. Whatever else is appended to the partition, and whatever asks where its log ends, closes the run first.
    3. A run ends with its turn: the drain closes it before it looks at the partition.
    4. Each publish is answered once: when the run is committed, or when that cannot be known any more.

    One run. The kernel adds batches to it (`nebula.kernel.reference.RunFields` describes the fields that it uses).
    """

    __slots__ = (
        "_index", "_runs", "data", "entered", "grown", "latest_ms", "log_start", "most_bytes", "offset", "oldest_ms",
        "producers", "room", "start", "term", "waiters",
    )  # fmt: skip

    def __init__(
        self, runs: Runs, index: int, start: Position, log_start: Offset, admission: Admission, now_ms: int,
        producers: Producers, room: int,
    ) -> None:  # fmt: skip
        self._runs, self._index = runs, index
        runs[index] = self
        self.start = start
        self.data = bytearray()
        self.term, self.offset = start
        self.log_start = log_start
        self.room = min(room, RUN_BYTES)
        self.most_bytes = admission.max_bytes
        self.oldest_ms, self.latest_ms = times(admission, now_ms)
        self.producers = producers
        self.grown = 0
        self.entered = False
        """Did it enter the log? Then its offsets are known, whatever comes of it."""
        self.waiters: list[RunWaiter] = []

    def close(self) -> bytearray:
        """Take no more batches. Returns those that came, and forgets them: what is written need not be in memory."""
        del self._runs[self._index]
        data, self.data = self.data, bytearray()
        return data

    def done(self, _offset: Offset, error: Exception | None) -> None:
        """Tell all who wait. This is a `CommitCallback`."""
        for waiter in self.waiters:
            if error is None:
                waiter.committed()
            else:
                waiter.lost(self, error)


CommitCallback = Callable[[Offset, Exception | None], None]
"""Called once: with the offset, or with the error and whatever offset was meant."""


class Waiters:
    """The publishes that wait for their place in a log to be committed, in log order.

    They need no bound of their own: each stands for a batch that Raft accepted, and Raft refuses batches once too many bytes are
    uncommitted.

    Calls that are made with an offset once a position is committed, and fail together when leadership is lost.

    Plain calls and no Deferreds (hot path rule 3): there may be one per batch, and a Deferred costs more than its bookkeeping.
    """

    def __init__(self) -> None:
        self.row: deque[tuple[Position, CommitCallback, Offset]] = deque()
        """In order of positions. Nearly every publish waits for the log's newest end, and so joins at the back."""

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
        """Make the calls whose place is at or before `commit`, in log order."""
        row = self.row
        while row and row[0][0] <= commit:
            _, done, value = row.popleft()
            done(value, None)

    def drop(self, place: Position, make_error: Callable[[], Exception]) -> None:
        """Fail the calls whose place is at or before `place`, in log order."""
        row = self.row
        while row and row[0][0] <= place:
            _, done, value = row.popleft()
            done(value, make_error())

    def fail(self, make_error: Callable[[], Exception] = NotLeading) -> None:
        """Fail all calls: leadership is lost, and this node cannot say whether their batches will be committed."""
        row, self.row = self.row, deque()
        for _, done, value in row:
            done(value, make_error())
