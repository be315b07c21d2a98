"""The cluster changes that revoke a client's grant on the fast path."""

from nebula.broker.kafka.revocations import MAX_COMPARED_RULES, GrantScope
from nebula.cluster.access.acls import AddRules, Filter, Operation, Pattern, RemoveRules, Resource, Rule
from nebula.cluster.access.quotas import CONNECTIONS, PRODUCED, AlterQuotas
from nebula.cluster.access.register import Access
from tests.broker.kafka.api_case import ALICE, BOB, ApiTestCase

TIER = "quick"

SCOPES = {
    "reader": GrantScope(ALICE, "c", Operation.READ, frozenset({"shop.a", "shop.b"})),
    "writer": GrantScope(ALICE, "d", Operation.WRITE, frozenset({"shop.a"}), "x"),
    "other": GrantScope(BOB, "c", Operation.READ, frozenset({"mail"})),
}


def rule(principal=ALICE, operation=Operation.ALL, name="shop.a", *, allow=False, **options):
    return Rule(principal, "*", operation, Resource.TOPIC, Pattern.LITERAL, name, allow)._replace(**options)


class RevocationTests(ApiTestCase):
    auth = "on"

    def concerned(self, *commands, topics=()):
        revocations = self.node.broker.produce_grants.revocations
        revocations.check(())
        self.node.submit(*commands)
        return self.names(revocations.check(topics))

    def names(self, revocation):
        found = {name: scope for name, scope in SCOPES.items() if revocation.concerns(scope)}
        self.assertTrue(revocation.names is None or all(revocation.names & scope.names for scope in found.values()))
        return list(found)

    def test_acls(self):
        """If this failed, a client would keep a revoked permission, or lose its grant for another's ACL."""
        for denial, expected in (
            (rule(), ["reader", "writer"]),
            (rule(operation=Operation.READ), ["reader"]),
            (rule(operation=Operation.DESCRIBE), []),
            (rule(name="shop.b"), ["reader"]),
            (rule(name="shop.", pattern=Pattern.PREFIXED), ["reader", "writer"]),
            (rule(resource=Resource.GROUP), []),
            (rule(name="x", resource=Resource.TRANSACTIONAL_ID), ["writer"]),
            (rule(BOB), []),
            (rule("User:*", Operation.READ, "*"), ["reader", "other"]),
        ):
            remove = RemoveRules((Filter(),))
            affected = [self.concerned(AddRules((denial,))), self.concerned(remove)]
            affected += [self.concerned(AddRules((denial._replace(allow=True),))), self.concerned(remove)]
            self.assertEqual(affected, [expected, [], [], expected], denial)

    def test_many_acls_at_once(self):
        """If this failed, a large change would be compared with every client, rule by rule."""
        rules = tuple(rule(name=f"t{number}") for number in range(MAX_COMPARED_RULES + 1))
        self.assertEqual(self.concerned(AddRules(rules)), ["reader", "writer"])

    def test_quotas(self):
        """If this failed, a client on the fast path would evade a new or lowered quota."""
        for entity, expected in (
            ((("user", "alice"),), ["reader", "writer"]),
            ((("client-id", "c"),), ["reader", "other"]),
            ((("client-id", "c"), ("user", "bob")), ["other"]),
            ((("client-id", None), ("user", "bob")), ["other"]),
            ((("user", None),), list(SCOPES)),
        ):
            for value in (9.0, 5.0, None):
                self.assertEqual(self.concerned(AlterQuotas(entity, ((PRODUCED, value),))), expected, entity)
        self.assertEqual(self.concerned(AlterQuotas((("ip", None),), ((CONNECTIONS, 1.0),))), [])

    def test_topics(self):
        """If this failed, a grant would name the partitions of a deleted topic."""
        self.assertEqual(self.concerned(AddRules(()), topics=["shop.b", "mail"]), ["reader", "other"])

    def test_a_state_from_a_snapshot(self):
        """If this failed, a node that catches up by a snapshot would miss the revocations in it."""
        self.concerned(AddRules((rule(BOB, name="mail", allow=True),)))
        state = self.node.cluster.state
        version, state.access = state.access.version, Access()
        state.access.version = version
        self.assertEqual(self.names(self.node.broker.produce_grants.revocations.check(())), ["other"])
