"""Clusters of real processes, for programs of other people too: nodes as forks, and nodes as `twistd` starts them."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
from threading import Thread

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing.processes import ClusterFailed, ProcessCluster, eventually

ABANDONED = """
import os, signal
from nebula.testing.processes import ProcessCluster
cluster = ProcessCluster(1, directory=".", forked=True).start()
print(cluster.processes["n1"].pid, flush=True)
os.kill(os.getpid(), signal.SIGKILL)
"""


class ProcessClusterTests(SynchronousTestCase):
    """One node."""

    def live(self, forked: bool) -> None:
        """Start, publish, kill, restart, read, stop."""
        with ProcessCluster(1, forked=forked) as cluster:
            process = cluster.processes["n1"]
            with cluster.client(cluster.leader_of("t", 0)) as client:
                self.assertEqual(client.produce("t", 0, [(None, b"v")])["error_code"], 0)
            self.assertRaises(subprocess.TimeoutExpired, process.wait, 0.01)
            self.assertEqual((cluster.kill("n1"), process.poll(), process.returncode), (-signal.SIGKILL,) * 3)
            process.send_signal(signal.SIGTERM)  # to nobody
            cluster.restart("n1")
            with cluster.client(cluster.leader_of("t", 0)) as client:
                self.assertEqual(client.fetch("t", 0, 0)["values"], [(0, b"v")])
            self.assertEqual(cluster.stop("n1"), 0)

    def test_a_port_in_use(self) -> None:
        """If this failed, a test would run against another test's node, and find its topics."""
        cluster = ProcessCluster(1)
        with (
            socket.create_server(cluster.client_address("n1")),
            self.assertRaisesRegex(ClusterFailed, "in use"),
            cluster,
        ):
            pass

    def test_forks(self) -> None:
        """If this failed, nodes that start as forks would behave otherwise than those of users, or not start beside threads."""
        failed: list[BaseException] = []

        def live() -> None:
            try:
                self.live(forked=True)
            except BaseException as error:
                failed.append(error)

        threads = [Thread(target=live) for _ in range(2)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        self.assertEqual(failed, [])

    def test_the_real_command(self) -> None:
        """If this failed, `twistd nebula` would not start a node, or clusters of programs that use this class would be broken."""
        self.live(forked=False)

    def test_what_a_fork_cannot_obey(self) -> None:
        """If this failed, a cluster that is to run the kernel in Python would run the one in C, and a test of it would show nothing."""
        with ProcessCluster(1, forked=True, settings={"KERNEL": "py"}) as cluster:
            self.assertIsInstance(cluster.processes["n1"], subprocess.Popen)

    def test_nobody_is_left_behind(self) -> None:
        """If this failed, a test that is killed would leave nodes that take the processor from all others."""
        folder = self.mktemp()
        os.mkdir(folder)
        done = subprocess.run([sys.executable, "-c", ABANDONED], cwd=folder, capture_output=True, text=True)
        self.assertEqual(done.returncode, -signal.SIGKILL, done.stderr)
        eventually("the node's end", lambda: not os.path.exists(f"/proc/{int(done.stdout)}"))
