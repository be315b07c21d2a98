"""The durable queues that `python_jobs.py` compares, each through its own Python client."""

from __future__ import annotations

import asyncio
import random
import time
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from threading import Event
from typing import Any

from nebula import NebulaClient
from peers.systems import NatsServers, NebulaServers, PeerSystem, RedisServers

JOB_BYTES, PARTITIONS = 200, 3
WAIT_S, TIMEOUT_S = 0.25, 60
"""The longest wait of a peer's fetch, after which its worker can stop, and of any other call."""
IN_FLIGHT = 200
"""The unconfirmed publishes while a backlog is filled."""
JobHandler = Callable[[bytes], object]


class JobQueue(ABC):
    """A client of one system. Each call has connections of its own."""

    server_class: type[PeerSystem]
    synced: dict[int, str]
    """For each number of nodes, what is on disk when an acknowledgement is confirmed."""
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


class NebulaQueue(JobQueue):
    """A share group, and `run` of the blocking client."""

    server_class = NebulaServers
    synced = {1: "the node has synced it", 3: "two nodes have synced it"}

    def create(self, topic: str) -> None:
        with NebulaClient(self.address) as client:
            client.create_topic(topic, PARTITIONS)

    def fill(self, topic: str, jobs: list[bytes], batch: int = 1, compression: str | None = None) -> None:
        settings = {"batch_bytes": 1} if batch == 1 else {"compression": compression}
        step = IN_FLIGHT if batch == 1 else batch
        with NebulaClient(self.address, **settings) as client:
            for at in range(0, len(jobs), step):
                client.publish_many(topic, [(None, job) for job in jobs[at : at + step]])

    def publish(self, topic: str, jobs: Iterable[bytes], is_spread: bool = False) -> None:
        with NebulaClient(self.address) as client:
            for job in jobs:
                client.publish(topic, None, job, partition=random.randrange(PARTITIONS) if is_spread else None)

    def work(self, topic: str, group: str, handle: JobHandler, stop: Event, handlers: int, prefetch: int) -> None:
        options = {"concurrency": handlers, "stop": stop, "timeout": TIMEOUT_S}
        options |= {"prefetch": prefetch} if prefetch else {}  # the other rows can measure 0.5.0 too
        with NebulaClient(self.address) as client:
            client.run(lambda job: handle(job.value), topic, group=group, protocol="share", **options)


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
            async with await nats.connect(self.url) as connection:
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


class RedisQueue(JobQueue):
    """A stream's consumer group, and a thread for each handler."""

    server_class = RedisServers
    synced = {
        1: "the server has synced it (appendfsync always)",
        3: "the primary has synced it, and a replica has it (WAIT)",
    }

    def _client(self) -> Any:
        import redis

        return redis.Redis.from_url(self.url, socket_timeout=TIMEOUT_S)

    def _write(self, client: Any, *command: object) -> None:
        if self.servers.size == 1:
            client.execute_command(*command)
        else:  # WAITAOF would be stricter, but takes up to a second for a single caller
            client.pipeline(transaction=False).execute_command(*command).wait(1, 0).execute()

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
                for _topic, jobs in client.xreadgroup(group, name, {topic: ">"}, prefetch or 1, int(1000 * WAIT_S)):
                    for _id, fields in jobs:
                        handle(fields[b"v"])
                    self._write(client, "XACK", topic, group, *(job[0] for job in jobs))

        with self._client() as client, ThreadPoolExecutor(handlers) as pool:
            client.xgroup_create(topic, group, "0", mkstream=True)
            list(pool.map(take, range(handlers)))


QUEUES: dict[str, type[JobQueue]] = {"nebula": NebulaQueue, "nats": NatsQueue, "redis": RedisQueue}
