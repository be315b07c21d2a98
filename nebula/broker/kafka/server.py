"""NodeServer: the length-prefixed client protocol. Kafka's wire protocol over our own framing.

Answers leave in request order per connection (gotcha 7). A request that waits (a long-poll fetch, a publish before its
commit) holds back the answers behind it, never the requests: publishes are pipelined. While too many answers are owed or too
many bytes wait to be sent, no request is looked at (gotcha 9): not even one that was read already, for a few hundred fetches of
some megabytes fit into one read.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from fcntl import ioctl
from termios import FIONREAD, TIOCOUTQ
from time import perf_counter
from typing import Any

from cryptography import x509
from twisted.internet.defer import Deferred
from twisted.internet.protocol import Factory
from twisted.logger import Logger
from twisted.python.failure import Failure

from nebula import wire
from nebula.broker.disk.descriptors import connections
from nebula.broker.disk.system import allowed
from nebula.broker.kafka.client_sockets import ClientSockets, ProduceShortcut, ResponseSlot, Writable
from nebula.broker.kafka.connection import ANONYMOUS, Caller, ConnectionAuthentication, RefusedBatches
from nebula.broker.kafka.connection_limits import UNTAKEN_MS, WAITS, ConnectionLimits, RequestMemory, limit_silence
from nebula.broker.kafka.fetch_handover import FetchHandover
from nebula.broker.kafka.fetch_sessions import Session
from nebula.broker.kafka.refusals import NO_HTTP, CloseConnection
from nebula.broker.network.transport import HIGH_WATER, FramedProtocol
from nebula.broker.process.clock import Clock
from nebula.broker.process.counters import Histogram
from nebula.broker.replicas.fast_path import FastPath
from nebula.model import Buffer, DecodeError
from nebula.wire import API_VERSIONS, errors
from nebula.wire.fast_produce import SingleBatchReader
from nebula.wire.frames import SpeaksHTTP

MAX_FRAME = 100 << 20
"""socket.request.max.bytes of Kafka."""
FIRST_RESPONSE = 256 << 10
"""Bytes of records in a client's first answer, if it asks for so many. Later ones grow with what it takes."""
PRODUCE = b"\0\0"
"""How a publish begins: with the call's number."""
FETCH = wire.NUMBERS["Fetch"]
MAX_PENDING_RESPONSES = 256
"""Answers owed to one connection before reading pauses; librdkafka pipelines far fewer."""
MAX_PENDING_UNAUTHENTICATED = 8
"""The same before a login. Four thousand tiny requests fit into one read, and a turn looks at so many of each connection."""


def queued(transport: Any, which: int = TIOCOUTQ) -> int:
    """Bytes that the system has taken from us, and the client not yet from it; with FIONREAD, those that we have not read."""
    try:
        return int.from_bytes(ioctl(transport.socket.fileno(), which, bytes(4)), "little")
    except (AttributeError, OSError):  # no socket, or gone
        return 0


