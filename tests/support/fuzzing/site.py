"""Whole unauthenticated requests to a node's HTTP site, like those of browsers, probes and scrapers."""

from twisted.internet.address import IPv4Address
from twisted.internet.error import ConnectionDone
from twisted.internet.testing import MemoryReactorClock
from twisted.python.failure import Failure

from nebula.broker.http.server import IDLE_S, HttpServer
from tests.broker.http.test_api import FakeConsole
from tests.broker.http.test_server import FakeNode, Socket
from tests.support.fuzzing.inputs import Parser
from tests.support.fuzzing.served import Surprises

ASKED = [
    b"GET /healthz HTTP/1.1\r\nHost: localhost:8001\r\n\r\n",
    b"GET /metrics?a=1&b=%41 HTTP/1.1\r\nHost: [::1]:8001\r\nAuthorization: Basic YWxpY2U6c2VjcmV0\r\n\r\n",
    b"GET /events?kind=election HTTP/1.1\r\nHost: n1\r\nLast-Event-ID: 7\r\nAuthorization: Bearer x.y.z\r\n\r\n",
    b"GET /api/groups/a%2Fb?q=x HTTP/1.1\r\nHost: n1\r\n\r\n",
    b"GET /api/records?topic=t HTTP/1.1\r\nHost: n1\r\n\r\n",
    b"POST /api/topics HTTP/1.1\r\nHost: n1\r\nContent-Type: multipart/form-data; boundary=b\r\nContent-Length: 7\r\n"
    b"\r\n--b\r\n\r\n",
    b"POST / HTTP/1.1\r\nHost: n1\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\n\r\n",
]


class Site:
    """A site that listens beyond loopback, with or without TLS."""

    def __init__(self) -> None:
        self._clock = MemoryReactorClock()
        self._surprises = Surprises()
        self._has_tls = False
        self._server = HttpServer(
            FakeNode(),
            lambda site: self._clock.listenTCP(0, site),
            self._clock,
            console=FakeConsole,
            has_tls=lambda: self._has_tls,
        )

    def serve(self, data: bytes) -> None:
        """Send requests on one connection, and close it. :raises Exception: a response failed."""
        self._surprises.begin()
        self._has_tls = not self._has_tls
        connection = self._server.connections.buildProtocol(IPv4Address("TCP", "10.0.0.2", 1))
        transport = Socket(hostAddress=IPv4Address("TCP", "10.0.0.1", 8001))
        transport.protocol = connection
        connection.makeConnection(transport)
        connection.dataReceived(data)
        if transport.connected:
            connection.connectionLost(Failure(ConnectionDone()))
        self._clock.advance(IDLE_S)
        self._surprises.judge()


SITE = {"http": Parser(Site().serve, ASKED)}
