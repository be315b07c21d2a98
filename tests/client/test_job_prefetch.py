"""`run` with `prefetch`: how many jobs a worker holds, and when it acknowledges or returns them."""

from threading import Event

from nebula.client.core.connections import apis
from nebula.client.core.jobs.queue.session import ACCEPT, RELEASE
from nebula.errors import InvalidArgument
from tests.client.scripted import DISCONNECT
from tests.client.scripted_queue import ManualHandler, QueueCase

TIER = "quick"

JOBS, SHORT_JOBS, PREFETCH = 300, 200, 20
UNSTARTED = {"not_started": True}


class PrefetchTests(QueueCase):
    """The first jobs end at once, and the others when the test says so."""

    def work(self, short_jobs=SHORT_JOBS, **options):
        """Run a worker until its first long job, and return the offsets of the jobs that wait in it."""
        self.append(*[b"job"] * JOBS)
        self.handler, self.stop = ManualHandler(), Event()
        self.leaders.offered = [(offset, 1) for offset in range(JOBS)]
        options = {"group": "g", "protocol": "share", "stop": self.stop, "prefetch": PREFETCH} | options
        self.client.run(lambda job: None if job.offset < short_jobs else self.handler(job), "stars", **options)
        self.run_until(lambda: self.handler.started)
        acknowledged = self.acknowledged(0.1)
        fetched = range(self.handler.started[-1] + 1, JOBS - len(self.leaders.offered))
        waiting, self.surplus = fetched[: options["prefetch"]], fetched[options["prefetch"] :]
        accepted = [(offset, ACCEPT, {}) for offset in range(short_jobs)]
        self.assertEqual(acknowledged, accepted + [(offset, RELEASE, UNSTARTED) for offset in self.surplus])
        self.assertLessEqual(len(self.surplus), options["prefetch"])
        return waiting

    def requests(self):
        return len(self.sent(apis.SHARE_FETCH)) + len(self.sent(apis.SHARE_ACKNOWLEDGE))

    def test_groups_and_limit(self):
        """If this failed, each job would need a request, or the worker's memory would grow with the backlog."""
        self.assertEqual(len(self.work()), PREFETCH)
        self.assertLess(self.requests(), 2 * SHORT_JOBS / PREFETCH)

    def test_fetch_overlaps_short_jobs(self):
        """If this failed, the worker and the leader would wait for each other in turns."""
        self.work()
        self.assertGreater(len(self.surplus), 0)

    def test_no_surplus_for_slower_jobs(self):
        """If this failed, a worker whose window outlasts a fetch would keep fetching jobs that it must return."""
        self.work()
        for _ in range(50):
            self.handler.finish(self.handler.started[-1])
            self.world.run(0.004)
        self.assertEqual([kind for _offset, kind, _fields in self.acknowledged(0.1)], [ACCEPT] * 50)

    def test_default(self):
        """If this failed, jobs would wait in a worker without `prefetch`, or its handlers would not share requests."""
        self.assertEqual((len(self.work(prefetch=0, concurrency=16)), len(self.handler.started)), (0, 16))
        self.assertLess(self.requests(), 1.5 * SHORT_JOBS / 16)

    def test_long_jobs_are_not_prefetched(self):
        """If this failed, long jobs would wait in one worker while others are idle."""
        self.work(short_jobs=0)
        for offset in range(3):
            self.handler.finish(offset)
            self.assertEqual(self.acknowledged(1.5), [(offset, ACCEPT, {})])

    def test_waiting_jobs_are_returned_once(self):
        """If this failed, a long job would hold back others, use their attempts, or have them fetched repeatedly."""
        waiting = self.work()
        self.assertEqual(self.acknowledged(1.0), [(offset, RELEASE, UNSTARTED) for offset in waiting])
        self.world.run(1.5)
        self.assertEqual((self.leaders.offered[0][0], self.handler.started), (self.surplus.stop, [SHORT_JOBS]))

    def test_finished_job_waits_briefly(self):
        """If this failed, the acknowledgement of a job would wait for the long job after it."""
        self.work()
        self.handler.finish(SHORT_JOBS)
        self.assertEqual(self.acknowledged(0.07), [(SHORT_JOBS, ACCEPT, {})])

    def test_stop(self):
        """If this failed, waiting jobs would start after a stop, or stay locked until the running one has ended."""
        waiting = self.work()
        self.stop.set()
        self.assertEqual(self.acknowledged(0.1), [(offset, RELEASE, UNSTARTED) for offset in waiting])
        self.handler.finish(SHORT_JOBS)
        self.assertEqual((self.acknowledged(0.1), self.handler.started), ([(SHORT_JOBS, ACCEPT, {})], [SHORT_JOBS]))

    def test_lost_locks(self):
        """If this failed, prefetched jobs would start although another worker may have them."""
        self.work()
        self.leaders.offered = []
        self.respond(apis.SHARE_FETCH, DISCONNECT)
        self.respond(apis.SHARE_ACKNOWLEDGE, DISCONNECT)
        for offset in (SHORT_JOBS, SHORT_JOBS + 1):
            self.handler.finish(offset)
            self.world.run(0.1)
        self.assertEqual(self.handler.started, [SHORT_JOBS, SHORT_JOBS + 1])

    def test_kafka(self):
        """If this failed, returned jobs would use up their deliveries on a broker that counts them."""
        self.leaders.fields = {}
        self.assertEqual(len(self.work(short_jobs=20)), 0)

    def test_invalid_arguments(self):
        """If this failed, a mistake would be ignored."""
        for prefetch, protocol in ((-1, "share"), (1.5, "share"), ("10", "share"), (10, "classic")):
            running = self.client.run(print, "stars", group="g", protocol=protocol, prefetch=prefetch)
            self.assertIn("prefetch", str(self.failureResultOf(running, InvalidArgument).value))
        running = self.client.run(print, "stars", group="g", protocol="share", prefetch=1 << 40)
        self.assertIn("from 0 to", str(self.failureResultOf(running, InvalidArgument).value))
