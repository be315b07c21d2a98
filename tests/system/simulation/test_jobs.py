"""The contract of docs/jobs.md in simulated clusters: seeds of each kind of worker, and scenes for the rules that need
a set-up.
"""

from twisted.logger import globalLogPublisher
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.kafka.shares.share_fetch import ShareApi
from nebula.broker.queues.led_partition import LATE_ACCEPT_S
from nebula.client import Retry
from nebula.client.core.jobs.queue import scheduler as job_scheduler
from tests.support.simulator.cluster.jobs import (
    QUEUES,
    CeleryWorker,
    EarlyCeleryWorker,
    JobCluster,
    JobWorker,
    JobWorld,
    LoopWorker,
    PrefetchingWorker,
    RetryingWorker,
    RunWorker,
    ThreadsCeleryWorker,
    TrickleWorld,
)
from tests.support.simulator.cluster.users import User
from tests.support.tiers import in_tier

TIER = "full"
ALSO_TESTS = ("broker/coordinators", "celery", "client")

SEEDS = 3
MAILS, REPORTS = QUEUES
DEAD_LETTER_TOPIC = "errors.deadletterqueue.topic.name"


class SeedTests(SynchronousTestCase):
    """Poison jobs, crashes, deployments, hung handlers and restarts of nodes."""

    def test_contract(self):
        """If this failed, a job would be lost, pay for another's failure, or run again without saying so."""
        for kind in (RunWorker, PrefetchingWorker, RetryingWorker, LoopWorker, CeleryWorker, ThreadsCeleryWorker):
            for seed in range(SEEDS):
                JobWorld(seed, kind).run()

    def test_idle_workers(self):
        """If this failed, a returned job would be lost, or a worker would not wait at all leaders after a fault."""
        for seed in range(SEEDS):
            TrickleWorld(seed, (RunWorker, PrefetchingWorker)[seed % 2]).run()

    def test_early_acknowledgement(self):
        """If this failed, an orderly restart of a node would run a Celery task twice."""
        for seed in (*range(SEEDS), 1400002, 1400013):
            JobWorld(seed, EarlyCeleryWorker, size=1 + seed % 2 * 2).run()


class RejectionTests(SynchronousTestCase):
    """Three nodes, which learn of a new config at different times."""

    def test_the_first_rejection(self):
        """If this failed, a leader would drop a job that a loop rejects before its group has a dead letter topic."""
        for seed in range(SEEDS):
            with (cluster := JobCluster(seed)).running():
                cluster.send(MAILS, ["healthy"])
                jobs = cluster.do(cluster.admin.consume(MAILS, group=MAILS, protocol="share"))
                (job,) = cluster.do(jobs.poll(timeout=10))
                jobs.reject(job)  # a Twisted program need not wait for it
                cluster.do(jobs.close())
                cluster.drain((MAILS,))
                self.assertEqual(cluster.do(cluster.dead_letters()), cluster.jobs)


class OneAtATime(CeleryWorker):
    multiplier = 1


class InStrictOrder(OneAtATime):
    strict = True


class Hoarder(CeleryWorker):
    multiplier = 2100


class PatientWorker(JobWorker):
    """Calls `run` without a time limit."""

    async def work(self):
        await self.client.run(
            self.handle, MAILS, group=MAILS, protocol="share", concurrency=self.concurrency, pause=0, tries=5
        )


