"""A wrong clock in the middle of an upgrade."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from nebula.client import NebulaClient
from nebula.testing.processes import eventually
from tests.cli.test_alerts import DAY, MisledCluster
from tests.system.upgrades.releases import RELEASES, MixedCluster

TIER = "full"


class HalfUpgraded(MixedCluster, MisledCluster):
    """Today's nodes can be misled."""


class WrongClockTests(SynchronousTestCase):
    def test_beside_earlier_releases(self) -> None:
        """Broken: the first node that is upgraded does not learn the time from the others,
        and refuses publishes by its own."""
        cluster = HalfUpgraded(RELEASES[1])
        cluster._forked = True
        cluster.releases |= {"n1": None, "n3": RELEASES[2]}
        with cluster, NebulaClient(cluster.bootstrap) as client:
            client.create_topic("orders", partitions=3)
            cluster.tell("n1", "ahead", -2 * DAY)
            for path, said in (
                ("/api/cluster", "The clock of n1 is 2 days behind the others."),
                ("/api/transactions", "n2 and n3 did not report open transactions."),
            ):
                eventually(said, lambda path=path, said=said: said in cluster.page("n1", path))
            eventually("n1 leads", lambda: "n1" in [cluster.leader_of("orders", index) for index in range(3)])
            for index in range(3):
                client.publish("orders", "k", "v", partition=index)
            for name in cluster.names:
                eventually(
                    f"{name} finds all",
                    lambda name=name: '"found":3' in cluster.page(name, "/api/records?topic=orders"),
                )
