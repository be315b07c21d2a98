"""A node's shutdown: the requests that still get a response, and how connections end."""

from typing import Any

from twisted.internet.address import IPv4Address
from twisted.internet.defer import Deferred
from twisted.internet.testing import StringTransport
from twisted.trial.unittest import SynchronousTestCase

from nebula import wire
from nebula.broker.kafka.connection_limits import DONE_S, KEEP_SERVING_S, PAUSE_S, TAKEN_S, close_connections
from nebula.broker.kafka.server import ClientProtocol, NodeServer
from tests.support.simulator.broker import TurnClock

TIER = "quick"

HEARTBEAT = {"group_id": "g", "generation_id": 1, "member_id": "m"}
JOIN = {"group_id": "g", "session_timeout_ms": 6000, "member_id": "", "protocol_type": "consumer", "protocols": []}


class LastAnswersTests(SynchronousTestCase):
    """Two clients of a node that has handed over its leaderships."""

    def setUp(self) -> None:
        self.turns: list[Any] = []
        self.clock = TurnClock(self.turns)
        self.server = NodeServer(self.clock, self.dispatch)
        self.pending: list[Deferred[Any]] = []

    def dispatch(self, _request: wire.Request, _caller: object) -> Deferred[Any]:
        self.pending.append(Deferred())
        return self.pending[-1]

    def connect(self) -> tuple[ClientProtocol, StringTransport]:
        connection = self.server.buildProtocol(None)
        transport = StringTransport(peerAddress=IPv4Address("TCP", "10.0.0.3", 40000))
        connection.makeConnection(transport)
        return connection, transport

    def ask(self, connection: ClientProtocol, call: str, body: dict[str, Any]) -> None:
        connection.dataReceived(b"".join(map(bytes, wire.encode_request(wire.NUMBERS[call], 0, 1, "c", body))))

    def pass_time(self, seconds: float) -> None:
        for _ in range(round(seconds / PAUSE_S)):
            self.clock.advance(PAUSE_S)
            while self.turns:
                self.turns.pop(0)()

    def test_accepted_requests_get_a_response(self) -> None:
        """If this fails, a publish that is stored has no response, so its producer sends it again,
        and it is stored twice."""
        (busy, owed), (_idle, silent) = self.connect(), self.connect()
        self.ask(busy, "Heartbeat", HEARTBEAT)
        Deferred.fromCoroutine(close_connections(self.server.connections, self.clock))
        self.pass_time(0.1)
        self.assertEqual((owed.disconnecting, silent.disconnecting), (False, True))
        self.pending[0].callback({"error_code": 0})
        self.pass_time(0.1)
        self.assertTrue(owed.value())
        self.assertTrue(owed.disconnecting)

    def test_long_waits_end(self) -> None:
        """If this fails, each consumer that waits for records, or for its group, holds up a stop."""
        connection, transport = self.connect()
        self.ask(connection, "JoinGroup", JOIN)
        Deferred.fromCoroutine(close_connections(self.server.connections, self.clock))
        self.assertEqual((len(self.pending), transport.disconnecting), (1, True))

    def test_a_client_that_keeps_sending(self) -> None:
        """If this fails, a producer that never pauses keeps a node from stopping;
        or what it sent last is carried out and not answered."""
        connection, transport = self.connect()
        self.ask(connection, "Heartbeat", HEARTBEAT)
        deferred = Deferred.fromCoroutine(close_connections(self.server.connections, self.clock))
        self.pass_time(KEEP_SERVING_S + 0.1)
        self.ask(connection, "Heartbeat", HEARTBEAT)
        self.assertEqual(len(self.pending), 1, "the second one is not looked at")
        self.pending[0].callback({"error_code": 0})
        self.pass_time(0.1)
        self.assertTrue(transport.disconnecting)
        self.pass_time(TAKEN_S)
        self.successResultOf(deferred)
        self.assertEqual(len(self.pending), 1)

    def test_a_slow_disk(self) -> None:
        """If this failed, the last publish of a node without others would be stored and not answered,
        or its stop would take indefinitely."""
        connection, transport = self.connect()
        self.ask(connection, "Heartbeat", HEARTBEAT)
        deferred = Deferred.fromCoroutine(close_connections(self.server.connections, self.clock))
        self.pass_time(DONE_S - 0.1)
        self.assertNoResult(deferred)
        self.pending[0].callback({"error_code": 0})
        self.pass_time(0.05)
        self.assertTrue(transport.disconnecting)
        self.pass_time(0.05)
        self.successResultOf(deferred)

    def test_a_long_wait_does_not_hide_an_owed_response(self) -> None:
        """If this failed, a stopping node would drop a response because the same client also waits for a group."""
        connection, transport = self.connect()
        self.ask(connection, "Heartbeat", HEARTBEAT)
        self.ask(connection, "JoinGroup", JOIN)
        Deferred.fromCoroutine(close_connections(self.server.connections, self.clock))
        self.assertFalse(transport.disconnecting)
