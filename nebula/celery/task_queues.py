"""Task queues: each is a topic that the workers consume as a share group of the same name."""

import math
from collections.abc import Callable, Sequence
from itertools import groupby
from typing import Any
from weakref import WeakKeyDictionary

from nebula.celery.options import Rank
from nebula.client import Consume
from nebula.client.core.jobs.job import FINISHED, FetchedJob, JobOutcome
from nebula.client.core.jobs.queue.fetcher import JobFetcher
from nebula.client.core.jobs.queue.scheduler import FIRST_FETCH_S, PROBE_S, JobSlots
from nebula.client.core.jobs.queue.session import JobSession
from nebula.client.core.jobs.queue.source import QueueSource
from nebula.client.core.jobs.source import JobSource, SourceOptions
from nebula.client.host import ClientHost

MAX_BUFFERED_S = 1.0
"""Seconds after which fetched tasks that Celery has not taken go back to the queue, for other workers."""


class PrefetchSlots(JobSlots):
    """The prefetch count of a channel, which its queues share.

    Each free slot goes to one queue: to the one of the lowest rank that has tasks, and among equal ranks to each in
    turn. An empty queue is watched by a fetch for one task, which reserves no slot. If that task finds none, it goes
    back after `MAX_BUFFERED_S`.
    """

    prefetches = True

    def __init__(self, capacity: Callable[[], int], wake: Callable[[], object], max_wait_s: float = math.inf) -> None:
        """The client's thread calls `capacity` for the number of tasks that Celery wants, and `wake` when a reader has
        one.
        """
        super().__init__(capacity)
        self.wake = wake
        self._max_wait_s = max_wait_s
        self.ranks = WeakKeyDictionary[JobFetcher, Rank]()
        self.is_stalled = False
        """Whether Celery has left tasks untaken. No more are fetched until it asks again."""

    def free(self, fetchers: Sequence[JobFetcher]) -> int:
        return 0 if self.is_stalled else self.capacity() - sum(each.source.ready for each in fetchers)

    def start_fetches(self, fetchers: Sequence[JobFetcher], now: float, last_tries: int) -> None:
        """Divide the free slots among the sessions. A session's `had_jobs` is None if its queue may have tasks."""
        wanted = self.free(fetchers)
        sessions = [each for fetcher in fetchers for each in fetcher.readable]
        free = wanted - sum(each.requested for each in sessions if not each.is_watching)
        for _rank, same_rank in groupby(sorted(fetchers, key=self.ranks.__getitem__), self.ranks.__getitem__):
            group = list(same_rank)
            by_last_fetch = sorted(
                (each for fetcher in group for each in fetcher.readable), key=lambda each: each.fetched_at
            )
            with_jobs = [each for each in by_last_fetch if each.had_jobs is not False]
            for session in (each for each in by_last_fetch if not each.fetching):
                if wanted <= 0:
                    session.had_jobs = session.had_jobs or None  # an empty queue that is not watched may get tasks
                elif session.had_jobs is False:
                    wait_s = self._max_wait_s if session.fetcher.is_idle else PROBE_S
                    self._fetch(session, 1 if len(sessions) > 1 else wanted, wait_s, last_tries)
                elif free > 0:
                    jobs = math.ceil(free / sum(not each.fetching for each in with_jobs))
                    self._fetch(session, jobs, 0.0 if session.epoch else FIRST_FETCH_S, last_tries)
                    free -= session.requested
            if with_jobs or any(each.source.is_starting and not each.source.is_stopping for each in group):
                wanted = 0  # higher ranks wait until this one is known to be empty

    def _fetch(self, session: JobSession, jobs: int, wait_s: float, last_tries: int) -> None:
        session.is_watching = session.had_jobs is False
        session.fetcher.fetch(session, jobs, wait_s, last_tries)


class TaskReader:
    """A member of a queue's share group.
    It has the same source of jobs as the client's workers, with Celery in place of the handlers."""

    max_age_ms = None
    """Task queues have no limit on the age of their messages."""
    _source: JobSource

    def __init__(self, host: ClientHost, topic: str, slots: PrefetchSlots, rank: Rank) -> None:
        """The reader can be used once the core has run `join`."""
        self._host = host
        self._topic = topic
        self._slots = slots
        self.rank = rank

    @property
    def has_records(self) -> bool:
        """Whether to call `take`: a task is ready, or fetching has stalled."""
        return self._slots.is_stalled or bool(self._source.ready)

    def take(self) -> FetchedJob[Any] | None:
        """The next task, if there is one and Celery wants it. :raises ClientError: reading has failed."""
        if self._source.error is not None:
            raise self._source.error
        if self._slots.capacity() <= 0:
            return None
        self._slots.is_stalled = False
        return self._source.take()

    def start(self, job: FetchedJob[Any]) -> bool:
        """Start a prefetched task. False: it must not start, because its lock is gone and it is not acknowledged."""
        return job.outcome is FINISHED or self._source.start(job, self._host.now())

    def settle(self, job: FetchedJob[Any], outcome: JobOutcome) -> None:
        """Acknowledge a task, without waiting for the broker."""
        self._source.settle(job, outcome)
        self._source.flush()

    def cancel(self) -> None:
        """Fetch no more, and leave the group when all taken tasks are settled."""
        self._source.stop()

    # The rest runs in the client's thread.

    async def join(self, deadline: float) -> None:
        core, slots = self._host.core, self._slots
        options = SourceOptions(1, None, 1, stop_timeout=math.inf, slots=slots, schedule=self._host.schedule)
        source = await core.job_source([self._topic], deadline, Consume(group=self._topic, protocol="share"), options)
        assert isinstance(source, QueueSource)

        def return_untaken(jobs: set[FetchedJob[Any]]) -> None:
            if source.return_untaken(jobs):
                slots.is_stalled = True
                slots.wake()

        def fetched(jobs: list[FetchedJob[Any]]) -> None:
            core.loop.at(core.loop.now + MAX_BUFFERED_S, return_untaken, set(jobs))
            slots.wake()

        self._source, slots.ranks[source.fetcher] = source, self.rank
        source.on_delivery, source.consumer.logs_backlog = fetched, False
        core.loop.background(source.ended()).then(lambda _ended: slots.wake())

    async def ended(self, _deadline: float) -> None:
        await self._source.ended()
