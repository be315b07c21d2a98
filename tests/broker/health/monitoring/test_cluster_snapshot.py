"""`ClusterSnapshot` between two rounds of reports."""

from types import SimpleNamespace

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.health.monitoring.cluster_snapshot import ClusterSnapshot

TIER = "quick"


class ClusterSnapshotTests(SynchronousTestCase):
    def test_a_removed_node_is_dropped_with_its_reports(self):
        """If this failed, `doctor` would fail with a KeyError just after a node's removal."""
        state = SimpleNamespace(nodes={name: SimpleNamespace(node_id=int(name[1])) for name in ("n1", "n2")})
        snapshot = ClusterSnapshot("n1", lambda: state, lambda: 0.0, lambda _name: True)
        snapshot.reporting = frozenset(snapshot.sync_nodes())
        del state.nodes["n2"]
        snapshot.sync_nodes()
        self.assertEqual(snapshot.reporting, {"n1"})
