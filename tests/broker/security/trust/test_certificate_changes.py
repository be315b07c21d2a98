"""Removed and replaced certificate authorities, and the expiry of a node's own certificates."""

import os
import ssl
from datetime import UTC, datetime, timedelta
from itertools import count
from pathlib import Path
from unittest.mock import Mock

from cryptography.hazmat.primitives.serialization import Encoding
from OpenSSL import SSL
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.security.trust.certificate_files import UnusableFile, trusting_context
from nebula.broker.security.trust.client_trust import MAX_CHAIN_LENGTH, ClientTrust, client_authorities, read_client_ca
from nebula.broker.security.trust.own_certificates import CertificateFiles, OwnCertificates
from nebula.broker.security.trust.secret import Secret
from nebula.broker.security.trust.watched_files import WatchedFiles
from nebula.model import StartRefused
from tests.broker.security.trust.handshake import handshake
from tests.support.authorities import pem, sign

TIER = "quick"

SECRETS = [Secret(b"%d" % number) for number in range(MAX_CHAIN_LENGTH + 2)]


class CertificateChangeTests(SynchronousTestCase):
    def setUp(self):
        self.folder = Path(self.mktemp())
        self.folder.mkdir()

    def write(self, name, data, mode=0o600):
        path = self.folder / name
        path.write_bytes(data)
        path.chmod(mode)
        return str(path)

    def test_a_removed_client_ca(self):
        """If this failed, the clients of a removed authority would keep their access, or a new authority would
        disconnect all."""
        old, new, removals = sign(["old"]), sign(["new"]), []
        trust = ClientTrust(SECRETS[:1], [], client_ca=self.write("ca", pem(old)), seconds=count().__next__)
        trust.on_client_ca_removed = lambda: removals.append(True)
        client, context = (
            sign(["client.example"], old),
            ssl.create_default_context(cadata=client_authorities(SECRETS[:1]).decode()),
        )
        context.load_cert_chain(self.write("client", client.key_as() + pem(client)))
        self.write("ca", pem(old, new))
        handshake(trust, context, "localhost", "127.0.0.1")
        self.assertEqual(removals, [])
        self.write("ca", pem(new))
        self.assertRaises(SSL.Error, handshake, trust, context, "localhost", "127.0.0.1")
        self.assertEqual(removals, [True])

    def test_a_ca_file_without_a_certificate(self):
        """If this failed, a mistaken file would be replaced by the machine's trusted certificates."""
        path = self.write("key", sign(["ca"]).key_as())
        self.assertRaises(StartRefused, read_client_ca, path)
        self.assertRaises(UnusableFile, trusting_context, path)

    def test_cross_signed_certificates(self):
        """If this failed, a restart would lock out clients with the former authority, or a node would show a foreign
        chain."""
        kept = str(self.folder / "former")
        trust = ClientTrust(SECRETS[:1], [], kept=kept)
        for rotations, secret in enumerate(SECRETS):
            trust.use([secret])
            self.assertEqual(trust.former.count("BEGIN"), min(rotations, MAX_CHAIN_LENGTH))
        self.assertEqual(ClientTrust(SECRETS[-1:], [], kept=kept).former, trust.former)
        other = ClientTrust(SECRETS[:1], [], kept=kept)
        other.adopt(trust.former)
        self.assertEqual(other.former, "")

    def test_expiry(self):
        """If this failed, one expired name would make a node unfit, or a valid certificate would lose to an invalid
        one."""
        root = sign(["root"])
        short, long, early = (
            sign(["a.example"], root, 20),
            sign(["b.example"], root, 40),
            sign(["a.example"], root, 90, begins_in_days=5),
        )
        for number, identity in enumerate((short, long, early)):
            self.write(f"{number}.pem", identity.key_as() + pem(identity))
        own = OwnCertificates(CertificateFiles(directory=str(self.folder)))
        self.assertEqual(
            (set(own.certificates), own.end),
            ({short.certificate, long.certificate}, short.certificate.not_valid_after_utc),
        )
        times = (datetime.now(UTC) + timedelta(days=days) for days in (0, 30, 50))
        self.assertEqual([own.has_expired(instant.timestamp() * 1000) for instant in times], [False, False, True])
        self.assertEqual([own.is_for(host) for host in ("A.example", "c.example")], [True, False])

    def test_readable_keys_are_named(self):
        """If this failed, a private key that every user can read would cause no warning."""
        own = sign(["a.example"])
        self.write("private.pem", own.key_as())
        self.write("certificate.pem", pem(own), 0o644)
        exposed = [
            self.write(name, data, 0o644) for name, data in (("a.pem", own.key_as()), ("b.p12", b"0"), ("phrase", b"x"))
        ]
        self.assertEqual(
            CertificateFiles(directory=str(self.folder), password_file=exposed[2]).world_readable_secrets(), exposed
        )

    def test_a_replaced_client_ca(self):
        """If this failed, sessions would survive when their authority is replaced, or end at each later change."""
        old, new = sign(["old"]), sign(["new"])
        trust = ClientTrust(SECRETS[:1], [], client_ca=self.write("ca", pem(old)), seconds=count().__next__)
        trust.on_client_ca_removed = Mock()
        for padding in (20, 40):
            self.write("ca", pem(new) + b"\n" * padding)
            trust.tick()
            trust.on_client_ca_removed.assert_called_once_with()

    def test_a_change_of_equal_size_is_noticed(self):
        """If this failed, a renewed certificate would not be loaded."""
        path, read = self.write("file", b"a"), Mock()
        watched = WatchedFiles(path, lambda: [path], read, count().__next__)
        for calls, name in enumerate(("file", "another inode"), 2):
            os.replace(self.write(name, b"b"), path)
            os.utime(path, (1, 1))
            watched.tick()
            self.assertEqual(read.call_count, calls)

    def test_an_expired_issuer_counts(self):
        """If this failed, a node would be ready although clients reject its chain."""
        issuer = sign(["issuer"], sign(["root"]), days=-1)
        own = sign(["a.example"], issuer)
        files = CertificateFiles((self.write("own", own.key_as() + pem(own, issuer)),))
        self.assertTrue(OwnCertificates(files).has_expired(datetime.now(UTC).timestamp() * 1000))

    def test_only_the_given_authority_is_trusted(self):
        """If this failed, a CA file in another encoding would trust nobody, or the system's authorities."""
        root = sign(["root"])
        der = root.certificate.public_bytes(Encoding.DER)
        for data in (pem(root), der, pem(root).decode().encode("utf-16")):
            context = trusting_context(self.write("ca", data))
            self.assertEqual((context.get_ca_certs(binary_form=True), context.check_hostname), ([der], True))
