"""A new node exchanges its token for the secret. The peer's socket is a fake, and its certificate is real."""

import json
import random
import ssl
from contextlib import nullcontext
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import ANY

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.control import securing
from nebula.broker.control.identity import Identity
from nebula.broker.control.securing import find_secrets, join_token, open_to
from nebula.broker.security.trust.authority import Authority, host_name
from nebula.broker.security.trust.secret import Secret
from nebula.broker.security.trust.token import JoinToken, authority_of
from nebula.broker.settings import NodeSettings
from nebula.levels import NEWEST
from nebula.model import StartRefused
from tests.support.simulator.disk import SimulatedDisk
from tests.support.simulator.host import ME, ManualHost

TIER = "quick"

SECRET = "0123456789abcdef" * 4


class Peer:
    """A TLS connection to a node, which delivers its response in small parts."""

    def __init__(self, secret=SECRET, name="n2", days=0, response=None):
        authority = Authority(Secret(secret.encode()), "nodes")
        self.certificate, _key = authority.issue([x509.DNSName(host_name(name))], datetime.now(UTC) + timedelta(days))
        body = b"J" + json.dumps(response or {"secrets": [secret]}).encode()
        self.unread, self.received = len(body).to_bytes(4) + body, b""

    def getpeercert(self, binary_form):
        return self.certificate.public_bytes(Encoding.DER)

    def sendall(self, data):
        self.received += data

    def recv(self, _size):
        part, self.unread = self.unread[:3], self.unread[3:]
        return part


class JoinTests(SynchronousTestCase):
    def setUp(self):
        self.directory, self.disk = Path(self.mktemp()), SimulatedDisk()
        self.directory.mkdir()
        self.token = JoinToken.make(authority_of(Secret(SECRET.encode())))
        self.patch(securing, "socket", SimpleNamespace(create_connection=lambda *_: nullcontext(self.peers.pop(0))))
        self.patch(ssl.SSLContext, "wrap_socket", lambda _context, peer: nullcontext(peer))

    def start(self, *peers, **settings):
        self.peers = list(peers)
        addresses = {f"n{2 + number}": ("127.0.0.1", 11650) for number in range(len(peers))}
        settings = NodeSettings(
            node="n1", data_dir=str(self.directory), peers=addresses, **{"join": str(self.token), **settings}
        )
        return find_secrets(settings, Identity.load(self.disk, "/d", "n1", random.Random(1)))

    def test_the_token_is_used_once(self):
        """If this failed, a node could not join, or would need its peers at every start."""
        first, second = Peer(), Peer()
        for peer in (first, second):
            self.assertEqual([authority_of(each) for each in self.start(peer)], [self.token.authority])
        request = json.loads(first.received[5:])
        self.assertEqual(request, {"id": self.token.id, "secret": self.token.secret, "node": "n1", "claim": ANY})
        self.assertEqual(second.received, b"")

    def test_only_the_named_node_gets_the_token(self):
        """If this failed, another server would get the token, and choose this node's secret."""
        for peer, reason in (
            (Peer(secret=SECRET[::-1]), "another cluster"),
            (Peer(name="n3"), "a different node"),
            (Peer(days=5000), "not currently valid"),
            (Peer(days=-5000), "not currently valid"),
        ):
            self.assertIn(reason, str(self.assertRaises(StartRefused, self.start, peer)))
            self.assertEqual((peer.received, (self.directory / "secret").exists()), (b"", False))

    def test_a_refusal_stops_only_a_new_node(self):
        """If this failed, a node would start without a secret, or an old token would stop a member."""
        refusing, cut = partial(Peer, response={"error": "it has expired"}), Peer()
        cut.unread = cut.unread[:-1]
        self.assertIn("it has expired", str(self.assertRaises(StartRefused, self.start, refusing())))
        self.assertIn("did not respond", str(self.assertRaises(StartRefused, self.start, cut)))
        self.assertEqual(len(self.start(refusing(), Peer(name="n3"))), 1)
        self.token = JoinToken.make(self.token.authority)
        self.assertEqual(len(self.start(refusing())), 1)

    def test_invalid_settings(self):
        """If this failed, contradictory settings would be accepted, or a mistyped token would be printed."""
        for settings in (
            {"insecure": True},
            {"secret_file": "x"},
            {"join": str(self.token)[1:]},
            {"join": str(self.token)[:-1]},
        ):
            peer = Peer()
            self.assertNotIn(self.token.secret[:20], str(self.assertRaises(StartRefused, self.start, peer, **settings)))
            self.assertEqual(peer.received, b"")

    def test_a_token_in_a_file(self):
        """If this failed, a token would have to be on the command line, or its file would have to stay."""
        (self.directory / "token").write_text(f"{self.token}\n")
        self.assertEqual(join_token(str(self.directory / "token")), self.token)
        self.start(Peer(), join=str(self.directory / "token"))
        (self.directory / "token").unlink()
        self.assertEqual(len(self.start(join=str(self.directory / "token"))), 1)

    def test_a_repeated_join_has_the_same_claim(self):
        """If this failed, a node that has lost the response would count as a second one, and be refused."""
        cut, second = Peer(), Peer()
        cut.unread = cut.unread[:-1]
        self.assertRaises(StartRefused, self.start, cut)
        self.start(second)
        self.assertEqual(cut.received, second.received)
        self.assertEqual([each.name for each in self.directory.iterdir()], ["secret"])


class StoredSecurityTests(SynchronousTestCase):
    def test_each_change_survives_a_restart(self):
        """If this failed, a secured node would be open again after a restart."""
        for change, field in (
            (Identity.secure, "secured"),
            (Identity.require_auth, "auth_required"),
        ):
            load = partial(Identity.load, SimulatedDisk(), "/d", "n1", random.Random(1))
            self.assertFalse(load().born_open)
            load().adopt("c", (ME,), NEWEST)
            change(load())
            stored = load()
            self.assertEqual([name for name, value in vars(stored).items() if value is True], [field])
            self.assertEqual(
                (stored.voters, stored.founded, stored.level, stored.born_open),
                ((ME,), NEWEST, NEWEST, field != "secured"),
            )
            self.assertEqual(
                open_to(NodeSettings(node="n1", host="0.0.0.0"), stored), "" if field == "secured" else "0.0.0.0"
            )

    def test_foreign_directories(self):
        """If this failed, a node would take over the replicas of another one."""
        disk = SimulatedDisk()
        Identity.load(disk, "/d", "n1", random.Random(1))
        self.assertIn(
            "NEB-1203", str(self.assertRaises(StartRefused, Identity.load, disk, "/d", "n2", random.Random(1)))
        )
        ManualHost(disk, directory="/e").open(1)
        self.assertIn(
            "NEB-1204", str(self.assertRaises(StartRefused, Identity.load, disk, "/e", "n1", random.Random(1)))
        )

    def test_an_identity_without_a_checksum(self):
        """If this failed, a data directory of 0.3.0 would be refused."""
        disk = SimulatedDisk()
        disk.replace_file(
            "/d/identity.json", b'{"node": "n1", "incarnation": "i", "cluster": "c", "voters": [], "secured": true}'
        )
        self.assertTrue(Identity.load(disk, "/d", "n1", random.Random(1)).auth_required)
