"""Starts that are refused because they would expose the node unintentionally."""

import os
import random
import stat
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.control.identity import Identity
from nebula.broker.control.securing import beyond_loopback, find_secrets, secret_path, why_not_to_found
from nebula.broker.disk.descriptors import Descriptors
from nebula.broker.disk.files import RealDisk
from nebula.broker.settings import NodeSettings
from nebula.model import StartRefused
from tests.cli.running import nebula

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

    def test_init_does_not_secure_loopback(self) -> None:
        """If this fails, a user takes an open cluster for a secured one, or is given a remedy that does not work."""
        self.assertRegex(nebula("init", self.directory).err, "loopback .* is open .* --auth on")
        self.assertEqual(self.begin(host="127.0.0.2", auth="on"), 1)

    def test_alone_beyond_loopback(self) -> None:
        """If this fails, a new node on a network is open to everybody, or forgets its secret at the next start."""
        self.assertIn(f"nebula init {os.path.abspath(self.directory)}", self.refused(host=OUTSIDE))
        self.assertEqual(nebula("init", self.directory).code, 0)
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
            ({"listen_clients": ("tcp:7001:interface=",)}, "0.0.0.0"),
            ({"listen_http": "tcp:8001:interface=10.0.0.1"}, ""),
            ({"listen_http": "tcp:8001:interface=10.0.0.1", "insecure": True}, "10.0.0.1"),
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
        nebula("init", self.directory)
        self.begin(host=OUTSIDE)
        settings = NodeSettings(node="n1", data_dir=self.directory, secret_file=self.given)
        self.assertEqual(secret_path(settings), self.given)

    def test_authentication_brings_a_secret(self):
        """If this failed, any local user could add a node without authentication, and read all records through it."""
        self.assertIn("--join", self.refused(auth="on", peers={"n2": ("127.0.0.1", 5002)}))
        self.assertEqual(self.begin(auth="on", admin_password_file="password"), 1)

    def test_authentication_in_an_existing_cluster(self):
        """If this failed, an upgrade would give each node a secret of its own, or stop it."""
        self.begin()
        self.assertEqual([self.begin(auth="on"), self.begin(auth="on", peers={"n2": ("127.0.0.1", 5002)})], [0, 0])

    def test_who_may_found_without_init(self):
        """If this failed, an empty disk or another working directory would found a second secured cluster."""
        for settings, public, may_found in (
            ({"data_dir": "/missing", "secret_file": "/secret"}, OUTSIDE, False),
            ({"data_dir": "missing", "secret_file": "secret"}, OUTSIDE, False),
            ({"data_dir": "missing", "secret_file": "/secret"}, "", False),
            ({"data_dir": "missing"}, "", False),
            ({"data_dir": "missing", "admin_password_file": "password"}, "", True),
            ({"data_dir": "/missing", "secret_file": "/secret"}, "", True),
        ):
            self.assertEqual(not why_not_to_found(NodeSettings(node="n1", **settings), public), may_found, settings)

    def test_init_refuses_a_directory_with_data(self):
        """If this failed, the command would promise a new cluster, and the node would resume its old one."""
        os.makedirs(os.path.join(self.directory, "partitions", "00000000-controller-0"))
        self.assertIn("already belongs", nebula("init", self.directory).err)
        self.assertNotIn("new-cluster", os.listdir(self.directory))
