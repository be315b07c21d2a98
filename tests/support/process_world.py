"""Fixtures of the process tests: a load that records its responses, and a case with three nodes that checks them."""

import json
import os
from collections.abc import Iterable, Mapping
from itertools import takewhile
from typing import Any

from confluent_kafka import KafkaException, Producer
from confluent_kafka.admin import AdminClient, NewTopic
from twisted.trial.unittest import SynchronousTestCase

from nebula.model import Voter
from nebula.records.batch import HEADER_SIZE, read_header
from nebula.records.control import is_voters, read_voters
from nebula.testing.processes import START_S, ProcessCluster, eventually
from nebula.testing.wireclient import WireClient


def folder_of(cluster: ProcessCluster, name: str, suffix: str) -> str:
    """The directory of one replica: suffix is "-topic-0", or "-controller" for group 0."""
    root = os.path.join(cluster.data_dir(name), "partitions")
    (folder,) = [file_name for file_name in os.listdir(root) if file_name.endswith(suffix)]
    return os.path.join(root, folder)


def voter_of(cluster: ProcessCluster, name: str) -> Voter:
    """A node as Raft knows it: its name and its disk's incarnation."""
    with open(os.path.join(cluster.data_dir(name), "identity.json")) as file:
        return Voter(name, json.load(file)["incarnation"])


def membership(cluster: ProcessCluster, name: str, suffix: str) -> tuple[set[Voter], set[Voter]]:
    """Voters and learners by the last membership change in a replica's log; empty if there was none."""
    folder, found = folder_of(cluster, name, suffix), (set[Voter](), set[Voter]())
    for file in sorted(file_name for file_name in os.listdir(folder) if file_name.endswith(".log")):
        with open(os.path.join(folder, file), "rb") as stream:
            data, position = stream.read(), 0
        while (
            len(data) - position >= HEADER_SIZE
            and data[position + 16] == 2
            and position + read_header(data, position).size <= len(data)
        ):
            header = read_header(data, position)
            batch = data[position : position + header.size]
            if is_voters(batch, header):
                voters, learners = read_voters(batch)
                found = set(voters), set(learners)
            position += header.size
    return found


def batches(cluster: ProcessCluster, name: str, topic: str, partition: int) -> dict[int, bytes]:
    """The record batches in one replica's segment files, by offset; term markers are left out: they cover none."""
    root = os.path.join(cluster.data_dir(name), "partitions")
    (folder,) = [file_name for file_name in os.listdir(root) if file_name.endswith(f"-{topic}-{partition}")]
    found = {}
    for file in sorted(file_name for file_name in os.listdir(os.path.join(root, folder)) if file_name.endswith(".log")):
        with open(os.path.join(root, folder, file), "rb") as stream:
            data, position = stream.read(), 0
        while (
            len(data) - position >= HEADER_SIZE
            and data[position + 16] == 2
            and position + read_header(data, position).size <= len(data)
        ):
            header = read_header(data, position)
            if not header.is_control:
                found[header.base_offset] = data[position : position + header.size]
            position += header.size
    return found


