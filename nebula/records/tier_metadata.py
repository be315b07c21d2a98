"""The small objects with which a bucket of tiered storage describes itself. Nodes write them from cluster level 6 on.

    metadata/CLUSTER_ID/store-STORE_ID                the ID object, which identifies the store that the
                                                      cluster has recorded
    metadata/CLUSTER_ID/TOPIC_ID/PARTITION.json       a `PartitionDescription`, which the partition's leader
                                                      replaces when it changes
    metadata/CLUSTER_ID/schemas                       a `RegistrySnapshot`, from level 7 on, as are the rest
    metadata/CLUSTER_ID/TOPIC_ID/positions-NODE_ID    a `PositionsSnapshot`
    metadata/CLUSTER_ID/deleted/TOPIC_ID-MS           an empty object, whose name says when the topic was deleted
    metadata/CLUSTER_ID/TOPIC_ID/end-PARTITION-OFFSET an empty object: where a partition ended when it was deleted
    metadata/CLUSTER_ID/lease                         the ID of the controller's process, and the time

A description lets `nebula backup restore` name the records without the cluster, and tell deleted from lost ones. A new
leader reads only its `deletions`.
"""

import json
import re
from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass, field
from typing import Any

from crc32c import crc32c

from nebula.model import DecodeError, Offset

METADATA = "metadata"
FORMAT = 1
DESCRIBE_UPLOADS_S = 10.0
"""Seconds after which a description includes an upload, at the latest. Uploads within that time share one request."""
Deletions = tuple[tuple[Offset, int], ...]
"""Earlier log starts of a partition, each with the time at which it was set, or a later one."""
SnapshotPositions = dict[tuple[str, str, int], tuple[Any, ...]]
"""By "group", name and partition: the offset and its metadata, and for a first reset also -1 and its `OffsetWriter`.
By "share", name and partition: the start offset and the `StoredSpan`s after it."""


def id_object_path(cluster_id: str, store_id: str) -> str:
    """The path of an ID object.

    It includes the store's ID, so a delayed write cannot replace another store's object.
    """
    return f"{METADATA}/{cluster_id}/store-{store_id}"


def descriptions_prefix(cluster_id: str, topic_id: str) -> str:
    return f"{METADATA}/{cluster_id}/{topic_id}"


def description_path(cluster_id: str, topic_id: str, partition: int) -> str:
    return f"{descriptions_prefix(cluster_id, topic_id)}/{partition}.json"


def registry_path(cluster_id: str) -> str:
    return f"{METADATA}/{cluster_id}/schemas"


def lease_path(cluster_id: str) -> str:
    return f"{METADATA}/{cluster_id}/lease"


def positions_path(cluster_id: str, topic_id: str, node_id: int) -> str:
    return f"{descriptions_prefix(cluster_id, topic_id)}/positions-{node_id}"


def deletions_prefix(cluster_id: str) -> str:
    return f"{METADATA}/{cluster_id}/deleted"


def deletion_path(cluster_id: str, topic_id: str, time_ms: int) -> str:
    return f"{deletions_prefix(cluster_id)}/{topic_id}-{time_ms}"


def deletion_times(paths: Iterable[str]) -> dict[str, int]:
    """The time in each `deletion_path`, by topic ID."""
    return {found[1]: int(found[2]) for path in paths if (found := re.search(r"/([0-9a-f]+)-([0-9]{1,18})$", path))}


def final_end_path(cluster_id: str, topic_id: str, partition: int, end: Offset) -> str:
    return f"{descriptions_prefix(cluster_id, topic_id)}/end-{partition}-{end}"


def parse_final_ends(paths: Iterable[str]) -> dict[int, Offset]:
    """The offset in each `final_end_path`, by partition. If two leaders have written one, the higher one counts."""
    matches = (re.search(r"/end-([0-9]{1,6})-([0-9]{1,18})$", path) for path in paths)
    return dict(sorted((int(found[1]), int(found[2])) for found in matches if found))


