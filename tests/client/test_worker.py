"""`run` in all three clients, against a real broker.
`test_feeds` has rebalances and the limits, with simulated time."""

import asyncio
import contextlib
import random
import signal
import socket
import subprocess
import sys
import threading
import time
from collections import Counter
from concurrent.futures import Future
from contextvars import Context
from dataclasses import dataclass, make_dataclass
from datetime import timedelta
from types import SimpleNamespace

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import deferLater
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase, TestCase

from nebula.client import GiveUp, NebulaClient, aio, deferred
from nebula.client.checked_calls import at_once
from nebula.client.core.records.building import counted_deliveries
from nebula.errors import ConnectionRefused, InvalidArgument, RecordTooLarge, TimedOut, TransactionMisuse
from nebula.testing import Broker
from tests.client.test_contract import PATIENCE, got, program
from tests.support.tiers import in_tier

TIER = "gate"

SETTINGS = {"heartbeat_interval": 0.1, "fetch_max_wait": 0.05}


@dataclass
class Order:
    cents: int


class WithBroker:
    """A topic with one partition, and its dead letter topic."""

    def setUp(self):
        self.broker = self.enterContext(Broker(group_initial_delay=0.0))
        self.other = self.broker.client(**SETTINGS)
        self.other.create_topic("in", 1)
        self.other.create_topic("in-dead", 1, configs={"max.message.bytes": 20_000})
        self.stop = threading.Event()

    def lag(self, group="g"):
        return sum(lag.lag for lag in self.other.group_lag(group))

    def letters(self):
        return list(self.other.consume("in-dead", until_end=True))


