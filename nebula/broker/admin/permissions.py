"""The handlers of /api/rights, /api/users and /api/may:
permissions, the ACLs that grant them, and ACLs that were never used."""

import shlex
from collections.abc import Awaitable, Callable, Iterable

from twisted.internet.defer import Deferred, gatherResults

from nebula.addresses import plain_if_address
from nebula.broker.admin.responses.access import (
    AccessCheckResponse,
    AclsResponse,
    OtherQuotaRow,
    RuleRow,
    UsedRuleRow,
    UserRow,
    UsersResponse,
)
from nebula.broker.admin.source import Query
from nebula.broker.admin.tables import BadRequest, query_text, suggest_name, table
from nebula.broker.health.monitoring.cluster_snapshot import ClusterSnapshot
from nebula.broker.kafka.connection import Caller
from nebula.broker.process.clock import Clock
from nebula.broker.process.turns import Pace
from nebula.broker.security.clients.authorizer import OPERATIONS, Authorizer
from nebula.broker.settings import NodeSettings
from nebula.cluster.access.acls import (
    ANYBODY,
    CLUSTER_NAME,
    EVERY,
    AccessDecision,
    Operation,
    Pattern,
    Requester,
    Resource,
    Rule,
    describe_rule,
    explain_decision,
)
from nebula.cluster.access.quotas import USER, Entity
from nebula.errors.permissions import KINDS, describe_resource, user_name
from nebula.model import NebulaError, NodeName

USAGE_CACHE_S = 5.0
"""Seconds for which the set of used ACLs is cached."""
MAX_REPORTED_RULES = 5_000
"""The maximum number of used ACLs that a node reports. If it has more, the unused ones are unknown."""
MAX_LISTED_QUOTAS = 100
OTHER_OPERATIONS = {
    Resource.TRANSACTIONAL_ID: (Operation.WRITE, Operation.DESCRIBE, Operation.TWO_PHASE_COMMIT),
    Resource.USER: (Operation.CREATE_TOKENS, Operation.DESCRIBE_TOKENS),
    Resource.DELEGATION_TOKEN: (Operation.DESCRIBE,),
}
"""The operations on the kinds of resource that `OPERATIONS` lacks."""
AskUsedRules = Callable[[NodeName], Awaitable[list[Rule] | None]]
"""Asks a node which rules decided something there since it started; None if they are too many."""


def words(kind: str) -> str:
    """An operation or a resource type, as `nebula acl` spells it."""
    return KINDS.get(kind) or kind.lower().replace("_", "-")


def operation_of(text: str) -> Operation:
    """:raises BadRequest: there is no such operation."""
    known = {words(each.name): each for each in Operation if each is not Operation.ANY}
    if text not in known:
        raise BadRequest(
            f"{text!r} is not an ACL operation.", suggest_name(text, known) or f"Choose from {', '.join(known)}."
        )
    return known[text]


def resource_of(text: str, name: str) -> tuple[Resource, str]:
    """Parse a resource's type and name. :raises BadRequest: the type is unknown, or the name is missing."""
    known = {words(each.name): each for each in Resource if each is not Resource.ANY}
    if text not in known:
        raise BadRequest(
            f"{text!r} is not a resource type.", suggest_name(text, known) or f"Choose from {', '.join(known)}."
        )
    if known[text] is Resource.CLUSTER:
        return Resource.CLUSTER, CLUSTER_NAME
    if not name:
        raise BadRequest(f"The {text} name is missing.", f"Give a name, or * for every {text}.")
    return known[text], name


def principal_of(text: str) -> str:
    """The principal for a name: User:alice for alice. A name with a type is unchanged.

    :raises BadRequest: the name is empty.
    """
    if not text:
        raise BadRequest("Who?", "Specify a user, or * for all users.")
    return text if ":" in text else f"User:{text}"


def row_of(rule: Rule) -> RuleRow:
    """An ACL in the API's format."""
    return {
        "right": describe_rule(rule),
        "user": user_name(rule.principal),
        "allow": rule.allow,
        "do": words(rule.operation.name),
        "kind": words(rule.resource.name),
        "name": None if rule.resource is Resource.CLUSTER else rule.name,
        "prefix": rule.pattern is Pattern.PREFIXED,
        "host": rule.host,
    }


