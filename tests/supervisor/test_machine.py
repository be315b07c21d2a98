"""The supervisor of workers, with processes and time in the test's hand.
`tests.supervisor.test_workers` starts real ones."""

import signal
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

from twisted.internet.error import ProcessDone, ProcessTerminated
from twisted.internet.task import Clock
from twisted.logger import globalLogPublisher
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.process.logs import LINE
from nebula.broker.process.supervisor import STOP_S, WATCHDOG_S
from nebula.broker.settings import load_settings
from nebula.supervisor.machine import PAUSE_S as RESTART_S
from nebula.supervisor.machine import Machine
from nebula.supervisor.notices import CAUGHT_UP, NOTICES, PAUSE_S, CaughtUpNotice

TIER = "quick"


class FakeProcessReactor(Clock):
    """The part of a reactor that starts processes."""

    def __init__(self) -> None:
        super().__init__()
        self.running: dict[str, Any] = {}
        """Worker number -> the protocol of its process."""
        self.signals: list[tuple[str, str]] = []
        self.stopped = False

    def spawnProcess(self, protocol: Any, _program: str, command: list[str], _environ: Any, childFDs: Any) -> Any:
        number = command[command.index("--worker") + 1]
        assert number not in self.running, "it runs already"
        assert childFDs[NOTICES] == "r"
        self.running[number] = protocol
        return SimpleNamespace(signalProcess=lambda name: self.signals.append((number, name)))

    def callWhenRunning(self, call: Callable[..., Any], *arguments: Any) -> None:
        call(*arguments)

    def stop(self) -> None:
        self.stopped = True

    def say(self, number: str, state: str) -> None:
        self.running[number].childDataReceived(NOTICES, f"{state}\n".encode())
        self.advance(0)

    def end(self, number: str, code: int | None = 0, by: int | None = None) -> None:
        reason = ProcessDone(0) if code == 0 else ProcessTerminated(code, by)
        self.running.pop(number).processEnded(Failure(reason))
        self.advance(0)


class MachineProcessTests(SynchronousTestCase):
    """A machine with two workers."""

    def setUp(self) -> None:
        self.addCleanup(signal.signal, signal.SIGUSR2, signal.getsignal(signal.SIGUSR2))
        self.system = FakeProcessReactor()
        settings = load_settings({"node": "n1", "workers": "2", "data_dir": self.mktemp()}, {})
        self.machine = Machine(settings, ["--id", "n1", "--workers", "2"], "json", self.system)
        self.machine.startService()

    def both_ready(self) -> None:
        for number in ("1", "2"):
            self.system.say(number, "STATUS=starting")
            self.system.say(number, "READY=1\nSTATUS=serving")

    def test_the_first_begins_alone(self) -> None:
        """If this failed, a later worker would start without the secret that the first one makes."""
        self.assertEqual([*self.system.running], ["1"])
        self.system.say("1", "STATUS=starting: waiting for the cluster")
        self.assertEqual([*self.system.running], ["1", "2"])

    def test_a_dead_worker_is_started_again(self) -> None:
        """If this failed, a machine would continue with fewer cores,
        or start a worker that fails a hundred times a second."""
        self.both_ready()
        for pause in (RESTART_S, 2 * RESTART_S):
            self.system.end("2", None, 9)
            self.system.advance(pause * 0.9)
            self.assertEqual([*self.system.running], ["1"])
            self.system.advance(pause * 0.1)
            self.assertEqual([*self.system.running], ["1", "2"])
        self.system.end("1", 1)
        self.assertFalse(self.system.stopped, "it was ready before, so its settings are right")

    def test_a_refused_start(self) -> None:
        """If this failed, a wrong setting would be tried indefinitely,
        and systemd would treat the machine as started."""
        self.system.end("1", 1)
        self.assertEqual((self.system.stopped, self.machine.exit_code), (True, 1))

    def test_a_worker_that_hangs(self) -> None:
        """If this failed, the partitions of a worker that hangs would wait for somebody to notice."""
        self.both_ready()
        self.system.advance(WATCHDOG_S / 2)
        self.system.say("1", "WATCHDOG=1")
        self.system.advance(WATCHDOG_S / 2)
        self.assertEqual(self.system.signals, [("2", "KILL")])

    def test_one_by_one(self) -> None:
        """If this failed, two workers could be away at the same time while a machine is upgraded."""
        self.both_ready()
        self.machine.restart()
        self.machine.restart()
        self.assertEqual(self.system.signals, [("1", "TERM")])
        self.system.end("1")
        self.system.say("1", "READY=1")
        self.assertEqual(len(self.system.signals), 1, "it has not caught up")
        self.system.say("1", CAUGHT_UP)
        self.assertEqual(self.system.signals, [("1", "TERM"), ("2", "TERM")])

    def test_stop(self) -> None:
        """If this failed, one SIGTERM would leave workers behind, or end them while they hand over to each other."""
        self.both_ready()
        self.machine.restart()
        done = self.machine.stopService()
        self.assertEqual(self.system.signals, [("1", "TERM"), ("2", "TERM")])
        self.system.end("2")
        self.assertEqual(self.system.signals[2:], [("1", "TERM")])
        self.system.advance(STOP_S)
        self.assertIn(("1", "KILL"), self.system.signals)
        self.assertNoResult(done)
        self.system.end("1", None, 9)
        self.successResultOf(done)
        self.assertEqual((self.system.running, self.system.getDelayedCalls()), ({}, []))

    def test_one_log(self) -> None:
        """If this failed, lines would be torn, or nobody could tell which worker has written them."""
        events: list[Any] = []
        globalLogPublisher.addObserver(events.append)
        self.addCleanup(globalLogPublisher.removeObserver, events.append)
        process = self.system.running["1"]
        process.childDataReceived(2, b'{"node": "n1", "ms')
        process.childDataReceived(2, b'g": "a"}\nSegmentation fault\n')
        self.assertEqual(events[0][LINE], '{"node": "n1", "msg": "a"}')
        self.assertEqual((events[1]["name"], events[1]["line"]), ("n1", "Segmentation fault"))
        process.childDataReceived(2, b'{"node": "n1", "ms')
        self.system.end("1", None, 9)
        self.assertEqual((events[2]["line"], LINE in events[2]), ('{"node": "n1", "ms', False))


class CaughtUpTests(SynchronousTestCase):
    """A worker node's notifications after its start."""

    def test_a_worker_waits_for_its_replicas(self) -> None:
        """If this failed, the next worker would be stopped while this one lacks records."""
        from twisted.internet.defer import succeed

        clock, notifications, missing = Clock(), list[str](), ["orders-0 is behind"]
        notice = CaughtUpNotice(notifications.append, lambda: succeed([*missing]), clock)
        notice.ready()
        clock.advance(PAUSE_S)
        self.assertEqual(notifications, [])
        missing.clear()
        clock.advance(PAUSE_S)
        self.assertEqual((notifications, clock.getDelayedCalls()), ([CAUGHT_UP], []))
