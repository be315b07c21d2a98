"""OffsetRuns: a set of offsets that needs 16 bytes for each run of adjacent ones."""

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from itertools import batched, islice

from nebula.model import Offset


class OffsetRuns:
    """A sorted set of offsets. Adding the highest and removing the lowest take constant time on average."""

    __slots__ = ("_bounds", "_head")

    def __init__(self) -> None:
        self._bounds = array("q")
        """The first offset and the end of each run, from the index `_head` on."""
        self._head = 0

    def __len__(self) -> int:
        """The number of runs."""
        return (len(self._bounds) - self._head) // 2

    def __iter__(self) -> Iterator[tuple[Offset, ...]]:
        """The first offset and the end of each run."""
        return batched(islice(self._bounds, self._head, None), 2, strict=True)

    @property
    def first(self) -> Offset:
        """The lowest offset of a set that is not empty."""
        return self._bounds[self._head]

    def run_end(self, offset: Offset) -> Offset:
        """The first offset from `offset` on that is not in the set."""
        at = bisect_right(self._bounds, offset, self._head)
        return self._bounds[at] if at % 2 else offset

    def within(self, first: Offset, end: Offset) -> Iterator[tuple[Offset, Offset]]:
        """The parts of the runs between two offsets."""
        bounds = self._bounds
        for at in range(bisect_right(bounds, first, self._head) // 2 * 2, len(bounds), 2):
            if bounds[at] >= end:
                return
            yield max(first, bounds[at]), min(end, bounds[at + 1])

    def add(self, first: Offset, end: Offset) -> None:
        self._assign(first, end, 0)

    def remove(self, first: Offset, end: Offset) -> None:
        self._assign(first, end, 1)

    def _assign(self, first: Offset, end: Offset, parity: int) -> None:
        """Replace the bounds within a range. An offset is in the set if an odd number of bounds are not above it."""
        bounds = self._bounds
        low, high = bisect_left(bounds, first, self._head), bisect_right(bounds, end, self._head)
        new = array("q", [bound for bound, at in ((first, low), (end, high)) if at % 2 == parity])
        if new or low > self._head:
            bounds[low:high] = new
        else:
            self._head = high
        if 2 * self._head > len(bounds):
            del bounds[: self._head]
            self._head = 0
