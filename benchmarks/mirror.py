"""A mirror of one Nebula node on another: CPU time per megabyte, and lag under a steady load.

    python benchmarks/mirror.py [--mb 200] [--rate 20] [--seconds 10] [--partitions 4] [--batch 16000]

First the mirror copies a backlog of `--mb`. Then a producer writes `--rate` MB/s to the source. Lag is the time from the source's
acknowledgement of a batch until a consumer of the mirror could read it. CPU time is that of the mirror's process, with one replica.
It includes the responses to the polls for its offsets, which matter with hundreds of partitions.

The goals are 12 ms of CPU per MB with the defaults, and 25 ms with `--partitions 1000 --batch 1000`.
"""

from __future__ import annotations

import argparse
import os
import statistics
import tempfile
import threading
import time
from collections import deque
from pathlib import Path

from nebula.client import NebulaClient
from nebula.testing.processes import eventually
from nebula.testing.watched import WatchedCluster

TOPIC = "traffic"
RECORD_BYTES = 1000
SAMPLE_S = 0.05


def cpu_seconds(cluster: WatchedCluster) -> float:
    fields = Path(f"/proc/{cluster.processes['n1'].pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def total(client: NebulaClient) -> int:
    """The number of records in the topic."""
    return sum(end for _start, end in client.offsets(TOPIC).values())


def publish(client: NebulaClient, count: int) -> None:
    value = os.urandom(RECORD_BYTES)
    client.publish_many(TOPIC, [(b"%d" % number, value) for number in range(count)])


def copy_backlog(source: NebulaClient, target: NebulaClient, mirror: WatchedCluster, megabytes: int) -> None:
    for _ in range(0, megabytes, 10):
        publish(source, 10_000_000 // RECORD_BYTES)
    count = total(source)
    target.order(1, "mirror-create", '{"name": "old", "topics": "none"}')  # loads the client
    began = time.monotonic()
    cpu = cpu_seconds(mirror)
    target.order(1, "mirror-create", '{"name": "old"}')
    eventually("the topic exists", lambda: TOPIC in target.topics())
    while total(target) < count:
        time.sleep(2 * SAMPLE_S)
    copied = count * RECORD_BYTES / 1e6
    used_ms = (cpu_seconds(mirror) - cpu) * 1000
    print(
        f"backlog of {copied:.0f} MB: {copied / (time.monotonic() - began):.0f} MB/s, {used_ms / copied:.1f} ms of CPU per MB"
    )


def follow(source: NebulaClient, target: NebulaClient, mirror: WatchedCluster, rate: float, seconds: float) -> None:
    acknowledged: deque[tuple[float, int]] = deque()
    first = total(source)

    def produce() -> None:
        count = first
        while (elapsed := time.monotonic() - began) < seconds:
            due = first + int(min(elapsed * rate * 1e6, (count - first) * RECORD_BYTES + rate * 1e5) / RECORD_BYTES)
            if due > count:
                publish(source, due - count)
                count = due
                acknowledged.append((time.monotonic(), count))
            time.sleep(0.01)

    began = time.monotonic()
    cpu = cpu_seconds(mirror)
    producer = threading.Thread(target=produce)
    producer.start()
    lags = []
    while producer.is_alive() or acknowledged:
        copied = total(target)
        while acknowledged and acknowledged[0][1] <= copied:
            lags.append(time.monotonic() - acknowledged.popleft()[0])
        time.sleep(SAMPLE_S)
    megabytes = (total(source) - first) * RECORD_BYTES / 1e6
    used_ms = (cpu_seconds(mirror) - cpu) * 1000
    print(
        f"steady at {megabytes / seconds:.1f} MB/s: lag p50 {statistics.median(lags):.2f} s, maximum {max(lags):.2f} s (goal: under 1),"
        f" {used_ms / megabytes:.1f} ms of CPU per MB"
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--mb", type=int, default=200, help="size of the backlog")
    parser.add_argument("--rate", type=float, default=20, help="MB/s of the steady load")
    parser.add_argument("--seconds", type=float, default=10, help="duration of the steady load")
    parser.add_argument("--partitions", type=int, default=4)
    parser.add_argument("--batch", type=int, default=16_000, help="bytes at which the producer ends a batch")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder, WatchedCluster(1) as old:
        sources = Path(folder, "sources.toml")
        sources.write_text(f'[old]\nbrokers = "{old.bootstrap}"\n')
        with (
            WatchedCluster(1, settings={"SOURCES_FILE": str(sources)}) as new,
            NebulaClient(old.bootstrap, batch_bytes=options.batch) as source,
            NebulaClient(new.bootstrap) as target,
        ):
            source.create_topic(TOPIC, options.partitions)
            print(
                f"{options.partitions} partitions, records of {RECORD_BYTES} bytes, batches of up to {options.batch} bytes"
            )
            copy_backlog(source, target, new, options.mb)
            follow(source, target, new, options.rate, options.seconds)


if __name__ == "__main__":
    main()
