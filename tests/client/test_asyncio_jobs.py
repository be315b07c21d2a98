"""Jobs under asyncio: cancelling, task groups, and running due jobs in a test."""

import asyncio
import random
import re
import threading
from dataclasses import dataclass
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

import nebula
from nebula.client import PauseQueue, Retry
from nebula.testing import Broker

TIER = "quick"
ALSO_TESTS = ("testing",)


@dataclass
class Mail:
    to: str


async def request(status):
    await asyncio.sleep(0)
    raise ConnectionError(f"HTTP {status}")


class AsyncioJobTests(SynchronousTestCase):
    def setUp(self):
        self.broker = self.enterContext(Broker(offsets_partitions=1))
        self.client = self.broker.client()
        self.client.create_topic("jobs", 1)

    def publish(self, *values):
        self.client.publish_many("jobs", [(None, each) for each in values])

    def run_due(self, handler, **options):
        return asyncio.run(self.broker.run_due_jobs(handler, "jobs", group="g", **options))

    def errors(self, state):
        return sorted(job.error for job in self.client.list_jobs("g", state=state).jobs)

    def test_cancelling_ends_only_that_attempt(self):
        """If this failed, cancelling one job would stop the worker, or reach the job after it."""
        self.publish("own task", "task group", "awaited", "fine")
        tasks = []

        async def main():
            async def handle(job):
                tasks.append(asyncio.current_task())
                if job.text() == "own task":
                    asyncio.get_running_loop().call_soon(tasks[-1].cancel)
                    await asyncio.Future()
                elif job.text() == "task group":
                    async with asyncio.TaskGroup() as group:
                        group.create_task(request(500))
                elif job.text() == "awaited":
                    (reply := asyncio.Future()).get_loop().call_soon(reply.cancel)
                    await reply
                for earlier in tasks[:-1]:
                    earlier.cancel()
                await asyncio.sleep(0.01)
                stop.set()

            stop = asyncio.Event()
            await self.broker.aio_client().run_jobs(handle, "jobs", group="g", tries=1, stop=stop)

        asyncio.run(main())
        letters = [each.text() for each in self.client.consume("jobs-dead", until_end=True)]
        self.assertEqual((sorted(letters), len(set(tasks))), (["awaited", "own task", "task group"], 4))

    def test_the_end_of_the_event_loop_uses_no_attempt(self):
        """If this failed, each stop of an application would count against its running jobs."""
        self.publish("long")

        async def main():
            async def handle(_job):
                started.set()
                await asyncio.Future()

            started = asyncio.Event()
            self.worker = asyncio.create_task(self.broker.aio_client().run_jobs(handle, "jobs", group="g", tries=1))
            await started.wait()

        asyncio.run(main())
        self.assertEqual([job.attempt for job in self.broker.run_due_jobs(len, "jobs", group="g")], [1])

    def test_errors_name_their_causes(self):
        """If this failed, an operator could not tell the failures in task groups apart, or `give_up_on` miss them."""
        self.publish("500", "retry", "hopeless")

        async def fail(job):
            if job.text() == "hopeless":
                raise KeyError("to")
            try:
                await request(job.text())
            except ConnectionError as error:
                if job.text() == "retry":
                    raise Retry(300) from error
                raise

        async def handle(job):
            async with asyncio.TaskGroup() as group:
                group.create_task(fail(job))

        self.run_due(handle, raise_errors=False, pause=300, give_up_on=KeyError)
        expected = ["ConnectionError: HTTP 500", "Retry: 300, because of ConnectionError: HTTP retry"]
        self.assertEqual((self.errors("retrying"), self.errors("dead")), (expected, ["KeyError: 'to'"]))

    def test_a_failed_assertion_fails_the_test(self):
        """If this failed, a test of an asyncio handler would pass whatever the handler does."""
        self.publish("job")

        async def handle(job):
            await asyncio.sleep(0)
            assert job.text() == "another job"

        self.assertRaises(AssertionError, self.run_due, handle)

    def test_one_job_cannot_keep_its_queue_paused(self):
        """If this failed, a request that a service always refuses with 429 would hold back all other jobs."""
        self.publish("too large")

        async def handle(_job):
            raise PauseQueue(60)

        attempts = []
        with self.assertLogs("nebula.client", "WARNING") as logs:
            for _ in range(5):
                attempts.append([job.attempt for job in self.run_due(handle, retry_for=150)])
                self.assertEqual(self.run_due(handle), [])
                self.broker.advance(seconds=62)
        self.assertEqual((attempts, self.errors("dead")), ([[1]] * 4 + [[]], ["PauseQueue: 60"]))
        self.assertEqual(sum("will be retried in 60 s: PauseQueue" in line for line in logs.output), 3)

    def test_a_job_for_a_newer_worker(self):
        """If this failed, a rolling deployment would turn the new release's jobs into dead letters."""
        self.publish({"recipient": "ada"})

        async def handle(_value):
            pass

        self.run_due(handle, into=Mail, retry_undecodable=True, raise_errors=False)
        self.broker.advance(seconds=5)
        self.assertEqual([job.attempt for job in self.run_due(handle, into=dict[str, str])], [2])

    def test_errors_that_are_no_exceptions(self):
        """If this failed, a library's panic or a cancelled `asyncio.run` would end a blocking worker."""
        self.publish("panic", "cancelled", "fine")
        stop = threading.Event()

        async def cancelled():
            raise asyncio.CancelledError

        def handle(job):
            if job.text() == "panic":
                raise type("PanicException", (BaseException,), {})("index out of bounds")
            asyncio.run(cancelled()) if job.text() == "cancelled" else stop.set()

        self.client.run_jobs(handle, "jobs", group="g", tries=1, stop=stop)
        letters = sorted(self.client.consume("jobs-dead", until_end=True), key=lambda each: each.value)
        self.assertEqual([letter.text() for letter in letters], ["cancelled", "panic"])
        self.assertIn("index out of bounds", str(letters[1].headers))

    def test_no_module_uses_the_shared_random_generator(self):
        """If this failed, the client or Celery's transport could read or change a program's seeded sequence."""
        root = Path(nebula.__file__).parent
        sources = [*root.glob("*.py"), *root.glob("client/**/*.py"), *root.glob("celery/*.py")]
        imports = {line for path in sources for line in re.findall(r"(?:from|import) random\b.*", path.read_text())}
        self.assertEqual(imports, {"from random import SystemRandom"})

    def test_the_programs_random_generator(self):
        """If this failed, workers that call `random.seed` would be one member, and repeat each other's jobs."""
        self.addCleanup(random.setstate, random.getstate())
        numbers = []
        for client in (self.client, self.broker.client()):
            random.seed(42)
            numbers.append(client._host.core.cluster.environment.random())
        self.assertNotEqual(*numbers)
        self.assertEqual(random.random(), random.Random(42).random())
