"""PartialFailures: which replicas a leader can count on. The handover and `doctor` both use it."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from nebula.model import NodeName

NodePair = frozenset[NodeName]
"""The two nodes at the ends of a link."""


class PartialFailures(NamedTuple):
    """The failures of running nodes that keep replicas from counting, even if they have all records."""

    unwritable: frozenset[NodeName] = frozenset()
    """The nodes whose disks are full or hung."""
    cuts: frozenset[NodePair] = frozenset()
    """The pairs of nodes that cannot exchange data."""
    suspected_cuts: frozenset[NodePair] = frozenset()
    """The pairs with an overdue probe or a recent cut. That raises no alarm, but no quorum is safe that depends on such a pair."""
    without_space: frozenset[NodeName] = frozenset()
    """The nodes whose disks have no free space. They may still write to space that they have allocated, but not for long."""
    slow: frozenset[NodeName] = frozenset()
    """The nodes whose disks store records, but may not store a vote within an election timeout."""

    def at_worst(self) -> PartialFailures:
        """The failures if all suspected cuts are real, and the disks that are slow or without free space do not count."""
        return PartialFailures(self.unwritable | self.without_space | self.slow, self.cuts | self.suspected_cuts)

    def reached_by(self, leader: NodeName, names: Iterable[NodeName]) -> frozenset[NodeName]:
        """The nodes among `names` that can store what `leader` sends."""
        return frozenset(
            name for name in names if name not in self.unwritable and frozenset((leader, name)) not in self.cuts
        )

    def has_quorum(self, leader: NodeName, names: Iterable[NodeName], required: int) -> bool:
        """Whether `leader` and enough others among `names` can store what it sends, so that there are `required` copies."""
        reached = self.reached_by(leader, names)
        return leader in reached and len(reached) >= required


NO_FAILURES = PartialFailures()
