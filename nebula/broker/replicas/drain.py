"""The drain: once per reactor turn, it performs the writes and sends that Raft has requested in any replica.

The order is the contract of `RaftNode.ready()` (durability rule 2):

1. messages to peers are collected; a leader's appends may leave before its own disk has synced them;
2. ballots go to the ballot journal, entries to the partitions' segments, by one write each;
3. everything collected for one peer leaves in one burst;
4. one sync round covers all that was written this turn: by one frame of the node's journal (`storage/journal.py`), or
   by the segments themselves. Only after it is `persisted` called on the partitions, and only then does Raft create its
   replies, votes and acknowledgements. A disk that is behind gets its writes in several rounds (`sync_scheduler.py`).

For a topic with write.caching, `persisted` is called at once, and the sync follows within a second. If a replica loses
power, the records acknowledged in between may be lost (acknowledgement rule 4). Its sync rounds share the queue of all
others, so the config may change at any time.

The fast path keeps the same order for the partitions that it serves (`fast_path.py`). It also writes the batches that
Python accepts for them, such as markers and offset commits, so these share its frames and syncs. On a slow disk it
*defers* its syncs: the drain adds those batches to its next frame, without touching their replicas
(`native/src/deferred.c`).

A stopped partition (deleted, corrupt or closed) gets no further calls, neither for its `Ready` nor at the end of a sync
round. Closing a partition, deleting its files and creating a new one wait until the drain has finished (`afterwards`),
because committed commands are applied in the middle of it.

Links, sync rounds and the end-of-turn hook come from the environment (`environment.py`),
so the simulator runs the same code.
"""

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, Protocol

from nebula.broker.disk.space import Room, retry_if_disk_full
from nebula.broker.process.counters import Sample
from nebula.broker.process.memory_budget import MemoryBudget
from nebula.broker.replicas.environment import CONTROLLER, ReplicaEnvironment
from nebula.broker.replicas.peer_disks import PeerDisks, is_internal
from nebula.broker.replicas.sync_scheduler import SyncScheduler
from nebula.model import GroupID, InvariantBroken, NebulaError, Position, Voter
from nebula.native.boundary import DeferredEntries, JournalLease
from nebula.storage import CorruptLog
from nebula.storage.chain import Chain
from nebula.storage.journal import NO_ENTRIES, JournaledLogs, NodeJournal
from nebula.storage.journal_replay import replay_journal
from nebula.storage.layout import NodeLayout

if TYPE_CHECKING:
    from nebula.broker.replicas.replica import Replica

MAX_CACHED_BYTES = 4 << 20
"""Unsynced bytes of topics with write.caching that begin a sync round at once.
A larger round would delay the acknowledgements of other topics by many milliseconds."""
Writes = dict["Replica", tuple[Position, int, int]]
"""For each replica: the position written up to, the number of bytes,
and the number of truncations of its log so far."""


class Ballots(Protocol):
    """The node's journal of terms and votes."""

    @property
    def files(self) -> Sequence[Any]: ...
    def append(self, ballots: Sequence[tuple[GroupID, int, Voter | None]], is_disk_full: bool = False) -> None: ...


class FastPathHooks(Protocol):
    """The hooks through which the node's `FastPath` learns that Python changes a replica."""

    def detach(self, replica: Replica) -> None: ...
    def commit_changed(self, replica: Replica) -> None: ...
    def persisted(self, replica: Replica) -> bool: ...
    def submit(self, replica: Replica) -> bool: ...
    def leadership_lost(self, replica: Replica) -> None: ...
    def stop(self) -> None: ...
    def deferred_entries(self) -> DeferredEntries: ...
    def deferred_framed(self) -> None: ...
    def deferred_synced(self) -> None: ...
    def take_over_deferred(self, entries: DeferredEntries) -> None: ...
    def report_progress(self) -> None:
        """Report all frames and logs that were written outside Python to the journal,
        which is about to begin a checkpoint."""


