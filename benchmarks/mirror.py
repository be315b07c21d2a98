"""A mirror of one Nebula node on another: CPU time per megabyte, and lag under a steady load.

    python benchmarks/mirror.py [--mb 200] [--rate 20] [--seconds 10] [--partitions 4] [--batch 16000]

First the mirror copies a backlog of `--mb`. Then an idempotent producer writes `--rate` MB/s to the source, evenly to
all partitions. Lag is the time from the source's acknowledgement of a batch until a consumer of the mirror could read
it, in a random partition. CPU time is that of the mirror's process, with one replica. The creation of the topic is
reported separately.

The goals are 12 ms of CPU per MB with the defaults, and 25 ms with `--partitions 1000 --batch 1000`.
"""

import argparse
import os
import random
import statistics
import tempfile
import time
from collections import deque
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from many_partitions import PATIENCE_S, cpu_s

from nebula.client import NebulaClient
from nebula.client.core.consuming.offsets import LATEST
from nebula.records.record import build_batch
from nebula.testing.processes import eventually
from nebula.testing.watched import WatchedCluster
from nebula.testing.wireclient import WireClient

TOPIC = "traffic"
RECORD_BYTES = 1000
SAMPLE_S = 0.05
PRODUCE, INIT_PRODUCER_ID = 0, 22


class ClusterPair(NamedTuple):
    """Two clusters of one node, and a client of each. The new cluster knows the old one as the source `old`."""

    old: WatchedCluster
    new: WatchedCluster
    source: NebulaClient
    target: NebulaClient

    def mirror_cpu_s(self) -> float:
        return cpu_s(self.new.processes["n1"].pid)


@contextmanager
def cluster_pair() -> Iterator[ClusterPair]:
    with tempfile.TemporaryDirectory() as folder, WatchedCluster(1) as old:
        sources = Path(folder, "sources.toml")
        sources.write_text(f'[old]\nbrokers = "{old.bootstrap}"\n')
        with (
            WatchedCluster(1, settings={"SOURCES_FILE": str(sources)}) as new,
            NebulaClient(old.bootstrap, timeout=PATIENCE_S) as source,
            NebulaClient(new.bootstrap, timeout=PATIENCE_S) as target,
        ):
            yield ClusterPair(old, new, source, target)


def produce_to_all(wire: WireClient, topic: str, partitions: int, batch: bytearray) -> None:
    """Send one batch to all partitions of a node in one request, which takes little CPU time.
    Repeat it for those without a leader."""
    left = list(range(partitions))

    def is_acknowledged() -> bool:
        topics = [{"name": topic, "partition_data": [{"index": number, "records": batch} for number in left]}]
        body = {"transactional_id": None, "acks": -1, "timeout_ms": 60_000, "topic_data": topics}
        (response,) = wire.call(PRODUCE, 9, body)["responses"]
        left[:] = [row["index"] for row in response["partition_responses"] if row["error_code"]]
        if left:
            time.sleep(0.5)
        return not left

    eventually("all partitions have taken the batch", is_acknowledged, PATIENCE_S)


