"""Recovery of partitions with two replicas, one of whose disks is lost."""

from functools import partial

from twisted.internet.defer import gatherResults
from twisted.logger import Logger

from nebula.broker.calls.peer_calls import PeerCalls
from nebula.broker.control.calls import may_be_voter
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.replica_manager import Replicas
from nebula.broker.replicas.rounds import Rounds
from nebula.cluster.state import ClusterState
from nebula.model import GroupID, NodeName, Position, Voter

EVERY_S = 1.0
ASKED_AT_ONCE = 100
"""Groups queried per tick. The rest follow once these have leaders."""


def lost_partner(state: ClusterState, me: Voter, replica: Replica) -> tuple[Voter, list[NodeName]] | None:
    """If the other of two voters has lost its disk and this replica may continue alone, return that voter and the nodes
    to ask first.
    """
    members = replica.members
    if replica.leads or len(members.voters) != 2 or not members.is_eligible:
        return None
    other = next(voter for voter in members.voters if voter != me)
    known, tp = state.nodes.get(other.node), state.topics.by_group.get(replica.group)
    if known is None or known.incarnation == other.incarnation or tp is None:
        return None
    info = state.topics.topics[tp[0]].partitions[tp[1]]
    is_one_of_two = len(info.replicas) > 1 and me.node in info.replicas and me.node in info.goal
    if not is_one_of_two and info.goal != (me.node,):
        return None
    return other, [name for name in info.hosts if name not in {me.node, other.node}]


def votes(replicas: Replicas, group: GroupID, since: Position) -> bool:
    """Whether this node's replica may be a voter in a membership later than `since`. True if it is not open."""
    replica = replicas.groups.get(group)
    if replica is None:
        return True
    members = replica.members
    return replicas.me in members.voters and members.since > since


class LoneReplicas:
    """Lets the surviving replica of two continue alone when the other's disk is permanently lost.

    Two voters decide only together, so the survivor can never be elected. But each has everything that they committed,
    so the survivor can continue alone once the following are certain.

    1. The other will not return: the controller knows its node with a new disk.
    2. There is no third voter. During a reassignment, the lost replica may have promoted a third node without this
       one's help. So every other node that may hold files is asked whether its own log makes it a voter, and since
       when.
    3. The lost replica had not continued alone itself, as it does at the end of a reassignment to it. That cannot be
       known. If the partition is to stay here alone, for example because the reassignment was cancelled, its owner has
       chosen this replica.

    This runs only after all commands committed before this node's start are applied.
    """

    log = Logger()

    def __init__(self, replicas: Replicas, calls: PeerCalls) -> None:
        self._replicas = replicas
        self._calls = calls
        self._rounds = Rounds(replicas.groups)
        self._next = 0.0

    def serve_peers(self) -> None:
        """Register the peer call that other nodes make before a replica continues alone."""
        may_be_voter.serve(self._calls, partial(votes, self._replicas))

    def tick(self, now: float, state: ClusterState) -> None:
        """Check at most once per `EVERY_S`, including dormant groups."""
        if now < self._next:
            return
        self._next = now + EVERY_S
        asked = 0
        for replica in self._rounds.some():
            found = lost_partner(state, self._replicas.me, replica)
            if found is None:
                continue
            lost, others = found
            continue_alone = partial(
                self._continue_alone, replica, lost, state.changes_members_in_markers(replica.group)
            )
            if not others:
                continue_alone()
            elif asked < ASKED_AT_ONCE:
                asked += 1
                calls = [self._calls.ask(name, may_be_voter, replica.group, replica.members.since) for name in others]
                gatherResults(calls, consumeErrors=True).addCallbacks(
                    lambda answers, continue_alone=continue_alone: None if any(answers) else continue_alone(),
                    lambda _unreachable: None,
                )

    def _continue_alone(self, replica: Replica, lost: Voter, in_marker: bool) -> None:
        if replica.stopped or replica.leads:
            return  # it took a while to ask
        self.log.warn(
            "{name}: the only other replica, on {other}, has lost its disk; this replica continues alone",
            name=replica.name,
            other=lost.node,
        )
        replica.members.continue_without(lost, in_marker)