class Drain:
    """Collects the replicas where something happened during a turn, and carries out their `Ready`s at its end."""

    def __init__(
        self,
        environment: ReplicaEnvironment,
        ballots: Ballots,
        peer_disks: PeerDisks,
        failed: Callable[[BaseException], None],
        broken: Callable[[Replica, NebulaError], None],
        step_down_after_pause: Callable[[], object],
        find_chain: Callable[[GroupID], Chain | None],
        write_marks: Callable[[], None],
    ) -> None:
        """`step_down_after_pause` is called before a turn's work: a process that was paused must notice it before any
        message leaves (see `Replicas`). The journal is replayed here, so no log may be open yet.
        For the last two, see `JournaledLogs`."""
        self._peers = environment.peers
        self._log_syncs = environment.log_syncs
        self._ballots = ballots
        self._ballot_syncs = environment.ballot_syncs
        self._at_turn_end = environment.at_turn_end
        self._failed = failed
        self._broken = broken
        self._step_down_after_pause = step_down_after_pause
        self.dirty: dict[GroupID, Replica] = {}
        self._scheduled = False
        self.stopped = False
        """Whether the drain has stopped, and performs no more work."""
        self._running = False
        self._after: deque[Callable[[], None]] = deque()
        self.send = environment.peers.send
        self.clock = environment.clock
        self.space = environment.space
        self.peer_disks = peer_disks
        self.catch_up = environment.catch_up
        self.read_ahead = environment.read_ahead
        self.response_memory: MemoryBudget | None = None
        self._votes: list[tuple[Replica, Any]] = []
        self._writes: Writes = {}
        """Writes that wait for a sync round: those of this turn, and of earlier ones while a round is in flight."""
        self._rounds = SyncScheduler(environment.clock)
        self._has_deferred = False
        """Whether the fast path has batches for the next frame."""
        self._cached: Writes = {}
        """Writes of topics with write.caching, which are acknowledged already."""
        self._cached_bytes = 0
        self._cached_due = False
        self.fast_path: FastPathHooks | None = None
        layout = NodeLayout(environment.directory)
        self.journal = NodeJournal(
            environment.disk,
            layout,
            self.retry_if_disk_full(replay_journal, environment.disk, layout),
            settings=environment.journal,
            background=environment.background,
            clock=environment.clock,
            rng=environment.rng,
            timers=environment.timers,
            logs=JournaledLogs(self._report_frames, find_chain, write_marks),
            after_syncs=lambda done: self._log_syncs.request((), 0, done),
            is_disk_full=lambda: self.space.full,
        )

    def _report_frames(self) -> None:
        if self.fast_path is not None:
            self.fast_path.report_progress()

    def mark(self, replica: Replica) -> None:
        """Schedule `replica`, which may have pending work, for the end of this turn.
        A dormant group wakes, unless it is steady."""
        if replica.dormant and not replica.steady:
            replica.wake()
        replica.unusual = True
        self.check_later(replica)

    def accepted(self, replica: Replica) -> None:
        """Have the batches replicated and written that a leader has just accepted:
        by the fast path if it is attached, or else here."""
        if self.fast_path is None or not self.fast_path.submit(replica):
            self.check_later(replica)

    def check_later(self, replica: Replica) -> None:
        """Check `replica` for new client batches and commits at the end of this turn."""
        self.dirty[replica.group] = replica
        self.detach(replica)
        self.soon()

    def detach(self, replica: Replica) -> None:
        """Take `replica` off the fast path, because it changes. `mark` and `check_later` do that."""
        if self.fast_path is not None:
            self.fast_path.detach(replica)

    def soon(self) -> None:
        """Schedule the drain for the end of this turn."""
        if not self._scheduled and not self.stopped:
            self._scheduled = True
            self._at_turn_end(self.run)

    def stop(self) -> None:
        """Carry out nothing from now on (the node is stopping or its disk is dead)."""
        self.stopped = True
        self.dirty.clear()
        self.journal.stop()
        if self.fast_path is not None:
            self.fast_path.stop()

    def tick(self) -> None:
        """Sync the topics with write.caching, and let the journal do its background work.
        Called about once a second."""
        try:
            self.journal.tick(urgent=self.space.full)
        except OSError as error:
            self.disk_failed(error)
        self.sync_cached()

    def ballot(self, replica: Replica, ballot: Any) -> None:
        """`replica` has a new ballot; it goes to the journal this turn."""
        self._votes.append((replica, ballot))

    def written(self, replica: Replica, end: Position, nbytes: int, cuts: int | None = None) -> None:
        """`replica` wrote up to `end`, after `cuts` truncations if not after all of them.
        A sync round covers it this turn."""
        before = self._writes[replica][1] if replica in self._writes else 0
        self._writes[replica] = end, before + nbytes, replica.raft.cuts if cuts is None else cuts

    def deferred(self) -> None:
        """Record that the fast path has batches for the next frame."""
        self._has_deferred = True
        if not self._rounds.in_flight:
            self.soon()

    def lease_journal(self) -> JournalLease | None:
        """See `NodeJournal.lease`. Without a lease, deferred batches wait for the end of the round in flight."""
        return None if self._rounds.in_flight else self.journal.lease()

    def is_sync_assured(self, replica: Replica) -> bool:
        """Whether everything that `replica` has written will be durable once no sync round is in flight."""
        return replica.log.chain.is_handed_out or (self._rounds.in_flight and replica in self._writes)

    def cached(self, replica: Replica, end: Position, nbytes: int) -> None:
        """Record that a replica with write.caching wrote up to `end`. No request waits for its sync."""
        self._cached[replica] = end, nbytes, replica.raft.cuts
        self._cached_bytes += nbytes
        if self._cached_bytes >= MAX_CACHED_BYTES:
            self.sync_cached()

    def sync_cached(self) -> None:
        """Make the writes of topics with write.caching durable: now, or after the round that is in flight."""
        self._cached_due = self._rounds.in_flight and not self.stopped
        if self._cached and not self._cached_due:
            cached, self._cached = self._cached, {}
            nbytes, self._cached_bytes = self._cached_bytes, 0
            self._request_sync(cached, nbytes, self._cache_synced)

    def _cache_synced(self, replica: Replica, end: Position, cuts: int) -> None:
        if cuts == replica.raft.cuts:  # see `Replica.persisted`
            replica.log.synced(end, replica.raft.commit)

    def call_replica(self, replica: Replica, call: Callable[..., Any], *args: Any) -> Any:
        """Run `call` on behalf of `replica`, and return its result, or None if it failed.

        A stopped partition is not called, because its files may be closed.
        Corruption or a broken invariant stops only that partition, and is logged; a disk failure stops the node.
        """
        if replica.stopped:
            return None
        try:
            return call(*args)
        except (InvariantBroken, CorruptLog) as error:
            self.stop_replica(replica, error)
        except OSError as error:
            self.disk_failed(error)

    def retry_if_disk_full(self, call: Callable[..., Any], *args: Any) -> Any:
        """See `space.retry_if_disk_full`."""
        return retry_if_disk_full(self.space, call, *args)

    def has_room(self, replica: Replica, are_records: bool, is_new: bool = False) -> bool:
        """Whether a full disk still takes entries of a replica's log. Call it only while the disk is full.

        The controller's log is small, and continues while there is any space.
        Otherwise the node would miss new topics and revoked ACLs, and no topic could be deleted to free space.

        :param is_new: the entries come from a client, and no leader has accepted them yet.
        """
        if replica.group == CONTROLLER or not are_records:
            return replica.group == CONTROLLER or self.space.room >= Room.MARKERS
        return self.space.room >= (
            Room.STATE if is_internal(replica.tp) else Room.PRODUCERS if is_new else Room.ACCEPTED
        )

    def stop_replica(self, replica: Replica, error: NebulaError) -> None:
        """Stop a replica that cannot be trusted any more.
        Nothing that it still wanted is carried out, and its best follower stands."""
        self.dirty.pop(replica.group, None)
        self._votes = [row for row in self._votes if row[0] is not replica]
        self._writes.pop(replica, None)
        replica.stopped = True
        self.detach(replica)
        for to, message in replica.raft.resign():
            self.send(to, replica.group, message)
        self._peers.flush()
        self.afterwards(lambda: self._broken(replica, error))

    def afterwards(self, call: Callable[[], None]) -> None:
        """Make `call` after the turn's work, or at once if no such work is being done.
        Calls are made in the order of their requests."""
        self._after.append(call)
        if not self._running:
            self._finish()

    def run(self) -> None:
        """Perform the pending work of all scheduled replicas."""
        self._step_down_after_pause()
        self._scheduled = False
        if self.stopped:
            return
        self._running = True
        try:
            self._carry_out()
        except OSError as error:
            self.disk_failed(error)
        finally:
            self._running = False
        if self._after:
            self._finish()

    def _carry_out(self) -> None:
        dirty, self.dirty = self.dirty, {}
        for replica in dirty.values():
            self.call_replica(replica, replica.carry_out, self)
            if self.stopped:
                return
        self._peers.flush()
        if self._votes:
            self._sync_ballots()
        if self._writes or self._has_deferred:
            self._sync_writes()

    def _finish(self) -> None:
        """Make the calls that waited for the drain to finish, including any that they request."""
        self._running = True
        try:
            while self._after and not self.stopped:
                self._after.popleft()()
        except OSError as error:
            self.disk_failed(error)
        finally:
            self._running = False

    def _sync_ballots(self) -> None:
        votes, self._votes = self._votes, []
        rows = [(replica.group, ballot.term, ballot.voted_for) for replica, ballot in votes]
        self.retry_if_disk_full(lambda: self._ballots.append(rows, self.space.full))

        def done(error: BaseException | None) -> None:
            if error is not None:
                return self.disk_failed(error)
            for replica, ballot in votes:
                self.call_replica(replica, replica.ballot_persisted, ballot)

        self._ballot_syncs.request(self._ballots.files, 64 * len(votes), done)

    def _sync_writes(self) -> None:
        for replica in [replica for replica in self._writes if replica.caching]:
            end, nbytes, cuts = self._writes.pop(replica, (None, 0, 0))
            if end is not None and cuts == replica.raft.cuts:
                self.cached(replica, end, nbytes)
                self.call_replica(replica, replica.cached, end)
                self._peers.flush()
        self._sync_awaited()

    def _sync_awaited(self) -> None:
        """Request rounds until one is in flight, because otherwise the fast path would sync later batches first."""
        is_due = bool(self._writes or self._has_deferred)
        while is_due and not (self._rounds.in_flight or self.stopped):
            fast_path = self.fast_path if self._has_deferred else None
            self._has_deferred = False
            nbytes = _size(self._writes)
            if self._rounds.is_bulk(nbytes):
                writes, fast_path = self._take_some_writes(fast_path), None
                nbytes = _size(writes)
            else:
                writes, self._writes = self._writes, {}
            self._request_sync(writes, nbytes, _persisted, fast_path)
            is_due = bool(self._writes)

    def _take_some_writes(self, fast_path: FastPathHooks | None) -> Writes:
        """Remove and return the writes of the next round. Deferred batches become writes of their replicas first,
        because they must not be acknowledged before an earlier write that still waits."""
        if fast_path is not None:
            fast_path.take_over_deferred(fast_path.deferred_entries())
        chosen = self._rounds.choose({replica: row[1] for replica, row in self._writes.items()})
        return {replica: self._writes.pop(replica) for replica in chosen}

    def _request_sync(
        self,
        writes: Writes,
        nbytes: int,
        synced: Callable[[Replica, Position, int], None],
        fast_path: FastPathHooks | None = None,
    ) -> None:
        """Make `writes` durable by one frame of the journal, or else by their segments, and call `synced` for each.

        The frame also takes the deferred batches of `fast_path`.
        Without a frame, they become writes of their replicas, and join the next round.
        """
        chains = [(replica.group, replica.log.chain) for replica in writes if not replica.stopped]
        deferred = fast_path.deferred_entries() if fast_path is not None else NO_ENTRIES
        try:
            frame = self.journal.write(chains, deferred)
        except OSError as error:
            return self.disk_failed(error)
        files = frame or [file for _group, chain in chains for file in chain.hand_out()]
        if fast_path is not None and frame:
            fast_path.deferred_framed()
            nbytes += len(deferred.data)
        elif fast_path is not None:
            fast_path.take_over_deferred(deferred)

        def done(error: BaseException | None) -> None:
            if error is not None:
                return self.disk_failed(error)
            if fast_path is not None and frame:
                fast_path.deferred_synced()
            for replica, (end, _nbytes, cuts) in writes.items():
                self.call_replica(replica, synced, replica, end, cuts)
            self._peers.flush()
            self._round_ended(has_frame=bool(frame))

        self._rounds.began(nbytes)
        self._log_syncs.request(files, nbytes, done)

    def _round_ended(self, *, has_frame: bool) -> None:
        """Continue with the writes that waited for the round.
        Cached ones come first, or steady traffic would starve them."""
        self._rounds.ended()
        try:
            if has_frame:
                self.journal.synced()
        except OSError as error:
            return self.disk_failed(error)
        if self._cached_due:
            self.sync_cached()
        if not self._running:
            self._sync_awaited()
        elif self._writes or self._has_deferred:
            self.soon()  # the turn's messages have to leave first

    def samples(self) -> Iterator[Sample]:
        """Yield the metrics of the journal."""
        journal = self.journal
        yield "nebula_journal_size_bytes", (), journal.ring.size
        yield "nebula_journal_used_bytes", (), journal.ring.used
        yield "nebula_journal_frames", (), journal.frames
        yield "nebula_journal_written_bytes", (), journal.written_bytes
        yield "nebula_journal_bypasses", (), journal.bypasses
        yield "nebula_journal_checkpoints", (), journal.checkpoints

    def disk_failed(self, error: BaseException) -> None:
        """Stop permanently: a write or fsync failed, and nothing may be acknowledged after it (durability rule 3)."""
        self.journal.fail()
        if not self.stopped:
            self.stop()
            self._failed(error)


def _size(writes: Writes) -> int:
    return sum([row[1] for row in writes.values()])


def _persisted(replica: Replica, end: Position, cuts: int) -> None:
    replica.persisted(end, cuts)