@dataclass(frozen=True, slots=True)
class PositionsSnapshot:
    """The positions in one topic that one node knows, and the configs of their groups. Its object is JSON."""

    positions: SnapshotPositions
    group_configs: Mapping[str, Mapping[str, str]]
    written_ms: int = field(compare=False)
    """If two nodes have a position, the later snapshot is current."""

    def encode(self) -> bytes:
        rows = [[*key, *position] for key, position in self.positions.items()]
        fields = {"positions": rows, "group_configs": self.group_configs, "written_ms": self.written_ms}
        return json.dumps({"format": FORMAT, **fields}).encode()

    @classmethod
    def decode(cls, data: bytes) -> PositionsSnapshot:
        """:raises DecodeError: the object is corrupt, or its format is unknown."""
        try:
            fields = json.loads(data)
            if fields["format"] != FORMAT:
                raise DecodeError(f"it has the unknown format {fields['format']}")
            positions: SnapshotPositions = {
                (kind, str(group), int(partition)): (int(offset), *rest)
                for kind, group, partition, offset, *rest in fields["positions"]
            }
            return cls(positions, dict(fields["group_configs"]), int(fields["written_ms"]))
        except (ValueError, KeyError, TypeError) as error:
            raise DecodeError(f"it is corrupt: {error!r}") from error


@dataclass(frozen=True, slots=True)
class RegistrySnapshot:
    """The log of the topic `_schemas`. Its object is a line of JSON, and then the batches."""

    topic_id: str
    start: Offset
    end: Offset
    batches: bytes

    def encode(self) -> bytes:
        fields = {"format": FORMAT, "topic_id": self.topic_id, "start": self.start, "end": self.end}
        return json.dumps(fields | {"crc32c": crc32c(self.batches)}).encode() + b"\n" + self.batches

    @classmethod
    def decode(cls, data: bytes) -> RegistrySnapshot:
        """:raises DecodeError: the object is corrupt, or its format is unknown."""
        line, _, batches = data.partition(b"\n")
        try:
            fields = json.loads(line)
            if (fields["format"], fields["crc32c"]) != (FORMAT, crc32c(batches)):
                raise DecodeError("it has an unknown format, or a wrong checksum")
            return cls(str(fields["topic_id"]), int(fields["start"]), int(fields["end"]), batches)
        except (ValueError, KeyError, TypeError) as error:
            raise DecodeError(f"it is corrupt: {error!r}") from error


@dataclass(frozen=True, slots=True, kw_only=True)
class PartitionDescription:
    """A tiered partition and its topic.
    A change of the last two fields alone is not written at once, so they are not compared."""

    topic: str
    partitions: int
    replicas: int
    configs: Mapping[str, str]
    """The topic's own configs, and those that it inherits from the cluster's."""
    log_start: Offset
    deletions: Deletions = ()
    """When the grace periods of the objects before the log start began."""
    uploaded: Offset = field(compare=False)
    """The bucket had all records before this offset."""
    revision: int = field(compare=False)
    """The offset of the controller's log. Of a topic's descriptions, the one with the highest revision is current."""

    def encode(self) -> bytes:
        fields = {name: value for name, value in asdict(self).items() if value or name != "deletions"}
        return json.dumps({"format": FORMAT, **fields}, indent=1, sort_keys=True).encode()

    @classmethod
    def decode(cls, data: bytes) -> PartitionDescription:
        """:raises DecodeError: the object is corrupt, or its format is unknown."""
        try:
            fields = json.loads(data)
            if fields["format"] != FORMAT:
                raise DecodeError(f"it has the unknown format {fields['format']}")
            numbers = {
                name: int(fields[name]) for name in ("partitions", "replicas", "log_start", "uploaded", "revision")
            }
            configs = {str(name): str(value) for name, value in fields["configs"].items()}
            deletions = tuple((int(offset), int(ms)) for offset, ms in fields.get("deletions", ()))
            return cls(topic=str(fields["topic"]), configs=configs, deletions=deletions, **numbers)
        except (ValueError, KeyError, TypeError, AttributeError) as error:
            raise DecodeError(f"it is corrupt: {error!r}") from error
