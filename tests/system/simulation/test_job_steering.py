"""Jobs that operators pause, limit and steer at random, while workers and nodes fail."""

from collections import Counter

from twisted.trial.unittest import SynchronousTestCase

from tests.support.simulator.cluster.job_steering import SteeredWorld

TIER = "full"
ALSO_TESTS = ("broker/schedules", "broker/admin", "client")


class SeedTests(SynchronousTestCase):
    def test_seeds(self):
        """If this failed, a job that is steered while it becomes due would run twice, or be lost."""
        steered = Counter()
        for world in map(SteeredWorld, range(3)):
            world.run()
            steered += world.steered
        self.assertEqual(sorted(steered), ["discard", "resend", "retry"])
