"""The latency of a light producer and of offset commits, and the nodes' memory, in an overloaded cluster.

    python benchmarks/overload.py                   # all cases
    python benchmarks/overload.py link --seconds 60

The heavy producers are confluent-kafka's, with default settings. The light one sends 50 small records a second to
another topic. The program makes a network namespace, in which tc(8) limits the links, so it needs root. `--cgroup`
names a directory of the memory controller, below which the kernel enforces the memory setting.

The exit status is 1 if a case loses or repeats a record, has an election or an alarm, or exceeds its memory.
"""

import argparse
import asyncio
import multiprocessing
import os
import re
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from confluent_kafka import Consumer, Producer, TopicPartition
from peers.systems import compiled

from nebula import wire
from nebula.ports import Ports
from nebula.testing.processes import ProcessCluster

PARTITIONS, LIGHT_INTERVAL_S, REPLAYED_MB = 30, 0.02, 120


class Case(NamedTuple):
    nodes: int = 3
    producers: int = 1
    record_bytes: int = 50_000
    link_mbit: int = 0
    """The rate at which each node can receive from the other two."""
    disk_mb_per_s: int = 0
    consumers: int = 0
    """Consumers that replay a topic over one link of 1 Gbit/s."""
    max_memory: int = 0

    @property
    def bottleneck_mb_per_s(self) -> float:
        """The highest possible rate; 0 if it is unknown. A node receives two thirds of the records from its peers."""
        return self.link_mbit / 8 * 1.5 or self.disk_mb_per_s


CASES = {
    "link": Case(link_mbit=160),
    "link-many": Case(link_mbit=160, producers=20),
    "disk": Case(disk_mb_per_s=20),
    "cpu": Case(producers=8, record_bytes=1000),
    "replay-50": Case(nodes=1, producers=50, disk_mb_per_s=40, consumers=50, max_memory=512),
    "replay-500": Case(nodes=1, producers=50, disk_mb_per_s=40, consumers=500, max_memory=512),
}


def limit_links(cluster: ProcessCluster, case: Case) -> None:
    """Give each limited port a queue of 100 ms on the loopback device."""
    ports = [Ports.of(cluster.port(name)) for name in cluster.names]
    limits = [(f"dport {each.raft} 0xffff", case.link_mbit) for each in ports if case.link_mbit]
    limits += [("dst 127.0.0.2", 1000)] * bool(case.consumers)
    lines = ["qdisc add dev lo root handle 1: htb"]
    for number, (match, mbit) in enumerate(limits, 1):
        lines += [
            f"class add dev lo parent 1: classid 1:{number} htb rate {mbit}mbit burst 128k cburst 128k quantum 65536",
            f"qdisc add dev lo parent 1:{number} bfifo limit {mbit * 12_500}",
            f"filter add dev lo parent 1: protocol ip u32 match ip {match} flowid 1:{number}",
        ]
    if limits:
        subprocess.run(["tc", "-batch", "-"], input="\n".join(lines), text=True, check=True)


@contextmanager
def running_cluster(case: Case, cgroup: Path | None) -> Iterator[ProcessCluster]:
    cluster = ProcessCluster(case.nodes, forked=False, settings={"MAX_MEMORY": str(case.max_memory)})
    capped = cgroup / f"nebula-{os.getpid()}" if cgroup and case.max_memory else None
    if capped:
        capped.mkdir()
        limit = next(filter(Path.exists, (capped / "memory.max", capped / "memory.limit_in_bytes")))
        limit.write_text(str(case.max_memory << 20))
        cluster.wrapper += ["sh", "-c", 'echo $$ > "$0" && exec "$@"', str(capped / "cgroup.procs")]
    try:
        with tempfile.TemporaryDirectory() as folder:
            if case.disk_mb_per_s:
                library = compiled("slow_disk", Path(folder), "-shared", "-fPIC")
                cluster.wrapper += ["env", f"LD_PRELOAD={library}", f"DISK_BYTES_PER_S={case.disk_mb_per_s}e6"]
            with cluster:
                limit_links(cluster, case)
                yield cluster
    finally:
        if capped:
            capped.rmdir()


