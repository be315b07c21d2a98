"""Finds the clients on the fast path whose grants a change of the cluster concerns.

A grant rests on its topics, on the ACLs of its user for them, and on the quotas of its user and client ID. Nothing else
in the cluster's state affects it. A client that might be concerned returns to Python, which decides again, so the
answer may be yes needlessly: an ACL's host is not compared, and neither is the precedence of quotas.
"""

from collections.abc import Collection, Iterable
from typing import NamedTuple

from nebula.broker.control.view import ClusterView
from nebula.broker.security.clients.authorizer import Authorizer
from nebula.cluster.access.acls import ANYBODY, Operation, Resource, Rule
from nebula.cluster.access.quotas import CLIENT, IP, USER, Entity
from nebula.records.letters import LETTER_SOURCES

MAX_COMPARED_RULES = 32
"""If more ACLs of one principal change at once, all of its clients are concerned. That bounds the comparisons."""


class GrantScope(NamedTuple):
    """The requests that the fast path accepts from a client."""

    principal: str
    client_id: str
    operation: Operation
    topics: frozenset[str]
    transactional_id: str | None = None

    @property
    def names(self) -> frozenset[str]:
        """The scope's topics and principal. A principal has a colon, which no topic has."""
        return self.topics | {self.principal}


class Revocation:
    """The changes since the previous check that can end a grant."""

    def __init__(
        self,
        cluster: ClusterView,
        topics: Collection[str],
        rules: Iterable[Rule],
        quotas: Iterable[Entity],
        concerns_all: bool,
    ) -> None:
        self._acl_name = cluster.state.topics.acl_name
        self._topic = cluster.topic
        self._topics = frozenset(topics)
        self._rules: dict[str, list[Rule]] = {}
        for rule in rules:
            self._rules.setdefault(rule.principal, []).append(rule)
        self._quotas = {(names.get(USER), names.get(CLIENT)) for names in map(dict, quotas) if IP not in names}
        """The user and the client ID of each changed quota; None matches all."""
        self._concerns_all = concerns_all
        self._decided: dict[tuple[str, Operation, Resource, str], bool] = {}

    @property
    def names(self) -> frozenset[str] | None:
        """The topics and principals of which a concerned scope has at least one; None if any may be concerned."""
        if self._concerns_all or self._quotas or ANYBODY in self._rules:
            return None
        return self._topics.union(self._rules)

    def concerns(self, scope: GrantScope) -> bool:
        """Whether the grant has to be withdrawn."""
        if self._concerns_all or not self._topics.isdisjoint(scope.topics):
            return True
        if self._quotas:
            user, client = scope.principal.partition(":")[2], scope.client_id
            if not self._quotas.isdisjoint(((user, client), (user, None), (None, client), (None, None))):
                return True
        return any(self._has_changed_acl(each, scope) for each in (scope.principal, ANYBODY) if each in self._rules)

    def _has_changed_acl(self, principal: str, scope: GrantScope) -> bool:
        transaction = scope.transactional_id
        if transaction is not None and self._matches(
            principal, Operation.WRITE, Resource.TRANSACTIONAL_ID, transaction
        ):
            return True
        return any(self._matches(principal, scope.operation, Resource.TOPIC, topic) for topic in scope.topics)

    def _matches(self, principal: str, operation: Operation, resource: Resource, name: str) -> bool:
        key = principal, operation, resource, name
        if key not in self._decided:
            rules, acl_name = self._rules[principal], self._acl_name(name) if resource is Resource.TOPIC else name
            # The permissions for retry topics and dead letter topics also follow from those for other resources.
            topic = self._topic(acl_name)
            is_derived = topic is not None and (topic.retries is not None or LETTER_SOURCES in topic.own)
            is_any_enough = len(rules) > MAX_COMPARED_RULES or is_derived
            self._decided[key] = is_any_enough or any(
                rule.resource is resource and rule.is_about(operation) and rule.names(acl_name) for rule in rules
            )
        return self._decided[key]


class Revocations:
    """Compares the ACLs and quotas with those of the previous check. That also covers a state from a snapshot."""

    def __init__(self, cluster: ClusterView, authorizer: Authorizer) -> None:
        self._cluster = cluster
        self._authorizer = authorizer
        self._were_acls_checked = False
        self._version: object = None
        self._acl_version = 0
        self._rules: set[Rule] = set()
        self._quotas: dict[Entity, dict[str, float]] = {}

    def check(self, changed_topics: Collection[str]) -> Revocation:
        """Return what has changed since the previous call."""
        access = self._cluster.state.access
        rules: list[Rule] = []
        quotas: list[Entity] = []
        if self._version != (access.version, access.acls.version):
            self._version = access.version, access.acls.version
            quotas = access.quotas.update_copy(self._quotas)
        if self._acl_version != access.acls.version:
            self._acl_version, changed = access.acls.version, self._rules ^ access.acls.rules
            # Only a removed rule that allows, and a new rule that denies, can take a permission away.
            rules = [rule for rule in changed if rule.allow == (rule in self._rules)]
            self._rules ^= changed
        were_checked, self._were_acls_checked = self._were_acls_checked, self._authorizer.enabled
        return Revocation(self._cluster, changed_topics, rules, quotas, were_checked != self._were_acls_checked)
