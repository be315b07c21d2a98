"""The ACL and quota APIs. An open cluster has no ACLs, like Kafka without an authorizer."""

from dataclasses import dataclass
from enum import IntEnum
from operator import itemgetter
from typing import Any

from nebula.addresses import plain_address, plain_if_address
from nebula.broker.control.change_refusals import ClusterChangeRefused, result_or_raise
from nebula.broker.control.view import ClusterView
from nebula.broker.kafka.connection import Caller
from nebula.broker.kafka.quotas import ClientQuotas
from nebula.broker.kafka.refusals import CallRefused, code_of, error_fields
from nebula.broker.kafka.rows import Rows, echoing_row, encode_list
from nebula.broker.process.turns import Pace, Turns
from nebula.broker.security.clients.authorizer import Authorizer
from nebula.cluster.access.acls import (
    ANYWHERE,
    CLUSTER_NAME,
    MAX_NAME_LENGTH,
    AddRules,
    Filter,
    Operation,
    Pattern,
    RemoveRules,
    Resource,
    Rule,
    RuleKey,
    removed_acls,
)
from nebula.cluster.access.quotas import CLIENT, IP, USER, AlterQuotas, Entity, plain_entity, quota_change_error
from nebula.model import NebulaError
from nebula.wire import bodies, errors

NO_AUTHORIZER = errors.SECURITY_DISABLED, "authorization is disabled, so ACLs have no effect"
DENY, ALLOW = 2, 3
PERMISSIONS = {1: None, DENY: False, ALLOW: True}
"""Maps a filter's permission type to `Rule.allow`."""
USERS_SINCE = 3
"""The first version that supports the resource type USER."""
MAX_ACLS_PER_REQUEST = 1000
"""The maximum number of ACLs or filters per request, which becomes one controller command."""
EXACT, DEFAULT, ANY = 0, 1, 2
"""The match types of a quota filter's component: the exact name, the default, or either."""


@dataclass(eq=False, repr=False)
class AclApi:
    """Handles the ACL APIs."""

    cluster: ClusterView
    authorizer: Authorizer
    turns: Turns

    CREATED = Rows("creations", "results")
    DELETED = Rows("filters", "filter_results", refuse=echoing_row(matching_acls=[]))

    async def describe_acls(self, body: bodies.DescribeAclsRequest, version: int, caller: Caller) -> Any:
        """Handle DescribeAcls: return the ACLs that match a filter, grouped by resource."""
        try:
            if not self.authorizer.enabled:
                raise CallRefused(*NO_AUTHORIZER)
            wanted = _filter(body)
        except CallRefused as problem:
            return {"error_code": problem.kafka_code, "error_message": str(problem), "resources": []}
        pace, found = Pace(self.turns), dict[RuleKey, list[Rule]]()
        async for rule in pace.through(self.cluster.state.access.acls.candidates(wanted), 3):
            if wanted.fits(rule) and (version >= USERS_SINCE or rule.resource is not Resource.USER):
                found.setdefault((rule.resource, rule.pattern, rule.name), []).append(rule)
        rows = ((_resource(key, found[key]), 5 + 4 * len(found[key])) for key in await pace.sort(found))
        resources = await encode_list(pace, "DescribeAcls", version, "resources", rows)
        return {"error_code": 0, "error_message": None, "resources": resources}

    async def create_acls(self, body: bodies.CreateAclsRequest, version: int, caller: Caller) -> Any:
        """Handle CreateAcls. Invalid ACLs fail individually, and the others are added together."""
        if not self.authorizer.enabled:
            return self.CREATED.refuse_all(body, *NO_AUTHORIZER)
        rules: list[Rule] = []

        async def take(asked: bodies.CreateAclsRequestCreations) -> None:
            if len(rules) >= MAX_ACLS_PER_REQUEST:
                raise CallRefused(
                    errors.POLICY_VIOLATION, f"One request can create at most {MAX_ACLS_PER_REQUEST} ACLs."
                )
            rules.append(parse_rule(asked))

        response = await self.CREATED.each(body, take)
        try:
            if rules:
                result_or_raise(await self.cluster.submit(AddRules(tuple(rules))))
        except NebulaError as refused:
            return {"results": [row if row["error_code"] else error_fields(refused) for row in response["results"]]}
        return response

    async def delete_acls(self, body: bodies.DeleteAclsRequest, version: int, caller: Caller) -> Any:
        """Handle DeleteAcls: return the removed ACLs for each filter."""
        try:
            if not self.authorizer.enabled:
                raise CallRefused(*NO_AUTHORIZER)
            if len(body["filters"]) > MAX_ACLS_PER_REQUEST:
                raise CallRefused(
                    errors.POLICY_VIOLATION, f"One request can have at most {MAX_ACLS_PER_REQUEST} filters."
                )
            outcome = result_or_raise(await self.cluster.submit(RemoveRules(tuple(map(_filter, body["filters"])))))
        except NebulaError as refused:
            return self.DELETED.refuse_all(body, code_of(refused), str(refused))
        rows = [
            {"error_code": 0, "error_message": None, "matching_acls": [*map(_matching_acl_row, rules)]}
            for rules in removed_acls(outcome)
        ]
        return {"filter_results": rows}


