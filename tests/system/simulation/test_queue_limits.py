"""Pauses and limits of queues, with real workers and three nodes in simulated time."""

from typing import Any, ClassVar

from twisted.trial.unittest import SynchronousTestCase

from nebula.client import PauseQueue
from nebula.client.core.administration.admin import TopicCalls
from nebula.errors import NotAuthorised
from nebula.wire.queue_restrictions import MAX_RATE, MAX_RUNNING
from tests.support.simulator.cluster.job_limits import LimitedWorld, most_running, most_starts
from tests.support.simulator.cluster.jobs import (
    QUEUES,
    CeleryWorker,
    JobCluster,
    LoopWorker,
    PrefetchingWorker,
    RetryingWorker,
    RunWorker,
)
from tests.support.simulator.cluster.settled import unsettled

TIER = "full"
ALSO_TESTS = ("broker/coordinators", "client")

MAILS = QUEUES[0]


class QueueTestCase(SynchronousTestCase):
    def begin(self, kind, *concurrencies, partitions=12, configs=None):
        self.cluster = cluster = JobCluster()
        cluster.partitions = (partitions,)
        self.enterContext(cluster.running())
        if configs:
            cluster.do(cluster.admin.alter_group_configs(MAILS, configs))
        for concurrency in concurrencies:
            kind(cluster, concurrency, (MAILS,))
        cluster.run_for(3.0)
        return cluster


class LimitTests(QueueTestCase):
    def measure(self, count, seconds, partition=None):
        """The runs of twelve seconds with a backlog, and those that began in the last ten."""
        cluster = self.cluster
        jobs = [(f"healthy-{n}", f"{seconds * cluster.rng.uniform(0.5, 1.5):.4f}") for n in range(count)]
        cluster.do(cluster.admin.publish_many(MAILS, jobs, partition=partition))
        cluster.run_for(12.0)
        return cluster.runs, [run for run in cluster.runs if run.began > cluster.clock.now - 10]

    def check_rate(self, kind, *concurrencies, partition=None, limit=100, more=None):
        self.begin(kind, *concurrencies, configs={MAX_RATE: limit, **(more or {})})
        runs, late = self.measure(15 * limit, 0.3 / limit, partition)
        self.assertLessEqual(most_starts(runs, 10.0), 10 * limit)
        self.assertGreaterEqual(len(late), 9 * limit)

    def check_running(self, kind, *concurrencies, partition=None, limit=3):
        cluster = self.begin(kind, *concurrencies, configs={MAX_RUNNING: limit})
        runs, late = self.measure(100 * limit, 0.2, partition)
        self.assertEqual(most_running(runs), limit)
        self.assertGreater(sum(min(run.ended, cluster.clock.now) - run.began for run in late), 9 * limit)

    def test_rate_of_all_partitions(self):
        """If this failed, each node would apply the limit by itself, or prefetching would cause bursts."""
        self.check_rate(PrefetchingWorker, 4, 4)

    def test_rate_of_one_partition(self):
        """If this failed, nodes without jobs would keep a part of the rate."""
        self.check_rate(RunWorker, 4, 4, partition=5)

    def test_rate_of_one_handler(self):
        """If this failed, jobs that a busy worker returns would use up the rate."""
        self.check_rate(RunWorker, 1, limit=20)

    def test_low_rate_with_both_limits(self):
        """If this failed, one node would have the slot, and another the token."""
        self.check_rate(LoopWorker, 1, 1, limit=2, more={MAX_RUNNING: 1})

    def test_running_jobs_of_all_partitions(self):
        """If this failed, more jobs would run than allowed, or acknowledgements would wait behind fetches."""
        self.check_running(RunWorker, 8)

    def test_running_jobs_of_one_partition(self):
        """If this failed, nodes without jobs would keep slots."""
        self.check_running(CeleryWorker, 4, 4, partition=5)

    def test_one_slot_serves_all_partitions(self):
        """If this failed, a partition would wait until the others are empty."""
        self.check_running(RunWorker, 2, 2, limit=1)
        lags = self.cluster.do(self.cluster.admin.group_lag(MAILS))
        served = [(row.topic, row.partition) for row in lags if row.committed > 0]
        self.assertEqual(served, [(MAILS, partition) for partition in range(12)])

    def test_a_crashed_job_gets_its_turn(self):
        """If this failed, a job that must run alone would block its partition while others have a backlog."""
        cluster = self.begin(CeleryWorker, 2, 2, partitions=6, configs={MAX_RATE: 5})
        cluster.send(MAILS, ["poison"] + ["short"] * 400)
        cluster.run_for(30.0)
        self.assertEqual(list(cluster.do(cluster.dead_letters())), ["poison-0"])


