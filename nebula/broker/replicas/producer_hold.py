"""ProducerHold: a node accepts no more than it can deliver.

Accepting a request takes one reactor turn, whatever its size. A large response takes several: its request is read,
its records are read in slices, and its socket takes a few megabytes at a time. If every turn accepted all that waits,
consumers would fall behind without limit. So the commit budget accepts only light requests during a *hold*:

1. A hold lasts for a whole turn after each `MAX_TURN_BYTES` that Python has accepted. The fast path has its own limit.
2. It lasts while a current consumer (`recent_records.py`) gets its records in parts: as slices of a fetch, as writes
   to its socket, or as responses that are full. Each part but the last extends the hold by a turn, and by the time
   that a fast consumer needs to take it. So a consumer that reads slowly costs the producers little, and one that
   does not read costs them nothing.
3. No hold is longer than `MAX_HOLD_S`, so consumers cannot stop the producers.
"""

from collections.abc import Callable
from math import inf

from nebula.broker.process.clock import Clock

MAX_TURN_BYTES = 4 << 20
"""As much as a fetch reads in a turn, and as a socket usually takes at once."""
CONSUMER_BYTES_PER_S = 1e9
"""The rate at which a fast consumer takes its responses."""
MAX_WAIT_S = 0.01
"""The longest time that a hold waits for consumers after the latest part."""
MAX_HOLD_S = 0.25


class ProducerHold:
    """The hold of one queue of the commit budget."""

    def __init__(self, clock: Clock, ended: Callable[[], None]) -> None:
        self._clock = clock
        self._ended = ended
        self.is_on = False
        self._accepted_bytes = 0
        self._began = self._until = -inf
        self._was_extended = False

    def accepted(self, nbytes: int) -> None:
        """Apply rule 1."""
        self._accepted_bytes += nbytes
        if self._accepted_bytes >= MAX_TURN_BYTES:
            self._accepted_bytes = 0
            self._extend(0)

    def delivered(self, nbytes: int) -> None:
        """Apply rule 2 to a part of so many bytes."""
        self._extend(nbytes / CONSUMER_BYTES_PER_S)

    def _extend(self, seconds: float) -> None:
        now = self._clock.seconds()
        self._until, self._was_extended = min(max(now, self._until) + seconds, now + MAX_WAIT_S), True
        if not self.is_on:
            self.is_on, self._began = True, now
            self._clock.callLater(0, self._check)

    def _check(self) -> None:
        """End the hold, unless it was extended since the previous check. The reactor polls between two checks."""
        now = self._clock.seconds()
        if self._was_extended and now < self._began + MAX_HOLD_S:
            self._was_extended = False
            self._clock.callLater(max(0.0, self._until - now), self._check)
        else:
            self.is_on = False
            self._ended()
