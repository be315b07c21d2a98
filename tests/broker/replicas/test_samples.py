"""The metrics of replicas."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.replicas.samples import ReplicaSamples
from nebula.model import Voter
from tests.support.simulator.host import ManualHost

TIER = "quick"


class ReplicaSamplesTests(SynchronousTestCase):
    """One node's replicas."""

    def test_a_node_with_a_new_disk(self) -> None:
        """If this failed, a node that is being filled would be there twice:
        Prometheus drops one of two equal samples, any of them."""
        host = ManualHost()
        samples = ReplicaSamples(host.replicas)
        replica = host.open(1)
        matches = {Voter("n2", "old"): 3, Voter("n2", "new"): 70, Voter("n3", "i"): 100}
        statistics = replica.statistics()._replace(end=100, matches=matches)
        self.patch(type(replica), "statistics", lambda _replica: statistics)
        lags = [(labels, value) for name, labels, value in samples.samples() if name == "nebula_raft_match_lag"]
        self.assertEqual(lags, [(("t-1", "n2"), 30), (("t-1", "n3"), 0)])

    def test_elections(self) -> None:
        """If this failed, a graph of elections would stay at zero through a night of them."""
        host = ManualHost()
        samples = ReplicaSamples(host.replicas)
        host.open(1)
        rows = {name: value for name, _labels, value in samples.samples()}
        self.assertEqual((rows["nebula_raft_elections"], rows["nebula_raft_role"]), (1, 4))
