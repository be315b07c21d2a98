"""The transactions of one partition, as its log tells of them: which are open since which offset, and which were aborted.

Every replica follows its own log, so a new leader knows what the old one knew. Records of an open transaction, and all behind them, are not
for consumers that want committed records only (`isolation.level=read_committed`). Those of an aborted one are sent to them, together with
the list of aborted transactions, and their clients leave them out.
"""

from __future__ import annotations

import sys
from array import array
from bisect import bisect_left
from collections import deque
from collections.abc import Iterator
from itertools import islice
from typing import NamedTuple

from nebula.model import Offset
from nebula.records.control import TransactionEnd

ENDED_BYTES = 200
"""Memory for one producer's last end, roughly."""


class AbortedTransaction(NamedTuple):
    """A transaction whose records do not count."""

    producer_id: int
    first: Offset
    """Of its first record."""
    end: Offset
    """Of the batch that ended it."""


class AbortedTransactions:
    """The aborted transactions of a partition, in the order of their ends. Each takes 32 bytes.

    The log has the end of each: readers who are told of one leave out all that its producer wrote, up to there.
    """

    def __init__(self) -> None:
        self._producers, self._firsts, self._ends = (array("q") for _ in range(3))
        self._unstable = array("q")
        """Where the oldest transaction began that was open behind each end: no later row begins before that."""

    def __len__(self) -> int:
        return len(self._ends)

    def __iter__(self) -> Iterator[AbortedTransaction]:
        return map(AbortedTransaction, self._producers, self._firsts, self._ends)

    def add(self, producer_id: int, first: Offset, end: Offset, unstable: Offset) -> None:
        """A transaction is aborted at the offset `end`; the oldest that is still open began at `unstable`."""
        for column, value in zip(self._columns(), (producer_id, first, end, unstable), strict=True):
            column.append(value)

    def between(self, low: Offset, high: Offset) -> list[AbortedTransaction]:
        """Those that overlap the offsets from `low` to before `high`, by their first offsets."""
        found = []
        for number in range(bisect_left(self._ends, low), len(self._ends)):
            if self._firsts[number] < high:
                found.append(AbortedTransaction(self._producers[number], self._firsts[number], self._ends[number]))
            if self._unstable[number] >= high:
                break
        return sorted(found, key=lambda each: each.first)

    def forget(self, before: Offset) -> None:
        """Forget those that ended before this offset: none of their records are left."""
        count = bisect_left(self._ends, before)
        if count:
            for column in self._columns():
                del column[:count]

    def _columns(self) -> tuple[array[int], ...]:
        return self._producers, self._firsts, self._ends, self._unstable


class LastEnd(NamedTuple):
    """The last end of a producer's transactions in a partition."""

    coordinator_epoch: int
    offset: Offset


class PartitionTransactions:
    """All transactions of one partition, as of the end of its log."""

    def __init__(self) -> None:
        self.open: dict[int, Offset] = {}
        """Producer id → offset of its transaction's first record, the oldest first."""
        self.aborted = AbortedTransactions()
        self.last_ends: dict[int, LastEnd] = {}
        """By producer id."""
        self._ended: deque[tuple[Offset, Offset]] = deque()
        """(offset of the end, first offset) of transactions whose ends may not be committed yet."""

    def __bool__(self) -> bool:
        return bool(self.open or self.last_ends or self._ended or self.aborted)

    @property
    def size(self) -> int:
        """Roughly how many bytes it takes."""
        return 32 * len(self.aborted) + ENDED_BYTES * len(self.last_ends)

    def add(self, producer_id: int, offset: Offset) -> None:
        """A producer's batch at `offset` belongs to its transaction. With it that begins, unless it is open."""
        self.open.setdefault(producer_id, offset)

    def end(self, producer_id: int, offset: Offset, end: TransactionEnd) -> None:
        """The log has the end of a producer's transaction at `offset`. There may be none: then nothing was written to this partition."""
        self.last_ends[producer_id] = LastEnd(end.coordinator_epoch, offset)
        first = self.open.pop(producer_id, None)
        if first is None:
            return
        self._ended.append((offset, first))
        if not end.committed:
            self.aborted.add(producer_id, first, offset, next(iter(self.open.values()), offset + 1))

    def first_unstable(self, high: Offset) -> Offset:
        """The first offset that belongs to a transaction without a committed end; `high`, up to which all is committed, if none does."""
        self.commit(high)
        first = next(iter(self.open.values()), high)
        return min(high, first, *[began for _, began in self._ended])

    def commit(self, high: Offset) -> None:
        """The log is committed up to `high`: ends before it are certain."""
        ended = self._ended
        while ended and ended[0][0] < high:
            ended.popleft()

    def forget(self, producer_id: int) -> None:
        """The partition does not know the producer any more."""
        self.last_ends.pop(producer_id, None)

    # ── saving ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def encode(self) -> bytes:
        """All as int64 numbers: four tables, each behind its number of rows."""
        numbers = array("q", [len(self.open)])
        for row in self.open.items():
            numbers.extend(row)
        numbers.append(len(self._ended))
        for row in self._ended:
            numbers.extend(row)
        numbers.append(len(self.last_ends))
        for producer_id, last in self.last_ends.items():
            numbers.extend((producer_id, *last))
        numbers.append(len(self.aborted))
        for column in self.aborted._columns():
            numbers.extend(column)
        return _big_endian(numbers).tobytes()

    @classmethod
    def decode(cls, data: bytes) -> PartitionTransactions:
        """What `encode` made. Bytes behind it are ignored."""
        numbers, found = array("q"), cls()
        numbers.frombytes(data[: len(data) // 8 * 8])
        rows = iter(_big_endian(numbers))
        found.open = {next(rows): next(rows) for _ in range(next(rows))}
        found._ended = deque((next(rows), next(rows)) for _ in range(next(rows)))
        found.last_ends = {next(rows): LastEnd(next(rows), next(rows)) for _ in range(next(rows))}
        count = next(rows)
        for column in found.aborted._columns():
            column.extend(islice(rows, count))
        return found


def _big_endian(numbers: array[int]) -> array[int]:
    """The numbers with their bytes turned round, where the machine has the other order."""
    if sys.byteorder == "little":
        numbers.byteswap()
    return numbers
