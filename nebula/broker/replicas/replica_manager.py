"""All replicas of a node. They are opened and deleted as the controller decides, and are ticked here."""

import random
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from heapq import nlargest
from itertools import chain, islice
from typing import Any

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from nebula.broker.disk.space import Room
from nebula.broker.process.memory_budget import MemoryBudget
from nebula.broker.replicas.activity import Activity
from nebula.broker.replicas.damaged import DamagedReplicas
from nebula.broker.replicas.drain import Drain
from nebula.broker.replicas.early_messages import EarlyMessages
from nebula.broker.replicas.environment import CONTROLLER, ReplicaEnvironment
from nebula.broker.replicas.log_checkpoints import CHECKPOINT_BYTES, LogCheckpoints
from nebula.broker.replicas.peer_disks import is_internal
from nebula.broker.replicas.presence import Presence
from nebula.broker.replicas.repair import Damage, Repairs, quarantine_cause
from nebula.broker.replicas.replica import Replica, ReplicaListener
from nebula.broker.replicas.replica_files import FileRemoval, IncompleteLog, NewLog, ReplicaFiles
from nebula.model import GroupID, NebulaError, NodeName, Term, TopicPartition, Voter
from nebula.raft import Ballot, RaftNode, RaftSettings
from nebula.raft.leader import majority_of
from nebula.raft.messages import PreVote
from nebula.records.retries import PREFIX as RETRY_PREFIX
from nebula.storage import BallotJournal, CorruptLog, NebulaLog
from nebula.storage.chain import Chain
from nebula.storage.disk import is_full
from nebula.storage.log import SEGMENT_BYTES

DORMANT_PAUSE = 1.25
"""Election timeouts that this process may pause before it doubts that it still leads its idle groups. Their followers
wait longer than that. Steady groups with traffic elect sooner, so they are doubted after any pause of more
than one timeout."""
AWAKE_PAUSE = 2.0
"""Election timeouts after which every group that is awake has held an election, if the other nodes are well."""
LATE_S, DELAY_CREDIT = 0.05, 0.8
"""A tick later than `LATE_S` shows that the node is behind with everything. Only the fraction `DELAY_CREDIT` of the
delay is discounted: if every tick is late, a dead leader must still be detected, though five times later.
"""
MANY_GROUPS, MANY_GROUPS_HEARTBEAT_FACTOR = 300, 4
"""With more than `MANY_GROUPS` groups awake, leaders send heartbeats `MANY_GROUPS_HEARTBEAT_FACTOR` times less often. A
thousand groups woken at once (they are new, or their node came back) must not load a busy machine so much that they
never become dormant again. Four heartbeats are less than half an election timeout.
"""
MAX_AWAKE_GROUPS = 1000
"""While more groups are awake, candidates wake no other: they ask again, in order.
Otherwise nodes that hardly get on with thousands of elections would have more and more of them."""
SAVED_FROM_BYTES, SAVED_AT_A_STOP = 1 << 14, 1000
"""A stop writes a checkpoint only where the next start would read more than this without one: reading less is quicker
than the checkpoint's three small files. And it writes at most so many, for supervisors kill a node that takes long: the
others are at most `CHECKPOINT_BYTES` behind, which costs the next start some milliseconds each."""
CLOSED_AT_ONCE = 200
"""The number of dormant replicas closed immediately on deletion.
The others only stop, and are closed when their files are removed."""
VISITED = 1000
"""Replicas per batch of `Replicas.visit`. They have not been used for a while, and each takes a few microseconds."""


def _room_to_create(tp: TopicPartition | None, name: str) -> Room:
    """The replicas of the coordinators and of retries are created on a full disk, so that new groups can start."""
    return Room.STATE if is_internal(tp) or name.startswith(RETRY_PREFIX) else Room.PRODUCERS