class ClientProtocol(FramedProtocol):
    max_frame = MAX_FRAME
    log = Logger()

    def __init__(self, server: NodeServer) -> None:
        super().__init__()
        self._server = server
        self.row: deque[ResponseSlot] = deque()
        """An `ResponseSlot` for each answer that the client is owed, in the order of its requests."""
        self._singles = SingleBatchReader()
        self.refused = RefusedBatches()
        self.software = ""
        self.fetch_session: Session | None = None
        self.writable = Writable()
        """What it may publish to, as far as that was asked (`client_sockets.py`)."""
        self.max_responses = MAX_PENDING_RESPONSES
        self.paused = False
        """No request is looked at now."""
        self._blocked = False
        self._unsent = 0
        """Bytes of answers that were filled and not sent; everyday publishes' do not count."""
        self._largest = 0
        """Bytes of the largest answer."""
        self._appetite = FIRST_RESPONSE
        self.high_water = min(HIGH_WATER, 2 * FIRST_RESPONSE)
        self._held = 0
        """Batches of the latest publish that wait for room in their partitions (`apis/produce.py`), or a request that takes turns."""
        self._large = False
        """The latest large request counts in the node's `RequestMemory`."""
        self._waits = False
        """A large request has begun, and there is no memory for it yet."""
        self._leaving = False
        """The node stops, and looks at no further request."""
        self._later: deque[memoryview] = deque()
        """Requests that were read before the pause took hold: at most a buffer of them."""
        self.open = False
        self.listener = 0
        self._local: tuple[str, int] | None = None
        self._peer_host = "/"
        """As `Caller` has them."""
        self.at_close: set[Callable[[], object]] = set()
        """Not more than answers are owed."""
        self.made = perf_counter()
        self.asked = 0.0
        """When the latest request came; 0 before the first."""
        self.login: ConnectionAuthentication | None = None
        """How this client logs in; None if it need not."""
        self._gate: ConnectionAuthentication | None = None
        self.principal = ANONYMOUS
        self.client_id: str | None = None
        """What the client has called itself last."""

    def connectionMade(self) -> None:
        super().connectionMade()
        self._peer_host = "/" + str(getattr(self.transport.getPeer(), "host", ""))
        full = self._server.connections.take(self, self._peer_host[1:])
        if full:
            self.warnings.warn(self.log, "too many", "{peer} is refused: {why}", peer=self._peer(), why=full)
            self._abort()
            return
        with suppress(AttributeError, OSError):  # not TCP
            self.transport.setTcpKeepAlive(True)
        limit_silence(self.transport, UNTAKEN_MS)
        self.open = True
        host = self.transport.getHost()
        self._local = (host.host, host.port) if hasattr(host, "port") else None
        self.login = self._server.log_in(self)

    def connectionLost(self, reason: Any = None) -> None:
        self.open = False
        super().connectionLost(reason)
        self._server.connections.leave(self)
        self.row.clear()
        self._later.clear()
        self._server.request_memory.let_go(self)
        for call in list(self.at_close):
            call()
        session, self.fetch_session = self.fetch_session, None
        if session is not None and not session.id:
            session.close()
        if self.login is not None:
            self.login.connection_lost()

    @property
    def gate(self) -> ConnectionAuthentication | None:
        """The client's `login` while it has to log in. It is asked about each frame before anything else looks at it."""
        return self._gate

    @gate.setter
    def gate(self, login: ConnectionAuthentication | None) -> None:
        if self.take_back is not None:
            self.detach()
            self._go_on()  # a fetch that was waiting on the fast path has arrived before the gate
        self._gate = login

    @property
    def is_quiet(self) -> bool:
        """Is nothing on its way, in either direction?"""
        return not (self.row or self._held or self.pending_bytes or self._frames.begun or self.take_back)

    def admit(self, size: int) -> bool:
        self._large = self._server.request_memory.admit(self, size)
        if not self._large:
            self._waits = True
            self._hold()
        return self._large

    def admitted(self) -> None:
        self._large, self._waits = True, False
        self._frames.begin()
        self.flush_soon()

    def movement(self) -> object:
        """What changes when the client sends or reads; None while its request waits for room in a partition."""
        return None if self._held else (self._frames.missing, self.pending_bytes, len(self.row))

    def task(self) -> tuple[object, int] | None:
        """What the client is in the middle of, and how many bytes of it are left; None while it is the node's turn."""
        if self._blocked:
            return "answers", self.pending_bytes
        return (self.asked, self._frames.missing) if self._frames.begun and not self.paused else None

    def give_up(self, why: str = "does nothing in the middle of a large request, and others wait for memory") -> None:
        """The client keeps memory for nothing."""
        self.warnings.warn(self.log, "stuck", "{peer} {why}: its connection is closed", peer=self._peer(), why=why)
        self.transport.abortConnection()

    def answer_limit(self) -> int:
        """How many bytes an answer may have: twice as many as the client has taken at once. One that reads nothing gets little."""
        if 2 * self._largest > self._appetite and not (self._unsent or self.pending_bytes or queued(self.transport)):
            self._appetite = 2 * self._largest
            self.high_water = min(HIGH_WATER, 2 * self._appetite)
        return self._appetite

    def _deliver(self, frames: Sequence[memoryview]) -> None:
        super()._deliver(frames)
        if self._large:
            self._let_go()

    def _let_go(self) -> None:
        """Give its memory back, if the large request is complete and carried out."""
        if not (self._frames.missing or self._held or self._later):
            self._large = False
            self._server.request_memory.let_go(self)

    def frame_received(self, frame: memoryview) -> None:
        if self.paused:
            self._later.append(frame)
        else:
            self._take(frame)

    def frame_error(self, error: DecodeError) -> None:
        """One line, and the end of the connection. What it sent behind that is not looked at."""
        self._later.clear()
        if isinstance(error, SpeaksHTTP):
            self.send([NO_HTTP])
            return self.refuse(str(error))
        super().frame_error(error)

    def _take(self, frame: memoryview) -> None:
        if self.gate is not None and not self.gate.admits(frame):
            return
        if frame[:2] == PRODUCE:
            self.writable.is_fetching = False
            self._server.sockets.offer(self)
            single = None if self.refused.rows else self._singles.read(frame)
            if (
                single is not None
                and self._server.everyday is not None
                and self._server.everyday.short_way(self, single)
            ):
                return
        try:
            request = wire.decode_request(frame)
        except wire.UnsupportedVersion as unsupported:
            self._unsupported(unsupported)
            return
        except DecodeError as error:
            self.frame_error(error)
            return
        answer = self.owe(ResponseSlot(self))
        answer.api = request.api_key
        caller = self.caller(request.client_id)
        try:
            outcome = self._server.dispatch(request, caller)
        except Exception:
            self._failed(Failure(), request)
            return
        if isinstance(outcome, Deferred):
            outcome.addCallbacks(self._answered, self._failed, (answer, request), {}, (request,))
        else:
            self._answered(outcome, answer, request)

    def caller(self, client_id: str | None) -> Caller:
        self.client_id = client_id
        return Caller(self, client_id, self._peer_host, self.listener, self._local, self.principal)

    @property
    def is_attachable(self) -> bool:
        return super().is_attachable and not (self.paused or self.gate is not None or self.refused.rows)

    @property
    def is_writable(self) -> bool:
        return not (self.row or self.pending_bytes) and self.transport.is_writable

    def take_up(self, received: bytes) -> None:
        """Continue behind the fast path. A whole request, such as a fetch that was waiting there, is handled at the end of the turn."""
        if len(received) < 4 or len(received) < 4 + int.from_bytes(received[:4], "big"):
            return super().take_up(received)
        self._hold()
        self._guarded(self.dataReceived, received)
        self.flush_soon()

    def hand_over(self) -> bytes:
        begun = super().hand_over()
        if self._large:
            self._let_go()
        return begun

    def owe(self, slot: ResponseSlot) -> ResponseSlot:
        """Keep a place for an answer behind those that are owed already."""
        self.row.append(slot)
        if not self.asked and self.gate is None:
            self._server.connections.spoke(self)
        self.asked = slot.began
        if len(self.row) >= self.max_responses:
            self._hold()
        return slot

    def _unsupported(self, unsupported: wire.UnsupportedVersion) -> None:
        """ApiVersions gets its version-0 answer with error 35 (KIP-511); anything else closes, as Kafka does."""
        if unsupported.api_key != API_VERSIONS:
            text = "{peer} asks for what is not served, its connection is closed: {error}"
            self.warnings.warn(self.log, "not served", text, peer=self._peer(), error=unsupported)
            self.transport.loseConnection()
            return
        low, high = wire.SERVED[API_VERSIONS]
        served = {"api_key": API_VERSIONS, "min_version": low, "max_version": high}
        body = {"error_code": errors.UNSUPPORTED_VERSION, "api_keys": [served]}
        answer = self.owe(ResponseSlot(self))
        answer.api = unsupported.api_key
        answer.fill(wire.encode_response(API_VERSIONS, 0, unsupported.correlation_id, body))

    def _answered(self, body: Any, answer: ResponseSlot, request: wire.Request) -> None:
        chunks: list[Buffer] = []
        if body is not None:
            try:
                chunks = wire.encode_response(request.api_key, request.version, request.correlation_id, body)
            except Exception:
                self._failed(Failure(), request)
                return
        size = sum(map(len, chunks))
        self._unsent += size
        self._largest = max(self._largest, size)
        if self._unsent > self.high_water:
            self._hold()
        answer.fill(chunks)
        if request.api_key == FETCH and self.open:
            self.writable.is_fetching = True
            self._server.sockets.offer(self)

    def _failed(self, failure: Failure, request: wire.Request) -> None:
        """A bug, bytes that do not decode, or acks=0 refused: the connection is closed, never left waiting."""
        error = failure.value
        if isinstance(error, DecodeError) and self.open:
            return self.frame_error(error)
        if not failure.check(DecodeError, CloseConnection):
            self.log.failure("request {api} v{v} failed", failure, api=request.api_key, v=request.version)
        if self.open:
            self.transport.abortConnection()

    def abort(self) -> None:
        """End the connection at once: the only answer to a publish that expects none."""
        self.transport.abortConnection()

    # ── logging in ──────────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def address(self) -> str:
        return self._peer_host[1:]

    @property
    def certificate(self) -> Callable[[], x509.Certificate | None] | None:
        look = getattr(self.transport, "getPeerCertificate", None)
        if look is None:
            return None

        def shown() -> x509.Certificate | None:
            found = look()
            return found.to_cryptography() if found is not None else None

        return shown

    def limit_frames(self, size: int | None = None) -> None:
        """Take no larger frame from now on; None: the usual size, for the client has logged in."""
        self._frames.max = size or self.max_frame
        self.max_responses = MAX_PENDING_UNAUTHENTICATED if size else MAX_PENDING_RESPONSES
        if size is None:
            self.writable = Writable()  # the old one says what whoever had logged in before may do
            self._server.connections.spoke(self)

    def say(self, token: bytes) -> None:
        self.owe(ResponseSlot(self)).fill([len(token).to_bytes(4, "big") + token])

    def complain(self, why: str) -> None:
        """Write a line about this client to the log."""
        self.warnings.warn(self.log, "login", "{peer} {why}", peer=self._peer(), why=why)

    def refuse(self, why: str) -> None:
        """Close the connection, with a line in the log. What was answered before still leaves."""
        self.warnings.warn(self.log, "login", "{peer} {why}: its connection is closed", peer=self._peer(), why=why)
        self._later.clear()
        self.end()

    def end(self) -> None:
        self.detach()
        self.transport.loseConnection()

    def finish(self, looks: bool) -> bool:
        """The node stops: close the connection as soon as the client has all answers; returned is whether it owes one. Unless the node
        still `looks` at requests, those that it has not looked at get none: their clients know that nothing was done."""
        self.detach()
        asks = bool(self._later or self._frames.begun or queued(self.transport, FIONREAD))
        if not looks and not self._leaving:
            self._leaving = True
            self._hold()
        owes = any(answer.api not in WAITS for answer in self.row)
        if not (owes or (asks and looks) or self.pending_bytes or queued(self.transport)):
            self.end()
        return owes

    # ── answers ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def slot_filled(self, slot: ResponseSlot, seconds: float) -> None:
        """The request of `slot` took so long, its waits included."""
        self._server.timings[slot.api].observe(seconds)
        self._server.sockets.ready(self)

    def flush_soon(self) -> None:
        """An answer is known: at the end of the turn send those at the head of the row."""
        self._server.sockets.ready(self)

    def flush(self) -> None:
        """Send every answer at the head of the row that is done, in one burst."""
        row, burst = self.row, list[Buffer]()
        while row and row[0].done:
            burst += row.popleft().chunks
        if self._unsent:
            self._unsent = max(0, self._unsent - sum(map(len, burst)))
        if burst and self.open:
            self.send(burst)
        if self.paused:
            self._go_on()

    def _hold(self) -> None:
        if not self.paused:
            self.paused = True
            self.pause()

    def pause_requests(self, leave: Callable[[], None]) -> None:
        """Look at no further request until `resume_requests`. `leave` is called if the connection ends."""
        self._held += 1
        self.at_close.add(leave)
        self._hold()

    def resume_requests(self, leave: Callable[[], None]) -> None:
        """It waits no more; what was read meanwhile is looked at in the end of the turn."""
        self._held -= 1
        self.at_close.discard(leave)
        self.flush_soon()

    def send_blocked(self) -> None:
        self._blocked = True
        self._hold()

    def send_resumed(self) -> None:
        self._blocked = False
        self._go_on()

    def _go_on(self) -> None:
        """End the pause if nothing speaks for it any more: first with what was read already."""
        if not self.paused or self._blocked or self._held or self._waits or self._leaving:
            return
        if self._unsent > self.high_water or len(self.row) >= self.max_responses // 2:
            return
        self.paused = False
        while self._later and self.open and not self.paused:
            self._take(self._later.popleft())
        if self._large:
            self._let_go()
        if not self.paused:
            self.resume()


