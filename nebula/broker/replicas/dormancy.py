"""Dormancy: an idle Raft group sends no heartbeats and gets no ticks until something happens in it.

A *dormant* replica is not ticked, so it sends no heartbeat and misses none.
(CockroachDB calls it quiescence.) A group is dormant whenever its followers are in sync, also while records flow.
`steady.py` has the rules. If its topic's min.insync.replicas exceeds a majority, it must be idle too, and each record
wakes it.

Rules that must not be broken:

1. Dormancy is about time only. It changes no term, vote, log or commit; a dormant leader's reads are confirmed and its
   appends are counted like any other's. A wrong guess only delays an election a little.
2. Any event in a dormant group first wakes the local replica: a message, a write, a transfer. The exceptions are reads
   (`confirmation.py`), and replication in a steady group.
3. A dead leader must still be detected. So each node sends every other one heartbeat per interval, for all groups
   together. The groups led by a node that is silent for an election timeout, or known to be dead, elect another leader
   in turn (`election_queue.py`). The groups in which it was a follower stay dormant as long as a majority is left. A
   running node that has lost one of its replicas reports that itself. A node that returns with another disk is no
   longer a leader, however soon it returns.
4. A node that returns may have missed anything, and may have forgotten who leads. It is *greeted*: every leader queries
   it about the dormant groups that they share, which also tells it their leader. A group wakes only if the node
   disagrees. A node that has just started is greeted once it has opened its replicas. Until then the groups stay
   dormant without it.
5. Group 0 is never dormant.
"""

from collections import deque
from collections.abc import Callable, Iterable
from typing import Any

from twisted.internet.defer import Deferred

from nebula.broker.replicas.calls import SleepQuestion, propose_dormancy, report_broken_replica
from nebula.broker.replicas.election_queue import UNLED, ElectionQueue
from nebula.broker.replicas.environment import CONTROLLER, ReplicaLinks
from nebula.broker.replicas.presence import Presence
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.replica_manager import VISITED, Replicas
from nebula.broker.replicas.steady import SteadyGroups
from nebula.model import GroupID, NodeName, Position, Term, Voter
from nebula.raft import RaftSettings
from nebula.raft.messages import AppendReply

IDLE_CHECK_INTERVAL_S = 0.25
"""Seconds between two attempts to make awake groups dormant. A group is idle if nothing was appended for so long."""
MAX_GROUPS_PER_CALL = 500
"""Groups per peer call: about 30 kB, and a few milliseconds on each side."""


