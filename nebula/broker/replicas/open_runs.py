"""OpenRun: the everyday batches that clients send a partition in one turn. They enter the log together, as one entry.

Rules:

1. A run is stamped for one place and one term. It enters the log only if the log still ends there in that term (`Leader.append_run`).
2. Whatever else is appended to the partition, and whatever asks where its log ends, closes the run first.
3. A run ends with its turn: the drain closes it before it looks at the partition.
4. Each publish is answered once: when the run is committed, or when that cannot be known any more.
"""

from __future__ import annotations

from typing import Protocol

from nebula.cluster.admission import Admission
from nebula.kernel.reference import Producers
from nebula.model import Offset, Position

Runs = dict[int, "OpenRun"]
"""The open runs of one topic, by partition."""


RUN_BYTES = 256 << 10
"""With more than this a run is closed, and another one begins: an entry has to fit into a segment, and followers check it as a whole."""


def times(admission: Admission, now_ms: int) -> tuple[int, int]:
    """The oldest and the latest time that a record may have now, as numbers of 64 bits: the kernel takes no others."""
    return max(now_ms - admission.before_ms, -(1 << 63)), min(now_ms + admission.after_ms, (1 << 63) - 1)


class RunWaiter(Protocol):
    """Somebody who waits for the commit of one or several runs."""

    def committed(self) -> None:
        """One of the runs is committed."""

    def lost(self, run: OpenRun, error: Exception) -> None:
        """Nobody knows whether `run` will be committed."""


class OpenRun:
    """One run. The kernel adds batches to it (`nebula.kernel.reference.RunFields` describes the fields that it uses)."""

    __slots__ = (
        "_index", "_runs", "data", "entered", "grown", "latest_ms", "log_start", "most_bytes", "offset", "oldest_ms",
        "producers", "room", "start", "term", "waiters",
    )  # fmt: skip

    def __init__(
        self, runs: Runs, index: int, start: Position, log_start: Offset, admission: Admission, now_ms: int,
        producers: Producers, room: int,
    ) -> None:  # fmt: skip
        self._runs, self._index = runs, index
        runs[index] = self
        self.start = start
        self.data = bytearray()
        self.term, self.offset = start
        self.log_start = log_start
        self.room = min(room, RUN_BYTES)
        self.most_bytes = admission.max_bytes
        self.oldest_ms, self.latest_ms = times(admission, now_ms)
        self.producers = producers
        self.grown = 0
        self.entered = False
        """Did it enter the log? Then its offsets are known, whatever comes of it."""
        self.waiters: list[RunWaiter] = []

    def close(self) -> bytearray:
        """Take no more batches. Returns those that came, and forgets them: what is written need not be in memory."""
        del self._runs[self._index]
        data, self.data = self.data, bytearray()
        return data

    def done(self, _offset: Offset, error: Exception | None) -> None:
        """Tell all who wait. This is a `CommitCallback`."""
        for waiter in self.waiters:
            if error is None:
                waiter.committed()
            else:
                waiter.lost(self, error)
