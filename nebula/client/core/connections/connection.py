"""One connection to one node.
Negotiates versions, pipelines requests, and ends each with a response, a timeout or an error."""

import struct
from collections import deque
from collections.abc import Awaitable, Callable, Generator
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from nebula import __version__
from nebula.client.core.connections.apis import HIGHEST, METADATA, SASL_AUTHENTICATE, SASL_HANDSHAKE, ApiKey, Body
from nebula.client.core.connections.network import Address, Link, Network
from nebula.client.core.loop import Loop, LoopTimer, Promise
from nebula.client.core.settings import Settings
from nebula.errors.client import (
    AuthenticationDisabled,
    AuthenticationFailed,
    AuthenticationRequired,
    ClientError,
    ConnectionLost,
    ConnectTimeout,
    HTTPPort,
    InvalidRequest,
    NodeSilent,
    NotKafka,
    PlainTextExpected,
    TimedOut,
    TLSExpected,
    UnsupportedByBroker,
    from_kafka,
)
from nebula.levels import LEVEL_FEATURE, OLDEST, OLDEST_VERSION
from nebula.model import Buffer, DecodeError, NebulaError
from nebula.wire import errors
from nebula.wire.client import ClientConnection, NotServed
from nebula.wire.next_jobs import NEXT_JOBS, AcceptedRange, PartitionJobs
from nebula.wire.scram import sasl_prepare

if TYPE_CHECKING:
    from nebula.wire import bodies

TOO_OLD = (
    f"{{address}} runs a release of Nebula before {OLDEST_VERSION}, which the clients and commands of this release do "
    "not support. Upgrade the nodes first, or use the client of their release"
)
TLS_ALERT = b"\x15\x03"
STALL_CHECKS = 4
"""How often within `stall_timeout` the connection checks whether anything has come. One long wait would blame the node
if the client's own process was stopped; with several, the client reads what has come between two checks."""


RENEWED = 0.8
"""The fraction of the session lifetime after which the client reauthenticates."""
SaslVersions = dict[int, tuple[int, int]]
"""The lowest and the highest version of each SASL API."""


class NodeResponse[ResponseT: Body](NamedTuple):
    """A node's response and its API version."""

    version: int
    body: ResponseT


class PendingRequest(Promise[NodeResponse[Any]]):
    """The promise of a request's response."""

    __slots__ = ("api_key", "deadline")

    api_key: int
    deadline: float


class PendingNextJobs:
    """The receiver of a session's NextJobs responses. Unlike a promise, it calls back at once, and can be reused."""

    api_key = NEXT_JOBS
    deadline = 0.0

    def __init__(self, on_jobs: Callable[[list[PartitionJobs]], None], reject: Callable[[ClientError], None]) -> None:
        self._on_jobs, self.reject = on_jobs, reject

    def resolve(self, response: NodeResponse[Any]) -> None:
        self._on_jobs(response.body["jobs"])


