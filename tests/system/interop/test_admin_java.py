"""Kafka's own administration tools, on three nodes and a fourth."""

import json
import os
import re
import tempfile

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing.processes import eventually
from tests.support.shared_clusters import fresh, shared, wait_for_topic
from tests.system.interop.java_tools import tool

TIER = "full"
NEEDS = ("java",)

CONFIGS = "ConfigCommand"
"""kafka-configs is still among the broker's own classes."""


class Base(SynchronousTestCase):
    """Kafka's tools, configured with the cluster's address."""

    def setUp(self) -> None:
        self.cluster = shared(__name__, 4)

    def run_tool(self, name: str, *arguments: str, expect: int | None = 0, alone: bool = False) -> str:
        out, output = tool(name, "--bootstrap-server", self.cluster.bootstrap, *arguments, expect=expect, alone=alone)
        return out.decode() + output

    def made(self, prefix: str, *extra: str) -> str:
        topic = fresh(prefix)
        flags = ("--create", "--topic", topic, "--replication-factor", "3", *extra)
        self.run_tool("TopicCommand", *flags)
        wait_for_topic(self.cluster, topic)
        return topic

    def described(self, topic: str) -> str:
        return self.run_tool("TopicCommand", "--describe", "--topic", topic)

    def replicas(self, topic: str) -> list[int]:
        match = re.search(r"Partition: 0\tLeader: \d+\tReplicas: ([\d,]+)", self.described(topic))
        return [int(node_id) for node_id in match[1].split(",")] if match else []

    def file(self, content: object) -> str:
        """A file that holds this as JSON."""
        name = os.path.join(tempfile.mkdtemp(dir=self.cluster.directory), "plan.json")
        with open(name, "w") as file:
            json.dump(content, file)
        return name


class TopicTests(Base):
    """kafka-topics and kafka-configs."""

    def test_fewer_partitions(self) -> None:
        """If this failed, kafka-topics --alter would not say why it cannot take partitions away."""
        topic = self.made("grown", "--partitions", "4")
        output = self.run_tool("TopicCommand", "--alter", "--topic", topic, "--partitions", "2", expect=1)
        self.assertIn("would not be an increase", output)

    def test_configs(self) -> None:
        """If this failed, kafka-configs could not set, show or remove a topic's config."""
        topic = self.made("tuned", "--partitions", "1", "--config", "segment.bytes=1048576")
        name = ("--entity-type", "topics", "--entity-name", topic)
        tool_name = CONFIGS
        self.run_tool(tool_name, "--alter", *name, "--add-config", "retention.ms=1234,cleanup.policy=[delete]")
        printed = eventually("set", lambda: (s := self.run_tool(tool_name, "--describe", *name)) and "1234" in s and s)
        self.assertIn("retention.ms=1234", printed)
        self.assertIn("segment.bytes=1048576", printed)
        self.assertIn("DYNAMIC_TOPIC_CONFIG:retention.ms=1234, DEFAULT_CONFIG:log.retention.ms=-1", printed)
        self.run_tool(tool_name, "--alter", *name, "--delete-config", "retention.ms")
        eventually("gone", lambda: "retention.ms=1234" not in self.run_tool(tool_name, "--describe", *name))
        output = self.run_tool(tool_name, "--alter", *name, "--add-config", "no.such=1", expect=None)
        self.assertIn("Unknown topic config name", output)

    def test_defaults_and_brokers(self) -> None:
        """If this failed, defaults of the whole cluster could not be set, or a broker's settings not read."""
        tool_name, default = CONFIGS, ("--entity-type", "brokers", "--entity-default")
        self.run_tool(tool_name, "--alter", *default, "--add-config", "log.retention.ms=99000")
        eventually("set", lambda: "log.retention.ms=99000" in self.run_tool(tool_name, "--describe", *default))
        self.run_tool(tool_name, "--alter", *default, "--delete-config", "log.retention.ms")
        output = self.run_tool(tool_name, "--describe", "--entity-type", "brokers", "--entity-name", "2", "--all")
        self.assertIn("num.partitions=3", output)
        self.assertIn("broker.id=2", output)

    def test_quotas(self) -> None:
        """If this failed, kafka-configs could not limit a user or a client id, or not show or remove the limit."""
        entity = ("--entity-type", "users", "--entity-name", "alice", "--entity-type", "clients", "--entity-default")
        self.run_tool(CONFIGS, "--alter", *entity, "--add-config", "producer_byte_rate=1048576,request_percentage=50")
        output = eventually(
            "set", lambda: (s := self.run_tool(CONFIGS, "--describe", *entity)) and "producer" in s and s
        )
        self.assertIn("producer_byte_rate=1048576", output)
        self.run_tool(CONFIGS, "--alter", *entity, "--delete-config", "producer_byte_rate,request_percentage")
        eventually("gone", lambda: "producer" not in self.run_tool(CONFIGS, "--describe", *entity))


