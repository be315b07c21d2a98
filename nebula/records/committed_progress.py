"""The format in which a consumer group's worker commits which records are finished. Lag and resets read it too.

A worker finishes records out of order, and can commit only the offset of the first unfinished one. If the next reader
repeated all later ones, an old record of a key would be handled after a newer one. So the commit's metadata lists which
of them are unfinished, and the next worker skips the others. Other consumers ignore the metadata, and get
those records again.

The metadata is ``nebula.FORM:OFFSET:SPAN:BASE64``. It is valid only with the committed offset OFFSET, and describes
SPAN offsets from there. The form `bits` has a bit for each offset that is set if its record is unfinished, and `gaps`
has varints with the distances between those records. A worker reads ahead only as far as one of the forms fits into
Kafka's default limit of 4,096 bytes. The remaining space is for `nebula.records.committed_retries`.
"""

import re
from base64 import b64decode, b64encode
from collections.abc import Iterable, Sequence
from contextlib import suppress
from itertools import pairwise
from typing import NamedTuple

from nebula.model import InvalidBatch, Offset
from nebula.records.committed_retries import RETRIES_PREFIX, decode_retries
from nebula.records.record import encode_varint, read_varint

MAX_METADATA_BYTES = 4096
RETRY_GRACE_MS = 60_000
"""The time for a retry to run and be committed. After it, the record counts as late."""


class CommittedProgress(NamedTuple):
    """The summary of a commit from which lag is computed."""

    finished: int
    """The number of finished records after the committed offset."""
    next_due: Offset
    """The first unfinished record that does not wait for a retry."""
    first_retry: Offset | None
    """The first record that waits for a retry."""


def metadata_of(unfinished: Sequence[int], end: int) -> str:
    """Encode a commit's metadata, or return "" if it would be too long.

    `unfinished` has ascending offsets. All other records from the first of them to `end` are finished.
    """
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


def unfinished_of(committed: tuple[Offset, str]) -> tuple[set[int], int]:
    """Decode a commit's metadata into the unfinished offsets and the end of the described range.

    Metadata in another format, or for another offset, describes no records.
    """
    first, metadata = committed[0], committed[1].partition(RETRIES_PREFIX)[0]
    found = re.fullmatch(rf"nebula\.(bits|gaps):{first}:([0-9]{{1,18}}):(.*)", metadata)
    if found is not None:
        with suppress(ValueError, InvalidBatch):
            form, span, encoded = found.groups()
            data, offsets, at = b64decode(encoded, validate=True), [first], 0
            if form == "bits":
                offsets += [first + bit for bit in range(8 * len(data)) if data[bit // 8] >> bit % 8 & 1]
            while form == "gaps" and at < len(data):
                gap, at = read_varint(data, at)
                offsets.append(offsets[-1] + gap)
            return set(offsets), first + int(span)
    return set(), -1


def finished_of(committed: tuple[Offset, str]) -> list[range]:
    """The ascending ranges of offsets after the committed one whose records are finished."""
    unfinished, end = unfinished_of(committed)
    bounds = [*sorted(each for each in unfinished if committed[0] <= each < end), end]
    return [range(earlier + 1, later) for earlier, later in pairwise(bounds) if earlier + 1 < later]


def count_within(ranges: Iterable[range], first: Offset, end: Offset) -> int:
    """The number of offsets in disjoint ranges that are at least `first` and below `end`."""
    return sum(max(0, min(each.stop, end) - max(each.start, first)) for each in ranges)


def progress_of(committed: tuple[Offset, str], start: Offset, end: Offset, now_ms: int) -> CommittedProgress:
    """Evaluate a commit for a log that has the offsets from `start` to before `end`."""
    first, finished = max(committed[0], start), finished_of(committed)
    retries = decode_retries(*committed)
    waiting = [each.offset for each in retries if first <= each.offset < end and each.due_ms + RETRY_GRACE_MS > now_ms]
    next_due = first
    for each in sorted([*finished, *(range(at, at + 1) for at in waiting)], key=lambda each: each.start):
        if next_due in each:
            next_due = each.stop
    return CommittedProgress(
        count_within(finished, first, end), min(next_due, max(first, end)), min(waiting, default=None)
    )
