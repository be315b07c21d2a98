"""A real node with an empty directory, a secret and no peers."""

import os
from pathlib import Path
from unittest.mock import patch

from twisted.trial.unittest import TestCase

from nebula.broker.disk.system import SYSTEM
from nebula.broker.lifecycle.start_checks import check_directory_in_memory
from nebula.broker.node import NebulaNode
from nebula.broker.security.trust.secret import generate_next_secret, write_secrets
from nebula.broker.settings import NodeSettings
from nebula.client.deferred import Client
from nebula.model import StartRefused
from nebula.testing.processes import free_base
from tests.cli.running import nebula

TIER = "quick"


class FoundingTests(TestCase):
    def start(self, **settings):
        from twisted.internet import reactor

        node = NebulaNode(NodeSettings(node="n1", port=free_base(1), **settings), reactor)
        self.addCleanup(node.stopService)
        node.startService()
        return node

    async def test_a_node_waits_until_its_directory_is_prepared(self):
        """If this failed, clients would publish to a second cluster that accepts the first one's credentials."""
        secret, directory = os.path.abspath(self.mktemp()), self.mktemp()
        write_secrets(secret, [generate_next_secret([])])
        waiting = self.start(secret_file=secret, data_dir=directory)
        self.assertEqual(waiting.identity.cluster, "")
        self.assertIn("nebula init", waiting.membership.formation.awaited)
        await waiting.stopService()
        self.assertEqual(nebula("init", directory).code, 0)
        await self.start(secret_file=secret, data_dir=directory).ready

    def test_a_default_directory_in_memory(self):
        """If this failed, a server that is started below /tmp would lose its records at a reboot, or a trial fail."""
        self.enterContext(patch.object(type(SYSTEM), "is_in_memory", lambda _self, _path: True))
        server = {"data_dir": "data_n1", "insecure": True, "listen_http": "tcp:0:interface=192.0.2.1"}  # never bound
        self.assertRaisesRegex(StartRefused, "NEB-1201 .* in memory", self.start, **server)
        check_directory_in_memory(NodeSettings(node="n1", given=frozenset({"data_dir"}), **server))
        check_directory_in_memory(NodeSettings(node="n1", data_dir="data_n1"))

    async def test_a_generated_secret_keeps_local_clients_without_tls(self):
        """If this failed, `--auth on` would leave the port for nodes open, or lock out SASL_PLAINTEXT clients."""
        password = Path(self.mktemp())
        password.touch(0o600)
        password.write_text("secret")
        node = await self.start(auth="on", admin_password_file=str(password), data_dir=self.mktemp()).ready
        self.assertTrue(node.identity.secured)
        client = Client(node.reactor, f"127.0.0.1:{node.settings.port + 2000}", user="admin", password="secret")
        self.addCleanup(client.close)
        self.assertEqual([each.name for each in await client.users()], ["admin"])
