"""The systems that `events.py` compares, each through its own client for asyncio."""

import asyncio
import json
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sized
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from functools import partial
from itertools import batched
from typing import Any

from nebula.client import aio
from peers.systems import NatsServers, NebulaServers, PeerSystem

EVENT, VALUE = bytes(200), b"v" * 40
"""The value of a record with an ID, and that of a key."""
TIMEOUT_S = 60.0
FILL_BATCH = 2000
Increment = Callable[[str], Awaitable[object]]


class EventStore(ABC):
    """A client of one system, which is connected within `async with`."""

    server_class: type[PeerSystem]

    def __init__(self, servers: Any) -> None:
        self.servers = servers

    @abstractmethod
    async def __aenter__(self) -> EventStore: ...

    @abstractmethod
    async def __aexit__(self, *_error: object) -> None: ...

    @abstractmethod
    async def create(self, topic: str, window_records: int) -> None:
        """Create one log with a replica on each node, which remembers IDs for a day."""

    @abstractmethod
    async def publish(self, topic: str, record_id: int) -> bool:
        """Publish a record with an ID, through any failover. Return whether it is a duplicate."""

    @abstractmethod
    async def publish_many(self, topic: str, ids: range) -> None:
        """Publish records with IDs, and wait for all confirmations."""

    @abstractmethod
    def counters(self, topic: str) -> AbstractAsyncContextManager[Increment]:
        """Create a table, and give a function that increments a key's value on the condition of its version."""

    @abstractmethod
    async def fill(self, topic: str, keys: Iterable[str]) -> None:
        """Create a table with these keys."""

    @abstractmethod
    def load(self, topic: str) -> AbstractAsyncContextManager[Sized]:
        """Give a mapping of a table's keys, once it has them all."""

    @abstractmethod
    async def leader(self, topic: str) -> str:
        """The name of the node that leads a log."""


class NebulaStore(EventStore):
    """A topic of one partition, like a stream of NATS, and views."""

    server_class = NebulaServers

    async def __aenter__(self) -> EventStore:
        self.client = aio.Client(self.servers.nodes.bootstrap)
        return self

    async def __aexit__(self, *_error: object) -> None:
        await self.client.close()

    async def create(self, topic: str, window_records: int) -> None:
        await self.client.create_topic(topic, 1, 3, {"nebula.id.window.records": str(window_records)})

    async def publish(self, topic: str, record_id: int) -> bool:
        return bool((await self.client.publish(topic, "customer", EVENT, id=record_id))["duplicate"])

    async def publish_many(self, topic: str, ids: range) -> None:
        await self.client.publish_many(topic, [("customer", EVENT)] * len(ids), ids=ids)

    @asynccontextmanager
    async def counters(self, topic: str) -> AsyncIterator[Increment]:
        await self.fill(topic, ())
        async with self.client.view(topic) as view:
            yield lambda key: view.update(key, lambda value: {"count": value["count"] + 1 if value else 1})

    async def fill(self, topic: str, keys: Iterable[str]) -> None:
        await self.client.create_topic(topic, 1, 3, {"cleanup.policy": "compact"})
        for batch in batched(keys, 10 * FILL_BATCH, strict=False):
            await self.client.publish_many(topic, [(key, VALUE) for key in batch])

    def load(self, topic: str) -> AbstractAsyncContextManager[Sized]:
        return self.client.view(topic, into=bytes)

    async def leader(self, topic: str) -> str:
        return str(self.servers.nodes.leader_of(topic, 0))


class NatsStore(EventStore):
    """A stream with the header `Nats-Msg-Id`, and key-value buckets."""

    server_class = NatsServers
    RETRY_S = 0.25
    """The wait for a confirmation during a failover. A longer one would lengthen the pause."""

    async def __aenter__(self) -> EventStore:
        import nats

        async def ignore(_error: Exception) -> None:
            """Keep the client from logging the end of a killed node."""

        urls = [f"nats://{host}:{port}" for host, port in self.servers.brokers]
        self._connection = await nats.connect(urls, reconnect_time_wait=0.05, error_cb=ignore, pending_size=64 << 20)
        self._streams = self._connection.jetstream(timeout=TIMEOUT_S)
        # With its default limits, a watch of a million keys drops messages and never ends.
        self._streams.subscribe = partial(
            self._streams.subscribe, pending_msgs_limit=1 << 22, pending_bytes_limit=1 << 32
        )
        self._publish_timeout_s = TIMEOUT_S if self.servers.fsync else self.RETRY_S
        return self

    async def __aexit__(self, *_error: object) -> None:
        await self._connection.close()

    async def create(self, topic: str, window_records: int) -> None:
        await self._streams.add_stream(name=topic, subjects=[topic], num_replicas=3, duplicate_window=86_400)

    async def publish(self, topic: str, record_id: int) -> bool:
        from nats.errors import Error

        async with asyncio.timeout(TIMEOUT_S):
            while True:
                with suppress(Error):
                    headers = {"Nats-Msg-Id": str(record_id)}
                    ack = await self._streams.publish(topic, EVENT, self._publish_timeout_s, headers=headers)
                    return bool(ack.duplicate)
                await asyncio.sleep(0.02)

    async def publish_many(self, topic: str, ids: range) -> None:
        publish = self._streams.publish_async
        await asyncio.gather(*[await publish(topic, EVENT, headers={"Nats-Msg-Id": str(each)}) for each in ids])

    @asynccontextmanager
    async def counters(self, topic: str) -> AsyncIterator[Increment]:
        from nats.js.errors import KeyNotFoundError, KeyWrongLastSequenceError

        bucket = await self._streams.create_key_value(bucket=topic, replicas=3, direct=True)

        async def increment(key: str) -> object:
            while True:
                count, revision = 0, 0
                with suppress(KeyNotFoundError):
                    entry = await bucket.get(key)
                    count, revision = json.loads(entry.value)["count"], entry.revision
                with suppress(KeyWrongLastSequenceError):
                    return await bucket.update(key, json.dumps({"count": count + 1}).encode(), last=revision)

        yield increment

    async def fill(self, topic: str, keys: Iterable[str]) -> None:
        bucket = await self._streams.create_key_value(bucket=topic, replicas=3)
        for *unconfirmed, last in batched(keys, FILL_BATCH, strict=False):
            for key in unconfirmed:
                await self._connection.publish(f"$KV.{topic}.{key}", VALUE)
            await bucket.put(last, VALUE)

    @asynccontextmanager
    async def load(self, topic: str) -> AsyncIterator[Sized]:
        watcher, entries = await (await self._streams.key_value(topic)).watchall(), {}
        async for entry in watcher:
            if entry is None:
                break
            entries[entry.key] = entry.value
        yield entries
        await watcher.stop()

    async def leader(self, topic: str) -> str:
        return str((await self._streams.stream_info(topic)).cluster.leader)


STORES: dict[str, type[EventStore]] = {"nebula": NebulaStore, "nats": NatsStore}
