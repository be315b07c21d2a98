"""Guarantee 3 of docs/jobs.md in simulated clusters: a running job keeps its lock while its worker lives."""

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.coordinators.share_states import ShareStates
from nebula.broker.queues.led_partition import LATE_ACCEPT_S, MAX_WITHHOLD_S
from nebula.client import GiveUp
from nebula.model import TopicPartition
from nebula.wire.queue_restrictions import MAX_RUNNING
from tests.support.simulator.cluster.job_limits import most_running
from tests.support.simulator.cluster.jobs import CeleryWorker, LoopWorker
from tests.support.simulator.cluster.long_jobs import QUEUE, LongJobCluster, LongJobsWorld, LongJobWorker
from tests.support.tiers import in_tier

TIER = "gate"
ALSO_TESTS = ("broker/queues", "celery", "client")


class GivingUpWorker(LongJobWorker):
    async def handle(self, record):
        await super().handle(record)
        raise GiveUp


class LongJobCase(SynchronousTestCase):
    def begin(self, size, kind=LongJobWorker, seconds=600.0):
        """Start a full worker with two jobs, and an idle one."""
        self.cluster = cluster = LongJobCluster(size=size)
        cluster.partitions = (1,)
        self.enterContext(cluster.running())
        cluster.send(QUEUE, ["long"] * 2, seconds)
        self.busy = kind(cluster, 2, (QUEUE,))
        cluster.wait("the jobs run", lambda: len(cluster.runs) == 2)
        self.idle = kind(cluster, 2, (QUEUE,))
        cluster.run_for(1.0)

    def assert_locks_are_kept(self):
        """The jobs run on, and go to the idle worker at once when theirs dies."""
        self.cluster.settle()
        self.cluster.run_for(LATE_ACCEPT_S + 2.0)
        self.assertEqual([run.outcome for run in self.cluster.runs], ["running"] * 2)
        self.busy.exit("killed")
        self.cluster.run_for(0.2)
        self.assertEqual([(run.worker, run.delivery) for run in self.cluster.runs[2:]], [(self.idle, 2)] * 2)


class LoopTests(SynchronousTestCase):
    def test_leader_is_killed_during_a_job(self):
        """If this failed, a change of leader would start a loop's running job on another member of its group."""
        for idle_kind in LoopWorker, LongJobWorker:
            cluster = LongJobCluster(size=3)
            cluster.partitions = (1,)
            with cluster.running():
                cluster.send(QUEUE, ["long"], 15.0)
                busy = LoopWorker(cluster, 1, (QUEUE,))
                cluster.wait("the job runs", lambda cluster=cluster: cluster.runs)
                idle_kind(cluster, 1, (QUEUE,))
                cluster.run_for(1.0)
                cluster.kill_leader()
                cluster.settle()
                cluster.drain((QUEUE,))
                self.assertEqual(([run.worker for run in cluster.runs], len(cluster.finished())), ([busy], 1))


class OneNodeTests(LongJobCase):
    def test_stalls(self):
        """If this failed, a node that stands still would repeat running jobs, or count crashes against them."""
        self.begin(1)
        for seconds in (3.0, 12.0, 40.0):
            self.cluster.stall_leader(seconds)
            self.cluster.run_for(3.0)
        self.assert_locks_are_kept()

    def test_outage_for_longer_than_the_session_timeout(self):
        """If this failed, a worker that has left its group during an outage would forget its running jobs."""
        self.begin(1)
        self.cluster.stop_all(50.0)
        self.assert_locks_are_kept()

    def test_restart_under_celery(self):
        """If this failed, a restart would repeat the running tasks that are acknowledged late."""
        self.begin(1, CeleryWorker)
        self.cluster.restart_leader()
        self.assert_locks_are_kept()

    def test_restart_during_a_deployment(self):
        """If this failed, a worker that waits for its last jobs would not reclaim them."""
        self.begin(1, seconds=12.0)
        self.busy.deploy()
        self.cluster.run_for(0.5)
        self.cluster.restart_leader()
        self.cluster.drain((QUEUE,))
        self.assertEqual([run.outcome for run in self.cluster.runs], ["finished"] * 2)

    def test_frozen_worker_writes_no_second_letter(self):
        """If this failed, a failing job that has run on two workers would get two dead letters."""
        self.begin(1, GivingUpWorker, seconds=8.0)
        self.busy.process.stand_still()
        self.cluster.wait("the jobs have moved", lambda: len(self.cluster.runs) == 4, 40.0)
        self.busy.process.go_on()
        self.cluster.drain((QUEUE,))
        ends = self.cluster.do(self.cluster.admin.offsets(f"{QUEUE}-dead")).values()
        self.assertEqual(sum(end for _start, end in ends), 2)


