"""A `FaultInjector` on a simulated node. The test sends the requests, and controls the time."""

from types import SimpleNamespace

from twisted.internet.defer import maybeDeferred, succeed
from twisted.trial.unittest import SynchronousTestCase

from nebula import wire
from nebula.assignors.protocol import TopicSubscription, encode_subscription
from nebula.broker.kafka.connection import Caller
from nebula.broker.kafka.refusals import CloseConnection
from nebula.records.batch import walk
from nebula.records.record import build_batch, read_records
from nebula.testing.faults import injector, traffic
from nebula.testing.faults.groups import NO_CHANGE, coordinated_groups
from nebula.testing.faults.kinds import OWN_CLIENT
from nebula.testing.faults.named import NamedFaults
from nebula.wire import errors
from tests.support.simulator.broker import ManualBroker, ManualClient

CLOSED = "the connection was closed"


def error_in(response):
    """The first error code at any level of a response, or `CLOSED`."""
    if isinstance(response, dict):
        return response.get("error_code") or error_in(list(response.values()))
    if isinstance(response, list):
        return next(filter(None, map(error_in, response)), errors.NONE)
    return CLOSED if response is CLOSED else errors.NONE


class ManualNode(ManualBroker):
    """Adds the names that the injector uses of a `NebulaNode`."""

    def __init__(self):
        super().__init__(offsets_partitions=1, group_initial_delay=0.0)
        self.running, self.view, self.coordinators, self.reactor = True, self.cluster, self.groups, self.clock


class PausableClient(ManualClient):
    pauses = 0

    def pause_requests(self, _leave):
        self.pauses += 1

    def resume_requests(self, _leave):
        self.pauses -= 1


class InjectorCase(SynchronousTestCase, NamedFaults):
    """A node with the topic t. The test case has the methods of `Broker` that request faults."""

    def setUp(self):
        self.node, self.connections = ManualNode(), {}
        self.node.create("t")
        for module in (injector, traffic):
            self.patch(module, "time", SimpleNamespace(monotonic=self.node.clock.seconds))
        self.actions = []
        """The restarts, changes of leaders and pauses that the injector has asked for."""
        self.leaders = 1

        def act(what="restart"):
            self.actions.append(what)
            return succeed(self.leaders)

        self.injector = injector.FaultInjector(self.node.clock, act, act, act, injector.SHORT_FETCHES_S)
        self.injector.attach(self.node)

    def _add_fault(self, fault):
        self.injector.add(fault)

    def events(self):
        return list(map(str, self.injector.timeline()))

    def missed(self):
        return [fault.explain().partition("): ")[2] for fault in self.injector.pending]

    def send(self, api, version, client="app", **body):
        """Send a request, and return a list that gets its response or `CLOSED`."""
        key, responses = wire.NUMBERS[api], []
        frame = bytearray().join(wire.encode_request(key, version, 0, client, body))
        caller = Caller(self.connections.setdefault(client, PausableClient(self.node.server)), client)

        def receive(response):
            encoded = b"".join(map(bytes, wire.encode_response(key, version, 0, response)))
            return wire.decode_response(key, version, memoryview(encoded)[4:])[1]

        sent = maybeDeferred(self.node.server.dispatch, wire.decode_request(memoryview(frame)[4:]), caller)
        sent.addCallbacks(lambda body: body and receive(body), lambda failure: failure.trap(CloseConnection) and CLOSED)
        sent.addCallback(responses.append)
        self.node.run()
        return responses

    def wait(self, check):
        deadline = self.node.now + 10
        while not (result := check()):
            self.assertLess(self.node.now, deadline)
            self.node.step_on(0.125)
        return result

    def call(self, api, version, client="app", **body):
        return self.wait(self.send(api, version, client, **body).copy)[0]

    def produce(self, letter, topic="t", client="app", acks=-1):
        """Publish a letter, and return the error code. The same letter again is a retry."""
        rows = [{"index": 0, "records": build_batch([(None, letter.encode(), (), ord(letter))])}]
        topics = [{"name": topic, "partition_data": rows}]
        return error_in(self.call("Produce", 9, client, acks=acks, timeout_ms=5000, topic_data=topics))

    def fetch(self, offset=0, topic="t", client="app", wait_ms=0):
        rows = [{"partition": 0, "fetch_offset": offset, "partition_max_bytes": 1 << 20}]
        topics = [{"topic": topic, "partitions": rows}]
        return self.send("Fetch", 11, client, max_wait_ms=wait_ms, min_bytes=1, max_bytes=1 << 20, topics=topics)

    def stored(self):
        data = self.fetch(client=OWN_CLIENT)[0]["responses"][0]["partitions"][0]["records"] or b""
        return "".join(
            bytes(record.value).decode() for position, _header in walk(data) for record in read_records(data, position)
        )

    def committed(self):
        topics = [{"name": "t", "partition_indexes": [0]}]
        response = self.call("OffsetFetch", 5, OWN_CLIENT, group_id="g", topics=topics)
        return None if error_in(response) else response["topics"][0]["partitions"][0]["committed_offset"]

    def start_coordinator(self):
        self.call("FindCoordinator", 2, OWN_CLIENT, key="g")
        self.wait(self.committed)

    def commit(self, offset, member_id="", generation_id=-1):
        topics = [{"name": "t", "partitions": [{"partition_index": 0, "committed_offset": offset}]}]
        member = {"member_id": member_id, "generation_id_or_member_epoch": generation_id}
        return error_in(self.call("OffsetCommit", 9, group_id="g", topics=topics, **member))

    def join(self, member_id="", assignor="range"):
        """Join the classic group g, and return the fields that identify the member."""
        protocols = [{"name": assignor, "metadata": encode_subscription(TopicSubscription({"t"}, []), "range")}]
        body = {"session_timeout_ms": 30_000, "rebalance_timeout_ms": 30_000, "protocol_type": "consumer"}
        joined = self.call("JoinGroup", 3, group_id="g", member_id=member_id, protocols=protocols, **body)
        member = {name: joined[name] for name in ("member_id", "generation_id")}
        self.call("SyncGroup", 2, group_id="g", assignments=[], **member)
        return member

    def join_consumer_group(self, client):
        """Join g with the protocol of KIP-848."""
        body = NO_CHANGE | {"subscribed_topic_names": ["t"], "topic_partitions": [], "rebalance_timeout_ms": 30_000}
        return error_in(self.call("ConsumerGroupHeartbeat", 0, client, group_id="g", member_id="", **body))

    def members(self):
        return sorted(name for group in coordinated_groups([self.node]) for name in group.client_ids().values())

    def add_application(self):
        """A process that has the connection of the client app."""
        application = SimpleNamespace(requests={}, is_stopping=False, crash=lambda: self.actions.append("crash"))
        application.has_connection = lambda connection: connection is self.connections.get("app")
        self.injector.applications.append(application)
        return application
