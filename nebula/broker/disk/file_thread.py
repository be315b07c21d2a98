"""FileThread: a thread for slow work on files."""

import threading
from collections.abc import Callable

from twisted.logger import Logger

from nebula.broker.disk.system import SYSTEM, System
from nebula.broker.process.jobs import ThreadedReactor
from nebula.storage.background import ErrorCallback, Work


class _Task:
    """One piece of work; its fields are guarded by the thread's lock."""

    __slots__ = ("_lock", "done", "error", "state", "work")

    def __init__(self, work: Work, done: ErrorCallback, lock: threading.Condition) -> None:
        self.work = work
        self.done = done
        self.error: BaseException | None = None
        self.state = "waiting"
        """waiting → running → over → reported; or withdrawn."""
        self._lock = lock

    def withdraw(self) -> None:
        """See `nebula.storage.background.BackgroundJob`."""
        with self._lock:
            while self.state == "running":
                self._lock.wait()
            self.state = "withdrawn"


class FileThread:
    """A node has one such thread for checkpoints, indexes and start records, and one for removals.

    One thread, so that what is given first is done first, and so that this work never competes with the sync rounds by
    more than one I/O request.

    A `nebula.storage.background.Background`; started by the first work, ended by `stop`.
    """

    log = Logger()

    def __init__(
        self,
        reactor: ThreadedReactor,
        failed: Callable[[BaseException], None],
        system: System = SYSTEM,
        name: str = "background",
    ) -> None:
        """Calls `failed(error)` if a `done` raises, which means that the disk failed."""
        self._failed = failed
        self._lock = threading.Condition()
        self._thread = system.thread(reactor, name, self._run, self._over)
        self._stopped = self._abandoned = False
        self.queued = 0
        """The tasks that wait or run."""

    def submit(self, work: Work, done: ErrorCallback) -> _Task:
        """Queue `work`; after `stop` nothing is begun any more, and nothing called."""
        task = _Task(work, done, self._lock)
        if self._stopped:
            task.state = "withdrawn"
        else:
            self.queued += 1
            self._thread.give(task)
        return task

    def stop(self) -> None:
        """End the thread after the queued work, without reporting its results."""
        self._stopped = True
        self._thread.stop()

    def abandon(self) -> None:
        """End the thread after the work that runs now, and drop the queued work."""
        self._abandoned = True
        self.stop()

    def _run(self, task: _Task) -> None:
        """Run a task, on the thread."""
        with self._lock:
            if task.state == "withdrawn" or self._abandoned:
                return
            task.state = "running"
        try:
            task.work()
        except BaseException as error:  # reported to the submitter; the thread must survive
            task.error = error
        with self._lock:
            task.state = "over"
            self._lock.notify_all()

    def _over(self, task: _Task) -> None:
        """The work is over: report it."""
        self.queued -= 1
        if task.state != "over":
            return
        task.state = "reported"
        try:
            task.done(task.error)
        except OSError as error:
            self._failed(error)
        except Exception as error:  # a bug, after which the state of the files is unknown
            self.log.failure("a background task failed")
            self._failed(error)
