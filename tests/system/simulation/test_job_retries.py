"""Long retries, and a strict order of topics, with the real client and real nodes in simulated time."""

from itertools import pairwise

from twisted.trial.unittest import SynchronousTestCase

from nebula.client import Retry
from nebula.client.core.jobs.queue import retry_topic as job_retries
from nebula.records.retries import retry_topic
from tests.support.simulator.cluster.jobs import QUEUES, JobCluster, JobWorker
from tests.support.simulator.cluster.retry_resets import RetryResetWorld
from tests.support.tiers import in_tier

TIER = "gate"
ALSO_TESTS = ("broker/schedules", "client")

MAILS, REPORTS = QUEUES
RETRIES = retry_topic(MAILS)


class Program(JobWorker):
    """One call of `run` in the group "mails"."""

    def __init__(self, cluster, handler, topics=MAILS, **options):
        self._call = handler, topics, {"group": MAILS, "protocol": "share", "stop": self, **options}
        super().__init__(cluster, 1)

    async def work(self):
        handler, topics, options = self._call
        await self.client.run(handler, topics, **options)

    def _succeed(self):
        """The test starts the next worker."""


class SceneCase(SynchronousTestCase):
    nodes, partitions = 1, 1

    def setUp(self):
        self.cluster = JobCluster(size=self.nodes)
        self.cluster.partitions = (self.partitions,)
        self.enterContext(self.cluster.running())
        self.admin, self.do = self.cluster.admin, self.cluster.do
        self.seen, self.times = [], []

    def note(self, job):
        self.seen.append(job)
        self.times.append(self.cluster.clock.now)

    def fail_always(self, job):
        self.note(job)
        raise OSError("the database is down")

    def wait_for(self, attempts, seconds=30.0):
        self.cluster.wait(f"{attempts} attempts", lambda: len(self.seen) >= attempts, seconds)

    async def read(self, topic):
        return [record async for record in await self.admin.consume(topic, until_end=True)]


