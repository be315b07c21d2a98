"""Scrubbing: rereads sealed segments, to find bit rot before a consumer needs the bytes (scenario 23)."""

from collections.abc import Generator
from typing import NamedTuple

from nebula.model import Position
from nebula.native import follow
from nebula.storage.disk import Disk
from nebula.storage.segment import Segment, UnreadableLog, read_at_least, walk

STEP_BYTES = 256 << 10
"""Bytes checked in one step: a fraction of a millisecond for the CRC, and some milliseconds for a slow disk."""


class ScrubResult(NamedTuple):
    wrong: str
    """Empty if nothing is."""
    batches: int


def scrub(disk: Disk, path: str, segment: Segment) -> Generator[None, None, ScrubResult]:
    """Job: check every batch of a sealed segment.

    It may run on another thread, because a sealed segment does not change. If the segment was replaced meanwhile,
    the result means nothing. So the caller must check that the segment's row is still the same.
    :raises FileNotFoundError: the segment was deleted meanwhile.
    """
    file, at, end, batches, pause = disk.open(path), 0, segment.base, 0, STEP_BYTES
    try:
        while at < segment.size:
            block = read_at_least(file, 1, min(STEP_BYTES, segment.size - at), at)
            size, offset, _newest, _last, count, *_ = follow(block, end.offset, end.term, 0)
            at, end, batches = at + size, Position(end.term, offset), batches + count
            if not size:  # a control batch, a transaction, another term, a batch longer than the block, or corruption
                before = at
                for batch in walk(file, at, end, segment.size, check=True):
                    at, end, batches = at + batch.header.size, batch.end, batches + 1
                    # Many such batches may follow, and each would cost a block. Every log has a few term markers.
                    if batch.header.is_term_marker or at >= before + STEP_BYTES // 2:
                        break
                if at == before:
                    break
            if at >= pause:
                pause = at + STEP_BYTES // 2
                yield
    except UnreadableLog as error:
        return ScrubResult(f"the segment at {segment.base} is corrupt after {end}: {error}", batches)
    finally:
        file.close()
    return ScrubResult("" if end == segment.end else f"the segment at {segment.base} is corrupt after {end}", batches)
