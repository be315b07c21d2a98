"""Clocks: what most parts need of the reactor. They ask for the time and for calls at a later time, and no more.

Twisted's reactors fit, its `task.Clock` in tests does, and so do the clocks of simulated nodes.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Protocol, TypeVar, cast

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater

T = TypeVar("T")


class Timer(Protocol):
    """A call that is to come."""

    def active(self) -> bool:
        """Is it still to come?"""

    def cancel(self) -> None:
        """Do not call. Raises if it was called, or cancelled, before."""


class Clock(Protocol):
    """Seconds since some moment, for measuring how long something takes."""

    def seconds(self) -> float: ...
    def callLater(self, delay: float, call: Callable[..., object], /, *args: object) -> Timer: ...


class DatedClock(Clock, Protocol):
    """A clock that also knows the date."""

    def wall_ms(self) -> int:
        """Milliseconds since 1970, which somebody may set. Records carry them, and nothing is ordered by them."""

    def doubt_ms(self) -> int:
        """By how much `wall_ms` may be wrong, because the nodes' clocks disagree. What expires waits so much longer."""


class NodeClock:
    """A node's `DatedClock`. Its seconds only go on; those of Twisted's reactors follow the wall clock."""

    def __init__(
        self, reactor: Clock, monotonic: Callable[[], float] = time.monotonic, wall: Callable[[], float] = time.time
    ) -> None:
        self.callLater = reactor.callLater
        self.seconds = monotonic
        self.wall_s = wall

    def wall_ms(self) -> int:
        return int(self.wall_s() * 1000)

    def doubt_ms(self) -> int:
        return 0


def pause(clock: Clock, seconds: float = 0.0) -> Deferred[None]:
    """Fires after so many seconds; after 0, in a later turn of the reactor."""
    return deferLater(_for_twisted(clock), seconds)


def within(clock: Clock, seconds: float, outcome: Deferred[T]) -> Deferred[T]:
    """Let `outcome` fail with a TimeoutError unless it fires in time."""
    return outcome.addTimeout(seconds, _for_twisted(clock))


def _for_twisted(clock: Clock) -> IReactorTime:
    """Twisted's functions ask for a whole IReactorTime, and use what a `Clock` has."""
    return cast(IReactorTime, clock)
