"""How long a consumer group stands still when the node that coordinates it is killed: fetched records, not commits.

    python benchmarks/consuming.py [--runs 20] [--client confluent|kafka-python|aiokafka|java]

It needs confluent-kafka.

Three nodes; a producer (librdkafka) sends a record every 5 ms to three partitions; a group of three consumers, with
their defaults but for the time between heartbeats, reads them and commits 0.1 s after the last commit, without waiting
for it (Java's: after every poll, and waits). In each run the coordinator's node is killed with kill -9. Measured is,
from the kill: until every member has been given a record that was published after it, and until every member has
committed again. Then the node is started again and gets its partitions back; the longest that a member is without new
records meanwhile is measured too.
"""

import argparse
import asyncio
import json
import statistics
import subprocess
import threading
import time
from typing import Any

from confluent_kafka import Consumer, KafkaException, Producer

from nebula.testing.processes import eventually
from nebula.testing.watched import WatchedCluster

TOPIC, GROUP, PARTITIONS = "flow", "readers", 3
PAUSE_S = 0.005
COMMIT_S = 0.1
RETURN_S = 14.0
"""After a node's start: `leader_return` is 11 s, and leaders are looked after once a second."""


class Reader(threading.Thread):
    """One member."""

    def __init__(self, cluster: WatchedCluster) -> None:
        super().__init__(daemon=True)
        self.cluster = cluster
        self.sent_at = self.committed_at = 0.0
        """When the newest record it was given was published; when it committed last."""
        self.over = False
        self.committing = False
        self._due = 0.0

    def given(self, value: bytes | str | None) -> None:
        self.sent_at = max(self.sent_at, float(value or 0))

    def committed(self, error: Any = None, _places: Any = None) -> None:
        self.committing = False
        if error is None:
            self.committed_at = time.monotonic()

    def due(self) -> bool:
        """Is it time to commit? One at a time: librdkafka takes each that fails for one more death of
        the coordinator."""
        if time.monotonic() < self._due or not self.sent_at or self.committing:
            return False
        self._due, self.committing = time.monotonic() + COMMIT_S, True
        return True


class Confluent(Reader):
    """librdkafka."""

    def run(self) -> None:
        consumer = Consumer(
            {
                "bootstrap.servers": self.cluster.bootstrap,
                "group.id": GROUP,
                "auto.offset.reset": "earliest",
                "enable.auto.commit": False,
                "heartbeat.interval.ms": 500,
                "log_level": 0,
                "on_commit": self.committed,
            }
        )
        consumer.subscribe([TOPIC])
        while not self.over:
            for message in consumer.consume(100, 0.02):
                if message.error() is None:
                    self.given(message.value())
            if self.due():
                try:
                    consumer.commit(asynchronous=True)
                except KafkaException:  # nothing new to commit
                    self.committing = False
        consumer.close()


class KafkaPython(Reader):
    """kafka-python."""

    def run(self) -> None:
        from kafka import KafkaConsumer

        consumer = KafkaConsumer(
            TOPIC,
            bootstrap_servers=self.cluster.bootstrap,
            group_id=GROUP,
            auto_offset_reset="earliest",
            enable_auto_commit=False,
            heartbeat_interval_ms=500,
        )
        while not self.over:
            for records in consumer.poll(timeout_ms=20).values():
                self.given(records[-1].value)
            if self.due():
                consumer.commit_async(
                    callback=lambda _places, answer: self.committed(isinstance(answer, Exception) or None)
                )
        consumer.close(autocommit=False)


class AioKafka(Reader):
    """aiokafka."""

    def run(self) -> None:
        asyncio.run(self._run())

    async def _run(self) -> None:
        from aiokafka import AIOKafkaConsumer

        consumer = AIOKafkaConsumer(
            TOPIC,
            bootstrap_servers=self.cluster.bootstrap,
            group_id=GROUP,
            auto_offset_reset="earliest",
            enable_auto_commit=False,
            heartbeat_interval_ms=500,
        )
        await consumer.start()
        while not self.over:
            for records in (await consumer.getmany(timeout_ms=20)).values():
                self.given(records[-1].value)
            if self.due():
                commit = asyncio.create_task(consumer.commit())
                commit.add_done_callback(lambda done: self.committed(done.exception()))
        await consumer.stop()


