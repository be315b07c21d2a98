"""The division of a channel's prefetch count among its queues."""

import math
from types import SimpleNamespace

from twisted.trial.unittest import SynchronousTestCase

from nebula.celery.task_queues import FIRST_FETCH_S, PrefetchSlots
from nebula.client.core.jobs.queue.scheduler import PROBE_S
from nebula.client.core.jobs.queue.session import WITH_OTHERS, JobSession

TIER = "quick"


class QueueFetcher:
    """A queue with one leader, which has had tasks unless `session` says otherwise."""

    def __init__(self, rank=0, ready=0, is_starting=False, stopping=False, is_idle=True, **session):
        self.rank, self.is_idle, self.jobs, self.wait_s = rank, is_idle, None, None
        self.source = SimpleNamespace(ready=ready, is_starting=is_starting, is_stopping=stopping)
        self.session = JobSession(self, 1)
        self.readable = [] if is_starting else [self.session]
        for name, value in {"had_jobs": True, "epoch": 1, **session}.items():
            setattr(self.session, name, value)

    def fetch(self, session, jobs, wait_s, _last_tries):
        session.requested, session.fetching, self.jobs, self.wait_s = jobs, True, jobs, wait_s


def start_fetches(capacity, *queues, is_stalled=False):
    slots, fetchers = PrefetchSlots(lambda: capacity, int), [QueueFetcher(**queue) for queue in queues]
    slots.ranks.update({fetcher: (fetcher.rank,) for fetcher in fetchers})
    slots.is_stalled = is_stalled
    slots.start_fetches(fetchers, 0.0, WITH_OTHERS)
    return fetchers


class PrefetchTests(SynchronousTestCase):
    def test_sizes_of_fetches(self):
        """If this failed, a worker would lock more tasks than it wants, starve a queue, or ignore priorities."""
        empty, low, in_flight = {"had_jobs": False}, {"rank": 1}, {"fetching": True, "requested": 1}
        for capacity, queues, expected in (
            (5, [{}, {}], [3, 2]),
            (1, [{"fetched_at": 2}, {"fetched_at": 1}], [None, 1]),
            (5, [{"ready": 2}], [3]),
            (2, [{"ready": 2}, empty], [None, None]),
            (5, [in_flight, {}], [None, 4]),
            (5, [in_flight | empty | {"is_watching": True}, {}], [None, 5]),
            (5, [empty], [5]),
            (5, [empty, low], [1, 5]),
            (5, [low, {"had_jobs": None}], [None, 5]),
            (5, [in_flight, low], [None, None]),
            (5, [{"is_starting": True}, low], [None, None]),
            (5, [{"is_starting": True, "stopping": True}, low], [None, 5]),
        ):
            self.assertEqual([fetch.jobs for fetch in start_fetches(capacity, *queues)], expected, queues)
        self.assertIsNone(start_fetches(5, {}, is_stalled=True)[0].jobs)

    def test_waits_of_fetches(self):
        """If this failed, an acknowledgement would wait behind a long fetch, or an idle worker would spin."""
        fetchers = start_fetches(5, {}, {"epoch": 0}, {"had_jobs": False}, {"had_jobs": False, "is_idle": False})
        self.assertEqual([fetcher.wait_s for fetcher in fetchers], [0, FIRST_FETCH_S, math.inf, PROBE_S])
        self.assertEqual([fetcher.session.is_watching for fetcher in fetchers], [False, False, True, True])

    def test_an_unwatched_queue_may_have_tasks(self):
        """If this failed, an urgent task that arrives while the worker is busy would be passed over."""
        self.assertEqual([fetch.session.had_jobs for fetch in start_fetches(0, {"had_jobs": False}, {})], [None, True])
