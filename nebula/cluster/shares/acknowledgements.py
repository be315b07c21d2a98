"""The acknowledgements that members send, and the outcomes that metrics count."""

from collections.abc import Sequence
from enum import IntEnum, StrEnum
from itertools import groupby
from typing import NamedTuple

from nebula.model import Offset

MAX_DELAY_MS = 24 * 3_600_000
"""The longest delay with which a record may be released."""


class AcknowledgeType(IntEnum):
    """A member's acknowledgement type for a record."""

    GAP = 0
    """There is no record at this offset."""
    ACCEPT = 1
    RELEASE = 2
    """Make the record available for redelivery."""
    REJECT = 3
    """Never deliver the record again."""
    RENEW = 4
    """The member needs more time."""


class AcknowledgementBatch(NamedTuple):
    """A member's acknowledgements of the records from `first` to `last`, inclusive."""

    first: Offset
    last: Offset
    types: Sequence[int]
    """The `AcknowledgeType` values: one for all records, or one for each."""
    delay_ms: int = 0
    """The time for which released records are withheld from all members."""
    not_started: bool = False
    """Whether the member has not looked at the records that it releases. This delivery then does not count."""
    interrupted: bool = False
    """Whether an orderly stop has interrupted records that had started. It is used with `not_started`."""
    lock_lost: bool = False
    """Whether the member accepts these records although it may have lost their locks."""

    def runs(self) -> list[tuple[int, int]]:
        """The type and the length of each run of records that have the same type."""
        if len(self.types) == 1:
            return [(self.types[0], self.last + 1 - self.first)]
        return [(kind, len(list(run))) for kind, run in groupby(self.types)]


class ShareOutcome(StrEnum):
    """The outcomes of a share group's records, as counted in metrics."""

    ACQUIRED = "acquired"
    """Delivered to a member."""
    ACCEPTED = "accepted"
    RELEASED = "released"
    """Released by the member, or because it left."""
    REJECTED = "rejected"
    RENEWED = "renewed"
    EXPIRED = "expired"
    """The acquisition lock expired before the member acknowledged them."""
    GIVEN_UP = "given_up"
    """Rejected, or at the delivery count limit."""


OUTCOMES = {
    AcknowledgeType.ACCEPT: ShareOutcome.ACCEPTED, AcknowledgeType.RELEASE: ShareOutcome.RELEASED,
    AcknowledgeType.REJECT: ShareOutcome.REJECTED,
    AcknowledgeType.RENEW: ShareOutcome.RENEWED,
}  # fmt: skip
