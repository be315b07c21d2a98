"""Finds the batches of aborted transactions in a fetch response."""

from collections import deque
from collections.abc import Mapping, Sequence
from typing import Any

from nebula.records.batch import CONTROL, TRANSACTIONAL, Header
from nebula.records.record import read_records

ABORT = b"\0\0"
"""The type of a control record, in its key after the version: 0 is abort, 1 is commit."""


class AbortedBatches:
    """Identifies the batches of aborted transactions, which lie between a transaction's first offset and
    its abort marker. `aborted` is that list of a fetch response."""

    def __init__(self, aborted: Sequence[Mapping[str, Any]]) -> None:
        self._upcoming = deque(sorted((row["first_offset"], row["producer_id"]) for row in aborted))
        self._open: set[int] = set()

    def covers(self, data: memoryview, at: int, header: Header) -> bool:
        """Whether the batch belongs to an aborted transaction. Must be called for the batches in order."""
        while self._upcoming and self._upcoming[0][0] < header.end_offset:
            self._open.add(self._upcoming.popleft()[1])
        if not header.attributes & TRANSACTIONAL or header.producer_id not in self._open:
            return False
        if header.attributes & CONTROL:
            key = read_records(data, at)[0].key or b""
            if key[2:4] == ABORT:
                self._open.discard(header.producer_id)
        return True
