"""Kafka's Java clients, through Kafka's own command line tools, against real nodes."""

import json
import re

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing.processes import eventually
from tests.support.shared_clusters import end_offset, fresh, is_gone, shared, stored, wait_for_topic
from tests.system.interop.java_tools import tool

TIER = "gate"
NEEDS = ("java",)


class Base(SynchronousTestCase):
    """Kafka's tools, configured with the cluster's address."""

    size = 3

    def setUp(self) -> None:
        self.cluster = shared(__name__, self.size)
        self.at = ("--bootstrap-server", self.cluster.bootstrap)

    def topics(self, *arguments: str, expect: int = 0) -> str:
        out, output = tool("TopicCommand", *self.at, *arguments, expect=expect)
        return out.decode() + output

    def read(self, topic: str, offset: str, number: int, *extra: str) -> list[bytes]:
        """`number` records of partition 0, by assignment."""
        flags = ("--topic", topic, "--partition", "0", "--offset", offset, "--max-messages", str(number))
        out, _stderr = tool("consumer.ConsoleConsumer", *self.at, *flags, "--timeout-ms", "20000", *extra)
        return out.splitlines()


class TopicTests(Base):
    """kafka-topics.sh."""

    def test_a_topic_s_life(self) -> None:
        """If this failed, Kafka's administrators could not use what they know."""
        topic = fresh("life")
        self.topics("--create", "--topic", topic, "--partitions", "4", "--replication-factor", "3")
        wait_for_topic(self.cluster, topic)
        for index in range(4):
            self.cluster.leader_of(topic, index)
        output = self.topics("--describe", "--topic", topic)
        self.assertIn("PartitionCount: 4\tReplicationFactor: 3", output)
        rows = re.findall(r"Partition: (\d+)\tLeader: \d+\tReplicas: (\S+)", output)
        self.assertEqual(
            [(int(index), len(replicas.split(","))) for index, replicas in rows], [(i, 3) for i in range(4)]
        )
        self.assertIn(topic, self.topics("--list").split())
        self.assertIn("already exists", self.topics("--create", "--topic", topic, expect=1))
        self.topics("--delete", "--topic", topic)
        eventually(f"{topic} gone", lambda: is_gone(self.cluster, topic))

    def test_refusals(self) -> None:
        """If this failed, a topic that cannot be would be made, or the reason would not reach the operator."""
        self.assertIn("Topic name is invalid", self.topics("--create", "--topic", "a/b", expect=1))
        many = ("--create", "--topic", fresh("many"), "--replication-factor", "4")
        self.assertIn("larger than available brokers", self.topics(*many, expect=1))


