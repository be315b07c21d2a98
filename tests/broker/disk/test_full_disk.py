"""Disks that fill under real nodes: tmpfs of a fixed size (needs the right to mount, so root)."""

import contextlib
import os
import subprocess
from collections import Counter
from typing import Any

from confluent_kafka import Consumer, Producer, TopicPartition
from twisted.trial.unittest import SynchronousTestCase

from nebula.testing.processes import ProcessCluster, eventually
from nebula.testing.wireclient import WireClient
from tests.schemas.asking import NodePort
from tests.support.apis import Api
from tests.support.tools import need_root

TIER = "full"
NEEDS = ("root",)

SMALL, LARGE = "size=56m", "size=200m"
RECORD = 200_000


def take_the_rest(disk: str, path: str) -> None:
    """Fill a disk with a file. The node may write between the question how much is free and the taking."""

    def taken() -> bool:
        with open(path, "wb", buffering=0) as file, contextlib.suppress(OSError):
            os.posix_fallocate(file.fileno(), 0, os.statvfs(disk).f_bavail * os.statvfs(disk).f_frsize)
            return True
        return False

    eventually("the disk is full", taken)


class SmallDisks(SynchronousTestCase):
    """Nodes with a small disk each."""

    nodes, size = 3, SMALL

    def setUp(self) -> None:
        need_root("small disks")
        self.cluster = ProcessCluster(self.nodes)
        self.mounts: list[str] = []
        self.addCleanup(self.end)
        for name in self.cluster.names:
            path = self.cluster.data_dir(name)
            os.mkdir(path)
            self.mount(path, self.size)
        self.cluster.start()

    def mount(self, path: str, size: str) -> None:
        options = f"remount,{size}" if path in self.mounts else size
        subprocess.run(["mount", "-t", "tmpfs", "-o", options, "tmpfs", path], check=True, timeout=30)
        if path not in self.mounts:
            self.mounts.append(path)

    def end(self) -> None:
        self.cluster.close()
        for path in self.mounts:
            subprocess.run(["umount", path], check=True, timeout=30)


class NewTopicTests(SmallDisks):
    """One node."""

    nodes = 1

    def test_tmpfs_is_reported(self) -> None:
        """If this failed, nobody would learn that a reboot deletes the acknowledged records."""
        eventually("the warning", lambda: "is in memory (tmpfs or ramfs)" in self.cluster.log("n1"))
        with self.cluster.client() as client:
            report = client.report("cluster")
        self.assertEqual((report["verdict"]["status"], "tmpfs" in report["verdict"]["text"]), ("ok", True))
        self.assertIn("file_system", [each["kind"] for each in report["troubles"]])

    def test_topics_made_on_a_full_disk(self) -> None:
        """Broken: partitions whose files found no room have no leader until somebody starts the node again."""
        self.cluster.leader_of("before", 0)
        (disk,) = self.mounts
        other = os.path.join(disk, "other")
        take_the_rest(disk, other)
        topic = {"name": "t", "num_partitions": 30, "replication_factor": 1, "assignments": [], "configs": []}
        with WireClient(self.cluster.client_address("n1")) as client:
            client.call(Api.CreateTopics, 5, {"topics": [topic], "timeout_ms": 1000, "validate_only": False})
        eventually("the node finds its disk full", lambda: "NEB-1306" in self.cluster.log("n1"))
        os.unlink(other)
        for partition in range(30):
            self.cluster.leader_of("t", partition)

    def test_schema_on_a_full_disk(self) -> None:
        """If this failed, a registration would never be answered, nor any behind it, or an id would be given twice."""
        port, (disk,) = NodePort(self.cluster, "n1"), self.mounts
        self.assertEqual(port.register("before", "int").json["id"], 1)
        other = os.path.join(disk, "other")
        take_the_rest(disk, other)
        large = {"type": "fixed", "name": "Large", "size": 1, "doc": "x" * 700_000}
        first = port.register("first", large | {"size": 2})
        self.assertEqual(first.json["id"], 2, "the write that finds the disk full was accepted, and uses the reserve")
        refused = port.register("large", large)
        self.assertEqual((refused.status, "full" in refused.json["message"]), (503, True), refused)
        self.assertEqual(
            [port.register("before", "int").json["id"], port("GET", "/subjects").json], [1, ["before", "first"]]
        )
        os.unlink(other)
        self.assertEqual(eventually("room", lambda: port.register("large", large).json.get("id")), 3)
        self.assertEqual(port.register("after", "long").json["id"], 4)


class FullDiskTests(SmallDisks):
    """Three nodes, all of whose disks are full at about the same time."""

    def setUp(self) -> None:
        super().setUp()
        self.acked: list[bytes] = []
        self.failed: list[str] = []

    def publish(self, count: int, first: int, seconds: float = 5.0) -> None:
        """With idempotence, so that what was refused and taken later stands there once."""

        def delivered(error: Any, message: Any) -> None:
            if error is None:
                self.acked.append(message.value()[:12])
            else:
                self.failed.append(error.name())

        producer = Producer(
            {
                "bootstrap.servers": self.cluster.bootstrap,
                "message.timeout.ms": int(seconds * 1000),
                "linger.ms": 0,
                "enable.idempotence": True,
                "log_level": 0,
            }
        )
        for number in range(first, first + count):
            value = b"%012d" % number
            producer.produce("t", value + os.urandom(RECORD), partition=0, on_delivery=delivered)
        producer.flush(60)

    def read(self) -> Counter[bytes]:
        consumer = Consumer({"bootstrap.servers": self.cluster.bootstrap, "group.id": "g", "log_level": 0})
        self.addCleanup(consumer.close)
        _, end = consumer.get_watermark_offsets(TopicPartition("t", 0), 20)
        consumer.assign([TopicPartition("t", 0, 0)])
        seen: Counter[bytes] = Counter()
        while sum(seen.values()) < end:
            message = consumer.poll(20)
            assert message is not None and message.error() is None, message
            seen[(message.value() or b"")[:12]] += 1
        return seen

    def test_full_and_back(self) -> None:
        """Broken: a full disk ends the cluster, loses what was acknowledged, or needs an operator to start it again."""
        self.publish(20, 0, 60.0)
        self.assertEqual((len(self.acked), self.failed), (20, []))
        first = 20
        while not self.failed:
            self.publish(40, first)
            first += 40
        self.assertIn("NEB-1306", "".join(map(self.cluster.log, self.cluster.names)))
        self.assertEqual([p.poll() for p in self.cluster.processes.values()], [None] * 3)
        seen = self.read()  # reads go on
        self.assertEqual([value for value in self.acked if seen[value] != 1], [])
        for path in self.mounts:
            self.mount(path, LARGE)
        self.failed.clear()

        def again() -> bool:
            nonlocal first
            self.failed.clear()
            self.publish(5, first, 20.0)
            first += 5
            return not self.failed

        eventually("publishing goes on", again, 60.0)
        seen = self.read()
        self.assertEqual([value for value in self.acked if seen[value] != 1], [])
        self.assertEqual([count for count in seen.values() if count != 1], [])
        self.assertEqual([p.poll() for p in self.cluster.processes.values()], [None] * 3)
        eventually("every node has every partition", lambda: len({tuple(row) for row in self.contents()}) == 1)

    def contents(self) -> list[list[str]]:
        """The partitions' directories of every node, by name.
        What a majority has decided the third applies a moment later."""
        return [sorted(os.listdir(os.path.join(path, "partitions"))) for path in self.mounts]
