"""Ordinary clients on three real nodes, while the beginning of a log is deleted."""

import json
import os
import time
from typing import Any

from confluent_kafka import Consumer, KafkaError, TopicPartition
from confluent_kafka.admin import AdminClient
from kafka import KafkaConsumer
from kafka import TopicPartition as PythonPartition
from kafka.errors import OffsetOutOfRangeError
from twisted.trial.unittest import SynchronousTestCase

from nebula.records.record import build_batch
from nebula.testing.processes import eventually
from nebula.testing.wireclient import WireClient
from nebula.wire import errors
from tests.support.apis import Api
from tests.support.shared_clusters import fresh, produce_body, shared, wait_for_topic
from tests.system.interop.java_tools import tool

TIER = "full"
NEEDS = ("java",)
ALSO_TESTS = ("broker/upkeep",)

SETTINGS = {"RETENTION_CHECK": "0.3", "GROUP_INITIAL_DELAY": "0"}


class Base(SynchronousTestCase):
    """A topic of one partition for each test."""

    def setUp(self) -> None:
        self.cluster = shared(__name__, 3, SETTINGS)

    def create(self, **configs: str) -> str:
        topic = fresh("clean")
        rows = [{"name": key.replace("_", "."), "value": value} for key, value in configs.items()]
        wanted = {"name": topic, "num_partitions": 1, "replication_factor": 3, "assignments": [], "configs": rows}
        with WireClient(self.cluster.client_address("n1")) as client:
            response = client.call(
                Api.CreateTopics, 5, {"topics": [wanted], "timeout_ms": 5000, "validate_only": False}
            )
        self.assertEqual(response["topics"][0]["error_code"], 0, response)
        wait_for_topic(self.cluster, topic)
        return topic

    def leader(self, topic: str) -> WireClient:
        client = WireClient(self.cluster.client_address(self.cluster.leader_of(topic, 0)), 10)
        self.addCleanup(client.close)
        return client

    def fill(self, topic: str, count: int, size: int = 10) -> None:
        with WireClient(self.cluster.client_address(self.cluster.leader_of(topic, 0)), 10) as client:
            for number in range(count):
                record = b"k%d" % (number % 3), b"%d:" % number + b"x" * size
                row = client.produce(topic, 0, [record], int(time.time() * 1000))
                self.assertEqual(row["error_code"], 0, row)

    def delete(self, topic: str, offset: int, version: int = 2) -> dict[str, Any]:
        part = {"partition_index": 0, "offset": offset}
        body = {"topics": [{"name": topic, "partitions": [part]}], "timeout_ms": 10_000}
        return dict(self.leader(topic).call(Api.DeleteRecords, version, body)["topics"][0]["partitions"][0])

    def start_on(self, name: str, topic: str) -> int:
        """Return the durable log start of the replica on `name`, from its start file."""
        root = os.path.join(self.cluster.data_dir(name), "partitions")
        folder = next(f for f in os.listdir(root) if f.endswith(f"-{topic}-0"))
        with open(os.path.join(root, folder, "start"), "rb") as file:
            record = json.loads(file.read()[16:])
        return max(int(record["position"][1]), int(record["visible"]))

    def earliest(self, topic: str) -> int:
        with WireClient(self.cluster.client_address(self.cluster.leader_of(topic, 0)), 10) as client:
            return client.offset_at(topic, 0, -2)

    def confluent(self, **config: Any) -> Consumer:
        base = {"bootstrap.servers": self.cluster.bootstrap, "group.id": "unused", "enable.auto.commit": False}
        consumer = Consumer({**base, "log_level": 0, **config})
        self.addCleanup(consumer.close)
        return consumer


