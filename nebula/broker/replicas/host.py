"""Assembles the replicas of one disk and everything that drives them.

The node, the simulator, the tests and the benchmarks all build this host, and differ only in its environment: a real
disk and sockets, or simulated ones. So the simulation covers the production code, including its wiring.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Any

from twisted.internet.defer import Deferred, maybeDeferred

from nebula.broker.disk.space import retry_if_disk_full
from nebula.broker.process.clock import Clock, pause
from nebula.broker.replicas.dormancy import Dormancy
from nebula.broker.replicas.drain import Drain
from nebula.broker.replicas.environment import CONTROLLER, ReplicaEnvironment, ServeCall
from nebula.broker.replicas.presence import Presence
from nebula.broker.replicas.repair import Repairs
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.replicas import MANY_GROUPS, Replicas
from nebula.model import OFFSETS, TERMS, GroupID, NebulaError, NodeName, NotLeading, Term, Voter
from nebula.raft import RaftSettings
from nebula.raft.leader import majority
from nebula.storage import BallotJournal

TICK = 0.02
"""Seconds between ticks of all groups while one of them may need an election; a fifth of the heartbeat interval."""
MAX_GROUPS_AT_FULL_RATE, MAX_TICK_S = 200, 0.05
"""Where more groups are awake, they are ticked less often: a tick of a thousand takes some milliseconds. At most this long
between two ticks: heartbeats are late by half their interval then, and elections by a twentieth of their timeout."""
TICK_CALM, TICK_IDLE = 0.1, 0.2
"""The maximum tick interval on a healthy node, and when all partitions are dormant too. Groups and transactions use the same ticks."""

UNREACHED = 2.0
"""Election timeouts without a majority in reach until this node gives up the sleeping groups that it leads."""
HAND_OVER_S = 5.0
"""How long a stop waits for others to take over. A transfer takes milliseconds, on a busy machine a second. Some supervisors
kill ten seconds after the signal."""


class ReplicaHost:
    """The replicas of one disk, with their ballot journal, drain, dormancy and view of the other nodes."""

    def __init__(
        self,
        me: Voter,
        environment: ReplicaEnvironment,
        settings: RaftSettings,
        failed: Callable[[BaseException], None],
        gave_up: Callable[[Replica, NebulaError], None] = lambda _replica, _error: None,
        repairs: Repairs | None = None,
    ) -> None:
        """`failed`: the disk failed, and nothing is carried out any more. `gave_up`: one replica is broken, the others continue.
        `repairs`: without them, a replica that is corrupt stays closed until the next start."""
        self.ballots = retry_if_disk_full(
            environment.space, BallotJournal.open, environment.disk, environment.directory
        )
        self._gave_up = gave_up
        self._calm_pause = min(max(TICK, settings.heartbeat), TICK_CALM)
        self._idle_pause = max(self._calm_pause, min(2 * settings.heartbeat, settings.election_timeout / 5, TICK_IDLE))
        self.level = environment.level
        """The cluster level, which determines the format of replicas' files. The owner of the cluster state keeps it current."""
        self.drain = Drain(
            environment, self.ballots, failed, self._broken, lambda: self.replicas.step_down_after_pause()
        )
        self.presence = Presence(environment.peers, environment.clock, settings)
        self.replicas = Replicas(
            me, environment, self.ballots, self.drain, self.presence, settings,
            lambda replica: self.sleeping_reads.confirmed(replica), lambda asleep: self.doubted_leaders.doubt(asleep), repairs,
        )  # fmt: skip
        self.dormancy = Dormancy(
            self.replicas, self.presence, environment.peers, environment.clock, settings,
            lambda asleep: self.doubted_leaders.doubt(asleep),
        )  # fmt: skip
        self.sleeping_reads = DormantReads(
            self.replicas, self.presence, environment.clock, environment.at_turn_end, self.dormancy.ask_follower
        )
        self.doubted_leaders = UnconfirmedLeaders(
            self.presence, self.sleeping_reads.confirmed, self.dormancy.election_queue.wait, environment.clock,
            UNREACHED * settings.election_timeout,
        )  # fmt: skip

    @property
    def pause(self) -> float:
        """Seconds until the next tick. Where all is well, nothing is due between heartbeats; an idle node leaves out every other one."""
        replicas, active = self.replicas, self.replicas.active
        if (
            CONTROLLER in active
            and not (self.presence.silent or replicas.is_changing or self.dormancy.has_work or self.doubted_leaders)
            and all(replica.raft.elector.is_calm for replica in active.values())
        ):
            return self._idle_pause if len(active) == 1 and not replicas.activity.watched else self._calm_pause
        return min(TICK * (1 + len(active) / MAX_GROUPS_AT_FULL_RATE), MAX_TICK_S)

    def tick(self, late: float = 0.0) -> None:
        """Let time pass for all replicas. `late`: by how many seconds this tick comes later than it was due."""
        if not self.replicas.step_down_after_pause():
            self.dormancy.propose_sleep()  # first: with a heartbeat due no group falls asleep, and one may be due at every tick
            self.replicas.tick(late)
        self.dormancy.tick()
        self.sleeping_reads.tick()
        self.doubted_leaders.tick()

    async def hand_over(self, clock: Clock) -> None:
        """Before shutdown, transfer every leadership that a live node can take, and wait until others lead.

        All local writes are committed first, so their clients get responses. An abandoned transfer is restarted.
        Transfers wake dormant groups, so these go only as fast as others become dormant. If there are very many, the
        last ones elect a leader after this node has exited (`dormancy.py`).
        """
        deadline, active = clock.seconds() + HAND_OVER_S, self.replicas.active
        while clock.seconds() < deadline:
            awake = sum(replica.serving for replica in active.values())
            if not self.replicas.hand_over(self.presence.reached, awake + max(1, MANY_GROUPS - len(active))):
                return
            await pause(clock, TICK)

    def serve_peers(self, serve: ServeCall) -> None:
        """Register the peer calls that replicas on other nodes make."""
        voter, dormancy = (str, str), self.dormancy
        rows = [(int, TERMS, (TERMS, OFFSETS), OFFSETS)]
        serve("rest", lambda leader, rows: dormancy.asked(Voter(*leader), rows), (voter, rows))
        serve("gave_up", lambda leader, group: dormancy.gone(Voter(*leader), group), (voter, int))
        dormancy.steady.serve_peers(serve)

    def died(self, name: NodeName) -> None:
        """The process of `name` has ended. Groups that are awake look for another leader at once, the others in line."""
        self.replicas.suspect(name)
        self.presence.died(name)

    def gossip_lost(self, name: NodeName) -> None:
        """Handle gossip's report that `name` is dead. Gossip loses datagrams on a busy machine, so a node that is still
        heard counts as alive.
        """
        if not self.presence.hears(name):
            self.died(name)

    def _broken(self, replica: Replica, error: NebulaError) -> None:
        self.replicas.give_up(replica, error)
        self.dormancy.gave_up(replica)
        self._gave_up(replica, error)


