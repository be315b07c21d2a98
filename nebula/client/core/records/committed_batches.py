"""Prepares committed batches for another cluster, which gets them through a backup or a mirror.

That cluster assigns the same producer IDs to other producers. So the batches' producer fields are cleared, and the
batches of aborted transactions are omitted.
"""

import struct
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from crc32c import crc32c

from nebula.model import Buffer, Offset
from nebula.records.aborted import AbortedBatches
from nebula.records.batch import CRC_FROM, TRANSACTIONAL, Header, walk

if TYPE_CHECKING:
    from nebula.wire import bodies

_ATTRIBUTES = struct.Struct(">h")
_CRC = struct.Struct(">I")
_OFFSET = struct.Struct(">q")
_PRODUCER = struct.Struct(">qhi")
_ATTRIBUTES_AT, _CRC_AT, _PRODUCER_AT = 21, 17, 43
NOBODY = (-1, -1, -1)
"""Producer id, epoch and sequence of a batch without a producer."""


def committed_between(
    data: memoryview, aborted: Sequence[bodies.FetchResponseAbortedTransactions], first: Offset, end: Offset
) -> Iterator[tuple[Header, bytearray]]:
    """The committed batches with records between two offsets, without their producers.

    :param data: as fetched with the isolation level "read_committed".
    :param aborted: the transactions that the response lists.
    """
    aborted_batches = AbortedBatches(aborted)
    for at, header in walk(data):
        if header.base_offset >= end:
            return
        if (
            aborted_batches.covers(data, at, header)
            or header.is_control
            or not header.count
            or header.end_offset <= first
        ):
            continue
        yield header, without_producer(data[at : at + header.size], header)


def header_at(data: memoryview, offset: Offset) -> Header | None:
    """The header of the batch with this offset; None if there is none among these."""
    return next((each for _at, each in walk(data) if each.base_offset <= offset < each.end_offset), None)


def without_producer(batch: Buffer, header: Header) -> bytearray:
    """A copy of a batch that belongs to no producer and no transaction."""
    copy = bytearray(batch)
    if header.producer_id >= 0 or header.is_transactional:
        _PRODUCER.pack_into(copy, _PRODUCER_AT, *NOBODY)
        _ATTRIBUTES.pack_into(copy, _ATTRIBUTES_AT, header.attributes & ~TRANSACTIONAL)
        _CRC.pack_into(copy, _CRC_AT, crc32c(memoryview(copy)[CRC_FROM:]))
    return copy


def batch_for_restore(batch: Buffer, offset: Offset) -> bytearray:
    """A copy of a batch for a topic that is being restored, marked with the offset at which it belongs."""
    copy = bytearray(batch)
    _OFFSET.pack_into(copy, 0, ~offset)
    return copy
