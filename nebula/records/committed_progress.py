"""The format in which a consumer group's worker commits which records are finished. Lag and resets read it too.

A worker finishes records out of order, and can commit only the offset of the first unfinished one. If the next reader
repeated all later ones, an old record of a key would be handled after a newer one. So the commit's metadata lists which
of them are unfinished, and the next worker skips the others. Other consumers ignore the metadata, and get
those records again.

The metadata is ``nebula.FORM:OFFSET:SPAN:BASE64``. It is valid only with the committed offset OFFSET, and describes
SPAN offsets from there. The form `bits` has a bit for each offset that is set if its record is unfinished, and `gaps`
has varints with the distances between those records. A worker reads ahead only as far as one of the forms fits into
Kafka's default limit of 4,096 bytes. The remaining space is for `nebula.records.committed_retries`.

A key that waits has a *position* instead: its records from that offset on are unfinished. Such a commit begins with
``nebula.keys:OFFSET:DISTANCE:BASE64:``, and continues with the metadata that the other keys alone would commit, for the
offset OFFSET + DISTANCE. BASE64 has, for each key, its digest, a varint with the distance from the previous position,
and one with the number of its unfinished records. Version 0.8.0 does not know this form, so it repeats all records from
OFFSET on, as other consumers do.
"""

import re
from base64 import b64decode, b64encode
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from hashlib import blake2b
from itertools import pairwise
from typing import NamedTuple

from nebula.errors.words import format_count
from nebula.model import InvalidBatch, Offset
from nebula.records.committed_retries import (
    NO_CAUSE,
    RETRIES_PREFIX,
    CommittedRetry,
    WaitCause,
    decode_cause,
    decode_retries,
    encode_retries,
)
from nebula.records.record import encode_varint, read_varint

MAX_METADATA_BYTES = 4096
RETRY_GRACE_MS = 60_000
"""The time for a retry to run and be committed. After it, the record counts as late."""
MAX_WAITING_KEYS = 200
"""The keys of a partition that can have positions. They leave about a third of the metadata for the rest."""
DIGEST_BYTES = 6
_KEYS = re.compile(r"nebula\.keys:([0-9]{1,19}):([0-9]{1,18}):([^:]*):(.*)")


def key_digest(key: bytes) -> bytes:
    """The name of a key in a commit. It has a fixed size, and keeps record data out of the group's offsets."""
    return blake2b(key, digest_size=DIGEST_BYTES).digest()


class KeyPosition(NamedTuple):
    """The progress of a waiting key."""

    offset: Offset
    """The key's records from this offset on are unfinished."""
    records: int
    """The number of these records before the commit's `end`, or more."""


class WorkerCommit(NamedTuple):
    """All that a commit says about a partition."""

    listed: Sequence[Offset]
    """The ascending offsets of unfinished records."""
    end: Offset
    """All records from this offset on are unfinished. Earlier ones are finished, unless `listed` or `keys` has them."""
    keys: Mapping[bytes, KeyPosition]
    """The waiting keys, by their digests."""
    retries: Sequence[CommittedRetry]

    @classmethod
    def decode(cls, committed: tuple[Offset, str]) -> WorkerCommit:
        """Decode a commit. Metadata in another format, or for another offset, describes no records."""
        keys, others = _split_keys(committed)
        listed, end = unfinished_of(others)
        return cls(sorted(listed), max(others[0], end), keys, decode_retries(*committed))

    def encode(self, cause: WaitCause = NO_CAUSE) -> tuple[Offset, str]:
        """The offset and the metadata to commit. Whatever does not fit counts as unfinished."""
        start, others = self.start, metadata_of(self.listed, self.end) if self.listed else ""
        keys = {digest: each for digest, each in self.keys.items() if each.offset < (self.end if others else start)}
        offset = min([start, *(each.offset for each in keys.values())])
        metadata = _encode_keys(keys, offset, start) + others
        if len(metadata) > MAX_METADATA_BYTES:
            return self._replace(listed=(), end=start if others else offset).encode(cause)
        return offset, metadata + encode_retries(offset, self.retries, MAX_METADATA_BYTES - len(metadata), cause)

    @property
    def start(self) -> Offset:
        """The first unfinished record, apart from those of waiting keys."""
        return self.listed[0] if self.listed else self.end

    def finished(self, first: Offset) -> list[range]:
        """The ascending ranges from `first` on whose records are finished, apart from those of waiting keys."""
        bounds = [first - 1, *(each for each in self.listed if first <= each < self.end), self.end]
        return [range(earlier + 1, later) for earlier, later in pairwise(bounds) if earlier + 1 < later]

    def is_waiting(self, offset: Offset, key: bytes | None) -> bool:
        """Whether the position of its key covers a record."""
        position = None if key is None else self.keys.get(key_digest(key))
        return position is not None and offset >= position.offset

    def from_offset(self, first: Offset) -> WorkerCommit:
        """The commit in which all records before an offset are finished."""
        end = max(first, self.end)
        keys = {
            digest: each if each.offset >= first else KeyPosition(first, min(each.records, end - first))
            for digest, each in self.keys.items()
        }
        retries = [each for each in self.retries if each.offset >= first]
        return WorkerCommit([each for each in self.listed if each >= first], end, keys, retries)


