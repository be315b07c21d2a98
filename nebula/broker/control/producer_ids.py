"""Allocates producer IDs from a block that the controller's log has reserved for this node."""

from collections import deque
from collections.abc import Callable
from typing import Any

from twisted.internet.defer import Deferred

from nebula.broker.control.view import ClusterView
from nebula.cluster.commands import AllocateProducerIdsFrom

BLOCK = 1000
"""The block size, as in Kafka. The rest of a block is discarded at shutdown; there are 2^63 IDs."""
MIN_UNUSED = BLOCK // 10
"""With fewer IDs, a node requests the next block."""
MAX_FLOOR = (1 << 53) - (1 << 48)
"""The clock's floor in the year 2246. It keeps the IDs below 2^53, where JavaScript's numbers are exact, even after a
clock was wrong."""


def allocate_block(cluster: ClusterView, wall_ms: Callable[[], int], count: int) -> Deferred[Any]:
    """Request a block of IDs from the controller.

    Each millisecond has its own block. So a cluster that is restored from a copy of its data directories does not
    repeat the IDs that it has given out since, which producers may still use.
    """
    return cluster.submit(AllocateProducerIdsFrom(cluster.me.node, count, min(wall_ms() * BLOCK, MAX_FLOOR)))


class ProducerIds:
    """One node's allocator. Only one block request is in flight at a time,
    so a flood costs one command per thousand IDs.

    It requests the next block early, so that a new producer waits neither for the disks nor for an election.
    """

    def __init__(self, allocate: Callable[[int], Deferred[Any]]) -> None:
        """`allocate` requests a number of IDs, and fires with the first as ``{"first": ...}``."""
        self._allocate = allocate
        self._unused: deque[int] = deque()
        self._is_requesting = False
        self._waiting: deque[Deferred[int]] = deque()
        """The pending requests for an ID, bounded by the limits of their connections."""

    def take(self) -> Deferred[int]:
        """Fire with an unused ID, or fail with the controller's error."""
        waiter: Deferred[int] = Deferred()
        self._waiting.append(waiter)
        self._serve_waiters()
        return waiter

    def reserve(self) -> None:
        """Request a block if few IDs are left. After a refusal, the next `take` does so again."""
        if len(self._unused) < MIN_UNUSED and not self._is_requesting:
            self._is_requesting = True
            self._allocate(BLOCK).addCallbacks(self._on_allocated, self._on_refused)

    def _serve_waiters(self) -> None:
        while self._waiting and self._unused:
            self._waiting.popleft().callback(self._unused.popleft())
        self.reserve()

    def _on_allocated(self, block: Any) -> None:
        self._is_requesting = False
        self._unused.extend(range(block["first"], block["first"] + BLOCK))
        self._serve_waiters()

    def _on_refused(self, failure: Any) -> None:
        self._is_requesting = False
        waiting, self._waiting = self._waiting, deque()
        for waiter in waiting:
            waiter.errback(failure.value)
