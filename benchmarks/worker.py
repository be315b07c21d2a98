"""Records a second through the asyncio client's `run`, with a handler that sleeps,
and the CPU time of the worker's process.

    python benchmarks/worker.py [--records 200000] [--keys 10000] [--concurrency 200] [--sleep-ms 10]
                                [--protocol classic]

The records are published first, to three partitions of one node. The worker is then confined to one core, and timed
from its first record to its last. It checks that each key's records finish in order; a queue
(`--protocol share`) keeps none.
"""

import argparse
import asyncio
import os
import random
import time

from nebula.client import Message, NebulaClient
from nebula.client.aio import Client
from nebula.testing.watched import WatchedCluster

PARTITIONS, SLICE = 3, 10_000


async def work(bootstrap: str, ask: argparse.Namespace) -> None:
    latest: dict[bytes | None, int] = {}
    stop, sleep_s = asyncio.Event(), ask.sleep_ms / 1000
    marks: list[tuple[float, float]] = []
    finished = late = 0

    async def handle(record: Message) -> None:
        nonlocal finished, late
        if not marks:
            marks.append((time.perf_counter(), time.process_time()))
        await asyncio.sleep(sleep_s)
        late += latest.get(record.key, -1) >= record.offset
        latest[record.key] = record.offset
        finished += 1
        if finished == ask.records:
            marks.append((time.perf_counter(), time.process_time()))
            stop.set()

    async with Client(bootstrap) as client:
        await client.run(handle, "orders", group="g", protocol=ask.protocol, concurrency=ask.concurrency, stop=stop)
    if late and ask.protocol != "share":
        raise SystemExit(f"{late} records finished out of order")
    seconds, cpu_s = (end - start for start, end in zip(*marks, strict=True))
    print(f"{finished / seconds:,.0f} records/s, {cpu_s / finished * 1e6:.0f} µs of CPU time each")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--records", type=int, default=200_000)
    parser.add_argument("--keys", type=int, default=10_000)
    parser.add_argument("--concurrency", type=int, default=200)
    parser.add_argument("--sleep-ms", type=float, default=10.0)
    parser.add_argument("--protocol", choices=("classic", "consumer", "share"), default="classic")
    ask = parser.parse_args()
    dice = random.Random(1)
    with WatchedCluster(1) as cluster:
        with NebulaClient(cluster.bootstrap) as client:
            client.create_topic("orders", PARTITIONS)
            for first in range(0, ask.records, SLICE):
                count = min(SLICE, ask.records - first)
                client.publish_many("orders", [(f"k{dice.randrange(ask.keys)}", b"x" * 100) for _ in range(count)])
        os.sched_setaffinity(0, {max(os.sched_getaffinity(0))})  # the threads that start later inherit it
        asyncio.run(work(cluster.bootstrap, ask))


if __name__ == "__main__":
    main()
