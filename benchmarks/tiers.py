"""Tiered storage on real nodes, with MinIO on this machine. Run it from the repository's root.

python benchmarks/tiers.py rates --size 1000      MB in batches of 16 kB: CPU time of uploads and cold reads,
                                                  and the rate of cold reads
python benchmarks/tiers.py latency --size 10      seconds of each phase: produce latency beside cold reads,
                                                  and with a frozen store
python benchmarks/tiers.py memory --size 1000     partitions of 4 MB, read cold at once by librdkafka
python benchmarks/tiers.py replica --size 10      GB in one partition, of which 256 MB are local: the cost
                                                  of a new replica
python benchmarks/tiers.py restore --size 2000    MB in 4 partitions: a restore from the bucket alone,
                                                  with 200 ms for each GET
python benchmarks/tiers.py backup --size 1000     partitions with a year of hourly objects: memory and requests
                                                  of `backup create`
python benchmarks/tiers.py listing --size 132     pages of one listing, with 30 ms for each: its time without errors,
                                                  and with 5 % of 503s
"""

import argparse
import multiprocessing
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from confluent_kafka import Consumer, Producer
from confluent_kafka import TopicPartition as KafkaPartition
from many_partitions import PATIENCE_S, cpu_s
from mirror import produce_to_all
from sizes import long_turns, page, step

from nebula import NebulaClient
from nebula.buckets import NODE_RETRIES, open_bucket
from nebula.model import TopicPartition
from nebula.records.batch import walk
from nebula.records.record import build_batch
from nebula.records.tier_objects import ObjectName, cluster_prefix
from nebula.testing.processes import eventually
from nebula.testing.watched import WatchedCluster
from nebula.testing.wireclient import WireClient

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
from tests.support import s3_proxy
from tests.support.s3_server import S3Server

TIERED = {"remote.storage.enable": "true"}
LOCAL_START, FIRST_PENDING = -4, -6
RECORDS_PER_S = 500
HOURS_PER_YEAR = 8760
FULLY_LISTED = 32
GZIP = 1


@contextmanager
def tiered_cluster(nodes: int, server: S3Server) -> Iterator[tuple[WatchedCluster, NebulaClient]]:
    settings = {"RETENTION_CHECK": "2", "TIER": server.url, "TIER_KEYS_FILE": server.keys_file}
    with (
        WatchedCluster(nodes, settings=settings) as cluster,
        NebulaClient(cluster.bootstrap, timeout=PATIENCE_S) as client,
    ):
        yield cluster, client
        long_turns(cluster)


@contextmanager
def running(nodes: int) -> Iterator[tuple[WatchedCluster, NebulaClient, S3Server]]:
    with S3Server() as server, tiered_cluster(nodes, server) as (cluster, client):
        yield cluster, client, server