class Connection:
    """A connection that is usable immediately: requests wait until it is established and the node's
    versions are known."""

    def __init__(
        self,
        loop: Loop,
        network: Network,
        address: Address,
        settings: Settings,
        on_late: Callable[[Connection], object] = lambda _connection: None,
        met: Callable[[], bool] = lambda: False,
        sasl_versions: SaslVersions | None = None,
        accepts_older_nodes: bool = False,
    ) -> None:
        """`on_late` is called when a request is in flight and the node has been silent for `stall_timeout`,
        then for twice that, and so on. `met` is whether any node of the cluster has responded before.
        With the `sasl_versions` of an earlier connection, authentication begins without waiting for ApiVersions."""
        self.address = address
        self.closed: ClientError | None = None
        """The error that ended the connection; None while it is open."""
        self.ready: Promise[None] = loop.promise()
        self.heard_at = loop.now
        self.muted_until = 0.0
        """The time until which the node throttles this connection, because the client exceeded its quota (KIP-219)."""
        self.outlasts_blocking = False
        """Whether the time in which the client's thread is blocked is added to the timeouts of requests."""
        self._lingers = False
        self._loop = loop
        self._network = network
        self._settings = settings
        self._on_late = on_late
        self._accepts_older_nodes = accepts_older_nodes
        self._has_reached_cluster = met
        self._silent_checks = 0
        """The number of consecutive checks since the last received data."""
        self._waits_until = 0.0
        """The time of the first check after a fetch that may wait for long; 0 after another request."""
        self._wire = ClientConnection(settings.client_id, "nebula", __version__)
        self._wire.served = dict(sasl_versions or {})
        self.next_correlation_id = self._wire.next_correlation_id
        self.recall: Callable[[], Promise[None]] | None = None
        """Set while the socket is lent: asks for it, and resolves when it is back."""
        self._authenticates_at_once = bool(sasl_versions)
        self._waiters: deque[PendingRequest | PendingNextJobs] = deque()
        self._versions: dict[tuple[int, int | None], int] = {}
        """The results of `version`, while the connection is usable."""
        self.unconfirmed_bytes = 0
        """The bytes of batches with acks=0 since the sender last checked that the node has read them."""
        self._first_bytes = b""
        self._opened = False
        self._open_to_calls = False
        """Whether version negotiation and authentication are complete."""
        self._has_responded = False
        """Whether the node has responded to a request."""
        self._reauthentication: LoopTimer | None = None
        self._connect_deadline = loop.now + settings.connect_timeout * 2
        self._timer: LoopTimer | None = None
        self._schedule_check(self._connect_deadline)
        self.link: Link = network.connect(address, self, settings.connect_timeout)

    @property
    def usable(self) -> bool:
        """Whether requests can be sent right now."""
        return self._open_to_calls and self.closed is None

    @property
    def late(self) -> bool:
        """Whether a response is pending and the node has been silent for `stall_timeout`."""
        return self._silent_checks >= STALL_CHECKS

    @property
    def features(self) -> dict[str, int]:
        """The levels of the cluster's finalized features when the connection was made; empty before that."""
        return self._wire.features

    @property
    def supported_level(self) -> int:
        """The highest level that the node supports; 0 for Kafka, and for a node that had no cluster yet."""
        return self._wire.supported.get(LEVEL_FEATURE, 0)

    @property
    def sasl_versions(self) -> SaslVersions | None:
        """The node's versions of the SASL APIs, if their requests may be pipelined.

        Nebula's nodes allow that. The protocol does not promise it for other brokers.
        Only SCRAM is pipelined, because its first token has no secret.
        """
        settings, served = self._settings, self._wire.served
        is_scram = bool(settings.user) and not settings.token and settings.mechanism.startswith("SCRAM")
        if not is_scram or LEVEL_FEATURE not in self.features:
            return None
        return {api: served[api] for api in (SASL_HANDSHAKE, SASL_AUTHENTICATE) if api in served}

    @property
    def in_flight(self) -> int:
        """The number of requests without a response."""
        return len(self._waiters)

    @property
    def is_idle(self) -> bool:
        """Whether the socket may be lent: the connection is usable, not throttled, and between two requests."""
        return self.usable and not (self._waiters or self._wire.reader.begun) and self.muted_until <= self._loop.now

    async def call[RequestT: Body, ResponseT: Body](
        self, api_key: ApiKey[RequestT, ResponseT], body: RequestT, timeout: float, highest: int | None = None
    ) -> NodeResponse[ResponseT]:
        """Send a request and wait for its response. A timeout closes the connection, since later responses would be
        late too.

        :raises ClientError: there is no response.
        """
        deadline = self._loop.now + timeout
        if not self.usable:
            await self._ready_within(timeout)
        if self.muted_until > self._loop.now:
            if self.muted_until >= deadline:
                remaining_s = self.muted_until - self._loop.now
                raise TimedOut(
                    f"{self.address} is throttling this client for {remaining_s:.1f} s, because it is over its quota"
                )
            await self._loop.sleep(self.muted_until - self._loop.now)
        return await self.send(api_key, body, max(0.001, deadline - self._loop.now), highest)

    def _ready_within(self, timeout: float) -> Promise[None]:
        """Wait up to `stall_timeout` for the connection to be usable, so that the caller can try another node.
        Connecting continues."""
        waiting: Promise[None] = self._loop.promise()
        timer = self._loop.at(self._loop.now + min(timeout, self._settings.stall_timeout), self._not_ready, waiting)

        def settled(ready: Promise[None]) -> None:
            timer.cancel()
            if ready.error is not None:
                waiting.reject(ready.error)
            else:
                waiting.resolve(None)

        self.ready.then(settled)
        return waiting

    def _not_ready(self, waiting: Promise[None]) -> None:
        if self._opened:
            waiting.reject(NodeSilent(f"{self.address} accepts connections but does not respond"))
        else:
            waiting.reject(ConnectTimeout(f"{self.address} did not accept the connection in time"))

    def send[RequestT: Body, ResponseT: Body](
        self, api_key: ApiKey[RequestT, ResponseT], body: RequestT, timeout: float, highest: int | None = None
    ) -> Promise[NodeResponse[ResponseT]]:
        """Send a request at once, so that requests leave in the order of the calls. The connection must be `usable`."""
        promise = PendingRequest(self._loop)
        try:
            version = self._versions.get((api_key, highest)) or self.version(api_key, highest)
            chunks = self._wire.send(api_key, version, body, promise)
        except NebulaError as refused:
            promise.reject(refused)
            return promise
        except (TypeError, ValueError, LookupError, AttributeError, struct.error) as error:
            promise.reject(InvalidRequest(f"the request cannot be encoded: {error}"))
            return promise
        self._add_waiter(promise, api_key, timeout, body.get("max_wait_ms", 0) / 1000)
        self.link.write(chunks)
        return promise

    def adopt[RequestT: Body, ResponseT: Body](
        self, api_key: ApiKey[RequestT, ResponseT], version: int, timeout: float
    ) -> Promise[NodeResponse[ResponseT]]:
        """Wait for the response to a request that a borrower of the socket has sent, with `next_correlation_id`."""
        promise = PendingRequest(self._loop)
        if self.closed is not None:
            promise.reject(self.closed)
        else:
            self._wire.expect(api_key, version, promise)
            self._add_waiter(promise, api_key, timeout, 0.0)
        return promise

    def _add_waiter(self, promise: PendingRequest, api_key: int, timeout: float, wait_s: float) -> None:
        if not self._waiters:
            self._expect_response(wait_s)
        promise.api_key, promise.deadline = api_key, self._loop.now + timeout
        self._waiters.append(promise)
        if self._timer is None:
            self._schedule_check(self._loop.now + timeout, self._waits_until)

    def send_next_jobs(
        self, must_store: bool, max_jobs: int, accepted: list[AcceptedRange], pending: PendingNextJobs
    ) -> None:
        """Send a NextJobs request. The connection must be `usable`, and its last fetch must not have waited."""
        pending.deadline = self._loop.now + self._settings.request_timeout
        self._waiters.append(pending)
        if self._timer is None:
            self._schedule_check(pending.deadline)
        self.link.write(self._wire.send_next_jobs(must_store, max_jobs, accepted, pending))

    def _expect_response(self, wait_s: float) -> None:
        """Begin to count the node's silence. A fetch that may wait for longer than a stall counts from its end."""
        self._silent_checks, stall_s = 0, self._settings.stall_timeout
        if self._waits_until and self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._waits_until = self._loop.now + wait_s + stall_s / STALL_CHECKS if wait_s >= stall_s else 0.0

    def send_unanswered[RequestT: Body, ResponseT: Body](
        self, api_key: ApiKey[RequestT, ResponseT], body: RequestT
    ) -> None:
        """Send a request that gets no response (acks=0)."""
        self.link.write(self._wire.send(api_key, self.version(api_key), body, None, answered=False))

    def version(self, api_key: int, highest: int | None = None) -> int:
        """The version in which a request will be sent.

        :raises UnsupportedByBroker: there is no common version. :raises ClientError: the connection has ended.
        """
        if self.closed is not None:
            raise self.closed
        try:
            version = self._wire.version(api_key, HIGHEST[api_key] if highest is None else highest)
        except NotServed as refused:
            raise UnsupportedByBroker(f"{self.address}: {refused}") from None
        if self._open_to_calls:
            self._versions[api_key, highest] = version
        return version

    def close(self, error: ClientError | None = None) -> None:
        """Close the connection, and fail the pending requests with `error`."""
        if self.closed is None:
            if not self._lingers:
                self.link.close()
            self.lost(error or ConnectionLost(f"the connection to {self.address} was closed"))

    def linger(self) -> None:
        """Leave the socket open when the connection is closed, so that the node keeps the state that ends with it.
        The caller must call `stop_lingering`."""
        self._lingers = True

    def stop_lingering(self) -> None:
        """Undo `linger`, and close the socket if the connection is closed."""
        self._lingers = False
        if self.closed is not None:
            self.link.close()

    # Called by the host.

    def opened(self) -> None:
        self._opened = True
        self.link.write(self._wire.hello())
        if self._authenticates_at_once:
            self._authenticate()

    def received(self, data: Buffer) -> None:
        if self.closed is not None:
            return
        self.heard_at, self._silent_checks = self._loop.now, 0
        if len(self._first_bytes) < 8:
            self._first_bytes += data[:8]
        try:
            for frame in self._wire.reader.feed(data):
                self._handle_frame(frame)
        except DecodeError as bad:
            self.close(self._protocol_error(bad))

    def lost(self, error: Exception) -> None:
        if self.closed is not None:
            return
        if not isinstance(error, ClientError):
            error = ConnectionLost(f"{self.address}: {error}")
        if (
            isinstance(error, PlainTextExpected) and self._has_reached_cluster()
        ):  # the cluster speaks TLS: this node was just stopped
            error = ConnectionLost(f"{self.address} closed the connection during the TLS handshake")
        silent = self._opened and not self._first_bytes and isinstance(error, ConnectionLost)
        if silent:
            error = NotKafka(
                f"{self.address} closed the connection without a response; "
                "the port may be wrong, or the node may have reached its limit of connections"
            )
        self.closed = error
        self._versions.clear()
        for timer in (self._timer, self._reauthentication):
            if timer is not None:
                timer.cancel()
        if (
            self._open_to_calls
            and not (self._has_responded or wanted(self._settings))
            and isinstance(error, ConnectionLost)
        ):
            authentication_probe = AuthenticationProbe(self._loop, self._network, self.address)
            authentication_probe.answer.then(
                lambda wants: self._end(AuthenticationRequired(str(self.address)) if wants.value() else error)
            )
            return
        if silent and not self._network.secure:
            probe = TLSProbe(self._loop, self._network, self.address)
            probe.answer.then(lambda speaks: self._probed(error, speaks.value()))
        else:
            self.ready.reject(error)
        self._end(error)

    def _end(self, error: ClientError) -> None:
        """Mark the connection as closed, and fail all pending requests."""
        self.closed = error
        while self._waiters:
            self._waiters.popleft().reject(error)

    def _probed(self, error: ClientError, speaks_tls: bool) -> None:
        """Reject `ready` with the error that fits, now that it is known whether the port speaks TLS."""
        self.closed = TLSExpected(f"{self.address} speaks TLS") if speaks_tls else error
        self.ready.reject(self.closed)

    def _handle_frame(self, frame: memoryview) -> None:
        result = self._wire.receive(frame)
        if isinstance(result, list):
            self.link.write(result)
        elif result is None:
            if self._timer is not None:  # the timeout for connecting; from now on the oldest request has the deadline
                self._timer.cancel()
                self._timer = None
            if self._wire.supported.get(LEVEL_FEATURE, OLDEST) < OLDEST and not self._accepts_older_nodes:
                self.close(UnsupportedByBroker(TOO_OLD.format(address=self.address)))
            elif self._authenticates_at_once:
                self._schedule_check(self._loop.now + self._settings.request_timeout)
            elif wanted(self._settings):
                self._authenticate()
            else:
                self._open_to_calls = True
                self.ready.resolve(None)
        else:
            promise, version, body = result
            self._waiters.popleft()
            self._has_responded = True
            if body.get("throttle_time_ms", 0) > 0:
                self._mute(body["throttle_time_ms"] / 1000)
            promise.resolve(tuple.__new__(NodeResponse, (version, body)))

    def _mute(self, seconds: float) -> None:
        """Send nothing for `seconds`.
        The node reads in-flight requests only afterwards, so their deadlines are extended."""
        self.muted_until = max(self.muted_until, self._loop.now + seconds)
        for waiter in self._waiters:
            waiter.deadline += seconds

    def _authenticate(self) -> None:
        """Authenticate. New requests wait meanwhile; those in flight still get their responses."""

        def ask[RequestT: Body, ResponseT: Body](
            api_key: ApiKey[RequestT, ResponseT], body: RequestT
        ) -> Promise[NodeResponse[ResponseT]]:
            return self.send(api_key, body, self._settings.request_timeout)

        def done(login: Promise[float]) -> None:
            if self.closed is not None:
                return
            if login.error is not None:
                error = login.error
                self.close(error if isinstance(error, ClientError) else ConnectionLost(f"{self.address}: {error}"))
                return
            self._open_to_calls = True
            self.ready.resolve(None)
            if login.value():
                self._reauthentication = self._loop.at(self._loop.now + login.value() * RENEWED, self._reauthenticate)

        is_pipelined = self._authenticates_at_once or bool(self.sasl_versions)
        self._loop.spawn(authenticate(self._settings, self._network.secure, ask, is_pipelined)).then(done)

    def _reauthenticate(self) -> None:
        self._open_to_calls, self.ready = False, self._loop.promise()
        if self.recall is None:
            self._authenticate()
        else:
            self.recall().then(lambda _returned: self._authenticate())

    def _schedule_check(self, due: float, first: float = 0.0) -> None:
        """Schedule `_check_timeouts` for `due` at the latest, and otherwise not before `first`."""
        soon = max(first, self._loop.now + self._settings.stall_timeout / STALL_CHECKS)
        self._timer = self._loop.at(min(due, soon), self._check_timeouts)

    def _check_timeouts(self) -> None:
        """Check whether the oldest request has timed out, and whether the node has stalled with a response pending."""
        timer, self._timer = self._timer, None
        if self._wire.ready and not self._waiters:
            return
        if self.outlasts_blocking and timer is not None:
            for waiter in self._waiters:
                waiter.deadline += max(0.0, self._loop.now - timer.when)
        if self.muted_until > self._loop.now:  # its silence means nothing
            self._silent_checks = 0
            self._schedule_check(self._waiters[0].deadline, self.muted_until)
            return
        if self._waits_until > self._loop.now and self._waiters[0].deadline > self._loop.now:
            self._schedule_check(self._waiters[0].deadline, self._waits_until)
            return
        due = self._waiters[0].deadline if self._wire.ready else self._connect_deadline
        if due <= self._loop.now:
            if self._wire.ready:
                self.close(TimedOut(f"{self.address} did not respond to API {self._waiters[0].api_key} in time"))
            else:
                self.close(NodeSilent(f"{self.address} accepts connections but does not respond"))
            return
        self._silent_checks += 1
        if self._silent_checks >= STALL_CHECKS and not self._silent_checks & (self._silent_checks - 1):  # a power of 2
            self._on_late(self)
        if self.closed is None:
            self._schedule_check(due)

    def _protocol_error(self, bad: DecodeError) -> ClientError:
        """The error for bytes that cannot be decoded. The first bytes show what kind of server responded."""
        if not self._wire.ready:
            if self._first_bytes.startswith(TLS_ALERT):
                return TLSExpected(f"{self.address} speaks TLS")
            if self._first_bytes.startswith(b"HTTP"):
                return HTTPPort(f"{self.address} speaks HTTP")
            return NotKafka(f"{self.address} responded with data that is not the Kafka protocol ({bad})")
        return ConnectionLost(f"{self.address} sent a response that cannot be decoded ({bad})")


