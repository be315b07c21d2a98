"""A base class for tests that send Kafka requests to one node. Requests and responses pass through the codec."""

from twisted.internet.defer import maybeDeferred
from twisted.trial.unittest import SynchronousTestCase

from nebula import wire
from nebula.cluster.access.acls import AddRules, Pattern, Resource, Rule
from nebula.cluster.mirrors import MIRROR, SetMirror
from nebula.model import TopicPartition, Voter
from nebula.raft.messages import AppendReply, PreVoteReply, VoteReply
from nebula.records.record import build_batch
from tests.support.simulator.broker import ManualBroker, TurnClock

ADMIN, ALICE, BOB = "User:admin", "User:alice", "User:bob"
N1, N2, N3 = (Voter(f"n{number}", f"{number:032x}") for number in (1, 2, 3))
UNKNOWN_ID = b"?" * 16


def values(response, *fields):
    """The values of these fields, at any depth of a response, in order."""
    if isinstance(response, list):
        return [value for row in response for value in values(row, *fields)]
    rows = response.items() if isinstance(response, dict) else ()
    return [found for name, value in rows for found in ([value] if name in fields else values(value, *fields))]


def _frame(chunks):
    return memoryview(bytearray(b"".join(chunks)))[4:]


class ApiTestCase(SynchronousTestCase):
    """The node n1, with the topic t of two partitions. `user` sends the requests, and `now_ms` is the wall clock."""

    auth = "off"
    internal_topics = ()

    def setUp(self):
        self.start()

    def start(self, **settings):
        self.user, self.now_ms = ADMIN, 1000
        self.patch(TurnClock, "wall_ms", lambda _clock: self.now_ms)
        self.node = ManualBroker(me=N1, auth=self.auth, group_initial_delay=0, **settings)
        self.node.create("t", 2)
        for name in self.internal_topics:
            self.node.create(name)

    @property
    def state(self):
        return self.node.cluster.state

    def topic_id(self, name="t"):
        return bytes.fromhex(self.node.cluster.topic(name).topic_id)

    def replica(self, name="t", partition=0):
        return self.node.replicas.by_name[TopicPartition(name, partition)]

    def send(self, api, version=None, /, **body):
        """A Deferred of the response. The version defaults to the highest, and fields to their defaults."""
        key = wire.NUMBERS[api]
        version = wire.SERVED[key][1] if version is None else version
        request = wire.decode_request(_frame(wire.encode_request(key, version, 1, "c", body)))

        def decoded(response):
            return (
                response
                and wire.decode_response(key, version, _frame(wire.encode_response(key, version, 1, response)))[1]
            )

        pending = maybeDeferred(self.node.ask, api, version, request.body, self.user)
        self.node.run()
        return pending.addCallback(decoded)

    def wait(self, pending):
        """Advance the node's clock until the Deferred has a result, and return that."""
        done = []
        pending.addBoth(lambda result: done.append(True) or result)
        for _ in range(150):
            if not done:
                self.node.step_on()
        return self.successResultOf(pending)

    def ask(self, api, version=None, /, **body):
        return self.wait(self.send(api, version, **body))

    def assert_errors(self, response, *codes):
        """Assert that a response has exactly these error codes, apart from NONE. Returns the response."""
        found = values(response, "error_code", "partition_error_code", "acknowledge_error_code")
        self.assertTrue(found, response)
        self.assertEqual([*filter(None, found)], [*filter(None, codes)], response)
        return response

    def assert_ok(self, response):
        return self.assert_errors(response)

    def allow(self, operation, name="t", resource=Resource.TOPIC):
        """Add an ACL for alice, who sends the following requests."""
        self.node.submit(AddRules((Rule(ALICE, "*", operation, resource, Pattern.LITERAL, name, True),)))
        self.user = ALICE

    def send_batch(self, batch, topic="t", partition=0, version=11, **overrides):
        data = [{"name": topic, "partition_data": [{"index": partition, "records": batch}]}]
        return self.send("Produce", version, **{"acks": -1, "timeout_ms": 1000, "topic_data": data, **overrides})

    def produce(self, *timestamps, topic="t", partition=0):
        """Write one batch, with a record for each timestamp."""
        batch = build_batch([(b"k", b"v", (), timestamp) for timestamp in timestamps])
        self.assert_ok(self.wait(self.send_batch(batch, topic, partition)))

    def add_nodes(self):
        for voter in (N2, N3):
            self.node.meet(*voter)

    def lead_replicated(self, name="r", replicas=("n1", "n2", "n3"), serving=True):
        """Create a partition with three replicas, and elect n1. Its followers respond only in `replicate`."""
        self.add_nodes()
        self.node.create(name, replicas=replicas)
        replica = self.replica(name)
        replica.raft.campaign()
        replica.tick(self.node.now)
        for reply in (PreVoteReply(1, True), VoteReply(1, True)):
            self.node.run()
            replica.step(N2, reply)
        self.node.run()
        if serving:
            self.replicate(replica)
        return replica

    def replicate(self, replica):
        """Let n2 acknowledge the whole log, which commits it."""
        replica.step(N2, AppendReply(replica.term, replica.end, 0))
        self.node.run()

    def depose(self, replica):
        """Let the leader learn of a later term."""
        replica.step(N2, VoteReply(replica.term + 1, False))
        self.node.run()

    def controller_responds(self, respond):
        """Replace the outcome of all later commands with that of `respond()`."""
        self.node.cluster.submit = lambda _command: maybeDeferred(respond)

    def create_mirrored(self, name, **configs):
        self.node.submit(SetMirror("m", "source", ".*", ".*", False, 0))
        self.node.create(name, **{MIRROR: "m", **configs})

    def refuse_appends(self, name, refuses=True):
        """Let a topic's first partition refuse batches, as if too many were uncommitted."""
        self.replica(name).raft.reserve(refuses)