def needed(authorizer: Authorizer) -> list[Rule] | None:
    """The rules that this node needed for a decision since it started. Peers ask for it by the call "needed"."""
    return list(authorizer.needed) if len(authorizer.needed) <= MAX_REPORTED_RULES else None


class AclHandlers:
    """The handlers for ACLs and users, which use this node's copy of the ACLs."""

    def __init__(
        self,
        snapshot: ClusterSnapshot,
        authorizer: Authorizer,
        reactor: Clock,
        used: AskUsedRules,
        settings: NodeSettings,
    ) -> None:
        self._snapshot = snapshot
        self._authorizer, self._reactor = authorizer, reactor
        self._used = used
        methods = ["certificate"] * bool(settings.client_ca) + ["OAuth token"] * bool(settings.oauth_keys)
        self._external_methods = " or ".join(methods) or None
        """The ways to authenticate for which the cluster stores no user."""
        self._cached_usage: tuple[set[Rule], float | None] = set(), None
        self._asked_at = float("-inf")

    async def list_acls(self, query: Query, pace: Pace) -> AclsResponse:
        """List the ACLs or, with `unused`, those that no request has needed."""
        rules = self._snapshot.state.access.acls.rules if self._authorizer.enabled else set()
        used, since = await self._needed() if rules else (set(), None)
        rows: list[UsedRuleRow] = [
            {**row_of(rule), "used": True if rule in used else None if since is None else False}
            async for rule in pace.through(rules, 10)
        ]
        if user := query_text(query, "user"):
            rows = [row for row in rows if row["user"] == user]
        if query_text(query, "unused"):
            rows = [row for row in rows if row["used"] is False]
        numbers, rows = table(rows, "right", query)
        return {**numbers, "open": not self._authorizer.enabled, "used_since": since, "rows": rows}

    async def _needed(self) -> tuple[set[Rule], float | None]:
        """The ACLs that have decided a request, and the time since which all nodes have tracked that."""
        now = self._reactor.seconds()
        if now - self._asked_at >= USAGE_CACHE_S:
            self._asked_at = now
            names, reporting = list(self._snapshot.nodes), self._snapshot.reporting
            responses = await gatherResults([self._fetch_used_rules(name) for name in names if name in reporting])
            is_complete = len(responses) == len(names) and None not in responses
            started = [self._snapshot.nodes[name].facts["started"] for name in names] if is_complete else []
            self._cached_usage = {rule for rules in responses for rule in rules or ()}, max(started, default=None)
        return self._cached_usage

    def _fetch_used_rules(self, name: NodeName) -> Deferred[list[Rule] | None]:
        """Fetch the ACLs that one node has used; None if it does not respond."""

        async def ask() -> list[Rule] | None:
            try:
                return await self._used(name)
            except NebulaError:
                return None

        return Deferred.fromCoroutine(ask())

    async def users(self, query: Query, reader: Caller, pace: Pace) -> UsersResponse:
        """List the users that have a password or an ACL of their own, and the super users."""
        access = self._snapshot.state.access
        quotas = self._authorizer.may(reader, Operation.DESCRIBE_CONFIGS, Resource.CLUSTER, CLUSTER_NAME)
        acl_counts: dict[str, int] = dict.fromkeys((f"User:{name}" for name in access.users.credentials), 0)
        acl_counts |= dict.fromkeys(self._authorizer.super_users, 0)
        for rule in access.acls.rules:
            acl_counts[rule.principal] = acl_counts.get(rule.principal, 0) + 1
        acl_counts.pop(ANYBODY, None)
        limits = access.quotas.rows if quotas else {}
        rows: list[UserRow] = [
            {
                "user": user_name(principal),
                "password": user_name(principal) in access.users.credentials,
                "authentication": self._authentication(principal),
                "super": principal in self._authorizer.super_users,
                "rights": count,
                "quotas": limits.get(((USER, user_name(principal)),), {}) if quotas else None,
            }
            async for principal, count in pace.through(acl_counts.items(), 4)
        ]
        named = {((USER, row["user"]),) for row in rows}
        others: list[OtherQuotaRow] = [
            {"for": _describe_entity(each), "quotas": values} for each, values in limits.items() if each not in named
        ]
        numbers, rows = table(rows, "user", query)
        return {
            **numbers,
            "open": not self._authorizer.enabled,
            "rows": rows,
            "other_quotas": others[:MAX_LISTED_QUOTAS],
        }

    def _authentication(self, principal: str) -> str | None:
        """How a principal can authenticate; None if nobody can as this one."""
        if not principal.startswith("User:"):
            return None
        has_password = user_name(principal) in self._snapshot.state.access.users.credentials
        return "password" if has_password else self._external_methods

    def explain_no_effect(self, rule: Rule) -> str | None:
        """Say why an ACL would not do what it seems to; None if no reason is known."""
        name, reasons = user_name(rule.principal), []
        if not rule.principal.startswith("User:"):
            reasons.append(f"{name} is no user: write the name alone, or after User: with a capital U.")
        elif rule.principal in self._authorizer.super_users:
            reasons.append(f"{name} is a super user, to whom no ACL applies.")
        elif rule.principal != ANYBODY and self._authentication(rule.principal) is None:
            hint = suggest_name(name, self._snapshot.state.access.users.credentials)
            reasons.append(f"There is no user {name}. {hint or 'The ACL applies once that user is added.'}")
        if EVERY in rule.name and (rule.name != EVERY or rule.pattern is Pattern.PREFIXED):
            reasons.append(f"The * in {rule.name} is no wildcard. Use * alone for all names, or a prefix without it.")
        return " ".join(reasons) or None

    def may(self, query: Query) -> AccessCheckResponse:
        """Check whether a user may perform an operation, and which ACL decides that."""
        name, host = query_text(query, "user"), plain_if_address(query_text(query, "host"))
        principal, operation = principal_of(name), operation_of(query_text(query, "do", "read"))
        resource, resource_name = resource_of(query_text(query, "kind", "topic"), query_text(query, "name"))
        if not self._authorizer.enabled:
            return {
                "allowed": True,
                "text": "All users are authorized for everything.",
                "why": AUTHORIZATION_DISABLED,
                "rule": None,
                "other_hosts": [],
                "command": None,
            }

        def decide(address: str) -> tuple[AccessDecision, list[str], list[str]]:
            """The decision, and the allowed and the other ones of the operations that `all` stands for."""
            parts = (OPERATIONS | OTHER_OPERATIONS)[resource] if operation is Operation.ALL else [operation]
            verdicts = {
                words(each.name): self._authorizer.verdict(Requester(principal, address), each, resource, resource_name)
                for each in parts
            }
            allowed = [each for each, found in verdicts.items() if found.allowed]
            denied = [each for each in verdicts if each not in allowed]
            return verdicts[(denied or allowed)[0]], allowed, denied

        verdict, allowed, denied = decide(host)
        text = explain_decision(user_name(principal), operation, resource, resource_name, verdict)
        if allowed and denied:
            subject = describe_resource(resource.name, resource_name)
            text = f"{user_name(principal)} may not perform every operation on {subject}"
            why = f"Allowed: {', '.join(allowed)}. Not allowed: {', '.join(denied)}."
        elif verdict.rule is not None:
            why = f"The deciding ACL: {describe_rule(verdict.rule)}."
        else:
            why = f"{user_name(principal)} is a super user." if verdict.allowed else "No ACL allows it."
        rules = () if host else self._snapshot.state.access.acls.rules
        other_hosts = [
            each
            for each in sorted({rule.host for rule in rules if rule.principal in (principal, ANYBODY)})
            if decide(each)[0].allowed != verdict.allowed
        ]
        if other_hosts:
            why += f" From {', '.join(other_hosts)}, it is {'denied' if verdict.allowed else 'allowed'}."
        command = ["nebula", "acl", "check", user_name(principal), words(operation.name), words(resource.name)]
        return {
            "allowed": verdict.allowed,
            "text": f"{text}.",
            "why": why,
            "rule": None if verdict.rule is None else row_of(verdict.rule),
            "other_hosts": other_hosts,
            "command": shlex.join(
                [
                    *command,
                    *([] if resource is Resource.CLUSTER else [resource_name]),
                    *(["--host", host] if host else []),
                ]
            ),
        }


AUTHORIZATION_DISABLED = "Authentication is disabled in this cluster, so ACLs have no effect."


def _describe_entity(entity: Entity) -> str:
    """Describe the entity to which a quota applies."""
    kinds: Iterable[str] = (f"{kind.replace('-', ' ')} {'*' if name is None else name}" for kind, name in entity)
    return ", ".join(kinds)
