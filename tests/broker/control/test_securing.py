"""Starts that are refused because they would expose the node unintentionally."""

from __future__ import annotations

import os
import random
import stat
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.control.identity import Identity
from nebula.broker.control.securing import beyond_loopback, find_secrets, secret_path
from nebula.broker.disk.descriptors import Descriptors
from nebula.broker.disk.files import RealDisk
from nebula.broker.settings import NodeSettings
from nebula.model import StartRefused

TIER = "quick"

OUTSIDE = "10.0.0.1"


class SecuringTests(SynchronousTestCase):
    """One directory, started in several ways."""

    def setUp(self) -> None:
        self.directory = self.mktemp()
        os.makedirs(self.directory)
        self.given = os.path.join(self.directory, "given")
        with open(os.open(self.given, os.O_CREAT | os.O_WRONLY, 0o600), "w") as file:
            file.write("0123456789abcdef" * 2)

    def begin(self, **settings: Any) -> int:
        """Start once more; the number of secrets."""
        identity = Identity.load(RealDisk(Descriptors(0)), self.directory, "n1", random.Random(1))
        secrets = find_secrets(NodeSettings(node="n1", data_dir=self.directory, **settings), identity)
        if secrets:
            identity.secure()
        identity.adopt("c", ())
        return len(secrets)

    def refused(self, **settings: Any) -> str:
        message = str(self.assertRaises(StartRefused, self.begin, **settings))
        self.assertEqual(len(message.splitlines()), 2, "what is wrong, and what to type")
        return message

    def test_open_on_loopback(self) -> None:
        """If this fails, the first minute with Nebula needs certificates,
        or an upgrade locks the clients of an open cluster out."""
        self.assertEqual(self.begin(), 0)
        self.assertIn("--insecure", self.refused(host=OUTSIDE))
        self.assertEqual(self.begin(host=OUTSIDE, insecure=True), 0)

    def test_alone_beyond_loopback(self) -> None:
        """If this fails, a new node on a network is open to everybody, or forgets its secret at the next start."""
        self.assertEqual(self.begin(host=OUTSIDE), 1)
        own = os.path.join(self.directory, "secret")
        self.assertEqual(stat.S_IMODE(os.stat(own).st_mode), 0o600)
        self.assertEqual(self.begin(host=OUTSIDE), 1)
        self.refused(host=OUTSIDE, insecure=True)
        os.remove(own)
        self.assertIn("--secret-file", self.refused())

    def test_together_beyond_loopback(self) -> None:
        """If this fails, three new nodes each make a secret of their own and never meet, or they trust everybody."""
        peers = {"n2": ("10.0.0.2", 5001)}
        self.assertIn("openssl rand", self.refused(host=OUTSIDE, peers=peers))
        self.assertEqual(self.begin(host=OUTSIDE, peers=peers, secret_file=self.given), 1)

    def test_addresses_beyond_loopback(self) -> None:
        """If this fails, one listener that others reach opens a cluster which everybody believes to be private."""
        for settings, reached in (
            ({}, ""),
            ({"host": "::1"}, ""),
            ({"host": "0.0.0.0"}, "0.0.0.0"),
            ({"listen_clients": ("tcp:7001:interface=127.0.0.1", "tcp:7002:interface=0.0.0.0")}, "0.0.0.0"),
            ({"listen_raft": "tcp:6001:interface=\\:\\:"}, "::"),
            ({"listen_gossip": "udp:5001:interface=10.0.0.1"}, "10.0.0.1"),
        ):
            self.assertEqual(beyond_loopback(NodeSettings(node="n1", **settings)), reached, settings)

    def test_a_lost_secret_is_not_replaced(self):
        """If this failed, --insecure or a new secret would open the data of a secured cluster."""
        self.begin(secret_file=self.given)
        for settings in ({"insecure": True}, {"host": OUTSIDE}):
            self.assertIn("belongs to a secured cluster", self.refused(**settings))

    def test_the_given_file_comes_first(self):
        """If this failed, a node would keep using an outdated secret from its data directory."""
        self.begin(host=OUTSIDE)
        settings = NodeSettings(node="n1", data_dir=self.directory, secret_file=self.given)
        self.assertEqual(secret_path(settings), self.given)
