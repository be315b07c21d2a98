"""Caller and KafkaConnection: who makes a call, and what calls, logins and bounds must know of its connection (`server.py` has it)."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import NamedTuple, Protocol

from cryptography import x509

from nebula.broker.kafka.fetch_sessions import Session
from nebula.model import Buffer, InvalidBatch
from nebula.native.reference import SEQUENCES
from nebula.records.batch import Header, read_header
from nebula.wire import bodies, errors

ANONYMOUS = "User:ANONYMOUS"
"""The principal of clients that need not log in."""


class Caller(NamedTuple):
    """The client that makes a call."""

    connection: KafkaConnection
    client_id: str | None = None
    """What the client calls itself."""
    host: str = "/"
    """Where it is, as Kafka shows it: a slash, then the address."""
    listener: int = 0
    """Which of the node's client listeners it came through."""
    local: tuple[str, int] | None = None
    """Our address as this client sees it; None where there is none (a Unix socket)."""
    principal: str = ANONYMOUS


class ConnectionAuthentication(Protocol):
    """What others must know of a connection's login (`auth/authentication.py` has it)."""

    @property
    def may_have_tokens(self) -> bool: ...
    def admits(self, frame: memoryview) -> bool: ...
    def connection_lost(self) -> None: ...
    async def handshake(self, mechanism: str, version: int, /) -> bodies.SaslHandshakeAnswer: ...
    async def authenticate(self, token: bytes, /) -> bodies.SaslAuthenticateAnswer: ...


class KafkaConnection(Protocol):
    open: bool
    """Is the client still there?"""
    at_close: set[Callable[[], object]]
    """Called when the connection ends, by whoever would wait for nothing then."""
    refused: RefusedBatches
    """What its idempotent producers were refused lately."""
    fetch_session: Session | None
    """The partitions of its latest fetch."""
    software: str
    """The name of the client's library, as it says itself; empty if it has not."""

    # ── requests and answers ────────────────────────────────────────────────────────────────────────────────────────

    def pause_requests(self, leave: Callable[[], None]) -> None:
        """Look at no further request until `resume_requests`. `leave` is called if the connection ends before."""

    def resume_requests(self, leave: Callable[[], None]) -> None:
        """Look at requests again."""

    def answer_limit(self) -> int:
        """How many bytes of records the client may be sent at once."""

    def abort(self) -> None:
        """Close it at once: the only answer to a publish that expects none."""

    # ── the memory of large requests ────────────────────────────────────────────────────────────────────────────────

    def admitted(self) -> None:
        """There is memory for the request that has begun."""

    def movement(self) -> object:
        """Something that changes whenever the client sends or reads anything; None while it is not the client who is waited for."""

    def give_up(self) -> None:
        """Close it: nothing has moved for long."""

    # ── logins ──────────────────────────────────────────────────────────────────────────────────────────────────────

    login: ConnectionAuthentication | None
    """How its client logs in; None if clients need not."""
    gate: ConnectionAuthentication | None
    """Asked about every frame, unless it is None."""
    principal: str
    client_id: str | None
    """What the client has called itself last."""

    @property
    def address(self) -> str:
        """Where the client is."""

    @property
    def certificate(self) -> Callable[[], x509.Certificate | None] | None:
        """Returns what the client has shown in its TLS handshake; None where there is no TLS."""

    def limit_frames(self, size: int | None = None) -> None:
        """Take no larger frame from now on; None: the usual size."""

    def say(self, token: bytes) -> None:
        """Answer with bytes that have no header."""

    def refuse(self, why: str) -> None:
        """Close the connection, with a line in the log."""

    def complain(self, why: str) -> None:
        """Write a line to the log."""

    def end(self) -> None:
        """Close the connection once all answers have left."""


@contextmanager
def requests_paused(connection: KafkaConnection) -> Iterator[None]:
    """For a request that takes several turns, and must not be overtaken. It goes on if the connection ends."""

    def leave() -> None:
        """Nothing waits that would have to be given up."""

    connection.pause_requests(leave)
    try:
        yield
    finally:
        connection.resume_requests(leave)


