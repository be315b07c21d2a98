"""Zero-copy frames over TCP: bytes are received into the frame's own buffer and sent from their original buffers.

`FramedProtocol` is the base of the broker's protocols. Over `listen_tcp` and `connect_tcp` it uses `recv_into` and
`sendmsg`. Over any other transport (TLS, StringTransport) it uses `dataReceived` and `transport.write`, which copy.

Rules:

1. Buffers passed to `send` are sent in order and must not be modified until they are sent.
2. Sending on a closed connection does nothing, so late responders need not check.
3. Every queue is bounded. Above `high_water`, `send_blocked` is called and the protocol should stop reading requests.
   Above `max_pending`, the connection is aborted, because the peer is not reading.
"""

import os
import socket
import threading
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Any

from twisted.internet import main, tcp
from twisted.internet.interfaces import IPushProducer, IReactorFDSet
from twisted.internet.protocol import Protocol
from twisted.logger import Logger
from twisted.python.failure import Failure
from zope.interface import implementedBy, implementer
from zope.interface.declarations import Provides

from nebula.addresses import is_address, is_loopback, text_of
from nebula.broker.network.host_names import NamedConnection
from nebula.broker.network.tls import TLSProtocol, error_reason
from nebula.broker.process.limited_warnings import LimitedWarnings
from nebula.broker.process.tuning import weaken_owner_references
from nebula.broker.process.turns import SocketClass
from nebula.model import Buffer, DecodeError
from nebula.native.boundary import Endpoint
from nebula.platforms import TCP_KEEPIDLE, SendProgress, backlog_length, backlog_seconds, send_progress
from nebula.wire.frames import BLOCK, FrameReader

HIGH_WATER = 4 << 20
"""The queued bytes at which `send_blocked` is called:
a few milliseconds of a fast link, or many responses on a slow one."""

RECEIVES = 4
"""recv calls per readiness event: enough to drain a burst without starving other connections."""

WRITE_LIMIT = 1 << 20
"""Bytes after which one connection lets the others write."""

IOV_LIMIT = 512
"""Chunks per sendmsg; Linux takes 1024, and gains nothing above some hundred."""

LOOPBACK_CONGESTION = b"cubic"
"""On loopback, bbr, the default of some systems, was 1.05 to 3 times slower. On lossy links it is far faster,
so other connections keep the operator's choice."""


_BLOCKS = threading.local()


def _block() -> bytearray:
    """The receive buffer shared by all connections of this reactor thread. One each would cost 64 MB per thousand."""
    if not hasattr(_BLOCKS, "block"):
        _BLOCKS.block = bytearray(BLOCK)
    block: bytearray = _BLOCKS.block
    return block


