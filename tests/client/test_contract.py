"""The contract of the three clients: each program runs with threads, asyncio and Twisted, against a real broker."""

import asyncio
import contextlib
import inspect
import time
from collections.abc import AsyncIterator, Callable
from concurrent.futures import Future
from contextlib import asynccontextmanager
from datetime import datetime, timedelta
from functools import wraps
from os import getpid
from socket import gethostname
from typing import Any

from twisted.internet.defer import Deferred
from twisted.trial.unittest import TestCase

from nebula.client import NebulaClient, aio, deferred
from nebula.client.core import client as core
from nebula.client.core.jobs.queue import loop as share_group
from nebula.client.core.membership import group
from nebula.errors import (
    BufferFull,
    ClientClosed,
    CommitFailed,
    InvalidArgument,
    InvalidRecord,
    InvalidRequest,
    NoSuchTopic,
    TransactionAborted,
)
from nebula.testing import Broker
from tests.support.tiers import in_tier

TIER = "quick"

NUMBERS = [str(number) for number in range(20)]
PATIENCE = 30.0


async def got(result: Any) -> Any:
    """The result of a call, in whichever form it comes."""
    if inspect.iscoroutine(result) or isinstance(result, Deferred | asyncio.Future):
        return await result
    return result.result(PATIENCE) if isinstance(result, Future) else result


def program(test: Callable[[Any], Any]) -> Callable[[Any], Any]:
    """A test that runs where its client is at home."""
    return wraps(test)(lambda self: self.start(test(self)))


