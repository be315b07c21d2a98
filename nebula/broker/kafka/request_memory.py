"""RequestMemory: limits the memory of large incoming requests across all connections.

1. A request of up to 64 KiB is read into a shared block. A larger one gets its own buffer, which counts here until the
   request is processed, including its wait for the commit budget.
2. When no memory is left, reading pauses. The waiting connections get equal shares of bytes, as in the commit budget,
   so a large offset commit overtakes the megabytes of bulk loads.
3. While any connection waits, one that holds memory and has made no progress for `STUCK_S` is closed.
"""

from typing import NamedTuple, Protocol

from nebula.broker.process.clock import Clock, Timer

STUCK_S = 10.0
"""A client that is alive sends or reads something within this time."""
STALL_SCAN_INTERVAL_S = 1.0
"""Seconds between scans for stalled clients while a request waits for memory."""


class LargeRequestSender(Protocol):
    """A Kafka connection or an HTTP request."""

    def admitted(self) -> None:
        """Called when memory is available for the partially received request."""

    def movement(self) -> object:
        """A value that changes whenever the client sends or reads;
        None while the node is not waiting for the client."""

    def give_up(self) -> None:
        """Close the connection because it has stalled."""


class _WaitingRequest(NamedTuple):
    finish_time: int
    """The virtual time of its arrival, plus its size."""
    size: int


class RequestMemory:
    """The large requests of all clients of a node."""

    def __init__(self, reactor: Clock, limit: int) -> None:
        """A single request above `limit` is admitted alone."""
        self.limit = limit
        self._reactor = reactor
        self.bytes = 0
        self._begun: dict[LargeRequestSender, int] = {}
        self._line: dict[LargeRequestSender, _WaitingRequest] = {}
        self._virtual_time = 0
        self._seen: dict[LargeRequestSender, tuple[object, float]] = {}
        """Each connection's latest progress, and when it was first seen."""
        self._timer: Timer | None = None

    @property
    def waiting(self) -> int:
        return len(self._line)

    def admit(self, connection: LargeRequestSender, size: int) -> bool:
        """Return whether a request of `size` bytes may be read now. If not, `connection.admitted` is called later."""
        if connection in self._begun:  # the previous request was completed by the same read
            self.release(connection)
        self._line[connection] = _WaitingRequest(self._virtual_time + size, size)
        if self._first() is connection and self._try_begin(connection):
            return True
        if self._timer is None:
            self._timer = self._reactor.callLater(STALL_SCAN_INTERVAL_S, self._close_stalled)
        return False

    def release(self, connection: LargeRequestSender) -> None:
        """Release the memory of a processed request or a closed connection."""
        self._line.pop(connection, None)
        self.bytes -= self._begun.pop(connection, 0)
        while self._line:
            first = self._first()
            if not self._try_begin(first):
                return
            first.admitted()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
            self._seen.clear()

    def _first(self) -> LargeRequestSender:
        return min(self._line, key=self._line.__getitem__)

    def _try_begin(self, connection: LargeRequestSender) -> bool:
        """Give memory to a waiting request, if it fits."""
        finish_time, size = self._line[connection]
        if self._begun and self.bytes + size > self.limit:
            return False
        del self._line[connection]
        self._virtual_time = finish_time
        self._begun[connection] = size
        self.bytes += size
        return True

    def _close_stalled(self) -> None:
        """Close stalled connections that hold memory which others are waiting for."""
        self._timer = self._reactor.callLater(STALL_SCAN_INTERVAL_S, self._close_stalled)
        now, before, self._seen = self._reactor.seconds(), self._seen, {}
        for connection in list(self._begun):
            movement = connection.movement()
            known = before.get(connection)
            since = known[1] if known is not None and known[0] == movement else now
            if movement is not None and now - since >= STUCK_S:
                connection.give_up()
            else:
                self._seen[connection] = movement, since
