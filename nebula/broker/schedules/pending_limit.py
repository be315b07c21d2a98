"""Enforces the maximum number of pending schedules when batches are produced."""

from collections import deque
from collections.abc import Sequence
from itertools import chain

from nebula.broker.schedules.index import ScheduleIndex
from nebula.model import Offset

MAX_UNREAD = 10_000
"""The unread schedules with which no batch waits, however near the limit is. Comparing them takes about 10 ms."""


class PendingLimit:
    """Counts the schedules in the index, and those that were admitted and have not reached it yet."""

    def __init__(self, index: ScheduleIndex) -> None:
        self._index = index
        self._batches = deque[tuple[Offset, Sequence[bytes]]]()
        """The IDs of each admitted batch, after the offset at which it is expected to end."""
        self._count = 0

    def must_wait(self, limit: int) -> bool:
        """Whether a batch should wait until the index has read more.

        Near the limit, `admit` compares all unread schedules with the index, and a bulk load can be millions ahead of
        it. So the load may be no further ahead than it is below the limit, and slows down gradually.
        """
        return self._unread > max(MAX_UNREAD, limit - self._index.pending - self._unread)

    @property
    def _unread(self) -> int:
        return self._count + self._index.outdated

    def admit(self, ids: Sequence[bytes], limit: int, log_end: Offset) -> list[int]:
        """The positions of the IDs that exceed the limit; a replacement never does. If there are none, all count."""
        refused: list[int] = []
        room = limit - self._index.pending
        if self._unread + len(ids) > room:
            is_pending = self._index.is_pending
            unread = chain(self._index.outdated_ids(), *(admitted for _end, admitted in self._batches))
            added = {each for each in unread if not is_pending(each)}
            for number, schedule_id in enumerate(ids):
                if schedule_id in added or is_pending(schedule_id):
                    continue
                if len(added) < room:
                    added.add(schedule_id)
                else:
                    refused.append(number)
        if ids and not refused:
            start = max(log_end, self._batches[-1][0]) if self._batches else log_end
            self._batches.append((start + len(ids), ids))
            self._count += len(ids)
        return refused

    def release(self, indexed_until: Offset, log_end: Offset) -> None:
        """Forget the batches that the index has. If it has the whole log, the others were not appended."""
        while self._batches and (self._batches[0][0] <= indexed_until or indexed_until >= log_end):
            self._count -= len(self._batches.popleft()[1])