class DeleteRecordsTests(Base):
    """KIP-107."""

    def test_every_replica_follows(self) -> None:
        """If this fails, an answered deletion is undone by a fail-over, or followers keep the files indefinitely."""
        topic = self.create()
        self.fill(topic, 10)
        for version in (0, 1, 2):
            row = self.delete(topic, 3 + version, version)
            self.assertEqual((row["error_code"], row["low_watermark"]), (0, 3 + version))
        eventually(
            "all replicas begin at 5", lambda: all(self.start_on(name, topic) == 5 for name in self.cluster.names)
        )

    def test_bounds_and_errors(self) -> None:
        """If this failed, uncommitted records would be deleted,
        or tools would get a different error than from Kafka."""
        topic = self.create()
        self.fill(topic, 5)
        self.assertEqual(self.delete(topic, 6)["error_code"], errors.OFFSET_OUT_OF_RANGE)
        self.assertEqual(self.delete(topic, -2)["error_code"], errors.OFFSET_OUT_OF_RANGE)
        self.assertEqual(self.delete(topic, -1)["low_watermark"], 5)
        self.assertEqual(self.delete(topic, 2)["low_watermark"], 5)
        client = self.leader(topic)
        body = {"topics": [{"name": "nobody", "partitions": [{"partition_index": 0, "offset": 0}]}], "timeout_ms": 100}
        row = client.call(Api.DeleteRecords, 2, body)["topics"][0]["partitions"][0]
        self.assertEqual(row["error_code"], errors.UNKNOWN_TOPIC_OR_PARTITION)

    def test_responses_to_consumers(self) -> None:
        """If this fails, a consumer below the start waits indefinitely, or is sent what was deleted."""
        topic = self.create()
        self.fill(topic, 8)
        self.delete(topic, 5)
        client = self.leader(topic)
        row = client.fetch(topic, 0, 4)
        self.assertEqual(
            (row["error_code"], row["log_start_offset"], row["high_watermark"]), (errors.OFFSET_OUT_OF_RANGE, 5, 8)
        )
        self.assertEqual([offset for offset, _ in client.fetch(topic, 0, 5)["values"]], [5, 6, 7])
        self.fill(topic, 1)
        self.assertEqual(client.fetch(topic, 0, 8)["log_start_offset"], 5)

    def test_confluent(self) -> None:
        """If this fails, librdkafka's admin client cannot delete, or its consumer does not notice."""
        topic = self.create()
        self.fill(topic, 8)
        admin = AdminClient({"bootstrap.servers": self.cluster.bootstrap})
        (deleted,) = admin.delete_records([TopicPartition(topic, 0, 6)]).values()
        self.assertEqual(deleted.result(20).low_watermark, 6)
        consumer = self.confluent(**{"auto.offset.reset": "earliest"})
        self.assertEqual(consumer.get_watermark_offsets(TopicPartition(topic, 0), 10), (6, 8))
        consumer.assign([TopicPartition(topic, 0, 2)])
        message = consumer.poll(60)
        assert message is not None
        self.assertEqual((message.error(), message.offset()), (None, 6))
        strict = self.confluent(**{"auto.offset.reset": "error"})
        strict.assign([TopicPartition(topic, 0, 2)])
        refused: Any = strict.poll(20)
        assert refused is not None
        self.assertEqual(refused.error().code(), KafkaError._AUTO_OFFSET_RESET)

    def test_kafka_python(self) -> None:
        """If this fails, kafka-python's consumer does not begin where the log does."""
        topic = self.create()
        self.fill(topic, 8)
        self.delete(topic, 6)
        tp = PythonPartition(topic, 0)
        consumer = KafkaConsumer(bootstrap_servers=self.cluster.bootstrap, auto_offset_reset="earliest", group_id=None)
        self.addCleanup(consumer.close)
        consumer.assign([tp])
        self.assertEqual(consumer.beginning_offsets([tp]), {tp: 6})
        consumer.seek(tp, 1)
        polled = consumer.poll(20_000)
        self.assertEqual([row.offset for row in polled[tp]], [6, 7])
        strict = KafkaConsumer(bootstrap_servers=self.cluster.bootstrap, auto_offset_reset="none", group_id=None)
        self.addCleanup(strict.close)
        strict.assign([tp])
        strict.seek(tp, 1)
        with self.assertRaises(OffsetOutOfRangeError):
            for _ in range(20):
                strict.poll(1000)

    def test_java_tool(self) -> None:
        """If this fails, kafka-delete-records.sh fails, or says another low watermark."""
        topic = self.create()
        self.fill(topic, 8)
        path = os.path.join(self.cluster.directory, f"{topic}.json")
        with open(path, "w") as file:
            json.dump({"partitions": [{"topic": topic, "partition": 0, "offset": 4}], "version": 1}, file)
        connect_flags = ("--bootstrap-server", self.cluster.bootstrap)
        out, _ = tool("DeleteRecordsCommand", *connect_flags, "--offset-json-file", path, alone=True)
        self.assertIn(f"partition: {topic}-0\tlow_watermark: 4", out.decode())
        out, _ = tool("GetOffsetShell", *connect_flags, "--topic", topic, "--time", "-2", alone=True)
        self.assertIn(f"{topic}:0:4", out.decode())


