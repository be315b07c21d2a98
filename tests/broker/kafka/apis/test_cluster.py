"""The APIs for nodes, features, quorums, coordinators and topic metadata."""

from unittest.mock import Mock

from nebula import levels
from nebula.broker.kafka.apis.cluster import (
    CONTROLLER_NAME,
    CONTROLLERS,
    GROUP_KEY,
    SHARE_KEY,
    TRANSACTION_KEY,
    ClusterApi,
)
from nebula.cluster.access.acls import CLUSTER_NAME, Operation, Resource
from nebula.cluster.groups.records import TOPIC as OFFSETS
from nebula.cluster.transactions.records import TOPIC as TRANSACTION_STATES
from nebula.records.record import build_batch
from nebula.records.schedules import PREFIX as SCHEDULES_OF
from nebula.wire import errors
from tests.broker.kafka.api_case import UNKNOWN_ID, ApiTestCase, values

TIER = "quick"


class ClusterTests(ApiTestCase):
    def test_unreachable_nodes_are_fenced(self):
        """If this failed, tools would show a node that is down as running."""
        self.add_nodes()
        del self.node.others["n3"], self.node.heard["n3"]
        self.assertEqual(values(self.ask("DescribeCluster"), "broker_id"), [1, 2])
        self.assertEqual(
            values(self.ask("DescribeCluster", include_fenced_brokers=True), "is_fenced"), [False, False, True]
        )
        self.assert_errors(self.ask("DescribeCluster", endpoint_type=CONTROLLERS), errors.MISMATCHED_ENDPOINT_TYPE)

    def test_a_node_without_a_controller_reports_a_lost_quorum(self):
        """If this failed, clients could tell a lost quorum from a late one only by the message."""
        for is_lost in (True, False):
            api = ClusterApi(
                Mock(state=Mock(nodes={})), None, None, None, None, lambda: "no leader", Mock(return_value=is_lost)
            )
            response = api.describe_cluster({}, 2, None)
            self.assertEqual(
                (response["error_code"], response["is_quorum_lost"]), (errors.LEADER_NOT_AVAILABLE, is_lost)
            )

    def test_only_a_stopped_node_without_replicas_is_unregistered(self):
        """If this failed, a node would be removed with the only copy of a partition, or while it runs."""
        self.add_nodes()
        self.node.create("r", replicas=("n3",))
        self.assert_errors(self.ask("UnregisterBroker", broker_id=2), errors.INVALID_REQUEST)
        self.node.others.clear()
        self.node.heard.clear()
        self.assert_errors(self.ask("UnregisterBroker", broker_id=3), errors.INVALID_REQUEST)
        self.assert_errors(self.ask("UnregisterBroker", broker_id=9), errors.BROKER_ID_NOT_REGISTERED)
        self.assert_ok(self.ask("UnregisterBroker", broker_id=2))
        self.assertEqual([*self.state.nodes], ["n1", "n3"])

    def test_a_level_is_finalized_only_by_a_valid_update(self):
        """If this failed, a dry run or a failed update would make a rollback impossible."""
        before = self.state.level = levels.NEWEST - 1
        update = [{"feature": levels.LEVEL_FEATURE, "max_version_level": levels.NEWEST}]
        self.assert_ok(self.ask("UpdateFeatures", feature_updates=update, validate_only=True))
        self.assert_errors(
            self.ask("UpdateFeatures", feature_updates=[*update, {"feature": "x"}]), errors.INVALID_UPDATE_VERSION
        )
        self.assertEqual(self.state.level, before)
        self.assert_ok(self.ask("UpdateFeatures", feature_updates=update))
        self.assertEqual(self.state.level, levels.NEWEST)
        self.add_nodes()  # their hellos name no level
        self.state.level = before
        self.assert_errors(self.ask("UpdateFeatures", feature_updates=update), errors.INVALID_UPDATE_VERSION)

    def test_a_quorum_shows_which_voters_have_caught_up(self):
        """If this failed, an operator would stop a node while another replica is behind."""

        def describe(name, index=0):
            return self.ask("DescribeQuorum", topics=[{"topic_name": name, "partitions": [{"partition_index": index}]}])

        def caught_up():
            return [time > 0 for time in values(describe("r"), "last_caught_up_timestamp")]

        replica = self.lead_replicated()
        self.send_batch(build_batch([(None, b"v", (), 1)]), "r")
        self.assertEqual(values(describe("r"), "high_watermark", "log_end_offset"), [0, 1, 0, 0])
        self.replicate(replica)
        self.assertEqual(caught_up(), [True, True, False])
        del self.node.others["n2"]
        self.assertEqual(caught_up(), [True, False, False])
        self.assertEqual(values(describe(CONTROLLER_NAME), "leader_id", "node_id"), [1, 1])
        for tp in ((CONTROLLER_NAME, 1), ("r", 1), ("r", -1), ("missing", 0)):
            self.assert_errors(describe(*tp), errors.UNKNOWN_TOPIC_OR_PARTITION)
        self.depose(replica)
        self.assert_errors(describe("r"), errors.LEADER_NOT_AVAILABLE)

    def test_coordinator_lookup_by_key_type(self):
        """If this failed, clients would be sent to a node that does not coordinate their key."""
        self.add_nodes()
        self.node.create(OFFSETS)
        self.node.create(TRANSACTION_STATES, replicas=("n2",))
        for kind, code, node in (
            (GROUP_KEY, errors.NONE, 1),
            (TRANSACTION_KEY, errors.COORDINATOR_NOT_AVAILABLE, -1),
            (SHARE_KEY, errors.UNSUPPORTED_VERSION, -1),
            (9, errors.INVALID_REQUEST, -1),
        ):
            response = self.assert_errors(self.ask("FindCoordinator", key_type=kind, coordinator_keys=["k"]), code)
            self.assertEqual(values(response, "node_id"), [node])


