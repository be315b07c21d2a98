"""Commands that wait for reassignments check where the replicas are afterwards."""

from tests.cli.fake_cluster import FakeClusterCase, partition

TIER = "quick"


class ResultTests(FakeClusterCase):
    def setUp(self):
        super().setUp()
        self.topics["orders"] = [partition(number, (1, 2)) for number in range(3)]
        self.moves_finish = False

    def test_a_cancelled_move_fails(self):
        """If this failed, a script could retire a node that still has the only replica."""
        for number, rack in enumerate("aab", 1):
            self.nodes[number]["rack"] = rack
        for command in ("topic move orders n3", "members drain n1", "members spread --yes", "members balance --yes"):
            self.expect(1, command, "did not move as requested", without=["is on", "has no replicas"], changes=None)

    def test_the_metadata_may_lag(self):
        """If this failed, a finished move would be reported as cancelled."""

        def describe(**options):
            self.moves_finish = self.time.elapsed > 2
            return self._describe_topics(**options)

        self.responses["describe_topics"] = describe
        self.expect(0, "topic move orders n3", "is on n3", changes=None)
        self.assertGreater(self.time.elapsed, 2)
