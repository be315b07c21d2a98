"""RecentRecords: where the records of a log's last second or two begin.

A reader among them is *current*. A node that is saturated serves such readers before its producers
(`producer_hold.py`). A reader before them replays the log or is slow by itself, and gets only the usual time slices.
"""

from math import inf

from nebula.model import Offset

INTERVAL_S = 1.0
"""The recent records are those of the present interval and of the previous one."""


class RecentRecords:
    __slots__ = ("_interval_began", "_interval_start", "_start")

    def __init__(self) -> None:
        self._start = self._interval_start = 0
        self._interval_began = -inf

    def appended(self, commit: Offset, now: float) -> None:
        """Record that the log grows, and has this commit offset."""
        if now >= self._interval_began + INTERVAL_S:
            self._start = self._interval_start if self._is_growing(now) else commit
            self._interval_start, self._interval_began = commit, now

    def include(self, offset: Offset, now: float) -> bool:
        return offset >= self._start and self._is_growing(now)

    def _is_growing(self, now: float) -> bool:
        return now < self._interval_began + 2 * INTERVAL_S
