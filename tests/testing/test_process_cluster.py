"""`ProcessCluster`, as the tests of other programs use it."""

import json
import os
from urllib.error import HTTPError
from urllib.request import Request, urlopen

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing import ProcessCluster
from nebula.testing.faults.kinds import KINDS

TIER = "full"


class ProcessClusterTests(SynchronousTestCase):
    def test_client_and_registry(self):
        """If this failed, a test could not move from `Broker` to real processes without building its own client."""
        for options in ({"password": "p@ss/word"}, {"secured": True}):
            with ProcessCluster(1, forked=True, **options) as cluster:
                client = cluster.client(client_id="mine")
                client.create_topic("t", 1)
                client.publish("t", None, client.serializer("t-value", '"string"')("a"))
                self.assertEqual([client.decode(record) for record in client.consume("t", until_end=True)], ["a"])

    def test_chaos_enables_only_the_consoles_faults(self):
        """If this failed, NEBULA_CHAOS would lose its faults of links and disks, or give an ordinary node a test
        broker's faults or clock."""
        settings = {"CHAOS": os.path.abspath(self.mktemp()), "CONSOLE": "write"}
        self.patch(os, "environ", {**os.environ, "PYTHONPROFILEIMPORTTIME": "1"})  # the node logs its imports
        cluster = self.enterContext(ProcessCluster(1, settings=settings, forked=False))

        def call(path, **body):
            headers = {"x-nebula-console": "1", "content-type": "application/json"}
            request = Request(
                f"{cluster.registry_url}/api/{path}", json.dumps(body).encode() if body else None, headers
            )
            with urlopen(request, timeout=60) as response:
                return json.load(response)

        for kind in (*KINDS, "advance"):
            with self.assertRaises(HTTPError, call, "actions/chaos", do=kind, node="n1") as refusal:
                self.assertIn(f"{kind!r} is not available here", refusal.read().decode())
        call("actions/chaos", do="cut", node="n1")
        status = call("chaos")
        self.assertEqual(status["deeds"], ["cut", "slow", "fill", "reconnect", "heal"])
        self.assertEqual([fault["do"] for fault in status["mishaps"]], ["cut"])
        with open(os.path.join(cluster.directory, "n1.log")) as file:
            imports = file.read()
        self.assertIn("nebula.broker.admin.injected_faults", imports)
        self.assertNotIn("nebula.testing", imports)
