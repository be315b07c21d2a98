"""A thread that sends its own produce requests has the same outcomes as one for which the core sends them."""

import contextlib
import os
import signal
import socket
import ssl
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from nebula import platforms, wire
from nebula.client import NebulaClient, direct_publish, lent_socket, producer_lease
from nebula.errors import ClientError, DeliveryTimeout, DeliveryUnknown, InvalidRecord, NoSuchTopic, TimedOut
from nebula.wire import errors
from tests.client.server import Server, certificate
from tests.support.apis import Api

TIER = "quick"
WARM_UP = [b"warm-up"] * 3
LONG_MS = 20_000
"""A wait that no busy test machine exceeds."""


class Interrupt(BaseException):
    """An exception from a signal handler."""


class DirectCase(SynchronousTestCase):
    def start(self, is_direct=True, is_secure=False, lifetime_ms=0, **settings):
        """Connect to a new server, and publish until the next record would be sent directly."""
        self.patch(direct_publish, "MAX_WAIT_MS", LONG_MS)
        self.patch(direct_publish, "LONE_PUBLISHES", len(WARM_UP) if is_direct else sys.maxsize)
        tls = None
        if is_secure:
            os.mkdir(folder := self.mktemp())
            tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            tls.load_cert_chain(path := certificate(folder))
            settings |= {"ssl_context": ssl.create_default_context(cafile=path), "token": "secret"}
        self.server, self.requests, self.faults = Server(tls), [], []
        self.addCleanup(self.server.close)
        self.server.mischief, self.world = self.on_request, self.server.world
        self.world.topic("t")
        if is_secure:
            session = {"error_code": 0, "error_message": None, "auth_bytes": b"", "session_lifetime_ms": lifetime_ms}
            self.world.answers[Api.SaslHandshake] = lambda _request: {"error_code": 0, "mechanisms": []}
            self.world.answers[Api.SaslAuthenticate] = lambda _request: session
        self.client = NebulaClient(self.server.address, retry_first=0.001, stall_timeout=30, **settings)
        self.addCleanup(self.client.close, 0)
        self.client._core.loop.on_error = self.world.bugs.append
        self.addCleanup(self.assertEqual, self.world.bugs, [])
        for value in WARM_UP:
            self.publish(value)
        if is_direct and not lifetime_ms:
            self.assertIsNotNone(self.lease)

    def on_request(self, connection, request, response):
        self.requests.append((connection, request))
        if request.api_key != Api.Produce or not self.faults:
            return False
        self.faults.pop(0)(connection, response)
        return True

    @property
    def lease(self):
        return self.client._core.producer.lease

    def publish(self, value, **options):
        return self.client.publish("t", None, value, timestamp_ms=1 << 40, **options)["offset"]

    def stored(self):
        return [each for each in self.world.logs["t", 0].values() if each not in WARM_UP]

    def produce_requests(self):
        return [
            (request.version, request.client_id, request.body)
            for _, request in self.requests
            if request.api_key == Api.Produce
        ]

    def hold_response(self):
        """Delay the next response. Returns the events for the arrival of the request, and for the release."""
        arrived, released = threading.Event(), threading.Event()
        self.addCleanup(released.set)
        self.faults.append(lambda connection, response: (arrived.set(), released.wait(), connection.sendall(response)))
        return arrived, released


