"""ResponseMemory: limits the memory of the responses that a node is building or sending.

1. A fetch response may take a fraction of the free memory, so responses shrink as it runs out.
2. A response has at least one batch, whatever its size. So when no memory is free, fetches wait in arrival order.
   Those that get all their records in `SMALL_BYTES` do not wait.
3. A response counts until its client's machine has acknowledged it, because a cgroup also counts socket buffers.
4. While fetches wait, a client that holds memory and reads nothing for `STUCK_S` is disconnected.
"""

from dataclasses import dataclass
from typing import Protocol

from nebula.broker.process.clock import Clock
from nebula.broker.process.memory_budget import MemoryBudget

SMALL_BYTES = 64 << 10
"""A response up to this size never waits, and counts only if its socket does not take it. `fast_path.h` repeats it."""
RESPONSES_PER_FREE = 8
STUCK_S = 5.0
SCAN_INTERVAL_S, BUSY_SCAN_INTERVAL_S = 1.0, 0.1
"""Seconds between searches for responses that have arrived, usually and while fetches wait.
Most are found sooner, at their client's next fetch."""


class ResponseHolder(Protocol):
    """A client's connection. `server.py` documents the members."""

    def undelivered_bytes(self) -> tuple[int, int]: ...
    def give_up(self, why: str) -> None: ...


@dataclass(slots=True)
class _Held:
    nbytes: int = 0
    undelivered: int = -1
    moved_at: float = 0.0
    """When `undelivered` was first seen."""


class ResponseMemory(MemoryBudget):
    """The responses of all clients of a node."""

    def __init__(self, clock: Clock, limit: int) -> None:
        super().__init__(clock, limit)
        self._clock = clock
        self._held: dict[ResponseHolder, _Held] = {}
        self._scanned_at = 0.0

    @property
    def max_response_bytes(self) -> int:
        return max(SMALL_BYTES, (self.limit - self.used) // RESPONSES_PER_FREE)

    def hold(self, connection: ResponseHolder, nbytes: int) -> None:
        """Count a response until it has arrived."""
        self._held.setdefault(connection, _Held()).nbytes += nbytes
        self.used += nbytes

    def forget(self, connection: ResponseHolder) -> None:
        """Release all responses of a connection."""
        if (held := self._held.pop(connection, None)) is not None:
            self.release(held.nbytes)

    def refresh(self, connection: ResponseHolder) -> None:
        """Release what has arrived of a connection's responses, and apply rule 4."""
        held = self._held.get(connection)
        if held is None:
            return
        in_process, in_socket = connection.undelivered_bytes()
        undelivered, now = in_process + in_socket, self._clock.seconds()
        if undelivered != held.undelivered:
            held.undelivered, held.moved_at = undelivered, now
        is_stuck = now - held.moved_at >= STUCK_S
        if not undelivered or (is_stuck and not in_process):  # a consumer that is busy with its records reads nothing
            self.forget(connection)
        elif is_stuck and self._waiting:
            self.forget(connection)
            connection.give_up("is not reading its responses while other clients wait for memory")
        elif held.nbytes > 2 * undelivered:  # a buffer is freed only when all of it is sent
            self.release(held.nbytes - 2 * undelivered)
            held.nbytes = 2 * undelivered

    def tick(self) -> None:
        """Called several times a second."""
        now = self._clock.seconds()
        if now >= self._scanned_at + (BUSY_SCAN_INTERVAL_S if self._waiting else SCAN_INTERVAL_S):
            self._scanned_at = now
            for connection in list(self._held):
                self.refresh(connection)
