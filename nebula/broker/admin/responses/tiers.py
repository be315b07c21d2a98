"""The response types of /api/tiers and /api/tiers/NAME."""

from typing import Annotated, TypedDict

from nebula.broker.admin.responses.lists import PageNumbers
from nebula.model import NodeName, Offset


class TierTotals(TypedDict):
    """The sums over tiered partitions."""

    partitions: Annotated[int, "the number of tiered partitions"]
    unreported: Annotated[int, "those that the sums omit: no leader responded, or it has not listed the bucket yet"]
    stored_bytes: Annotated[int | None, "the size of their objects in the bucket; null if none is reported"]
    pending_bytes: Annotated[int | None, "committed bytes that are not uploaded yet; null if none is reported"]


class TieredTopicRow(TierTotals):
    """A topic with tiered storage."""

    topic: Annotated[str, "its name"]
    uploads: Annotated[bool, "false if `remote.log.copy.disable` has paused its uploads"]
    local_bytes: Annotated[int | None, "the size of its records on disk, on one node"]


class TiersResponse(PageNumbers):
    """The bucket, and the topics that use tiered storage."""

    url: Annotated[str | None, "the bucket of the responding node; null if it has none"]
    totals: Annotated[TierTotals, "the sums over all tiered topics"]
    rows: Annotated[list[TieredTopicRow], "sorted by name, unless `sort` is given"]


class TieredPartitionRow(TypedDict):
    """A partition with tiered storage, as its leader reports it."""

    partition: Annotated[int, "its number"]
    leader: Annotated[NodeName | None, "the node that uploads it and reads from the bucket"]
    start: Annotated[Offset | None, "the first offset that can be read"]
    local_start: Annotated[Offset | None, "the first offset on the leader's disk"]
    uploaded: Annotated[Offset | None, "the offset after the last one in the bucket"]
    end: Annotated[Offset | None, "the high watermark"]
    local_bytes: Annotated[int | None, "the size of its records on the leader's disk"]
    stored_bytes: Annotated[int | None, "the size of its objects in the bucket"]
    pending_bytes: Annotated[int | None, "committed bytes that are not uploaded yet"]


class TieredTopicResponse(TieredTopicRow):
    """A topic with tiered storage, and its partitions."""

    rows: Annotated[list[TieredPartitionRow], "the partitions in their order"]
