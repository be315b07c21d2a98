"""`ProcessCluster`, as the tests of other programs use it."""

import json
import os
import select
import signal
import subprocess
import sys
from urllib.error import HTTPError
from urllib.request import Request, urlopen

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing import ProcessCluster
from nebula.testing.faults.kinds import KINDS

OWNER = """
import signal, sys, threading
from nebula.testing import ProcessCluster

cluster = ProcessCluster(1, directory=sys.argv[1], forked=sys.argv[2] == "True")
starter = threading.Thread(target=cluster.start)
starter.start()
starter.join()
cluster.client("n1").metadata([])
cluster.processes["n1"].send_signal(signal.SIGSTOP)
print(cluster.processes["n1"].pid, flush=True)
sys.stdin.read()
"""


class ProcessClusterTests(SynchronousTestCase):
    def test_nodes_end_with_their_owner(self):
        """Broken: a test run that is killed would leave its nodes running, or they would end with the thread that started them."""
        self.check_nodes_end(signal.SIGKILL, forked=False)

    def test_forked_nodes_end_with_their_owner(self):
        """Broken: the fork server would keep the nodes of a terminated test run."""
        self.check_nodes_end(signal.SIGTERM, forked=True)

    def check_nodes_end(self, signum, forked):
        folder = os.path.abspath(self.mktemp())
        os.mkdir(folder)
        with subprocess.Popen(
            [sys.executable, "-c", OWNER, folder, str(forked)], stdin=subprocess.PIPE, stdout=subprocess.PIPE
        ) as owner:
            node = os.pidfd_open(int(owner.stdout.readline()))
            self.addCleanup(os.close, node)
            self.assertEqual(select.select([node], [], [], 0)[0], [])
            owner.send_signal(signum)
        self.assertEqual(select.select([node], [], [], 60)[0], [node])

    def test_client_and_registry(self):
        """Broken: a test could not move from `Broker` to real processes without building its own client."""
        for options in ({"password": "p@ss/word"}, {"secured": True}):
            with ProcessCluster(1, forked=True, **options) as cluster:
                client = cluster.client(client_id="mine")
                client.create_topic("t", 1)
                client.publish("t", None, client.serializer("t-value", '"string"')("a"))
                self.assertEqual([client.decode(each) for each in client.consume("t", until_end=True)], ["a"])

    def test_chaos_enables_only_the_consoles_faults(self):
        """Broken: NEBULA_CHAOS would lose its faults of links and disks, or give an ordinary node a test broker's faults or clock."""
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
        self.assertEqual(status["deeds"], ["cut", "slow", "fill", "heal"])
        self.assertEqual([each["do"] for each in status["mishaps"]], ["cut"])
        with open(os.path.join(cluster.directory, "n1.log")) as file:
            imports = file.read()
        self.assertIn("nebula.broker.http.console.injected_faults", imports)
        self.assertNotIn("nebula.testing", imports)
