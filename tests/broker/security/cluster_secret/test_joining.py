"""New nodes join a secured cluster with a token, and nobody copies the secret."""

import os
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing.processes import ProcessCluster, eventually
from tests.cli.running import nebula

TIER = "full"


class JoiningTests(SynchronousTestCase):
    """Nodes join a secured one with a token."""

    def setUp(self) -> None:
        self.cluster = cluster = ProcessCluster(3, secured=True)
        self.addCleanup(cluster.close)
        self.secret = cluster._environ.pop("NEBULA_SECRET_FILE")
        cluster.flags["n1"] = ["--secret-file", self.secret]
        cluster.names = ["n1"]
        cluster.start()
        home = mock.patch.dict(os.environ, {"XDG_CONFIG_HOME": os.path.abspath(self.mktemp())})
        home.start()
        self.addCleanup(home.stop)
        self.assertEqual(nebula("login", self.secret, "-b", cluster.bootstrap).code, 0)

    def wait_for_log(self, name: str, text: str) -> None:
        """Wait until the node has said that."""
        eventually(f"{name} says {text!r}", lambda: text in self.cluster.log(name))

    def test_a_token(self) -> None:
        """If this failed, a new node could not join by a token,
        or one could with a token that was used or changed."""
        cluster = self.cluster
        token = nebula("token", "create").out.strip()
        number = token.split(".")[2]
        cluster.names = ["n1", "n2"]
        cluster.flags["n2"] = ["--join", token]
        cluster.spawn("n2")
        cluster.wait_ready("n2")
        self.assertIn(number, nebula("token", "list").out)
        with open(os.path.join(cluster.data_dir("n2"), "secret")) as actual_file, open(self.secret) as expected_file:
            self.assertEqual(actual_file.read().strip(), expected_file.read().strip())
        cluster.stop("n2")
        cluster.restart("n2")  # the old token stays on its command line
        cluster.names = ["n1", "n2", "n3"]
        cluster.flags["n3"] = ["--join", token]
        cluster.spawn("n3")
        self.wait_for_log("n3", "the token has expired, was used or revoked, or is unknown to this node")
        self.assertEqual(cluster.processes["n3"].wait(90), 1)
        self.assertEqual(nebula("token", "revoke", token).code, 0)
        other = token.split(".")
        other[1] = other[1][:10] + ("A" if other[1][10] != "A" else "B") + other[1][11:]
        cluster.flags["n3"] = ["--join", ".".join(other)]
        cluster.spawn("n3")
        self.assertEqual(cluster.processes["n3"].wait(90), 1)
        cluster.names = ["n1", "n2"]
        self.assertNotIn(token.split(".")[3], "".join(map(cluster.log, cluster.names)), "a secret in a log")
