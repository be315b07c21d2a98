"""PartialFailures: the replicas that count towards a leader's quorum. The handover and `doctor` both use it."""

from collections.abc import Iterable
from typing import NamedTuple

from nebula.broker.health.fitness.checks import Storage
from nebula.model import NodeName

NodePair = frozenset[NodeName]
"""The two nodes at the ends of a link."""


class NodeLimits(NamedTuple):
    """The effects of a node's failed fitness checks on the other nodes."""

    storage: Storage = Storage.RELIABLE
    accepts_writes: bool = True
    """Whether clients can write to the partitions that it leads."""
    remedy: str = ""
    """The advice for the operator."""


class PartialFailures(NamedTuple):
    """The failures of running nodes that exclude replicas from a quorum, even if they have all records."""

    unwritable: frozenset[NodeName] = frozenset()
    """The nodes whose disks are full or hung."""
    cuts: frozenset[NodePair] = frozenset()
    """The pairs of nodes that cannot exchange data."""
    suspected_cuts: frozenset[NodePair] = frozenset()
    """The pairs with an overdue probe or a recent cut.
    That raises no alarm, but no quorum is safe that depends on such a pair."""
    unreliable: frozenset[NodeName] = frozenset()
    """The nodes that store records now, but perhaps not for long, or not a vote within an election timeout."""
    without_clients: frozenset[NodeName] = frozenset()
    """The nodes through which clients cannot write."""

    def at_worst(self) -> PartialFailures:
        """The failures if all suspected cuts are real, and the unreliable disks do not count."""
        return PartialFailures(self.unwritable | self.unreliable, self.cuts | self.suspected_cuts)

    def reached_by(self, leader: NodeName, names: Iterable[NodeName]) -> frozenset[NodeName]:
        """The nodes among `names` that can store what `leader` sends."""
        return frozenset(
            name for name in names if name not in self.unwritable and frozenset((leader, name)) not in self.cuts
        )

    def has_quorum(self, leader: NodeName, names: Iterable[NodeName], required: int) -> bool:
        """Whether `leader` and enough others among `names` can store what it sends,
        so that there are `required` copies."""
        reached = self.reached_by(leader, names)
        return leader in reached and len(reached) >= required


NO_FAILURES = PartialFailures()
