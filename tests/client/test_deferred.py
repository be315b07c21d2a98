"""The Twisted client on a reactor in memory: Deferreds fire, fail and are cancelled as their docstrings say."""

from typing import Any

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.testing import MemoryReactorClock, StringTransport
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from nebula import wire
from nebula.client.deferred import Client
from nebula.errors.client import BufferFull, ClientClosed, ConnectionLost, ConnectionRefused
from nebula.wire.frames import FrameReader
from tests.client.world import World
from tests.support.apis import Api

TIER = "quick"


class Memory:
    """A reactor whose connections end at the nodes of a `World`, all of them on 127.0.0.1."""

    def __init__(self, **settings: Any) -> None:
        self.reactor = MemoryReactorClock()
        self.world = World(size=1)
        self.world.nodes[1] = self.world.nodes[1]._replace(host="127.0.0.1")
        self.client = Client(self.reactor, "127.0.0.1", self.world.nodes[1].port, **settings)
        self.links: list[tuple[Any, StringTransport, FrameReader]] = []
        self.deaf = False
        self.produced = 0

    def pump(self, seconds: float = 1.0) -> None:
        """Carry bytes to and fro while time passes."""
        for _ in range(int(seconds / 0.02)):
            self.reactor.advance(0.02)
            while len(self.links) < len(self.reactor.tcpClients):
                factory = self.reactor.tcpClients[len(self.links)][2]
                protocol, transport = factory.buildProtocol(None), StringTransport()
                assert protocol is not None
                transport.abortConnection = lambda: None
                self.links.append((protocol, transport, FrameReader(1 << 30)))
                protocol.makeConnection(transport)
            for protocol, transport, reader in self.links:
                data = transport.value()
                transport.clear()
                for frame in reader.feed(data):
                    self.answer(protocol, wire.decode_request(frame))

    def answer(self, protocol: Any, request: wire.Request) -> None:
        self.produced += request.api_key == Api.Produce
        if not self.deaf:
            body = self.world.body(1, request)
            chunks = wire.encode_response(request.api_key, request.version, request.correlation_id, body)
            protocol.dataReceived(b"".join(chunks))

    def result(self, deferred: Deferred[Any], test: SynchronousTestCase, seconds: float = 2.0) -> Any:
        deadline = self.reactor.seconds() + seconds
        while not deferred.called and self.reactor.seconds() < deadline:
            self.pump(0.1)
        return test.successResultOf(deferred)


