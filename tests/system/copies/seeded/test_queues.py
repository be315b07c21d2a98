"""Examples of queues that are copied with their waiting retries."""

from twisted.trial.unittest import SynchronousTestCase

from tests.system.copies.queue_machine import WAYS, QueueCopies

TIER = "full"
ALSO_TESTS = ("backup", "broker/mirrors", "broker/retries")


class QueueTests(SynchronousTestCase):
    def test_each_way(self) -> None:
        """If this failed, a copy would lose a job that waits for a retry, or run one that was discarded."""
        machine = QueueCopies()
        self.addCleanup(machine.teardown)
        machine.begin()
        for method, before in zip(WAYS, ["reset", "due", "due", "reset", "nothing", "nothing"], strict=True):
            machine.move(method, before)
