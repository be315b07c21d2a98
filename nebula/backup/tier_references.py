"""References from a backup to the objects of tiered storage, which make a second copy of those records unnecessary.

A backup in a bucket can use the objects below the same URL. Their names contain the ids of cluster and topic, so no
other cluster's records are mistaken for them. The cluster continues adding and deleting objects after the backup. So a
restore lists them again: it may find fewer old records than the catalog describes, and more new ones.

A bucket can have millions of objects. So the first listing keeps only the ranges that they cover,
and each partition is listed again when its objects are read.

A backup reports a lost object, and each later run tries its offsets again. Earlier restore points still report it as
missing after it was put back. An object that the operator has given up leaves a gap in a later full copy.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import cached_property
from typing import NamedTuple, Protocol

from nebula.backup.catalog import ID_DIGITS, Catalog, CatalogTopic
from nebula.backup.cluster_access import send_concurrently
from nebula.backup.places import BackupBucket, Place, store_errors
from nebula.buckets import ObjectMissing, StoredObject
from nebula.client.core.records.committed_batches import committed_between
from nebula.cluster.cleaning import RetentionConfig
from nebula.cluster.config_edits import topic_defaults
from nebula.cluster.former_partitions import former_counts, former_counts_config
from nebula.model import DecodeError, Offset
from nebula.records.batch import Header
from nebula.records.tier_metadata import (
    METADATA,
    PartitionDescription,
    PositionsSnapshot,
    RegistrySnapshot,
    deletion_times,
    deletions_prefix,
    description_path,
    descriptions_prefix,
    parse_final_ends,
    registry_path,
)
from nebula.records.tier_objects import TIERS, ObjectName, TierObject, cluster_prefix, outermost_objects
from nebula.wire import bodies

PAGE = 1000
"""Objects that one request lists."""
OffsetSpan = tuple[Offset, Offset]
"""A first offset and an end."""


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


class ObjectRange(NamedTuple):
    """Offsets of a partition that objects cover without a gap."""

    first: Offset
    end: Offset
    min_end: Offset
    """The smallest end of those objects. A listing of them begins there."""
    objects: int


def clusters_in(store: BackupBucket) -> list[str]:
    """The ids of the clusters that use this URL as their tier."""
    with store_errors():
        return sorted({*store.store.folders(TIERS), *store.store.folders(METADATA)})


class TierListing:
    """The objects that one cluster has uploaded to a backup's URL. There are none if the backup is not in a bucket."""

    def __init__(self, store: Place, cluster_id: str) -> None:
        self._store = store.store if isinstance(store, BackupBucket) else None
        self._url = store.path
        self._cluster_id = cluster_id
        self._prefix = cluster_prefix(cluster_id)
        self._topics: dict[str, dict[int, list[ObjectRange]]] = {}
        self._log_starts: dict[tuple[str, int], Offset | None] = {}

    def folder(self, topic_id: str) -> str:
        """The URL of a topic's objects."""
        return f"{self._url}/{self._prefix}/{topic_id}"

    def _folders(self, prefix: str) -> list[str]:
        with store_errors():
            return self._store.folders(prefix) if self._store is not None else []

    def _listed(self, prefix: str) -> Sequence[StoredObject]:
        with store_errors():
            return self._store.list(prefix) if self._store is not None else []

    @cached_property
    def topic_ids(self) -> set[str]:
        """The topics that have objects or descriptions."""
        found = (*self._folders(self._prefix), *self._folders(f"{METADATA}/{self._cluster_id}"))
        return {each for each in found if re.fullmatch(f"[0-9a-f]{{{ID_DIGITS}}}", each)}

    def has_topics_of(self, catalog: Catalog) -> bool:
        """Whether the bucket still has every topic to whose objects a restore point refers."""
        return all(
            topic.id[:ID_DIGITS] in self.topic_ids
            for name, topic in catalog.topics.items()
            for number, (first, _end) in enumerate(topic.partitions)
            if catalog.tier_ends.get(name, {}).get(str(number), first) > first
        )

    def numbers(self, topic_id: str) -> list[int]:
        """A topic's partitions that have objects."""
        folders = self._folders(f"{self._prefix}/{topic_id}") if topic_id in self.topic_ids else ()
        return sorted(int(each) for each in folders if re.fullmatch("[0-9]{1,6}", each))

    # ── objects ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def _names(self, topic_id: str, number: int, min_end: Offset = 0) -> Iterator[ObjectName]:
        """A partition's objects that end at or after `min_end`, by their ends. Only one page is in memory."""
        folder = f"{self._prefix}/{topic_id}/{number}/"
        after = f"{folder}{min_end:020}"
        while self._store is not None:
            with store_errors():
                page = self._store.list(folder, after, PAGE)
            yield from filter(None, (ObjectName.parse(each.name.removeprefix(folder)) for each in page if each.size))
            if len(page) < PAGE:
                return
            after = page[-1].name

    def first_offset(self, topic_id: str, number: int) -> Offset:
        return next((name.first for name in self._names(topic_id, number)), 0)

    def ranges(self, topic_id: str, number: int, min_end: Offset = 0) -> list[ObjectRange]:
        """The ranges of a partition's objects that end at or after `min_end`, in order."""
        ranges: list[ObjectRange] = []
        for name in self._names(topic_id, number, min_end):
            first, smallest_end, count = name.first, name.end, 1
            while ranges and ranges[-1].end >= first:
                before = ranges.pop()
                first, smallest_end, count = min(first, before.first), before.min_end, count + before.objects
            ranges.append(ObjectRange(first, name.end, smallest_end, count))
        return ranges

    def spans(self, topic_id: str, number: int, min_end: Offset = 0) -> list[OffsetSpan]:
        """The offsets of `ranges`."""
        return [(each.first, each.end) for each in self.ranges(topic_id, number, min_end)]

    def objects(self, topic_id: str, number: int, ranges: Sequence[ObjectRange], at: Offset = 0) -> list[TierChunk]:
        """List the objects that a partition has now in these ranges, from the offset `at` on and in order."""
        if not ranges or ranges[-1].end <= at:
            return []
        topic_id = topic_id[:ID_DIGITS]
        folder = f"{self._prefix}/{topic_id}/{number}"
        names = outermost_objects(self._names(topic_id, number, max(at + 1, ranges[0].min_end)))
        return [TierChunk(f"{folder}/{name}", name) for name in names if name.first < ranges[-1].end]

    def _partitions(self, topic_id: str, min_ends: Mapping[int, Offset]) -> dict[int, list[ObjectRange]]:
        """The ranges of each partition that has some."""
        numbers = self.numbers(topic_id)
        rows = send_concurrently(lambda number: self.ranges(topic_id, number, min_ends.get(number, 0)), numbers)
        return {number: row for number, row in zip(numbers, rows, strict=True) if row}

    def usable(self, catalog: Catalog, name: str, latest: bool = False) -> dict[int, list[ObjectRange]]:
        """The ranges from which a topic of the catalog may be restored,
        including those of partitions that were added later.

        :param latest: if the topic became tiered after the backup, include the objects with later records.
        """
        topic = catalog.topics[name]
        topic_id = topic.id[:ID_DIGITS]
        if name not in catalog.tier_ends:
            min_ends = {number: end + 1 for number, (_first, end) in enumerate(topic.partitions)}
            return self._partitions(topic_id, min_ends) if latest else {}
        if topic_id not in self._topics:  # all restore points share one listing
            self._topics[topic_id] = self._partitions(topic_id, {})
        rows = self._topics[topic_id].items()
        return {n: row for n, row in rows if str(n) in catalog.tier_ends[name] or n >= len(topic.partitions)}

    # ── descriptions ────────────────────────────────────────────────────────────────────────────────────────────────

    def description(self, topic_id: str, number: int) -> PartitionDescription | None:
        """A partition's description; None if it is missing or corrupt."""
        with store_errors(), suppress(ObjectMissing, DecodeError):
            if self._store is not None:
                data = self._store.get(description_path(self._cluster_id, topic_id, number))
                return PartitionDescription.decode(bytes(data))
        return None

    def descriptions(self, topic_id: str) -> dict[int, PartitionDescription]:
        """The intact descriptions of a topic's partitions."""
        stored = self._listed(descriptions_prefix(self._cluster_id, topic_id))
        numbers = [int(found[1]) for each in stored if (found := re.search(r"/([0-9]{1,6})\.json$", each.name))]
        read = send_concurrently(lambda number: self.description(topic_id, number), numbers)
        return {number: each for number, each in zip(numbers, read, strict=True) if each is not None}

    @cached_property
    def topic_descriptions(self) -> list[PartitionDescription]:
        """The intact descriptions of the topics' first partitions."""
        return list(
            filter(None, send_concurrently(lambda topic_id: self.description(topic_id, 0), sorted(self.topic_ids)))
        )

    @cached_property
    def deleted_ids(self) -> set[str]:
        """The deleted topics whose objects are kept for the grace period."""
        stored = self._listed(deletions_prefix(self._cluster_id))
        return self.topic_ids.intersection(deletion_times(each.name for each in stored))

    def final_ends(self, topic_id: str) -> dict[int, Offset]:
        """Where the partitions of a deleted topic ended, as far as their leaders have recorded it."""
        stored = self._listed(descriptions_prefix(self._cluster_id, topic_id)) if topic_id in self.deleted_ids else ()
        return parse_final_ends(each.name for each in stored)

    def positions(self, topic_id: str) -> list[PositionsSnapshot]:
        """The nodes' snapshots of the positions in a topic, oldest first. :raises DecodeError: one is corrupt."""
        found = []
        with store_errors():
            for each in self._listed(descriptions_prefix(self._cluster_id, topic_id)):
                if self._store is not None and "/positions-" in each.name:
                    found.append(PositionsSnapshot.decode(bytes(self._store.get(each.name))))
        return sorted(found, key=lambda snapshot: snapshot.written_ms)

    def registry(self) -> RegistrySnapshot | None:
        """The cluster's schemas; None if the bucket has none. :raises DecodeError: their object is corrupt."""
        with store_errors(), suppress(ObjectMissing):
            if self._store is not None:
                return RegistrySnapshot.decode(bytes(self._store.get(registry_path(self._cluster_id))))
        return None

    def last_described_ms(self) -> int | None:
        """When the cluster last wrote a description or its ID object; None below level 6."""
        return max((each.modified_ms for each in self._listed(f"{METADATA}/{self._cluster_id}")), default=None)

    @cached_property
    def is_described(self) -> bool:
        """Whether the cluster has written descriptions, as it does from level 6 on."""
        return self._cluster_id in self._folders(METADATA)

    def log_start(self, topic_id: str, number: int) -> Offset | None:
        """The offset before which the cluster has deleted a partition's records itself;
        None below level 6, where that is unknown.

        Leaders write it before they delete objects, so it must be read after the listing.
        """
        key = topic_id[:ID_DIGITS], number
        if key not in self._log_starts:
            found = self.description(*key)
            self._log_starts[key] = found.log_start if found is not None else 0 if self.is_described else None
        return self._log_starts[key]


