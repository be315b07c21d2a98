"""One seed of the world that checks the contract of jobs. `tests.system.simulation.test_jobs` has more, and scenes."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.simulator.cluster.jobs import JobWorld, RunWorker

TIER = "gate"
ALSO_TESTS = ("client",)


class JobTests(SynchronousTestCase):
    """Workers on two queues, with poison jobs, crashes and deployments."""

    def test_a_seed(self):
        """If this failed, a job would be lost, or become a dead letter for the failure of another."""
        world = JobWorld(1, RunWorker, size=1, seconds=3.0)
        world.run()
        self.assertIn("crashed", {run.outcome for run in world.runs})
