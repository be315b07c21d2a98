"""The configs of tiered storage, and the list of a partition's objects."""

import random
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from nebula.cluster import tiering
from nebula.cluster.cleaning import CompactionConfig
from nebula.cluster.commands import CreateTopic, DeleteTopic, EditConfigs, ForgetTier, RegisterNode
from nebula.cluster.configs import BadConfig
from nebula.cluster.state import ClusterState
from nebula.cluster.tiering import ListedObject, ObjectList, local_retention, validate_tiering
from nebula.records.tier_objects import ObjectName
from tests.support.tiers import in_tier

TIER = "quick"
ALSO_TESTS = ("broker/tiers",)

ON = {"remote.storage.enable": "true"}


class Configs(SynchronousTestCase):
    def test_refusals(self):
        """A topic could be tiered in a way that loses or revives records."""
        for message, changes in (
            ("--tier", {"has_tier": False}),
            ("internal", {"topic": "__consumer_offsets"}),
            ("compacted", {"after": ON | {"cleanup.policy": "compact,delete"}}),
            ("write.caching", {"after": ON | {"write.caching": "true"}}),
            ("exceeds retention.ms", {"after": ON | {"local.retention.ms": "-1", "retention.ms": "8"}}),
            ("exceeds retention.bytes", {"after": ON | {"local.retention.bytes": "9", "retention.bytes": "8"}}),
            ("no effect", {"after": ON | {"local.retention.ms": "5", "remote.log.copy.disable": "true"}}),
            ("remote.log.delete.on.disable", {"before": ON, "after": {}}),
        ):
            valid = {"topic": "t", "before": {}, "after": ON, "has_tier": True}
            validate_tiering(**valid)
            self.assertIn(message, str(self.assertRaises(BadConfig, validate_tiering, **(valid | changes))))

    def test_local_retention(self):
        """Local limits would apply to topics that upload nothing, or lagging groups would fill the disks."""
        self.assertIsNone(local_retention({"local.retention.ms": "5"}))
        self.assertIsNone(local_retention(ON | {"remote.log.copy.disable": "true"}))
        local = local_retention(ON | {"local.retention.ms": "5", "retention.bytes": "7"})
        self.assertEqual((local.ms, local.bytes, local.groups), (5, 7, False))

    def test_a_later_default_does_not_compact(self):
        """Tombstones would be removed from the local log, and their keys would come back from the bucket."""
        self.assertFalse(CompactionConfig.of(ON | {"cleanup.policy": "compact"}).compact)

    def test_a_deleted_topic_is_remembered(self):
        """The objects of a deleted topic would stay indefinitely after a snapshot,
        or a live topic would be forgotten."""
        state = ClusterState()
        for command in (
            RegisterNode("n1", "disk", "127.0.0.1", 5001, founded=5),
            CreateTopic("t", "ab", ((0, ("n1",)),)),
            EditConfigs("topic", "t", (("remote.storage.enable", "set", "TRUE"),)),
            ForgetTier("ab"),
            DeleteTopic("t"),
        ):
            state.carry_out(command)
        state = ClusterState.decode(state.encode())
        self.assertEqual(state.tiered, {"ab"})
        state.carry_out(ForgetTier("ab"))
        self.assertEqual(state.tiered, set())


class Lists(SynchronousTestCase):
    @in_tier("gate")
    def test_against_a_model(self):
        """With overlaps and gaps, offsets would count as uploaded that are not, count twice,
        or leave objects behind."""
        self.enterContext(mock.patch.object(tiering, "MAX_SUMMARIES", 4))
        for seed in range(300):
            rng = random.Random(seed)
            firsts = [rng.randrange(100) for _ in range(rng.randrange(25))]
            names = list({ObjectName(first + rng.randint(1, 15), first, rng.randrange(50), 1) for first in firsts})
            listed = [ListedObject(name, 10 * (name.end - name.first), 0) for name in names]
            objects = ObjectList(listed[::2])
            for tier_object in listed[1::2]:
                objects.add(tier_object)
            covered = {offset for name in names for offset in range(name.first, name.end)}
            for start in range(0, 120, 7):
                self.assertEqual(objects.covered_until(start), min(set(range(start, 200)) - covered))
                self.assertEqual(objects.find(start) is not None, start in covered)
                end = start + rng.randrange(1, 80)
                summaries = list(objects.summaries(start, end))
                self.assertEqual(
                    [summary.base for summary in summaries] + [end], [start] + [summary.end for summary in summaries]
                )
                self.assertApproximates(
                    sum(summary.size for summary in summaries), 10 * len(covered & set(range(start, end))) - 75, 75
                )
            start, deleted = rng.randrange(120), set()
            while expired := objects.expired(start, 3):
                objects.remove(expired)
                deleted.update(expired)
            self.assertEqual(deleted, {name for name in names if name.end <= start})
            self.assertEqual(objects.covered_until(start), min(set(range(start, 200)) - covered))
