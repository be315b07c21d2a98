"""Request authorization: the ACLs that an API requires, and the response to the denied parts of a request.

`api_table.py` lists the required ACLs of each API. Every request passes `call_authorized` before it is processed.
A denied part is removed from the request and gets its own error in the response; the rest proceeds.

Rules:

1. A denial does not reveal whether the topic exists. So the name is checked, not the topic.
2. A denied row only echoes the request: a row requested by name has no ID, and one requested by ID has no name.
3. Fetch sessions and requests for all topics name nothing that could be checked here. Their handlers call
   `Authorizer.may` themselves, and the table lists their ACL as `CheckedByCall`.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from twisted.internet.defer import Deferred

from nebula.broker.kafka.connection import Caller
from nebula.broker.kafka.refusals import CloseConnection
from nebula.broker.kafka.rows import Refuse, Rows, error_only_row, partition_errors
from nebula.broker.process.turns import Pace, Turns
from nebula.broker.security.clients.authorizer import CODES, Authorizer
from nebula.cluster.access.acls import (
    CLUSTER_NAME,
    Operation,
    Resource,
)
from nebula.records.worker_orders import ORDERS_PATH

AclTarget = tuple[Resource, str]
"""The type and name of the resource to authorize."""
IN_ROWS = None
Finish = Callable[[Any], Any]
"""Adds rows to a response, or removes them. That of an API's last ACL may return a Deferred."""
DECISION_UNITS = 15
"""The work of a decision that is not cached; see `Pace`."""


class RequestRefused(Exception):
    """The whole request is denied. `response` is the error response."""

    def __init__(self, response: Any) -> None:
        super().__init__()
        self.response = response


@dataclass(slots=True)
class CheckedRequest:
    """A request that is being authorized, with its caller."""

    authorizer: Authorizer
    caller: Caller
    version: int
    body: Any
    rows: Rows
    turns: Turns

    def may(self, operation: Operation, resource: Resource, name: str) -> bool:
        return self.authorizer.may(self.caller, operation, resource, name)

    def denied(self, operation: Operation, resource: Resource, name: str) -> str:
        return self.authorizer.denied(self.caller, operation, resource, name)


@dataclass(frozen=True, slots=True)
class RequiredAcl:
    """An operation that must be allowed on a request's resource. Subclasses determine the resource."""

    operation: Operation
    resource: Resource

    def authorize(self, _request: CheckedRequest) -> Finish | None:
        """Remove the denied parts from the request, and return a function that adjusts the response.

        :raises RequestRefused: the whole request is denied.
        """
        raise NotImplementedError


@dataclass(frozen=True, slots=True)
class CheckedByCall(RequiredAcl):
    """An ACL that the handler checks itself, with `Authorizer.may`."""

    def authorize(self, _request: CheckedRequest) -> Finish | None:
        return None


@dataclass(frozen=True, slots=True)
class WholeRequest(RequiredAcl):
    """An ACL on the request's single resource: the cluster, or the one that a field names."""

    field: str = ""
    refuse: Refuse | None = error_only_row
    """Builds the error response. With `IN_ROWS`, each row of the response has the error."""

    def authorize(self, request: CheckedRequest) -> Finish | None:
        name = request.body.get(self.field) if self.field else CLUSTER_NAME
        if name is not None and not request.may(self.operation, self.resource, name):
            text = request.denied(self.operation, self.resource, name)
            raise RequestRefused((self.refuse or request.rows.refuse_all)(request.body, CODES[self.resource], text))
        return None


