"""The plans for new topics, and automatic creation on first use."""

import random
from dataclasses import replace

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.control.change_refusals import (
    ClusterChangeRefused,
    NotCaughtUp,
    PartitionCountRefused,
    PlacementRefused,
    ReplicaCountRefused,
    TooManyPartitions,
    TopicNameTaken,
)
from nebula.broker.control.creation import KAFKA_METADATA_TOPIC, MAX_PARTITIONS, TopicCreation
from nebula.cluster.commands import AddPartitions, SetConfigs, SetDrained
from nebula.cluster.configs import FENCED, BadConfig
from nebula.cluster.topics import COORDINATED, BadTopicName
from nebula.records.schedules import PREFIX
from nebula.schemas.store import SCHEMAS_TOPIC
from tests.support.simulator.broker import ManualBroker

TIER = "quick"


class PlanTests(SynchronousTestCase):
    def setUp(self):
        self.node = ManualBroker()
        self.node.create("a.b")
        self.creation = TopicCreation(self.node.cluster, self.node.settings, random.Random(1))

    def test_refused_plans(self):
        """If this failed, a topic would be created that cannot work."""
        self.node.meet("n2")
        for arguments, error in (
            (("a.b",), TopicNameTaken),
            (("a_b",), BadTopicName),
            (("a/b",), BadTopicName),
            ((KAFKA_METADATA_TOPIC,), ClusterChangeRefused),
            (("t", 0), PartitionCountRefused),
            (("t", MAX_PARTITIONS + 1), PartitionCountRefused),
            ((PREFIX + "a.b", 2), PartitionCountRefused),
            (("t", 1, 0), ReplicaCountRefused),
            (("t", 1, 3), ReplicaCountRefused),
            (("t", 1, -1, [(0, [1])]), ClusterChangeRefused),
            (("t", 1, 1, (), {"retention.ms": "x"}), BadConfig),
        ):
            self.assertRaises(error, self.creation.plan, *arguments)
        for rows in ([(1, [1])], [(0, [])], [(0, [1, 1])], [(0, [1, 9])], [(0, [1]), (1, [1, 2])]):
            self.assertRaises(PlacementRefused, self.creation.plan, "t", assignments=rows)
        self.assertEqual(
            self.creation.plan("t", assignments=[(1, [1, 2]), (0, [2, 1])]).partitions,
            ((0, ("n2", "n1")), (0, ("n1", "n2"))),
        )
        self.node.cluster.caught_up = False
        self.assertRaises(NotCaughtUp, self.creation.plan, "t")

    def test_the_second_of_two_plans_fails(self):
        """If this failed, two clients would both be told that they have created the topic."""
        first, second = [self.creation.create(self.creation.plan("t")) for _ in range(2)]
        self.node.run()
        self.successResultOf(first)
        self.failureResultOf(second, TopicNameTaken)

    def test_first_use(self):
        """If this failed, a client could create topics although the settings or its permissions forbid that."""
        TopicCreation(self.node.cluster, replace(self.node.settings, auto_create=False), random.Random(2)).first_use(
            "off"
        )
        for target, may_create in (("a.b", False), ("denied", False), ("allowed", True)):
            self.creation.first_schedule(PREFIX + target, may_create)
        self.node.run()
        self.assertEqual(
            set(self.node.cluster.state.topics.topics), {"a.b", PREFIX + "a.b", "allowed", PREFIX + "allowed"}
        )
        self.assertEqual(self.creation.creating, set())

    def test_internal_topics_are_compacted(self):
        """If this failed, retention would delete schemas and committed offsets."""
        for name in (SCHEMAS_TOPIC, *COORDINATED):
            self.creation.ensure(name)
            self.node.run()
            self.assertEqual(self.node.cluster.topic(name).configs["cleanup.policy"], "compact")

    def test_tiering_needs_a_bucket(self):
        """If this failed, a topic would seem tiered on a node that can upload nothing."""
        self.assertRaises(BadConfig, self.creation.plan, "t", configs={"remote.storage.enable": "true"})

    def test_the_partition_limit(self):
        """If this failed, the limit would be off by one, or ignore added partitions."""
        creation = TopicCreation(self.node.cluster, replace(self.node.settings, max_partitions=2), random.Random(1))
        last = creation.create(creation.plan("t", 1))
        self.node.run()
        self.successResultOf(last)
        self.failureResultOf(creation.create(AddPartitions("t", 1, ((0, ("n1",)),))), TooManyPartitions)
        self.assertIsInstance(self.successResultOf(creation.ensure("u")), TooManyPartitions)

    def test_drained_nodes_get_no_replicas(self):
        """If this failed, a node that is about to be removed would get new data."""
        self.node.meet("n2")
        self.node.submit(SetDrained("n2", True))
        self.assertEqual(self.creation.plan("t", 2).partitions, ((0, ("n1",)),) * 2)

    def test_contradicting_configs(self):
        """If this failed, retention could delete pending schedules, or a topic would have impossible configs."""
        self.assertRaises(BadConfig, self.creation.plan, PREFIX + "a.b", configs={"cleanup.policy": "delete"})
        self.assertRaises(BadTopicName, self.creation.plan, PREFIX + "__consumer_offsets")
        lags = {"min.compaction.lag.ms": "9", "max.compaction.lag.ms": "1"}
        self.assertRaises(BadConfig, self.creation.plan, "t", configs=lags)

    def test_a_fenced_topic_gets_no_schedules(self):
        """If this failed, records could be scheduled on a source whose mirror was promoted."""
        self.node.submit(SetConfigs("a.b", {FENCED: "true"}))
        self.creation.first_schedule(PREFIX + "a.b", True)
        self.assertEqual(self.creation.creating, set())
