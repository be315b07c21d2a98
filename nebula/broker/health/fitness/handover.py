"""Moves leaderships from this node to fitter ones. Rules:

1. A voter is *fitter* for a group if it fails no check that affects all groups, and either this node fails one, or the
   group's commits are stalled, or the voter has fewer cut links to the group's members. So with one cut link, the third
   node leads what both ends replicate.
2. A leadership moves only to a fitter voter that has caught up (`Members.has_caught_up`).
   If there is none, this node continues to lead.
3. A transfer needs the successor to have every entry.
   If the entries do not arrive, the leader steps down for the successor instead.
4. A preferred leader gets its leadership back only if it is at least as fit.
5. A leadership moves, or returns, only to a voter that can be elected: it reaches a majority of the voters, and their
   disks work. While this leader still accepts writes, a failed election would end them. So then a slow disk, a link
   with a missed probe or a recent cut, and a follower that is behind do not count either. These show in a status
   seconds before a check fails.
6. A controller that still commits moves to no voter with more cut links.
   A node behind such a link would miss the controller's changes, and refuse its clients.
"""

from collections.abc import Callable, Collection, Iterator, Mapping
from itertools import chain
from typing import NamedTuple

from nebula.broker.health.fitness.quorum import NO_FAILURES, PartialFailures
from nebula.broker.replicas.environment import CONTROLLER
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.replica_manager import Replicas
from nebula.model import GroupID, NodeName, Position, Term, Voter
from nebula.raft.leader import majority_of

MAX_TRANSFERS = 100
"""Transfers begun in one tick. Each is an election."""
TRANSFER_S, RETRY_S = 0.9, 5.0
"""The time for a transfer, and the pause after one that has failed. A leader accepts no records during a transfer."""


class ClusterFitness(NamedTuple):
    """The fitness of all nodes, as far as this node knows."""

    unfit: Collection[NodeName] = ()
    """The nodes that should lead nothing."""
    cuts: Mapping[NodeName, Collection[NodeName]] = {}
    """For each node, the peers with which it cannot exchange data in both directions, probably cannot,
    or recently could not."""
    stalled: Collection[GroupID] = ()
    """The groups led here whose commits are stalled."""
    failures: PartialFailures = NO_FAILURES
    accepts_writes: bool = True
    """Whether clients can write to the partitions led here.
    The controller's leader needs neither clients nor free disk space."""
    blocked: Collection[NodeName] = ()
    """The peers whose client ports seem blocked, while this node's are not.
    If there are several, they fail no check."""

    def count_cuts(self, node: NodeName, replica: Replica) -> int:
        """The number of the group's members from which `node` is cut off."""
        peers = self.cuts.get(node)
        return sum(each.node in peers for each in (*replica.members.voters, *replica.members.learners)) if peers else 0


class _Transfer(NamedTuple):
    term: Term
    commit: Position
    began: float


class Handover:
    """Hands over the groups that this node is not fit to lead."""

    def __init__(self, replicas: Replicas, is_reached: Callable[[Voter], bool], seconds: Callable[[], float]) -> None:
        self._replicas = replicas
        self._me = replicas.me.node
        self._is_reached = is_reached
        self._seconds = seconds
        self.fitness = ClusterFitness()
        self._transfers: dict[GroupID, _Transfer] = {}

    def may_take_over(self, replica: Replica, voter: Voter) -> bool:
        """Whether `voter` is at least as fit to lead the group as this node, and can be elected (rules 4 and 5)."""
        fitness = self.fitness
        if voter.node in fitness.unfit or voter.node in fitness.blocked or not self._is_electable(replica, voter):
            return False
        return fitness.count_cuts(voter.node, replica) <= fitness.count_cuts(self._me, replica)

    def tick(self) -> bool:
        """Begin the next transfers. Return whether any began, so that more may be waiting."""
        fitness, now = self.fitness, self._seconds()
        self._transfers = {group: each for group, each in self._transfers.items() if now < each.began + RETRY_S}
        if not (self._me in fitness.unfit or fitness.cuts.get(self._me) or fitness.stalled):
            return False
        begun = 0
        for replica in self._led_replicas():
            transfer = self._transfers.get(replica.group)
            if transfer is not None and transfer.term == replica.term:
                if now >= transfer.began + TRANSFER_S and transfer.commit == replica.commit < replica.end:
                    self._step_down(replica)
            elif begun < MAX_TRANSFERS and (successor := self._choose_successor(replica)) is not None:
                self._transfers[replica.group] = _Transfer(replica.term, replica.commit, now)
                replica.members.transfer(successor)
                begun += 1
        return begun > 0

    def _led_replicas(self) -> Iterator[Replica]:
        """The groups led here: those that are awake, then those with traffic, then the others unless many are awake."""
        replicas = self._replicas
        idle = () if replicas.crowded else map(replicas.groups.get, replicas.leading)
        in_order = dict.fromkeys(chain(replicas.active.values(), replicas.activity.steady_with_traffic(), idle))
        return (replica for replica in in_order if replica is not None and replica.leads)

    def _step_down(self, replica: Replica) -> None:
        successor = self._choose_successor(replica)
        if successor is not None:
            replica.members.step_down_for(successor)

    def _choose_successor(self, replica: Replica) -> Voter | None:
        """The fittest voter, if it is fitter than this node and can be elected (rules 1, 2, 5 and 6)."""
        fitness, members = self.fitness, replica.members
        must_transfer = self._me in fitness.unfit or replica.group in fitness.stalled
        own_cuts = fitness.count_cuts(self._me, replica)
        may_add_cuts = replica.group != CONTROLLER or replica.group in fitness.stalled
        fitter = [
            voter
            for voter in members.voters
            if voter.node != self._me
            and voter.node not in fitness.unfit
            and (must_transfer or fitness.count_cuts(voter.node, replica) < own_cuts)
            and (may_add_cuts or fitness.count_cuts(voter.node, replica) <= own_cuts)
            and self._is_reached(voter)
            and (members.has_caught_up(voter) or not replica.elected)
            and self._is_electable(replica, voter)
        ]
        return max(
            fitter, key=lambda each: (-fitness.count_cuts(each.node, replica), members.progress(each)), default=None
        )

    def _is_electable(self, replica: Replica, successor: Voter) -> bool:
        """Whether `successor` can win an election, and then commit (rule 5; membership rule 5)."""
        fitness, members = self.fitness, replica.members
        is_working = fitness.accepts_writes or replica.group == CONTROLLER
        may_be_behind = not (is_working and replica.elected)
        running = [
            voter.node
            for voter in members.voters
            if voter.node == self._me
            or frozenset((self._me, voter.node)) in fitness.failures.cuts  # a link is cut only if its peer runs
            or (self._is_reached(voter) and (may_be_behind or members.has_caught_up(voter)))
        ]
        failures = fitness.failures.at_worst() if is_working else fitness.failures
        return failures.has_quorum(successor.node, running, majority_of(len(members.voters)))
