"""The console's actions that add and remove ACLs."""

import shlex
from collections.abc import Callable
from typing import Any

from nebula.broker.admin.permissions import operation_of, principal_of, resource_of, words
from nebula.broker.admin.responses.access import UsedRuleRow
from nebula.broker.admin.tables import ActionBody, ActionOutcome, BadRequest, text
from nebula.broker.admin.user_clients import UserClients
from nebula.broker.health.monitoring.cluster_snapshot import ClusterSnapshot
from nebula.broker.kafka.connection import Caller
from nebula.broker.lifecycle.operations import (
    AdminAcl,
    admin_action,
)
from nebula.client.core.administration.acls import Acl, AclFilter
from nebula.cluster.access.acls import ANYWHERE, Filter, Pattern, Resource, Rule, describe_rule
from nebula.errors.permissions import user_name

RULE: dict[str, Any] = dict.fromkeys(UsedRuleRow.__annotations__, "")
"""The parameters of both actions. A row of /api/rights is valid as it is."""


def rule_of(body: ActionBody) -> Rule:
    """Parse an ACL from the fields that /api/rights uses. :raises BadRequest: it is invalid."""
    resource, name = resource_of(text(body, "kind"), str(body.get("name") or ""))
    return Rule(
        principal_of(text(body, "user")),
        str(body.get("host") or ANYWHERE),
        operation_of(text(body, "do")),
        resource,
        Pattern.PREFIXED if body.get("prefix") else Pattern.LITERAL,
        name,
        body.get("allow") is not False,
    )


class Granter:
    """Adds and removes ACLs for the console."""

    def __init__(
        self,
        snapshot: ClusterSnapshot,
        clients: UserClients,
        explain_no_effect: Callable[[Rule], str | None],
    ) -> None:
        self._snapshot = snapshot
        self._clients = clients
        self._explain_no_effect = explain_no_effect

    @admin_action("right-add", AdminAcl.ALTER_CLUSTER, **RULE)
    async def add(self, body: ActionBody, reader: Caller, execute: bool) -> ActionOutcome:
        """Add an ACL as in `/api/rights`. Only `user`, `do`, `kind` and `name` are required."""
        rule = rule_of(body)
        if rule in self._snapshot.state.access.acls.rules:
            raise BadRequest(f"This ACL already exists: {describe_rule(rule)}.", "", 409)
        if execute:
            await self._clients.run(reader, lambda core, deadline: core.acls.add([_acl(rule)], deadline))
        return ActionOutcome(
            f"{'Added' if execute else 'This would be added'}: {describe_rule(rule)}.",
            _rule_command("add", rule, exact=True),
            warning=self._explain_no_effect(rule),
        )

    @admin_action("right-remove", AdminAcl.ALTER_CLUSTER, **RULE)
    async def remove(self, body: ActionBody, reader: Caller, execute: bool) -> ActionOutcome:
        """Remove exactly this ACL, and no similar one."""
        rule, acls = rule_of(body), self._snapshot.state.access.acls
        if rule not in acls.rules:
            raise BadRequest(f"There is no such ACL: {describe_rule(rule)}.", "", 404)
        similar = acls.listed(Filter(rule.principal, None, rule.operation, rule.resource, Pattern.ANY, rule.name))
        if execute:
            acl = _acl(rule)
            wanted = AclFilter(*acl[:4], "prefix" if acl.prefix else "literal", acl.allow, acl.host)
            await self._clients.run(reader, lambda core, deadline: core.acls.remove(wanted, deadline))
        verb = "Removed" if execute else "This would be removed"
        return ActionOutcome(f"{verb}: {describe_rule(rule)}.", _rule_command("remove", rule, len(similar) > 1))


def _acl(rule: Rule) -> Acl:
    operation, kind, is_prefix = words(rule.operation.name), words(rule.resource.name), rule.pattern is Pattern.PREFIXED
    return Acl(rule.principal, operation, kind, rule.name, is_prefix, rule.allow, rule.host)


def _rule_command(action: str, rule: Rule, exact: bool) -> str:
    """The equivalent `nebula acl` command. With `exact`, it includes the pattern, permission type and host."""
    line = ["nebula", "acl", action, user_name(rule.principal), words(rule.operation.name), words(rule.resource.name)]
    line += [rule.name] if rule.resource is not Resource.CLUSTER else []
    if exact:
        line += ["--prefix"] if rule.pattern is Pattern.PREFIXED else []
        line += [] if rule.allow else ["--deny"]
        line += ["--host", rule.host] if rule.host != ANYWHERE else []
    if action == "remove":
        line += ["--exact", "--yes"] if exact else ["--yes"]
    return shlex.join(line)