# SASL authentication, on each new connection and again before a session expires. A mechanism is a generator that yields
# the tokens to send and receives the broker's replies.


class SaslCall(Protocol):
    """Sends a request at once."""

    def __call__[RequestT: Body, ResponseT: Body](
        self, api_key: ApiKey[RequestT, ResponseT], body: RequestT
    ) -> Awaitable[NodeResponse[ResponseT]]: ...


SaslTokens = Generator[bytes, bytes]
MAX_ITERATIONS = 100_000
"""The maximum SCRAM iteration count accepted from a broker. A million iterations take most of a second."""
OPEN = ("PLAIN", "OAUTHBEARER")
"""Mechanisms that send the password or the token itself."""
EXTERNAL = "EXTERNAL"
"""The mechanism of a core inside a node, whose connections already carry the user's identity."""


def wanted(settings: Settings) -> bool:
    """Whether the client has credentials to authenticate with."""
    return bool(settings.user or settings.token) and settings.mechanism != EXTERNAL


async def authenticate(settings: Settings, secure: bool, ask: SaslCall, is_pipelined: bool = False) -> float:
    """Authenticate. Return the seconds until reauthentication is needed; 0 for never.

    :param is_pipelined: send the first token without waiting for the broker to accept the mechanism.
    :raises ClientError: the broker refuses.
    """
    mechanism = "OAUTHBEARER" if settings.token else settings.mechanism
    if mechanism in OPEN and not secure:
        raise AuthenticationFailed(f"{mechanism} would send the credentials in plaintext over a connection without TLS")

    def send_token(token: bytes) -> Awaitable[NodeResponse[bodies.SaslAuthenticateResponse]]:
        body: bodies.SaslAuthenticateRequest = {"auth_bytes": token}
        return ask(SASL_AUTHENTICATE, body)

    tokens = _MECHANISMS.get(mechanism, _unknown)(settings)
    request: bodies.SaslHandshakeRequest = {"mechanism": mechanism}
    handshake = ask(SASL_HANDSHAKE, request)
    first = send_token(next(tokens)) if is_pipelined else None
    chosen = (await handshake).body
    if chosen["error_code"] == errors.ILLEGAL_SASL_STATE:
        raise AuthenticationDisabled(kafka_code=errors.ILLEGAL_SASL_STATE)
    if chosen["error_code"]:
        supported = ", ".join(chosen["mechanisms"]) or "none"
        raise from_kafka(chosen["error_code"], f"the broker does not support {mechanism}; it supports {supported}")
    pending = first or send_token(next(tokens))
    while True:
        response = (await pending).body
        if response["error_code"]:
            raise from_kafka(response["error_code"], response["error_message"] or "")
        seconds: float = response.get("session_lifetime_ms", 0) / 1000
        try:
            token = tokens.send(bytes(response["auth_bytes"]))
        except StopIteration:
            return seconds
        pending = send_token(token)


