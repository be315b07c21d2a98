"""Replica: this node's member of one Raft group, with its log, its producers' state, and the calls that wait for it.

Every partition has a group, and so has the controller (group 0). Clock, disk, links and sync rounds come from outside: the simulator
runs this class unchanged.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from nebula.broker.process.counters import Traffic
from nebula.broker.process.reactor import loosen
from nebula.broker.replicas.appends import Appends
from nebula.broker.replicas.drain import Drain
from nebula.broker.replicas.listener import ReplicaListener, StateMachine
from nebula.broker.replicas.members import Members
from nebula.broker.replicas.replica_producers import ReplicaProducers
from nebula.cluster.admission import NOTHING_KNOWN, Admission
from nebula.cluster.topics import INTERNAL
from nebula.model import Buffer, GroupID, NebulaError, NotLeading, Offset, Position, Term, TopicPartition, Voter
from nebula.raft import RaftNode
from nebula.raft.messages import Append, AppendReply, HeartbeatReply
from nebula.records.control import without_voters
from nebula.records.entries import Entry
from nebula.storage import DamagedLog, NebulaLog
from nebula.storage.disk import is_full


class Replica:
    """Clients' calls use `append` (see `appends.py`) and `read`; the drain calls `carry_out`."""

    def __init__(
        self, group: GroupID, name: str, raft: RaftNode, log: NebulaLog, drain: Drain,
        listener: ReplicaListener | None = None, place: TopicPartition | None = None,
    ) -> None:  # fmt: skip
        self.group = group
        self.name = name
        self.place = place
        """Which partition of which topic it is; None for the controller."""
        self.raft = raft
        """For this wing alone: others use the properties and verbs below, and `members`. A test checks that."""
        self.log = log
        self._drain = drain
        self._listener = listener or ReplicaListener()
        self._machine: StateMachine | None = None
        self.unusual = True
        """Something else has happened than the events of `StraightLane`, or is waited for: the drain has to look at everything."""
        self.lane = StraightLane(self, drain)
        self.members = Members(self)
        self.appends = Appends(self, drain)
        self.append, self.append_then = self.appends.append, self.appends.append_then
        """The methods themselves, without a call in between: every publish comes this way."""
        self.start_agreement = LogStartAgreement()
        self.min_durable = 1
        """The topic's min.insync.replicas. A publish is answered once as many voters, and a majority, have it on disk."""
        self._watchers: dict[Callable[[], None], None] = {}
        self._rounds: list[tuple[int, Deferred[None]]] = []
        self._led_term = -1
        self.produced = Traffic()
        self.fetched = Traffic()
        self._seen_leader: tuple[int, Voter | None] = (0, None)
        self._seen_voters = raft.members.voters
        self.dormant = False
        """The group sleeps, by agreement of its members, and is not ticked. `wake` comes before anything else that happens to it."""
        self.doubted = False
        """This replica led, and the group may have another leader by now (`host.py`)."""
        self.first_choice = False
        """This replica should lead if no other does."""
        self.led_before = False
        """The group has had a leader since this node's start. From then on Raft alone decides about elections."""
        self.stopped = False
        """Broken, deleted, or closed with its node: it takes part in nothing any more."""
        self._damage = DamageReports(self, drain)
        self.damaged = self._damage.found
        self.caching = False
        """The topic has write.caching: a batch counts as persisted once it is in a majority's page caches."""
        self.short = False
        """Entries wait in memory for room on the disk."""
        self.producers = ReplicaProducers(log, drain.level)
        self.admission = NOTHING_KNOWN
        """What the topic let in at the latest publish; `admit` reads it anew after a change of configs."""

    # ── what clients use ────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def high_watermark(self) -> Offset:
        """First offset that consumers may not read: it is not committed or, on a full disk, not yet in this replica's log."""
        return self.raft.commit.offset if not self.short else min(self.raft.commit, self.log.end()).offset

    @property
    def records_end(self) -> Offset:
        """Where the last record ends that consumers may read. Membership changes may follow, and nobody waits for those."""
        end = self.high_watermark
        for place, _voters, _learners in reversed(self.log.outline.configs[1:]):
            end -= place.offset == end
        return end

    @property
    def log_start(self) -> Offset:
        """First offset that consumers may read: where the furthest of all replicas' logs is known to begin."""
        return max(self.log.log_start, min(self.raft.start_goal, self.high_watermark))

    @property
    def commit(self) -> Position:
        """Where the committed part of the log ends."""
        return self.raft.commit

    @property
    def end(self) -> Position:
        """Where the log ends, with what is not yet written or committed."""
        return self.raft.end()

    @property
    def term(self) -> Term:
        return self.raft.term

    @property
    def leader(self) -> Voter | None:
        """Who leads the group in this term, as far as this replica knows."""
        return self.raft.leader

    @property
    def leads(self) -> bool:
        return self.raft.lead is not None and not self.stopped

    @property
    def deposed(self) -> bool:
        """This replica led, does not lead any more, and nobody was told yet."""
        return self._led_term >= 0 and self.raft.lead is None

    @property
    def elected(self) -> bool:
        """This replica leads, and its own marker is committed and applied."""
        return self.raft.serving and not self.stopped

    @property
    def serving(self) -> bool:
        """This replica may answer reads (durability rule 6): it was elected, and there is no reason to doubt that it leads still."""
        return self.raft.serving and not self.stopped and not self.doubted

    def read(self, offset: Offset, max_bytes: int, below: Offset | None = None) -> list[Buffer]:
        """Read whole batches for clients, from the one that holds `offset` up to `below`, or else the high watermark.

        :raises DamagedLog, OSError: they cannot be read. Pass the error to `damaged`.
        """
        chunks = self.log.read_records_at(offset, max_bytes, self.high_watermark if below is None else below)
        if chunks:
            self.fetched.add(self.log.read_to - offset, sum(map(len, chunks)))
            if self.log.outline.configs[-1][0].offset > offset:  # members have changed behind `offset`, which is rare
                return [part for chunk in chunks for part in without_voters(chunk)]
        return chunks

    def confirmed(self) -> Deferred[None]:
        """Fires when a heartbeat round begun now has shown that this node still leads; fails with NotLeading."""
        if not self.elected:
            raise NotLeading(f"{self.name} is not served by this node yet")
        asleep = self._listener.confirmed_asleep(self) if self.dormant else None
        if asleep is not None:
            return asleep
        self.wake()
        done: Deferred[None] = Deferred()
        self._rounds.append((self.raft.confirm(), done))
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
        self.raft.follow_start(before)
        self._drain.mark(self)
        return done

    def watch(self, wake: Callable[[], None]) -> None:
        """Call `wake` whenever the high watermark moves or leadership changes."""
        self._watchers[wake] = None
        if self._drain.lanes is not None:
            self._drain.lanes.heed(self)

    @property
    def awaited(self) -> float:
        """The offset whose commit somebody in Python waits for first."""
        return 0 if self._watchers or self.raft.announce_commits else self.appends.awaited

    def unwatch(self, wake: Callable[[], None]) -> None:
        self._watchers.pop(wake, None)

    # ── what other wings set ────────────────────────────────────────────────────────────────────────────────────────

    def configure(self, *, segment_bytes: int, min_durable: int, caching: bool) -> None:
        """Follow the topic's configs. What write.caching may have lost stays possible until the next start."""
        changed = (self.log.segment_bytes, self.min_durable, self.caching) != (segment_bytes, min_durable, caching)
        self.log.segment_bytes, self.min_durable, self.caching = segment_bytes, min_durable, caching
        self.raft.may_lose = self.raft.may_lose or caching
        if changed:
            self._drain.mark(self)

    def prefer(self, first: bool) -> None:
        """Is this replica the one that should lead, if nobody does?"""
        self.first_choice = first

    def admit(self, configs: Mapping[str, str]) -> Admission:
        """Read what the topic lets in from its configs, and remember it in `admission` until they change."""
        self.admission = Admission.of(configs)
        if self.place is not None and self.place.topic in INTERNAL:  # the generic way refuses it
            self.admission = self.admission._replace(plain=False)
        return self.admission

    def drive(self, machine: StateMachine) -> None:
        """Let `machine` follow what is committed. Its followers hear of each commit at once: they answer from what they applied."""
        self._machine, self.unusual = machine, True
        self._drain.recall(self)
        self.raft.announce_commits = True

    @property
    def applied(self) -> Position:
        """How far the state machine is."""
        return self.raft.applied_end

    def applied_to(self, place: Position) -> None:
        """The state machine has applied all before `place`."""
        self.raft.applied(place)

    # ── the log's upkeep ────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def start_goal(self) -> Offset:
        """Where the group wants the log to begin for consumers."""
        return self.raft.start_goal

    def follow_start(self, start: Offset) -> None:
        """Let the group's logs begin at `start` for consumers; this replica leads."""
        self.raft.follow_start(start)

    @property
    def compacted(self) -> Offset:
        """Every replica of the group is known to have compacted all before this offset."""
        lead = self.raft.lead
        return min(self.raft.commit.offset, lead.settled if lead is not None else self.raft.settled)

    @property
    def cuts(self) -> int:
        """How often a part of the log was given up since it was opened: what was read before may be something else now."""
        return self.raft.cuts

    # ── what the node feeds in ──────────────────────────────────────────────────────────────────────────────────────

    def rest(self) -> None:
        """Let the replica sleep: it is not ticked until something happens (see `dormancy.py`)."""
        if not self.dormant:
            self.dormant = self.unusual = True
            self._drain.recall(self)
            self._listener.rested(self)

    def wake(self) -> None:
        """Wake the replica: it is ticked again."""
        if self.dormant:
            self.dormant = False
            self._listener.woken(self)

    @property
    def busy(self) -> bool:
        """A call waits for this replica, or its log must move its start: it may not sleep."""
        lags = self.log.log_start < min(self.raft.start_goal, self.high_watermark)
        return bool(lags or self._rounds or self.appends.waiting or self.start_agreement.waited_for)

    def step(self, sender: Voter, message: Any) -> None:
        self._drain.recall(self)
        if self.dormant:
            if type(message) is HeartbeatReply:  # of the last heartbeat before all agreed to rest
                return self.raft.step(sender, message)
            self.wake()
        if type(message) is AppendReply:
            return self.lane.acknowledged(sender, message)
        if type(message) is Append and message.run.size:
            if self._drain.shut(self):
                return  # it would wait for room in memory, some MiB for each of thousands of partitions; the leader sends it again
            if self.lane.follow(sender, message):
                return
        self.raft.step(sender, message)
        self._drain.mark(self)

    def tick(self, now: float) -> None:
        self.raft.tick(now)
        if self.raft.has_ready() or self._rounds or self.appends.strict or self.deposed:
            self._drain.mark(self)

    def suspect_leader(self) -> None:
        self.wake()
        self.raft.suspect_leader()
        self._drain.mark(self)

    def step_down(self) -> None:
        """Lead no more. A replica that sleeps goes on sleeping."""
        self.raft.become_follower(self.raft.term, None)
        self._look_asleep()

    def touch(self) -> None:
        """Let the drain look at this replica this turn. Needed after asking something of Raft directly."""
        self.wake()
        self._drain.mark(self)

    def led_by(self, leader: Voter, term: Term) -> None:
        """`leader` says that it leads the group, and nothing else: a replica that sleeps goes on sleeping."""
        self.raft.follow(leader, term, self.raft.commit, self.raft.start_goal)
        self._look_asleep()

    def _look_asleep(self) -> None:
        """Let the drain look at this replica this turn, without waking it."""
        self.unusual = True
        self._drain.look(self)

    def persisted(self, end: Position, cuts: int) -> None:
        """The log is on disk up to `end`, as it was written after `cuts` cuts.

        If the log was cut since, `end` may be in it again by a later write, whose own sync round is still to come.
        """
        if cuts != self.raft.cuts:
            return
        self.log.synced(end, self.raft.commit)
        self.cached(end)

    def cached(self, end: Position) -> None:
        """The log is in the page cache up to `end`, which is enough for a topic with write.caching."""
        self._drain.recall(self)
        self.raft.persisted(end)
        self.lane.counted()

    def ballot_persisted(self, ballot: Any) -> None:
        self.raft.ballot_persisted(ballot)
        self._look_asleep()

    def begin_at(self, place: Position, visible: Offset, producers: bytes, snapshot: bytes) -> None:
        """Let the log begin at `place`, and for consumers at `visible`. This is durable when the call returns.

        :param place: committed and applied. :param snapshot: the state machine's state there.
        """
        start = replace(self.log.record_at(place, visible, producers), snapshot=snapshot)
        self._drain.with_room(self.log.delete_before, start)
        self.began(place)

    def began(self, place: Position) -> None:
        """Report that the log durably begins at `place`."""
        self.raft.log_starts(place)
        if self.raft.lead is not None:
            self.raft.lead.beat_now = True  # the followers are to hear of it
        self._drain.mark(self)

    def found_no_room(self) -> bool:
        """Report that a small file found no room. True if the ballast was given up for it, so that another try makes sense."""
        full = self._drain.space.full
        self._drain.space.ran_out()
        return not full

    def roll(self) -> bool:
        """Begin a new segment, so that retention can delete the old one. That may be what makes room on a full disk.

        False while entries that Raft has accepted are not yet written, and if there is no room even for this.
        """
        if self.raft.end() != self.log.end():
            return False
        self._drain.recall(self)
        try:
            self._drain.with_room(self.log.roll)
        except OSError as error:
            if not is_full(error):
                raise
            return False
        return True

    # ── the drain ───────────────────────────────────────────────────────────────────────────────────────────────────

    def carry_out(self, drain: Drain) -> None:
        """Carry out what Raft asks for, in the order of its contract (see `drain.py`)."""
        if not self.unusual and self.lane.carry_out():
            return
        self.unusual = False
        self.appends.close_run()
        # What a leader takes counts for its producers at once. Deposed in the same turn, it may lose it before it is written,
        # and then nothing of the log is cut.
        lost = self.raft.lead is None and not self.raft.tail.contains(self.producers.end)
        ready = self.raft.ready(write=not drain.shut(self))
        for to, message in ready.messages:
            drain.send(to, self.group, message)
        if ready.ballot is not None:
            drain.ballot(self, ready.ballot)
        if ready.reset is not None:
            self._install(ready.reset)
        if ready.lost is not None:
            self._damage.lost(*ready.lost)
        if ready.truncate is not None:
            drain.with_room(self.log.truncate, ready.truncate)
        if ready.truncate is not None or lost:
            self.producers.rebuild()
        if ready.entries:
            self.write(ready.entries, drain)
        self.short = bool(self.raft.tail.entries)
        self._leadership()
        self.advance(ready.commit if not self.short else min(ready.commit, self.log.end()))
        waits = self._rounds or self.appends.strict or self.start_agreement.waited_for
        self.unusual = bool(self.unusual or self.short or self._machine or waits)

    def write(self, entries: list[Entry], drain: Drain) -> None:
        """Write entries that Raft has accepted. Those that find no room are pending again."""
        try:
            self.log.append(entries)
        except OSError as error:
            if not is_full(error):
                raise
            drain.space.ran_out(error)
            self.raft.tail.put_back(entries)
            entries = [entry for entry in entries if entry.end <= self.log.end()]
            if not entries:
                return
        self.producers.wrote(entries)
        drain.written(self, entries[-1].end, sum(len(e.data) for e in entries))

    def _install(self, start: Any) -> None:
        self._drain.with_room(self.log.reset, start)
        self.producers.start_at(start)
        if self._machine is not None:
            self._machine.installed(start)
        self.raft.installed(start)
        self._drain.mark(self)

    def _leadership(self) -> None:
        """Report changes of leader and members, and fail the publishes that this replica accepted as leader of an earlier term."""
        raft = self.raft
        if self._led_term >= 0 and not (raft.lead is not None and raft.term == self._led_term):
            self._led_term = -1
            self.doubted = False
            self._fail_waiting()
        if raft.lead is not None:
            self._led_term = raft.term
        if raft.members.voters is not self._seen_voters:
            self._seen_voters = raft.members.voters
            self._listener.members_changed(self)
        if (raft.term, raft.leader) != self._seen_leader:
            before, self._seen_leader = self._seen_leader, (raft.term, raft.leader)
            self.led_before = self.led_before or raft.leader is not None
            self._listener.leader_changed(self, before)
            self._wake()

    def _fail_waiting(self) -> None:
        """Fail all calls that wait for a commit or a confirmation: their clients ask the next leader."""
        if self._drain.lanes is not None:
            self._drain.lanes.forsake(self)
        self.appends.fail()
        self.start_agreement.fail()
        rounds, self._rounds = self._rounds, []
        for _, done in rounds:
            done.errback(NotLeading(f"{self.name} is led elsewhere now"))

    def advance(self, commit: Position) -> None:
        if self._machine is not None:
            self._machine.committed(commit)
        elif commit != self.raft.applied_end:
            self.raft.applied_end = commit  # the log is all the state there is
        self.appends.advance(commit)
        if self._drain.lanes is not None:
            self._drain.lanes.heed(self)
        self.start_agreement.advance(self, self._listener)
        while self._rounds and self._rounds[0][0] <= self.raft.confirmed_round:
            self._rounds.pop(0)[1].callback(None)
        if self._watchers:
            self._wake()

    def _wake(self) -> None:
        for wake in list(self._watchers):
            wake()

    # ── the next start ──────────────────────────────────────────────────────────────────────────────────────────────

    def save(self) -> None:
        """Write a checkpoint and a snapshot before a stop, so that the next start is quick."""
        self.appends.close_run()
        self.log.committed(self.raft.commit)
        self.log.checkpoint()
        state = self.producers.encode()
        if state is not None:
            self.log.snapshots.save(self.log.end(), state)

    def save_soon(self, at_least: int) -> bool:
        """Save in the background, if `at_least` bytes came since the last time. True if that was begun.

        As many bytes must have come as the producers' state has. Otherwise a small log would cost many writes of a large state.
        """
        self.appends.close_run()
        self.log.committed(self.raft.commit)
        at_least = max(at_least, self.producers.saved_bytes) if at_least else 0
        return self.log.checkpoint_soon(at_least, self.producers.encode)

    def close(self, save: bool = True) -> None:
        """Stop using the log; everything written and synced stays for the next start. `save`: write a checkpoint for that."""
        self.stopped = True
        self._listener.closing(self)
        self._fail_waiting()
        self._wake()
        self.log.close(save)

    def let_go(self) -> None:
        """Let the memory of a closed replica be freed when nobody holds it any more."""
        loosen(self, self.lane, self.members, self.appends, self._damage)
        loosen(self.raft, self.raft.following, self.raft.lead, self.raft.elector)
        loosen(self.log, self.log.chain)


