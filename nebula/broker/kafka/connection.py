"""The identity of a request's client, and the interface of its connection (implemented in `server.py`)."""

import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import NamedTuple, Protocol

from cryptography import x509
from twisted.internet.defer import Deferred

from nebula.broker.kafka.fetch_sessions import Session
from nebula.broker.replicas.commit_budget import BudgetAccount
from nebula.model import Buffer, InvalidBatch
from nebula.native.reference import SEQUENCES
from nebula.records.batch import Header, read_header
from nebula.wire import bodies, errors
from nebula.wire.next_jobs import AcceptedRange, PartitionJobs

ANONYMOUS = "User:ANONYMOUS"
"""The principal of unauthenticated clients."""
IN_PROCESS = -1
"""The listener of a client that runs inside the node. It addresses each node by its name and its ID."""
HandleNextJobs = Callable[[bool, int, Iterable[AcceptedRange]], list[PartitionJobs] | Deferred[list[PartitionJobs]]]


class Caller(NamedTuple):
    """The client that sent a request."""

    connection: KafkaConnection
    client_id: str | None = None
    """The client ID from the request header."""
    host: str = "/"
    """The client's address in Kafka's format: a slash, then the address."""
    listener: int = 0
    """The index of the client listener that accepted the connection."""
    local: tuple[str, int] | None = None
    """Our address as this client sees it; None where there is none (a Unix socket)."""
    principal: str = ANONYMOUS

    def describe(self) -> str:
        """Name the client for operators, as in `loader (User:etl) at 10.0.0.7`."""
        name = "".join(filter(str.isprintable, (self.client_id or "")[:100])) or "a client"
        user = "" if self.principal == ANONYMOUS else f" ({self.principal})"
        return f"{name}{user} at {self.host[1:] or 'a Unix socket'}"


class ConnectionAuthentication(Protocol):
    """The interface of a connection's authentication state (implemented in `security/clients/authentication.py`)."""

    @property
    def may_have_tokens(self) -> bool: ...
    def admits(self, frame: memoryview) -> bool: ...
    def connection_lost(self) -> None: ...
    async def handshake(self, mechanism: str, version: int, /) -> bodies.SaslHandshakeResponse: ...
    async def authenticate(self, token: bytes, /) -> bodies.SaslAuthenticateResponse: ...


class KafkaConnection(Protocol):
    open: bool
    """Whether the client is still connected."""
    at_close: set[Callable[[], object]]
    """Callbacks that cancel pending work when the connection closes."""
    refused: RefusedBatches
    """The recently rejected batches of this connection's idempotent producers."""
    fetch_session: Session | None
    """The partitions of its latest fetch."""
    next_jobs: HandleNextJobs | None
    """The handler of its NextJobs requests; None until a ShareFetch has allowed them."""
    account: BudgetAccount
    """The connection's part of the commit budget."""
    software: str
    """The name that the client library reported; empty if it reported none."""

    # ── requests and responses ──────────────────────────────────────────────────────────────────────────────────────

    def pause_requests(self, leave: Callable[[], None]) -> None:
        """Process no further requests until `resume_requests`. `leave` is called if the connection closes first."""

    def resume_requests(self, leave: Callable[[], None]) -> None:
        """Resume processing requests."""

    def max_response_bytes(self) -> int:
        """The maximum number of record bytes in the next response."""

    def abort(self) -> None:
        """Close the connection immediately, which is the only way to report an error with acks=0."""

    def end_soon(self) -> None:
        """Close the connection shortly, if the client then waits for no response."""

    # ── authentication ──────────────────────────────────────────────────────────────────────────────────────────────

    login: ConnectionAuthentication | None
    """The authentication state; None if authentication is disabled."""
    gate: ConnectionAuthentication | None
    """If set, checks every frame before it is processed."""
    principal: str
    client_id: str | None
    """The client ID of the latest request."""

    @property
    def address(self) -> str:
        """The client's address."""

    @property
    def certificate(self) -> Callable[[], x509.Certificate | None] | None:
        """A function that returns the client's TLS certificate; None without TLS."""

    def limit_frames(self, size: int | None = None) -> None:
        """Set the maximum frame size; None restores the default."""

    def send_raw(self, token: bytes) -> None:
        """Send a response that has no header."""

    def refuse(self, why: str) -> None:
        """Log the reason and close the connection."""

    def log_warning(self, why: str) -> None:
        """Log a warning about this client."""

    def end(self) -> None:
        """Close the connection once all responses are sent."""


@contextmanager
def requests_paused(connection: KafkaConnection) -> Iterator[None]:
    """Keep later requests from overtaking one that spans reactor turns. It continues if the connection closes."""

    def leave() -> None:
        """Do nothing: there is no pending work to cancel."""

    connection.pause_requests(leave)
    try:
        yield
    finally:
        connection.resume_requests(leave)


