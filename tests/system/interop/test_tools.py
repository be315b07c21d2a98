"""The output of Kafka's tools and admin clients: topics, disks, features, endpoints, versions and producers."""

import json
import re

from kafka.admin import KafkaAdminClient
from twisted.trial.unittest import SynchronousTestCase

from nebula.levels import NEWEST
from tests.support.apis import Api
from tests.support.shared_clusters import fresh, shared
from tests.system.interop.java_tools import tool

TIER = "full"
NEEDS = ("java",)


class Base(SynchronousTestCase):
    """Three nodes and a topic of three partitions with a record."""

    def setUp(self) -> None:
        self.cluster = shared(__name__)
        self.at = ("--bootstrap-server", self.cluster.bootstrap)
        self.topic = fresh("shown")
        with self.cluster.any_client() as client:
            row = {"name": self.topic, "num_partitions": 3, "replication_factor": 3, "assignments": [], "configs": []}
            client.call(Api.CreateTopics, 5, {"topics": [row], "timeout_ms": 10_000, "validate_only": False})

    def tool_output(self, name: str, *arguments: str) -> str:
        return tool(name, *arguments, alone=True)[0].decode()


class JavaTests(Base):
    """Java 4.4.0. Each tool is a process of its own, as when a person runs it."""

    def test_topics(self) -> None:
        """If this fails, kafka-topics --describe fails, or shows leaders and replicas that are not there."""
        out = self.tool_output("TopicCommand", *self.at, "--describe", "--topic", self.topic)
        rows = re.findall(
            r"Partition: (\d)\tLeader: (\d)\tReplicas: ([\d,]+)\tIsr: ([\d,]+)\tElr: \tLastKnownElr: ", out
        )
        self.assertEqual([row[0] for row in rows], ["0", "1", "2"])
        self.assertEqual({row[1] for row in rows}, {"1", "2", "3"})
        self.assertEqual([sorted(row[2].split(",")) for row in rows], [["1", "2", "3"]] * 3)

    def test_disks(self) -> None:
        """If this fails, an operator cannot see what fills a disk."""
        out = self.tool_output("LogDirsCommand", *self.at, "--describe", "--topic-list", self.topic)
        brokers = json.loads(out.splitlines()[-1])["brokers"]
        parts = {
            (b["broker"], partition["partition"])
            for b in brokers
            for d in b["logDirs"]
            for partition in d["partitions"]
        }
        self.assertEqual(parts, {(node, f"{self.topic}-{n}") for node in (1, 2, 3) for n in range(3)})

    def test_features(self) -> None:
        """If this fails, a tool that reads the cluster's age finds none,
        or a client takes it for one with transactions."""
        out = self.tool_output("FeatureCommand", *self.at, "describe")
        levels = dict(re.findall(r"Feature: (\S+)\s.*FinalizedVersionLevel: (\S+)", out))
        first = {f"{name}.version": "1" for name in ("group", "streams", "kraft", "eligible.leader.replicas")}
        kafka = {"metadata.version": "4.4-IV0", "transaction.version": "2", "share.version": "2", **first}
        self.assertEqual(levels, {"nebula.level": str(NEWEST), **kafka})

    def test_updates_of_features(self) -> None:
        """If this failed, the last step of Kafka's upgrades would fail,
        or a protocol would be said to be off that continues."""
        for release in ("4.3", "4.4-IV0"):
            said = self.tool_output("FeatureCommand", *self.at, "upgrade", "--release-version", release)
            self.assertIn("share.version was upgraded", said)
        output = tool("FeatureCommand", *self.at, "disable", "--feature", "share.version", expect=1, alone=True)
        self.assertIn("only supports versions 2-2", "".join(map(str, output)))

    def test_hanging_transactions(self) -> None:
        """If this failed, an operator could not look for them at a node that follows in some partitions,
        or list ids by a pattern."""
        self.assertIn(
            "ProducerId", self.tool_output("TransactionsCommand", *self.at, "find-hanging", "--broker-id", "1")
        )
        pattern = ("--transactional-id-pattern", "^ab-[a-z]+$")
        self.assertIn("TransactionalId", self.tool_output("TransactionsCommand", *self.at, "list", *pattern))

    def test_disabled_features(self) -> None:
        """If this fails, a tool for ACLs, users or transactions fails where it should say that there are none."""
        rules = tool("AclCommand", *self.at, "--list", expect=1, alone=True)
        self.assertIn("SecurityDisabledException", "".join(map(str, rules)))
        self.assertIn("TransactionalId", self.tool_output("TransactionsCommand", *self.at, "list"))
        users = ("--describe", "--entity-type", "users", "--entity-name", "somebody")
        out, output = tool("ConfigCommand", *self.at, *users, alone=True)
        self.assertNotIn("Exception", out.decode() + output)

    def test_endpoints(self) -> None:
        """If this fails, kafka-cluster does not list the nodes."""
        out = self.tool_output("ClusterTool", "list-endpoints", *self.at, "--include-fenced-brokers")
        self.assertEqual(len(re.findall(r"unfenced\s+broker", out)), 3)

    def test_the_versions_that_java_uses(self) -> None:
        """If this fails, a new client goes back to old calls: no topic ids, no sessions by id."""
        out = self.tool_output("BrokerApiVersionsCommand", *self.at)
        for name, version in (
            ("Produce", 13),
            ("Fetch", 18),
            ("Metadata", 13),
            ("ListOffsets", 11),
            ("OffsetCommit", 10),
        ):
            self.assertEqual(len(re.findall(rf"{name}\(\d+\): .*\[usable: {version}\]", out)), 3, name)

    def test_a_producer(self) -> None:
        """If this fails, a publisher that hangs cannot be found by what it has written."""
        tool(
            "ConsoleProducer",
            *self.at,
            "--topic",
            self.topic,
            "--producer-property",
            "partitioner.ignore.keys=true",
            given=b"x\n",
            alone=True,
        )
        outs = [
            self.tool_output(
                "TransactionsCommand", *self.at, "describe-producers", "--topic", self.topic, "--partition", str(n)
            )
            for n in range(3)
        ]
        self.assertEqual(sum(len(re.findall(r"^\d+\s+0\s+-1\s+0\s+\d+\s+None", out, re.M)) for out in outs), 1)


class KafkaPythonTests(Base):
    """The admin APIs through kafka-python's admin client."""

    def setUp(self) -> None:
        super().setUp()
        self.admin = KafkaAdminClient(bootstrap_servers=self.cluster.bootstrap)
        self.addCleanup(self.admin.close)

    def test_descriptions(self) -> None:
        """If this fails, Python's administrators get errors instead of topics, disks, features and resources."""
        (topic,) = self.admin.describe_topics([self.topic])
        self.assertEqual(len(topic["partitions"]), 3)
        self.assertEqual(len(self.admin.describe_cluster()["brokers"]), 3)
        self.assertIn(self.topic, str(self.admin.describe_log_dirs()))
        self.assertIn("metadata.version", str(self.admin.describe_features()))
        self.assertIn(self.topic, str(self.admin.list_config_resources()))
