"""Clients that ask for much and read little: how many of their requests are looked at."""

import socket
from collections.abc import Callable
from socket import TCP_KEEPCNT, TCP_KEEPIDLE, TCP_KEEPINTVL
from time import monotonic
from types import SimpleNamespace
from typing import Any

from twisted.internet.address import IPv4Address
from twisted.internet.defer import Deferred
from twisted.internet.selectreactor import SelectReactor
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport
from twisted.trial.unittest import SynchronousTestCase

from nebula import wire
from nebula.broker.kafka import client_sockets, connection_limits
from nebula.broker.kafka import server as clients
from nebula.broker.kafka.server import NodeServer
from nebula.broker.network.transport import KEEPALIVE, listen_tcp
from nebula.broker.process.limited_warnings import LINES, LimitedWarnings
from tests.support.apis import Api
from tests.support.simulator.broker import TurnClock
from tests.support.tiers import in_tier

TIER = "quick"

ASKED = 20
VERSIONS = b"\0\0\0\x0a\0\x12\0\x63\0\0\0\1\xff\xff"
"""A request that is answered at once."""


class NonsenseTests(SynchronousTestCase):
    """Requests that do not decode."""

    def setUp(self) -> None:
        self.logged: list[str] = []
        self.now = 0.0
        self.warnings = LimitedWarnings(lambda: self.now)

    def send(self, *frames: bytes, unframed: bytes = b"") -> StringTransport:
        """Send these frames, and return the client's connection."""
        served: list[wire.Request] = []
        server = NodeServer(Clock(), lambda request, _caller: served.append(request))
        connection = server.buildProtocol(None)
        connection.warnings = self.warnings
        warn = lambda text, **options: self.logged.append(text.format(**options))  # noqa: E731
        connection.log = SimpleNamespace(warn=warn)  # type: ignore[assignment]
        transport = StringTransport(peerAddress=IPv4Address("TCP", "10.0.0.3", 40000))
        connection.makeConnection(transport)
        connection.dataReceived(unframed + b"".join(len(frame).to_bytes(4, "big") + frame for frame in frames))
        self.assertEqual(served, [])
        return transport

    def test_one_line_and_the_end(self) -> None:
        """If this failed, each request that does not decode would log a traceback,
        or what follows it would be carried out."""
        good = b"".join(map(bytes, wire.encode_request(Api.Metadata, 1, 1, "c", {"topics": None})))[4:]
        for bad in (b"\0\3\0\1\0\0\0\1\0\1", good[:-1], b"\0\3", b""):
            self.assertTrue(self.send(bad, good).disconnected)
            (line,) = self.logged
            self.assertIn("10.0.0.3:40000 sent invalid data", line)
            self.logged.clear()
        self.send(b"\0\x50\0\1\0\0\0\1")  # AddRaftVoter
        self.assertIn("10.0.0.3:40000 sent an unsupported request", self.logged[0])

    def test_at_the_wrong_port(self) -> None:
        """If this failed, a user who opens the clients' port in a browser would see a reset,
        and the log would report a huge frame."""
        for sent, answered, message in (
            (b"GET / HTTP/1.1\r\nHost: a\r\n\r\n", b"HTTP/1.1 400 ", "sent HTTP, but this port does not serve HTTP"),
            (b"\x16\x03\x01\x02\0\x01", b"", "began a TLS handshake, but this port does not use TLS"),
        ):
            transport = self.send(unframed=sent)
            self.assertTrue(transport.disconnecting or transport.disconnected)
            self.assertTrue(transport.value().startswith(answered))
            self.assertEqual(b"The console is on P+3000" in transport.value(), bool(answered))
            self.assertIn(message, self.logged.pop())

    @in_tier("gate")
    def test_a_flood_does_not_fill_the_log(self) -> None:
        """If this failed, anybody who reaches the port could fill the disk with log lines."""
        for _ in range(1000):
            self.send(b"\0")
        self.assertEqual(len(self.logged), LINES)
        self.now = 61.0
        self.send(b"\0")
        self.assertIn(f"{1000 - LINES} similar messages", self.logged[-1])


class Quiet(StringTransport):
    """A connection without anybody at its end."""

    alive = False
    protocol: Any

    def setTcpKeepAlive(self, enabled: bool) -> None:
        self.alive = enabled


