"""The APIs that create, grow and delete topics, reassign replicas and elect leaders."""

from twisted.internet.defer import succeed

from nebula.broker.control.creation import MAX_PARTITIONS
from nebula.broker.kafka.apis import topics
from nebula.broker.kafka.refusals import CloseConnection
from nebula.cluster.access.acls import CLUSTER_NAME, Operation, Resource
from nebula.cluster.access.quotas import MUTATIONS, AlterQuotas
from nebula.cluster.commands import CreateTopic, DeleteTopic, EditConfigs
from nebula.cluster.configs import DELETION_PROTECTION
from nebula.cluster.groups.records import TOPIC as OFFSETS
from nebula.cluster.mirrors import MIRROR
from nebula.cluster.shares.records import TOPIC as SHARE_STATES
from nebula.cluster.transactions.records import TOPIC as TRANSACTION_STATES
from nebula.records.schedules import PREFIX as SCHEDULES_OF
from nebula.wire import errors
from tests.broker.kafka.api_case import N2, UNKNOWN_ID, ApiTestCase, values

TIER = "quick"


def new_topic(name, partitions=1, **overrides):
    return {"name": name, "num_partitions": partitions, "replication_factor": 1, **overrides}


class TopicTests(ApiTestCase):
    auth = "on"

    def names(self):
        return sorted(self.state.topics.topics)

    def delete(self, *names):
        return self.ask("DeleteTopics", 5, topic_names=names)

    def grow(self, count, name="t", nodes=None, **options):
        assignments = nodes and [{"broker_ids": node} for node in nodes]
        return self.ask(
            "CreatePartitions", topics=[{"name": name, "count": count, "assignments": assignments}], **options
        )

    def test_new_partitions_have_leaders_when_they_are_reported(self):
        """If this failed, a producer could not use a partition that was reported as created."""
        response = self.assert_ok(self.ask("CreateTopics", topics=[new_topic("u", 2)]))
        self.assertEqual(
            values(response, "topic_id", "num_partitions", "replication_factor"), [self.topic_id("u"), 2, 1]
        )
        self.assertTrue(self.replica("u", 1).leads)
        self.assert_ok(self.grow(3))
        self.assertTrue(self.replica("t", 2).leads)
        self.assertEqual(len(self.node.cluster.topic("t").partitions), 3)

    def test_validate_only_changes_nothing(self):
        """If this failed, a dry run would create topics or partitions."""
        before = self.state.encode()
        self.assert_ok(self.ask("CreateTopics", topics=[new_topic("u")], validate_only=True))
        self.assert_ok(self.grow(3, validate_only=True))
        self.assertEqual(self.state.encode(), before)

    def test_invalid_creations(self):
        """If this failed, an ambiguous or oversized request would create topics."""
        self.patch(topics, "MAX_TOPICS", 2)
        self.patch(topics, "MAX_PARTITIONS", 4)
        for rows, codes in (
            ([new_topic("t")], [errors.TOPIC_ALREADY_EXISTS]),
            ([new_topic("u"), new_topic("u", 2)], [errors.INVALID_REQUEST]),
            ([new_topic("u", configs=[{"name": MIRROR, "value": "m"}])], [errors.INVALID_CONFIG]),
            ([*map(new_topic, "uvw")], [errors.POLICY_VIOLATION] * 3),
            ([new_topic("u", 5), new_topic("v", -9)], [errors.POLICY_VIOLATION] * 2),
        ):
            self.assert_errors(self.ask("CreateTopics", topics=rows), *codes)
        self.assertEqual(self.names(), ["t"])
        self.assert_ok(self.ask("CreateTopics", topics=[new_topic("u", 2), new_topic("v", 2)], validate_only=True))

    def test_creation_shows_configs_only_with_their_acl(self):
        """If this failed, CREATE would reveal configs, or not suffice on the cluster."""
        self.allow(Operation.CREATE, CLUSTER_NAME, Resource.CLUSTER)
        self.allow(Operation.DESCRIBE_CONFIGS, "u")
        response = self.assert_ok(self.ask("CreateTopics", topics=[new_topic("u"), new_topic("v")], validate_only=True))
        self.assertEqual([*map(bool, values(response, "configs"))], [True, False])

    def test_an_acl_on_the_cluster_deletes_no_topic(self):
        """If this failed, permissions on the cluster would extend to all topics."""
        self.allow(Operation.ALL, CLUSTER_NAME, Resource.CLUSTER)
        self.assert_errors(self.delete("t"), errors.TOPIC_AUTHORIZATION_FAILED)

    def test_invalid_growth(self):
        """If this failed, groups would lose their coordinators, or a mirror would differ from its source."""
        self.node.create(OFFSETS)
        self.node.create(SCHEDULES_OF + "t", cleanup_policy="compact")
        self.create_mirrored("copy")
        for arguments, code in (
            ((2,), errors.INVALID_PARTITIONS),
            ((1,), errors.INVALID_PARTITIONS),
            ((MAX_PARTITIONS + 1,), errors.INVALID_PARTITIONS),
            ((3, "missing"), errors.UNKNOWN_TOPIC_OR_PARTITION),
            ((3, OFFSETS), errors.INVALID_REQUEST),
            ((3, "copy"), errors.INVALID_PARTITIONS),
            ((3, SCHEDULES_OF + "t"), errors.INVALID_PARTITIONS),
            ((4, "t", [[1]]), errors.INVALID_REPLICA_ASSIGNMENT),
            ((3, "t", [[1], [1]]), errors.INVALID_REPLICA_ASSIGNMENT),
            ((3, "t", [[9]]), errors.INVALID_REPLICA_ASSIGNMENT),
            ((3, "t", [[1]]), errors.NONE),
        ):
            self.assert_errors(self.grow(*arguments, validate_only=True), code)

    def test_a_protected_topic_and_its_schedules_stay(self):
        """If this failed, some request would delete a protected topic or its pending schedules."""
        both = [SCHEDULES_OF + "t", "t"]
        self.node.create(both[0], cleanup_policy="compact")
        for protected in both:
            self.node.submit(EditConfigs("topic", protected, ((DELETION_PROTECTION, "set", "true"),)))
            for name in both:
                self.assert_errors(self.delete(name), errors.TOPIC_DELETION_DISABLED)
            by_id = self.ask("DeleteTopics", topics=[{"topic_id": self.topic_id()}])
            self.assert_errors(by_id, errors.TOPIC_DELETION_DISABLED)
            self.assertEqual(self.names(), both)
            self.node.submit(EditConfigs("topic", protected, ((DELETION_PROTECTION, "set", "false"),)))
        self.assert_ok(self.delete("t"))
        self.assertEqual(self.names(), [])

    def test_a_topic_is_deleted_with_its_schedules(self):
        """If this failed, a deletion would leave scheduled records behind, or take another topic."""
        self.node.create("u")
        self.node.create(SCHEDULES_OF + "t", cleanup_policy="compact")
        self.assert_ok(self.ask("DeleteTopics", topics=[{"topic_id": self.topic_id()}]))
        self.assertEqual(self.names(), ["u"])
        self.assert_ok(self.delete(SCHEDULES_OF + "t"))
        self.assert_errors(self.delete(SCHEDULES_OF + "u"), errors.UNKNOWN_TOPIC_OR_PARTITION)

    def test_invalid_deletions(self):
        """If this failed, an ambiguous request would delete a topic, or a client could delete all committed offsets."""
        self.node.create(OFFSETS)
        for rows in (
            [{"name": "t", "topic_id": self.topic_id()}],
            [{}],
            [{"name": OFFSETS}],
            [{"topic_id": self.topic_id(OFFSETS)}],
            [{"name": "t"}] * 2,
        ):
            self.assert_errors(self.ask("DeleteTopics", topics=rows), errors.INVALID_REQUEST)
        self.assert_errors(self.ask("DeleteTopics", topics=[{"topic_id": UNKNOWN_ID}]), errors.UNKNOWN_TOPIC_ID)
        self.assert_errors(self.delete("missing"), errors.UNKNOWN_TOPIC_OR_PARTITION)
        self.node.cluster.caught_up = False
        self.assert_errors(self.delete("missing"), errors.NOT_CONTROLLER)
        self.assertEqual(self.names(), [OFFSETS, "t"])

    def test_a_late_deletion_spares_a_recreated_topic(self):
        """If this failed, a delayed deletion would remove the next topic of that name, or be reported as done."""
        submit = self.node.cluster.submit

        def overtaken(command):
            submit(DeleteTopic("t"))
            submit(CreateTopic("t", UNKNOWN_ID.hex(), ((0, ("n1",)),)))
            return submit(command)

        self.node.cluster.submit = overtaken
        self.assert_errors(self.delete("t"), errors.UNKNOWN_TOPIC_OR_PARTITION)
        self.assertEqual(self.topic_id(), UNKNOWN_ID)

    def test_leader_epochs_continue_after_a_deletion(self):
        """If this failed, clients would ignore the leader of a recreated topic."""
        term = self.replica().term
        self.delete("t")
        self.node.create("t")
        self.assertGreater(self.replica().term, term)

    def test_a_change_abandoned_during_a_pause_is_dropped(self):
        """If this failed, a node that resumes would delete a topic for a client that has long given up."""
        self.add_nodes()
        self.node.replicas.has_resumed_within = lambda _seconds: True
        pending = self.send("DeleteTopics", 5, topic_names=["t"])
        self.node.client.open = False
        self.node.step_on(0.2)
        self.failureResultOf(pending, CloseConnection)
        self.assertEqual(self.names(), ["t"])
        self.node.client.open = True
        self.assert_ok(self.delete("t"))

    def test_every_coordinators_topic_is_protected(self):
        """If this failed, a client could destroy the states of transactions or share groups."""
        for name in (TRANSACTION_STATES, SHARE_STATES):
            self.node.create(name)
            self.assert_errors(self.delete(name), errors.INVALID_REQUEST)
            self.assert_errors(self.grow(2, name), errors.INVALID_REQUEST)
            rows = [{"name": name, "partitions": [{}]}]
            self.assert_errors(self.ask("DeleteRecords", topics=rows), errors.INVALID_TOPIC_EXCEPTION)
            self.assert_errors(self.wait(self.send_batch(None, name)), errors.INVALID_TOPIC_EXCEPTION)

    def test_a_recreated_topic_begins_above_the_highest_epoch(self):
        """If this failed, clients would ignore the leader of a partition that had seen more elections than others."""
        self.add_nodes()
        self.node.create("r", 3, replicas=("n2",))
        self.node.cluster.hinted([(self.node.cluster.topic("r").partitions[1].group, 5000, "n2")])
        self.assert_ok(self.delete("r"))
        self.node.create("r")
        self.assertGreater(self.replica("r").term, 5000)