class GivenUp(Exception):
    """An object is the placeholder of `nebula tier skip`."""


def committed_batches(store: Place, chunk: TierChunk) -> Iterator[tuple[Header, bytearray]]:
    """Download an object, and return its batches as a chunk would have them. Each is copied only when it is needed.

    :raises nebula.model.DecodeError: it is corrupt. :raises FileNotFoundError: it has been deleted.
    :raises GivenUp: it stands for lost records.
    """
    assert isinstance(store, BackupBucket)
    with store_errors(f"{store.path}/{chunk.name}"):
        found = TierObject(chunk.parsed, store.store.get(chunk.name))
    if found.is_placeholder:
        raise GivenUp
    aborted: list[bodies.FetchResponseAbortedTransactions] = [
        {"producer_id": row[0], "first_offset": row[1]} for row in found.between(chunk.first, chunk.end)
    ]
    return committed_between(found.batches, aborted, chunk.first, chunk.end)


class CurrentTopic(NamedTuple):
    """A topic of a catalog, with the offsets that the bucket has now."""

    topic: CatalogTopic
    expired: list[str]
    """Sentences about old records that are gone, as is expected under the topic's retention."""
    lost: list[str]
    """Sentences about old records that are gone although nothing in the catalog explains it."""
    unverified: list[str]
    """The entries of `expired` for which the bucket does not say whether retention or something else
    has deleted them."""


