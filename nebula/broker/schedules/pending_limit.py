"""Enforces the maximum number of pending schedules when batches are produced."""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence

from nebula.broker.schedules.index import ScheduleIndex
from nebula.model import Offset
from nebula.raft import Overloaded

MAX_COMPARED = 10_000
"""The unread schedules that one request compares with the index, rounded up to a whole batch.
A bulk load can be millions ahead of the index."""


class PendingLimit:
    """Counts the schedules in the index, and those that were admitted and have not reached it yet."""

    def __init__(self, index: ScheduleIndex) -> None:
        self._index = index
        self._batches = deque[tuple[Offset, Sequence[bytes]]]()
        """The IDs of each admitted batch, after the offset at which it is expected to end."""
        self._count = 0

    def admit(self, ids: Sequence[bytes], limit: int, log_end: Offset) -> list[int]:
        """The positions of the IDs that exceed the limit; a replacement never does. If there are none, all count.

        :raises Overloaded: the answer depends on records that the index has yet to read. Clients try again.
        """
        refused: list[int] = []
        room = limit - self._index.pending - self._index.outdated
        if self._count + len(ids) > room:
            is_pending = self._index.is_pending
            compared = self._oldest_unread()
            added = {each for each in compared if not is_pending(each)}
            not_compared = self._count - len(compared)
            for number, schedule_id in enumerate(ids):
                if schedule_id in added or is_pending(schedule_id):
                    continue
                if len(added) + not_compared < room:
                    added.add(schedule_id)
                elif not_compared or self._index.outdated:  # these may be replacements
                    raise Overloaded(
                        f"the topic may have reached its limit of {limit:,} pending schedules, "
                        "and its leader is still counting them; try again"
                    )
                else:
                    refused.append(number)
        if ids and not refused:
            start = max(log_end, self._batches[-1][0]) if self._batches else log_end
            self._batches.append((start + len(ids), ids))
            self._count += len(ids)
        return refused

    def _oldest_unread(self) -> list[bytes]:
        ids: list[bytes] = []
        for _end, admitted in self._batches:
            if len(ids) >= MAX_COMPARED:
                break
            ids += admitted
        return ids

    def release(self, indexed_until: Offset, log_end: Offset) -> None:
        """Forget the batches that the index has. If it has the whole log, the others were not appended."""
        while self._batches and (self._batches[0][0] <= indexed_until or indexed_until >= log_end):
            self._count -= len(self._batches.popleft()[1])