class FramedProtocol(Protocol):
    """A connection of length-prefixed frames. Subclasses interpret the frames."""

    log = Logger()
    warnings = LimitedWarnings()
    """Shared by all connections, because they share one log."""
    max_frame: int = 1 << 20
    """The maximum frame size. A larger one closes the connection before anything is allocated."""
    max_pending: int = 512 << 20
    """The maximum queued bytes, several times the largest response. Beyond it, the peer is presumed dead and the
    connection is aborted.
    """
    high_water: int = HIGH_WATER
    """Bytes queued at which `send_blocked` is called. `send_resumed` is called at a quarter of it."""
    pending_bytes: int = 0
    """Bytes given to `send` that no transport has taken yet."""
    transport: Any
    """TCP or TLS, ours or Twisted's: no interface has all that is asked of them."""

    take_back: Callable[[], None] | None = None
    """While the connection is attached to the fast path (`replicas/fast_path.py`): the call that detaches it."""

    _frames: FrameReader
    _transport: Any = None
    _writer: GatherTransport | _StockWriter | None = None
    _blocked = False
    _reading = True

    def frame_received(self, frame: memoryview) -> None:
        """A whole frame without its length. The view is writable and stays valid as long as it is kept."""
        raise NotImplementedError

    def frame_error(self, error: DecodeError) -> None:
        """Abort the connection after an undecodable frame, since nothing after it can be decoded either."""
        text = "{peer} sent invalid data, so its connection is closed: {error}"
        self.warnings.warn(self.log, type(self).__name__, text, peer=self._peer(), error=error)
        self._abort()

    def admit(self, size: int) -> bool:
        """Whether a frame of `size` bytes may be allocated.
        If not, `pause`, and call `_frames.begin` before `resume`."""
        return True

    def send_blocked(self) -> None:
        """Called when more than `high_water` is queued, because the peer reads too slowly."""

    def send_resumed(self) -> None:
        """Little is queued again."""

    def report_partial_writes(self, call: Callable[[int], object] | None) -> None:
        """Make `call` with the bytes of each write to the socket that leaves a part of the queue. None ends that."""
        if isinstance(transport := self._tcp_transport, GatherTransport):
            transport.wrote_part = call

    def send(self, chunks: Sequence[Buffer]) -> None:
        """Send the buffers in order, immediately as far as the socket accepts them."""
        if self._writer is not None:
            self._writer.send(chunks)

    @property
    def _tcp_transport(self) -> Any:
        """The transport, or the one that TLS wraps."""
        return self._transport.transport if isinstance(self._transport, TLSProtocol) else self._transport

    def send_progress(self) -> SendProgress | None:
        """How far everything that was given to `send` has come; None if that is not known."""
        transport = self._tcp_transport
        progress: SendProgress | None = transport.send_progress() if hasattr(transport, "send_progress") else None
        if progress is None or self._writer is transport:
            return progress
        return progress._replace(unsent=progress.unsent + self.pending_bytes)

    @property
    def is_open(self) -> bool:
        """Whether frames are still delivered."""
        return self._writer is not None

    def join_socket_class(self, socket_class: SocketClass) -> None:
        """Share the time slices of that class from now on."""
        if self._tcp_transport is not None:
            self._tcp_transport.socket_class = socket_class

    def pause(self) -> None:
        """Read no more from the socket. Frames that were read already still arrive: at most a buffer of them."""
        self._reading = False
        self.detach()
        if self._writer is not None:
            self._transport.pauseProducing()

    def resume(self) -> None:
        """Read again."""
        self._reading = True
        if self._writer is not None:
            self._transport.resumeProducing()

    # The fast path's side

    def detach(self) -> None:
        """Let Python read and write the connection from now on."""
        if self.take_back is not None:
            self.take_back()

    @property
    def is_attachable(self) -> bool:
        return self._writer is not None and self._reading and not self._transport.disconnecting

    @property
    def is_writable(self) -> bool:
        """Return whether the fast path may write to the socket, because Python has nothing to send."""
        return not self.pending_bytes and self._transport.is_writable

    def endpoint(self) -> Endpoint | None:
        """Return what the fast path needs to use this connection; None if it cannot."""
        transport = self._transport
        if isinstance(transport, TLSProtocol):
            return transport.endpoint()
        return Endpoint(transport.fileno()) if hasattr(transport, "is_writable") else None

    def hand_over(self) -> bytes:
        """Return the part of a frame that has arrived. The fast path reads the rest."""
        return self._frames.hand_over()

    def take_up(self, received: bytes) -> None:
        """Continue with the part of a frame that the fast path has received.
        One that has failed may have more, and must still stop."""
        self.call_safely(self._frames.take_up, received)

    def returned(self, received: bytes) -> None:
        """Handle the bytes at which the fast path has stopped, and what it has left in OpenSSL."""
        self.call_safely(self.dataReceived, received)
        if isinstance(self._transport, TLSProtocol):
            self.call_safely(self._transport.read_on)

    def passed_on(self, frame: bytearray) -> None:
        """Handle a frame that the fast path has read."""
        self.call_safely(self._deliver, [memoryview(frame)])

    def send_rest(self, rest: bytearray, is_encrypted: bool) -> None:
        """Send what the socket did not take from the fast path."""
        if is_encrypted:
            self._transport.transport.write(rest)
        else:
            self.send([rest])

    def tls_failed(self, code: int) -> None:
        """Close the connection, because OpenSSL has reported a fatal error to the fast path."""
        text = "The connection of {peer} is closed after a TLS error: {reason}"
        self.warnings.warn(self.log, "tls", text, peer=self._peer(), reason=error_reason(code))
        self._abort()

    def call_safely(self, call: Callable[..., object], *args: object) -> None:
        """Call a function so that an exception closes only this connection, as the reactor does for reads."""
        try:
            if self._writer is not None:
                call(*args)
        except Exception:
            self.log.failure("processing a request from {peer} failed", peer=self._peer())
            self._abort()

    # Twisted's side

    def connectionLost(self, reason: Any = None) -> None:
        """Make the fast path forget the descriptor, which the next connection may get."""
        self._lost()
        self.detach()
        weaken_owner_references(self, getattr(self, "_frames", None))

    def makeConnection(self, transport: Any) -> None:
        """Set up before connectionMade, so that subclasses are free to override that."""
        self._frames = FrameReader(self.max_frame, _block(), self.admit)
        self._reading = True
        self._transport = transport
        if isinstance(transport, GatherTransport):
            self._writer = transport
            transport.attach(self)
        else:
            self._writer = _StockWriter(self, transport)
        if isinstance(transport, TLSProtocol) and isinstance(transport.transport, tcp.Connection):
            tune_socket(transport.transport.socket)
        super().makeConnection(transport)  # type: ignore[no-untyped-call]

    def dataReceived(self, data: bytes) -> None:
        """Bytes from a transport that is not ours."""
        try:
            frames = self._frames.feed(data)
        except DecodeError as error:
            self.frame_error(error)
            return
        self._deliver(frames)

    def _deliver(self, frames: Sequence[memoryview]) -> None:
        for frame in frames:
            if self._writer is None:
                return  # the frame before this one ended the connection
            self.frame_received(frame)

    def _lost(self) -> None:
        """Drop the writer after the transport has closed, so that later sends and frames are ignored."""
        self._writer = None
        self.pending_bytes = 0

    def _pending(self, nbytes: int) -> None:
        """The writer's queue is now `nbytes` long."""
        self.pending_bytes = nbytes
        if nbytes > self.high_water:
            if nbytes > self.max_pending:
                text = "{peer} is not reading: {nbytes} bytes are queued"
                self.log.warn(text, peer=self._peer(), nbytes=nbytes)
                self._abort()
            elif not self._blocked:
                self._blocked = True
                self.send_blocked()
        elif self._blocked and nbytes < self.high_water // 4:
            self._blocked = False
            self.send_resumed()

    def _abort(self) -> None:
        transport = self._transport
        self._lost()
        if hasattr(transport, "abortConnection"):
            transport.abortConnection()
        else:
            transport.loseConnection()

    def _peer(self) -> str:
        """Return the peer's address, for log messages."""
        address = self._transport.getPeer()
        return text_of((address.host, address.port)) if hasattr(address, "port") else str(address)


