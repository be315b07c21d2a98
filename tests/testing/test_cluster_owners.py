"""`ProcessCluster` in other programs: its nodes end with their owner."""

import os
import signal
import subprocess
import sys
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing.processes import eventually

TIER = "full"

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


def has_ended(pid):
    try:
        return "\nState:\tZ" in Path(f"/proc/{pid}/status").read_text()
    except FileNotFoundError, ProcessLookupError:
        return True


class ProcessClusterTests(SynchronousTestCase):
    def test_nodes_end_with_their_owner(self):
        """If this failed, a test run that is killed would leave its nodes running,
        or they would end with the thread that started them."""
        self.check_nodes_end(signal.SIGKILL, forked=False)

    def test_forked_nodes_end_with_their_owner(self):
        """If this failed, the fork server would keep the nodes of a terminated test run."""
        self.check_nodes_end(signal.SIGTERM, forked=True)

    def check_nodes_end(self, signum, forked):
        folder = os.path.abspath(self.mktemp())
        os.mkdir(folder)
        with subprocess.Popen(
            [sys.executable, "-c", OWNER, folder, str(forked)], stdin=subprocess.PIPE, stdout=subprocess.PIPE
        ) as owner:
            node = int(owner.stdout.readline())
            self.assertFalse(has_ended(node))
            owner.send_signal(signum)
        eventually("the node has ended", lambda: has_ended(node), 60)
