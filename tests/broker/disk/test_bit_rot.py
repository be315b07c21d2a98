"""Bit rot under real nodes: told from a torn tail, repaired by the leader, and nothing acknowledged is lost."""

import os
import subprocess
import sys
from glob import glob
from pathlib import Path
from typing import Any

from confluent_kafka import Consumer, Producer, TopicPartition
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.disk.files import RealDisk
from nebula.client import NebulaClient
from nebula.model import START
from nebula.storage.durability import read_mark
from nebula.storage.layout import NodeLayout
from nebula.storage.segment import FoundBatch, walk
from nebula.testing.processes import ProcessCluster, eventually
from tests.cli.running import SCRIPT

TIER = "full"


class BitRotTests(SynchronousTestCase):
    """Three nodes; some segments were filled, so the next ones have reserved space."""

    def setUp(self) -> None:
        self.cluster = ProcessCluster(3)
        self.addCleanup(self.cluster.close)
        self.cluster.start()
        self.acked: list[bytes] = []
        self.publish(130)

    def publish(self, count: int, size: int = 200_000) -> None:
        def delivered(error: Any, message: Any) -> None:
            self.assertIsNone(error)
            self.acked.append(message.value()[:8])

        producer = Producer(
            {"bootstrap.servers": self.cluster.bootstrap, "linger.ms": 0, "enable.idempotence": True, "log_level": 0}
        )
        first = len(self.acked)
        for number in range(first, first + count):
            producer.produce("t", b"%08d" % number + os.urandom(size), partition=0, on_delivery=delivered)
        self.assertEqual(producer.flush(60), 0)

    def read(self, topic: str = "t", count: int = 0) -> list[bytes]:
        """The first `count` records, or as many as were acknowledged."""
        consumer = Consumer({"bootstrap.servers": self.cluster.bootstrap, "group.id": "g", "log_level": 0})
        self.addCleanup(consumer.close)
        consumer.assign([TopicPartition(topic, 0, 0)])
        found: list[bytes] = []
        while len(found) < (count or len(self.acked)):
            message = consumer.poll(20)
            assert message is not None and message.error() is None, message
            found.append((message.value() or b"")[:8])
        return found

    def directory(self, name: str) -> str:
        return glob(os.path.join(self.cluster.data_dir(name), "partitions", "*-t-0"))[0]

    def last_batch(self, name: str) -> tuple[str, FoundBatch]:
        """The newest segment's file, and where its last batch lies."""
        path = sorted(glob(f"{self.directory(name)}/*.log"))[-1]
        file = RealDisk().open(path)
        term, offset = map(int, os.path.basename(path)[:-4].split("-")[1:])
        batches = list(walk(file, 0, START._replace(term=term, offset=offset), file.size(), check=True))
        file.close()
        return path, batches[-1]

    def flip(self, path: str) -> None:
        """Flip a bit in the middle of a record."""
        with open(path, "r+b") as file:
            file.seek(1_000_000)
            byte = file.read(1)
            file.seek(-1, os.SEEK_CUR)
            file.write(bytes([byte[0] ^ 1]))

    def content(self, name: str) -> list[tuple[str, int]]:
        return [
            (os.path.basename(path), os.path.getsize(path)) for path in sorted(glob(f"{self.directory(name)}/*.log"))
        ]

    def test_the_last_batch_of_a_follower(self) -> None:
        """Broken: rot in what was synced last is cut as a torn tail, and the node helps to elect who lacks it."""
        self.publish(1, 400_000)  # large enough to bypass the journal, whose replay would undo the corruption
        leader = self.cluster.leader_of("t", 0)
        victim = next(name for name in self.cluster.names if name != leader)
        marks, group = (
            Path(NodeLayout(self.cluster.data_dir(victim)).marks),
            int(Path(self.directory(victim)).name.split("-")[0]),
        )

        def marked() -> bool:
            mark = read_mark(lambda size, at: marks.read_bytes()[at : at + size], group)
            return mark is not None and mark[1].offset == len(self.acked)

        eventually("the follower has noted what it has synced", marked)
        self.cluster.kill(victim)
        path, last = self.last_batch(victim)
        with open(path, "r+b") as file:
            file.seek(last.at + last.header.size - 5)
            byte = file.read(1)
            file.seek(-1, os.SEEK_CUR)
            file.write(bytes([byte[0] ^ 1]))
        self.cluster.restart(victim)
        self.assertIn("NEB-1303", self.cluster.log(victim))
        quarantine = os.path.join(self.directory(victim), "quarantine")
        eventually("the repair", lambda: not os.path.exists(quarantine))
        _, again = self.last_batch(victim)
        self.assertEqual(again.end, last.end)
        self.publish(5)
        self.cluster.kill(leader)
        self.publish(5)
        self.assertEqual(self.read(), self.acked)

    def test_a_leader_whose_disk_rots_while_it_runs(self) -> None:
        """If this failed, a bit that flips on a leader's disk would end its node,
        or leave the partition with a replica less until somebody restarts it."""
        leader = self.cluster.leader_of("t", 0)
        self.flip(sorted(glob(f"{self.directory(leader)}/*.log"))[1])
        self.assertEqual(self.read(), self.acked)
        self.publish(5)
        eventually("the repair", lambda: "bit rot on this node's disk" in self.cluster.log(leader))
        quarantine = os.path.join(self.directory(leader), "quarantine")
        eventually("what the others sent", lambda: not os.path.exists(quarantine))
        self.assertIsNone(self.cluster.processes[leader].poll())
        self.cluster.kill(next(name for name in self.cluster.names if name != leader))
        self.publish(5)
        self.assertEqual(self.read(), self.acked)

    def test_the_same_batch_on_all_disks(self) -> None:
        """If this failed, one byte that is bad on all replicas would take the good records behind it with it,
        or be passed over in silence (scenario 7)."""
        names = self.cluster.names
        eventually("all on all disks", lambda: {self.last_batch(name)[1].end.offset for name in names} == {130})
        for name in names:
            self.flip(sorted(glob(f"{self.directory(name)}/*.log"))[1])
        consumer = Consumer({"bootstrap.servers": self.cluster.bootstrap, "group.id": "g", "log_level": 0})
        self.addCleanup(consumer.close)
        consumer.assign([TopicPartition("t", 0, 0)])

        def all_have_told() -> bool:
            consumer.poll(0.1)
            return all("NEB-1303" in self.cluster.log(name) for name in names)

        eventually("word of the damage", all_have_told, 60)
        self.assertEqual([self.cluster.processes[name].poll() for name in names], [None] * 3)
        data, brokers = self.cluster.data_dir("n1"), self.cluster.bootstrap
        command = ["log", "rescue", data, "-t", "t", "--to", "rescued", "--yes", "-b", brokers]
        done = subprocess.run([sys.executable, "-c", SCRIPT, *command], capture_output=True, text=True, timeout=90)
        # The node runs, so its journal is empty only just after a checkpoint. The consumers may have committed.
        optional = ("journal is not empty", "do not get a position")
        result, *failure = (line for line in done.stderr.splitlines() if not any(each in line for each in optional))
        self.assertIn("t-0 (this replica is corrupt or incomplete", " ".join(failure))
        self.assertRegex(result, "^[0-9]+ records of 3 partitions published")
        found = self.read("rescued", int(result.split()[0]))
        missing = [number for number, value in enumerate(self.acked) if value not in set(found)]
        self.assertIn(len(missing), range(1, 20))  # one batch
        self.assertEqual(missing, list(range(missing[0], missing[-1] + 1)))

    def test_the_only_replica(self) -> None:
        """If this failed, a consumer would get a corrupt record that no replica can repair,
        or `doctor` would not report it."""
        brokers = self.cluster.bootstrap
        with NebulaClient(brokers) as client:
            client.create_topic("lone", partitions=1, replicas=1)
        producer = Producer({"bootstrap.servers": brokers, "log_level": 0})
        for value in b"intact", b"amount=1000":
            producer.produce("lone", value)
            self.assertEqual(producer.flush(30), 0)
        leader = self.cluster.leader_of("lone", 0)
        (path,) = Path(self.cluster.data_dir(leader)).glob("partitions/*-lone-0/*.log")
        with open(path, "r+b") as file:
            file.seek(path.read_bytes().index(b"1000"))
            file.write(b"9")
        consumer = Consumer({"bootstrap.servers": brokers, "group.id": "g", "log_level": 0})
        self.addCleanup(consumer.close)
        consumer.assign([TopicPartition("lone", 0, 0)])
        values: list[bytes | None] = []

        def is_reported() -> bool:
            values.extend(message.value() for message in consumer.consume(10, 0.2) if message.error() is None)
            return bool(values) and "NEB-1303" in self.cluster.log(leader)

        eventually("the corruption is found", is_reported)
        self.assertEqual(values, [b"intact"])
        done = subprocess.run(
            [sys.executable, "-c", SCRIPT, "doctor", "-b", brokers], capture_output=True, text=True, timeout=90
        )
        self.assertIn(f"The replica of lone-0 on {leader} is corrupt", " ".join(done.stdout.split()))
        self.assertNotEqual(done.returncode, 0)

    def test_everybody_killed(self) -> None:
        """Broken: reserved space, its zeros and old marks make a start cut, or quarantine, what was acknowledged."""
        for _ in range(2):
            for name in self.cluster.names:
                self.cluster.kill(name)
            for name in self.cluster.names:
                self.cluster.spawn(name)
            for name in self.cluster.names:
                self.cluster.wait_ready(name)
            self.publish(60)
            self.assertEqual(self.read(), self.acked)
        self.assertNotIn("NEB-1303", "".join(map(self.cluster.log, self.cluster.names)))