class ComparisonTests(DirectCase):
    def compare(self, program, **settings):
        """Run a program with and without direct requests. Its result, its requests and the log must be equal."""
        seen = []
        for is_direct in (False, True):
            self.start(is_direct, **settings)
            try:
                result = program()
            except ClientError as error:
                result = type(error)
            self.publish("last")
            seen.append((result, self.stored(), self.produce_requests(), len(self.server.connections)))
        self.assertEqual(*seen)
        return seen[0][:2]

    def test_success(self):
        """If this failed, a direct request would differ, or need another connection, login or producer ID."""

        def program():
            lease = self.lease
            offsets = [self.publish(value, headers={"h": "1"}, timeout=60) for value in (None, "", {}, bytes(60_000))]
            self.assertIs(self.lease, lease)
            return [*offsets, self.publish(bytes(100_000))]

        for settings in ({}, {"is_secure": True}, {"compression": "lz4", "client_id": "é" * 100}):
            self.assertEqual(self.compare(program, **settings)[0], [3, 4, 5, 6, 7])

    def test_error_responses(self):
        """If this failed, an error would be hidden by a second request, or would count as an acknowledgement."""

        def refuse(_request):
            del self.world.answers[Api.Produce]
            return {
                "responses": [
                    {"name": "t", "partition_responses": [{"index": 0, "error_code": code, "base_offset": -1}]}
                ]
            }

        def program():
            self.world.answers[Api.Produce] = refuse
            return self.publish("a")

        retried = errors.NOT_LEADER_OR_FOLLOWER, errors.OUT_OF_ORDER_SEQUENCE_NUMBER
        for code in (*retried, errors.TOPIC_AUTHORIZATION_FAILED, errors.MESSAGE_TOO_LARGE):
            self.assertEqual(b"a" in self.compare(program)[1], code in retried)

    def test_network_faults(self):
        """If this failed, a record would be lost or stored twice, or a slow node would get it twice."""
        faults = (
            lambda sock, _response: sock.close(),
            lambda sock, response: (sock.sendall(response[:9]), sock.close()),
            lambda sock, response: (sock.sendall(response[:9]), time.sleep(0.02), sock.sendall(response[9:])),
            lambda sock, response: (time.sleep(0.04), sock.sendall(response)),
            lambda sock, response: sock.sendall(response[:4] + b"\1" + response[5:]),
        )

        def program():
            self.patch(direct_publish, "MAX_WAIT_MS", 10)
            self.faults.append(fault)
            return self.publish("a")

        for fault in faults:
            for is_secure in (False, True):
                self.assertEqual(self.compare(program, is_secure=is_secure), (3, [b"a", b"last"]), faults.index(fault))

    def test_quota(self):
        """If this failed, a client over its quota would not pause."""

        def program():
            self.faults.append(lambda sock, response: sock.sendall(response[:-5] + wire.INT.pack(100) + b"\0"))
            started_at = time.monotonic()
            return self.publish("a"), self.publish("b"), time.monotonic() - started_at >= 0.1

        self.assertEqual(self.compare(program)[0], (3, 4, True))

    def test_invalid_arguments(self):
        """If this failed, the error for a wrong topic or partition would depend on earlier calls."""
        self.assertIs(self.compare(lambda: self.client.publish([], None, "a"))[0], InvalidRecord)
        self.assertIs(self.compare(lambda: self.publish("a", partition=1))[0], NoSuchTopic)


class LeaseTests(DirectCase):
    def test_partitions(self):
        """If this failed, a key would change its partition, or records without keys would not be spread."""
        self.start()
        keys = [str(number) for number in range(20)]
        expected = [
            partition["partition"] for partition in self.client.publish_many("stars", [(key, "") for key in keys])
        ]
        self.assertEqual([self.client.publish("stars", key, "")["partition"] for key in keys], expected)
        self.assertEqual(sum(self.client.publish("stars", None, "")["partition"] for _ in range(10)), 5)
        self.assertEqual(len(self.lease.routes), 2)

    def test_timeout(self):
        """If this failed, a timeout would be ignored, or would deny that the record may be stored."""
        self.start()
        self.patch(direct_publish, "MAX_WAIT_MS", 1)
        self.hold_response()
        self.assertIn("waited 0.05 s", str(self.assertRaises(DeliveryUnknown, self.publish, "a", timeout=0.05)))

    def test_node_that_has_stopped_meanwhile(self):
        """If this failed, a record that no node has received would be reported as possibly stored."""
        self.start()
        for connection in self.server.connections:
            connection.shutdown(socket.SHUT_RDWR)
        self.server.close()
        self.assertRaises(DeliveryTimeout, self.publish, "a", timeout=0.05)

    def test_full_socket_buffer(self):
        """If this failed, the end of a request would never be sent."""
        self.start()
        lent = self.lease.find_route("t", 0).socket
        results = iter(
            (lambda data, send=lent._socket.send: send(data[:10]), mock.Mock(side_effect=BlockingIOError(11, "")))
        )
        lent._socket = mock.Mock(send=lambda data: next(results)(data))
        self.assertEqual((self.publish("a"), len(self.server.connections)), (3, 2))

    def test_flush_and_other_threads_wait(self):
        """If this failed, `flush` or the exit would miss a record in flight, or two threads would share a socket."""
        self.patch(producer_lease, "RECALL_TIMEOUT_S", 60)
        self.start()
        arrived, released = self.hold_response()
        with ThreadPoolExecutor() as pool:
            first = pool.submit(self.publish, "a")
            arrived.wait(60)
            self.assertIn("1 record", str(self.assertRaises(TimedOut, self.client.flush, 0.02)))
            second = self.client.publish_later("t", None, "b")
            released.set()
            self.client.flush(20)
        self.assertEqual((first.result(), second.result(0)["offset"], len(self.server.connections)), (3, 4, 2))

    def test_threads_keep_their_order(self):
        """If this failed, a direct record would overtake one of `publish_later`, or reuse a sequence number."""

        def program(name):
            for number in range(150):
                publish = self.client.publish if number % 7 else self.client.publish_later
                publish("t", None, bytes((name, number)))
                time.sleep(0.001 * name)

        self.start()
        self.patch(direct_publish, "LONE_PUBLISHES", 1)
        self.addCleanup(sys.setswitchinterval, sys.getswitchinterval())
        sys.setswitchinterval(1e-5)
        with ThreadPoolExecutor() as pool:
            list(pool.map(program, range(3)))
        for name in range(3):
            self.assertEqual([key[1] for key in self.stored() if key[0] == name], list(range(150)))

    def test_reauthentication(self):
        """If this failed, a session would expire while its socket is lent."""
        self.start(is_secure=True, lifetime_ms=100)
        sock, offsets = next(each for each, request in self.requests if request.api_key == Api.Produce), count(3)
        self.patch(producer_lease, "RECALL_TIMEOUT_S", 60)
        deadline = time.monotonic() + 30
        while sum(each is sock and request.api_key == Api.SaslAuthenticate for each, request in self.requests) < 4:
            self.assertEqual(self.publish("a"), next(offsets))
            self.assertLess(time.monotonic(), deadline)

    def test_clients_without_a_lease(self):
        """If this failed, an interrupt could store a record twice, or a wait could stop all greenlets."""
        for settings in ({"idempotence": False}, {"acks": 1}, {}):
            self.start(False, **settings)
            self.patch(direct_publish, "LONE_PUBLISHES", 1)
            with mock.patch.object(socket.socket, "__module__", "socket" if settings else "gevent._socket3"):
                self.assertEqual((self.publish("a"), self.lease), (3, None))

    def test_without_poll(self):
        """If this failed, publishing would fail on Windows."""
        self.patch(platforms, "select", mock.Mock(["select"], select=platforms.select.select))
        self.start()
        lease = self.lease
        self.assertEqual((self.publish("a"), self.lease), (3, lease))

    def test_fork_and_close(self):
        """If this failed, a child would use or end its parent's connection, or a socket would stay open."""
        self.start()
        lease, (sock,) = self.lease, self.client._host.thread.lent_sockets
        if not (child := os.fork()):
            try:
                os._exit(self.publish("child") if sock.fileno() < 0 else 1)
            finally:
                os._exit(2)
        self.assertEqual(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), 3)
        self.assertEqual((self.publish("parent"), self.lease), (4, lease))
        self.client.close()
        self.assertEqual(sock.fileno(), -1)


