"""Passwords and settings in files, as editors and shells of Windows save them."""

import io
import os
from typing import Any

import click
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.security.clients.passwords import read_password
from nebula.broker.settings import load_settings
from nebula.cli import context_files, output
from nebula.cli.cluster import credentials
from nebula.cli.commands import users
from nebula.model import StartRefused
from tests.cli.running import nebula
from tests.client.server import Server

TIER = "quick"

MARKED = ("utf-8", "utf-8-sig", "utf-16", "utf-32")


class TextFileTests(SynchronousTestCase):
    """One text in many encodings."""

    def saved(self, data: bytes, name: str = "") -> str:
        path = os.path.join(self.mktemp(), name) if name else self.mktemp()
        os.makedirs(os.path.dirname(path), exist_ok=True)
        with open(path, "wb") as file:
            file.write(data)
        return path

    def readers(self, path: str) -> list[Any]:
        """The password that each reader finds in a file, or what it says."""
        self.patch(os, "environ", {**os.environ, "NEBULA_USER": "anna", "NEBULA_PASSWORD_FILE": path})
        found: list[Any] = []
        with open(path, "rb") as file:
            for read in (
                lambda: read_password(path),
                lambda: credentials()["password"],
                lambda: users._password("anna", file, False),
            ):
                try:
                    found.append(read())
                except (StartRefused, click.ClickException) as refused:
                    found.append(refused)
        return found

    def test_passwords(self) -> None:
        """If this failed, a user would have another password than the file shows, and could not log in."""
        for encoding in MARKED:
            for end in ("", "\n", "\r\n", "\r\nnotes\n"):
                self.assertEqual(
                    self.readers(self.saved(f"geheim Ċ1{end}".encode(encoding))), ["geheim Ċ1"] * 3, encoding
                )
        self.assertEqual(self.readers(self.saved("geheim\n".encode("utf-16-le"))), ["geheim"] * 3)
        for data, why in (
            ("größe\n".encode("cp1252"), "line 1 is not UTF-8.*code page"),
            (b"geheim\0\n", "zero bytes"),
            (b"\xff\xfeabc", "UTF-16-LE"),
            (b"\ngeheim", "first line .*is.* empty|first line is empty"),
        ):
            for refused in self.readers(self.saved(data)):
                self.assertRegex(str(refused), why)

    def test_a_generated_password(self) -> None:
        """If this failed, everybody on the machine could read the password that `--generate > FILE` leaves."""
        path = self.saved(b"")
        os.chmod(path, 0o644)
        with open(path, "w") as file:
            output.keep_private(file)
        self.assertEqual(os.stat(path).st_mode & 0o777, 0o600)
        output.keep_private(io.StringIO())

    def test_settings(self) -> None:
        """If this failed, a node or a command would refuse its settings without a word about the encoding."""
        for encoding in MARKED:
            path = self.saved('id = "n1"\r\nport = 6001\r\n'.encode(encoding))
            self.assertEqual(load_settings({"config": path}, {}).port, 6001)
            path = self.saved('brokers = ["h:1"]\r\nuser = "größe"\r\n'.encode(encoding), "c.toml")
            self.patch(context_files, "folder", lambda path=path: os.path.dirname(path))
            self.assertEqual(context_files.load("c"), context_files.Context("c", ("h:1",), None, "größe"))
        path = self.saved('id = "größe"'.encode("cp1252"))
        self.assertIn("code page", str(self.assertRaises(StartRefused, load_settings, {"config": path}, {})))

    def test_a_secret(self) -> None:
        """If this failed, `nebula login` would keep the password of another secret,
        and each command would fail later."""
        server = Server()
        self.addCleanup(server.close)
        node = ("-b", f"127.0.0.1:{server.address[1]}")
        path = self.saved(b"\xef\xbb\xbf" + b"0123456789abcdef" * 2)
        os.chmod(path, 0o600)
        self.assertRegex(nebula("login", path, *node).err, "the byte-order mark is treated as part of the secret")
        path = self.saved(b'"' + b"0123456789abcdef" * 2 + b'"\n')
        os.chmod(path, 0o600)
        self.assertRegex(nebula("login", path, *node).err, "the quotes are treated as part of the secret")
