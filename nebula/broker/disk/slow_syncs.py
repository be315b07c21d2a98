"""SlowSyncs: finds a disk whose syncs all return, but too late to be of use."""

from collections.abc import Callable

SLOW_SYNC_S = 0.5
"""Half of the default election timeout.
A slower disk takes too long to store a vote, so an election that needs it pauses writes for seconds."""
BYTES_PER_S, S_PER_FILE = 20e6, 0.01
"""The allowance for the size of a sync round. A spinning disk is faster."""


class SlowSyncs:
    """Tracks the latest series of slow syncs, of any thread. One sync in time ends the series."""

    def __init__(self, monotonic: Callable[[], float]) -> None:
        self._monotonic = monotonic
        self._first_at = 0.0
        self.latest_s = 0.0
        """The duration of the latest sync if it was slow; otherwise 0."""
        self.lasting_s = 0.0
        """The time from the end of the series' first sync to the end of its last.
        So one stall, however long, does not count."""

    def observe(self, seconds: float, files: int = 0, nbytes: int = 0) -> None:
        """Record a sync that has just ended."""
        if seconds < SLOW_SYNC_S + nbytes / BYTES_PER_S + max(0, files - 1) * S_PER_FILE:
            self.latest_s = self.lasting_s = 0.0
            return
        now = self._monotonic()
        if not self.latest_s:
            self._first_at = now
        self.latest_s, self.lasting_s = seconds, now - self._first_at
