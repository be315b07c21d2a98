"""Queues in simulated worlds of whole nodes: share groups whose workers give up in the middle, under all faults."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.simulator.cluster.world import WholeWorld

TIER = "full"

SEEDS = 4
SECONDS = 4.0


class QueueTests(SynchronousTestCase):
    """Some tasks, and four workers that share them."""

    def test_seeds_hold(self) -> None:
        """If this failed, some order of faults would lose a task, hold it for ever,
        or give it out again after it was accepted."""
        tried = 0
        for seed in range(SEEDS):
            world = WholeWorld(seed, SECONDS, queueing=True)
            world.run()
            assert world.queue is not None
            tried += sum(count > 1 for count in world.queue.tries.values())
        self.assertGreater(tried, SEEDS, "hardly any task was given to a second worker")
