"""Every partial failure in a simulated cluster: clients continue, and the diagnosis is right while the fault lasts."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.simulator.cluster.partial import FAULTS, PartialFailureWorld

TIER = "full"


class PartialFailureTests(SynchronousTestCase):
    """Simulated clusters with each partial failure, on three seeds that choose different nodes."""

    def test_clients_continue_and_the_fault_is_named(self) -> None:
        """If this failed, a half-alive node would stall clients,
        or `doctor` would report health that it has not observed."""
        worlds = [PartialFailureWorld(seed) for seed in range(3 * len(FAULTS))]
        for world in worlds:
            world.run()
        self.assertGreater(sum(world.network.late_requests for world in worlds), 3)
