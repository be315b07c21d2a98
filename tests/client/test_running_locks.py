"""A worker reclaims its running jobs, and tells their handlers when it cannot."""

import asyncio
import threading

from twisted.internet.defer import CancelledError, Deferred
from twisted.trial.unittest import SynchronousTestCase

from nebula.client import GiveUp
from nebula.client.core.connections import apis
from nebula.client.core.jobs.queue.running_locks import LATE_ACCEPT_S
from nebula.client.core.jobs.queue.session import ACCEPT
from nebula.testing import Broker
from nebula.testing.processes import eventually
from tests.client.scripted_queue import ManualHandler, QueueCase

TIER = "quick"

SESSION_APIS = apis.SHARE_FETCH, apis.SHARE_ACKNOWLEDGE


class RecordingHandler(ManualHandler):
    """Keeps its records, and returns when it is cancelled."""

    def __init__(self):
        super().__init__()
        self.records, self.cancelled = {}, []

    async def __call__(self, record):
        self.records[record.offset] = record
        try:
            await super().__call__(record)
        except CancelledError:
            self.cancelled.append(record.offset)


class ReclaimTests(QueueCase):
    """A full worker runs the jobs 0 and 1."""

    def work(self, reclaims=True, **options):
        self.leaders.fields["reclaims"], self.handler = reclaims, RecordingHandler()
        self.client.run(self.handler, "stars", group="g", protocol="share", concurrency=2, **options)
        self.offer(0, 1)
        self.assertEqual(self.handler.started, [0, 1])

    def test_running_jobs_are_reported_twice_a_second(self):
        """If this failed, a full worker would miss a new leader, or lock a job again that it has finished."""
        self.work()
        self.handler.finish(0)
        self.world.run(0.2)
        self.leaders.reclaimed.clear()
        self.world.run(2.0)
        self.assertIn(self.leaders.reclaimed, ([[1]] * 3, [[1]] * 4))

    def test_new_session_reclaims(self):
        """If this failed, a restart of the leader would leave running jobs without their locks."""
        self.work()
        self.leaders.link.end()
        self.leaders.reclaimed.clear()
        self.world.run(0.4)
        self.assertEqual(self.leaders.reclaimed, [[0, 1]])
        self.handler.finish(0)
        self.assertEqual(self.acknowledged(), [(0, ACCEPT, {})])

    def test_socket_stays_open_until_a_new_session(self):
        """If this failed, a leader would take a worker that has given up waiting for it for crashed."""
        self.work()
        link, serve = self.leaders.link, self.world.on_request
        self.world.on_request = lambda to, request: request.api_key in SESSION_APIS or serve(to, request)
        self.world.run(self.core.settings.request_timeout + 2.0)
        self.assertTrue(link.open)
        self.world.on_request = serve
        self.world.run(self.core.settings.request_timeout)
        self.assertEqual((link.open, self.leaders.link.open, self.handler.cancelled), (False, True, []))

    def test_lost_lock_cancels_only_its_attempt(self):
        """If this failed, a job would run on two workers, or be accepted because its cancelled handler has returned."""
        self.work()
        self.leaders.elsewhere = {1}
        self.assertEqual((self.acknowledged(1.0), self.handler.cancelled), ([], [1]))
        self.assertEqual([each.lock_lost for each in self.handler.records.values()], [False, True])
        self.assertEqual(self.warnings("has lost the locks of 1 running job"), 1)
        self.offer(2)
        self.assertEqual(self.handler.started, [0, 1, 2])

    def test_a_lost_job_is_not_reclaimed(self):
        """If this failed, a handler that is slow to end would take its job back from the worker that has it now."""

        async def ignore_cancellation(handler, job):
            try:
                await ManualHandler.__call__(handler, job)
            except CancelledError:
                handler.cancelled.append(job.offset)
            await Deferred()

        self.patch(RecordingHandler, "__call__", ignore_cancellation)
        self.work()
        self.leaders.elsewhere = {1}
        self.world.run(1.0)
        self.leaders.reclaimed.clear()
        self.world.run(1.0)
        self.assertEqual({*map(tuple, self.leaders.reclaimed)}, {(0,)})

    def test_failure_waits_for_the_leader(self):
        """If this failed, a job that has moved to another worker would get two dead letters or two retries."""
        for error, elsewhere, letters in ((GiveUp(), set(), [b"0"]), (GiveUp(), {0}, []), (OSError(), {0}, [])):
            self.begin()
            self.work(retry_for=3600)
            self.leaders.elsewhere = elsewhere
            self.leaders.link.end()
            self.world.run(0.01)
            self.handler.fail(0, error)
            self.assertEqual(self.acknowledged(1.0), [(0, ACCEPT, {})] * len(letters))
            self.assertEqual((self.values("stars-dead"), len(self.sent(apis.PRODUCE))), (letters, len(letters)))

    def test_leader_that_lets_no_job_be_reclaimed(self):
        """If this failed, Nebula 0.7.0 or Kafka would get such requests, or a job that ends soon would be repeated."""
        self.work(reclaims=False)
        self.leaders.link.end()
        self.world.run(LATE_ACCEPT_S - 0.5)
        self.handler.finish(0)
        self.assertEqual(self.acknowledged(1.5), [(0, ACCEPT, {"lock_lost": True})])
        self.assertEqual((self.leaders.reclaimed, self.handler.cancelled), ([], [1]))


class HostTests(SynchronousTestCase):
    """The clients with threads and with asyncio, whose only job another member takes."""

    def setUp(self):
        self.broker = self.enterContext(Broker())
        self.broker.client().publish("jobs", None, "long")

    def give_job_away(self):
        """Lock the running job for another member."""

        async def give():
            (node,) = self.broker.cluster.nodes.values()
            for led in node.broker.shares._led.values():
                if led.machine is not None:
                    led.machine._spans = [span._replace(member="other") for span in led.machine.spans]

        self.broker._call(give)

    def lag(self):
        return sum(row.lag for row in self.broker.client().group_lag("g"))

    def test_asyncio_attempt_is_cancelled(self):
        """If this failed, a job that another worker has would keep calling its provider, or stop the worker."""
        seen = []

        async def main():
            stop = asyncio.Event()

            async def handle(job):
                await asyncio.to_thread(self.give_job_away)
                try:
                    await asyncio.sleep(20)
                finally:
                    seen.append((job.lock_lost, asyncio.current_task().cancelling()))
                    asyncio.get_running_loop().call_later(0.1, stop.set)

            await self.broker.aio_client().run_jobs(handle, "jobs", group="g", stop=stop)

        asyncio.run(main())
        self.assertEqual((seen, self.lag()), ([(True, 1)], 1))

    def test_thread_that_returns_early_does_not_finish_its_job(self):
        """If this failed, a job would be lost because its handler has looked at `lock_lost`."""
        stop = threading.Event()

        def handle(job):
            self.give_job_away()
            eventually("the lock to be lost", lambda: job.lock_lost, 20)
            stop.set()

        self.broker.client().run_jobs(handle, "jobs", group="g", stop=stop)
        self.assertEqual(self.lag(), 1)