class EvenProducer:
    """An idempotent producer that sends the same batches to all partitions."""

    def __init__(self, wire: WireClient, partitions: int, batch_bytes: int) -> None:
        self._wire = wire
        self._values = [os.urandom(RECORD_BYTES) for _ in range(max(1, batch_bytes // RECORD_BYTES))]
        response = wire.call(INIT_PRODUCER_ID, 1, {"transactional_id": None, "transaction_timeout_ms": 0})
        self._id = response["producer_id"]
        assert self._id >= 0
        self.partitions = partitions
        self.end = 0
        """The end offset of every partition."""

    @property
    def megabytes(self) -> float:
        return self.end * self.partitions * RECORD_BYTES / 1e6

    def send(self) -> None:
        records = [(None, value, (), int(time.time() * 1000)) for value in self._values]
        batch = build_batch(records, producer_id=self._id, producer_epoch=0, base_sequence=self.end)
        produce_to_all(self._wire, TOPIC, self.partitions, batch)
        self.end += len(records)


def wait_for_copy(pair: ClusterPair, end: int) -> None:
    """Poll one partition at a time, because a poll of all would add to the mirror's CPU time."""
    with pair.new.client("n1") as wire:
        while behind := [number for number, (_start, high) in pair.target.offsets(TOPIC).items() if high < end]:
            eventually(
                "a partition is copied",
                lambda: time.sleep(SAMPLE_S) or wire.offset_at(TOPIC, behind[-1], LATEST) == end,
                PATIENCE_S,
            )


def copy_backlog(pair: ClusterPair, producer: EvenProducer, megabytes: int) -> None:
    while producer.megabytes < megabytes:
        producer.send()
    cpu = pair.mirror_cpu_s()
    pair.target.order(1, "mirror-create", '{"name": "old"}')
    with pair.new.client("n1") as wire:
        eventually("the topic exists", lambda: wire.offset_at(TOPIC, producer.partitions - 1, LATEST) >= 0, PATIENCE_S)
    print(f"creation of the mirror and its topic: {pair.mirror_cpu_s() - cpu:.1f} s of CPU")
    cpu, began = pair.mirror_cpu_s(), time.monotonic()
    left = (
        producer.megabytes
        - sum(max(0, end) for _start, end in pair.target.offsets(TOPIC).values()) * RECORD_BYTES / 1e6
    )
    if left <= 0:
        raise SystemExit("The backlog was copied while the topic was created. Raise --mb.")
    wait_for_copy(pair, producer.end)
    used_ms = (pair.mirror_cpu_s() - cpu) * 1000
    print(
        f"backlog of {left:.0f} MB: {left / (time.monotonic() - began):.0f} MB/s, {used_ms / left:.1f} ms of CPU per MB"
    )


def follow(pair: ClusterPair, producer: EvenProducer, rate: float, seconds: float) -> None:
    acknowledged: deque[tuple[float, int]] = deque()
    first, cpu, began = producer.megabytes, pair.mirror_cpu_s(), time.monotonic()

    def produce() -> None:
        while (elapsed := time.monotonic() - began) < seconds:
            time.sleep(max(0.0, (producer.megabytes - first) / rate - elapsed))
            producer.send()
            acknowledged.append((time.monotonic(), producer.end))

    lags = []
    with ThreadPoolExecutor(1) as thread, pair.new.client("n1") as wire:
        producing = thread.submit(produce)
        number = 0
        while not producing.done() or acknowledged:
            copied = wire.offset_at(TOPIC, number, LATEST)
            while acknowledged and acknowledged[0][1] <= copied:
                lags.append(time.monotonic() - acknowledged.popleft()[0])
                number = random.randrange(producer.partitions)
            time.sleep(SAMPLE_S)
        producing.result()
    wait_for_copy(pair, producer.end)
    megabytes = producer.megabytes - first
    used_ms = (pair.mirror_cpu_s() - cpu) * 1000
    print(
        f"steady at {megabytes / seconds:.1f} MB/s: "
        f"lag p50 {statistics.median(lags):.2f} s, maximum {max(lags):.2f} s (goal: under 1),"
        f" {used_ms / megabytes:.1f} ms of CPU per MB"
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--mb", type=int, default=200, help="size of the backlog")
    parser.add_argument("--rate", type=float, default=20, help="MB/s of the steady load")
    parser.add_argument("--seconds", type=float, default=10, help="duration of the steady load")
    parser.add_argument("--partitions", type=int, default=4)
    parser.add_argument("--batch", type=int, default=16_000, help="bytes of values in each batch")
    options = parser.parse_args()
    with cluster_pair() as pair, pair.old.client("n1") as wire:
        pair.source.create_topic(TOPIC, options.partitions)
        print(f"{options.partitions} partitions, records of {RECORD_BYTES} bytes, batches of {options.batch} bytes")
        producer = EvenProducer(wire, options.partitions, options.batch)
        copy_backlog(pair, producer, options.mb)
        follow(pair, producer, options.rate, options.seconds)


if __name__ == "__main__":
    main()
