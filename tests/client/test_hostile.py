"""Both faces against a node that misbehaves, through real sockets:
clear errors, bounded memory, nothing stored twice."""

import random
import socket
import struct
import threading
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import CancelledError, Future, ThreadPoolExecutor
from typing import Any

from twisted.internet.defer import Deferred, gatherResults
from twisted.trial.unittest import SynchronousTestCase, TestCase

from nebula import wire
from nebula.client import NebulaClient
from nebula.client.core.connections.apis import PRODUCE
from nebula.client.deferred import Client
from nebula.errors import ClientClosed, ClientError, DeliveryUnknown, TimedOut
from nebula.wire.client import MAX_FRAME
from tests.client.server import Mischief, Server
from tests.support.apis import Api

TIER = "full"

LENGTH = struct.Struct(">i")
API_VERSIONS = Api.ApiVersions
QUICK: dict[str, Any] = {"first_contact": 0.6, "timeout": 1.0, "request_timeout": 0.3, "retry_max": 0.05}
"""So that what can never work is given up soon."""


def no_answer(_connection: socket.socket, request: wire.Request, _answer: bytes) -> bool:
    """Carry out publishes, and never answer them."""
    return request.api_key == PRODUCE


def hung_up(connection: socket.socket, _request: wire.Request, answer: bytes) -> bool:
    """Every request is answered, and every connection is used once; hellos are let go."""
    connection.sendall(answer)
    raise ConnectionResetError


class Flood:
    """Announces a frame and sends zeros until nobody takes them any more."""

    def __init__(self, length: int) -> None:
        self._length = length
        self.sent = 0
        """On the connection that took most."""

    def __call__(self, connection: socket.socket, request: wire.Request, _answer: bytes) -> bool:
        if request.api_key == API_VERSIONS:
            return False
        connection.sendall(LENGTH.pack(self._length))
        zeros, sent = bytes(1 << 16), 0
        while sent < 4 * MAX_FRAME:
            connection.sendall(zeros)
            sent += len(zeros)
            self.sent = max(self.sent, sent)
        return True


def respond_with(make: Callable[[bytes], bytes], hello: bool = False) -> Mischief:
    """Answers with `make(the right answer)`; the hello too, or as it should be."""

    def mischief(connection: socket.socket, request: wire.Request, answer: bytes) -> bool:
        if request.api_key == API_VERSIONS and not hello:
            return False
        connection.sendall(make(answer))
        return True

    return mischief


def garbage(answer: bytes) -> bytes:
    """Return meaningless bytes with the announced length and the right correlation ID."""
    return answer[:8] + random.Random(len(answer)).randbytes(len(answer) - 8)


