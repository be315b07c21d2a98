"""Jobs that outlast a request. Their callers poll them, and a job that nobody polls any more is cancelled."""

from collections.abc import Callable, Coroutine, Hashable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from twisted.internet.defer import CancelledError, Deferred, TimeoutError
from twisted.python.failure import Failure

from nebula.broker.mirrors.types import MirrorRefused
from nebula.broker.process.clock import DatedClock, with_timeout

WAIT_S, LEASE_S = 1.0, 15.0
"""How long a poll waits for the result, and how long a job keeps running without being polled."""
MAX_JOBS = 16


@dataclass(slots=True)
class PolledJob:
    running: Deferred[Any]
    polled_at: float
    outcome: list[Any] = field(default_factory=list)
    """Receives the result or the failure."""


class PolledJobs:
    """A node's polled jobs, by key. `tick` must be called about once a second."""

    def __init__(self, clock: DatedClock) -> None:
        self._clock = clock
        self._jobs: dict[Hashable, PolledJob] = {}

    async def poll(self, key: Hashable, start: Callable[[], Coroutine[Any, Any, Any]]) -> Any:
        """Start the job with this key, unless it is running.

        Return its result, or None if it has not finished; or raise its error.
        """
        job = self._jobs.get(key)
        if job is None:
            if len(self._jobs) >= MAX_JOBS:
                raise MirrorRefused(f"{MAX_JOBS} comparisons are in progress on one node. Try again later")
            job = self._jobs[key] = PolledJob(Deferred.fromCoroutine(start()), 0.0)
            job.running.addBoth(job.outcome.append)
        job.polled_at = self._clock.seconds()
        done: Deferred[None] = Deferred()  # a timeout must not cancel the job
        job.running.addCallback(lambda _none: None if done.called else done.callback(None))
        with suppress(TimeoutError):
            await with_timeout(self._clock, WAIT_S, done)
        if not job.outcome:
            return None
        self._jobs.pop(key, None)
        (outcome,) = job.outcome
        if isinstance(outcome, Failure):
            if outcome.check(CancelledError):
                raise MirrorRefused("the comparison was cancelled. Run the command again")
            outcome.raiseException()
        return outcome

    def tick(self, lease_s: float = LEASE_S) -> None:
        """Cancel the jobs that were not polled within `lease_s`."""
        for key in [key for key, job in self._jobs.items() if self._clock.seconds() - job.polled_at >= lease_s]:
            self._jobs.pop(key).running.cancel()
