"""A simulated operating system for one process: threads and clocks in simulated time, and the files of its machine.

A piece of a thread's work happens at one moment, and what it takes is added after it.
In between the reactor and other threads have their turns. A thread that sleeps lets the world go on meanwhile.
"""

from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, NoReturn

from nebula.broker.disk.file_thread import FileThread
from nebula.broker.process.jobs import Job, JobCallback
from tests.support.simulator.file_system import PowerLost
from tests.support.simulator.threads import check_job

if TYPE_CHECKING:
    from tests.support.simulator.cluster.machine import Process

HAND_OVER_S = 0.00005
"""How long a thread takes to notice that it has work, about."""
STEP_S = 0.001
"""How long a job rests after a step, about."""


class Ended(BaseException):
    """The process ended while one of its threads slept."""


class SimulatedThread[W]:
    """A `nebula.broker.process.jobs.WorkThread`."""

    def __init__(self, process: Process, run: Callable[[W], object], over: Callable[[W], object]) -> None:
        self._process = process
        self._run = run
        self._over = over
        self._given: deque[W] = deque()
        self._finished: deque[W] = deque()
        self._busy = self._is_in_work = False
        if isinstance(owner := getattr(run, "__self__", None), FileThread):
            owner._lock.wait = self._lose_power  # a task that is withdrawn waits there for its running work

    def give(self, work: W) -> None:
        self._given.append(work)
        if not self._busy:
            self._busy = True
            self._process.later_in_thread(HAND_OVER_S, self, self._work)

    def _work(self) -> None:
        if self._given:  # `stop` may have done it
            self._do(self._given.popleft())
            self._process.later(self._process.spent, self.collect)
        self._busy = bool(self._given)
        if self._busy:
            self._process.later_in_thread(HAND_OVER_S + self._process.spent, self, self._work)

    def _do(self, work: W) -> None:
        self._is_in_work = True
        self._run(work)
        self._is_in_work = False
        self._finished.append(work)

    def _lose_power(self) -> NoReturn:
        """Replace a wait for this thread, which sleeps further up this stack and so cannot end its work."""
        self._process.machine.files.dark = True
        raise PowerLost

    def stop(self) -> None:
        if self._is_in_work:
            self._lose_power()
        while self._given:
            self._do(self._given.popleft())

    def collect(self) -> None:
        while self._finished:
            self._over(self._finished.popleft())


class GivenJob:
    """A job of a `SimulatedJobs`, and who waits for it."""

    def __init__(self, job: Job[Any], done: JobCallback[Any]) -> None:
        self.job = job
        self.done: JobCallback[Any] | None = done

    def withdraw(self) -> None:
        if self.done is not None:
            self.done = None
            self.job.close()

    def report(self, result: Any, error: BaseException | None) -> None:
        done, self.done = self.done, None
        if done is not None:
            done(result, error)


class SimulatedJobs:
    """A `nebula.broker.process.jobs.JobThread`."""

    def __init__(self, process: Process) -> None:
        self._process = process
        self._queue: deque[GivenJob] = deque()
        self._stopped = False

    def run[R](self, job: Job[R], done: JobCallback[R]) -> Callable[[], None]:
        check_job(job)
        given = GivenJob(job, done)
        if not self._stopped:
            self._queue.append(given)
            if len(self._queue) == 1:
                self._process.later_in_thread(HAND_OVER_S, self, self._step)
        return given.withdraw

    def _step(self) -> None:
        if self._stopped:
            return
        given = self._queue[0]
        try:
            next(given.job)
        except StopIteration as over:
            self._over(given, over.value, None)
        except Exception as error:
            self._over(given, None, error)
        else:
            self._process.later_in_thread(STEP_S, self, self._step)

    def _over(self, given: GivenJob, result: Any, error: BaseException | None) -> None:
        self._queue.popleft()
        self._process.later(self._process.spent, lambda: None if self._stopped else given.report(result, error))
        if self._queue:
            self._process.later_in_thread(STEP_S, self, self._step)

    def stop(self) -> None:
        self._stopped = True
