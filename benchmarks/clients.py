"""Python clients side by side on one cluster: records a second and CPU per record, to publish and to consume.

    python benchmarks/clients.py [--records 50000] [--rounds 3] [--sizes 100,1000] [--clients nebula,kafka-python,…]

Every measurement runs in a process of its own (`--one`), warmed up with some thousand records; the order of the clients
turns from round to round, and the median is told. All publish with acks=all and idempotence, batches of 256 KiB and a
linger of 5 ms, and wait until the last record is acknowledged; `nebula-each` and `twisted-each` make a future or a
Deferred for every record, as kafka-python, aiokafka and confluent-kafka do, `nebula` and `twisted` one for many
records. All consume three partitions from the start by assignment and look at every value. CPU is the
client process's own.

With --memory (run from the repository's root: `PYTHONPATH=. python benchmarks/clients.py --memory`) the other side is
one node in memory, `tests/client/server.py`: it stores nothing, so rates are its own, and the CPU per record
is the client's.
"""

import argparse
import asyncio
import json
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from itertools import cycle, islice
from typing import Any

from nebula.testing.watched import WatchedCluster

BATCH, LINGER_MS, WARM_UP, SLICE = 256 << 10, 5, 3000, 10_000
PARTITIONS = 3
KEYS: list[bytes | None] = [b"key-%d" % number for number in range(1000)] if "--keys" in sys.argv else [None]
Timed = tuple[int, float, float]
"""Records, seconds, CPU seconds."""


def timed(count: int, work: Callable[[], object]) -> Timed:
    began, cpu = time.perf_counter(), time.process_time()
    work()
    return count, time.perf_counter() - began, time.process_time() - cpu


def keys(count: int) -> Iterator[bytes | None]:
    return islice(cycle(KEYS), count)


def slices(count: int, value: bytes) -> Iterator[list[tuple[bytes | None, bytes]]]:
    rows = [(key, value) for key in keys(SLICE)]
    for first in range(0, count, SLICE):
        yield rows[: count - first]


def nebula(at: str, topic: str, what: str, count: int, value: bytes, each: bool) -> Timed:
    from nebula.client import NebulaClient

    with NebulaClient.at(at, timeout=120, delivery_timeout=120) as client:

        def publish(number: int) -> None:
            if each:
                futures = [client.publish_later(topic, key, value) for key in keys(number)]
                for future in futures:
                    future.result(120)
            else:
                for rows in slices(number, value):
                    client.publish_many(topic, rows)

        def consume() -> None:
            seen = 0
            with client.consume(topic, timeout=60) as records:
                if each:
                    for record in records:
                        seen += record.value is not None
                        if seen == count:
                            return
                while seen < count:
                    seen += sum(record.value is not None for record in records.poll(60, 5000))

        if what == "consume":
            client.consume(topic).poll(60)  # loads what is loaded on first use
            return timed(count, consume)
        publish(WARM_UP)
        return timed(count, lambda: publish(count))


def twisted(at: str, topic: str, what: str, count: int, value: bytes, each: bool) -> Timed:
    from twisted.internet import defer, task

    from nebula.client.core.connections.network import parse_brokers
    from nebula.client.deferred import Client

    found: list[Timed] = []

    async def main(reactor: Any) -> None:
        addresses = parse_brokers(at)
        client = Client(reactor, *addresses[0], seeds=addresses, timeout=120, delivery_timeout=120)

        async def publish(number: int) -> None:
            if each:
                waiting = []
                for key in keys(number):
                    waiting.append(client.publish(topic, key, value))
                    if len(waiting) == SLICE:
                        await defer.gatherResults(waiting)
                        waiting = []
                await defer.gatherResults(waiting)
            else:
                for rows in slices(number, value):
                    await client.publish_many(topic, rows)

        if what == "publish":
            await publish(WARM_UP)
        else:
            await (await client.consume(topic)).poll()
        began, cpu = time.perf_counter(), time.process_time()
        if what == "publish":
            await publish(count)
        else:
            reader = await client.consume(topic)
            seen = 0
            while seen < count:
                if each:
                    seen += (await reader.__anext__()).value is not None
                else:
                    seen += sum(record.value is not None for record in await reader.poll(max_records=5000))
            await reader.close()
        found.append((count, time.perf_counter() - began, time.process_time() - cpu))
        await client.close()

    try:
        task.react(lambda reactor: defer.ensureDeferred(main(reactor)))
    except SystemExit:
        pass
    return found[0]


