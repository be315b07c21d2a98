"""The longest silence of acknowledgements around the loss of a leader: median and worst of several runs.

    python benchmarks/failover.py [--runs 20] [--how kill|pause|stop] [--client nebula|confluent|...]

A client publishes one record every 5 ms. Two seconds in, the partition's leader is lost: kill -9, SIGSTOP or SIGTERM;
the client goes on publishing all the while, and for three more seconds. Then everything is read back: nothing that was
acknowledged may be missing, doubled or out of order. The node is started (or woken) again before the next run.

The clients are what they are, apart from shorter back-offs where they have them. `raw` is no library: it holds a
connection to every node and asks another the moment one fails, so what it waits for is the cluster alone. The thread
that hurts the leader is not the one that publishes: a client that pauses at that moment has nothing in flight,
and finds out late.
"""

import argparse
import asyncio
import json
import signal
import statistics
import subprocess
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from itertools import pairwise
from typing import Any, Protocol

from nebula.testing.watched import WatchedCluster
from nebula.testing.wireclient import WireClient

PERIOD_S = 0.005
BEFORE_S, AFTER_S = 2.0, 3.0
SIGNALS = {"kill": signal.SIGKILL, "pause": signal.SIGSTOP, "stop": signal.SIGTERM}
RECORDS = int((BEFORE_S + AFTER_S) / PERIOD_S)

Acked = Callable[[int, int], None]
"""Called with (offset, number of the record)."""


class Client(Protocol):
    """Publishes RECORDS numbered records, one every PERIOD_S, and waits until all are acknowledged."""

    def run(self, cluster: WatchedCluster, topic: str, acked: Acked) -> None: ...


def paced(publish: Callable[[int], None], idle: Callable[[float], object] = time.sleep) -> None:
    """Call `publish` for every record when it is due; late ones at once."""
    due = time.monotonic()
    for number in range(RECORDS):
        publish(number)
        due += PERIOD_S
        while (left := due - time.monotonic()) > 0:  # a poll ends early when there is something to tell
            idle(left)


class Confluent:
    """librdkafka, idempotent."""

    def run(self, cluster: WatchedCluster, topic: str, acked: Acked) -> None:
        from confluent_kafka import Producer

        producer = Producer({
            "bootstrap.servers": cluster.bootstrap, "enable.idempotence": True, "linger.ms": 0, "log_level": 0,
            "retry.backoff.ms": 20, "retry.backoff.max.ms": 100, "topic.metadata.refresh.fast.interval.ms": 20,
            "reconnect.backoff.ms": 20, "reconnect.backoff.max.ms": 100,
            # A frozen leader keeps its connections: only this timeout, by default a minute,
            # makes the client look elsewhere.
            "socket.timeout.ms": 1000,
        })  # fmt: skip

        def publish(number: int) -> None:
            def done(error: Any, message: Any) -> None:
                if error is None:
                    acked(message.offset(), number)

            producer.produce(topic, b"%d" % number, partition=0, on_delivery=done)

        paced(publish, producer.poll)
        producer.flush(30)


class KafkaPython:
    """kafka-python."""

    def run(self, cluster: WatchedCluster, topic: str, acked: Acked) -> None:
        from kafka import KafkaProducer

        producer = KafkaProducer(
            bootstrap_servers=cluster.bootstrap,
            acks="all",
            retry_backoff_ms=20,
            reconnect_backoff_ms=20,
            reconnect_backoff_max_ms=100,
            linger_ms=0,
            request_timeout_ms=1000,
            delivery_timeout_ms=30_000,
        )

        def publish(number: int) -> None:
            future = producer.send(topic, b"%d" % number, partition=0)
            future.add_callback(lambda row: acked(row.offset, number))

        paced(publish)
        producer.flush(30)
        producer.close(5)


