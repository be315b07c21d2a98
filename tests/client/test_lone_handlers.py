"""A worker with and without its short paths, over TLS with SASL, while processes get signals."""

import signal
import subprocess
import sys
import time
from collections import Counter
from pathlib import Path
from tempfile import TemporaryDirectory

from twisted.trial.unittest import SynchronousTestCase

from nebula.client.core.jobs.queue.next_jobs import MAX_UNSTORED_S
from nebula.testing.processes import START_S, eventually
from tests.support.shared_clusters import fresh, shared
from tests.support.tiers import in_tier

TIER = "full"
ALSO_TESTS = ("broker/kafka",)

JOBS = 900
MODES = "threads", "asyncio", "sync_each_job"
WORKER = """
import asyncio, os, signal, ssl, sys, time
from nebula.client import NebulaClient, aio
from nebula.client.core.connections import connection
from nebula.client.core.jobs.queue.source import QueueSource

mode, bootstrap, trusted, user, password, topic, path, program = sys.argv[1:]
log, direct, send_next = os.open(path, os.O_WRONLY | os.O_APPEND), [], QueueSource.send_next
QueueSource.send_next = lambda *given: direct.append(1) or send_next(*given)
connection.RENEWED = 1 / 3600  # reauthenticate each second
tls = ssl.create_default_context(cafile=trusted)
options = dict(user=user, password=password, ssl_context=tls, sync_each_job=mode == "sync_each_job")
count, program = 0, compile(program, "program", "exec")

def handle(job):
    global count
    count += 1
    os.write(log, b"%s %d %d %f\\n" % (job.key, job.redelivered, len(direct), time.monotonic()))
    exec(program)

async def main():
    async with aio.Client(bootstrap, **options) as client:
        await client.run_jobs(handle, topic, group=topic, concurrency=1)

signal.signal(signal.SIGINT, signal.default_int_handler)
signal.signal(signal.SIGALRM, lambda *_: sys.exit(0))
if mode == "asyncio":
    asyncio.run(main())
else:
    with NebulaClient(bootstrap, **options) as client:
        client.run_jobs(handle, topic, group=topic, concurrency=1)
"""


class LoneHandlerCase(SynchronousTestCase):
    size = 1

    def fill(self, value=lambda _number: b"job"):
        """Make a queue with a backlog."""
        self.cluster = shared(__name__, self.size, secured=True)
        self.topic, self.admin = fresh("jobs"), self.cluster.client()
        self.addCleanup(self.admin.close)
        self.admin.create_topic(self.topic, 3)
        self.admin.publish_many(self.topic, [(str(number), value(number)) for number in range(JOBS)])
        self.log = Path(self.enterContext(TemporaryDirectory()), "log")
        self.log.touch()
        self.leader = self.cluster.leader_of(self.topic, 0)
        self.node = self.cluster.processes[self.leader].pid

    def start(self, mode, program=""):
        """Start a worker whose handler also runs `program`."""
        cluster = self.cluster
        arguments = mode, cluster.bootstrap, cluster.trusted, *cluster.login, self.topic, self.log, program
        with self.log.with_name("errors").open("a") as errors:
            worker = subprocess.Popen([sys.executable, "-c", WORKER, *arguments], stderr=errors)
        self.addCleanup(worker.wait)
        self.addCleanup(worker.kill)
        return worker

    def runs(self):
        return [tuple(map(float, line.split())) for line in self.log.read_text().split("\n")[:-1]]

    def finish(self, mode, worker):
        """Wait until all jobs are stored as finished. Returns when those began that have run again."""
        eventually(f"{mode}: all jobs have run", lambda: len({run[0] for run in self.runs()}) == JOBS, START_S)
        eventually(f"{mode}: no lag", lambda: not any(row.lag for row in self.admin.group_lag(self.topic)), START_S)
        worker.terminate()
        self.assertEqual(worker.wait(START_S), 0)
        self.assertNotIn("a bug in the client", self.log.with_name("errors").read_text())
        runs, start_times = self.runs(), {}
        self.assertEqual(any(run[2] for run in runs), mode != "sync_each_job", "the handler's own requests")
        for job, redelivered, _direct, started_at in runs:
            self.assertTrue(start_times.setdefault(job, started_at) == started_at or redelivered, (mode, job))
        return sorted(start_times[job] for job, count in Counter(run[0] for run in runs).items() if count > 1)

    def restart_node(self):
        self.cluster.processes[self.leader].wait(START_S)
        self.cluster.restart(self.leader)


