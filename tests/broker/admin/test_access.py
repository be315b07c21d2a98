"""The credentials and the permission that each page and each action of the console needs."""

from unittest.mock import AsyncMock, Mock

from twisted.internet.defer import succeed
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.admin import console, path_handlers, transactions
from nebula.broker.admin.console_users import ConsoleUsers
from nebula.broker.admin.schedules import ScheduleHandlers
from nebula.broker.admin.tables import BadRequest
from nebula.broker.http.api import next_line
from nebula.broker.security.clients.exchange import AuthenticatedUser, CredentialsRejected, Reply
from nebula.cluster.access.quotas import AlterQuotas
from tests.broker.admin.test_console import ConsoleCase
from tests.broker.http.nodes import ALICE, ROOT, SECURED, allow_all_but, allow_only, append, finish

TIER = "quick"
ORDERS, GROUP, NODE = {"topic": "orders"}, {"group": "g"}, {"node": "n1"}
ACL = {"user": "bob", "do": "read", "kind": "topic", "name": "orders"}
SEARCH = {"topic": ["orders"]}


class AccessCase(ConsoleCase):
    me = ALICE

    def status(self, request):
        try:
            finish(self.node, request)
        except BadRequest as refused:
            return refused.status
        return 200

    async def search(self):
        return [line async for line in self.console.records(SEARCH, self.me)]


