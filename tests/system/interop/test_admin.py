"""The admin APIs, through each Python client and as raw requests, on three nodes and a fourth."""

from pathlib import Path
from typing import Any

from confluent_kafka import ElectionType, TopicCollection, TopicPartition
from confluent_kafka.admin import (
    AdminClient,
    ConfigResource,
    NewPartitions,
    NewTopic,
    ResourceType,
)
from twisted.trial.unittest import SynchronousTestCase

from nebula.records.batch import walk
from nebula.testing.processes import eventually
from nebula.testing.wireclient import WireClient
from tests.support.apis import Api
from tests.support.shared_clusters import fresh, shared, wait_for_topic
from tests.system.interop.cases.configs import DELETE, SET, edits
from tests.system.interop.cases.placement import elected, moved, quorum

TIER = "full"

TOPIC, BROKER = 2, 4


class Base(SynchronousTestCase):
    """Four nodes: a replica has somewhere to go."""

    def setUp(self) -> None:
        self.cluster = shared(__name__, 4)

    def call(self, api_key: int, version: int, body: dict[str, Any], at: str = "n1") -> dict[str, Any]:
        with WireClient(self.cluster.client_address(at), 20) as client:
            return client.call(api_key, version, body)

    def made(self, prefix: str, partitions: int = 1, replicas: int = 3, **configs: str) -> str:
        """A topic that every node knows."""
        name = fresh(prefix)
        rows = [{"name": key.replace("_", "."), "value": value} for key, value in configs.items()]
        row = {"name": name, "num_partitions": partitions, "replication_factor": replicas, "assignments": []}
        response = self.call(
            Api.CreateTopics, 5, {"topics": [{**row, "configs": rows}], "timeout_ms": 9000, "validate_only": False}
        )
        self.assertEqual(response["topics"][0]["error_code"], 0, response)
        wait_for_topic(self.cluster, name)
        return name

    def produced(self, topic: str, *values: bytes, partition: int = 0, **options: int) -> int:
        """The error code of publishing one batch at the leader."""
        leader = self.cluster.leader_of(topic, partition)
        with WireClient(self.cluster.client_address(leader)) as client:
            return int(client.produce(topic, partition, [(b"k", value) for value in values], **options)["error_code"])

    def folders(self, node: str, partition: str) -> list[Path]:
        """A node's directory of one partition; none if it holds no replica."""
        return list((Path(self.cluster.data_dir(node)) / "partitions").glob(f"*-{partition}"))

    def row(self, topic: str, partition: int = 0, at: str = "n1") -> dict[str, Any]:
        """The partition's row of Metadata."""
        with WireClient(self.cluster.client_address(at)) as client:
            rows = client.metadata([topic])["topics"][0]["partitions"]
        return dict(next(row for row in rows if row["partition_index"] == partition))


class LiveConfigTests(Base):
    """A changed config is in force without a restart."""

    def edit(self, topic: str, *rows: tuple[str, int, str | None], at: str = "n1") -> None:
        code = self.call(Api.IncrementalAlterConfigs, 1, edits(topic, *rows), at)["responses"][0]["error_code"]
        self.assertEqual(code, 0)

    def test_max_message_bytes(self) -> None:
        """If this failed, a limit would hold only for topics made after it was set."""
        topic = self.made("sized")
        self.assertEqual(self.produced(topic, bytes(5000)), 0)
        self.edit(topic, ("max.message.bytes", SET, "1000"), at="n2")
        eventually("too large", lambda: self.produced(topic, bytes(5000)) == 10)
        self.edit(topic, ("max.message.bytes", DELETE, None), at="n3")
        eventually("allowed again", lambda: self.produced(topic, bytes(5000)) == 0)

    def test_min_insync_replicas(self) -> None:
        """If this failed, a topic that asks for all its replicas, or for more than it has, would take no publish."""
        topic = self.made("insync")
        for value in ("3", "4"):
            self.edit(topic, ("min.insync.replicas", SET, value))
            eventually("on all three", lambda: self.produced(topic, b"v") == 0)

    def test_timestamp_type(self) -> None:
        """If this failed, consumers would keep seeing producers' times."""
        topic = self.made("stamped")
        self.edit(topic, ("message.timestamp.type", SET, "LogAppendTime"))

        def stamped() -> bool:
            self.produced(topic, b"v")
            with WireClient(self.cluster.client_address(self.cluster.leader_of(topic, 0))) as client:
                headers = [header for _at, header in walk(client.fetch(topic, 0, 0)["records"])]
            return bool(headers[-1].attributes & 8)

        eventually("the broker's time", stamped)

    def test_compression(self) -> None:
        """If this failed, compression.type would be a word without effect."""
        topic = self.made("packed", compression_type="zstd")
        self.assertEqual(self.produced(topic, *[b"the same " * 50] * 20, codec=1), 0)
        with WireClient(self.cluster.client_address(self.cluster.leader_of(topic, 0))) as client:
            row = client.fetch(topic, 0, 0)
        self.assertEqual([header.codec for _at, header in walk(row["records"])], [4])
        self.assertEqual(row["values"], [(i, b"the same " * 50) for i in range(20)])

    def test_segment_bytes_on_every_replica(self) -> None:
        """If this failed, replicas would roll by the size of the day they were opened."""
        topic = self.made("rolled")
        self.edit(topic, ("segment.bytes", SET, "4096"))

        def rolled() -> bool:
            self.assertEqual(
                self.produced(topic, bytes(1000)), 0
            )  # a replica learns of the edit a moment after its answer
            return all(self.segments(name, topic) >= 3 for name in self.cluster.names if self.segments(name, topic))

        eventually("several segments on each node that has any", rolled)

    def segments(self, name: str, topic: str) -> int:
        folder = next(iter(self.folders(name, f"{topic}-0")), None)
        return len(list(folder.glob("*.log"))) if folder is not None else 0

    def test_cluster_default(self) -> None:
        """If this failed, a default for all topics would reach no topic, or stay when it is taken away."""
        topic = self.made("default")
        body = edits("", ("message.max.bytes", SET, "2000"), kind=BROKER)
        self.assertEqual(self.call(Api.IncrementalAlterConfigs, 1, body)["responses"][0]["error_code"], 0)
        try:
            eventually("too large", lambda: self.produced(topic, bytes(5000)) == 10)
            resource = {"resource_type": TOPIC, "resource_name": topic, "configuration_keys": ["max.message.bytes"]}
            described = self.call(Api.DescribeConfigs, 4, {"resources": [resource], "include_synonyms": True})[
                "results"
            ][0]["configs"][0]
            self.assertEqual((described["value"], described["config_source"]), ("2000", 3))
            self.assertEqual(
                [(row["name"], row["value"], row["source"]) for row in described["synonyms"]],
                [("message.max.bytes", "2000", 3), ("message.max.bytes", "1048588", 5)],
            )
        finally:
            self.call(Api.IncrementalAlterConfigs, 1, edits("", ("message.max.bytes", DELETE, None), kind=BROKER))
        eventually("allowed again", lambda: self.produced(topic, bytes(5000)) == 0)