class RetryTests(SceneCase):
    def test_retry_for(self):
        """If this failed, a handler would see the retry instead of its job, another group would see a copy, or the
        dead letter would come at the wrong time or name the wrong origin.
        """
        headers = (("nebula.at", b"mine"), ("trace", None), ("retry.attempts", b"99"), ("nebula.id", b"x"))
        self.do(self.admin.publish(MAILS, "ada", None, headers=headers))
        Program(self.cluster, self.fail_always, retry_for=12, max_pause=2)
        self.wait_for(7)
        self.cluster.drain((MAILS,))
        (original,), (letter,) = self.do(self.read(MAILS)), self.do(self.read(f"{MAILS}-dead"))
        self.assertEqual(set(self.seen), {original})
        self.assertEqual([job.deliveries for job in self.seen], list(range(1, len(self.seen) + 1)))
        self.assertEqual([job.redelivered for job in self.seen[:2]], [False, True])
        self.assertApproximates(self.times[-1] - self.times[0], 12.05, 0.1)
        self.assertLess(max(later - earlier for earlier, later in pairwise(self.times)), 2.2)
        self.assertEqual(letter.headers[:6], (*headers, ("dead.topic", b"mails"), ("dead.partition", b"0")))

    def test_resending_the_letters_of_one_queue(self):
        """If this failed, a job that has failed in two groups would run twice in each after their resends."""
        self.do(self.admin.publish(MAILS, "ada", "1", headers={"retry.mine": "1"}))
        for group, options in (("audit", {}), (MAILS, {"retry_for": 60})):
            attempts = len(self.seen) + 2
            Program(self.cluster, self.fail_always, group=group, tries=2, **options)
            self.wait_for(attempts)
        self.cluster.run_for(1.0)

        def resend(**options):
            return self.do(self.admin.resend_dead_letters(f"{MAILS}-dead", **options)).topics

        self.assertEqual([resend(group=MAILS), resend(group="unknown")], [{RETRIES: 1}, {}])
        self.cluster.run_for(3.0)
        jobs = [job._replace(timestamp=0) for job in self.seen]
        self.assertEqual(jobs, jobs[:1] * 6)
        self.assertEqual(resend(dry_run=True, all_groups=True), {MAILS: 2})
        self.assertEqual(resend(group="audit", all_groups=True), {MAILS: 1})

    def test_tries_beyond_the_delivery_limit(self):
        """If this failed, `tries` would be cut to five."""
        self.cluster.send(MAILS, ["healthy"])
        Program(self.cluster, self.fail_always, tries=12, pause=0.001)
        self.wait_for(12)
        self.cluster.drain((MAILS,))
        self.assertEqual((len(self.seen), self.do(self.cluster.dead_letters())), (12, self.cluster.jobs))

    def test_postponing(self):
        """If this failed, postponing would use an attempt or the time of `retry_for`."""

        def handle(job):
            self.note(job)
            if len(self.seen) < 10:
                raise OSError if len(self.seen) in (2, 9) else Retry(1, count=False)

        self.cluster.send(MAILS, ["healthy"])
        Program(self.cluster, handle, tries=3, retry_for=2)
        self.wait_for(10)
        self.cluster.drain((MAILS,))
        self.assertEqual((len(self.seen), self.do(self.cluster.dead_letters())), (10, {}))

    def test_a_group_that_starts_at_the_end(self):
        """If this failed, a group with offset="latest" would skip its first retry, also in a recreated topic."""

        def handle(job):
            self.note(job)
            if not job.redelivered:
                raise Retry(0, count=False)

        Program(self.cluster, handle, offset="latest")
        for attempts in (2, 4):
            self.cluster.run_for(1.0)
            self.cluster.send(MAILS, ["healthy"])
            self.wait_for(attempts, 10.0)
            self.cluster.drain((MAILS,))
            self.do(self.admin.delete_topic(RETRIES))

    def test_another_worker_continues(self):
        """If this failed, a retry would wait indefinitely once its worker has gone, or begin with its first attempt."""
        self.patch(job_retries, "DISCOVERY_S", 3.0)
        self.cluster.send(MAILS, ["healthy"])
        first = Program(self.cluster, self.fail_always, pause=11)
        self.wait_for(1)
        self.cluster.run_for(1.0)
        first.exit()
        Program(self.cluster, self.fail_always, tries=2)
        self.wait_for(2)
        self.cluster.drain((MAILS,))
        self.assertEqual((len(self.seen), self.do(self.cluster.dead_letters())), (2, self.cluster.jobs))

    def test_a_running_worker_finds_the_topic(self):
        """If this failed, only the worker that has created the retry topic would run retries."""
        self.patch(job_retries, "DISCOVERY_S", 3.0)
        Program(self.cluster, self.note)
        self.cluster.run_for(1.0)
        creator = Program(self.cluster, self.note, retry_for=60)
        self.cluster.run_for(1.0)
        creator.exit()
        self.do(self.admin.publish(RETRIES, None, "only for this group"))
        self.wait_for(1, 5.0)

    def test_workers_with_different_topics(self):
        """If this failed, a handler would get the job of a topic that its worker does not read."""
        handled = set()

        def handler_of(topic):
            def handle(job):
                handled.add((topic, job.topic))
                self.note(job)
                if job.deliveries < 3:
                    raise OSError

            return handle

        for topic in QUEUES:
            self.cluster.send(topic, ["healthy"] * 5)
            Program(self.cluster, handler_of(topic), topic, retry_for=60, pause=0.1)
        self.wait_for(30)
        self.cluster.drain((MAILS,))
        self.assertEqual((handled, len(self.seen)), ({(MAILS, MAILS), (REPORTS, REPORTS)}, 30))

    def test_without_a_retry_topic(self):
        """If this failed, a worker that cannot create the topic would give up early, or stop taking other jobs."""
        self.do(self.admin.create_topic(RETRIES.replace(".", "_"), 1))  # the names collide
        self.cluster.send(MAILS, ["failing"])

        def handle(job):
            return self.fail_always(job) if job.offset == 0 else self.note(job)

        Program(self.cluster, handle, retry_for=8, pause=0.1, max_pause=2)
        self.wait_for(7)
        self.cluster.send(MAILS, ["healthy"])
        self.cluster.wait("the healthy job has run", lambda: self.seen[-1].offset == 1, 0.5)
        self.cluster.drain((MAILS,))
        self.assertGreaterEqual(self.times[-1] - self.times[0], 8)
        self.assertEqual(list(self.do(self.cluster.dead_letters())), ["failing-0"])

    def test_many_short_pauses(self):
        """If this failed, jobs with the default pauses would fill the window of their partition."""
        self.do(self.admin.alter_group_configs(MAILS, {"share.partition.max.record.locks": 100}))
        for kinds in (["failing"] * 50, ["failing"] * 50, ["failing"] * 50, ["healthy"]):
            self.cluster.send(MAILS, kinds)
        Program(self.cluster, self.fail_always, pause=9, concurrency=10)
        self.wait_for(151, 5.0)
        self.assertEqual(self.seen[-1].key, b"healthy-150")

    def test_a_consumer_group(self):
        """If this failed, long retries would let a record overtake one of its key, or hold back other keys."""

        def handle(record):
            if record.offset == 0 and self.cluster.clock.now < until:
                raise OSError
            self.note(record.offset)

        until = self.cluster.clock.now + 20
        self.do(self.admin.publish_many(MAILS, [("ada", "1"), ("ada", "2"), ("bob", "3")]))
        Program(self.cluster, handle, protocol="consumer", retry_for=3600, max_pause=1)
        self.wait_for(3)
        self.assertEqual((self.seen, self.do(self.admin.topics())), ([2, 0, 1], list(QUEUES)))

    def deploy_often(self, handler, **options):
        """Replace the worker of a consumer group every three seconds. Its record must become a dead letter."""
        self.do(self.admin.publish(MAILS, "ada", "1"))
        for _ in range(5):
            worker = Program(self.cluster, handler, protocol="consumer", **options)
            self.cluster.run_for(3.0)
            worker.deploy()
            self.cluster.run_for(0.3)
        self.assertEqual(len(self.do(self.read(f"{MAILS}-dead"))), 1)

    def test_deployments_keep_the_time_of_a_consumer_group(self):
        """If this failed, a record would hold its key back for as long as deployments are frequent."""
        self.deploy_often(self.fail_always, retry_for=8)
        self.assertApproximates(self.times[-1] - self.times[0], 8, 0.1)

    def test_deployments_keep_the_attempts_and_pauses_of_a_consumer_group(self):
        """If this failed, a deployment would end a postponement, or grant new attempts."""

        def handle(record):
            self.note(record)
            raise Retry(4, count=len(self.seen) > 1)

        self.deploy_often(handle, tries=2, max_pause=60)
        self.assertEqual([round(time_s - self.times[0], 1) for time_s in self.times], [0, 4, 8])


