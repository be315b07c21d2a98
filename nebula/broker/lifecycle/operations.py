"""The declarations of administrative operations, for which the Kafka protocol has no API.

An operation is a method with one of the decorators below. A *report* only reads, and an *order* changes something.
A *page* is a report on the whole cluster that also has an HTTP route. An *action* is the route of a change with a
preview. The method's annotations are the operation's types, from which `make reference` generates the manual's page
and `nebula/operations/report_paths.py`.

A name that ends with a slash is a prefix, and the rest is the operation's *argument*. The names and the JSON forms of
released operations never change.

The declared permissions are checked before the handler runs, by `broker/kafka/operations.py` and, for pages and
actions, by the console. A handler checks only those that depend on what it finds.
"""

from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum
from inspect import isfunction
from operator import attrgetter
from types import MethodType
from typing import Any, Literal, NamedTuple

from nebula.cluster.access.acls import CLUSTER_NAME, Operation, Resource
from nebula.levels import OLDEST, Level


class AdminAcl(Enum):
    """An ACL that an operation requires. The topic or group is its argument, or that parameter of an action."""

    DESCRIBE_CLUSTER = Operation.DESCRIBE, Resource.CLUSTER
    DESCRIBE_CLUSTER_CONFIGS = Operation.DESCRIBE_CONFIGS, Resource.CLUSTER
    ALTER_CLUSTER = Operation.ALTER, Resource.CLUSTER
    DESCRIBE_TOPIC = Operation.DESCRIBE, Resource.TOPIC
    READ_TOPIC = Operation.READ, Resource.TOPIC
    WRITE_TOPIC = Operation.WRITE, Resource.TOPIC
    ALTER_TOPIC = Operation.ALTER, Resource.TOPIC
    DESCRIBE_TOPIC_CONFIGS = Operation.DESCRIBE_CONFIGS, Resource.TOPIC
    ALTER_TOPIC_CONFIGS = Operation.ALTER_CONFIGS, Resource.TOPIC
    DESCRIBE_GROUP = Operation.DESCRIBE, Resource.GROUP
    READ_GROUP = Operation.READ, Resource.GROUP
    DELETE_GROUP = Operation.DELETE, Resource.GROUP
    ALTER_GROUP_CONFIGS = Operation.ALTER_CONFIGS, Resource.GROUP
    BY_CONTENT = "The response has only what its reader may see."
    BY_HANDLER = "The ACLs depend on the request. The handler checks them, or the Kafka APIs that it calls do."


class ReportRequest(NamedTuple):
    argument: str
    reader: Any
    """The `broker.kafka.connection.Caller`."""
    query: Mapping[str, list[str]] = {}
    """The parameters of a page."""


class OrderRequest(NamedTuple):
    argument: str
    value: str
    caller: Any
    """The `broker.kafka.connection.Caller`."""


class LaterOutcome(NamedTuple):
    """The result of an order that has only requested a change."""

    outcome: Awaitable[None] | None
    """Ends when the change is made, or raises why it is not. None if an earlier order already waits for it."""


class OrderResult(NamedTuple):
    """A JSON value for the client."""

    value: object


@dataclass(frozen=True, slots=True)
class AdminOperation:
    kind: Literal["report", "page", "order", "action"]
    name: str
    acls: tuple[AdminAcl, ...]
    parameters: Mapping[str, str] = field(default_factory=dict)
    """The meaning of each parameter of a page or an action, for the manual."""
    is_early: bool = False
    """Whether a console serves it before its node has caught up, because it helps to find out why it has not."""
    audit_name: str = ""
    parse: Callable[[OrderRequest], Any] = attrgetter("value")
    """Returns the argument of an order's handler. :raises NebulaError: the request is malformed."""
    subjects: Callable[[Any], Sequence[str]] = lambda value: [value]
    """Returns the names in that argument for the audit log. They must not contain a secret."""
    since: Level = OLDEST
    """The level that the cluster must have finalized for an order."""
    run: Callable[..., Any] = NotImplemented
    """The handler. :raises NebulaError: the operation is refused, or has failed."""

    def __call__[Method: Callable[..., Any]](self, method: Method) -> Method:
        """Declare a method as the handler of this operation."""
        vars(method).setdefault("operations", []).append(replace(self, run=method))
        return method

    def required_acls(self, name_of: Callable[[Resource], str]) -> Iterator[tuple[Operation, Resource, str]]:
        """The ACLs that a request needs. `name_of` returns the name of its topic or group."""
        for operation, resource in (acl.value for acl in self.acls if isinstance(acl.value, tuple)):
            yield operation, resource, CLUSTER_NAME if resource is Resource.CLUSTER else name_of(resource)


def admin_report(name: str, acl: AdminAcl, *others: AdminAcl) -> AdminOperation:
    """Declare a report. Its handler takes a `ReportRequest` or nothing, and returns a JSON value."""
    return AdminOperation("report", name, (acl, *others))


def admin_page(name: str, acl: AdminAcl, /, *others: AdminAcl, early: bool = False, **meanings: Any) -> AdminOperation:
    """Declare `GET /api/NAME`, with the meanings of its parameters. Its handler is like that of a report."""
    return AdminOperation("page", name, (acl, *others), meanings, early)


def admin_order(name: str, acl: AdminAcl, audit_name: str, **fields: Any) -> AdminOperation:
    """Declare an order. Its handler is a coroutine that returns a `LaterOutcome`, an `OrderResult` or None."""
    return AdminOperation("order", name, (acl,), audit_name=audit_name, **fields)


def admin_action(
    name: str, acl: AdminAcl, /, *others: AdminAcl, early: bool = False, **meanings: Any
) -> AdminOperation:
    """Declare `POST /api/actions/NAME`, with the meanings of its parameters. The manual has its handler's docstring."""
    return AdminOperation("action", name, (acl, *others), meanings, early)


def declared_operations(owner: type) -> list[AdminOperation]:
    """The operations of a class, with unbound handlers."""
    methods = (member for base in owner.__mro__ for member in vars(base).values() if isfunction(member))
    return [operation for method in methods for operation in vars(method).get("operations", ())]


def operations_of(*owners: object) -> Iterator[AdminOperation]:
    """The operations of some objects, with bound handlers that all take a request."""
    for owner in owners:
        for operation in declared_operations(type(owner)):
            method = MethodType(operation.run, owner)
            takes_request = operation.run.__code__.co_argcount > 1
            yield replace(operation, run=method if takes_request else lambda _request, method=method: method())
