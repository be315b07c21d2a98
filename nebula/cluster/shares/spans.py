"""The delivery states of records, and the ranges of offsets in which a share partition tracks them."""

from collections.abc import Iterable, Iterator
from enum import IntEnum
from typing import NamedTuple

from nebula.model import Offset


class RecordState(IntEnum):
    """A record's delivery state. The values are stored in the log."""

    AVAILABLE = 0
    ACQUIRED = 1
    """Locked by a member. This state is never stored."""
    ACKNOWLEDGED = 2
    ARCHIVING = 3
    """Rejected, or at the delivery count limit. The record's dead letter is not written yet."""
    ARCHIVED = 4
    """Never delivered again, although no member has accepted it. Offsets without a record have this state too."""
    PASSED = 5
    """Waiting or complete, as the position of the record's key says. This state is Nebula's own; see `positions`."""

    @property
    def is_terminal(self) -> bool:
        """Whether the state is final."""
        return self in (RecordState.ACKNOWLEDGED, RecordState.ARCHIVED)


AVAILABLE, ACQUIRED, ACKNOWLEDGED, ARCHIVING, ARCHIVED, PASSED = RecordState
"""Module-level aliases for the loops over thousands of spans per acknowledgement,
where attribute lookups would dominate."""
GIVEN_UP_STATES = (ARCHIVING, ARCHIVED)
TERMINAL_STATES = (ACKNOWLEDGED, ARCHIVED)
UNBOUNDED: Offset = 1 << 63


class RecordSpan(NamedTuple):
    """Adjacent records in the same state, from `first` to before `end`."""

    first: Offset
    end: Offset
    state: RecordState
    delivery_count: int = 0
    """The number of deliveries. In a terminal state, 0 means that the records do not count as in flight."""
    member: str = ""
    """The member that holds the records while they are acquired; empty after `SharePartition.disown`."""
    until: float = 0.0
    """The time at which the member's lock expires or, for records released with a delay,
    at which they become available."""

    def part(self, first: Offset, end: Offset) -> RecordSpan:
        """The part of the span between two offsets."""
        return RecordSpan(max(first, self.first), min(end, self.end), *self[2:])

    @property
    def size(self) -> int:
        return self.end - self.first

    @property
    def has_no_holder(self) -> bool:
        """Whether the records are unfinished or may be, and no member has them."""
        return self.state in (AVAILABLE, PASSED) or (self.state is ACQUIRED and not self.member)

    @property
    def delayed(self) -> bool:
        """Whether the records were released with a delay that has not ended."""
        return self.until > 0 and self.state is RecordState.AVAILABLE


class OffsetRange(NamedTuple):
    """The offsets from `first` to before `end`."""

    first: Offset
    end: Offset


class Acquired(NamedTuple):
    """Records that a member has just acquired, from `first` to before `end`."""

    first: Offset
    end: Offset
    delivery_count: int


class StoredSpan(NamedTuple):
    """A span in its persistent form, which Kafka calls a state batch."""

    first: Offset
    end: Offset
    state: int
    delivery_count: int
    due_ms: int = 0
    """The end of the records' delay, in milliseconds since 1970; 0 if they have none."""


def merge_adjacent(spans: Iterable[RecordSpan]) -> Iterator[RecordSpan]:
    """Merge adjacent spans that differ only in their offsets."""
    last: RecordSpan | None = None
    for span in spans:
        if last is not None and last.end == span.first and last[2:] == span[2:]:
            last = RecordSpan(last.first, *span[1:])
        else:
            if last is not None:
                yield last
            last = span
    if last is not None:
        yield last


class DeliveryRange(NamedTuple):
    """The records that one response may deliver to a member: the available ones from `first` to before `end`."""

    first: Offset
    end: Offset = UNBOUNDED
    suspect: bool = False
    """Whether the records have failed repeatedly, so that few others are delivered with them."""
    last_attempt: bool = False
    """Whether this is a single record that is abandoned if it fails again. It must be delivered alone."""
    halvings: int = 0
    """The number of times that the batch size is halved, for suspect records before their last delivery."""
    last_attempt_at: Offset = UNBOUNDED
    """The next offset that is on its last attempt, and so must not be delivered with these records."""

    def within(self, batch_end: Offset, count: int) -> tuple[Offset, int]:
        """The range's end and its maximum number of records, if it begins in a batch of `count` records.

        A few suspect records in a large batch are delivered with others of that batch, as in Kafka.
        """
        max_records = count >> self.halvings if self.halvings else 0
        if max_records > self.end - self.first:
            return min(batch_end, self.last_attempt_at), max_records
        return self.end, UNBOUNDED
