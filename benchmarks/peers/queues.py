"""The durable queues that `python_jobs.py` compares, each through its own Python client."""

import asyncio
import random
import time
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from importlib import import_module
from threading import Event
from typing import Any

from nebula import NebulaClient
from nebula.client import aio
from peers.systems import NatsServers, NebulaServers, PeerSystem, RedisServers, SecuredServers

JOB_BYTES, PARTITIONS = 200, 3
WAIT_S, TIMEOUT_S = 0.25, 60
"""The longest wait of a peer's fetch, after which its worker can stop, and of any other call."""
WAIT_MS = int(1000 * WAIT_S)
IN_FLIGHT = 200
"""The unconfirmed publishes while a backlog is filled."""
JobHandler = Callable[[bytes], object]


class JobQueue(ABC):
    """A client of one system. Each call has connections of its own."""

    server_class: type[PeerSystem]
    secured_class: type[PeerSystem] | None = None
    """The class of the servers with TLS, if it is another."""
    synced: dict[int, str]
    """For each number of nodes, what is on disk when a handler gets its next job."""
    has_celery = True

    def __init__(self, servers: Any) -> None:
        self.servers = servers
        self.address = "{}:{}".format(*servers.brokers[0])
        self.url = f"{servers.name}://{self.address}"

    @abstractmethod
    def create(self, topic: str) -> None:
        """Create a topic with a replica on each node."""

    @abstractmethod
    def fill(self, topic: str, jobs: list[bytes]) -> None:
        """Publish a backlog quickly."""

    @abstractmethod
    def publish(self, topic: str, jobs: Iterable[bytes], is_spread: bool = False) -> None:
        """Publish each job when the one before it is confirmed. `is_spread`: to random partitions."""

    @abstractmethod
    def work(self, topic: str, group: str, handle: JobHandler, stop: Event, handlers: int, prefetch: int) -> None:
        """Handle and acknowledge a topic's jobs in a new group, until `stop` is set."""

    @abstractmethod
    def publish_in_asyncio(self, topic: str, jobs: Iterable[bytes]) -> None:
        """Like `publish`, with the system's client for asyncio."""

    @abstractmethod
    def work_in_asyncio(self, topic: str, group: str, handle: JobHandler, stop: Event) -> None:
        """Like `work` with one handler, with the system's client for asyncio."""


class NebulaQueue(JobQueue):
    """A share group, and `run` of the blocking client."""

    server_class, secured_class = NebulaServers, SecuredServers
    synced = {
        1: "the node has synced all but the last 10 ms of jobs",
        3: "two nodes have synced all but the last 10 ms of jobs",
    }

    @property
    def _settings(self) -> dict[str, Any]:
        if not self.servers.secured:
            return {}
        user, password = self.servers.nodes.login
        return {"ssl_context": self.servers.tls_context(), "user": user, "password": password}

    def create(self, topic: str) -> None:
        with NebulaClient(self.address, **self._settings) as client:
            client.create_topic(topic, PARTITIONS)

    def fill(self, topic: str, jobs: list[bytes], batch: int = 1, compression: str | None = None) -> None:
        settings = {"batch_bytes": 1} if batch == 1 else {"compression": compression}
        step = IN_FLIGHT if batch == 1 else batch
        with NebulaClient(self.address, **self._settings, **settings) as client:
            for at in range(0, len(jobs), step):
                client.publish_many(topic, [(None, job) for job in jobs[at : at + step]])

    def publish(self, topic: str, jobs: Iterable[bytes], is_spread: bool = False) -> None:
        with NebulaClient(self.address, **self._settings) as client:
            for job in jobs:
                client.publish(topic, None, job, partition=random.randrange(PARTITIONS) if is_spread else None)

    def work(self, topic: str, group: str, handle: JobHandler, stop: Event, handlers: int, prefetch: int) -> None:
        options = {"concurrency": handlers, "stop": stop, "timeout": TIMEOUT_S}
        options |= {"prefetch": prefetch} if prefetch else {}  # the other rows can measure 0.5.0 too
        with NebulaClient(self.address, **self._settings) as client:
            client.run(lambda job: handle(job.value), topic, group=group, protocol="share", **options)

    def publish_in_asyncio(self, topic: str, jobs: Iterable[bytes]) -> None:
        async def send() -> None:
            async with aio.Client(self.address, **self._settings) as client:
                for job in jobs:
                    await client.publish(topic, None, job)

        asyncio.run(send())

    def work_in_asyncio(self, topic: str, group: str, handle: JobHandler, stop: Event) -> None:
        async def handle_job(job: Any) -> None:
            handle(job.value)

        async def take() -> None:
            options = {"concurrency": 1, "stop": stop, "timeout": TIMEOUT_S}
            async with aio.Client(self.address, **self._settings) as client:
                await client.run(handle_job, topic, group=group, protocol="share", **options)

        asyncio.run(take())


