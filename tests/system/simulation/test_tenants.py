"""Turns and limits of keys, with real workers and three nodes in simulated time."""

import math

from twisted.trial.unittest import SynchronousTestCase

from nebula.wire.queue_restrictions import FAIR_KEYS, MAX_RUNNING_PER_KEY
from tests.support.simulator.cluster.failing_keys import FailingKeyWorld
from tests.support.simulator.cluster.job_tenants import (
    QUEUE,
    InterleavedWorld,
    LongTenantJobsWorld,
    TenantCluster,
    TenantWorld,
)
from tests.support.simulator.cluster.jobs import RetryingWorker, RunWorker

TIER = "full"
ALSO_TESTS = ("broker/queues", "client")


class TenantTests(SynchronousTestCase):
    def begin(self, kind, configs):
        cluster = TenantCluster()
        cluster.partitions, cluster.tenants = (3,), ("flood",)
        self.enterContext(cluster.running())
        cluster.do(cluster.admin.alter_group_configs(QUEUE, configs))
        for _ in range(2):
            kind(cluster, 4, (QUEUE,))
        cluster.run_for(3.0)
        return cluster

    def test_a_lone_tenant_keeps_its_rate(self):
        """If this failed, turns or a limit that is not reached would leave handlers idle."""
        cluster, seconds = self.begin(RunWorker, {}), []
        for configs in ({}, {FAIR_KEYS: True}, {MAX_RUNNING_PER_KEY: 8}):
            cluster.do(cluster.admin.alter_group_configs(QUEUE, {FAIR_KEYS: False, **configs}))
            cluster.send(QUEUE, ["healthy"] * 8, 0.01)
            cluster.drain((QUEUE,))
            cluster.send(QUEUE, ["healthy"] * 300, 0.01)
            cluster.drain((QUEUE,))
            seconds.append(cluster.runs[-1].began - cluster.runs[-300].began)
        self.assertLess(0.8 * max(seconds), seconds[0], seconds)

    def test_retries_count_against_their_key(self):
        """If this failed, a retry would run beside its key's other jobs, or wait until they have all finished."""
        cluster = self.begin(RetryingWorker, {MAX_RUNNING_PER_KEY: 1})
        cluster.dependency_down_until = math.inf
        cluster.send(QUEUE, ["dependent"] * 3, 0.05)
        for _ in range(4):
            cluster.send(QUEUE, ["healthy"] * 40, 0.05)
        cluster.wait("three runs have failed", lambda: sum(run.outcome == "failed" for run in cluster.runs) >= 3)
        cluster.dependency_down_until = cluster.clock.now
        cluster.drain((QUEUE,))
        finished = cluster.finished()
        self.assertEqual((cluster.most_per_tenant(), sorted(finished)), (1, sorted(cluster.jobs)))
        self.assertGreater(len(cluster.runs), len(finished))
        self.assertEqual([job for job in finished[-40:] if job.startswith("dependent")], [])

    def test_each_kind_of_worker_with_faults(self):
        """If this failed, a crash would lose or starve a fair queue's job, or end its turns or its limit."""
        for seed in range(1, 1 + len(TenantWorld.KINDS)):
            TenantWorld(seed).run()

    def test_interleaved_keys(self):
        """If this failed, handlers would idle behind a tenant at its limit, or a new leader lose or repeat its jobs."""
        InterleavedWorld(1).run()

    def test_failing_keys_of_a_consumer_group(self):
        """If this failed, a crash or a rebalance would leave handlers idle behind a failing key, or lose its order."""
        for seed in 1, 2:
            FailingKeyWorld(seed).run()

    def test_the_limit_holds_while_leaders_change(self):
        """If this failed, a new leader or allocator would start a tenant's jobs beside those that still run."""
        LongTenantJobsWorld(2).run()