def _resource(key: RuleKey, rules: list[Rule]) -> bodies.DescribeAclsResponseResources:
    (kind, pattern, name), acls = key, [_entry(rule) for rule in sorted(rules)]
    return {"resource_type": kind, "resource_name": name, "pattern_type": pattern, "acls": acls}


def _entry(rule: Rule) -> bodies.DescribeAclsResponseAcls:
    permission = ALLOW if rule.allow else DENY
    return {"principal": rule.principal, "host": rule.host, "operation": rule.operation, "permission_type": permission}


def _matching_acl_row(rule: Rule) -> bodies.DeleteAclsResponseMatchingAcls:
    return {
        "error_code": 0,
        "error_message": None,
        "resource_type": rule.resource,
        "resource_name": rule.name,
        "pattern_type": rule.pattern,
        **_entry(rule),
    }


def _enum_member[AclEnum: IntEnum](kind: type[AclEnum], number: int, *excluded: AclEnum) -> AclEnum:
    """Convert a wire code to an enum member. :raises CallRefused: the code is unknown or not allowed here."""
    member = kind._value2member_map_.get(number)
    if not isinstance(member, kind) or member in excluded:
        raise CallRefused(errors.INVALID_REQUEST, f"{number} is not a valid {kind.__name__.lower()} here.")
    return member


def _filter(row: Any) -> Filter:
    """Parse an ACL filter. :raises CallRefused: it has an unknown code, and so might match more than intended."""
    if row["permission_type"] not in PERMISSIONS:
        raise CallRefused(errors.INVALID_REQUEST, f"{row['permission_type']} is not a valid permission type.")
    host = row["host_filter"]
    return Filter(
        row["principal_filter"],
        host if host is None else plain_if_address(host),
        _enum_member(Operation, row["operation"]),
        _enum_member(Resource, row["resource_type_filter"]),
        _enum_member(Pattern, row["pattern_type_filter"]),
        row["resource_name_filter"],
        PERMISSIONS[row["permission_type"]],
    )


def parse_rule(row: Any) -> Rule:
    """Parse an ACL. As in Kafka, any principal type is accepted, because tools store ACLs such as Group:ops. Clients
    are always users.

    :raises CallRefused: the ACL could never match, or is ambiguous.
    """
    resource = _enum_member(Resource, row["resource_type"], Resource.ANY)
    name = row["resource_name"]
    principal = row["principal"]
    problem = ""
    if resource is Resource.CLUSTER and name != CLUSTER_NAME:
        problem = f"The only valid name for the CLUSTER resource is {CLUSTER_NAME}."
    elif not 1 <= len(name) <= MAX_NAME_LENGTH:
        problem = f"A resource name must have 1 to {MAX_NAME_LENGTH} characters."
    elif not all(principal.partition(":")) or len(principal) > MAX_NAME_LENGTH:
        problem = (
            f"A principal must have a type and a name, such as User:alice, and at most {MAX_NAME_LENGTH} characters."
        )
    elif row["permission_type"] not in (DENY, ALLOW):
        problem = "An ACL's permission type must be ALLOW or DENY."
    if problem:
        raise CallRefused(errors.INVALID_REQUEST, problem)
    return Rule(
        principal,
        _host(row["host"]),
        _enum_member(Operation, row["operation"], Operation.ANY),
        resource,
        _enum_member(Pattern, row["resource_pattern_type"], Pattern.ANY, Pattern.MATCH),
        name,
        row["permission_type"] == ALLOW,
    )


