"""Three minutes at a high rate, with all background jobs at work."""

from twisted.trial.unittest import SynchronousTestCase

from tests.system.process.sustained_load import run

TIER = "full"
NEEDS = ("s3",)


class SustainedLoadTests(SynchronousTestCase):
    def test_background_jobs_under_load(self) -> None:
        """If this failed, a job's thread would race with the fast path, and a node would end or lose records."""
        work = run(seconds=180)
        self.assertGreater(min(work.values()), 0, work)
