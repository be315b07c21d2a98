"""Tests whether a TCP port accepts connections, without making one that its server sees.

A probe withholds the last packet of the handshake, and sends a reset instead. So the server's kernel responds, however
busy the server is, and TLS, authentication, connection limits and metrics are not involved. Linux withholds the packet
for 0.2 s. If this process stalls for longer, the server sees a connection that ends without data.
"""

import errno
import socket
import struct
from collections.abc import Callable
from functools import partial
from typing import Any

from twisted.internet.interfaces import IReactorFDSet, IWriteDescriptor
from twisted.python.failure import Failure
from zope.interface import implementer

from nebula.platforms import TCP_DEFER_ACCEPT

RESET_ON_CLOSE = struct.pack("ii", 1, 0)
PENDING = errno.EINPROGRESS, errno.EALREADY
LOCAL_ERRORS = errno.EADDRNOTAVAIL, errno.EAGAIN, errno.ENOBUFS, errno.ENOMEM
"""Errors that show a lack of resources on this machine, and nothing about the port."""


@implementer(IWriteDescriptor)
class PortProbe:
    """One attempt to connect to an IP address and port.
    Twisted's connectors take several reactor turns to reset a connection."""

    def __init__(self, reactor: Any, address: tuple[str, int]) -> None:
        self._reactor = reactor
        self._address = address
        self._socket: socket.socket | None = None
        self._is_open: bool | None = None
        try:
            self._socket = socket.socket(socket.AF_INET6 if ":" in address[0] else socket.AF_INET)
            self._socket.setblocking(False)
            self._socket.setsockopt(socket.IPPROTO_TCP, TCP_DEFER_ACCEPT, 1)
            self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET_ON_CLOSE)
            self._connect()
            self._connect()  # within one machine, the response has arrived already
        except OSError:
            self._close()
        if self._socket is not None:
            reactor.addWriter(self)

    def finish(self) -> bool | None:
        """End the probe, and return whether the port has accepted it. None if this machine could not send it."""
        self._connect()
        self._close()
        return self._is_open

    def _connect(self) -> None:
        """Begin the handshake, or read its state from the kernel."""
        if self._socket is not None:
            error = self._socket.connect_ex(self._address)
            self._is_open = None if error in LOCAL_ERRORS else error in (0, errno.EISCONN)
            if error not in PENDING:
                self._close()

    def _close(self) -> None:
        if self._socket is not None:
            self._reactor.removeWriter(self)
            self._socket.close()
            self._socket = None

    # ── Twisted's hooks ─────────────────────────────────────────────────────────────────────────────────────────────

    def fileno(self) -> int:
        return -1 if self._socket is None else self._socket.fileno()

    def doWrite(self) -> None:
        self.finish()

    def connectionLost(self, reason: Failure) -> None:
        self.finish()

    def logPrefix(self) -> str:
        return "PortProbe"


StartProbe = Callable[[tuple[str, int]], PortProbe]


def port_prober(reactor: Any) -> StartProbe | None:
    """The function that starts a probe; None if the platform cannot withhold the packet,
    or the reactor has no sockets."""
    return partial(PortProbe, reactor) if TCP_DEFER_ACCEPT and IReactorFDSet.providedBy(reactor) else None