class Workers(WithBroker):
    """The programs. Their handlers are coroutines, which the blocking client runs to their end."""

    start = staticmethod(asyncio.run)
    sleep = staticmethod(asyncio.sleep)

    def handler(self, coroutine):
        return coroutine

    async def work(self, handle, **options):
        self.client = self.make(self.broker.bootstrap, **SETTINGS)
        try:
            options = {"group": "g", "stop": self.stop, "timeout": PATIENCE, "pause": 0.01, **options}
            await got(self.client.run(self.handler(handle), "in", **options))
        finally:
            await got(self.client.close())

    async def until(self, condition):
        end = time.monotonic() + PATIENCE
        while not condition() and time.monotonic() < end:
            await self.sleep(0.005)

    @program
    async def test_a_slow_key(self):
        """If this failed, a key's records would overtake each other, a slow key would block others,
        or a stop would lose a commit."""
        self.other.publish_many("in", [("slow", "0"), ("slow", "1")] + [(f"k{n % 3}", str(n)) for n in range(2, 32)])
        finished = []

        async def handle(record):
            await self.until(lambda: record.offset or len(finished) == 30)
            if record.offset == 1:
                self.stop.set()
                await self.sleep(0.15)
            finished.append(record)

        await self.work(handle, concurrency=4)
        self.assertEqual(([job.offset for job in finished[30:]], self.lag()), ([0, 1], 0))
        by_key = sorted(finished, key=lambda record: record.key)
        self.assertEqual(by_key, sorted(finished, key=lambda record: (record.key, record.offset)))

    @program
    async def test_run_jobs(self):
        """If this failed, a client would lack `run_jobs`, or its retries would lose their count or their hook."""
        attempts, failures = [], []

        async def handle(record):
            attempts.append(record.attempt)
            raise ValueError if record.attempt < 3 else GiveUp

        def note(record, error):
            failures.append((record.topic, record.value, type(error)))
            self.stop.set()

        self.other.publish("in", None, "job")
        client = self.make(self.broker.bootstrap, **SETTINGS)
        options = {"pause": 0.01, "on_dead_letter": note, "stop": self.stop, "timeout": PATIENCE}
        await got(client.run_jobs(self.handler(handle), "in", group="g", **options))
        await got(client.close())
        self.assertEqual((attempts, failures, len(self.letters())), ([1, 2, 3], [("in", b"job", GiveUp)], 1))

    @program
    async def test_only_an_outage_of_its_own_cluster_is_free(self):
        """If this failed, the outage of another cluster would have a record retried indefinitely."""
        down = self.enterContext(socket.socket())
        down.bind(("127.0.0.1", 0))  # it does not listen
        hurried = {"timeout": 0.1, "delivery_timeout": 0.1, "first_contact": 0.1}
        far, near = self.make(down.getsockname(), **hurried), self.make(self.broker.bootstrap, **SETTINGS)
        self.other.publish_many("in", [("k", "topics"), ("k", "publish"), ("k", "own")])
        errors = []

        async def handle(record):
            if record.text() != "own":
                await got(far.topics() if record.text() == "topics" else far.publish("out", None, "v"))
            elif not errors:
                errors.append(error := TimedOut())
                near._host.claim(error)
                raise error
            self.stop.set()

        await self.work(handle, tries=1)
        for client in (far, near):
            await got(client.close(0))
        self.assertEqual(([letter.text() for letter in self.letters()], self.lag()), (["topics", "publish"], 0))

    @program
    async def test_any_exception_uses_an_attempt(self):
        """If this failed, a job that calls sys.exit would end one worker after the other, without a limit."""
        self.other.publish("in", "k", "bad")
        attempts = []
        for kind in (SystemExit, KeyboardInterrupt):

            async def handle(job, kind=kind):
                attempts.append(counted_deliveries(job))
                raise kind

            with contextlib.suppress(kind):
                await self.work(handle, protocol="share")
        self.assertEqual(attempts, [1, 2])

    @program
    async def test_failures(self):
        """If this failed, a record would be retried too often or too rarely,
        or its dead letter would not say who failed and why."""
        self.other.publish_many("in", [("a", Order(1)), ("b", Order(2)), ("c", Order(3)), ("d", "no JSON")])
        for group, protocol, maximum in (("g", "classic", 6), ("q", "share", 5)):
            tries = Counter()

            async def handle(order, record, tries=tries):
                tries[order.cents] += 1
                if order.cents == 1 or (order.cents == 2 and tries[2] < 3):
                    raise OSError(f"no connection for {record.key.decode()}")
                if order.cents == 3 and tries[3] < 8:
                    raise ConnectionRefused("an outage uses up no attempt")

            def done(tries=tries, most=maximum):
                return tries == {1: most, 2: 3, 3: 8}

            self.stop = type("Condition", (), {"is_set": staticmethod(done)})
            await self.work(
                handle, into=Order, group=group, protocol=protocol, concurrency=4, pause=0.001, tries=maximum
            )
            letters = {
                letter.key: dict(letter.headers)
                for letter in self.letters()
                if ("dead.group", group.encode()) in letter.headers
            }
            self.assertEqual((done(), sorted(letters), self.lag(group)), (True, [b"a", b"d"], 0))
            self.assertEqual(letters[b"a"]["dead.error"], b"OSError: no connection for a")
            self.assertIn(b"in handle", letters[b"a"]["dead.traceback"])

    @program
    async def test_other_errors_stop_the_worker(self):
        """If this failed, an error that the program wants to see would be swallowed,
        or its record would be committed."""
        self.other.publish_many("in", [("k", "0"), ("k", "1"), ("k", "2")])
        seen = []

        async def handle(record):
            seen.append(record.offset)
            if record.offset == 1:
                raise OSError("the disk is full")

        with self.assertRaisesRegex(OSError, "disk is full"):
            await self.work(handle, errors=ValueError, concurrency=2)
        self.assertEqual((seen, self.lag(), self.letters()), ([0, 1], 2, []))

    @in_tier("quick")
    @program
    async def test_returned_futures(self):
        """If this failed, a record would be committed although the work that its handler returns has failed."""
        self.other.publish_many(
            "in", [("k", "of its own client"), ("k", "of a thread"), ("k", "nested"), ("k", "fine")]
        )

        async def handle(record):
            if record.offset == 0:
                return await got(self.client.publish_later("in-dead", "k", "x" * 30_000))
            if record.offset == 3:
                self.stop.set()
                return self.other.publish_later("out", "k", "v")
            future = Context().run(self.other.publish_later, "in-dead", "k", "x" * 30_000)  # not the attempt's own
            if record.offset == 2:
                future, inner = Future(), future
                future.set_result(inner)
            return future

        await self.work(handle, tries=1)
        self.assertEqual(
            ([letter.text() for letter in self.letters()], self.lag()),
            (["of its own client", "of a thread", "nested"], 0),
        )

    @program
    async def test_a_list_of_futures(self):
        """If this failed, a record would be committed although one of the calls whose futures its handler returns has
        failed.
        """
        self.other.publish("in", "k", "v")

        async def handle(_record):
            self.stop.set()
            return [self.other.publish_later("in-dead", "k", value) for value in ("first", "x" * 30_000)]

        await self.work(handle, tries=1)
        self.assertEqual([letter.text() for letter in self.letters()], ["first", "v"])

    @program
    async def test_time_limit(self):
        """If this failed, a handler that hangs would keep its record and its place, or settle the record when it
        wakes.
        """
        self.other.publish_many("in", [("k", "hangs"), ("k", "fine")])
        finished = []

        async def handle(record):
            await self.until(lambda: record.offset or finished)
            finished.append(record.offset)
            self.stop.set()

        await self.work(handle, tries=1, time_limit=0.2)
        letters = [(letter.text(), dict(letter.headers)["dead.error"]) for letter in self.letters()]
        self.assertEqual(letters, [("hangs", b"TimeoutError: the handler has exceeded time_limit=0.2")])
        self.assertEqual((finished[0], self.lag()), (1, 0))

    @program
    async def test_a_returned_failure(self):
        """If this failed, a record would be committed although its handler has reported an error as
        Twisted's callbacks do."""
        self.other.publish_many("in", [("k", "returned"), ("k", "in a future"), ("k", "fine")])

        async def handle(record):
            if record.offset == 2:
                return self.stop.set()
            failure, future = Failure(OSError("no space")), Future()
            future.set_result(failure)
            return future if record.offset else failure

        await self.work(handle, tries=1)
        letters = [(letter.text(), b"no space" in dict(letter.headers)["dead.error"]) for letter in self.letters()]
        self.assertEqual((letters, self.lag()), ([("returned", True), ("in a future", True)], 0))

    @program
    async def test_a_returned_generator(self):
        """If this failed, a decorated handler that yields would never run, and all records would be committed."""
        self.other.publish("in", "k", "v")

        async def asynchronous():
            yield

        for generator in ((each for each in "a"), asynchronous()):

            async def handle(_record, generator=generator):
                return generator

            with self.assertRaisesRegex(InvalidArgument, "does not yield"):
                await self.work(handle)
        self.assertEqual((self.lag(), self.letters()), (1, []))