@implementer(IPushProducer)
class _StockWriter:
    """The writer for a standard Twisted transport. It copies, and queues here while that transport is full.

    It is registered as the transport's producer only while it is full: TLS closes only once no producer is left.
    """

    def __init__(self, protocol: FramedProtocol, transport: Any) -> None:
        self._protocol = protocol
        self._transport = transport
        self._queue: list[Buffer] = []
        self._pending = 0
        self._full = False

    def send(self, chunks: Sequence[Buffer]) -> None:
        """Hand on, or queue."""
        self._queue.extend(chunks)
        self._pending += sum(map(len, chunks))
        if not self._full:
            self._transport.registerProducer(self, True)
            self._flush()
        self._protocol._pending(self._pending)

    def _flush(self) -> None:
        data, self._queue, self._pending = b"".join(self._queue), [], 0
        self._transport.write(data)
        if not self._full:
            self._transport.unregisterProducer()

    def pauseProducing(self) -> None:
        """The transport holds as much as it wants."""
        self._full = True

    def resumeProducing(self) -> None:
        """Resume after the transport has written its buffer."""
        if self._full:
            self._full = False
            self._flush()
            self._protocol._pending(self._pending)

    def stopProducing(self) -> None:
        """The connection is lost."""
        self._protocol._lost()