class PermissionTests(AccessCase):
    settings = {**SECURED, "console": "write"}

    def assert_needs(self, permissions, request, *arguments):
        """Each of the permissions is necessary, and together they are sufficient."""
        for permission in permissions:
            allow_all_but(self.node, permission)
            self.assertEqual(self.status(request(*arguments)), 403, (permission, arguments))
        allow_only(self.node, *permissions)
        self.assertNotEqual(self.status(request(*arguments)), 403, arguments)

    def test_actions(self):
        """If this failed, a user could make or preview a change without the permission that a client needs."""
        for name, body, *permissions in (
            ("publish", ORDERS, "write topic orders"),
            (
                "topic-resend",
                ORDERS,
                "read topic orders",
                "read group orders-resent",
                "write transactional_id orders-resent",
            ),
            ("topic-configure", ORDERS, "alter_configs topic orders"),
            ("topic-delete", ORDERS, "delete topic orders"),
            ("group-reset", GROUP | ORDERS | {"to": "latest"}, "read group g", "read topic orders"),
            ("group-configure", GROUP, "alter_configs group g"),
            ("group-delete", GROUP, "delete group g"),
            ("topic-grow", ORDERS | {"partitions": 9}, "alter topic orders"),
            ("schedule-cancel", ORDERS | {"id": "a"}, "write topic orders"),
            *((f"node-{verb}", NODE, "alter cluster") for verb in ("yield", "drain", "remove")),
            *((f"right-{verb}", ACL, "alter cluster") for verb in ("add", "remove")),
        ):
            self.assert_needs(permissions, self.console.act, name, body | {"preview": True}, ALICE)
        allow_only(self.node, "describe cluster")
        self.assertIn("nebula acl add alice alter cluster", str(self.refused("chaos")))
        self.assertEqual(self.refused("topic-create", topic="new").status, 403)

    def test_pages(self):
        """If this failed, a page would need another permission than the manual says."""
        for path in "topics/orders", "tiers/orders", "schedules/orders":
            self.assert_needs(["describe topic orders"], self.console.report, path, ALICE)
        self.assert_needs(["describe group a/b"], self.console.report, "groups/a%2Fb", ALICE)
        self.assert_needs(["read topic orders"], self.search)
        self.assert_needs(["describe cluster"], self.console.report, "nodes", ALICE)
        allow_all_but(self.node, "describe cluster")
        for path in "stop", "map", "transactions", "history", "timeline", "events", "rights", "users", "may", "chaos":
            self.assertEqual(self.status(self.console.report(path, ALICE)), 403, path)

    def test_lists_have_only_what_the_user_may_see(self):
        """If this failed, lists would reveal the groups, transactions or quotas of other users."""
        for name in "mine", "other":
            finish(self.node, self.console.act("group-reset", ORDERS | {"group": name, "to": "latest"}, ROOT))
        report = {"coordinated": [(1, 1, "mine", "Ongoing", 60), (1, 2, "other", "Ongoing", 60)], "held": []}
        self.patch(transactions, "open_everywhere", lambda *_: succeed({"n1": report}))
        self.node.submit(AlterQuotas((("client-id", None),), (("consumer_byte_rate", 7.0),)))
        allow_only(self.node, "describe group mine")
        self.assertEqual([row["group"] for row in self.get("groups")["rows"]], ["mine"])
        self.assertEqual([self.get("me")[name] for name in ("sees_groups", "sees_topics")], [True, False])
        allow_only(self.node, "describe cluster", "describe transactional_id mine", "describe topic orders")
        self.assertEqual([row["topic"] for row in self.get("topics")["rows"]], ["orders"])
        self.assertEqual([row["transaction"] for row in self.get("transactions")["rows"]], ["mine"])
        users = self.get("users")
        self.assertEqual((users["other_quotas"], users["rows"][0]["quotas"]), ([], None))
        allow_only(self.node, "read topic order")
        self.assertEqual(self.assertRaises(BadRequest, self.console.records, {"topic": ["order"]}, ALICE).remedy, "")

    def test_streams_of_two_users_share_no_response(self):
        """If this failed, a user would get the page that was built for an administrator."""
        latest = {}
        for user in ALICE, ROOT:
            begin = self.console.follow({"watch": ["/api/topics/orders"]}, "", user)
            self.addCleanup(begin(lambda _name, _id, data, name=user.principal: latest.update({name: "error" in data})))
        for _ in range(5):
            self.node.step_on(0.5)
        self.assertEqual(latest, {"User:alice": True, "User:root": False})

    def test_a_node_that_has_not_caught_up(self):
        """If this failed, a starting node would show and change an outdated cluster, or not help to diagnose it."""
        self.me, self.node.cluster.caught_up = ROOT, False
        requests = self.console.report("topics", ROOT), self.search(), self.console.act("topic-delete", ORDERS, ROOT)
        self.assertEqual([*map(self.status, requests)], [503] * 3)
        for path in "groups", "rights", "users", "may", "transactions", "topics/orders":
            self.assertEqual(self.status(self.console.report(path, ROOT)), 503, path)
        for path, status in {"nodes": 200, "stop?node=n1": 200, "stop?node=n1&node=n9": 400, "stop": 400}.items():
            self.assertEqual(self.status(self.console.report(path, ROOT)), status, path)

    def test_a_live_search_ends_when_only_describing_is_left(self):
        """If this failed, a user who loses READ, but may still write, would keep seeing new records."""
        allow_only(self.node, "read topic orders")
        lines = self.console.records(SEARCH | {"live": ["1"]}, ALICE)
        self.assertFalse(finish(self.node, next_line(lines))["searched"]["done"])
        allow_all_but(self.node, "read topic orders")
        append(self.node, "orders", b"secret")
        self.assertIn("not authorized to read topic orders", finish(self.node, next_line(lines))["searched"]["why"])

    def test_events_need_the_permission_to_describe_the_cluster(self):
        """If this failed, a user of topics would see the events of everything, or a scraper would need an ACL."""
        self.patch(self.console, "reader", lambda *_: ALICE)

        async def admit(whole):
            self.console.admit("", "", whole)

        self.assertEqual(self.status(admit(False)), 200)
        self.assert_needs(["describe cluster"], admit, True)
        allow_all_but(self.node, "describe cluster")
        self.events.emit("node", "ready")
        sent = set()
        self.addCleanup(self.console.follow({"watch": ["/api/me"]}, "", ALICE)(lambda name, *_: sent.add(name)))
        self.get("me")
        self.node.step_on(1)
        self.assertEqual(sent, {"answer"})

    def test_parts_of_pages_have_their_own_permissions(self):
        """If this failed, one permitted group would reveal all groups of a topic, or a sorted list all topics."""
        self.node.create("orders2")
        groups = [{"group": name, "lag": 0} for name in ("mine", "mine2")]
        self.patch(path_handlers.GroupHandlers, "readers", lambda *_: succeed({"orders": groups}))
        allow_only(
            self.node, "describe topic orders", "describe group mine", "describe cluster", "describe_configs cluster"
        )
        self.assertEqual(self.get("topics", "orders")["groups"], groups[:1])
        for query in {"internal": "1"}, {"sort": "records"}, {"q": "ord"}:
            response = self.get("topics", **query)
            self.assertEqual(([row["topic"] for row in response["rows"]], response["total"]), (["orders"], 1), query)
        self.assertEqual(self.get("users")["rows"][0]["quotas"], {})


