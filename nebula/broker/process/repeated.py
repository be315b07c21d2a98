"""Repeated: a periodic call whose interval can change."""

from collections.abc import Callable

from nebula.broker.process.clock import Clock, Timer
from nebula.broker.process.turns import should_postpone

RECHECK_S = 0.0001
"""Seconds between two checks of `must_wait`. With 0, a simulated clock would never reach the end of the wait."""


class Repeated:
    """A call that `start` makes, and repeats until `stop`. `pause` returns each interval, in seconds."""

    def __init__(
        self,
        clock: Clock,
        call: Callable[[float], None],
        pause: Callable[[], float],
        must_wait: Callable[[float], bool] = lambda _late: False,
    ) -> None:
        """`call` gets the seconds by which it comes later than it was due.
        So does `must_wait`, which can postpone it from turn to turn."""
        self._must_wait = must_wait
        self._clock = clock
        self._call = call
        self._pause = pause
        self._due = 0.0
        self._timer: Timer | None = None

    def start(self) -> None:
        self._wait(self._clock.seconds())

    def call_within(self, seconds: float) -> None:
        """Make the next call within `seconds` at the latest."""
        due = self._clock.seconds() + seconds
        if self._timer is not None and self._timer.active() and self._due > due:
            self._timer.cancel()
            self._due, self._timer = due, self._clock.callLater(seconds, self._run)

    def stop(self) -> None:
        if self._timer is not None and self._timer.active():
            self._timer.cancel()

    def _wait(self, now: float) -> None:
        pause = self._pause()
        self._due = now + pause
        self._timer = self._clock.callLater(pause, self._run)

    def _run(self) -> None:
        if self._must_wait(self._clock.seconds() - self._due):
            self._timer = self._clock.callLater(RECHECK_S, self._run)
            return
        if should_postpone(self._clock, self._due):
            self._timer = self._clock.callLater(0, self._run)
            return
        now = self._clock.seconds()
        late = max(0.0, now - self._due)
        self._wait(now)  # first: whatever comes of the call, there is a next one
        self._call(late)
