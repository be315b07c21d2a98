"""The rows that each of the three Python clients has: publishing, transactions, consuming and workers."""

import asyncio
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from datetime import timedelta
from functools import partial
from itertools import count
from typing import Any, NamedTuple
from uuid import uuid4

import confluent_kafka
from twisted.internet import defer, threads

from features.inputs import compact
from features.scene import Row, Scene, Side
from nebula.client import GiveUp, Message, NebulaClient, aio, deferred
from nebula.client.checked_calls import at_once

HEADERS = ("traceparent", b"00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"), ("type", b"order"), ("v", b"1")
TRANSACTION_RECORDS = 100


class Runtime(NamedTuple):
    """One of the three clients, and how a program waits for it."""

    name: str
    client: Any
    transactional: Any
    """A second client, which has a `transactional_id`."""
    run: Callable[[Any], Any]
    """Runs a coroutine to its end."""
    stop: Callable[[], Any]
    """Makes the argument `stop` of a worker."""


async def result_of(call: Any) -> Any:
    return await call if hasattr(call, "__await__") else call


def runtimes(stack: ExitStack, bootstrap: str) -> Iterator[Runtime]:
    from twisted.internet import reactor

    def in_reactor(coroutine: Any) -> Any:
        return threads.blockingCallFromThread(reactor, defer.Deferred.fromCoroutine, coroutine)

    async def create(make: Callable[..., Any], name: str) -> list[Any]:
        return [make(bootstrap), make(bootstrap, transactional_id=name)]

    for name, make, run_coroutine, stop in (
        ("blocking", NebulaClient, at_once, threading.Event),
        ("asyncio", aio.Client, stack.enter_context(asyncio.Runner()).run, asyncio.Event),
        ("Twisted", partial(deferred.Client, reactor), in_reactor, defer.Deferred),
    ):
        clients = run_coroutine(create(make, name))
        stack.callback(lambda run=run_coroutine, clients=clients: run(close(clients)))
        yield Runtime(name, *clients, run_coroutine, stop)


async def close(clients: list[Any]) -> None:
    for each in clients:
        await result_of(each.close())


class ClientWork:
    """The programs that each client runs. Each returns its number of records."""

    def __init__(self, scene: Scene, runtime: Runtime) -> None:
        self._scene, self._runtime, self._client = scene, runtime, runtime.client

    async def publish(self) -> int:
        return len([await result_of(self._client.publish(self._scene.sink, *row)) for row in self._scene.few])

    async def publish_later(self, rows: list[Any], client: Any = None, **options: Any) -> int:
        client, sink, name = client or self._client, self._scene.sink, self._runtime.name
        for row in rows:
            if name == "blocking":
                client.publish_later(sink, *row, **options)
            elif name == "asyncio":
                await client.publish_later(sink, *row, **options)
            else:
                await client.room()
                client.publish(sink, *row, **options)
        await result_of(client.flush())  # it raises if a record was not stored
        return len(rows)

    async def transactions(self, parts: list[list[Any]]) -> int:
        client, published = self._runtime.transactional, 0
        for rows in parts:
            if self._runtime.name == "blocking":
                with client.transaction():
                    published += await self.publish_later(rows, client)
            else:
                async with client.transaction():
                    published += await self.publish_later(rows, client)
        return published

    async def table(self) -> int:
        return len(await result_of(self._client.table(self._scene.source)))

    async def publish_many(self) -> int:
        return len(await result_of(self._client.publish_many(self._scene.sink, self._scene.rows)))

    async def publish_with_ids(self, waits: bool) -> int:
        s, prefix = self._scene, next(self._scene.names)
        if waits:
            calls = (self._client.publish(s.sink, *row, id=f"{prefix}/{number}") for number, row in enumerate(s.few))
            return len([await result_of(each) for each in calls])
        ids = [f"{prefix}/{number}" for number in range(s.count)]
        return len(await result_of(self._client.publish_many(s.sink, s.rows, ids=ids)))

    async def load_view(self) -> int:
        view = await result_of(self._client.view(self._scene.source))
        keys = len(view)
        await result_of(view.close())
        return keys

    async def update(self, topic: str) -> int:
        view = await result_of(self._client.view(topic, into=bytes))
        for key, value in self._scene.few:
            await result_of(view.update(key, lambda _state, value=value: value))
        await result_of(view.close())
        return len(self._scene.few)

    async def consume(self, topic: str) -> int:
        records = await result_of(self._client.consume(topic, until_end=True))
        return len([each async for each in records] if self._runtime.name != "blocking" else list(records))

    async def work(self, method: str, handle: Callable[[Any], object], records: int, **options: Any) -> int:
        """Run a worker of a new group until it has handled that many records."""
        stop, numbers = self._runtime.stop(), count(1)

        def handler(job: Any) -> Any:
            if next(numbers) == records:
                stop.callback(None) if isinstance(stop, defer.Deferred) else stop.set()
            return result if asyncio.iscoroutine(result := handle(job)) else None  # the worker waits for outputs

        worker = getattr(self._client, method)
        if method == "run":  # a new classic group would wait three seconds for further members
            options["protocol"] = "consumer"
        await result_of(worker(handler, self._scene.source, group=next(self._scene.names), stop=stop, **options))
        return min(records, next(numbers) - 1)