class ProgressTests(SynchronousTestCase):
    """One leader with three partitions, and a worker that is never idle by chance, because jobs keep arriving."""

    def setUp(self):
        self.cluster = JobCluster(size=1)
        self.cluster.partitions = (3,)
        self.enterContext(self.cluster.running())

    def keep_sending(self, rounds):
        """Send jobs of 0.5 s five times a second. Returns the longest wait of one, including those that still wait."""
        cluster, sent = self.cluster, {}
        for kinds in rounds:
            cluster.send(MAILS, kinds, 0.5)
            sent = dict.fromkeys(cluster.jobs, cluster.clock.now) | sent
            cluster.run_for(0.2)
        start_times = {run.job: run.began for run in reversed(cluster.runs)}
        return max(start_times.get(job, cluster.clock.now) - sent_at for job, sent_at in sent.items())

    def check_failing_jobs(self, kind):
        kind(self.cluster, 32, (MAILS,))
        self.cluster.run_for(2.0)
        self.assertLess(self.keep_sending([["healthy", "flaky"]] * 30), 0.3)
        self.assertIn("flaky-1", self.cluster.finished())

    def test_failing_jobs_delay_no_other_job_of_run(self):
        """If this failed, ordinary exceptions would make `run` handle one job at a time."""
        self.check_failing_jobs(PatientWorker)

    def test_failing_jobs_delay_no_other_task_of_celery(self):
        """If this failed, requeued tasks would make Celery run one task at a time."""
        self.check_failing_jobs(CeleryWorker)

    def check_crashed_job(self):
        self.cluster.send(MAILS, ["flaky"], 0.5)
        worker = PatientWorker(self.cluster, 32)
        self.cluster.wait("the job runs", lambda: self.cluster.runs)
        worker.kill()
        self.assertLess(self.keep_sending([["healthy"] * 3] * 40), 4.0)
        self.assertIn("flaky-0", self.cluster.finished())

    def test_a_crashed_job_gets_its_turn(self):
        """If this failed, a worker that waits to become idle would keep acquiring the jobs of other partitions."""
        self.check_crashed_job()

    def test_a_crashed_job_gets_its_turn_without_probes(self):
        """If this failed, a job that must run alone would never start while its leader has Nebula 0.5.0."""
        respond = ShareApi.fetch_response

        def respond_as_before(api, body, *extra):
            return respond(api, body, *extra) | ({} if body["max_records"] else {"probed": False, "last_try": False})

        self.patch(ShareApi, "fetch_response", respond_as_before)
        self.check_crashed_job()