class ThreeNodeTests(LongJobCase):
    def test_failovers(self):
        """If this failed, a new leader would start running jobs again, or exceed the queue's limit with them."""
        self.begin(3)
        self.cluster.do(self.cluster.admin.alter_group_configs(QUEUE, {MAX_RUNNING: 2}))
        self.cluster.run_for(1.0)
        self.cluster.send(QUEUE, ["long"], 600.0)
        for fault in (self.cluster.kill_leader, self.cluster.restart_leader, self.cluster.move_leader):
            fault()
            self.cluster.settle()
            self.cluster.run_for(LATE_ACCEPT_S + 2.0)
        self.assertEqual((len(self.cluster.runs), most_running(self.cluster.runs)), (2, 2))

    def test_leader_that_is_cut_off_from_its_followers(self):
        """If this failed, a worker would stay with a deposed leader, while a new worker gets its jobs from the next."""
        self.begin(3)
        self.cluster.run_for(2.0)
        self.cluster.clock.later(1.2, lambda: LongJobWorker(self.cluster, 2, (QUEUE,)))
        self.cluster.isolate_leader(6.0)
        self.assertEqual(self.cluster.second_starts(), [])


class StuckWriteTests(SynchronousTestCase):
    """A running job's partition moves to a node at which its worker waits for an acknowledgement to be stored."""

    def setUp(self):
        is_stuck, write = False, ShareStates.write
        self.patch(ShareStates, "write", lambda *arguments: Deferred() if is_stuck else write(*arguments))
        self.cluster = cluster = LongJobCluster()
        cluster.partitions = (2,)
        self.enterContext(cluster.running())
        moving, staying = cluster.leader(QUEUE, 0), cluster.leader(QUEUE, 1)
        cluster.do(cluster.admin.publish(QUEUE, "long-0", "600.0", partition=0))
        cluster.do(cluster.admin.publish(QUEUE, "long-1", "3.0", partition=1))
        self.busy = LongJobWorker(cluster, 2, (QUEUE,))
        cluster.wait("the jobs run", lambda: len(cluster.runs) == 2)
        LongJobWorker(cluster, 2, (QUEUE,))
        cluster.run_for(2.0)
        is_stuck = True
        cluster.wait("the short job has ended", cluster.finished)
        cluster.run_for(0.2)
        replicas = sorted((1, 2, 3), key=lambda number: f"n{number}" != staying.raft.me.node)
        cluster.do(cluster.admin.move_replicas({TopicPartition(QUEUE, 0): replicas}))
        cluster.wait("the leader has moved", lambda: cluster.leader(QUEUE, 0) not in (None, moving))

    def test_the_leader_waits_for_the_worker(self):
        """If this failed, a slow write of one partition's state would repeat the running jobs of another."""
        self.cluster.run_for(MAX_WITHHOLD_S + 2.0)
        self.assertEqual(self.cluster.second_starts(), [])

    def test_the_wait_has_a_limit(self):
        """If this failed, a slow disk could keep a partition's older jobs from all workers."""
        self.busy.exit("killed")
        self.cluster.run_for(MAX_WITHHOLD_S + 2.0)
        self.assertEqual(self.cluster.second_starts(), ["long-0"])


@in_tier("full")
class SeedTests(SynchronousTestCase):
    def test_seeds(self):
        """If this failed, some fault of the nodes or the network would start a running job again."""
        for seed in range(4):
            LongJobsWorld(seed).run()

    def test_rolling_restarts_and_kills(self):
        """If this failed, upgrades and failovers would repeat some of 100 jobs of 30 s that are always running."""
        with (cluster := LongJobCluster()).running():
            for _ in range(4):
                LongJobWorker(cluster, 50, (QUEUE,))
            for fault in (cluster.restart_in_turn, cluster.kill_leader) * 10:
                if missing := 100 - len(cluster.jobs) + len(cluster.finished()):
                    cluster.send(QUEUE, ["long"] * missing, 30.0)
                cluster.wait("all jobs have started", lambda: len(cluster.runs) >= len(cluster.jobs), every=100)
                fault()
                cluster.settle()
            cluster.drain((QUEUE,))
            self.assertEqual((cluster.second_starts(), len(cluster.finished())), ([], len(cluster.jobs)))