# What a connection's idempotent producers were refused lately, so that the batches behind are refused alike.
#
# A producer has up to five batches on their way, numbered in a chain. When one is refused, those behind it cannot be taken any
# more: they would stand in the log before it, or the check of sequence numbers would find a gap. A gap is the wrong answer. For
# OUT_OF_ORDER_SEQUENCE_NUMBER librdkafka begins a new epoch for all its partitions and sends under it, a second time, whatever
# it had no clear answer for. And a producer that is new to the partition has no numbers yet in which a gap would show. So a batch
# that begins where a refused one ended gets the refused one's answer, and the client sends all of them again in order.
#
# Nobody is refused for ever: when the client sends such a batch again, it does not begin where the latest refused one ended.

AGAIN = {
    errors.UNKNOWN_TOPIC_OR_PARTITION,
    errors.LEADER_NOT_AVAILABLE,
    errors.NOT_LEADER_OR_FOLLOWER,
    errors.REQUEST_TIMED_OUT,
    errors.NOT_ENOUGH_REPLICAS,
    errors.KAFKA_STORAGE_ERROR,
    errors.UNKNOWN_TOPIC_ID,
}
"""Errors after which clients send the batch again as it was. After any other this batch never comes, and the chain is broken."""
KNOWN = {
    errors.OUT_OF_ORDER_SEQUENCE_NUMBER, errors.INVALID_PRODUCER_EPOCH, errors.UNKNOWN_PRODUCER_ID,
    errors.NOT_ENOUGH_REPLICAS_AFTER_APPEND,
}  # fmt: skip
"""Errors that the partition's own memory of the producer repeats, or after which the batch is in the log."""
LOOKED_BACK = 16
"""Produce requests after which a refusal is forgotten: idempotent clients have at most five on their way."""
MAX_REFUSALS = 4096
"""Refusals kept for one connection, some 300 bytes each; the oldest go first."""

NamedPartition = tuple[str | bytes | None, int]
"""The topic as the client names it, and the partition."""


class LatestRefusal(NamedTuple):
    """The latest refused batch of a producer in a partition."""

    epoch: int
    following: int
    """The sequence number that the batch behind it begins with."""
    code: int
    request: int


class RefusedBatches:
    __slots__ = ("_request", "rows")

    def __init__(self) -> None:
        self.rows: dict[tuple[NamedPartition, int], LatestRefusal] = {}
        """By partition and producer id, the latest last. Nearly always empty."""
        self._request = 0

    def next_request(self) -> None:
        """One more produce request is looked at."""
        self._request += 1
        while self.rows:
            oldest = next(iter(self.rows))
            if len(self.rows) <= MAX_REFUSALS and self.rows[oldest].request > self._request - LOOKED_BACK:
                break
            del self.rows[oldest]

    def note(self, place: NamedPartition, header: Header | None, code: int) -> None:
        if header is None or header.producer_id < 0 or code in KNOWN:
            return
        following = (header.base_sequence + header.last_offset_delta + 1) % SEQUENCES
        answer = code if code in AGAIN else errors.OUT_OF_ORDER_SEQUENCE_NUMBER
        self.rows.pop((place, header.producer_id), None)
        self.rows[place, header.producer_id] = LatestRefusal(header.producer_epoch, following, answer, self._request)

    def behind(self, place: NamedPartition, header: Header) -> int:
        """The error code for a batch that comes right behind a refused one; 0 for any other, which begins the chain anew."""
        refused = self.rows.pop((place, header.producer_id), None)
        if refused is None:
            return 0
        follows = (header.producer_epoch, header.base_sequence) == (refused.epoch, refused.following)
        return refused.code if follows else 0


def header_of(records: Buffer | None) -> Header | None:
    """The header of a batch that was not checked yet, if it has one."""
    try:
        return read_header(records) if records is not None else None
    except InvalidBatch:
        return None