@in_tier("gate")
class SceneTests(SynchronousTestCase):
    """One node, and two queues of one partition."""

    def setUp(self):
        self.cluster = JobCluster(size=1)
        self.cluster.partitions = (1,)
        self.enterContext(self.cluster.running())

    def started(self):
        return [run.job.partition("-")[0] for run in self.cluster.runs]

    def wait_for_runs(self, count, seconds=30.0):
        self.cluster.wait(f"{count} runs", lambda: len(self.cluster.runs) >= count, seconds)

    def limits(self):
        return self.cluster.do(self.cluster.admin.report(f"groups/{MAILS}"))["queue"]["limits"]

    def problems(self):
        return [
            problem["text"]
            for problem in self.cluster.members["n1"].node.health_checks.all()
            if problem["about"] == MAILS
        ]

    def stop_node(self):
        """Restart the node in order, and return the seconds that its stop has taken."""
        member, started_at = self.cluster.members["n1"], self.cluster.clock.now
        process = member.machine.process
        member.restart()
        self.cluster.wait("the node has ended", lambda: not process.alive)
        return self.cluster.clock.now - started_at

    def test_idle_workers_delay_no_stop(self):
        """If this failed, a single node would refuse connections until its workers' fetches time out."""
        for _ in range(3):
            CeleryWorker(self.cluster, 1)
            self.cluster.run_for(1.4)
        self.assertLess(self.stop_node(), 0.2)

    def test_a_stopping_node_delivers_no_job(self):
        """If this failed, a task would run twice, because its first worker cannot connect to acknowledge it."""
        self.cluster.send(MAILS, ["healthy"], 600.0)
        first = OneAtATime(self.cluster, 1, (MAILS,))
        self.wait_for_runs(1)
        self.stop_node()
        first.exit()
        OneAtATime(self.cluster, 1, (MAILS,))
        member = self.cluster.members["n1"]
        self.cluster.wait("a worker fetches", lambda: member.node and len(member.node.broker.share_sessions))
        self.cluster.run_for(LATE_ACCEPT_S - 0.5)
        self.stop_node()
        self.assertEqual(len(self.cluster.runs), 1)
        self.wait_for_runs(2)

    def test_an_idle_worker(self):
        """If this failed, the tasks that one worker has prefetched would keep another one idle."""
        self.cluster.send(MAILS, ["healthy"] * 2150, 600.0)
        Hoarder(self.cluster, 1, (MAILS,))
        self.cluster.run_for(3.0)
        CeleryWorker(self.cluster, 50, (MAILS,))
        self.wait_for_runs(51, 3.0)
        self.assertEqual(self.limits(), [])

    def test_a_configured_limit(self):
        """If this failed, workers would exceed a limit that an operator has set, or `explain` would not name it."""
        self.cluster.do(self.cluster.admin.alter_group_configs(MAILS, {"share.partition.max.record.locks": 100}))
        for batch in (100, 50):
            self.cluster.send(MAILS, ["healthy"] * batch, 600.0)
        CeleryWorker(self.cluster, 150, (MAILS,))
        self.cluster.run_for(3.0)
        self.assertEqual(len(self.cluster.runs), 100)
        self.assertIn("has reached share.partition.max.record.locks (100)", self.limits()[0])

    def order_behind_a_backlog(self, kind):
        """The runs from the moment at which urgent jobs were sent, to the last of those."""
        self.cluster.send(REPORTS, ["bulk"] * 40, 0.3)
        kind(self.cluster, 1)
        self.wait_for_runs(3)
        self.cluster.send(MAILS, ["urgent"] * 5, 0.3)
        before = len(self.cluster.runs)
        self.cluster.wait("the urgent jobs", lambda: self.started().count("urgent") == 5)
        return "".join(kind[0] for kind in self.started()[before:])

    def test_turns(self):
        """If this failed, a busy queue would starve the worker's other queue."""
        self.assertEqual(self.order_behind_a_backlog(OneAtATime).lstrip("b"), "ububububu")

    def test_strict_order(self):
        """If this failed, a task that was not prefetched would pass an urgent one."""
        self.assertEqual(self.order_behind_a_backlog(InStrictOrder), "uuuuu")

    def test_a_last_attempt_beside_a_long_job(self):
        """If this failed, a job that was in no crash would wait for the worker's other jobs."""
        self.cluster.send(MAILS, ["long"], 40.0)
        self.cluster.send(MAILS, ["flaky"], 0.1)
        PatientWorker(self.cluster, 4)
        self.wait_for_runs(6, 5.0)
        self.assertEqual(self.started(), ["long", *["flaky"] * 5])

    def isolate_beside_a_long_job(self, seconds):
        """Leave one worker, which runs a long job while a job of three crashes waits."""
        self.cluster.send(MAILS, ["long"], seconds)
        busy = CeleryWorker(self.cluster, 4, (MAILS,))
        self.wait_for_runs(1)
        self.cluster.run_for(0.5)
        busy.process.stand_still()
        self.cluster.run_for(0.5)
        self.cluster.send(MAILS, ["crashed"], 1.0)
        for runs in (2, 3, 4):
            worker = PatientWorker(self.cluster, 1)
            self.wait_for_runs(runs)
            worker.exit("killed")
        busy.process.go_on()
        self.cluster.run_for(1.0)
        self.assertIn("must run alone", self.limits()[0])

    def test_a_crashed_job_beside_a_long_job(self):
        """If this failed, a job of three crashes would run beside another, or stop the queue until that has ended."""
        self.isolate_beside_a_long_job(30.0)
        self.cluster.send(MAILS, ["healthy"] * 3)
        self.wait_for_runs(7, 6.0)
        self.cluster.drain((MAILS,))
        self.assertEqual(self.started(), ["long", *["crashed"] * 3, *["healthy"] * 3, "crashed"])
        self.assertGreater(self.cluster.runs[-1].began, self.cluster.runs[0].ended)

    def test_a_drain_ends_when_another_worker_takes_the_job(self):
        """If this failed, all workers would pause for a job that one of them runs alone."""
        self.isolate_beside_a_long_job(30.0)
        PatientWorker(self.cluster, 1)
        self.wait_for_runs(5)
        self.cluster.send(MAILS, ["healthy"])
        self.wait_for_runs(6, 0.5)
        self.assertIs(self.cluster.runs[-1].worker, self.cluster.runs[0].worker)

    def test_a_drain_is_bounded(self):
        """If this failed, a worker with long jobs would pause for longer each time, without a limit."""
        self.patch(job_scheduler, "MAX_DRAIN_S", job_scheduler.DRAIN_S)
        self.isolate_beside_a_long_job(20.0)
        self.cluster.send(MAILS, ["long"], 60.0)
        self.cluster.wait("the first job has ended", self.cluster.finished)
        self.cluster.run_for(1.0)
        self.cluster.send(MAILS, ["healthy"])
        self.wait_for_runs(6, job_scheduler.DRAIN_S)
        self.assertEqual(self.started()[4:], ["long", "healthy"])

    def test_the_dead_letters_of_a_loop(self):
        """If this failed, a loop would lose a poison job, or create a topic although it gives up no job."""
        self.cluster.send(MAILS, ["healthy"])
        LoopWorker(self.cluster, 1)
        self.cluster.drain((MAILS,))
        self.assertEqual(self.cluster.do(self.cluster.admin.topics()), list(QUEUES))
        self.cluster.send(MAILS, ["poison"])
        self.cluster.drain((MAILS,))
        self.assertEqual(self.cluster.do(self.cluster.dead_letters()), {"poison-1": self.cluster.jobs["poison-1"]})

    def test_a_deleted_dead_letter_topic(self):
        """If this failed, deleting the dead letters would stop the queue at its next poison job."""
        RunWorker(self.cluster, 1, (MAILS,))
        self.cluster.run_for(1.0)
        self.cluster.do(self.cluster.admin.delete_topic(f"dlq.{MAILS}"))
        self.cluster.send(MAILS, ["poison"])
        self.cluster.drain((MAILS,))
        self.assertEqual((self.cluster.do(self.cluster.dead_letters()), len(self.cluster.runs)), (self.cluster.jobs, 5))

    def test_no_dead_letter_topic(self):
        """If this failed, a job would be lost while its letter cannot be written, or a worker would override a group's
        wish for no dead letters.
        """
        self.cluster.do(self.cluster.admin.create_topic("dlq_mails", 1))  # its name collides with dlq.mails
        self.cluster.send(MAILS, ["poison"])
        LoopWorker(self.cluster, 1)
        self.cluster.wait("the letter is reported", self.problems)
        self.assertIn("cannot write dead letters for mails-0: Topic 'dlq.mails' collides", self.problems()[0])
        self.cluster.do(self.cluster.admin.alter_group_configs(MAILS, {DEAD_LETTER_TOPIC: ""}))
        self.cluster.do(self.cluster.admin.delete_topic("dlq_mails"))
        RunWorker(self.cluster, 1, (MAILS,))
        self.cluster.run_for(2.0)
        topics = self.cluster.do(self.cluster.admin.topics())
        self.assertEqual((self.problems(), topics), ([], [*QUEUES, "retry.mails"]))

    def test_a_stalled_worker(self):
        """If this failed, a worker would start prefetched tasks after their locks have expired, or its finished task be
        repeated.
        """
        self.cluster.send(MAILS, ["healthy"] * 4, 1.0)
        stalled = CeleryWorker(self.cluster, 1, (MAILS,))
        self.wait_for_runs(1)
        stalled.process.stand_still()
        CeleryWorker(self.cluster, 4, (MAILS,))
        self.wait_for_runs(5, 40.0)
        stalled.process.go_on()
        self.cluster.drain((MAILS,))
        self.assertEqual([run.worker is stalled for run in self.cluster.runs], [True] + [False] * 4)

    def block(self, seconds):
        """Block a worker that runs one task and has prefetched one, beside an idle worker. Returns the first."""
        self.cluster.send(MAILS, ["long"], seconds + 250.0)
        self.cluster.send(MAILS, ["healthy"])
        blocked = ThreadsCeleryWorker(self.cluster, 1, (MAILS,))
        self.wait_for_runs(1)
        self.cluster.run_for(1.0)
        blocked.process.stand_still()
        ThreadsCeleryWorker(self.cluster, 2, (MAILS,))
        self.cluster.run_for(seconds)
        return blocked

    def test_a_task_that_blocks_its_worker(self):
        """If this failed, a task that keeps the interpreter's lock would start on a second worker: after the usual
        lock duration, after the group has removed its worker, or after the next renewal.
        """
        blocked = self.block(60.0)
        blocked.process.go_on()
        self.cluster.run_for(250.0)
        self.cluster.drain((MAILS,))
        self.assertEqual([(run.worker, run.outcome) for run in self.cluster.runs], [(blocked, "finished")] * 2)

    def test_a_configured_lock_duration(self):
        """If this failed, a blocked worker would keep its tasks for longer than an operator has allowed."""
        self.cluster.do(self.cluster.admin.alter_group_configs(MAILS, {"share.record.lock.duration.ms": 5000}))
        self.block(10.0)
        self.assertEqual(sorted(self.started()), ["healthy", "long", "long"])

    def test_delays(self):
        """If this failed, a long pause or the delay of `Retry` would be cut, or `Retry` would not end as a dead
        letter.
        """
        self.cluster.send(MAILS, ["healthy"])
        user, times = User(self.cluster, "worker"), []

        def handle(_job):
            times.append(self.cluster.clock.now)
            raise OSError if len(times) == 1 else Retry(2)

        options = {"protocol": "share", "pause": 45, "tries": 3, "errors": OSError, "timeout": 50}
        self.patch(user.client._host, "random", lambda: 0.0)  # no jitter
        user.client.run(handle, MAILS, group=MAILS, **options)
        self.cluster.wait("three attempts", lambda: len(times) == 3)
        self.cluster.drain((MAILS,))
        self.cluster.do(user.client.close())
        self.assertEqual([int(times[1] - times[0]), int(times[2] - times[1])], [45, 2])
        self.assertEqual(self.cluster.do(self.cluster.dead_letters()), self.cluster.jobs)

    def test_max_poll_interval(self):
        """If this failed, a loop that hangs would keep its job although the program has set a limit."""
        self.cluster.send(MAILS, ["healthy"])
        stuck = User(self.cluster, "stuck", max_poll_interval=2).client
        jobs = self.cluster.do(stuck.consume(MAILS, group=MAILS, protocol="share"))
        self.assertEqual(len(self.cluster.do(jobs.poll(timeout=5))), 1)
        LoopWorker(self.cluster, 1)
        self.wait_for_runs(1, 10.0)
        self.cluster.do(stuck.close())

    def test_a_refused_set_up(self):
        """If this failed, a worker that cannot set up its dead letter topic would not run, or warn of a loss."""
        self.cluster.do(self.cluster.admin.create_topic("dlq_mails", 1))  # its name collides with dlq.mails
        warnings = []
        globalLogPublisher.addObserver(observer := lambda event: warnings.append(event.get("text", "")))
        self.addCleanup(globalLogPublisher.removeObserver, observer)
        self.cluster.send(MAILS, ["healthy"])
        RunWorker(self.cluster, 1, (MAILS,))
        self.wait_for_runs(1)
        self.assertEqual(sum("could not be checked or set up" in str(warning) for warning in warnings), 0)
