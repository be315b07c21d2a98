"""The peers that a node trusts, and the storage of its secret."""

import os
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace
from unittest import mock
from unittest.mock import Mock

from cryptography import x509
from OpenSSL import SSL
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.security.trust.authority import Authority, host_name
from nebula.broker.security.trust.node_trust import NodeTrust
from nebula.broker.security.trust.secret import (
    Secret,
    admin_password,
    generate_next_secret,
    read_secrets,
    write_secrets,
)
from nebula.model import StartRefused
from tests.broker.security.trust.handshake import connect

TIER = "quick"

ONE, OTHER = Secret(b"01234567" * 4), Secret(b"89abcdef" * 4)


def showing(certificate):
    return SimpleNamespace(get_peer_certificate=lambda as_cryptography: certificate)


class PeerTests(SynchronousTestCase):
    def test_a_certificate_must_name_the_node(self):
        """If this failed, a client, or another node, could speak in a node's name."""
        trust, own = NodeTrust("n1", (ONE,)), NodeTrust("n2", (ONE,)).certificate
        for_clients, _key = Authority(ONE, "clients").issue([x509.DNSName(host_name("n2"))], datetime.now(UTC))
        self.assertTrue(trust.believes(showing(own), "n2"))
        for certificate, name in ((own, "n3"), (None, "n2"), (for_clients, "n2")):
            self.assertFalse(trust.believes(showing(certificate), name))

    def test_a_node_dials_only_the_named_peer(self):
        """If this failed, a node would send records to whatever responds at a peer's address."""
        caller, receiver = NodeTrust("n1", (ONE,)), NodeTrust("n2", (ONE,))
        self.assertRaises(SSL.Error, connect, caller.towards("n3"), receiver)
        self.assertFalse(receiver.was_dialled)
        self.assertTrue(receiver.believes(connect(caller.towards("n2"), receiver), "n1"))
        self.assertTrue(receiver.was_dialled)
        receiver.use((OTHER, ONE))
        self.assertRaises(SSL.Error, connect, caller.towards("n2"), receiver)

    def test_trust_follows_the_secrets(self):
        """If this failed, nodes would lose each other during a rotation, or an expelled one would stay connected."""
        trust, peer = NodeTrust("n1", (ONE,)), showing(NodeTrust("n2", (OTHER, ONE)).certificate)
        for secrets, expected in (((ONE, OTHER), True), ((OTHER,), True), ((ONE,), False)):
            trust.use(secrets)
            self.assertEqual(trust.believes(peer, "n2"), expected)
            self.assertEqual(trust.gossip_keys(), [secret.derive("gossip") for secret in secrets])
            trust.certificate.verify_directly_issued_by(Authority(secrets[0], "nodes").certificate)

    def test_an_issued_certificate_signs_no_others(self):
        """If this failed, the key of one node would suffice to issue certificates."""
        extensions = NodeTrust("n1", (ONE,)).certificate.extensions
        self.assertFalse(extensions.get_extension_for_class(x509.BasicConstraints).value.ca)
        self.assertFalse(extensions.get_extension_for_class(x509.KeyUsage).value.key_cert_sign)

    def test_dialling_follows_the_secrets(self):
        """If this failed, a node would keep dialling with the certificate of a removed secret."""
        caller, receiver = NodeTrust("n1", (ONE,)), NodeTrust("n2", (OTHER,))
        caller.towards("n2")
        caller.use((OTHER,))
        self.assertTrue(receiver.believes(connect(caller.towards("n2"), receiver), "n1"))

    def test_a_node_that_only_listens_renews_its_certificate(self):
        """If this failed, peers would reject the node after 90 days."""
        now = Mock(return_value=datetime.now(UTC) - timedelta(days=100))
        caller, receiver = NodeTrust("n1", (ONE,)), NodeTrust("n2", (ONE,), now)
        now.return_value = datetime.now(UTC)
        self.assertTrue(receiver.believes(connect(caller.towards("n2"), receiver), "n1"))


class SecretTests(SynchronousTestCase):
    def test_the_limits_of_a_secret_file(self):
        """If this failed, other users could read or replace the secret, or a weak one would be accepted."""
        path = self.mktemp()
        for weak in (ONE.reveal()[1:], "0123456" * 9):
            write_secrets(path, [Secret(weak.encode())])
            self.assertRaisesRegex(StartRefused, "too weak", read_secrets, path)
        write_secrets(path, [ONE])
        self.assertEqual(os.stat(path).st_mode & 0o777, 0o600)
        os.chmod(path, 0o440)
        self.assertEqual(read_secrets(path), (ONE,))
        for mode in (0o604, 0o602):
            os.chmod(path, mode)
            self.assertRaisesRegex(StartRefused, "chmod 600", read_secrets, path)

    def test_a_new_secret_is_the_newest(self):
        """If this failed, nodes would ignore a rotation as a late message."""
        self.assertEqual([generate_next_secret(numbers).number for numbers in ([], [9, 2])], [1, 10])
        self.assertGreater(generate_next_secret([9]).rank, max(generate_next_secret([8]).rank, OTHER.rank))

    def test_the_name_reveals_no_password(self):
        """If this failed, the log would show the beginning of the password of `admin`."""
        self.assertNotIn(ONE.name, admin_password(ONE))
        self.assertNotEqual(admin_password(ONE), admin_password(OTHER))

    def test_a_secret_is_durable_before_it_replaces_the_file(self):
        """If this failed, a power failure during a rotation could leave a node without a secret."""
        path, synced = Path(self.mktemp()), []
        link, new = path.with_name("link"), Path(f"{path}.new")
        link.symlink_to(path.name)
        with mock.patch("os.fsync", lambda _file: synced.append(new.exists() and new.read_text())):
            write_secrets(str(link), [ONE])
        self.assertEqual((synced, read_secrets(str(path))), ([f"{ONE.reveal()}\n", False], (ONE,)))