class SignalTests(DirectCase):
    def at_each_line(self, handler):
        """Publish a record for each line of a direct publish, and call `handler` before that line.
        Yields the values that were stored up to the next publish."""
        self.patch(producer_lease, "RECALL_TIMEOUT_S", 0.001)
        self.start()
        files, before = {module.__file__ for module in (direct_publish, producer_lease, lent_socket)}, sys.gettrace()

        def trace(frame, event, _argument):
            if event == "line" and next(lines) == interrupted_line:
                handler()
            return trace if frame.f_code.co_filename in files else None

        for interrupted_line in count():
            while self.lease is None or self.lease.is_recalled:
                self.publish(WARM_UP[0])
            self.publish(WARM_UP[0])
            lines, known = count(), len(self.stored())
            sys.settrace(trace)
            with contextlib.suppress(Interrupt):
                offset = self.publish("a")
                self.assertEqual(self.world.logs["t", 0].values()[offset], b"a")
            sys.settrace(before)
            if next(lines) <= interrupted_line:
                return self.assertGreater(interrupted_line, 30)
            self.publish("b")
            yield b"".join(self.stored()[known:])

    def test_exception_at_each_line(self):
        """If this failed, Ctrl-C or a time limit could lose the next record, or store records out of order."""
        self.assertEqual(set(self.at_each_line(mock.Mock(side_effect=Interrupt))), {b"b", b"ab"})

    def test_publish_at_each_line(self):
        """If this failed, a signal handler that uses the client would deadlock, or lose a record."""
        self.assertEqual(set(self.at_each_line(lambda: self.publish("h"))), {b"hab", b"ahb"})

    def test_timeout_error_of_a_handler(self):
        """If this failed, a program's alarm would be taken for an error of the socket."""
        self.start(is_secure=True)
        self.addCleanup(
            signal.signal, signal.SIGUSR1, signal.signal(signal.SIGUSR1, mock.Mock(side_effect=TimeoutError))
        )
        self.patch(direct_publish, "MAX_WAIT_MS", 2000)
        self.faults.append(lambda _sock, _response: signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1))
        self.assertRaises(TimeoutError, self.publish, "a")
        self.assertEqual((self.publish("b"), self.stored()), (4, [b"a", b"b"]))
