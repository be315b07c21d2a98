"""ACLs: the decision, its index, and the removal of rules."""

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from nebula.cluster.access import acls as module
from nebula.cluster.access.acls import (
    Acls,
    AddRules,
    Filter,
    Operation,
    Pattern,
    RemoveRules,
    Requester,
    Resource,
    Rule,
    decide_access,
    removed_acls,
)
from nebula.cluster.commands import decode, encode
from nebula.cluster.state import ClusterState
from tests.support.tiers import in_tier
from tests.support.work import growth

TIER = "quick"

ALICE = Requester("User:alice", "10.0.0.1")
READ, WRITE, DESCRIBE, ALL = Operation.READ, Operation.WRITE, Operation.DESCRIBE, Operation.ALL
TOPIC, LITERAL, PREFIXED = Resource.TOPIC, Pattern.LITERAL, Pattern.PREFIXED

NAMES = st.sampled_from(["a", "ab", "abc", "b", "*"])
RULES = st.builds(
    Rule,
    st.sampled_from(["User:alice", "User:bob", "User:*"]),
    st.sampled_from(["10.0.0.1", "10.0.0.2", "*"]),
    st.sampled_from([READ, WRITE, DESCRIBE, ALL, Operation.ALTER_CONFIGS, Operation.DESCRIBE_CONFIGS]),
    st.sampled_from([TOPIC, Resource.GROUP]),
    st.sampled_from([LITERAL, PREFIXED]),
    NAMES,
    st.booleans(),
)


def rule(
    operation: Operation, name: str, allow: bool = True, pattern: Pattern = LITERAL, who: str = "User:alice"
) -> Rule:
    return Rule(who, "*", operation, TOPIC, pattern, name, allow)


def of(*rules: Rule) -> Acls:
    acls = Acls()
    acls.apply(AddRules(rules))
    return acls


def naive(rules: set[Rule], who: Requester, operation: Operation, resource: Resource, name: str) -> bool:
    """The decision as Kafka's documentation words it, one rule after the other."""
    allowed = False
    for principal, host, about, kind, pattern, resource_name, allow in rules:
        if principal not in (who.principal, "User:*") or host not in (who.host, "*") or kind != resource:
            continue
        if not (name.startswith(resource_name) if pattern == PREFIXED else resource_name in (name, "*")):
            continue
        if not allow and about in (operation, ALL):
            return False
        implied = operation == DESCRIBE and about in (READ, WRITE, Operation.DELETE, Operation.ALTER)
        configs = (about, operation) == (Operation.ALTER_CONFIGS, Operation.DESCRIBE_CONFIGS)
        allowed |= allow and (about in (operation, ALL) or implied or configs)
    return allowed


class DecisionTests(SynchronousTestCase):
    """May they?"""

    def test_the_order_of_the_decision(self) -> None:
        """If this fails, a user who was denied gets in, or a user without any rule does."""
        acls = of(rule(READ, "orders"), rule(READ, "orders", allow=False), rule(WRITE, "pay", pattern=PREFIXED))
        self.assertTrue(decide_access(acls, {"User:alice"}, ALICE, READ, TOPIC, "orders").allowed)
        self.assertEqual(
            decide_access(acls, (), ALICE, READ, TOPIC, "orders"), (False, rule(READ, "orders", allow=False))
        )
        self.assertEqual(
            decide_access(acls, (), ALICE, DESCRIBE, TOPIC, "payments"), (True, rule(WRITE, "pay", pattern=PREFIXED))
        )
        self.assertEqual(decide_access(acls, (), ALICE, READ, TOPIC, "payments"), (False, None))

    @in_tier("gate")
    @given(st.lists(RULES, max_size=12), st.lists(RULES, max_size=4), RULES)
    def test_the_index_decides_as_a_loop_does(self, rules: list[Rule], gone: list[Rule], ask: Rule) -> None:
        """If this fails, a rule is overlooked, perhaps after another one was removed (CVE-2024-27309)."""
        acls = of(*rules)
        acls.apply(RemoveRules(tuple(Filter(*row) for row in gone)))
        left = set(rules) - set(gone)
        self.assertEqual(acls.rules, left)
        for requester in (ALICE, Requester("User:carol", "10.0.0.2")):
            for name in ("a", "ab", "abcd", "b", "c"):
                for operation in (ask.operation, DESCRIBE):
                    verdict = acls.verdict(requester, operation, ask.resource, name)
                    self.assertEqual(verdict.allowed, naive(left, requester, operation, ask.resource, name))
                    self.assertTrue(verdict.rule in left or (verdict.rule is None and not verdict.allowed))

    @in_tier("gate")
    @given(st.lists(RULES, max_size=8))
    def test_somewhere(self, rules: list[Rule]) -> None:
        """If this fails, an idempotent producer is refused though it may write a topic,
        or is let in though it may write none."""
        names = [name + extra for name in ("a", "ab", "abc", "b", "c", "*") for extra in ("", "!")]
        is_allowed = any(naive({*rules}, ALICE, WRITE, TOPIC, name) for name in names)
        self.assertEqual(of(*rules).somewhere(ALICE, WRITE, TOPIC), is_allowed)


class LookedAt(str):
    """A requester's address, which counts the rules that are compared with it."""

    count = 0

    def __eq__(self, other: object) -> bool:
        LookedAt.count += 1
        return str.__eq__(self, other)

    __hash__ = str.__hash__


