"""The secret of a cluster is replaced, and a node expelled, while programs publish."""

import os
import shutil
import signal
from functools import partial
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing.processes import ProcessCluster, eventually
from tests.broker.security.cluster_secret.test_open_to_secured import Publishing
from tests.cli.running import nebula

TIER = "full"


class ExpellingTests(SynchronousTestCase):
    """Three secured nodes, each with a secret file of its own."""

    def setUp(self) -> None:
        self.cluster = cluster = ProcessCluster(3, secured=True, settings={"SUPER_USERS": "User:admin;User:program"})
        self.addCleanup(cluster.close)
        self.shared = cluster._environ.pop("NEBULA_SECRET_FILE")
        self.files = {name: os.path.join(cluster.directory, f"secret_{name}") for name in cluster.names}
        for name, path in self.files.items():
            shutil.copy(self.shared, path)
            cluster.flags[name] = ["--secret-file", path]
        cluster.start()
        home = mock.patch.dict(os.environ, {"XDG_CONFIG_HOME": os.path.abspath(self.mktemp())})
        home.start()
        self.addCleanup(home.stop)
        self.good("login", self.shared, "-b", cluster.bootstrap)

    def good(self, *words: str) -> str:
        """Run a command that must succeed, and return its output."""
        result = nebula(*words)
        self.assertEqual(result.code, 0, result)
        return result.out

    def secrets(self, *names: str) -> set[str]:
        """Return the contents of these nodes' secret files."""
        contents = set()
        for name in names:
            with open(self.files[name]) as file:
                contents.add(file.read())
        return contents

    def test_replaced_and_expelled(self) -> None:
        """If this failed, a stolen node would read on, publishes would fail,
        or the administrator would be locked out."""
        cluster = self.cluster
        password = self.good("user", "add", "program", "--generate").strip()
        self.good("topic", "create", "t", "-p", "3", "-r", "3")
        self.good("token", "create")
        publishing = Publishing(
            {
                "bootstrap.servers": cluster.bootstrap,
                "security.protocol": "SASL_SSL",
                "sasl.mechanism": "SCRAM-SHA-256",
                "sasl.username": "program",
                "sasl.password": password,
                "ssl.ca.location": cluster.trusted,
            }
        )
        self.addCleanup(publishing.end)
        eventually("it publishes", lambda: publishing.errors)

        old = self.secrets("n1")
        self.good("secret", "rotate", "--yes")
        (second,) = self.secrets(*cluster.names)
        self.assertNotIn(second, old)
        self.assertEqual(len(second.split()), 1)
        self.assertEqual(self.good("token", "list"), "", "a token for the old secret")

        cluster.processes["n3"].send_signal(
            signal.SIGSTOP
        )  # as one in foreign hands, it does not stop when it is told to
        self.good("members", "remove", "n3", "--expel", "--yes")
        (third,) = self.secrets("n1", "n2")
        self.assertNotEqual(third, second)
        self.assertEqual(self.secrets("n3"), {second})
        for name in ("n1", "n2"):
            eventually("n3 is cut off", partial(lambda name: "n3 has no accepted secret" in cluster.log(name), name))
        sent = publishing.sent
        eventually("it publishes on", lambda: len(publishing.errors) > sent + 100)
        self.assertEqual(set(publishing.end()), {None})

        cluster.kill("n3")
        self.good("members")
        cluster.spawn("n3")  # with the secret that it had
        eventually("n3 serves nobody", lambda: "this node is not serving clients" in cluster.log("n3"), 90)
        self.assertRaises(OSError, cluster.client, "n3")
