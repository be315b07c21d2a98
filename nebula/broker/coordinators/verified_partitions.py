"""VerifiedPartitions: the partitions of open transactions, as their coordinators have reported them to this node.

A partition's leader verifies a transaction's first batch with the coordinator. The response can list all partitions of
the transaction: always in the older protocol, and after a delegation in KIP-890's
(`nebula.cluster.transactions.delegation`). The list is a *permit*: the first batches of these partitions need no
request of their own, and the fast path accepts them.

A listed partition gets a marker after the coordinator's response, and a batch may precede that marker. So a permit is
valid only while no marker can have been written since its request was sent: it is dropped when this node writes one for
the producer, and when any partition changes its leader, because another leader may have written one.
"""

from collections.abc import Awaitable, Callable, Collection, Iterable

from nebula.broker.replicas.replica import Replica, ReplicaListener
from nebula.broker.replicas.replica_manager import Replicas
from nebula.cluster.transactions import ProducerEpoch, TransactionPartition
from nebula.model import GroupID, Term, Voter
from nebula.native.boundary import TransactionPermit


class VerifiedPartitions(ReplicaListener):
    """Holds at most one permit for each open transaction that includes a partition led by this node."""

    def __init__(self, replicas: Replicas) -> None:
        self._replicas = replicas
        self.permits: dict[int, TransactionPermit] = {}
        """The permits by producer ID, which the fast path shares. A permit has no groups while its request is in
        flight."""
        self._awaited_delegations: set[ProducerEpoch] = set()

    def of(self, name: str, producer: ProducerEpoch) -> dict[GroupID, int]:
        """The groups of this producer's permit; empty if it has none."""
        known = self.permits.get(producer.producer_id)
        return (
            known.groups if known is not None and (known.name, known.epoch) == (_encoded(name), producer.epoch) else {}
        )

    def use(self, name: str, producer: ProducerEpoch, partitions: Collection[TransactionPartition]) -> bool:
        """Return whether all these partitions may accept a batch of this producer, and if so, record that they do."""
        permitted = self.of(name, producer)
        used = [group for group in self._groups(partitions) if group in permitted]
        if len(used) < len(partitions):
            return False
        permitted.update(dict.fromkeys(used, 1))
        return True

    def _groups(self, partitions: Iterable[TransactionPartition]) -> list[GroupID]:
        found = map(self._replicas.by_name.get, partitions)  # type: ignore[arg-type]  # equal as tuples
        return [replica.group for replica in found if replica is not None]

    async def learn(
        self,
        name: str,
        producer: ProducerEpoch,
        ask: Callable[[], Awaitable[Collection[TransactionPartition]]],
        *,
        is_delegation: bool,
    ) -> None:
        """Make a permit of the result of `ask`, unless it is outdated when it arrives."""
        permit = self.permits[producer.producer_id] = TransactionPermit(_encoded(name), producer.epoch, {})
        self._awaited_delegations.discard(producer)
        if is_delegation:
            self._awaited_delegations.add(producer)
        try:
            permit.groups.update(dict.fromkeys(self._groups(await ask()), 0))
        finally:
            self._awaited_delegations.discard(producer)
            if not permit.groups and self.permits.get(producer.producer_id) is permit:
                del self.permits[producer.producer_id]

    def recall(self, name: str, producer_id: int, epoch: int) -> list[TransactionPartition] | None:
        """Drop a producer's permit, and return the partitions that have used it. None means that they are not known."""
        groups = self.of(name, ProducerEpoch(producer_id, epoch))
        if not groups:
            return None
        self.forget(producer_id)
        return [tp for group, is_used in groups.items() if is_used and (tp := self._replicas.groups[group].tp)]

    def ending(self, producer_id: int, epoch: int) -> None:
        """Drop a producer's permit, because a marker is about to end its transaction.

        With KIP-890, a marker has the epoch of the producer's next transaction,
        whose delegation is granted only after the marker.
        """
        if (producer_id, epoch) not in self._awaited_delegations:
            self.forget(producer_id)

    def forget(self, producer_id: int) -> None:
        self.permits.pop(producer_id, None)

    def leader_changed(self, replica: Replica, before: tuple[Term, Voter | None]) -> None:
        self.permits.clear()

    def closing(self, replica: Replica) -> None:
        self.permits.clear()


def _encoded(name: str) -> bytes:
    return name.encode(errors="surrogatepass")