def client_limits(most: int, most_each: int, refused: Callable[[str], str]) -> ConnectionLimits:
    """How many clients may be connected, and from one address; 0 for the usual share. `refused`: see `ConnectionLimits`."""
    return ConnectionLimits(most or connections(allowed()), most_each, refused)


class NodeServer(Factory):
    """Factory of client connections; gathers the answers of one turn into one send per connection."""

    noisy = False

    def __init__(
        self,
        reactor: Clock,
        dispatch: Callable[[wire.Request, Caller], Any],
        *,
        everyday: ProduceShortcut | None = None,
        fetches: FetchHandover | None = None,
        fast_path: FastPath | None = None,
        log_in: Callable[[ClientProtocol], ConnectionAuthentication | None] = lambda _connection: None,
        limits: ConnectionLimits | None = None,
    ) -> None:
        """Requests are answered by `dispatch`, but for the publishes that `everyday` accepts.

        :param log_in: begins the login of each connection that needs one.
        """
        self.request_memory = RequestMemory(reactor)
        self.connections = ConnectionLimits(connections(allowed())) if limits is None else limits
        self.timings: dict[int, Histogram] = {api: Histogram() for api in wire.SERVED}
        self.sockets = ClientSockets(reactor, everyday, fetches, fast_path)
        if fast_path is not None:
            fast_path.produce_times = self.timings[0]
            fast_path.fetch_times = self.timings[FETCH]
        self.dispatch, self.everyday, self.log_in = dispatch, everyday, log_in

    def buildProtocol(self, addr: Any) -> ClientProtocol:
        return ClientProtocol(self)

    def close_all(self) -> None:
        """End those that are left, at once."""
        for connection in self.connections:
            connection.transport.abortConnection()
