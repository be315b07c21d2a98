"""Connection limits of the HTTP port. A connection whose request is being answered is never closed to admit another.

At the limit, a new connection replaces one that has been silent for a while, or else the one that has been idle
longest. If there is neither, it is admitted into a reserve. So a burst of clients is not reset before its requests are
read, and health probes are answered even when all other requests get 503.
"""

from functools import cached_property
from typing import Any, cast

from twisted.internet.interfaces import IAddress, IDelayedCall, IReactorTime
from twisted.internet.protocol import connectionDone
from twisted.protocols.policies import ProtocolWrapper, WrappingFactory
from twisted.python.failure import Failure
from twisted.web.server import Request, Site

from nebula.broker.admin.console_users import ShownCertificate

MAX_CONNECTIONS = 256
"""The default of the setting `http_connections`."""
RESERVE = 128
"""Connections that are admitted beyond the limit while none can be replaced."""
HEADER_S = 5.0
"""Seconds within which a client must send the whole header of its first request."""
GRACE_S = 1.0
"""Seconds for which a new connection is not replaced: its request is probably in flight."""
FLUSH_S = 30.0
"""Seconds for which a replaced idle connection may still send the end of its last response."""
MAX_PIPELINED_REQUESTS = 8
"""The maximum number of requests per read.
Thousands of tiny ones fit into a read, and would all be served in one reactor turn."""
BAD_REQUEST = b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\nContent-Length: 0\r\n\r\n"


class PromptConnection(ProtocolWrapper):
    """A connection that must send a request soon.
    A client that speaks another protocol gets 400 at once, or both sides would wait."""

    factory: BoundedConnections
    silent = True
    """No complete header has arrived yet."""
    receiving = False
    """A part of a request has arrived."""
    responses = 0
    """Responses in progress."""
    active_at = 0.0
    """The last time at which the connection was opened, received data, or finished a response."""
    _channel: Any = None
    _header_tail = b""
    _abort_timer: IDelayedCall | None = None
    _pipelined = 0
    """Requests in the latest read."""

    def makeConnection(self, transport: Any) -> None:
        self.active_at = self.factory.reactor.seconds()
        self._abort_timer = self.factory.reactor.callLater(HEADER_S, transport.abortConnection)
        super().makeConnection(transport)

    def begin_response(self, request: Request) -> bool:
        """Count a complete request. Returns False, and closes the connection, if too many were pipelined."""
        self._pipelined += 1
        if self._pipelined > MAX_PIPELINED_REQUESTS:
            self.abortConnection()
            return False
        self._channel = request.channel
        self.receiving = False
        self.responses += 1
        self.factory.working.add(self)
        request.notifyFinish().addBoth(self._end_response)
        return True

    def begin_stream(self) -> None:
        """Exempt the response in progress from the limit, because streams of records have their own."""
        self.factory.working.discard(self)
        self.factory.streams.add(self)

    @cached_property
    def _own_address(self) -> IAddress:
        return cast(IAddress, super().getHost())

    def getHost(self) -> IAddress:
        """The node's address. Several checks of each request need it, and asking the socket is a system call."""
        return self._own_address

    @cached_property
    def certificate(self) -> str:
        """The client's `ShownCertificate`; empty if it has none. It is known once a request has arrived."""
        transport: Any = self.transport
        shown = transport.getPeerCertificate() if hasattr(transport, "getPeerCertificate") else None
        return "" if shown is None else ShownCertificate.of(shown.to_cryptography(), transport.abortConnection)

    def _end_response(self, _outcome: object) -> None:
        self.responses -= 1
        self.active_at = self.factory.reactor.seconds()
        self.factory.streams.discard(self)
        if not self.responses:
            self.factory.working.discard(self)

    def evict(self) -> None:
        """Close the connection. The end of a finished download may still be in the send buffer, so an idle connection
        is closed gracefully."""
        if self._channel is None or self.receiving:
            self.transport.abortConnection()  # type: ignore[union-attr]
        else:
            self._abort_timer = self.factory.reactor.callLater(FLUSH_S, self.abortConnection)
            self._channel.loseConnection()

    def dataReceived(self, data: bytes) -> None:
        """Reject a client that does not speak HTTP, and note when the first header is complete."""
        self._pipelined = 0
        self.receiving = True
        if self.silent:
            if not self._header_tail and not data[:1].isupper():
                self.write(BAD_REQUEST)
                self.loseConnection()
                return
            self._header_tail = self._header_tail[-3:] + data
            if b"\r\n\r\n" in self._header_tail:
                self._stop_timer()
        if not self.silent:
            self.active_at = self.factory.reactor.seconds()
        super().dataReceived(data)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._stop_timer()
        super().connectionLost(reason)

    def _stop_timer(self) -> None:
        self.silent = False
        self._header_tail = b""
        if self._abort_timer is not None and self._abort_timer.active():
            self._abort_timer.cancel()


class BoundedConnections(WrappingFactory):
    """Tracks the port's connections, and enforces their limit."""

    noisy = False
    protocol = PromptConnection

    def __init__(self, site: Site, reactor: IReactorTime, limit: int = MAX_CONNECTIONS) -> None:
        super().__init__(site)
        self.reactor = reactor
        self.limit = limit
        self.working: set[PromptConnection] = set()
        """Connections with a response in progress."""
        self.streams: set[PromptConnection] = set()
        """Connections with a stream of records. They are not in `working`, and the limit does not count them."""
        self._closing: dict[PromptConnection, None] = {}
        """Replaced connections that are still sending, oldest first."""

    @property
    def overloaded(self) -> bool:
        """Whether more responses are in progress than the limit allows."""
        return len(self.working) > self.limit

    @property
    def _counted(self) -> int:
        return len(self.protocols) - len(self.streams)

    def buildProtocol(self, addr: IAddress | None) -> Any:
        if self._counted >= self.limit:
            replaced = self._replaceable()
            if replaced is not None:
                self._evict(replaced)
            elif self._counted >= self.limit + RESERVE:
                return None
        return super().buildProtocol(addr)

    def _replaceable(self) -> PromptConnection | None:
        waiting: list[PromptConnection] = [each for each in self.protocols if not each.responses]
        stale = self.reactor.seconds() - GRACE_S
        candidates = (
            [each for each in waiting if each.silent and each.active_at <= stale]
            or [each for each in waiting if not each.silent and not each.receiving]
            or (waiting if self._counted >= self.limit + RESERVE else [])
        )
        return min(candidates, key=lambda each: each.active_at, default=None)

    def _evict(self, connection: PromptConnection) -> None:
        if len(self._closing) >= RESERVE:
            oldest = next(iter(self._closing))
            del self._closing[oldest]
            oldest.abortConnection()
        del self.protocols[connection]
        self._closing[connection] = None
        connection.evict()

    def unregisterProtocol(self, p: Any) -> None:
        self.protocols.pop(p, None)
        self.streams.discard(p)
        self._closing.pop(p, None)

    def close(self) -> None:
        """Close all connections."""
        for connection in list(self._closing):
            connection.abortConnection()
        for connection in list(self.protocols):
            connection.loseConnection()