class IdleTests(SynchronousTestCase):
    """Connections that nobody uses."""

    def setUp(self) -> None:
        self.now = 0.0
        for module in (clients, client_sockets, connection_limits):
            self.patch(module, "perf_counter", lambda: self.now)
        self.clock = Clock()
        self.server = NodeServer(self.clock, lambda _request, _caller: Deferred())
        self.rounds = connection_limits.IdleClients(self.server.connections, 600.0, self.server.reactor)

    def connect(self, data: bytes = b"", address: str = "10.0.0.9") -> Quiet:
        connection, transport = (
            self.server.buildProtocol(None),
            Quiet(peerAddress=IPv4Address("TCP", address, 9)),
        )
        transport.protocol = connection
        connection.warnings = LimitedWarnings()
        connection.makeConnection(transport)
        connection.dataReceived(data)
        return transport

    def test_thousands_of_connections_are_scanned_less_often(self) -> None:
        """If this failed, idle connections would cost a tenth of a core, or stuck clients would stay for minutes."""
        for count, expected_scans in ((10, 10), (2_000, 5), (50_000, 2)):
            rounds, scans = connection_limits.IdleClients([None] * count, 600.0, self.clock), []
            self.patch(rounds._scans, "visit", lambda *scan, scans=scans: scans.append(scan))
            for _ in range(10):
                rounds.tick()
                self.now += 1.0
            self.assertEqual(len(scans), expected_scans)

    def test_closed_after_ten_minutes(self) -> None:
        """If this failed, clients that vanish behind a NAT would keep their descriptors until no file can be opened."""
        frame = b"".join(map(bytes, wire.encode_request(Api.Metadata, 1, 1, "c", {"topics": None})))
        self.now = 1.0
        silent, waiting = self.connect(VERSIONS), self.connect(frame)
        self.assertTrue(silent.alive, "and the system finds out who is gone for good")
        self.now = 300.0
        late = self.connect(VERSIONS)
        self.clock.advance(0)
        for self.now in (598.0, 599.0, 631.0, 632.0):
            self.rounds.tick()
            self.assertEqual(silent.disconnecting, self.now > 631)
        self.assertEqual([connection.disconnecting for connection in (waiting, late)], [False] * 2)

    def test_a_first_request_has_a_deadline(self) -> None:
        """If this failed, a user who connects and says nothing, or never ends a TLS handshake,
        would take a client's place for minutes."""
        frame = b"".join(map(bytes, wire.encode_request(Api.Metadata, 1, 1, "c", {"topics": None})))
        self.now = 1.0
        silent, sending, asking = self.connect(), self.connect(frame[:9]), self.connect(frame)
        for self.now in (10.0, 11.0):
            self.rounds.tick()
            over = self.now > 10
            self.assertEqual([connection.disconnected for connection in (silent, sending, asking)], [over, over, False])

    def test_a_node_that_did_not_run(self) -> None:
        """If this failed, a node that hung for ten seconds would close connections whose requests it
        has not read yet."""
        self.rounds.tick()
        transport = self.connect()
        for self.now, closed in ((60.0, False), (61.0, True)):
            self.rounds.tick()
            self.assertEqual(transport.disconnected, closed)

    def test_half_a_request(self) -> None:
        """If this failed, a user who sends the beginning of a request, or a byte of it now and then,
        would keep its memory indefinitely."""
        large, self.now = (1 << 20).to_bytes(4, "big"), 1.0
        trickling, sending = self.connect(VERSIONS + large), self.connect(VERSIONS + large)
        for second in range(1, 45):
            self.now = float(second)
            self.clock.advance(0)
            self.rounds.tick()
            if not trickling.disconnected:
                trickling.protocol.dataReceived(b"x")
            sending.protocol.dataReceived(bytes(1000))
        self.assertEqual((trickling.disconnected, sending.disconnected), (True, False))

    def test_no_more_than_there_are_descriptors_for(self) -> None:
        """If this failed, six hundred idle connections could end a node, or keep every other client out."""
        self.server.connections.maximum, self.now = 3, 1.0
        active = [self.connect(VERSIONS) for _ in range(2)]
        silent = [self.connect() for _ in range(3)]
        self.assertEqual(
            [connection.disconnected for connection in (*active, *silent)], [False, False, True, True, False]
        )
        active += [self.connect(VERSIONS), self.connect()]
        self.assertEqual([connection.disconnected for connection in active], [False, False, False, True])
        self.assertTrue(silent[-1].disconnected)
        self.assertEqual(len(self.server.connections), 3)

    def test_one_address(self) -> None:
        """If this failed, one machine could take all places, and clients on others would be refused."""
        self.server.connections.max_per_address, self.now = 2, 1.0
        ours = [self.connect(VERSIONS, "10.0.0.1") for _ in range(3)]
        others = [self.connect(VERSIONS, "10.0.0.2") for _ in range(2)]
        self.assertEqual(
            [connection.disconnected for connection in (*ours, *others)], [False, False, True, False, False]
        )
        ours[0].protocol.connectionLost()
        self.assertFalse(self.connect(VERSIONS, "10.0.0.1").disconnected)

    def test_a_newcomer_among_many(self) -> None:
        """If this failed, a flood of silent connections would push out a client whose first request
        was not read yet."""
        self.server.connections.maximum, self.now = 4, 1.0
        newcomer = self.connect(b"", "10.0.0.1")
        flood = [self.connect(b"", f"10.0.0.{number % 2 + 2}") for number in range(40)]
        self.assertFalse(newcomer.disconnected)
        self.assertEqual([connection.disconnected for connection in flood].count(False), 3)