class Contract:
    """The programs."""

    start: Any = staticmethod(asyncio.run)
    make: Any

    def setUp(self: Any) -> None:
        self.broker = self.enterContext(Broker(group_initial_delay=0.0))
        self.other = self.broker.client()
        self.other.create_topic("out", 1)

    @asynccontextmanager
    async def block(self, manager: Any) -> AsyncIterator[Any]:
        async with manager as entered:
            yield entered

    def client(self: Any, **settings: Any) -> Any:
        return self.block(self.make(self.broker.bootstrap, heartbeat_interval=0.1, **settings))

    async def later(self, client: Any, value: Any) -> Any:
        """The future of a record."""
        return await got(client.publish_later("out", "k", value))

    def done(self, future: Any) -> bool:
        return future.done()

    async def each(self, records: Any) -> AsyncIterator[Any]:
        async for record in records:
            yield record

    def stored(self: Any, topic: str = "out") -> list[str]:
        return [record.text() for record in self.other.consume(topic, until_end=True)]

    @in_tier("gate")
    @program
    async def test_a_job_is_given_back(self: Any) -> None:
        """If this failed, a queue would skip the jobs before its first worker, or one could not be given back or up."""
        self.other.publish_many("out", [(None, "later"), (None, "never"), (None, "now")])
        seen = []
        async with (
            self.client() as client,
            self.block(await got(client.consume("out", group="g", protocol="share", timeout=PATIENCE))) as jobs,
        ):
            async for job in self.each(jobs):
                seen.append((job.text(), job.deliveries))
                if len(seen) == 4:
                    await got(jobs.commit())
                    break
                if job.text() != "now":
                    await got(jobs.release(job, delay=0.2) if job.text() == "later" else jobs.reject(job))
        self.assertEqual(sorted(seen), [("later", 1), ("later", 2), ("never", 1), ("now", 1)])
        self.assertEqual([lag.lag for lag in self.other.group_lag("g")], [0])

    @in_tier("gate")
    @program
    async def test_records_are_scheduled_replaced_and_cancelled(self: Any) -> None:
        """If this failed, a scheduled record would come early, changed, or after its cancellation,
        or `advance` would not make it due."""
        hour = timedelta(hours=1)
        async with self.client() as client:
            await got(client.publish("out", "k", "replaced", at=hour, schedule_id="a"))
            await got(
                client.publish("out", "k", "second", headers={"h": "1"}, at=datetime.now() + 3 * hour, schedule_id="a")
            )
            await got(await got(client.publish_later("out", None, "first", at=time.time() + 7200)))
            await got(client.publish("out", "k", "cancelled", at=hour, schedule_id="b"))
            await got(client.publish("out", "k", "next week", at=168 * hour, schedule_id="c"))
            await got(client.cancel_schedule("out", "b"))
            (status,) = await got(client.schedules("out"))
            self.assertEqual(
                (status.pending, status.due, [schedule.id for schedule in status.next][1:]), (3, 0, ["a", "c"])
            )
            with self.assertRaisesRegex(InvalidArgument, "timedelta"):
                await got(client.publish("out", "k", "v", at=60))
        self.assertEqual(self.stored(), [])
        self.broker.advance(days=1)
        delivered = [
            (
                record.key,
                record.value,
                [header for header in record.headers if header[0] not in ("nebula.id", "traceparent")],
            )  # the broker and a traced client add these
            for record in self.other.consume("out", until_end=True)
        ]
        self.assertEqual(delivered, [(None, b"first", []), (b"k", b"second", [("h", b"1")])])

    @program
    async def test_schedules_recur_until_they_are_cancelled(self: Any) -> None:
        """If this failed, a rule would be delivered once, once for each declaration, or after its cancellation."""
        day, texts = timedelta(days=1), []
        async with self.client() as client:
            for _ in range(2):
                await got(client.publish("out", "k", "cron", cron="0 3 * * *", zone="Asia/Tokyo", schedule_id="a"))
                await got(await got(client.publish_later("out", "k", "every", every=day, schedule_id="b")))
                self.broker.advance(day)
                texts.append(sorted(record.text() for record in self.other.consume("out", until_end=True)))
            (status,) = await got(client.schedules("out"))
            rules = {schedule.id: (schedule.cron, schedule.zone, schedule.every) for schedule in status.next}
            self.assertEqual(rules, {"a": ("0 3 * * *", "Asia/Tokyo", None), "b": (None, None, day)})
            await got(client.cancel_schedule("out", "a"))
        self.broker.advance(days=3)
        texts.append(sorted(record.text() for record in self.other.consume("out", until_end=True)))
        self.assertEqual(texts, [["cron", "every"], ["cron"] * 2 + ["every"] * 2, ["cron"] * 2 + ["every"] * 3])

    @program
    async def test_records_keep_the_order_of_the_calls(self: Any) -> None:
        """If this failed, a record would be overtaken by a later call, or be left behind by `flush` or `close`."""
        async with self.client() as client:
            await self.later(client, "1")
            await got(client.publish("out", "k", "2"))
            await self.later(client, "3")
            await got(client.publish_many("out", [("k", "4")]))
            futures = [await self.later(client, number) for number in NUMBERS]
            await got(client.flush())
            self.assertEqual([self.done(future) for future in futures], [True] * 20)
            self.assertEqual(await got(futures[-1]), {"partition": 0, "offset": 23})
            for number in NUMBERS:
                await self.later(client, number)
        self.assertEqual(self.stored(), ["1", "2", "3", "4", *NUMBERS, *NUMBERS])
        with self.assertRaises(ClientClosed):
            await got(await self.later(client, "late"))

    @program
    async def test_with_little_room(self: Any) -> None:
        """If this failed, a small record would pass larger ones that wait for room."""
        large = [number * 600 for number in "01234"]
        async with self.client(buffer_bytes=1000) as client:
            for value in large:
                await self.later(client, value)
            try:
                await got(client.publish("out", "k", "small"))
            except BufferFull:
                await got(client.publish("out", "k", "small", timeout=PATIENCE))
        self.assertEqual(self.stored(), [*large, "small"])

    @in_tier("gate")
    @program
    async def test_exactly_once(self: Any) -> None:
        """If this failed, a transaction would commit a group's offsets without the results,
        or those of a block that has failed."""
        self.other.publish_many("in", [("k", number) for number in NUMBERS])
        async with self.client(transactional_id="copy") as client:
            records, copied, fails = await got(client.consume("in", group="copy")), 0, True
            while copied < len(NUMBERS):
                batch = await got(records.poll(timeout=PATIENCE, max_records=7))
                try:
                    async with self.block(client.transaction(records)):
                        futures = [await self.later(client, record.value) for record in batch]
                        if fails:
                            await got(futures[-1])
                            raise ZeroDivisionError
                    copied += len(batch)
                except ZeroDivisionError:
                    fails = False
        results = self.other.consume("out", timeout=PATIENCE)
        self.assertEqual([next(results).text() for _ in NUMBERS], NUMBERS)
        self.assertEqual(self.stored(), NUMBERS)

    @program
    async def test_a_refused_record_is_not_lost_in_silence(self: Any) -> None:
        """If this failed, a transaction would be committed without a record whose future nobody has looked at."""
        async with self.client(transactional_id="strict") as client:
            with self.assertRaises((TransactionAborted, InvalidRecord)):
                async with self.block(client.transaction()):
                    futures = [await self.later(client, "good")]
                    await got(futures.pop())
                    futures.append(await self.later(client, 5))
            for future in futures:
                with self.assertRaises(InvalidRecord):
                    await got(future)
        self.assertEqual(self.stored(), [])

    @program
    async def test_loops_polls_and_seeks(self: Any) -> None:
        """If this failed, a record would be skipped or come twice where a program changes between a loop and `poll`."""
        self.other.publish_many("out", [("k", number) for number in NUMBERS])
        async with self.client() as client, self.block(await got(client.consume("out", until_end=True))) as records:
            loop = self.each(records)
            seen = [await anext(loop), *await got(records.poll(timeout=PATIENCE, max_records=3))]
            self.assertEqual((records.position("out", 0), records.lag("out", 0)), (4, 16))
            seen += [record async for record in loop]
            self.assertEqual([record.text() for record in seen], NUMBERS)
            await got(records.pause())
            await got(records.seek("out", 0, 18))
            self.assertEqual(await got(records.poll(timeout=0.05)), [])
            await got(records.resume(("out", 0)))
            self.assertEqual([record.text() async for record in self.each(records)], NUMBERS[18:])
            with self.assertRaises(CommitFailed):
                await got(records.commit())

    @in_tier("gate")
    @program
    async def test_a_loop_that_is_left(self: Any) -> None:
        """If this failed, the loop after a `break` would silently miss the partitions of the first one."""
        self.other.publish_many("jobs", [(number, number) for number in NUMBERS])
        async with self.client() as client:
            first = await got(client.consume("jobs", group="workers"))
            await got(first.poll(timeout=PATIENCE, max_records=1))
            del first
            records, seen = await got(client.consume("jobs", group="workers")), []
            while len(seen) < len(NUMBERS) and (batch := await got(records.poll(timeout=PATIENCE))):
                seen += [record.text() for record in batch]
        self.assertCountEqual(seen, NUMBERS)

    @in_tier("gate")
    @program
    async def test_a_loop_that_is_over(self: Any) -> None:
        """If this failed, a loop that has ended by itself would keep partitions or jobs from the rest of its
        group for minutes."""
        self.other.publish_many("jobs", [(number, number) for number in NUMBERS])
        async with self.client() as client:
            for protocol in ("classic", "consumer", "share"):
                records, seen = await got(client.consume("jobs", group=protocol, protocol=protocol)), []
                while batch := await got(records.poll(timeout=PATIENCE if len(seen) < len(NUMBERS) else 0.01)):
                    seen += batch
                self.assertEqual(len(seen), len(NUMBERS))
                del records
                self.assertEqual((await got(client.describe_group(protocol))).members, [])
                self.assertEqual(sum(max(0, row.lag) for row in await got(client.group_lag(protocol))), 0)

    @program
    async def test_dead_letters(self: Any) -> None:
        """If this failed, one bad record would stop a worker,
        or a good one would be set aside for a passing failure."""
        self.other.publish_many("out", [("k", "1"), ("k", "no JSON"), ("k", "3")])
        seen, errors_left = [], [OSError("away")]
        async with self.client() as client:
            async for record in self.each(await got(client.consume("out", until_end=True))):
                async with self.block(client.dead_letters(record, pause=0.01)):
                    if errors_left:
                        raise errors_left.pop()
                    seen.append(record.json())
        self.assertEqual((seen, self.stored("out-dead")), ([1, 3], ["no JSON"]))

    @in_tier("gate")
    @program
    async def test_jobs_are_listed_and_steered(self: Any) -> None:
        """If this failed, one of the clients could not show or skip a job."""
        self.other.publish_many("out", [("k", "1"), ("k", "2")])
        with self.other.consume("out", group="g") as records:
            next(records)
            records.commit()
        async with self.client() as client:
            (job,) = (await got(client.list_jobs("g"))).jobs
            self.assertEqual((await got(client.describe_job("g", job.id))).record.value, b"2")
            with self.assertRaises(InvalidRequest):
                await got(client.retry_jobs("g", job.id))
            self.assertEqual(await got(client.discard_jobs("g", job.id)), 1)
            self.assertEqual(await got(client.resend_jobs("g", all=True)), ({}, 0))

    @program
    async def test_dead_letters_as_a_decorator(self: Any) -> None:
        """If this failed, `dead_letters` could not decorate a handler."""
        self.other.publish("out", "k", "no JSON")
        [record] = self.other.consume("out", until_end=True)

        async def handle() -> None:
            record.json()

        async with self.client() as client:
            await got(client.dead_letters(record)(record.json if isinstance(client, NebulaClient) else handle)())
        self.assertEqual(self.stored("out-dead"), ["no JSON"])

    @in_tier("gate")
    @program
    async def test_commit_on_close(self: Any) -> None:
        """If this failed, a program that closes after its batch would never advance and not be told,
        or a failed batch be committed."""
        self.other.publish("out", "k", "v")
        warnings: list[str] = []

        async def run(group: str, ending: str, **option: bool) -> list[int]:
            with contextlib.suppress(ZeroDivisionError):
                async with self.client() as client:
                    self.patch(client._core.cluster.environment, "warn", warnings.append)
                    records = await got(client.consume("out", group=group, **option))
                    async with self.block(records) if ending == "block" else contextlib.nullcontext():
                        try:
                            self.assertEqual(len(await got(records.poll(timeout=PATIENCE))), 1)
                            1 / (not group.startswith("failing"))
                        finally:
                            if ending == "close":
                                await got(records.close())
            return [offset for offset in self.other.group_offsets(group).values() if offset]

        for ending in ("block", "close", "client"):
            self.assertEqual(await run(f"finished-{ending}", ending, commit_on_close=True), [1], ending)
            self.assertEqual(await run(f"failing-{ending}", ending, commit_on_close=True), [], ending)
        self.assertEqual([await run("quiet", "block", commit_on_close=False), await run("failing", "block")], [[], []])
        self.assertEqual(warnings, [])
        self.assertEqual(await run("default", "block"), [])
        self.assertEqual(["commit_on_close=True" in warning for warning in warnings], [True])
        async with self.client() as client:  # the client cannot tell how this loop has ended
            records = await got(client.consume("out", group="dropped", commit_on_close=True))
            await got(records.poll(timeout=PATIENCE))
            del records
        self.assertFalse(any(self.other.group_offsets("dropped").values()))

    @program
    async def test_publish_later_after_close(self: Any) -> None:
        """If this failed, a client that was closed before its first call would raise an error of
        `concurrent.futures`."""
        for _ in range(20):
            async with self.client() as client:
                pass
            with self.assertRaises(ClientClosed):
                await got(await self.later(client, "v"))

    @program
    async def test_representations_and_context_managers(self: Any) -> None:
        """If this failed, a notebook would show an address in memory,
        and the wrong kind of block would get Python's own words."""
        async with self.client() as client:
            self.assertIn(f" {self.broker.bootstrap}, not connected yet>", repr(client))
            await got(client.topics())
            self.assertIn(", 1 node>", repr(client))
            with self.assertRaisesRegex(TypeError, "context managers with `(async )?with`"):
                if isinstance(client, NebulaClient):
                    await client.transaction().__aenter__()
                client.transaction().__enter__()
        self.assertIn(", closed>", repr(client))


