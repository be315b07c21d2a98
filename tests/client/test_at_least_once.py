"""At-least-once delivery: however and wherever a consumer is stopped,
the next member receives every unfinished record."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable
from itertools import product
from random import Random
from typing import Any

from twisted.internet.defer import CancelledError, Deferred
from twisted.trial.unittest import TestCase

from nebula.client import Message, NebulaClient, aio, deferred
from nebula.errors import ClientClosed
from nebula.testing import Broker
from tests.client.test_contract import PATIENCE, got

TIER = "gate"

PARTITIONS = 2
RECORDS = 12
SETTINGS: dict[str, Any] = {"heartbeat_interval": 0.1, "fetch_max_wait": 0.01, "auto_commit_interval": 0.01}
PROTOCOLS = "classic", "consumer", "share"
BATCH_SIZES = None, 3
"""The worker iterates, or polls batches of this size."""
CLOSES = "client.close()", "records.close()", "with client", "with records"
Interruption = Callable[[], Awaitable[None]]


class HandlerFailed(Exception):
    """The handler of a record raised."""


class Worker:
    """Handles records until it has finished `limit` of them. Then `interrupt` runs in place of the next handler."""

    def __init__(self, records: Any, batch_size: int | None, limit: int) -> None:
        self.records = records
        self.finished: list[Message] = []
        self._batch_size = batch_size
        self._limit = limit

    async def run(self, interrupt: Interruption) -> None:
        async for record in self._received():
            if len(self.finished) == self._limit:
                await interrupt()
                return
            self.finished.append(record)

    async def _received(self) -> AsyncIterator[Message]:
        if self._batch_size is not None:
            while True:
                for record in await got(self.records.poll(timeout=PATIENCE, max_records=self._batch_size)):
                    yield record
        elif hasattr(self.records, "__next__"):
            for record in self.records:
                yield record
        else:
            async for record in self.records:
                yield record


class AtLeastOnce:
    """The property, for any of the three clients."""

    start: Any = staticmethod(asyncio.run)
    stops = "break", "raise", "cancel", "close while handling"

    def setUp(self: Any) -> None:
        self.broker = self.enterContext(Broker(group_initial_delay=0.0, group_consumer_heartbeat=0.1))
        self.other = self.broker.client(**SETTINGS)
        self.other.create_topic("in", PARTITIONS)
        self.other.publish_many("in", [(None, str(n), (), None, n % PARTITIONS) for n in range(RECORDS)])
        self.groups = 0

    def test_no_unfinished_record_is_skipped(self: Any) -> Any:
        """If this failed, stopping a service would lose the records that it was handling, or repeat more than those."""

        async def every_way() -> None:
            rng = Random(type(self).__name__)
            for stop, close in product(self.stops, CLOSES):
                await self.check(stop, close, rng.choice(PROTOCOLS), rng.choice(BATCH_SIZES), rng.randrange(RECORDS))
            for protocol, size in product(PROTOCOLS, BATCH_SIZES):
                await self.check(rng.choice(self.stops), rng.choice(CLOSES), protocol, size, rng.randrange(RECORDS))

        return self.start(every_way())

    async def check(self: Any, stop: str, close: str, protocol: str, batch_size: int | None, limit: int) -> None:
        self.groups += 1
        group = f"g{self.groups}"
        client = self.make(self.broker.bootstrap, **SETTINGS)
        worker = Worker(await got(client.consume("in", group=group, protocol=protocol)), batch_size, limit)
        closed = client if "client" in close else worker.records
        async with contextlib.AsyncExitStack() as stack:
            if close.endswith("close()"):
                stack.push_async_callback(lambda: got(closed.close()))
            elif isinstance(client, NebulaClient):
                stack.enter_context(closed)
            else:
                await stack.enter_async_context(closed)
            await self.stop(worker, stop, closed)
        await got(client.close())

        case = f"{stop}, {close}, {protocol}, batches of {batch_size}, after {limit} records"
        backlog = self.backlog(group)
        finished = {(record.partition, record.offset) for record in worker.finished}
        everything = set(product(range(PARTITIONS), range(RECORDS // PARTITIONS)))
        self.assertEqual(everything - finished - backlog, set(), f"skipped: {case}")
        self.assertLess(len(backlog & finished), batch_size or 1, f"repeated: {case}")

    async def stop(self: Any, worker: Worker, how: str, closed: Any) -> None:
        """Run the worker until it is stopped. No exception reaches the code that closes the client."""

        async def interrupt() -> None:
            if how == "raise":
                raise HandlerFailed
            if how == "interrupt":
                raise KeyboardInterrupt
            if how == "close while handling":
                await got(closed.close())

        if how == "cancel":
            await self.cancel(worker)
        else:
            with contextlib.suppress(HandlerFailed, KeyboardInterrupt):
                await worker.run(interrupt)

    def backlog(self: Any, group: str) -> set[tuple[int, int]]:
        """Partition and offset of each record that the group has yet to deliver."""
        per_partition = RECORDS // PARTITIONS
        lags = {row.partition: row.lag for row in self.other.group_lag(group) if row.lag >= 0}
        return {
            (partition, offset)
            for partition in range(PARTITIONS)
            for offset in range(per_partition - lags.get(partition, per_partition), per_partition)
        }

    def test_the_next_member_receives_the_unfinished_record(self: Any) -> Any:
        """If this failed, a closed consumer would keep its record from the group,
        or hand out records that others receive too."""

        async def every_protocol() -> None:
            for protocol in PROTOCOLS:
                client = self.make(self.broker.bootstrap, **SETTINGS)
                worker = Worker(await got(client.consume("in", group=protocol, protocol=protocol)), None, 3)
                await self.stop(worker, "close while handling", client)
                finished = {record.value for record in worker.finished}
                with contextlib.suppress(ClientClosed):
                    await Worker(worker.records, None, 0).run(lambda: self.fail("a record after the close"))
                successor = self.make(self.broker.bootstrap, **SETTINGS)
                records = await got(successor.consume("in", group=protocol, protocol=protocol))
                rest: set[bytes] = set()
                while len(rest | finished) < RECORDS and (batch := await got(records.poll(timeout=PATIENCE))):
                    rest |= {record.value for record in batch}
                await got(successor.close())
                self.assertEqual(len(rest | finished), RECORDS, protocol)

        return self.start(every_protocol())


class ThreadTests(AtLeastOnce, TestCase):
    """`NebulaClient`."""

    make = NebulaClient
    stops = "break", "raise", "interrupt", "close while handling"


class AsyncioTests(AtLeastOnce, TestCase):
    """`nebula.client.aio.Client`."""

    make = aio.Client

    async def cancel(self, worker: Worker) -> None:
        handling = asyncio.Event()

        async def hang() -> None:
            handling.set()
            await asyncio.Future()

        task = asyncio.create_task(worker.run(hang))
        await asyncio.wait_for(handling.wait(), PATIENCE)
        task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await task


class TwistedTests(AtLeastOnce, TestCase):
    """`nebula.client.deferred.Client`."""

    start = staticmethod(Deferred.fromCoroutine)

    def make(self, *args: Any, **settings: Any) -> deferred.Client:
        from twisted.internet import reactor

        return deferred.Client(reactor, *args, **settings)

    async def cancel(self, worker: Worker) -> None:
        from twisted.internet import reactor

        async def hang() -> None:
            reactor.callLater(0, lambda: task.cancel())  # type: ignore[attr-defined]
            await Deferred()

        task = Deferred.fromCoroutine(worker.run(hang))
        with contextlib.suppress(CancelledError):
            await task
