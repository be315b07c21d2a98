"""Appends: the replica that leads accepts clients' batches, and answers each when it is committed."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from twisted.internet.defer import Deferred

from nebula.broker.replicas.drain import Drain
from nebula.broker.replicas.open_runs import OpenRun, Runs
from nebula.broker.replicas.waiters import CommitCallback, Waiters
from nebula.model import DiskFull, InvariantBroken, NebulaError, NotLeading, Offset, Position
from nebula.raft.leader import Leader
from nebula.raft.quorum import majority
from nebula.records.batch import Header, read_header
from nebula.records.entries import TRANSACTION_END, follow_entry
from nebula.records.transaction_ends import read_end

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
        """Append the end of a producer's transaction (`nebula.records.transaction_ends`); `done` is called at its commit.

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
