"""Workers under faults, with and without acknowledgements that a later response confirms."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.client.core.jobs.queue.next_jobs import NextJobsSender
from tests.support.simulator.cluster.jobs import (
    QUEUES,
    CeleryWorker,
    EarlyCeleryWorker,
    JobCluster,
    LoopWorker,
    RunWorker,
)
from tests.support.simulator.cluster.short_jobs import FAULTS, JOB_S, ShortJobsWorld, SyncingWorker

TIER = "full"
ALSO_TESTS = ("broker/kafka", "celery", "client")


class ShortJobTests(SynchronousTestCase):
    def setUp(self):
        self.responses, received = [], NextJobsSender._received
        self.patch(NextJobsSender, "_received", lambda own, jobs: self.responses.append(jobs) or received(own, jobs))

    def test_each_fault(self):
        """If this failed, a job would be lost, or the crash of only a worker or only a node would repeat more jobs."""
        for seed in range(2 * len(FAULTS)):
            for kind in RunWorker, SyncingWorker:
                self.responses.clear()
                ShortJobsWorld(seed, kind).run()
                self.assertEqual(any(self.responses), kind is RunWorker, seed)

    def test_celery_and_loops(self):
        """If this failed, `commit()` or Celery's early acknowledgement could be confirmed before it is stored."""
        for kind in EarlyCeleryWorker, CeleryWorker, LoopWorker:
            with (cluster := JobCluster(size=1)).running():
                cluster.send(QUEUES[0], ["short"] * 50, JOB_S)
                kind(cluster, 1, QUEUES[:1])
                cluster.drain(QUEUES[:1])
            self.assertEqual((len(cluster.finished()), self.responses), (50, []))