class DamageReports:
    """What is said, and done, when a replica's records turn out to be damaged or lost."""

    log = Logger()

    def __init__(self, replica: Replica, drain: Drain) -> None:
        self._replica = replica
        self._drain = drain
        self._told = ""
        """The latest damage that was logged. Consumers ask for the same bytes again and again; one line is enough."""

    def found(self, error: Exception) -> None:
        """Reading failed with `error`. A damaged replica stops, and is repaired from the others.

        The only replica of a group goes on and serves what is whole. An error of the disk alone does not prove damage.
        """
        replica = self._replica
        if not isinstance(error, DamagedLog):
            return
        if not replica.log.is_alone:
            self._drain.stop_replica(replica, error)
        elif str(error) != self._told:
            self._told = str(error)
            self.log.critical(
                "NEB-1303 {name}: {error}. There is no other replica to fetch it from; the rest is served.",
                name=replica.name, error=error,
            )  # fmt: skip

    def lost(self, before: Position, now: Position) -> None:
        """Records that were committed are gone: the price of write.caching after a power cut."""
        self.log.critical(
            "NEB-1307 {name}: a power cut took what a majority had only in its page caches (write.caching): the high"
            " watermark goes back from {before} to {now}. Records between them are lost on every replica.",
            name=self._replica.name, before=before, now=now,
        )  # fmt: skip


