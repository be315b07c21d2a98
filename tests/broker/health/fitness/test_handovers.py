"""Faults that are played with and without handovers: see `tests.support.simulator.cluster.handovers`."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.simulator.cluster.handovers import KINDS, PLANS, Fault, HandoverComparison

TIER = "full"


class HandoverComparisonTests(SynchronousTestCase):
    """Writes that continue without handovers also continue with them. The soak test covers all pairs of faults."""

    def test_pairs_that_leave_no_electable_successor(self) -> None:
        """If this failed, a leader that still commits would give up its partitions, and no node could take them."""
        for faults in (
            (Fault("stopped_node", "n3"), Fault("slow_disk", "n1", seconds=1.5, after_s=2.0)),
            (Fault("slow_disk", "n1", seconds=2.0), Fault("slow_disk", "n2", seconds=2.0)),
            (Fault("cut_link", "n2", "n3"), Fault("hung_disk", "n1")),
        ):
            comparison = HandoverComparison(1, 3, faults)
            comparison.run()
            self.assertLess(comparison.actual.pauses["probes-0"], 6.0, faults)

    def test_a_blocked_node_between_the_ends_of_a_cut_link(self) -> None:
        """If this failed, the controller would move to one end, and the other would refuse its clients."""
        HandoverComparison(224, 3, (Fault("cut_link", "n3", "n2"), Fault("blocked_port", "n1"))).run()

    def test_each_fault_alone(self) -> None:
        """If this failed, a single fault would stop writes, or a flapping link would move leaders back and forth."""
        for seed in range(len(KINDS)):
            HandoverComparison(seed).run()

    def test_some_pairs(self) -> None:
        """If this failed, a handover would stop writes that two faults allow."""
        for seed in range(len(KINDS), len(PLANS), 2 * len(KINDS)):
            HandoverComparison(seed + 1).run()
