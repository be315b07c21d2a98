"""The ages of records in a test broker whose clock has advanced.

The clients' clocks do not advance, so their timestamps lag the broker's clock by all advances before the records were
stored. Retention and compaction add that lag. The timestamps that consumers read do not change.
"""

import time
from collections.abc import Collection, Sequence
from typing import NamedTuple

from nebula.broker.node import NebulaNode
from nebula.broker.replicas.replica import Replica, ReplicaListener
from nebula.model import GroupID, Offset
from nebula.storage.log import Ages
from nebula.storage.segment import Segment


class ClockAdvance(NamedTuple):
    """One advance of the broker's clock."""

    at_ms: int
    """The real time at which it happened."""
    ahead_ms: int
    """The total by which the broker's clock was ahead after this advance."""
    ends: dict[GroupID, Offset]
    """The log end offsets at that time."""


class ClockAdvances(ReplicaListener):
    """The advances of a cluster's clock. Gives each replica that is opened ages that take them into account."""

    def __init__(self) -> None:
        self._advances: list[ClockAdvance] = []

    def opened(self, replica: Replica) -> None:
        replica.log.ages = _AdjustedAges(replica, self)

    def add(self, nodes: Collection[NebulaNode], ahead_s: float) -> None:
        """Note that the clock is `ahead_s` ahead for the records that are stored from now on."""
        ends: dict[GroupID, Offset] = {}
        for node in nodes:
            for group, replica in node.replicas.groups.items():
                ends[group] = max(ends.get(group, 0), replica.log.end().offset)
        self._advances.append(ClockAdvance(int(time.time() * 1000), int(ahead_s * 1000), ends))

    def by_brokers_clock(self, group: GroupID, offset: Offset, timestamp_ms: int) -> int:
        """Convert the timestamp of the record at `offset`, or the largest one up to it, to the broker's clock.

        A missing timestamp, -1, is returned unchanged.
        """
        stored_by_ms: float = time.time() * 1000
        for advance in reversed(self._advances if timestamp_ms >= 0 else ()):
            if offset < advance.ends.get(group, 0):
                stored_by_ms = advance.at_ms
            elif timestamp_ms > stored_by_ms + 1:  # it is from the broker's clock, perhaps before this advance
                return max(timestamp_ms, advance.at_ms + advance.ahead_ms)
            else:
                return timestamp_ms + advance.ahead_ms
        return timestamp_ms


class _AdjustedAges(Ages):
    """The ages of one replica's segments, by the broker's clock."""

    def __init__(self, replica: Replica, advances: ClockAdvances) -> None:
        super().__init__(replica.log.ages._files, replica.log.ages._chain)
        self._group = replica.group
        self._advances = advances

    def first_ms(self, number: int) -> int:
        offset = self._chain.rows[number].base.offset
        return self._advances.by_brokers_clock(self._group, offset, super().first_ms(number))

    def timestamps_ms(self, rows: Sequence[Segment]) -> list[int]:
        return [self._advances.by_brokers_clock(self._group, row.end.offset - 1, row.newest_ms) for row in rows]

    def newest_ms(self, number: int) -> int:
        offset = self._chain.rows[number].end.offset - 1
        return self._advances.by_brokers_clock(self._group, offset, super().newest_ms(number))

    def arrival_ms(self, number: int) -> int:
        offset = self._chain.rows[number].end.offset - 1
        return self._advances.by_brokers_clock(self._group, offset, super().arrival_ms(number))
