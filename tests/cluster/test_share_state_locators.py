"""The partition of the state topic that has a share state."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.cluster.commands import CreateTopic, DeleteTopic, FinalizeLevel, RegisterNode
from nebula.cluster.shares.records import TOPIC, ShareKey
from nebula.cluster.state import ClusterState
from nebula.levels import OLDEST

TIER = "quick"


class LocatorTests(SynchronousTestCase):
    def setUp(self):
        self.state = ClusterState()
        self.state.carry_out(RegisterNode("n1", "disk", "h", 1))
        self.state.carry_out(FinalizeLevel(6))

    def create(self, name):
        self.state.carry_out(CreateTopic(name, f"id-{name}", ((0, ("n1",)),)))

    def locator(self, topic):
        return ClusterState.decode(self.state.encode()).share_state_locator(ShareKey("g", f"id-{topic}", 3))

    def test_existing_states_stay_where_they_are(self):
        """If this failed, a queue would lose its position in an upgrade,
        or the states of a deleted topic would never be deleted."""
        self.create(TOPIC)
        self.create("old")
        self.assertEqual(self.locator("old"), "g:id-old:3")
        for _ in range(2):
            self.state.carry_out(FinalizeLevel(OLDEST))
            self.create("new")
        self.state.carry_out(DeleteTopic("old"))
        self.assertEqual((self.locator("old"), self.locator("new")), ("g:id-old:3", "g"))

    def test_a_cluster_without_queues_keeps_no_list(self):
        """If this failed, the topics of a cluster that begins to use queues after its upgrade would need more writes
        permanently."""
        self.create("old")
        self.state.carry_out(FinalizeLevel(OLDEST))
        self.assertEqual(self.locator("old"), "g")