class UntakenTests(SynchronousTestCase):
    """A real socket, because the system looks after this."""

    @in_tier("gate")
    def test_a_client_that_takes_no_answer(self) -> None:
        """If this failed, each client that asks for much and reads nothing would hold megabytes without end."""
        self.patch(clients, "UNTAKEN_MS", 300)
        reactor: Any = SelectReactor()
        server = NodeServer(reactor, lambda _request, _caller: None)
        port = listen_tcp(reactor, "127.0.0.1", 0, server)
        client = socket.create_connection(("127.0.0.1", port.getHost().port))

        def turn_until(condition: Callable[[], bool]) -> None:
            end = monotonic() + 20
            while not condition() and monotonic() < end:
                reactor.runUntilCurrent()
                reactor.doIteration(0.01)
            self.assertTrue(condition())

        def close() -> None:
            client.close()
            server.close_all()
            port.connectionLost(None)
            reactor.runUntilCurrent()
            reactor.removeAll()
            for reader in list(reactor._internalReaders):
                reader.connectionLost(None)

        self.addCleanup(close)
        turn_until(lambda: len(server.connections) == 1)
        (connection,) = server.connections
        connection.send([bytes(16 << 20)])
        turn_until(lambda: not server.connections)

    def test_an_idle_client(self) -> None:
        """If this failed, one lost probe would end the connection of an idle client,
        or a user who takes no response would hold memory."""
        longest, first, between, probes = (
            clients.UNTAKEN_MS,
            *(dict(KEEPALIVE)[option] for option in (TCP_KEEPIDLE, TCP_KEEPINTVL, TCP_KEEPCNT)),
        )
        self.assertGreater(longest, 1000 * (first + between * probes))
        server = NodeServer(Clock(), lambda *_: None)
        connection, limits = clients.ClientProtocol(server), list[int]()
        fake_socket = SimpleNamespace(setsockopt=lambda *args: limits.append(args[2]))
        connection.transport = SimpleNamespace(socket=fake_socket)
        rounds = connection_limits.IdleClients([connection], 600.0, Clock())
        for waiting in (0, 10, 20, 0, 0):
            connection.pending_bytes = waiting
            rounds._limit(connection)
        self.assertEqual(limits, [connection_limits.HELD_MS, longest])


class PauseTests(SynchronousTestCase):
    """One connection, of which a single read brings many fetches."""

    def setUp(self) -> None:
        self.patch(clients, "HIGH_WATER", 1000)
        self.turns: list[Callable[[], None]] = []
        self.looked_at: list[int] = []
        server = NodeServer(TurnClock(self.turns), self.fetched)
        self.connection = server.buildProtocol(None)
        self.transport = StringTransport()
        self.connection.makeConnection(self.transport)
        body = {
            "replica_id": -1,
            "max_wait_ms": 0,
            "min_bytes": 0,
            "max_bytes": 1 << 20,
            "isolation_level": 0,
            "topics": [],
        }
        frames = [b"".join(map(bytes, wire.encode_request(Api.Fetch, 4, number, "c", body))) for number in range(ASKED)]
        self.connection.dataReceived(b"".join(frames))

    def fetched(self, request: wire.Request, _caller: Any) -> dict[str, Any]:
        """Some 600 bytes."""
        self.looked_at.append(request.correlation_id)
        row = {
            "partition_index": 0,
            "error_code": 0,
            "high_watermark": 1,
            "last_stable_offset": 1,
            "aborted_transactions": None,
            "records": b"x" * 550,
        }
        return {"throttle_time_ms": 0, "responses": [{"topic": "t", "partitions": [row]}]}

    def test_concurrent_fetches_are_limited(self) -> None:
        """If this fails, some hundred fetches in one read keep the node from everybody else for seconds,
        and cost it its leaderships."""
        self.assertEqual(self.looked_at, [0, 1])
        self.turns.pop()()
        self.assertEqual(self.looked_at, [0, 1, 2, 3])
        while self.turns:
            self.turns.pop()()
        self.assertEqual(self.looked_at, list(range(ASKED)))
        self.assertGreater(len(self.transport.value()), ASKED * 550)
        self.assertEqual(self.transport.producerState, "producing")

    def test_a_large_response_may_be_queued(self) -> None:
        """If this failed, a consumer would be disconnected whenever a response does not fit into the
        socket's buffer."""
        self.connection._pending(50 << 20)
        self.assertFalse(self.transport.disconnecting)

    def test_the_end_of_the_connection(self) -> None:
        """If this failed, the node would keep working on the requests of a closed connection."""
        self.connection.connectionLost()
        while self.turns:
            self.turns.pop()()
        self.assertEqual(self.looked_at, [0, 1])
