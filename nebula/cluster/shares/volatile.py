"""The state of a share partition that only its current leader knows."""

from collections import Counter
from dataclasses import dataclass, field

from nebula.model import Offset


@dataclass(slots=True)
class UncountedDeliveries:
    """The deliveries to workers that may have run a record, and do not count towards its limit. They are not stored."""

    total: Counter[Offset] = field(default_factory=Counter)
    crashes: Counter[Offset] = field(default_factory=Counter)
    """The deliveries that ended with the loss of a worker that may have run other records too."""
    crashed_alone: set[Offset] = field(default_factory=set)
    """The records in `crashes` whose worker was later lost while it ran nothing else."""

    def trim(self, start: Offset) -> None:
        """Forget the records before an offset."""
        for offset in [each for each in self.total if each < start]:
            del self.total[offset], self.crashes[offset]
            self.crashed_alone.discard(offset)


@dataclass(slots=True)
class VolatileState:
    """The facts about a share partition that are not stored, and are kept until the leader's term ends."""

    state_id: tuple[int, int] | None = None
    """The epoch and creation time of the state that the facts are about."""
    uncounted: UncountedDeliveries = field(default_factory=UncountedDeliveries)
    earlier_end: Offset = 0
    """The end of the records that an earlier leader may have delivered."""
    withheld_since: float = 0.0
    withheld_until: float = 0.0
    """The times between which the records before `earlier_end` are withheld from workers."""
    last_used_at: float = 0.0
