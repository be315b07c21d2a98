"""Long work in short steps on a thread of its own."""

from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.process.jobs import Job, JobThread
from tests.broker.disk.test_commit import CalledReactor

TIER = "quick"


class JobThreadTests(SynchronousTestCase):
    """Jobs on a real thread."""

    def test_results_and_errors_come_back(self) -> None:
        """If this failed, a job's error would end the thread, and nothing would ever be cleaned again."""
        reactor = CalledReactor()
        rests: list[float] = []
        thread = JobThread(reactor, rests.append)

        def good() -> Job[int]:
            yield
            yield
            return 7

        def bad() -> Job[int]:
            yield
            raise OSError("by this test")

        seen: list[Any] = []
        thread.run(bad(), lambda result, error: seen.append((result, str(error))))
        thread.run(good(), lambda result, error: seen.append((result, error)))
        for _ in range(2):
            reactor.turn()
        thread.stop()
        thread.run(good(), lambda result, error: seen.append("late"))
        self.assertEqual(seen, [(None, "by this test"), (7, None)])
        self.assertEqual(len(rests), 3)