def current_topic(
    catalog: Catalog,
    name: str,
    objects: dict[int, list[ObjectRange]],
    copied: Mapping[tuple[str, int], Sequence[ChunkRange]],
    extend: bool,
    log_start: Callable[[str, int], Offset | None],
) -> CurrentTopic:
    """Adjust the offsets of a topic to its objects.
    Gaps between objects remain in the range, and are found by whoever reads it.

    :param copied: the backup's own chunks, by topic id and partition.
    :param extend: include the records and partitions that were uploaded after the backup.
    :param log_start: see `TierListing.log_start`.
    """
    topic = catalog.topics[name]
    configs = {**topic_defaults(catalog.defaults), **topic.configs}
    expires = RetentionConfig.of(configs).asks_groups
    result = CurrentTopic(replace(topic, partitions=[]), [], [], [])
    for number, (first, end) in enumerate(topic.partitions):
        row = objects.get(number, [])
        referenced = catalog.tier_ends.get(name, {}).get(str(number), first)
        files: list[ChunkRange] = [*copied.get((topic.id, number), ()), *row]
        starts = [each.first for each in files if each.end > first]
        start = max(first, min([*starts, referenced, end]))
        if extend and row:
            if row[0].first > end and ((deleted := log_start(topic.id, number)) is None or deleted >= row[0].first):
                start = row[0].first  # all records of the backup's time have expired
            end = max(end, row[-1].end)
        if start > first:
            deleted = log_start(topic.id, number)
            _explain(
                result, f"{name}-{number}", (first, start), deleted, expires and (deleted is not None or bool(objects))
            )
        result.topic.partitions.append((start, end))
    for number in range(len(topic.partitions), max(objects, default=-1) + 1) if extend else ():
        row = objects.get(number, [])
        start, end = (row[0].first, row[-1].end) if row else (0, 0)
        if start and (deleted := log_start(topic.id, number)) is not None and deleted < start:
            _explain(result, f"{name}-{number}", (deleted, start), deleted, expires)
        result.topic.partitions.append((start, end))
    return result