class Java(Reader):
    """kafka-verifiable-consumer of Apache Kafka."""

    def run(self) -> None:
        from tests.system.interop.java_tools import command

        with open(f"{self.cluster.directory}/consumer.properties", "w") as file:
            file.write("heartbeat.interval.ms=500\n")
        argv = command(
            "VerifiableConsumer",
            "--bootstrap-server",
            self.cluster.bootstrap,
            "--topic",
            TOPIC,
            "--group-id",
            GROUP,
            "--reset-policy",
            "earliest",
            "--verbose",
            "--command-config",
            file.name,
        )
        with subprocess.Popen(argv, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as process:
            for line in process.stdout or ():
                row = json.loads(line)
                if row["name"] == "record_data":
                    self.given(row["value"])
                elif row["name"] == "offsets_committed" and row["success"]:
                    self.committed()
                if self.over:
                    process.kill()


CLIENTS = {"confluent": Confluent, "kafka-python": KafkaPython, "aiokafka": AioKafka, "java": Java}


class Writer(threading.Thread):
    """A record every 5 ms, its value the time."""

    def __init__(self, bootstrap: str) -> None:
        super().__init__(daemon=True)
        self._producer = Producer(
            {"bootstrap.servers": bootstrap, "enable.idempotence": True, "linger.ms": 0, "log_level": 0}
        )
        self.over = False

    def run(self) -> None:
        number = 0
        while not self.over:
            number += 1
            self._producer.produce(TOPIC, repr(time.monotonic()).encode(), partition=number % PARTITIONS)
            self._producer.poll(0)
            time.sleep(PAUSE_S)
        self._producer.flush(10)


def coordinator(cluster: WatchedCluster) -> str:
    """The node that coordinates the group."""

    def found() -> str | None:
        with cluster.any_client() as client:
            node_id = client.call(10, 3, {"key": GROUP, "key_type": 0})["node_id"]
        return cluster.node_of(node_id) if node_id > 0 else None

    return str(eventually("a coordinator", found))


def one_run(cluster: WatchedCluster, readers: list[Reader]) -> tuple[float, float, float]:
    """Seconds until all have new records, until all have committed,
    and of the longest standstill after the node's return."""
    victim = coordinator(cluster)
    began = time.monotonic()
    cluster.kill(victim)
    waits: dict[str, Any] = {"sent_at": None, "committed_at": None}
    while None in waits.values():
        for what, known in waits.items():
            if known is None and all(getattr(reader, what) > began for reader in readers):
                waits[what] = time.monotonic() - began
        if time.monotonic() - began > 60:
            raise SystemExit("a member stood still for a minute")
        time.sleep(0.002)
    cluster.restart(victim)
    back, still = time.monotonic(), 0.0
    while time.monotonic() - back < RETURN_S:
        still = max(still, time.monotonic() - min(reader.sent_at for reader in readers))
        time.sleep(0.005)
    return waits["sent_at"], waits["committed_at"], still


def main() -> None:
    options = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    options.add_argument("--runs", type=int, default=20)
    options.add_argument("--client", choices=CLIENTS, default="confluent")
    given = options.parse_args()
    runs, kind = given.runs, CLIENTS[given.client]
    with WatchedCluster(3, settings={"GROUP_INITIAL_DELAY": "0"}) as cluster:
        for index in range(PARTITIONS):
            cluster.leader_of(TOPIC, index)
        writer, readers = Writer(cluster.bootstrap), [kind(cluster) for _ in range(3)]
        threads: list[Writer | Reader] = [writer, *readers]
        for thread in threads:
            thread.start()
        eventually("all read", lambda: all(reader.committed_at for reader in readers), 60)
        time.sleep(5)
        found = []
        for _ in range(runs):
            found.append(one_run(cluster, readers))
            print("records {:.2f} s, commits {:.2f} s, at the return {:.2f} s".format(*found[-1]), flush=True)
        for thread in threads:
            thread.over = True
        for thread in threads:
            thread.join(15)
    lines = (
        "all members have records published after the kill",
        "all members have committed",
        "longest standstill when the node leads again",
    )
    for what, column in zip(lines, zip(*found, strict=True), strict=True):
        print(f"{what}: median {statistics.median(column):.2f} s, worst {max(column):.2f} s of {runs}")


if __name__ == "__main__":
    main()
