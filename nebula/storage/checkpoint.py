"""The checkpoint: a durable place up to which recovery believes the log without reading it.

Everything before it was committed, and synced here.
So a batch that fails its checks there is bit rot, never a torn tail (durability rule 4).

A checkpoint has a row for each segment, and is written for each MiB. So that a long log does not write more of
checkpoints than of records, the rows of its older segments stand in a *list*: a file that is written rarely, never
changed, and named after its checksum. A list is durable before a checkpoint names it, and is removed after a checkpoint
that does not name it is durable. So a crash leaves at most a list too many.

The file has a CRC-32C and then JSON: generation, position, the terms and members up to that position, and a row for
each segment (base, end, valid bytes, newest timestamp, and the file position and CRC of its last batch). The rows
move to a list when there would be more than 64. A sixth field then holds the list's CRC, and the range of
its rows that precede the checkpoint's own. A checkpoint is also written on a clean stop if 16 KiB were appended, and
before a truncation below it.
"""

import json
from bisect import bisect_left
from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from operator import attrgetter
from typing import Any, NamedTuple

from crc32c import crc32c

from nebula.model import DecodeError, GroupMembers, Position, Voter
from nebula.records.entries import checked_body, with_checksum
from nebula.storage.disk import Disk
from nebula.storage.layout import LogLayout
from nebula.storage.read_errors import read_small_file
from nebula.storage.segment import LastBatch, Segment

OWN_ROWS = 64
"""The maximum number of rows in the checkpoint itself, 4 kB.
With segments of 8 MiB a new list is due after half a GiB."""
ROWS_PER_CALL = 1000
"""Rows that are encoded in one call, which no other thread can interrupt: three milliseconds."""
_row = attrgetter("base", "end", "size", "newest_ms", "last")


class SegmentList(NamedTuple):
    """A list that is durable."""

    checksum: int
    rows: list[tuple[Any, ...]]


@dataclass(frozen=True, slots=True)
class Checkpoint:
    """The terms, memberships and segments of a log up to `position`. The last segment's row ends there too."""

    generation: int
    position: Position
    terms: tuple[Position, ...]
    configs: tuple[GroupMembers, ...]
    segments: tuple[Segment, ...]
    listed: tuple[int, int, int] | None = None
    """The rows that come before `segments`, if there are any:
    the checksum of their list, and from where to where they stand in it."""

    def encode(self) -> bytes:
        """CRC-32C, then JSON, which an operator can read."""
        fields = [self.generation, self.position, self.terms, self.configs, list(map(_row, self.segments))]
        return with_checksum(json.dumps([*fields, self.listed] if self.listed else fields).encode())

    @classmethod
    def decode(cls, data: bytes) -> Checkpoint:
        """Decode the file's content. :raises DecodeError: it is corrupt."""
        body = checked_body(data, "a checkpoint")
        try:
            generation, position, terms, configs, rows, *listed = json.loads(body)
            return cls(
                generation,
                Position(*position),
                tuple(Position(*row) for row in terms),
                tuple((Position(*p), _voters(v), _voters(n)) for p, v, n in configs),
                _segments(rows),
                *map(tuple, listed),
            )
        except (ValueError, TypeError) as bad:
            raise DecodeError(f"a checkpoint that cannot be decoded: {bad}") from bad

    def whole(self, disk: Disk, layout: LogLayout) -> Checkpoint | None:
        """This checkpoint with the rows of all segments; None if its list is lost or corrupt."""
        if self.listed is None:
            return self
        checksum, first, end = self.listed
        try:
            data = read_small_file(disk, layout.segment_list(checksum))
        except FileNotFoundError:
            return None
        if crc32c(data) != checksum:
            return None
        return replace(self, segments=_segments(json.loads(data)[first:end]) + self.segments, listed=None)

    def writing(self, disk: Disk, layout: LogLayout, known: SegmentList | None) -> Callable[[], SegmentList | None]:
        """Work for any thread, which writes this checkpoint and returns the list that it names.
        `known` is the present one's."""

        def write() -> SegmentList | None:
            rows = [_row(segment) for segment in self.segments]  # no other thread could interrupt `map`
            long = len(rows) > OWN_ROWS
            first, end = _shared(known.rows, rows) if long and known else (0, 0)
            fits = len(rows) - (end - first) <= OWN_ROWS
            named, short = None, self
            if long:
                named = known if known and fits else _write_list(disk, layout, rows[:-1])
                since, until = (first, end) if named is known else (0, len(rows) - 1)
                short = replace(self, segments=self.segments[until - since :], listed=(named.checksum, since, until))
            disk.replace_file(layout.checkpoint, short.encode())
            if named is not known:
                kept = named and layout.segment_list(named.checksum)
                for path in layout.leftovers(disk, ".segments", ".segments.tmp"):
                    if path != kept:
                        disk.unlink(path)
            return named

        return write


def _shared(listed: list[tuple[Any, ...]], rows: list[tuple[Any, ...]]) -> tuple[int, int]:
    """Return the range of `listed` that equals the beginning of `rows`, without their last row. Retention takes rows
    from the front, compaction changes any."""
    first = bisect_left(listed, rows[0][:1])
    count = min(len(listed) - first, len(rows) - 1)
    return (first, first + count) if listed[first : first + count] == rows[:count] else (0, 0)


def _write_list(disk: Disk, layout: LogLayout, rows: list[tuple[Any, ...]]) -> SegmentList:
    parts = (json.dumps(rows[first : first + ROWS_PER_CALL])[1:-1] for first in range(0, len(rows), ROWS_PER_CALL))
    data = f"[{', '.join(parts)}]".encode()
    disk.replace_file(layout.segment_list(crc32c(data)), data)
    return SegmentList(crc32c(data), rows)


def _segments(rows: Iterable[Any]) -> tuple[Segment, ...]:
    return tuple(Segment(Position(*b), Position(*e), size, ms, LastBatch(*last)) for b, e, size, ms, last in rows)


def _voters(rows: list[list[str]]) -> tuple[Voter, ...]:
    return tuple(Voter(*row) for row in rows)
