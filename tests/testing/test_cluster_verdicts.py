"""Readiness, failure and cleanup of a cluster of scripted processes."""

import os
import signal
from pathlib import Path
from unittest.mock import Mock, patch

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing import processes
from nebula.testing.breaking import Breaker
from nebula.testing.processes import ClusterFailed, eventually
from nebula.testing.watched import NodeEnded, WatchedCluster
from tests.testing.manual_time import ManualTime
from tests.testing.scripted_cluster import ScriptedCluster

TIER = "quick"


class ScriptedWatchedCluster(WatchedCluster, ScriptedCluster):
    pass


class ClusterTests(SynchronousTestCase):
    def setUp(self):
        ManualTime(self, processes)
        self.directory = self.mktemp()
        os.mkdir(self.directory)
        self.cluster = ScriptedCluster(self.directory)

    def test_eventually(self):
        """If this failed, a wait would succeed without its condition, or hide an error."""
        self.assertEqual(eventually("it", Mock(side_effect=[0, OSError, KeyError, 7])), 7)
        self.assertRaises(ClusterFailed, eventually, "it", bool, 1)
        self.assertRaises(ValueError, eventually, "it", Mock(side_effect=[ValueError, 7]))

    def test_a_ready_node_runs_and_knows_the_cluster(self):
        """If this failed, tests would begin before the cluster has formed."""
        cluster, complete = self.cluster, self.cluster.metadata
        for change in ({"controller_id": -1}, {"brokers": complete["brokers"][:2]}):
            cluster.metadata = complete | change
            self.assertRaises(ClusterFailed, cluster.restart, "n1")
        cluster.metadata = complete
        cluster.wait_ready("n1")
        self.assertEqual(cluster.stop("n1"), 0)
        self.assertRaisesRegex(ClusterFailed, "exited with status 0", cluster.wait_ready, "n1")

    def test_a_dead_node_leads_nothing(self):
        """If this failed, a test would not wait for the election after a kill."""
        cluster = self.cluster
        cluster.add_partition("t", 2)
        self.assertEqual((cluster.controller(), cluster.leader_of("t", 0)), ("n1", "n2"))
        self.assertRaises(ClusterFailed, cluster.leader_of, "t", 1, 1)
        self.assertEqual([cluster.kill(name) for name in ("n1", "n2")], [-signal.SIGKILL] * 2)
        self.assertRaises(ClusterFailed, cluster.controller, 1)
        self.assertRaises(ClusterFailed, cluster.leader_of, "t", 0, 1)

    def test_a_traceback_in_a_log_fails_the_test(self):
        """If this failed, an unhandled error of a node would pass, or hide the test's own error."""
        for line in ("Traceback (most recent call last):", "Unhandled error in Deferred"):
            self.cluster.logs["n3"] = f"started\n{line}"
            self.cluster.__exit__(KeyError, KeyError(), None)
            self.assertRaisesRegex(ClusterFailed, "1 tracebacks", self.cluster.__exit__, None, None, None)

    def test_only_its_own_directory_is_removed(self):
        """If this failed, a cluster would delete the caller's data, or leave its own and its processes."""
        own = ScriptedCluster()
        for name in ("n1", "n2"):
            os.mkdir(self.cluster.data_dir(name))
        self.cluster.wipe("n1")
        for cluster in (own, self.cluster):
            cluster.close()
        self.assertEqual((os.path.exists(own.directory), os.listdir(self.directory)), (False, ["data_n2"]))
        self.assertEqual({process.poll() for process in own.processes.values()}, {-signal.SIGKILL})

    def test_closing_twice(self):
        """If this failed, `close` in a `with` block would end in an error about the deleted logs."""
        with ScriptedCluster() as own:
            own.close()
            own.log = Mock(side_effect=FileNotFoundError)
        own.log.assert_not_called()

    def test_credentials_are_required_and_private(self):
        """If this failed, a cluster with a password would be open, or other users could read its secrets."""
        cluster = ScriptedCluster(self.directory, password="word", secured=True)
        environ = cluster.environ("n1")
        modes = {Path(environ[f"NEBULA_{name}_FILE"]).stat().st_mode & 0o777 for name in ("ADMIN_PASSWORD", "SECRET")}
        self.assertEqual((environ["NEBULA_AUTH"], cluster.login, modes), ("on", ("admin", "word"), {0o600}))

    def test_a_watched_cluster_notices_unexpected_exits(self):
        """If this failed, a benchmark that has lost a node would print its figures."""
        for status in (0, 1, -signal.SIGKILL):
            cluster = ScriptedWatchedCluster(self.directory)
            self.assertEqual(cluster.stop("n2"), 0)
            cluster.kill("n1")
            cluster.spawn("n1")
            cluster.send_signal("n1", signal.SIGSTOP)
            cluster.processes["n1"].returncode = status
            cluster.kill("n1")
            self.assertRaises(NodeEnded, cluster.spawn, "n1")
            self.assertRaises(NodeEnded, cluster.close, judge=False)
            self.assertIsNotNone(cluster.processes["n3"].poll())

    def test_faults_of_the_demo(self):
        """If this failed, the console would report a fault that has not happened, or start a node twice."""
        breaker, first = Breaker(self.cluster), self.cluster.processes["n1"]
        self.addCleanup(breaker._server.server_close)
        actions = "start", "wipe", "freeze", "start", "start", "kill", "kill", "start"
        refused = [number for number, action in enumerate(actions) if "error" in breaker.carry_out("n1", action)]
        self.assertEqual((refused, first.signals), ([0, 1, 4, 6], [signal.SIGSTOP, signal.SIGCONT, signal.SIGKILL]))
        self.assertIn("error", breaker.carry_out("n9", "kill"))
        for node, action in (("n2", "kill"), ("n3", "freeze"), ("", "heal")):
            breaker.carry_out(node, action)
        self.assertEqual(self.cluster.spawned, ["n1", "n2"])
        self.assertEqual(self.cluster.processes["n3"].signals, [signal.SIGSTOP, signal.SIGCONT])

    def test_a_start_waits_for_every_node(self):
        """If this failed, a cluster would count as started without one node, or leave the others running."""
        self.patch(processes, "_is_free", lambda _port: True)
        for name in self.cluster.names:
            cluster = ScriptedCluster(self.directory)
            cluster.spawn, cluster.processes[name].returncode = cluster.spawned.append, 1
            self.assertRaisesRegex(ClusterFailed, f"{name} exited", cluster.__enter__)
            self.assertEqual(
                [node_name for node_name in cluster.spawned if cluster.processes[node_name].poll()], cluster.names
            )

    def test_a_watched_node_must_stop_cleanly(self):
        """If this failed, a node that fails during its shutdown would go unnoticed."""
        failing, logging = ScriptedWatchedCluster(self.directory), ScriptedWatchedCluster(self.directory)
        failing.processes["n3"].statuses[signal.SIGTERM] = 1
        logging.logs["n3"] = "12:00 Unable to format event"
        for cluster, phrase in ((failing, "status 1"), (logging, "1 tracebacks")):
            cluster.stop("n3")
            self.assertRaisesRegex(ClusterFailed, phrase, cluster.close)

    def test_a_client_is_the_administrator_only_without_own_credentials(self):
        """If this failed, a test of permissions would run as a super user."""
        cluster = ScriptedCluster(self.directory, password="sesame")
        with patch("nebula.client.NebulaClient") as new_client:
            for settings in ({}, {"user": "alice"}, {"token": "a"}):
                processes.ProcessCluster.client(cluster, **settings)
                self.assertEqual("sesame" in str(new_client.call_args), not settings)