class PauseTests(QueueTestCase):
    def check_pause(self, kind, count, seconds):
        cluster = self.begin(kind, 1, 1, partitions=3)
        cluster.send(MAILS, ["healthy"] * count, seconds)
        cluster.run_for(0.5)
        started_at = cluster.clock.now
        cluster.do(cluster.admin.pause_group(MAILS))
        cluster.run_for(4.0)
        for member in cluster.members.values():
            member.kill()
        cluster.run_for(1.0)
        cluster.wait("the nodes are back", lambda: not unsettled(cluster), every=100)
        cluster.run_for(5.0)
        self.assertLess(cluster.runs[-1].began - started_at, 1.0)
        self.assertLess(len(cluster.runs), count)
        cluster.do(cluster.admin.resume_group(MAILS))
        cluster.drain((MAILS,))
        self.assertEqual(
            sorted((run.job, run.delivery) for run in cluster.runs), [(job, 1) for job in sorted(cluster.jobs)]
        )

    def test_prefetched_jobs(self):
        """If this failed, a pause would not survive a restart, or would use the attempts of prefetched jobs."""
        self.check_pause(PrefetchingWorker, 200, 0.02)

    def test_tasks_that_celery_has_prefetched(self):
        """If this failed, Celery would keep starting tasks for long after a pause."""
        self.check_pause(CeleryWorker, 10, 1.6)

    def test_a_pause_uses_no_retry_time(self):
        """If this failed, retries would become dead letters at their first attempt after a long pause."""

        class ImpatientWorker(RetryingWorker):
            retries: ClassVar[dict[str, Any]] = {"retry_for": 8.0, "pause": 0.5, "max_pause": 0.5}

        cluster = self.begin(ImpatientWorker, 2, partitions=1)
        cluster.dependency_down_until = cluster.clock.now + 25.0
        cluster.send(MAILS, ["dependent", "failing"], 0.01)
        cluster.run_for(1.0)
        cluster.do(cluster.admin.pause_group(MAILS, 10))
        cluster.run_for(12.0)
        cluster.do(cluster.admin.pause_group(MAILS))
        cluster.workers[0].deploy()
        cluster.run_for(10.0)
        cluster.do(cluster.admin.resume_group(MAILS))
        cluster.drain((MAILS,))
        self.assertEqual(
            (cluster.finished(), list(cluster.do(cluster.dead_letters()))), (["dependent-0"], ["failing-1"])
        )

    def test_a_handler_pauses_all_workers(self):
        """If this failed, each waiting job would call a service that has said to retry later."""
        refused = []

        class RefusedWorker(RetryingWorker):
            async def handle(self, record):
                if len(cluster.runs) >= 10 and not refused:
                    refused.append(cluster.clock.now)
                    raise PauseQueue(5)
                assert record.attempt == 1
                await super().handle(record)

        cluster = self.begin(RefusedWorker, 2, 2, partitions=3)
        cluster.send(MAILS, ["healthy"] * 60, 0.1)
        cluster.drain((MAILS,))
        self.assertEqual([run.job for run in cluster.runs if 0.1 < run.began - refused[0] < 4.0], [])
        self.assertEqual(sorted(cluster.finished()), sorted(cluster.jobs))

    def test_a_refused_pause_holds_its_own_worker(self):
        """If this failed, a worker without the permission to pause would call the service for each job."""
        calls = []

        async def refuse(*_arguments):
            raise NotAuthorised("alter-configs")

        class RefusedWorker(RetryingWorker):
            async def handle(self, record):
                calls.append(cluster.clock.now)
                if len(calls) == 1:
                    raise PauseQueue(5)
                await super().handle(record)

        self.patch(TopicCalls, "extend_pause", refuse)
        cluster = self.begin(RefusedWorker, 1, partitions=1)
        cluster.send(MAILS, ["short"] * 5)
        cluster.drain((MAILS,))
        self.assertApproximates(calls[1] - calls[0], 5.0, 0.3)
        self.assertEqual(sorted(cluster.finished()), sorted(cluster.jobs))


class FailoverTests(SynchronousTestCase):
    def test_random_pauses_and_limits(self):
        """If this failed, a failover would lose a pause, a slot or a job, or add more than the manual says."""
        for seed, kind in enumerate((RunWorker, PrefetchingWorker, RetryingWorker, CeleryWorker)):
            LimitedWorld(seed, kind).run()
