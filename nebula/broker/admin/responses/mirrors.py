"""The response types of /api/mirrors and /api/mirrored."""

from typing import Annotated, TypedDict

from nebula.broker.admin.responses.lists import PageNumbers
from nebula.broker.mirrors.types import MirroredPartitionStatus, MirrorStatus


class MirrorsResponse(TypedDict):
    """The mirrors of other clusters, with their lag."""

    mirrors: Annotated[list[MirrorStatus], "by name"]


class MirroredPartitionRow(MirroredPartitionStatus):
    """A partition of a mirror."""

    name: Annotated[str, "its topic and number: `orders-3`"]


class MirroredResponse(PageNumbers):
    """The partitions of one mirror."""

    rows: Annotated[list[MirroredPartitionRow], "sorted by topic and partition, unless `sort` is given"]