class PlacementTests(ApiTestCase):
    def move(self, replicas, index=0, **options):
        rows = [{"name": "t", "partitions": [{"partition_index": index, "replicas": replicas}]}]
        return self.ask("AlterPartitionReassignments", topics=rows, **options)

    def moving(self, **options):
        return values(
            self.ask("ListPartitionReassignments", **options), "partition_index", "adding_replicas", "removing_replicas"
        )

    def elect(self, name, kind=topics.PREFERRED):
        rows = name and [{"topic": name, "partitions": [0]}]
        return self.ask("ElectLeaders", election_type=kind, topic_partitions=rows, timeout_ms=200)

    def test_a_reassignment_is_listed_until_it_is_cancelled(self):
        """If this failed, an operator would remove a node whose replicas have not moved yet."""
        self.add_nodes()
        self.assert_ok(self.move([2], allow_replication_factor_change=False))
        self.assertEqual(self.moving(), [0, [2], [1]])
        self.assertEqual(self.moving(topics=[{"name": "t", "partition_indexes": [1, 2, -2]}]), [])
        self.assert_ok(self.move(None))
        self.assertEqual(self.moving(), [])

    def test_invalid_reassignments(self):
        """If this failed, a reassignment would change the replication factor against the client's wish."""
        self.add_nodes()
        self.assert_errors(self.move([1, 2], allow_replication_factor_change=False), errors.INVALID_REPLICATION_FACTOR)
        self.assert_errors(self.move(None), errors.NO_REASSIGNMENT_IN_PROGRESS)
        self.assert_errors(self.move([9]), errors.INVALID_REPLICA_ASSIGNMENT)
        for index in (-1, 2):
            self.assert_errors(self.move([2], index), errors.UNKNOWN_TOPIC_OR_PARTITION)
        self.assertEqual(self.moving(), [])
        self.assert_ok(self.move([1, 2]))

    def test_unnecessary_and_impossible_elections(self):
        """If this failed, an election that cannot happen would be reported as done."""
        self.assert_errors(self.elect("t"), errors.ELECTION_NOT_NEEDED)
        self.assert_errors(self.elect("t", 2), errors.INVALID_REQUEST)
        self.assertEqual(self.elect(None)["replica_election_results"], [])
        self.add_nodes()
        self.node.create("leaderless", replicas=("n2", "n3"))
        self.assert_errors(self.elect(None), errors.PREFERRED_LEADER_NOT_AVAILABLE)
        self.assert_errors(self.elect("leaderless", topics.UNCLEAN), errors.ELIGIBLE_LEADERS_NOT_AVAILABLE)

    def test_an_election_succeeds_only_when_the_preferred_replica_leads(self):
        """If this failed, ElectLeaders would report success although leadership has not moved."""
        self.add_nodes()
        self.node.create("r", replicas=("n2", "n3"))
        group = self.node.cluster.topic("r").partitions[0].group
        self.node.cluster.hinted([(group, 1, "n3")])
        self.node.call = lambda *_call: succeed(None)
        self.assert_errors(self.elect("r", topics.UNCLEAN), errors.ELECTION_NOT_NEEDED)
        self.assert_errors(self.elect("r"), errors.PREFERRED_LEADER_NOT_AVAILABLE)
        self.node.call = lambda *_call: succeed(self.node.cluster.hinted([(group, 2, "n2")]))
        self.assert_ok(self.elect("r"))

    def test_the_leader_transfers_to_the_preferred_replica(self):
        """If this failed, an election would move leadership to another node, or to none."""
        self.lead_replicated(replicas=("n2", "n1", "n3"))
        self.elect("r")
        self.assertEqual({to for to, _group, message in self.node.said if type(message).__name__ == "TimeoutNow"}, {N2})


class DeletionLimitTests(ApiTestCase):
    def test_the_mutation_quota_covers_growth_and_deletion(self):
        """If this failed, a client could add or delete partitions beyond its quota."""
        self.node.submit(AlterQuotas((("user", None),), ((MUTATIONS, 0.01),)))
        self.node.broker.quotas.tick()
        self.node.client.pause_requests = lambda _leave: None
        self.assert_ok(self.ask("CreatePartitions", topics=[{"name": "t", "count": 3}]))
        self.assert_errors(self.ask("DeleteTopics", 5, topic_names=["t"]), errors.THROTTLING_QUOTA_EXCEEDED)

    def test_schedules_without_a_target_are_deleted(self):
        """If this failed, such a deletion would be reported as done, and the topic would stay."""
        self.node.create(SCHEDULES_OF + "gone", cleanup_policy="compact")
        self.assert_ok(self.ask("DeleteTopics", 5, topic_names=[SCHEDULES_OF + "gone"]))
        self.assertEqual([*self.state.topics.topics], ["t"])
