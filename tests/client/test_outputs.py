"""Input is finished only after its work is, in all three clients, against a real broker."""

import asyncio
import contextlib
import threading
from contextlib import asynccontextmanager, contextmanager
from itertools import islice, product

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase, TestCase

from nebula.client import NebulaClient, aio, deferred, host
from nebula.client.core.producing import outputs
from nebula.client.core.producing.outputs import CollectedOutputs, LostOutputs, NotifyingOutput
from nebula.errors import RecordTooLarge
from nebula.testing import Broker
from tests.client.test_contract import PATIENCE, got, program
from tests.support.tiers import in_tier

TIER = "quick"

SETTINGS = {"heartbeat_interval": 0.1, "fetch_max_wait": 0.01, "auto_commit_interval": 0.01}
TOO_LARGE = "x" * 5000
PROTOCOLS = "classic", "share"


class Programs:
    """The topic "in" has a, b and c. The topic "out" refuses the output of b."""

    start = staticmethod(asyncio.run)

    def setUp(self):
        self.broker = self.enterContext(Broker(group_initial_delay=0.0, offsets_partitions=1))
        self.other = self.broker.client(**SETTINGS)
        self.other.create_topic("in", 1)
        self.other.create_topic("out", 1, configs={"max.message.bytes": 2000})
        self.other.publish_many("in", [(None, name) for name in "abc"])

    @asynccontextmanager
    async def block(self, manager):
        async with manager as entered:
            yield entered

    def client(self, **settings):
        return self.block(self.make(self.broker.bootstrap, **SETTINGS, **settings))

    async def later(self, client, value):
        """Publish without waiting. The future is in a list, so that nothing awaits it."""
        return [client.publish_later("out", None, value)]

    async def copy(self, client, record):
        return await self.later(client, TOO_LARGE if record.text() == "b" else record.text())

    def handler(self, function):
        return function

    async def each(self, records):
        async for record in records:
            yield record

    async def consume(self, client, protocol="classic", **options):
        return await got(client.consume("in", group=protocol, protocol=protocol, **{"timeout": PATIENCE, **options}))

    def texts(self, topic):
        return [record.text() for record in self.other.consume(topic, until_end=True)]

    def next_record(self, protocol="classic"):
        """The first record that the group's next member gets."""
        with self.other.consume("in", group=protocol, protocol=protocol, commit_on_close=False) as records:
            return records.poll(PATIENCE, 1)[0].text()

    @program
    async def test_a_new_loop_begins_with_the_unfinished_record(self):
        """If this failed, a program that loops again after an exception would commit the record that has failed."""
        for protocol in PROTOCOLS:
            async with self.client() as client:
                records, seen = await self.consume(client, protocol), []
                for last, commits in (("b", False), ("b", True), ("c", True)):
                    async for record in self.each(records):
                        seen.append(record.text())
                        if record.text() == last:
                            break
                    if commits:
                        await got(records.commit())
            self.assertEqual((seen, self.other.group_lag(protocol)[0].lag), (list("abbc"), 0), protocol)

    @program
    async def test_latest_is_fixed_when_the_consumer_is_open(self):
        """If this failed, a caller that consumes from the end and then sends its request would miss the reply."""
        self.other.create_topic("replies", 2)
        async with self.client() as client:
            for name, options in (
                ("alone", {}),
                ("classic", {"group": "classic"}),
                ("consumer", {"group": "consumer", "protocol": "consumer"}),
            ):
                async with self.block(await got(client.consume("replies", offset="latest", **options))) as records:
                    self.other.publish("replies", None, name)
                    self.assertEqual([each.text() for each in await got(records.poll(PATIENCE))], [name])

    @program
    async def test_latest_in_a_topic_that_appears_later(self):
        """If this failed, a group that waits for its topic would skip the first records."""
        async with self.client() as client:
            records = await got(client.consume("later", offset="latest", group="g"))
            async with self.block(records):
                self.other.publish("later", None, "first")
                self.assertEqual([each.text() for each in await got(records.poll(PATIENCE))], ["first"])

    @program
    async def test_flush_and_close_raise_an_unread_failure_once(self):
        """If this failed, an import that has lost a record would exit with status 0."""
        with self.assertRaises(RecordTooLarge):
            async with self.client() as client:
                await self.later(client, TOO_LARGE)
                with self.assertRaises(RecordTooLarge):
                    await got(client.flush())
                await self.later(client, "stored")
                await got(client.flush())
                await self.later(client, TOO_LARGE)
        self.assertEqual(self.texts("out"), ["stored"])

    @program
    async def test_a_failure_that_was_read_is_not_raised_again(self):
        """If this failed, a program that handles its errors could not flush or close."""
        async with self.client() as client:
            (future,) = await self.later(client, TOO_LARGE)
            with self.assertRaises(RecordTooLarge):
                await got(future)
            await got(client.flush())

    @program
    async def test_close_does_not_replace_an_exception(self):
        """If this failed, a program's own error would be hidden behind one of its consequences."""
        with self.assertRaises(KeyError):
            async with self.client() as client:
                (future,) = await self.later(client, TOO_LARGE)
                raise KeyError
        with self.assertRaises(RecordTooLarge):
            await got(future)

    @program
    async def test_an_attempt_fails_with_its_output(self):
        """If this failed, a job would be finished although its output was refused, also by another client."""
        ended = threading.Event()

        async def handle(job):
            await self.copy(target, job)
            if job.text() == "c":
                ended.set()

        async with self.client() as client, self.client() as target:
            await got(client.run_jobs(self.handler(handle), "in", group="g", tries=1, stop=ended))
        self.flushLoggedErrors(RecordTooLarge)
        (letter,) = self.other.consume("in-dead", until_end=True)
        self.assertEqual((self.texts("out"), letter.text()), (["a", "c"], "b"))
        self.assertIn(b"RecordTooLarge", dict(letter.headers)["dead.error"])

    @program
    async def test_an_attempt_may_handle_the_failure(self):
        """If this failed, a handler that has caught its output's error would be retried anyway."""
        ended = threading.Event()

        async def handle(job):
            with contextlib.suppress(RecordTooLarge):
                await got((await self.copy(client, job))[0])
            if job.text() == "c":
                ended.set()

        async with self.client() as client:
            await got(client.run(self.handler(handle), "in", group="g", tries=1, stop=ended))
        self.assertEqual((self.other.topics(), self.other.group_lag("g")[0].lag), (["in", "out"], 0))

    @program
    async def test_a_block_fails_with_its_output(self):
        """If this failed, a `dead_letters` block would leave a record without an output and without a letter."""
        async with self.client() as client:
            async for record in self.each(await got(client.consume("in", until_end=True))):
                async with self.block(client.dead_letters(record, tries=1)):
                    await self.copy(client, record)
        self.flushLoggedErrors(RecordTooLarge)
        self.assertEqual((self.texts("out"), self.texts("in-dead")), (["a", "c"], ["b"]))

    @program
    async def test_a_loop_fails_with_its_output(self):
        """If this failed, a loop would commit a record whose output was refused, or wait without noticing that."""
        for protocol in PROTOCOLS:
            async with self.client() as client, self.client() as target:
                with self.assertRaises(RecordTooLarge):
                    async for record in self.each(await self.consume(client, protocol)):
                        await self.copy(target, record)
            self.assertEqual(self.next_record(protocol), "b", protocol)

    @program
    async def test_a_loop_continues_at_the_record_whose_output_has_failed(self):
        """If this failed, a program that catches the error and loops again would skip that record."""
        async with self.client() as client:
            records = await self.consume(client)
            with self.assertRaises(RecordTooLarge):  # the program itself reads this one, a record later
                async for record in self.each(records):
                    await self.copy(client, record)
                    if record.text() == "c":
                        await got(client.flush())
            async for record in self.each(records):
                self.assertEqual(record.text(), "b")
                break
        self.assertEqual(self.next_record(), "b")

    @program
    async def test_a_poll_and_a_commit_fail_with_the_batch(self):
        """If this failed, the next poll or an explicit commit would commit a batch whose output was refused."""
        for finish in ("poll", "commit"):
            async with self.client() as client:
                records = await self.consume(client)
                for record in await got(records.poll(PATIENCE)):
                    await self.copy(client, record)
                with self.assertRaises(RecordTooLarge):
                    await got(records.poll(PATIENCE) if finish == "poll" else records.commit())
            self.assertEqual(self.next_record(), "a", finish)

    @program
    async def test_closing_commits_the_records_whose_outputs_arrive(self):
        """If this failed, each stop of a loop that publishes would repeat its latest records."""
        async with self.client(linger=0.05) as client, self.client(linger=0.05) as target:
            async for record in self.each(await self.consume(client, commit_on_close=False)):
                await self.later(target, record.text())
                if record.text() == "c":
                    break
            await got(client.close())
        self.assertEqual(self.next_record(), "c")