class NatsQueue(JobQueue):
    """A durable pull consumer, and an asyncio task for each handler."""

    server_class = NatsServers
    synced = {
        1: "nothing is synced: the consumer's state is written later, even with sync_interval: always",
        3: "it is committed in the consumer's Raft log, with sync_interval: always",
    }
    has_celery = False

    def _run(self, use: Callable[[Any], Awaitable[object]]) -> None:
        import nats

        async def connected() -> None:
            tls = {"tls": self.servers.tls_context(), "tls_handshake_first": True} if self.servers.secured else {}
            async with await nats.connect(self.url, **tls) as connection:
                await use(connection.jetstream(timeout=TIMEOUT_S))

        asyncio.run(connected())

    def create(self, topic: str) -> None:
        self._run(lambda streams: streams.add_stream(name=topic, subjects=[topic], num_replicas=self.servers.size))

    def fill(self, topic: str, jobs: list[bytes]) -> None:
        async def send(streams: Any) -> None:
            for at in range(0, len(jobs), IN_FLIGHT):
                await asyncio.gather(*(streams.publish(topic, job) for job in jobs[at : at + IN_FLIGHT]))

        self._run(send)

    def publish(self, topic: str, jobs: Iterable[bytes], is_spread: bool = False) -> None:
        async def send(streams: Any) -> None:
            for job in jobs:
                await streams.publish(topic, job)

        self._run(send)

    def work(self, topic: str, group: str, handle: JobHandler, stop: Event, handlers: int, prefetch: int) -> None:
        from nats.js.errors import ServiceUnavailableError

        async def take(subscription: Any) -> None:
            deadline = time.monotonic() + TIMEOUT_S
            while not stop.is_set():
                try:
                    for job in (jobs := await subscription.fetch(prefetch or 1, WAIT_S)):
                        handle(job.data)
                        await (job.ack_sync(TIMEOUT_S) if job is jobs[-1] else job.ack())
                except TimeoutError:
                    continue
                except ServiceUnavailableError:  # a cluster can refuse the first fetches of a new consumer
                    if time.monotonic() > deadline:
                        raise

        async def take_all(streams: Any) -> None:
            await asyncio.gather(*map(take, [await streams.pull_subscribe(topic, group) for _ in range(handlers)]))

        self._run(take_all)

    publish_in_asyncio = publish

    def work_in_asyncio(self, topic: str, group: str, handle: JobHandler, stop: Event) -> None:
        self.work(topic, group, handle, stop, 1, 0)


class RedisQueue(JobQueue):
    """A stream's consumer group, and a thread for each handler."""

    server_class = RedisServers
    synced = {
        1: "the server has synced it (appendfsync always)",
        3: "the primary has synced it, and a replica has it (WAIT)",
    }

    def _client(self, module: str = "redis") -> Any:
        url = f"rediss://{self.address}?ssl_ca_certs={self.servers.tls_files[0]}" if self.servers.secured else self.url
        return import_module(module).Redis.from_url(url, socket_timeout=TIMEOUT_S)

    def _write(self, client: Any, *command: object) -> Any:
        if self.servers.size == 1:
            return client.execute_command(*command)
        # WAITAOF would be stricter, but takes up to a second for a single caller.
        return client.pipeline(transaction=False).execute_command(*command).wait(1, 0).execute()

    def create(self, topic: str) -> None:
        """Do nothing: a stream's first use creates it."""

    def fill(self, topic: str, jobs: list[bytes]) -> None:
        with self._client() as client, client.pipeline(transaction=False) as pipeline:
            for job in jobs:
                pipeline.xadd(topic, {"v": job})
            pipeline.execute()

    def publish(self, topic: str, jobs: Iterable[bytes], is_spread: bool = False) -> None:
        with self._client() as client:
            for job in jobs:
                self._write(client, "XADD", topic, "*", "v", job)

    def work(self, topic: str, group: str, handle: JobHandler, stop: Event, handlers: int, prefetch: int) -> None:
        def take(name: int) -> None:
            while not stop.is_set():
                for _topic, jobs in client.xreadgroup(group, name, {topic: ">"}, prefetch or 1, WAIT_MS):
                    for _id, fields in jobs:
                        handle(fields[b"v"])
                    self._write(client, "XACK", topic, group, *(job[0] for job in jobs))

        with self._client() as client, ThreadPoolExecutor(handlers) as pool:
            client.xgroup_create(topic, group, "0", mkstream=True)
            list(pool.map(take, range(handlers)))

    def publish_in_asyncio(self, topic: str, jobs: Iterable[bytes]) -> None:
        async def send() -> None:
            async with self._client("redis.asyncio") as client:
                for job in jobs:
                    await self._write(client, "XADD", topic, "*", "v", job)

        asyncio.run(send())

    def work_in_asyncio(self, topic: str, group: str, handle: JobHandler, stop: Event) -> None:
        async def take() -> None:
            async with self._client("redis.asyncio") as client:
                await client.xgroup_create(topic, group, "0", mkstream=True)
                while not stop.is_set():
                    for _topic, ((name, fields),) in await client.xreadgroup(group, 0, {topic: ">"}, 1, WAIT_MS):
                        handle(fields[b"v"])
                        await self._write(client, "XACK", topic, group, name)

        asyncio.run(take())


QUEUES: dict[str, type[JobQueue]] = {"nebula": NebulaQueue, "nats": NatsQueue, "redis": RedisQueue}