class RecordTests(Base):
    """The console tools, and the two that count."""

    def produce(self, topic: str, lines: bytes, *extra: str) -> None:
        tool("ConsoleProducer", *self.at, "--topic", topic, *extra, given=lines)

    def test_console(self) -> None:
        """If this failed, a record typed on one side would not come out on the other, or positions would be off."""
        topic = fresh("console")
        self.topics("--create", "--topic", topic, "--partitions", "1")
        self.produce(topic, b"".join(b"%d\n" % i for i in range(20)))
        self.assertEqual(self.read(topic, "earliest", 20), [b"%d" % i for i in range(20)])
        self.assertEqual(self.read(topic, "7", 3), [b"7", b"8", b"9"])

    def test_codecs_keys_headers_nulls(self) -> None:
        """If this failed, a codec or a part of a record would not survive the Java client's way of writing it."""
        properties = ("parse.key=true", "key.separator=:", "parse.headers=true", "null.marker=NULL")
        options = [part for prop in properties for part in ("--reader-property", prop)]
        shown = ("print.key=true", "print.headers=true", "print.offset=true")
        flags = [part for prop in shown for part in ("--formatter-property", prop)]
        for codec, number in {"gzip": 1, "snappy": 2, "lz4": 3, "zstd": 4}.items():
            topic = fresh(codec)
            self.topics("--create", "--topic", topic, "--partitions", "1")
            self.produce(topic, b"h:1\tk:v\nh:2\tk2:NULL\n", "--compression-codec", codec, *options)
            expected = [b"Offset:0\th:1\tk\tv", b"Offset:1\th:2\tk2\tnull"]
            self.assertEqual(self.read(topic, "earliest", 2, *flags), expected, codec)
            self.assertEqual({header.codec for header in stored(self.cluster, topic)}, {number}, codec)

    def test_a_new_topic(self) -> None:
        """If this failed, the Java producer's default config (idempotent, acks=all) would not work on a new topic."""
        self.produce("alerts", b"one\n")
        partitions = range(self.topics("--describe", "--topic", "alerts").count("\tPartition: "))
        self.assertEqual(sum(end_offset(self.cluster, "alerts", index) for index in partitions), 1)

    def test_verifiable_producer(self) -> None:
        """If this failed, the tool of Kafka's own system tests would see records fail."""
        topic = fresh("verifiable")
        out, _stderr = tool(
            "VerifiableProducer", *self.at, "--topic", topic, "--max-messages", "2000", "--acks", "-1", alone=True
        )
        events = [json.loads(line) for line in out.splitlines() if line.startswith(b"{")]
        summary = next(event for event in events if event["name"] == "tool_data")
        self.assertEqual((summary["sent"], summary["acked"]), (2000, 2000))
        acked = {(e["partition"], e["offset"]) for e in events if e["name"] == "producer_send_success"}
        self.assertEqual(len(acked), 2000)

    def test_performance_tool(self) -> None:
        """If this failed, nobody could measure Nebula against Kafka with Kafka's tool."""
        topic = fresh("perf")
        self.topics("--create", "--topic", topic, "--partitions", "1")
        load = ("--num-records", "20000", "--record-size", "100", "--throughput", "-1")
        out, _stderr = tool("ProducerPerformance", *self.at, "--topic", topic, *load)
        self.assertIn(b"20000 records sent", out)
        self.assertEqual(end_offset(self.cluster, topic), 20000)

    def test_transactions(self) -> None:
        """If this failed, Java's producer could not write in transactions,
        or readers of committed records would miss some."""
        topic, name = fresh("tx"), fresh("id")
        self.topics("--create", "--topic", topic, "--partitions", "1")
        load = ("--num-records", "2000", "--record-size", "10", "--throughput", "-1", "--transactional-id", name)
        tool("ProducerPerformance", *self.at, "--topic", topic, *load, "--transaction-duration-ms", "20")
        committed = self.read(topic, "earliest", 2000, "--isolation-level", "read_committed")
        self.assertEqual(len(committed), 2000)
        out, _stderr = tool("TransactionsCommand", *self.at, "describe", "--transactional-id", name)
        self.assertRegex(out.decode(), rf"{name}.*CompleteCommit")

    def test_offsets_by_time(self) -> None:
        """If this failed, kafka-get-offsets would tell another end than the log has."""
        topic = fresh("offsets")
        self.topics("--create", "--topic", topic, "--partitions", "1")
        self.produce(topic, b"a\nb\nc\n")
        for time, expected in (("earliest", 0), ("latest", 3), ("0", 0), ("max-timestamp", None)):
            out, _stderr = tool("GetOffsetShell", *self.at, "--topic", topic, "--time", time)
            name, index, offset = out.decode().strip().rsplit(":", 2)
            self.assertEqual((name, index), (topic, "0"))
            self.assertIn(int(offset), range(3) if expected is None else [expected], time)

    def test_oversize_is_refused(self) -> None:
        """If this failed, a record above max.message.bytes would be stored."""
        topic = fresh("oversize")
        self.topics("--create", "--topic", topic, "--partitions", "1")
        wide = ("--command-property", "max.request.size=3000000")
        load = ("--num-records", "1", "--record-size", "2000000", "--throughput", "-1")
        out, output = tool("ProducerPerformance", *self.at, "--topic", topic, *load, *wide, expect=None)
        self.assertIn("RecordTooLargeException", out.decode() + output)
        self.assertEqual(end_offset(self.cluster, topic), 0)


class SingleNodeTests(Base):
    """A cluster of one, as on a developer's machine."""

    size = 1

    def test_console(self) -> None:
        """If this failed, Kafka's quick start would not work on one node."""
        topic = fresh("one")
        self.topics("--create", "--topic", topic, "--partitions", "1")
        tool("ConsoleProducer", *self.at, "--topic", topic, given=b"hello\n")
        flags = ("--topic", topic, "--from-beginning", "--max-messages", "1", "--timeout-ms", "20000")
        self.assertEqual(tool("consumer.ConsoleConsumer", *self.at, *flags, alone=True)[0], b"hello\n")
