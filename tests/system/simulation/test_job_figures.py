"""The measurements of `job_figures`, with fewer jobs."""

from twisted.trial.unittest import SynchronousTestCase

from tests.system.simulation.job_figures import crashes, failing, outage

TIER = "full"
ALSO_TESTS = ("broker/coordinators", "broker/schedules", "client")


class FigureTests(SynchronousTestCase):
    def test_a_tenth_of_the_jobs_fail(self):
        """If this failed, failing jobs would delay healthy ones while those keep arriving."""
        self.assertTrue(*failing(400, 3))
        self.assertTrue(*failing(400, 1, retry_for=10))

    def test_a_dependency_is_down_for_ten_minutes(self):
        """If this failed, an outage would make dead letters, fill a partition's window, or delay another queue."""
        self.assertTrue(*outage(2500, 1))

    def test_jobs_that_kill_their_workers(self):
        """If this failed, a job would become a dead letter for the crash of another, or crash workers indefinitely."""
        self.assertTrue(*crashes(5000, 1))