class ThreadTests(Contract, TestCase):
    """`NebulaClient`."""

    make = NebulaClient

    @asynccontextmanager
    async def block(self, manager: Any) -> AsyncIterator[Any]:
        with manager as entered:
            yield entered

    async def later(self, client: Any, value: Any) -> Any:
        return client.publish_later("out", "k", value)

    async def each(self, records: Any) -> AsyncIterator[Any]:
        for record in records:
            yield record

    @in_tier("gate")
    def test_an_iterator_that_is_kept(self) -> None:
        """If this failed, a notebook's variable would keep records from the group,
        or its next loop would miss the new ones."""
        self.patch(group, "REST_S", 0.2)
        self.patch(share_group, "REST_S", 0.2)
        client = self.broker.client(heartbeat_interval=0.1)
        for protocol in ("classic", "share"):
            topic = protocol
            self.other.create_topic(topic, 1)
            self.other.publish(topic, "k", "0")
            kept = client.consume(topic, group=protocol, protocol=protocol, timeout=0.05)
            self.assertEqual(len(kept.poll(timeout=PATIENCE)) + len(list(kept)), 1)
            self.other.publish(topic, "k", "1")
            with self.other.consume(topic, group=protocol, protocol=protocol, timeout=20) as others:
                self.assertEqual(next(others).text(), "1")
                others.commit()
            self.other.publish(topic, "k", "2")
            while not (texts := [record.text() for record in kept]):
                pass
            self.assertEqual(texts, ["2"])

    @in_tier("gate")
    def test_the_last_records(self) -> None:
        """If this failed, `offset=-10` would give five records, or none, where a topic is written in transactions."""
        client = self.broker.client(transactional_id="bills")
        for number in range(12):
            with contextlib.suppress(ZeroDivisionError), client.transaction():
                client.publish("out", "k", str(number))
                1 / (number % 3)
        committed = self.other.consume("out", timeout=PATIENCE)
        expected = [next(committed).text() for _ in range(8)]
        with client.transaction():
            client.publish_many("out", [("k", "open")] * 5)
            for count in (1, 3, 8, 9, 100):
                last = self.other.consume("out", offset=-count, until_end=True)
                self.assertEqual([record.text() for record in last], expected[-count:])

    def test_a_reset_includes_new_partitions(self) -> None:
        """If this failed, a reset would succeed and leave out the partitions that another client has just added."""
        self.other.reset_group("g", "out", "earliest")
        self.broker.client().add_partitions("out", 3)
        self.assertEqual(
            self.other.reset_group("g", "out", "earliest"), {("out", partition): 0 for partition in range(3)}
        )

    @in_tier("gate")
    def test_an_offset_for_each_partition(self) -> None:
        """If this failed, a position copied from the HTTP API would be refused,
        or "10:30" would read the whole topic."""
        client = self.other
        client.create_topic("three", 3)
        for partition in range(3):
            for number in range(3):
                client.publish("three", None, f"{partition}{number}", partition=partition)
        reader = client.consume("three", offset="0:2,1:1", until="1:2,2:1")
        self.assertEqual(sorted(record.text() for record in reader), ["02", "11", "20"])
        with client.consume("three", 1, "latest") as records:
            records.seek("three", 1, "0:0,1:2")
            self.assertEqual(next(records).text(), "12")
            self.assertRaises(InvalidArgument, records.seek, "three", 1, "0:0")
        client.reset_group("g", "three", "latest")
        client.reset_group("g", "three", "1:1")
        self.assertEqual(client.group_offsets("g"), {("three", 0): 3, ("three", 1): 1, ("three", 2): 3})
        self.assertRaises(InvalidArgument, client.reset_group, "g", "three", "1:1", [0])
        for wrong in {"offset": "10:30"}, {"until": "3:0"}, {"offset": "0:1", "group": "g"}, {"reset": "0:1"}:
            self.assertRaises(InvalidArgument, client.consume, "three", **wrong)

    @in_tier("gate")
    def test_jobs_of_aborted_transactions(self) -> None:
        """If this failed, a queue would run a job that was rolled back,
        or a client would overrule the group's config."""
        producer = self.broker.client(transactional_id="shop")
        with contextlib.suppress(KeyError), producer.transaction():
            producer.publish("out", None, "aborted")
            raise KeyError
        self.other.publish("out", None, "last")
        self.other.alter_group_configs("configured", {"share.isolation.level": "read_uncommitted"})
        for name, isolation, first in (
            ("default", "read_committed", "last"),
            ("configured", "read_committed", "aborted"),
            ("uncommitted", "read_uncommitted", "last"),
        ):
            with self.broker.client(isolation=isolation).consume("out", group=name, protocol="share") as jobs:
                self.assertEqual(next(jobs).text(), first, name)

    @in_tier("gate")
    def test_members_say_where_they_run(self) -> None:
        """If this failed, nobody could tell which worker of a group is slow."""
        self.other.publish("out", "k", "v")
        for client, name in (
            (self.other, f"nebula-client@{gethostname()}:{getpid()}"),
            (self.broker.client(client_id="a"), "a"),
        ):
            with client.consume("out", group="g", auto_commit=False) as records:
                next(records)
                self.assertEqual([member.client_id for member in client.describe_group("g").members], [name])

    @in_tier("gate")
    def test_a_missing_topic(self) -> None:
        """If this failed, a mistyped topic would look like a hang."""
        self.patch(core, "NOTICE_S", 0.3)
        client, warnings = self.broker.client(topic_wait=1), []
        client.topics()
        self.patch(client._core.cluster.environment, "warn", warnings.append)
        self.assertRaises(NoSuchTopic, client.consume, "ordres")
        self.assertEqual(warnings, ["there is no topic 'ordres'; waiting up to 1 s for it (topic_wait)"])

    def test_commit_on_close_in_a_generator(self: Any) -> None:
        """If this failed, the record on which a generator's caller has failed would be committed, and so be lost."""
        self.other.publish_many("out", [("k", "good"), ("k", "bad")])

        def orders() -> Any:
            with self.other.consume("out", group="g", commit_on_close=True) as records:
                yield from records

        generator = orders()
        self.assertEqual([next(generator).text(), next(generator).text()], ["good", "bad"])
        generator.close()  # as when an exception ends the caller's loop
        self.assertEqual(sum(self.other.group_offsets("g").values()), 1)

    def test_a_poll_for_no_records(self: Any) -> None:
        """If this failed, a program that has no space for another record would hang in `poll`,
        and stop its whole client."""
        self.other.publish_many("out", [("k", "1"), ("k", "2")])
        with self.other.consume("out") as records:
            self.assertEqual(len(records.poll(timeout=PATIENCE, max_records=1)), 1)
            self.assertEqual([records.poll(timeout=None, max_records=maximum) for maximum in (0, -1)], [[], []])
            self.assertEqual([record.text() for record in records.poll(timeout=PATIENCE)], ["2"])


@in_tier("gate")
class AsyncioTests(Contract, TestCase):
    """`nebula.client.aio.Client`."""

    make = aio.Client


@in_tier("gate")
class TwistedTests(Contract, TestCase):
    """`nebula.client.deferred.Client`."""

    start = staticmethod(Deferred.fromCoroutine)

    def make(self, *args: Any, **settings: Any) -> deferred.Client:
        from twisted.internet import reactor

        return deferred.Client(reactor, *args, **settings)

    async def later(self, client: Any, value: Any) -> Any:
        return client.publish_later("out", "k", value)

    def done(self, future: Any) -> bool:
        return future.called