class PlacementTests(Base):
    """kafka-reassign-partitions, kafka-leader-election, kafka-metadata-quorum, kafka-get-offsets, kafka-log-dirs."""

    def test_reassign(self) -> None:
        """If this failed, administrators could not move a partition to another node with what they know."""
        topic = self.made("moved", "--partitions", "1")
        before = self.replicas(topic)
        new = next(i for i in range(1, 5) if i not in before)
        replicas = [new, *before[1:]]
        plan = self.file({"version": 1, "partitions": [{"topic": topic, "partition": 0, "replicas": replicas}]})
        moves, name = "reassign.ReassignPartitionsCommand", ("--reassignment-json-file", plan)
        output = self.run_tool(moves, *name, "--execute", "--throttle", "50000000")
        self.assertIn("Successfully started partition reassignment", output)
        eventually("moved", lambda: "is completed" in self.run_tool(moves, *name, "--verify"), 60)
        self.assertEqual(self.replicas(topic), replicas)
        self.assertIn("No partition reassignments found", self.run_tool(moves, "--list", alone=True))
        topics = self.file({"version": 1, "topics": [{"topic": topic}]})
        output = self.run_tool(moves, "--topics-to-move-json-file", topics, "--broker-list", "1,2,3", "--generate")
        self.assertIn("Proposed partition reassignment configuration", output)

    def test_leader_election(self) -> None:
        """If this failed, kafka-leader-election could not put leaders back."""
        topic = self.made("elected", "--partitions", "1")
        tool_name = "LeaderElectionCommand"
        flags = ("--topic", topic, "--partition", "0", "--election-type")
        output = self.run_tool(tool_name, *flags, "preferred")
        self.assertIn("Valid replica already elected", output)
        self.assertIn("Valid replica already elected", self.run_tool(tool_name, *flags, "unclean", alone=True))

    def test_quorum(self) -> None:
        """If this failed, kafka-metadata-quorum could not say who is in the controller's quorum, and how far."""
        tool_name = "MetadataQuorumCommand"
        status = self.run_tool(tool_name, "describe", "--status", alone=True)
        self.assertRegex(status, r"LeaderId:\s+[1-4]\n")
        self.assertRegex(status, r"CurrentVoters:\s+\[")
        rows = re.findall(
            r"^([1-4])\s.*(Leader|Follower|Observer)", self.run_tool(tool_name, "describe", "--replication"), re.M
        )
        self.assertEqual(sorted(int(node_id) for node_id, _role in rows), [1, 2, 3, 4])

    def test_offsets(self) -> None:
        """If this failed, kafka-get-offsets could not tell where partitions begin and end."""
        topic = self.made("ended", "--partitions", "2")
        with self.cluster.any_client() as client:
            client.metadata([topic])
        output = self.run_tool("GetOffsetShell", "--topic", topic)
        self.assertEqual(sorted(output.split()), [f"{topic}:0:0", f"{topic}:1:0"])
