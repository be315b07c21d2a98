"""CatchUpPacer: limits the committed records that a node's leaders read from disk for followers that are behind.

Each partition has its own window, so a node that is rebuilt would otherwise get several megabytes of every partition in
one reactor turn. Records that are not committed yet wait only while the connection's queue is full.
The controller's log never waits.
"""

from collections.abc import Callable
from itertools import islice
from typing import Protocol

from nebula.broker.process.clock import Clock
from nebula.broker.process.turns import Once
from nebula.broker.replicas.read_ahead import ColdReads
from nebula.model import Position, Voter

SLICE_BYTES, PAUSE_S = 1 << 20, 0.002
"""The bytes after which the reactor does other work, and for how long."""
MAX_SLICES = 8
"""A longer pause earns up to so many slices.
Otherwise a follower could not catch up with a leader whose turns are long."""
RESUMED_PER_PAUSE = 8


class FollowerQueues(Protocol):
    """The queues of the connections that carry appends."""

    def is_short(self, follower: Voter) -> bool:
        """Whether the link will soon have sent everything, so that more may be read for it."""

    def is_full(self, follower: Voter) -> bool:
        """Whether no append may be added."""


class CatchUpPacer:
    """The budget of all replicas of a node."""

    def __init__(self, clock: Clock, queues: FollowerQueues) -> None:
        self._clock = clock
        self.queues = queues
        self._left = SLICE_BYTES
        self._pause = Once(self._begin_pause, self._resume)
        self._paused_at = 0.0
        self._refused: list[Voter] = []
        self._waiting: dict[Voter, dict[Callable[[], None], None]] = {}
        """For each follower, the calls that resume its leaders, the longest waiting first."""

    def allows(self, follower: Voter) -> bool:
        if self._left > 0 and self.queues.is_short(follower):
            return True
        self._refused.append(follower)
        return False

    def is_queue_full(self, follower: Voter) -> bool:
        if not self.queues.is_full(follower):
            return False
        self._refused.append(follower)
        return True

    def spend(self, nbytes: int) -> None:
        self._left -= nbytes
        if self._left <= 0:
            self._pause()

    def retry_if_refused(self, resume: Callable[[], None]) -> None:
        """Call `resume` later if a read was refused since the previous call."""
        while self._refused:
            self._waiting.setdefault(self._refused.pop(), {})[resume] = None
            self._pause()

    def _begin_pause(self, resume: Callable[[], None]) -> None:
        self._paused_at = self._clock.seconds()
        self._clock.callLater(PAUSE_S, resume)

    def _resume(self) -> None:
        self._left = SLICE_BYTES * min(MAX_SLICES, max(1, int((self._clock.seconds() - self._paused_at) / PAUSE_S)))
        for follower, calls in list(self._waiting.items()):
            if self.queues.is_short(follower):
                for resume in list(islice(calls, RESUMED_PER_PAUSE)):
                    del calls[resume]
                    resume()
            if not calls:
                del self._waiting[follower]
        if self._waiting:
            self._pause()


class CatchUpReads:
    """Implements Raft's `ReadBudget` for one replica: within the node's budget, and only from the page cache."""

    __slots__ = ("_cold_reads", "pacer")

    def __init__(self, pacer: CatchUpPacer, cold_reads: ColdReads) -> None:
        self.pacer = pacer
        self._cold_reads = cold_reads

    def allows(self, follower: Voter, position: Position, max_bytes: int) -> bool:
        return self.pacer.allows(follower) and not self._cold_reads.must_load(position.offset, max_bytes)

    def spend(self, nbytes: int) -> None:
        self.pacer.spend(nbytes)

    def is_queue_full(self, follower: Voter) -> bool:
        return self.pacer.is_queue_full(follower)