class RestrictedConsoleTests(AccessCase):
    settings = {"console_values": False}

    def test_contents_are_hidden(self):
        """If this failed, `console_values = false` would still show keys, values, headers or IDs of schedules."""
        append(self.node, "orders", b"secret", key=b"secret", headers=[("h", b"secret")])
        record = finish(self.node, self.search())[0]["record"]
        hidden = {"kind": "hidden", "text": "", "bytes": 6, "cut": False}
        self.assertEqual([record["key"], record["value"], record["headers"][0]["value"]], [hidden] * 3)
        for part in "key", "value", "header":
            query = {"topic": ["orders"], part: ["secret"]}
            self.assertEqual(self.assertRaises(BadRequest, self.console.records, query, self.me).status, 403)
        identity = self.get("me")
        self.assertEqual(
            [identity["values"], identity["writes"], self.get("topics", "orders")["may_publish"]], [False] * 3
        )
        schedules = Mock(status=lambda _topic, count, *_more: succeed({"next": [{"id": "a"}][:count]}))
        for shows in False, True:
            self.assertEqual(
                self.successResultOf(ScheduleHandlers(None, schedules, shows).one("a", {}, ROOT)),
                {"status": {"next": [{"id": "a"}] * shows}},
            )

    def test_concurrent_searches_are_limited(self):
        """If this failed, searches would take all of a node's disk time, or closed ones would block new ones."""
        self.patch(console, "MAX_SEARCHES", 1)

        async def search_twice():
            async for _line in self.console.records(SEARCH, self.me):
                self.assertEqual(self.assertRaises(BadRequest, self.console.records, SEARCH, self.me).status, 503)
            return await self.search()

        self.assertEqual(self.status(search_twice()), 200)

    def test_invalid_paths_and_parameters(self):
        """If this failed, a mistake in a URL would cause a traceback, or show another list than the requested one."""
        for path, status in {
            "nodes/n1": 404,
            "topics/orders/0": 404,
            "schedules/missing": 404,
            "schedules": 200,
            "topics?sort=colour": 400,
            "topics?page=0": 400,
            "topics?rows=x": 400,
            "topics?rows=500": 200,
            "topics?rows=501": 400,
        }.items():
            self.assertEqual(self.status(self.console.report(path, self.me)), status, path)
        for path in "/api", "/other/cluster":
            self.assertRaises(BadRequest, self.console.follow, {"watch": [path]}, "", self.me)

    def test_records_of_one_millisecond_are_in_order(self):
        """If this failed, the newest record of a batch would not be the first result."""
        append(self.node, "orders", b"a", b"b")
        self.assertEqual([line["record"]["offset"] for line in finish(self.node, self.search())[:2]], [1, 0])


async def accept_token(token):
    return Reply(b"", AuthenticatedUser(token, 1000))


def fake_authenticator(**members):
    return Mock(lacks_acls=False, is_unverifiable=lambda _token: False, **members)


class TokenTests(SynchronousTestCase):
    def test_a_token_is_valid_until_it_expires(self):
        """If this failed, an expired token would keep working,
        or a starting node would reject a valid one permanently."""
        authenticator = fake_authenticator(wall_ms=lambda: 999, by_bearer=accept_token)
        users, request = ConsoleUsers(Mock(enabled=True), authenticator), ("Bearer alice", "127.0.0.9")
        self.successResultOf(users.prove(*request))
        caller = users.reader(*request)
        self.assertEqual((caller.principal, caller.host), ("User:alice", "/127.0.0.9"))
        authenticator.succeeded.assert_called_once_with("127.0.0.9", "HTTP", "alice")
        self.assertIsNone(users.prove("Digest YTpi", "127.0.0.9"))
        authenticator.lacks_acls = True
        self.assertEqual(users.reader(*request).principal, "User:alice")
        authenticator.lacks_acls, authenticator.wall_ms = False, lambda: 1000
        self.assertEqual(self.assertRaises(BadRequest, users.reader, *request).status, 401)
        authenticator.lacks_acls = True
        self.assertEqual(self.assertRaises(BadRequest, users.reader, *request).status, 503)
        self.assertEqual(self.assertRaises(BadRequest, users.reader, "", "127.0.0.9").status, 401)

    def test_each_rejection_is_reported_with_its_address(self):
        """If this failed, wrong passwords or tokens would be missing from the audit log."""
        rejected = CredentialsRejected("wrong")
        for header in "Bearer x", "Basic YTpi":
            authenticator = fake_authenticator(by_bearer=AsyncMock())
            authenticator.by_bearer.side_effect = authenticator.by_password.side_effect = rejected
            users = ConsoleUsers(Mock(enabled=True), authenticator)
            self.successResultOf(users.prove(header, "127.0.0.9"))
            authenticator.failed.assert_called_once_with("127.0.0.9", "HTTP", rejected)
            self.assertEqual(self.assertRaises(BadRequest, users.reader, header, "127.0.0.9").status, 401)
        authenticator.by_password.assert_called_once_with("127.0.0.9", "a", "b")

    def test_a_cached_credential_admits_only_itself_until_it_is_revoked(self):
        """If this failed, a similar header would be admitted, or a token would outlast its key."""
        authenticator = fake_authenticator(wall_ms=int, by_bearer=accept_token)
        users = ConsoleUsers(Mock(enabled=True), authenticator)
        users.prove("Bearer alice", "")
        for header in "Bearer Alice", "Bearer alice2", "Basic alice":
            self.assertRaises(BadRequest, users.reader, header, "")
        self.assertEqual(users.reader("Bearer alice", "").principal, "User:alice")
        for key in "another key", None:
            authenticator.key_of.return_value = key
            self.assertRaises(BadRequest, users.reader, "Bearer alice", "")
