"""Background work at simulated times: one job after the other.
After a crash the jobs that have not begun are forgotten."""

import random
from collections.abc import Callable

from nebula.storage.background import ErrorCallback, Work
from tests.support.simulator.clock import SimulatedClock


class SimulatedJob:
    """One job."""

    def __init__(self, work: Work, done: ErrorCallback) -> None:
        self.work = work
        self.done = done
        self.error: OSError | None = None
        self.withdrawn = False

    def withdraw(self) -> None:
        """Cancel the job, as `nebula.storage.background.BackgroundJob` describes it."""
        self.withdrawn = True


class SimulatedBackground:
    """A `nebula.storage.background.Background`.
    Doing a job and reporting it are two events, and others may come between them."""

    def __init__(
        self, clock: SimulatedClock, seed: float, guarded: Callable[[Callable[[], None]], Callable[[], None]]
    ) -> None:
        """`guarded` wraps a call, so that it does nothing once the node has crashed."""
        self._clock = clock
        self._rng = random.Random(seed)
        self._call_safely = guarded
        self._queue: list[SimulatedJob] = []

    def submit(self, work: Work, done: ErrorCallback) -> SimulatedJob:
        """Begin the job when all earlier ones are done."""
        job = SimulatedJob(work, done)
        self._queue.append(job)
        if len(self._queue) == 1:
            self._later(self._work)
        return job

    def _later(self, call: Callable[[], None]) -> None:
        self._clock.later(self._rng.expovariate(1 / 0.005), self._call_safely(call))

    def _work(self) -> None:
        job = self._queue[0]
        if not job.withdrawn:
            try:
                job.work()
            except OSError as error:  # a full disk
                job.error = error
        self._later(self._report)

    def _report(self) -> None:
        job = self._queue.pop(0)
        if self._queue:
            self._later(self._work)
        if not job.withdrawn:
            job.done(job.error)
