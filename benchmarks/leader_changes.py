"""Idempotent producers through changes of leader: is every record stored, once, in order, where it was acknowledged?

    PYTHONPATH=. python benchmarks/leader_changes.py [--stops 3] [--kills 10] [--clients nebula,librdkafka,…]

Three nodes, and a topic of its own for each client. All clients publish all the while, in batches of one record,
several in a row to the same partition, so that some are on their way at any time. One node after the other is ended, by
SIGTERM (its leaders hand over) or by kill -9, and started again; a second later it is given back the partitions
that it should lead.

One node's end changes the leaders of all partitions that it led, a third of --partitions for each client. The table
counts those: *planned* are hand-overs, at a SIGTERM and when a node is back, *unplanned* the changes after a kill. Then
everything is read back. `epochs` counts the identities that producers wrote under: one for each client, unless it
gave up an old one.
"""

import argparse
import asyncio
import logging
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import Any

from nebula.records.batch import walk
from nebula.testing.history.evidence import KnownRecord, PartitionHistory, Writer
from nebula.testing.history.judge import judge
from nebula.testing.processes import eventually
from nebula.testing.watched import WatchedCluster
from nebula.testing.wireclient import WireClient

BURST = 5
"""Records in a row to one partition."""
PATIENCE_S = 180
"""For a node to start, and for a client to send what it has, on a busy machine."""
SETTLE_S = 1.0
"""Between a node's return and the next one's end: clients are in full flow again."""
NOWHERE = 1 << 62
"""Offset of a record that was acknowledged without one."""

# ── the clients, each in a process of its own; a line on standard output for each acknowledgement ─────────────────────


def say(*words: object) -> None:
    """One write a line: clients call from threads of their own."""
    sys.stdout.write(" ".join(map(str, words)) + "\n")


def bursts(partitions: int, pause: float) -> Iterator[tuple[int, int]]:
    """(partition, number) of each record when it is due, until standard input ends."""
    over = threading.Event()

    def listen() -> None:
        sys.stdin.read()
        over.set()

    threading.Thread(target=listen, daemon=True).start()
    number = 0
    while not over.wait(pause):
        for _ in range(BURST):
            yield number // BURST % partitions, number
            number += 1
    say("sent", number)


def librdkafka(bootstrap: str, topic: str, partitions: int, pause: float) -> None:
    from confluent_kafka import Producer

    settings = {"enable.idempotence": True, "linger.ms": 0, "batch.num.messages": 1, "log_level": 0}
    producer = Producer({"bootstrap.servers": bootstrap, **settings})
    for partition, number in bursts(partitions, pause):

        def done(error: Any, message: Any, number: int = number) -> None:
            say("failed", number, error) if error else say(message.partition(), number, message.offset())

        producer.produce(topic, b"%d" % number, partition=partition, on_delivery=done)
        producer.poll(0)
    producer.flush()


def nebula(bootstrap: str, topic: str, partitions: int, pause: float) -> None:
    from nebula.client import NebulaClient

    with NebulaClient.at(bootstrap, batch_bytes=1, linger=0.0, delivery_timeout=120.0) as client:
        for partition, number in bursts(partitions, pause):

            def done(future: Any, partition: int = partition, number: int = number) -> None:
                error = future.exception()
                say("failed", number, error) if error else say(partition, number, future.result()["offset"])

            client.publish_later(topic, None, b"%d" % number, partition=partition).add_done_callback(done)
        client.flush(120)


def aiokafka(bootstrap: str, topic: str, partitions: int, pause: float) -> None:
    from aiokafka import AIOKafkaProducer

    logging.disable()

    async def publish() -> None:
        producer = AIOKafkaProducer(bootstrap_servers=bootstrap, enable_idempotence=True, max_batch_size=200)
        await producer.start()
        given = bursts(partitions, pause)
        while row := await asyncio.to_thread(next, given, None):
            partition, number = row

            def done(future: Any, partition: int = partition, number: int = number) -> None:
                error = future.exception()
                say("failed", number, error) if error else say(partition, number, future.result().offset)

            (await producer.send(topic, b"%d" % number, partition=partition)).add_done_callback(done)
        await producer.stop()

    asyncio.run(publish())