class ClientTests(SynchronousTestCase):
    """One node in memory."""

    def setUp(self) -> None:
        self.memory = Memory(delivery_timeout=3.0, request_timeout=1.0, buffer_bytes=1000)
        self.memory.world.topic("stars", 2)
        self.client = self.memory.client

    def test_a_loop_that_is_left(self) -> None:
        """If this failed, the client would keep fetching for a loop that has ended."""
        first = self.memory.result(self.client.consume("stars"), self)
        reader = first._consumer
        del first
        second = self.memory.result(self.client.consume("stars"), self)
        self.assertIsInstance(reader.closed, ClientClosed)
        self.assertIsNone(second._consumer.closed)

    def test_publish(self) -> None:
        """If this failed, the Deferred of a publish would not fire on commit with partition and offset."""
        deferred = self.client.publish("stars", "key", "value", partition=1)
        self.assertNoResult(deferred)
        self.assertEqual(self.memory.result(deferred, self), {"partition": 1, "offset": 0})
        self.assertEqual(self.memory.world.logs["stars", 1].values(), [b"value"])

    def test_one_turn_one_request(self) -> None:
        """If this failed, a loop of publishes would cost a request each."""
        self.memory.result(self.client.publish("stars", None, "first", partition=0), self)
        many = [self.client.publish("stars", None, str(n), partition=0) for n in range(20)]
        before = self.memory.produced
        self.memory.pump()
        self.assertEqual([self.successResultOf(pending)["offset"] for pending in many], list(range(1, 21)))
        self.assertEqual(self.memory.produced - before, 1)

    def test_after_a_long_rest(self) -> None:
        """If this failed, a publish after an idle hour would be over its deadline before it began."""
        self.memory.result(self.client.publish("stars", None, "first", partition=0), self)
        for rest in (
            self.client.publish,
            lambda *row, **options: self.client.publish_many(row[0], [row[1:]], **options),
        ):
            self.memory.reactor.rightNow += 3600.0  # nothing was due: nobody has looked at the clock
            self.memory.result(rest("stars", None, "next", partition=0), self)
        self.memory.reactor.rightNow += 3600.0
        last = self.client.publish("stars", None, "last", partition=0)
        self.memory.result(self.client.close(), self)
        self.assertEqual(self.successResultOf(last)["offset"], 3)

    def test_cancel_withdraws(self) -> None:
        """If this failed, cancelling a publish that was not sent would store it all the same."""
        kept, gone = (
            self.client.publish("stars", None, "kept", partition=0),
            self.client.publish("stars", None, "gone", partition=0),
        )
        gone.cancel()
        self.failureResultOf(gone, CancelledError)
        self.assertEqual(self.memory.result(kept, self)["offset"], 0)
        self.assertEqual(self.memory.world.logs["stars", 0].values(), [b"kept"])

    def test_cancel_of_many_gives_up_waiting(self) -> None:
        """If this failed, a program that stops waiting for a bulk publish would also stop its records
        from being sent."""
        many = self.client.publish_many("stars", [(None, "a"), (None, "b")], partition=0)
        many.cancel()
        self.failureResultOf(many, CancelledError)
        self.memory.result(self.client.flush(), self)
        self.assertEqual(self.memory.world.logs["stars", 0].values(), [b"a", b"b"])

    def test_byte_budget(self) -> None:
        """If this failed, publishing without waiting would grow without a bound."""
        self.memory.result(self.client.publish("stars", None, "first"), self)
        self.successResultOf(self.client.room())
        first = self.client.publish("stars", None, b"x" * 990)
        self.failureResultOf(self.over(), BufferFull)
        room = self.client.room()
        self.assertNoResult(room)
        self.assertEqual(self.memory.result(first, self)["offset"] >= 0, True)
        self.successResultOf(room)

    def over(self) -> Deferred[Any]:
        deferred = self.client.publish("stars", None, b"x" * 990)
        self.memory.reactor.advance(0)
        return deferred

    def test_refused_and_lost(self) -> None:
        """If this failed, the error for a node that is not there, or goes away, would not say why."""
        memory = Memory(first_contact=0.5)
        deferred = memory.client.topics()
        from twisted.internet.error import ConnectionRefusedError

        for _ in range(100):
            memory.reactor.advance(0.02)
            while memory.reactor.tcpClients:
                factory = memory.reactor.tcpClients.pop()[2]
                factory.clientConnectionFailed(memory.reactor.connectors.pop(), Failure(ConnectionRefusedError(111)))
        self.failureResultOf(deferred, ConnectionRefused)

    def test_connection_lost(self) -> None:
        """If this failed, a request in flight would wait indefinitely when the node dies."""
        self.memory.result(self.client.topics(), self)
        self.memory.deaf = True
        deferred = self.client.topics(timeout=0.5)
        self.memory.pump(0.2)
        from twisted.internet.error import ConnectionDone

        for protocol, _transport, _reader in self.memory.links:
            protocol.connectionLost(Failure(ConnectionDone()))
        self.memory.pump(3.0)
        error = self.failureResultOf(deferred).value
        self.assertIn(type(error).__name__, (ConnectionLost.__name__, "NotKafka", "NodeSilent"))

    def test_consume(self) -> None:
        """If this failed, a poll would not give what was published, or not what came later."""
        self.memory.result(self.client.publish_many("stars", [(None, str(n)) for n in range(5)], partition=0), self)
        reader = self.memory.result(self.client.consume("stars", 0), self)
        polled = reader.poll(max_records=3)
        self.assertEqual([record.value for record in self.memory.result(polled, self)], [b"0", b"1", b"2"])
        self.assertEqual(reader.position("stars", 0), 3)
        self.assertEqual(len(self.memory.result(reader.poll(), self)), 2)
        waiting = reader.poll()
        self.memory.pump()
        self.assertNoResult(waiting)
        waiting.cancel()
        self.failureResultOf(waiting, CancelledError)
        reader.seek("stars", 0, 4)
        self.assertEqual([record.offset for record in self.memory.result(reader.poll(), self)], [4])
        self.memory.result(reader.close(), self)
        self.failureResultOf(self.after(reader.poll()), ClientClosed)

    def test_order_of_the_arguments_of_poll(self) -> None:
        """If this failed, `poll(2)` would limit the records here, and the time in the other clients."""
        self.memory.result(self.client.publish_many("stars", [(None, "v")] * 5, partition=0), self)
        reader = self.memory.result(self.client.consume("stars", 0), self)
        for arguments, count in (((2,), 5), ((30, 1), 1), ((2, 500), 5)):
            reader.seek("stars", 0, 0)
            self.assertEqual(len(self.memory.result(reader.poll(*arguments), self)), count)

    def after(self, deferred: Deferred[Any]) -> Deferred[Any]:
        self.memory.pump(0.1)
        return deferred

    def test_async_for(self) -> None:
        """If this failed, a coroutine could not go through records one by one."""
        rows = [(None, str(n)) for n in range(5)]
        self.memory.result(self.client.publish_many("stars", rows, partition=0), self)

        async def read() -> list[bytes | None]:
            reader = await self.client.consume("stars", 0, until_end=True)
            return [record.value async for record in reader]

        values = self.memory.result(Deferred.fromCoroutine(read()), self)
        self.assertEqual(values, [b"0", b"1", b"2", b"3", b"4"])

    def test_close(self) -> None:
        """If this failed, closing would drop records in flight, or leave a timer that keeps the reactor busy."""
        published = self.client.publish("stars", None, "last", partition=0)
        closed = self.client.close()
        self.memory.pump(5.0)
        self.assertEqual(self.successResultOf(published)["offset"], 0)
        self.successResultOf(closed)
        self.failureResultOf(self.after(self.client.publish("stars", None, "late")), ClientClosed)
        self.assertEqual(self.memory.reactor.getDelayedCalls(), [])
