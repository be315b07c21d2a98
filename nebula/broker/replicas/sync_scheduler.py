"""SyncScheduler: lets small writes overtake bulk data in front of the disk.

A disk serves its requests in order, so a second thread would not help an offset commit. Instead the disk gets only a
short round of bulk data at a time. The rest waits here.

Rules:

1. Writes that would take longer than one round are divided by logs, but only while the node also has *light* writes.
2. The light writes get a round of their own, but never two in a row. The others follow, oldest first.
3. A round of bulk data lasts much longer than a light one, so that the disk's latency costs little of its bandwidth.
"""

from collections.abc import Callable, Mapping
from math import inf

from nebula.broker.disk.sync_modes import FLUSH_BYTES
from nebula.rare_branches import mark_rare

LIGHT_BYTES = 32 << 10
"""A log with at most so many unsynced bytes is light. That is a commit of about 300 offsets."""
ROUND_S, LIGHT_ROUNDS_PER_ROUND = 0.1, 20
"""A round of bulk data should last so long, and at least as long as so many light ones."""
SHORT_ROUND = 0.25
"""Light writes do not overtake less than this share of a round."""
MAX_GROWTH = 10
"""The largest factor between a round's bytes and the size that it justifies."""
LIGHT_MEMORY_S = 10.0
"""Writes are divided for so long after a light round: twice the interval of a consumer's automatic commits."""


class SyncScheduler:
    """Chooses the logs of a node's next sync round. One round is in flight at a time."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self.round_bytes = FLUSH_BYTES
        """The bytes that the disk syncs in one round."""
        self.in_flight = False
        self._nbytes, self._began = 0, 0.0
        self._light_round_s, self._light_round_at = 0.0, -inf
        self._rounds, self._overtaking_round = 0, -1
        """The numbers of the latest round, and of the latest one in which light writes have overtaken others."""

    def is_bulk(self, nbytes: int) -> bool:
        """Return whether a sync of so many bytes would delay light writes. Otherwise it needs no `choose`."""
        return nbytes > max(FLUSH_BYTES, SHORT_ROUND * self.round_bytes)

    def choose[Log](self, sizes: Mapping[Log, int]) -> list[Log]:
        """Return the logs to sync now. `sizes` has the unsynced bytes of each waiting log, oldest first."""
        chosen = [log for log, size in sizes.items() if size <= LIGHT_BYTES]
        if any(map(sizes.get, chosen)) and self._rounds != self._overtaking_round:
            self._overtaking_round = self._rounds + 1
            return chosen
        if self._clock() > self._light_round_at + LIGHT_MEMORY_S:
            return list(sizes)
        room = self.round_bytes
        for log, size in sizes.items():
            if size > LIGHT_BYTES:
                if size > 2 * room and room < self.round_bytes:
                    mark_rare("bulk data waits for a later sync round")
                    break
                chosen.append(log)
                room -= size
        return chosen

    def began(self, nbytes: int) -> None:
        self._rounds += 1
        self.in_flight, self._nbytes, self._began = True, nbytes, self._clock()

    def ended(self) -> None:
        """Measure the round that was in flight (rule 3)."""
        now = self._clock()
        self.in_flight, seconds = False, now - self._began
        if self._nbytes >= FLUSH_BYTES // 2:
            target_s = max(ROUND_S, LIGHT_ROUNDS_PER_ROUND * self._light_round_s)
            justified = int(self._nbytes * target_s / max(seconds, target_s / MAX_GROWTH))
            self.round_bytes = max(FLUSH_BYTES, (self.round_bytes + justified) // 2)
        elif self._nbytes:
            self._light_round_s, self._light_round_at = (self._light_round_s + seconds) / 2, now
