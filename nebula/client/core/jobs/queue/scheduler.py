"""Decides which leader a client's queue workers ask for jobs next, and for how many.

`JobSlots` divides the free handlers of one worker. `JobScheduler` serves all workers of a client, because a job that
was in a crash may have to run alone; the protocol calls that a last try. When a leader reports that one waits, the
scheduler fetches nothing else, and takes it once no job is left. If that takes too long, it asks for the jobs behind it
until the long jobs have ended, and then waits twice as long, up to `MAX_DRAIN_S`.
"""

import math
from collections.abc import Callable, Sequence
from operator import attrgetter
from typing import TYPE_CHECKING

from nebula.client.core.connections.cluster import Cluster
from nebula.client.core.jobs.queue.acknowledgements import QueueJob
from nebula.client.core.jobs.queue.session import ALONE, SKIPS_LAST_TRIES, WITH_OTHERS, JobSession
from nebula.client.core.loop import Alarm

if TYPE_CHECKING:
    from nebula.client.core.jobs.queue.fetcher import JobFetcher

PROBE_S = 0.1
"""The maximum wait of a fetch while the worker has jobs, and the interval at which it then asks idle leaders."""
FIRST_FETCH_S = 0.5
"""The wait of a session's first fetch, while the leader loads the group's state and the queue would seem empty."""
TURN_S = 0.02
"""Seconds for which a leader with a backlog gets all free handlers. One request then acknowledges and replaces all
short jobs, whatever the number of leaders."""
DRAIN_S, MAX_DRAIN_S = 5.0, 300.0
"""The first and the highest limit on the wait for running jobs to end, before a job that must run alone."""
_FETCHED_AT, _CLOSED = attrgetter("fetched_at"), attrgetter("closed")


class JobSlots:
    """The capacity of a worker that keeps no more jobs than it wants."""

    prefetches = False
    """Whether jobs can wait in the worker before they start."""
    may_block = False
    """Whether a job can block the client's thread, so that the worker needs long locks."""
    fetches_all_partitions = True
    """Whether each fetch is for all partitions of its leader, so that it can carry their acknowledgements."""

    def __init__(self, capacity: Callable[[], int]) -> None:
        self.capacity = capacity
        """Returns how many jobs the worker wants to have, besides those that it has started."""
        self._turn: JobSession | None = None
        self._turn_until = 0.0

    def free(self, fetchers: Sequence[JobFetcher]) -> int:
        """How many more jobs the worker could take from these fetchers, which are all that it has."""
        return self.capacity()

    def note_jobs(self) -> None:
        """Record that a fetch has brought jobs."""

    def start_fetches(self, fetchers: Sequence[JobFetcher], now: float, last_tries: int) -> None:
        """Divide the free handlers among the leaders that had jobs, and wait for one job at each other leader.

        Those waits reserve no handler, so an idle worker waits at all leaders, and returns a job that it cannot start.
        Where that would count as a delivery, they do reserve one, and the leaders take turns.
        """
        if (capacity := self.free(fetchers)) <= 0:
            return
        sessions = [each for fetcher in fetchers for each in fetcher.readable]
        sessions.sort(key=_FETCHED_AT)
        free, with_jobs = capacity - self.reserved(fetchers, now), [each for each in sessions if each.had_jobs]
        if len(with_jobs) > 1 and free > 0:
            with_jobs = self._in_turn(with_jobs, now)
        for session in sessions:
            is_watching = not session.had_jobs and session.fetcher.can_return_jobs
            if session.fetching or (free <= 0 and not is_watching) or (session.had_jobs and session not in with_jobs):
                continue
            if session.had_jobs:
                jobs, wait_s = math.ceil(free / sum(not each.requested for each in with_jobs)), 0.0
            elif is_watching or not with_jobs:
                is_idle = (is_watching or capacity >= len(sessions)) and all(each.is_idle for each in fetchers)
                jobs = 1 if len(sessions) > 1 else max(1, free)
                wait_s = math.inf if is_idle else PROBE_S
            elif now - session.fetched_at >= PROBE_S:
                jobs, wait_s = 1, 0.0
            else:
                continue
            session.is_watching = is_watching
            session.fetcher.fetch(session, jobs, wait_s, last_tries)
            free -= 0 if is_watching else session.requested

    def _in_turn(self, sessions: list[JobSession], now: float) -> list[JobSession]:
        """Choose the sessions that get the free handlers. They are given with the least recently fetched first."""
        if self._turn is None or now >= self._turn_until or not self._turn.has_backlog or self._turn not in sessions:
            self._turn, self._turn_until = next((each for each in sessions if not each.fetching), None), now + TURN_S
        return [self._turn] if self._turn is not None and self._turn.has_backlog else sessions

    def reserved(self, fetchers: Sequence[JobFetcher], now: float) -> int:
        """The handlers that are kept free for the fetches in flight."""
        return sum([each.reserved(now) for fetcher in fetchers for each in fetcher.sessions])


