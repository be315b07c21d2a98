"""The REST API of a `ManualBroker`, without sockets, threads or worker processes."""

import json
from functools import partial

from twisted.internet.defer import Deferred, maybeDeferred
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.admin.console_users import CredentialsRequired, http_caller
from nebula.broker.admin.relay import KafkaRelay
from nebula.broker.admin.source import HttpCall, parse_query
from nebula.broker.http.rest import records, registry
from nebula.broker.http.rest.service import RestService, run_in_thread
from nebula.broker.http.rest.table_process import TableTasks
from nebula.broker.schedules.service import Schedules
from nebula.broker.schedules.transactions import TransactionCalls
from nebula.records.record import Record
from nebula.schemas.__main__ import do
from tests.broker.http.nodes import InterceptedCalls, finish
from tests.support.simulator.broker import ManualBroker
from tests.support.simulator.threads import JobsAtOnce


class LocalTasks:
    """A `TaskProcess` whose tasks run in this process."""

    def __init__(self, started, module="nebula.schemas", remembers=False):
        self.run = do if module == "nebula.schemas" else TableTasks().do
        self.stopped = False
        started.append(self)

    def do(self, *task):
        return json.loads(json.dumps(self.run(*json.loads(json.dumps(task)))))

    def tick(self):
        pass

    def stop(self):
        self.stopped = True


class RestCase(SynchronousTestCase):
    """One node with the topic `orders`, which has two partitions."""

    settings = {}
    user = "root"
    """The sender of requests; None if the credentials are invalid."""

    def setUp(self):
        self.processes = []
        for module in records, registry:
            self.patch(module, "TaskProcess", partial(LocalTasks, self.processes))
        self.node = node = ManualBroker(**self.settings)
        self.kafka, broker = InterceptedCalls(node), node.broker
        in_thread = partial(run_in_thread, JobsAtOnce(), False)
        self.registry = registry.SchemaRegistry(
            broker.schemas,
            node.cluster,
            broker.topics,
            broker.authorizer,
            node.peer_calls,
            node.clock,
            http_caller,
            in_thread,
        )
        self.registry.serve_peers()
        delivery = TransactionCalls(
            cluster=node.cluster,
            clock=node.clock,
            replicas=node.replicas,
            topics=broker.topics,
            transactions=broker.transactions,
            schemas=broker.schemas,
            memory=broker.decoded,
        )
        self.schedules = Schedules(delivery, node.replicas, broker.authorizer, node.peer_calls, broker.turns)
        self.schedules.serve_peers()
        self.serve(node.settings, node.peer_calls)
        node.create("orders", 2)

    def serve(self, settings, peer_calls):
        node, broker = self.node, self.node.broker
        self.relay = KafkaRelay(node.cluster, self.kafka.dispatch, peer_calls, broker.budget)
        self.rest = RestService(
            cluster=node.cluster,
            authorizer=broker.authorizer,
            settings=settings,
            registry=self.registry,
            topics=broker.topics,
            relay=self.relay,
            clock=node.clock,
            jobs=JobsAtOnce,
            reader=self._authenticate,
            identity=broker.identity,
            schedules=self.schedules,
        )

    def _authenticate(self, _authorization, host):
        if self.user is None:
            raise CredentialsRequired("Sign in.", "", 401)
        return http_caller(f"User:{self.user}", host)

    def send(self, line, body=b"", **headers):
        """Send a request such as "GET /subjects". A body that is not bytes is sent as JSON."""
        method, uri = line.split()
        call = HttpCall(
            method,
            uri.partition("?")[0].split("/")[1:],
            parse_query(uri.encode(), "surrogateescape"),
            {name.replace("_", "-"): value for name, value in headers.items()},
            body if isinstance(body, bytes) else json.dumps(body).encode(),
            ("", "127.0.0.7"),
        )
        return Deferred.fromCoroutine(self.rest.answer(call))

    def reply(self, line, body=b"", **headers):
        return finish(self.node, self.send(line, body, **headers))

    def status(self, line, body=b"", **headers):
        return self.reply(line, body, **headers).status

    def json(self, line, body=b""):
        return json.loads(self.reply(line, body).body)

    def body_of(self, reply):
        """The rest of a streamed response."""
        self.assertEqual(reply.status, 200, reply.body)
        return finish(self.node, read_all(reply))

    def next_piece(self, reply):
        """The next bytes of a streamed response."""

        async def read():
            async for piece in reply.body:
                if piece:
                    return piece.decode()

        return finish(self.node, read())

    def register(self, subject, schema):
        """Register an Avro schema. Returns its ID, or the error code."""
        response = self.json(f"POST /subjects/{subject}/versions", {"schema": json.dumps(schema)})
        return response.get("id") or response["error_code"]

    def decoded(self, topic, value, headers=()):
        """The schema type and the JSON text of a value; None if the registry does not decode it."""
        ((_record, found),) = self.registry.decoded(topic, [Record(0, 0, None, value, headers)], ["value"], False)
        return found.get("value")

    def throttle(self, api, milliseconds):
        """Report an exceeded quota in the responses of an API."""
        self.kafka.handlers[api] = lambda _body, execute: maybeDeferred(execute).addCallback(
            lambda response: response | {"throttle_time_ms": milliseconds}
        )


async def read_all(reply):
    return b"".join([piece async for piece in reply.body])


def lines(*rows):
    return "\n".join(map(json.dumps, rows)).encode()


def framed(schema_id, payload):
    """A value as Confluent's serializers write it."""
    return b"\0" + schema_id.to_bytes(4) + payload