def with_former_counts(
    topic: CatalogTopic, saved: CatalogTopic, descriptions: Mapping[int, PartitionDescription], now_ms: int
) -> CatalogTopic:
    """A topic that the tier has extended, with the partition counts that it has had since it was `saved`.
    Without them, a repeated ID would be stored again in a new partition."""
    known = [
        (len(saved.partitions), saved.configs),
        *((each.partitions, each.configs) for each in descriptions.values()),
    ]
    counts = [former_counts(configs) for _count, configs in known]
    if (latest := max(count for count, _configs in known)) < len(topic.partitions):  # newer descriptions are lost
        counts.append({latest: now_ms})
    return replace(topic, configs=topic.configs | former_counts_config(*counts))


def lost_ends(
    name: str,
    topic: CatalogTopic,
    descriptions: Mapping[int, PartitionDescription],
    log_start: Callable[[str, int], Offset | None],
) -> Iterator[str]:
    """Sentences about the records after a topic's ends that the cluster has uploaded.

    :param descriptions: from before the objects were listed, because the cluster may still be uploading.
    """
    for number, known in sorted(descriptions.items()):
        end = topic.partitions[number][1] if number < len(topic.partitions) else 0
        if end < known.uploaded and (first := max(end, log_start(topic.id, number) or 0)) < known.uploaded:
            yield (
                f"offsets {first} to {known.uploaded - 1} of {name}-{number} (they were uploaded, and their "
                "objects are lost)"
            )


def never_uploaded(
    name: str, topic: CatalogTopic, descriptions: Mapping[int, PartitionDescription], final_ends: Mapping[int, Offset]
) -> Iterator[str]:
    """Sentences about the records that a deleted topic had after those in the bucket."""
    for number, final_end in final_ends.items():
        known = descriptions.get(number)
        first = max(topic.partitions[number][1], *((known.log_start, known.uploaded) if known else (0,)))
        if first < final_end:
            yield f"offsets {first} to {final_end - 1} of {name}-{number} (the topic was deleted before their upload)"


def unkept_records(name: str, topic: CatalogTopic, descriptions: Mapping[int, PartitionDescription]) -> Iterator[str]:
    """Sentences about the newest records before each log start, if the bucket has not kept them."""
    for number, (first, end) in enumerate(topic.partitions):
        after, log_start = end if first < end else 0, descriptions[number].log_start if number in descriptions else 0
        if after < log_start:
            why = "they were deleted before their upload, or their grace period has ended"
            yield f"offsets {after} to {log_start - 1} of {name}-{number} ({why})"


def _explain(result: CurrentTopic, partition: str, gone: OffsetSpan, log_start: Offset | None, expires: bool) -> None:
    """Add sentences about the offsets at the beginning of a partition that the bucket no longer has."""
    first, end = gone
    deleted = end if log_start is None else min(end, max(first, log_start))
    if first < deleted:
        why = "they are no longer in the tier, which deletes them with retention, `topic trim` or their topic"
        text = f"offsets {first} to {deleted - 1} of {partition}"
        (result.expired if expires else result.lost).append(f"{text} ({why})")
        if expires and log_start is None:
            result.unverified.append(text)
    if deleted < end:
        why = (
            "they are no longer in the tier, and the bucket does not show that retention has deleted them: "
            "their objects are lost, or"
            " their topic is deleted"
        )
        result.lost.append(f"offsets {deleted} to {end - 1} of {partition} ({why})")


def subtract_spans(span: OffsetSpan, others: Iterable[OffsetSpan]) -> list[OffsetSpan]:
    """The parts of a range that none of the others has."""
    (at, end), parts = span, []
    for first, after in sorted(others):
        parts.append((at, min(first, end)))
        at = max(at, after)
    return [part for part in (*parts, (at, end)) if part[0] < part[1]]
