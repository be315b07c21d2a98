"""Idle workers of queues whose partitions have three leaders."""

from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.kafka.shares.share_fetch import ShareApi
from nebula.client.core.jobs.queue.prefetch import PrefetchWindow
from tests.support.simulator.cluster.jobs import QUEUES, START_S, JobCluster, JobWorker, PrefetchingWorker, RunWorker

TIER = "gate"
ALSO_TESTS = ("client",)

MAILS, REPORTS = QUEUES


class OrderedWorker(JobWorker):
    """Reads both topics in one group, in strict order."""

    async def work(self):
        await self.client.run(self.handle, QUEUES, group=MAILS, protocol="share", topic_order="strict")


class IdleWorkerTests(SynchronousTestCase):
    """Each worker has one handler."""

    def setUp(self):
        self.cluster = JobCluster()
        self.cluster.partitions = (3,)
        self.enterContext(self.cluster.running())

    def spy(self, cls, name):
        """Return a mock that records the calls of a method, which still runs."""
        return self.enterContext(mock.patch.object(cls, name, autospec=True, side_effect=getattr(cls, name)))

    def check_starts(self, worker_class):
        """Check that each job starts promptly, at whichever point of the worker's fetches it arrives."""
        worker_class(self.cluster, 1)
        self.cluster.run_for(5.0)
        for number, queue in enumerate(QUEUES * 8, 1):
            self.cluster.send(queue, ["short"])
            self.cluster.run_for(START_S)
            self.assertEqual(len(self.cluster.runs), number)
            self.cluster.run_for(0.013 * number)

    def test_start_at_once(self):
        """If this failed, a job would wait until its leader has its turn, or waiting would take many requests."""
        self.check_starts(RunWorker)
        respond = self.spy(ShareApi, "fetch_response")
        self.cluster.run_for(3.0)
        self.assertAlmostEqual(respond.call_count / 3.0, 2 * 3 * len(QUEUES), delta=2)

    def test_start_at_once_in_strict_order(self):
        """If this failed, an order of topics would delay the jobs of an idle worker."""
        self.check_starts(OrderedWorker)

    def test_surplus_goes_to_other_workers(self):
        """If this failed, a job would wait in a busy worker, or count as delivered although it has not started."""
        for _ in range(3):
            RunWorker(self.cluster, 1, (MAILS,))
        self.cluster.run_for(8.0)
        for number in range(1, 16):
            self.cluster.do(self.cluster.admin.publish(MAILS, f"long-{number}", "0.4", partition=number % 3))
            self.cluster.run_for(2 * START_S)
            self.assertEqual([run.delivery for run in self.cluster.runs], [1] * number)
            self.cluster.run_for(0.0 if number % 3 else 0.6)

    def test_prefetched_jobs_go_to_other_workers(self):
        """If this failed, the jobs behind a long one would wait for it, or count as delivered."""
        for kind, count, seconds in (("short", 40, None), ("long", 1, 2.9), ("short", 150, None)):
            self.cluster.send(MAILS, [kind] * count, seconds)
        PrefetchingWorker(self.cluster, 1, (MAILS,))
        self.cluster.wait("the long job runs", lambda: self.cluster.runs_of("long-40"))
        PrefetchingWorker(self.cluster, 1, (MAILS,))
        self.cluster.run_for(2.5)
        self.assertEqual([run.delivery for run in self.cluster.runs], [1] * len(self.cluster.jobs))

    def test_jobs_that_were_requested_too_early(self):
        """If this failed, the surplus of a fetch that overlaps a long job would be lost, run twice, or count."""
        note_delivery = self.spy(PrefetchWindow, "note_delivery")
        for kind, count, seconds in (("short", 900, 1e-6), ("long", 3, 0.1), ("short", 200, 1e-6)):
            self.cluster.send(MAILS, [kind] * count, seconds)
        PrefetchingWorker(self.cluster, 1, (MAILS,))
        self.cluster.drain((MAILS,))
        surpluses = [call.args[1] for call in note_delivery.call_args_list]
        self.assertIn(True, surpluses[10:])
        self.assertEqual([run.delivery for run in self.cluster.runs], [1] * len(self.cluster.jobs))
