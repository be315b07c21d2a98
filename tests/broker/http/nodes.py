"""Functions that prepare and examine a `ManualBroker`, for the tests of the console and of the REST API."""

from twisted.internet.defer import ensureDeferred
from twisted.python.failure import Failure

from nebula import wire
from nebula.broker.admin.console_users import http_caller
from nebula.cluster.access.acls import CLUSTER_NAME, AddRules, Filter, Operation, Pattern, RemoveRules, Resource, Rule
from nebula.model import TopicPartition
from nebula.records.batch import TRANSACTIONAL, read_header, walk
from nebula.records.control import TransactionEnd, end_batch
from nebula.records.record import build_batch, read_records

SECURED = {"auth": "on", "super_users": "User:root"}
ALICE, ROOT = (http_caller(f"User:{name}", "127.0.0.1") for name in ("alice", "root"))
EVERYTHING = "all topic *", "all group *", "all transactional_id *", "all cluster"


def acl(permission, user="alice", allow=True):
    """The ACL for a permission such as "read topic orders" or "alter cluster"."""
    operation, resource, name, *_ = *permission.split(), CLUSTER_NAME
    return Rule(
        f"User:{user}", "*", Operation[operation.upper()], Resource[resource.upper()], Pattern.LITERAL, name, allow
    )


def allow_only(node, *permissions, denied=()):
    """Replace all ACLs by these permissions of alice."""
    rules = *map(acl, permissions), *(acl(each, allow=False) for each in denied)
    node.submit(RemoveRules((Filter(),)), *([AddRules(rules)] if rules else []))


def allow_all_but(node, permission):
    allow_only(node, *EVERYTHING, denied=[permission])


def finish(node, awaitable):
    """Advance the node's clock in growing steps until there is a result, and return or raise that."""
    outcomes = []
    ensureDeferred(awaitable).addBoth(outcomes.append)
    for seconds in [0.01] * 10 + [0.1] * 10 + [1.0] * 60:
        if outcomes:
            break
        node.step_on(seconds)
    assert outcomes, "there is no result after a minute"
    if isinstance(outcomes[0], Failure):
        outcomes[0].raiseException()
    return outcomes[0]


def replica_of(node, topic, partition=0):
    return node.replicas.by_name[TopicPartition(topic, partition)]


def append(node, topic, *values, partition=0, key=None, headers=(), time_ms=1000, producer=None):
    """Store one batch. With `producer`, it opens that producer's first transaction."""
    transaction = {"producer_id": producer, "producer_epoch": 0, "base_sequence": 0, "attributes": TRANSACTIONAL}
    batch = build_batch([(key, value, headers, time_ms) for value in values], **(transaction if producer else {}))
    replica_of(node, topic, partition).append(batch, read_header(batch))
    node.run()


def end_transaction(node, topic, producer, committed):
    batch = end_batch(producer, 0, TransactionEnd(committed, 0), 0)
    replica_of(node, topic).appends.end_transaction(batch, lambda *_outcome: None)
    node.run()


def stored(node, topic, partition=0):
    """The records of a partition."""
    replica = replica_of(node, topic, partition)
    chunks = finish(node, replica.await_batches(replica.log_start, 1 << 20, replica.high_watermark)).chunks
    batches = [(chunk, position) for chunk in chunks for position, header in walk(chunk) if not header.is_control]
    return [record for batch in batches for record in read_records(*batch)]


def stored_values(node, topic, partition=0):
    return [record.value for record in stored(node, topic, partition)]


class InterceptedCalls:
    """A node's Kafka APIs. It records the requests, and a test can replace the responses."""

    def __init__(self, node):
        self._dispatch = node.calls.dispatch
        self._requests = []
        self.producer_ids = []
        """The producer of each produce request."""
        self.handlers = {}
        """By an API's name: a function of the request's body and of a function that executes the request."""

    def dispatch(self, request, caller):
        name = next(name for name, number in wire.NUMBERS.items() if number == request.api_key)
        self._requests.append((name, request.body, caller))
        if name == "Produce":
            batch = request.body["topic_data"][0]["partition_data"][0]["records"]
            self.producer_ids.append(read_header(batch).producer_id)
        handler = self.handlers.get(name, lambda _body, execute: execute())
        return handler(request.body, lambda: self._dispatch(request, caller))

    def bodies(self, api):
        return [body for name, body, _caller in self._requests if name == api]

    def callers(self):
        return {(caller.principal, caller.host, caller.client_id) for *_, caller in self._requests}