class MovingTests(Base):
    """Replicas and leaders that go elsewhere."""

    def leader_id(self, topic: str) -> int:
        return int(self.row(topic)["leader_id"])

    def test_move_and_back_with_records(self) -> None:
        """If this failed, a reassigned partition would lose records, stop answering, or leave its files behind."""
        topic = self.made("moved")
        expected = [b"v%d" % i for i in range(50)]
        self.assertEqual(self.produced(topic, *expected), 0)
        before = self.row(topic)["replica_nodes"]
        new = next(i for i in range(1, 5) if i not in before)
        target = [new, *before[1:]]
        leader_name = self.cluster.node_of(before[0])
        self.assertEqual(self.moved(topic, target), 0)
        eventually("the new replicas", lambda: self.row(topic)["replica_nodes"] == target)
        eventually("the new preferred leader", lambda: self.leader_id(topic) == new)
        self.assertEqual(self.listed(), [])
        eventually("files gone", lambda: not self.folders(leader_name, f"{topic}-0"))
        self.assertEqual(self.values(topic), expected)
        self.assertEqual(self.moved(topic, before), 0)
        eventually("the old replicas", lambda: self.row(topic)["replica_nodes"] == before)
        self.assertEqual(self.values(topic), expected)

    def values(self, topic: str) -> list[bytes]:
        with WireClient(self.cluster.client_address(self.cluster.leader_of(topic, 0))) as client:
            return [value for _offset, value in client.fetch(topic, 0, 0)["values"]]

    def moved(self, topic: str, replicas: list[int] | None, at: str = "n1") -> int:
        response = self.call(Api.AlterPartitionReassignments, 1, moved(topic, 0, replicas), at)
        return int(response["responses"][0]["partitions"][0]["error_code"])

    def listed(self, at: str = "n1") -> list[Any]:
        return list(self.call(Api.ListPartitionReassignments, 0, {"timeout_ms": 5000, "topics": None}, at)["topics"])

    def test_progress_and_giving_up(self) -> None:
        """If this failed, nobody could see or stop a reassignment to a node that is down."""
        topic = self.made("stuck")
        before = self.row(topic)["replica_nodes"]
        new = next(i for i in range(1, 5) if i not in before)
        down = self.cluster.node_of(new)
        node_name = next(name for name in self.cluster.names if name != down)
        self.cluster.kill(down)
        try:
            target = [*before[:2], new]  # the node may have been the controller: then another is elected first
            eventually("asked for", lambda: self.moved(topic, target, node_name) == 0)
            row = eventually("listed", lambda: self.listed(node_name))[0]["partitions"][0]
            self.assertEqual((row["adding_replicas"], row["removing_replicas"]), ([new], [before[2]]))
            self.assertEqual(self.row(topic, at=node_name)["replica_nodes"], [*before[:2], new, before[2]])
            self.assertEqual(self.moved(topic, None, node_name), 0)
            eventually("listed no more", lambda: not self.listed(node_name))
            self.assertEqual(self.row(topic, at=node_name)["replica_nodes"], before)
        finally:
            self.cluster.restart(down)
        eventually("no files on the node", lambda: not self.folders(down, f"{topic}-0"))

    def test_elect_preferred(self) -> None:
        """If this failed, leaders could not be put back where they belong after a node was away."""
        topic = self.made("elected")
        replicas = self.row(topic)["replica_nodes"]
        self.assertEqual(self.moved(topic, [replicas[1], replicas[0], replicas[2]]), 0)

        def elect() -> bool:
            row = self.call(Api.ElectLeaders, 2, elected(topic, 0))["replica_election_results"][0]["partition_result"][
                0
            ]
            return row["error_code"] in (0, 84) and self.leader_id(topic) == replicas[1]

        eventually("the other leader", elect)
        row = self.call(Api.ElectLeaders, 2, elected(topic, 0))["replica_election_results"][0]["partition_result"][0]
        self.assertEqual(row["error_code"], 84)

    def test_quorum(self) -> None:
        """If this failed, kafka-metadata-quorum would show nothing, or another group than the one asked for."""
        for node_name in self.cluster.names:
            part = self.call(Api.DescribeQuorum, 2, quorum("__cluster_metadata"), node_name)["topics"][0]["partitions"][
                0
            ]
            self.assertEqual(part["error_code"], 0, part)
            voters = [row["replica_id"] for row in part["current_voters"]]
            self.assertEqual(sorted(voters + [row["replica_id"] for row in part["observers"]]), [1, 2, 3, 4])
            self.assertIn(part["leader_id"], voters)
        topic = self.made("seen")
        self.produced(topic, b"a", b"b")
        part = self.call(Api.DescribeQuorum, 2, quorum(topic))["topics"][0]["partitions"][0]
        self.assertEqual((part["leader_id"], part["high_watermark"]), (self.leader_id(topic), 2))
        self.assertEqual(len(part["current_voters"]), 3)