class Cancellable(Workers):
    """The clients whose calls can be cancelled."""

    @program
    async def test_cancelling(self):
        """If this failed, cancelling would interrupt a handler that has time left,
        or wait forever for one that hangs."""
        self.other.publish_many("in", [("quick", "0"), ("hangs", "1")])
        started, interrupted = [], []

        async def handle(record):
            started.append(record)
            try:
                await self.sleep(3600 if record.offset else 0.05)
            except asyncio.CancelledError, CancelledError:
                interrupted.append(record.offset)
                raise

        running = self.spawn(self.work(handle, concurrency=2, stop_timeout=1.0))
        await self.until(lambda: len(started) == 2)
        running.cancel()
        with self.assertRaises((asyncio.CancelledError, CancelledError)):
            await running
        self.assertEqual((interrupted, self.lag(), self.letters()), ([1], 1, []))


class ThreadTests(Workers, SynchronousTestCase):
    """`NebulaClient`."""

    make = NebulaClient

    async def sleep(self, seconds):
        time.sleep(seconds)

    def handler(self, coroutine):
        if coroutine.__code__.co_varnames[0] == "order":
            return lambda order, record: at_once(coroutine(order, record))
        return lambda record: at_once(coroutine(record))


class AsyncioTests(Cancellable, SynchronousTestCase):
    """`nebula.client.aio.Client`."""

    make = aio.Client
    spawn = staticmethod(asyncio.create_task)


