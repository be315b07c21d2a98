"""Clusters of real processes: nodes that `twistd` starts, and nodes whose owner ends."""

import os
import signal
import subprocess
import sys

from nebula.testing.processes import ProcessCluster, eventually
from tests.testing.test_processes import ProcessClusterCase

TIER = "full"

ABANDONED = """
import os, signal
from nebula.testing.processes import ProcessCluster
cluster = ProcessCluster(1, directory=".", forked=True).start()
print(cluster.processes["n1"].pid, flush=True)
os.kill(os.getpid(), signal.SIGKILL)
"""


class ProcessClusterTests(ProcessClusterCase):
    """One node."""

    def test_the_real_command(self) -> None:
        """If this failed, `twistd nebula` would not start a node,
        or clusters of programs that use this class would be broken."""
        self.live(forked=False)

    def test_settings_that_a_fork_cannot_apply(self) -> None:
        """If this failed, a cluster that is to run without the C extension would run with it,
        and a test of it would show nothing."""
        with ProcessCluster(1, forked=True, settings={"NATIVE": "py"}) as cluster:
            self.assertIsInstance(cluster.processes["n1"], subprocess.Popen)

    def test_no_node_is_left_running(self) -> None:
        """If this failed, a test that is killed would leave nodes that take the processor from all others."""
        folder = self.mktemp()
        os.mkdir(folder)
        result = subprocess.run([sys.executable, "-c", ABANDONED], cwd=folder, capture_output=True, text=True)
        self.assertEqual(result.returncode, -signal.SIGKILL, result.stderr)
        eventually("the node's end", lambda: not os.path.exists(f"/proc/{int(result.stdout)}"))