AT_ONCE = 500
"""Groups asked about, or given up, in one tick: some milliseconds."""


class UnconfirmedLeaders:
    """Groups that this node leads, but may have lost without noticing it.

    After a pause of the process, or without a reachable majority, another node may have taken over. These replicas serve no reads until
    a majority has confirmed their leadership. Dormant ones stay dormant: waking or re-electing thousands at once would cause the next
    pause.
    """

    def __init__(
        self,
        presence: Presence,
        confirmed: Callable[[Replica], Deferred[None]],
        given_up: Callable[[Replica], None],
        clock: Callable[[], float],
        patience_s: float,
    ) -> None:
        """`confirmed`: see `DormantReads.confirmed`. `given_up` is called for dormant leaders that step down after reaching no majority
        for `patience_s`."""
        self._presence = presence
        self._confirmed = confirmed
        self._given_up = given_up
        self._clock = clock
        self._patience_s = patience_s
        self._line: dict[Replica, float] = {}
        """Since when each is doubted, the first one first."""
        self._asked = 0

    def __len__(self) -> int:
        return len(self._line)

    def doubt(self, replicas: Iterable[Replica]) -> None:
        """Mark the leaders among `replicas` as unconfirmed. A group's only voter cannot lose its leadership."""
        now = self._clock()
        for replica in replicas:
            if replica.leads and len(replica.raft.voters) > 1:
                replica.doubted = True
                self._line.setdefault(replica, now)

    def tick(self) -> None:
        """Request the next confirmations, and depose the leaders that have waited too long for a majority."""
        if not self._line or self._asked:
            return
        now = self._clock()
        for replica, since in list(islice(self._line.items(), AT_ONCE)):
            del self._line[replica]
            if not replica.doubted or not replica.leads:
                replica.doubted = False
            elif self._presence.reaches_majority(replica.raft.me, replica.raft.voters):
                self._ask(replica)
            elif now - since < self._patience_s:
                self._line[replica] = since
            else:
                replica.step_down()
                if replica.dormant:
                    self._given_up(replica)

    def _ask(self, replica: Replica) -> None:
        self._asked += 1

        def answered(_outcome: Any) -> None:
            self._asked -= 1
            replica.doubted = False  # if it was refused, it leads no more

        self._confirmed(replica).addBoth(answered)


