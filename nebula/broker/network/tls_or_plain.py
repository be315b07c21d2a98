"""A port that accepts both TLS and some plaintext connections, distinguished by their first byte."""

from collections.abc import Callable
from typing import Any

from twisted.internet.protocol import Factory, Protocol

from nebula.broker.network.tls import TLSFactory

HANDSHAKE = b"\x16"
"""The first byte of TLS (RFC 8446, 5.1).
A first frame is under 16 MiB, so it begins with a zero; HTTP begins with a letter."""
FIRST_S = 10.0
"""Seconds within which the first byte comes."""
MAX_SILENT_CONNECTIONS = 128
"""The maximum number of connections that have sent nothing; the oldest is evicted."""


class Undecided(Protocol):
    """A connection that has not sent its first byte yet. That byte selects the protocol that replaces this one."""

    factory: TLSOrPlain
    transport: Any

    def __init__(self, address: Any) -> None:
        self._address = address
        self._late: Any = None

    def connectionMade(self) -> None:
        self._late = self.factory.reactor.callLater(FIRST_S, self.abort)
        self.factory.silent[self] = None

    def abort(self) -> None:
        self.transport.abortConnection()

    def dataReceived(self, data: bytes) -> None:
        self._over()
        protocol = self.factory.fitting(data, self.transport, self._address)
        if protocol is None:
            self.abort()
            return
        self.transport.protocol = protocol
        protocol.makeConnection(self.transport)
        protocol.dataReceived(data)

    def connectionLost(self, reason: Any = None) -> None:
        self._over()

    def _over(self) -> None:
        self.factory.silent.pop(self, None)
        if self._late.active():
            self._late.cancel()


class TLSOrPlain(Factory):
    """Accepts TLS connections, and plaintext ones where they are allowed, on the same port."""

    noisy = False

    def __init__(self, tls: TLSFactory, plain: Any, takes_plain: Callable[[Any], bool], reactor: Any) -> None:
        """:param takes_plain: returns whether a connection, given as its transport, may use plaintext."""
        self._tls = tls
        self._plain = plain
        self._takes_plain = takes_plain
        self.reactor = reactor
        self.silent: dict[Undecided, None] = {}

    def doStart(self) -> None:
        """The port listens."""
        self._tls.doStart()

    def doStop(self) -> None:
        """Called when the port stops listening."""
        self._tls.doStop()

    def buildProtocol(self, addr: Any) -> Any:
        if len(self.silent) >= MAX_SILENT_CONNECTIONS:
            next(iter(self.silent)).abort()
        protocol = Undecided(addr)
        protocol.factory = self
        return protocol

    def fitting(self, data: bytes, transport: Any, address: Any) -> Any:
        """Build the protocol for a connection that begins with `data`; None if it is refused."""
        if data[:1] != HANDSHAKE and self._takes_plain(transport):
            return self._plain.buildProtocol(address)
        return self._tls.buildProtocol(address)
