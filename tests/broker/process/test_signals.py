"""Signals: each stops a node once, and in order."""

import signal
from collections.abc import Callable

from twisted.internet.error import ReactorNotRunning
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.process.signals import SIGNALS, stop_on_signals
from nebula.testing.processes import ProcessCluster

TIER = "full"


class RunningReactor:
    """A reactor that runs, until it is stopped."""

    stops = 0

    def callWhenRunning(self, work: Callable[[], object]) -> None:
        work()

    def callFromThread(self, work: Callable[..., object], *arguments: object) -> None:
        work(*arguments)

    def stop(self) -> None:
        self.stops += 1
        if self.stops > 1:
            raise ReactorNotRunning


class SignalTests(SynchronousTestCase):
    """`stop_on_signals`, and a node that gets signals."""

    def setUp(self) -> None:
        for each in SIGNALS:
            self.addCleanup(signal.signal, each, signal.getsignal(each))

    def test_each_stops(self) -> None:
        """If this failed, a closed terminal would end a node as kill -9 does,
        or a second signal would log a traceback."""
        for each in SIGNALS:
            signal.signal(each, signal.SIG_DFL)
        reactor = RunningReactor()
        stop_on_signals(reactor)
        for count, each in enumerate(SIGNALS, 1):
            signal.raise_signal(each)
            self.assertEqual(reactor.stops, count)

    def test_nohup(self) -> None:
        """If this failed, a node that was started with nohup would end with its terminal."""
        signal.signal(signal.SIGHUP, signal.SIG_IGN)
        reactor = RunningReactor()
        stop_on_signals(reactor)
        signal.raise_signal(signal.SIGHUP)
        self.assertEqual(reactor.stops, 0)

    def test_a_node(self) -> None:
        """If this failed, a node would not hand over when its terminal is closed,
        or its supervisor would take that for a crash."""
        signal.signal(signal.SIGHUP, signal.SIG_DFL)  # the tests may run under nohup, which the node would inherit
        with ProcessCluster(1, forked=False) as cluster:
            node = cluster.processes["n1"]
            node.send_signal(signal.SIGHUP)
            node.send_signal(signal.SIGTERM)
            self.assertEqual(node.wait(60), 0)
            log = cluster.log("n1")
            self.assertIn("Received SIGHUP", log)
            self.assertIn("Server Shut Down", log)