class JobScheduler:
    """Starts the requests of all fetchers of a client."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._loop = cluster.loop
        self.workers: dict[JobSlots, list[JobFetcher]] = {}
        self._is_pump_scheduled = False
        self._alarm = Alarm(self._loop, self.pump_soon)
        self._alone: JobSession | None = None
        """The session that has asked for a job that must run alone, until that has ended."""
        self._drain_s, self._drain_until = DRAIN_S, math.inf
        self._long_jobs: set[QueueJob] = set()
        """The jobs that have outlasted the wait before a job that must run alone."""

    def pump_soon(self) -> None:
        """Schedule the next requests, once per loop iteration."""
        if not self._is_pump_scheduled:
            self._is_pump_scheduled = True
            self._loop.soon(self._pump)

    def _pump(self) -> None:
        self._is_pump_scheduled = False
        fetchers = [each for worker_fetchers in self.workers.values() for each in worker_fetchers]
        if self._cluster.closed or any(map(_CLOSED, fetchers)):
            still_open = {
                slots: [each for each in worker_fetchers if not each.closed]
                for slots, worker_fetchers in self.workers.items()
            }
            self.workers = {
                slots: worker_fetchers
                for slots, worker_fetchers in still_open.items()
                if worker_fetchers and not self._cluster.closed
            }
            fetchers = [each for worker_fetchers in self.workers.values() for each in worker_fetchers]
        for fetcher in fetchers:
            fetcher.send_before_fetch()
        if last_tries := self._last_tries(fetchers):
            for slots, worker_fetchers in self.workers.items():
                slots.start_fetches(worker_fetchers, self._loop.now, last_tries)
        for fetcher in fetchers:
            fetcher.send_after_fetch()
            if fetcher.active or not (fetcher.is_idle and fetcher.requested):
                self._alarm.by(self._loop.now + PROBE_S)

    def _last_tries(self, fetchers: Sequence[JobFetcher]) -> int:
        """How the next fetches treat jobs that run alone; 0 if there must be no fetch, because one waits or runs."""
        if (alone := self._alone) is not None and not alone.fetcher.closed:
            if alone.requested or (alone.has_last_try and len(alone.fetcher.active) > len(alone.fetcher.waiting)):
                return 0
        self._alone = None
        if self._long_jobs and not self._long_jobs.isdisjoint(_jobs_of(fetchers)):
            return SKIPS_LAST_TRIES
        self._long_jobs = set()
        for slots, worker_fetchers in self.workers.items():
            for session in [each for fetcher in worker_fetchers for each in fetcher.readable if each.last_try]:
                if slots.free(worker_fetchers) > 0:
                    self._drain(fetchers, session)
                    return 0
        self._drain_until = math.inf
        return WITH_OTHERS

    def _drain(self, fetchers: Sequence[JobFetcher], session: JobSession) -> None:
        """Take the session's job that must run alone if no other is left. Until then, keep asking whether another
        worker has taken it. That fetch is for no jobs, or the leader's other partitions would keep the worker busy.
        """
        now = self._loop.now
        self._drain_until = min(self._drain_until, now + self._drain_s)
        if not session.fetching and all(each.is_idle and not each.active and not each.requested for each in fetchers):
            self._alone, self._drain_s, self._drain_until = session, DRAIN_S, math.inf
            session.fetcher.fetch(session, 1, 0.0, ALONE)
        elif now >= self._drain_until and (jobs := _jobs_of(fetchers)):
            self._long_jobs, self._drain_s, self._drain_until = jobs, min(2 * self._drain_s, MAX_DRAIN_S), math.inf
        elif not session.fetching and now - session.fetched_at >= PROBE_S:
            session.fetcher.fetch(session, 0, 0.0, WITH_OTHERS)


def _jobs_of(fetchers: Sequence[JobFetcher]) -> set[QueueJob]:
    return {job for each in fetchers for job in each.active.values()}
