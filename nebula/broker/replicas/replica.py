"""Replica: this node's member of one Raft group, with its log, its producers' state, and the calls that wait for it.

Every partition has a group, and so has the controller (group 0).
Clock, disk, links and sync rounds come from outside: the simulator runs this class unchanged.
"""

import math
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from typing import Any

from twisted.internet.defer import Deferred

from nebula.broker.process.tuning import weaken_owner_references
from nebula.broker.replicas.appends import (
    CommitCallback,
    CommitWaiters,
    LogStartAgreement,
    StrictWaiters,
)
from nebula.broker.replicas.catch_up import CatchUpReads
from nebula.broker.replicas.drain import Drain
from nebula.broker.replicas.environment import StateMachine
from nebula.broker.replicas.members import Members
from nebula.broker.replicas.read_ahead import ColdReads
from nebula.broker.replicas.repair import CorruptionReports
from nebula.broker.replicas.replica_state import ReplicaState
from nebula.cluster.admission import NOTHING_KNOWN, Admission
from nebula.cluster.schedules import AdmitSchedules, invalid_schedules, misplaced_schedules
from nebula.cluster.topics import Topic
from nebula.model import (
    START,
    Buffer,
    DiskFull,
    GroupID,
    InvariantBroken,
    NebulaError,
    NotLeading,
    Offset,
    Position,
    Term,
    TopicPartition,
    Voter,
)
from nebula.raft import RaftNode
from nebula.raft.leader import majority_of
from nebula.raft.messages import REPLICATION, Append, HeartbeatReply
from nebula.records.batch import Header, read_header
from nebula.records.control import read_end
from nebula.records.entries import DATA, TERM_MARKER, TRANSACTION_END, Entry, Followed
from nebula.records.schedules import target_of
from nebula.storage import NebulaLog
from nebula.storage.disk import is_full

MAX_MARKERS_BYTES = 4096
"""A follower with a full disk takes an append up to this size into memory, because it may have only markers."""


class ReplicaListener:
    """Receives the events of all replicas of a node, once `Replicas.listen` has registered it.
    By default each method does nothing."""

    def opened(self, replica: Replica) -> None:
        """Called when a replica is opened on this node."""

    def closing(self, replica: Replica) -> None:
        """Called before the replica's log is closed. Anything that uses its files must stop now."""

    def leader_changed(self, replica: Replica, before: tuple[Term, Voter | None]) -> None:
        """Called when the replica's term or leader changes. `before` is the previous (term, leader)."""

    def members_changed(self, replica: Replica) -> None:
        """Called when the voters of the replica's group change."""

    def start_lags(self, replica: Replica) -> None:
        """Called repeatedly while the replica's log starts before its group's desired start."""

    def appended(self, replica: Replica) -> None:
        """Called when records were appended to the replica's log. Only `Replicas` receives this event."""

    def found_corrupt(self, replica: Replica) -> None:
        """Called when a corrupt replica stays open. Only `Replicas` receives this event."""

    def rested(self, replica: Replica) -> None:
        """Called when the replica becomes dormant and needs no ticks (see `dormancy.py`)."""

    def woken(self, replica: Replica) -> None:
        """Called when the replica wakes and needs ticks again."""

    def confirmed_asleep(self, replica: Replica) -> Deferred[None] | None:
        """Like `Replica.confirmed`, for a dormant replica. None means that it must wake for that."""
        return None