class GatherTransport(tcp.Connection):
    """Mixin over Twisted's TCP connections. Without a FramedProtocol it behaves as they do."""

    def attach(self, protocol: FramedProtocol) -> None:
        """Receive into the frames of `protocol`, and report the state of the send queue to it."""
        self._framed = protocol
        tune_socket(self.socket)

    _framed: FramedProtocol | None = None
    queued_bytes = 0
    wrote_part: Callable[[int], object] | None = None
    """See `FramedProtocol.report_partial_writes`."""
    _chunks_made: deque[Buffer] | None = None

    @property
    def _chunks(self) -> deque[Buffer]:
        """The unsent buffers. Created lazily, because Twisted constructs transports along several paths."""
        if self._chunks_made is None:
            self._chunks_made = deque()
        return self._chunks_made

    def doRead(self) -> Any:
        """Receive directly into frames, and deliver the complete ones."""
        protocol = self._framed
        if protocol is None or self.TLS:
            return super().doRead()
        frames = protocol._frames
        for _ in range(RECEIVES):
            room = frames.buffer()
            try:
                size = self.socket.recv_into(room)
            except BlockingIOError, InterruptedError:
                return None
            except OSError:
                return main.CONNECTION_LOST
            if not size:
                return main.CONNECTION_DONE
            whole = size < len(room)
            try:
                ready = frames.filled(size)
            except DecodeError as error:
                protocol.frame_error(error)
                return None
            if ready:
                protocol._deliver(ready)
            if whole or not protocol._reading or not self.connected or self.disconnecting or self._aborting:
                return None
        return None

    def send(self, chunks: Sequence[Buffer]) -> None:
        """Write directly if nothing is queued; otherwise append to the queue."""
        if not self.connected or self._aborting or self._writeDisconnected:
            return
        queue, size, sent = self._chunks_made, sum(map(len, chunks)), 0
        if not queue:
            try:
                sent = self.socket.sendmsg(chunks if len(chunks) <= IOV_LIMIT else chunks[:IOV_LIMIT])
            except OSError:
                # it is full; a dead one shows again in doWrite, which can end the connection: here we are inside it
                pass
            if sent == size:
                if self._framed is not None and self._framed.pending_bytes:
                    self._report()
                return
        self._queue(chunks, size, sent)
        if sent and self.wrote_part is not None:
            self.wrote_part(sent)

    @property
    def is_writable(self) -> bool:
        """Whether data may bypass the queue: the queue is empty, and the connection is not closing."""
        return bool(self.connected and not (self._chunks_made or self._aborting or self._writeDisconnected))

    def send_progress(self) -> SendProgress | None:
        """The progress of the socket, with this transport's queue as unsent."""
        progress = send_progress(self.socket) if self.connected else None
        return progress and progress._replace(unsent=progress.unsent + self.queued_bytes)

    def _queue(self, chunks: Sequence[Buffer], size: int, sent: int) -> None:
        """Queue the part of `chunks` that the socket did not accept."""
        queue = self._chunks
        idle = not queue
        queue.extend(chunks)
        self.queued_bytes += size - sent
        if idle:
            self._drop(sent, chunks)
            if len(chunks) > IOV_LIMIT:
                self._gather()
            if queue:
                self.startWriting()  # type: ignore[no-untyped-call]
        self._report()

    def write(self, data: bytes) -> None:
        """Twisted's write, kept in order with `send`."""
        if data:
            self.send((data,))
            self._maybePauseProducer()  # type: ignore[no-untyped-call]

    def writeSequence(self, iovec: Any) -> None:
        """Twisted's writeSequence, kept in order with `send`."""
        self.send([data for data in iovec if data])
        self._maybePauseProducer()  # type: ignore[no-untyped-call]

    def _isSendBufferFull(self) -> bool:
        return self.queued_bytes > self.bufferSize

    def doWrite(self) -> Any:
        """Write the queue. Once it is empty, continue as Twisted does: close, resume a producer, or stop writing."""
        before = self.queued_bytes
        lost = self._gather()
        if lost is not None:
            return lost
        if self._chunks:
            if self.wrote_part is not None:
                self.wrote_part(before - self.queued_bytes)
            self._report()
            return None
        ended = super().doWrite()  # type: ignore[no-untyped-call]
        if ended is None:
            self._report()
        return ended

    def writeSomeData(self, data: bytes) -> Any:
        """Called with the stock queue, which is always empty: no system call."""
        return super().writeSomeData(data) if data else 0

    def _gather(self) -> Exception | None:
        """Write as much as the socket accepts, up to WRITE_LIMIT. Returns the error if the connection is broken."""
        queue, left = self._chunks, WRITE_LIMIT
        while queue and left > 0:
            batch = list(queue) if len(queue) <= IOV_LIMIT else list(islice(queue, IOV_LIMIT))
            try:
                sent = self.socket.sendmsg(batch)
            except BlockingIOError, InterruptedError:
                return None
            except OSError:
                return main.CONNECTION_LOST
            self.queued_bytes -= sent
            left -= sent
            if self._drop(sent, batch):
                return None
        return None

    def _drop(self, sent: int, batch: Sequence[Buffer]) -> bool:
        """Take `sent` bytes off the queue; True if the socket took only a part of `batch`."""
        for chunk in batch:
            size = len(chunk)
            if sent < size:
                if sent:
                    self._chunks[0] = memoryview(chunk)[sent:]
                return True
            sent -= size
            self._chunks.popleft()
        return False

    def _report(self) -> None:
        protocol = self._framed
        if protocol is not None and (protocol.pending_bytes or self.queued_bytes):
            protocol._pending(self.queued_bytes)

    def abortConnection(self) -> None:
        """Drop the connection and its queued data. No further frame is delivered."""
        if self._framed is not None:
            self._framed._lost()
        super().abortConnection()  # type: ignore[no-untyped-call]

    def connectionLost(self, reason: Failure) -> None:
        """Release the queued buffers when the connection closes."""
        self._chunks.clear()
        self.queued_bytes = 0
        if self._framed is not None:
            self._framed._lost()
        super().connectionLost(reason)
        self._framed = None


