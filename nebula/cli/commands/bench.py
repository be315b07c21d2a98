"""`nebula bench publish|consume|latency`: measures a cluster with the Python client.

The client is often the bottleneck. `benchmarks/traffic.py` measures the broker's limits with faster clients.
"""

import os
import time
from collections import deque
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import click

from nebula.cli.cluster import BrokerList, brokers_option, connect
from nebula.cli.command_groups import SuggestingGroup
from nebula.cli.output import output_option, progress, show_one

if TYPE_CHECKING:
    from concurrent.futures import Future

    from nebula.client import NebulaClient

SIZE = click.option(
    "-s", "--size", default=100, show_default=True, type=click.IntRange(1, 1_000_000), help="Bytes per record."
)
IN_FLIGHT = 20_000
"""The maximum number of unacknowledged records: enough for full batches."""
PERCENTILES = (50, 90, 99, 99.9, 99.99)


@click.group(cls=SuggestingGroup)
def bench() -> None:
    """Measure produce and consume throughput and latency with the Python client."""


@bench.command(short_help="Measure produce throughput.")
@click.argument("topic", default="bench")
@click.option("-n", "--count", default=100_000, show_default=True, type=click.IntRange(1), help="Number of records.")
@SIZE
@click.option("-z", "--compression", type=click.Choice(["gzip", "snappy", "lz4", "zstd"]), help="Compress the records.")
@brokers_option
@output_option
def publish(topic: str, count: int, size: int, compression: str | None, brokers: BrokerList, output: str) -> None:
    """Publish to TOPIC as fast as possible. TOPIC defaults to bench, and is created if needed.
    A quorum acknowledges every record. One more is published first, as a warm-up."""
    value = os.urandom(size)
    with connect(brokers, compression=compression, timeout=60.0) as client, progress("publishing", count) as advance:
        _warm_up(client, topic, value)
        waiting: deque[Future[Any]] = deque()
        began = time.perf_counter()
        for number in range(count):
            waiting.append(client.publish_later(topic, None, value))
            if len(waiting) >= IN_FLIGHT:
                waiting.popleft().result()
            if number % 1000 == 999:
                advance(1000)
        for future in waiting:
            future.result()
        seconds = time.perf_counter() - began
    show_one(_rates(count, size, seconds), output)


def _warm_up(client: NebulaClient, topic: str, value: bytes) -> None:
    """Warm up: create the topic, find its leaders and open connections.
    With authentication, topics are not created automatically."""
    from nebula.errors import TopicExists

    if topic not in client.topics(internal=True):
        with suppress(TopicExists):
            client.create_topic(topic)
    client.publish(topic, None, value)


def _rates(count: int, size: int, seconds: float) -> dict[str, Any]:
    return {
        "records": count,
        "seconds": round(seconds, 3),
        "records_per_s": round(count / seconds),
        "mb_per_s": round(count * size / seconds / 1e6, 2),
    }


@bench.command(short_help="Measure consume throughput.")
@click.argument("topic", default="bench")
@click.option("-n", "--count", type=click.IntRange(1), help="Maximum number of records.")
@brokers_option
@output_option
def consume(topic: str, count: int | None, brokers: BrokerList, output: str) -> None:
    """Consume TOPIC (default: bench) from the beginning to its current end as fast as possible."""
    with connect(brokers) as client:
        available = sum(high - low for low, high in client.offsets(topic).values())
        goal = min(available, count or available)
        read = size = 0
        began = time.perf_counter()
        with progress("consuming", goal) as advance, client.consume(topic, until_end=True) as records:
            for record in records:
                read += 1
                size += len(record.value or b"")
                if read % 1000 == 0:
                    advance(1000)
                if read == count:
                    break
        seconds = time.perf_counter() - began
    if not read:
        raise click.ClickException(f"{topic} has no records; publish some with `nebula bench publish {topic}`")
    show_one({**_rates(read, 1, seconds), "mb_per_s": round(size / seconds / 1e6, 2)}, output)


@bench.command(short_help="Measure produce latency at a fixed rate.")
@click.argument("topic", default="bench")
@click.option(
    "-r", "--rate", default=500, show_default=True, type=click.IntRange(1, 50_000), help="Records per second."
)
@click.option(
    "-t", "--seconds", default=5.0, show_default=True, type=click.FloatRange(0.1, 3600), help="Duration in seconds."
)
@SIZE
@brokers_option
@output_option
def latency(topic: str, rate: int, seconds: float, size: int, brokers: BrokerList, output: str) -> None:
    """Publish at a fixed rate, and print percentiles of the time until each record is acknowledged.

    Latency is measured from the time when a record is due, not when it is sent,
    so a stall counts for every record that it delays. Ten more records are published first, as a warm-up.
    """
    value, latencies = os.urandom(size), []
    with connect(brokers, linger=0.0) as client, progress("measuring", int(rate * seconds)) as advance:
        _warm_up(client, topic, value)
        for _ in range(9):
            client.publish(topic, None, value)
        began = time.perf_counter()
        waiting = []
        for number in range(int(rate * seconds)):
            due = began + number / rate
            pause = due - time.perf_counter()
            if pause > 0:
                time.sleep(pause)
            future = client.publish_later(topic, None, value)
            future.add_done_callback(lambda _f, due=due: latencies.append(time.perf_counter() - due))  # type: ignore[misc]
            waiting.append(future)
            advance(1)
        for future in waiting:
            future.result()
    show_one({"records": len(latencies), "rate": rate, **_percentiles(latencies)}, output)


def _percentiles(seconds: list[float]) -> dict[str, float]:
    ordered = sorted(seconds)
    rows = {
        f"p{percentile:g}_ms": round(ordered[min(len(ordered) - 1, int(len(ordered) * percentile / 100))] * 1000, 2)
        for percentile in PERCENTILES
    }
    return {**rows, "max_ms": round(ordered[-1] * 1000, 2)}
