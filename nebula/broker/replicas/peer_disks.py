"""PeerDisks: which of the other nodes have full disks, as their hellos report it.

A follower with a full disk still responds to heartbeats, so its leader stays in office, and would accept batches that
soon cannot be committed. Producers time out and send them again, and all copies are committed when there is space.
"""

from collections.abc import Callable
from typing import Protocol

from nebula.broker.replicas.appends import ReplicasUnreachable
from nebula.broker.replicas.environment import CONTROLLER
from nebula.broker.replicas.members import Members
from nebula.broker.replicas.presence import Presence
from nebula.cluster.topics import COORDINATED
from nebula.errors.words import join_names
from nebula.model import DiskFull, GroupID, NodeName, TopicPartition, Voter
from nebula.raft.leader import majority_of


class LedReplica(Protocol):
    """The part of a `Replica` that `PeerDisks` reads."""

    group: GroupID
    name: str
    tp: TopicPartition | None
    members: Members


def is_internal(tp: TopicPartition | None) -> bool:
    """Whether a partition holds the state of coordinators."""
    return tp is not None and tp.topic in COORDINATED


class PeerDisks:
    """Tracks the peers that store no records for lack of disk space."""

    def __init__(self, me: Voter, presence: Presence, on_loss: Callable[[], None]) -> None:
        """`on_loss` is called when fewer voters may be able to store records, while some disk is full."""
        self._me = me
        self._presence = presence
        self._on_loss = on_loss
        self.full: set[NodeName] = set()
        presence.watch(self._presence_changed)

    def update(self, name: NodeName, is_full: bool) -> None:
        """Record what a node's latest hello says."""
        if not is_full:
            self.full.discard(name)
        elif name not in self.full:
            self.full.add(name)
            self._on_loss()

    def _presence_changed(self, silent: set[NodeName], _back: set[NodeName]) -> None:
        if silent and self.full:
            self._on_loss()

    def blocking(self, replica: LedReplica, min_durable: int = 1) -> list[NodeName]:
        """The nodes whose full disks keep a leader's next batch from a majority, or from `min_durable` voters."""
        if not self.full or replica.group == CONTROLLER or is_internal(replica.tp):  # a full disk takes these too
            return []
        voters = replica.members.voters
        reached = {voter.node for voter in voters if voter == self._me or self._presence.reached(voter)}
        if len(reached - self.full) >= max(min_durable, majority_of(len(voters))):
            return []
        return [voter.node for voter in voters if voter.node in self.full]

    def require_space(self, replica: LedReplica, min_durable: int = 1) -> None:
        """Check that enough voters have disk space for a leader's next batch.

        :raises DiskFull: no majority has. :raises ReplicasUnreachable: fewer than `min_durable` have.
        """
        name = replica.name
        if full := self.blocking(replica):
            raise DiskFull(f"{name} has no quorum, because the disk is full on {join_names(full)}; try again later")
        if full := self.blocking(replica, min_durable):
            raise ReplicasUnreachable(
                f"{min_durable} replicas of {name} are required, but the disk is full on {join_names(full)}"
            )