class RetentionTests(Base):
    """Segments of a few records, and rounds three times a second."""

    def test_by_bytes_on_every_replica(self) -> None:
        """If this fails, disks fill up, on the leader or on those that follow."""
        topic = self.create(segment_bytes="1024", retention_bytes="3000")
        self.fill(topic, 60, 200)
        eventually("the leader deletes", lambda: self.earliest(topic) > 30)
        self.assertLess(self.earliest(topic), 60)
        eventually(
            "the others follow",
            lambda: {self.start_on(name, topic) for name in self.cluster.names} == {self.earliest(topic)},
        )

    def test_by_time_the_last_records_too(self) -> None:
        """If this fails, a quiet topic keeps its last records indefinitely."""
        topic = self.create(retention_ms="500")
        self.fill(topic, 5)
        eventually("all is deleted", lambda: self.earliest(topic) == 5)
        self.fill(topic, 1)
        self.assertEqual(self.earliest(topic), 5)

    def test_segments_end_by_their_age(self) -> None:
        """If this fails, `segment.ms` has no effect: a quiet topic's records stay in one file,
        which never can be deleted."""
        topic = self.create(segment_ms="300")

        def rolled() -> bool:
            self.fill(topic, 1)
            return all(self.segments_on(name, topic) > 2 for name in self.cluster.names)

        eventually("three files of a few records on every replica", rolled)

    def segments_on(self, name: str, topic: str) -> int:
        root = os.path.join(self.cluster.data_dir(name), "partitions")
        # None at first on the third node.
        folders = [folder for folder in os.listdir(root) if folder.endswith(f"-{topic}-0")]
        return sum(file.endswith(".log") for folder in folders for file in os.listdir(os.path.join(root, folder)))

    def test_by_number_of_segments(self) -> None:
        """If this fails, `nebula.retention.segments` has no effect."""
        topic = self.create(segment_bytes="1024", nebula_retention_segments="2")
        self.fill(topic, 40, 200)
        eventually("segments go", lambda: self.earliest(topic) > 25)

    def test_a_live_group_is_waited_for(self) -> None:
        """If this fails, a group that lags loses what it has not read, whichever node coordinates it."""
        topic = self.create(segment_bytes="1024", retention_bytes="1100")
        free = self.create(segment_bytes="1024", retention_bytes="1100", nebula_retention_groups="false")
        group = fresh("slow")
        consumer = self.confluent(**{"group.id": group, "auto.offset.reset": "earliest"})
        for name in (topic, free):
            self.fill(name, 4, 200)
            consumer.commit(offsets=[TopicPartition(name, 0, 3)], asynchronous=False)
            self.fill(name, 40, 200)
        eventually("the other topic is deleted from", lambda: self.earliest(free) > 30)
        self.assertLessEqual(self.earliest(topic), 3)
        consumer.commit(offsets=[TopicPartition(topic, 0, 44)], asynchronous=False)
        eventually("and goes once it is consumed", lambda: self.earliest(topic) > 30)

    def test_records_that_all_groups_consumed_are_deleted(self) -> None:
        """If this fails, a queue keeps what all its groups have done with."""
        topic = self.create(segment_bytes="1024", nebula_retention_consumed="true")
        self.fill(topic, 40, 200)
        for group, offset in ((fresh("slow"), 20), (fresh("fast"), 38)):  # alone, the fast one would decide
            consumer = self.confluent(**{"group.id": group})
            consumer.commit(offsets=[TopicPartition(topic, 0, offset)], asynchronous=False)
        eventually("the consumed goes", lambda: self.earliest(topic) > 10)
        self.assertLessEqual(self.earliest(topic), 20)


