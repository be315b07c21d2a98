"""Listing, adding and removing ACLs."""

from collections.abc import Iterable
from typing import TYPE_CHECKING, NamedTuple

from nebula.client.core.connections.apis import CREATE_ACLS, DELETE_ACLS, DESCRIBE_ACLS, ApiKey, Body
from nebula.client.core.connections.cluster import Cluster
from nebula.client.core.field_texts import fields_in_help
from nebula.client.core.values import check_flag, check_text, invalid_argument, one_of
from nebula.errors.client import ClientError, from_kafka

if TYPE_CHECKING:
    from nebula.wire import bodies

OPERATIONS = {
    "any": 1, "all": 2, "read": 3, "write": 4, "create": 5, "delete": 6, "alter": 7, "describe": 8, "cluster-action": 9,
    "describe-configs": 10, "alter-configs": 11, "idempotent-write": 12, "create-tokens": 13, "describe-tokens": 14,
    "two-phase-commit": 15,
}  # fmt: skip
"""ACL operations, with Kafka's codes. "any" is only for filters."""
KINDS = {"any": 1, "topic": 2, "group": 3, "cluster": 4, "transactional-id": 5, "token": 6, "user": 7}
"""ACL resource types, with Kafka's codes."""
PATTERNS = {"any": 1, "match": 2, "literal": 3, "prefix": 4}
PERMISSIONS = {None: 1, False: 2, True: 3}
ACLS_PER_REQUEST = 1000
"""The maximum number of ACLs that nodes accept in one request."""
THE_CLUSTER = "kafka-cluster"
"""The name of the one resource of the kind "cluster"."""


@fields_in_help
class Acl(NamedTuple):
    """An access control rule."""

    principal: str
    """A principal such as User:alice. User:* matches all users."""
    operation: str
    """One of `OPERATIONS`."""
    kind: str
    """One of `KINDS`."""
    name: str = THE_CLUSTER
    """* is every name."""
    prefix: bool = False
    """Whether the ACL applies to all names that begin with `name`."""
    allow: bool = True
    """False: it denies, whatever other rules allow."""
    host: str = "*"
    """The address from which the client comes; * is any."""


@fields_in_help
class AclFilter(NamedTuple):
    """A filter that selects ACLs."""

    principal: str | None = None
    """User:alice; None is any."""
    operation: str = "any"
    """As in `Acl`."""
    kind: str = "any"
    """As in `Acl`."""
    name: str | None = None
    """The resource's name; None matches any."""
    pattern: str = "any"
    """"literal", "prefix", or "match": all rules that are about the resource `name`."""
    allow: bool | None = None
    """True selects ACLs that allow, False those that deny, and None both."""
    host: str | None = None
    """The client's host; None matches any."""


class AclCalls:
    """The admin requests for ACLs."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    async def listed(self, wanted: AclFilter, deadline: float) -> list[Acl]:
        """The ACLs that match a filter."""
        response = await self._ask(DESCRIBE_ACLS, _encode_filter(wanted), "reading ACLs", deadline)
        return sorted(_decode_acl(resource, row) for resource in response["resources"] for row in resource["acls"])

    async def add(self, acls: Iterable[Acl], deadline: float) -> None:
        """Add ACLs. Adding an existing one is not an error."""
        creations = [acl_fields(acl) for acl in acls]
        errors: list[ClientError] = []
        for first in range(0, len(creations), ACLS_PER_REQUEST):
            try:
                request: bodies.CreateAclsRequest = {"creations": creations[first : first + ACLS_PER_REQUEST]}
                await self._ask(CREATE_ACLS, request, "adding ACLs", deadline)
            except ClientError as error:
                if error.kafka_code is None:
                    raise
                errors.append(error)  # an invalid ACL must not prevent adding the others
        if errors:
            raise errors[0]

    async def remove(self, wanted: AclFilter, deadline: float) -> list[Acl]:
        """Remove the ACLs that match a filter, and return them."""
        request: bodies.DeleteAclsRequest = {"filters": [_encode_filter(wanted)]}
        response = await self._ask(DELETE_ACLS, request, "removing ACLs", deadline)
        return sorted(_decode_acl(row, row) for result in response["filter_results"] for row in result["matching_acls"])

    async def _ask[RequestT: Body, ResponseT: Body](
        self, api_key: ApiKey[RequestT, ResponseT], body: RequestT, what: str, deadline: float
    ) -> ResponseT:
        """Send a request with retries. All ACL requests are idempotent."""

        async def ask() -> ResponseT:
            response = (await self._cluster.any_node(api_key, body, deadline)).body
            for row in (response, *response.get("results", ()), *response.get("filter_results", ())):
                if row.get("error_code"):
                    raise from_kafka(row["error_code"], f"{what}: {row.get('error_message') or ''}")
            return response

        return await self._cluster.retried(what, ask, deadline)


def acl_fields(acl: Acl) -> bodies.CreateAclsRequestCreations:
    """An ACL as a row of CreateAcls. :raises InvalidArgument: it is not an ACL, or a field is invalid."""
    if not all(hasattr(acl, name) for name in Acl._fields):
        raise invalid_argument("an item of acls", acl, "an Acl, as in [Acl('User:alice', 'read', 'topic', 'orders')]")
    return {
        "principal": check_text("principal", acl.principal),
        "host": check_text("host", acl.host),
        "operation": _code("operation", acl.operation, OPERATIONS),
        "permission_type": _permission(acl.allow),
        "resource_type": _code("kind", acl.kind, KINDS),
        "resource_name": check_text("name", acl.name),
        "resource_pattern_type": PATTERNS["prefix" if acl.prefix else "literal"],
    }


def _encode_filter(wanted: AclFilter) -> bodies.DescribeAclsRequest:
    if not all(hasattr(wanted, name) for name in AclFilter._fields):
        raise invalid_argument("wanted", wanted, "an AclFilter, such as AclFilter(principal='User:alice')")
    return {
        "principal_filter": _optional_text("principal", wanted.principal),
        "host_filter": _optional_text("host", wanted.host),
        "operation": _code("operation", wanted.operation, OPERATIONS),
        "resource_type_filter": _code("kind", wanted.kind, KINDS),
        "resource_name_filter": _optional_text("name", wanted.name),
        "pattern_type_filter": _code("pattern", wanted.pattern, PATTERNS),
        "permission_type": _permission(wanted.allow),
    }


def _code(name: str, word: str, codes: dict[str, int]) -> int:
    return codes[one_of(name, word, codes)]


def _permission(allow: bool | None) -> int:
    return PERMISSIONS[None if allow is None else check_flag("allow", allow)]


def _optional_text(name: str, value: str | None) -> str | None:
    return None if value is None else check_text(name, value)


def _decode_acl(
    resource: bodies.DescribeAclsResponseResources | bodies.DeleteAclsResponseMatchingAcls,
    row: bodies.DescribeAclsResponseAcls,
) -> Acl:
    return Acl(
        row["principal"],
        _name_of_code(OPERATIONS, row["operation"]),
        _name_of_code(KINDS, resource["resource_type"]),
        resource["resource_name"],
        resource["pattern_type"] == PATTERNS["prefix"],
        row["permission_type"] == PERMISSIONS[True],
        row["host"],
    )


def _name_of_code(codes: dict[str, int], code: int) -> str:
    """The name of a Kafka code, or its digits if it is unknown, as one from a newer broker may be."""
    return next((name for name, known in codes.items() if known == code), str(code))