class TwistedTests(Cancellable, TestCase):
    """`nebula.client.deferred.Client`."""

    start = spawn = staticmethod(Deferred.fromCoroutine)

    def make(self, *args, **settings):
        from twisted.internet import reactor

        return deferred.Client(reactor, *args, **settings)

    def sleep(self, seconds):
        from twisted.internet import reactor

        return deferLater(reactor, seconds)

    @program
    async def test_a_shared_deferred(self):
        """If this failed, the records of a batch whose write has failed would be committed, except the first."""
        self.other.publish_many("in", [(None, "a"), (None, "b"), (None, "c")])
        batch, started = Deferred(), []

        def handle(record):
            started.append(record)
            if len(started) == 3:
                self.stop.set()
                batch.errback(OSError("the batch was not written"))
            return batch

        await self.work(handle, tries=1, concurrency=3)
        self.assertEqual(sorted(letter.text() for letter in self.letters()), ["a", "b", "c"])


class MistakeTests(WithBroker, SynchronousTestCase):
    """A worker's handling of programming errors and signals."""

    @in_tier("quick")
    def test_mistakes(self):
        """If this failed, a mistake would make a dead letter of every record,
        or commit records that were never handled."""
        self.other.publish("in", "k", b"\0\0\0\0\1" + bytes(30))

        async def coroutine(record):
            pass

        for handler, options, message in (
            (coroutine, {}, "aio.Client"),
            (lambda record: coroutine(record), {}, "aio.Client"),
            (lambda: None, {}, r"a function of \(record\)"),
            (lambda record: (yield), {}, "does not yield"),
            (print, {"into": Order(1)}, "a class"),
            (print, {"protocol": "share", "order": "key"}, "no order"),
            (print, {"concurrency": 0}, "concurrency"),
            (print, {"pause": -1}, "pause is -1.*0 or more"),
            (print, {"timeout": -1}, "timeout is -1.*0 or more"),
            (print, {"stop_timeout": timedelta(seconds=-1)}, "stop_timeout is .*0 or more"),
            (print, {"auto_commit": False}, "auto_commit"),
            (print, {"stop": True}, "Event"),
            (print, {"dead_letter_topic": "in"}, "does not read"),
        ):
            self.assertRaisesRegex(InvalidArgument, message, self.other.run, handler, "in", group="g", **options)
        with NebulaClient(self.broker.bootstrap) as without_registry:
            self.assertRaisesRegex(
                InvalidArgument, "registry_url", without_registry.run, print, "in", group="g", into=Order
            )
            twins = make_dataclass("Delete", [("user", int)]) | make_dataclass("Welcome", [("user", int)])
            self.assertRaisesRegex(
                InvalidArgument, "same JSON", without_registry.run, print, "in", group="g", into=twins
            )
        self.assertRaises(TransactionMisuse, self.broker.client(transactional_id="t").run, print, "in", group="g")
        self.assertEqual((self.lag(), self.letters()), (1, []))

    def test_unacknowledged_dead_letters(self):
        """If this failed, a worker with acks=0 would commit a record whose dead letter the cluster has refused."""
        self.other.publish("in", "k", "x" * 30_000)
        client, seen = self.broker.client(acks=0, **SETTINGS), []

        def handle(record):
            seen.append(record.offset)
            self.stop.set()

        self.assertRaisesRegex(InvalidArgument, "acks=0", client.run, handle, "in", group="g", stop=self.stop)
        client.run(handle, "in", group="g", stop=self.stop, errors=())
        self.assertEqual(seen, [0])

    def test_unknown_arguments(self):
        """If this failed, the error for a misspelt argument would list those of `consume`,
        which `run` does not take."""
        for name, message in (
            ("concurency", "did you mean 'concurrency'"),
            ("protocl", "did you mean 'protocol'"),
            ("retries", "use tries"),
            ("linger", "argument of the client"),
            ("max_workers", "valid arguments are group, concurrency"),
        ):
            self.assertRaisesRegex(TypeError, message, self.other.run, print, "in", group="g", **{name: 2})

    def test_a_time_in_the_wrong_unit(self):
        """If this failed, a delay or milliseconds in `at` would be refused with the advice to give a
        number, which they are."""
        for due, message in (
            (60, "before September 2001.*timedelta"),
            (1.8e12, "milliseconds"),
            (float("nan"), "1970"),
        ):
            self.assertRaisesRegex(InvalidArgument, message, self.other.publish, "in", "k", "v", at=due)

    @in_tier("quick")
    def test_a_forgotten_class_and_wrong_topics(self):
        """If this failed, one mistake would dead-letter every record, stop the worker at its first failure,
        or leave it idle in silence."""

        def bill(order: Order):
            pass

        self.assertRaisesRegex(InvalidArgument, "into=Order", self.other.run, bill, "in", group="g")
        self.assertRaisesRegex(TypeError, "topic, group=", self.other.run, print, "in")
        self.assertRaisesRegex(InvalidArgument, "a b", self.other.run, print, "in", group="g", dead_letter_topic="a b")
        self.assertRaises(InvalidArgument, self.other.run, print, "in", group="g", dead_letter_topic="..")
        with self.assertLogs("nebula") as logs:
            self.other.run(
                print, "mistyped", group="g", stop=SimpleNamespace(is_set=lambda: bool(logs.output)), timeout=PATIENCE
            )
        self.assertIn("'mistyped' does not exist", logs.output[0])

    @in_tier("quick")
    def test_the_largest_record_and_a_cancelled_subtask(self):
        """If this failed, a record near the size limit could not be dead-lettered,
        or a handler's CancelledError would end the worker."""
        self.other.publish("in", "k", random.randbytes(1_048_400))

        async def handle(_record):
            self.stop.set()
            subtask = asyncio.create_task(asyncio.sleep(PATIENCE))
            subtask.cancel()
            await subtask

        async def work():
            async with aio.Client(self.broker.bootstrap, **SETTINGS) as client:
                await client.run(handle, "in", group="g", tries=1, dead_letter_topic="new", stop=self.stop)

        asyncio.run(work())
        (letter,) = self.other.consume("new", until_end=True)
        self.assertIn(b"CancelledError", dict(letter.headers)["dead.traceback"])

    def test_a_future(self):
        """If this failed, a record would count as finished although the `publish_later` that its handler
        returns has failed."""
        self.other.publish("in", "k", "v")

        def handle(_record):
            self.stop.set()
            return self.other.publish_later("in-dead", "k", "x" * 30_000)

        with self.assertRaises(RecordTooLarge):
            self.other.run(handle, "in", group="g", errors=(), stop=self.stop)
        self.assertFalse(any(self.other.group_offsets("g").values()))

    def test_timeout(self):
        """If this failed, a worker with a timeout would not end, or would end before it has its records."""
        self.other.publish_many("in", [(None, "0"), (None, "1")])
        seen = []
        self.other.run(seen.append, "in", group="g", timeout=2)
        self.assertEqual(([job.offset for job in seen], self.lag()), ([0, 1], 0))

    def test_sigterm(self):
        """If this failed, a deployment would interrupt a handler, or the next instance would repeat its record."""
        self.other.publish_many("in", [("k", "0"), ("k", "1")])
        source = (
            "import os, signal, sys, time; from nebula import NebulaClient\n"
            f"def handle(record): os.kill(os.getpid(), {int(signal.SIGTERM)}); time.sleep(1); print(record.offset)\n"
            "NebulaClient(sys.argv[1]).run(handle, 'in', group='g')"
        )
        output = subprocess.check_output([sys.executable, "-c", source, self.broker.bootstrap], timeout=4 * PATIENCE)
        self.assertEqual((output.split()[0], self.lag()), (b"0", 2 - len(output.split())))
