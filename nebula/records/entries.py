"""The entries of a log as Raft and storage see it, and the start record, which replaces deleted entries."""

import base64
import json
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from crc32c import crc32c

from nebula.model import Buffer, DecodeError, Offset, Position, Term, Voter
from nebula.native import follow
from nebula.records.batch import HEADER_SIZE

DATA, TERM_MARKER, VOTERS, TRANSACTION_END = 0, 1, 2, 3
MARKED_EVERY = 16 << 10
"""The distance in bytes between the indexed batches of an entry."""


class Followed(NamedTuple):
    """The result of scanning an entry's batches (`nebula.native`)."""

    newest_ms: int
    """The batches' largest timestamp; -1 if they have none."""
    last: int
    """The index of the last batch in the entry's bytes."""
    batches: int
    """The number of batches."""
    numbered: int
    """The number of batches from idempotent producers."""
    marks: Sequence[tuple[int, Offset, int]]
    """A sparse index of the batches, `MARKED_EVERY` bytes apart: (byte index, offset, largest earlier timestamp)."""


class Entry(NamedTuple):
    """The unit that is written, sent and committed: one batch, or data batches of one term that arrived together."""

    end: Position
    """The position right after the entry."""
    data: Buffer
    """The entry's stored bytes, with their offset and term."""
    kind: int
    """DATA, TERM_MARKER, VOTERS (a membership change) or TRANSACTION_END."""
    followed: Followed | None = None
    """The result of scanning the batches; None for a single batch that was not scanned."""

    @property
    def changes_members(self) -> bool:
        """Whether this is a membership change, or a term marker that carries one as its only record."""
        return self.kind == VOTERS or (self.kind == TERM_MARKER and len(self.data) > HEADER_SIZE)


class Run(NamedTuple):
    """Consecutive whole batches."""

    chunks: tuple[Buffer, ...]
    end: Position
    size: int


def follow_entry(data: Buffer, position: Position) -> tuple[Entry | None, int]:
    """Join the leading batches of `data` that continue a log at `position`, in the same term, into one entry.

    Return the entry and its size in bytes. The entry is None if the first batch does not continue the log, or has no
    records.
    """
    size, offset, newest, last, count, numbered, marks = follow(data, position.offset, position.term, MARKED_EVERY)
    if not count:
        return None, 0
    taken = data if size == len(data) else memoryview(data)[:size]
    return Entry(Position(position.term, offset), taken, DATA, Followed(newest, last, count, numbered, marks)), size


def with_checksum(body: bytes) -> bytes:
    """Prefix `body` with its CRC-32C: the format of a start record, and of the small files beside a log."""
    return crc32c(body).to_bytes(4, "big") + body


def checked_body(data: Buffer, what: str) -> bytes:
    """Verify `with_checksum` bytes and return the body.

    :raises DecodeError: they are corrupt; the message calls them `what`.
    """
    body = bytes(data[4:])
    if len(data) < 4 or int.from_bytes(data[:4], "big") != crc32c(body):
        raise DecodeError(f"{what} with a wrong checksum")
    return body


@dataclass(frozen=True, slots=True)
class StartRecord:
    """The start record: what is still needed of the deleted part before a log's start (position rule 4).

    It is durable before anything in front of `position` is deleted,
    and is sent to a follower whose log ends before that.
    """

    position: Position
    terms: tuple[tuple[Term, Offset], ...]
    """(term, first offset of the term) up to the start, oldest first."""
    voters: tuple[Voter, ...]
    learners: tuple[Voter, ...]
    producers: bytes
    snapshot: bytes
    visible: Offset = -1
    """First offset that a consumer may read. It can be after `position`, because only whole segments are deleted."""
    tiered: bool = False
    """Whether `visible` is before `position`, because the records in between are in tiered storage."""
    cold_newest_ms: int | None = None
    """With `tiered`: no record before `position` has a larger timestamp.
    None if that is unknown, as it is below level 6."""

    @property
    def log_start(self) -> Offset:
        """The log's start as clients see it."""
        return self.visible if self.tiered else max(self.position.offset, self.visible)

    def encode(self) -> bytes:
        """CRC-32C, then JSON: it is rarely written, and an operator can read it."""
        body = json.dumps(
            {
                "position": self.position,
                "terms": self.terms,
                "voters": self.voters,
                "learners": self.learners,
                "producers": base64.b64encode(self.producers).decode(),
                "snapshot": "",
                "visible": self.visible,
            }
            | ({"tiered": True} if self.tiered else {})
            | ({"cold_newest_ms": self.cold_newest_ms} if self.cold_newest_ms is not None else {})
        ).encode()
        at = body.rindex(b'""') + 1  # JSON would look for characters to escape in megabytes that have none
        return with_checksum(b"".join((body[:at], base64.b64encode(self.snapshot), body[at:])))

    @classmethod
    def decode(cls, data: Buffer) -> StartRecord:
        """Decode a start record. :raises DecodeError: it is corrupt."""
        body = checked_body(data, "a start record")
        try:
            raw: dict[str, Any] = json.loads(body)
            return cls(
                Position(*raw["position"]),
                tuple((int(term), int(offset)) for term, offset in raw["terms"]),
                tuple(Voter(*voter) for voter in raw["voters"]),
                tuple(Voter(*voter) for voter in raw["learners"]),
                base64.b64decode(raw["producers"]),
                base64.b64decode(raw["snapshot"]),
                int(raw.get("visible", -1)),
                bool(raw.get("tiered")),
                int(raw["cold_newest_ms"]) if "cold_newest_ms" in raw else None,
            )
        except (ValueError, KeyError, TypeError) as error:
            raise DecodeError(f"a start record that cannot be decoded: {error}") from error
