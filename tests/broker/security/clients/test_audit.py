"""The audit log, and the authorization and auditing of administrative operations."""

import json
from dataclasses import replace
from types import SimpleNamespace

from twisted.internet.defer import Deferred, succeed
from twisted.internet.task import Clock
from twisted.logger import Logger
from twisted.trial.unittest import SynchronousTestCase

from nebula import levels
from nebula.broker.control.controller import OLDER_NODES
from nebula.broker.kafka.apis.config_codes import RESOURCE_BROKER, RESOURCE_TOPIC
from nebula.broker.kafka.apis.config_tunnel import OPERATION_PREFIX, REPORT_PREFIX
from nebula.broker.kafka.audited_changes import OffsetResets
from nebula.broker.lifecycle.operations import AdminAcl, LaterOutcome, admin_order, admin_report
from nebula.broker.security.clients import audit
from nebula.client.core.administration.operations import build_request, parse_result
from nebula.cluster.access.acls import CLUSTER_NAME, Operation, Resource
from nebula.cluster.groups.records import TOPIC as OFFSETS
from nebula.model import NebulaError
from nebula.wire import errors
from nebula.wire.scram import ITERATIONS
from tests.broker.kafka.api_case import ALICE, BOB, ApiTestCase, values
from tests.broker.kafka.apis.test_access_changes import ACL, ALL_ACLS, CREDENTIAL, quota
from tests.broker.kafka.apis.test_config_changes import resource

TIER = "quick"

CLIENT = SimpleNamespace(principal=ALICE, host="/127.0.0.1")


def lines_of(log):
    """A list that gets the later lines of an `Audit`."""
    lines = []
    log.log = Logger(observer=lambda event: lines.append(event["audit"]))
    return lines


class AuditLogTests(SynchronousTestCase):
    def setUp(self):
        self.clock = Clock()
        self.audit = audit.Audit("log", "n1", self.clock.seconds)
        self.lines = lines_of(self.audit)

    def test_only_repetitions_within_a_minute_are_omitted(self):
        """If this failed, one event would hide a different one, or a change would not be logged."""
        for seconds, count in ((0, 8), (59, 1), (1, 8)):
            self.clock.advance(seconds)
            self.lines.clear()
            for caller in (
                CLIENT,
                SimpleNamespace(principal=BOB, host=CLIENT.host),
                SimpleNamespace(principal=ALICE, host="/"),
            ):
                self.audit.login(caller, "PLAIN")
            self.audit.login(CLIENT, "PLAIN", "wrong password")
            for denied in (("READ", "a"), ("READ", "b"), ("WRITE", "a")):
                self.audit.denied(CLIENT, *denied)
            self.audit.changed(CLIENT, "DeleteTopics", ["a"])
            self.assertEqual(len(self.lines), count)
        self.assertEqual(values(self.lines, "outcome"), ["done"] * 3 + ["refused"] * 4 + ["done"])

    def test_a_flood_is_counted_and_hides_no_success(self):
        """If this failed, refusals would fill the disk, or a burst of requests would hide a deletion or a login."""
        self.patch(audit, "LINES", 2)
        for number in range(5):
            self.audit.login(CLIENT, "PLAIN", str(number))
            self.audit.changed(CLIENT, "CreateTopics", ["t"], "TOPIC_ALREADY_EXISTS")
            self.audit.changed(CLIENT, "OffsetCommit", ["g"])
        self.audit.login(CLIENT, "PLAIN")
        self.audit.changed(CLIENT, "DeleteTopics", ["x" * 999] * (audit.MAX_NAMES_PER_LINE + 1))
        done = [line["what"] for line in self.lines if line["outcome"] == "done"]
        self.assertEqual((done, len(self.lines)), (["OffsetCommit"] * 5 + ["PLAIN", "DeleteTopics"], 11))
        last = self.lines[-1]
        self.assertEqual(
            (len(last["names"]), len(last["names"][0]), last["more"]),
            (audit.MAX_NAMES_PER_LINE, audit.MAX_TEXT_LENGTH + 1, 1),
        )
        self.clock.advance(audit.PERIOD_S)
        self.audit.login(CLIENT, "PLAIN", "wrong password")
        self.assertEqual(values(self.lines[11:], "what", "count"), ["login", 3, "changed", 3, "PLAIN"])