def produce(bootstrap: str, topic: str, case: Case, seconds: float, megabytes: float) -> tuple[int, float]:
    """Send records until either limit is reached. Return their number, and the time until all were acknowledged."""
    config = {"bootstrap.servers": bootstrap, "log_level": 0}
    producers = [Producer({**config, "client.id": f"loader-{number}"}) for number in range(case.producers)]
    for producer in producers:
        producer.list_topics(topic, 30)
    value, sent, began = os.urandom(case.record_bytes), 0, time.monotonic()
    while time.monotonic() < began + seconds and sent * len(value) < megabytes * 1e6:
        producer = producers[sent // 20 % len(producers)]
        try:
            producer.produce(topic, value, partition=sent // 20 // len(producers) % PARTITIONS)
            sent += 1
        except BufferError:
            producer.poll(0.01)
    for producer in producers:
        producer.flush(10 * seconds)
    return sent, time.monotonic() - began


def replay(address: tuple[str, int], consumers: int, seconds: float) -> list[int]:
    """Fetch a topic from its start again and again, with the default sizes. Return the bytes of each consumer."""
    parts = [{"partition": each, "fetch_offset": 0, "partition_max_bytes": 1 << 20} for each in range(PARTITIONS)]
    body = {"max_wait_ms": 500, "min_bytes": 1, "max_bytes": 50 << 20, "isolation_level": 0, "replica_id": -1}
    body["topics"] = [{"topic": "replayed", "partitions": parts}]
    request = b"".join(wire.encode_request(wire.NUMBERS["Fetch"], 4, 1, "replay", body))
    until, discarded = time.monotonic() + seconds, memoryview(bytearray(1 << 20))

    async def consume() -> int:
        loop, total = asyncio.get_running_loop(), 0
        with socket.create_connection(address, source_address=("127.0.0.2", 0)) as connection:
            connection.setblocking(False)
            while time.monotonic() < until:
                await loop.sock_sendall(connection, request)
                left = int.from_bytes(await loop.sock_recv(connection, 4), "big")
                total += left
                while left and (count := await loop.sock_recv_into(connection, discarded[:left])):
                    left -= count
        return total

    async def consume_all() -> list[int]:
        return await asyncio.wait_for(asyncio.gather(*(consume() for _ in range(consumers))), seconds + 60)

    return asyncio.run(consume_all())


def produce_lightly(producer: Producer, is_over: Callable[[], bool]) -> list[float]:
    """Return the latency of each record."""
    latencies: list[float] = []

    def acknowledged(error: object, message: object) -> None:
        latencies.append(float("inf") if error else message.latency())

    number, began = 0, time.monotonic()
    while not is_over():
        producer.produce("orders", bytes(100), partition=number % 3, on_delivery=acknowledged)
        number += 1
        while (left := began + number * LIGHT_INTERVAL_S - time.monotonic()) > 0.001:
            producer.poll(left)
    unacknowledged = producer.flush(60)
    return latencies + [float("inf")] * unacknowledged


def commit_offset(consumer: Consumer) -> float:
    began = time.monotonic()
    consumer.commit(offsets=[TopicPartition("orders", 0, 0)], asynchronous=False)
    return time.monotonic() - began


def commit_offsets(consumer: Consumer, is_over: Callable[[], bool]) -> list[float]:
    latencies = []
    while not is_over():
        latencies.append(commit_offset(consumer))
        time.sleep(0.1)
    return latencies


def percentiles(seconds: list[float]) -> str:
    ordered = sorted(seconds)
    p50, p99, longest = (1000 * ordered[int(share * (len(ordered) - 1))] for share in (0.5, 0.99, 1))
    return f"p50 {p50:,.0f} ms, p99 {p99:,.0f} ms, longest {longest:,.0f} ms"


def leader_epochs(cluster: ProcessCluster) -> int:
    with cluster.any_client() as client:
        topics = client.call(wire.NUMBERS["Metadata"], 7, {"topics": None, "allow_auto_topic_creation": False})[
            "topics"
        ]
    return sum(partition["leader_epoch"] for topic in topics for partition in topic["partitions"])


def peak_mib(cluster: ProcessCluster) -> int:
    statuses = "".join(Path(f"/proc/{each.pid}/status").read_text() for each in cluster.processes.values())
    return max(map(int, re.findall(r"VmHWM:\s+(\d+)", statuses))) >> 10


def measure(cluster: ProcessCluster, case: Case, seconds: float) -> bool:
    """Print the figures of one case, and return whether the cluster has stayed healthy."""
    admin, config = cluster.client(), {"bootstrap.servers": cluster.bootstrap, "log_level": 0}
    for topic, partitions in ("bulk", PARTITIONS), ("replayed", PARTITIONS), ("orders", 3):
        admin.create_topic(topic, partitions, case.nodes)
    light, consumer = Producer(config), Consumer({**config, "group.id": "light", "enable.auto.commit": False})
    commit_offset(consumer)
    produce(cluster.bootstrap, "replayed", Case(), 60, REPLAYED_MB if case.consumers else 1)
    warm_at = time.monotonic() + 5
    produce_lightly(light, lambda: time.monotonic() > warm_at)
    epochs, megabytes = leader_epochs(cluster), case.bottleneck_mb_per_s * seconds or float("inf")
    with ProcessPoolExecutor(2, multiprocessing.get_context("spawn")) as processes, ThreadPoolExecutor() as threads:
        load = processes.submit(produce, cluster.bootstrap, "bulk", case, seconds, megabytes)
        replays = processes.submit(replay, cluster.client_address("n1"), case.consumers, seconds)
        orders, commits = (
            threads.submit(produce_lightly, light, load.done),
            threads.submit(commit_offsets, consumer, load.done),
        )
        time.sleep(0.7 * seconds)
        bottlenecks = [admin.report("load", node=node.id).get("bottleneck") for node in admin.nodes()]
    sent, took_s = load.result()
    rate = sent * case.record_bytes / 1e6 / took_s
    stored = sum(consumer.get_watermark_offsets(TopicPartition("bulk", each), 30)[1] for each in range(PARTITIONS))
    elections, alarms = (
        leader_epochs(cluster) - epochs,
        sum(cluster.log(name).count("NEB-1320") for name in cluster.names),
    )
    share = f", {rate / case.bottleneck_mb_per_s:.0%} of the bottleneck" if case.bottleneck_mb_per_s else ""
    print(f"  heavy producers: {rate:.1f} MB/s{share}; {sent:,} records sent, {stored:,} stored")
    print(f"  light producer:  {percentiles(orders.result())}\n  offset commits:  {percentiles(commits.result())}")
    if read := replays.result():
        print(f"  consumers:       {sum(read) / 1e6:,.0f} MB; each {min(read) / 1e6:,.0f} to {max(read) / 1e6:,.0f} MB")
    peak = peak_mib(cluster)
    print(f"  nodes:           {peak} MiB at most, {elections} elections, {alarms} alarms, saturated by {bottlenecks}")
    return stored == sent and not elections and not alarms and peak <= (case.max_memory or peak)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("cases", nargs="*", metavar="CASE", default=list(CASES), help=", ".join(CASES))
    parser.add_argument("--seconds", type=float, default=20, help="the duration of each load (default: %(default)s)")
    parser.add_argument("--cgroup", type=Path, help="a directory of the memory controller")
    parser.add_argument("--inside", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if unknown := set(options.cases) - CASES.keys():
        parser.error(f"unknown cases: {', '.join(sorted(unknown))}")
    if options.inside is None:
        command = ["unshare", "-n", sys.executable, *sys.argv, "--inside"]
        return max(subprocess.run([*command, name], check=False).returncode != 0 for name in options.cases)
    print(options.inside, flush=True)
    subprocess.run(["ip", "link", "set", "lo", "mtu", "9000", "up"], check=True)
    with running_cluster(CASES[options.inside], options.cgroup) as cluster:
        return int(not measure(cluster, CASES[options.inside], options.seconds))


if __name__ == "__main__":
    sys.exit(main())
