"""DamagedReplicas: the replicas that health checks report, kept apart so that no check visits the intact ones."""

from collections.abc import Iterator

from nebula.broker.replicas.repair import Damage, Repairs, quarantine_cause
from nebula.broker.replicas.replica import Replica
from nebula.model import GroupID


class DamagedReplicas:
    """A node's replicas that are closed, corrupt or being repaired."""

    def __init__(self, repairs: Repairs | None) -> None:
        self._repairs = repairs
        self.closed: dict[GroupID, Damage] = {}
        """Replicas that could not be opened or were stopped, with the reason that was logged."""
        self.open: dict[Replica, None] = {}
        """Open replicas that are corrupt, or have been."""

    def opened(self, replica: Replica) -> None:
        """Record that a replica was opened. Only then can a quarantine begin."""
        self.closed.pop(replica.group, None)
        if replica.is_quarantined_for_corruption:
            self.open[replica] = None

    def __iter__(self) -> Iterator[Damage]:
        for group, damage in self.closed.items():
            yield damage._replace(state="repairing") if self._repairs is not None and group in self._repairs else damage
        for replica in self.open:
            if replica.is_quarantined_for_corruption:
                yield Damage(replica.name, "quarantined", quarantine_cause(replica.log))
            elif replica.corruption.unrepairable:
                yield Damage(replica.name, "only copy", replica.corruption.unrepairable)