def give_up(_job: Message) -> None:
    raise GiveUp("the benchmark's dead letter")


def peer_transactions(s: Scene, parts: list[list[Any]]) -> Side:
    def publish() -> int:
        for rows in parts:
            producer.begin_transaction()
            for key, value in rows:
                producer.produce(s.sink, value, key)
            producer.commit_transaction()
        return sum(map(len, parts))

    producer = confluent_kafka.Producer({"bootstrap.servers": s.cluster.bootstrap, "transactional.id": "peer"})
    s.stack.callback(producer.close)
    producer.init_transactions()
    return Side("confluent-kafka", publish)


def peer_with_headers(s: Scene, record_of: Callable[[bytes], tuple[bytes, list[tuple[str, bytes]]]]) -> Side:
    """Publish the records with the key and the headers that `record_of` makes from each key."""

    def publish() -> None:
        for given, value in s.rows:
            key, headers = record_of(given)
            s.producer.produce(s.sink, value, key, headers=headers)
        s.producer.flush()

    return Side("confluent-kafka with headers", partial(s.added, publish))


def as_schedule(key: bytes) -> tuple[bytes, list[tuple[str, bytes]]]:
    """The key and the headers with which any of Kafka's clients schedules a record."""
    return uuid4().hex.encode(), [("nebula.key", key), ("nebula.at", b"%d" % ((time.time() + 86_400) * 1000))]


def peer_view(s: Scene) -> int:
    values: dict[str, bytes] = {}
    s.peer_consume(s.source, lambda each: values.setdefault(each.key().decode(), each.value()))
    return len(values)


def client_rows(s: Scene) -> Iterator[Row]:
    packed = s.topic([(*row, HEADERS) for row in s.rows], compression="zstd")
    producing = Side("confluent-kafka", partial(s.peer_produce, s.rows))
    producing_each = Side("confluent-kafka", partial(s.peer_produce, s.few, True))
    consuming = Side("confluent-kafka", partial(s.peer_consume, s.source))
    unpacking = Side("confluent-kafka", partial(s.peer_consume, packed, confluent_kafka.Message.headers))
    keyed = [(None, each) for each in s.values]
    dumping = Side("json and confluent-kafka", lambda: s.peer_produce((None, compact(each)) for each in s.values))
    few, into = len(s.few), {"into": s.model, "retry_undecodable": True}
    parts = [s.rows[at : at + TRANSACTION_RECORDS] for at in range(0, s.count, TRANSACTION_RECORDS)]
    transacting = peer_transactions(s, parts)
    scheduling = peer_with_headers(s, as_schedule)
    identifying = peer_with_headers(s, lambda key: (key, [("nebula.id", b"prefix/" + key)]))
    for runtime in runtimes(s.stack, s.cluster.bootstrap):
        work = ClientWork(s, runtime)

        def side(name: str, program: Callable[..., Any], *arguments: Any, via: Runtime = runtime, **more: Any) -> Side:
            return Side(f"{via.name}: {name}", lambda: via.run(program(*arguments, **more)))

        yield Row(side("publish", work.publish), producing_each, few)
        yield Row(side("publish without waiting", work.publish_later, s.rows), producing, s.count)
        yield Row(side("publish dicts without waiting", work.publish_later, keyed), dumping, s.count)
        yield Row(side("publish_many", work.publish_many), producing, s.count)
        yield Row(side("schedule without waiting", work.publish_later, s.rows, at=timedelta(1)), scheduling, s.count)
        yield Row(side("publish with an ID", work.publish_with_ids, True), producing_each, few)
        yield Row(side("publish_many with IDs", work.publish_with_ids, False), identifying, s.count)
        yield Row(side("view", work.load_view), Side("confluent-kafka and a dict", partial(peer_view, s)), s.count)
        yield Row(side("update of a view", work.update, s.topic()), producing_each, few)
        yield Row(side(f"transactions of {TRANSACTION_RECORDS}", work.transactions, parts), transacting, s.count)
        yield Row(side("table", work.table), Side("confluent-kafka and pyarrow", s.peer_table), s.count)
        yield Row(side("consume", work.consume, s.source), consuming, s.count)
        yield Row(side("consume zstd with headers", work.consume, packed), unpacking, s.count)
        plain = side("run", work.work, "run", id, s.count)
        yield Row(plain, consuming, s.count)
        yield Row(side("run into a model", work.work, "run", id, s.count, **into), plain, s.count)
        publish = partial(runtime.client.publish_later, s.sink, None, "output")
        yield Row(side("run with an output", work.work, "run", lambda _job, f=publish: f(), few), producing_each, few)
        yield Row(side("run_jobs", work.work, "run_jobs", id, few), producing_each, few)
        yield Row(side("run_jobs into dead letters", work.work, "run_jobs", give_up, few), producing_each, few)