class Load:
    """An idempotent producer with acks=all that remembers what it sent and what was acknowledged, by partition."""

    def __init__(self, cluster: ProcessCluster, topic: str, partitions: int = 1) -> None:
        config: dict[str, Any] = {"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True, "acks": "all"}
        config["linger.ms"] = 1
        # A frozen node keeps its connections open: only this timeout, a minute by default,
        # makes the client look elsewhere.
        config["socket.timeout.ms"] = 3000
        self._producer = Producer({**config, "retry.backoff.ms": 20, "retry.backoff.max.ms": 200, "log_level": 0})
        self._topic = topic
        self.sent: list[list[bytes]] = [[] for _ in range(partitions)]
        self.acked: list[dict[int, bytes]] = [{} for _ in range(partitions)]
        self.errors: list[Any] = []

    def send(self, number: int) -> None:
        """`number` more records to every partition."""
        self.send_to(range(len(self.sent)), number)

    def send_to(self, partitions: Iterable[int], number: int) -> None:
        """`number` more records to each of some partitions."""
        for _ in range(number):
            for index in partitions:
                sent = self.sent[index]
                value = b"%d:%d" % (index, len(sent))
                sent.append(value)
                self._producer.produce(self._topic, value, partition=index, on_delivery=self._delivered)
            self._producer.poll(0.001)

    def finish(self, seconds: float = START_S) -> None:
        """Wait for every response. :raises AssertionError: some did not come."""
        left = self._producer.flush(seconds)
        if left or self.errors:
            raise AssertionError(f"{left} records unanswered after {seconds} s, errors: {self.errors[:3]}")

    def abandon(self) -> None:
        """Drop the unacknowledged records, because the next test's cluster may have the same ports and must not get
        them."""
        self._producer.purge()
        self._producer.flush(5)

    def _delivered(self, error: Any, message: Any) -> None:
        if error is not None:
            self.errors.append(error)
            return
        index, offset, value = message.partition(), message.offset(), message.value()
        if offset is None:  # its response had an error, but librdkafka infers success from that of the next batch
            offset = self.sent[index].index(value)
        self.acked[index][offset] = value


class ThreeNodes(SynchronousTestCase):
    """Three nodes."""

    settings: Mapping[str, str] = {}

    def setUp(self) -> None:
        self.cluster = ProcessCluster(3, settings=self.settings)
        self.addCleanup(self.cluster.close)
        self.cluster.start()

    def load(self, topic: str, partitions: int = 1) -> Load:
        load = Load(self.cluster, topic, partitions)
        self.addCleanup(load.abandon)
        return load

    def create(self, topic: str, partitions: int) -> None:
        def created() -> bool:
            admin = AdminClient({"bootstrap.servers": self.cluster.bootstrap, "log_level": 0})
            try:
                admin.create_topics([NewTopic(topic, partitions, 3)])[topic].result(60)
            except KafkaException as error:
                return error.args[0].name() == "TOPIC_ALREADY_EXISTS"
            return True

        eventually(f"{topic} created", created)

    def leaders(self, name: str, topic: str) -> dict[int, tuple[str, int]]:
        """Partition → (leader, its epoch), as the node `name` answers in one go;
        partitions without a leader are left out."""
        with WireClient(self.cluster.client_address(name)) as client:
            response = client.metadata([topic], create=False)
        ports = {broker["node_id"]: broker["port"] for broker in response["brokers"]}
        names = {self.cluster.client_address(node_name)[1]: node_name for node_name in self.cluster.names}
        rows = response["topics"][0]["partitions"]
        led = [row for row in rows if row["leader_id"] > 0]
        return {row["partition_index"]: (names[ports[row["leader_id"]]], row["leader_epoch"]) for row in led}

    def read(self, topic: str, partition: int, total: int) -> list[tuple[int, bytes]]:
        """All records of a partition, once `total` are there; more would be found too."""
        rows: list[tuple[int, bytes]] = []

        def complete() -> bool:
            with WireClient(self.cluster.client_address(self.cluster.leader_of(topic, partition))) as client:
                row = client.fetch(topic, partition, len(rows))
                rows.extend(row["values"])
            return len(rows) >= total and row["error_code"] == 0 and row["high_watermark"] == len(rows)

        eventually(f"{total} records in {topic}-{partition}", complete)
        return rows

    def check(self, topic: str, load: Load) -> None:
        """Assert that each sent record is stored once, in order, at its acknowledged offset."""
        for index, sent in enumerate(load.sent):
            self.assertEqual(self.read(topic, index, len(sent)), list(enumerate(sent)), f"{topic}-{index}")
            self.assertEqual(load.acked[index], dict(enumerate(sent)), f"{topic}-{index}")

    def replicas_agree(self, topic: str, partition: int, end: int) -> None:
        """Byte for byte up to `end`, on all three disks."""

        def agree() -> bool:
            replicas = [batches(self.cluster, name, topic, partition) for name in self.cluster.names]
            cut = [dict(takewhile(lambda row: row[0] < end, sorted(replica.items()))) for replica in replicas]
            last = max(cut[0], default=-1)
            complete = last >= 0 and read_header(cut[0][last]).end_offset >= end
            return complete and cut[1] == cut[0] and cut[2] == cut[0]

        eventually(f"byte-equal replicas of {topic}-{partition} up to {end}", agree)
