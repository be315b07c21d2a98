"""Compaction of the transactions in a pass's segments, all of which have ended.

1. The records of aborted transactions go.
2. The end of a transaction stays as long as one of its records. After that it stays for `delete.retention.ms`,
   like a tombstone: a reader that has just got some of the records still finds out how it ended.
3. Then it goes, unless a replica may read the log from a place where the transaction was open:
   it would wait for the end forever.
4. The end of an aborted transaction stays at least as long as fetch responses list that transaction:
   readers skip all that its producer has written up to there.
"""

from bisect import bisect_right
from collections.abc import Collection, Iterable

from nebula.model import Offset
from nebula.records.batch import HORIZON, Header
from nebula.records.compaction import with_delete_horizon


class EndedTransactions:
    """Decides which transactional batches to keep. It must be given a log's batches in order."""

    def __init__(
        self, aborted: Iterable[tuple[int, Offset, Offset]] = (), kept: Collection[int] = (), settled: Offset = 0
    ) -> None:
        """
        :param aborted: producer id, first offset and end of each aborted transaction.
        :param kept: producers whose ends stay, because the log's start record has their transactions open.
        :param settled: ends from this offset on stay: a snapshot or another replica may have the transaction open,
            or readers hear of it.
        """
        self._firsts: dict[int, list[Offset]] = {}
        self._ends: dict[int, list[Offset]] = {}
        for producer_id, first, end in aborted:
            self._firsts.setdefault(producer_id, []).append(first)
            self._ends.setdefault(producer_id, []).append(end)
        self._kept = kept
        self._settled = settled
        self._alive: set[int] = set()
        """Producers whose present transaction has records left."""

    def is_aborted(self, header: Header) -> bool:
        """Whether the records of this batch belong to an aborted transaction."""
        firsts = self._firsts.get(header.producer_id)
        if firsts is None or not header.is_transactional:
            return False
        number = bisect_right(firsts, header.base_offset) - 1
        return number >= 0 and header.base_offset < self._ends[header.producer_id][number]

    def stays(self, header: Header) -> None:
        """A batch keeps records."""
        if header.is_transactional:
            self._alive.add(header.producer_id)

    def rewritten(
        self, batch: memoryview, header: Header, *, needed: bool, now_ms: int, delete_after_ms: int
    ) -> memoryview | bytes | None:
        """Return the replacement of a transaction marker: itself, itself with a delete horizon, or None.

        :param needed: the marker holds its producer's current epoch.
        """
        number = header.producer_id
        if needed or number in self._alive:
            self._alive.discard(number)
            return batch
        if not header.attributes & HORIZON:
            return with_delete_horizon(batch, header, now_ms + delete_after_ms)
        may_go = header.base_offset < self._settled and number not in self._kept
        return None if may_go and header.base_timestamp <= now_ms else batch
