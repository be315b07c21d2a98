"""Frames over our transports and over stock ones: whole, in order, uncopied, bounded."""

import errno
import socket
import struct
import tracemalloc
from collections.abc import Callable, Sequence
from typing import Any
from unittest.mock import Mock, patch

from twisted.internet.error import CannotListenError
from twisted.internet.protocol import ClientFactory, Factory
from twisted.internet.selectreactor import SelectReactor
from twisted.internet.testing import MemoryReactorClock, StringTransport
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.network.transport import (
    ACCEPT_PAUSE_S,
    HIGH_WATER,
    FramedProtocol,
    connect_tcp,
    listen_tcp,
    tune_socket,
)
from nebula.model import Buffer, DecodeError

TIER = "quick"


def framed(body: bytes) -> bytes:
    """`body` as a frame."""
    return struct.pack(">i", len(body)) + body


class Recorder(FramedProtocol):
    """Keeps all that happens to it."""

    max_frame = 8 << 20

    def __init__(self) -> None:
        self.frames: list[memoryview] = []
        self.events: list[str] = []
        self.act: Callable[[memoryview], object] = lambda frame: None

    def frame_received(self, frame: memoryview) -> None:
        self.frames.append(frame)
        self.act(frame)

    def send_blocked(self) -> None:
        self.events.append("blocked")

    def send_resumed(self) -> None:
        self.events.append("resumed")

    def connectionLost(self, reason: Any = None) -> None:
        self.events.append("lost")


class RecordingSocket:
    """A socket that notes the very buffers it is given, and takes at most `limit` bytes of them."""

    def __init__(self, real: socket.socket, limit: int = 1 << 30) -> None:
        self.real = real
        self.limit = limit
        self.given: list[list[Buffer]] = []

    def sendmsg(self, buffers: Sequence[Buffer]) -> int:
        self.given.append(list(buffers))
        size = sum(map(len, buffers))
        return self.real.sendmsg(buffers) if size <= self.limit else self.real.send(b"".join(buffers)[: self.limit])

    def __getattr__(self, name: str) -> Any:
        return getattr(self.real, name)


class Broken(RecordingSocket):
    """A socket whose peer has gone."""

    def sendmsg(self, buffers: Sequence[Buffer]) -> int:
        raise BrokenPipeError(32, "Broken pipe")