class BlockingTests(Programs, TestCase):
    make = NebulaClient

    @asynccontextmanager
    async def block(self, manager):
        with manager as entered:
            yield entered

    def handler(self, function):
        return lambda record: asyncio.run(function(record))

    async def each(self, records):
        for record in records:
            yield record

    def test_slices_of_one_iterator(self):
        """If this failed, the usual ways to read in batches, or to skip a header, would repeat records."""
        records = self.other.consume("in", group="g", commit_on_close=False)
        first, iterator = next(records), iter(records)
        self.assertEqual([each.text() for each in (first, *islice(iterator, 1), *islice(iterator, 1))], list("abc"))

    def test_a_loop_that_repeats_a_record_says_so(self):
        """If this failed, slices of the consumer itself would handle records twice without a sign."""
        records = self.other.consume("in", group="g", commit_on_close=False)
        with self.assertLogs("nebula.client", "WARNING") as logs:
            self.assertEqual([each.text() for _ in range(2) for each in islice(records, 2)], list("abbc"))
        self.assertEqual(["repeats offset 1 of in-0" in line for line in logs.output], [True])

    def test_the_flush_of_another_thread(self):
        """If this failed, a web server's request would succeed or fail because of another request's record."""
        self.other.publish_later("out", None, TOO_LARGE)
        raised = []
        for _ in range(2):
            thread = threading.Thread(target=lambda: raised.append(self.error_of_flush()))
            thread.start()
            thread.join()
        raised += [self.error_of_flush(), self.error_of_flush()]
        self.assertEqual(raised, [None, None, RecordTooLarge, None])

    def test_close_raises_the_failure_of_another_thread(self):
        """If this failed, an import with a pool of threads would lose a record without an error."""
        thread = threading.Thread(target=self.other.publish_later, args=("out", None, TOO_LARGE))
        thread.start()
        thread.join()
        self.other.flush()
        self.assertRaises(RecordTooLarge, self.other.close)

    def test_flush_raises_a_failure_from_before_a_loop(self):
        """If this failed, a thread's `flush` would take its own earlier records for those of another thread."""
        self.other.publish_later("out", None, TOO_LARGE)
        with self.other.consume("in", group="g"):
            self.assertRaises(RecordTooLarge, self.other.flush)

    def error_of_flush(self):
        try:
            return self.other.flush()
        except RecordTooLarge as error:
            return type(error)

    def test_publishing_at_the_end_of_a_hook(self):
        """If this failed, a record of Django's `on_commit` could be lost while its job is finished."""
        ended = threading.Event()

        @contextmanager
        def hook(job):
            yield
            self.other.publish_later("out", None, TOO_LARGE if job.text() == "b" else "fine")
            if job.text() == "c":
                ended.set()

        self.other.run(lambda _job: None, "in", group="g", tries=1, around_attempt=hook, stop=ended)
        self.assertEqual(self.texts("in-dead"), ["b"])