class CompactionTests(Base):
    """Compacted topics, and the clients' handling of their gaps."""

    def compacted(self, **configs: str) -> str:
        """A topic with three keys, compacted on every replica; offsets 0 to 60."""
        topic = self.create(cleanup_policy="compact", segment_bytes="1024", min_cleanable_dirty_ratio="0.01", **configs)
        self.fill(topic, 60, 100)
        eventually(
            "every replica is compacted", lambda: max(self.bytes_on(n, topic) for n in self.cluster.names) < 7000
        )
        return topic

    def bytes_on(self, name: str, topic: str) -> int:
        """Return the bytes in the segments of the replica on `name`."""
        root = os.path.join(self.cluster.data_dir(name), "partitions")
        folder = os.path.join(root, next(f for f in os.listdir(root) if f.endswith(f"-{topic}-0")))
        total = 0
        for file in os.listdir(folder):
            if file.endswith(".log"):
                with open(os.path.join(folder, file), "rb") as segment:
                    total += len(segment.read().rstrip(b"\0"))
        return total

    def expect(self, rows: list[tuple[int, bytes]]) -> None:
        """Rows of (offset, key): all keys, in order, with the last record among them, and not all that were written."""
        offsets = [offset for offset, _ in rows]
        self.assertEqual(offsets, sorted(set(offsets)))
        self.assertEqual({key for _, key in rows}, {b"k0", b"k1", b"k2"})
        self.assertEqual(offsets[-1], 59)
        self.assertLess(len(rows), 40)

    def test_confluent(self) -> None:
        """If this fails, librdkafka stalls at a gap, or is given replaced records (gotcha 20)."""
        topic = self.compacted()
        consumer = self.confluent(**{"auto.offset.reset": "earliest", "enable.partition.eof": True})
        consumer.assign([TopicPartition(topic, 0, 0)])
        rows: list[tuple[Any, Any]] = []
        message: Any
        while (message := consumer.poll(60)) is not None and message.error() is None:
            rows.append((message.offset(), message.key()))
        assert message is not None
        self.assertEqual(message.error().code(), KafkaError._PARTITION_EOF)
        self.expect(rows)
        for offset in range(0, 60, 7):
            consumer.assign([TopicPartition(topic, 0, offset)])
            message = consumer.poll(60)
            assert message is not None
            self.assertIsNone(message.error(), f"from {offset}: {message.error()}")
            self.assertGreaterEqual(message.offset(), offset)

    def test_kafka_python(self) -> None:
        """If this fails, kafka-python stalls at a gap, or is given replaced records."""
        topic = self.compacted()
        tp = PythonPartition(topic, 0)
        consumer = KafkaConsumer(
            bootstrap_servers=self.cluster.bootstrap,
            auto_offset_reset="earliest",
            group_id=None,
            consumer_timeout_ms=60_000,
        )
        self.addCleanup(consumer.close)
        consumer.assign([tp])
        rows = []
        for record in consumer:
            rows.append((record.offset, record.key))
            if record.offset == 59:
                break
        self.expect(rows)

    def test_java(self) -> None:
        """If this fails, the Java consumer stalls at a gap, or is given replaced records."""
        topic = self.compacted()
        connect_flags = ("--bootstrap-server", self.cluster.bootstrap)
        flags = ("--topic", topic, "--partition", "0", "--offset", "0", "--timeout-ms", "10000")
        properties = ("print.key=true", "print.offset=true", "print.value=false")
        shown = [part for prop in properties for part in ("--formatter-property", prop)]
        out, _stderr = tool("consumer.ConsoleConsumer", *connect_flags, *flags, *shown)
        rows = [line.split(b"\t") for line in out.splitlines() if line.startswith(b"Offset:")]
        self.expect([(int(offset.split(b":")[1]), key) for offset, key in rows])

    def test_deletions(self) -> None:
        """If this fails, a deleted key stays indefinitely, or comes back on the replica that leads next."""
        topic = self.compacted(delete_retention_ms="100")
        with WireClient(self.cluster.client_address(self.cluster.leader_of(topic, 0)), 10) as client:
            client.produce(topic, 0, [(b"k0", None)], int(time.time() * 1000))

        def gone() -> bool:
            self.fill(topic, 3, 300)
            with WireClient(self.cluster.client_address(self.cluster.leader_of(topic, 0)), 10) as client:
                client.produce(topic, 0, [(b"k0", None)], int(time.time() * 1000))
                offset, values = 0, []
                while found := client.fetch(topic, 0, offset)["values"]:
                    values += found
                    offset = found[-1][0] + 1
            return len(values) < 25

        eventually("few records are left", gone)

    def test_nothing_waits_for_longer_than_it_may(self) -> None:
        """If this fails, `max.compaction.lag.ms` has no effect:
        a quiet topic's replaced records stay in its active segment."""
        topic = self.create(cleanup_policy="compact", min_cleanable_dirty_ratio="1", max_compaction_lag_ms="500")
        for _ in range(2):  # the second time a part is clean already, and the ratio will never be reached
            self.fill(topic, 20, 1000)
            eventually(
                "every replica is compacted", lambda: max(self.bytes_on(n, topic) for n in self.cluster.names) < 7000
            )

    def test_keys_are_needed(self) -> None:
        """If this fails, a compacted topic fills with records that nothing can replace (gotcha 23)."""
        topic = self.create(cleanup_policy="compact")
        batch = build_batch([(b"a", b"1", (), 0), (None, b"2", (), 0), (None, b"3", (), 0)])
        row = self.leader(topic).call(Api.Produce, 9, produce_body(batch, topic))["responses"][0][
            "partition_responses"
        ][0]
        self.assertEqual(row["error_code"], errors.INVALID_RECORD)
        self.assertEqual([error["batch_index"] for error in row["record_errors"]], [1, 2])

    def test_delete_records_needs_the_policy(self) -> None:
        """If this fails, a compacted topic loses keys by DeleteRecords, which Kafka refuses."""
        self.assertEqual(self.delete(self.create(cleanup_policy="compact"), 0)["error_code"], errors.POLICY_VIOLATION)
        both = self.create(cleanup_policy="compact,delete")
        self.fill(both, 5)
        self.assertEqual(self.delete(both, 3)["low_watermark"], 3)