def kafka_python(bootstrap: str, topic: str, partitions: int, pause: float) -> None:
    from kafka import KafkaProducer

    logging.disable()
    producer = KafkaProducer(bootstrap_servers=bootstrap.split(","), linger_ms=0, batch_size=0)
    for partition, number in bursts(partitions, pause):

        def done(error: Any, stored: Any = None, partition: int = partition, number: int = number) -> None:
            say("failed", number, error) if error else say(partition, number, stored.offset)

        future = producer.send(topic, b"%d" % number, partition=partition)
        future.add_callback(lambda stored, done=done: done(None, stored)).add_errback(done)
    producer.flush()
    producer.close()


def java(bootstrap: str, topic: str, partitions: int, pause: float) -> list[str]:
    """The command instead."""
    from tests.system.interop.java_tools import POMS, jars

    how = map(str, (bootstrap, topic, partitions, BURST, int(pause * 1000)))
    return ["java", "-Xmx128m", "-XX:+UseSerialGC", "-cp", f"{jars()}/*", str(POMS / "Publish.java"), *how]


CLIENTS: dict[str, Callable[[str, str, int, float], Any]] = {
    "nebula": nebula, "librdkafka": librdkafka, "java": java, "aiokafka": aiokafka, "kafka-python": kafka_python,
}  # fmt: skip


class Client:
    """One client's process, its topic, and what it said."""

    def __init__(self, name: str, cluster: WatchedCluster, partitions: int, pause: float) -> None:
        self.name, self.topic, self._partitions = name, f"by-{name}", partitions
        self.acknowledged: list[tuple[int, int, int]] = []
        self.failed: list[str] = []
        self.sent = 0
        self.changes = {"planned": 0, "unplanned": 0}
        argv = [sys.executable, __file__, "--publish", name, cluster.bootstrap, self.topic, str(partitions), str(pause)]
        if name == "java":
            argv = java(cluster.bootstrap, self.topic, partitions, pause)
        self._process = subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self._reader = threading.Thread(target=self._read)
        self._reader.start()

    def _read(self) -> None:
        assert self._process.stdout is not None
        for line in self._process.stdout:
            first, *more = line.split()
            if first == "sent":
                self.sent = int(more[0])
            elif first == "failed":
                self.failed.append(line.strip())
            else:
                self.acknowledged.append((int(first), int(more[0]), int(more[1])))

    def end(self) -> None:
        """Let it send what it has, and wait for its end."""
        assert self._process.stdin is not None
        self._process.stdin.close()
        try:
            self._process.wait(PATIENCE_S)
        except subprocess.TimeoutExpired:
            self.failed.append(f"did not end within {PATIENCE_S} s")
        self.close()

    def close(self) -> None:
        """Leave nothing behind."""
        self._process.kill()
        self._process.wait()
        self._reader.join()

    def report(self, cluster: WatchedCluster) -> bool:
        """Read everything back and print a line; True if all is well."""
        histories, identities = [], set()
        for partition in range(self._partitions):
            stored: list[KnownRecord] = []
            with WireClient(cluster.client_address(cluster.leader_of(self.topic, partition))) as client:
                while True:
                    row = client.fetch(self.topic, partition, stored[-1].offset + 1 if stored else 0)
                    stored += [KnownRecord(offset, self.name, int(value)) for offset, value in row["values"]]
                    identities |= {(h.producer_id, h.producer_epoch) for _, h in walk(row["records"] or b"")}
                    if (stored[-1].offset + 1 if stored else 0) >= row["high_watermark"]:
                        break
            places = {record.number: record.offset for record in stored}
            acknowledged = [
                KnownRecord(offset if offset >= 0 else places.get(number, NOWHERE), self.name, number)
                for at, number, offset in self.acknowledged
                if at == partition
            ]
            histories.append(PartitionHistory(self.topic, partition, stored, acknowledged))
        wrong = judge(histories, {self.name: Writer(self.name, sent=[self.topic] * self.sent)})
        rules = [violation.rule for violation in wrong]
        counts = [self.changes["planned"], self.changes["unplanned"], self.sent, len(self.acknowledged)]
        counts += [len(self.failed), *(rules.count(rule) for rule in ("lost", "doubled", "reordered")), len(identities)]
        print(f"{self.name:12}" + "".join(f"{count:>13}" for count in counts))
        for text in (*self.failed[:3], *(f"{v.rule}: {v.where}: {v.what}" for v in wrong[:5])):
            print("   ", text)
        return not wrong and not self.failed and len(self.acknowledged) == self.sent