@dataclass(frozen=True, slots=True)
class EachRow(RequiredAcl):
    """An ACL that is checked on the resource of each row."""

    about: Callable[[CheckedRequest, Any], AclTarget | None] | None = None
    """Determines a row's resource, if its type can differ from the ACL's."""
    or_cluster: bool = False
    """Whether the same permission on the cluster also suffices."""

    def authorize(self, request: CheckedRequest) -> Finish | None:
        rows = request.rows
        field, listed = rows.listed(request.body)
        if not listed or (self.or_cluster and request.may(self.operation, Resource.CLUSTER, CLUSTER_NAME)):
            return None
        allowed, refused = [], []
        for row in listed:
            target = (self.about or self._named_resource)(request, row)
            if target is None or request.may(self.operation, *target):
                allowed.append(row)
            else:
                refused.append(rows.refuse(row, CODES[target[0]], request.denied(self.operation, *target)))
        if not refused:
            return None
        request.body = {**request.body, field: allowed}
        return lambda response: {**response, rows.answered: [*response[rows.answered], *refused]}

    def _named_resource(self, request: CheckedRequest, row: Any) -> AclTarget | None:
        """The resource that a row names. None for an unknown topic ID, which the handler rejects."""
        if isinstance(row, str):
            return self.resource, row
        name = row.get(request.rows.named[0])
        if name or self.resource is not Resource.TOPIC:
            return self.resource, name
        topic = request.authorizer.cluster.topic(None, row.get("topic_id"))
        return (Resource.TOPIC, topic.name) if topic is not None else None


@dataclass(frozen=True, slots=True)
class ShownRows(RequiredAcl):
    """An ACL that filters a listing down to the resources that the caller may see."""

    or_cluster: bool = False

    def authorize(self, request: CheckedRequest) -> Finish | None:
        if self.or_cluster and request.may(self.operation, Resource.CLUSTER, CLUSTER_NAME):
            return None

        async def filter_rows(response: Any) -> Any:
            field, (name,) = request.rows.answered, request.rows.named
            rows = Pace(request.turns).through(response[field], DECISION_UNITS)
            shown = [row async for row in rows if request.may(self.operation, self.resource, row[name])]
            return {**response, field: shown}

        return lambda response: Deferred.fromCoroutine(filter_rows(response))


def call_authorized(required: tuple[RequiredAcl, ...], call: Callable[[Any], Any], request: CheckedRequest) -> Any:
    """Pass the authorized part of a request to `call`, and add errors for the rest to its response."""
    try:
        finishes = [finish for acl in required if (finish := acl.authorize(request)) is not None]
    except RequestRefused as refused:
        return _unless_silent(request.body, refused.response)
    outcome = call(request.body)
    if not finishes:
        return outcome

    def finished(response: Any) -> Any:
        _unless_silent(request.body, response)
        for finish in finishes:
            response = finish(response)
        return response

    if isinstance(outcome, Deferred):
        return outcome.addCallback(finished)
    return finished(outcome)


def _unless_silent(body: Any, response: Any) -> Any:
    """Return the error response, or close the connection of a producer that expects no response (acks=0, gotcha 8)."""
    if body.get("acks") == 0:
        raise CloseConnection
    return response


# Short names for the API table, and the checks that only some APIs need.

READ, WRITE, CREATE, DELETE = Operation.READ, Operation.WRITE, Operation.CREATE, Operation.DELETE
ALTER, DESCRIBE = Operation.ALTER, Operation.DESCRIBE
DESCRIBE_CONFIGS, ALTER_CONFIGS = Operation.DESCRIBE_CONFIGS, Operation.ALTER_CONFIGS
TOPIC, GROUP, CLUSTER, TRANSACTIONAL_ID = Resource.TOPIC, Resource.GROUP, Resource.CLUSTER, Resource.TRANSACTIONAL_ID

CONFIG_RESOURCES = {2: TOPIC, 32: GROUP}
"""The ACL resource types by config resource type, for configs that do not belong to the cluster resource."""
TRANSACTIONS = 1
"""The FindCoordinator key type of transactional IDs."""


def config_resource(_request: CheckedRequest, row: Any) -> AclTarget | None:
    """The resource whose configs a row refers to. Broker configs belong to the cluster resource."""
    kind, keys = CONFIG_RESOURCES.get(row["resource_type"]), row.get("configuration_keys") or []
    if kind is GROUP and len(keys) == 1 and keys[0].startswith(f"nebula.api/{ORDERS_PATH}"):
        return None  # a worker asks for its orders, and their handler requires READ on the group and the topics
    return (kind, row["resource_name"]) if kind is not None else (CLUSTER, CLUSTER_NAME)


def coordinator_resource(request: CheckedRequest, key: Any) -> AclTarget:
    """The group or transactional ID whose coordinator is requested."""
    return (TRANSACTIONAL_ID if request.body.get("key_type") == TRANSACTIONS else GROUP), key