class ConfluentTests(Base):
    """confluent-kafka's AdminClient."""

    def setUp(self) -> None:
        super().setUp()
        self.admin = AdminClient({"bootstrap.servers": self.cluster.bootstrap})

    def test_topics(self) -> None:
        """If this failed, applications that manage their topics with librdkafka could not."""
        topic = fresh("made")
        self.admin.create_topics([NewTopic(topic, 1, 3, config={"retention.ms": "5000"})])[topic].result(10)
        wait_for_topic(self.cluster, topic)
        self.admin.create_partitions([NewPartitions(topic, 3)])[topic].result(10)
        eventually("three", lambda: len(self.admin.list_topics(topic, 5).topics[topic].partitions) == 3)
        described = self.admin.describe_topics(TopicCollection([topic]))[topic].result(10)
        self.assertEqual([len(partition.replicas) for partition in described.partitions], [3, 3, 3])
        self.admin.delete_topics([topic])[topic].result(10)

    def test_replaced_configs(self) -> None:
        """If this failed, a program that sets all configs of a topic at once would leave old ones in force."""
        topic = self.made("tuned", retention_ms="4321")
        resource = ConfigResource(ResourceType.TOPIC, topic)

        def value(name: str) -> str:
            configs = next(iter(self.admin.describe_configs([resource]).values())).result(10)
            return str(configs[name].value)

        eventually("set", lambda: value("retention.ms") == "4321")
        replaced = ConfigResource(ResourceType.TOPIC, topic, set_config={"segment.ms": "777"})
        next(iter(self.admin.alter_configs([replaced]).values())).result(10)
        eventually("replaced", lambda: (value("segment.ms"), value("retention.ms")) == ("777", "-1"))

    def test_brokers(self) -> None:
        """If this failed, tools that read a broker's settings (Debezium, Connect) would not start."""
        broker = ConfigResource(ResourceType.BROKER, "1")
        configs = next(iter(self.admin.describe_configs([broker]).values())).result(10)
        self.assertEqual(configs["default.replication.factor"].value, "3")
        self.assertTrue(configs["broker.id"].is_read_only)

    def test_elections(self) -> None:
        """If this failed, librdkafka's elect_leaders would fail or hang."""
        topic = self.made("chosen")
        self.cluster.leader_of(topic, 0)
        outcome = self.admin.elect_leaders(ElectionType.PREFERRED, [TopicPartition(topic, 0)]).result(15)
        self.assertIn(topic, [tp.topic for tp in outcome])

    def test_limits(self) -> None:
        """If this failed, one request for 10,000 topics could take the cluster away from the others."""
        rows = [
            {"name": f"flood-{i}", "num_partitions": 3, "replication_factor": 3, "assignments": [], "configs": []}
            for i in range(10_000)
        ]
        response = self.call(Api.CreateTopics, 5, {"topics": rows, "timeout_ms": 9000, "validate_only": False})
        self.assertEqual({row["error_code"] for row in response["topics"]}, {44})
        self.assertEqual(len(response["topics"]), 10_000)
        self.assertNotIn("flood-0", self.admin.list_topics(timeout=10).topics)