class OwnTransportTests(SynchronousTestCase):
    """Real sockets on loopback, turned by hand."""

    def setUp(self) -> None:
        self.reactor = SelectReactor()
        self.addCleanup(self._close)
        self.servers: list[Recorder] = []
        self.client = Recorder()
        self.port = listen_tcp(self.reactor, "127.0.0.1", 0, Factory.forProtocol(self._server), 5)
        self.addCleanup(self.port.connectionLost, None)
        factory = ClientFactory()
        factory.noisy = False
        factory.buildProtocol = lambda addr: self.client
        self.connector = connect_tcp(self.reactor, "127.0.0.1", self.port.getHost().port, factory, 5)
        self.turn_until(lambda: bool(self.servers) and self.client.connected == 1)
        self.server = self.servers[0]

    def _server(self) -> Recorder:
        self.servers.append(Recorder())
        return self.servers[-1]

    def _close(self) -> None:
        for protocol in (self.client, *self.servers):
            if protocol.transport is not None:
                protocol.transport.abortConnection()
        self.reactor.runUntilCurrent()
        self.reactor.removeAll()
        for reader in list(self.reactor._internalReaders):
            reader.connectionLost(None)

    def turn(self) -> None:
        """One turn of the reactor; waits for a socket 10 ms at most."""
        self.reactor.runUntilCurrent()
        self.reactor.doIteration(0.01)

    def turn_until(self, condition: Callable[[], bool]) -> None:
        """Turn the reactor until `condition` holds."""
        for _ in range(3000):
            if condition():
                return
            self.turn()
        self.fail("it never happened")

    def test_the_progress_of_sent_bytes(self) -> None:
        """Broken: a slow link counts as cut, or a link that has stopped counts as working."""
        before, size = self.client.send_progress(), 4 * (Recorder.max_frame + 4)
        self.server.pause()
        self.client.send([framed(bytes(Recorder.max_frame))] * 4)
        queued = self.client.send_progress()
        self.assertGreater(queued.unsent, size / 2)
        self.assertApproximates(queued.written - before.written, size, size / 10)  # the socket is read in two calls
        self.server.resume()
        self.turn_until(lambda: self.client.send_progress()[:3] == (before.acknowledged + size, 0, 0))
        self.assertTrue(0 < self.client.send_progress().min_rtt_s < 1)
        self._close()
        self.assertIsNone(self.client.send_progress())

    def test_both_ways(self) -> None:
        """Broken: nothing works."""
        self.client.send([framed(b"ping")])
        self.turn_until(lambda: bool(self.server.frames))
        self.server.send([framed(b"pong")])
        self.turn_until(lambda: bool(self.client.frames))
        self.assertEqual([bytes(self.server.frames[0]), bytes(self.client.frames[0])], [b"ping", b"pong"])

    def test_options(self) -> None:
        """Broken: small answers wait for Nagle's algorithm (40 ms)."""
        for protocol in (self.client, self.server):
            self.assertTrue(protocol.transport.getTcpNoDelay())

    def test_vanished_clients_are_found(self) -> None:
        """Broken: clients that vanish behind a NAT keep their connections, until no descriptor is left."""
        taken = self.server.transport.socket
        self.assertEqual(taken.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE), 1)
        self.assertEqual(taken.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE), 60)

    def test_frames_writable_and_lasting(self) -> None:
        """Broken: a batch cannot be stamped in place, or changes when the next frame arrives."""
        bodies = [bytes([number]) * size for number, size in enumerate((1, 70, 5000, 300_000, 2, 2_000_000, 9))]
        for body in bodies:
            self.client.send([framed(body)])
        self.turn_until(lambda: len(self.server.frames) == len(bodies))
        self.assertEqual([bytes(frame) for frame in self.server.frames], bodies)
        self.assertFalse(any(frame.readonly for frame in self.server.frames))

    def test_split_at_every_byte(self) -> None:
        """Broken: a frame cut by the network where nobody thought of is lost or garbled."""
        message = framed(b"first") + framed(b"-") + framed(b"the second")
        raw = self.client.transport.getHandle()
        for cut in range(1, len(message)):
            self.server.frames.clear()
            raw.send(message[:cut])
            self.turn()
            raw.send(message[cut:])
            self.turn_until(lambda: len(self.server.frames) == 3)
            self.assertEqual([bytes(frame) for frame in self.server.frames], [b"first", b"-", b"the second"])

    def test_very_buffers_reach_sendmsg(self) -> None:
        """Broken: record bytes are copied on their way out."""
        transport = self.client.transport
        transport.socket = recording = RecordingSocket(transport.socket)
        chunks: list[Buffer] = [struct.pack(">i", 6), memoryview(bytearray(b"abc")), bytearray(b"def")]
        self.client.send(chunks)
        self.assertEqual(len(recording.given), 1)
        self.assertTrue(all(one is other for one, other in zip(recording.given[0], chunks, strict=True)))
        self.assertEqual(self.client.pending_bytes, 0)

    def test_short_sends_keep_order(self) -> None:
        """Broken: what a busy socket takes by halves arrives doubled, cut or out of order."""
        transport = self.client.transport
        transport.socket = RecordingSocket(transport.socket, limit=7)
        bodies = [b"%d" % number * (number % 9 + 1) for number in range(60)]
        for body in bodies:
            self.client.send([framed(body)[:4], memoryview(body)])
        self.turn_until(lambda: len(self.server.frames) == len(bodies))
        self.assertEqual([bytes(frame) for frame in self.server.frames], bodies)
        self.assertEqual(self.client.pending_bytes, 0)

    def test_partial_writes_are_reported(self) -> None:
        """Broken: producers do not wait for a consumer whose response needs several writes, or wait after it."""
        transport, reported = self.client.transport, []
        transport.socket = RecordingSocket(transport.socket, limit=7)
        self.client.report_partial_writes(reported.append)
        self.client.send([framed(bytes(20))])
        self.client.send([framed(b"x")])
        self.turn_until(lambda: len(self.server.frames) == 2)
        self.assertEqual(reported, [7, 7, 7, 7])

    def test_more_chunks_than_one_sendmsg_takes(self) -> None:
        """Broken: a burst of small answers fails with EMSGSIZE."""
        self.client.send([framed(b"%d" % number) for number in range(3000)])
        self.turn_until(lambda: len(self.server.frames) == 3000)
        self.assertEqual(bytes(self.server.frames[-1]), b"2999")

    def test_slow_reader(self) -> None:
        """Broken: a client that does not read fills the broker's memory, and nobody is told."""
        self.server.pause()
        body = framed(bytes(1 << 20))
        sent = 0
        while "blocked" not in self.client.events:
            self.client.send([body])
            sent += 1
            self.assertLess(sent, 100)
        self.assertGreater(self.client.pending_bytes, HIGH_WATER)
        self.assertLessEqual(self.client.pending_bytes, HIGH_WATER + len(body))
        self.server.resume()
        self.turn_until(lambda: len(self.server.frames) == sent)
        self.turn_until(lambda: self.client.pending_bytes == 0)
        self.assertEqual(self.client.events, ["blocked", "resumed"])

    def test_reader_that_never_reads_is_dropped(self) -> None:
        """Broken: a dead peer holds memory without limit."""
        self.client.max_pending = 16 << 20
        self.server.pause()
        for _ in range(60):
            self.client.send([bytes(1 << 20)])
        self.turn_until(lambda: "lost" in self.client.events)
        self.assertEqual(self.client.pending_bytes, 0)

    def test_pause(self) -> None:
        """Broken: a connection with too many requests open goes on reading more."""
        self.server.pause()
        self.client.send([framed(b"x")])
        for _ in range(5):
            self.turn()
        self.assertEqual(self.server.frames, [])
        self.server.resume()
        self.turn_until(lambda: len(self.server.frames) == 1)

    def test_a_large_frame_waits_for_memory(self) -> None:
        """If this failed, a frame whose memory had to wait would lose bytes, or be taken into memory all the same."""
        bodies = [b"before", bytes(range(256)) * 2000, b"behind"]

        def refuse(size: int) -> bool:
            self.server.events.append(f"asked for {size}")
            self.server.pause()
            return False

        self.server._frames._admit = refuse
        self.client.send([framed(body) for body in bodies])
        self.turn_until(lambda: bool(self.server.events))
        for _ in range(3):
            self.turn()
        self.assertEqual((self.server.events, self.server._frames._large_frame), (["asked for 512000"], None))
        self.server._frames.begin()
        self.server.resume()
        self.turn_until(lambda: len(self.server.frames) == 3)
        self.assertEqual([bytes(frame) for frame in self.server.frames], bodies)

    def test_send_after_the_end(self) -> None:
        """Broken: an answer that comes after its client has gone raises in the middle of a turn."""
        self.client.transport.abortConnection()
        self.client.send([framed(b"x")])
        self.turn_until(lambda: "lost" in self.client.events and "lost" in self.server.events)
        self.client.send([framed(b"x")])
        self.server.send([framed(b"x")])
        self.server.pause()
        self.server.resume()
        self.assertEqual((self.server.frames, self.server.pending_bytes), ([], 0))

    def test_broken_pipe_ends_the_connection_later(self) -> None:
        """Broken: connectionLost runs inside send, while its caller is at work; or never."""
        transport = self.client.transport
        transport.socket = Broken(transport.socket)
        self.client.send([framed(b"x")])
        self.assertEqual(self.client.events, [])
        self.turn_until(lambda: self.client.events == ["lost"])

    def test_lose_connection_flushes(self) -> None:
        """Broken: the answer that explains why a connection closes is not sent."""
        body = bytes(6 << 20)
        self.client.send([framed(body)])
        self.client.transport.loseConnection()
        self.turn_until(lambda: "lost" in self.server.events)
        self.assertEqual([len(frame) for frame in self.server.frames], [len(body)])

    def test_stock_write_keeps_order(self) -> None:
        """Broken: bytes written Twisted's way overtake frames."""
        self.client.send([framed(bytes(5 << 20))])
        self.client.transport.write(framed(b"a"))
        self.client.transport.writeSequence([framed(b"b"), framed(b"c")])
        self.client.send([framed(b"d")])
        self.turn_until(lambda: len(self.server.frames) == 5)
        self.assertEqual([bytes(frame) for frame in self.server.frames[1:]], [b"a", b"b", b"c", b"d"])

    def test_frame_error_aborts(self) -> None:
        """Broken: a length of 2 GiB is allocated, or garbage behind it is read as frames."""
        self.client.send([struct.pack(">i", 0x7FFFFFFF) + framed(b"x")])
        self.turn_until(lambda: "lost" in self.server.events)
        self.assertEqual(self.server.frames, [])

    def test_no_frame_after_abort(self) -> None:
        """Broken: requests behind a refused one are still carried out."""
        self.server.act = lambda frame: self.server.transport.abortConnection()
        self.client.send([framed(b"bad") + framed(b"next")])
        self.turn_until(lambda: "lost" in self.server.events)
        self.assertEqual(len(self.server.frames), 1)

    def test_cannot_listen(self) -> None:
        """Broken: a port that is taken is not reported as such."""
        taken = self.port.getHost().port
        self.assertRaises(CannotListenError, listen_tcp, self.reactor, "127.0.0.1", taken, Factory(), 5)

    def test_a_port_pauses_without_descriptors(self) -> None:
        """If this failed, a node without descriptors would call `accept` in a loop, and log each failure."""
        self.port.reactor = clock = MemoryReactorClock()
        clock.addReader(self.port)
        with patch("os.dup", side_effect=OSError(errno.EMFILE, "Too many open files")):
            self.port.doRead()
        self.assertEqual(clock.getReaders(), [])
        clock.advance(ACCEPT_PAUSE_S)
        self.port.doRead()
        self.assertEqual((clock.getReaders(), clock.getDelayedCalls()), ([self.port], []))
        self.port.reactor = self.reactor