@in_tier("gate")
async def first_three(records):
    for _ in range(3):
        yield await anext(records)


class AsyncioTests(Programs, TestCase):
    make = aio.Client

    async def later(self, client, value):
        return [await client.publish_later("out", None, value)]

    def copy_in_task(self, client, record):
        async def copy():
            await client.publish("out", None, TOO_LARGE if record.text() == "b" else record.text())

        self.tasks = [*getattr(self, "tasks", ()), asyncio.create_task(copy())]
        self.addCleanup(lambda task: task.cancelled() or task.exception(), self.tasks[-1])

    @program
    async def test_a_loop_fails_with_the_publish_of_its_task(self):
        """If this failed, a loop would commit a record whose output has failed in a task that nobody awaits."""
        for protocol, pause in product(PROTOCOLS, (None, 0.05)):
            async with self.client() as client:
                with self.assertRaises(RecordTooLarge):
                    async for record in await self.consume(client, protocol):
                        self.copy_in_task(client, record)
                        if pause:
                            await asyncio.sleep(pause)
            self.assertEqual(self.next_record(protocol), "b", (protocol, pause))

    @program
    async def test_a_commit_fails_with_the_publish_of_a_task(self):
        """If this failed, a commit right after `create_task` would overtake the publish."""
        async with self.client() as client:
            records = await self.consume(client)
            for record in await records.poll(PATIENCE):
                self.copy_in_task(client, record)
            with self.assertRaises(RecordTooLarge):
                await records.commit()
        self.assertEqual(self.next_record(), "a")

    @program
    async def test_an_attempt_fails_with_the_publish_of_its_task(self):
        """If this failed, a job would be finished without its output, or the next job would fail in its place."""
        ended = threading.Event()

        async def handle(job):
            self.copy_in_task(client, job)
            if job.text() == "c":
                ended.set()

        async with self.client() as client:
            await client.run(handle, "in", group="g", tries=1, stop=ended)
        self.assertEqual((self.texts("out"), self.texts("in-dead")), (["a", "c"], ["b"]))

    @program
    async def test_a_block_fails_with_the_publish_of_its_task(self):
        """If this failed, a `dead_letters` block would leave a record without an output and without a letter."""
        async with self.client() as client:
            async for record in client.consume("in", until_end=True):
                async with client.dead_letters(record, tries=1):
                    self.copy_in_task(client, record)
        self.assertEqual((self.texts("out"), self.texts("in-dead")), (["a", "c"], ["b"]))

    async def run_with_task(self, client, work):
        """Run a worker whose handler starts a task for the first record, and returns."""
        ended, tasks = threading.Event(), []

        async def handle(job):
            if job.text() == "a":
                tasks.append(asyncio.create_task(work()))
            if job.text() == "c":
                ended.set()

        await client.run(handle, "in", group="g", tries=1, stop=ended)
        return tasks[0]

    @program
    async def test_an_attempt_waits_for_consecutive_publishes_of_its_task(self):
        """If this failed, the loss of a task's second record would be reported nowhere."""

        async def publish_two():
            for value in "first", TOO_LARGE:
                await client.publish("out", None, value)

        async with self.client() as client:
            self.assertIsInstance((await self.run_with_task(client, publish_two)).exception(), RecordTooLarge)
        self.assertEqual((self.texts("out"), self.texts("in-dead")), (["first"], ["a"]))

    @program
    async def test_a_task_that_never_stops_publishing(self):
        """If this failed, such a task would block its worker, or its record would be finished without a warning."""
        self.patch(host, "FURTHER_OUTPUTS_S", 0)

        async def publish_always():
            while True:
                await client.publish("out", None, "more")

        async with self.client() as client:
            with self.assertLogs("nebula.client") as logs:
                (await self.run_with_task(client, publish_always)).cancel()
        self.assertEqual(sum("Await the task" in line for line in logs.output), 1)

    @program
    async def test_a_late_publish_of_a_task_is_reported(self):
        """If this failed, nothing would say that an input is finished before its output is even published."""
        may_publish = asyncio.Event()

        async def publish_late():
            await may_publish.wait()
            await client.publish("out", None, "late")

        async def start_in_loop():
            records = await self.consume(client, commit_on_close=True)
            return asyncio.gather(*[asyncio.create_task(publish_late()) async for _record in first_three(records)])

        for start in start_in_loop, lambda: self.run_with_task(client, publish_late):
            async with self.client() as client:
                may_publish.clear()
                task = await start()
                with self.assertLogs("nebula.client") as logs:
                    may_publish.set()
                    await task
            self.assertEqual(["Await the task" in line for line in logs.output], [True])

    @program
    async def test_a_task_that_is_in_time_is_not_reported(self):
        """If this failed, correct programs would get the warning about a late publish."""

        async def publish_after(event):
            await event.wait()
            await client.publish("out", None, "in time")

        async with self.client() as client:
            with self.assertNoLogs("nebula.client", "WARNING"):
                records, read = await self.consume(client, commit_on_close=True), asyncio.Event()
                tasks = [asyncio.create_task(publish_after(read))]  # it belongs to no record
                async for _record in first_three(records):
                    await asyncio.gather(client.publish("out", None, "awaited"))
                records = await self.consume(client, "consumer", auto_commit=False)
                tasks += [asyncio.create_task(publish_after(read)) async for _record in first_three(records)]
                read.set()
                await asyncio.gather(*tasks)
                await client.publish("out", None, "after the loops")

    @program
    async def test_the_error_of_a_task_can_be_handled(self):
        """If this failed, an error that a task has caught, or that its creator has read, would be raised again."""

        async def catch():
            with contextlib.suppress(RecordTooLarge):
                await client.publish("out", None, TOO_LARGE)

        async with self.client() as client:
            records = await self.consume(client)
            async for record in records:
                await catch()
                await asyncio.create_task(catch())
                await asyncio.gather(client.publish("out", None, TOO_LARGE), return_exceptions=True)
                if record.text() == "c":
                    break
            await records.commit()
        self.assertEqual(self.other.group_lag("classic")[0].lag, 0)

    @program
    async def test_close_raises_the_error_of_a_task(self):
        """If this failed, a publish in a task that nobody awaits would be lost without an error."""
        with self.assertRaises(RecordTooLarge):
            async with self.client() as client:
                await asyncio.wait([task := asyncio.create_task(client.publish("out", None, TOO_LARGE))])
        task.exception()

    @program
    async def test_tracing(self):
        """If this failed, a span's look at the result would count as the program's."""
        async with self.client(tracing=True) as client:
            await self.later(client, TOO_LARGE)
            with self.assertRaises(RecordTooLarge):
                await client.flush()