def commit_before(committed: tuple[Offset, str], end: Offset) -> tuple[Offset, str]:
    """The commit for a copy of the log that ends at `end`, and will have other records from there on."""
    found = WorkerCommit.decode(committed)
    if committed[0] > end or (found.end <= end and all(each.offset < end for each in found.retries)):
        return min(committed[0], end), committed[1]
    listed, retries = [each for each in found.listed if each < end], [at for at in found.retries if at.offset < end]
    return WorkerCommit(listed, min(end, found.end), found.keys, retries).encode()


def _encode_keys(keys: Mapping[bytes, KeyPosition], offset: Offset, start: Offset) -> str:
    data, previous = bytearray(), offset
    for position, digest in sorted((each, digest) for digest, each in keys.items()):
        data += digest + encode_varint(position.offset - previous) + encode_varint(position.records)
        previous = position.offset
    return f"nebula.keys:{offset}:{start - offset}:{b64encode(data).decode()}:" if keys else ""


def _split_keys(committed: tuple[Offset, str]) -> tuple[dict[bytes, KeyPosition], tuple[Offset, str]]:
    """The positions in a commit, and the commit of the other keys."""
    if (found := _KEYS.fullmatch(committed[1])) is not None and int(found[1]) == committed[0]:
        with suppress(ValueError, InvalidBatch):
            data, keys, offset, at = b64decode(found[3], validate=True), {}, committed[0], 0
            while at < len(data):
                digest = data[at : at + DIGEST_BYTES]
                distance, at = read_varint(data, at + DIGEST_BYTES)
                records, at = read_varint(data, at)
                offset += max(0, distance)
                keys[digest] = KeyPosition(offset, max(0, records))
            return keys, (committed[0] + int(found[2]), found[4])
    return {}, committed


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


def count_within(ranges: Iterable[range], first: Offset, end: Offset) -> int:
    """The number of offsets in disjoint ranges that are at least `first` and below `end`."""
    return sum(max(0, min(each.stop, end) - max(each.start, first)) for each in ranges)


def describe_waiting(committed: tuple[Offset, str]) -> str:
    """Tell operators which keys of a partition wait, and why; empty if the commit does not say."""
    keys, cause, parts = WorkerCommit.decode(committed).keys, decode_cause(committed[1]), []
    if keys:
        records = format_count(sum(each.records for each in keys.values()), "record")
        parts.append(f"{format_count(len(keys), 'key')} with {records} {'waits' if len(keys) == 1 else 'wait'}")
    if cause.error:
        parts.append(f"the first failed record raises {cause.error}")
    if cause.is_stopped:
        bound = f"its {MAX_WAITING_KEYS} positions for keys and " * (len(keys) >= MAX_WAITING_KEYS)
        parts.append(f"the worker has filled {bound}its buffer or its commit, and reads no further")
    return "; ".join(parts)


def progress_of(committed: tuple[Offset, str], start: Offset, end: Offset, now_ms: int) -> CommittedProgress:
    """Evaluate a commit for a log that has the offsets from `start` to before `end`."""
    found = WorkerCommit.decode(committed)
    first, finished = max(committed[0], start), found.finished(committed[0])
    waiting = {at.offset for at in found.retries if first <= at.offset < end and at.due_ms + RETRY_GRACE_MS > now_ms}
    next_due = first
    for each in sorted([*finished, *(range(at, at + 1) for at in waiting)], key=lambda each: each.start):
        if next_due in each:
            next_due = max(next_due, each.stop)
    for offset, records in found.keys.values():  # the next record of a key is somewhere behind the one that it retries
        if offset not in waiting or records > 1:
            next_due = min(next_due, max(first, offset + (offset in waiting)))
    held = sum(each.records for each in found.keys.values())
    return CommittedProgress(
        max(0, count_within(finished, first, end) - held), min(next_due, max(first, end)), min(waiting, default=None)
    )