class AuditedTestCase(ApiTestCase):
    auth = "on"

    def setUp(self):
        self.start(audit_log="log")
        self.lines = lines_of(self.node.broker.audit)

    def logged(self):
        """The names and outcomes that were logged since the last call."""
        found, self.lines[:] = values(self.lines, "names", "outcome"), []
        return found


class AuditedChangeTests(AuditedTestCase):
    internal_topics = (OFFSETS,)

    def test_each_change_is_logged_with_its_outcome(self):
        """If this failed, the audit log would lack a change, or show a refused one as done."""
        topics, acl = [{"name": "t", "partitions": [{}]}], ["User:alice ALLOW READ TOPIC:t"]
        for api, body, expected in (
            ("CreateAcls", {"creations": [ACL]}, [acl, "done"]),
            ("DeleteAcls", {"filters": [ALL_ACLS]}, [acl, "done"]),
            ("AlterUserScramCredentials", {"upsertions": [CREDENTIAL]}, [["u"], "done"]),
            ("AlterClientQuotas", {"entries": [quota()], "validate_only": True}, []),
            ("AlterClientQuotas", {"entries": [quota()]}, [["user=u"], "done"]),
            ("DeleteRecords", {"topics": topics, "timeout_ms": 1000}, [["t:0"], "done"]),
            ("OffsetDelete", {"group_id": "g", "topics": topics}, [["g"], "refused"]),
            ("DeleteShareGroupOffsets", {"group_id": "g"}, [["g"], "refused"]),
            ("ElectLeaders", {"topic_partitions": [{"topic": "t", "partitions": [0, 9]}]}, [["t:9"], "refused"]),
            ("UnregisterBroker", {"broker_id": 9}, [["9"], "refused"]),
            ("DeleteTopics", {"topics": [{"name": "t"}, {"name": "x"}]}, [["t"], "done", ["x"], "refused"]),
        ):
            self.ask(api, **body)
            self.assertEqual(self.logged(), expected, api)

    def test_only_the_first_commit_of_a_tool_is_logged(self):
        """If this failed, a reset of offsets would not be audited, or every consumer's commit would."""
        reset, topics = [["g:t:0"], "done"], [{"name": "t", "partitions": [{}]}]
        for seconds, generation, expected in (
            (0, 0, []),
            (0, -1, reset),
            (1, -1, []),
            (OffsetResets.SERIES_S + 1, -1, reset),
        ):
            self.node.step_on(seconds)
            self.ask("OffsetCommit", 9, group_id="g", generation_id_or_member_epoch=generation, topics=topics)
            self.assertEqual(self.logged(), expected)

    def test_denials_are_logged(self):
        """If this failed, attempts without permission would leave no trace."""
        self.user = ALICE
        self.ask("DeleteTopics", 5, topic_names=["t"])
        self.ask("Metadata", topics=[{"name": "t"}])
        self.ask("Fetch", 11, topics=[{"topic": "t", "partitions": [{}]}])
        self.assertEqual(values(self.lines, "what"), ["DELETE", "DESCRIBE", "READ"])