def tune_socket(sock: socket.socket) -> None:
    """Disable Nagle's algorithm. On loopback, also select the congestion control, where the system allows."""
    with suppress(OSError):  # cubic is unavailable, or the socket is closed: both are detected elsewhere if they matter
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        peer = sock.getpeername()[0]
        if hasattr(socket, "TCP_CONGESTION") and (is_loopback(peer) or peer == sock.getsockname()[0]):
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, LOOPBACK_CONGESTION)


KEEPALIVE = ((TCP_KEEPIDLE, 60), (socket.TCP_KEEPINTVL, 15), (socket.TCP_KEEPCNT, 4))
"""TCP keepalive options: probe a silent peer after a minute, and drop it a minute later."""


class GatherServer(GatherTransport, tcp.Server):
    """An accepted connection. It uses TCP keepalive, because clients that vanish behind a NAT never close."""

    def __init__(
        self, sock: Any, protocol: Any, client: tuple[object, ...], server: Any, sessionno: Any, reactor: Any
    ) -> None:
        super().__init__(sock, protocol, client, server, sessionno, reactor)  # type: ignore[no-untyped-call]
        if isinstance(server, GatherPort):
            server.accepted(sock)
        try:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            for option, value in KEEPALIVE:
                sock.setsockopt(socket.IPPROTO_TCP, option, value)
        except OSError:
            pass  # gone already


