"""Word to systemd, over a real datagram socket and a clock that is moved by hand."""

import contextlib
import os
import socket

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.process.supervisor import PAUSE_S, Supervisor

TIER = "quick"


class SupervisorTests(SynchronousTestCase):
    """sd_notify(3)."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.wrong = ""
        self.address = f"\0nebula-test-{os.getpid()}-{id(self)}"
        self.socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        self.addCleanup(self.socket.close)
        self.socket.bind(self.address)
        environ = {"NOTIFY_SOCKET": "@" + self.address[1:], "WATCHDOG_USEC": "4000000"}
        self.assertTrue(Supervisor.is_configured(environ))
        self.supervisor = Supervisor(environ, self.clock, lambda: self.wrong)

    def heard(self) -> list[str]:
        said = []
        try:
            while True:
                said.append(self.socket.recv(1000).decode())
        except BlockingIOError:
            return said

    def test_the_order_of_a_life(self) -> None:
        """Broken: systemd takes the node for ready before it is, or for hung while it works."""
        self.supervisor.privilegedStartService()
        self.assertEqual(self.heard(), ["STATUS=starting: waiting for the cluster", "WATCHDOG=1"])
        self.clock.pump([1.0] * 4)
        self.assertEqual(self.heard(), ["WATCHDOG=1"] * 2)
        self.supervisor.ready()
        self.supervisor.stopping()
        self.assertEqual([text.splitlines()[0] for text in self.heard()], ["READY=1", "STOPPING=1"])
        self.supervisor.stopService()
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_a_dead_disk_is_not_vouched_for(self) -> None:
        """Broken: a node that can do nothing any more is kept alive by its own watchdog."""
        self.supervisor.privilegedStartService()
        self.heard()
        self.wrong = "its disk failed"
        self.clock.pump([1.0] * 10)
        self.assertEqual(self.heard(), [])
        self.supervisor.stopService()

    def test_a_busy_supervisor(self) -> None:
        """If this failed, systemd would wait for ever for a node that was ready while it had no time to listen."""
        with (
            socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as other,
            contextlib.suppress(BlockingIOError),
        ):
            while True:
                other.sendto(b"somebody else's", self.address)
        self.supervisor.ready()
        self.supervisor.stopping()
        self.assertEqual(set(self.heard()), {"somebody else's"})
        self.clock.advance(PAUSE_S)
        self.assertEqual([text.splitlines()[0] for text in self.heard()], ["READY=1", "STOPPING=1"])
        self.supervisor.stopService()
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_nobody_listens(self) -> None:
        """Broken: a supervisor that went away takes the node with it."""
        self.socket.close()
        self.supervisor.privilegedStartService()
        self.supervisor.ready()
        self.supervisor.stopService()
        for environ in ({}, {"NOTIFY_SOCKET": ""}, {"NOTIFY_SOCKET": "relative"}):
            self.assertFalse(Supervisor.is_configured(environ))
