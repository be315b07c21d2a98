"""Kafka's own administration tools, on three nodes and a fourth."""

from __future__ import annotations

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
    """The tools, told where the cluster is."""

    def setUp(self) -> None:
        self.cluster = shared(__name__, 4)

    def run_tool(self, name: str, *arguments: str, expect: int | None = 0, alone: bool = False) -> str:
        out, said = tool(name, "--bootstrap-server", self.cluster.bootstrap, *arguments, expect=expect, alone=alone)
        return out.decode() + said

    def made(self, prefix: str, *more: str) -> str:
        topic = fresh(prefix)
        what = ("--create", "--topic", topic, "--replication-factor", "3", *more)
        self.run_tool("TopicCommand", *what)
        wait_for_topic(self.cluster, topic)
        return topic

    def described(self, topic: str) -> str:
        return self.run_tool("TopicCommand", "--describe", "--topic", topic)

    def replicas(self, topic: str) -> list[int]:
        found = re.search(r"Partition: 0\tLeader: \d+\tReplicas: ([\d,]+)", self.described(topic))
        return [int(each) for each in found[1].split(",")] if found else []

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
        said = self.run_tool("TopicCommand", "--alter", "--topic", topic, "--partitions", "2", expect=1)
        self.assertIn("would not be an increase", said)

    def test_configs(self) -> None:
        """If this failed, kafka-configs could not set, show or remove a topic's config."""
        topic = self.made("tuned", "--partitions", "1", "--config", "segment.bytes=1048576")
        name = ("--entity-type", "topics", "--entity-name", topic)
        which = CONFIGS
        self.run_tool(which, "--alter", *name, "--add-config", "retention.ms=1234,cleanup.policy=[delete]")
        shown = eventually("set", lambda: (s := self.run_tool(which, "--describe", *name)) and "1234" in s and s)
        self.assertIn("retention.ms=1234", shown)
        self.assertIn("segment.bytes=1048576", shown)
        self.assertIn("DYNAMIC_TOPIC_CONFIG:retention.ms=1234, DEFAULT_CONFIG:log.retention.ms=604800000", shown)
        self.run_tool(which, "--alter", *name, "--delete-config", "retention.ms")
        eventually("gone", lambda: "retention.ms=1234" not in self.run_tool(which, "--describe", *name))
        said = self.run_tool(which, "--alter", *name, "--add-config", "no.such=1", expect=None)
        self.assertIn("Unknown topic config name", said)

    def test_defaults_and_brokers(self) -> None:
        """If this failed, defaults of the whole cluster could not be set, or a broker's settings not read."""
        which, default = CONFIGS, ("--entity-type", "brokers", "--entity-default")
        self.run_tool(which, "--alter", *default, "--add-config", "log.retention.ms=99000")
        eventually("set", lambda: "log.retention.ms=99000" in self.run_tool(which, "--describe", *default))
        self.run_tool(which, "--alter", *default, "--delete-config", "log.retention.ms")
        shown = self.run_tool(which, "--describe", "--entity-type", "brokers", "--entity-name", "2", "--all")
        self.assertIn("num.partitions=3", shown)
        self.assertIn("broker.id=2", shown)

    def test_quotas(self) -> None:
        """If this failed, kafka-configs could not limit a user or a client id, or not show or remove the limit."""
        who = ("--entity-type", "users", "--entity-name", "alice", "--entity-type", "clients", "--entity-default")
        self.run_tool(CONFIGS, "--alter", *who, "--add-config", "producer_byte_rate=1048576,request_percentage=50")
        shown = eventually("set", lambda: (s := self.run_tool(CONFIGS, "--describe", *who)) and "producer" in s and s)
        self.assertIn("producer_byte_rate=1048576", shown)
        self.run_tool(CONFIGS, "--alter", *who, "--delete-config", "producer_byte_rate,request_percentage")
        eventually("gone", lambda: "producer" not in self.run_tool(CONFIGS, "--describe", *who))


class PlacementTests(Base):
    """kafka-reassign-partitions, kafka-leader-election, kafka-metadata-quorum, kafka-get-offsets, kafka-log-dirs."""

    def test_reassign(self) -> None:
        """If this failed, administrators could not move a partition to another node with what they know."""
        topic = self.made("moved", "--partitions", "1")
        before = self.replicas(topic)
        new = next(i for i in range(1, 5) if i not in before)
        wanted = [new, *before[1:]]
        plan = self.file({"version": 1, "partitions": [{"topic": topic, "partition": 0, "replicas": wanted}]})
        moves, name = "reassign.ReassignPartitionsCommand", ("--reassignment-json-file", plan)
        said = self.run_tool(moves, *name, "--execute", "--throttle", "50000000")
        self.assertIn("Successfully started partition reassignment", said)
        eventually("moved", lambda: "is completed" in self.run_tool(moves, *name, "--verify"), 60)
        self.assertEqual(self.replicas(topic), wanted)
        self.assertIn("No partition reassignments found", self.run_tool(moves, "--list", alone=True))
        topics = self.file({"version": 1, "topics": [{"topic": topic}]})
        said = self.run_tool(moves, "--topics-to-move-json-file", topics, "--broker-list", "1,2,3", "--generate")
        self.assertIn("Proposed partition reassignment configuration", said)

    def test_leader_election(self) -> None:
        """If this failed, kafka-leader-election could not put leaders back."""
        topic = self.made("elected", "--partitions", "1")
        which = "LeaderElectionCommand"
        what = ("--topic", topic, "--partition", "0", "--election-type")
        said = self.run_tool(which, *what, "preferred")
        self.assertIn("Valid replica already elected", said)
        self.assertIn("Valid replica already elected", self.run_tool(which, *what, "unclean", alone=True))

    def test_quorum(self) -> None:
        """If this failed, kafka-metadata-quorum could not say who is in the controller's quorum, and how far."""
        which = "MetadataQuorumCommand"
        status = self.run_tool(which, "describe", "--status", alone=True)
        self.assertRegex(status, r"LeaderId:\s+[1-4]\n")
        self.assertRegex(status, r"CurrentVoters:\s+\[")
        rows = re.findall(
            r"^([1-4])\s.*(Leader|Follower|Observer)", self.run_tool(which, "describe", "--replication"), re.M
        )
        self.assertEqual(sorted(int(each) for each, _role in rows), [1, 2, 3, 4])

    def test_offsets(self) -> None:
        """If this failed, kafka-get-offsets could not tell where partitions begin and end."""
        topic = self.made("ended", "--partitions", "2")
        with self.cluster.any_client() as client:
            client.metadata([topic])
        said = self.run_tool("GetOffsetShell", "--topic", topic)
        self.assertEqual(sorted(said.split()), [f"{topic}:0:0", f"{topic}:1:0"])
