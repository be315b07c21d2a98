"""Measurement: a measurement that is repeated only when someone needs a newer result."""

from collections.abc import Awaitable, Callable

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from nebula.broker.process.clock import Clock, pause

MAX_WAIT_S = 0.6
"""How long a caller waits for a new result before it uses the previous one."""
POLL_INTERVAL_S = 0.01
STEP_S = 0.05
"""The pause between the steps of a long measurement."""


class Measurement:
    """Runs one measurement at a time."""

    log = Logger()

    def __init__(self, clock: Clock, step: Callable[[], Awaitable[bool]]) -> None:
        """`step` does a bounded part of the work, and returns whether more is left."""
        self._clock = clock
        self._step = step
        self._required_since = self._measured_at = float("-inf")
        """The oldest result that the callers accept, and the time at which the last finished step began."""
        self._is_running = self._is_stopped = self._has_more = False

    def start(self, max_age_s: float) -> None:
        """Begin to measure, unless the last result is new enough."""
        self._required_since = max(self._required_since, self._clock.seconds() - max_age_s)
        if self._measured_at <= self._required_since and not self._is_running:
            self._is_running = True
            Deferred.fromCoroutine(self._run())

    async def wait(self, max_age_s: float) -> bool:
        """Like `start`, but wait briefly for the result. Return whether it is new enough."""
        now = self._clock.seconds()
        self.start(max_age_s)
        while self._is_running and (self._measured_at < now - max_age_s or self._has_more):
            if self._clock.seconds() >= now + MAX_WAIT_S:
                break
            await pause(self._clock, POLL_INTERVAL_S)
        return self._measured_at >= now - max_age_s

    def stop(self) -> None:
        self._is_stopped = True

    async def _run(self) -> None:
        try:
            while not self._is_stopped:
                began = self._clock.seconds()
                self._has_more = await self._step()
                self._measured_at = began
                if not self._has_more and began >= self._required_since:
                    break
                await pause(self._clock, STEP_S if self._has_more else 0)
        except Exception:
            if not self._is_stopped:
                self.log.failure("the failures of groups could not be counted")
        finally:
            self._is_running = False
