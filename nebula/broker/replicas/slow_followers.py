"""SlowFollowers: finds the partitions whose commits wait for a slow follower, while those of others do not.

Partitions with the same `CommitQuorum` share all their bottlenecks: this node's disk and CPU, and the same followers.
So if one quorum commits much later than another, its followers are the cause. The comparison needs no threshold for a
slow disk or link. It finds nothing where all followers are equally loaded, or where all partitions have one quorum.
"""

from collections.abc import Callable, Iterable
from itertools import chain
from math import inf
from typing import NamedTuple, Protocol

from nebula.model import GroupID, NodeName, Voter
from nebula.raft.interface import RaftView
from nebula.raft.leader import majority_of

SLOW_FACTOR, SLOW_MARGIN_S = 3, 0.02
"""A quorum is slow if its commits take so many times as long as those of the fastest one, plus the margin."""
MAX_SAMPLE_AGE_S = 5.0
"""A quorum without a sample for so long is not compared, and needs a probe."""
HOLD_S = 30.0
"""A quorum counts as slow for so long after it was last found to be."""


class QuorumReplica(Protocol):
    """The part of a `Replica` that `SlowFollowers` reads."""

    min_durable: int

    @property
    def raft(self) -> RaftView: ...


class CommitQuorum(NamedTuple):
    """The voters of a partition, and how many of them must have a batch before it is acknowledged."""

    voters: frozenset[Voter]
    size: int

    @classmethod
    def of(cls, partition: QuorumReplica) -> CommitQuorum:
        voters = partition.raft.voters
        return cls(frozenset(voters), min(len(voters), max(partition.min_durable, majority_of(len(voters)))))


class _Delay(NamedTuple):
    """The smoothed time that the commits of one quorum take."""

    seconds: float
    sampled_at: float
    follower: NodeName | None
    """The follower that completed the latest commit; None if the quorum needs none."""

    @property
    def limit_s(self) -> float:
        """The delay above which a quorum is slow, compared with this one."""
        return SLOW_FACTOR * self.seconds + SLOW_MARGIN_S


class SlowFollowers:
    """The quorums of the partitions that one node leads."""

    def __init__(self, find_partition: Callable[[GroupID], QuorumReplica | None]) -> None:
        self._find_partition = find_partition
        self._delays: dict[CommitQuorum, _Delay] = {}
        self._probed_at: dict[CommitQuorum, float] = {}
        self.slow: dict[CommitQuorum, tuple[NodeName, float]] = {}
        """The follower that each slow quorum waits for, and until when that holds."""

    def _led(self, group: GroupID | None) -> QuorumReplica | None:
        partition = self._find_partition(group) if group is not None else None
        return partition if partition is not None and partition.raft.lead is not None else None

    def follower_for(self, group: GroupID | None) -> NodeName | None:
        """The slow follower that a partition's commits wait for, if there is one."""
        partition = self._led(group)
        found = self.slow.get(CommitQuorum.of(partition)) if partition is not None else None
        return found[0] if found is not None else None

    def take_probe(self, group: GroupID | None, queued: Callable[[], Iterable[GroupID | None]], now: float) -> bool:
        """Decide whether a batch is accepted without waiting, because nothing is known about its quorum.

        :param queued: returns the partitions that it would wait for.
        """
        if (partition := self._led(group)) is None:
            return False
        quorum = CommitQuorum.of(partition)
        if quorum in self._delays or quorum in self._probed_at:
            return False
        self._probed_at[quorum] = now
        others = {CommitQuorum.of(each) for each in map(self._led, queued()) if each is not None}
        return bool(others) and quorum not in others

    def sample(self, group: GroupID, seconds: float, now: float) -> bool:
        """Record that a batch was just committed after `seconds`. Return whether its quorum is the fastest."""
        if (partition := self._led(group)) is None:
            return False
        quorum = CommitQuorum.of(partition)
        if (before := self._delays.get(quorum)) is not None:
            seconds = (before.seconds + seconds) / 2
        self._delays[quorum] = _Delay(seconds, now, _last_needed(partition))
        return all(seconds <= each.seconds for each in self._delays.values())

    def expire(self, now: float) -> None:
        self._delays = {key: each for key, each in self._delays.items() if now < each.sampled_at + MAX_SAMPLE_AGE_S}
        self._probed_at = {key: at for key, at in self._probed_at.items() if now < at + MAX_SAMPLE_AGE_S}
        self.slow = {key: found for key, found in self.slow.items() if now < found[1]}

    def compare(self, uncommitted: Iterable[tuple[GroupID, float]], now: float) -> bool:
        """Add the slow quorums to `slow`, and return whether there is a new one.

        :param uncommitted: the partitions of old batches, and when these were accepted, oldest first. A very slow
            quorum is so found before its first sample.
        """
        pending: dict[CommitQuorum, _Delay] = {}
        for group, accepted_at in uncommitted:
            if (partition := self._led(group)) is not None and (quorum := CommitQuorum.of(partition)) not in pending:
                since = max(accepted_at, self._delays[quorum].sampled_at) if quorum in self._delays else accepted_at
                pending[quorum] = _Delay(now - since, now, _last_needed(partition))
        # A quorum's samples are outdated if its batch is overdue by them. All are if this node's disk has become slow.
        limits = [
            each.limit_s
            for quorum, each in self._delays.items()
            if quorum not in pending or pending[quorum].seconds <= each.limit_s
        ]
        max_s, count = min(limits, default=inf), len(self.slow)
        for quorum, each in chain(self._delays.items(), pending.items()):
            if each.seconds > max_s and each.follower is not None:
                self.slow[quorum] = self.slow[quorum][0] if quorum in self.slow else each.follower, now + HOLD_S
        return len(self.slow) > count


def _last_needed(partition: QuorumReplica) -> NodeName | None:
    """The follower that is furthest behind among those that a leader needs for its quorum."""
    lead = partition.raft.lead
    assert lead is not None
    followers = [voter for voter in partition.raft.voters if voter in lead.peers]
    followers.sort(key=lambda voter: lead.peers[voter].match, reverse=True)
    needed = followers[: CommitQuorum.of(partition).size - 1]
    return needed[-1].node if needed else None
