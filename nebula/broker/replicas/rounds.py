"""Periodic tasks visit a node's replicas some at a time, so that no reactor turn takes long even with thousands."""

from collections.abc import AsyncIterator, Iterable, Iterator, Mapping

from nebula.broker.process.clock import Clock
from nebula.broker.process.turns import SHORT_SLICE_S, pause_for_own_turn
from nebula.broker.replicas.replica import Replica
from nebula.model import GroupID

MIN_PER_PASS, MAX_PER_PASS, PASSES_PER_ROUND = 125, 500, 8
"""A pass of `Rounds` visits its share of the replicas, within these limits. Each costs up to 10 µs."""
SLICE_US, PAUSE_S = 800, 0.005
"""The estimated work of one slice of `visit_slowly`, and the pause after it. A write needs several turns of three
nodes, and would meet a slice in each of them if there were no pauses."""


async def visit_slowly(replicas: Iterable[Replica], clock: Clock, own_us: int = 4) -> AsyncIterator[Replica]:
    """Yield those of the present replicas that still run, in short slices. For work that no request waits for.
    A slice also ends by the clock, because a refresh or a slow CPU takes many times the estimate."""
    left, began = SLICE_US, clock.seconds()
    for replica in list(replicas):
        if (left <= 0 or clock.seconds() - began > SHORT_SLICE_S) and not replica.stopped:
            await pause_for_own_turn(clock, PAUSE_S)
            left, began = SLICE_US, clock.seconds()
        if not replica.stopped:
            left -= own_us
            yield replica


class Rounds:
    """A cursor for one periodic task that visits all replicas."""

    def __init__(self, groups: Mapping[GroupID, Replica]) -> None:
        """:param groups: the node's replicas, which may change at any time."""
        self._groups = groups
        self._next = 0

    def some(self) -> Iterator[Replica]:
        """The next replicas, or all if they are few. If the caller stops early, the next call continues from there."""
        rows = list(self._groups.values())
        for _ in range(min(len(rows), MAX_PER_PASS, max(MIN_PER_PASS, len(rows) // PASSES_PER_ROUND))):
            replica = rows[self._next % len(rows)]
            self._next = (self._next + 1) % len(rows)
            yield replica