def _host(text: str) -> str:
    """Normalize an IP address.

    :raises CallRefused: the text could never equal a client's address, for example a host name.
    """
    if text == ANYWHERE:
        return text
    try:
        return plain_address(text)
    except ValueError as problem:
        raise CallRefused(errors.INVALID_REQUEST, f"A host must be an IP address or *, not {text[:80]!r}.") from problem


@dataclass(eq=False, repr=False)
class QuotaApi:
    """Handles the quota APIs for users, client IDs and addresses."""

    cluster: ClusterView
    quotas: ClientQuotas
    turns: Turns

    ALTERED = Rows("entries", "entries", "entity")

    async def describe_client_quotas(
        self, body: bodies.DescribeClientQuotasRequest, version: int, caller: Caller
    ) -> Any:
        """DescribeClientQuotas: entities that have all components of the filter, and, if it is strict, no others."""
        wanted = {part["entity_type"]: part for part in body["components"]}
        if len(wanted) < len(body["components"]) or any(
            p["match_type"] not in (EXACT, DEFAULT, ANY) for p in wanted.values()
        ):
            text = (
                "A filter must name each entity type at most once, and match an exact name, the default, or any name."
            )
            return {"error_code": errors.INVALID_REQUEST, "error_message": text, "entries": None}
        if unknown := sorted(wanted.keys() - {USER, CLIENT, IP, ""}):
            text = f"Quotas apply to user, client-id and ip, not to {unknown[0]!r}."
            return {"error_code": errors.UNSUPPORTED_VERSION, "error_message": text, "entries": None}
        if "" in wanted or (IP in wanted and len(wanted) > 1):
            text = "A filter can combine user and client-id, but ip must be used alone."
            return {"error_code": errors.INVALID_REQUEST, "error_message": text, "entries": None}

        names = dict(plain_entity(tuple((kind, part["match"]) for kind, part in wanted.items())))

        def fits(entity: Entity) -> bool:
            parts = dict(entity)
            if not wanted.keys() <= parts.keys() or (body["strict"] and wanted.keys() != parts.keys()):
                return False
            return all(
                part["match_type"] == ANY or parts[kind] == (names[kind] if part["match_type"] == EXACT else None)
                for kind, part in wanted.items()
            )

        pace, quotas = Pace(self.turns), dict(self.cluster.state.access.quotas.rows)
        found = [entity async for entity in pace.through(quotas, 3) if fits(entity)]
        rows = ((_quota(entity, quotas[entity]), 10) for entity in found)
        entries = await encode_list(pace, "DescribeClientQuotas", version, "entries", rows)
        return {"error_code": 0, "error_message": None, "entries": entries}

    async def alter_client_quotas(self, body: bodies.AlterClientQuotasRequest, version: int, caller: Caller) -> Any:
        async def alter(entry: bodies.AlterClientQuotasRequestEntries) -> None:
            entity = sorted(((part["entity_type"], part["entity_name"]) for part in entry["entity"]), key=itemgetter(0))
            command = AlterQuotas(
                tuple(entity), tuple((op["key"], None if op["remove"] else op["value"]) for op in entry["ops"])
            )
            if problem := quota_change_error(command) or _address_error(command):
                raise ClusterChangeRefused(problem)
            if not body["validate_only"]:
                result_or_raise(await self.cluster.submit(command))
                self.quotas.tick()

        return await self.ALTERED.each(body, alter, turns=self.turns)


def _quota(entity: Entity, values: dict[str, float]) -> bodies.DescribeClientQuotasResponseEntries:
    return {
        "entity": [{"entity_type": kind, "entity_name": name} for kind, name in entity],
        "values": [{"key": key, "value": value} for key, value in sorted(values.items())],
    }


def _address_error(command: AlterQuotas) -> str:
    """Why a new address quota could never apply to a client; empty if it can."""
    for kind, name in command.entity:
        if kind == IP and name is not None and any(value is not None for _key, value in command.values):
            try:
                plain_address(name)
            except ValueError:
                return (
                    "The name of an ip entity must be an IP address, such as 192.0.2.1 or 2001:db8::1, not "
                    f"{name[:80]!r}."
                )
    return ""