_TLS_DECLARATIONS = [Provides(TLSProtocol, interface) for interface in implementedBy(GatherServer)]
"""Twisted's TLS declares its transport's interfaces one by one for each connection, and discards all but the last.
zope.interface caches a declaration only while it is referenced, and building these takes a fifth of a login."""


class GatherClient(GatherTransport, tcp.Client):
    """A connection that we made."""


ACCEPT_PAUSE_S = 1.0
ACCEPTS_PER_EVENT = 8
"""Each takes up to 0.4 ms with TLS. The listening socket then waits behind the handshakes that have begun, so a storm
of connections waits in the kernel's backlog."""
MAX_BACKLOG_S, LONG_BACKLOG = 5.0, 64
"""Connections that have waited for so long in a backlog of that length are closed, and their clients retry. Clients
give up after 10 s. If the backlog took longer, the node would do nothing but handshakes with those that have left."""
CLOSED_PER_EVENT = 64


class GatherPort(tcp.Port):
    """A listening socket whose connections are ours."""

    transport = GatherServer
    socket_class = SocketClass.LOGINS
    log = Logger()
    _is_behind = False
    """Whether the first connections of the backlog are to be closed."""

    def accepted(self, sock: socket.socket) -> None:
        """Check for how long a connection has waited in the backlog."""
        self._is_behind = backlog_seconds(sock) > MAX_BACKLOG_S and backlog_length(self.socket) >= LONG_BACKLOG

    def _close_oldest(self) -> None:
        """Close connections until the backlog's wait is halved."""
        text = "Clients connect to port {port} faster than they can be served. Closing the oldest; their clients retry"
        FramedProtocol.warnings.warn(self.log, "backlog", text, port=self.getHost().port)
        for _ in range(CLOSED_PER_EVENT):
            self._is_behind = False
            with suppress(OSError), self.socket.accept()[0] as oldest:
                self._is_behind = backlog_seconds(oldest) > MAX_BACKLOG_S / 2 and backlog_length(self.socket) > 0
            if not self._is_behind:
                return

    def doRead(self) -> None:
        """Accept connections, and pause if no descriptor is left: the socket stays readable, and Twisted logs each
        attempt.
        """
        if self._is_behind:
            return self._close_oldest()
        self.numberAccepts = ACCEPTS_PER_EVENT
        super().doRead()  # type: ignore[no-untyped-call]
        try:
            os.close(os.dup(self.fileno()))
        except OSError:
            self.stopReading()  # type: ignore[no-untyped-call]
            self.reactor.callLater(ACCEPT_PAUSE_S, self._resume)  # type: ignore[attr-defined]

    def _resume(self) -> None:
        if self.connected and not self.disconnecting:
            self.startReading()  # type: ignore[no-untyped-call]


class GatherConnector(tcp.Connector):
    """Makes one connection of ours."""

    def _makeTransport(self) -> tcp.Client:
        return GatherClient(self.host, self.port, self.bindAddress, self, self.reactor)  # type: ignore[no-untyped-call]


def listen_tcp(reactor: Any, host: str, port: int, factory: Any, backlog: int = 1024) -> Any:
    """Listen; raises twisted.internet.error.CannotListenError. Port 0 takes any; getHost().port says which.

    A reactor without descriptors, as a simulated one, brings its own connections.
    """
    if not IReactorFDSet.providedBy(reactor):
        return reactor.listenTCP(port, factory, backlog, host)
    listening = GatherPort(port, factory, backlog, host, reactor)
    listening.startListening()
    return listening


def connect_tcp(reactor: Any, host: str, port: int, factory: Any, timeout: float = 5.0) -> Any:
    """Connect to an address or a host name. `factory`, a ClientFactory, gets the outcome.
    The result has a `disconnect` method."""
    if not IReactorFDSet.providedBy(reactor):
        return reactor.connectTCP(host, port, factory, timeout)
    if not is_address(host):
        return NamedConnection(reactor, host, port, factory, partial(connect_tcp, reactor), timeout)
    connector = GatherConnector(host, port, factory, timeout, None, reactor)
    connector.connect()
    return connector
