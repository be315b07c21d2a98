"""Clocks: what most parts need of the reactor. They ask for the time and for calls at a later time, and no more.

Twisted's reactors fit, its `task.Clock` in tests does, and so do the clocks of simulated nodes.
"""

import time
from collections.abc import Callable
from typing import Protocol, cast

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater


class Timer(Protocol):
    """A scheduled call."""

    def active(self) -> bool:
        """Whether the call is still pending."""

    def cancel(self) -> None:
        """Cancel the call. Raises an exception if it was already made or cancelled."""


class Clock(Protocol):
    """Seconds since some moment, for measuring how long something takes."""

    def seconds(self) -> float: ...
    def callLater(self, delay: float, call: Callable[..., object], /, *args: object) -> Timer: ...


class DatedClock(Clock, Protocol):
    """A clock that also knows the date."""

    def wall_ms(self) -> int:
        """Wall-clock milliseconds since 1970, which can jump.
        Records carry this time, but no ordering depends on it."""

    def doubt_ms(self) -> int:
        """The uncertainty of `wall_ms` when the nodes' clocks disagree. Expiry is delayed by this much."""


class NodeClock:
    """A node's `DatedClock`. Its seconds are monotonic, whereas those of Twisted's reactors follow the wall clock."""

    def __init__(
        self, reactor: Clock, monotonic: Callable[[], float] = time.monotonic, wall: Callable[[], float] = time.time
    ) -> None:
        self.callLater = reactor.callLater
        self.at_turn_end = getattr(reactor, "at_turn_end", None)
        """See `turns.at_turn_end`. A timer would wait for the fast path's next turn, and so for a sync."""
        self.postponed_tasks = getattr(reactor, "postponed_tasks", None)
        self.turn_seconds = getattr(reactor, "turn_seconds", None)
        self.slice_length = getattr(reactor, "slice_length", None)
        self.seconds = monotonic
        self.wall_s = wall

    def wall_ms(self) -> int:
        return int(self.wall_s() * 1000)

    def doubt_ms(self) -> int:
        return 0


def pause(clock: Clock, seconds: float = 0.0) -> Deferred[None]:
    """Fires after `seconds`; for 0, in a later reactor turn."""
    return deferLater(_for_twisted(clock), seconds)


def with_timeout[T](clock: Clock, seconds: float, outcome: Deferred[T]) -> Deferred[T]:
    """Let `outcome` fail with a TimeoutError unless it fires in time."""
    return outcome.addTimeout(seconds, _for_twisted(clock))


def _for_twisted(clock: Clock) -> IReactorTime:
    """Cast a `Clock` for Twisted's functions, which declare IReactorTime but use only the methods of `Clock`."""
    return cast(IReactorTime, clock)
