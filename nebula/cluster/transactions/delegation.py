"""Delegation: partition leaders add reserved partitions to a transaction without asking its coordinator.

With KIP-890, each partition's first batch would cost a request to the coordinator. For a producer whose transactions
have many partitions, the coordinator adds all reserved partitions at once (`reservations.py`), and gives each leader
that asks a permit for them. Before the decision it recalls the permits, and removes the partitions that no leader
has used. Rules:

1. A delegated partition is part of the transaction until all permits are known to be unused there.
   After a timeout, a failover or a failed recall it gets a marker, which is always safe.
2. A node gets one permit for a transaction, so that its response to the recall is complete.
   None is given after the recall has begun.
3. A partition that a request has added or verified is never removed.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

from nebula.cluster.transactions.reservations import RESERVED_PER_ADDED
from nebula.cluster.transactions.transitions import ProducerEpoch, TransactionPartition
from nebula.model import NodeName

MIN_PARTITIONS = 8
"""For a smaller transaction, the recall costs more than the requests that a delegation saves."""


def is_worthwhile(used: int, reserved: int) -> bool:
    """Whether to delegate `reserved` partitions for a producer whose previous transaction had `used` partitions."""
    return used >= MIN_PARTITIONS and reserved <= RESERVED_PER_ADDED * used


@dataclass(slots=True)
class Delegation:
    """The permits of one open transaction."""

    producer: ProducerEpoch
    removable: set[TransactionPartition]
    """The partitions that are in the transaction only because of the delegation."""
    holders: list[NodeName] = field(default_factory=list)
    is_recalled: bool = False

    def grant(self, node: NodeName) -> bool:
        """Return whether the node gets a permit (rule 2)."""
        if self.is_recalled or node in self.holders:
            return False
        self.holders.append(node)
        return True

    def keep(self, partitions: Iterable[TransactionPartition]) -> None:
        """Keep these partitions in the transaction (rule 3)."""
        self.removable.difference_update(partitions)

    def unused(self, responses: Sequence[Iterable[TransactionPartition] | None]) -> set[TransactionPartition]:
        """The partitions to remove, given those that each holder has used, or None where that is unknown (rule 1)."""
        if None in responses:
            return set()
        return self.removable - {(topic, index) for used in responses for topic, index in used or ()}
