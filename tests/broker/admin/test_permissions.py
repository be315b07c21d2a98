"""Showing and changing ACLs in the console."""

from typing import Any

from nebula.broker.admin.tables import BadRequest
from nebula.broker.security.clients.passwords import credential
from nebula.cluster.access.acls import AddRules, Filter, Operation, Pattern, RemoveRules, Resource, Rule
from nebula.cluster.access.quotas import AlterQuotas
from tests.broker.admin.test_console import ConsoleCase
from tests.broker.http.nodes import ALICE, ROOT
from tests.broker.http.responses import unlike

TIER = "quick"

READ = Rule("User:alice", "*", Operation.READ, Resource.TOPIC, Pattern.LITERAL, "orders", True)
NEVER = Rule("User:alice", "*", Operation.WRITE, Resource.TOPIC, Pattern.PREFIXED, "ord", False)


class PermissionTests(ConsoleCase):
    """Alice may read orders and not write to what begins with ord. Root may do everything."""

    settings = {"auth": "on", "super_users": "User:root", "console": "write"}

    def setUp(self) -> None:
        super().setUp()
        self.node.submit(
            credential("alice", "secret"),
            AddRules((READ, NEVER)),
            AlterQuotas((("user", "alice"),), (("producer_byte_rate", 5.0),)),
            AlterQuotas((("client-id", None),), (("consumer_byte_rate", 7.0),)),
        )
        self.alice, self.me = ALICE, ROOT

    def list_acls(self, **query: str) -> dict[str, Any]:
        return {row["right"]: row["used"] for row in self.get("rights", **query)["rows"]}

    def test_a_dead_letter_that_is_made_up(self) -> None:
        """If this fails, a user who may write a dead letter topic has the administrator publish a record to any
        topic."""
        self.act("topic-create", topic="dead", partitions=1)
        self.node.submit(AddRules((READ._replace(operation=Operation.WRITE, name="dead"),)))
        self.act("publish", topic="dead", value="made up", headers=[{"name": "dead.topic", "value": "orders"}])
        refused = self.refused("topic-resend", topic="dead")
        self.assertEqual((refused.status, "--allow orders" in str(refused)), (403, True))
        self.node.submit(RemoveRules((Filter(name="dead"),)))
        self.assertEqual(self.act("topic-resend", topic="dead")["text"], "1 record went back to orders.")

    def test_the_manual(self) -> None:
        """If this fails, scripts and pages that were written by the manual find other names in the responses."""
        for path, query in (("rights", {}), ("users", {}), ("may", {"user": "alice", "name": "orders"})):
            self.assertEqual(unlike(path, self.get(path, **query)), [])

    def test_unused_acls(self) -> None:
        """If this fails, a user removes a permission that is in use, because the console says that nobody needs it."""
        reads, writes = "alice may read topic orders", "alice may not write topic ord…"
        self.assertEqual(self.list_acls(), {reads: False, writes: False})
        self.assertEqual([row["topic"] for row in self.topics(self.alice)], ["orders"])
        self.node.step_on(6)
        self.assertEqual(self.list_acls(), {reads: True, writes: False})
        self.assertEqual(self.list_acls(unused="1"), {writes: False})
        self.node.meet("n2")  # it may have needed them, and has not said so
        self.node.step_on(6)
        self.assertEqual(self.list_acls(), {reads: True, writes: None})

    def topics(self, reader: Any) -> Any:
        before, self.me = self.me, reader
        rows = self.get("topics")["rows"]
        self.me = before
        return rows

    def test_tiers_and_mirrors(self) -> None:
        """If this failed, a user of one topic would learn the bucket, the mirrors' sources,
        or the offsets of other topics."""
        self.me = self.alice
        for path in ("tiers", "tiers/other", "mirrors", "mirrored", "schedules", "schedules/other"):
            self.assertEqual(self.failureResultOf(self.fired(*path.split("/")), BadRequest).value.status, 403, path)
        own = self.failureResultOf(self.fired("tiers", "orders"), BadRequest).value
        self.assertEqual((own.status, str(own)), (404, "orders does not use tiered storage."))

    def test_the_deciding_acl(self) -> None:
        """If this fails, the page says that somebody may do what their program is refused,
        or names another rule as the reason."""
        nothing = Rule("User:eve", "*", Operation.ALL, Resource.TOPIC, Pattern.LITERAL, "orders", False)
        self.node.submit(AddRules((nothing, READ._replace(name="x", host="127.0.0.9"))))
        for query, allowed, reason in (
            ({"user": "alice", "name": "orders"}, True, "alice may read topic orders."),
            ({"user": "alice", "name": "x", "host": "127.0.0.9"}, True, "The deciding ACL"),
            ({"user": "alice", "name": "x", "host": "127.0.0.8"}, False, "No ACL"),
            ({"user": "root", "name": "x"}, True, "super user"),
            ({"user": "alice", "name": "orders", "do": "write"}, False, "may not write topic ord…"),
            ({"user": "bob", "name": "x"}, False, "No ACL"),
            ({"user": "bob", "name": "x", "do": "all"}, False, "bob may not perform any operation on topic x."),
            ({"user": "eve", "name": "orders", "do": "all"}, False, "eve may do nothing with topic orders."),
            ({"user": "alice", "kind": "cluster", "do": "create"}, False, "alice may not create topics."),
            ({"user": "alice", "kind": "cluster", "do": "describe"}, False, "No ACL"),
        ):
            response = self.get("may", **query)
            self.assertEqual(response["allowed"], allowed)
            self.assertIn(reason, f"{response['text']} {response['why']}")
        self.assertEqual(response["command"], "nebula acl check alice describe cluster")

    def test_all_operations(self) -> None:
        """If this failed, a user who may read would seem to have no access, or one with a denial to have all."""
        check = {"user": "alice", "name": "orders", "do": "all"}
        response = self.get("may", **check)
        self.assertEqual(response["text"], "alice may not perform every operation on topic orders.")
        self.assertIn("Allowed: read, describe. Not allowed: write, create", response["why"])
        self.node.submit(AddRules((READ._replace(operation=Operation.ALL),)))
        response = self.get("may", **check)
        self.assertEqual((response["allowed"], response["why"].endswith("Not allowed: write.")), (False, True))
        for kind in "group", "cluster", "transactional-id", "token", "user":
            self.assertTrue(self.get("may", user="root", do="all", kind=kind, name="x")["allowed"])

    def test_an_acl_without_a_user(self) -> None:
        """If this failed, a misspelt name would look like a user with a certificate, or have another's ACLs."""
        self.node.submit(AddRules((READ._replace(principal="User:malice"),)))
        users = {row["user"]: row["authentication"] for row in self.get("users")["rows"]}
        self.assertEqual(users, {"alice": "password", "malice": None, "root": None})
        self.assertEqual({row["user"] for row in self.get("rights", user="alice")["rows"]}, {"alice"})

    def test_acls_without_an_effect(self) -> None:
        """If this failed, an ACL that can never apply would be added without a word."""
        row = {"user": "alice", "do": "read", "kind": "topic", "name": "t", "preview": True}
        for change, warning in (
            ({"name": "orders*"}, "is no wildcard"),
            ({"name": "*", "prefix": True}, "is no wildcard"),
            ({"user": "user:bob"}, "user:bob is no user"),
            ({"user": "root", "allow": False}, "root is a super user"),
            ({"user": "alcie"}, "There is no user alcie. Did you mean 'alice'?"),
        ):
            self.assertIn(warning, self.act("right-add", **row | change)["warning"])
        for change in {}, {"name": "*"}, {"user": "*"}:
            self.assertIsNone(self.act("right-add", **row | change)["warning"])

    def test_acls_with_an_address(self) -> None:
        """If this failed, the access check would say yes for a user whom an ACL denies, or advise a useless ACL."""
        self.node.submit(AddRules((READ._replace(host="127.0.0.1", allow=False),)))
        check = {"user": "alice", "name": "orders"}
        self.assertEqual([self.get("may", **check)[name] for name in ("allowed", "other_hosts")], [True, ["127.0.0.1"]])
        self.assertFalse(self.get("may", **check, host="::ffff:127.0.0.1")["allowed"])
        self.me = self.alice
        self.assertIn("remove this ACL: alice may not write", str(self.refused("publish", topic="orders")))

    def test_users(self) -> None:
        """If this fails, a user is missing, or has the quota of another one."""
        self.assertEqual([row["password"] for row in self.get("users")["rows"]], [True, False])
        users = {row["user"]: (row["super"], row["rights"], row["quotas"]) for row in self.get("users")["rows"]}
        self.assertEqual(users, {"alice": (False, 2, {"producer_byte_rate": 5.0}), "root": (True, 0, {})})
        self.assertEqual(
            self.get("users")["other_quotas"], [{"for": "client id *", "quotas": {"consumer_byte_rate": 7.0}}]
        )

    def test_changes(self) -> None:
        """If this fails, the button removes another rule than the one beside it, or the command that is shown does."""
        row = {"user": "alice", "do": "write", "kind": "topic", "name": "ord", "prefix": True, "allow": False}
        self.assertEqual(self.refused("right-add", **row).status, 409)
        like = self.act("right-add", **{**row, "prefix": False})
        self.assertEqual(like["command"], "nebula acl add alice write topic ord --deny")
        gone = self.act("right-remove", **row)
        self.assertEqual(gone["text"], "Removed: alice may not write topic ord….")
        self.assertEqual(gone["command"], "nebula acl remove alice write topic ord --prefix --deny --exact --yes")
        self.assertEqual([*self.list_acls()], ["alice may not write topic ord", "alice may read topic orders"])
        self.assertEqual(self.refused("right-remove", **row).status, 404)
        self.assertIn("is not a resource type", str(self.refused("right-add", **{**row, "kind": "x"})))
        self.me = self.alice
        self.assertEqual(self.refused("right-remove", **row).status, 403)


class OpenTests(ConsoleCase):
    """A cluster whose clients do not log in."""

    def test_an_open_cluster(self) -> None:
        """If this fails, the page of an open cluster looks as if something were protected."""
        self.assertEqual((self.get("rights")["open"], self.get("cluster")["console"]["open"]), (True, True))
        self.assertEqual(self.get("may", user="alice", name="orders")["allowed"], True)
