"""Clusters of real processes, which applications use too: forked nodes, and nodes that `twistd` starts."""

import signal
import socket
import subprocess
from threading import Thread

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing.processes import ClusterFailed, ProcessCluster
from tests.support.tiers import in_tier

TIER = "quick"


class ProcessClusterCase(SynchronousTestCase):
    """The fixture of `ProcessClusterTests`, here and in `test_node_commands.py`."""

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


class ProcessClusterTests(ProcessClusterCase):
    """One node."""

    def test_a_port_in_use(self) -> None:
        """If this failed, a test would run against another test's node, and find its topics."""
        cluster = ProcessCluster(1)
        with (
            socket.create_server(cluster.client_address("n1")),
            self.assertRaisesRegex(ClusterFailed, "in use"),
            cluster,
        ):
            pass

    @in_tier("gate")
    def test_forks(self) -> None:
        """If this failed, nodes that start as forks would behave otherwise than those of users,
        or not start beside threads."""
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