class Replica(ReplicaState):
    """One replica of a Raft group.
    Client requests use `append` (see `Appends`) and `read`; the drain calls `carry_out`."""

    def __init__(
        self,
        group: GroupID,
        name: str,
        raft: RaftNode,
        log: NebulaLog,
        drain: Drain,
        listener: ReplicaListener | None = None,
        tp: TopicPartition | None = None,
    ) -> None:
        super().__init__(group, raft, log)
        self._drain = drain
        self.name = name
        self.tp = tp
        """The replica's topic and partition; None for the controller."""
        self._listener = listener or ReplicaListener()
        self._machine: StateMachine | None = None
        self.unusual = True
        """Whether more is pending than appends and commits, so that the end of a sync round needs a
        pass of the drain."""
        self.members = Members(raft, self.refresh, self.wake, self.touch, drain.clock)
        self.appends = Appends(self, drain)
        self.append, self.append_then = self.appends.append, self.appends.append_then
        """Bound methods, to save a call: every write goes through them."""
        self.start_agreement = LogStartAgreement()
        self.min_durable = 1
        """The topic's min.insync.replicas.
        A write is acknowledged once this many voters, and a majority, have it on disk."""
        self._watchers: dict[Callable[[], None], None] = {}
        self.commit_watchers: dict[Callable[[], None], None] = {}
        self._rounds: list[tuple[int, Deferred[None]]] = []
        self._led_term = -1
        self._seen_leader: tuple[int, Voter | None] = (0, None)
        self._seen_voters = raft.voters
        self.dormant = False
        """Whether the replica gets no ticks, by agreement of the group's members (`dormancy.py`)."""
        self.appended_at = -math.inf
        """When records were last appended, by the node's monotonic clock."""
        self._doubted = False
        self.first_choice = False
        """Whether this replica is the preferred leader while the group has none."""
        self.led_before = False
        """Whether the group has had a leader since this node started.
        From then on Raft alone decides about elections."""
        self.corruption = CorruptionReports(name, log, self._stop, self._report_unrepairable)
        self.read_failed = self.corruption.found
        self.cold_reads = ColdReads(
            log, drain.read_ahead, lambda: drain.response_memory, self._records_loaded, self.refresh
        )
        pacer = drain.catch_up if tp is not None else None
        self._catch_up = CatchUpReads(pacer, self.cold_reads) if pacer is not None else None
        self.caching = False
        """Whether the topic has write.caching, so that a batch counts as persisted once it is in a
        majority's page caches."""
        self.admission = NOTHING_KNOWN
        """The topic's admission rules as of the latest write; `admit` reloads them after a config change."""
        self.admit_schedules: AdmitSchedules = lambda _ids: ()
        """Set by the scheduler of a schedule topic, which limits the number of pending schedules."""
        self.schedules_wait: Callable[[], Deferred[None] | None] = lambda: None
        """Set with `admit_schedules`. Returns what a new batch must wait for before its admission, if anything."""

    # ── what clients use ──────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def deposed(self) -> bool:
        """Whether this replica has lost leadership and has not reported that yet."""
        return self._led_term >= 0 and self._raft.lead is None

    @property
    def serving(self) -> bool:
        """Whether this replica may serve reads (durability rule 6):
        it was elected, and its leadership is not in doubt."""
        return self._raft.serving and not self.stopped and not self._doubted

    @property
    def doubted(self) -> bool:
        """Whether this replica led, and the group may have another leader by now (`confirmation.py`)."""
        return self._doubted

    @doubted.setter
    def doubted(self, doubted: bool) -> None:
        if doubted != self._doubted:
            self._doubted = doubted
            self._reads_changed()

    def _reads_changed(self) -> None:
        """Report that consumers may get something else now, although the high watermark has not moved."""
        if self._drain.fast_path is not None:
            self._drain.fast_path.commit_changed(self)
        self.wake_readers()

    def confirmed(self) -> Deferred[None]:
        """Fires when a heartbeat round begun now has shown that this node still leads; fails with NotLeading."""
        if not self.elected:
            raise NotLeading(f"{self.name} is not served by this node yet")
        asleep = self._listener.confirmed_asleep(self) if self.dormant else None
        if asleep is not None:
            return asleep
        self.wake()
        done: Deferred[None] = Deferred()
        self._rounds.append((self._driver.confirm(), done))
        self._drain.mark(self)
        return done

    def delete_records(self, before: Offset) -> Deferred[Offset]:
        """Delete the records before `before`, which is at most the high watermark.

        Fires with the log's new start once a majority of the logs begins there.

        :raises NotLeading: (also as the failure) this node does not lead. :raises TooManyWaits: try again later.
        """
        if not self.serving:
            raise NotLeading(f"{self.name} is not served by this node yet")
        done = self.start_agreement.wait(before)
        self._driver.follow_start(before)
        self.touch()
        return done

    def unwritten(self, offset: Offset) -> list[Buffer]:
        """The batches after `offset` that a leader has accepted, and that are not in its log yet."""
        return [entry.data for entry in self.raft.tail.entries if entry.end.offset > offset]

    def watch(self, wake: Callable[[], None]) -> None:
        """Call `wake` whenever the high watermark moves or leadership changes."""
        self.refresh()  # a commit before this call is no reason to wake
        self._watchers[wake] = None
        if self._drain.fast_path is not None:
            self._drain.fast_path.commit_changed(self)

    def watch_commits(self, wake: Callable[[], None], is_watching: bool = True) -> None:
        """Like `watch`, for a leader's reader that uses `peek_high_watermark` and `continue_read`.
        A commit then costs no refresh."""
        if is_watching:
            self.commit_watchers[wake] = None
        else:
            self.commit_watchers.pop(wake, None)
        if self._drain.fast_path is not None:
            self._drain.fast_path.commit_changed(self)

    @property
    def awaited(self) -> float:
        """The lowest offset whose commit Python code is waiting for."""
        return 0 if self._watchers or self._driver.announce_commits else self.appends.awaited

    def unwatch(self, wake: Callable[[], None]) -> None:
        self._watchers.pop(wake, None)
        if not self._watchers and self._drain.fast_path is not None:
            self._drain.fast_path.commit_changed(self)  # or each later commit would return to Python

    # ── set by other packages ─────────────────────────────────────────────────────────────────────────────────────────

    def configure(self, *, segment_bytes: int, min_durable: int, caching: bool) -> None:
        """Apply the topic's configs.
        Once write.caching was on, its possible losses are tolerated until the next start."""
        changed = (self.log.segment_bytes, self.min_durable, self.caching) != (segment_bytes, min_durable, caching)
        self.log.segment_bytes, self.min_durable, self.caching = segment_bytes, min_durable, caching
        if caching:
            self._driver.allow_loss()
        if changed and (self.steady or not self.dormant):
            self._drain.mark(self)

    def announce_commits(self, wanted: bool) -> None:
        """Set whether followers learn of each commit at once, because clients read from them,
        or with the next append or heartbeat."""
        raft = self._driver
        if wanted and not raft.announce_commits and raft.lead is not None and self.steady:
            raft.beat_soon()  # the present commit may be seconds late
            self.recheck()
        raft.announce(wanted)
        self._reads_changed()

    def prefer(self, first: bool) -> None:
        """Set whether this replica is the preferred leader when the group has none."""
        self.first_choice = first

    def admit(self, configs: Mapping[str, str], holds_schedules: bool = False) -> Admission:
        """Parse the topic's admission rules from its configs, and cache them in `admission` until they change."""
        self.admission = Admission.of(configs)
        if self.tp is not None and target_of(self.tp.topic):
            check = self._invalid_schedules if holds_schedules else misplaced_schedules
            self.admission = self.admission._replace(check_schedules=check)
        return self.admission

    def admission_for(self, topic: Topic) -> Admission:
        """The admission rules of the replica's topic."""
        is_current = self.admission.configs is topic.configs
        return self.admission if is_current else self.admit(topic.configs, topic.holds_schedules)

    def _invalid_schedules(self, batch: memoryview, header: Header) -> Iterator[tuple[int, str]]:
        return invalid_schedules(batch, header, self.admit_schedules)

    def drive(self, machine: StateMachine) -> None:
        """Apply committed records to `machine`.
        Followers learn of each commit at once, because they serve requests from their state."""
        self._machine, self.unusual = machine, True
        self._drain.detach(self)
        self._driver.announce_to_all()

    @property
    def applied(self) -> Position:
        """The position up to which the state machine has applied the log."""
        return self.raft.applied_end

    def applied_to(self, position: Position) -> None:
        """Record that the state machine has applied everything before `position`."""
        self.raft.applied(position)

    # ── the log's upkeep ──────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def start_goal(self) -> Offset:
        """The log start offset for consumers that the group is moving to."""
        return self.raft.start_goal

    def follow_start(self, start: Offset) -> None:
        """As the leader, move the group's log start offset for consumers to `start`."""
        goal = self.raft.start_goal
        self._driver.follow_start(start)
        if self.raft.start_goal != goal:
            self._reads_changed()

    @property
    def compacted(self) -> Offset:
        """The offset before which every replica is known to have compacted its log."""
        lead = self.raft.lead
        return min(self.raft.commit.offset, lead.settled if lead is not None else self._driver.settled)

    @property
    def cuts(self) -> int:
        """The number of truncations since the log was opened.
        After one, data that was read earlier may have changed."""
        return self.raft.cuts

    # ── what the node feeds in ────────────────────────────────────────────────────────────────────────────────────────

    @property
    def steady(self) -> bool:
        """Whether the replica is dormant, and stays so while records flow (`steady.py`)."""
        return self.dormant and self._raft.leader is not None

    def rest(self) -> None:
        """Make the replica dormant."""
        if not self.dormant:
            self.dormant = True
            self._drain.detach(self)
            self._listener.rested(self)

    def wake(self) -> None:
        """Wake the replica: it is ticked again."""
        if self.dormant:
            self.dormant = False
            self._listener.woken(self)

    @property
    def busy(self) -> bool:
        """Whether the replica needs ticks, because a request waits for more than a commit, the log must move its start,
        or its quarantine waits for a leader's append.
        """
        lags = self.log.log_start < min(self.raft.start_goal, self.high_watermark)
        waits = self._rounds or self.appends.strict or self.start_agreement.waited_for
        return bool(lags or waits or self._driver.former_end_unknown)

    @property
    def is_strict(self) -> bool:
        """Whether the topic's min.insync.replicas exceeds a majority.
        The leader then needs heartbeats to count the reachable voters."""
        return self.min_durable > 1 and self.min_durable > majority_of(len(self.raft.voters))

    def step(self, sender: Voter, message: Any) -> None:
        self._drain.detach(self)
        if self.dormant and not (self.steady and type(message) in REPLICATION and message.term == self.raft.term):
            if type(message) is HeartbeatReply:  # a reply to the last heartbeat before the group became dormant
                return self.raft.step(sender, message)
            self.wake()
        if self._drain.space.full and type(message) is Append and message.run.size:
            if self.short or not self._drain.has_room(self, are_records=message.run.size > MAX_MARKERS_BYTES):
                return  # waiting for space would cost some MiB for each of thousands of partitions; it is resent
        self.raft.step(sender, message)
        self._drain.mark(self)

    def tick(self, now: float) -> None:
        self._driver.tick(now)
        if self.raft.has_ready() or self._rounds or self.appends.strict or self.deposed:
            self._drain.mark(self)

    def suspect_leader(self) -> None:
        self.wake()
        self._driver.suspect_leader()
        self._drain.mark(self)

    def step_down(self) -> None:
        """Give up leadership. A dormant replica stays dormant."""
        self._driver.step_down()
        self.recheck()

    def touch(self) -> None:
        """Wake this replica and schedule it for the next drain. Required after calling Raft directly."""
        self.wake()
        self._drain.mark(self)

    def recheck(self) -> None:
        """Schedule this replica for the next drain, without waking it."""
        self.unusual = True
        self._drain.check_later(self)

    def persisted(self, end: Position, cuts: int) -> None:
        """Record that the log is on disk up to `end`, as written after `cuts` truncations.
        If it was truncated since, `end` may be in it again by a later write, whose own sync round is still to come.
        """
        if cuts != self.raft.cuts:
            return
        self.log.synced(end, self.raft.commit)
        self.cached(end)

    def cached(self, end: Position) -> None:
        """Record that the log is in the page cache up to `end`, which is enough for a topic with write.caching."""
        raft, drain = self._driver, self._drain
        raft.persisted(end)
        is_attached = drain.fast_path is not None and drain.fast_path.persisted(self)
        # A pass of the drain would detach the replica, so the common cases are handled here.
        if self.unusual or self.deposed or (raft.lead is not None and raft.busy):
            drain.mark(self)
        elif raft.lead is None:
            for to, message in raft.answer():
                drain.send(to, self.group, message)
        elif raft.commit is not raft.applied_end and is_attached:
            self.advance(raft.commit)
        elif raft.commit is not raft.applied_end:
            drain.check_later(self)

    def ballot_persisted(self, ballot: Any) -> None:
        self._driver.ballot_persisted(ballot)
        self.recheck()

    def begin_at(self, position: Position, visible: Offset, producers: bytes, snapshot: bytes) -> bool:
        """Let the log durably begin at `position`, and for consumers at `visible`. False if the disk is too full.

        :param position: committed and applied. :param snapshot: the state machine's state there.
        """
        start = replace(self.log.record_at(position, visible, producers), snapshot=snapshot)
        try:
            self._drain.retry_if_disk_full(self.log.delete_before, start)
        except OSError as error:
            if not is_full(error) or self.log.start() == position:
                raise
            return False
        self.began(position)
        return True

    def began(self, position: Position) -> None:
        """Report that the log durably begins at `position`."""
        self._driver.log_starts(position)
        if self.raft.lead is not None:
            self.wake()
        self._drain.mark(self)

    def report_disk_full(self) -> bool:
        """Report that the disk had no space for a small file.
        Return True if a part of the ballast was released, so that a retry can succeed."""
        return self._drain.space.ran_out()

    def roll(self) -> bool:
        """Begin a new segment, so that retention can delete the old one. That may free space on a full disk.

        False while entries that Raft has accepted are not yet written, and if there is no space even for this.
        """
        if self.raft.end() != self.log.end():
            return False
        self._drain.detach(self)
        try:
            self._drain.retry_if_disk_full(self.log.roll)
        except OSError as error:
            if not is_full(error):
                raise
            return False
        return True

    # ── the drain ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def carry_out(self, drain: Drain) -> None:
        """Carry out what Raft asks for, in the order of its contract (see `drain.py`)."""
        self.unusual = False
        raft = self._driver
        # A batch counts in the producer state as soon as the leader accepts it. A leader that is deposed in the same
        # reactor turn may drop it unwritten, and then no truncation of the log signals the loss.
        lost = raft.lead is None and not raft.tail.contains(self.producers.end)
        has_room = not drain.space.full or drain.has_room(self, raft.tail.has_pending_records)
        ready = raft.ready(write=has_room and not self._log.is_truncating, budget=self._catch_up)
        if self._catch_up is not None:
            self._catch_up.pacer.retry_if_refused(self._resume_catch_up)
        for to, message in ready.messages:
            drain.send(to, self.group, message)
        if ready.ballot is not None:
            drain.ballot(self, ready.ballot)
        if ready.reset is not None:
            self._install(ready.reset)
        if ready.lost is not None:
            self.corruption.lost(*ready.lost)
        if ready.truncate is not None:
            drain.retry_if_disk_full(self.log.truncate_soon, ready.truncate, self._truncated)
        if ready.truncate is not None or lost:
            self.producers.rebuild()
        if ready.entries and self._log.is_truncating:
            raft.not_written(ready.entries)
        elif ready.entries:
            self.write(ready.entries, drain)
        if self.log.former_end_unknown and not raft.former_end_unknown:
            self.log.bound_quarantine(raft.quarantine or START)
        self.short = raft.tail.pending_bytes > 0
        self._leadership()
        self.advance(ready.commit if not self.short else min(ready.commit, self.log.end()))
        waits = self._rounds or self.appends.strict or self.start_agreement.waited_for
        self.unusual = bool(self.unusual or self.short or self._machine or waits)

    def _resume_catch_up(self) -> None:
        if self.leads:
            self.recheck()

    def _records_loaded(self) -> None:
        if not self.stopped:
            self._resume_catch_up()
            self.wake_readers()

    def _truncated(self) -> None:
        if not self.stopped:
            self._drain.retry_if_disk_full(self.log.finish_truncation)
            self.recheck()

    def write(self, entries: list[Entry], drain: Drain) -> None:
        """Write entries that Raft has accepted. If the disk is full, they become pending again."""
        try:
            self.log.append(entries)
        except OSError as error:
            if not is_full(error):
                raise
            if drain.space.ran_out(error):
                drain.mark(self)
            self._driver.not_written(entries)
            entries = [entry for entry in entries if entry.end <= self.log.end()]
            if not entries:
                return
        self.producers.wrote(entries)
        if entries[-1].kind != TERM_MARKER:
            self.appended()
        drain.written(self, entries[-1].end, sum(len(e.data) for e in entries))

    def appended(self) -> None:
        """Report that records were appended to the log."""
        self._listener.appended(self)

    def _install(self, start: Any) -> None:
        known = min(self.log.log_start, start.position.offset)
        if start.log_start < known:  # a new leader may lag, and objects before this replica's log start may be deleted
            start = replace(start, visible=known, tiered=known < start.position.offset)
        self._drain.retry_if_disk_full(self.log.reset, start)
        self.producers.start_at(start)
        if self._machine is not None:
            self._machine.installed(start)
        self._driver.installed(start)
        self._drain.mark(self)

    def _leadership(self) -> None:
        """Report changes of leader and members, and fail the writes that this replica accepted before it lost its
        leadership."""
        raft = self.raft
        term = raft.leader_epoch
        if self._led_term >= 0 and not (raft.lead is not None and raft.lead.first_term <= self._led_term):
            self._led_term = -1
            self.doubted = False
            self._fail_waiting()
        elif 0 <= self._led_term < term and self._drain.fast_path is not None:
            self._drain.fast_path.leadership_lost(self)  # it knows one term, so Python responds to its requests
        if raft.lead is not None:
            self._led_term = term
        if raft.voters is not self._seen_voters:
            self._seen_voters = raft.voters
            self._listener.members_changed(self)
        if (term, raft.leader) != self._seen_leader:
            before, self._seen_leader = self._seen_leader, (term, raft.leader)
            self.led_before = self.led_before or raft.leader is not None
            self._listener.leader_changed(self, before)
            self.wake_readers()

    def _fail_waiting(self) -> None:
        """Fail all waiters for a commit or a confirmation, so that their clients retry at the next leader."""
        if self._drain.fast_path is not None:
            self._drain.fast_path.leadership_lost(self)
        self.appends.fail()
        self.start_agreement.fail()
        rounds, self._rounds = self._rounds, []
        for _, done in rounds:
            done.errback(NotLeading(f"{self.name} has a new leader"))

    def advance(self, commit: Position) -> None:
        raft = self._driver
        if self._machine is not None:
            self._machine.committed(commit)
        elif commit != raft.applied_end:
            raft.applied(commit)  # the log is all the state there is
        self.appends.advance(commit)
        if self._drain.fast_path is not None:
            self._drain.fast_path.commit_changed(self)
        if raft.start_goal and self.log.log_start < raft.start_goal <= raft.commit.offset:
            self._listener.start_lags(self)
        if self.start_agreement.waited_for:
            self.start_agreement.advance(raft)
        while self._rounds and self._rounds[0][0] <= raft.confirmed_round:
            self._rounds.pop(0)[1].callback(None)
        if self._watchers or self.commit_watchers:
            self.wake_readers()

    def wake_readers(self) -> None:
        """Call the watchers, because a read may have another result now."""
        for wake in [*self._watchers, *self.commit_watchers]:
            wake()

    # ── the next start ────────────────────────────────────────────────────────────────────────────────────────────────

    def save(self) -> None:
        """Write a checkpoint and a snapshot before a stop, so that the next start is quick."""
        self.log.committed(self.raft.commit)
        self.log.checkpoint()
        state = self.producers.encode()
        if state is not None:
            self.log.snapshots.save(self.log.end(), state)

    def save_soon(self, at_least: int) -> bool:
        """Save in the background, if `at_least` bytes came since the last time. True if that was begun.

        As many bytes must have come as the producers' state has.
        Otherwise a small log would cost many writes of a large state.
        """
        self.log.committed(self.raft.commit)
        at_least = max(at_least, self.producers.saved_bytes) if at_least else 0
        return self.log.checkpoint_soon(at_least, self.producers.encode)

    def close(self, save: bool = True) -> None:
        """Stop using the log; everything written and synced stays for the next start.
        `save`: write a checkpoint for that."""
        self.stopped = True
        self._listener.closing(self)
        self._fail_waiting()
        self.wake_readers()
        self.log.close(save)

    def _stop(self, error: NebulaError) -> None:
        self._drain.stop_replica(self, error)

    def _report_unrepairable(self) -> None:
        self._listener.found_corrupt(self)

    def free_memory(self) -> None:
        """Allow the memory of a closed replica to be freed with its last reference."""
        weaken_owner_references(self, self.members, self.appends, self.corruption, self.cold_reads)
        weaken_owner_references(self.raft, self._driver.following, self.raft.lead, self.raft.elector)
        weaken_owner_references(self.log, self.log.chain)


