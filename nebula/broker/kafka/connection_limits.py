"""Bounds on clients' connections: how many there may be, how long they may be silent, their memory, and their end when the node stops.

Every connection takes a descriptor, and whoever takes all of them would keep others out. So one address gets half of the places at most.
When all are taken, a client that has not asked for anything yet makes room for the next one: the oldest of the address that has most. So a
newcomer whose request was not read yet is not the one that goes.
"""

from __future__ import annotations

from collections import Counter, OrderedDict
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from time import perf_counter
from typing import Any, Protocol
from weakref import WeakSet

from twisted.logger import Logger

from nebula import wire
from nebula.broker.kafka.connection import KafkaConnection
from nebula.broker.process.clock import Clock, Timer, pause
from nebula.platforms import set_user_timeout


class LimitedConnection(KafkaConnection, Protocol):
    """What the bounds must know of a connection. `server.py` explains the members."""

    made: float
    asked: float
    transport: Any

    @property
    def is_quiet(self) -> bool: ...
    @property
    def pending_bytes(self) -> int: ...
    def task(self) -> tuple[object, int] | None: ...
    def give_up(self, why: str = ...) -> None: ...
    def finish(self, looks: bool) -> bool: ...


class ConnectionLimits:
    """The connected clients of one node."""

    def __init__(self, most: int, most_each: int = 0, refused: Callable[[str], str] = lambda _address: "") -> None:
        """:param most_each: from one address; 0 for half of all.
        :param refused: why an address may not connect now, or nothing. Quotas say it."""
        self.most = most
        self.most_each = most_each or max(1, most // 2)
        self._taken: dict[LimitedConnection, str] = {}
        """Their addresses, the oldest client first."""
        self._silent: dict[LimitedConnection, None] = {}
        """Those that have not asked for anything."""
        self._each: Counter[str] = Counter()
        self.closed = ""
        """Why nobody is served; empty: they are."""
        self._refused = refused

    def __len__(self) -> int:
        return len(self._taken)

    def __iter__(self) -> Iterator[LimitedConnection]:
        return iter(list(self._taken))

    def take(self, client: LimitedConnection, address: str) -> str:
        """Give `client` a place. Returned is why it gets none, or nothing. `address` is empty for clients that have none."""
        if self.closed:
            return self.closed
        if address and self._each[address] >= self.most_each:
            return f"{self.most_each} clients are connected from its address (max_connections_per_ip)"
        why = self._refused(address) if address else ""
        if why:
            return why
        if len(self._taken) >= self.most:
            if not self._silent:
                return f"{self.most} clients are connected. Raise the limit of open files (ulimit -n) for more"
            goes = max(self._silent, key=lambda each: self._each[self._taken[each]])  # of several the oldest
            self.leave(goes)
            goes.abort()
        self._taken[client] = address
        self._silent[client] = None
        self._each[address] += 1
        return ""

    def spoke(self, client: LimitedConnection) -> None:
        """`client` has made its first request."""
        self._silent.pop(client, None)

    def leave(self, client: LimitedConnection) -> None:
        """The connection has ended, or will at once."""
        address = self._taken.pop(client, None)
        self._silent.pop(client, None)
        if address is not None:
            self._each[address] -= 1
            if not self._each[address]:
                del self._each[address]


# Client connections that nobody uses, or that somebody uses to keep a node's memory: closed after a while.
#
# A client that has connected says at once what it wants. One that makes no request for FIRST_S, or does not get through its TLS
# handshake, only takes a place.
#
# A client that vanishes behind a NAT or a firewall never says good-bye, and its connection would stand for good. Kafka closes after
# ten minutes (`connections.max.idle.ms`), and every client knows how to connect again.
#
# A client that has sent a part of a request, or is sent answers, has to go on with it: LEAST_BYTES in SLOW_S. Otherwise a few bytes a
# minute would keep megabytes for ever. Where clients leave more than UNREAD_BYTES of answers unread all together, those that take nothing
# for HURRY_S are closed, too.

FIRST_S = 10.0
"""Seconds from the connection to the first whole request, a TLS handshake included."""
SLOW_S = 30.0
LEAST_BYTES = 16 << 10
"""A request that is smaller must be whole after SLOW_S."""
UNREAD_BYTES = 256 << 20
HURRY_S = 5.0
UNTAKEN_MS = 130_000
"""If a client acknowledges nothing for so long, the system ends its connection. With less, an idle one would end at the first of the probes
(`nebula.broker.network.transport.KEEPALIVE`) that is lost."""
HELD_MS = 30_000
"""The same while the node holds answers for it, up to `HIGH_WATER` and the largest answer: then the client is gone or means harm."""
LOOKS = 10
"""Looks at all connections within the shortest time that they may be silent: each is closed at most a tenth late."""


def limit_silence(transport: Any, limit_ms: int) -> None:
    """Let the system end a connection whose other side acknowledges nothing for so long."""
    with suppress(AttributeError, OSError):  # not TCP, or gone
        set_user_timeout(transport.socket, limit_ms)


class IdleClients:
    """One node's rounds over its client connections."""

    log = Logger()

    def __init__(self, connections: Iterable[LimitedConnection], after_s: float) -> None:
        self._connections = connections
        self._after = after_s
        self._next = perf_counter()
        self._held: WeakSet[LimitedConnection] = WeakSet()
        """Clients for which answers waited at the last look."""
        self._moving: dict[LimitedConnection, tuple[object, int, float]] = {}
        """What each client is in the middle of, how many bytes were left of it, and when that was seen first."""

    def tick(self) -> None:
        """Called about once a second."""
        now = perf_counter()
        if now < self._next:
            return
        pause = min(self._after, FIRST_S) / LOOKS
        late, self._next = now - self._next > FIRST_S / 2, now + pause
        if late:
            return  # the node itself did not run, so requests may wait to be read
        connections = list(self._connections)
        for silent in [each for each in connections if not each.asked and now - each.made >= FIRST_S]:
            silent.abort()
        self._close_slow(connections, now)
        idle = [each for each in connections if each.asked and now - each.asked >= self._after and each.is_quiet]
        for connection in idle:
            connection.end()
        if idle:
            self.log.info("{count} client connections were idle and are closed", count=len(idle))

    def _limit(self, connection: LimitedConnection) -> None:
        """A client for which answers wait may be silent for less long."""
        waits = bool(connection.pending_bytes)
        if waits != (connection in self._held):
            (self._held.add if waits else self._held.discard)(connection)
            limit_silence(connection.transport, HELD_MS if waits else UNTAKEN_MS)

    def _close_slow(self, connections: Iterable[LimitedConnection], now: float) -> None:
        before, self._moving = self._moving, {}
        unread = 0
        for connection in connections:
            self._limit(connection)
            task = connection.task()
            if task is None:
                continue
            what, left = task
            known = before.get(connection)
            if known is None or known[0] != what or known[1] - left >= LEAST_BYTES:
                known = what, left, now
            self._moving[connection] = known
            unread += connection.pending_bytes
        patience = HURRY_S if unread > UNREAD_BYTES else SLOW_S
        for connection, (_what, _left, since) in self._moving.items():
            if now - since >= patience and (patience == SLOW_S or connection.pending_bytes):
                connection.give_up("sends and reads next to nothing in the middle of a request or an answer")


INTAKE_BYTES = 512 << 20
"""Memory for all large requests together. A single request that is larger is admitted alone."""
STUCK_S = 10.0
"""A client that is alive sends or reads something within this time."""
LOOK_S = 1.0
"""Between two looks for such clients, while anybody waits."""


class RequestMemory:
    """The memory of large requests that clients are sending, bounded over all connections.

    A request of up to 64 KiB comes in a block that all connections share. A larger one gets a buffer of its own when it begins, and that
    counts here until the request has been carried out: also while it waits for room in a partition (`apis/produce.py`). Where there is no
    memory left, the connection is not read on, and those that wait are served in the order they came.

    A client that sends half a request and then nothing would keep others waiting. So while anybody waits, a connection on which
    nothing has moved for STUCK_S is closed.
    """

    def __init__(self, reactor: Clock) -> None:
        self._reactor = reactor
        self.bytes = 0
        self._begun: dict[KafkaConnection, int] = {}
        self._line: OrderedDict[KafkaConnection, int] = OrderedDict()
        self._seen: dict[KafkaConnection, tuple[object, float]] = {}
        """What moved last on each connection, and when that was seen first."""
        self._timer: Timer | None = None

    def admit(self, connection: KafkaConnection, size: int) -> bool:
        """May a request of `size` bytes begin? After False `connection.admitted` is called once it may."""
        if connection in self._begun:  # the one before came with the same bytes, and is whole
            self.let_go(connection)
        if self._line or not self._fits(size):
            self._line[connection] = size
            if self._timer is None:
                self._timer = self._reactor.callLater(LOOK_S, self._look)
            return False
        self._begin(connection, size)
        return True

    def let_go(self, connection: KafkaConnection) -> None:
        """The request was carried out, or the connection has ended."""
        self._line.pop(connection, None)
        self.bytes -= self._begun.pop(connection, 0)
        while self._line:
            first, size = next(iter(self._line.items()))
            if not self._fits(size):
                return
            del self._line[first]
            self._begin(first, size)
            first.admitted()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
            self._seen.clear()

    def _fits(self, size: int) -> bool:
        return not self._begun or self.bytes + size <= INTAKE_BYTES

    def _begin(self, connection: KafkaConnection, size: int) -> None:
        self._begun[connection] = size
        self.bytes += size

    def _look(self) -> None:
        """Somebody waits: who keeps them waiting and does nothing?"""
        self._timer = self._reactor.callLater(LOOK_S, self._look)
        now, before, self._seen = self._reactor.seconds(), self._seen, {}
        for connection in list(self._begun):
            movement = connection.movement()
            known = before.get(connection)
            since = known[1] if known is not None and known[0] == movement else now
            if movement is not None and now - since >= STUCK_S:
                connection.give_up()
            else:
                self._seen[connection] = movement, since


# A node that stops gives its clients all answers, and closes their connections in order.
#
# By then other nodes lead what they can. So most requests that still come are only told who leads now, and the connections fall silent. A
# client whose publish was taken and not answered would send it again, and without idempotence it would be stored twice.

WAITS = frozenset(wire.NUMBERS[name] for name in ("Fetch", "JoinGroup", "SyncGroup"))
"""Calls that may wait for long. They need no answer: their clients ask the next node."""
LOOKS_S, TAKEN_S, DONE_S = 1.0, 2.0, 5.0
"""How long the node goes on to look at requests, how long it waits until clients have taken their answers, and how long for its own work: a
node without others has handed nothing over, and its disk may be slow. Some supervisors kill ten seconds after the signal."""
PAUSE_S = 0.01


async def finish(connections: ConnectionLimits, clock: Clock) -> None:
    """Fires when all connections are closed, or time is up."""
    began, owes = clock.seconds(), True
    while len(connections) and clock.seconds() < began + (DONE_S if owes else TAKEN_S):
        looks = clock.seconds() < began + LOOKS_S
        owes = sum(connection.finish(looks) for connection in connections) > 0
        await pause(clock, PAUSE_S)
