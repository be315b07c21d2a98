"""ACLs, with Kafka's semantics.

The first step that applies decides:

1. A super user is allowed everything.
2. If any matching rule denies the operation, it is denied.
3. If any matching rule allows it, it is allowed. A rule matches if its name is equal, is `*`, or is a prefix, however
   short.
4. Otherwise it is denied.

Allowing READ, WRITE, DELETE or ALTER implies DESCRIBE, and allowing ALTER_CONFIGS implies DESCRIBE_CONFIGS. Deny rules
imply nothing: denying READ does not deny DESCRIBE.
"""

from collections import Counter
from collections.abc import Container, Iterable, Iterator
from dataclasses import dataclass
from enum import IntEnum
from itertools import chain, count
from typing import Any, NamedTuple

from nebula.cluster.json_forms import from_json
from nebula.cluster.results import Result, refused_result
from nebula.errors.permissions import describe_operation, describe_resource, user_name

ANYBODY, ANYWHERE, EVERY = "User:*", "*", "*"
"""The wildcards for a principal, a host and a resource name."""
CLUSTER_NAME = "kafka-cluster"
"""The only resource of the kind CLUSTER."""
MAX_NAME_LENGTH = 500
"""The maximum length of a principal or a resource name."""
MAX_RULES = 50_000
"""The maximum number of ACLs in a cluster. Every node holds them in memory, and every snapshot contains them."""


class Operation(IntEnum):
    """ACL operations, with Kafka's codes."""

    ANY = 1
    """Only in filters."""
    ALL = 2
    """Only in rules."""
    READ = 3
    WRITE = 4
    CREATE = 5
    DELETE = 6
    ALTER = 7
    DESCRIBE = 8
    CLUSTER_ACTION = 9
    DESCRIBE_CONFIGS = 10
    ALTER_CONFIGS = 11
    IDEMPOTENT_WRITE = 12
    CREATE_TOKENS = 13
    DESCRIBE_TOKENS = 14
    TWO_PHASE_COMMIT = 15


class Resource(IntEnum):
    """ACL resource types, with Kafka's codes."""

    ANY = 1
    """Only in filters."""
    TOPIC = 2
    GROUP = 3
    CLUSTER = 4
    TRANSACTIONAL_ID = 5
    DELEGATION_TOKEN = 6
    USER = 7


class Pattern(IntEnum):
    """ACL pattern types, with Kafka's codes."""

    ANY = 1
    """Only in filters: rules with exactly this name."""
    MATCH = 2
    """Only in filters: rules that match the resource of this name."""
    LITERAL = 3
    PREFIXED = 4


IMPLIED_BY = {
    Operation.DESCRIBE: (Operation.READ, Operation.WRITE, Operation.DELETE, Operation.ALTER),
    Operation.DESCRIBE_CONFIGS: (Operation.ALTER_CONFIGS,),
}
"""For each operation, the other operations whose permission implies it."""


class Requester(NamedTuple):
    """The identity for which an operation is authorized."""

    principal: str
    """A principal such as User:alice."""
    host: str
    """The client's IP address."""


class Rule(NamedTuple):
    """One ACL."""

    principal: str
    host: str
    operation: Operation
    resource: Resource
    pattern: Pattern
    name: str
    allow: bool
    """Whether the rule allows the operation, or denies it."""

    def is_for(self, requester: Requester) -> bool:
        return self.principal in (requester.principal, ANYBODY) and self.host in (requester.host, ANYWHERE)

    def is_about(self, operation: Operation) -> bool:
        if self.operation in (operation, Operation.ALL):
            return True
        return self.allow and self.operation in IMPLIED_BY.get(operation, ())

    def names(self, name: str) -> bool:
        if self.pattern is Pattern.PREFIXED:
            return name.startswith(self.name)
        return self.name in (name, EVERY)