CONFIRM_TIMEOUT_S = 0.3
"""A node that has not responded by then may be hung, so the groups wake to find out."""


@dataclass(eq=False)
class Confirmation:
    """The progress of one group's leadership confirmation."""

    replica: Replica
    term: Term
    missing: int
    """The number of voters that must still agree."""
    waits: list[Deferred[None]]
    until: float


class DormantReads:
    """Confirms that this node still leads dormant groups, without waking them. Monitoring tools ask this of all
    partitions, repeatedly.

    A follower that agrees that a group may sleep (`dormancy.py`) thereby confirms its leader and term. If a majority
    does so after the request, no other leader had been elected, which is what a round of heartbeats shows (durability
    rule 6). All groups requested in one reactor turn share one call to each node. If the responses are not enough, the
    group wakes and is confirmed by heartbeats.
    """

    def __init__(
        self,
        replicas: Replicas,
        presence: Presence,
        clock: Callable[[], float],
        at_turn_end: Callable[[Callable[[], None]], None],
        ask_follower: Callable[[Voter, Sequence[Replica]], Deferred[list[GroupID]]],
    ) -> None:
        """:param ask_follower: see `Dormancy.ask_follower`."""
        self._replicas = replicas
        self._presence = presence
        self._clock = clock
        self._at_turn_end = at_turn_end
        self._ask_follower = ask_follower
        self._new: dict[Replica, list[Deferred[None]]] = {}
        """The confirmations requested in this reactor turn."""
        self._open: set[Confirmation] = set()

    def confirmed(self, replica: Replica) -> Deferred[None]:
        """Like `Replica.confirmed`, for a dormant replica."""
        if not self._new:
            self._at_turn_end(self._ask)
        done: Deferred[None] = Deferred()
        self._new.setdefault(replica, []).append(done)
        return done

    def tick(self) -> None:
        """Stop waiting for nodes that have not responded within `CONFIRM_TIMEOUT_S`."""
        if self._open:
            now = self._clock()
            for late in [each for each in self._open if each.until <= now]:
                self._wake(late)

    def _ask(self) -> None:
        new, self._new = self._new, {}
        asked: dict[Voter, list[Confirmation]] = {}
        me, until = self._replicas.me, self._clock() + CONFIRM_TIMEOUT_S
        for replica, waits in new.items():
            voters = replica.raft.voters
            others = [voter for voter in voters if voter != me and self._presence.reached(voter)]
            each = Confirmation(replica, replica.term, majority(len(voters)) - (me in voters), waits, until)
            self._open.add(each)
            if not (replica.dormant and replica.leads) or len(others) < each.missing:
                self._wake(each)
            elif not each.missing:
                self._agreed(each)
            else:
                for voter in others:
                    asked.setdefault(voter, []).append(each)
        for voter, rows in asked.items():
            for first in range(0, len(rows), AT_ONCE):
                self._ask_node(voter, rows[first : first + AT_ONCE])

    def _ask_node(self, voter: Voter, rows: list[Confirmation]) -> None:
        def answered(refused: list[GroupID]) -> None:
            disagree = set(refused)
            for each in rows:
                if each.replica.group in disagree:
                    self._wake(each)
                else:
                    each.missing -= 1
                    if each.missing == 0:
                        self._agreed(each)

        def failed(_gone: Any) -> None:
            for each in rows:
                self._wake(each)

        self._ask_follower(voter, [each.replica for each in rows]).addCallbacks(answered, failed)

    def _agreed(self, each: Confirmation) -> None:
        if each not in self._open:
            return
        if not each.replica.elected or each.replica.term != each.term:
            self._wake(each)
            return
        self._open.discard(each)
        _fire(each.waits)

    def _wake(self, each: Confirmation) -> None:
        """Let heartbeats say it."""
        if each in self._open:
            self._open.discard(each)
            each.replica.wake()
            asked = maybeDeferred(each.replica.confirmed)
            asked.addCallbacks(lambda _none: _fire(each.waits), lambda gone: _fail(each.waits, gone.value))


def _fire(waits: Iterable[Deferred[None]]) -> None:
    for done in waits:
        done.callback(None)


def _fail(waits: Iterable[Deferred[None]], error: BaseException) -> None:
    for done in waits:
        done.errback(error if isinstance(error, NotLeading) else NotLeading(str(error)))
