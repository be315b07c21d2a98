"""The whole Twisted client on simulated time, with brokers whose responses a test can dictate.

Fields that a response omits have their defaults.
"""

from collections import defaultdict, deque
from types import SimpleNamespace

from twisted.internet.defer import Deferred, ensureDeferred, execute
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from nebula.client.core.connections import apis
from nebula.client.deferred import Client, ReactorHost
from nebula.client.endpoints import BrokerEndpoints
from nebula.records.record import build_batch, read_records
from tests.client.world import World

DISCONNECT, SILENCE, USUAL = object(), object(), object()
"""In place of a response: the node closes the connection, sends nothing more on it, or serves it."""


class ScriptedWorld(World):
    def __init__(self, size, **settings):
        super().__init__(size, **settings)
        self.scripts = defaultdict(deque)
        self.answers[apis.FIND_COORDINATOR] = lambda _request: {"node_id": 1, **self.nodes[1]._asdict()}

    def request(self, link, request):
        script = self.scripts[request.api_key]
        response = script.popleft() if script else USUAL
        if response is USUAL:
            return super().request(link, request)
        self.requests.append((link.address.port - 9000, request))
        if response is DISCONNECT:
            link.end()
        elif response is SILENCE:
            link.answer = lambda *_response: None
        else:
            link.answer(request, response(request.body) if callable(response) else response)


class SimulatedHost(ReactorHost):
    """The host of a world's core. The world runs the loop."""

    def __init__(self, world):
        super().__init__(
            SimpleNamespace(seconds=lambda: world.loop.now), [], world.core.settings, BrokerEndpoints(None, None)
        )
        self.loop, self.core = world.loop, world.core

    def soon(self):
        pass

    def sleep(self, seconds):
        slept = Deferred()
        self.loop.at(self.loop.now + seconds, slept.callback, None)
        return slept

    def work(self, job):
        return execute(job)


class SimulatedClient(Client):
    def __init__(self, world):
        self._host = SimulatedHost(world)


class ScriptedCase(SynchronousTestCase):
    """Each test begins with one node and the topic "stars"."""

    def setUp(self):
        self.begin()

    def begin(self, nodes=1, partitions=1, **settings):
        """Replace the cluster and the client."""
        self.world = ScriptedWorld(nodes, **settings)
        self.world.topic("stars", partitions)
        self.client, self.core = SimulatedClient(self.world), self.world.core
        self.addCleanup(self.assertEqual, self.world.bugs, [])
        self.addCleanup(self.world.run, 0)
        self.addCleanup(self.core.close)

    def respond(self, api_key, *responses):
        """Dictate the next responses of an API. A function gets the request's body."""
        self.world.scripts[api_key] = deque(responses)

    def always(self, api_key, response):
        self.respond(api_key, *[response] * 1000)

    def sent(self, api_key):
        """The bodies of the requests that have reached a node."""
        return [request.body for _node, request in self.world.requests if request.api_key == api_key]

    def result(self, awaitable, seconds=100.0):
        """Let time pass until a call of the client has ended."""
        over = self.world.loop.promise()
        ensureDeferred(awaitable).addBoth(over.resolve)
        outcome = self.world.result(over, seconds)
        return outcome.raiseException() if isinstance(outcome, Failure) else outcome

    def run_until(self, condition):
        """Let time pass, up to the loop iteration in which the condition becomes true."""
        loop, deadline = self.world.loop, self.world.loop.now + 10
        while not condition():
            self.assertLess(loop.now, deadline)
            loop.run(loop.next_time())

    def fails(self, kind, awaitable, text=""):
        """Assert that a call fails with exactly this class, and return the error."""
        error = self.assertRaises(kind, self.result, awaitable)
        self.assertIs(type(error), kind)
        self.assertIn(text, str(error))
        return error

    def append(self, *values, topic="stars", partition=0, key=None, headers=(), time_ms=0):
        """Store one batch."""
        self.world.logs[topic, partition].append(build_batch([(key, value, headers, time_ms) for value in values]))

    def stored(self, topic="stars", partition=0):
        return [record for batch in self.world.logs[topic, partition].batches for record in read_records(batch)]

    def values(self, topic="stars", partition=0):
        return self.world.logs[topic, partition].values()

    def warnings(self, text):
        """Count the lines of the client's log that contain this text."""
        return sum(text in line for line in self.world.log)


def one_partition(error_code=0, topic="stars", **fields):
    """A response that has a row for partition 0, in the form that most APIs use."""
    rows = [{"partition_index": 0, "error_code": error_code, **fields}]
    topics = [{"name": topic, "topic": topic, "topic_name": topic, "partitions": rows}]
    return {"topics": topics, "responses": topics}


def one_row(error_code=0, **fields):
    """A response that has one row, whatever its API calls the list."""
    lists = "topics", "responses", "results", "groups", "entries", "members", "filter_results", "transaction_states"
    return dict.fromkeys(lists, ({"error_code": error_code, **fields},))


def produced(error_code, topic="stars", **fields):
    """A Produce response for partition 0."""
    row = {"index": 0, "error_code": error_code, "base_offset": -1, **fields}
    return {"responses": [{"name": topic, "partition_responses": [row]}]}


def config_response(name, value, source=5):
    """A DescribeConfigs response. By default the value is the broker's default."""
    return one_row(configs=[{"name": name, "value": value, "config_source": source}])
