"""A worker's finished records in one partition, and the commit that passes them to the partition's next reader.

`nebula.records.committed_progress` defines the commit's metadata.
"""

from collections import deque

from nebula.client.core.consuming.positions import ReadPosition
from nebula.client.core.membership.commits import CommittedOffset
from nebula.client.core.records.building import Message
from nebula.records.committed_progress import MAX_METADATA_BYTES, metadata_of, unfinished_of
from nebula.records.committed_retries import decode_retries, encode_retries

MAX_BITS = 20_000
"""The offsets that the form `bits` can describe."""
MAX_GAPS = 700
"""The unfinished records that the form `gaps` can list, at four bytes each."""


class HandledOffsets:
    """A worker's progress in one partition, from its assignment or a seek on."""

    def __init__(self, position: ReadPosition, committed: CommittedOffset | None) -> None:
        self.position = position
        self.token = position.token
        self.committed = committed
        """The group's commit, as far as this member knows."""
        self.fetched: deque[Message] = deque()
        """Records that were taken from the position, and are not in the backlog yet."""
        self.unfinished: dict[int, int] = {}
        """The size of each record in the backlog, by ascending offset."""
        self.nbytes = 0
        self._finished_end = -1
        """The offset after the latest finished record."""
        self._inherited, self._inherited_end = (set(), -1) if committed is None else unfinished_of(committed)
        """The records before this end that the previous reader has not finished."""
        self.retries = {each.offset: each for each in decode_retries(*committed)} if committed else {}
        """The next attempts of failed records, by offset. Those of finished records are dropped at the next commit."""

    def admit(self, max_records: int, max_bytes: int) -> list[Message]:
        """Mark fetched records as unfinished and return them, as long as the backlog stays within these limits and a
        commit can describe it.
        """
        fetched, unfinished, admitted = self.fetched, self.unfinished, []
        first = next(iter(unfinished), fetched[0].offset if fetched else 0)
        while fetched and len(unfinished) < max_records and self.nbytes < max_bytes:
            offset = fetched[0].offset
            if offset >= self._inherited_end and offset - first >= MAX_BITS and len(unfinished) >= MAX_GAPS:
                break
            record = fetched.popleft()
            if offset >= self._inherited_end or offset in self._inherited:
                unfinished[offset] = size = len(record.value or b"") + len(record.key or b"")
                self.nbytes += size
                admitted.append(record)
        return admitted

    def finish(self, offset: int) -> None:
        self.nbytes -= self.unfinished.pop(offset)
        if offset >= self._finished_end:
            self._finished_end = offset + 1

    def to_commit(self) -> CommittedOffset | None:
        """The commit that describes this progress; None while the start is unknown."""
        next_offset = self.fetched[0].offset if self.fetched else self.position.handed
        if next_offset < 0:
            return None
        unfinished = [*self.unfinished, *sorted(each for each in self._inherited if each >= next_offset)]
        if unfinished:
            offset, metadata = unfinished[0], metadata_of(unfinished, max(self._finished_end, self._inherited_end))
        else:
            offset, metadata = max(next_offset, self._inherited_end), ""
        self.retries = {at: each for at, each in self.retries.items() if at in self.unfinished or at >= next_offset}
        retries = encode_retries(offset, sorted(self.retries.values()), MAX_METADATA_BYTES - len(metadata))
        return CommittedOffset(offset, metadata + retries)
