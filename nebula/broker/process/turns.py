"""Turns: long answers share the reactor. One slice of one of them in each of its turns; the others stand in line.

If each had a slice in every turn, a hundred clients that come back at once would hold the reactor a hundred slices long.
"""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncIterator, Callable, Iterable
from typing import TypeVar

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from nebula.broker.process.clock import Clock
from nebula.broker.process.reactor import at_turn_end

T = TypeVar("T")
AT_ONCE = 64
"""Waiting requests that are answered in one turn, a quarter of a millisecond each. One record may wake thousands."""


class Turns:
    """The line of one node. It is no longer than the number of requests being answered, which is bounded for each connection."""

    log = Logger()

    def __init__(self, clock: Clock) -> None:
        self.clock = clock
        self._soon: deque[Callable[[], None]] = deque()
        self._line: deque[Deferred[None]] = deque()
        self._called = False

    def next(self) -> Deferred[None]:
        """Fires in a later turn of the reactor, when all that asked before have had theirs."""
        waiter: Deferred[None] = Deferred()
        self._line.append(waiter)
        self._call()
        return waiter

    def soon(self, call: Callable[[], None]) -> None:
        """Make a short call at the end of this turn or, if there are many, in one of the next."""
        self._soon.append(call)
        if len(self._soon) == 1:
            at_turn_end(self.clock, self._some)

    def _some(self) -> None:
        calls = [self._soon.popleft() for _ in range(min(len(self._soon), AT_ONCE))]
        if self._soon:
            self.clock.callLater(0, at_turn_end, self.clock, self._some)
        for call in calls:
            try:
                call()
            except Exception:
                self.log.failure("a request that waited could not be answered")

    def _call(self) -> None:
        if self._line and not self._called:
            self._called = True
            self.clock.callLater(0, self._go)

    def _go(self) -> None:
        self._called = False
        self._line.popleft().callback(None)
        self._call()


class Pace:
    """The pace of one long answer: `spend` what was done, and `rest` when `spend` says so."""

    SLICE = 2000
    """Units of work in one turn of the reactor; a unit is about a microsecond, so two or three milliseconds."""

    def __init__(self, turns: Turns) -> None:
        self._turns = turns
        self._left = self.SLICE

    @property
    def left(self) -> int:
        """Units that may still be done in this turn."""
        return self._left

    def spend(self, units: int) -> bool:
        """Count what was done. True if it is the others' turn."""
        self._left -= units
        return self._left <= 0

    async def rest(self) -> None:
        """Let the others have their turn."""
        await self._turns.next()
        self._left = self.SLICE

    async def through(self, items: Iterable[T], units: int) -> AsyncIterator[T]:
        """The items as they are now, with rests between them. Each takes so many units."""
        for item in list(items):
            yield item
            if self.spend(units):
                await self.rest()
