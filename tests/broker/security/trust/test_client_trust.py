"""The certificates that clients see."""

import ssl
from datetime import UTC, datetime, timedelta
from typing import Any

from cryptography.hazmat.primitives.serialization import Encoding
from OpenSSL import SSL
from twisted.internet.defer import fail
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.security.cluster_secret.previous_certificate import PreviousCertificate
from nebula.broker.security.trust.client_trust import ClientTrust, client_authorities
from nebula.broker.security.trust.node_trust import RENEWED_AFTER
from nebula.broker.security.trust.secret import Secret
from nebula.model import NebulaError, StartRefused
from tests.broker.security.trust.handshake import handshake
from tests.support.authorities import Signed, pem, sign
from tests.support.simulator.calls import calls_through

TIER = "quick"

OLD, NEW = Secret(b"old"), Secret(b"new")


class ClientTrustTests(SynchronousTestCase):
    """A node, and clients that verify its certificate."""

    def setUp(self) -> None:
        self.now = datetime.now(UTC)
        self.trust = ClientTrust([OLD], ["broker.example.org", "10.0.0.1"], lambda: self.now)

    def connect(self, to: str, local_address: str = "10.0.0.7", trusted: Any = (OLD,)) -> str:
        """Connect as a strict client; its reason to refuse, or empty."""
        context = ssl.create_default_context(cadata=client_authorities(trusted).decode())
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        try:
            handshake(self.trust, context, to, local_address)
        except ssl.SSLCertVerificationError as error:
            return error.verify_message
        return ""

    def test_names(self) -> None:
        """If this fails, clients refuse a node under an address that it listens on, or take it for another one."""
        for name in ("broker.example.org", "10.0.0.1", "localhost", "127.0.0.1", "10.0.0.7"):
            self.assertEqual(self.connect(name), "", name)
        self.assertIn("mismatch", self.connect("10.0.0.8"))

    def test_renewal(self) -> None:
        """If this fails, after 90 days clients cannot connect until the node is restarted."""
        self.assertEqual(self.connect("localhost"), "")
        first = self.trust._options["10.0.0.7"]
        self.now += RENEWED_AFTER + timedelta(days=1)
        self.connect("localhost")
        self.assertGreater(self.trust._options["10.0.0.7"][0], first[0])

    def test_authorities_for_clients(self) -> None:
        """If this failed, a node would need a restart, or another form of the file,
        before it believes a client's new authority."""
        old, new = sign(["old"]), sign(["new"])
        path, shown = self.mktemp(), self.mktemp()

        def write(data: bytes) -> None:
            with open(path, "wb") as file:
                file.write(data)

        def connect(by: Signed) -> None:
            client = sign(["client.example"], by)
            with open(shown, "wb") as file:
                file.write(client.key_as() + pem(client))
            context = ssl.create_default_context(cadata=client_authorities([OLD]).decode())
            context.load_cert_chain(shown)
            handshake(trust, context, "localhost", "127.0.0.1")

        write(old.certificate.public_bytes(Encoding.DER))
        self.now = 0.0
        trust = ClientTrust([OLD], [], client_ca=path, seconds=lambda: self.now)
        connect(old)
        self.assertRaises(SSL.Error, connect, new)
        write(pem(old, new).decode().encode("utf-16"))
        self.now += 1
        connect(new)
        write(b"no certificate")
        self.assertIn(
            "no certificates or keys",
            str(self.assertRaises(StartRefused, ClientTrust, [OLD], [], client_ca=path)),
        )
        self.now += 1
        connect(new)

    def test_a_new_secret(self) -> None:
        """If this failed, clients that still trust only the old certificate would be shut out when the
        secret is replaced."""
        self.assertEqual(self.connect("localhost", trusted=(NEW, OLD)), "")
        self.trust.use([NEW, OLD])
        self.assertEqual(self.connect("localhost", trusted=(NEW, OLD)), "")
        self.assertEqual(self.connect("localhost"), "")
        self.assertEqual(self.connect("localhost", trusted=(NEW,)), "")
        self.assertNotEqual(self.connect("localhost", trusted=(Secret(b"of nobody here"),)), "")

    def test_a_node_that_joins_later(self) -> None:
        """If this failed, clients that still trust the old certificate could not reach a node that joined after the
        secret was replaced."""
        first, self.trust = self.trust, ClientTrust([NEW], [])
        first.use([NEW])
        self.assertNotEqual(self.connect("localhost"), "")
        self.trust.adopt("no certificate")
        calls = calls_through(lambda *_: fail(NebulaError()))
        PreviousCertificate(first, list, calls).serve_peers()
        answers = [fail(NebulaError("the link broke")), calls.answer("former", None)]
        late = PreviousCertificate(self.trust, lambda: ["n1"], calls_through(lambda *_call: answers.pop(0), "n2"))
        for _ in range(3):
            late.tick()
        self.assertEqual(self.connect("localhost"), "")
        self.assertEqual(answers, [])
