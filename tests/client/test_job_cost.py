"""The work that `run` does for a job, counted in requests, timers and calls of the client's functions."""

from tests.client.scripted_queue import QueueCase
from tests.support.work import calls_made

TIER = "quick"


class JobCostTests(QueueCase):
    def calls(self, jobs, **options):
        """The calls of a running worker for a backlog."""
        self.append(*[b"job"] * jobs)
        handled = []
        self.client.run(handled.append, "stars", group="g", protocol="share", **options)
        self.offer(0)
        self.leaders.offered = [(offset + 1, 1) for offset in range(jobs)]
        return calls_made(lambda: self.run_until(lambda: len(handled) > jobs), "nebula.client")

    def test_one_handler(self):
        """If this failed, a job would need a second request, a timer, or more calls."""
        calls = self.calls(jobs := 100)
        self.assertLess(calls["Connection.send"], 1.1 * jobs)
        self.assertLess(calls["Loop.at"], 2.5 * jobs, "the simulated network sets two timers for a request")
        self.assertLess(calls.total() / jobs, 225, calls)

    def test_prefetch(self):
        """If this failed, each prefetched job would need more calls, or its record would be copied."""
        calls = self.calls(jobs := 1000, prefetch=100)
        self.assertLess(calls["Connection.send"], jobs / 40)
        self.assertEqual(calls["delivered"], 0)
        self.assertLess(calls.total() / jobs, 18, calls)
