"""Changes of configs, in the controller's state: operations, defaults of the whole cluster, refusals."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.cluster.cleaning import RetentionConfig
from nebula.cluster.commands import Command, CreateTopic, EditConfigs, RegisterNode, SetConfigs, encode
from nebula.cluster.config_edits import BROKER, CLUSTER, TOPIC_NAMES, apply_edits
from nebula.cluster.configs import DEFINITIONS, BadConfig, effective_config
from nebula.cluster.state import ClusterState

TIER = "quick"

THROTTLED = "leader.replication.throttled.replicas"


class EditedTests(SynchronousTestCase):
    """`edited`."""

    def test_operations(self) -> None:
        """If this failed, `kafka-configs --add-config` and `--delete-config` would change other things than named."""
        before = {"retention.ms": "5", "segment.ms": "7"}
        self.assertEqual(
            apply_edits(before, [("retention.ms", "set", "9"), ("segment.ms", "delete", None)]), {"retention.ms": "9"}
        )
        self.assertEqual(before, {"retention.ms": "5", "segment.ms": "7"})
        self.assertEqual(apply_edits({}, [("retention.ms", "delete", None), ("no.such", "delete", None)]), {})

    def test_lists(self) -> None:
        """If this failed, an appended value would replace the others, or stand in a list twice."""
        first = apply_edits({}, [(THROTTLED, "append", "0:1,0:2")])
        two = apply_edits(first, [(THROTTLED, "append", "0:2,1:1")])
        self.assertEqual(two, {THROTTLED: "0:1,0:2,1:1"})
        self.assertEqual(apply_edits(two, [(THROTTLED, "subtract", "0:1,9:9")]), {THROTTLED: "0:2,1:1"})

    def test_refused(self) -> None:
        """If this failed, a change that cannot be would be stored, and met when a log is opened."""
        for edit in (
            ("no.such", "set", "1"),
            ("retention.ms", "set", "x"),
            ("retention.ms", "append", "1"),
            ("retention.ms", "set", None),
            ("retention.ms", "upend", "1"),
            ("unclean.leader.election.enable", "set", "true"),
        ):
            with self.assertRaises(BadConfig, msg=edit):
                apply_edits({}, [("segment.ms", "set", "5"), edit])

    def test_names(self) -> None:
        """If this failed, a cluster-wide default would be the default of nothing."""
        self.assertEqual(set(TOPIC_NAMES.values()) - set(DEFINITIONS), set())
        self.assertEqual(len(set(TOPIC_NAMES.values())), len(TOPIC_NAMES))
        self.assertFalse(set(TOPIC_NAMES) & set(BROKER))
        self.assertLessEqual(set(BROKER), set(CLUSTER))


class StateTests(SynchronousTestCase):
    """`EditConfigs`, applied."""

    def setUp(self) -> None:
        self.state = ClusterState()
        self.apply(RegisterNode("n1", "i1", "127.0.0.1", 5001))
        self.apply(CreateTopic("a", "a", ((0, ("n1",)),), {"retention.ms": "5"}))
        self.apply(CreateTopic("b", "b", ((0, ("n1",)),)))

    def apply(self, command: Command) -> dict[str, object]:
        return self.state.apply(encode(command))

    def in_force(self, topic: str, name: str) -> str:
        return effective_config(self.state.topics.topics[topic].configs, name)

    def test_edits_add_up(self) -> None:
        """If this failed, two administrators who change two configs at once would undo each other."""
        self.assertEqual(self.apply(EditConfigs("topic", "a", (("segment.ms", "set", "7"),))), {})
        self.assertEqual(self.apply(EditConfigs("topic", "a", (("segment.bytes", "set", "4096"),))), {})
        own = {"retention.ms": "5", "segment.ms": "7", "segment.bytes": "4096"}
        self.assertEqual(self.state.topics.topics["a"].own, own)
        self.apply(EditConfigs("topic", "a", (("segment.ms", "set", "8"),), replace=True))
        self.assertEqual(self.state.topics.topics["a"].own, {"segment.ms": "8"})

    def test_cluster_defaults(self) -> None:
        """If this failed, a default of the whole cluster would win over a topic's own value,
        or not reach later topics."""
        self.apply(EditConfigs("cluster", "", (("log.retention.ms", "set", "77"),)))
        self.apply(CreateTopic("c", "c", ((0, ("n1",)),)))
        self.assertEqual([self.in_force(t, "retention.ms") for t in "abc"], ["5", "77", "77"])
        restored = ClusterState.decode(self.state.encode())
        self.assertEqual(effective_config(restored.topics.topics["b"].configs, "retention.ms"), "77")
        self.assertEqual(restored.topics.topics["b"].own, {})
        self.apply(EditConfigs("cluster", "", (("log.retention.ms", "delete", None),)))
        self.assertEqual(self.in_force("b", "retention.ms"), DEFINITIONS["retention.ms"].default)

    def test_refused(self) -> None:
        """If this failed, nodes that apply the same log would meet an error that not all of them survive."""
        for command, kind in (
            (EditConfigs("topic", "nobody", ()), "UnknownTopic"),
            (EditConfigs("topic", "a", (("no.such", "set", "1"),)), "InvalidConfig"),
            (EditConfigs("cluster", "", (("retention.ms", "set", "1"),)), "InvalidConfig"),
            (EditConfigs("broker", "9", ()), "UnknownBroker"),
            (EditConfigs("broker", "1", (("log.retention.ms", "set", "1"),)), "InvalidConfig"),
        ):
            self.assertEqual(self.apply(command)["kind"], kind, command)
        rate = "leader.replication.throttled.rate"
        self.assertEqual(self.apply(EditConfigs("broker", "1", ((rate, "set", "100"),))), {})
        self.assertEqual(ClusterState.decode(self.state.encode()).broker_configs, {"1": {rate: "100"}})

    def test_stored_plainly(self) -> None:
        """If this failed, `nebula.retention.groups=True` would be stored so, count as false,
        and let retention delete unread records."""
        own = {"nebula.retention.groups": "True", "cleanup.policy": "compact, delete"}
        plain = {"nebula.retention.groups": "true", "cleanup.policy": "compact,delete"}
        self.apply(CreateTopic("c", "c", ((0, ("n1",)),), own))
        self.apply(SetConfigs("a", own))
        self.apply(EditConfigs("topic", "b", tuple((name, "set", value) for name, value in own.items())))
        self.apply(
            EditConfigs("cluster", "", (("log.retention.ms", "set", "1_000"), ("log.preallocate", "set", "True")))
        )
        self.apply(EditConfigs("broker", "1", (("leader.replication.throttled.rate", "set", "+7"),)))
        topics = self.state.topics.topics
        self.assertEqual([topics[name].own for name in "abc"], [plain] * 3)
        self.assertEqual(self.state.cluster_configs, {"log.retention.ms": "1000", "log.preallocate": "true"})
        self.assertEqual(self.state.broker_configs, {"1": {"leader.replication.throttled.rate": "7"}})

    def test_old_snapshots(self) -> None:
        """If this failed, a cluster would keep deleting unread records after it was updated,
        because a former version stored `True`."""
        self.apply(EditConfigs("topic", "a", (("nebula.retention.groups", "set", "true"),), replace=True))
        self.apply(EditConfigs("cluster", "", (("log.cleanup.policy", "set", "compact,delete"),)))
        old = self.state.encode().replace(b'"true"', b'"True"').replace(b"compact,delete", b"compact, delete")
        self.assertNotEqual(old, self.state.encode())
        restored = ClusterState.decode(old)
        self.assertEqual(restored.encode(), self.state.encode())
        self.assertTrue(RetentionConfig.of(restored.topics.topics["a"].configs).groups)
        self.assertTrue(RetentionConfig.of(restored.topics.topics["b"].configs).delete)