class Dormancy:
    """Puts the idle groups of a node to sleep, and wakes them."""

    def __init__(
        self,
        replicas: Replicas,
        presence: Presence,
        others: ReplicaLinks,
        clock: Callable[[], float],
        settings: RaftSettings,
        doubt: Callable[[Iterable[Replica]], None],
    ) -> None:
        """:param doubt: see `UnconfirmedLeaders.doubt`."""
        self._replicas = replicas
        self._others = others
        self._doubt = doubt
        self._clock = clock
        self._presence = presence
        self._heartbeat = settings.heartbeat
        self._next_heartbeat_at = self._next_idle_check_at = 0.0
        self.election_queue = ElectionQueue(replicas, presence, clock, settings.election_timeout)
        self.steady = SteadyGroups(replicas, presence, others, clock, settings, self.election_queue.leaderless)
        presence.watch(self._presence_changed)
        self._greetings: dict[NodeName, deque[GroupID]] = {}
        """Nodes that came back, and the groups that they are still to be asked about."""
        self._awaiting_response: set[NodeName] = set()
        """Nodes that have not yet responded to a query."""
        self._broken_groups: dict[GroupID, tuple[Voter, ...]] = {}
        """Groups whose replica here broke, and their voters."""

    def tick(self) -> None:
        """Called at every tick of the node."""
        now = self._clock()
        if now >= self._next_heartbeat_at:
            self._next_heartbeat_at = now + self._heartbeat
            self._others.beat()
            self._presence.tick()
        for name in list(self._greetings):
            self._greet_some(name)
        self.steady.tick()
        self.election_queue.tick()

    @property
    def has_work(self) -> bool:
        """Whether any groups are waiting for an election, or nodes for a greeting. Each tick handles some."""
        return bool(self._greetings or self.election_queue)

    # ── who is there ──────────────────────────────────────────────────────────────────────────────────────────────────

    def _presence_changed(self, lost: set[NodeName], back: set[NodeName]) -> None:
        for name in lost:
            self._greetings.pop(name, None)
            self.election_queue.lost(name)
        if lost:
            self._replicas.visit(self._doubt_leaders)
        for name in back:
            self.greet(name)

    def _doubt_leaders(self, replicas: Iterable[Replica]) -> None:
        """Doubt the leaders without a majority that check quorum would not depose in time:
        dormant ones, and those that wait for slow disks to re-elect them."""
        for replica in replicas:
            is_standing = replica.members.changing_in_marker
            if replica.leads and (replica.dormant or is_standing) and not self._has_majority(replica):
                self._doubt([replica])
                if is_standing:
                    replica.raft.resume(self._clock(), heard=True)  # check quorum is due in one election timeout

    def gave_up(self, replica: Replica) -> None:
        """Notify the group's other members that this node's replica is broken.
        Dormant followers would otherwise wait forever, because this node is still alive."""
        self._broken_groups[replica.group] = replica.raft.voters
        for voter in replica.raft.voters:
            self._announce_resigned(voter.node, replica.group)

    def _announce_resigned(self, name: NodeName, group: GroupID) -> None:
        """`greet` repeats a call that is lost, when the connection is back."""
        me = self._replicas.me
        if name != me.node:
            self._others.peer_calls.ask(name, report_broken_replica, me, group).addErrback(lambda _gone: None)

    def gone(self, peer: Voter, group: GroupID) -> None:
        """A peer reports that its replica of `group` is broken. If it led, the group needs another leader. If this node
        leads, it stays awake until the peer has been repaired: nobody else would notice what that replica has lost."""
        replica = self._replicas.groups.get(group)
        if replica is None:
            return
        if replica.raft.leader == peer:
            self._replicas.suspect_leader(replica)
        elif replica.leads:
            replica.wake()

    def _has_majority(self, replica: Replica) -> bool:
        return self._presence.reaches_majority(self._replicas.me, replica.members.voters)

    # ── who is back ───────────────────────────────────────────────────────────────────────────────────────────────────

    def met(self, voter: Voter, opening: bool = False) -> None:
        """Handle a node's hello. If its disk has changed, it has lost all its leaderships and will
        never report that."""
        self._presence.met(voter, opening)
        self.election_queue.lost(voter.node)
        self.greet(voter.node)

    def led_by(self, name: NodeName, group: GroupID, term: Term) -> None:
        """Record a node's claim to lead `group`.
        A replica that has been dormant and leaderless since the start then needs no election."""
        replica = self._replicas.groups.get(group)
        if replica is None or not replica.dormant or replica.raft.leader is not None or term < replica.raft.term:
            return
        for voter in replica.raft.voters:
            if voter.node == name and self._presence.lives(voter):
                replica.raft.follow(voter, term, replica.commit, replica.start_goal)
                replica.recheck()

    def greet(self, name: NodeName) -> None:
        """`name` is back: ask it about the dormant groups that it follows here,
        and about the steady ones that it leads."""
        if name in self._presence.opening:
            return
        self._greetings[name] = deque(self._replicas.groups)
        for group, voters in self._broken_groups.items():
            if group not in self._replicas.groups and any(voter.node == name for voter in voters):
                self._announce_resigned(name, group)

    def _greet_some(self, name: NodeName) -> None:
        """Send the next query, unless many groups are awake: the groups that disagree would wake as well."""
        if name in self._awaiting_response or self._replicas.crowded:
            return
        groups, rows = self._greetings[name], list[SleepQuestion]()
        followers: list[Replica] = []
        until = max(0, len(groups) - VISITED)
        while len(groups) > until and len(rows) < MAX_GROUPS_PER_CALL:
            replica = self._replicas.groups.get(groups[0])
            if replica is not None and replica.dormant and replica.leads:
                voter = next((voter for voter in replica.raft.voters if voter.node == name), None)
                if voter is not None and not self._presence.reached(voter):
                    break  # its connection is not up yet, or its disk is another: then `ReplicaMover` sees to it
                if voter is not None and replica.commit == replica.end:
                    rows.append(sleep_question(replica))
                elif voter is not None:
                    replica.wake()  # the question would declare the end committed
            elif replica is not None and replica.steady and replica.leader is not None and replica.leader.node == name:
                if self._presence.lives(replica.leader) and not self._presence.reached(replica.leader):
                    break  # its connection is not up yet
                followers.append(replica)
            groups.popleft()
        self.steady.ask_leaders(followers)
        if rows:
            self._ask_greeted(name, rows)
        elif not groups:
            del self._greetings[name]

    # ── falling asleep ────────────────────────────────────────────────────────────────────────────────────────────────

    def propose_sleep(self) -> None:
        """Make the groups dormant that are led here and need no ticks, once in each `IDLE_CHECK_INTERVAL_S`."""
        now = self._clock()
        if now < self._next_idle_check_at:
            return
        self._next_idle_check_at = now + IDLE_CHECK_INTERVAL_S
        unled: list[Replica] = []
        for group, replica in list(self._replicas.active.items()):
            raft = replica.raft
            if group == CONTROLLER or not replica.serving:
                if group != CONTROLLER and raft.leader is None and not raft.busy:
                    unled.append(replica)
                continue
            idle = replica.appended_at <= now - IDLE_CHECK_INTERVAL_S
            if idle or not replica.is_strict:
                self.steady.try_rest(replica)
        for replica in unled:
            if len(unled) > UNLED or not self._has_majority(replica):
                self.election_queue.wait(replica)  # its repeated pre-votes would be useless, and delay other groups

    def _ask_greeted(self, name: NodeName, rows: list[SleepQuestion]) -> None:
        """Ask a node that came back about sleeping groups. If it goes away again, they sleep on without it."""

        def answered(refused: list[GroupID]) -> None:
            self._awaiting_response.discard(name)
            self._replicas.wake(refused)
            disagree = set(refused)
            for group, term, end, _start in rows:
                replica = self._replicas.groups.get(group)
                if replica is not None and group not in disagree:
                    voter = next((voter for voter in replica.raft.voters if voter.node == name), self._replicas.me)
                    _acknowledge(replica, voter, AppendReply(term, Position(*end), 0))

        def failed(_gone: Any) -> None:
            self._awaiting_response.discard(name)

        self._awaiting_response.add(name)
        self._propose(name, rows).addCallbacks(answered, failed)

    def _propose(self, name: NodeName, rows: list[SleepQuestion]) -> Deferred[list[GroupID]]:
        return self._others.peer_calls.ask(name, propose_dormancy, self._replicas.me, rows)

    def asked(self, leader: Voter, rows: Iterable[SleepQuestion]) -> list[GroupID]:
        """Respond to a leader with the groups that must stay awake, because this node sees them in another state."""
        return [row[0] for row in rows if not self._agrees(leader, *row)]

    def _agrees(self, leader: Voter, group: GroupID, term: int, end: Any, start: int) -> bool:
        replica = self._replicas.groups.get(group)
        if replica is None or not self._presence.lives(leader):
            return False
        raft, position = replica.raft, Position(*end)
        news = raft.leader is None or raft.commit < position
        if term > raft.term or (term == raft.term and raft.leader in (None, leader) and news):
            replica.touch()  # this replica was down, and only now learns the leader or the commit
            raft.follow(leader, term, position, start)
        same = (
            raft.leader == leader
            and raft.term == term
            and raft.end() == raft.commit == raft.persisted_end == position
            and raft.start_goal == start
        )
        if not same or replica.busy or raft.has_ready():
            return False
        replica.rest()
        return True


def _acknowledge(replica: Replica, voter: Voter, reply: AppendReply) -> None:
    """Count a greeted follower's agreement as its acknowledgement, without waking the leader."""
    lead = replica.raft.lead
    progress = lead.peers.get(voter) if lead is not None and reply.term == replica.term else None
    if not replica.steady:
        replica.raft.step(voter, reply)
    elif progress is not None and (progress.probing or progress.match < reply.match):
        replica.step(voter, reply)  # this detaches it: the fast path may feed that follower now


def sleep_question(replica: Replica) -> SleepQuestion:
    """A group as its leader asks about it."""
    raft = replica.raft
    return replica.group, raft.term, (raft.end().term, raft.end().offset), raft.start_goal
