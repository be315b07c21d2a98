"""Decides how many jobs a worker with `prefetch` holds beyond those that it runs.

A job that waits in one worker cannot start in another. So a worker fetches ahead only as many jobs as it has recently
finished, and returns those that wait nevertheless.

If the handlers finish a full window faster than a fetch takes, the worker and the leader would work in turns. The next
fetch then also replaces the waiting jobs that are expected to start before its response. If they have not, the source
returns the surplus at once.
"""

import math
from collections.abc import Iterable

from nebula.client.core.jobs.backlog import Backlog
from nebula.client.core.jobs.job import WAITING
from nebula.client.core.jobs.queue.acknowledgements import QueueJob
from nebula.client.core.membership.coordinated_group import IdentifiedPartition

WORK_AHEAD_S = 0.25
"""A worker fetches ahead about as many jobs as it finishes in this time."""
WAIT_CHECK_S = 0.5
"""Seconds between two checks for waiting jobs. A job that has not started at two of them goes back to the queue."""
MAX_GROUPING_S = 0.05
"""The longest time for which finished jobs wait for others, to be acknowledged in one request."""


class PrefetchWindow:
    """The prefetched jobs of one worker."""

    def __init__(self, limit: int, backlog: Backlog[IdentifiedPartition]) -> None:
        self._limit = limit
        self._backlog = backlog
        self.size = 0
        """The number of jobs to fetch ahead."""
        self._finished, self._finished_at = 0.0, -math.inf
        """The number of finished jobs, which decays exponentially, and the time of that value."""
        self._unstarted: set[QueueJob] = set()
        """The jobs that were waiting at the latest check."""
        self._starts_per_fetch = 0
        """An estimate of the jobs that can start while a fetch is in flight."""
        self._checked_at = self._grouping_since = self._delivered_at = -math.inf

    @property
    def expected_starts(self) -> int:
        """The waiting jobs that a fetch may replace already."""
        return min(self._starts_per_fetch, self._backlog.ready)

    def note_delivery(self, has_surplus: bool, now: float) -> None:
        """Adapt `expected_starts` to whether the handlers have run out of jobs. Call it before adding the new ones."""
        if has_surplus:
            self._starts_per_fetch = 0
        elif now > self._delivered_at:  # a response has a delivery for each partition
            self._delivered_at = now
            if waiting := self._backlog.ready:
                self._starts_per_fetch = max(0, self._starts_per_fetch - waiting)
            else:
                self._starts_per_fetch = min(self.size, 2 * self._starts_per_fetch + 1)

    def note_finished(self, jobs: int, now: float) -> None:
        """Adapt the size to the jobs that have finished since the last call. A single job does not indicate a rate."""
        earlier = self._finished * math.exp((self._finished_at - now) / WORK_AHEAD_S)
        self._finished, self._finished_at = min(earlier + jobs, 2.0 * (self._limit + 1)), now
        self.size = max(0, min(self._limit, int(self._finished) - 1))
        if self.size < self._limit:
            self._starts_per_fetch = 0

    def may_delay_requests(self, now: float) -> bool:
        """Whether the handlers have enough jobs left that the next request can wait, and then cover more jobs."""
        spare_jobs = self._backlog.ready - self._starts_per_fetch
        if now - self._grouping_since < MAX_GROUPING_S and self.size < 2 * spare_jobs:
            return True
        self._grouping_since = now
        return False

    def drop_overdue(self, jobs: Iterable[QueueJob], now: float) -> None:
        """Remove those of the worker's jobs from the backlog that have waited for too long."""
        if now - self._checked_at >= WAIT_CHECK_S:
            unstarted = {job for job in jobs if job.state is WAITING}
            if overdue := unstarted & self._unstarted:
                self._backlog.drop(lambda job: job in overdue and job.state is WAITING)
                self._finished, self.size = 0.0, 0
            self._unstarted, self._checked_at = unstarted - overdue, now