def _scram(settings: Settings) -> SaslTokens:
    from scramp import ScramClient, ScramException  # it takes long to import, and few programs need it

    try:
        client = ScramClient([settings.mechanism], "user", "password")
        client.username.username, client.password.password = (
            sasl_prepare(settings.user),
            sasl_prepare(settings.password),
        )
        client.set_server_first((yield client.get_client_first().encode()).decode())
        if int(client.iterations) > MAX_ITERATIONS:
            raise AuthenticationFailed(
                f"the broker requires {client.iterations} iterations; the maximum is {MAX_ITERATIONS}"
            )
        client.set_server_final((yield client.get_client_final().encode()).decode())
    except (ScramException, UnicodeDecodeError) as error:
        raise AuthenticationFailed(
            f"the broker could not prove that it knows the password, or the user name is invalid: {error}"
        ) from None


def _plain(settings: Settings) -> SaslTokens:
    yield f"\0{settings.user}\0{settings.password}".encode()


def _bearer(settings: Settings) -> SaslTokens:
    token = settings.token() if callable(settings.token) else settings.token
    refused = yield f"n,,\1auth=Bearer {token}\1\1".encode()
    if refused:
        yield b"\1"  # the broker then reports the failure (RFC 7628, 3.2.3)


def _unknown(settings: Settings) -> SaslTokens:
    raise AuthenticationFailed(
        f"unknown mechanism {settings.mechanism!r}; the supported mechanisms are {', '.join(_MECHANISMS)}"
    )


