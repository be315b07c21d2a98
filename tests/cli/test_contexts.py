"""Which cluster a command speaks to: addresses, contexts, and nodes that were met before."""

import json
import os
import ssl
import stat
from contextlib import chdir
from typing import Any
from unittest import mock
from unittest.mock import Mock

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from nebula.cli import cluster, context_files
from nebula.client.core.connections.network import Address
from nebula.errors import AuthenticationFailed, NoNodeAvailable
from nebula.errors.client import ConnectionRefused, TLSExpected, no_node_available
from tests.cli.running import Ran, nebula
from tests.client.server import Server, certificate
from tests.support.tiers import in_tier

TIER = "quick"


def node(cluster_id: str = "one") -> Server:
    """A node that says which cluster it belongs to."""
    server = Server()
    world = server.world
    world.answers[3] = lambda request: {**world._metadata(1, request.body), "cluster_id": cluster_id}
    return server


class ContextTests(SynchronousTestCase):
    """Each test has folders of its own."""

    def setUp(self) -> None:
        folder = os.path.abspath(self.mktemp())
        environ = {"XDG_CONFIG_HOME": folder, "XDG_CACHE_HOME": folder + "-cache"}
        patched = mock.patch.dict(os.environ, environ)
        patched.start()
        self.addCleanup(patched.stop)
        for name in ("NEBULA_BROKERS", "NEBULA_CA", "NEBULA_USER", "NEBULA_PASSWORD_FILE"):
            os.environ.pop(name, None)
        self.folder = os.path.join(folder, "nebula")
        self.patch(ssl.SSLContext, "load_default_certs", lambda *_arguments: None)  # slow, and not needed
        self.patch(cluster, "LOCAL_NODES", [])  # if a context is ignored, the command has no address to try

    def serve(self, cluster_id: str = "one") -> tuple[Server, str]:
        """A running node and its address."""
        server = node(cluster_id)
        self.addCleanup(server.close)
        return server, cluster.text_of(server.address)

    def good(self, *arguments: str) -> Ran:
        """Run a command that must succeed."""
        ran = nebula(*arguments)
        self.assertEqual(ran.code, 0, ran)
        return ran

    def test_life_of_a_context(self) -> None:
        """Broken: whoever has two clusters types addresses in every command, or reaches the wrong cluster."""
        first, one = self.serve("one")
        _, two = self.serve("two")
        first.world.topic("moons")
        self.assertIn("it is now the current context", self.good("context", "add", "a", one).err)
        self.good("context", "add", "b", two)
        self.assertIn("moons", self.good("topic", "list").out)
        self.assertNotIn("moons", self.good("topic", "list", "-b", "b").out)
        self.assertEqual([each.value for each in cluster.BrokersParameter().shell_complete(None, None, "")], ["a", "b"])  # type: ignore[arg-type]
        self.good("context", "use", "b")
        self.assertNotIn("moons", self.good("topic", "list").out)
        rows = json.loads(self.good("context", "list", "-o", "json").out)
        self.assertEqual([(row["name"], row["used"]) for row in rows], [("a", False), ("b", True)])
        self.good("context", "rm", "b")
        self.assertEqual(context_files.current_name(), None)
        self.assertIn("there is no context 'b'. Contexts: a", nebula("context", "use", "b").err)

    def test_files_are_private(self) -> None:
        """Broken: other users of the machine read how one logs in."""
        self.good("context", "add", "a", "10.0.0.1:7001")
        path = os.path.join(self.folder, "a.toml")
        self.assertEqual(stat.S_IMODE(os.stat(path).st_mode), 0o600)
        self.assertEqual(stat.S_IMODE(os.stat(self.folder).st_mode), 0o700)

    def test_the_admin_of_a_secured_node(self) -> None:
        """Broken: after a secure first start the command has to be told where the cluster is."""
        _, one = self.serve()
        context_files.write(os.path.join(self.folder, "admin.toml"), f'brokers = "{one}"\n')
        self.assertIn("stars", self.good("topic", "list").out)

    def test_certificates(self) -> None:
        """Broken: a context's certificates are not used, or those of another cluster stay in force."""
        ca = os.path.abspath(self.mktemp())
        open(ca, "w").close()
        self.good("context", "add", "tls", "10.0.0.1:7001", "--ca", ca)
        self.good("context", "add", "plain", "10.0.0.2:7001")
        self.assertEqual(cluster.apply_context("tls", overrides_environment=True), [("10.0.0.1", 7001)])
        self.assertEqual(os.environ["NEBULA_CA"], ca)
        cluster.apply_context("plain", overrides_environment=False)
        self.assertEqual(os.environ["NEBULA_CA"], ca)
        cluster.apply_context("plain", overrides_environment=True)
        self.assertNotIn("NEBULA_CA", os.environ)

    def test_files_named_system(self) -> None:
        """If this failed, a password file named `system` would be found only from the directory of `context add`."""
        directory = os.path.realpath(self.mktemp())
        os.makedirs(directory)
        with chdir(directory):
            with open("system", "w") as file:
                file.write("secret\n")
            self.good("context", "add", "a", "127.0.0.1:1", "--ca=system", "--user=alice", "--password-file=system")
        saved = context_files.load("a")
        assert saved is not None
        self.assertEqual((saved.ca, saved.password_file), ("system", os.path.join(directory, "system")))

    def test_logins(self) -> None:
        """Broken: whoever uses two clusters sends the password of one to the other."""
        password = os.path.abspath(self.mktemp())
        with open(password, "w") as file:
            file.write("secret\n")
        self.good("context", "add", "a", "10.0.0.1:7001", "--user", "alice", "--password-file", password)
        self.good("context", "add", "open", "10.0.0.2:7001")
        cluster.apply_context("a", overrides_environment=True)
        self.assertEqual(cluster.credentials(), {"user": "alice", "password": "secret"})
        cluster.apply_context("open", overrides_environment=True)
        self.assertEqual(cluster.credentials(), {})
        self.assertIn("must be given together", nebula("context", "add", "b", "10.0.0.1:7001", "--user", "alice").err)

    def test_a_login_to_nodes_with_other_certificates(self) -> None:
        """Broken: whoever has certificates of an own authority has to set NEBULA_CA in each shell,
        also after a login with it."""
        secret = os.path.abspath(self.mktemp())
        with open(os.open(secret, os.O_CREAT | os.O_WRONLY, 0o600), "w") as file:
            file.write("0123456789abcdef" * 4)
        server, one = self.serve()
        server.close()  # no node refuses, so the credentials are saved
        own_ca = os.path.relpath(certificate(os.path.dirname(secret)))
        for given, kept in (
            ("", os.path.join(self.folder, "admin.pem")),
            (own_ca, os.path.abspath(own_ca)),
            ("system", "system"),
        ):
            with mock.patch.dict(os.environ, {"NEBULA_CA": given}):
                self.good("login", secret, "-b", one)
            context = context_files.load("admin")
            assert context is not None
            self.assertEqual(context.ca, kept)

    def test_a_login_for_each_cluster(self) -> None:
        """If this failed, a login to a new cluster would replace the old one's credentials unnoticed, or use its CA."""
        secret = os.path.abspath(self.mktemp())
        with open(os.open(secret, os.O_CREAT | os.O_WRONLY, 0o600), "w") as file:
            file.write("0123456789abcdef" * 4)
        (first, old), (second, new) = self.serve(), self.serve()
        first.close()
        second.close()
        self.assertNotIn("is now", nebula("login", secret, "-b", old).err)
        with mock.patch.dict(os.environ, {"NEBULA_CA": os.path.join(self.folder, "admin.pem")}):
            self.assertNotIn("is now", nebula("login", secret, "-b", new, "--context", "new").err)
        self.assertEqual((context_files.current_name(), context_files.load("admin").brokers), ("new", (old,)))
        self.assertEqual(context_files.load("new").ca, os.path.join(self.folder, "new.pem"))
        self.assertIn(f"the context for {old} is now admin-1", nebula("login", secret, "-b", new).err)
        kept = context_files.load("admin-1")
        self.assertEqual((kept.brokers, context_files.login_name(kept.password_file)), ((old,), "admin-1"))
        self.assertEqual(nebula("login", secret, "-b", new, "--context", "a/b").code, 2)

    def test_bad_words(self) -> None:
        """Broken: a mistake in a context is a traceback, or is found out much later."""
        for line, said in (
            ("context add a 10.0.0.1:7001 --user alice", "must be given together"),
            ("context add a/b 10.0.0.1:7001", "a context name consists of letters"),
            ("context add a 10.0.0.1", "is not host:port"),
            ("context add a 10.0.0.1:7001 --ca nowhere.pem", "there is no such file"),
            ("context remove a", "Contexts: none yet"),
            ("topic list -b nosuch", "nor the name of a context. Contexts: none yet"),
        ):
            ran = nebula(*line.split())
            self.assertEqual((ran.code, ran.out), (2, ""), line)
            self.assertIn(said, ran.err)
        context_files.write(os.path.join(self.folder, "odd.toml"), "brokers = 5\n")
        self.assertIn("odd.toml: the file needs a line such as", nebula("topic", "list", "-b", "odd").err)

    def test_the_first_node_is_dead(self) -> None:
        """Broken: with n1 dead every command is blind, though n2 works and was met before."""
        first, one = self.serve()
        second, _ = self.serve()
        for world in (first.world, second.world):
            world.nodes.update({1: Address(*first.address), 2: Address(*second.address)})
        self.good("topic", "list", "-b", one)
        first.close()
        second.number = 2
        for log in second.world.logs.values():
            log.leader = 2
        self.assertIn("stars", self.good("topic", "list", "-b", one).out)

    @in_tier("gate")
    def test_another_cluster_took_the_address(self) -> None:
        """Broken: `topic delete` is carried out in a cluster that once had a node where the named one was."""
        first, one = self.serve("one")
        second, _ = self.serve("one")
        first.world.nodes.update({1: Address(*first.address), 2: Address(*second.address)})
        self.good("topic", "list", "-b", one)
        first.close()
        second.world.answers[3] = lambda request: {**second.world._metadata(1, request.body), "cluster_id": "two"}
        ran = nebula("topic", "list", "-b", one)
        self.assertEqual(ran.code, 3)
        self.assertIn("NEB-3002", ran.err)

    def test_a_password_that_has_changed(self) -> None:
        """If this failed, whoever interrupted `nebula secret rotate` would be locked out of the cluster."""
        old, new = "0" * 32, "1" * 32
        path, counts = os.path.join(self.folder, "admin.password"), [old]

        def reach(_brokers: Any) -> str:
            password = cluster.credentials()["password"]
            if password not in counts:
                raise AuthenticationFailed("wrong")
            return password

        self.patch(cluster, "_connect_to_any", reach)
        context_files.write(path, f"{old}\n{new}\n")
        with mock.patch.dict(os.environ, {"NEBULA_USER": "admin", "NEBULA_PASSWORD_FILE": path}):
            for now in (old, new, new):
                counts[0] = now
                self.assertEqual(cluster.connect([("127.0.0.1", 1)]), now)
            counts[0] = "another"
            self.assertRaises(AuthenticationFailed, cluster.connect, [("127.0.0.1", 1)])

    def test_the_users_password_file_is_not_changed(self) -> None:
        """If this failed, a refused password would make a command reorder the lines of the user's file."""
        for name, text in (("alice.password", "sesame\n# a comment\n"), ("../own", f"{'0' * 32}\n{'1' * 32}\n")):
            context_files.write(path := os.path.join(self.folder, name), text)
            self.assertFalse(context_files.switch_to_next_password(path))
            self.assertEqual(context_files.passwords(path), text.splitlines())

    def test_the_node_of_a_context_is_removed(self) -> None:
        """If this failed, commands would stop working after the first node is decommissioned."""
        first, second, third = ((f"10.0.0.{number}", 7001) for number in (1, 2, 3))
        self.good("context", "add", "prod", "10.0.0.1:7001")
        for nodes in ([first, second, third], [third], [third]):
            context_files.remember("one", nodes)
        self.assertEqual(
            (context_files.cluster_at(first), context_files.cluster_at(second)), (("one", [third, first]), None)
        )
        context_files.remember("two", [first])
        context_files.remember("one", [third])
        self.assertEqual(context_files.cluster_at(first), ("two", [first]))

    def test_an_address_of_a_known_cluster(self) -> None:
        """Broken: who is logged in, and names one node of that cluster, is told to set variables.
        Or another cluster gets the password."""
        path = os.path.join(self.folder, "admin.password")
        context_files.write(path, "secret\n")
        self.good("context", "add", "prod", "10.0.0.1:7001", "--user", "alice", "--password-file", path)
        context_files.remember("one", [("10.0.0.1", 7001), ("10.0.0.2", 7001)])
        context_files.remember("two", [("10.0.0.9", 7001)])

        def reach(_brokers: Any) -> dict[str, str]:
            if not cluster.credentials():
                raise no_node_available([ConnectionRefused(), TLSExpected()])
            return cluster.credentials()

        self.patch(cluster, "_connect_to_any", reach)
        self.assertRaises(NoNodeAvailable, cluster.connect, [("10.0.0.9", 7001)])
        self.assertEqual(cluster.connect([("10.0.0.2", 7001)]), {"user": "alice", "password": "secret"})

    def test_a_busy_cluster_whose_first_node_was_removed(self) -> None:
        """If this failed, commands would blame the removed node while the others are slow, or use another cluster."""
        removed, clock = ("127.0.0.1", 1), Clock()
        context_files.remember("one", [("127.0.0.1", 2), removed])

        def meet(client: Any, timeout: float | None = None) -> str:
            if client.seeds == [removed]:
                raise NoNodeAvailable("refused")
            if timeout is not None:
                clock.advance(timeout)
                raise NoNodeAvailable("slow")
            return cluster_ids.pop(0)

        cluster_ids = ["one", "another"]
        self.patch(cluster, "time", Mock(monotonic=clock.seconds))
        self.patch(cluster, "new_client", lambda seeds, **_settings: Mock(seeds=seeds))
        self.patch(cluster, "discover_cluster", meet)
        self.assertEqual(cluster.connect([removed]).seeds, [("127.0.0.1", 2), removed])
        self.assertRaisesRegex(NoNodeAvailable, "refused", cluster.connect, [removed])

    def test_nothing_is_said(self) -> None:
        """Broken: with n1 of three nodes on this machine dead, a command that names no cluster fails."""
        dead, _ = self.serve()
        live, _ = self.serve()
        usual: Any = [dead.address, live.address]
        self.patch(cluster, "LOCAL_NODES", usual)
        dead.close()
        ran = self.good("topic", "list")
        self.assertIn("stars", ran.out)
        self.assertIn("using the cluster at " + cluster.text_of(live.address), ran.err)