def fill(cluster: WatchedCluster, megabytes: int, partitions: int = 1, batch_bytes: int = 16384) -> None:
    """Produce to the topic `cold`, in batches of four records."""
    producer = Producer(
        {"bootstrap.servers": cluster.bootstrap, "batch.num.messages": 4, "queue.buffering.max.kbytes": 1 << 16}
    )
    value = os.urandom(batch_bytes // 4)
    count = megabytes * 10**6 // len(value)
    for number in range(count):
        while True:
            try:
                producer.produce("cold", value, partition=number * partitions // count)
                break
            except BufferError:
                producer.poll(0.01)
    assert not producer.flush(PATIENCE_S)


def metric(cluster: WatchedCluster, name: str) -> float:
    lines = [line for node in cluster.names for line in page(cluster, node, "/metrics").decode().splitlines()]
    return sum(float(line.split()[-1]) for line in lines if line.startswith(name))


def offset_of(cluster: WatchedCluster, kind: int) -> int:
    time.sleep(0.2)
    with cluster.client(cluster.leader_of("cold", 0)) as wire:
        topics = [{"name": "cold", "partitions": [{"partition_index": 0, "timestamp": kind}]}]
        return wire.call(2, 11, {"replica_id": -1, "topics": topics})["topics"][0]["partitions"][0]["offset"]


def offload(cluster: WatchedCluster, client: NebulaClient) -> int:
    """Wait until all of `cold` is only in the bucket, and return its end."""
    client.alter_topic_configs("cold", TIERED | {"local.retention.ms": "1"})
    end = client.offsets("cold")[0][1]
    eventually("the files are deleted", lambda: offset_of(cluster, LOCAL_START) == end, PATIENCE_S)
    return end


def read(wire: WireClient, end: int, megabytes_per_s: float = 0.0) -> int:
    """Fetch `cold` up to an offset, 1 MiB at a time, and return the number of bytes."""
    offset, size, began = 0, 0, time.monotonic()
    while offset < end:
        rows = [
            {"topic": "cold", "partitions": [{"partition": 0, "fetch_offset": offset, "partition_max_bytes": 1 << 20}]}
        ]
        response = wire.call(1, 11, {"max_wait_ms": 500, "min_bytes": 1, "max_bytes": 1 << 22, "topics": rows})
        data = response["responses"][0]["partitions"][0]["records"] or b""
        offset = max((header.end_offset for _, header in walk(data)), default=offset)
        size += len(data)
        if megabytes_per_s:
            time.sleep(max(0.0, began + size / 1e6 / megabytes_per_s - time.monotonic()))
    return size


def rates(megabytes: int) -> None:
    with running(1) as (cluster, client, server):
        pid = cluster.processes["n1"].pid
        client.create_topic("cold", 1, 1)
        fill(cluster, megabytes)
        end = client.offsets("cold")[0][1]
        cpu, began = cpu_s(pid), time.monotonic()
        client.alter_topic_configs("cold", TIERED | {"nebula.tier.upload.ms": "0"})
        eventually("all is uploaded", lambda: offset_of(cluster, FIRST_PENDING) == end, PATIENCE_S)
        rate = megabytes / (time.monotonic() - began)
        print(f"upload: {(cpu_s(pid) - cpu) * 1000 / megabytes:.2f} ms of CPU per MB, {rate:.0f} MB/s")
        offload(cluster, client)
        bucket = server.open()
        for _ in range(3):
            began = time.monotonic()
            bare = sum(len(bucket.get(each.name)) for each in bucket.list("tiers")) / 1e6 / (time.monotonic() - began)
            with cluster.client("n1") as wire:
                cpu, began = cpu_s(pid), time.monotonic()
                size = read(wire, end) / 1e6
            rate = size / (time.monotonic() - began)
            print(
                f"cold read: {(cpu_s(pid) - cpu) * 1000 / size:.2f} ms of CPU per MB, {rate:.0f} MB/s;"
                f" obstore alone {bare:.0f} MB/s; ratio {rate / bare:.2f}"
            )


def keep_reading(address: tuple[str, int], end: int, megabytes_per_s: float) -> None:
    with WireClient(address) as wire:
        while True:
            read(wire, end, megabytes_per_s)


def produce_latencies(producer: Producer, seconds: int) -> list[float]:
    latencies = []
    value, began = os.urandom(1000), time.monotonic()
    for number in range(seconds * RECORDS_PER_S):
        while (left := began + number / RECORDS_PER_S - time.monotonic()) > 0:
            producer.poll(0)
            time.sleep(left)
        producer.produce(
            "live", value, on_delivery=lambda error, sent: latencies.append(None if error else sent.latency())
        )
    producer.flush(PATIENCE_S)
    return latencies


def latency(seconds: int) -> None:
    with running(3) as (cluster, client, server):
        client.create_topic("cold", 1, 3)
        client.create_topic("live", 6, 3, TIERED | {"nebula.tier.upload.ms": "2000"})
        fill(cluster, 600)
        end = offload(cluster, client)
        address = cluster.client_address(cluster.leader_of("cold", 0))
        producer = Producer({"bootstrap.servers": cluster.bootstrap, "linger.ms": 0, "socket.nagle.disable": True})
        produce_latencies(producer, 5)
        phases = {"usual": None, "cold reads at 50 MB/s": 50, "cold reads at full speed": 0, "frozen store": None}
        results = {phase: [] for phase in phases}
        for _ in range(3):
            for phase, rate in phases.items():
                reader = multiprocessing.get_context("spawn").Process(target=keep_reading, args=(address, end, rate))
                if rate is not None:
                    reader.start()
                if phase == "frozen store":
                    server.freeze()
                time.sleep(2)
                results[phase].append(statistics.quantiles(produce_latencies(producer, seconds), n=100))
                server.thaw()
                if rate is not None:
                    assert reader.is_alive(), "the reader has failed"
                    reader.kill()
                    reader.join()
        del producer
        for phase, rounds in results.items():
            p50, p99 = (statistics.median(each[at] for each in rounds) * 1000 for at in (49, 98))
            print(f"{phase:26} produce p50 {p50:5.1f} ms, p99 {p99:5.1f} ms (medians of 3)")


def memory(partitions: int) -> None:
    with running(1) as (cluster, client, _server):
        client.create_topic("cold", partitions, 1)
        fill(cluster, 4 * partitions, partitions, 1 << 18)
        client.alter_topic_configs("cold", TIERED | {"local.retention.ms": "1"})
        eventually(
            "the files are deleted", lambda: time.sleep(2) or metric(cluster, "nebula_log_bytes") < 1e6, PATIENCE_S
        )
        left = sum(high for _low, high in client.offsets("cold").values())
        before = peak = cluster.rss_bytes("n1")
        consumer = Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": "none", "fetch.queue.backoff.ms": 10})
        consumer.assign([KafkaPartition("cold", each, 0) for each in range(partitions)])
        with step(cluster, f"{partitions} partitions are read cold"):
            while left:
                left -= sum(not each.error() for each in consumer.consume(min(left, 100), 1))
                peak = max(peak, cluster.rss_bytes("n1"))
        consumer.close()
        downloads, uploads = (
            metric(cluster, f'nebula_tier_requests_total{{operation="{each}"') for each in ("get", "put")
        )
        print(
            f"memory: {before >> 20} MiB before, at most {peak >> 20} MiB; "
            f"{downloads:.0f} downloads of {uploads:.0f} objects"
        )


def replica(gigabytes: int) -> None:
    with running(2) as (cluster, client, _server):
        local = 256 * 10**6
        client.create_topic("cold", 1, 1, TIERED | {"local.retention.bytes": str(local)})
        with step(cluster, f"{gigabytes} GB are produced and uploaded"):
            fill(cluster, gigabytes * 1000, batch_bytes=1 << 18)
            eventually(
                "the files are deleted",
                lambda: time.sleep(1) or metric(cluster, "nebula_log_bytes") < 1.1 * local,
                PATIENCE_S,
            )
        first = client.leader("cold").id
        with step(cluster, "a new replica catches up"):
            client.move_replicas({TopicPartition("cold", 0): [first, 3 - first]})
            eventually("it is moved", lambda: time.sleep(0.2) or not client.moving(), PATIENCE_S)
        print(f"on both disks: {metric(cluster, 'nebula_log_bytes') / 1e6:.0f} MB")


def wait_for_uploads(client: NebulaClient) -> None:
    def is_uploaded() -> bool:
        ends = {number: end for number, (_first, end) in client.offsets("cold").items()}
        time.sleep(0.5 + len(ends) / 500)
        uploaded = {row["partition"]: row["uploaded"] for row in client.report("tier/topics/cold")["partitions"]}
        return uploaded == ends and -1 not in ends.values()

    eventually("all is uploaded", is_uploaded, PATIENCE_S)


def backup_command(*arguments: str) -> tuple[float, int]:
    """Run `nebula backup`, and return its seconds and its peak memory in MB."""
    began, peak_kb = time.monotonic(), 0
    with subprocess.Popen([Path(sys.executable).with_name("nebula"), "backup", *arguments]) as command:
        while command.poll() is None:
            status = Path(f"/proc/{command.pid}/status").read_text()
            peak_kb = max([peak_kb, *(int(line.split()[1]) for line in status.splitlines() if "VmHWM" in line)])
            time.sleep(0.02)
    assert command.returncode == 0
    return time.monotonic() - began, peak_kb * 1024 // 10**6


def disk_rate(megabytes: int) -> float:
    """MB/s of a file that is synced after every 4 MB."""
    data, began = os.urandom(4 * 10**6), time.monotonic()
    with tempfile.TemporaryFile(buffering=0) as file:
        for _ in range(0, megabytes, 4):
            file.write(data)
            os.fdatasync(file)
        return file.tell() / 1e6 / (time.monotonic() - began)


def timed_restore(server: S3Server, megabytes: int, expected: dict[int, tuple[int, int]]) -> None:
    with (
        s3_proxy.S3Proxy(server, s3_proxy.latency("get", 0.2)) as proxy,
        WatchedCluster(1) as cluster,
        NebulaClient(cluster.bootstrap) as client,
    ):

        def cpu_times() -> dict[str, float]:
            return {
                "the command": sum(os.times()[2:4]),
                "the node": cpu_s(cluster.processes["n1"].pid),
                "the store": cpu_s(server._process.pid),
                "the proxy": time.process_time(),
            }

        options = ("--s3-keys-file", proxy.keys_file, "-b", cluster.bootstrap, "-c", "remote.storage.enable=false")
        before = cpu_times()
        seconds, peak = backup_command("restore", server.url, *options)
        used = {name: after - before[name] for name, after in cpu_times().items()}
        assert client.offsets("cold") == expected
    print(f"restore: {megabytes / seconds:.0f} MB/s, {peak} MB of memory, {proxy.requests['get']} downloads")
    shares = ", ".join(f"{cpu * 1000 / megabytes:.1f} ms in {name}" for name, cpu in used.items())
    print(f"CPU per MB: {shares}; together {sum(used.values()) / seconds:.1f} cores")


def restore(megabytes: int) -> None:
    with S3Server() as server:
        with tiered_cluster(1, server) as (cluster, client):
            client.create_topic("cold", 4, 1)
            fill(cluster, megabytes, 4)
            client.alter_topic_configs("cold", TIERED | {"nebula.tier.upload.ms": "0"})
            wait_for_uploads(client)
            expected = client.offsets("cold")
        timed_restore(server, megabytes, expected)
    print(f"the disk alone: {disk_rate(min(megabytes, 500)):.0f} MB/s")


def backup(partitions: int) -> None:
    """The proxy makes up the listing: one object for each of a partition's records.

    Only the first backup lists the whole history, which would take minutes.
    So it sees the year of most partitions as one object.
    """
    with running(1) as (cluster, client, server):
        client.create_topic("cold", partitions, 1, TIERED | {"nebula.tier.upload.ms": "0"})
        folder = f"{cluster_prefix(client.cluster_id())}/{client.describe_topic('cold').id.hex()}"
        names: list[str] = []

        def in_folder(prefix: str) -> list[str]:
            if len(names) == HOURS_PER_YEAR and int(prefix.split("/")[-2]) >= FULLY_LISTED:
                return [f"{prefix}{ObjectName(HOURS_PER_YEAR, 0, 1, 1)}"]
            return [prefix + name for name in names]

        with s3_proxy.S3Proxy(server, s3_proxy.generated_listing(folder, in_folder)) as proxy:
            for title, hours in (
                (f"the first backup, with the history of {min(partitions, FULLY_LISTED)} partitions", HOURS_PER_YEAR),
                ("an hour later", 1),
                ("without new objects", 0),
            ):
                if hours:
                    records = [(None, b"", (), int(time.time() * 1000))] * hours
                    with cluster.client("n1") as wire:
                        produce_to_all(wire, "cold", partitions, build_batch(records, codec=GZIP))
                wait_for_uploads(client)
                names += [str(ObjectName(offset + 1, offset, 1, 1)) for offset in range(len(names), len(names) + hours)]
                proxy.requests.clear()
                time.sleep(1)  # a restore point is named by its second
                seconds, peak = backup_command(
                    "create", server.url, "--s3-keys-file", proxy.keys_file, "-b", cluster.bootstrap
                )
                print(f"{title}: {seconds:.1f} s, {peak} MB of memory, requests: {dict(proxy.requests)}")


def listing(pages: int) -> None:
    names = [f"objects/{number:09}" for number in range(pages * s3_proxy.PAGE)]
    usual = [s3_proxy.latency("list", 0.03), s3_proxy.generated_listing("objects", lambda _prefix: names)]
    with S3Server() as server, s3_proxy.S3Proxy(server) as proxy:
        bucket = open_bucket(server.url, proxy.keys_file, retries=NODE_RETRIES)
        for share in (0, 0.05):
            proxy.rules = [usual[0], s3_proxy.slow_down(share), usual[1]]
            proxy.requests.clear()
            began = time.monotonic()
            assert len(bucket.list("objects")) == len(names)
            print(f"{share:.0%} errors: {time.monotonic() - began:.1f} s, {proxy.requests['list']} requests")


if __name__ == "__main__":
    kinds = {"rates": (rates, 1000), "latency": (latency, 10), "memory": (memory, 1000), "replica": (replica, 10)}
    kinds |= {"restore": (restore, 2000), "backup": (backup, 1000), "listing": (listing, 132)}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("kind", choices=kinds)
    parser.add_argument("--size", type=int)
    arguments = parser.parse_args()
    measure, usual = kinds[arguments.kind]
    measure(arguments.size or usual)
