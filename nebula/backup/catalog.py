"""The catalog of a backup: the topics, offsets and other state that the cluster had at that time."""

import json
import re
from dataclasses import asdict, dataclass, field
from typing import Any

from crc32c import crc32c

from nebula.cluster.configs import ORDINARY
from nebula.model import DecodeError, NebulaError, Offset
from nebula.old_formats.backups import current_catalog
from nebula.records.schedules import target_of

NEWEST_FORMAT = 4
"""The newest version of the catalog's format. A reader refuses one that it does not know.
Format 3 is used only for offsets with origins, and format 4 only for `CatalogTopic.left_out`."""
FIELDS_SINCE_FORMAT_2 = (
    "group_configs",
    "node_configs",
    "users_without_credentials",
    "incomplete",
    "diverged",
    "tier_ends",
    "mirrors",
)
"""A catalog in which these fields are empty is written in format 1, which all releases read."""
WHOLE_CLUSTER = "*"
"""Marks the incomplete parts that a restore of single topics does not need."""
ID_DIGITS = 32
"""Hex digits of a topic's id."""
CHECKSUM_LINE = re.compile(rb'\{\n "made": "crc32c ([^\n]*)\n')
"""The beginning of a catalog from release 0.4.0 on, with the CRC-32C of all later bytes.

Earlier releases reject a field that they do not know.
So the line uses the name of a later field, whose value replaces it in their parser.
"""


class BackupFailed(NebulaError):
    """A backup could not be made, read or restored; the text says why."""

    code = "NEB-3401"
    advises = True
    """The message already includes a remedy, so the command adds no general one."""


@dataclass(frozen=True, slots=True)
class CatalogTopic:
    """A topic in a catalog."""

    id: str
    """The topic ID in hex, under which its chunks are stored, so a recreated topic gets new chunks.
    A compacted topic is periodically copied afresh, and its ID is then followed by the time of that copy."""
    replicas: int
    configs: dict[str, str]
    """The configs that were set on the topic."""
    partitions: list[tuple[Offset, Offset]]
    """Each partition's start offset and end offset."""
    epochs: dict[str, int] = field(default_factory=dict)
    """The leader epoch of each partition's last batch, by partition number."""
    sealed_from: dict[str, Offset] = field(default_factory=dict)
    """By partition number, the offset from which its chunks are sealed (see `chunk_files`).
    Releases before 0.4.0 ignore it."""
    checksums: dict[str, int] = field(default_factory=dict)
    """The `fingerprint` of each partition's last batch, by partition number. Releases before 0.5.0 ignore this field
    and the later ones."""
    is_selected: bool = False
    """Whether the restore point has only the topics that were named with -t."""
    is_mirrored: bool | None = None
    """Whether a mirror was filling the topic; None if that is unknown."""
    doubts: list[str] = field(default_factory=list)
    """The known reasons why the copy may not be exact, which `restore` and `check` repeat."""
    left_out: dict[str, list[tuple[Offset, Offset]]] = field(default_factory=dict)
    """By partition number, the sorted ranges before the end whose transactions committed after the restore point.
    See `transaction_cut`."""

    def schedule_target(self, name: str) -> str:
        """The topic whose schedules this one holds under `name`; empty if it is an ordinary topic."""
        return "" if self.configs.get(ORDINARY) == "true" else target_of(name)

    @property
    def may_hold_schedules(self) -> bool:
        """Whether it has the partition count and the cleanup policy of a schedule topic."""
        return len(self.partitions) == 1 and self.configs.get("cleanup.policy") == "compact"


@dataclass(frozen=True, slots=True)
class CatalogOffset:
    """A consumer group's committed offset in one partition."""

    topic: str
    partition: int
    offset: Offset
    metadata: str
    source_offset: Offset = -1
    """In a mirrored topic, the group's offset at the source; otherwise -1."""
    writer: int = 0
    """In a mirrored topic or for a first reset, an `OffsetWriter`."""


