"""The settings of a share group."""

import re
from typing import NamedTuple

from nebula.wire.queue_restrictions import QueueRestrictions

MAX_WORKER_LOCKS = 20_000
"""The records that workers may hold beyond the default limit of locks. Each can add two spans to the stored state."""
LATEST, EARLIEST, BY_DURATION = "latest", "earliest", "by_duration:"
READ_COMMITTED = "read_committed"
_DURATION = re.compile(r"P(?:(\d+)D)?(?:T(?=\d)(?:(\d+)H)?(?:(\d+)M)?(?:(\d+)(?:\.(\d{1,3})\d*)?S)?)?", re.IGNORECASE)
"""An ISO 8601 duration as Java parses it, without signs."""


def duration_ms(text: str) -> int:
    """Convert an ISO 8601 duration, such as ``PT12H``, to milliseconds. :raises ValueError: the text is invalid."""
    found = _DURATION.fullmatch(text)
    if found is None or not any(found.groups()):
        raise ValueError(f"{text!r} is not a duration such as PT30M, PT12H or P7D")
    days, hours, minutes, seconds, fraction = found.groups()
    whole = ((int(days or 0) * 24 + int(hours or 0)) * 60 + int(minutes or 0)) * 60 + int(seconds or 0)
    return whole * 1000 + int((fraction or "").ljust(3, "0"))


class ShareSettings(NamedTuple):
    """The parsed configs of one share group."""

    lock_s: float = 30.0
    """share.record.lock.duration.ms: how long a member may take for a record."""
    delivery_count_limit: int = 5
    """share.delivery.count.limit: the number of failed deliveries after which a record is archived."""
    max_record_locks: int = 2_000
    """share.partition.max.record.locks: the maximum number of in-flight records in one partition."""
    auto_offset_reset: str = LATEST
    """share.auto.offset.reset: where a group without a state begins:
    `latest`, `earliest`, or `by_duration:` and an ISO 8601 duration."""
    isolation: str = READ_COMMITTED
    """share.isolation.level"""
    renew_enabled: bool = True
    """share.renew.acknowledge.enable: whether members may renew their locks."""
    dead_letter_topic: str = ""
    """errors.deadletterqueue.topic.name: the dead letter topic; empty for none."""
    dead_letter_copies_record: bool | None = None
    """errors.deadletterqueue.copy.record.enable: whether a dead letter has the record's key, value and headers.
    None if that is not set: it has them, for those who may read the record."""
    extra_worker_locks: int = MAX_WORKER_LOCKS
    """The records that workers may hold beyond `max_record_locks`; none if that is configured."""
    long_lock_s: float = 0.0
    """The lock duration for members whose jobs can block them; 0 if it is `lock_s` too."""
    restrictions: QueueRestrictions = QueueRestrictions()
    is_restricted: bool = False
    """Whether the group is paused, limited or fair. Other groups pay only for reading this field."""
    may_position: bool = False
    """Whether keys may get positions: the group is fair, and the cluster's level allows it."""
    pause_end_ms: int = 0
    """nebula.paused.until: the end of the latest pause, also if it is over; 0 if there was none."""

    def for_member(self, may_block: bool) -> ShareSettings:
        """The settings with the lock duration of one member."""
        return self._replace(lock_s=self.long_lock_s) if may_block and self.long_lock_s else self

    @property
    def committed_only(self) -> bool:
        """Whether records of open and aborted transactions are withheld from members."""
        return self.isolation == READ_COMMITTED
