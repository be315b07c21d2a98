"""The jobs that a worker has fetched and not finished, and the order in which its handlers may have them.

The core adds jobs, and handlers take them in the program's threads or tasks, so that a job costs no call into the core.

Rules:

1. Of the jobs with one ordering key, only the oldest is ready, taken or paused for a retry. The others are blocked.
2. A job that is not finished never lets a later one of its key run, unless that was fetched anew.
3. Each job that leaves the backlog, finished or not, is appended to `settled` once.
4. The core wakes one idle handler for new jobs, and each woken handler wakes more while jobs remain. Short jobs are
   then finished by a few handlers, without a thread switch for each.
5. Settling a job without a key takes no lock, because Celery may do it in a signal handler.
"""

from collections import deque
from collections.abc import Callable, Container, Hashable, Iterable
from heapq import heapify, heappop, heappush

from nebula.client.core.jobs.job import FINISHED, RETURNED, SETTLED, TAKEN, FetchedJob, JobOutcome, JobState
from nebula.client.core.loop import HostLock


class Backlog[PartitionT]:
    """Hands out the oldest job that is not blocked. Any thread may call its methods."""

    def __init__(self, lock: HostLock) -> None:
        self._lock = lock
        self._count = 0
        self.is_closed = False
        """Whether no more jobs are handed out."""
        self._ready: list[tuple[int, FetchedJob[PartitionT]]] = []
        self._taken: set[FetchedJob[PartitionT]] = set()
        self._revoked: set[FetchedJob[PartitionT]] = set()
        """The taken jobs that go to other members. They may still finish, but are not retried here."""
        self._paused: set[FetchedJob[PartitionT]] = set()
        self._blocked: dict[Hashable, deque[FetchedJob[PartitionT]] | None] = {}
        """For each key with a ready, taken or paused job, the jobs behind it."""
        self._idle: list[Callable[[], object]] = []
        """The function that wakes each idle handler. The last to become idle is woken first."""
        self.settled: deque[FetchedJob[PartitionT]] = deque()
        """The jobs that have left the backlog. The core removes them from here."""

    @property
    def ready(self) -> int:
        """The number of jobs that a handler could take now."""
        return 0 if self.is_closed else len(self._ready)

    def taken(self) -> list[FetchedJob[PartitionT]]:
        """The jobs that handlers have, or whose retry is being arranged."""
        return list(self._taken.copy())

    def add(self, jobs: Iterable[FetchedJob[PartitionT]], paused: Container[FetchedJob[PartitionT]] = ()) -> None:
        """Add jobs. Those in `paused` wait for `resume`, unless they wait for an earlier job of their key."""
        blocked = self._blocked
        with self._lock:
            for job in jobs:
                self._count += 1
                job.number += self._count
                key = job.key
                if key is None or key not in blocked:
                    if key is not None:
                        blocked[key] = None
                    if job in paused:
                        job.move(JobState.PAUSED)
                        self._paused.add(job)
                    else:
                        heappush(self._ready, (job.number, job))
                elif (waiting_jobs := blocked[key]) is None:
                    blocked[key] = deque((job,))
                else:
                    waiting_jobs.append(job)

    def add_taken(self, job: FetchedJob[PartitionT]) -> None:
        """Add a job without a key that no handler is to get. The caller settles it."""
        job.move(TAKEN)
        self._taken.add(job)

    def take(self) -> FetchedJob[PartitionT] | None:
        """The next job for a handler; None if none is ready."""
        with self._lock:
            if not self._ready or self.is_closed:
                return None
            job = heappop(self._ready)[1]
            job.state = TAKEN
            self._taken.add(job)
            return job

    def add_idle_handler(self, wake: Callable[[], object]) -> bool:
        """Call `wake` when a job may be ready, or the backlog is closed. Returns False if that is already the case."""
        with self._lock:
            if self._ready or self.is_closed:
                return False
            self._idle.append(wake)
            return True

    def wake_handlers(self, count: int) -> None:
        """Wake up to `count` idle handlers, but no more than jobs are ready."""
        if self._ready:
            with self._lock:
                woken = [self._idle.pop() for _ in range(min(count, len(self._ready), len(self._idle)))]
            for wake in woken:
                wake()

    def settle(self, job: FetchedJob[PartitionT], outcome: JobOutcome) -> None:
        """Remove a taken job from the backlog, and make the next job of its key ready."""
        assert job in self._taken, f"a job that is {job.state.name} cannot be settled"
        if job.key is not None:
            with self._lock:
                self._leave(job, outcome)
        elif outcome is FINISHED:
            job.state, job.outcome = SETTLED, outcome
            self.settled.append(job)
        else:
            self._leave(job, outcome)
        self._taken.remove(job)  # last, because a stop collects the settled jobs as soon as none is taken

    def pause(self, job: FetchedJob[PartitionT]) -> None:
        """Pause a taken job that has failed. It blocks its key until `resume` makes it ready again."""
        with self._lock:
            if job in self._revoked:
                self._leave(job, RETURNED)
            else:
                job.move(JobState.PAUSED)
                self._paused.add(job)
            self._taken.remove(job)

    def resume(self, job: FetchedJob[PartitionT]) -> None:
        """Make a paused job ready, unless it was dropped meanwhile."""
        with self._lock:
            if job in self._paused:
                self._paused.remove(job)
                job.move(JobState.RESUMED)
                heappush(self._ready, (job.number, job))

    def drop(self, is_revoked: Callable[[FetchedJob[PartitionT]], bool]) -> None:
        """Return the jobs that go to other members. Those that are taken may still finish."""
        with self._lock:
            for key, waiting_jobs in self._blocked.items():
                if waiting_jobs:
                    self._blocked[key] = deque(each for each in waiting_jobs if not is_revoked(each))
                    self.return_unstarted(filter(is_revoked, waiting_jobs))
            self._revoked = {job for job in self.taken() if job in self._revoked or is_revoked(job)}
            waiting = list(filter(is_revoked, [*(job for _number, job in self._ready), *self._paused]))
            self._ready = [each for each in self._ready if not is_revoked(each[1])]
            heapify(self._ready)
            self._paused.difference_update(waiting)
            for job in waiting:
                self._leave(job, RETURNED)

    def paused(self) -> list[FetchedJob[PartitionT]]:
        """The jobs that wait for their next attempts, oldest first."""
        with self._lock:
            return sorted(self._paused, key=lambda job: job.number)

    def jobs(self) -> list[FetchedJob[PartitionT]]:
        """All jobs."""
        with self._lock:
            blocked = (job for each in self._blocked.values() for job in each or ())
            return [*self.taken(), *self._paused, *(job for _number, job in self._ready), *blocked]

    def with_blocked(self, job: FetchedJob[PartitionT]) -> list[FetchedJob[PartitionT]]:
        """A paused or taken job with a key, and the jobs behind it; none if it has been settled meanwhile."""
        with self._lock:
            return [] if job.state is SETTLED else [job, *(self._blocked[job.key] or ())]

    def drop_blocked(self, key: Hashable) -> int:
        """Return the jobs that wait behind another one of this key, and give their number."""
        with self._lock:
            if not (waiting_jobs := self._blocked.get(key)):
                return 0
            self._blocked[key] = None
            self.return_unstarted(waiting_jobs)
            return len(waiting_jobs)

    def return_unstarted(self, jobs: Iterable[FetchedJob[PartitionT]]) -> None:
        """Settle jobs that were never ready, so that no other job waits for them."""
        for job in jobs:
            job.state, job.outcome = SETTLED, RETURNED
            self.settled.append(job)

    def close(self) -> None:
        """Drop all jobs, hand out no more, and wake all idle handlers."""
        self.is_closed = True
        self.drop(lambda _job: True)
        with self._lock:
            woken, self._idle = self._idle, []
        for wake in woken:
            wake()

    def _leave(self, job: FetchedJob[PartitionT], outcome: JobOutcome) -> None:
        if outcome is RETURNED and job.has_started:
            outcome = JobOutcome.INTERRUPTED
        job.state, job.outcome = SETTLED, outcome
        self.settled.append(job)
        if job.key is not None:
            if waiting_jobs := self._blocked[job.key]:
                next_job = waiting_jobs.popleft()
                heappush(self._ready, (next_job.number, next_job))
            else:
                del self._blocked[job.key]