@in_tier("full")
class FailoverTests(SceneCase):
    nodes = 3

    def test_each_node_is_killed(self):
        """If this failed, a failover would lose a waiting retry."""
        self.cluster.send(MAILS, ["healthy"] * 20)
        worker = Program(self.cluster, self.fail_always, retry_for=3600, max_pause=3, concurrency=4)
        self.wait_for(20)
        for member in self.cluster.members.values():
            member.kill()
            self.cluster.run_for(4.0)
            member.start()
            self.cluster.run_for(4.0)
        worker.exit()
        self.seen.clear()
        Program(self.cluster, self.note)
        self.cluster.drain((MAILS,))
        self.assertEqual({job.key.decode() for job in self.seen}, set(self.cluster.jobs))


@in_tier("full")
class ResetTests(SynchronousTestCase):
    def test_seeds(self):
        """If this failed, a failover would hide a waiting retry from the lag, or let it survive a reset."""
        for seed in range(4):
            RetryResetWorld(seed).run()


class TopicOrderTests(SceneCase):
    partitions = 3

    def order(self, **options):
        """The first letters of the jobs' topics. More urgent jobs arrive during the fifth report."""

        async def handle(job):
            self.note(job.topic[0])
            if self.seen.count("r") == 5 and self.seen[-1] == "r":
                await self.admin.publish_many(MAILS, [(str(number), "") for number in range(6)])
            await worker.pause(0.3)

        self.cluster.send(REPORTS, ["bulk"] * 10)
        self.cluster.send(MAILS, ["urgent"] * 4)
        worker = Program(self.cluster, handle, [MAILS, REPORTS], topic_order="strict", **options)
        self.wait_for(20)
        self.cluster.drain((MAILS,))
        return "".join(self.seen)

    def test_a_queue(self):
        """If this failed, a job would start while an earlier topic has one, or never be acknowledged."""
        self.assertEqual(self.order(), "m" * 4 + "r" * 5 + "m" * 6 + "r" * 5)

    def test_a_consumer_group(self):
        """If this failed, an urgent record would wait for all that the worker has fetched before."""
        self.assertIn("rmmmmmmr", self.order(protocol="consumer"))

    def test_an_idle_worker(self):
        """If this failed, an idle worker would ask without a pause, or miss the jobs of its last topic."""
        Program(self.cluster, self.note, [MAILS, REPORTS], topic_order="strict", concurrency=4)
        self.cluster.run_for(3.0)
        events = self.cluster.events
        self.cluster.run_for(2.0)
        self.assertLess(self.cluster.events - events, 1000)
        self.cluster.send(REPORTS, ["bulk"] * 20)
        self.wait_for(20, 0.5)


@in_tier("full")
class SeveralLeaderOrderTests(TopicOrderTests):
    nodes = 3

    def test_an_idle_worker(self):
        """If this failed, a dead leader of the first topic would stop the others."""
        Program(self.cluster, self.note, [MAILS, REPORTS], topic_order="strict", concurrency=4)
        self.cluster.run_for(3.0)
        self.cluster.members["n2"].kill()
        self.cluster.send(REPORTS, ["bulk"] * 20)
        self.wait_for(20, 10.0)