class Replicas(ReplicaListener):
    """All replicas of a node, by group and by name.

    Each replica reports to this object, which passes the report on to the listeners that the node's other
    parts registered.
    """

    log = Logger()

    def __init__(
        self,
        me: Voter,
        environment: ReplicaEnvironment,
        ballots: BallotJournal,
        drain: Drain,
        presence: Presence,
        settings: RaftSettings,
        confirmed_asleep: Callable[[Replica], Deferred[None]],
        doubt: Callable[[Iterable[Replica]], None],
        repairs: Repairs | None = None,
    ) -> None:
        """`confirmed_asleep`: see `DormantReads.confirmed`; `doubt`: see `UnconfirmedLeaders.doubt`."""
        self.me = me
        self._files = ReplicaFiles(environment, drain.journal)
        self._ballots = ballots
        for path in ballots.restored:
            self.log.critical(
                "NEB-1303 {path} was corrupt or missing, and has been restored from its copy. Check the disk.",
                path=path,
            )
        self.removal = FileRemoval(self._files, ballots, environment.clock)
        self._drain = drain
        self._presence = presence
        self._rng = environment.rng
        self._clock = environment.clock
        self._stirred = environment.stirred
        self._settings = settings
        self.groups: dict[GroupID, Replica] = {}
        self.active: dict[GroupID, Replica] = {}
        """Replicas that are ticked: all but the dormant ones."""
        self.activity = Activity(environment.clock)
        self._calm = settings
        self._crowded = replace(settings, heartbeat=settings.heartbeat * MANY_GROUPS_HEARTBEAT_FACTOR)
        self.by_name: dict[TopicPartition, Replica] = {}
        self.leading: dict[GroupID, TopicPartition] = {}
        """The partitions that are led here."""
        self._checkpoints = LogCheckpoints(self.groups, drain)
        self._damaged = DamagedReplicas(repairs)
        self.without_room: set[GroupID] = set()
        """Replicas that could not be opened because the disk was full. `AssignedReplicas.resume` opens them later."""
        self._newest: GroupID = 0
        """The highest group ID ever opened here.
        IDs only grow, so a higher one is new, and a missing lower one was deleted."""
        self._listeners: list[ReplicaListener] = []
        self._early = EarlyMessages()
        self._visits: deque[Callable[[], None]] = deque()
        self._confirmed_asleep = confirmed_asleep
        self._doubt = doubt
        self._repairs = repairs
        self._ticked = environment.clock()
        self.opening = False
        """This node has just started, and `reopen` is not through."""
        self.pauses = 0
        """The number of times that this process was found to have paused for an election timeout."""
        self._resumed_at: float | None = None
        self.afterwards = drain.afterwards
        """Defers calls that open or close replicas; see `Drain.afterwards`."""

    @contextmanager
    def together(self) -> Iterator[None]:
        """Replicas that are opened within become durable together, at the end. No message may leave before.

        If the disk fails, the node ends, and nothing that was opened within is carried out.
        """
        try:
            with self._files.together():
                yield
        except OSError as error:
            self._drain.disk_failed(error)

    def open(
        self,
        group: GroupID,
        name: str,
        voters: tuple[Voter, ...] | None,
        tp: TopicPartition | None,
        segment_bytes: int,
        term: Term = 0,
    ) -> Replica:
        """Open a replica, or create it with `voters` as its group's first members.

        :raises IncompleteLog: there is none, and no `voters` were given.
        :param term: the first leader of a new group gets a higher one,
            so that clients follow it from a deleted topic of the name.
        """
        if group in self.groups:
            replica = self.groups[group]
            replica.configure(segment_bytes=segment_bytes, min_durable=replica.min_durable, caching=replica.caching)
            return replica
        self.removal.finish(group)
        log = self._files.open(group, name, voters, segment_bytes)
        if tp is not None:
            log.chain.stagger(tp.partition)
        term, voted_for = self._ballots.ballots.get(group, (term, None))
        raft = RaftNode(
            self.me,
            group,
            log,
            Ballot(term, voted_for),
            random.Random(self._rng.random()),
            self._clock(),
            self._settings,
            log.quarantine,
            log.former_end_unknown,
        )
        if log.quarantine is not None and not log.returned:
            self.log.critical(
                "NEB-1303 {name}: {cause}. {next}",
                name=name,
                cause=quarantine_cause(log),
                next="There is no other replica to compare it with."
                if raft.voters == (self.me,)
                else (
                    "This replica counts toward no majority that could elect a shorter log, until a leader has resent "
                    "the missing records."
                ),
            )
        try:
            replica = Replica(group, name, raft, log, self._drain, self, tp)
        except CorruptLog:  # it reads older batches than the log's recovery does
            self._repair_unopened(group, name, log)
            raise
        self.groups[group] = self.active[group] = replica
        self._damaged.opened(replica)
        self._newest = max(self._newest, group)
        self._early.forget_before(group)
        if tp is not None:
            self.by_name[tp] = replica
        self._stirred()
        self.opened(replica)
        for sender, message in self._early.take(group):
            replica.step(sender, message)
        if raft.voters == (self.me,):
            raft.campaign()  # the only voter need not wait
        return replica

    def _repair_unopened(self, group: GroupID, name: str, log: NebulaLog) -> None:
        """Close a log that was found corrupt while its replica was being opened,
        and repair it if it has other replicas."""
        repairs = self._repairs if group != CONTROLLER and not log.is_alone else None
        try:
            log.note_corruption()
        finally:
            log.close(save=False)
        if repairs is not None:
            repairs.begin(group, name, *self._files.to_repair(group, name))

    def try_open(
        self,
        group: GroupID,
        name: str,
        voters: tuple[Voter, ...] | None,
        tp: TopicPartition | None,
        segment_bytes: int,
        term: Term = 0,
    ) -> Replica | None:
        """Open a replica like `open`. If that fails, log it once and return None; the other replicas continue.

        A replica under repair is opened when the repair is done. On a full disk a replica waits for space.
        """
        if self._repairs is not None and group in self._repairs:
            return None
        if self._drain.space.room < _room_to_create(tp, name) and not self._files.exist(group, name):
            self._wait_for_space(group, name)
            return None
        try:
            replica = self.open(group, name, voters, tp, segment_bytes, term)
        except (NebulaError, OSError) as error:
            if is_full(error):
                self._wait_for_space(group, name, error)
            elif self._damaged.closed.get(group) != (damage := Damage(name, "closed", str(error))):
                self._damaged.closed[group] = damage
                self.log.critical(
                    "NEB-1304 {name}: this replica cannot be opened: {error}. {next}",
                    name=name,
                    error=error,
                    next="It will be repaired from the other replicas."
                    if self._repairs and group in self._repairs
                    else (
                        "Its files are left unchanged, and the node continues without it. "
                        "`nebula log dump` shows the readable records."
                    ),
                )
            return None
        self.without_room.discard(group)
        return replica

    def _wait_for_space(self, group: GroupID, name: str, error: BaseException | None = None) -> None:
        if error is not None:
            self._drain.space.ran_out(error)  # the disk must be watched for free space
        if not self.without_room:
            self.log.warn(
                "{name}: no disk space for this replica's files. "
                "It and any other affected replicas will be opened once "
                "space is freed",
                name=name,
            )
        self.without_room.add(group)

    def can_create_soon(self, group: GroupID, name: str) -> bool:
        """Whether `open` would create the replica's log, and `create_soon` can do that before."""
        is_busy = group in self.removal or (self._repairs is not None and group in self._repairs)
        return not (group in self.groups or is_busy or self._drain.space.full) and self._files.is_absent(group, name)

    def create_soon(self, logs: Sequence[NewLog], done: Callable[[], None]) -> None:
        """Create logs in the background, and call `done` when they may be opened. None may be opened before."""
        drain = self._drain
        self._files.create_soon(
            logs, lambda error: drain.afterwards(done) if error is None else drain.disk_failed(error)
        )

    def on_disk(self, group: GroupID, name: str) -> bool:
        """Whether this node has a log of `group`, open or not."""
        return self._files.exist(group, name)

    def reopen(self) -> Iterator[GroupID]:
        """After a start, open every replica whose files are here: one with each step.

        Their creation was committed once, and their elections need not wait for the controller's.
        If a topic was deleted meanwhile, its replicas go when that is applied, open or not.
        """
        self.opening = True
        for group, tp in self._files.here():
            if group not in self.groups and group not in self.removal:
                with suppress(IncompleteLog):
                    self.try_open(group, str(tp), None, tp, SEGMENT_BYTES)
            yield group
        self.opening = False

    def delete(self, *groups: GroupID) -> None:
        """Close these replicas and delete their files: they are not this node's any more.
        Of many, some files go a little later.

        This happens after the drain's work of this turn, because the command that deletes a topic is applied in
        the middle of it.
        """

        def delete() -> None:
            for number, group in enumerate(groups):
                self._delete(group, number < CLOSED_AT_ONCE)
            self.removal.tick()

        self._drain.afterwards(delete)

    def forget(self, groups: Iterable[GroupID]) -> None:
        """Drop this node's ballots in deleted groups, whose ids are never used again.

        The ballots of a group that only moved away are kept permanently: it may come back.
        """
        self._drain.afterwards(lambda: self.removal.forget(groups))

    def _delete(self, group: GroupID, at_once: bool) -> None:
        if self._repairs is not None:
            self._repairs.forget(group)
        replica = self.groups.pop(group, None)
        self._damaged.closed.pop(group, None)
        self.without_room.discard(group)
        has_requests = replica is not None and replica.leads and replica.commit < replica.end
        if replica is not None:
            self.active.pop(group, None)
            self._unname(replica)
            replica.stopped = True
            self._drain.detach(replica)
        self.removal.add(group, replica)
        if replica is not None and (at_once or not replica.dormant or has_requests):
            self.removal.close(group)

    def held(self) -> list[GroupID]:
        """The groups with data on this node: open replicas, and the files of those that are corrupt or
        could not be opened."""
        return sorted(group for group in self._files.groups() | self.groups.keys() if group not in self.removal)

    def sweep(self, kept: set[GroupID], below: GroupID) -> None:
        """Delete every replica, open or half deleted, of the groups under `below` that are not in `kept`."""
        self.delete(*(group for group in sorted((self._files.groups() | self.groups.keys()) - kept) if group < below))
        self.forget([group for group in self._ballots.ballots if group < below and group not in kept])

    def step(self, sender: Voter, group: GroupID, message: Any) -> None:
        """Handle a peer's message. If the group's creation is not applied here yet, the message waits for it."""
        self.step_down_after_pause()
        replica = self.groups.get(group)
        if replica is not None:
            if replica.dormant and type(message) is PreVote and len(self.active) > MAX_AWAKE_GROUPS:
                return
            self._drain.call_replica(replica, replica.step, sender, message)
        elif group > self._newest:
            self._early.keep(sender, group, message)

    def step_down_after_pause(self) -> bool:
        """Notice that this process did not run for a while (SIGSTOP, a paused machine).
        Call this before handling any input.

        After an election timeout another node may lead what was led here (durability rule 6). Where that is likely,
        this node steps down, and refuses the requests that were queued meanwhile like any late request. Where it is
        not, the others are asked first: a busy machine has such pauses, and elections of all that it leads would
        be the next one.

        Returns whether there was a pause; if so, all replicas have been ticked.
        """
        now, timeout = self._clock(), self._settings.election_timeout
        pause = now - self._ticked
        if pause <= timeout:
            return False
        self.pauses, self._resumed_at = self.pauses + 1, now
        self.log.warn("this process was paused for {seconds:.1f} s: its partitions may have new leaders", seconds=pause)
        if pause < AWAKE_PAUSE * timeout:
            led = [replica for replica in self.active.values() if replica.leads]
            for replica in led:
                replica.raft.resume(now, heard=True)
            self._doubt(led)
        if pause >= DORMANT_PAUSE * timeout:
            self._doubt(self.dormant())
        else:
            self._doubt(self.activity.steady_with_traffic(pause))
        self.tick(pause)
        return True

    def has_resumed_within(self, seconds: float) -> bool:
        """Whether a pause of this process has ended in the last `seconds`."""
        return self._resumed_at is not None and self._clock() - self._resumed_at <= seconds

    @property
    def paused_after(self) -> float:
        """The time from which on `step_down_after_pause` finds a pause, unless there is a tick before."""
        return self._ticked + self._settings.election_timeout

    def tick(self, late: float = 0.0) -> None:
        """Tick all replicas that are awake.

        :param late: by how many seconds this tick comes later than it was due. This node did not listen in that time,
            so it is no evidence against a leader. On a busy machine such elections would make it busier still.
        """
        self._pace()
        if self.removal:
            self._drain.afterwards(self.removal.tick)
        if late > LATE_S:
            for replica in self.active.values():
                replica.raft.allow_for_delay(DELAY_CREDIT * late)
        now = self._ticked = self._clock()
        self.removal.free_memory(now)
        self._checkpoints.begin_next()
        if self._visits:
            self._visits.popleft()()
        for replica in list(self.active.values()):
            self._drain.call_replica(replica, replica.tick, now)

    @property
    def is_changing(self) -> bool:
        """Whether replicas are being opened or visited, or files are being deleted."""
        return self.opening or bool(self.removal or self._visits)

    @property
    def disk_full(self) -> bool:
        """Whether the disk is full, so that this node's replicas accept no records."""
        return self._drain.space.full

    @property
    def crowded(self) -> bool:
        """Whether so many groups are awake that no more should be woken now."""
        return self._settings is self._crowded

    def _pace(self) -> None:
        wanted = self._crowded if len(self.active) > MANY_GROUPS else self._calm
        if wanted is not self._settings:
            self._settings = wanted
            for group, replica in self.active.items():
                if group != CONTROLLER:
                    replica.raft.use_settings(wanted)

    def visit(self, call: Callable[[list[Replica]], None], then: Callable[[], None] = lambda: None) -> None:
        """Call `call` with all replicas, lot by lot: with the first one now, and with the others in the next
        ticks. `then` follows."""

        def lot(first: int) -> None:
            call([replica for replica in rows[first : first + VISITED] if not replica.stopped])
            if first + VISITED >= len(rows):
                then()

        rows = list(self.groups.values())
        self._visits.extend(partial(lot, first) for first in range(VISITED, len(rows), VISITED))
        if self._visits:
            self._stirred()
        lot(0)

    def dormant(self) -> list[Replica]:
        """Replicas that sleep: they are not ticked."""
        return [replica for group, replica in self.groups.items() if group not in self.active]

    def wake(self, groups: Iterable[GroupID]) -> None:
        """Wake this node's replicas of these groups."""
        for group in groups:
            if group in self.groups:
                self.groups[group].wake()

    def advance(self, replica: Replica) -> None:
        """Apply a replica's new commit at once. Unlike a pass of the drain, this keeps it on the fast path."""
        self._drain.call_replica(replica, replica.advance, replica.commit)

    # ── what replicas report ────────────────────────────────────────────────────────────────────────────────────────

    def limit_responses(self, memory: MemoryBudget) -> None:
        """Let the queues' reads of large batches wait for this memory."""
        self._drain.response_memory = memory

    def listen(self, listener: ReplicaListener) -> None:
        """Add a listener for all replicas. Listeners are called in the order in which they were added."""
        self._listeners.append(listener)

    def opened(self, replica: Replica) -> None:
        for listener in self._listeners:
            listener.opened(replica)

    def closing(self, replica: Replica) -> None:
        for listener in self._listeners:
            listener.closing(replica)

    def leader_changed(self, replica: Replica, before: tuple[Term, Voter | None]) -> None:
        self._stirred()
        self.leading.pop(replica.group, None)
        if replica.leads and replica.tp is not None:
            self.leading[replica.group] = replica.tp
        for listener in self._listeners:
            listener.leader_changed(replica, before)

    def members_changed(self, replica: Replica) -> None:
        for listener in self._listeners:
            listener.members_changed(replica)

    def start_lags(self, replica: Replica) -> None:
        for listener in self._listeners:
            listener.start_lags(replica)

    def appended(self, replica: Replica) -> None:
        self.activity.appended(replica)

    def found_corrupt(self, replica: Replica) -> None:
        if self.has(replica):
            self._damaged.open[replica] = None

    def rested(self, replica: Replica) -> None:
        self.active.pop(replica.group, None)

    def woken(self, replica: Replica) -> None:
        if self.groups.get(replica.group) is replica:
            leader = replica.raft.leader
            replica.raft.use_settings(self._settings)
            replica.raft.resume(self._clock(), leader is not None and self._presence.lives(leader))
            self.active[replica.group] = replica
            self._stirred()

    def confirmed_asleep(self, replica: Replica) -> Deferred[None] | None:
        return self._confirmed_asleep(replica)

    def has(self, replica: Replica) -> bool:
        """Whether `replica` still belongs to this node."""
        return self.groups.get(replica.group) is replica

    def damaged(self) -> Iterator[Damage]:
        """The replicas that are closed, corrupt or being repaired."""
        return iter(self._damaged)

    def count_corrupt(self) -> int:
        """The number of `damaged` replicas."""
        return sum(1 for _damage in self.damaged())

    def suspect(self, node: NodeName) -> None:
        """There is evidence that `node`'s process is gone: the groups that it led may begin a pre-vote early.

        Sleeping groups are left to `dormancy.py`.
        """
        self._stirred()
        for replica in list(self.active.values()):
            leader = replica.raft.leader
            if leader is not None and leader.node == node:
                self.suspect_leader(replica)

    def suspect_leader(self, replica: Replica) -> None:
        """Followers stand in turns that begin now.
        By the time of a calm node's last tick all of them would be due at once."""
        self._stirred()
        if not replica.dormant:
            self._drain.call_replica(replica, replica.tick, self._clock())
        replica.suspect_leader()

    def begin_elections(self, connected: Callable[[Voter], bool], partitions: Iterable[Replica] | None = None) -> None:
        """After connecting to a peer, begin elections without waiting for a timer,
        in groups that have had no leader since this node's start.

        Only the group's preferred leader campaigns.
        This costs no more than a pre-vote, which every node with a live leader refuses.
        """
        for replica in list(self.active.values()) if partitions is None else partitions:
            raft = replica.raft
            if replica.first_choice and raft.leader is None and not (replica.led_before or replica.dormant):
                reached = sum(1 for voter in raft.voters if voter == self.me or connected(voter))
                if reached >= majority_of(len(raft.voters)):
                    raft.campaign()

    def resume(self) -> None:
        """Resume the writes that waited for disk space. (`AssignedReplicas.resume` opens what could not be opened.)"""
        if self.without_room:
            self.log.info("opened {count} replicas that were waiting for disk space", count=len(self.without_room))
        for replica in self.groups.values():
            self._drain.mark(replica)

    def hand_over(self, able: Callable[[Voter], bool] = lambda _voter: True, limit: int | None = None) -> int:
        """Transfer leaderships, or `limit` of them, to the voter that is furthest along,
        of those that are `able` to lead. Groups that are awake come first, then those with traffic.

        Returns how many of them this node still has. A transfer that is in progress continues.
        """
        asleep = (replica for replica in self.groups.values() if replica.dormant)
        in_order = dict.fromkeys(chain(self.active.values(), self.activity.steady_with_traffic(), asleep))
        led = (replica for replica in in_order if replica.serving)
        heirs = ((replica, [v for v in replica.members.voters if v != self.me and able(v)]) for replica in led)
        rows = list(islice((row for row in heirs if row[1]), limit))
        for replica, others in rows:
            if not replica.members.transferring:
                replica.members.transfer(max(others, key=replica.members.progress))
        return len(rows)

    def checkpoint(self, at_least: int = CHECKPOINT_BYTES, *, spread: bool = False) -> None:
        """Write checkpoints of a few replicas to which `at_least` bytes came since the last one;
        the others have their turn later. With `spread`, one of them is begun in each of the next ticks."""
        try:
            self._files.sync_marks()
            self._ballots.add_copy()
        except OSError as error:
            return self._drain.disk_failed(error)
        self._checkpoints.choose(at_least)
        if not spread:
            self._checkpoints.begin_all()

    def find_chain(self, group: GroupID) -> Chain | None:
        """Return the segments of a replica with the fast path's progress; None unless it is open."""
        replica = self.groups.get(group)
        return replica.log.chain if replica is not None and not replica.stopped else None

    def write_marks(self) -> None:
        """Write the marks that have moved, without a sync."""
        try:
            self._files.write_marks()
        except OSError as error:
            self._drain.disk_failed(error)

    def give_up(self, replica: Replica, error: NebulaError) -> None:
        """Stop a replica after corruption or a broken invariant. The other replicas continue without it."""
        if not self.has(replica):
            return  # deleted meanwhile
        repairs = self._repairs if isinstance(error, CorruptLog) and replica.group != CONTROLLER else None
        self.log.critical(
            "NEB-1304 {name}: this replica has failed and is stopped: {error}. The other replicas keep running. "
            "{next}: the whole log is then verified, and corrupt parts are fetched from the other replicas.",
            name=replica.name,
            error=error,
            next="Restart this node" if repairs is None else "It will be repaired",
        )
        self.groups.pop(replica.group, None)
        self.active.pop(replica.group, None)
        self._unname(replica)
        self._damaged.closed[replica.group] = Damage(replica.name, "closed", str(error))
        if isinstance(error, CorruptLog):
            self._drain.retry_if_disk_full(replica.log.note_corruption)  # only now is its end final
        self._drain.retry_if_disk_full(replica.log.finish_truncation)
        self._drain.retry_if_disk_full(replica.log.chain.fence)  # a repair may cut the log
        replica.close()
        if repairs is not None:
            group = replica.group
            repairs.begin(group, replica.name, *self._files.to_repair(group, replica.name))

    def _unname(self, replica: Replica) -> None:
        tp = replica.tp
        self.leading.pop(replica.group, None)
        self._damaged.open.pop(replica, None)
        self.activity.forget(replica)
        if tp is not None and self.by_name.get(tp) is replica:  # else another topic has the name by now
            del self.by_name[tp]

    def close(self) -> None:
        """Write the checkpoints that are worth it, durable by one sync for all of them, and close the replicas."""
        due = (replica for replica in self.groups.values() if replica.log.behind_checkpoint >= SAVED_FROM_BYTES)
        with suppress(OSError), self.together():  # the disk has failed or is corrupt; the next start will detect that
            for replica in nlargest(SAVED_AT_A_STOP, due, key=lambda replica: replica.log.behind_checkpoint):
                with suppress(OSError, CorruptLog):
                    replica.save()
        for replica in self.groups.values():
            replica.close(save=False)
        self.removal.close_all()
        self._files.close()
