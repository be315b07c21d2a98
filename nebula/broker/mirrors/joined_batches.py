"""Joins a source's small batches, so that a mirror checks and appends them together.
They stay separate batches in the log.

One at a time, each batch takes about 25 microseconds, whatever its size.
"""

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
"""The maximum size of joined batches, which are appended in one step and to one segment."""
_HEADER_FIELDS = struct.Struct(">qiibIhi16xq6xi")
"""The batch header fields that `joined` reads: all but the timestamps, the producer epoch and the sequence."""
_EPOCH_MAGIC_CRC = struct.Struct(">ibI")
_NO_PRODUCER = struct.pack(">qhi", *NOBODY)


def joined(data: memoryview, first: Header, term: Term) -> tuple[Header, bytearray] | None:
    """Join the leading batches that are outside of transactions, have one leader epoch and no delete horizon,
    and have a record at every offset.

    :param first: the header of the first batch.
    :return: a header that covers them all, and the batches with `term` and without their producers.
        None unless there are several.
    :raises InvalidBatch: one is corrupt.
    """
    offset, source_epoch = first.base_offset, first.leader_epoch
    position, size = 0, min(len(data), MAX_JOINED_BYTES)
    batches = []
    while size - position >= HEADER_SIZE:
        base, length, epoch, magic, crc, attributes, delta, producer, count = _HEADER_FIELDS.unpack_from(data, position)
        end = position + LENGTH_FROM + length
        if base != offset or epoch != source_epoch or magic != 2 or not position + HEADER_SIZE <= end <= size:
            break
        if attributes & (CONTROL | TRANSACTIONAL | HORIZON) or not 0 < count == delta + 1:
            break
        batches.append((position, end, crc, producer))
        offset += count
        position = end
    if len(batches) < 2:
        return None
    intact_until = follow(data[:position], first.base_offset, source_epoch, 0)[1]
    if intact_until < offset:
        raise InvalidBatch(f"the source's batch at offset {intact_until} has a wrong checksum")
    run = bytearray(data[:position])
    view, producer_from, producer_to = memoryview(run), PRODUCER_AT.start, PRODUCER_AT.start + len(_NO_PRODUCER)
    for position, end, crc, producer in batches:
        if producer >= 0:
            view[position + producer_from : position + producer_to] = _NO_PRODUCER
            crc = crc32c(view[position + CRC_FROM : end])
        _EPOCH_MAGIC_CRC.pack_into(run, position + LENGTH_FROM, term, 2, crc)
    count = offset - first.base_offset
    return first._replace(length=len(run) - LENGTH_FROM, last_offset_delta=count - 1, producer_id=-1, count=count), run
