"""Every node requires authentication if its cluster does."""

import os
import random
from types import SimpleNamespace
from unittest.mock import Mock

from twisted.internet.defer import succeed
from twisted.trial.unittest import SynchronousTestCase, TestCase

from nebula.broker.control.identity import Identity
from nebula.broker.node import NebulaNode
from nebula.broker.security.clients.authorizer import Authorizer
from nebula.broker.security.clients.cluster_auth import ClusterAuth
from nebula.broker.settings import NodeSettings
from nebula.client.deferred import Client
from nebula.cluster.access.register import Access
from nebula.cluster.needed_levels import needed_level
from nebula.levels import OLDEST
from nebula.testing.clock import until
from nebula.testing.processes import free_base
from tests.support.simulator.disk import SimulatedDisk

TIER = "quick"


class ModeTests(SynchronousTestCase):
    """Nodes that share one state."""

    def setUp(self):
        self.state, self.level = SimpleNamespace(access=Access(), nodes={}), OLDEST
        self.disk, self.nodes = SimulatedDisk(), {}

    def submit(self, command):
        self.assertLessEqual(needed_level(command), self.level)
        outcome = self.state.access.apply(command)
        self.state.access = Access.from_json(self.state.access.to_json())
        for node in self.nodes.values():
            node.auth.credentials_changed()
        return succeed(outcome)

    def start(self, name, setting="auto", *, born_secured=False, is_founder=True, catches_up=True):
        """Start or restart a node."""
        identity = Identity.load(self.disk, f"/{name}", name, random.Random(1))
        identity.adopt("c", (identity.me,) if is_founder else ())
        if born_secured:
            identity.require_auth()
        view = Mock(state=self.state, submit=self.submit, finalized=lambda level: self.level >= level)
        authorizer, close = Authorizer(view, NodeSettings(node=name, auth=setting), identity, None), Mock()
        auth = ClusterAuth(view, identity, setting, authorizer, close)
        self.state.nodes[name] = None
        self.nodes[name] = SimpleNamespace(auth=auth, authorizer=authorizer, close=close, identity=identity)
        if catches_up:
            auth.start()

    def requiring(self):
        for node in [*self.nodes.values()] * 2:
            node.auth.tick()
        return {name for name, node in self.nodes.items() if node.authorizer.enabled}

    def test_one_node_closes_all(self):
        """If this failed, a node with other flags would serve the records of a cluster with authentication."""
        self.start("n1")
        self.start("n2", "off")
        self.assertEqual((self.requiring(), self.state.access.auth_modes), (set(), {}))
        self.start("n3", "on")
        self.assertEqual([node.close.call_count for node in self.nodes.values()], [1, 1, 0])
        self.assertEqual(self.requiring(), {"n1", "n2", "n3"})

    def test_only_off_on_all_nodes_opens(self):
        """If this failed, a forgotten flag or a removed node would open the cluster, or nothing could."""
        self.start("n1", "on")
        self.start("n2")
        self.start("n3")
        self.requiring()
        del self.state.nodes["n1"], self.nodes["n1"]
        self.start("n2", "off")
        self.start("n3")
        self.assertEqual(self.requiring(), {"n2", "n3"})
        self.start("n3", "off")
        self.assertEqual(self.requiring(), set())

    def test_a_restarted_node_remembers(self):
        """If this failed, a node would be open from its start until it has caught up."""
        self.start("n1", "on")
        self.start("n2", "off")
        self.state.access = Access()
        self.start("n2", "off", catches_up=False)
        self.assertIn("n2", self.requiring())

    def test_a_new_node_does_not_end_a_migration(self):
        """If this failed, replacing a disk would lock out the clients that have no credentials yet."""
        self.start("n1")
        self.start("n2", born_secured=True, is_founder=False)
        self.assertEqual(self.requiring(), {"n2"})

    def test_a_secured_cluster_needs_no_founder(self):
        """If this failed, a secured cluster whose first disks were all replaced would admit a node with --auth off."""
        self.start("n1", born_secured=True, is_founder=False)
        self.requiring()
        self.start("n2", "off", is_founder=False)
        self.assertEqual(self.requiring(), {"n1", "n2"})

    def test_when_plaintext_ends(self):
        """If this failed, a secured cluster would keep plaintext, or end it while its SASL clients migrate to TLS."""
        self.start("n1")
        self.start("n2")
        self.nodes["n1"].identity.secure()
        self.start("n3", "on")
        self.nodes["n2"].identity.secure()
        self.requiring()
        self.assertEqual([self.nodes[name].identity.auth_required for name in ("n1", "n2")], [True, False])


class RealNodeTests(TestCase):
    async def test_open_connections_end(self):
        """If this failed, anonymous clients would stay connected to the other nodes, or come back."""
        from twisted.internet import reactor

        base = free_base(2)

        def start(number, **settings):
            directory = os.path.abspath(self.mktemp())
            settings = NodeSettings(node=f"n{number}", port=base + number - 1, data_dir=directory, **settings)
            node = NebulaNode(settings, reactor)
            self.addCleanup(node.stopService)
            node.startService()
            return node.ready

        first = await start(1, fast_path=False)
        client = Client(reactor, f"127.0.0.1:{base + 2000}")
        self.addCleanup(client.close)
        await client.topics()
        before = list(first.server.connections)
        self.assertTrue(before)
        second = await start(2, fast_path=False, auth="on", insecure=True, peers={"n1": ("127.0.0.1", base)})
        await until(first, "the connections end", lambda: not any(each.open for each in before))
        self.assertTrue(first.broker.authorizer.enabled)
        await until(second, "both demand it", lambda: len(second.view.state.access.auth_modes) == 2)
