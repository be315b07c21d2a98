"""Background: does work that must not block the reactor.
The broker uses a thread for it, the simulator simulated times.

Rules for a job: it uses only files that nobody else touches meanwhile, and shares no state with others.
Code that is about to touch one of those files must withdraw the job first.
"""

from collections.abc import Callable
from typing import Protocol

Work = Callable[[], object]
ErrorCallback = Callable[[BaseException | None], None]


class BackgroundJob(Protocol):
    def withdraw(self) -> None:
        """Cancel the job. When this returns, the work is not running and will not begin,
        and its `done` will not be called.

        If the work runs already, this waits until it has ended.
        """


class Background(Protocol):
    """Runs jobs one at a time, in the order in which they were submitted."""

    def submit(self, work: Work, done: ErrorCallback) -> BackgroundJob:
        """Run `work` in the background.
        Then call `done` on the caller's thread, with None or the exception that `work` raised.

        If `done` raises, the node ends, because a failed fsync is as final here as on the hot path (durability rule 3).
        """


class FinishedJob:
    def withdraw(self) -> None:
        """Do nothing: the job has already run."""


class ImmediateBackground:
    """A `Background` that does each job at once, in place.
    For tests, and for tools that work on a stopped node's files."""

    def submit(self, work: Work, done: ErrorCallback) -> BackgroundJob:
        error: BaseException | None = None
        try:
            work()
        except OSError as failed:
            error = failed
        done(error)
        return FinishedJob()


class LogJobs:
    """The jobs of one log. There are few: at most one checkpoint, one start record,
    and `Sealed.UNWRITTEN` indexes."""

    def __init__(self, background: Background) -> None:
        self._background = background
        self._running: dict[int, tuple[BackgroundJob, Callable[[], object]]] = {}
        self._next = 0

    def submit(self, work: Work, done: ErrorCallback, withdrawn: Callable[[], object]) -> None:
        """Submit `work`, and call `done` after it.

        If `settle` comes first, `withdrawn` is called instead. Then the work may have been done or not.
        """
        self._next += 1
        number, over = self._next, False

        def finished(error: BaseException | None) -> None:
            nonlocal over
            over = True
            self._running.pop(number, None)
            done(error)

        job = self._background.submit(work, finished)
        if not over:
            self._running[number] = job, withdrawn

    def settle(self) -> None:
        """Cancel all jobs. When this returns, no other thread touches the log's files."""
        for job, _ in self._running.values():
            job.withdraw()
        for number, (_, withdrawn) in list(self._running.items()):
            withdrawn()  # if it raises because the disk is full, it is called again when the caller tries again
            del self._running[number]