@dataclass(frozen=True, slots=True)
class Catalog:
    """Everything in a backup except the records."""

    made: str
    """The time of the backup in UTC, which is also the name of the catalog's file."""
    cluster: str
    """The cluster's id."""
    topics: dict[str, CatalogTopic] = field(default_factory=dict)
    groups: dict[str, list[CatalogOffset]] = field(default_factory=dict)
    share_groups: dict[str, list[list[Any]]] = field(default_factory=dict)
    """The position of each share group: rows of topic, partition and start offset;
    then, if there are any, the fields of the `StoredSpan`s after the start."""
    defaults: dict[str, str] = field(default_factory=dict)
    """Configs of the whole cluster."""
    users: list[list[Any]] | None = None
    """The users' credentials, as the cluster exports them; None if it did not."""
    rules: list[dict[str, Any]] | None = None
    """The ACLs; None if authorization is disabled in the cluster."""
    quotas: list[dict[str, Any]] = field(default_factory=list)
    group_configs: dict[str, dict[str, str]] = field(default_factory=dict)
    """The configs of each group, which need not exist."""
    node_configs: dict[str, dict[str, str]] = field(default_factory=dict)
    """The configs of each node, by node ID."""
    users_without_credentials: list[str] = field(default_factory=list)
    """Users whose credentials the cluster does not export."""
    incomplete: list[list[str]] = field(default_factory=list)
    """The parts that could not be copied. Each row has a topic and a message. In place of the topic, it has
    `WHOLE_CLUSTER`, or "" if any topic may be concerned, as by the positions of a group."""
    diverged: list[str] = field(default_factory=list)
    """Partitions, as "topic id/number", that have lost records which the backup has.
    Their offsets now stand for other records."""
    tier_ends: dict[str, dict[str, Offset]] = field(default_factory=dict)
    """By topic and partition number: the records before this offset are in objects of the cluster's tier,
    and are not copied."""
    mirrors: list[dict[str, Any]] = field(default_factory=list)
    """The name and the options of each active mirror."""
    is_before_0_3: bool = False
    """Whether release 0.1 or 0.2 has written it.
    Those kept no configs of groups, and only the start offsets of share groups."""

    @property
    def records(self) -> int:
        """The number of offsets that the partitions cover."""
        return sum(end - first for topic in self.topics.values() for first, end in topic.partitions)

    @property
    def selection(self) -> frozenset[str]:
        """The topics that were named with -t; empty for a backup of the whole cluster."""
        return frozenset(target_of(name) or name for name, topic in self.topics.items() if topic.is_selected)

    def encode(self) -> bytes:
        fields = {name: value for name, value in asdict(self).items() if value or name not in FIELDS_SINCE_FORMAT_2}
        del fields["is_before_0_3"]
        form = 1 if fields.keys().isdisjoint(FIELDS_SINCE_FORMAT_2) else 2
        for row in (row for rows in fields["groups"].values() for row in rows):
            if row["source_offset"] < 0 and not row["writer"]:
                del row["source_offset"], row["writer"]
            else:
                form = 3
        for row in fields["topics"].values():
            if row["left_out"]:
                form = 4
            else:
                del row["left_out"]
        rest = json.dumps({"form": form, **fields}, indent=1, ensure_ascii=False).encode().removeprefix(b"{\n")
        return b'{\n "made": "crc32c %08x",\n' % crc32c(rest) + rest

    @classmethod
    def decode(cls, data: bytes) -> Catalog:
        """Decode a catalog. :raises DecodeError: it is corrupt, or its format is unknown."""
        if (line := CHECKSUM_LINE.match(data)) and line[1] != b'%08x",' % crc32c(data[line.end() :]):
            raise DecodeError("its checksum is wrong")
        try:
            fields = json.loads(data)
            form = fields.pop("form")
            if form not in range(1, NEWEST_FORMAT + 1):
                raise DecodeError(
                    f"the backup's catalog has format {form}, but this release of Nebula reads only formats "
                    f"up to {NEWEST_FORMAT}"
                )
            fields = current_catalog(fields)
            topics = {
                name: CatalogTopic(
                    id=row["id"],
                    replicas=row["replicas"],
                    configs=row["configs"],
                    partitions=[(first, end) for first, end in row["partitions"]],
                    epochs=row["epochs"],
                    sealed_from=row["sealed_from"],
                    checksums=row["checksums"],
                    is_selected=row["is_selected"],
                    is_mirrored=row["is_mirrored"],
                    doubts=row["doubts"],
                    left_out={key: list(map(tuple, spans)) for key, spans in row.get("left_out", {}).items()},
                )
                for name, row in fields.pop("topics").items()
            }
            groups = {name: [CatalogOffset(**row) for row in rows] for name, rows in fields.pop("groups").items()}
            return cls(topics=topics, groups=groups, **fields)
        except (ValueError, KeyError, TypeError, AttributeError) as error:
            raise DecodeError(f"a corrupt catalog: {error!r}") from error
