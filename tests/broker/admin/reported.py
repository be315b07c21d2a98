"""A real `ClusterSnapshot` of three nodes whose reports a test writes."""

from hashlib import sha256
from types import SimpleNamespace

from twisted.internet.defer import fail, succeed
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.admin.tables import BadRequest
from nebula.broker.calls.errors import PeerGone
from nebula.broker.health.monitoring.cluster_snapshot import ClusterSnapshot
from nebula.broker.health.monitoring.report_types import ReplicaRow
from nebula.broker.process.turns import Pace
from nebula.cluster.commands import CreateTopic, RegisterNode
from nebula.cluster.state import ClusterState
from nebula.levels import NEWEST

NODES = "n1", "n2", "n3"


def pace():
    return Pace(SimpleNamespace(next=lambda: succeed(None)))


def query(**parameters):
    return {name: [value] for name, value in parameters.items()}


def responses(by_node):
    """A call to a node. It fails unless `by_node` has that node's response."""
    return lambda node, *_arguments: succeed(by_node[node]) if node in by_node else fail(PeerGone(f"{node} is gone"))


class ReportedCase(SynchronousTestCase):
    """The view from n1. Each replica has the offsets 2 to 10 in 100 bytes."""

    def setUp(self):
        self.state, self._down = ClusterState(), set()
        for name in NODES:
            self.state.carry_out(RegisterNode(name, "disk", "127.0.0.1", 5000))
        self.state.level = NEWEST
        self.snapshot = ClusterSnapshot("n1", lambda: self.state, float, lambda name: name not in self._down)
        for number, name in enumerate(self.snapshot.sync_nodes(), 1):
            node_snapshot = self.snapshot.nodes[name]
            node_snapshot.reported_at, node_snapshot.is_complete = 0.0, True
            node_snapshot.facts = {
                "version": "1", "address": name, "client_addresses": [], "python": "3", "started": number,
                "settings": {}, "all": {"same": "1"},
            }  # fmt: skip
            node_snapshot.gauges = {
                "ready": True, "clients": 1, "stall_ms": 0.0, "disk_free": 50, "disk_size": 100, "disk_full": False,
                "memory": 1, "histograms": {}, "links": {}, "troubles": [],
            }  # fmt: skip
        self.settle()

    def settle(self):
        self.successResultOf(self.snapshot.reassess(pace()))

    def stop(self, name):
        self._down.add(name)
        self.settle()

    def create(self, name, *partitions, configs=()):
        """Create a topic. A partition is written as "n2 n1", with its leader first."""
        rows = tuple((0, tuple(partition.split())) for partition in partitions)
        self.state.carry_out(CreateTopic(name, sha256(name.encode()).hexdigest()[:32], rows, dict(configs)))
        for info in self.state.topics.topics[name].partitions:
            leader, *followers = info.replicas
            for node in info.replicas:
                self.snapshot.nodes[node].replicas[info.group] = ReplicaRow(
                    info.group, "leader" if node == leader else "follower", term=1, follows=leader, end=10, commit=10,
                    start=2, nbytes=100, published=(0, 0), read=(0, 0), voters=info.replicas,
                    matches=tuple((follower, 10) for follower in followers), is_intact=True, newest_ms=5000,
                )  # fmt: skip
        self.settle()

    def report(self, node, topic, partition=0, **changes):
        """Change a replica's report."""
        node_snapshot, group = self.snapshot.nodes[node], self.state.topics.topics[topic].partitions[partition].group
        node_snapshot.replicas[group] = node_snapshot.replicas[group]._replace(**changes)
        node_snapshot.changed.add(group)
        self.settle()

    def refusal(self, coroutine):
        return self.failureResultOf(coroutine, BadRequest).value
