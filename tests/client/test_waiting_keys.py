"""Keys that fail or hang in a consumer group's worker, with simulated time."""

import random
from collections import Counter
from itertools import batched

from twisted.trial.unittest import SynchronousTestCase

from nebula.client.core.client import Consume
from nebula.client.core.jobs import progress
from nebula.client.core.jobs.job import JobOutcome
from nebula.client.core.jobs.policy import FailedAttempt, NoRetry, RetryRules, decide
from nebula.client.core.jobs.source import SourceOptions
from nebula.client.core.membership.commits import CommittedOffset
from nebula.model import TopicPartition
from nebula.records.committed_progress import MAX_WAITING_KEYS, WorkerCommit, describe_waiting, metadata_of
from nebula.records.job_selection import JobSelection
from nebula.records.record import build_batch
from nebula.records.worker_orders import JobOrder
from tests.client.coordinator import Coordinator
from tests.client.test_group import BEAT
from tests.client.world import World
from tests.support.tiers import in_tier

TIER = "quick"

TP = TopicPartition("stars", 0)


class WaitingKeyCase(SynchronousTestCase):
    """One partition of each topic, and workers that fail while `fails(record)`."""

    topics = ("stars",)

    def begin(self, keys, **settings):
        self.world, self.keys = World(**BEAT, **settings), []
        for topic in self.topics:
            self.world.topic(topic, 1)
        self.publish(keys)
        self.server = Coordinator(self.world)
        self.finished, self.dead, self.failing = [], [], set()
        self.addCleanup(self.assertEqual, self.world.bugs, [])

    def publish(self, keys, timestamp=0):
        self.keys += keys
        for index in range(0, len(keys), 50):
            self.world.logs["stars", 0].append(build_batch([(key, b"", (), timestamp) for key in keys[index:][:50]]))

    def fails(self, record):
        return record.key in self.failing or record.offset in self.failing

    def worker(self, buffer=20, seconds=lambda _record: 0, retry_for=1000.0, max_pause=1.0):
        core, rules = self.world.core, RetryRules(retry_for=retry_for, max_pause=max_pause, give_up_on=())
        options = SourceOptions(4, "key", buffer, 5.0, rules=rules)
        source = self.world.call(core.job_source([*self.topics], core.deadline(None), Consume(group="g"), options))

        def end(job, now):
            if not self.fails(job.record):
                self.finished.append(job.record)
                return JobOutcome.FINISHED
            decision = decide(rules, source.history(job, now), FailedAttempt(KeyError(), now=now))
            if decision is not NoRetry.DEAD_LETTER:
                return decision
            self.dead.append((job.record.offset, now))
            source.note_dead_letter(job, now)
            return JobOutcome.FINISHED

        async def work():
            while not source.backlog.is_closed:
                if (job := source.take()) is None:
                    woken = core.loop.promise()
                    if source.notify_when_ready(lambda woken=woken: woken.resolve(None)):
                        await woken
                    continue
                source.wake_others()
                source.start(job, core.loop.now)
                if pause := seconds(job.record):
                    await core.loop.sleep(pause)
                source.settle(job, end(job, core.loop.now))

        for _ in range(4):
            core.loop.background(work())
        return source

    def stop(self, source):
        source.stop()
        self.world.call(source.ended())
        self.assertIsNone(source.error)

    def report(self):
        return describe_waiting((self.server.offsets["g", "stars", 0], self.server.offset_metadata["g", "stars", 0]))

    def in_memory(self, source):
        return sum(len(source.backlog.with_blocked(job)) for job in source.backlog.paused() + source.backlog.taken())

    def assert_each_once_in_order(self, without=()):
        expected = sorted((key, offset) for offset, key in enumerate(self.keys) if offset not in without)
        self.assertEqual([(each.key, each.offset) for each in sorted(self.finished, key=lambda at: at.key)], expected)
        self.assertEqual(self.server.offsets, {("g", "stars", 0): len(self.keys)})


