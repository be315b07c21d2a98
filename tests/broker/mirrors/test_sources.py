"""The sources file: invalid contents, and secured sources that need a client certificate or a password."""

from pathlib import Path
from unittest import mock

from OpenSSL import SSL
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.mirrors.sources import SourcesFile
from nebula.broker.security.trust.certificate_files import trusting_context
from nebula.broker.security.trust.client_trust import ClientTrust, client_authorities
from nebula.broker.security.trust.secret import Secret, admin_password, read_secrets
from nebula.model import StartRefused
from nebula.testing import Broker
from nebula.testing.processes import eventually
from tests.broker.mirrors.pair import short_intervals
from tests.broker.security.trust.handshake import connect
from tests.cli.running import nebula
from tests.support.authorities import pem, sign
from tests.support.tiers import in_tier

TIER = "quick"

SECRET = "hunter2"
BROKERS = '[old]\nbrokers = "old1:9092"\n'
USER = f'{BROKERS}user = "u"\npassword = "{SECRET}"\n'
REFUSED = {
    f'[old]\npassword = "{SECRET}': "cannot read",
    'brokers = "old1:9092"': "a source is a table",
    '["a/b"]\nbrokers = "old1:9092"': "a source is a table",
    "[old]": "brokers is missing",
    '[old]\nbrokers = "old1:port"': "is not host:port",
    f'{BROKERS}pasword = "{SECRET}"': "unknown key 'pasword'",
    f'{BROKERS}user = "u"\npassword = 12345': "password must be text",
    f'{BROKERS}user = "u"': "either password or password_file",
    f'{BROKERS}password = "{SECRET}"': "needs user",
    f'{USER}password_file = "empty"': "either password or password_file",
    f'{BROKERS}user = "u"\npassword_file = "empty"': "is empty",
    f'{BROKERS}user = "u"\npassword_file = "missing"': "No such file",
    f'{USER}mechanism = "GSSAPI"': "one of SCRAM-SHA-256",
    f'{USER}mechanism = "PLAIN"': "PLAIN needs TLS",
    f'{BROKERS}token_file = "ca.pem"': "OAUTHBEARER needs TLS",
    f'{BROKERS}certificate = "ca.pem"': "a certificate needs TLS",
    f'{BROKERS}ca = "empty"': "empty",
    f'{BROKERS}ca = "system"\ncertificate = "ca.pem"': "has no keys",
    f'{BROKERS}ca = "ca.pem"\ncertificate = "ca.pem"\nkey = "other.key"': "does not belong",
    f'{BROKERS}ca = "ca.pem"\ncertificate = "ca.pem"\nkey = "encrypted.key"': "a source does not support",
}


class SourcesFileTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.folder = Path(self.mktemp()).absolute()
        self.folder.mkdir()
        self.path = self.folder / "sources.toml"

    def write(self, name: str, data: bytes) -> str:
        (self.folder / name).touch(0o600)
        (self.folder / name).write_bytes(data)
        return str(self.folder / name)

    def test_a_mistake_in_a_changed_file(self) -> None:
        """If this failed, `mirror create` would deny that the file has a source that was just added to
        it with a mistake."""
        file = SourcesFile(self.write("sources.toml", BROKERS.encode()))
        for added, expected in (("[new]", "brokers is missing"), ("", "has no source 'new'. It has: old")):
            self.write("sources.toml", (BROKERS + added).encode())
            with mock.patch("nebula.broker.security.trust.watched_files.CHECK_INTERVAL_S", 0):
                file.tick()
            self.assertEqual(list(file.sources), ["old"])
            self.assertIn(expected, file.why_absent("new"))

    def test_mistakes(self) -> None:
        """If this failed, a node would start with a source that cannot work, send a password without TLS,
        or log a password."""
        self.write("empty", b"")
        self.write("ca.pem", pem(sign(["an authority"])))
        self.write("other.key", sign(["another"]).key_as())
        self.write("encrypted.key", sign(["another"]).key_as(password=SECRET.encode()))
        for text, expected in REFUSED.items():
            refused = str(self.assertRaises(StartRefused, SourcesFile, self.write("sources.toml", text.encode())))
            self.assertIn(expected, refused)
            self.assertNotIn(SECRET, refused)
        config = self.write("node.toml", f'id = "n1"\nsources_file = "{self.path}"'.encode())
        self.assertIn("a source does not support", nebula("config", "check", config).err)
        source = SourcesFile(
            self.write("sources.toml", USER.replace('"old1:9092"', '["a:1", "b:2"]').encode())
        ).sources["old"]
        self.assertEqual((source.addresses, source.settings.password), ([("a", 1), ("b", 2)], SECRET))
        self.assertNotIn(SECRET, repr(source))

    def test_tls_verifies_the_source(self) -> None:
        """If this failed, a mirror would send its credentials to any server, or not show its own certificate."""
        authority, secrets = sign(["an authority"]), [Secret(b"the source")]
        intermediate = sign(["an intermediate"], authority)
        own = sign(["mirror.example.org"], intermediate)
        self.write("ca.pem", client_authorities(secrets))
        self.write("own.pem", own.key_as() + pem(own, intermediate))
        path = self.write("sources.toml", f'{BROKERS}ca = "ca.pem"\ncertificate = "own.pem"'.encode())
        tls = SourcesFile(path).sources["old"].tls
        server = ClientTrust(secrets, ["old1"], client_ca=self.write("clients.pem", pem(authority)))
        self.assertEqual(connect(tls("old1"), server).get_peer_certificate(as_cryptography=True), own.certificate)
        self.assertRaises(SSL.Error, connect, tls("old2"), server)
        self.assertRaises(SSL.Error, connect, tls("old1"), ClientTrust([Secret(b"another")], ["old1"]))

    @in_tier("gate")
    def test_a_client_certificate(self) -> None:
        """If this failed, a source that requires client certificates could not be followed,
        or a new source would need a restart."""
        self.enterContext(short_intervals())
        authority = sign(["an authority"])
        intermediate = sign(["an intermediate"], authority)
        own = sign(["mirror.example.org"], intermediate)
        secret = self.write("secret", b"0123456789abcdef" * 4)
        trusted = self.write("ca.pem", client_authorities(read_secrets(secret)))
        self.write("own.pem", own.key_as() + pem(own, intermediate))
        client_ca = self.write("clients.pem", pem(authority))
        old = self.enterContext(
            Broker(secret_file=secret, client_ca=client_ca, super_users="User:admin;User:mirror.example.org")
        )
        admin = old.client(
            user="admin", password=admin_password(read_secrets(secret)[0]), ssl_context=trusting_context(trusted)
        )
        admin.create_topic("orders", 1)
        admin.publish("orders", "k", "v")
        new = self.enterContext(Broker(sources_file=self.write("sources.toml", b"")))
        self.write(
            "sources.toml", f'[old]\nbrokers = "{old.bootstrap}"\nca = "ca.pem"\ncertificate = "own.pem"\n'.encode()
        )
        eventually(
            "the node has read the file again", lambda: not nebula("mirror", "create", "old", "-b", new.bootstrap).code
        )
        client = new.client()
        eventually(
            "the record is copied", lambda: "orders" in client.topics() and client.offsets("orders") == {0: (0, 1)}
        )

    @in_tier("gate")
    def test_sasl_plain(self) -> None:
        """If this failed, a source that offers only PLAIN could not be followed,
        or its refusal would show the password."""
        self.enterContext(short_intervals())
        secret = self.write("secret", b"0123456789abcdef" * 4)
        trusted = self.write("ca.pem", client_authorities(read_secrets(secret)))
        password = admin_password(read_secrets(secret)[0])
        old = self.enterContext(Broker(secret_file=secret))
        admin = old.client(user="admin", password=password, ssl_context=trusting_context(trusted))
        admin.create_topic("orders", 1)
        admin.publish("orders", "k", "v")
        self.write("password", password.encode())
        table = f'brokers = "{old.bootstrap}"\nca = "ca.pem"\nmechanism = "plain"\nuser = "admin"\n'
        sources = f'[old]\n{table}password_file = "password"\n[wrong]\n{table}password = "{SECRET}"\n'
        path = self.write("sources.toml", sources.encode())
        self.assertEqual(SourcesFile(path).sources["old"].settings.mechanism, "PLAIN")
        new = self.enterContext(Broker(sources_file=path))
        self.assertEqual(nebula("mirror", "create", "old", "-b", new.bootstrap).code, 0)
        client = new.client()
        eventually(
            "the record is copied", lambda: "orders" in client.topics() and client.offsets("orders") == {0: (0, 1)}
        )
        refused = nebula("mirror", "create", "wrong", "-b", new.bootstrap).err
        self.assertIn("AuthenticationFailed", refused)
        self.assertNotIn(SECRET, refused)
