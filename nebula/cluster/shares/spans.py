"""Spans: records that lie side by side and are in the same state."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from enum import IntEnum, StrEnum
from typing import NamedTuple

from nebula.model import Offset


class RecordState(IntEnum):
    """What has become of a record. The numbers stand in the log."""

    AVAILABLE = 0
    ACQUIRED = 1
    """Out to a member. This is never stored."""
    ACKNOWLEDGED = 2
    ARCHIVING = 3
    """Given up. Its dead letter is yet to be written."""
    ARCHIVED = 4
    """Given up, or no record at all."""

    @property
    def settled(self) -> bool:
        """Is nothing more to be done for it?"""
        return self in (RecordState.ACKNOWLEDGED, RecordState.ARCHIVED)


class Answer(IntEnum):
    """What a member says of a record."""

    GAP = 0
    """There is no record at this offset."""
    ACCEPT = 1
    RELEASE = 2
    """Somebody else shall have it."""
    REJECT = 3
    """Nobody can do anything with it."""
    RENEW = 4
    """It needs more time."""


class ShareOutcome(StrEnum):
    """What happens to records of a share group, as metrics count it."""

    ACQUIRED = "acquired"
    """Given to a member."""
    ACCEPTED = "accepted"
    RELEASED = "released"
    """By their member, or because it has gone."""
    REJECTED = "rejected"
    RENEWED = "renewed"
    EXPIRED = "expired"
    """Their member did not answer in time."""
    GIVEN_UP = "given_up"
    """Rejected, or given out as often as they may be."""


OUTCOMES = {
    Answer.ACCEPT: ShareOutcome.ACCEPTED, Answer.RELEASE: ShareOutcome.RELEASED, Answer.REJECT: ShareOutcome.REJECTED,
    Answer.RENEW: ShareOutcome.RENEWED,
}  # fmt: skip


class RecordSpan(NamedTuple):
    """Records from `first` to before `end`."""

    first: Offset
    end: Offset
    state: RecordState
    deliveries: int = 0
    """How often they were given out. Settled with 0: they do not count against the limit of records that are out."""
    member: str = ""
    """Who has them, while they are out."""
    until: float = 0.0
    """When they are taken from that member. Of those that were given back with a delay: when they may be given out again."""

    def part(self, first: Offset, end: Offset) -> RecordSpan:
        """What lies between two offsets."""
        return self._replace(first=max(first, self.first), end=min(end, self.end))

    @property
    def size(self) -> int:
        return self.end - self.first

    @property
    def delayed(self) -> bool:
        """Were they given back with a delay that is not over?"""
        return self.until > 0 and self.state is RecordState.AVAILABLE


class OffsetRange(NamedTuple):
    """The offsets from `first` to before `end`."""

    first: Offset
    end: Offset


class Acquired(NamedTuple):
    """Records that were just given out, from `first` to before `end`."""

    first: Offset
    end: Offset
    deliveries: int


class StoredSpan(NamedTuple):
    """A span as it is stored."""

    first: Offset
    end: Offset
    state: int
    deliveries: int
    due_ms: int = 0
    """When their delay is over, in milliseconds since 1970; 0 if they have none."""


def joined(spans: Iterable[RecordSpan]) -> Iterator[RecordSpan]:
    """The same spans, as few as possible."""
    last: RecordSpan | None = None
    for span in spans:
        if last is not None and last.end == span.first and last[2:] == span[2:]:
            last = last._replace(end=span.end)
        else:
            if last is not None:
                yield last
            last = span
    if last is not None:
        yield last
