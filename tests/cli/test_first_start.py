"""The messages of a node that has secured itself at its first start."""

import os
from types import SimpleNamespace
from typing import Any
from unittest import mock

from twisted.logger import globalLogPublisher
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.settings import NodeSettings
from nebula.cli import context_files
from nebula.cli.first_start import FirstStart

TIER = "quick"

SECRET = "0123456789abcdef" * 4


class FirstStartTests(SynchronousTestCase):
    """A node on all addresses of a machine, started for the first time."""

    def begin(self, home: str, **settings: Any) -> str:
        """All that it logs."""
        directory = self.mktemp()
        os.makedirs(directory)
        with open(os.open(os.path.join(directory, "secret"), os.O_CREAT | os.O_WRONLY, 0o600), "w") as file:
            file.write(SECRET)
        said: list[str] = []

        def note(event: Any) -> None:
            said.append(str(event))

        observer: Any = note
        globalLogPublisher.addObserver(observer)
        self.addCleanup(globalLogPublisher.removeObserver, observer)
        with mock.patch.dict(os.environ, {"XDG_CONFIG_HOME": home}):
            FirstStart(
                SimpleNamespace(settings=NodeSettings(node="n1", host="0.0.0.0", data_dir=directory, **settings))
            ).ready()
            self.context = context_files.load(context_files.ADMIN)
        return " ".join(said)

    def test_the_administrators_login(self) -> None:
        """Broken: after the first start nobody can log in, or the log contains the secret or the password."""
        said = self.begin(os.path.abspath(self.mktemp()))
        assert self.context is not None and self.context.password_file is not None
        self.assertEqual((self.context.brokers, self.context.user), (("127.0.0.1:7001",), "admin"))
        with open(self.context.password_file) as file:
            self.assertNotIn(file.read().strip(), said)
        self.assertNotIn(SECRET, said)
        self.assertIn("admin.toml", said)

    def test_another_clusters_context_is_kept(self) -> None:
        """Broken: a node that generates a secret overwrites the only credentials for another cluster."""
        home = os.path.abspath(self.mktemp())
        with mock.patch.dict(os.environ, {"XDG_CONFIG_HOME": home}):
            password_file = os.path.join(context_files.folder(), "admin.password")
            context_files.write(password_file, "former")
            context_files.save(
                context_files.Context(context_files.ADMIN, ("10.0.0.1:7001",), "system", "admin", password_file)
            )
            self.assertIn("context admin-1", self.begin(home))
            kept = context_files.load("admin-1")
        self.assertEqual((kept.brokers, kept.ca), (("10.0.0.1:7001",), "system"))
        with open(kept.password_file) as file:
            self.assertEqual(file.read(), "former")

    def test_each_former_context_keeps_its_own_files(self) -> None:
        """If this failed, a context that is set aside would trust another CA, or replace an earlier one."""
        home = os.path.abspath(self.mktemp())
        self.begin(home)
        with mock.patch.dict(os.environ, {"XDG_CONFIG_HOME": home}):
            context_files.save(self.context._replace(ca="system"))
            self.begin(home)
            self.begin(home)
            authorities = [os.path.basename(context_files.load(name).ca) for name in context_files.names()]
        self.assertEqual(authorities, ["admin.pem", "system", "admin-2.pem"])

    def test_a_chosen_password_saves_no_context(self) -> None:
        """If this failed, the `nebula` command would send a password that `admin` does not have."""
        self.begin(os.path.abspath(self.mktemp()), admin_password_file="password")
        self.assertIsNone(self.context)

    def test_no_home(self) -> None:
        """Broken: a system user without a home directory ends the node at its first start,
        or is not told what to type."""
        self.assertIn("nebula login", self.begin("/dev/null"))