class CrashTests(LoneHandlerCase):
    def test_the_node_is_killed(self):
        """If this failed, the acknowledgements that it had only in memory would be lost."""
        for mode in MODES:
            self.fill()
            worker = self.start(mode, f"if count == 300: os.kill({self.node}, 9)")
            self.restart_node()
            self.assertEqual(self.finish(mode, worker), [], mode)

    def test_the_worker_is_killed(self):
        """If this failed, more than its running job would be repeated."""
        for mode in MODES:
            self.fill()
            self.start(mode, "if count == 300: os.kill(os.getpid(), 9)").wait(START_S)
            self.assertEqual(len(self.finish(mode, self.start(mode))), 1, mode)

    def test_both_are_killed(self):
        """If this failed, more than 10 ms of finished jobs would be repeated, or any with `sync_each_job`."""
        for mode in MODES:
            self.fill()
            self.start(mode, f"if count == 300: os.kill({self.node}, 9), os.kill(os.getpid(), 9)").wait(START_S)
            self.restart_node()
            # Beside the running job, the last one of another leader may have been on its way.
            finished = self.finish(mode, self.start(mode))[: -self.size]
            if finished:
                self.assertNotEqual(mode, "sync_each_job")
                self.assertLessEqual(finished[-1] - finished[0], MAX_UNSTORED_S)


class ClusterCrashTests(CrashTests):
    size = 3


class InterruptionTests(LoneHandlerCase):
    def test_orderly_stops(self):
        """If this failed, SIGTERM or Ctrl-C would repeat finished jobs."""
        for mode in MODES:
            self.fill()
            for name in "SIGTERM", "SIGINT":
                self.start(mode, f"if count == 150: os.kill(os.getpid(), signal.{name})").wait(START_S)
            self.assertEqual(self.finish(mode, self.start(mode)), [], mode)

    def test_a_signal_handler_raises(self):
        """If this failed, an exception at any point of an exchange could hang the process, or lose a job."""
        self.fill()
        functions = "accepted_ranges", "send_next_jobs", "_flush", "has_input", "feed", "add_new_jobs", "_admit"
        for name in functions:
            hook = f"lambda at, *_: at.f_code.co_name == {name!r} and signal.raise_signal(signal.SIGALRM)"
            self.assertEqual(self.start("asyncio", f"if count == 30: sys.setprofile({hook})").wait(START_S), 0)
        self.assertEqual(self.finish("asyncio", self.start("asyncio")), [])

    @in_tier("gate")
    def test_a_late_response(self):
        """If this failed, the core would not continue a request for which its handler has stopped waiting."""
        for mode in MODES:
            self.fill()
            worker = self.start(mode, f"if count == 300: os.kill({self.node}, signal.SIGSTOP)")
            try:
                eventually("the node is stopped", lambda: len(self.runs()) >= 300, START_S)
                time.sleep(0.3)
            finally:
                self.cluster.processes[self.leader].send_signal(signal.SIGCONT)
            self.assertEqual(self.finish(mode, worker), [], mode)

    def test_an_unusual_handler(self):
        """If this failed, large jobs, reauthentication, forks, publishing or a blocked event loop would break it."""
        program = """
time.sleep(0.002)
if count % 200 == 0: os.waitpid(os.fork() or os._exit(0), 0)
if count % 7 == 0 and mode != "asyncio": client.publish(topic + "-out", None, "result")
if count % 200 == 9 and mode == "asyncio": asyncio.get_running_loop().call_soon(time.sleep, 0.3)
"""
        for mode in MODES:
            self.fill(lambda number: bytes(400_000 if number % 100 == 50 else 10))
            self.admin.create_topic(f"{self.topic}-out", 1)
            self.assertEqual(self.finish(mode, self.start(mode, program)), [], mode)
