"""The core's side of workers, with simulated time: order across rebalances, commits, limits,
and the jobs of a queue."""

import random
from collections import Counter

from twisted.trial.unittest import SynchronousTestCase

from nebula.client.core.client import Consume
from nebula.client.core.jobs.job import JobOutcome
from nebula.client.core.jobs.progress import MAX_BITS, MAX_GAPS
from nebula.client.core.jobs.source import SourceOptions
from nebula.client.core.membership.commits import CommittedOffset
from nebula.errors import OffsetOutOfRange
from nebula.records.committed_progress import metadata_of, unfinished_of
from nebula.records.record import build_batch
from nebula.wire import errors
from tests.client.assigning_coordinator import AssigningCoordinator
from tests.client.coordinator import Coordinator
from tests.client.sharing_leaders import SharingLeaders
from tests.client.test_group import BEAT
from tests.client.world import Log, World
from tests.support.apis import Api
from tests.support.tiers import in_tier

TIER = "quick"


class Simulated(SynchronousTestCase):
    """Workers whose handlers take `seconds(record)`."""

    def begin(self, server, partitions, keys, **settings):
        self.world = World(**BEAT, **settings)
        self.world.topic("stars", partitions)
        for log in self.world.logs.values():
            for index in range(0, len(keys), 500):
                log.append(build_batch([(key, b"", (), 0) for key in keys[index : index + 500]]))
        self.server = server(self.world)
        self.started, self.finished = [], []
        self.addCleanup(self.assertEqual, self.world.bugs, [])

    def worker(self, seconds, concurrency=4, order="key", buffer=10_000, idle=None, **overrides):
        core = self.world.core
        options = SourceOptions(concurrency, order, buffer, 5.0, idle)
        source = self.world.call(
            core.job_source(["stars"], core.deadline(None), Consume(group="g", **overrides), options)
        )

        async def work():
            while not source.backlog.is_closed:
                if (item := source.take()) is None:
                    woken = core.loop.promise()
                    source.backlog.add_idle_handler(lambda woken=woken: woken.resolve(None))
                    source.pump_soon()
                    await woken
                    continue
                source.backlog.wake_handlers(1)
                self.started.append(item.record)
                if pause := seconds(item.record):
                    await core.loop.sleep(pause)
                self.finished.append(item.record)
                source.settle(item, JobOutcome.FINISHED)

        for _ in range(concurrency):
            core.loop.background(work())
        return source

    def stop(self, source):
        source.stop()
        self.world.call(source.ended())


