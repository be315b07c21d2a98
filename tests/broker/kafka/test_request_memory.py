"""The memory limit for concurrent large requests, and the clients that wait for it."""

from collections.abc import Callable
from typing import Any
from unittest.mock import Mock

from twisted.internet.testing import StringTransport
from twisted.trial.unittest import SynchronousTestCase

from nebula import wire
from nebula.broker.kafka.connection import Caller
from nebula.broker.kafka.server import ClientProtocol, NodeServer
from nebula.records.record import build_batch
from tests.support.apis import Api
from tests.support.simulator.broker import TurnClock

TIER = "quick"

SIZE = 100_000
"""Bytes of a large request, nearly."""


class Transport(StringTransport):
    """The parts of a connection's socket that the tests use."""

    aborted = False

    def abortConnection(self) -> None:
        self.aborted = True


class RequestMemoryTests(SynchronousTestCase):
    """A node with memory for two large requests."""

    def setUp(self) -> None:
        self.turns: list[Callable[[], None]] = []
        self.clock = TurnClock(self.turns)
        self.looked_at: list[Any] = []
        self.server = NodeServer(self.clock, self.dispatched)
        self.server.request_memory.limit = 2 * SIZE + 1000
        data = [{"name": "t", "partition_data": [{"index": 0, "records": build_batch([(None, bytes(SIZE), (), 0)])}]}]
        body = {"transactional_id": None, "acks": -1, "timeout_ms": 30000, "topic_data": data}
        self.request = b"".join(map(bytes, wire.encode_request(Api.Produce, 7, 1, "c", body)))

    def dispatched(self, _request: wire.Request, caller: Caller) -> dict[str, Any]:
        self.looked_at.append(caller.connection)
        return {"responses": [], "throttle_time_ms": 0}

    def client(self) -> tuple[ClientProtocol, Transport]:
        protocol, transport = self.server.buildProtocol(None), Transport()
        protocol.makeConnection(transport)
        return protocol, transport

    def end_turn(self) -> None:
        while self.turns:
            self.turns.pop(0)()

    def test_memory_is_bounded_over_all_connections(self) -> None:
        """If this failed, a thousand producers that send a megabyte each at once would cost the node a
        gigabyte, and its life."""
        clients = [self.client() for _ in range(5)]
        for protocol, _transport in clients:
            protocol.dataReceived(self.request[:30_000])
        self.assertLessEqual(self.server.request_memory.bytes, 2 * SIZE + 1000)
        states = [transport.producerState for _protocol, transport in clients]
        self.assertEqual(states, ["producing"] * 2 + ["paused"] * 3)
        for protocol, transport in clients:
            self.assertEqual(transport.producerState, "producing")
            protocol.dataReceived(self.request[30_000:])
            self.end_turn()
        self.assertEqual(self.looked_at, [protocol for protocol, _transport in clients])
        self.assertEqual((self.server.request_memory.bytes, self.clock.getDelayedCalls()), (0, []))

    def test_small_requests_overtake_large_ones(self) -> None:
        """If this failed, a large group's offset commit would wait for all bulk loads, or these would starve."""
        memory, (holder, bulk, commit) = self.server.request_memory, (Mock(), Mock(), Mock())
        self.assertEqual([memory.admit(holder, SIZE), memory.admit(bulk, 2 * SIZE)], [True, False])
        self.assertEqual([memory.admit(commit, 70_000) for _ in range(3)], [True, True, False])
        memory.release(holder)
        self.assertEqual((bulk.admitted.call_count, commit.admitted.call_count), (1, 0))

    def test_a_request_that_waits_for_room_counts(self) -> None:
        """If this failed, the requests that wait for a slow partition would be unbounded,
        because other connections continue."""
        (first, _), (second, transport) = self.client(), self.client()
        first.dataReceived(self.request[:30_000])
        first.pause_requests(self.end_turn)
        first.dataReceived(self.request[30_000:])
        self.assertGreater(self.server.request_memory.bytes, SIZE)
        first.resume_requests(self.end_turn)
        self.end_turn()
        self.assertEqual((self.server.request_memory.bytes, self.looked_at), (0, [first]))
        second.dataReceived(self.request)
        self.assertEqual(transport.producerState, "producing")

    def test_half_a_request_and_then_nothing(self) -> None:
        """If this failed, some hundred clients that lost their network would keep all others from publishing."""
        clients = [self.client() for _ in range(3)]
        for protocol, _transport in clients:
            protocol.dataReceived(self.request[:30_000])
        for second in range(15):
            clients[1][0].dataReceived(self.request[30_000 + second : 30_001 + second])
            self.clock.advance(1)
        self.assertEqual([transport.aborted for _protocol, transport in clients], [True, False, False])
        clients[0][0].connectionLost()
        self.end_turn()
        self.assertEqual(clients[2][1].producerState, "producing")

    def test_one_that_is_larger_than_all_memory(self) -> None:
        """If this failed, a request of the largest size that is taken would wait indefinitely."""
        self.server.request_memory.limit = 1000
        for _ in range(2):
            protocol, _transport = self.client()
            protocol.dataReceived(self.request)
        self.assertEqual(len(self.looked_at), 2)
