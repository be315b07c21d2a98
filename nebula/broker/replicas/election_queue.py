"""The order in which dormant groups without a leader hold their elections.

When a node dies, its partitions elect new leaders about a hundred at a time, those with recent appends first. If the
node is only silent, partitions with an append in the last 10 s wait 1.25 election timeouts for it, and idle ones 1.6.
"""

from collections.abc import Callable
from heapq import heappop, heappush

from nebula.broker.replicas.environment import CONTROLLER
from nebula.broker.replicas.presence import Presence
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.replica_manager import Replicas
from nebula.model import GroupID, NodeName, Voter
from nebula.raft.leader import majority_of

MAX_ELECTIONS = 100
"""The maximum number of concurrent elections started here. They share one ballot sync and one marker sync, and do not
stall the reactor.
"""
UNLED = 300
"""The limit on awake groups that have no leader, or a new local leader that has not made them dormant yet. Beyond it no
more are woken: their messages must not take longer than their timeouts, and an overloaded node keeps them all awake.
"""
MIN_ELECTIONS = 10
"""The number of elections that this node starts regardless of load."""
AWAKE = 50
"""The maximum number of groups kept awake by elections while this node opens its replicas.
More would slow it down, and the other nodes are usually opening theirs at the same time."""
LATE_S, SLOWER = 0.3, 0.8
"""The tick interval beyond which a node reduces its concurrent elections, and the factor. An election takes several
reactor turns, and misses its timeouts if these are slow.
"""
SILENT = 0.6
"""Extra election timeouts to wait for a silent node whose process may still be running.
With the timeout itself, and the interval of the heartbeats, an idle partition has a new leader within two timeouts."""
WITH_TRAFFIC = 0.25
"""Election timeouts that a steady group with traffic waits for a silent leader, and for a voter whose turn comes first.
The other followers have noticed the silence by then."""
GREETED_S = 0.1
"""Seconds after a start for which the preferred leader waits for an existing leader to announce itself."""