# Recently rejected batches of idempotent producers, so that the batches after them get the same error.
#
# A producer has up to five batches in flight, with consecutive sequence numbers. Once one is rejected, the later ones
# cannot be accepted: they would precede it in the log, or the sequence check would find a gap. Reporting a gap would be
# wrong. On OUT_OF_ORDER_SEQUENCE_NUMBER, librdkafka bumps the epoch for all its partitions and resends every batch
# whose outcome is unknown, which creates duplicates. Also, no gap can be detected for a producer that is new to the
# partition. So a batch that starts where a rejected one ended gets the same error, and the client resends all of them
# in order.
#
# A resent batch does not start where the latest rejected one ended, so the rejections do not continue forever.
#
# A batch can also overtake one that this connection has never seen. When a connection fails, librdkafka counts its
# batches as no longer in flight before it has queued them again. In between, the thread for the new leader can send the
# partition's next batch. So librdkafka gets a retriable error for the first attempt at a batch after a gap, and resends
# all batches in order. If it repeats the same batch instead, the gap is permanent.

AGAIN = {
    errors.UNKNOWN_TOPIC_OR_PARTITION,
    errors.LEADER_NOT_AVAILABLE,
    errors.NOT_LEADER_OR_FOLLOWER,
    errors.REQUEST_TIMED_OUT,
    errors.NOT_ENOUGH_REPLICAS,
    errors.KAFKA_STORAGE_ERROR,
    errors.UNKNOWN_TOPIC_ID,
}
"""Errors after which clients resend the batch unchanged. After any other error, the sequence has a permanent gap."""
KNOWN = {
    errors.OUT_OF_ORDER_SEQUENCE_NUMBER, errors.INVALID_PRODUCER_EPOCH, errors.UNKNOWN_PRODUCER_ID,
    errors.NOT_ENOUGH_REPLICAS_AFTER_APPEND,
}  # fmt: skip
"""Errors that the partition's producer state repeats by itself, or after which the batch is in the log."""
REFUSAL_WINDOW = 16
"""Produce requests after which a rejection is forgotten. Idempotent clients have at most five in flight."""
MAX_REFUSALS = 4096
"""Refusals kept for one connection, some 300 bytes each; the oldest go first."""

LIBRDKAFKA = re.compile("rdkafka|confluent-kafka|karafka|waterdrop")
"""Matches the software names that librdkafka and its bindings report."""

NamedPartition = tuple[str | bytes | None, int]
"""The topic as the client names it, and the partition."""


class LatestRefusal(NamedTuple):
    """The latest refused batch of a producer in a partition."""

    epoch: int
    following: int
    """The base sequence number of the next batch."""
    code: int
    request: int


class RefusedBatches:
    __slots__ = ("_early", "_request", "rows")

    def __init__(self) -> None:
        self.rows: dict[tuple[NamedPartition, int], LatestRefusal] = {}
        """The latest rejections by partition and producer ID, oldest first. Nearly always empty."""
        self._request = 0
        self._early: dict[tuple[NamedPartition, int, int, int], None] = {}
        """The partition, producer ID, epoch and base sequence of batches that were rejected for following a
        gap, oldest first."""

    def next_request(self) -> None:
        """Count a produce request and evict old rejections."""
        self._request += 1
        while self.rows:
            oldest = next(iter(self.rows))
            if len(self.rows) <= MAX_REFUSALS and self.rows[oldest].request > self._request - REFUSAL_WINDOW:
                break
            del self.rows[oldest]

    def note(self, tp: NamedPartition, header: Header | None, code: int) -> None:
        if header is None or header.producer_id < 0 or code in KNOWN:
            return
        following = (header.base_sequence + header.last_offset_delta + 1) % SEQUENCES
        response = code if code in AGAIN else errors.OUT_OF_ORDER_SEQUENCE_NUMBER
        self.rows.pop((tp, header.producer_id), None)
        self.rows[tp, header.producer_id] = LatestRefusal(header.producer_epoch, following, response, self._request)

    def behind(self, tp: NamedPartition, header: Header) -> int:
        """The error code for a batch that directly follows a rejected one;
        0 for any other, which starts a new sequence."""
        refused = self.rows.pop((tp, header.producer_id), None)
        if refused is None:
            return 0
        follows = (header.producer_epoch, header.base_sequence) == (refused.epoch, refused.following)
        return refused.code if follows else 0

    def defers(self, tp: NamedPartition, header: Header, software: str) -> bool:
        """Whether a batch that follows a gap gets a retriable error,
        because its client may still send the missing one."""
        key = tp, header.producer_id, header.producer_epoch, header.base_sequence
        if key in self._early or not LIBRDKAFKA.search(software):
            return False
        if len(self._early) >= MAX_REFUSALS:
            del self._early[next(iter(self._early))]
        self._early[key] = None
        return True


def header_of(records: Buffer | None) -> Header | None:
    """The header of a batch that was not checked yet, if it has one."""
    try:
        return read_header(records) if records is not None else None
    except InvalidBatch:
        return None