class Appends:
    """Accepts clients' batches on the leader, and acknowledges each when it is committed."""

    def __init__(self, replica: Replica, drain: Drain) -> None:
        self._replica = replica
        self._drain = drain
        self._peer_disks = drain.peer_disks
        self._waiters = CommitWaiters()
        self.strict = StrictWaiters()

    def append(self, batch: bytearray | memoryview, header: Header) -> Deferred[Offset]:
        """Append one checked batch; fires with its base offset once a majority has it on disk.

        :raises NotLeading: this replica does not lead (also the Deferred's failure when leadership is lost later).
        :raises ReplicasUnreachable: the topic asks for more durable voters than can be had; nothing was appended.
        :raises DiskFull: this node or a majority has no disk space; nothing was appended.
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

    def append_then(
        self, batch: bytearray | memoryview, header: Header, done: CommitCallback, followed: Followed | None = None
    ) -> None:
        """Append one checked batch; `done` (see `CommitWaiters`) may be called before this returns.
        Raises what `append` does.

        :param followed: see `RaftNode.propose`. The batches have no producer, and `header` covers the offsets of all.
        """
        replica, raft, waiters = self._replica, self._replica.raft, self._waiters
        lead = raft.lead
        if lead is None or lead.target is not None or replica.stopped:  # before sequence numbers
            raise NotLeading(f"{replica.name} is not led by this node")
        if replica.dormant and not replica.steady:
            replica.wake()
        if replica.min_durable > 1 and replica.is_strict:
            replica.wake()
            self.strict.admit(lead, replica.min_durable, replica.name)
            waiters = self.strict
        self._require_room(are_records=True)
        if self._peer_disks.full:
            self._peer_disks.require_space(replica, replica.min_durable)
        width = header.last_offset_delta + 1
        if header.producer_id < 0:
            end = raft.propose(batch, width, DATA, followed)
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
        (self._drain.accepted if waiters is self._waiters else self._drain.mark)(replica)
        waiters.wait(end, base, done)

    def _require_room(self, are_records: bool) -> None:
        """:raises DiskFull: this node cannot write a batch. Writes that wait for space are not in `producers` yet."""
        drain, replica = self._drain, self._replica
        if replica.short or (drain.space.full and not drain.has_room(replica, are_records, is_new=True)):
            raise DiskFull(f"the disk of the leader of {replica.name} is full; try again later")

    def end_transaction(self, batch: bytearray, done: CommitCallback) -> None:
        """Append the end of a producer's transaction (`nebula.records.control`); `done` is called at its commit.

        It waits for no more than a majority, and is exempt from back-pressure, because others wait for it.
        :raises NotLeading, DiskFull, InvalidProducerEpoch, CoordinatorFenced: nothing was appended.
        """
        replica, raft, producers = self._replica, self._replica.raft, self._replica.producers
        if raft.lead is None or raft.lead.target is not None or replica.stopped:
            raise NotLeading(f"{replica.name} is not led by this node")
        if not replica.steady:
            replica.wake()
        self._require_room(are_records=False)
        header, ended = read_header(batch), read_end(batch)
        producers.state.check_end(header, ended)
        end = raft.propose(batch, 1, TRANSACTION_END)
        producers.state.append(header, end, ended)
        producers.end = end
        self._drain.accepted(replica)
        self._waiters.wait(end, end.offset - 1, done)

    def when_committed(self, end: Offset, value: Offset, done: CommitCallback) -> None:
        """Call `done(value, None)` once the leader's records before `end` could be acknowledged."""
        replica = self._replica
        if not replica.leads:
            done(-1, NotLeading(f"{replica.name} is not led by this node"))
        elif end <= replica.commit.offset and not replica.is_strict:
            done(value, None)
        else:
            (self.strict if replica.is_strict else self._waiters).wait(replica.end, value, done)
            replica.touch()

    def wait(self, end: Position, done: CommitCallback) -> None:
        """Call `done` when a batch that the fast path has appended is committed."""
        self._waiters.wait(end, -1, done)

    @property
    def awaited(self) -> float:
        """The end offset of the first batch that has a waiter."""
        return self._waiters.row[0][0].offset if self._waiters.row else math.inf

    def fail(self) -> None:
        """Fail all pending writes: leadership is lost, and their clients retry at the next leader."""
        self._waiters.fail()
        self.strict.fail()

    def advance(self, commit: Position) -> None:
        """Acknowledge the writes before `commit`."""
        if self._waiters.row:
            raft = self._replica.raft
            if raft.lead is None or commit > raft.commit:  # acknowledgement rule 1
                role = self._replica.members.role
                raise InvariantBroken(f"a {role} with the commit {raft.commit} would acknowledge up to {commit}")
            self._waiters.advance(commit)
        if self.strict.row and self._replica.raft.lead is not None:
            self.strict.advance_durable(self._replica.raft.lead, self._replica.min_durable, commit)
