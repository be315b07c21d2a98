"""librdkafka publishes without a break to nodes with the fast path, with TLS and without, while leaders are killed."""

import os
import re
import signal
import ssl
from collections import Counter
from itertools import product
from pathlib import Path
from typing import Any
from urllib.request import urlopen

from confluent_kafka import Producer
from twisted.trial.unittest import SynchronousTestCase

from nebula import NebulaClient
from nebula.records.batch import read_header
from nebula.testing.processes import ProcessCluster, eventually
from tests.support.process_world import batches

TIER = "full"

TOPIC, PARTITIONS = "busy", 3
SIZES = (10,) * 40 + (3_000,) * 8 + (40_000, 400_000)


def counters(cluster: ProcessCluster) -> Counter[str]:
    """Return the sums of all nodes' samples, by their names with labels."""
    sums = Counter[str]()
    for name in cluster.names:
        page = urlopen(f"http://127.0.0.1:{cluster.port(name) + 3000}/metrics", timeout=30).read().decode()
        for sample, value in re.findall(r"^(nebula_.*) (\d+)(?:\.0)?$", page, re.M):
            sums[sample] += int(value)
    return sums


def librdkafka_config(cluster: ProcessCluster) -> dict[str, Any]:
    config: dict[str, Any] = {"bootstrap.servers": cluster.bootstrap, "log_level": 0}
    if cluster.login is not None:
        config |= {
            "security.protocol": "SASL_SSL",
            "sasl.mechanism": "SCRAM-SHA-256",
            "ssl.ca.location": cluster.trusted,
        }
        config["sasl.username"], config["sasl.password"] = cluster.login
    return config


def create_topic(cluster: ProcessCluster, topic: str, partitions: int) -> None:
    more: dict[str, Any] = {}
    if cluster.login is not None:
        more["user"], more["password"] = cluster.login
        more["ssl_context"] = ssl.create_default_context(cafile=cluster.trusted)
    with NebulaClient(cluster.bootstrap, **more) as client:
        client.create_topic(topic, partitions, 3, {"min.insync.replicas": "2"})


class FastPathTests(SynchronousTestCase):
    """Three nodes."""

    def publish(self, cluster: ProcessCluster, kills: int) -> int:
        """Produce while leaders are killed, and compare the replicas with the responses.
        Return the requests on the fast path before."""
        create_topic(cluster, TOPIC, PARTITIONS)
        config = librdkafka_config(cluster) | {"enable.idempotence": True, "linger.ms": 0}
        producer, acked, sent = Producer(config), dict[tuple[int, int], bytes](), 0

        def delivered(error: Any, message: Any) -> None:
            acked[message.partition(), -1 if error else message.offset()] = message.key()

        def send(count: int) -> None:
            nonlocal sent
            for number in range(sent, sent + count):
                producer.produce(
                    TOPIC, bytes(SIZES[number % len(SIZES)]), b"<%d>" % number, number % PARTITIONS, delivered
                )
                while len(producer) > 12 and all(process.poll() is None for process in cluster.processes.values()):
                    producer.poll(0.1)
            sent += count

        send(900)
        on_fast_path = counters(cluster)["nebula_lane_publishes_total"]
        for turn in range(kills):
            victim = cluster.leader_of(TOPIC, turn)
            send(200)
            cluster.kill(victim, signal.SIGKILL)
            send(100)
            cluster.restart(victim)
        self.assertEqual(producer.flush(120), 0)
        self.assertEqual(
            acked, {(number % PARTITIONS, number // PARTITIONS): b"<%d>" % number for number in range(sent)}
        )
        for index in range(PARTITIONS):
            self.compare(cluster, index, {offset: key for (place, offset), key in acked.items() if place == index})
        return on_fast_path

    def compare(self, cluster: ProcessCluster, index: int, acked: dict[int, bytes]) -> None:
        """The replicas are equal, and have each record where its answer said, and no other."""

        def equal() -> dict[int, bytes] | None:
            first, *others = (batches(cluster, name, TOPIC, index) for name in cluster.names)
            return first if all(other == first for other in others) else None

        stored = eventually("equal replicas", equal)
        self.assertEqual(sum(read_header(data).count for data in stored.values()), len(acked))
        for base, data in stored.items():
            self.assertTrue(all(acked[offset] in data for offset in range(base, read_header(data).end_offset)), base)

    def test_plain(self) -> None:
        """If this failed, a record that the fast path has acknowledged would be lost with its leader,
        or stored twice."""
        with ProcessCluster(3) as cluster:
            self.assertGreater(self.publish(cluster, 2), 30)

    def test_secured(self) -> None:
        """If this failed, clusters with TLS and logins would go the slow way,
        or the C extension and Python would disagree about TLS."""
        with ProcessCluster(3, secured=True) as cluster:
            self.assertGreater(self.publish(cluster, 1), 30)

    def test_partitions_roll_apart(self) -> None:
        """If this failed, evenly loaded partitions would roll together, or replicas at different offsets."""
        with ProcessCluster(3) as cluster, NebulaClient(cluster.bootstrap) as client:
            client.create_topic(TOPIC, PARTITIONS, 3, {"segment.bytes": 1 << 20})
            for number in range(110 * PARTITIONS):
                client.publish(TOPIC, None, os.urandom(20_000), partition=number % PARTITIONS)
            self.assertGreater(counters(cluster)["nebula_lane_publishes_total"], 100)

            def bases(name, index):
                paths = sorted(Path(cluster.data_dir(name)).glob(f"partitions/*-{TOPIC}-{index}/*.log"))
                return [int(path.stem.rpartition("-")[2]) for path in paths]

            replicas = list(product(cluster.names, range(PARTITIONS)))
            eventually("all replicas have rolled twice", lambda: all(len(bases(*each)) >= 3 for each in replicas))
            for name, index in replicas:
                first = (52, 21, 40)[index]  # a whole segment holds 52 records
                self.assertEqual(bases(name, index), [0, first, first + 52])

    def test_switched_off(self) -> None:
        """If this failed, an operator who doubts the fast path could not do without it."""
        with ProcessCluster(3, settings={"FAST_PATH": "false"}) as cluster:
            self.assertEqual(self.publish(cluster, 0), 0)
