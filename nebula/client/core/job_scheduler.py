"""Decides which leader a client's queue workers ask for jobs next, and for how many.

`JobSlots` divides the free handlers of one worker. `JobScheduler` serves all workers of a client, because a job that
was in a crash may have to run alone; the protocol calls that a last try. When a leader reports that one waits, the
scheduler fetches nothing else, and takes it once no job is left. If that takes too long, it asks for the jobs behind it
until the long jobs have ended, and then waits twice as long, up to `MAX_DRAIN_S`.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Hashable, Sequence
from typing import Any, Protocol

from nebula.client.core.cluster import Cluster
from nebula.client.core.loop import Alarm
from nebula.client.core.share_sessions import ALONE, SKIPS_LAST_TRIES, WITH_OTHERS, LeaderSession

PROBE_S = 0.1
"""The longest wait of a fetch while the worker has jobs, and the interval at which it then asks leaders that had
none.
"""
FIRST_FETCH_S = 0.5
"""The wait of a session's first fetch, in which the leader reads the group's state. Until then the queue would seem
empty.
"""
DRAIN_S, MAX_DRAIN_S = 5.0, 300.0
"""The first and the highest limit on the wait for running jobs to end, before a job that must run alone."""


class ScheduledFetcher(Protocol):
    """One queue of a worker. `nebula.client.core.job_feed.JobFetcher` explains the members."""

    feed: Any
    closed: bool
    active: dict[Any, Any]
    waiting: set[Any]
    readable: list[JobSession]

    @property
    def requested(self) -> int: ...
    @property
    def is_idle(self) -> bool: ...
    def send_before_fetch(self) -> None: ...
    def fetch(self, session: JobSession, jobs: int, wait_s: float, last_tries: int) -> None: ...
    def send_after_fetch(self) -> None: ...


class JobSession(LeaderSession):
    """A worker's requests to one leader."""

    def __init__(self, fetcher: ScheduledFetcher, leader: int) -> None:
        super().__init__()
        self.fetcher = fetcher
        self.leader = leader
        self.positions: list[Any] = []
        """The partitions to fetch from it."""
        self.requested = 0
        """The jobs that the fetch in flight may bring."""
        self.had_jobs: bool | None = None
        """Whether the last fetch has brought jobs; None if that is not known."""
        self.has_last_try = False
        """Whether it has brought a job that must run alone."""
        self.acknowledging = False
        """Whether the request in flight has acknowledgements."""
        self.fetched_at = self.renewed_at = self.asked_at = self.accepted_late_at = -math.inf
        self.is_watching = False
        """Whether the last fetch only waits for a job to arrive, and has reserved no capacity."""
        self.due_at = 0.0
        """When the leader must have responded to the last fetch."""


class JobSlots:
    """The capacity of a worker that acquires no more jobs than it can start."""

    prefetches = False
    """Whether jobs can wait in the worker before they start."""
    may_block = False
    """Whether a job can block the client's thread, so that the worker needs long locks."""
    fetches_all_partitions = True
    """Whether each fetch is for all partitions of its leader, so that it can carry their acknowledgements."""

    def __init__(self, capacity: Callable[[], int]) -> None:
        self.capacity = capacity
        """Returns how many jobs the worker wants to have, besides those that it has started."""

    def free(self, fetchers: Sequence[ScheduledFetcher]) -> int:
        """How many more jobs the worker could take from these fetchers, which are all that it has."""
        return self.capacity()

    def note_jobs(self) -> None:
        """Take note that a fetch has brought jobs."""

    def start_fetches(self, fetchers: Sequence[ScheduledFetcher], now: float, last_tries: int) -> None:
        """Divide the free handlers among the leaders that had jobs. Each other leader is asked for one job, in turn."""
        sessions = [each for fetcher in fetchers for each in fetcher.readable]
        capacity, with_jobs = self.free(fetchers), [each for each in sessions if each.had_jobs]
        free = capacity - sum(fetcher.requested for fetcher in fetchers)
        idle = capacity >= len(sessions) and all(fetcher.is_idle for fetcher in fetchers)
        for session in sorted(sessions, key=lambda each: each.fetched_at):
            if free <= 0 or session.fetching:
                continue
            if session.had_jobs:
                jobs, wait_s = math.ceil(free / sum(not each.requested for each in with_jobs)), 0.0
            elif not with_jobs:
                jobs, wait_s = 1 if len(sessions) > 1 else free, math.inf if idle else PROBE_S
            elif now - session.fetched_at >= PROBE_S:
                jobs, wait_s = 1, 0.0
            else:
                continue
            session.fetcher.fetch(session, jobs, wait_s, last_tries)
            free -= session.requested


class JobScheduler:
    """Starts the requests of all fetchers of a client."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._loop = cluster.loop
        self.workers: dict[JobSlots, list[ScheduledFetcher]] = {}
        self._asked = False
        self._alarm = Alarm(self._loop, self.pump_soon)
        self._alone: JobSession | None = None
        """The session that has asked for a job that must run alone, until that has ended."""
        self._drain_s, self._drain_until = DRAIN_S, math.inf
        self._long_jobs: set[Hashable] = set()
        """The jobs that have outlasted the wait before a job that must run alone."""

    def pump_soon(self) -> None:
        """Schedule the next requests, once per loop iteration."""
        if not self._asked:
            self._asked = True
            self._loop.soon(self._pump)

    def _pump(self) -> None:
        self._asked = False
        open_ones = {slots: [each for each in own if not each.closed] for slots, own in self.workers.items()}
        self.workers = {slots: own for slots, own in open_ones.items() if own and not self._cluster.closed}
        fetchers = [each for own in self.workers.values() for each in own]
        for fetcher in fetchers:
            fetcher.send_before_fetch()
        if last_tries := self._last_tries(fetchers):
            for slots, own in self.workers.items():
                slots.start_fetches(own, self._loop.now, last_tries)
        for fetcher in fetchers:
            fetcher.send_after_fetch()
        is_waiting = all(each.is_idle and each.requested for each in fetchers)
        self._alarm.at(math.inf if is_waiting else self._loop.now + PROBE_S)

    def _last_tries(self, fetchers: Sequence[ScheduledFetcher]) -> int:
        """How the next fetches treat jobs that run alone; 0 if there must be no fetch, because one waits or runs."""
        if (alone := self._alone) is not None and not alone.fetcher.closed:
            if alone.requested or (alone.has_last_try and len(alone.fetcher.active) > len(alone.fetcher.waiting)):
                return 0
        self._alone = None
        if self._long_jobs and not self._long_jobs.isdisjoint(_jobs_of(fetchers)):
            return SKIPS_LAST_TRIES
        self._long_jobs = set()
        for slots, own in self.workers.items():
            for session in (each for fetcher in own for each in fetcher.readable if each.last_try):
                if slots.free(own) > 0:
                    self._drain(fetchers, session)
                    return 0
        self._drain_until = math.inf
        return WITH_OTHERS

    def _drain(self, fetchers: Sequence[ScheduledFetcher], session: JobSession) -> None:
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


def _jobs_of(fetchers: Sequence[ScheduledFetcher]) -> set[Hashable]:
    return {item for each in fetchers for item in each.active.values()}
