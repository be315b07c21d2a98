"""MemoryBudget: bytes that are counted after they were taken, because their number is not known before.

A user waits until some memory is free, takes what it needs, and counts that in the same reactor turn. So the limit is
exceeded by at most one user's need.
"""

from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

from twisted.internet.defer import Deferred

from nebula.broker.process.clock import Clock
from nebula.broker.process.turns import Once


class MemoryBudget:
    """The memory of one use in a node. Users wait in the order of their arrival."""

    def __init__(self, clock: Clock, limit: int) -> None:
        self.limit = limit
        self.used = 0
        self._waiting: deque[Deferred[None]] = deque()
        self._wake_soon = Once(partial(clock.callLater, 0), self._wake_first)

    @property
    def waiting(self) -> int:
        return len(self._waiting)

    @property
    def is_used_up(self) -> bool:
        return self.used >= self.limit

    @property
    def available(self) -> int:
        """The free bytes for a user that has not waited."""
        return 0 if self._waiting else max(0, self.limit - self.used)

    def wait(self) -> Deferred[None]:
        """Fires when memory is free, and all users that have waited longer have had their turn."""
        self._waiting.append(Deferred())
        self.release(0)
        return self._waiting[-1]

    def reserve(self, nbytes: int) -> None:
        """Count memory until `release`."""
        self.used += nbytes

    def release(self, nbytes: int) -> None:
        self.used -= nbytes
        if self._waiting and self.used < self.limit:
            self._wake_soon()

    def _wake_first(self) -> None:
        if self._waiting and self.used < self.limit:
            self._waiting.popleft().callback(None)
            self.release(0)


class MemoryAccount:
    """The part of a budget that one coroutine holds."""

    def __init__(self, budget: MemoryBudget) -> None:
        self.budget = budget
        self._nbytes = 0

    async def wait(self) -> None:
        """Wait for free memory. A holder does not wait, because all holders could then wait for each other."""
        if not self._nbytes and not self.budget.available:
            await self.budget.wait()

    @contextmanager
    def holding(self, nbytes: int) -> Iterator[None]:
        """Count memory during a block."""
        self._nbytes += nbytes
        self.budget.reserve(nbytes)
        try:
            yield
        finally:
            self._nbytes -= nbytes
            self.budget.release(nbytes)
