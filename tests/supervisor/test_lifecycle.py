"""The supervisor's readiness, backoff and shutdown, and the notifications of a worker node."""

import os
import signal
from pathlib import Path
from unittest import mock

from twisted.internet.defer import Deferred, succeed
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.process.supervisor import STOP_S, WATCHDOG_S, Supervisor
from nebula.broker.settings import load_settings
from nebula.model import AddressUnavailable
from nebula.storage.layout import NodeLayout
from nebula.supervisor import entry, notices
from nebula.supervisor.machine import MAX_PAUSE_S, PAUSE_S, REFUSED, Machine
from tests.supervisor.test_machine import FakeProcessReactor

TIER = "quick"


class LifecycleTests(SynchronousTestCase):
    """Two worker nodes that belong to a cluster, under systemd."""

    def setUp(self):
        self.addCleanup(signal.signal, signal.SIGUSR2, signal.getsignal(signal.SIGUSR2))
        self.system, self.notified, directory = FakeProcessReactor(), [], os.path.abspath(self.mktemp())
        self.enterContext(mock.patch.dict(os.environ, NOTIFY_SOCKET=f"{directory}/unused", WATCHDOG_USEC="0"))
        self.patch(Supervisor, "notify", lambda _systemd, state: self.notified.append(state.partition("=")[0]))
        identity = Path(NodeLayout(NodeLayout(directory).worker(1)).identity)
        identity.parent.mkdir(parents=True)
        identity.write_text('{"cluster": "one"}')
        settings = load_settings({"node": "n1", "workers": "2", "data_dir": directory}, {})
        self.machine = Machine(settings, [], "json", self.system)
        self.machine.startService()

    def test_ready_needs_every_worker_node(self):
        """If this failed, a rolling restart would continue while a worker node does not serve clients."""
        self.system.say("2", "READY=1")
        self.system.say("1", "WATCHDOG=1")
        self.assertEqual(self.notified, ["STATUS"])
        self.system.say("1", "READY=1")
        self.assertEqual(self.notified, ["STATUS", "READY"])

    def test_a_stopping_machine_stays_stopping(self):
        """If this failed, a shutdown would report readiness or a failure, or start a rolling restart."""
        stopped = self.machine.stopService()
        self.machine.restart()
        for number in "12":
            self.system.say(number, "READY=1")
        for number in "12":
            self.system.end(number, REFUSED)
        self.successResultOf(stopped)
        self.assertEqual((self.notified, self.machine.exit_code), (["STATUS", "STOPPING"], 0))
        self.assertEqual((self.system.signals, self.system.getDelayedCalls()), ([("2", "TERM")], []))

    def test_a_pending_restart_ends_with_the_machine(self):
        """If this failed, a worker node would outlive its service."""
        self.system.end("2", 0)
        self.machine.stopService()
        self.system.advance(PAUSE_S)
        self.assertEqual(list(self.system.running), ["1"])

    def test_backoff_is_limited_and_reset(self):
        """If this failed, a temporary failure would stop the machine, or delay all later restarts."""
        for _ in range(12):
            self.system.end("2", AddressUnavailable.exit_status)
            self.system.advance(MAX_PAUSE_S)
        self.system.say("2", "READY=1")
        self.system.end("2", None, signal.SIGKILL)
        self.system.advance(PAUSE_S)
        self.assertEqual((list(self.system.running), self.system.stopped), (["1", "2"], False))

    def test_a_refusal_of_a_later_worker_node(self):
        """If this failed, one ready worker node would hide the invalid setting of another."""
        self.system.say("1", "READY=1")
        self.system.end("2", REFUSED)
        self.assertEqual((self.system.stopped, self.machine.exit_code), (True, REFUSED))

    def test_each_rolling_restart_waits_for_the_new_processes(self):
        """If this failed, a former process's notice would count, or a restarted worker node be left unwatched."""
        self.system.callFromThread = self.system.callWhenRunning
        for _ in range(2):
            signal.getsignal(signal.SIGUSR2)(signal.SIGUSR2, None)
            for number in "12":
                self.system.end(number, REFUSED)
                self.assertEqual(self.system.signals, [(number, "TERM")])
                self.system.signals.clear()
                self.system.say(number, notices.CAUGHT_UP)
        for number in "12":
            self.system.end(number, 0)
        self.system.pump([PAUSE_S, STOP_S + WATCHDOG_S])
        self.assertEqual((list(self.system.running), self.system.signals, self.system.stopped), (["1", "2"], [], False))

    def test_log_lines_are_not_notifications(self):
        """If this failed, text in a log could make the machine ready."""
        self.system.running["2"].childDataReceived(1, b"READY=1\n")
        self.system.say("1", "READY=1")
        self.assertNotIn("READY", self.notified)

    def test_a_restart_leaves_no_kill_timer(self):
        """If this failed, a worker node that stopped in time would be killed after its restart."""
        self.system.say("1", "READY=1")
        self.machine.restart()
        self.system.end("1", 0)
        self.system.advance(STOP_S)
        self.assertEqual(self.system.signals, [("1", "TERM")])

    def test_a_stop_during_a_restart_starts_nothing(self):
        """If this failed, a worker node would be started while its machine stops."""
        self.machine.restart()
        self.machine.stopService()
        self.system.end("1", 0)
        self.assertEqual(list(self.system.running), ["2"])


class WorkerNodeTests(SynchronousTestCase):
    def test_notices_are_lines_in_the_pipe(self):
        """If this failed, the supervisor would kill a healthy worker node, or its exit would crash one."""
        (reader, writer), clock = os.pipe(), Clock()
        self.addCleanup(os.close, writer)
        self.patch(notices, "NOTICES", writer)
        sender = notices.WorkerNotices(clock, str)
        sender.privilegedStartService()
        clock.advance(WATCHDOG_S / 2)
        os.set_blocking(reader, False)
        with open(reader, "rb", buffering=0) as pipe:
            self.assertEqual(pipe.read().splitlines()[1:], [b"WATCHDOG=1"] * 2)
        sender.ready()
        self.assertFalse(os.get_blocking(writer))

    def test_no_readiness_checks_after_a_stop(self):
        """If this failed, a stopping worker node would report that it has caught up."""
        late = Deferred()
        for first in (succeed(["it lags"]), late):
            clock, sent = Clock(), []
            notice = notices.CaughtUpNotice(sent.append, [succeed([]), first].pop, clock)
            notice.ready()
            notice.stopping()
            notice.ready()
            if first is late:
                late.callback(["it lags"])
            self.assertEqual((sent, clock.getDelayedCalls()), ([], []))

    def test_a_worker_node_runs_only_under_its_supervisor(self):
        """If this failed, a worker node would outlive a supervisor that was killed."""
        system, twistd = mock.Mock(getppid=lambda: 7), self.enterContext(mock.patch("twisted.scripts.twistd.run"))
        self.enterContext(mock.patch.multiple(entry, os=system, ctypes=system, _is_supervised=False))
        system.c_ulong = int
        self.assertFalse(entry.is_supervised())
        entry.run(7)
        system.setpgid.assert_called_once_with(0, 0)
        system.CDLL().prctl.assert_called_once_with(entry.PR_SET_PDEATHSIG, signal.SIGTERM, 0, 0, 0)
        self.assertRaises(SystemExit, entry.run, 8)
        self.assertEqual((entry.is_supervised(), twistd.call_count), (True, 1))