class ElectionQueue:
    """Thousands of sleeping groups that have no leader any more, or none yet, find one in order.

    When a node dies, a third of a cluster's groups look for a leader; when all nodes start, all of them do. If every
    group stood at once, the nodes would be so busy with ballots, heartbeats and timers of groups that cannot get on
    that elections were lost by their own delay, and begun again. So sleeping groups stand in line, and a few hundred
    are elected abreast.

    Rules that must not be broken:

    1. A sleeping group without a leader that can be heard stands in line;
       it leaves the line when it wakes, is led, or is gone.
    2. The line decides who is woken when, nothing else:
       what is woken asks for pre-votes like any other group (`raft/election.py`).
    3. Groups that are awake are not sent here: they have their elections before the line moves. Only where hundreds of
       them have been without a leader for a while their own timers are not enough, and they stand in line too.
    4. Steady groups with traffic come first, in the order of their latest append (see `Activity.appended`).
    """

    def __init__(
        self, replicas: Replicas, presence: Presence, clock: Callable[[], float], election_timeout: float
    ) -> None:
        self._replicas = replicas
        self._presence = presence
        self._clock = clock
        self._timeout = election_timeout
        self._line: list[tuple[float, float, GroupID]] = []
        """A heap: when its turn comes, the negated time of its latest append, and the group."""
        self._due: dict[GroupID, float] = {}
        """When each group's turn comes. An entry of the heap with another time is out of date."""
        self._yielded: set[GroupID] = set()
        """Groups that were left to a voter whose turn comes first. This happens once for each."""
        self._abreast = float(MAX_ELECTIONS)
        """The number of concurrent elections that this node can currently handle."""
        self._ticked = clock()
        self._standing: dict[GroupID, float] = {}
        """Groups that were woken for an election, and until when it counts as in progress."""

    def __len__(self) -> int:
        return len(self._due)

    def begin(self) -> None:
        """After a start, keep the opened replicas dormant until a leader contacts them or their election is due."""
        for replica in list(self._replicas.active.values()):
            if replica.group != CONTROLLER and replica.raft.leader is None and len(replica.raft.voters) > 1:
                self.wait(replica)

    def wait(self, replica: Replica) -> None:
        """Let a replica without a leader sleep until its turn to stand comes."""
        if replica.group not in self._standing:
            replica.rest()
            self._enter(replica, self._clock() + self._timeout)

    def leaderless(self, replica: Replica) -> None:
        """Queue a dormant follower whose leader is gone or has resigned.
        Without traffic it leaves that one time to stand again."""
        raft = replica.raft
        now = self._clock()
        due = now if self._has_traffic(replica) else now + self._timeout
        if raft.leader is not None:
            others = [voter for voter in self._reachable(replica) if voter != raft.leader]
            if others and others[replica.group % len(others)] != raft.me:
                due += self._yield_s(replica)
            self._yielded.add(replica.group)
            raft.resume(now, heard=False)
            replica.step_down()
        self._enter(replica, due)

    def _yield_s(self, replica: Replica) -> float:
        """Return how long a replica waits for a voter whose turn comes first."""
        return (WITH_TRAFFIC if self._has_traffic(replica) else 2) * self._timeout

    def _reachable(self, replica: Replica) -> list[Voter]:
        raft = replica.raft
        return [voter for voter in raft.voters if voter == raft.me or self._presence.reached(voter)]

    def _has_traffic(self, replica: Replica) -> bool:
        return self._replicas.activity.has_traffic(replica)

    def first(self, replica: Replica) -> None:
        """Let a replica stand first, because it should lead its group."""
        if replica.dormant and self._unled(replica):
            self._yielded.add(replica.group)
            self._enter(replica, self._clock() + GREETED_S)

    def lost(self, node: NodeName) -> None:
        """`node` is gone or silent, or has another disk: the sleeping groups that it led join the line. One that is
        only silent may be busy: elections of thousands of groups would make it and the others busier, so they
        wait for a while."""
        now = self._clock()
        timeout = self._timeout if self._presence.may_be_busy(node) else 0.0

        def enter(lot: list[Replica], due: float) -> None:
            for replica in lot:
                leader = replica.leader
                if replica.dormant and leader is not None and leader.node == node and not self._presence.lives(leader):
                    self._enter(replica, due)

        enter(self._replicas.activity.steady_with_traffic(), now + WITH_TRAFFIC * timeout)
        self._replicas.visit(lambda lot: enter(lot, now + SILENT * timeout))

    def tick(self) -> None:
        """Wake the groups whose turn has come, as many as may hold elections at a time."""
        now = self._clock()
        late, self._ticked = now - self._ticked > LATE_S, now
        self._abreast = max(MIN_ELECTIONS, self._abreast * SLOWER) if late else min(MAX_ELECTIONS, self._abreast + 1)
        if not self._due:
            return
        self._standing = {
            group: until for group, until in self._standing.items() if until > now and self._stands(group)
        }
        active = self._replicas.active
        if self._replicas.opening:
            room = min(MIN_ELECTIONS - len(self._standing), AWAKE - len(active))
        else:
            new = sum(map(_is_new, active.values()))
            room = min(max(int(self._abreast), MIN_ELECTIONS) - len(self._standing), UNLED - new)
        while room > 0 and self._line and self._line[0][0] <= now:
            due, _age, group = heappop(self._line)
            if self._due.get(group) != due:
                continue
            del self._due[group]
            replica = self._replicas.groups.get(group)
            if replica is None or not replica.dormant or not self._unled(replica):
                self._yielded.discard(group)
            elif self._is_others_turn(replica):
                self._enter(replica, now + self._yield_s(replica))
            else:
                self._start_election(replica, now)
                room -= 1

    def _is_others_turn(self, replica: Replica) -> bool:
        """Whether this replica should wait: always without a majority, and once for a voter that should stand first."""
        raft, group = replica.raft, replica.group
        there = self._reachable(replica)
        if len(there) < majority_of(len(raft.voters)):
            return True
        if group in self._yielded:
            return False
        self._yielded.add(group)
        return there[group % len(there) if raft.leader is not None else 0] != raft.me

    def _start_election(self, replica: Replica, now: float) -> None:
        self._yielded.discard(replica.group)
        self._standing[replica.group] = now + self._timeout
        replica.wake()
        replica.raft.campaign()
        replica.tick(now)

    def _enter(self, replica: Replica, due: float) -> None:
        if due < self._due.get(replica.group, float("inf")):
            self._due[replica.group] = due
            heappush(self._line, (due, -replica.appended_at, replica.group))

    def _stands(self, group: GroupID) -> bool:
        replica = self._replicas.groups.get(group)
        return replica is not None and self._unled(replica)

    def _unled(self, replica: Replica) -> bool:
        leader = replica.raft.leader
        return leader is None or not self._presence.lives(leader)


def _is_new(replica: Replica) -> bool:
    """Whether an awake group has no leader, or has a local leader that has appended nothing yet."""
    raft = replica.raft
    return raft.leader is None or (raft.lead is not None and raft.lead.unused)
