"""The level that a node supports."""

from twisted.trial.unittest import SynchronousTestCase

from nebula import levels

TIER = "quick"


class LevelTests(SynchronousTestCase):
    def test_level_of_a_hello(self):
        """If this failed, a node would be sent calls that its release does not know."""
        hellos = [{}, {"run": 0}, {"level": 5, "run": 0}, {"level": 1, "run": 0}, {"level": 0}, {"level": "5"}]
        self.assertEqual(list(map(levels.level_of, hellos)), [1, 2, 5, 1, 1, 1])

    def test_a_node_must_support_the_finalized_level(self):
        """If this failed, a rolled-back node would join a finalized cluster, or a current one be refused."""
        for finalized, is_supported in ((5, True), (6, True), (7, False), (None, True)):
            self.assertEqual(levels.supports_level({"level": 6}, {"level": 7, "finalized": finalized}), is_supported)
