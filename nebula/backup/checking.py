"""Reads and verifies chunks: yields the intact batches, and reports corrupt or missing ones."""

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from typing import NamedTuple

from nebula.backup.catalog import ID_DIGITS, BackupFailed
from nebula.backup.chunk_files import ChunkName, chunks, mark_sealed, offset_ok
from nebula.backup.places import BackupBucket, BackupFile, Place
from nebula.backup.restore_points import list_restore_points, readable_catalogs
from nebula.backup.tier_references import (
    ChunkRange,
    GivenUp,
    ObjectRange,
    TierChunk,
    TierListing,
    committed_batches,
    current_topic,
)
from nebula.model import Buffer, DecodeError, InvalidBatch, Offset
from nebula.records.batch import Header, crc_ok, walk

BackupChunk = ChunkName | TierChunk
ChunkContent = Iterator[tuple[Header, Buffer]]
DOWNLOADS = 16
"""Objects of up to 8 MiB that are downloaded ahead. At 200 ms for each, that allows 600 MB/s."""
CHUNK_WEIGHT = 4
"""A backup's own chunk may be as large as this many objects."""
MAX_LISTED_ITEMS = 20
"""The maximum number of problems that one message lists."""
GIVEN_UP = "they were given up with `nebula tier skip`"
"""The reason of a gap that the user has accepted. It is named, and is not a failure."""


class Gap(NamedTuple):
    """A range of a partition's offsets whose records are missing from a backup."""

    first: Offset
    end: Offset
    why: str


def uncovered(ranges: Iterable[ChunkRange], at: Offset, end: Offset) -> Iterator[Gap]:
    """The offsets from `at` to `end` for which a partition has no chunk."""
    for chunk in ranges:
        if at < min(chunk.first, end):
            yield Gap(at, min(chunk.first, end), "their file is missing")
        at = max(at, chunk.end)
    if at < end:
        yield Gap(at, end, "their file is missing")


def _content(store: Place, chunk: BackupChunk) -> ChunkContent:
    """Read a chunk now, and return its unchecked batches."""
    if isinstance(chunk, TierChunk):
        return committed_batches(store, chunk)
    data = memoryview(store.read(chunk.name) if chunk.content is None else chunk.content)
    return ((header, data[at : at + header.size]) for at, header in walk(data))


def read_ahead(
    store: Place, wanted: Iterable[BackupChunk], downloads: int = DOWNLOADS
) -> Iterator[tuple[BackupChunk, Callable[[], ChunkContent]]]:
    """Yield each chunk with a function that returns its content, or raises.
    In a bucket, the next ones are downloaded meanwhile."""
    if not isinstance(store, BackupBucket):
        yield from ((chunk, partial(_content, store, chunk)) for chunk in wanted)
        return
    pool = ThreadPoolExecutor(downloads, "download")
    downloading: deque[tuple[BackupChunk, Future[ChunkContent]]] = deque()
    try:
        for chunk in wanted:
            downloading.append((chunk, pool.submit(_content, store, chunk)))
            while len(downloading) > 1 and sum(_weight(each) for each, _ in downloading) > downloads:
                yield downloading[0][0], downloading.popleft()[1].result
        while downloading:
            yield downloading[0][0], downloading.popleft()[1].result
    finally:
        pool.shutdown(wait=False, cancel_futures=True)


def _weight(chunk: BackupChunk) -> int:
    return 1 if isinstance(chunk, TierChunk) else CHUNK_WEIGHT


