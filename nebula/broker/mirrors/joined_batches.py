"""Joins a source's small batches, so that a mirror checks and appends them together.
They stay separate batches in the log.

One at a time, each batch takes about 25 microseconds, whatever its size.
"""

from __future__ import annotations

import struct

from crc32c import crc32c

from nebula.client.core.records.committed_batches import NOBODY
from nebula.model import InvalidBatch, Term
from nebula.native import follow
from nebula.records.batch import (
    CONTROL,
    CRC_FROM,
    HEADER_SIZE,
    HORIZON,
    LENGTH_FROM,
    PRODUCER_AT,
    TRANSACTIONAL,
    Header,
)

MAX_JOINED_BYTES = 128 << 10
"""Joined batches are one step of a reactor turn, and go to one segment."""
_SCANNED = struct.Struct(">qiibIhi16xq6xi")
"""A header without its timestamps, its producer epoch and its sequence number."""
_EPOCH_MAGIC_CRC = struct.Struct(">ibI")
_NOBODY = struct.pack(">qhi", *NOBODY)


def joined(data: memoryview, first: Header, term: Term) -> tuple[Header, bytearray] | None:
    """Join the leading batches that are outside of transactions, have one leader epoch and no delete horizon,
    and have a record at every offset.

    :param first: the header of the first batch.
    :return: a header that covers them all, and the batches with `term` and without their producers.
        None unless there are several.
    :raises InvalidBatch: one is corrupt.
    """
    offset, source_epoch = first.base_offset, first.leader_epoch
    at, size = 0, min(len(data), MAX_JOINED_BYTES)
    batches = []
    while size - at >= HEADER_SIZE:
        base, length, epoch, magic, crc, attributes, delta, producer, count = _SCANNED.unpack_from(data, at)
        end = at + LENGTH_FROM + length
        if base != offset or epoch != source_epoch or magic != 2 or not at + HEADER_SIZE <= end <= size:
            break
        if attributes & (CONTROL | TRANSACTIONAL | HORIZON) or not 0 < count == delta + 1:
            break
        batches.append((at, end, crc, producer))
        offset += count
        at = end
    if len(batches) < 2:
        return None
    intact_until = follow(data[:at], first.base_offset, source_epoch, 0)[1]
    if intact_until < offset:
        raise InvalidBatch(f"the source's batch at offset {intact_until} has a wrong checksum")
    run = bytearray(data[:at])
    view, producer_from, producer_to = memoryview(run), PRODUCER_AT.start, PRODUCER_AT.start + len(_NOBODY)
    for at, end, crc, producer in batches:
        if producer >= 0:
            view[at + producer_from : at + producer_to] = _NOBODY
            crc = crc32c(view[at + CRC_FROM : end])
        _EPOCH_MAGIC_CRC.pack_into(run, at + LENGTH_FROM, term, 2, crc)
    count = offset - first.base_offset
    return first._replace(length=len(run) - LENGTH_FROM, last_offset_delta=count - 1, producer_id=-1, count=count), run