def kafka_python(at: str, topic: str, what: str, count: int, value: bytes, _each: bool) -> Timed:
    from kafka import KafkaConsumer, KafkaProducer, TopicPartition

    if what == "consume":
        consumer = KafkaConsumer(bootstrap_servers=at, auto_offset_reset="earliest", enable_auto_commit=False)
        consumer.assign([TopicPartition(topic, number) for number in range(PARTITIONS)])

        def consume() -> None:
            seen = 0
            while seen < count:
                for rows in consumer.poll(1000, max_records=5000).values():
                    seen += sum(row.value is not None for row in rows)

        return timed(count, consume)
    producer = KafkaProducer(
        bootstrap_servers=at, acks="all", enable_idempotence=True, batch_size=BATCH, linger_ms=LINGER_MS
    )

    def publish(number: int) -> None:
        futures = [producer.send(topic, value, key) for key in keys(number)]
        producer.flush()
        for future in futures:
            future.get(1)

    publish(WARM_UP)
    return timed(count, lambda: publish(count))


def aiokafka(at: str, topic: str, what: str, count: int, value: bytes, _each: bool) -> Timed:
    from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, TopicPartition

    async def consume() -> Timed:
        consumer = AIOKafkaConsumer(bootstrap_servers=at, auto_offset_reset="earliest", enable_auto_commit=False)
        await consumer.start()
        began, cpu = time.perf_counter(), time.process_time()
        consumer.assign([TopicPartition(topic, number) for number in range(PARTITIONS)])
        seen = 0
        while seen < count:
            for rows in (await consumer.getmany(timeout_ms=1000, max_records=5000)).values():
                seen += sum(row.value is not None for row in rows)
        result = count, time.perf_counter() - began, time.process_time() - cpu
        await consumer.stop()
        return result

    async def publish() -> Timed:
        producer = AIOKafkaProducer(
            bootstrap_servers=at, acks="all", enable_idempotence=True, max_batch_size=BATCH, linger_ms=LINGER_MS
        )
        await producer.start()
        for number in (WARM_UP, count):
            began, cpu = time.perf_counter(), time.process_time()
            waiting = [await producer.send(topic, value, key) for key in keys(number)]
            await producer.flush()
            await asyncio.gather(*waiting)
        result = count, time.perf_counter() - began, time.process_time() - cpu
        await producer.stop()
        return result

    return asyncio.run(consume() if what == "consume" else publish())


def confluent(at: str, topic: str, what: str, count: int, value: bytes, _each: bool) -> Timed:
    from confluent_kafka import Consumer, Producer, TopicPartition

    if what == "consume":
        consumer = Consumer({"bootstrap.servers": at, "group.id": "bench", "enable.auto.commit": False})

        def consume() -> None:
            consumer.assign([TopicPartition(topic, number, 0) for number in range(PARTITIONS)])
            seen = 0
            while seen < count:
                seen += sum(row.error() is None for row in consumer.consume(5000, 1.0))

        return timed(count, consume)
    settings = {"bootstrap.servers": at, "enable.idempotence": True, "batch.size": BATCH, "linger.ms": LINGER_MS}
    producer = Producer({**settings, "queue.buffering.max.messages": 1_000_000})

    def publish(number: int) -> None:
        acked = 0

        def told(error: Any, _message: Any) -> None:
            nonlocal acked
            acked += error is None

        for key in keys(number):
            producer.produce(topic, value, key, on_delivery=told)
            producer.poll(0)
        producer.flush(120)
        if acked != number:
            raise SystemExit(f"{acked} of {number} acknowledged")

    publish(WARM_UP)
    return timed(count, lambda: publish(count))


