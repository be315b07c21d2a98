"""GroupOffsets: how far a group has come in each partition, and how much memory that takes."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping
from functools import partial

from nebula.cluster.groups.offsets.waiting_offsets import PartitionKey, WaitingOffsets, size_of
from nebula.cluster.groups.records import Committed


class GroupOffsets(dict[PartitionKey, Committed]):
    """A group's offsets, by topic and partition. `keep` and `drop` report by how many bytes the group grows or shrinks."""

    def __init__(self, grown: Callable[[int], None]) -> None:
        super().__init__()
        self._grown = grown
        self.flying: Counter[PartitionKey] = Counter()
        """Offsets that are being committed or deleted right now. Deleting a group or a topic must consider them too."""

        self.waiting = WaitingOffsets()
        """Those that belong to open transactions. Nobody reads them, and they do not expire."""

    @property
    def nbytes(self) -> int:
        """What they take, about."""
        return sum(map(size_of, self.values())) + self.waiting.nbytes

    def move(self, grown: Callable[[int], None]) -> None:
        """Another group has them from now on, and `grown` hears of its memory."""
        self._grown(-self.nbytes)
        self._grown = grown
        self._grown(self.nbytes)

    def growth(self, rows: Mapping[PartitionKey, Committed]) -> int:
        """By how many bytes `rows` would make the group grow."""
        return sum(size_of(row) - size_of(self.get(place)) for place, row in rows.items())

    def keep(self, rows: Mapping[PartitionKey, Committed]) -> None:
        """Keep offsets that were committed."""
        self._grown(self.growth(rows))
        self.update(rows)
        if self.waiting:
            self._change_waiting(partial(self.waiting.replaced, rows))

    def wait(self, producer_id: int, rows: Mapping[PartitionKey, Committed | None]) -> None:
        """Keep offsets that belong to an open transaction."""
        self._change_waiting(partial(self.waiting.add, producer_id, rows))

    def end_transaction(self, producer_id: int, committed: bool) -> None:
        """A producer's transaction has ended: its offsets count, or are forgotten."""
        found: dict[PartitionKey, Committed] = {}
        self._change_waiting(lambda: found.update(self.waiting.end(producer_id, committed)))
        self._grown(self.growth(found))
        self.update(found)

    def _change_waiting(self, change: Callable[[], None]) -> None:
        before = self.waiting.nbytes
        change()
        self._grown(self.waiting.nbytes - before)

    def drop(self, places: Iterable[PartitionKey]) -> None:
        """Forget offsets that were deleted from the log."""
        for place in places:
            self._grown(-size_of(self.pop(place, None)))

    def in_use(self, place: PartitionKey) -> bool:
        """Is it being committed or deleted right now, or may an open transaction replace it?"""
        return self.flying[place] > 0 or place in self.waiting

    def land(self, places: Collection[PartitionKey]) -> None:
        """These are no longer in flight: the log has them, or never will."""
        self.flying.subtract(places)
        for place in places:
            if self.flying[place] <= 0:
                del self.flying[place]


class OffsetsOwner(ABC):
    """What groups of every kind are, whatever protocol their members speak: a name, offsets, and memory that both take.

    A group, as its offsets see it.
    """

    commits = True
    """Do its members commit offsets?"""

    def __init__(self, name: str, grown: Callable[[int, str], None]) -> None:
        """`grown` is told by how many bytes its memory has changed, and for a member at which address, if it is for one."""
        self.name = name
        self.nbytes = 0
        """Roughly how many bytes of memory its members and offsets take."""
        self._heard_growth = grown
        self.offsets = GroupOffsets(self._grown)
        self.since_ms = 0
        """Wall clock of its last record, 0 if it has none. If the group has no members, it has had none since then at least."""

    def _grown(self, nbytes: int, client_host: str = "") -> None:
        self.nbytes += nbytes
        self._heard_growth(nbytes, client_host)

    def inherit(self, before: OffsetsOwner) -> None:
        """Take over the offsets of the group of the same name that this one replaces. Commits that are on their way go on."""
        self.offsets, self.since_ms = before.offsets, before.since_ms
        self.offsets.move(self._grown)

    @property
    @abstractmethod
    def live(self) -> bool:
        """Has it members?"""

    @abstractmethod
    def read_since(self, since_ms: int) -> frozenset[str] | None:
        """The topics that it may have read since a time (wall clock), whether it committed or not; None: it may be any."""