class Filter(NamedTuple):
    """A filter for ACLs. None and ANY match everything."""

    principal: str | None = None
    host: str | None = None
    operation: Operation = Operation.ANY
    resource: Resource = Resource.ANY
    pattern: Pattern = Pattern.ANY
    name: str | None = None
    allow: bool | None = None

    def fits(self, rule: Rule) -> bool:
        return (
            self.principal in (None, rule.principal)
            and self.host in (None, rule.host)
            and self.operation in (Operation.ANY, rule.operation)
            and self.resource in (Resource.ANY, rule.resource)
            and self.allow in (None, rule.allow)
            and self._fits_name(rule)
        )

    def _fits_name(self, rule: Rule) -> bool:
        if self.pattern not in (Pattern.ANY, Pattern.MATCH, rule.pattern):
            return False
        if self.name is None:
            return True
        return rule.names(self.name) if self.pattern is Pattern.MATCH else rule.name == self.name


class AccessDecision(NamedTuple):
    """Whether an operation is allowed, and why."""

    allowed: bool
    rule: Rule | None = None
    """The rule that decided; None if no rule matches, or the requester is a super user."""


@dataclass(frozen=True, slots=True)
class AddRules:
    """Add rules. A rule that already exists is not an error."""

    rules: tuple[Rule, ...]


@dataclass(frozen=True, slots=True)
class RemoveRules:
    """Remove the rules that match any of the filters. The result lists them for each filter."""

    filters: tuple[Filter, ...]


AclCommand = AddRules | RemoveRules


def removed_acls(outcome: Result) -> list[list[Rule]]:
    """The rules that `RemoveRules` removed, for each of its filters."""
    return [[from_json(Rule, row) for row in rows] for rows in outcome["removed"]]


def describe_rule(rule: Rule) -> str:
    """A rule as a sentence."""
    name = rule.name + "…" * (rule.pattern is Pattern.PREFIXED)
    origin = "" if rule.host == ANYWHERE else f", from {rule.host}"
    action = _describe_action(rule.operation, rule.resource, name, rule.allow)
    if rule.principal != ANYBODY:
        requester = user_name(rule.principal)
    elif rule.allow:
        requester = "everybody"
    else:
        requester, action = "nobody", action.removeprefix("not ").replace("do nothing", "do anything", 1)
    return f"{requester} may {action}{origin}"


def _describe_action(operation: Operation, resource: Resource, name: str, allow: bool) -> str:
    """Describe what a rule allows or denies. Denying ALL is worded as "do nothing"."""
    if operation is Operation.ALL and not allow:
        text = f"do nothing with {describe_resource(resource.name, name)}"
    else:
        text = f"{'' if allow else 'not '}{describe_operation(operation.name, resource.name, name)}"
    return text.replace(" every ", " any ", 1) if name == EVERY and not allow else text


def explain_decision(
    requester: str, operation: Operation, resource: Resource, name: str, decision: AccessDecision
) -> str:
    """Describe an access decision as a sentence without the final period."""
    if decision.rule is None and not decision.allowed:  # they may still do a part of it
        return f"{requester} may not {_describe_action(operation, resource, name, True)}"
    return f"{requester} may {_describe_action(operation, resource, name, decision.allowed)}"


RuleKey = tuple[Resource, Pattern, str]


class _DeniedNames:
    """The resource names that a set of deny rules covers."""

    def __init__(self, denials: Iterable[Rule]) -> None:
        self._names: dict[Pattern, set[str]] = {Pattern.LITERAL: set(), Pattern.PREFIXED: set()}
        for rule in denials:
            self._names[rule.pattern].add(rule.name)
        self._prefix_lengths = {len(prefix) for prefix in self._names[Pattern.PREFIXED]}

    def has(self, rule: Rule) -> bool:
        """Whether one of these rules matches every resource that `rule` matches."""
        literal = rule.pattern is Pattern.LITERAL
        if EVERY in self._names[Pattern.LITERAL] or (literal and rule.name in self._names[Pattern.LITERAL]):
            return True
        if literal and rule.name == EVERY:
            return False
        return any(
            rule.name[:length] in self._names[Pattern.PREFIXED]
            for length in self._prefix_lengths
            if length <= len(rule.name)
        )