class StraightLane:
    """A replica's everyday events, without a `Ready` and all that the drain asks for it.

    Under load nearly everything that happens to a partition is one of these:

    1. A follower gets batches that continue its log. They are written at once, and synced with all else that the turn has written.
    2. A sync round is over: a follower acknowledges, and a leader counts itself.
    3. A leader hears that a follower has batches on disk, and answers clients.
    4. At the end of a turn a leader proposes what clients have sent it.

    Each method first looks whether this is all. Whatever else there is, goes by `Drain.mark` and `Replica.carry_out`, which alone
    refuse, cut, wait for room, and report changes. The promises are the same: nothing is said of a batch before it is on disk
    (durability rule 1).

    The everyday events of one replica.
    """

    __slots__ = ("_drain", "_replica")

    def __init__(self, replica: Replica, drain: Drain) -> None:
        self._replica = replica
        self._drain = drain

    def follow(self, sender: Voter, message: Append) -> bool:
        """Write an append that just continues the log. False: there is more to it."""
        replica, drain = self._replica, self._drain
        following = replica.raft.following
        if replica.unusual or following is None or following.leader != sender or drain.stopped:
            return False
        entry = following.next_entry(message)
        if entry is None:
            return False
        entries = (entry,)
        try:
            replica.log.append(entries)
        except OSError as error:
            if not is_full(error):
                raise
            return False  # there it is tried again, and waits for room
        following.took(message)
        replica.producers.wrote(entries)
        drain.written(replica, entry.end, len(entry.data))
        drain.look(replica)
        return True

    def acknowledged(self, sender: Voter, message: AppendReply) -> None:
        """A follower says how much it has on disk."""
        raft = self._replica.raft
        lead = raft.lead
        if lead is not None and message.term == raft.ballot.term:
            lead.replied(sender, message)
            self.counted()
        elif message.term > raft.ballot.term:
            raft.step(sender, message)
            self._drain.mark(self._replica)

    def counted(self) -> None:
        """Raft has counted what is on a disk: acknowledge it as a follower, or answer clients at the end of the turn."""
        replica, drain = self._replica, self._drain
        raft = replica.raft
        if replica.unusual or replica.deposed:
            drain.mark(replica)
        elif raft.lead is None:
            for to, message in raft.answer():
                drain.send(to, replica.group, message)
        elif raft.busy:
            drain.mark(replica)
        elif raft.commit is not raft.applied_end:
            drain.look(replica)

    def carry_out(self) -> bool:
        """Propose what clients have sent in this turn, and answer what is committed. False: there is more to do."""
        replica, drain = self._replica, self._drain
        raft = replica.raft
        lead, tail = raft.lead, raft.tail
        if replica.appends.run is not None or tail.entries:
            if lead is None or drain.space.full:
                return False
            replica.appends.close_run()
            if tail.entries:
                lead.send()
                for to, message in raft.answer():
                    drain.send(to, replica.group, message)
                replica.write(tail.take()[1], drain)
                if tail.entries:
                    return False  # the disk is full
        if raft.commit is not raft.applied_end:
            replica.advance(raft.commit)
        return True


