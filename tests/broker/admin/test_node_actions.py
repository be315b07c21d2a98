"""The requests with which the console drains and removes a node."""

from types import SimpleNamespace

from twisted.internet.defer import succeed

from nebula.broker.admin import node_actions
from nebula.cluster.commands import Reassign, RegisterNode
from nebula.errors import InvalidReplication, InvalidRequest
from tests.broker.admin.reported import ReportedCase
from tests.broker.http.nodes import ROOT

TIER = "quick"
N2 = {"node": "n2"}


class NodeActionTests(ReportedCase):
    def setUp(self):
        super().setUp()
        self.requests, self.transferred = [], []

        def record(name):
            return lambda *arguments: succeed(self.requests.append((name, *arguments[1:-1])))

        self.patch(node_actions, "reassign", record("reassign"))
        self.patch(node_actions, "unregister", record("unregister"))
        core = SimpleNamespace(cluster=None, admin=SimpleNamespace(order=record("order")))
        calls = SimpleNamespace(run=lambda _user, call: call(core, 0.0))
        self.actions = node_actions.NodeRemoval(
            self.snapshot, calls, lambda name: succeed(self.transferred.append(name))
        )

    def test_a_drain_moves_every_replica(self):
        """If this failed, a preview would move replicas, or a drained node would keep some or get new ones."""
        self.create("a", "n1 n2", "n1 n3", "n1 n2", "n1 n2")
        preview = self.successResultOf(self.actions.drain(N2, ROOT, False))
        self.assertEqual((preview.changes[0], self.requests), ({"what": "a-0", "from": "n1, n2", "to": "n1, n3"}, []))
        self.assertIn("3 replicas move", self.successResultOf(self.actions.drain(N2, ROOT, True)).text)
        moves = {("a", index): [1, 3] for index in (0, 2, 3)}
        self.assertEqual(self.requests, [("order", "drain", "n2"), ("reassign", moves)])

    def test_a_drain_needs_a_node_that_can_take_the_replicas(self):
        """If this failed, replicas would move to a drained or stopped node, or be dropped without consent."""
        self.create("a", "n1 n2")
        self.state.drained.add("n3")
        self.failureResultOf(self.actions.drain(N2, ROOT, True), InvalidReplication)
        self.state.drained.clear()
        self.stop("n3")
        self.failureResultOf(self.actions.drain(N2, ROOT, True), InvalidReplication)
        self.assertEqual(self.requests, [])
        preview = self.successResultOf(self.actions.drain(N2 | {"fewer": True}, ROOT, False))
        self.assertEqual(preview.changes[0]["to"], "n1")
        self.assertEqual(preview.text, "0 replicas would move from n2 to other nodes. 1 replica would be deleted.")
        self.assertIn("replication factor of 1 partition, to as few as 1 replica", preview.warning)

    def test_only_an_empty_stopped_node_can_be_removed(self):
        """If this failed, a preview would promise a removal that is refused, or another node would be removed."""
        self.assertIn(
            "still running", str(self.failureResultOf(self.actions.remove(N2, ROOT, False), InvalidRequest).value)
        )
        self.stop("n2")
        for doing in False, True:
            self.successResultOf(self.actions.remove(N2, ROOT, doing))
            self.assertEqual(self.requests, [("unregister", 2)] * doing)
        self.create("a", "n2", "n1", "n1")
        self.state.carry_out(Reassign("a", 0, ("n1",)))
        self.state.carry_out(Reassign("a", 1, ("n2",)))
        self.assertIn(
            "replicas of 2 partitions",
            str(self.failureResultOf(self.actions.remove(N2, ROOT, False), InvalidRequest).value),
        )
        self.assertEqual(self.refusal(self.actions.remove({"node": "n9"}, ROOT, True)).status, 404)

    def test_transferring_leaderships(self):
        """If this failed, a preview would move leaders, or an unreachable node would be reported as having done so."""
        self.create("a", "n2 n1", "n1 n2", "n1 n2")
        for doing in False, True:
            self.assertIn("of 1 partition to", self.successResultOf(self.actions.give_up(N2, ROOT, doing)).text)
            self.assertEqual(self.transferred, ["n2"] * doing)
        self.stop("n2")
        self.assertEqual(self.refusal(self.actions.give_up(N2, ROOT, True)).status, 409)

    def test_a_drain_covers_internal_topics_and_moves_in_progress(self):
        """If this failed, a drained node would keep the groups' offsets, or receive a replica afterwards."""
        self.create("a", "n1", "n2")
        self.create("__consumer_offsets", "n2")
        self.state.carry_out(Reassign("a", 0, ("n2",)))
        self.state.carry_out(Reassign("a", 1, ("n3",)))
        self.successResultOf(self.actions.drain(N2, ROOT, True))
        _order, (_call, moved) = self.requests
        self.assertCountEqual(moved, [("a", 0), ("__consumer_offsets", 0)])

    def test_a_drain_is_recorded_only_if_it_can_be_complete(self):
        """If this failed, an empty node would get new replicas, or a partial drain would be reported as a whole."""
        self.successResultOf(self.actions.drain(N2, ROOT, True))
        self.create("a", "n2", "n1 n2 n3")
        self.failureResultOf(self.actions.drain(N2 | {"fewer": False}, ROOT, True), InvalidReplication)
        self.assertEqual([api for api, *_ in self.requests], ["order", "reassign"])

    def test_a_drain_keeps_replicas_in_different_racks(self):
        """If this failed, the loss of one rack would take both replicas after a drain."""
        self.create("a", "n1 n2")
        self.state.carry_out(RegisterNode("n4", "disk", "127.0.0.1", 5000))
        self.snapshot.reporting = frozenset(self.snapshot.sync_nodes())
        self.patch(type(self.state), "racks", {"n1": "east", "n2": "west", "n3": "east", "n4": "west"})
        self.assertEqual(self.successResultOf(self.actions.drain(N2, ROOT, False)).changes[0]["to"], "n1, n4")
