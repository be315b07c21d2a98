"""Which records of a partition a worker has finished, and the commit that tells the partition's next reader.

A worker finishes records out of order, and can commit only the offset of the first unfinished one. If the next reader
repeated all later ones, an old record of a key would be handled after a newer one. So the commit's metadata lists which
of them are unfinished, and the next worker skips the others. Other consumers ignore the metadata, and get
those records again.

The metadata is ``nebula.FORM:OFFSET:SPAN:BASE64``. It is valid only with the committed offset OFFSET, and describes
SPAN offsets from there. The form `bits` has a bit for each offset that is set if its record is unfinished, and `gaps`
has varints with the distances between those records. A worker reads ahead only as far as one of the forms fits into
Kafka's default limit of 4,096 bytes. The remaining space is for `nebula.records.committed_retries`.
"""

from __future__ import annotations

import re
from base64 import b64decode, b64encode
from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from itertools import pairwise

from nebula.client.core.consuming.positions import ReadPosition
from nebula.client.core.membership.commits import CommittedOffset
from nebula.client.core.records.building import Message
from nebula.model import InvalidBatch
from nebula.records.committed_retries import RETRIES_PREFIX, decode_retries, encode_retries
from nebula.records.record import encode_varint, read_varint

MAX_BITS = 20_000
"""The offsets that the form `bits` can describe."""
MAX_GAPS = 700
"""The unfinished records that the form `gaps` can list, at four bytes each."""
MAX_METADATA_BYTES = 4096


def metadata_of(unfinished: Sequence[int], end: int) -> str:
    """Metadata which says that all other records from the first of these ascending offsets to `end` are finished."""
    first, listed = unfinished[0], [each for each in unfinished if each < end]
    if not listed:
        return ""
    form, data = "gaps", b"".join(encode_varint(later - earlier) for earlier, later in pairwise(listed))
    if len(data) > (size := (listed[-1] - first) // 8 + 1):
        bits = bytearray(size)
        for each in listed:
            bits[(each - first) // 8] |= 1 << (each - first) % 8
        form, data = "bits", bytes(bits)
    text = f"nebula.{form}:{first}:{end - first}:{b64encode(data).decode()}"
    return text if len(text) <= MAX_METADATA_BYTES else ""


def unfinished_of(committed: CommittedOffset) -> tuple[set[int], int]:
    """The inverse of `metadata_of`. Any other metadata, and metadata for another offset, describes no records."""
    first, metadata = committed.offset, committed.metadata.partition(RETRIES_PREFIX)[0]
    found = re.fullmatch(rf"nebula\.(bits|gaps):{first}:([0-9]{{1,18}}):(.*)", metadata)
    if found is not None:
        with suppress(ValueError, InvalidBatch):
            data, offsets, at = b64decode(found[3], validate=True), [first], 0
            if found[1] == "bits":
                offsets += [first + bit for bit in range(8 * len(data)) if data[bit // 8] >> bit % 8 & 1]
            while found[1] == "gaps" and at < len(data):
                gap, at = read_varint(data, at)
                offsets.append(offsets[-1] + gap)
            return set(offsets), first + int(found[2])
    return set(), -1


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
        """Count fetched records as unfinished and return them,
        while the backlog is within these limits and a commit can describe it."""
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
        following = self.fetched[0].offset if self.fetched else self.position.handed
        if following < 0:
            return None
        unfinished = [*self.unfinished, *sorted(each for each in self._inherited if each >= following)]
        if unfinished:
            offset, metadata = unfinished[0], metadata_of(unfinished, max(self._finished_end, self._inherited_end))
        else:
            offset, metadata = max(following, self._inherited_end), ""
        self.retries = {at: each for at, each in self.retries.items() if at in self.unfinished or at >= following}
        retries = encode_retries(offset, sorted(self.retries.values()), MAX_METADATA_BYTES - len(metadata))
        return CommittedOffset(offset, metadata + retries)
