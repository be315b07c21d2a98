"""Committed offsets: the position of each group. This module serves groups of every protocol.

`OffsetsOwner` is its interface to a group. `WaitingOffsets` belong to transactions that are still open.
`unused_offsets` says which may be deleted because nobody needs them, and `Floors` which records of a topic all groups
have read.
"""

from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

from nebula.cluster.groups.records import Committed
from nebula.records.letters import resend_group

PartitionKey = tuple[str, int]
"""Topic and partition."""
OFFSET_BYTES = 400
"""Bytes of memory that an offset takes beside its metadata, as measured."""


def size_of(row: Committed | None) -> int:
    return OFFSET_BYTES + len(row.metadata) if row is not None else 0


def total_size(rows: Collection[Committed]) -> int:
    return OFFSET_BYTES * len(rows) + sum([len(row.metadata) for row in rows])


class WaitingOffsets:
    """Offsets that were committed in transactions, until those have ended (KIP-98).

    They are kept by partition and producer, in log order.

    The latest offset takes effect, even if its transaction ends first. An earlier one then loses its value but keeps
    its entry, so that readers of stable offsets still wait for its transaction.
    """

    def __init__(self) -> None:
        self._rows: dict[PartitionKey, dict[int, Committed | None]] = {}
        self._partitions: dict[int, set[PartitionKey]] = {}
        """The partitions in which each producer has offsets."""
        self.nbytes = 0
        """Memory use of all offsets that may still take effect, in bytes."""

    def __bool__(self) -> bool:
        return bool(self._rows)

    def __contains__(self, tp: object) -> bool:
        return tp in self._rows

    def __iter__(self) -> Iterator[PartitionKey]:
        return iter(self._rows)

    def rows(self) -> Iterator[tuple[PartitionKey, Committed]]:
        """All offsets that may still take effect."""
        return ((tp, row) for tp, waiting in self._rows.items() for row in waiting.values() if row is not None)

    def forget(self, tp: PartitionKey) -> None:
        """Discard the pending offsets of a partition whose offset was deleted after they were written."""
        for producer_id, row in self._rows.pop(tp, {}).items():
            self.nbytes -= size_of(row)
            self._partitions[producer_id].discard(tp)

    def add(self, producer_id: int, rows: Mapping[PartitionKey, Committed | None]) -> None:
        """Add the stored offsets of an open transaction. None stands for one that a later offset has replaced."""
        self._partitions.setdefault(producer_id, set()).update(rows)
        for tp, row in rows.items():
            waiting = self._rows.setdefault(tp, {})
            self.nbytes += size_of(row) - size_of(waiting.pop(producer_id, None))
            waiting[producer_id] = row

    def replaced(self, partitions: Iterable[PartitionKey]) -> None:
        """Invalidate the pending offsets of partitions that have got a later commit outside of a transaction."""
        for tp in partitions:
            waiting = self._rows.get(tp)
            if waiting is not None:
                self.nbytes -= sum(map(size_of, waiting.values()))
                self._rows[tp] = dict.fromkeys(waiting)

    def end(self, producer_id: int, committed: bool) -> dict[PartitionKey, Committed]:
        """End a producer's transaction, and return the offsets that take effect."""
        found = {}
        for tp in sorted(self._partitions.pop(producer_id, ())):
            waiting = self._rows[tp]
            row = waiting[producer_id]
            if committed and row is not None:
                found[tp] = row
                for earlier in list(waiting):
                    if earlier == producer_id:
                        break
                    self.nbytes -= size_of(waiting[earlier])
                    waiting[earlier] = None
            self.nbytes -= size_of(waiting.pop(producer_id))
            if not waiting:
                del self._rows[tp]
        return found


