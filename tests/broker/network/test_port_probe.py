"""Probes of real ports on the loopback interface."""

import errno
import socket
from unittest import mock

from twisted.internet.testing import MemoryReactor
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.network.port_probe import PortProbe

TIER = "quick"


class PortProbeTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.reactor = MemoryReactor()
        self.server = self.enterContext(socket.socket())
        self.server.bind(("127.0.0.1", 0))
        self.server.setblocking(False)

    def probe(self) -> PortProbe:
        return PortProbe(self.reactor, self.server.getsockname())

    def test_the_server_sees_no_connection(self) -> None:
        """If this failed, probes would use up connection limits, and fill the backlog of a busy node."""
        self.server.listen(2)
        self.assertEqual([self.probe().finish() for _ in range(10)], [True] * 10)
        self.assertRaises(BlockingIOError, self.server.accept)

    def test_a_refusal(self) -> None:
        """If this failed, a rule that rejects connections would not be found."""
        self.assertIs(self.probe().finish(), False)

    def test_no_response(self) -> None:
        """If this failed, a rule that drops packets would not be found, or each probe would leak a socket."""
        self.server.listen(0)
        self.enterContext(socket.create_connection(self.server.getsockname()))  # a full backlog drops packets
        probe = self.probe()
        self.assertEqual(self.reactor.getWriters(), [probe])
        self.assertEqual((probe.finish(), probe.fileno(), self.reactor.getWriters()), (False, -1, []))

    def test_no_file_descriptor(self) -> None:
        """If this failed, a node without free descriptors would blame its peers."""
        with mock.patch("socket.socket", side_effect=OSError(errno.EMFILE, "Too many open files")):
            self.assertIsNone(self.probe().finish())
