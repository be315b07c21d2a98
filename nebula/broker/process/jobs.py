"""Threads. A `WorkThread` is the one kind that a node has;
a `JobThread` is one for long work in short steps, which slows nobody down.

A job is a generator. Every `yield` ends a step, and what it returns is its result. Rules:

1. One step runs at a time, on this object's one thread. Steps of different jobs never overlap.
2. After a step the thread rests as long as the step took, and at least `REST_S`.
   Python runs one thread at a time, and the reactor must get its turn between any two steps.
3. A job touches only files that nobody else changes, and values of its own.
   `done` uses its result, on the reactor's thread.
4. A job never gets a replica or a part of one, because even reading a replica takes the fast path's progress.
   The simulators check the variables of every job, and the C extension refuses calls from other threads.
"""

import threading
import time
from collections.abc import Callable, Generator
from dataclasses import dataclass
from queue import SimpleQueue
from typing import Any, Protocol

type Job[R] = Generator[None, None, R]
type JobCallback[R] = Callable[[R | None, BaseException | None], None]
"""Called with (result, None) or (None, error)."""
REST_S = 0.001
"""Seconds; the reactor shares with a step (`tuning.SWITCH_S` says how), and then has at least this long for itself."""


class ThreadedReactor(Protocol):
    """The reactor interface that a `WorkThread` needs."""

    def callFromThread(self, call: Callable[[], object], /) -> None: ...


class WorkThread[W]:
    """A thread that does pieces of work in order, and hands each back to the reactor's.
    It is started by the first `give`.

    Its queues are not bounded. The callers bound their work: the group commit has one round in flight.
    """

    def __init__(
        self, reactor: ThreadedReactor, name: str, run: Callable[[W], object], over: Callable[[W], object]
    ) -> None:
        """`run` is called on the thread and must not raise; then `over` on the reactor's, in the same order."""
        self._reactor, self._name, self._run, self._over = reactor, name, run, over
        self._given: SimpleQueue[W | None] = SimpleQueue()
        self._finished: SimpleQueue[W] = SimpleQueue()
        self.thread: threading.Thread | None = None

    def give(self, work: W) -> None:
        if self.thread is None:
            self.thread = threading.Thread(target=self._run_jobs, name=f"nebula-{self._name}", daemon=True)
            self.thread.start()
        self._given.put(work)

    def stop(self) -> None:
        """Run all submitted work, then end the thread. Blocks until then.
        The remaining results are delivered only by `collect`."""
        if self.thread is not None:
            self._given.put(None)
            self.thread.join()
            self.thread = None

    def collect(self) -> None:
        """Deliver the results that the thread has finished."""
        while not self._finished.empty():
            self._over(self._finished.get())

    def _run_jobs(self) -> None:
        while (work := self._given.get()) is not None:
            self._run(work)
            self._finished.put(work)
            self._reactor.callFromThread(self._hand_back)

    def _hand_back(self) -> None:
        if self.thread is not None:
            self.collect()


@dataclass(slots=True)
class _GivenJob:
    """A submitted job and its outcome. `done` is unset if it was cancelled."""

    job: Job[Any]
    done: JobCallback[Any] | None
    result: Any = None
    error: BaseException | None = None


class JobRunner(Protocol):
    """Runs jobs somewhere, one at a time, and calls `done` back here."""

    def run[R](self, job: Job[R], done: JobCallback[R]) -> Callable[[], None]:
        """Queue the job. Returns a function that cancels it: no further step then runs, and `done` is not called."""


class JobThread:
    """Runs jobs on a thread, which the first job starts."""

    def __init__(self, reactor: ThreadedReactor, sleep: Callable[[float], object] = time.sleep) -> None:
        self._thread = WorkThread(reactor, "cleaner", self._carry_out, self._report)
        self._sleep = sleep
        self._stopped = False
        self._stepping = threading.Lock()

    def run[R](self, job: Job[R], done: JobCallback[R]) -> Callable[[], None]:
        """Queue the job. Callers keep one job per replica at most. Nothing runs after `stop`."""
        given = _GivenJob(job, done)
        if not self._stopped:
            self._thread.give(given)

        def withdraw() -> None:
            if given.done is not None:
                given.done = None
                with self._stepping:  # waits for the step that runs now
                    job.close()

        return withdraw

    def stop(self) -> None:
        """End the thread after its present step. Unfinished jobs leave what a crash would leave, which is harmless."""
        self._stopped = True
        self._thread.stop()

    def _carry_out(self, given: _GivenJob) -> None:
        """Run a job, on the thread."""
        try:
            while not self._stopped:
                began = time.perf_counter()
                with self._stepping:
                    next(given.job)
                self._sleep(max(REST_S, time.perf_counter() - began))
        except StopIteration as over:
            given.result = over.value
        except BaseException as error:  # reported to the submitter; the thread must survive
            given.error = error

    def _report(self, given: _GivenJob) -> None:
        done, given.done = given.done, None
        if done is not None:
            done(given.result, given.error)