class GroupOffsets(dict[PartitionKey, Committed]):
    """A group's offsets, by topic and partition.
    `keep` and `drop` report by how many bytes the group grows or shrinks."""

    def __init__(self, account_memory: Callable[[int], None]) -> None:
        super().__init__()
        self._account_memory = account_memory
        self.in_flight: Counter[PartitionKey] = Counter()
        """Offsets that are being committed or deleted right now. Deleting a group or a topic must consider them too."""

        self.waiting = WaitingOffsets()
        """The offsets of open transactions. They are not visible, and do not expire."""
        self.wanted = False
        """Whether a commit was attempted.
        The group then stays until the next sweep, as in Kafka, even if the commit failed."""

    @property
    def nbytes(self) -> int:
        """Approximate memory use in bytes."""
        return total_size(self.values()) + self.waiting.nbytes

    def move(self, account_memory: Callable[[int], None]) -> None:
        """Transfer the offsets to another group, and report changes of their size to that group from now on."""
        self._account_memory(-self.nbytes)
        self._account_memory = account_memory
        self._account_memory(self.nbytes)

    def growth(self, rows: Mapping[PartitionKey, Committed]) -> int:
        """The number of bytes by which `rows` would grow the group."""
        return total_size(rows.values()) - total_size(list(filter(None, map(self.get, rows))))

    def keep(self, rows: Mapping[PartitionKey, Committed]) -> None:
        """Keep offsets that were committed."""
        self._account_memory(self.growth(rows))
        self.update(rows)
        if self.waiting:
            self._change_waiting(partial(self.waiting.replaced, rows))

    def wait(self, producer_id: int, rows: Mapping[PartitionKey, Committed | None]) -> None:
        """Keep offsets that belong to an open transaction."""
        self._change_waiting(partial(self.waiting.add, producer_id, rows))

    def end_transaction(self, producer_id: int, committed: bool) -> None:
        """Apply or discard the offsets of a transaction that has ended."""
        found: dict[PartitionKey, Committed] = {}
        self._change_waiting(lambda: found.update(self.waiting.end(producer_id, committed)))
        self._account_memory(self.growth(found))
        self.update(found)

    def _change_waiting(self, change: Callable[[], None]) -> None:
        before = self.waiting.nbytes
        change()
        self._account_memory(self.waiting.nbytes - before)

    def drop(self, partitions: Iterable[PartitionKey]) -> None:
        """Forget offsets that were deleted from the log."""
        for tp in partitions:
            self._account_memory(-size_of(self.pop(tp, None)))
            if tp in self.waiting:
                self._change_waiting(partial(self.waiting.forget, tp))

    def in_use(self, tp: PartitionKey) -> bool:
        """Whether the offset is being committed or deleted, or an open transaction may replace it."""
        return self.in_flight[tp] > 0 or tp in self.waiting

    def clear_in_flight(self, partitions: Collection[PartitionKey]) -> None:
        """Mark these offsets as no longer in flight: the log has them, or never will."""
        for tp in partitions:
            if (left := self.in_flight.pop(tp, 0) - 1) > 0:
                self.in_flight[tp] = left


class OffsetsOwner(ABC):
    """The base class of groups of every protocol: a name, offsets, and memory accounting."""

    commits = True
    """Whether the group's members commit offsets."""

    def __init__(self, name: str, account_memory: Callable[[int, str], None]) -> None:
        """`account_memory` gets each change in memory use and, if it concerns a member, that member's address."""
        self.name = name
        self.nbytes = 0
        """The approximate memory use of the group's members and offsets, in bytes."""
        self._on_growth = account_memory
        self.offsets = GroupOffsets(self._account_memory)
        self.since_ms = 0
        """The wall-clock time of the group's last record; 0 if it has none.
        A group without members has been empty at least since then."""

    def _account_memory(self, nbytes: int, client_host: str = "") -> None:
        self.nbytes += nbytes
        self._on_growth(nbytes, client_host)

    def inherit(self, before: OffsetsOwner) -> None:
        """Take over the offsets of the group of the same name that this one replaces. Commits in flight continue."""
        self.offsets, self.since_ms = before.offsets, before.since_ms
        self.offsets.move(self._account_memory)

    @property
    @abstractmethod
    def live(self) -> bool:
        """Whether the group has members."""

    @abstractmethod
    def read_since(self, since_ms: int) -> frozenset[str] | None:
        """The topics that the group may have read since a wall-clock time, with or without a commit;
        None if they are unknown."""


@dataclass(frozen=True, slots=True)
class OffsetLimits:
    """How long offsets are kept, and how much may be stored with one. The names are Kafka's broker settings."""

    metadata_max: int = 4096
    """offset.metadata.max.bytes: characters stored with an offset."""
    retention_ms: int = 7 * 24 * 3_600_000
    """offsets.retention.minutes: how long offsets are kept after the last member left and the last commit."""
    is_retention_set: bool = False
    """Whether somebody has set that time. Otherwise offsets stay while their topic exists."""
    sweep_s: float = 600.0
    """offsets.retention.check.interval.ms."""


# Expiry: which of a group's offsets are deleted because they have long been unused (Kafka's offsets.retention.minutes).
#
# Frameworks make a new group for each start of a process, and most are never used again (`nebula.cluster.groups.idle`).
# All times come from records in the groups' log, so that each coordinator decides the same.


def unused_offsets(group: OffsetsOwner, before_ms: int) -> Iterator[PartitionKey]:
    """The offsets that were not committed since `before_ms` (wall clock),
    of topics that the group has not read since then either.

    An offset that is being committed now never expires, nor one that an open transaction may replace. Nor does the
    progress of a resend: its dead letters are kept, and would all be resent again.
    """
    read = group.read_since(before_ms)
    if read is not None:
        for tp, row in group.offsets.items():
            if row.time_ms <= before_ms and tp[0] not in read and not group.offsets.in_use(tp):
                if group.name != resend_group(tp[0]):
                    yield tp


# Floors: the offsets below which consumer groups have read everything. Retention needs them.


class GroupPosition(NamedTuple):
    """The first offset of a partition that a group has not passed."""

    offset: int
    group: str


class Floors:
    """The smallest position in each partition."""

    def __init__(self) -> None:
        self.live: dict[PartitionKey, int] = {}
        """Among the groups that still read the topic."""
        self.every: dict[PartitionKey, int] = {}
        """Among all groups, however long they have been idle."""

    def add(self, tp: PartitionKey, position: GroupPosition, is_live: bool) -> None:
        for floors in (self.every, self.live) if is_live else (self.every,):
            floors[tp] = min(position.offset, floors.get(tp, position.offset))