HEAD = ("planned", "unplanned", "sent", "acknowledged", "failed", "lost", "doubled", "reordered", "epochs")


def led(cluster: WatchedCluster, clients: list[Client]) -> dict[str, dict[str, int]]:
    """How many partitions of each client's topic each node leads. :raises LookupError: one is led by nobody."""
    with cluster.any_client() as asked:
        answer = asked.metadata([client.topic for client in clients])
    ports = {broker["node_id"]: broker["port"] - 2000 - cluster.base for broker in answer["brokers"]}
    counts = {topic["name"]: dict.fromkeys(cluster.names, 0) for topic in answer["topics"]}
    for topic in answer["topics"]:
        for row in topic["partitions"]:
            counts[topic["name"]][cluster.names[ports[row["leader_id"]]]] += 1
    return counts


def change(cluster: WatchedCluster, clients: list[Client], name: str, how: int) -> None:
    """End a node, start it again, and wait until it leads what it led."""
    before = led(cluster, clients)
    cluster.kill(name, how)
    eventually("leaders", lambda: all(not row[name] for row in led(cluster, clients).values()), PATIENCE_S)
    cluster.spawn(name)
    cluster.wait_ready(name, PATIENCE_S)
    eventually(f"{name} leads again", lambda: led(cluster, clients) == before, PATIENCE_S)
    for client in clients:
        client.changes["planned" if how == signal.SIGTERM else "unplanned"] += before[client.topic][name]
        client.changes["planned"] += before[client.topic][name]
    time.sleep(SETTLE_S)


def main() -> int:
    """Run and report; 0 if nothing was found."""
    if sys.argv[1:2] == ["--publish"]:
        sys.stdout.reconfigure(line_buffering=True)  # type: ignore[union-attr]
        CLIENTS[sys.argv[2]](sys.argv[3], sys.argv[4], int(sys.argv[5]), float(sys.argv[6]))
        return 0
    options = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    options.add_argument("--stops", type=int, default=3, help="nodes ended by SIGTERM")
    options.add_argument("--kills", type=int, default=10, help="nodes ended by kill -9")
    options.add_argument("--partitions", type=int, default=30, help="of each client's topic")
    options.add_argument("--pause", type=float, default=0.1, help="seconds between two bursts of five records")
    options.add_argument("--clients", default=",".join(CLIENTS))
    chosen = options.parse_args()
    with WatchedCluster(3, settings={"LEADER_RETURN": "1"}) as cluster, ExitStack() as started:
        names = chosen.clients.split(",")
        rows = [
            {
                "name": f"by-{name}",
                "num_partitions": chosen.partitions,
                "replication_factor": 3,
                "assignments": [],
                "configs": [],
            }
            for name in names
        ]
        with WireClient(cluster.client_address("n1"), 30) as client:
            client.call(19, 5, {"topics": rows, "timeout_ms": 20_000, "validate_only": False})
        clients = []
        for name in names:
            clients.append(Client(name, cluster, chosen.partitions, chosen.pause))
            started.callback(clients[-1].close)
        eventually("acknowledgements", lambda: all(client.acknowledged for client in clients), PATIENCE_S)
        eventually("leaders", lambda: led(cluster, clients), PATIENCE_S)
        for number in range(chosen.stops + chosen.kills):
            how = signal.SIGTERM if number < chosen.stops else signal.SIGKILL
            change(cluster, clients, cluster.names[number % 3], how)
            print(f"{number + 1}: {how.name} of {cluster.names[number % 3]}", flush=True)
        for each in clients:
            each.end()
        print(" " * 12 + "".join(f"{title:>13}" for title in HEAD))
        return int(sum(each.report(cluster) for each in clients) < len(clients))


if __name__ == "__main__":
    sys.exit(main())