_MECHANISMS: dict[str, Callable[[Settings], SaslTokens]] = {
    "SCRAM-SHA-256": _scram, "SCRAM-SHA-512": _scram, "PLAIN": _plain, "OAUTHBEARER": _bearer,
}  # fmt: skip


# Detects whether a port uses TLS. Many TLS servers close silently on plaintext, but respond to a ClientHello.

PROBE_TIMEOUT_S = 1.0
"""Seconds. The result only decides which of two errors is reported."""
HANDSHAKE, ALERT = 0x16, 0x15
CIPHERS = (0xC02F, 0xC030, 0xC02B, 0xC02C, 0x009C, 0x002F)
GROUPS = (0x001D, 0x0017, 0x0018)
SIGNATURES = (0x0403, 0x0804, 0x0401, 0x0503, 0x0805, 0x0501)


def client_hello() -> bytes:
    """A TLS 1.2 ClientHello to which any TLS server responds,
    with its own hello or with an alert (RFC 5246 §7.4.1.2)."""

    def listed(numbers: tuple[int, ...]) -> bytes:
        return struct.pack(f">H{len(numbers)}H", 2 * len(numbers), *numbers)

    def extension(number: int, data: bytes) -> bytes:
        return struct.pack(">HH", number, len(data)) + data

    extensions = extension(10, listed(GROUPS)) + extension(11, b"\x01\x00") + extension(13, listed(SIGNATURES))
    body = (
        b"\x03\x03"
        + bytes(32)
        + b"\x00"
        + listed(CIPHERS)
        + b"\x01\x00"
        + struct.pack(">H", len(extensions))
        + extensions
    )
    message = b"\x01" + len(body).to_bytes(3, "big") + body
    return struct.pack(">BHH", HANDSHAKE, 0x0301, len(message)) + message


