"""References from a backup to the objects of tiered storage, which make a second copy of those records unnecessary.

A backup in a bucket can use the objects below the same URL. Their names contain the ids of cluster and topic, so no other cluster's
records are mistaken for them. The cluster continues adding and deleting objects after the backup. So a restore lists them again: it
may find fewer old records than the catalog describes, and more new ones.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple, Protocol

from nebula.backup.catalog import ID_DIGITS, Catalog, CatalogTopic
from nebula.backup.places import BackupBucket, Place, store_errors
from nebula.client.core.committed_batches import kept
from nebula.cluster.config_edits import topic_defaults
from nebula.cluster.configs import effective
from nebula.model import Offset
from nebula.records.tier_objects import ObjectName, TierObject, cluster_prefix, contiguous, outermost


class ChunkRange(Protocol):
    """The offsets of a chunk or an object."""

    @property
    def first(self) -> Offset: ...

    @property
    def end(self) -> Offset: ...


class TierChunk(NamedTuple):
    """An object of the tier in the role of a chunk."""

    name: str
    """The whole name below the bucket's URL."""
    parsed: ObjectName

    @property
    def first(self) -> Offset:
        return self.parsed.first

    @property
    def end(self) -> Offset:
        return self.parsed.end


class TierListing:
    """The objects that one cluster has uploaded to a backup's URL. There are none if the backup is not in a bucket."""

    def __init__(self, place: Place, cluster_id: str) -> None:
        self._store = place.store if isinstance(place, BackupBucket) else None
        self._prefix = cluster_prefix(cluster_id)
        self._topics: dict[str, dict[int, list[TierChunk]]] = {}

    def partitions(self, topic: CatalogTopic) -> dict[int, list[TierChunk]]:
        """The objects of each partition that has some, in order. A topic is listed only once."""
        topic_id = topic.id[:ID_DIGITS]
        if topic_id not in self._topics:
            self._topics[topic_id] = self._list(f"{self._prefix}/{topic_id}/")
        return self._topics[topic_id]

    def _list(self, folder: str) -> dict[int, list[TierChunk]]:
        names: dict[int, list[ObjectName]] = {}
        with store_errors():
            for each in self._store.list(folder) if self._store is not None else ():
                number, _, rest = each.name.removeprefix(folder).partition("/")
                if number.isdecimal() and (name := ObjectName.parse(rest)):
                    names.setdefault(int(number), []).append(name)
        return {
            number: [TierChunk(f"{folder}{number}/{name}", name) for name in outermost(row)]
            for number, row in names.items()
        }

    def covered_end(self, topic: CatalogTopic, partition: int, first: Offset) -> Offset:
        """The offset up to which objects cover a partition from `first` on, without a gap."""
        run = contiguous((each.parsed for each in self.partitions(topic).get(partition, ())), first)
        return run[-1].end if run else first

    def usable(self, catalog: Catalog, name: str) -> dict[int, list[TierChunk]]:
        """The objects from which a topic of the catalog may be restored, including those of partitions that were added later."""
        if name not in catalog.tier_ends:
            return {}
        topic = catalog.topics[name]
        return {
            number: row
            for number, row in self.partitions(topic).items()
            if str(number) in catalog.tier_ends[name] or number >= len(topic.partitions)
        }


def committed_batches(place: Place, chunk: TierChunk) -> bytes:
    """An object's batches as a chunk would have them.

    :raises nebula.model.DecodeError: it is corrupt. :raises FileNotFoundError: it has been deleted.
    """
    assert isinstance(place, BackupBucket)
    with store_errors(f"{place.path}/{chunk.name}"):
        found = TierObject(chunk.parsed, place.store.get(chunk.name))
    aborted = [{"producer_id": row[0], "first_offset": row[1]} for row in found.between(chunk.first, chunk.end)]
    return b"".join(batch for _header, batch in kept(found.batches, aborted, chunk.first, chunk.end))


class CurrentTopic(NamedTuple):
    """A topic of a catalog, with the offsets that the bucket has now."""

    topic: CatalogTopic
    expired: list[str]
    """Sentences about old records that are gone, as is expected under the topic's retention."""
    lost: list[str]
    """Sentences about old records that are gone although nothing in the catalog explains it."""


def current_topic(
    catalog: Catalog,
    name: str,
    objects: dict[int, list[TierChunk]],
    copied: Mapping[tuple[str, int], Sequence[ChunkRange]],
    extend: bool,
) -> CurrentTopic:
    """Adjust the offsets of a topic to its objects. Gaps between objects remain in the range, and are found by whoever reads it.

    :param copied: the backup's own chunks, by topic id and partition.
    :param extend: include the records and partitions that were uploaded after the backup.
    """
    topic = catalog.topics[name]
    configs = {**topic_defaults(catalog.defaults), **topic.configs}
    expires = any(effective(configs, key) != "-1" for key in ("retention.ms", "retention.bytes"))
    result = CurrentTopic(replace(topic, partitions=[]), [], [])
    for number, (first, end) in enumerate(topic.partitions):
        row = objects.get(number, [])
        referenced = catalog.tier_ends.get(name, {}).get(str(number), first)
        files: list[ChunkRange] = [*copied.get((topic.id, number), ()), *row]
        starts = [each.first for each in files if each.end > first]
        start = max(first, min([*starts, referenced, end]))
        if extend and row:
            start = row[0].first if row[0].first > end else start  # all records of the backup's time have expired
            end = max(end, row[-1].end)
        if start > first:
            why = "are no longer in the tier, which deletes them with retention, `topic trim` or their topic"
            (result.expired if expires and objects else result.lost).append(
                f"offsets {first} to {start - 1} of {name}-{number} (they {why})"
            )
        result.topic.partitions.append((start, end))
    for number in range(len(topic.partitions), max(objects, default=-1) + 1) if extend else ():
        row = objects.get(number, [])
        result.topic.partitions.append((row[0].first, row[-1].end) if row else (0, 0))
    return result
