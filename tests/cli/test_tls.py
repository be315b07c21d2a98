"""The command at a TLS listener."""

import os
import ssl
import tempfile

from twisted.trial.unittest import SynchronousTestCase

from nebula.cli import context_files
from tests.cli.running import nebula
from tests.client.server import Server, certificate
from tests.support.tiers import in_tier

TIER = "quick"


class TLSTests(SynchronousTestCase):
    """NEBULA_CA."""

    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.file = certificate(folder.name)
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(self.file)
        self.server = Server(tls)
        self.addCleanup(self.server.close)
        self.patch(ssl.SSLContext, "load_default_certs", lambda *_arguments: None)  # slow, and not needed

    def trusting(self, name: str) -> tuple[int, str, str]:
        """`nebula topic list` with this NEBULA_CA."""
        self.patch(os, "environ", {**os.environ, "NEBULA_CA": name})
        ran = nebula("topic", "list", "-b", f"127.0.0.1:{self.server.address[1]}")
        return ran.code, ran.out, ran.err

    def test_trusted_or_not(self) -> None:
        """If this failed, the command could not be used with a cluster whose listeners speak TLS,
        or would trust anybody."""
        code, out, _ = self.trusting(self.file)
        self.assertEqual(code, 0)
        self.assertIn("stars", out)
        for name, said in (("system", "NEB-3008"), ("", "NEBULA_CA")):
            code, out, err = self.trusting(name)
            self.assertEqual((code, out), (3, ""))
            self.assertIn(said, err)

    def test_forms_of_authorities(self) -> None:
        """If this failed, the command would refuse the file that an authority or a company's Windows
        server has handed out."""
        with open(self.file) as file:
            text = "-----BEGIN CERTIFICATE" + file.read().split("-----BEGIN CERTIFICATE")[1]
        for number, data in enumerate(
            (text.encode("utf-16"), text.encode("utf-8-sig"), ssl.PEM_cert_to_DER_cert(text))
        ):
            path = f"{self.file}.{number}"
            with open(path, "wb") as file:
                file.write(data)
            self.assertEqual(self.trusting(path)[0], 0, path)

    def test_no_certificates(self) -> None:
        """If this failed, a mistyped file would be a traceback, or plain text."""
        for name in (self.file + "x", __file__):
            code, out, err = self.trusting(name)
            self.assertEqual((code, out), (2, ""))
            self.assertIn(f"NEBULA_CA={name}", err)

    @in_tier("gate")
    def test_a_login_with_another_secret(self) -> None:
        """If this failed, `nebula login` would report success, and replace credentials that work."""
        secret = os.path.join(os.path.dirname(self.file), "secret")
        with open(os.open(secret, os.O_CREAT | os.O_WRONLY, 0o600), "w") as file:
            file.write("0123456789abcdef" * 4)
        node = f"127.0.0.1:{self.server.address[1]}"
        for ca, said in (("", "not derived from this secret"), ("system", "NEB-3008"), (self.file + "x", "NEBULA_CA=")):
            self.patch(os, "environ", {**os.environ, "NEBULA_CA": ca, "XDG_CONFIG_HOME": os.path.dirname(self.file)})
            ran = nebula("login", secret, "-b", node)
            self.assertEqual((ran.code, said in ran.err), (2 if said == "NEBULA_CA=" else 1, True), ran.err)
            self.assertIsNone(context_files.load("admin"))
