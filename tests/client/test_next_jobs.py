"""A worker's use of NextJobs, and its handling of acknowledgements that are not stored."""

from twisted.internet.defer import Deferred

from nebula.client.core.jobs.queue.next_jobs import MAX_UNSTORED_S
from nebula.client.core.jobs.queue.session import ACCEPT
from nebula.errors.client import CorruptRecords
from tests.client import world
from tests.client.scripted_queue import QueueCase

TIER = "quick"

JOBS = 40


class NextJobsTests(QueueCase):
    """A leader with a backlog, which `on_request` can make fail."""

    def work(self, seconds=lambda _offset: 0, on_request=lambda _link, _offset: None):
        self.append(*[b"job"] * JOBS)
        self.started, self.unstored, self.stored, self.ages, self.earlier_end = {}, [], [], [], 0
        self.leaders.fields["next_jobs"], self.on_request, self.stop, self.runs = True, on_request, Deferred(), []
        self.world.on_next_jobs = self.respond

        async def handle(job):
            self.runs.append(job)
            self.started[job.offset] = self.world.loop.now
            await self.client._host.sleep(seconds(job.offset))

        self.running = self.client.run(handle, "stars", group="g", protocol="share", stop=self.stop)
        self.offer(*range(JOBS))

    def respond(self, link, must_store, accepted):
        if not self.leaders.offered:
            return []
        self.unstored += [offset for *_tp, first, last in accepted for offset in range(first, last + 1)]
        if self.on_request(link, offset := self.leaders.offered[0][0]) or not link.open:
            return []
        if must_store:
            self.stored, self.unstored = self.stored + self.unstored, []
        self.ages += [self.world.loop.now - world.LATENCY - self.started[each] for each in self.unstored]
        del self.leaders.offered[0]
        batches = b"".join(self.world.logs["stars", 0].batches)
        return [((self.leaders.topic_id("stars"), 0), offset, offset + 1, self.earlier_end, batches)]

    def assert_all_stored(self, count=JOBS):
        """Each job has run once, and has been accepted by a request that stores. Returns those of other requests."""
        acknowledged = self.acknowledged(2.0)
        accepted = {offset for offset, kind, _fields in acknowledged if kind == ACCEPT}
        self.assertEqual(accepted.union(self.stored), set(range(count)))
        self.assertEqual([job.offset for job in self.runs][:count], list(range(count)))
        return acknowledged

    def test_short_jobs(self):
        """If this failed, each job would wait for a write, or a crash could repeat more than 10 ms of jobs."""
        self.work()
        self.assertLess(len(self.assert_all_stored()), JOBS / 4)
        self.assertTrue(MAX_UNSTORED_S / 2 < max(self.ages) <= MAX_UNSTORED_S + 1e-6, self.ages)

    def test_long_jobs(self):
        """If this failed, a crash could repeat a long job although the next one has started."""
        self.work(lambda _offset: MAX_UNSTORED_S * 1.1)
        self.assert_all_stored()
        self.assertEqual(self.ages, [])

    def test_a_long_job_after_short_ones(self):
        """If this failed, the short ones would stay unconfirmed until it ends."""
        self.work(lambda offset: 60 * (offset == 5))
        self.assertIn(4, self.unstored)
        self.assert_all_stored(5)

    def test_a_lost_connection(self):
        """If this failed, the crash of a leader would repeat the jobs that it had only in memory."""

        def crash(link, offset):
            if offset == 5:
                self.lost, self.unstored = self.unstored, []
                link.end()

        self.work(on_request=crash)
        late = [offset for offset, _kind, fields in self.assert_all_stored() if fields.get("lock_lost")]
        self.assertEqual(late, self.lost)
        self.assertGreater(len(late), 1)

    def test_refusals(self):
        """If this failed, a refusal would lose an acknowledgement, or each job would cost two requests."""
        self.work(on_request=lambda _link, _offset: True)
        self.assertEqual(self.assert_all_stored(), [(offset, ACCEPT, {}) for offset in range(JOBS)])
        self.assertTrue(0 < len(self.unstored) < JOBS / 4, self.unstored)

    def test_a_stop(self):
        """If this failed, a worker would end before its finished jobs are stored."""
        self.work(on_request=lambda _link, offset: offset == 5 and self.stop.callback(None))
        self.assert_all_stored(5)
        self.successResultOf(self.running)

    def test_jobs_of_an_earlier_leader(self):
        """If this failed, a job that may have run before would not say so."""
        self.work(on_request=lambda _link, _offset: setattr(self, "earlier_end", 10))
        self.assertEqual([job.redelivered for job in self.runs[8:12]], [True, True, False, False])

    def test_a_corrupt_batch(self):
        """If this failed, its job would run with wrong bytes, or be accepted without running."""

        def corrupt(_link, offset):
            self.world.logs["stars", 0].batches[-1][-2] ^= offset == JOBS - 1

        self.work(on_request=corrupt)
        self.assert_all_stored(JOBS - 1)
        self.failureResultOf(self.running, CorruptRecords)

    def test_sync_each_job(self):
        """If this failed, the setting would have no effect."""
        self.begin(sync_each_job=True)
        self.work()
        self.assertEqual(len(self.assert_all_stored()), JOBS)
        self.assertEqual(self.stored + self.unstored, [])
