"""The names of chunks, and how a truncated chunk and a changed offset are recognized.

A chunk is *sealed* if its last batch reaches the end offset in its name. Where the last offsets have no record, such as
those of transaction markers, an empty batch covers them. Releases before 0.4.0 read that batch, but do not write it. So
a catalog says which chunks are sealed.

A batch's checksum does not cover its offset. So a chunk has a checksum of the offset in place of the leader epoch,
which no release reads from a chunk. Its first byte makes it negative, and distinguishes it from the epochs that
releases before 0.4.0 have left there.
"""

import re
import struct
from collections.abc import Iterable, Mapping, Sequence

from crc32c import crc32c

from nebula.backup.catalog import Catalog
from nebula.backup.places import Place
from nebula.model import InvalidBatch, Offset
from nebula.records.batch import Header, walk
from nebula.records.compaction import filler_batch

CHUNK_NAME = re.compile(r"topics/([0-9a-f]+)/(\d+)/(\d+)-(\d+)\.batches")
_EPOCH, _EPOCH_AT = struct.Struct(">i"), 12
_CHECKSUM_MARK = -0x5B
"""The first byte of an offset's checksum. The other three are from its CRC-32C."""


class ChunkName:
    """The name of a chunk, and the partition and offsets that it encodes."""

    __slots__ = ("content", "end", "first", "is_sealed", "name", "partition", "topic")

    def __init__(self, topic: str, partition: int, first: Offset, end: Offset) -> None:
        self.topic, self.partition, self.first, self.end = topic, partition, first, end
        self.name = f"topics/{topic}/{partition}/{first:020}-{end:020}.batches"
        self.is_sealed = False
        """Whether a catalog says that the chunk is sealed."""
        self.content: bytes | None = None
        """The batches of a chunk that is only in memory."""


def chunks(names: Iterable[str]) -> dict[tuple[str, int], list[ChunkName]]:
    """Return the chunks among these file names, by topic ID and partition number, sorted by offset."""
    by_partition: dict[tuple[str, int], list[ChunkName]] = {}
    for name in names:
        if parts := CHUNK_NAME.fullmatch(name):
            chunk = ChunkName(parts[1], int(parts[2]), int(parts[3]), int(parts[4]))
            by_partition.setdefault((chunk.topic, chunk.partition), []).append(chunk)
    for partition_chunks in by_partition.values():
        partition_chunks.sort(key=lambda chunk: chunk.first)
    return by_partition


def _reaches(data: bytes | bytearray, end: Offset) -> bool:
    return any(header.end_offset >= end for _at, header in walk(data))


def _offset_checksum(header: Header) -> int:
    return _CHECKSUM_MARK << 24 | crc32c(header.base_offset.to_bytes(8, "big", signed=True)) & 0xFFFFFF


def offset_ok(header: Header) -> bool:
    """Whether a batch's offset matches its checksum, or has none."""
    return header.leader_epoch >> 24 != _CHECKSUM_MARK or header.leader_epoch == _offset_checksum(header)


def seal_chunk(batches: bytearray, end: Offset) -> None:
    """Turn these batches into the content of a sealed chunk, with the checksums of their offsets."""
    for at, header in walk(batches):
        _EPOCH.pack_into(batches, at + _EPOCH_AT, _offset_checksum(header))
    if not _reaches(batches, end):
        batches += filler_batch(end - 1, end, 0)


def after_unsealed(store: Place, candidates: Iterable[ChunkName]) -> Offset:
    """Read chunks that any release may have written, and return the end of the last one that is not sealed, or 0."""

    def is_sealed(chunk: ChunkName) -> bool:
        try:
            return _reaches(store.read(chunk.name), chunk.end)
        except InvalidBatch, OSError:  # `check` reports these in any case
            return True

    return max((chunk.end for chunk in candidates if not is_sealed(chunk)), default=0)


def mark_sealed(copied: Mapping[tuple[str, int], Sequence[ChunkName]], catalog: Catalog) -> None:
    """Set `is_sealed` of the chunks of a catalog's partitions."""
    for topic in catalog.topics.values():
        for number, (_first, end) in enumerate(topic.partitions):
            first = topic.sealed_from.get(str(number), end)
            for chunk in copied.get((topic.id, number), ()):
                chunk.is_sealed = first <= chunk.first and chunk.end <= end
