"""Checks that a partition still has the history that a backup has copied, as `nebula.records.history` defines it.

A compacted topic is copied in full again when compaction has removed the last records that were copied, which identify
its history. The same happens after a change of `cleanup.policy`, and when its copy is half as old as
`delete.retention.ms`, as that is now or was at the previous backup.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from threading import BoundedSemaphore

from nebula.backup.catalog import Catalog, CatalogTopic
from nebula.backup.chunk_files import ChunkName
from nebula.backup.cluster_access import ClusterAccess
from nebula.backup.places import Place
from nebula.client.core.administration.admin import Config
from nebula.cluster.config_edits import topic_defaults
from nebula.cluster.configs import described_values, tombstone_ms
from nebula.cluster.equality import compare_records, readable_records
from nebula.errors.client import ClientError
from nebula.model import InvalidBatch, Offset, TopicPartition
from nebula.records.batch import Header, crc_ok, walk
from nebula.records.control import is_voters_placeholder
from nebula.records.history import batch_fingerprint, is_same_batch
from nebula.records.record import Record

_CHUNK_READS = BoundedSemaphore(4)
"""Limits the chunks that are in memory."""


def max_copy_age_ms(previous: Catalog, name: str, configs: Mapping[str, Config]) -> int:
    """The age up to which the copy of a compacted topic can be continued.

    The record that deletes a key stays for `delete.retention.ms`, as it is now or was at the previous backup. An older
    copy may have the key, and never learn of its deletion. Half of that time is left for reading.
    """
    retention_ms = tombstone_ms(described_values(configs))
    if (topic := previous.topics.get(name)) is None:
        return 0 if previous.made else retention_ms // 2  # a backup of other topics does not have its earlier configs
    in_force = {**topic_defaults(previous.defaults), **topic.configs}
    return min(retention_ms, tombstone_ms(in_force)) // 2


def has_gaps(batches: memoryview, at: Offset, end: Offset) -> bool:
    """Whether these batches, which were fetched from `at` on, lack a record before `end`."""
    for _position, header in walk(batches):
        if at < end and (header.base_offset > at or _has_lost_records(header)):
            return True
        at = header.end_offset
    return False


def is_compacted_at(cluster: ClusterAccess, tp: TopicPartition, offset: Offset) -> bool:
    """Whether the batch with this offset has lost records."""
    header = cluster.header_at(tp, offset)
    return header is not None and _has_lost_records(header)


def _has_lost_records(header: Header) -> bool:
    return header.count < header.width and not is_voters_placeholder(header)


def note_last_batch(topic: CatalogTopic, partition: int, header: Header) -> None:
    """Store the identity of the batch with which the copy of a partition ends. Messages of old formats have no stable
    checksum."""
    topic.epochs[str(partition)] = header.leader_epoch
    topic.checksums[str(partition)] = batch_fingerprint(header) if header.leader_epoch >= 0 else 0


def is_last_batch(header: Header, previous: CatalogTopic, partition: int) -> bool | None:
    """Whether this is the batch with which the previous copy of a partition ends; None if that is unknown."""
    key, copied = str(partition), previous.partitions[partition][1]
    return header.leader_epoch == previous.epochs[key] and is_same_batch(header, copied, previous.checksums.get(key, 0))


def has_last_records(
    cluster: ClusterAccess, store: Place, tp: TopicPartition, chunks: Sequence[ChunkName], first: Offset, may_lack: bool
) -> bool | None:
    """Whether the partition has the last records of these chunks, and no others up to their end; None if that is
    unknown.

    :param first: the partition's log start.
    :param may_lack: either side may lack records, because of compaction or `nebula tier skip`.
    """
    end = max(chunk.end for chunk in chunks)
    with suppress(InvalidBatch, OSError, ClientError):
        copied = [record for record in _last_records(store, chunks, first) if record.offset >= first]
        begin = copied[0].offset if copied else max(first, chunks[0].first)
        count, differences = compare_records(
            lambda side: copied if side == "copy" else cluster.committed_records(tp, begin, end), end, False
        )
        sides = {each.only_in for each in differences}
        if None in sides or not may_lack:
            return not sides
        if not sides or (count and "source" not in sides):
            return True
    return None


def _last_records(store: Place, chunks: Sequence[ChunkName], first: Offset) -> list[Record]:
    """The records of the last batch that has some. :raises InvalidBatch: it is corrupt."""
    for chunk in (chunk for chunk in reversed(chunks) if chunk.end > first):
        with _CHUNK_READS:
            data = store.read(chunk.name)
            if positions := [at for at, header in walk(data) if header.count]:
                if not crc_ok(data, positions[-1]):
                    raise InvalidBatch(chunk.name)
                return readable_records(memoryview(data)[positions[-1] :])
    return []
