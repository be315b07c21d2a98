"""Progress while the load continues, on unequal nodes and slow links."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.simulator.kinds import WORLDS

TIER = "gate"
ALSO_TESTS = ("broker/control", "broker/network", "broker/replicas")


class UnderLoadTests(SynchronousTestCase):
    def test_unequal_nodes(self) -> None:
        """If this failed, a partition would move to a farther or slower node, or return to it,
        only when its producers stop."""
        WORLDS["unequal nodes"](1).run()

    def test_catch_up_over_a_thin_link(self) -> None:
        """If this failed, a slow link would be reported as broken, or would carry appends twice."""
        WORLDS["catch-up over a thin link"](3).run()

    def test_a_bulk_load(self) -> None:
        """If this failed, a bulk load on a slow link or disk would delay other clients or raise alarms."""
        for seed in range(2):
            WORLDS["bulk load"](seed).run()

    def test_a_slow_follower(self) -> None:
        """If this failed, a slow follower would throttle the partitions whose quorums do not need it."""
        WORLDS["a slow follower"](1).run()

    def test_slow_disks_on_a_majority(self) -> None:
        """If this failed, a partition would stay without a leader for as long as its disks are slow."""
        WORLDS["slow disks on a majority"](3).run()

    def test_plain_producers(self) -> None:
        """If this failed, overload alone would lose or reorder the records of producers without idempotence."""
        WORLDS["plain producers under overload"](1).run()

    def test_faults_while_requests_wait(self) -> None:
        """If this failed, a request that waits for the commit budget would be lost, reordered or left waiting."""
        WORLDS["saturated nodes"](0).run()