@in_tier("gate")
class TwistedTests(Programs, TestCase):
    start = staticmethod(Deferred.fromCoroutine)

    def make(self, *arguments, **settings):
        from twisted.internet import reactor

        return deferred.Client(reactor, *arguments, **settings)

    @program
    async def test_each_way_to_publish(self):
        """If this failed, a Deferred that the program ignores could lose its records in silence."""
        async with self.client() as client:
            for publish in (
                lambda: client.publish("out", None, TOO_LARGE),
                lambda: client.publish("out", None, TOO_LARGE, timeout=PATIENCE),
                lambda: client.publish_many("out", [(None, TOO_LARGE)]),
                lambda: client.publish("out", None, bytes(65 << 20), timeout=PATIENCE),
            ):
                publish()
                with self.assertRaises(RecordTooLarge):
                    await client.flush()


class EndedOutput(NotifyingOutput):
    is_pending = is_read = False

    def __init__(self, error=None):
        self.error = error

    def mark_read(self):
        self.is_read = True


class BoundTests(SynchronousTestCase):
    def test_collected_outputs(self):
        """If this failed, a loop that was left open would keep each later record's future, or forget a failure."""
        collected, failed = CollectedOutputs(), EndedOutput(RecordTooLarge())
        for output in (failed, *(EndedOutput() for _ in range(10_000))):
            collected.add(output)
        self.assertLess(len(collected), 1100)
        self.assertIn(failed, collected)

    def test_failures(self):
        """If this failed, a long outage would fill the memory, or handled failures would displace an unread one."""
        self.patch(outputs, "MAX_FAILURES", 3)
        lost = LostOutputs()
        for _ in range(5):
            lost.add(output := EndedOutput(KeyError()))
            output.mark_read()
        for _ in range(5):
            lost.add(EndedOutput(RecordTooLarge()))
        error = self.assertRaises(RecordTooLarge, lost.check)
        self.assertEqual(error.__notes__, ["3 earlier publish calls failed without a check of the result."])
