"""Expiry: which of a group's offsets are deleted because nobody has needed them for long (Kafka's offsets.retention.minutes).

Frameworks make a new group for each start of a process. Without expiry every limit on groups would be reached one day. All times
come from records in the groups' log, so that each coordinator decides the same.
"""

from __future__ import annotations

from collections.abc import Iterator

from nebula.cluster.groups.offsets.group_offsets import OffsetsOwner
from nebula.cluster.groups.offsets.waiting_offsets import PartitionKey


def expired(group: OffsetsOwner, before_ms: int) -> Iterator[PartitionKey]:
    """The offsets that were not committed since `before_ms` (wall clock), of topics that the group has not read since then either.

    An offset that is being committed now never expires, nor one that an open transaction may replace.
    """
    read = group.read_since(before_ms)
    if read is not None:
        for place, row in group.offsets.items():
            if row.time_ms <= before_ms and place[0] not in read and not group.offsets.in_use(place):
                yield place