class WaitingKeyTests(WaitingKeyCase):
    def test_a_failing_key(self):
        """If this failed, one bad record would stop its partition or fill the memory, or a deployment would lose or
        repeat records."""
        self.begin([b"bad", b"good"] * 300)
        self.failing.add(0)
        for finished in 300, 310:
            source = self.worker()
            self.world.run(5.0)
            self.assertEqual((len(self.finished), self.server.offsets), (finished, {("g", "stars", 0): 0}))
            self.assertLessEqual(self.in_memory(source), 20)
            self.assertEqual(
                self.report(), f"1 key with {finished} records waits; the first failed record raises KeyError"
            )
            self.stop(source)
            self.publish([b"bad", b"good"] * 10)
        self.failing.clear()
        self.worker()
        self.world.run(6.0)
        self.assert_each_once_in_order()

    def test_a_retry_is_committed(self):
        """If this failed, a worker that is killed after `job retry` would leave the key waiting for its old pause."""
        self.begin([b"bad", b"good"] * 5)
        self.failing.add(b"bad")
        source = self.worker(seconds=lambda record: 0 if self.failing else 500, max_pause=60.0)
        self.world.run(40.0)
        self.failing.clear()
        order = JobOrder("retry", True, "stars", 0, [(0, 10)], JobSelection(), ["retrying"])
        self.assertEqual(self.world.call(source._carry_out(order)).jobs, 1)
        (retry,) = WorkerCommit.decode((0, self.server.offset_metadata["g", "stars", 0])).retries
        self.assertLessEqual(retry.due_ms, self.world.core.cluster.environment.wall_ms() + 1000)

    def test_a_slow_key(self):
        """If this failed, one record that takes long would stop its partition."""
        self.begin([b"slow", b"good"] * 100)
        self.worker(seconds=lambda record: 0 if record.offset else 6.0)
        self.world.run(5.0)
        self.assertEqual(Counter(each.key for each in self.finished), {b"good": 100})
        self.world.run(6.0)
        self.assert_each_once_in_order()

    def test_hanging_keys_at_a_bound(self):
        """If this failed, nothing would say that a worker reads no further, unless one of its records had failed."""
        self.patch(progress, "MAX_WAITING_KEYS", 1)
        self.begin([b"slow", b"slower", b"good"] * 50)
        self.worker(seconds=lambda record: 0 if record.key == b"good" else 60.0)
        self.world.run(10.0)
        self.assertRegex(self.report(), "^1 key with .* reads no further$")

    def inherit(self, listed, end):
        self.begin([b"bad", b"good"] * 50)
        self.failing.add(0)
        self.world.call(
            self.world.core.groups.commit_offsets("g", {TP: CommittedOffset(0, metadata_of(listed, end))}, 1e9)
        )
        self.worker()
        self.world.run(5.0)

    def test_a_stalled_commit_of_0_8_0(self):
        """If this failed, a partition that one key has stopped would stay so after an upgrade."""
        self.inherit(range(0, 60, 2), 60)
        self.assertEqual([each.offset for each in self.finished], list(range(61, 100, 2)))
        self.failing.clear()
        self.world.run(4.0)
        self.assert_each_once_in_order(without=range(1, 60, 2))

    def test_a_skipped_record_stays_skipped(self):
        """If this failed, reading a key's records again would bring back one that an operator has discarded."""
        for skipped in 4, 50:
            self.inherit([each for each in range(0, 60, 2) if each != skipped], 60)
            self.failing.clear()
            self.world.run(4.0)
            self.assert_each_once_in_order(without={skipped, *range(1, 60, 2)})

    @in_tier("gate")
    def test_more_keys_than_a_commit_holds(self):
        """If this failed, an outage would fill the memory, or have commits refused and records repeated."""
        self.begin([b"%d" % (index % 300) for index in range(3000)])
        self.failing.update(self.keys)
        source = self.worker(buffer=400)
        self.world.run(10.0)
        self.assertIn("has filled its 200 positions for keys and its buffer", self.report())
        self.assertLessEqual(self.in_memory(source), 400 + MAX_WAITING_KEYS * 100)
        self.stop(source)
        self.failing.clear()
        self.worker(buffer=400)
        self.world.run(15.0)
        self.assert_each_once_in_order()

    @in_tier("gate")
    def test_random_failures_and_deployments(self):
        """If this failed, some interleaving would hold back a healthy key, or lose, repeat or reorder a record."""
        for seed in range(12):
            rng = random.Random(seed)
            names = [b"%d" % index for index in range(rng.choice((2, 5, 20)))]
            self.rng = rng
            self.begin(rng.choices(names, k=400), partition_fetch_bytes=rng.choice((500, 1 << 20)))
            options = {"buffer": rng.choice((3, 20, 150)), "seconds": lambda _record, rng=rng: rng.random() / 100}
            source = self.worker(**options)
            for _ in range(8):
                self.failing = set(rng.sample(names, len(names) // 2))
                self.publish(rng.choices(names, k=rng.randrange(200)))
                self.world.run(rng.choice((0.05, 0.3, 1.5)))
                if rng.random() < 0.5:
                    self.stop(source)
                    source = self.worker(**options)
            self.world.run(20.0)
            healthy = sum(key not in self.failing for key in self.keys)
            self.assertEqual(sum(each.key not in self.failing for each in self.finished), healthy, seed)
            self.failing = set()
            self.world.run(20.0)
            self.assert_each_once_in_order()

    def test_bad_records_do_not_add_up(self):
        """If this failed, each bad record would hold its key for the whole retry time, or a new one would get less."""
        self.begin([b"key"] * 60)
        self.failing.update(range(0, 61, 2))
        self.worker(retry_for=10.0)
        self.world.run(14.0)
        self.assertEqual((len(self.dead), len(self.finished)), (30, 30))
        self.publish([b"key"])
        published_at = self.world.loop.now
        self.world.run(12.0)
        self.assertApproximates(self.dead[30][1] - published_at, 10.0, 0.7)


class TwoTopicTests(WaitingKeyCase):
    """A record's timestamp is its number among those of both topics."""

    topics, rng = ("stars", "moons"), None

    def publish(self, keys):
        """Publish pairs of records to the topics in turn, or each record to a random one."""
        rows = {topic: [] for topic in self.topics}
        for number, key in enumerate(keys, len(self.keys)):
            topic = self.rng.choice(self.topics) if self.rng else self.topics[number // 2 % 2]
            rows[topic].append((key, b"", (), number))
        self.keys += keys
        for topic, some in rows.items():
            for batch in batched(some, 50, strict=False):
                self.world.logs[topic, 0].append(build_batch(batch))

    def assert_each_once_in_order(self):
        found = [(each.key, each.timestamp) for each in sorted(self.finished, key=lambda at: at.key)]
        self.assertEqual(found, sorted((key, number) for number, key in enumerate(self.keys)))
        self.assertEqual(sum(self.server.offsets.values()), len(self.keys))

    def test_a_failing_key(self):
        """If this failed, a failing key would stop the other topic, or its records would change their order."""
        self.begin([b"bad", b"good"] * 200)
        self.failing.add(b"bad")
        for finished in 200, 210:
            source = self.worker()
            self.world.run(3.0)
            self.assertEqual(len(self.finished), finished)
            self.assertLessEqual(self.in_memory(source), 20)
            self.stop(source)
            self.publish([b"bad", b"good"] * 10)
        self.failing.clear()
        self.worker()
        self.world.run(6.0)
        self.assert_each_once_in_order()

    def test_a_discard_of_the_key(self):
        """If this failed, `job discard --key` would miss a key's records in a topic where none is in memory."""
        self.begin([b"bad", b"good"] * 100)
        self.failing.add(b"bad")
        source = self.worker()
        self.world.run(3.0)
        for topic in self.topics[::-1]:
            order = JobOrder("discard", True, topic, 0, [(0, 100)], JobSelection(key="bad"), ["ready", "retrying"])
            self.assertEqual(self.world.call(source._carry_out(order)).jobs, 50)
        self.world.run(3.0)
        self.assertEqual((len(self.finished), list(self.server.offsets.values())), (100, [100, 100]))

    def test_bad_records_do_not_add_up(self):
        """If this failed, a key's bad records would hold it for the whole retry time in each topic."""
        self.begin([b"bad"] * 8)
        self.failing.add(b"bad")
        self.worker(retry_for=5.0)
        self.world.run(7.0)
        self.assertEqual(len(self.dead), 8)

    @in_tier("gate")
    def test_more_keys_than_a_commit_holds(self):
        """If this failed, keys beyond the bound would lose their order, or the readers would wait for each other."""
        self.rng = random.Random(1)
        self.begin([b"%d" % (index % 300) for index in range(3000)])
        self.failing.update(self.keys)
        source = self.worker(buffer=800)
        self.world.run(5.0)
        self.assertIn("200 keys", self.report())
        self.stop(source)
        self.failing.clear()
        self.worker(buffer=800)
        self.world.run(15.0)
        self.assert_each_once_in_order()

    test_random_failures_and_deployments = WaitingKeyTests.test_random_failures_and_deployments