class AioKafka:
    """aiokafka, idempotent."""

    def run(self, cluster: WatchedCluster, topic: str, acked: Acked) -> None:
        asyncio.run(self._run(cluster, topic, acked))

    async def _run(self, cluster: WatchedCluster, topic: str, acked: Acked) -> None:
        from aiokafka import AIOKafkaProducer

        producer = AIOKafkaProducer(
            bootstrap_servers=cluster.bootstrap, enable_idempotence=True, retry_backoff_ms=20, request_timeout_ms=2000
        )
        await producer.start()

        def done(number: int, future: asyncio.Future[Any]) -> None:
            if future.exception() is None:
                acked(future.result().offset, number)

        pending, due = [], time.monotonic()
        for number in range(RECORDS):
            future = await producer.send(topic, b"%d" % number, partition=0)
            future.add_done_callback(partial(done, number))
            pending.append(future)
            due += PERIOD_S
            await asyncio.sleep(max(0.0, due - time.monotonic()))
        await asyncio.wait(pending, timeout=30)
        await producer.stop()


class Java:
    """kafka-verifiable-producer of Apache Kafka; when its line is read counts as the acknowledgement."""

    def run(self, cluster: WatchedCluster, topic: str, acked: Acked) -> None:
        from tests.system.interop.java_tools import command

        with open(f"{cluster.directory}/producer.properties", "w") as file:
            # Without them this tool does not try again at all.
            file.write(
                "retries=2147483647\nretry.backoff.ms=20\nreconnect.backoff.ms=20\nreconnect.backoff.max.ms=100\n"
            )
        argv = command(
            "VerifiableProducer",
            "--bootstrap-server",
            cluster.bootstrap,
            "--topic",
            topic,
            "--acks",
            "-1",
            "--max-messages",
            str(RECORDS),
            "--throughput",
            str(int(1 / PERIOD_S)),
            "--command-config",
            file.name,
        )
        with subprocess.Popen(argv, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as process:
            for line in process.stdout or ():
                row = json.loads(line)
                if row["name"] == "producer_send_success" and row["partition"] == 0:
                    acked(row["offset"], int(row["value"]))


class Nebula:
    """Nebula's own, with nothing changed."""

    def run(self, cluster: WatchedCluster, topic: str, acked: Acked) -> None:
        from nebula.client import NebulaClient

        with NebulaClient.at(cluster.bootstrap) as client:

            def done(number: int, future: Future[Any]) -> None:
                if future.exception() is None:
                    acked(future.result()["offset"], number)

            def publish(number: int) -> None:
                future = client.publish_later(topic, None, b"%d" % number, partition=0)
                future.add_done_callback(partial(done, number))

            paced(publish)
            client.flush(30)


class Raw:
    """Connections to all nodes; one record in flight, under one producer id, again until it is acknowledged."""

    def run(self, cluster: WatchedCluster, topic: str, acked: Acked) -> None:
        self._cluster = cluster
        self._clients = {name: WireClient(cluster.client_address(name), 0.3) for name in cluster.names}
        body = {"transactional_id": None, "transaction_timeout_ms": 0}
        producer = self._clients["n1"].call(22, 3, body)["producer_id"]
        leader = cluster.leader_of(topic, 0)
        for number in range(RECORDS):
            due = time.monotonic() + PERIOD_S
            row = None
            while row is None:
                try:
                    ids = {"producer_id": producer, "producer_epoch": 0, "base_sequence": number}
                    row = self._clients[leader].produce(topic, 0, [(None, b"%d" % number)], **ids)
                except OSError, KeyError:
                    self._clients.pop(leader, None)
                if row is None or row["error_code"]:
                    row, leader = None, self._ask(topic, leader)
            acked(row["base_offset"], number)
            time.sleep(max(0.0, due - time.monotonic()))

    def _ask(self, topic: str, lost: str) -> str:
        """Who leads now, by the first that answers."""
        for name, client in list(self._clients.items()):
            with suppress(OSError):
                answer = client.metadata([topic])
                ports = {broker["node_id"]: broker["port"] for broker in answer["brokers"]}
                rows = [row for row in answer["topics"][0]["partitions"] if row["partition_index"] == 0]
                if rows and rows[0]["leader_id"] > 0:
                    return self._cluster.names[ports[rows[0]["leader_id"]] - 2000 - self._cluster.base]
                time.sleep(0.005)
                return lost
            self._clients.pop(name)
        raise SystemExit("no node answers")


CLIENTS: dict[str, type[Client]] = {
    "nebula": Nebula, "confluent": Confluent, "kafka-python": KafkaPython, "aiokafka": AioKafka, "java": Java,
    "raw": Raw,
}  # fmt: skip


class Run:
    """One loss."""

    def __init__(self, cluster: WatchedCluster, topic: str, how: str) -> None:
        self.cluster = cluster
        self.topic = topic
        self.how = how
        self.acked: list[tuple[float, int, int]] = []
        """(when, offset, number) of every acknowledgement."""
        self._hurt_at = 0.0

    def silence_s(self, client: Client) -> float:
        """Publish, hurt, publish on: the longest time between two acknowledgements around it."""
        victim = self.cluster.leader_of(self.topic, 0)
        first = threading.Event()

        def hurt() -> None:
            first.wait(30)
            time.sleep(BEFORE_S)
            self._hurt_at = time.monotonic()
            self.cluster.send_signal(victim, SIGNALS[self.how])

        def acked(offset: int, number: int) -> None:
            self.acked.append((time.monotonic(), offset, number))
            first.set()

        thread = threading.Thread(target=hurt, daemon=True)
        thread.start()
        client.run(self.cluster, self.topic, acked)
        thread.join(30)
        if len(self.acked) != RECORDS:
            raise SystemExit(f"{RECORDS - len(self.acked)} of {RECORDS} records were never acknowledged")
        self._mend(victim)
        self._check()
        times = sorted(when for when, _, _ in self.acked)
        return max(b - a for a, b in pairwise(times) if b > self._hurt_at)

    def _mend(self, victim: str) -> None:
        if self.how == "pause":
            self.cluster.send_signal(victim, signal.SIGCONT)
        else:
            self.cluster.processes[victim].wait(20)
            self.cluster.restart(victim)

    def _check(self) -> None:
        """:raises SystemExit: an acknowledged record is not where it was acknowledged, or there is one too many."""
        found: list[tuple[int, bytes]] = []
        deadline = time.monotonic() + 30
        with WireClient(self.cluster.client_address(self.cluster.leader_of(self.topic, 0))) as client:
            while time.monotonic() < deadline:
                row = client.fetch(self.topic, 0, found[-1][0] + 1 if found else 0)
                found += row["values"]
                if len(found) >= RECORDS and row["high_watermark"] == found[-1][0] + 1:
                    break
        wrong = set(found) ^ {(offset, b"%d" % number) for _, offset, number in self.acked}
        if wrong or [value for _, value in found] != [b"%d" % number for number in range(RECORDS)]:
            raise SystemExit(
                f"{len(wrong)} records are not where they were acknowledged; {len(found)} of {RECORDS} found"
            )


def main() -> None:
    """Run and report."""
    options = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    options.add_argument("--runs", type=int, default=20)
    options.add_argument("--how", choices=sorted(SIGNALS), default="kill")
    options.add_argument("--client", choices=sorted(CLIENTS), default="confluent")
    chosen = options.parse_args()
    silences = []
    with WatchedCluster(3) as cluster:
        for number in range(chosen.runs):
            topic = f"failover{number}"
            with WireClient(cluster.client_address(cluster.names[number % 3])) as client:
                client.call(
                    19,
                    5,
                    {
                        "topics": [
                            {
                                "name": topic,
                                "num_partitions": 1,
                                "replication_factor": 3,
                                "assignments": [],
                                "configs": [],
                            }
                        ],
                        "timeout_ms": 10_000,
                        "validate_only": False,
                    },
                )
            cluster.leader_of(topic, 0)
            silences.append(Run(cluster, topic, chosen.how).silence_s(CLIENTS[chosen.client]()))
            print(f"run {number + 1:2d}: {silences[-1] * 1000:5.0f} ms", flush=True)
    median, worst = statistics.median(silences), max(silences)
    print(
        f"{chosen.client}, {chosen.how}: longest silence, {chosen.runs} runs: "
        f"median {median:.3f} s, worst {worst:.3f} s"
    )


if __name__ == "__main__":
    main()