class TLSProbe:
    """Sends a ClientHello on a new connection, once."""

    def __init__(self, loop: Loop, network: Network, address: Address) -> None:
        self.answer: Promise[bool] = loop.promise()
        """Resolves to whether the port speaks TLS."""
        self._timer = loop.at(loop.now + PROBE_TIMEOUT_S, self._end, False)
        self._link: Link = network.connect(address, self, PROBE_TIMEOUT_S)

    def opened(self) -> None:
        self._link.write([client_hello()])

    def received(self, data: Buffer) -> None:
        self._end(data[0] in (HANDSHAKE, ALERT))

    def lost(self, _error: Exception) -> None:
        self._timer.cancel()
        self.answer.resolve(False)

    def _end(self, speaks: bool) -> None:
        self._timer.cancel()
        self._link.close()
        self.answer.resolve(speaks)


class AuthenticationProbe:
    """Detects whether a node requires authentication, by offering a nonexistent mechanism on a new connection.

    With TLS, a certificate may have authenticated the client already. So the node must also refuse an ordinary request.
    """

    def __init__(self, loop: Loop, network: Network, address: Address) -> None:
        self.answer: Promise[bool] = loop.promise()
        """Resolves to whether clients must authenticate."""
        self._wire = ClientConnection("nebula-client", "nebula", __version__)
        self._secure = network.secure
        self._has_sasl = False
        self._timer = loop.at(loop.now + PROBE_TIMEOUT_S, self._end, False)
        self._link: Link = network.connect(address, self, PROBE_TIMEOUT_S)

    def opened(self) -> None:
        self._link.write(self._wire.hello())

    def received(self, data: Buffer) -> None:
        try:
            for frame in self._wire.reader.feed(data):
                result = self._wire.receive(frame)
                if isinstance(result, list):
                    self._link.write(result)
                elif result is None:
                    handshake: bodies.SaslHandshakeRequest = {"mechanism": "none"}
                    self._link.write(self._wire.send(SASL_HANDSHAKE, 1, handshake, None))
                elif self._has_sasl or result[2]["error_code"] == errors.ILLEGAL_SASL_STATE:
                    self._end(False)
                elif self._secure:
                    self._has_sasl = True
                    body: bodies.MetadataRequest = {"topics": [], "allow_auto_topic_creation": False}
                    self._link.write(self._wire.send(METADATA, 4, body, None))
                else:
                    self._end(True)
        except DecodeError:
            self._end(False)

    def lost(self, _error: Exception) -> None:
        self._end(self._has_sasl)

    def _end(self, wants: bool) -> None:
        if not self.answer.done:
            self._timer.cancel()
            self._link.close()
            self.answer.resolve(wants)
