"""Names, configs and placement."""

from collections import Counter

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from nebula.cluster.configs import DEFINITIONS, BadConfig, effective_config, restored, validate_configs
from nebula.cluster.placement import place
from nebula.cluster.topics import BadTopicName, validate_name
from tests.support.tiers import in_tier

TIER = "quick"


class NameTests(SynchronousTestCase):
    """validate_name."""

    def test_legal(self) -> None:
        """If this failed, a name that Kafka takes would be refused."""
        for name in ("a", "A.b_c-9", "...", "_", "a" * 249, "__consumer_offsets"):
            validate_name(name)

    def test_illegal(self) -> None:
        """If this failed, a name could leave the data directory or break it."""
        for name in ("", ".", "..", "a" * 250, "a/b", "a b", "ä", "a\n", "a\0"):
            with self.assertRaises(BadTopicName):
                validate_name(name)


class ConfigTests(SynchronousTestCase):
    """validated, restored and effective."""

    def test_defaults_are_valid(self) -> None:
        """If this failed, a topic described and created again with the same configs would be refused."""
        validate_configs({name: definition.default for name, definition in DEFINITIONS.items()})

    def test_refused(self) -> None:
        """If this failed, a config would be taken that cannot be kept."""
        for name, text in (
            ("retention.ms", "-2"),
            ("retention.ms", "1.5"),
            ("retention.ms", ""),
            ("segment.bytes", "1"),
            ("segment.bytes", str(2**31)),
            ("cleanup.policy", "tidy"),
            ("unclean.leader.election.enable", "true"),
            ("write.caching", "yes"),
            ("compression.type", "rar"),
            ("min.cleanable.dirty.ratio", "nan"),
            ("min.cleanable.dirty.ratio", "1.1"),
        ):
            with self.assertRaises(BadConfig) as caught:
                validate_configs({name: text})
            self.assertIn(name, str(caught.exception))

    def test_refused_with_the_reason(self) -> None:
        """If this failed, a user who asks for unclean elections would not learn why there are none."""
        validate_configs({"unclean.leader.election.enable": "false"})
        with self.assertRaises(BadConfig) as caught:
            validate_configs({"unclean.leader.election.enable": "true"})
        self.assertIn("a replica that lacks committed records can never be elected", str(caught.exception))

    def test_unknown_name_says_the_nearest(self) -> None:
        """If this failed, the error for a misspelt config would not suggest the right name."""
        with self.assertRaises(BadConfig) as caught:
            validate_configs({"retention.mss": "1"})
        self.assertIn("did you mean retention.ms?", str(caught.exception))

    def test_null_is_refused(self) -> None:
        """If this failed, a null config value from the wire would crash the broker."""
        with self.assertRaises(BadConfig):
            validate_configs({"retention.ms": None})

    def test_plain_form(self) -> None:
        """If this failed, a value that was typed as users or programs do would be accepted,
        and then mean something else."""
        typed = {
            "nebula.retention.groups": "True", "write.caching": " TRUE", "cleanup.policy": "compact, delete",
            "compression.type": "zstd ", "message.timestamp.type": " LogAppendTime", "retention.ms": "1_000",
            "segment.ms": "+5000",
            "flush.ms": "\uff15\uff10", "min.cleanable.dirty.ratio": ".5",
            "leader.replication.throttled.replicas": "0:1, 1:2",
        }  # fmt: skip
        plain = {
            "nebula.retention.groups": "true", "write.caching": "true", "cleanup.policy": "compact,delete",
            "compression.type": "zstd", "message.timestamp.type": "LogAppendTime", "retention.ms": "1000",
            "segment.ms": "5000", "flush.ms": "50", "min.cleanable.dirty.ratio": "0.5",
            "leader.replication.throttled.replicas": "0:1,1:2",
        }  # fmt: skip
        self.assertEqual(validate_configs(typed), plain)
        self.assertEqual(restored({**typed, "of.a.later.version": "True"}), {**plain, "of.a.later.version": "True"})

    def test_defaults_are_plain(self) -> None:
        """If this failed, a config that is set to its default would be stored in another form than the default has."""
        for definition in DEFINITIONS.values():
            self.assertEqual(definition.plain(definition.default), definition.default, definition.name)

    def test_effective(self) -> None:
        """If this failed, a topic's own config would not win over the default."""
        self.assertEqual(effective_config({}, "retention.ms"), "-1")
        self.assertEqual(effective_config({"retention.ms": "5"}, "retention.ms"), "5")


class PlacementTests(SynchronousTestCase):
    """place."""

    @in_tier("gate")
    @given(st.integers(1, 7), st.integers(0, 40), st.data())
    def test_even(self, count: int, partitions: int, data: st.DataObject) -> None:
        """If this failed, one node would lead or hold more than its share of a new topic."""
        nodes = [f"n{i}" for i in range(count)]
        rf = data.draw(st.integers(1, count))
        placed = place(nodes, partitions, rf, {})
        leaders = Counter(dict.fromkeys(nodes, 0))
        held = Counter(dict.fromkeys(nodes, 0))
        for replicas in placed:
            self.assertEqual(len(set(replicas)), rf)
            leaders[replicas[0]] += 1
            held.update(replicas)
        self.assertLessEqual(max(leaders.values()) - min(leaders.values()), 1)
        self.assertLessEqual(max(held.values()) - min(held.values()), 2)

    def test_existing_leaders_count(self) -> None:
        """If this failed, many topics of one partition would all be led by the first node."""
        self.assertEqual(place(["a", "b", "c"], 1, 1, {"a": 1, "b": 1}), (("c",),))

    def test_followers_vary(self) -> None:
        """If this failed, the death of a node would move all its leaders to one other node."""
        placed = place(["a", "b", "c", "d"], 24, 3, {})
        self.assertGreater(len({r[1] for r in placed if r[0] == "a"}), 1)

    def test_impossible(self) -> None:
        """If this failed, a topic would get fewer replicas than it was promised."""
        with self.assertRaises(ValueError):
            place(["a"], 1, 2, {})
