"""Signals that stop a node, jobs that are cancelled, and callbacks that fail."""

import signal
from queue import SimpleQueue
from types import SimpleNamespace
from unittest import mock
from unittest.mock import Mock

from twisted.internet.error import ReactorNotRunning
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.process.jobs import JobThread
from nebula.broker.process.signals import stop_on_signals
from nebula.broker.process.turns import Turns

TIER = "quick"


class StoppingTests(SynchronousTestCase):
    def test_signals_stop_the_reactor_unless_ignored(self):
        """If this failed, a node would die without a handover, or stop in spite of nohup."""
        handlers, reactor = {}, Mock(callWhenRunning=lambda call: call(), callFromThread=lambda call, name: call(name))
        with mock.patch.multiple(signal, signal=handlers.__setitem__, getsignal={signal.SIGHUP: signal.SIG_IGN}.get):
            stop_on_signals(reactor)
        reactor.stop.side_effect = [None, ReactorNotRunning()]
        for number, handler in handlers.items():
            handler(number, None)
        self.assertEqual((set(handlers), reactor.stop.call_count), ({signal.SIGINT, signal.SIGTERM}, 2))

    def test_a_cancelled_job(self):
        """If this failed, a compaction would go on with the files of a deleted replica, or be reported as done."""
        reports, steps, done, cancel = SimpleQueue(), [], Mock(), SimpleQueue()
        thread = JobThread(SimpleNamespace(callFromThread=reports.put), sleep=lambda _seconds: cancel.get(timeout=10)())
        self.addCleanup(thread.stop)
        cancel.put(thread.run((steps.append(step) for step in range(2)), done))
        reports.get(timeout=10)()
        self.assertEqual((steps, done.called), ([0], False))

    def test_a_failing_response_harms_no_other(self):
        """If this failed, one bug would leave other requests without their responses."""
        turns, done = Turns(Clock()), Mock()
        for call in (Mock(side_effect=ValueError), done, done):
            turns.soon(call)
        turns.clock.advance(0)
        self.assertEqual((done.call_count, len(self.flushLoggedErrors(ValueError))), (2, 1))