def intact_batches(
    chunk: BackupChunk, content: Callable[[], ChunkContent], on_gap: Callable[[Gap], object]
) -> Iterator[tuple[memoryview, Header]]:
    """Yield the intact batches of a chunk. `on_gap` is called with each gap between them."""
    intact_end, fault = chunk.first, ""
    size = 0
    try:
        for header, batch in content():
            position, size = size, size + len(batch)
            # In chunks of earlier releases, no checksum covers a batch's offset.
            # The first batch may begin before its chunk does.
            has_valid_offsets = (
                intact_end if position else 0
            ) <= header.base_offset < chunk.end and chunk.first < header.end_offset
            if not has_valid_offsets or not offset_ok(header) or not crc_ok(batch):
                fault = fault or f"{chunk.name} is corrupt at byte {position}"
                continue
            if isinstance(chunk, ChunkName) and not header.count:  # it seals the chunk
                intact_end = intact_end if fault else header.end_offset
                continue
            if fault:
                on_gap(Gap(intact_end, header.base_offset, fault))
            intact_end, fault = header.end_offset, ""
            yield memoryview(batch), header
    except (InvalidBatch, DecodeError) as error:
        fault = fault or f"{chunk.name} is corrupt: {error}"
    except GivenUp:
        fault = GIVEN_UP
    except OSError as error:
        fault = f"{chunk.name} cannot be read: {error.strerror or error}"
    if isinstance(chunk, ChunkName) and chunk.is_sealed and intact_end < chunk.end:
        fault = fault or f"{chunk.name} is truncated at byte {size}"
    if fault:
        on_gap(Gap(intact_end, chunk.end, fault))


def merged[R: ChunkRange](copied: Iterable[ChunkName], objects: Iterable[R]) -> list[ChunkName | R]:
    """The chunks and objects of one partition, sorted by their first offsets."""
    both: list[ChunkName | R] = [*copied, *objects]
    return sorted(both, key=lambda chunk: chunk.first)


def batches_between(
    store: Place,
    candidates: Sequence[BackupChunk],
    at: Offset,
    end: Offset,
    on_gap: Callable[[Gap], object],
    downloads: int = DOWNLOADS,
) -> Iterator[tuple[memoryview, Header]]:
    """Yield each intact batch of a partition once, although its chunks may overlap. Pass each gap to `on_gap`."""
    for gap in uncovered(candidates, at, end):
        on_gap(gap)
    reached = 0  # earlier offsets have been yielded or reported
    candidates = [chunk for chunk in candidates if chunk.end > at and chunk.first < end]
    for index, (chunk, content) in enumerate(read_ahead(store, candidates, downloads)):
        if chunk.end <= reached:
            continue
        gaps: list[Gap] = []
        is_empty = True  # then it does not hide the records that a later chunk has for its offsets
        for batch, header in intact_batches(chunk, content, gaps.append):
            is_empty = False
            if header.end_offset > max(at, reached):
                while gaps:
                    if (gap := gaps.pop()).end > reached:
                        on_gap(gap._replace(first=max(gap.first, reached)))
                reached = header.end_offset
                if header.base_offset < end:
                    yield batch, header
        for gap in gaps:  # later chunks may replace the end of this one
            for part in uncovered(candidates[index + 1 :], max(gap.first, reached), gap.end):
                on_gap(part._replace(why=gap.why))
        if not gaps and not is_empty:
            reached = chunk.end


def join_abridged(items: list[str], separator: str = "; ") -> str:
    """Join the first of these faults or names, and state how many others there are."""
    omitted = len(items) - MAX_LISTED_ITEMS
    return separator.join(items[:MAX_LISTED_ITEMS]) + (f"{separator}and {omitted:,} more" if omitted > 0 else "")


class Inventory(NamedTuple):
    """The contents of a backup, as its catalogs and the listings show them."""

    copied: list[ChunkName]
    ranges: dict[tuple[str, int], list[ObjectRange]]
    """The offsets that are in the tier, by topic id and partition."""
    tier: TierListing | None
    """None if no catalog is readable."""
    faults: list[str]
    """Sentences about corrupt catalogs and missing offsets."""
    unverified: list[str]
    """`CurrentTopic.unverified` of the newest restore point."""
    names: dict[str, str]
    """The topics' names, by their ids."""

    @property
    def file_count(self) -> int:
        return len(self.copied) + sum(each.objects for row in self.ranges.values() for each in row)

    def files(self, vanished: list[tuple[str, int, Gap]]) -> Iterator[BackupChunk]:
        """Yield the chunks, and then the objects of one partition at a time.

        :param vanished: gets the topic id, the partition and the offsets of objects that are no longer listed.
        """
        yield from self.copied
        for key, ranges in self.ranges.items():
            assert self.tier is not None
            objects = self.tier.objects(*key, ranges)
            vanished += [(*key, gap) for each in ranges for gap in uncovered(objects, each.first, each.end)]
            yield from objects

    def without_copy(self, chunk: TierChunk) -> Iterator[str]:
        """Name the offsets of an object that the backup's own chunks do not have."""
        topic_id, number = chunk.name.split("/")[-3:-1]
        own = (each for each in self.copied if (each.topic[:ID_DIGITS], each.partition) == (topic_id, int(number)))
        for gap in uncovered(merged(own, ()), chunk.first, chunk.end):
            yield f"offsets {gap.first} to {gap.end - 1} of {self.names[topic_id]}-{number}"


