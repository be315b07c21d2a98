"""`ProcessCluster`, as the tests of other programs use it."""

import os
import select
import subprocess
import sys

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing import ProcessCluster

OWNER = """
import signal, sys, threading
from nebula.testing import ProcessCluster

cluster = ProcessCluster(1, directory=sys.argv[1], forked=False)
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
        folder = os.path.abspath(self.mktemp())
        os.mkdir(folder)
        with subprocess.Popen(
            [sys.executable, "-c", OWNER, folder], stdin=subprocess.PIPE, stdout=subprocess.PIPE
        ) as owner:
            node = os.pidfd_open(int(owner.stdout.readline()))
            self.addCleanup(os.close, node)
            self.assertEqual(select.select([node], [], [], 0)[0], [])
            owner.kill()
        self.assertEqual(select.select([node], [], [], 60)[0], [node])

    def test_client_and_registry(self):
        """Broken: a test could not move from `Broker` to real processes without building its own client."""
        for options in ({"password": "p@ss/word"}, {"secured": True}):
            with ProcessCluster(1, forked=True, **options) as cluster:
                client = cluster.client(client_id="mine")
                client.create_topic("t", 1)
                client.publish("t", None, client.serializer("t-value", '"string"')("a"))
                self.assertEqual([client.decode(each) for each in client.consume("t", until_end=True)], ["a"])