class GroupSourceTests(Simulated):
    """Consumer groups."""

    @in_tier("gate")
    def test_order_across_deployments(self):
        """If this failed, a record would be lost, repeated or overtaken when workers come and go."""
        for seed, options in enumerate(({}, {"assignors": ["cooperative-sticky"]}, {"protocol": "consumer"})):
            rng = random.Random(seed)
            keys = [b"%d" % rng.randrange(12) for _ in range(200)]
            self.begin(AssigningCoordinator if "protocol" in options else Coordinator, 3, keys)

            def seconds(record, dice=rng):
                return dice.random() * (2.0 if record.key == b"0" else 0.3)

            sources = [self.worker(seconds, **options)]
            for _ in range(4):
                self.world.run(2.0)
                sources.append(self.worker(seconds, **options))
                self.world.run(3.0)
                self.stop(sources.pop(0))
            self.assertTrue(100 < len(self.finished) < 600, len(self.finished))
            self.world.run(60.0)
            for records in (self.started, self.finished):
                by_key = [
                    (record.partition, record.key, record.offset)
                    for record in sorted(records, key=lambda r: (r.partition, r.key))
                ]
                self.assertEqual(
                    by_key,
                    sorted((partition, key, index) for partition in range(3) for index, key in enumerate(keys)),
                    options,
                )
            self.assertEqual((set(self.server.offsets.values()), self.world.log), ({200}, []))

    @in_tier("gate")
    def test_a_key_that_hangs(self):
        """If this failed, one slow record would stop its partition early, be committed unfinished,
        or have the others repeated."""
        self.begin(Coordinator, 1, [b"slow", b"slow"] + [None] * (MAX_BITS + 2000), max_poll_interval=2.0)
        first = self.worker(lambda record: 1000.0 if record.key else 0)
        self.world.run(8.0)
        self.assertEqual((len(self.finished), self.server.offsets), (MAX_BITS + 2000, {("g", "stars", 0): 0}))
        self.stop(first)
        self.assertIn("1 handler still running", self.world.log[0])
        self.finished.clear()
        self.worker(lambda _record: 0)
        self.world.run(8.0)
        self.assertEqual([job.offset for job in self.finished], [0, 1])
        self.assertEqual(self.server.offsets, {("g", "stars", 0): MAX_BITS + 2002})

    def test_the_buffer_is_bounded(self):
        """If this failed, a blocked key would fill the memory, or the share of another partition."""
        self.begin(Coordinator, 2, [b"k"] * 60 + [None])
        source = self.worker(lambda record: 1000.0 if record.partition == 0 else 0, order="partition", buffer=100)
        self.world.run(8.0)
        self.assertEqual(len(source.backlog.with_blocked(*source.backlog.taken())), 50)
        self.assertEqual(Counter(job.partition for job in self.started), {0: 1, 1: 61})

    def test_other_orders(self):
        """If this failed, `order` would be ignored."""
        for order, keys, running in (("partition", [b"a", b"b", None], 1), (None, [b"a"] * 3, 3)):
            self.begin(Coordinator, 1, keys)
            self.worker(lambda _record: 1000.0, order=order)
            self.world.run(8.0)
            self.assertEqual(len(self.started), running)

    def test_the_last_commit_is_retried(self):
        """If this failed, a coordinator's failover during a deployment would have finished records repeated."""
        self.begin(Coordinator, 1, [b"k"] * 50)
        source = self.worker(lambda _record: 0.3)
        self.world.run(8.0)
        until, serve = self.world.loop.now + 4.0, self.world.on_request

        def refuse(link, request):
            if request.api_key != Api.OffsetCommit or self.world.loop.now > until:
                return serve(link, request)
            rows = [{"partition_index": 0, "error_code": errors.NOT_COORDINATOR}]
            link.answer(request, {"topics": [{"name": "stars", "partitions": rows}]})
            return True

        self.world.on_request = refuse
        self.stop(source)
        self.assertEqual(self.server.offsets, {("g", "stars", 0): len(self.finished)})

    def test_a_topic_that_is_created_again(self):
        """If this failed, a worker would commit an offset of the deleted topic,
        and the next one would skip new records."""
        self.begin(Coordinator, 1, [b"slow"] + [None] * 9)
        source = self.worker(lambda record: 6.0 if record.key else 0)
        self.world.run(5.0)
        self.assertEqual(len(self.finished), 9)
        self.world.logs["stars", 0] = Log(1)
        self.server.offsets.clear()
        self.world.call(source.ended())
        self.assertEqual((type(source.error), len(self.finished), self.server.offsets), (OffsetOutOfRange, 10, {}))

    def test_the_idle_timeout(self):
        """If this failed, a worker with a short timeout would end before it has begun,
        or never end without partitions."""
        for server, options in ((Coordinator, {}), (SharingLeaders, {"protocol": "share"})):
            self.begin(server, 2, [None] * 3)
            self.world.call(self.worker(lambda _record: 1.0, idle=0.05, **options).ended())
            self.assertEqual(len(self.finished), 6)
        self.begin(Coordinator, 0, [])
        self.world.call(self.worker(lambda _record: 0, idle=0.05).ended())

    def test_metadata(self):
        """If this failed, a commit would exceed a broker's limit,
        or metadata that is not a worker's would have records skipped."""
        dense = [7, *sorted(random.Random(1).sample(range(8, 7 + MAX_BITS), MAX_BITS // 2))]
        for unfinished in ([5], [5, 6, 9], dense, list(range(1 << 40, (1 << 40) + MAX_GAPS * 10**7, 10**7))):
            text = metadata_of(unfinished, unfinished[-1] + 3)
            self.assertEqual(unfinished_of(CommittedOffset(unfinished[0], text)), (set(unfinished), unfinished[-1] + 3))
        for text in (metadata_of([5], 9), "nebula.gaps:4:9:!", "nebula.gaps:4:9:gA==", "mine"):
            self.assertEqual(unfinished_of(CommittedOffset(4, text)), (set(), -1))


class QueueSourceTests(Simulated):
    """A queue with three leaders."""

    def queue(self, seconds, concurrency):
        return self.worker(seconds, concurrency, order=None, protocol="share")

    def unsettled(self):
        return sum(
            log.end - share.start - share.delivery_complete_count
            for log, share in zip(self.world.logs.values(), self.server.shares.values(), strict=True)
        )

    def test_no_more_jobs_than_handlers(self):
        """If this failed, a worker would hold jobs that others could start, or leave a handler or a leader unused."""
        for concurrency in (1, 2, 5):
            self.begin(SharingLeaders, 3, [None] * 10)
            self.queue(lambda _job: 0.5, concurrency)
            held = set()
            for _ in range(round(400 / concurrency)):
                self.world.run(0.05)
                held.add(sum(share.acquired_count for share in self.server.shares.values()))
            self.assertEqual((max(held), len(self.finished), self.unsettled()), (concurrency, 30, 0))

    @in_tier("gate")
    def test_a_long_job(self):
        """If this failed, a long job would run again, or the jobs behind it would stay unacknowledged until its end."""
        self.begin(SharingLeaders, 3, [None] * 20, max_poll_interval=5.0)
        for _ in range(2):
            self.queue(lambda job: 30.0 if job[1:3] == (0, 0) else 1.0, 2)
        self.world.run(28.0)
        self.assertEqual(self.unsettled(), 1)
        self.world.run(4.0)
        self.assertEqual((len(self.started), self.unsettled()), (60, 0))
        self.assertEqual(["no dead letter topics" in line for line in self.world.log], [True, True])

    def test_a_lost_session(self):
        """If this failed, a job would run twice in one worker after a connection broke, or never be acknowledged."""
        self.begin(SharingLeaders, 1, [None])
        self.queue(lambda _job: 8.0, 2)
        self.world.run(1.0)
        for link in list(self.server.links.values()):
            link.end()
        self.world.run(10.0)
        self.assertEqual((len(self.started), self.unsettled()), (1, 0))

    @in_tier("gate")
    def test_a_stop(self):
        """If this failed, a stop would leave finished jobs unacknowledged,
        or use up a delivery of jobs that it did not start."""
        for seconds in (0.004, 0.012, 0.016, 0.02, 1.3):
            self.begin(SharingLeaders, 3, [None] * 5)
            source = self.queue(lambda _job: 1.0, 4)
            self.world.run(seconds)
            self.stop(source)
            self.queue(lambda _job: 0.1, 4)
            self.world.run(5.0)
            self.assertEqual(([job.deliveries for job in self.finished], self.unsettled()), ([1] * 15, 0))