class WorkTests(SynchronousTestCase):
    """Questions in a cluster with many users."""

    def test_other_users_cost_nothing(self) -> None:
        """If this failed, a cluster with ten times the users would need a hundred times the time after each
        change of a rule."""
        counts = []
        for users in (2, 300):
            acls = of(*(rule(WRITE, name, who=f"User:{n}") for n in range(users) for name in ("shared", f"t{n}")))
            requester = Requester("User:1", LookedAt("10.0.0.1"))
            LookedAt.count = 0
            self.assertTrue(acls.verdict(requester, WRITE, TOPIC, "shared").allowed)
            self.assertTrue(acls.somewhere(requester, WRITE, TOPIC))
            self.assertFalse(acls.somewhere(requester, READ, TOPIC))
            counts.append(LookedAt.count)
        self.assertEqual(counts[0], counts[1])
        self.assertGreater(counts[0], 0)

    def test_versions(self) -> None:
        """If this failed, a user would keep a permission that was taken away,
        or all answers would be forgotten needlessly."""
        acls = of(rule(READ, "a"))
        before = acls.version
        acls.apply(AddRules((rule(READ, "a"),)))
        acls.apply(RemoveRules((Filter(name="b"),)))
        self.assertEqual(acls.version, before)
        acls.apply(AddRules((rule(READ, "b"),)))
        more = acls.version
        acls.apply(RemoveRules((Filter(name="b"),)))
        self.assertEqual(len({before, more, acls.version, Acls.from_json(acls.to_json()).version}), 4)

    def test_removing_one_acl_does_not_scan_the_others_of_its_user(self) -> None:
        """If this failed, `nebula apply --prune` would cost every node quadratic time."""

        def prepare(size: int):
            rules = [rule(Operation.READ, f"t{number}") for number in range(size)]
            acls, command = of(*rules), RemoveRules((Filter(**rules[0]._asdict()),))
            return lambda: self.assertEqual(acls.apply(command), {"removed": [rules[:1]]})

        self.assertLess(growth(prepare, 20), 1.1)


class DescriptionTests(SynchronousTestCase):
    """The descriptions of rules."""

    def test_a_rule_that_denies(self) -> None:
        """If this fails, a rule that forbids everything reads as if it forbade little."""
        every = module.Operation.ALL
        for rule, sentence in (
            (
                Rule("User:eve", "*", every, TOPIC, module.Pattern.LITERAL, "news", False),
                "eve may do nothing with topic news",
            ),
            (
                Rule("User:*", "*", every, TOPIC, module.Pattern.LITERAL, "news", False),
                "nobody may do anything with topic news",
            ),
            (Rule("User:*", "*", READ, TOPIC, module.Pattern.LITERAL, "*", False), "nobody may read any topic"),
            (
                Rule("User:eve", "h", READ, TOPIC, module.Pattern.LITERAL, "a", False),
                "eve may not read topic a, from h",
            ),
            (
                Rule("User:eve", "*", every, TOPIC, module.Pattern.PREFIXED, "a", True),
                "eve may perform any operation on topic a…",
            ),
        ):
            self.assertEqual(module.describe_rule(rule), sentence)


class RegisterTests(SynchronousTestCase):
    """Rules in the cluster's state."""

    def test_rules_survive_a_snapshot(self) -> None:
        """If this failed, a restart would lose an ACL that allows or denies."""
        state = ClusterState()
        deny = rule(ALL, "pay", allow=False, pattern=PREFIXED)
        self.assertEqual(state.apply(encode(AddRules((rule(READ, "orders"), deny)))), {})
        again = ClusterState.decode(state.encode())
        self.assertEqual(again.access.acls.rules, {rule(READ, "orders"), deny})
        self.assertFalse(again.access.acls.verdict(ALICE, READ, TOPIC, "payments").allowed)
        outcome = again.apply(encode(RemoveRules((Filter(name="orders"), Filter(name="orders"), Filter(allow=False)))))
        self.assertEqual(removed_acls(outcome), [[rule(READ, "orders")], [], [deny]])
        self.assertEqual((again.access.version, again.access.acls.rules), (2, set()))

    def test_commands_are_read_as_they_were_written(self) -> None:
        """If this fails, a node stops at a change of ACLs, or applies another one."""
        for command in (AddRules((rule(READ, "é", allow=False),)), RemoveRules((Filter(), Filter("User:a", "*")))):
            self.assertEqual(decode(encode(command)), command)

    def test_filters(self) -> None:
        """If this fails, an administrator removes or sees other rules than those asked for."""
        star, literal, prefix = rule(READ, "*"), rule(READ, "orders"), rule(WRITE, "ord", pattern=PREFIXED)
        acls = of(star, literal, prefix)

        def matching(**options: object) -> set[Rule]:
            return {*acls.listed(Filter(**options))}  # type: ignore[arg-type]

        self.assertEqual(matching(), {star, literal, prefix})
        self.assertEqual(matching(name="orders", pattern=Pattern.MATCH), {star, literal, prefix})
        self.assertEqual(matching(name="ord", pattern=Pattern.MATCH), {star, prefix})
        self.assertEqual(matching(name="ord"), {prefix})
        self.assertEqual(matching(name="ord", pattern=LITERAL), set())
        self.assertEqual(matching(operation=WRITE), {prefix})
        self.assertEqual(matching(principal="User:bob"), set())

    def test_too_many(self) -> None:
        """If this fails, one client fills the memory of every node with rules."""
        self.patch(module, "MAX_RULES", 2)
        acls = of(rule(READ, "a"), rule(READ, "b"))
        self.assertEqual(acls.apply(AddRules((rule(READ, "a"),))), {})
        self.assertEqual(acls.apply(AddRules((rule(READ, "c"),)))["kind"], "TooManyRules")