class MetadataTests(ApiTestCase):
    auth = "on"

    def test_pages_cover_each_partition_once(self):
        """If this failed, a paged description would skip or repeat partitions."""
        self.node.create("u", 3)
        for limit, expected in ((2, [["t", 0, 1], ["u", 0, 1], ["u", 2]]), (3, [["t", 0, 1, "u", 0], ["u", 1, 2]])):
            cursor = None
            for page in expected:
                response = self.ask("DescribeTopicPartitions", response_partition_limit=limit, cursor=cursor)
                self.assertEqual(values(response["topics"], "name", "partition_index"), page)
                cursor = response["next_cursor"]
            self.assertIsNone(cursor)

    def test_a_schedule_topic_is_created_only_for_writers(self):
        """If this failed, a reader could create a schedule topic, or pattern subscribers would consume it."""
        name = SCHEDULES_OF + "t"
        self.allow(Operation.READ)
        self.assert_errors(self.ask("Metadata", topics=[{"name": name}]), errors.TOPIC_AUTHORIZATION_FAILED)
        self.allow(Operation.WRITE)
        self.assert_errors(
            self.ask("Metadata", topics=[{"name": name}], allow_auto_topic_creation=False),
            errors.UNKNOWN_TOPIC_OR_PARTITION,
        )
        self.assert_ok(self.ask("Metadata", topics=[{"name": name}]))
        self.assertEqual(values(self.ask("Metadata"), "name"), ["t"])
        self.node.client.software = "nebula"
        self.assertEqual(values(self.ask("Metadata"), "name"), [name, "t"])

    def test_a_denied_topic_is_not_created(self):
        """If this failed, automatic creation would bypass the ACLs."""
        self.start(auto_create=True)
        self.allow(Operation.WRITE, "*")
        self.allow(Operation.ALTER, CLUSTER_NAME, Resource.CLUSTER)
        self.assert_errors(self.ask("Metadata", topics=[{"name": "u"}]), errors.TOPIC_AUTHORIZATION_FAILED)
        self.node.step_on()
        self.assertIsNone(self.node.cluster.topic("u"))
        self.allow(Operation.CREATE, CLUSTER_NAME, Resource.CLUSTER)
        self.assert_ok(self.ask("Metadata", topics=[{"name": "u"}]))

    def test_a_starting_node_reports_no_topic_as_missing(self):
        """If this failed, clients would treat a topic as deleted because one node has not caught up."""
        self.node.cluster.caught_up = False
        self.node.client.software = "nebula"
        self.assert_errors(
            self.ask("Metadata", topics=[{"name": "u"}, {"topic_id": UNKNOWN_ID}]), *[errors.LEADER_NOT_AVAILABLE] * 2
        )
        self.assertEqual(self.ask("Metadata")["brokers"], [])
