"""Whole requests to an open node, because a well-formed request may still be invalid for its handler."""

import struct

from twisted.internet.error import ConnectionDone
from twisted.internet.testing import StringTransport
from twisted.logger import ILogObserver, LogEvent, globalLogPublisher
from twisted.python.failure import Failure
from zope.interface import implementer

from tests.support.fuzzing.inputs import Parser
from tests.support.fuzzing.wire import REQUESTS
from tests.support.simulator.broker import ManualBroker

EACH = 5000
"""Requests to one node. The next gets an empty one, since requests leave topics and groups behind."""


@implementer(ILogObserver)
class Surprises:
    """The unexpected failures in the log."""

    def __init__(self) -> None:
        self._failures: list[Failure] = []
        globalLogPublisher.addObserver(self)

    def __call__(self, event: LogEvent) -> None:
        """The node's log."""
        if "log_failure" in event:
            self._failures.append(event["log_failure"])

    def begin(self) -> None:
        """Discard the earlier log entries."""
        self._failures.clear()

    def judge(self) -> None:
        """:raises Exception: the first that was written since `begin`."""
        if self._failures:
            self._failures[0].raiseException()


class Served:
    """A node."""

    def __init__(self) -> None:
        self._left = 0
        self._surprises = Surprises()

    def serve(self, data: bytes) -> None:
        """Send one request. :raises Exception: its response failed."""
        self._surprises.begin()
        if not self._left:
            self._node, self._left = ManualBroker(data_dir="/"), EACH
            self._node.create("t", 2)
        self._left -= 1
        connection = self._node.server.buildProtocol(None)
        connection.makeConnection(StringTransport())
        connection.dataReceived(struct.pack(">i", len(data)) + data)
        self._node.run()
        connection.connectionLost(Failure(ConnectionDone()))
        self._node.run()
        self._surprises.judge()


SERVED = {"served": Parser(Served().serve, REQUESTS)}
