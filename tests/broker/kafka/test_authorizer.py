"""The authorizer's cache."""

from types import SimpleNamespace
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.security.clients.authorizer import Authorizer
from nebula.broker.security.clients.passwords import credential
from nebula.cluster.access.acls import AddRules, Filter, Operation, Pattern, RemoveRules, Resource, Rule
from nebula.cluster.commands import encode
from nebula.cluster.state import ClusterState

TIER = "quick"

WRITE, TOPIC = Operation.WRITE, Resource.TOPIC
RULE = Rule("User:alice", "*", WRITE, TOPIC, Pattern.LITERAL, "orders", True)


class AuthorizerTests(SynchronousTestCase):
    """One node, and one client that asks again and again."""

    def setUp(self) -> None:
        self.state = ClusterState("c")
        parts: Any = SimpleNamespace(state=self.state, auth="on", super_users="", is_stale=False)
        self.authorizer = Authorizer(parts, parts, parts, parts)
        self.alice: Any = SimpleNamespace(principal="User:alice", host="/10.0.0.1")
        self.judged = 0

    def check_write(self) -> tuple[bool, int]:
        """May alice write, and how often were the rules asked in all?"""
        acls = self.state.access.acls
        verdict, somewhere = type(acls).verdict, type(acls).somewhere

        def count(call: Any) -> Any:
            def counted(*words: Any) -> Any:
                self.judged += 1
                return call(acls, *words)

            return counted

        acls.verdict, acls.somewhere = count(verdict), count(somewhere)  # type: ignore[method-assign]
        may = self.authorizer.may(self.alice, WRITE, TOPIC, "orders")
        self.assertEqual(self.authorizer.somewhere(self.alice, WRITE, TOPIC), may)
        return may, self.judged

    def test_cache_invalidation(self) -> None:
        """If this failed, each new user and each password would cost all clients their remembered rights; or a
        permission would stay."""
        self.assertEqual(self.check_write(), (False, 2))
        self.state.apply(encode(AddRules((RULE,))))
        self.assertEqual(self.check_write(), (True, 4))
        self.state.apply(encode(credential("bob", "secret")))
        self.assertEqual(self.check_write(), (True, 4))
        self.state.apply(encode(RemoveRules((Filter(name="orders"),))))
        self.assertEqual(self.check_write(), (False, 6))
