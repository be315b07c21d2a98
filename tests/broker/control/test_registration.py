"""A node's start: one step follows the other."""

from twisted.internet.threads import deferToThread
from twisted.trial.unittest import TestCase

from nebula import __version__
from nebula.broker.lifecycle.components.housekeeping import HousekeepingService
from nebula.client import NebulaClient
from nebula.levels import NEWEST
from nebula.ports import Ports
from nebula.testing.embedded import EmbeddedCluster

TIER = "quick"


class StartTests(TestCase):
    """A real node, alone."""

    timeout = 240

    async def test_waits_for_no_timer(self) -> None:
        """If this failed, each step of a start would wait for the next regular look:
        most of the time until a node is ready."""
        from twisted.internet import reactor

        self.patch(HousekeepingService, "_tick_services", lambda _service, _late: None)  # once, and then no more
        cluster = EmbeddedCluster(reactor)
        self.addCleanup(cluster.stop)
        await cluster.start()
        self.assertTrue(cluster.node.ready.called)

    async def test_the_registered_details(self) -> None:
        """If this failed, tools would look for a node where it does not listen, or take it for another version."""
        from twisted.internet import reactor

        cluster = EmbeddedCluster(reactor, listen_raft="tcp:0", advertise=("broker1.example.org:9092",))
        self.addCleanup(cluster.stop)
        await cluster.start()
        node = cluster.node
        known = node.view.state.nodes["n1"]
        self.assertEqual(known.client_addresses, (("broker1.example.org", 9092),))
        self.assertEqual(known.raft_address, node.listeners.raft_address)
        self.assertNotEqual(known.raft_address[1], Ports.of(cluster.base).raft)
        self.assertEqual(node.gossip.cluster.members()["n1"].member.version, __version__)

    async def test_racks(self) -> None:
        """If this failed, clients and placement would not know where a node stands,
        or a node would register without end."""
        from twisted.internet import reactor

        cluster = EmbeddedCluster(reactor, rack="zone a")
        self.addCleanup(cluster.stop)
        await cluster.start()
        view = cluster.node.view
        await view.wait_until(lambda: view.state.racks == {"n1": "zone a"}, 30)
        self.assertEqual(view.state.racks, {"n1": "zone a"})
        applied = view.controller.applied
        cluster.node.membership.registration.tick()
        self.assertEqual(view.controller.applied, applied)
        with NebulaClient.at(cluster.bootstrap) as client:
            self.assertEqual([node.rack for node in await deferToThread(client.nodes)], ["zone a"])
            await deferToThread(client.close)

    async def test_a_new_cluster_uses_all(self) -> None:
        """If this failed, a new cluster would lack what all its nodes know, until somebody upgrades it by hand."""
        from twisted.internet import reactor

        cluster = EmbeddedCluster(reactor)
        self.addCleanup(cluster.stop)
        await cluster.start()
        self.assertTrue(cluster.node.view.finalized(NEWEST))
