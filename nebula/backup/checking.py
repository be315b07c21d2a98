"""Reads and verifies chunks: yields the intact batches, and reports corrupt or missing ones."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple

from nebula.backup.catalog import BackupFailed
from nebula.backup.making import ChunkName, chunks, moments, readable
from nebula.backup.places import Place
from nebula.model import InvalidBatch, Offset
from nebula.records.batch import Header, crc_ok, walk

NAMED = 20
"""Most faults that one message names."""


class Gap(NamedTuple):
    """Offsets of a partition whose records a backup should have, and has not."""

    first: Offset
    end: Offset
    why: str


def uncovered(row: Iterable[ChunkName], at: Offset, end: Offset) -> Iterator[Gap]:
    """The offsets from `at` to `end` for which a partition has no chunk."""
    for chunk in row:
        if at < min(chunk.first, end):
            yield Gap(at, min(chunk.first, end), "their file is missing")
        at = max(at, chunk.end)
    if at < end:
        yield Gap(at, end, "their file is missing")


def whole_batches(place: Place, chunk: ChunkName, lost: Callable[[Gap], object]) -> Iterator[tuple[memoryview, Header]]:
    """Yield the intact batches of a chunk. `lost` is called with each gap between them."""
    behind, why = chunk.first, ""
    try:
        data = memoryview(place.read(chunk.name))
        for where, header in walk(data):
            # The checksum does not cover a batch's offset. The first batch may begin before its chunk does.
            placed = (behind if where else 0) <= header.base_offset < chunk.end and chunk.first < header.end_offset
            if not placed or not crc_ok(data, where):
                why = why or f"{chunk.name} is damaged at byte {where}"
                continue
            if why:
                lost(Gap(behind, header.base_offset, why))
            behind, why = header.end_offset, ""
            yield data[where : where + header.size], header
    except InvalidBatch as corrupt:
        why = why or f"{chunk.name} is damaged: {corrupt}"
    except OSError as error:
        why = f"{chunk.name} cannot be read: {error.strerror or error}"
    if why:
        lost(Gap(behind, chunk.end, why))


def listed(faults: list[str]) -> str:
    """Some faults as one text."""
    return "; ".join(faults[:NAMED]) + (f"; and {len(faults) - NAMED:,} more" if len(faults) > NAMED else "")


def checked(place: Place, on_progress: Callable[[int], object]) -> int:
    """Verify a backup and return its number of batches. `on_progress` is called with the number of files just read.

    :raises BackupFailed: catalogs or batches are corrupt, chunks are missing, or there is no whole backup.
    """
    every, count = chunks(place.names()), 0
    faults: list[str] = []
    for catalog in readable(place, moments(place), faults):
        on_progress(1)
        for name, topic in catalog.topics.items():
            for number, (first, end) in enumerate(topic.partitions):
                for gap in uncovered(every.get((topic.id, number), ()), first, end):
                    faults.append(
                        f"the backup of {catalog.made} lacks offsets {gap.first} to {gap.end} of {name}-{number}"
                    )
    for row in every.values():
        for chunk in row:
            count += sum(1 for _batch in whole_batches(place, chunk, lambda gap: faults.append(gap.why)))
            on_progress(1)
    if faults:
        raise BackupFailed(f"{listed(faults)}. What is whole can be restored. Begin another backup in a new place")
    return count