VERSIONS = count(1)
"""Version numbers that are unique in this process, so that ACLs loaded from a snapshot never reuse an older version."""


class Acls:
    """All ACLs of the cluster, indexed by principal and by resource. No lookup scans the ACLs of other principals."""

    def __init__(self) -> None:
        self.rules: set[Rule] = set()
        self._by_pattern: dict[RuleKey, dict[str, set[Rule]]] = {}
        """The rules by resource pattern, and then by principal."""
        self._by_operation: dict[str, dict[tuple[Resource, Operation, bool], set[Rule]]] = {}
        """The rules by principal, and then by the operation that they allow or deny."""
        self._prefix_lengths: dict[Resource, Counter[int]] = {}
        """The number of prefixed rules, by resource type and prefix length."""
        self.version = next(VERSIONS)
        """Changes with every change of a rule, which invalidates cached decisions."""

    # ── changes ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def apply(self, command: AclCommand) -> Result:
        if isinstance(command, RemoveRules):
            return {"removed": [self._remove(wanted) for wanted in command.filters]}
        new = {rule for rule in command.rules if rule not in self.rules}
        if len(self.rules) + len(new) > MAX_RULES:
            return refused_result(
                "TooManyRules",
                f"A cluster can have at most {MAX_RULES} ACLs. Use prefixed ACLs to reduce their number.",
            )
        for rule in new:
            self._add(rule)
        if new:
            self.version = next(VERSIONS)
        return {}

    def _add(self, rule: Rule) -> None:
        self.rules.add(rule)
        key, action = (rule.resource, rule.pattern, rule.name), (rule.resource, rule.operation, rule.allow)
        self._by_pattern.setdefault(key, {}).setdefault(rule.principal, set()).add(rule)
        self._by_operation.setdefault(rule.principal, {}).setdefault(action, set()).add(rule)
        if rule.pattern is Pattern.PREFIXED:
            self._prefix_lengths.setdefault(rule.resource, Counter())[len(rule.name)] += 1

    def _remove(self, wanted: Filter) -> list[Rule]:
        removed = self.listed(wanted)
        for rule in removed:
            self.rules.remove(rule)
            key, action = (rule.resource, rule.pattern, rule.name), (rule.resource, rule.operation, rule.allow)
            _remove_indexed(self._by_pattern, key, rule.principal, rule)
            _remove_indexed(self._by_operation, rule.principal, action, rule)
            if rule.pattern is Pattern.PREFIXED:
                lengths = self._prefix_lengths[rule.resource]
                lengths[len(rule.name)] -= 1
                if not lengths[len(rule.name)]:
                    del lengths[len(rule.name)]
        if removed:
            self.version = next(VERSIONS)
        return removed

    # ── queries ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def listed(self, wanted: Filter) -> list[Rule]:
        """The rules that match a filter, sorted."""
        return sorted({rule for rule in self.candidates(wanted) if wanted.fits(rule)})

    def candidates(self, wanted: Filter) -> Iterable[Rule]:
        """A superset of the rules that match the filter, each once."""
        if wanted.name is None and wanted.principal is not None:
            return chain.from_iterable(self._by_operation.get(wanted.principal, {}).values())
        if wanted.name is None:
            return self.rules
        kinds = [kind for kind in Resource if wanted.resource in (kind, Resource.ANY)]
        if wanted.pattern is Pattern.MATCH:
            found = chain.from_iterable(self._matching_rules(kind, wanted.name) for kind in kinds)
        else:
            patterns = Pattern.LITERAL, Pattern.PREFIXED
            found = chain(self._by_pattern.get((kind, each, wanted.name), {}) for kind in kinds for each in patterns)
        if wanted.principal is not None:
            return chain.from_iterable(rules.get(wanted.principal, ()) for rules in found)
        return chain.from_iterable(chain.from_iterable(rules.values() for rules in found))

    def verdict(self, requester: Requester, operation: Operation, resource: Resource, name: str) -> AccessDecision:
        """Evaluate the rules. The caller handles super users."""
        own_rules = (
            rules.get(each, ())
            for rules in self._matching_rules(resource, name)
            for each in (requester.principal, ANYBODY)
        )
        return _decide(
            rule for rule in chain.from_iterable(own_rules) if rule.is_for(requester) and rule.is_about(operation)
        )

    def _matching_rules(self, resource: Resource, name: str) -> Iterator[dict[str, set[Rule]]]:
        """The rules that match a resource, by principal."""
        keys: list[RuleKey] = [(resource, Pattern.LITERAL, name)]
        if name != EVERY:
            keys.append((resource, Pattern.LITERAL, EVERY))
        keys += [
            (resource, Pattern.PREFIXED, name[:length])
            for length in self._prefix_lengths.get(resource, ())
            if length <= len(name)
        ]
        return (self._by_pattern[key] for key in keys if key in self._by_pattern)

    def somewhere(self, requester: Requester, operation: Operation, resource: Resource) -> bool:
        """Whether the requester may perform the operation on any resource of this type, existing or not."""
        denied = _DeniedNames(self._rules_for(requester, operation, resource, allow=False))
        return any(not denied.has(rule) for rule in self._rules_for(requester, operation, resource, allow=True))

    def everywhere(self, requester: Requester, operation: Operation, resource: Resource) -> bool:
        """Whether the requester may perform the operation on every resource of this type, existing or not."""
        allowed, denied = (self._rules_for(requester, operation, resource, allow) for allow in (True, False))
        return any(rule.pattern is Pattern.LITERAL and rule.name == "*" for rule in allowed) and not any(denied)

    def _rules_for(self, requester: Requester, operation: Operation, resource: Resource, allow: bool) -> Iterator[Rule]:
        """The rules that allow, or deny, the operation to the requester on any resource of this type."""
        operations = (operation, Operation.ALL, *(IMPLIED_BY.get(operation, ()) if allow else ()))
        for principal in (requester.principal, ANYBODY):
            own_rules = self._by_operation.get(principal, {})
            for each in operations:
                yield from (rule for rule in own_rules.get((resource, each, allow), ()) if rule.is_for(requester))

    # ── snapshots ───────────────────────────────────────────────────────────────────────────────────────────────────

    def to_json(self) -> Any:
        return sorted(self.rules)

    @classmethod
    def from_json(cls, rows: Any) -> Acls:
        acls = cls()
        for row in rows:
            acls._add(from_json(Rule, row))
        return acls


def _remove_indexed[K, L](index: dict[K, dict[L, set[Rule]]], first: K, second: L, rule: Rule) -> None:
    """Remove a rule from an index, with the entries that become empty."""
    index[first][second].remove(rule)
    if not index[first][second]:
        del index[first][second]
    if not index[first]:
        del index[first]


def _decide(matching: Iterable[Rule]) -> AccessDecision:
    """Decide by the matching rules. A deny rule takes precedence. Sorting makes the reported rule deterministic."""
    rules = sorted(matching, key=lambda rule: (rule.allow, rule))
    return AccessDecision(rules[0].allow, rules[0]) if rules else AccessDecision(False)


def decide_access(
    acls: Acls, super_users: Container[str], requester: Requester, operation: Operation, resource: Resource, name: str
) -> AccessDecision:
    """Decide whether an operation is allowed, by the super users and the ACLs."""
    if requester.principal in super_users:
        return AccessDecision(True)
    return acls.verdict(requester, operation, resource, name)