class TransactionTopics(RequiredAcl):
    """AddPartitionsToTxn is for producers before version 4, and for brokers since."""

    __slots__ = ()

    def authorize(self, request: CheckedRequest) -> Finish | None:
        if request.version >= 4:
            return WholeRequest(Operation.CLUSTER_ACTION, CLUSTER).authorize(request)
        WholeRequest(WRITE, TRANSACTIONAL_ID, "v3_and_below_transactional_id", IN_ROWS).authorize(request)
        return EachRow(self.operation, self.resource).authorize(request)


def refused_transaction_topic(topic: Any, code: int, _text: str | None) -> Any:
    """The error row for a topic that is not added to a transaction."""
    partitions = [{"partition_index": index, "partition_error_code": code} for index in topic["partitions"]]
    return {"name": topic["name"], "results_by_partition": partitions}


def no_markers(body: Any, code: int, text: str | None) -> Any:
    """The error response for WriteTxnMarkers, which nests topics under each transaction."""
    refuse = partition_errors("partition_indexes")
    return {
        "markers": [
            {"producer_id": row["producer_id"], "topics": [refuse(topic, code, text) for topic in row["topics"]]}
            for row in body["markers"]
        ]
    }


class CoordinatorLookup(EachRow):
    """FindCoordinator asks for one key before version 4, and for a list since."""

    __slots__ = ()

    def authorize(self, request: CheckedRequest) -> Finish | None:
        if request.version >= 4:
            return EachRow.authorize(self, request)
        target = coordinator_resource(request, request.body["key"])
        if not request.may(self.operation, *target):
            text = request.denied(self.operation, *target)
            raise RequestRefused({"error_code": CODES[target[0]], "error_message": text, "node_id": -1, "port": -1})
        return None


class Idempotence(RequiredAcl):
    """An idempotent producer needs WRITE on some topic. A transactional one needs an ACL on its transactional ID."""

    __slots__ = ()

    def authorize(self, request: CheckedRequest) -> Finish | None:
        name = request.body["transactional_id"]
        if name is not None:
            return WholeRequest(WRITE, TRANSACTIONAL_ID, "transactional_id", _no_producer).authorize(request)
        if not request.authorizer.somewhere(request.caller, WRITE, TOPIC):
            WholeRequest(Operation.IDEMPOTENT_WRITE, CLUSTER, refuse=_no_producer).authorize(request)
        return None


def _no_producer(_body: Any, code: int, _text: str | None) -> Any:
    return {"error_code": code, "producer_id": -1, "producer_epoch": -1}


def no_offsets(body: Any, code: int, text: str | None) -> Any:
    """The error response for OffsetFetch, which before version 2 has a group's error in its partitions."""
    refuse = partition_errors("partition_indexes", committed_offset=-1)
    return {"error_code": code, "topics": [refuse(row, code, text) for row in body["topics"] or ()]}


def no_moves(body: Any, code: int, text: str | None) -> Any:
    """The error response for AlterReplicaLogDirs, whose request nests topics under directories but whose
    response lists topics."""
    refuse = partition_errors(name="topic_name")
    topics = [{**topic, "topic_name": topic["name"]} for directory in body["dirs"] for topic in directory["topics"]]
    return {"results": [refuse(topic, code, text) for topic in topics]}


def no_users(body: Any, code: int, text: str | None) -> Any:
    """The error response for AlterUserScramCredentials, with one row per user."""
    users = dict.fromkeys(row["name"] for row in (*body["deletions"], *body["upsertions"]))
    return {"results": [{"user": name, "error_code": code, "error_message": text} for name in users]}


FREE: tuple[RequiredAcl, ...] = ()
"""No ACL is required: for version negotiation and authentication."""
ADMINISTER = (WholeRequest(ALTER, CLUSTER),)
ADMINISTER_ROWS = (WholeRequest(ALTER, CLUSTER, refuse=IN_ROWS),)
DESCRIBE_CLUSTER = (WholeRequest(DESCRIBE, CLUSTER),)
MEMBER = (WholeRequest(READ, GROUP, "group_id"),)