def take_inventory(store: Place) -> Inventory:
    """List a backup and the tier that it refers to, and compare them with the catalogs."""
    copied = chunks(store.names())
    ranges: dict[tuple[str, int], list[ObjectRange]] = {}
    faults = [store.corruption()] if isinstance(store, BackupFile) and store.corruption() else []
    unverified: list[str] = []
    names: dict[str, str] = {}
    tier = None
    restore_points = list_restore_points(store)
    for catalog in readable_catalogs(store, restore_points, faults):
        tier = tier or TierListing(store, catalog.cluster)
        mark_sealed(copied, catalog)
        for name, topic in catalog.topics.items():
            names[topic.id[:ID_DIGITS]] = name
            objects = tier.usable(catalog, name)
            ranges |= {(topic.id[:ID_DIGITS], number): row for number, row in objects.items()}
            current = current_topic(catalog, name, objects, copied, False, tier.log_start)
            faults += [f"the backup of {catalog.made} lacks {what}" for what in current.lost]
            if catalog.made == restore_points[-1]:
                unverified += current.unverified
            for number, (first, end) in enumerate(current.topic.partitions):
                row = merged(copied.get((current.topic.id, number), ()), objects.get(number, ()))
                faults += [
                    f"the backup of {catalog.made} lacks offsets {gap.first} to {gap.end - 1} of {name}-{number}"
                    for gap in uncovered(row, first, end)
                ]
    return Inventory([chunk for row in copied.values() for chunk in row], ranges, tier, faults, unverified, names)


def verify_backup(
    store: Place,
    on_progress: Callable[[int], object],
    inventory: Inventory | None = None,
    on_given_up: Callable[[str], object] = lambda _offsets: None,
) -> int:
    """Verify a backup and return its number of batches. `on_progress` is called with the number of files just read.

    :param inventory: the backup's inventory, if the caller has it already.
    :param on_given_up: is called with each range of offsets that `nebula tier skip` has taken from the backup.
    :raises BackupFailed: catalogs or batches are corrupt, chunks are missing, or there is no whole backup.
    """
    inventory = inventory or take_inventory(store)
    count = 0
    unreadable: list[tuple[BackupChunk, Gap]] = []
    vanished: list[tuple[str, int, Gap]] = []
    for chunk, content in read_ahead(store, inventory.files(vanished)):
        count += sum(1 for _batch in intact_batches(chunk, content, lambda gap: unreadable.append((chunk, gap))))
        on_progress(1)
    for chunk, gap in unreadable:
        if isinstance(chunk, TierChunk) and gap.why == GIVEN_UP:
            for offsets in inventory.without_copy(chunk):
                on_given_up(offsets)
    failed = {chunk for chunk, gap in unreadable if gap.why != GIVEN_UP}
    if vanished or any(isinstance(chunk, TierChunk) for chunk in failed):  # retention may have deleted them meanwhile
        if failed:
            failed = failed.intersection(inventory.files(vanished))
        inventory = take_inventory(store)
        failed -= {chunk for chunk in failed if isinstance(chunk, ChunkName)}.difference(inventory.copied)
    faults = [*inventory.faults, *(gap.why for chunk, gap in unreadable if chunk in failed)]
    faults += [
        f"offsets {gap.first} to {gap.end - 1} of {topic_id}/{number} were not read, because a listing left out "
        "their objects"
        for topic_id, number, gap in dict.fromkeys(vanished)
        if any(each.first < gap.end and gap.first < each.end for each in inventory.ranges.get((topic_id, number), ()))
    ]
    if faults:
        advice = "Create" if failed else "Run `nebula backup create` again. If the fault stays, create"
        raise BackupFailed(
            f"{join_abridged(faults)}. The intact data can be restored. {advice} a new backup in another location"
        )
    return count