WRONG: dict[str, Callable[[bytes], bytes]] = {
    "another id": lambda answer: answer[:4] + bytes([answer[4] ^ 1]) + answer[5:],
    "a length below zero": lambda answer: LENGTH.pack(-5) + answer[4:],
    "no length": lambda answer: LENGTH.pack(0) + answer[4:],
    "a huge length": lambda answer: LENGTH.pack(0x7FFFFFFF) + answer[4:],
    "garbage": garbage,
    "half a body": lambda answer: LENGTH.pack(len(answer) // 2) + answer[4 : 4 + len(answer) // 2],
    "half a frame": lambda answer: answer[: len(answer) // 2],
    "nothing": lambda _answer: b"",
}  # fmt: skip


class Base:
    """A node and the blocking client."""

    addCleanup: Any

    def serve(self, mischief: Mischief | None = None) -> Server:
        server = Server()
        server.mischief = mischief
        self.addCleanup(server.close)
        return server

    def connect(self, server: Server, **settings: Any) -> NebulaClient:
        client = NebulaClient(*server.address, **settings)
        self.addCleanup(client.close, 1.0)
        return client


def stored(server: Server) -> Counter[bytes]:
    """Count each value in the node's logs."""
    return Counter(value for log in server.world.logs.values() for value in log.values() if value is not None)


class WrongAnswerTests(Base, SynchronousTestCase):
    """Answers that cannot be."""

    def test_every_kind(self) -> None:
        """If this failed, a broken node would hang a caller, show it a traceback of the codec, or eat its memory."""

        def error_text(case: tuple[str, bool]) -> str:
            kind, hello = case
            client = self.connect(self.serve(respond_with(WRONG[kind], hello)), **QUICK)
            with self.assertRaises(ClientError, msg=kind) as caught:
                client.topics()
            client.close(0.1)
            return str(caught.exception)

        cases = [(kind, hello) for kind in WRONG for hello in (False, True)]
        with ThreadPoolExecutor(len(cases)) as pool:  # most of them wait for a timeout
            for case, text in zip(cases, pool.map(error_text, cases), strict=True):
                self.assertRegex(text, "^NEB-3", str(case))

    def test_floods(self) -> None:
        """If this failed, a node could make the client hold as much as it likes to send."""
        for length, maximum in ((0x7FFFFFFF, 16 << 20), (MAX_FRAME + 1, 16 << 20), (1 << 20, 32 << 20)):
            flood = Flood(length)
            client = self.connect(self.serve(flood), **QUICK)
            self.assertRaises(ClientError, client.topics)
            client.close(0.1)
            self.assertLess(flood.sent, maximum, f"taken of a frame of {length} bytes, with what sockets hold")

    def test_recovers(self) -> None:
        """If this failed, one bad answer would cost more than its connection: the next request would fail too."""
        for kind, make in WRONG.items():
            left = [2]

            def mischief(
                connection: socket.socket, request: wire.Request, answer: bytes, make: Any = make, left: Any = left
            ) -> bool:
                if request.api_key == API_VERSIONS or not left[0]:
                    return False
                left[0] -= 1
                connection.sendall(make(answer))
                return True

            server = self.serve(mischief)
            client = self.connect(server, request_timeout=0.3)
            where = client.publish("stars", "k", kind)
            self.assertEqual((where["offset"], stored(server)), (0, {kind.encode(): 1}), kind)


class LostAnswerTests(Base, SynchronousTestCase):
    """Missing or late responses to requests that were executed."""

    def test_a_connection_for_each_request(self) -> None:
        """If this failed, a node that closes after each answer could not be used, or would store records twice."""
        server = self.serve()

        def mischief(connection: socket.socket, request: wire.Request, answer: bytes) -> bool:
            return request.api_key != API_VERSIONS and hung_up(connection, request, answer)

        server.mischief = mischief
        client = self.connect(server, retry_max=0.05)
        for number in range(10):
            client.publish("stars", None, str(number), partition=0)
        self.assertEqual(stored(server), Counter({b"%d" % n: 1 for n in range(10)}))

    def test_lost_and_late_answers(self) -> None:
        """If this failed, a retry after a lost or late answer would store a record twice, or tell a wrong offset."""
        rng = random.Random(5)

        def mischief(connection: socket.socket, request: wire.Request, answer: bytes) -> bool:
            if request.api_key != PRODUCE:
                return False
            draw = rng.random()
            if draw < 0.3:
                raise ConnectionResetError
            if draw < 0.4:
                time.sleep(0.35)  # the client has given this connection up by now
            return False

        server = self.serve(mischief)
        client = self.connect(server, request_timeout=0.25, retry_max=0.05, delivery_timeout=60.0)
        futures = []
        for number in range(150):
            futures.append(client.publish_later("stars", None, str(number), partition=0))
            if number % 10 == 9:
                futures[-1].result(60)
        acknowledged = {future.result(60)["offset"]: b"%d" % number for number, future in enumerate(futures)}
        values = server.world.logs["stars", 0].values()
        self.assertEqual(dict(enumerate(values)), acknowledged)

    def test_never_answered(self) -> None:
        """If this failed, a caller would wait indefinitely, or learn that a record is not stored although it is."""
        server = self.serve(no_answer)
        client = self.connect(server, request_timeout=0.2, delivery_timeout=0.5, retry_max=0.05)
        error: object = None
        while not isinstance(error, DeliveryUnknown):  # on a busy machine the time may be over before anything is sent
            self.assertEqual(stored(server), {})
            with self.assertRaises(ClientError) as caught:
                client.publish("stars", "k", "v")
            error = caught.exception
        self.assertIn("NEB-", str(caught.exception))
        self.assertEqual(stored(server), {b"v": 1})


class ThreadTests(Base, SynchronousTestCase):
    """Several threads, and the end."""

    def test_counted(self) -> None:
        """If this failed, threads that share a client would lose, double or mix up each other's records."""
        server, rng = self.serve(), random.Random(9)

        def mischief(_connection: socket.socket, request: wire.Request, _answer: bytes) -> bool:
            if request.api_key == PRODUCE and rng.random() < 0.05:
                raise ConnectionResetError
            return False

        server.mischief = mischief
        client = self.connect(server, retry_max=0.05)

        def work(thread: int) -> dict[bytes, tuple[int, int]]:
            acknowledged: dict[bytes, tuple[int, int]] = {}

            def note(name: str, where: Any) -> None:
                acknowledged[name.encode()] = where["partition"], where["offset"]

            for turn in range(30):
                names = [f"{thread}-{turn}-{n}" for n in range(6)]
                note(names[0], client.publish("stars", names[0], names[0]))
                later = [client.publish_later("stars", name, name) for name in names[1:3]]
                rows = client.publish_many("stars", [(name, name) for name in names[3:]])
                for name, where in zip(names[3:], rows, strict=True):
                    note(name, where)
                for name, future in zip(names[1:3], later, strict=True):
                    note(name, future.result(30))
            return acknowledged

        with ThreadPoolExecutor(8) as pool:
            told = {name: where for part in pool.map(work, range(8)) for name, where in part.items()}
        there = {
            value: (index, offset)
            for (_topic, index), log in server.world.logs.items()
            for offset, value in enumerate(log.values())
        }
        self.assertEqual(len(told), 8 * 30 * 6)
        self.assertEqual(there, told)
        self.assertEqual(max(stored(server).values()), 1)
        self.assertEqual(client._core.producer.held, 0)

    def test_closed_with_publishes_in_flight(self) -> None:
        """If this failed, threads and futures that wait for a response would hang when the client is closed."""
        client = self.connect(self.serve(no_answer))
        futures = [client.publish_later("stars", None, "v", partition=0) for _ in range(50)]
        failures: list[BaseException] = []

        def publish() -> None:
            try:
                client.publish("stars", None, "v", partition=1)
            except ClientError as failed:
                failures.append(failed)

        threads = [threading.Thread(target=publish) for _ in range(4)]
        for thread in threads:
            thread.start()
        self.assertRaises((ClientClosed, DeliveryUnknown), client.close, 0.3)
        for thread in threads:
            thread.join(20)
        self.assertEqual(
            [type(failure) in (ClientClosed, DeliveryUnknown) for failure in failures], [True] * 4, failures
        )
        for future in futures:
            self.assertIsInstance(future.exception(20), ClientClosed | DeliveryUnknown)
        self.assertRaises(ClientClosed, client.publish, "stars", "k", "v")
        self.assertRaises(ClientClosed, client.publish_later("stars", "k", "v").result, 20)

    def test_cancelled(self) -> None:
        """If this failed, cancelling one future would cancel others too, or leave the others without a result."""
        server = self.serve()
        client = self.connect(server)
        futures: list[Future[Any]] = [client.publish_later("stars", None, str(n), partition=0) for n in range(100)]
        given_up = {number for number in range(0, 100, 3) if futures[number].cancel()}
        for number, future in enumerate(futures):
            if number in given_up:
                self.assertRaises(CancelledError, future.result, 20)
            else:
                offset = future.result(20)["offset"]
                self.assertEqual(server.world.logs["stars", 0].values()[offset], b"%d" % number)
        client.flush()
        self.assertEqual(max(stored(server).values()), 1)


class DeferredTests(Base, TestCase):
    """The Twisted client on a real reactor."""

    timeout = 60

    def client(self, server: Server, **settings: Any) -> Client:
        from twisted.internet import reactor

        client = Client(reactor, *server.address, **settings)
        self.addCleanup(client.close, timeout=0.5)
        return client

    async def test_every_kind(self) -> None:
        """If this failed, a broken node would leave a Deferred that never fires,
        or fail it with an error of the codec."""
        failures = {
            kind: self.assertFailure(self.client(self.serve(respond_with(make)), **QUICK).topics(), ClientError)
            for kind, make in WRONG.items()
        }
        for kind, failure in failures.items():
            self.assertRegex(str(await failure), "^NEB-3", kind)

    async def test_lost_answers(self) -> None:
        """If this failed, a retry after a lost answer would store a record twice, or tell a wrong offset."""
        rng = random.Random(5)

        def mischief(_connection: socket.socket, request: wire.Request, _answer: bytes) -> bool:
            if request.api_key == PRODUCE and rng.random() < 0.4:
                raise ConnectionResetError
            return False

        server = self.serve(mischief)
        client = self.client(server, retry_max=0.05)
        acknowledged: dict[int, bytes] = {}
        for turn in range(20):
            names = [f"{turn}-{n}" for n in range(5)]
            rows = await gatherResults([client.publish("stars", None, name, partition=0) for name in names])
            acknowledged |= {where["offset"]: name.encode() for where, name in zip(rows, names, strict=True)}
        self.assertEqual(dict(enumerate(server.world.logs["stars", 0].values())), acknowledged)

    async def test_closed_with_publishes_in_flight(self) -> None:
        """If this failed, a Deferred would never fire when the client is closed under it."""
        client = self.client(self.serve(no_answer))
        waiting: list[Deferred[Any]] = [client.publish("stars", None, "v", partition=n % 2) for n in range(50)]
        pending = client.topics()
        with self.assertRaises((ClientClosed, DeliveryUnknown)):
            await client.close(timeout=0.3)
        for deferred in waiting:
            await self.assertFailure(deferred, ClientClosed, DeliveryUnknown)
        pending.addErrback(lambda why: why.trap(ClientClosed, TimedOut))
        await pending
        await self.assertFailure(client.publish("stars", "k", "v"), ClientClosed)
