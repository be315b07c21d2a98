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
from nebula.broker.replicas.appends import Appends
from nebula.broker.replicas.drain import Drain
from nebula.broker.replicas.listener import ReplicaListener, StateMachine
from nebula.broker.replicas.log_start_agreement import LogStartAgreement
from nebula.broker.replicas.members import Members
from nebula.broker.replicas.replica_producers import ReplicaProducers
from nebula.broker.replicas.straight_lane import StraightLane
from nebula.cluster.admission import NOTHING_KNOWN, Admission
from nebula.cluster.topics import INTERNAL
from nebula.model import Buffer, GroupID, NotLeading, Offset, Position, Term, TopicPartition, Voter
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
        """Something else has happened than the events of `straight_lane.py`, or is waited for: the drain has to look at everything."""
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


class DamageReports:
    """What is said, and done, when a replica's records turn out to be damaged or lost.

    One replica's.
    """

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
