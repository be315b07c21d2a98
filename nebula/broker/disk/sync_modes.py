"""SyncModes: chooses where a node's next sync round runs, from the durations of the latest ones.

A *flush* is a round below `FLUSH_BYTES`. Its duration is the disk's latency, which selects one of three modes::

    IN_PLACE  ── flushes take 1 ms ──>  OVERLAPPED  ── flushes take 5 ms ──>  ON_THREAD
              <──  half are quicker ──              <──  half are quicker ──

Each step to the right needs nearly all of the latest flushes, and any quicker round counts for the way back. Whatever
the mode, these rounds go to the thread:

- a round with more than `INLINE_FILES` files, or more than `max_bytes`;
- every round while the disk is stalled, and for a while after one has taken `LONG_S`.
"""

from collections import deque
from collections.abc import Callable
from enum import Enum, auto
from math import inf

INLINE_FILES = 16
"""The reactor waits for one fdatasync after the other, so more files go to the thread."""

FLUSH_BYTES = 256 << 10
"""A round below this size measures the disk's latency and not its bandwidth."""

QUICK_S = 0.015
"""Larger rounds are synced in place while most of the latest took less than this. Reads wait so long then;
publishes would wait for the round anyway. On the thread, large batches cost half as much again."""

OVERLAPPED_FLUSH_S = 0.001
"""With overlapped syncs, a record waits for one and a half syncs, and not for three. On a quicker disk, waking a thread
costs more than that gains."""

LOCAL_FLUSH_S, LOCAL_FLUSH_MEMORY = OVERLAPPED_FLUSH_S / 2, 100
"""A flush below this duration shows a local disk, so that this many further ones are not overlapped. If they are slow,
they wait for a checkpoint or for a CPU, and a second thread would only add to the load."""

SLOW_FLUSH_S = 0.005
"""Python should not wait for a slower flush. Using the thread doubles the CPU time."""

LATEST = 9
"""The number of recent sync rounds considered. An average would mislead: one slow round says nothing about the next."""
MOST = LATEST // 2 + 1

LONG_S, SLOW_DISK_PENALTY_S = 0.25, 300.0
"""A disk that once took `LONG_S` for a round may do so again, and each time the whole node would pause; after a pause
of a second it would lose all its leaderships. So nothing is synced in place for a while: `SLOW_DISK_PENALTY_S` after a
round of twice that length, and less by the square after a shorter one. Pauses of 0.1 s are usual during a checkpoint,
and must not end the fast path's own syncs."""


class SyncMode(Enum):
    IN_PLACE = auto()
    """The event loop waits for the sync."""
    OVERLAPPED = auto()
    """The fast path keeps turning during the sync of a frame, and only Python waits (`native/src/overlap.c`)."""
    ON_THREAD = auto()
    """Nothing waits. The fast path's batches are deferred to the drain's next round (`native/src/deferred.c`)."""


class _SlowRounds:
    """Tracks whether rounds take at least some time: from when `needed` of the `LATEST` did, until most are quicker."""

    def __init__(self, seconds: float, needed: int) -> None:
        self.seconds, self._needed = seconds, needed
        self._latest: deque[bool] = deque(maxlen=LATEST)
        self.are_usual = False

    def observe(self, seconds: float, count: int) -> None:
        self._latest.extend([seconds >= self.seconds] * count)
        self.are_usual = sum(self._latest) >= (MOST if self.are_usual else self._needed)


class SyncModes:
    """The modes of one disk."""

    def __init__(self, monotonic: Callable[[], float], is_disk_stalled: Callable[[], bool], inline_bytes: int) -> None:
        """:param inline_bytes: a round of this size goes to the thread, however quick the disk is."""
        self._monotonic, self._is_disk_stalled, self._inline_bytes = monotonic, is_disk_stalled, inline_bytes
        self._overlapped_flushes = _SlowRounds(OVERLAPPED_FLUSH_S, LATEST - 1)
        self._slow_flushes = _SlowRounds(SLOW_FLUSH_S, LATEST - 1)
        self._slow_bulk = _SlowRounds(QUICK_S, MOST)
        """Counted apart, because a disk with little bandwidth may still flush quickly."""
        self._since_local_flush = LOCAL_FLUSH_MEMORY
        self._latest_flushes: deque[float] = deque(maxlen=LATEST)
        self._wary_until = -inf

    @property
    def mode(self) -> SyncMode:
        if self._slow_flushes.are_usual or self._is_disk_stalled() or self._monotonic() < self._wary_until:
            return SyncMode.ON_THREAD
        is_remote = self._overlapped_flushes.are_usual and self._since_local_flush >= LOCAL_FLUSH_MEMORY
        return SyncMode.OVERLAPPED if is_remote else SyncMode.IN_PLACE

    @property
    def max_bytes(self) -> int:
        """The size from which a round goes to the thread."""
        return FLUSH_BYTES if self._slow_bulk.are_usual else self._inline_bytes

    @property
    def flush_s(self) -> float:
        """The disk's latency: the duration of the quickest recent flush."""
        return min(self._latest_flushes, default=0.0)

    def is_quick(self, files: int, nbytes: int) -> bool:
        """Whether the event loop may wait for a round of so many files and bytes."""
        return files <= INLINE_FILES and nbytes < self.max_bytes and self.mode is not SyncMode.ON_THREAD

    def observe(self, seconds: float, files: int, nbytes: int, count: int = 1) -> None:
        """Record that `count` rounds took so long each. One that never runs in place says nothing about those."""
        if files > INLINE_FILES or nbytes >= self._inline_bytes:
            return
        count, is_flush = min(count, LATEST), nbytes < FLUSH_BYTES
        for flushes in self._overlapped_flushes, self._slow_flushes:
            if is_flush or seconds < flushes.seconds:
                flushes.observe(seconds, count)
        if is_flush:
            self._latest_flushes.extend([seconds] * count)
            self._since_local_flush = 0 if seconds < LOCAL_FLUSH_S else self._since_local_flush + count
        else:
            self._slow_bulk.observe(seconds, count)
        if seconds > LONG_S:
            wary_s = SLOW_DISK_PENALTY_S * min(1.0, seconds / (2 * LONG_S)) ** 2
            self._wary_until = max(self._wary_until, self._monotonic() + wary_s)
