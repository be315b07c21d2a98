"""Administrative operations for which the Kafka protocol has no API.
A *report* only reads, and an *order* changes something.

Clients send them as configs of a broker, so they use the client's authentication, and need no HTTP port. A name that
ends with a slash is a prefix, and the rest is the operation's *argument*. The names and the JSON forms of released
operations never change.

An operation neither authorizes nor audits itself: `broker/kafka/operations.py` does both from its declaration.
"""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from enum import Enum
from typing import Any, NamedTuple

from nebula.cluster.access.acls import Operation, Resource
from nebula.levels import OLDEST, Level


class ReportAcl(Enum):
    """The permission that a report requires, in addition to that for describing the configs that carry it."""

    NOTHING = None
    DESCRIBE_CLUSTER = Operation.DESCRIBE, Resource.CLUSTER
    ALTER_CLUSTER = Operation.ALTER, Resource.CLUSTER
    DESCRIBE_TOPIC = Operation.DESCRIBE, Resource.TOPIC
    ALTER_TOPIC_CONFIGS = Operation.ALTER_CONFIGS, Resource.TOPIC
    """These two are permissions on the topic whose name begins the argument."""
    BY_CONTENT = "The report has only what its reader may see."


class ReportRequest(NamedTuple):
    argument: str
    reader: Any
    """The `broker.kafka.connection.Caller`."""


@dataclass(frozen=True, slots=True)
class AdminReport:
    name: str
    """The report's name. A report with the empty name handles all paths that match no other."""
    acl: ReportAcl
    build: Callable[[ReportRequest], object]
    """Returns a JSON value, or an awaitable of one. :raises NebulaError: it is refused."""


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
    """A JSON value for the client, which gets it in the place of the error message."""

    value: object


@dataclass(frozen=True, slots=True, kw_only=True)
class AdminOrder[T]:
    """An order needs ALTER on the cluster, unless it is for a group."""

    name: str
    audit_name: str
    parse: Callable[[OrderRequest], T]
    """:raises NebulaError: the request is malformed."""
    subjects: Callable[[T], Sequence[str]]
    """Returns the names for the audit log. They must not contain a secret."""
    run: Callable[[T], Awaitable[LaterOutcome | OrderResult | None]]
    """:raises NebulaError: the change is refused, or has failed."""
    since: Level = OLDEST
    """The level that the cluster must have finalized."""
    is_for_group: bool = False
    """Whether its argument is a group, on which it needs ALTER_CONFIGS instead."""


AdminOperation = AdminReport | AdminOrder[Any]


def order_of_subject(
    name: str, audit_name: str, run: Callable[[str], Awaitable[None]], since: Level = OLDEST
) -> AdminOrder[str]:
    """An order whose value is the name of its subject, such as a node."""
    return AdminOrder(
        name=name,
        audit_name=audit_name,
        parse=lambda request: request.value,
        subjects=lambda value: [value],
        run=run,
        since=since,
    )