CLIENTS: dict[str, tuple[Callable[..., Timed], bool]] = {
    "nebula": (nebula, False),
    "nebula-each": (nebula, True),
    "twisted": (twisted, False),
    "twisted-each": (twisted, True),
    "kafka-python": (kafka_python, True),
    "aiokafka": (aiokafka, True),
    "confluent": (confluent, True),
}


def measure(name: str, at: str, topic: str, what: str, count: int, size: int) -> dict[str, float]:
    argv = [sys.executable, __file__, "--one", json.dumps([name, at, topic, what, count, size])]
    argv += ["--keys"] if any(KEYS) else []
    done = subprocess.run(argv, capture_output=True, text=True, timeout=300)
    if done.returncode:
        raise SystemExit(f"{name} {what}: {done.stderr[-2000:]}")
    return dict(json.loads(done.stdout.splitlines()[-1]))


def one(ask: str) -> None:
    """The child's part."""
    name, at, topic, what, count, size = json.loads(ask)
    run, each = CLIENTS[name]
    records, seconds, cpu = run(at, topic, what, count, b"x" * size, each)
    print(json.dumps({"per_s": records / seconds, "cpu_us": cpu / records * 1e6}))


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter, allow_abbrev=False
    )
    parser.add_argument("--records", type=int, default=50_000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--sizes", default="100,1000")
    parser.add_argument("--clients", default=",".join(CLIENTS))
    parser.add_argument("--keys", action="store_true", help="give the records 1,000 different keys")
    parser.add_argument("--publish-only", action="store_true")
    parser.add_argument("--memory", action="store_true", help="one node in memory instead of three real ones")
    parser.add_argument("--one", help=argparse.SUPPRESS)
    ask = parser.parse_args()
    if ask.one:
        one(ask.one)
        return
    names = ask.clients.split(",")
    if ask.memory:
        from tests.client.server import Server

        server = Server()

        def fresh(topic: str) -> None:
            server.world.logs.clear()
            server.world.topic(topic, PARTITIONS)

        show(rounds(ask, names, "%s:%d" % server.address, fresh))
        return
    with WatchedCluster(3) as cluster:
        show(rounds(ask, names, cluster.bootstrap, lambda _topic: None))


Rows = dict[tuple[int, str, str], list[dict[str, float]]]


def rounds(ask: argparse.Namespace, names: list[str], at: str, fresh: Callable[[str], None]) -> Rows:
    rows: Rows = {}
    for size in map(int, ask.sizes.split(",")):
        for turn in range(ask.rounds):
            for name in names[turn % len(names) :] + names[: turn % len(names)]:
                topic = f"bench-{name}-{size}-{turn}"
                fresh(topic)
                for what in ("publish",) if ask.publish_only else ("publish", "consume"):
                    if ask.memory and (name, what) == ("confluent", "consume"):
                        continue  # it asks for a coordinator, which the node in memory has not got
                    found = measure(name, at, topic, what, ask.records, size)
                    rows.setdefault((size, what, name), []).append(found)
                    print(f"{size} B {what} {name}: {found['per_s']:,.0f}/s", file=sys.stderr)
    return rows


def show(rows: Rows) -> None:
    print("| value | what | client | records/s | CPU µs/record |\n|---|---|---|---|---|")
    for (size, what, name), found in sorted(rows.items()):
        rate, cpu = (statistics.median(row[key] for row in found) for key in ("per_s", "cpu_us"))
        print(f"| {size} B | {what} | {name} | {rate:,.0f} | {cpu:.1f} |")


if __name__ == "__main__":
    main()
