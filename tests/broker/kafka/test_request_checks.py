"""The ACLs that are checked before a handler runs: those of the manual are sufficient, and each is necessary."""

from twisted.internet.defer import maybeDeferred
from twisted.internet.task import Clock

from nebula import wire
from nebula.broker.kafka.api_table import CALLS
from nebula.broker.kafka.apis import config_codes
from nebula.broker.kafka.apis.cluster import GROUP_KEY, TRANSACTION_KEY
from nebula.broker.kafka.connection import Caller
from nebula.broker.kafka.refusals import CloseConnection
from nebula.broker.kafka.request_checks import CheckedRequest, call_authorized
from nebula.broker.process.turns import Turns
from nebula.broker.security.clients.authorizer import CODES
from nebula.cluster.access.acls import CLUSTER_NAME, Operation, Resource
from nebula.wire import errors
from tests.broker.kafka.api_case import ALICE, ApiTestCase, values
from tests.broker.kafka.test_authorization import codes, sample

TIER = "quick"

REQUIRED = {
    "WRITE TRANSACTIONAL_ID": "InitProducerId EndTxn",
    "WRITE TRANSACTIONAL_ID, WRITE TOPIC": "Produce",
    "WRITE TRANSACTIONAL_ID, READ GROUP": "AddOffsetsToTxn",
    "WRITE TRANSACTIONAL_ID, READ GROUP, READ TOPIC": "TxnOffsetCommit",
    "DESCRIBE TRANSACTIONAL_ID": "DescribeTransactions",
    "READ TOPIC": "DescribeProducers",
    "DESCRIBE TOPIC": "ListOffsets OffsetForLeaderEpoch",
    "ALTER TOPIC": "CreatePartitions",
    "DELETE TOPIC": "DeleteRecords DeleteTopics",
    "READ GROUP": "JoinGroup SyncGroup Heartbeat LeaveGroup ConsumerGroupHeartbeat StreamsGroupHeartbeat "
    "ShareGroupHeartbeat ShareFetch ShareAcknowledge",
    "READ GROUP, READ TOPIC": "OffsetCommit AlterShareGroupOffsets",
    "DESCRIBE GROUP": "OffsetFetch DescribeGroups ConsumerGroupDescribe StreamsGroupDescribe ShareGroupDescribe "
    "DescribeShareGroupOffsets",
    "DELETE GROUP": "DeleteGroups",
    "DELETE GROUP, READ TOPIC": "OffsetDelete DeleteShareGroupOffsets",
    "ALTER CLUSTER": "AlterPartitionReassignments AlterReplicaLogDirs AlterUserScramCredentials CreateAcls DeleteAcls "
    "ElectLeaders UnregisterBroker UpdateFeatures WriteTxnMarkers",
    "DESCRIBE CLUSTER": "DescribeAcls DescribeLogDirs DescribeQuorum DescribeUserScramCredentials "
    "ListPartitionReassignments",
    "ALTER_CONFIGS CLUSTER": "AlterClientQuotas",
    "DESCRIBE_CONFIGS CLUSTER": "DescribeClientQuotas ListConfigResources",
}


class RequiredAclTests(ApiTestCase):
    auth = "on"

    def check(self, api, version, body, is_granted):
        """Whether the whole request reaches the handler, and the error codes of the response."""
        call, authorizer, handled = CALLS[wire.NUMBERS[api]], self.node.broker.authorizer, []
        authorizer.may = lambda _caller, *acl: is_granted(acl)
        request = CheckedRequest(authorizer, Caller(None, principal=ALICE), version, body, call.rows, Turns(Clock()))
        response = maybeDeferred(
            call_authorized, call.needs, lambda rest: handled.append(rest) or {call.rows.answered: []}, request
        )
        return handled == [body], {*codes(self.successResultOf(response))}

    def assert_requires(self, api, text, versions=(), **fields):
        key = wire.NUMBERS[api]
        acls = [
            (Operation[operation], Resource[kind], CLUSTER_NAME if kind == "CLUSTER" else "t")
            for operation, kind in map(str.split, text.split(","))
        ]
        for version in versions or range(wire.LOWEST.get(key, wire.SERVED[key][0]), wire.SERVED[key][1] + 1):
            body = sample(wire.SCHEMAS["request", key].fields, version, "t", self.topic_id()) | fields
            self.assertEqual(self.check(api, version, body, lambda acl: acl in acls), (True, set()), (api, version))
            for missing in acls:
                outcome = self.check(api, version, body, lambda acl, missing=missing: acl != missing)
                self.assertEqual(outcome, (False, {CODES[missing[1]]}), (api, version, missing))

    def test_no_other_permission_replaces_a_required_one(self):
        """If this failed, a version of an API would accept a weaker permission, or demand an undocumented one."""
        for text, apis in REQUIRED.items():
            for api in apis.split():
                self.assert_requires(api, text)

    def test_permissions_that_depend_on_the_request(self):
        """If this failed, a request would be checked against the wrong kind of resource."""
        self.assert_requires("AddPartitionsToTxn", "WRITE TRANSACTIONAL_ID, WRITE TOPIC", range(4))
        self.assert_requires("AddPartitionsToTxn", "CLUSTER_ACTION CLUSTER", (4, 5))
        self.assert_requires("FindCoordinator", "DESCRIBE GROUP", key_type=GROUP_KEY)
        self.assert_requires("FindCoordinator", "DESCRIBE TRANSACTIONAL_ID", key_type=TRANSACTION_KEY)
        for kind, name in (
            (config_codes.RESOURCE_TOPIC, "TOPIC"),
            (config_codes.RESOURCE_GROUP, "GROUP"),
            (config_codes.RESOURCE_BROKER, "CLUSTER"),
        ):
            rows = [{"resource_type": kind, "resource_name": "t"}]
            self.assert_requires("DescribeConfigs", f"DESCRIBE_CONFIGS {name}", resources=rows)
            for api in ("AlterConfigs", "IncrementalAlterConfigs"):
                self.assert_requires(api, f"ALTER_CONFIGS {name}", resources=rows)
        self.allow(Operation.READ)
        self.assert_requires("InitProducerId", "IDEMPOTENT_WRITE CLUSTER", transactional_id=None)

    def test_an_empty_name_needs_an_acl_too(self):
        """If this failed, every user could use the group whose name is empty."""
        self.allow(Operation.ALL)
        for api, body in (
            ("OffsetCommit", {"group_id": "", "topics": [{"topic_id": self.topic_id(), "partitions": [{}]}]}),
            ("OffsetFetch", {"groups": [{"group_id": ""}]}),
            ("DeleteGroups", {"groups_names": [""]}),
        ):
            self.assert_errors(self.ask(api, **body), errors.GROUP_AUTHORIZATION_FAILED)
        self.failureResultOf(self.send_batch(None, acks=0, transactional_id=""), CloseConnection)

    def test_every_slice_of_a_long_request_is_checked(self):
        """If this failed, a request with many rows would escape authorization."""
        self.allow(Operation.WRITE)
        self.allow(Operation.DESCRIBE, CLUSTER_NAME, Resource.CLUSTER)
        self.patch(CALLS[wire.NUMBERS["DeleteTopics"]].rows, "slice", 1)
        response = self.ask("DeleteTopics", 5, topic_names=["u", "t"])
        self.assertEqual(values(response, "error_code"), [errors.TOPIC_AUTHORIZATION_FAILED] * 2)
        self.assert_errors(self.ask("CreateTopics", topics=[{"name": "t"}]), errors.TOPIC_AUTHORIZATION_FAILED)
