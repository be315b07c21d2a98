"""Limits on client connections: their number and idle time, and how they close at shutdown.

Each connection uses a file descriptor, and a client that used them all would lock others out. So one address gets at
most half of the connections. At the limit, a new connection evicts one that has sent no request yet: the oldest from
the address with the most connections. This spares a new client whose first request is still unread.
"""

import socket
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import partial
from time import perf_counter
from typing import Any, Protocol

from twisted.logger import Logger

from nebula import wire
from nebula.broker.kafka.connection import KafkaConnection
from nebula.broker.process.clock import Clock, pause
from nebula.broker.process.turns import SHORT_SLICE_S, TIME_SLICE_S, SlicedQueue
from nebula.platforms import TCP_KEEPIDLE, set_user_timeout


class LimitedConnection(KafkaConnection, Protocol):
    """The connection interface that the limits need. `server.py` documents the members."""

    made: float
    asked: float
    transport: Any

    @property
    def is_quiet(self) -> bool: ...
    @property
    def pending_bytes(self) -> int: ...
    def task(self) -> tuple[object, int] | None: ...
    def give_up(self, why: str = ...) -> None: ...
    def finish(self, keep_serving: bool) -> bool: ...


class ConnectionLimits:
    """The connected clients of one node."""

    def __init__(
        self, maximum: int, max_per_address: int = 0, refused: Callable[[str], str] = lambda _address: ""
    ) -> None:
        """:param max_per_address: the limit per address; 0 for half of the total.
        :param refused: returns why a quota forbids a connection from an address, or an empty string.
        """
        self.maximum = maximum
        self.max_per_address = max_per_address or max(1, maximum // 2)
        self._taken: dict[LimitedConnection, str] = {}
        """The address of each connection, oldest first."""
        self._silent: dict[LimitedConnection, None] = {}
        """Connections that have not sent a request."""
        self._each: Counter[str] = Counter()
        self.closed = ""
        """The reason why all new connections are refused; empty if they are accepted."""
        self._refused = refused

    def __len__(self) -> int:
        return len(self._taken)

    def __iter__(self) -> Iterator[LimitedConnection]:
        return iter(list(self._taken))

    def take(self, client: LimitedConnection, address: str) -> str:
        """Admit `client`. Return the reason for a refusal, or an empty string.
        `address` is empty if the client has none."""
        if self.closed:
            return self.closed
        if address and self._each[address] >= self.max_per_address:
            return f"{self.max_per_address} clients are connected from its address (max_connections_per_ip)"
        why = self._refused(address) if address else ""
        if why:
            return why
        if len(self._taken) >= self.maximum:
            if not self._silent:
                return f"{self.maximum} clients are connected. Raise the limit of open files (ulimit -n) to allow more"
            evicted = max(self._silent, key=lambda each: self._each[self._taken[each]])  # the oldest wins a tie
            self.leave(evicted)
            evicted.abort()
        self._taken[client] = address
        self._silent[client] = None
        self._each[address] += 1
        return ""

    def first_request_received(self, client: LimitedConnection) -> None:
        """`client` has made its first request."""
        self._silent.pop(client, None)

    def leave(self, client: LimitedConnection) -> None:
        """Remove a connection that is closed or about to close."""
        address = self._taken.pop(client, None)
        self._silent.pop(client, None)
        if address is not None:
            self._each[address] -= 1
            if not self._each[address]:
                del self._each[address]


# Closing idle and slow connections.
#
# A real client sends a request right after connecting, so one that sends none within FIRST_S, or does not finish its
# TLS handshake, only occupies a slot.
#
# A client that vanishes behind a NAT or firewall never closes its connection. Kafka closes it after ten minutes
# (`connections.max.idle.ms`), and every client can reconnect.
#
# A client that is sending a request or receiving responses must transfer MIN_TRANSFER_BYTES within SLOW_S; otherwise a
# few bytes a minute would hold megabytes forever.

FIRST_S = 10.0
"""Seconds from the connection to the first whole request, a TLS handshake included."""
SLOW_S = 30.0
MIN_TRANSFER_BYTES = 16 << 10
"""Bytes to transfer within SLOW_S. A smaller request must be complete by then."""
UNTAKEN_MS = 130_000
"""The TCP user timeout. With a lower value, one lost keepalive probe (`nebula.broker.network.transport.KEEPALIVE`)
would close an idle connection.
"""
HELD_MS = 30_000
"""The TCP user timeout while responses are buffered (up to `HIGH_WATER` plus the largest response). A client that
acknowledges nothing for this long is dead or malicious.
"""
FREQUENT_KEEPALIVE = ((TCP_KEEPIDLE, 10), (socket.TCP_KEEPINTVL, 5), (socket.TCP_KEEPCNT, 4))
"""TCP keepalive options that end the connection to an unreachable machine within `HELD_MS`."""
SCANS_PER_TIMEOUT = 10
"""Scans of all connections per shortest timeout, so that each is closed at most 10% late."""
SCANNED_PER_S, MAX_SCAN_INTERVAL_S = 1000, 5.0
"""Thousands of connections are scanned less often, because each check takes several microseconds."""
Transfer = tuple[object, int, float]
"""A client's current transfer, its remaining bytes, and when these were first seen."""


def limit_silence(transport: Any, limit_ms: int) -> None:
    """Have the OS close the connection if sent data stays unacknowledged for `limit_ms`."""
    with suppress(AttributeError, OSError):  # not TCP, or gone
        set_user_timeout(transport.socket, limit_ms)


def probe_often(connection: Any) -> None:
    """Have the OS close a connection soon after its client's machine is unreachable.
    The kernel of a client that is only blocked still answers the probes."""
    with suppress(AttributeError, OSError):  # not TCP, or gone
        for option, value in FREQUENT_KEEPALIVE:
            connection.transport.socket.setsockopt(socket.IPPROTO_TCP, option, value)
        limit_silence(connection.transport, HELD_MS)


class IdleClients:
    """Periodically closes a node's idle and slow client connections."""

    log = Logger()

    def __init__(self, connections: Iterable[LimitedConnection], after_s: float, clock: Clock) -> None:
        self._scans = SlicedQueue(clock, SHORT_SLICE_S)
        self._closed_idle = 0
        self._connections = connections
        self._after = after_s
        self._next = perf_counter()
        self._held: set[LimitedConnection] = set()
        """Clients that had buffered responses at the last scan."""
        self._moving: dict[LimitedConnection, Transfer] = {}

    def tick(self) -> None:
        """Called about once a second."""
        now = perf_counter()
        if now < self._next or self._scans:
            return
        connections = list(self._connections)
        usual_s = min(self._after, FIRST_S) / SCANS_PER_TIMEOUT
        interval_s = max(usual_s, min(len(connections) / SCANNED_PER_S, MAX_SCAN_INTERVAL_S))
        late, self._next = now - self._next > FIRST_S / 2, now + interval_s
        if late:
            return  # the node itself stalled, so requests may be unread
        self._held = {connection for connection in self._held if connection.open}
        before, self._moving = self._moving, {}
        self._scans.visit(connections, partial(self._check, now, before), self._log_closed)

    def _check(self, now: float, before: dict[LimitedConnection, Transfer], connection: LimitedConnection) -> None:
        if not connection.open:
            return
        if not connection.asked and now - connection.made >= FIRST_S:
            connection.abort()
        elif connection.asked and now - connection.asked >= self._after and connection.is_quiet:
            connection.end()
            self._closed_idle += 1
        else:
            self._limit(connection)
            self._close_if_slow(connection, before.get(connection), now)

    def _log_closed(self) -> None:
        if self._closed_idle:
            self.log.info("closed {count} idle client connections", count=self._closed_idle)
            self._closed_idle = 0

    def _limit(self, connection: LimitedConnection) -> None:
        """Use the shorter TCP user timeout while a client has buffered responses."""
        waits = bool(connection.pending_bytes)
        if waits != (connection in self._held):
            (self._held.add if waits else self._held.discard)(connection)
            limit_silence(connection.transport, HELD_MS if waits else UNTAKEN_MS)

    def _close_if_slow(self, connection: LimitedConnection, known: Transfer | None, now: float) -> None:
        task = connection.task()
        if task is None:
            return
        what, left = task
        if known is None or known[0] != what or known[1] - left >= MIN_TRANSFER_BYTES:
            known = what, left, now
        self._moving[connection] = known
        if now - known[2] >= SLOW_S:
            connection.give_up("is transferring too slowly in the middle of a request or response")


# Graceful shutdown: send all pending responses, then close the connections.
#
# Leadership has already been transferred where possible, so most late requests only get a redirect, and the connections
# go idle. A client whose produce request was accepted but not acknowledged would retry it, which creates duplicates
# without idempotence.

WAITS = frozenset(wire.NUMBERS[name] for name in ("Fetch", "JoinGroup", "SyncGroup"))
"""APIs that may wait for a long time. Shutdown does not wait for them: their clients retry on another node."""
KEEP_SERVING_S, TAKEN_S, DONE_S = 1.0, 2.0, 5.0
"""Seconds to keep processing new requests, to wait for clients to read their responses, and to wait for the node's own
work. A single node cannot transfer leadership, and its disk may be slow. Some supervisors kill ten seconds after the
signal.
"""
PAUSE_S = 0.01


async def close_connections(connections: ConnectionLimits, clock: Clock) -> None:
    """Fires when all connections are closed, or time is up."""
    began, has_pending, slices = clock.seconds(), True, SlicedQueue(clock, TIME_SLICE_S)
    while len(connections) and clock.seconds() < began + (DONE_S if has_pending else TAKEN_S):
        keep_serving = clock.seconds() < began + KEEP_SERVING_S
        has_pending = False
        for connection in connections:
            await slices.wait_for_slice()
            has_pending |= connection.open and connection.finish(keep_serving)
        await pause(clock, PAUSE_S)
