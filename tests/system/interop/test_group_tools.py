"""Kafka's own tools on consumer groups: kafka-consumer-groups in all its ways, and kafka-get-offsets."""

from confluent_kafka import Producer
from twisted.trial.unittest import SynchronousTestCase

from nebula.testing.processes import eventually
from tests.support.shared_clusters import fresh, shared
from tests.system.interop.group_members import MEMBERS, MemberProcess
from tests.system.interop.java_tools import tool

TIER = "full"
NEEDS = ("java",)


class ToolTests(SynchronousTestCase):
    """One group with a member that runs, and one without."""

    def setUp(self) -> None:
        self.cluster = shared(__name__, settings={"GROUP_INITIAL_DELAY": "0", **MEMBERS})
        self.server = ("--bootstrap-server", self.cluster.bootstrap)
        self.topic, self.group = fresh("t"), fresh("g")
        producer = Producer({"bootstrap.servers": self.cluster.bootstrap, "log_level": 0})
        for number in range(30):
            producer.produce(self.topic, b"%d" % number, partition=number % 3)
        self.assertEqual(producer.flush(20), 0)

    def groups(self, *arguments: str, expect: int | None = 0) -> str:
        """Return the output of the tool for groups."""
        out, err = tool("consumer.group.ConsumerGroupCommand", *self.server, *arguments, expect=expect)
        return out.decode() + err

    def rows(self, text: str) -> list[list[str]]:
        return [line.split() for line in text.splitlines() if line.startswith(self.group)]

    def test_a_running_group(self) -> None:
        """If this fails, users cannot see who reads what, and how far behind."""
        member = MemberProcess("java", self.cluster.bootstrap, self.topic, self.group)
        self.addCleanup(member.close)
        eventually("an assignment", lambda: member.partitions() == [0, 1, 2], 60)
        eventually("everything committed", lambda: member.output().count("offsets_committed"))
        (state,) = self.rows(self.groups("--describe", "--group", self.group, "--state"))
        self.assertEqual(
            ([word for word in state if word in ("range", "Stable")], state[-1]), (["range", "Stable"], "1")
        )
        (row,) = self.rows(self.groups("--describe", "--group", self.group, "--members", "--verbose"))
        self.assertIn(f"{self.topic}:0,1,2", row)
        self.assertIn(self.group, self.groups("--list", "--state", "Stable"))
        self.assertNotIn(self.group, self.groups("--list", "--state", "Empty"))
        refused = self.groups("--delete-offsets", "--group", self.group, "--topic", self.topic, expect=None)
        self.assertIn("subscribed", refused.lower())
        refused = self.groups(
            "--reset-offsets", "--group", self.group, "--topic", self.topic, "--to-earliest", "--execute", expect=None
        )
        self.assertIn("inactive", refused)
        self.assertIn("not empty", self.groups("--delete", "--group", self.group, expect=None).lower())

    def test_offsets_without_members(self) -> None:
        """If this fails, users cannot put a group elsewhere, or take its offsets away."""
        about = ("--group", self.group, "--topic", self.topic)
        self.groups("--reset-offsets", *about, "--to-offset", "4", "--execute")
        self.groups("--reset-offsets", *about, "--shift-by", "2", "--execute")
        described = self.rows(self.groups("--describe", "--group", self.group))
        self.assertEqual([row[2:6] for row in described], [[str(partition), "6", "10", "4"] for partition in range(3)])
        self.groups("--delete-offsets", *about[:2], "--topic", f"{self.topic}:1")
        left = self.rows(self.groups("--describe", "--group", self.group))
        self.assertEqual([row[2] for row in left], ["0", "2"])
        self.assertIn("Empty", self.groups("--describe", "--group", self.group, "--state"))
        self.groups("--delete", "--group", self.group)
        self.assertNotIn(self.group, self.groups("--list"))

    def test_get_offsets(self) -> None:
        """If this fails, kafka-get-offsets tells other ends than there are."""
        for time, offset in (("-1", 10), ("-2", 0)):
            out, _ = tool("GetOffsetShell", *self.server, "--topic", self.topic, "--time", time)
            self.assertEqual(out.decode().split(), [f"{self.topic}:{partition}:{offset}" for partition in range(3)])
