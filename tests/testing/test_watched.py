"""`WatchedCluster`, with which benchmarks notice that a node has ended."""

import signal

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing.watched import NodeEnded, WatchedCluster

TIER = "gate"


class WatchedTests(SynchronousTestCase):
    def test_only_unexpected_exits_fail(self) -> None:
        """If this failed, a benchmark that lost a node would print good figures,
        or one that stops a node itself would fail."""
        cluster = self.enterContext(WatchedCluster(1))
        cluster.stop("n1")
        cluster.spawn("n1")
        cluster.kill("n1")
        cluster.check()

        other = WatchedCluster(1)
        other.spawn("n1")
        other.kill("n1")
        other.spawn("n1")
        other.processes["n1"].send_signal(signal.SIGKILL)  # as the kernel does when memory runs out
        other.processes["n1"].wait(60)
        self.assertRaises(NodeEnded, other.spawn, "n1")
        self.assertIn("n1 ended unexpectedly with status -9", str(self.assertRaises(NodeEnded, other.close)))