class CongestionControlTests(SynchronousTestCase):
    def test_only_loopback_overrides_the_system(self) -> None:
        """Broken: an operator's bbr is ignored on a lossy link, or slows down connections within one machine."""
        for peer, is_overridden in ("127.0.0.2", True), ("::1", True), ("192.0.2.1", True), ("192.0.2.2", False):
            sock = Mock(getpeername=lambda peer=peer: (peer, 1), getsockname=lambda: ("192.0.2.1", 2))
            tune_socket(sock)
            options = {each.args[1] for each in sock.setsockopt.call_args_list}
            self.assertEqual(options, {socket.TCP_NODELAY, *[socket.TCP_CONGESTION] * is_overridden}, peer)


class StockTransportTests(SynchronousTestCase):
    """A transport that is not ours, as under TLS."""

    def setUp(self) -> None:
        self.protocol = Recorder()
        self.transport: Any = StringTransport()
        self.protocol.makeConnection(self.transport)

    def test_split_at_every_byte(self) -> None:
        """Broken: frames over TLS are cut wrongly."""
        message = framed(b"first") + framed(b"-") + framed(b"second")
        for cut in range(len(message) + 1):
            self.protocol.frames.clear()
            self.protocol.dataReceived(message[:cut])
            self.protocol.dataReceived(message[cut:])
            self.assertEqual([bytes(frame) for frame in self.protocol.frames], [b"first", b"-", b"second"])
            self.assertFalse(any(frame.readonly for frame in self.protocol.frames))

    def test_an_idle_connection_is_small(self) -> None:
        """Broken: a thousand consumers that wait cost a node 64 MB, and so do a thousand that came and went."""
        idle = []
        tracemalloc.start()
        self.addCleanup(tracemalloc.stop)
        for _ in range(50):
            idle.append(Recorder())
            idle[-1].makeConnection(StringTransport())
            idle[-1].dataReceived(framed(b"a request"))
        self.assertLess(tracemalloc.get_traced_memory()[0] / len(idle), 16 << 10)

    def test_memoryviews(self) -> None:
        """Broken: transport.write refuses the views that our own transport takes."""
        self.protocol.send([b"ab", memoryview(bytearray(b"cd"))])
        self.assertEqual((self.transport.value(), self.transport.producer), (b"abcd", None))

    def test_full_transport(self) -> None:
        """Broken: a slow TLS client fills the broker's memory, and nobody is told."""
        real, full = self.transport.write, [True]

        def write(data: bytes) -> None:
            real(data)
            if full[0]:
                self.transport.producer.pauseProducing()

        self.transport.write = write
        self.protocol.send([b"x"])
        self.protocol.send([bytes(HIGH_WATER), b"y"])
        self.assertEqual((self.transport.value(), self.protocol.pending_bytes), (b"x", HIGH_WATER + 1))
        full[0] = False
        self.transport.producer.resumeProducing()
        self.assertEqual(self.protocol.events, ["blocked", "resumed"])
        self.assertEqual((len(self.transport.value()), self.protocol.pending_bytes), (HIGH_WATER + 2, 0))
        self.assertIsNone(self.transport.producer)

    def test_frame_error(self) -> None:
        """Broken: garbage over TLS keeps its connection."""
        errors: list[DecodeError] = []
        self.protocol.frame_error = lambda error: errors.append(error)
        self.protocol.dataReceived(struct.pack(">i", -5) + b"xxxx")
        self.assertEqual(len(errors), 1)

    def test_frame_error_aborts(self) -> None:
        """Broken: the default does not close, so the next bytes are read as frames."""
        self.protocol.dataReceived(struct.pack(">i", 0x7FFFFFFF))
        self.assertTrue(self.transport.disconnected or self.transport.disconnecting)

    def test_pause(self) -> None:
        """Broken: a busy TLS client cannot be held back."""
        self.protocol.pause()
        self.assertEqual(self.transport.producerState, "paused")
        self.protocol.resume()
        self.assertEqual(self.transport.producerState, "producing")

    def test_a_rest_is_encrypted_once(self):
        """If this failed, the rest of a response from the fast path would bypass TLS, or be encrypted twice."""
        self.transport.transport = below_tls = Mock()
        self.protocol.send_rest(b"plain", False)
        self.protocol.send_rest(b"encrypted", True)
        self.assertEqual(self.transport.value(), b"plain")
        below_tls.write.assert_called_once_with(b"encrypted")

    def test_a_failed_request_ends_its_connection(self):
        """If this failed, the requests behind a failed one from the fast path would be carried out."""
        self.protocol.act = Mock(side_effect=ValueError)
        for _ in range(2):
            self.protocol.passed_on(bytearray(b"request"))
        self.assertEqual((len(self.flushLoggedErrors(ValueError)), self.transport.disconnecting), (1, True))

    def test_a_pause_detaches_the_connection(self):
        """If this failed, the fast path would keep serving a paused connection."""
        self.protocol.take_back = Mock()
        self.assertTrue(self.protocol.is_attachable)
        self.protocol.pause()
        self.assertEqual((self.protocol.take_back.called, self.protocol.is_attachable), (True, False))
