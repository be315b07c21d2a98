"""Reads the segments that retention is about to delete, because the state of their producers must be kept."""

from collections.abc import Iterator, Sequence

from nebula.model import Buffer, Position
from nebula.native import verify
from nebula.records.batch import HEADER, HEADER_SIZE, LENGTH_FROM
from nebula.storage.disk import File
from nebula.storage.layout import SegmentFiles
from nebula.storage.segment import CorruptLog, Segment, read_at_least, read_batch, walk

BLOCK_BYTES = 512 << 10
LARGE_BATCH_BYTES = 32 << 10
"""Only the header of a larger batch is read. Otherwise deleting a log would cost as much I/O as writing it."""


def expired_batches(files: SegmentFiles, segments: Sequence[Segment], start: Position) -> Iterator[Buffer]:
    """Yield runs of the batches after `start`, for `ProducerState.append_all`. A batch may lack its records.

    :raises FileNotFoundError: a segment was deleted meanwhile. :raises CorruptLog: a chain is broken.
    """
    for segment in segments:
        file = files.disk.open(files.segment(segment.base))
        try:
            yield from _runs(file, segment, start)
        finally:
            file.close()


def _runs(file: File, segment: Segment, start: Position) -> Iterator[Buffer]:
    at, position = 0, segment.base
    while batch := next(walk(file, at, position, segment.size), None):
        if position >= start and batch.header.size < LARGE_BATCH_BYTES:
            block = read_at_least(file, HEADER_SIZE, min(BLOCK_BYTES, segment.size - at), at)
            size, offset, term = verify(block, position.offset, position.term)
            if size:
                at, position = at + size, Position(term, offset)
                yield memoryview(block)[:size]
                continue
        at, position = at + batch.header.size, batch.end
        if position > start and batch.header.is_control and batch.header.is_transactional:
            yield read_batch(file, batch)
        elif position > start:  # corrupt records do not keep a segment from being deleted
            yield HEADER.pack(*batch.header._replace(length=HEADER_SIZE - LENGTH_FROM))
    if position != segment.end:
        raise CorruptLog(f"the segment at {segment.base} is truncated at {position}")
