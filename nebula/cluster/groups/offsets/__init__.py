"""Committed offsets: how far each group has come. Groups of all kinds share them, so they know no protocol of members.

`owner` is all that they ask of a group. `expiry` says which are deleted because nobody needs them, and `floors` which records of a topic
all groups have read. `waiting_offsets` belong to transactions that are still open. `limits` bounds them.
"""

from nebula.cluster.groups.offsets.group_offsets import GroupOffsets, OffsetsOwner
from nebula.cluster.groups.offsets.limits import OffsetLimits
from nebula.cluster.groups.offsets.waiting_offsets import PartitionKey

__all__ = ["GroupOffsets", "OffsetLimits", "OffsetsOwner", "PartitionKey"]
