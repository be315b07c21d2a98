"""WaitingOffsets: offsets that were committed in transactions, until those have ended (KIP-98)."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from nebula.cluster.groups.records import Committed

PartitionKey = tuple[str, int]
"""Topic and partition."""
ROW = 400
"""Bytes of memory that an offset takes beside its metadata, as measured."""


def size_of(row: Committed | None) -> int:
    return ROW + len(row.metadata) if row is not None else 0


class WaitingOffsets:
    """By partition and producer, in the order in which the log has them.

    The latest one counts, also if its transaction ends first. So what is behind another one in the log keeps only its place: readers that
    want stable offsets still have to wait.
    """

    def __init__(self) -> None:
        self._rows: dict[PartitionKey, dict[int, Committed | None]] = {}
        self._places: dict[int, set[PartitionKey]] = {}
        """Where each producer has rows."""
        self.nbytes = 0
        """What all take that may still count."""

    def __bool__(self) -> bool:
        return bool(self._rows)

    def __contains__(self, place: object) -> bool:
        return place in self._rows

    def add(self, producer_id: int, rows: Mapping[PartitionKey, Committed | None]) -> None:
        """Offsets of an open transaction were committed to the log. None: a later offset has replaced it already."""
        self._places.setdefault(producer_id, set()).update(rows)
        for place, row in rows.items():
            waiting = self._rows.setdefault(place, {})
            self.nbytes += size_of(row) - size_of(waiting.pop(producer_id, None))
            waiting[producer_id] = row

    def replaced(self, places: Iterable[PartitionKey]) -> None:
        """Offsets outside of transactions were committed after these."""
        for place in places:
            waiting = self._rows.get(place)
            if waiting is not None:
                self.nbytes -= sum(map(size_of, waiting.values()))
                self._rows[place] = dict.fromkeys(waiting)

    def end(self, producer_id: int, committed: bool) -> dict[PartitionKey, Committed]:
        """A producer's transaction has ended. Returns the offsets that count from now on."""
        found = {}
        for place in sorted(self._places.pop(producer_id, ())):
            waiting = self._rows[place]
            row = waiting[producer_id]
            if committed and row is not None:
                found[place] = row
                for earlier in list(waiting):
                    if earlier == producer_id:
                        break
                    self.nbytes -= size_of(waiting[earlier])
                    waiting[earlier] = None
            self.nbytes -= size_of(waiting.pop(producer_id))
            if not waiting:
                del self._rows[place]
        return found