MAX_WAITS = 1000
"""DeleteRecords that wait for one partition's followers; each costs a connection its next answer already."""


class TooManyWaits(NebulaError):
    """So many calls wait for this partition's log to begin later that one more is refused."""

    code = "NEB-2110"


class LogStartAgreement:
    """The replicas of a group agree where their logs begin, and calls wait until a majority has got there.

    The furthest start that any replica has on disk is the goal of all (`RaftNode.start_goal`). A leader says its own start with its
    heartbeats, a follower with its answers. So a start that a majority has survives the loss of any minority: a new leader hears of it
    from the majority that confirms its leadership.

    The calls that wait for one log's start to move.
    """

    def __init__(self) -> None:
        self._waits: list[tuple[Offset, Deferred[Offset]]] = []

    def wait(self, offset: Offset) -> Deferred[Offset]:
        """Fires with the log's start once a majority's begins at `offset` or later; fails with NotLeading.

        :raises TooManyWaits: (at once) try again later.
        """
        self._waits = [row for row in self._waits if not row[1].called]  # given up by their callers
        if len(self._waits) >= MAX_WAITS:
            raise TooManyWaits(f"{MAX_WAITS} calls wait for the start of this log")
        done: Deferred[Offset] = Deferred()
        self._waits.append((offset, done))
        return done

    @property
    def waited_for(self) -> bool:
        return bool(self._waits)

    def advance(self, replica: Replica, listener: ReplicaListener) -> None:
        """Once a drain: report a log that begins before the goal, and answer the calls that waited for a majority."""
        raft = replica.raft
        if raft.start_goal and raft.start_goal > replica.log.log_start and raft.start_goal <= raft.commit.offset:
            listener.start_lags(replica)
        if self._waits and raft.lead is not None:
            agreed = raft.lead.agreed_start
            over = [done for offset, done in self._waits if offset <= agreed]
            self._waits = [row for row in self._waits if row[0] > agreed]
            for done in over:
                if not done.called:
                    # Not `log_start`, which may be on its way to a later deletion that can still be lost.
                    done.callback(agreed)

    def fail(self) -> None:
        """Fail all calls: leadership is lost, and the next leader knows where the log begins."""
        waits, self._waits = self._waits, []
        for _, done in waits:
            if not done.called:
                done.errback(NotLeading("the partition is led elsewhere now"))
