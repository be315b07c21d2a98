"""Calls that list, add and remove ACLs."""

from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.kafka.apis.acls import ALLOW
from nebula.cluster.access.acls import CLUSTER_NAME, Operation, Pattern, Requester, Resource, Rule
from nebula.wire import errors
from tests.broker.kafka.test_authorization import GuardedNode
from tests.support.simulator.broker import ManualBroker

TIER = "quick"

ADMIN = "User:admin"
GOOD: dict[str, Any] = {
    "principal": "User:alice", "host": "*", "operation": Operation.READ, "resource_type": Resource.TOPIC,
    "resource_pattern_type": Pattern.PREFIXED, "resource_name": "ord", "permission_type": ALLOW,
}  # fmt: skip
ALL: dict[str, Any] = {
    "principal_filter": None, "host_filter": None, "operation": 1, "resource_type_filter": 1, "pattern_type_filter": 1,
    "resource_name_filter": None, "permission_type": 1,
}  # fmt: skip


class AclTests(SynchronousTestCase):
    """An administrator's tools."""

    def setUp(self) -> None:
        self.node = GuardedNode()

    def create(self, *rows: dict[str, Any]) -> list[tuple[int, str]]:
        results = self.node.answered("CreateAcls", 3, {"creations": list(rows)}, ADMIN)["results"]
        return [(row["error_code"], row["error_message"]) for row in results]

    def test_added_listed_removed(self) -> None:
        """If this fails, kafka-acls lists other rules than it was given, or removes others than it says."""
        other = GOOD | {"host": "::FFFF:10.0.0.7", "operation": Operation.ALL}
        mapped = {**ALL, "host_filter": "::ffff:10.0.0.7"}
        self.assertEqual(self.create(GOOD, other, GOOD), [(0, None)] * 3)
        (resource,) = self.node.answered("DescribeAcls", 3, ALL, ADMIN)["resources"]
        self.assertEqual(
            (resource["resource_type"], resource["resource_name"], resource["pattern_type"]), (2, "ord", 4)
        )
        self.assertEqual([(acl["host"], acl["operation"]) for acl in resource["acls"]], [("*", 3), ("10.0.0.7", 2)])
        self.assertEqual(len(self.node.answered("DescribeAcls", 3, mapped, ADMIN)["resources"]), 1)
        filters = [ALL | {"operation": Operation.READ}, ALL | {"principal_filter": "User:bob"}]
        first, second = self.node.answered("DeleteAcls", 3, {"filters": filters}, ADMIN)["filter_results"]
        self.assertEqual([(acl["principal"], acl["host"]) for acl in first["matching_acls"]], [("User:alice", "*")])
        self.assertEqual(second["matching_acls"], [])
        self.assertEqual(len(self.node.cluster.state.access.acls.rules), 1)

    def test_principals_of_other_kinds(self) -> None:
        """If this failed, a tool that keeps a cluster's rules would stop at one that an earlier release has taken,
        or clients would get in by it."""
        self.assertEqual(self.create(GOOD | {"principal": "Group:ops"}), [(0, None)])
        ((rule,),) = (row["acls"] for row in self.node.answered("DescribeAcls", 3, ALL, ADMIN)["resources"])
        self.assertEqual(rule["principal"], "Group:ops")
        for name in ("User:ops", "User:Group:ops"):
            requester = Requester(name, "10.0.0.1")
            self.assertFalse(
                self.node.cluster.state.access.acls.verdict(requester, Operation.READ, Resource.TOPIC, "ord").allowed
            )
        filters = [ALL | {"principal_filter": "Group:ops"}]
        (gone,) = self.node.answered("DeleteAcls", 3, {"filters": filters}, ADMIN)["filter_results"]
        self.assertEqual(len(gone["matching_acls"]), 1)

    def test_rules_that_cannot_be(self) -> None:
        """If this failed, a rule that can never match would be accepted and admit a user who should be denied, or it
        would affect other rules."""
        for change, message in (
            ({"host": "db.example"}, "IP address"),
            ({"principal": "alice"}, "User:alice"),
            ({"principal": "Group:"}, "User:alice"),
            ({"resource_name": ""}, "1 to 500"),
            ({"resource_type": Resource.CLUSTER}, CLUSTER_NAME),
            ({"resource_type": Resource.ANY}, "resource"),
            ({"operation": 99}, "operation"),
            ({"resource_pattern_type": Pattern.MATCH}, "pattern"),
            ({"permission_type": 1}, "must be ALLOW or DENY"),
        ):
            (bad, good) = self.create(GOOD | change, GOOD)
            self.assertEqual((bad[0], good[0]), (errors.INVALID_REQUEST, 0), change)
            self.assertIn(message, bad[1])
        self.assertEqual(len(self.node.cluster.state.access.acls.rules), 1)

    def test_a_filter_that_is_not_understood(self) -> None:
        """If this fails, a newer tool's filter removes more than was meant."""
        self.create(GOOD)
        response = self.node.answered("DeleteAcls", 3, {"filters": [ALL, ALL | {"operation": 99}]}, ADMIN)
        self.assertEqual([row["error_code"] for row in response["filter_results"]], [errors.INVALID_REQUEST] * 2)
        self.assertEqual(len(self.node.cluster.state.access.acls.rules), 1)

    def test_newer_kinds(self) -> None:
        """If this fails, an old client stops at a rule about users."""
        rule = Rule("User:a", "*", Operation.CREATE_TOKENS, Resource.USER, Pattern.LITERAL, "User:b", True)
        self.create(GOOD | {"resource_type": rule.resource, "operation": rule.operation, "resource_name": rule.name})
        self.assertEqual(len(self.node.answered("DescribeAcls", 3, ALL, ADMIN)["resources"]), 1)
        self.assertEqual(self.node.answered("DescribeAcls", 2, ALL, ADMIN)["resources"], [])

    def test_an_open_cluster(self) -> None:
        """If this fails, a user adds rules to a cluster that asks nobody for rights, and believes that it is safe."""
        node = ManualBroker()
        for call, body, rows in (
            ("CreateAcls", {"creations": [GOOD]}, "results"),
            ("DeleteAcls", {"filters": [ALL]}, "filter_results"),
        ):
            response = node.ask(call, 3, body)
            node.run()
            self.assertEqual(self.successResultOf(response)[rows][0]["error_code"], errors.SECURITY_DISABLED)
