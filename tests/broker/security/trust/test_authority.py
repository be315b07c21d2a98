"""Certificates that every node computes from the cluster's secret, and the file that holds it."""

import os
import ssl
from datetime import UTC, datetime, timedelta

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.serialization import Encoding
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.security.trust.authority import Authority, host_name
from nebula.broker.security.trust.node_trust import RENEWED_AFTER, NodeTrust
from nebula.broker.security.trust.secret import Secret, read_secrets, write_secrets
from nebula.model import StartRefused

TIER = "quick"

ONE, OTHER = Secret(b"one " * 16), Secret(b"other " * 16)
NOW = datetime(2030, 1, 1, tzinfo=UTC)


class AuthorityTests(SynchronousTestCase):
    """A certificate authority and the certificates that it issues."""

    def test_every_node_computes_the_same(self) -> None:
        """If this fails, nodes that start at once from one secret do not believe each other,
        or believe those of another purpose."""
        first, second = Authority(ONE, "nodes").certificate, Authority(ONE, "nodes").certificate
        self.assertEqual(first, second)
        others = [Authority(OTHER, "nodes"), Authority(ONE, "clients")]
        self.assertEqual(len({first, *(identity.certificate for identity in others)}), 3)
        certificate, _key = Authority(ONE, "nodes").issue([x509.DNSName(host_name("n1"))], NOW)
        certificate.verify_directly_issued_by(first)
        for each in others:
            self.assertRaises((ValueError, InvalidSignature), certificate.verify_directly_issued_by, each.certificate)

    def test_strict_verification(self) -> None:
        """If this fails, Python refuses the certificates, because it verifies strictly."""
        authority = Authority(ONE, "nodes")
        certificate, key = authority.issue([x509.DNSName(host_name("n1"))], datetime.now(UTC))
        path = self.mktemp()
        with open(path, "wb") as file:
            file.write(key + certificate.public_bytes(Encoding.PEM))
        server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        server.load_cert_chain(path)
        client = ssl.create_default_context(cadata=authority.certificate.public_bytes(Encoding.PEM).decode())
        client.verify_flags |= ssl.VERIFY_X509_STRICT
        to_client, to_server = ssl.MemoryBIO(), ssl.MemoryBIO()
        ends = [
            client.wrap_bio(to_client, to_server, server_hostname=host_name("n1")),
            server.wrap_bio(to_server, to_client, server_side=True),
        ]
        for end in [*ends, ends[0]]:
            try:
                end.do_handshake()
            except ssl.SSLWantReadError:
                continue
        self.assertEqual(ends[0].version(), "TLSv1.3")

    def test_a_wrong_clock(self) -> None:
        """If this fails, a node whose clock is wrong by days shows a certificate that the others refuse,
        and never learns their time."""
        for days in (-29, 29):
            certificate = NodeTrust("n1", (ONE,), lambda days=days: NOW + timedelta(days=days)).certificate
            self.assertTrue(
                certificate.not_valid_before_utc < NOW < certificate.not_valid_after_utc - RENEWED_AFTER, days
            )

    def test_renewal(self) -> None:
        """If this fails, a node that runs for 90 days is refused by all others, or one whose clock was set back is."""
        clock = [NOW]
        trust = NodeTrust("n1", (ONE,), lambda: clock[0])
        first = trust.certificate
        self.assertLess(first.not_valid_before_utc, NOW)
        clock[0] += RENEWED_AFTER - timedelta(seconds=1)
        trust.towards("n2")
        self.assertEqual(trust.certificate, first)
        clock[0] += timedelta(seconds=2)
        trust.towards("n2")
        second = trust.certificate
        self.assertGreater(second.not_valid_after_utc, first.not_valid_after_utc)
        clock[0] = NOW - timedelta(days=1)
        trust.towards("n2")
        self.assertLess(trust.certificate.not_valid_before_utc, clock[0])


class SecretFileTests(SynchronousTestCase):
    """The file with the secret."""

    def read(self, text: bytes, mode: int = 0o600) -> tuple[Secret, ...]:
        path = self.mktemp()
        with open(path, "wb") as file:
            file.write(text)
        os.chmod(path, mode)
        return read_secrets(path)

    def test_lines(self) -> None:
        """If this fails, a secret cannot be replaced without a stop, because a node accepts only one."""
        old, new = b"0123456789abcdef" * 2, b"fedcba9876543210" * 2
        self.assertEqual(self.read(new + b"\n" + old + b"\n"), (Secret(new), Secret(old)))
        for kept in ("größe12".encode() * 6, b"\xef\xbb\xbf" + old):
            path = self.mktemp()
            for secrets in ((Secret(new), Secret(kept)), (Secret(kept), Secret(new))):
                write_secrets(path, secrets)
                self.assertEqual(read_secrets(path), secrets)
            self.assertEqual(self.read(kept), (Secret(kept),))

    def test_refused(self) -> None:
        """If this fails, a node starts with a secret that others can read or guess,
        or refuses one without saying what to type."""
        good = b"0123456789abcdef" * 2
        for text, mode, message in (
            (b"", 0o600, "openssl rand"),
            (b"secret", 0o600, "secret 1"),
            (good + b"\nshort", 0o600, "secret 2"),
            (b"a" * 64, 0o600, "too weak"),
            (good, 0o644, "chmod 600"),
            ((good + b"\r\n").decode().encode("utf-16"), 0o600, "Save the file as UTF-8"),
        ):
            refused = self.assertRaises(StartRefused, self.read, text, mode)
            self.assertIn(message, str(refused))
            self.assertNotIn(good.decode(), str(refused))
        self.assertRaises(StartRefused, read_secrets, self.mktemp())

    def test_no_log_shows_the_secret(self) -> None:
        """If this fails, a traceback or a debug line contains the secret."""
        self.assertEqual(f"{ONE} {ONE!r} {[ONE]}", "*** *** [***]")
