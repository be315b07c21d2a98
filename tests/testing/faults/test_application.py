"""The restarts and the exit status of a process under test, with simulated processes."""

import os
import signal
import socket
from queue import SimpleQueue
from types import SimpleNamespace
from unittest.mock import Mock

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing.faults import application
from nebula.testing.faults.application import Application, StillRunning

TIER = "quick"


class SimulatedProcess:
    """A process that exits with `status` or, if that is None, at its first signal."""

    def __init__(self, status):
        self.pid, self.ends = os.getpgrp(), SimpleQueue()
        if status is not None:
            self.ends.put(status)

    def wait(self):
        self.returncode = self.ends.get(timeout=30)
        return self.returncode


class ApplicationTests(SynchronousTestCase):
    def start(self, *statuses, max_restarts=2, ignored=None):
        processes, self.restarted, self.signals = [], [], []

        def spawn(*_command, **_options):
            processes.append(SimulatedProcess(statuses[len(processes)]))
            return processes[-1]

        def kill(_group, number):
            self.signals.append(number)
            if number != ignored:
                processes[-1].ends.put(-number)

        self.patch(application, "subprocess", SimpleNamespace(Popen=spawn))
        self.patch(application, "os", SimpleNamespace(**vars(os) | {"killpg": kill}))
        self.patch(application, "kill_at_end_of_file", lambda *_arguments: None)
        return Application(["program"], max_restarts, self.restarted.append)

    def test_restarts_after_failures(self):
        """If this failed, a failing program would pass or restart indefinitely, or its children would survive it."""
        for statuses, status, restarts in (((0, 1), 0, 0), ((1, 2, 0), 0, 2), ((1, 2, 3, 0), 3, 2)):
            started = self.start(*statuses)
            self.assertEqual((started.wait(), started.restarts, len(self.restarted)), (status, restarts, restarts))
            self.assertEqual((started.stop(), self.signals), (status, [signal.SIGKILL] * (restarts + 1)))

    def test_a_crash_is_no_failure(self):
        """If this failed, injected crashes would use up the restarts, or excuse later failures."""
        started = self.start(None, 3, 0, max_restarts=0)
        started.crash()
        self.assertEqual((started.wait(), started.restarts, started.failures), (3, 1, 1))

    def test_stop(self):
        """If this failed, a stopped program would start again, or survive by ignoring SIGTERM."""
        for ignored, expected in ((None, signal.SIGTERM), (signal.SIGTERM, signal.SIGKILL)):
            started = self.start(None, 0, ignored=ignored)
            self.assertRaises(StillRunning, started.wait, 0)
            self.assertEqual((started.stop(0), started.restarts, started.failures), (-expected, 0, 0))

    def test_connections_of_its_process_group(self):
        """If this failed, a crash would never happen, or happen at the request of another process."""
        started, server = self.start(0), self.enterContext(socket.create_server(("127.0.0.1", 0)))
        started.wait()
        client = self.enterContext(socket.create_connection(server.getsockname()))
        transport = SimpleNamespace(
            getPeer=lambda: SimpleNamespace(port=client.getsockname()[1]),
            getHost=lambda: SimpleNamespace(port=server.getsockname()[1]),
        )
        self.assertEqual(started.has_connection(Mock(transport=transport)), os.path.exists("/proc/net/tcp"))
        application.os.getpgid = lambda _pid: -1
        self.assertFalse(started.has_connection(Mock(transport=transport)))
