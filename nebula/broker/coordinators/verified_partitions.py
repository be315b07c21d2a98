"""VerifiedPartitions: the partitions of open transactions, as their coordinators have reported them to this node.

A partition's leader verifies a transaction's first batch with the coordinator. In the older protocol the response lists all partitions of
the transaction, so that their first batches need no request of their own.

A listed partition gets a marker after the coordinator's response, and a batch may precede that marker. So a list is valid only while no
marker can have been written since its request was sent: it is dropped when this node writes one for the producer, and when any partition
changes its leader, because another leader may have written one.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection
from typing import NamedTuple

from nebula.broker.replicas.replica import Replica, ReplicaListener
from nebula.cluster.transactions import ProducerEpoch, TransactionPartition
from nebula.model import Term, Voter


class Verification(NamedTuple):
    """A coordinator's response about one transaction. `partitions` is empty while the request is in flight."""

    name: str
    epoch: int
    partitions: set[TransactionPartition]


class VerifiedPartitions(ReplicaListener):
    """Has at most one entry for each open transaction that includes a partition led by this node."""

    def __init__(self) -> None:
        self._by_producer: dict[int, Verification] = {}

    def of(self, name: str, asker: ProducerEpoch) -> Collection[TransactionPartition]:
        """The partitions that may accept a batch of this producer without asking its coordinator."""
        known = self._by_producer.get(asker.producer_id)
        return known.partitions if known is not None and (known.name, known.epoch) == (name, asker.epoch) else ()

    async def learn(
        self, name: str, asker: ProducerEpoch, ask: Callable[[], Awaitable[Collection[TransactionPartition]]]
    ) -> None:
        """Remember the result of `ask`, unless it is outdated when it arrives."""
        entry = self._by_producer[asker.producer_id] = Verification(name, asker.epoch, set())
        try:
            entry.partitions.update(await ask())
        finally:
            if not entry.partitions and self._by_producer.get(asker.producer_id) is entry:
                del self._by_producer[asker.producer_id]

    def forget(self, producer_id: int) -> None:
        """Drop a producer's list, because a marker is about to end its transaction."""
        self._by_producer.pop(producer_id, None)

    def leader_changed(self, replica: Replica, before: tuple[Term, Voter | None]) -> None:
        self._by_producer.clear()

    def closing(self, replica: Replica) -> None:
        self._by_producer.clear()