class OperationTests(AuditedTestCase):
    ROW = ("u", "SCRAM-SHA-256", ITERATIONS, "0a", "0b", "0c")

    def order(self, name, value, node="1", **options):
        return self.ask(
            "IncrementalAlterConfigs",
            resources=[resource({OPERATION_PREFIX + name: value}, RESOURCE_BROKER, node)],
            **options,
        )

    def restore(self, row=ROW, **options):
        return self.order("credentials", json.dumps(row), **options)

    def report(self, path, kind=RESOURCE_BROKER, name="1"):
        row = {**resource({}, kind, name), "configuration_keys": [REPORT_PREFIX + path]}
        return json.loads(
            "".join(values(self.assert_ok(self.ask("DescribeConfigs", resources=[row])), "value")) or "null"
        )

    def test_credentials_need_alter_on_the_cluster(self):
        """If this failed, the permission to change configs would let a user read or replace all credentials."""
        self.allow(Operation.ALTER_CONFIGS, CLUSTER_NAME, Resource.CLUSTER)
        self.allow(Operation.DESCRIBE, CLUSTER_NAME, Resource.CLUSTER)
        self.assert_errors(self.restore(), errors.INVALID_REQUEST)
        self.assertIn("error", self.report("credentials"))
        self.allow(Operation.ALTER, CLUSTER_NAME, Resource.CLUSTER)
        self.assertEqual(self.report("credentials"), [])
        self.assert_ok(self.restore())
        self.assertEqual(self.report("credentials"), [[*self.ROW]])
        self.assertEqual([self.report(f"credentials/{user}") for user in (self.ROW[0], "other")], [[[*self.ROW]], []])

    def test_invalid_orders_change_nothing(self):
        """If this failed, a dry run, an order for another node or a weak credential would take effect."""
        for extra in ({"validate_only": True}, {"node": "2"}):
            self.assert_errors(self.restore(**extra), errors.INVALID_REQUEST)
        for index, value in enumerate(("", "PLAIN", ITERATIONS - 1, "no hex")):
            self.assert_errors(self.restore([*self.ROW[:index], value, *self.ROW[index + 1 :]]), errors.INVALID_REQUEST)
        self.assert_errors(self.order("credentials2", json.dumps(self.ROW)), errors.INVALID_REQUEST)
        self.controller_responds(lambda: OLDER_NODES)
        self.assert_errors(self.restore(), errors.INVALID_REQUEST)
        self.assertEqual(self.report("credentials"), [])

    def test_a_report_checks_the_topic_that_it_names(self):
        """If this failed, an ACL on one topic would reveal reports about other topics, or about the cluster."""
        self.node.broker.operations.add(
            [
                replace(admin_report("scheduled/", AdminAcl.DESCRIBE_TOPIC), run=lambda request: request.argument),
                replace(admin_report("", AdminAcl.BY_CONTENT), run=lambda _request: "cluster"),
            ]
        )
        self.allow(Operation.ALL)
        self.assertEqual(self.report("scheduled/t/x", RESOURCE_TOPIC, "t"), "t/x")
        self.assertIn("error", self.report("scheduled/u/t", RESOURCE_TOPIC, "t"))
        self.assertIsNone(self.report("health", RESOURCE_TOPIC, "t"))

    def test_an_order_is_logged_when_its_outcome_is_known(self):
        """If this failed, an order would run before its level, or be logged as done although it fails."""
        outcome = Deferred()
        self.node.broker.operations.add(
            [
                admin_order("now", AdminAcl.ALTER_CLUSTER, "Order", run=lambda _value: succeed(None)),
                admin_order("early", AdminAcl.ALTER_CLUSTER, "Order", run=self.fail, since=levels.NEWEST + 1),
                admin_order(
                    "later", AdminAcl.ALTER_CLUSTER, "Order", run=lambda _value: succeed(LaterOutcome(outcome))
                ),
            ]
        )
        for name, code in (("now", errors.NONE), ("early", errors.INVALID_REQUEST), ("later", errors.NONE)):
            self.assert_errors(self.order(name, name), code)
        outcome.errback(NebulaError("failed"))
        self.lines[:] = [line for line in self.lines if line["what"] == "Order"]
        self.assertEqual(self.logged(), [["now"], "done", ["early"], "refused", ["later"], "refused"])


class AdministerTests(OperationTests):
    """The tests of `OperationTests` through the private API, in place of the configs that clients of 0.8.0 send."""

    def administer(self, name, kind, subject, value=None):
        return self.ask("Administer", 0, **build_request(name, (kind, subject), value))

    def order(self, name, value, node="1"):
        return self.administer(name, RESOURCE_BROKER, node, value)

    def report(self, path, kind=RESOURCE_BROKER, name="1"):
        return parse_result(self.administer(path, kind, name))

    def test_invalid_orders_change_nothing(self):
        """If this failed, an order for another node, or for a topic, would take effect."""
        for kind, subject in (RESOURCE_BROKER, "2"), (RESOURCE_BROKER, ""), (RESOURCE_TOPIC, "t"), (0, "1"):
            response = self.administer("credentials", kind, subject, json.dumps(self.ROW))
            self.assertEqual(response["error_code"], errors.INVALID_REQUEST)
        self.assertEqual(self.report("credentials"), [])

    def test_the_subject_needs_a_permission(self):
        """If this failed, the private API would serve users whom the manual's permissions exclude."""
        self.allow(Operation.ALTER, CLUSTER_NAME, Resource.CLUSTER)
        for response in self.restore(), self.administer("credentials", RESOURCE_BROKER, ""):
            self.assertEqual(response["error_code"], errors.CLUSTER_AUTHORIZATION_FAILED)
        self.assertIs(self.report("hidden/topics"), True)
