"""The record batch, format v2: read, check and stamp its header. Records are never parsed here.

The checksum does not cover `base_offset` (byte 0) and `leader_epoch` (byte 12). So the leader writes them in place,
and the producer's checksum stays valid from the producer's memory to every disk and every consumer.
"""

import struct
from collections.abc import Iterator
from typing import NamedTuple

from nebula.model import Buffer, InvalidBatch, Offset, Term
from nebula.native import crc32c

HEADER = struct.Struct(">qiibIhiqqqhii")
HEADER_SIZE = HEADER.size
_PREFIX = struct.Struct(">qiibI")
POSITION_FIELDS = struct.Struct(">qiibIhi")
"""The header up to the last offset's delta: all that is needed to check that batches follow each other."""
BEGINNING = struct.Struct(">qii")
"""Base offset, length and term."""
PRODUCER_AT, NO_PRODUCER = slice(43, 51), b"\xff" * 8
"""The position of a batch's producer ID, and the bytes there if it has none."""
ATTRIBUTES_AT = 22
"""The position of the low byte of the attributes. The high byte is unused."""
_OFFSET = struct.Struct(">q")
_EPOCH = struct.Struct(">i")
CRC_FROM = 21
MAGIC_AT = 16
LENGTH_FROM = 12
"""The header's `length` counts the bytes from here on."""
_MIN_LENGTH = HEADER_SIZE - LENGTH_FROM
MAX_LENGTH = 1 << 30
MAX_RECORDS = 1 << 17
"""The maximum number of records in a producer's batch.

Compacted topics inspect each record, and a kilobyte of zstd can hold millions. The smallest record has 9 bytes, so
without compression a batch of a mebibyte, the usual limit, never has that many. Java's producer splits a batch that is
too large, and librdkafka puts 10,000 records into one.
"""
PER_BYTE = 4
"""The maximum number of records per byte of a producer's batch, which bounds the work that a small batch can cause.

Inspecting a record takes 2 us. Offset deltas differ, so real records cannot be compressed indefinitely: 131,000 equal
records take 0.27 bytes each, and typical ones at least one byte.
"""

CODEC_MASK, LOG_APPEND_TIME, TRANSACTIONAL, CONTROL, HORIZON = 0x07, 0x08, 0x10, 0x20, 0x40
"""HORIZON: the base timestamp says when the batch's tombstones may be deleted (see `compaction.py`)."""
_TIMES = struct.Struct(">h4xqq")
TIMES_FROM = 21
"""Attributes, then the last offset's delta, then the two timestamps."""


class Header(NamedTuple):
    """The 61 bytes before the records. The field names are Kafka's."""

    base_offset: Offset
    length: int
    leader_epoch: Term
    magic: int
    crc: int
    attributes: int
    last_offset_delta: int
    base_timestamp: int
    max_timestamp: int
    producer_id: int
    producer_epoch: int
    base_sequence: int
    count: int  # type: ignore[assignment]  # Kafka's name; it hides tuple.count(), which is unused

    @property
    def size(self) -> int:
        """The size of the batch in bytes, including its header."""
        return self.length + LENGTH_FROM

    @property
    def end_offset(self) -> Offset:
        """The first offset after the batch."""
        return self.base_offset + self.last_offset_delta + 1

    @property
    def width(self) -> int:
        """The number of offsets that the batch covers; 0 for a term marker."""
        return self.last_offset_delta + 1

    @property
    def newest_ms(self) -> int:
        """The largest timestamp of its records, according to the header; -1 if it has none."""
        return _newest(self.attributes, self.base_timestamp, self.max_timestamp)

    @property
    def codec(self) -> int:
        return self.attributes & CODEC_MASK

    @property
    def is_control(self) -> bool:
        return bool(self.attributes & CONTROL)

    @property
    def is_transactional(self) -> bool:
        return bool(self.attributes & TRANSACTIONAL)

    @property
    def is_term_marker(self) -> bool:
        """A term marker: a control batch that covers no offset (position rule 2)."""
        return bool(self.attributes & CONTROL) and self.last_offset_delta == -1


def _newest(attributes: int, base_ms: int, max_ms: int) -> int:
    """The largest timestamp. If a client leaves `max_timestamp` at -1 (gotcha 39), this is the first record's."""
    return max_ms if max_ms >= base_ms or attributes & (LOG_APPEND_TIME | HORIZON) else base_ms


def newest_ms(batch: Buffer) -> int:
    """`Header.newest_ms` without making a Header, because it is needed for every batch that is written."""
    return _newest(*_TIMES.unpack_from(batch, TIMES_FROM))


def read_header(buf: Buffer, at: int = 0) -> Header:
    """The header at `at`. :raises InvalidBatch: too few bytes, another magic, or an impossible length."""
    if len(buf) - at < HEADER_SIZE:
        raise InvalidBatch(f"{len(buf) - at} bytes are too few for a batch header")
    header = tuple.__new__(Header, HEADER.unpack_from(buf, at))
    if header.magic != 2:
        raise InvalidBatch(f"magic {header.magic}, not 2")
    if not HEADER_SIZE - LENGTH_FROM <= header.length <= MAX_LENGTH or header.last_offset_delta < -1:
        raise InvalidBatch(f"invalid batch length {header.length} or offset range {header.last_offset_delta + 1}")
    return header


def stamp(buf: bytearray | memoryview, offset: Offset, term: Term) -> None:
    """Write the base offset and the term in place."""
    _OFFSET.pack_into(buf, 0, offset)
    _EPOCH.pack_into(buf, 12, term)


def crc_ok(buf: Buffer, at: int = 0) -> bool:
    """Whether the batch at `at` is complete and its checksum is correct."""
    _, length, _, magic, crc = _PREFIX.unpack_from(buf, at)
    end = at + LENGTH_FROM + length
    return bool(
        magic == 2 and length >= _MIN_LENGTH and end <= len(buf) and crc32c(memoryview(buf)[at + CRC_FROM : end]) == crc
    )


def valid_prefix(view: memoryview) -> tuple[int, int]:
    """The start and the end of the last batch before the first one that is not `crc_ok`; (0, 0) if there is none."""
    last, at, size, unpack = 0, 0, len(view), _PREFIX.unpack_from
    while size - at >= HEADER_SIZE:
        _, length, _, magic, crc = unpack(view, at)
        end = at + LENGTH_FROM + length
        if magic != 2 or not at + HEADER_SIZE <= end <= size or crc32c(view[at + CRC_FROM : end]) != crc:
            break
        last, at = at, end
    return last, at


def walk(buf: Buffer) -> Iterator[tuple[int, Header]]:
    """The index and the header of each batch. :raises InvalidBatch: the bytes do not end with a whole batch."""
    at, size = 0, len(buf)
    while at < size:
        header = read_header(buf, at)
        if (end := at + LENGTH_FROM + header.length) > size:
            raise InvalidBatch(f"a batch of {header.size} bytes, but only {size - at} remain")
        yield at, header
        at = end


class RefusedBatch(InvalidBatch):
    """A producer's batch that must not enter a log.

    Its `reason` is one of: corrupt, no_batch, too_large, invalid_record, unsupported_codec.
    """

    code = "NEB-1003"

    def __init__(self, reason: str, text: str) -> None:
        super().__init__(text)
        self.reason = reason


def check_produced(buf: Buffer, *, max_bytes: int) -> Header:
    """Check everything about a producer's batch except its timestamps (gotcha 23).

    :raises RefusedBatch: the batch must not enter the log.
    """
    if len(buf) < HEADER_SIZE or buf[MAGIC_AT] != 2:
        raise RefusedBatch("no_batch", "the records are not a batch in Kafka's message format v2")
    try:
        header = read_header(buf)
    except InvalidBatch as error:
        raise RefusedBatch("corrupt", str(error)) from error
    if header.size > max_bytes:
        raise RefusedBatch("too_large", f"a batch of {header.size} bytes; max.message.bytes is {max_bytes}")
    if header.size != len(buf):
        reason = "no_batch" if 0 < header.size < len(buf) else "corrupt"
        raise RefusedBatch(reason, "a produce request must have exactly one complete batch for each partition")
    if not crc_ok(buf):
        raise RefusedBatch("corrupt", "the batch is corrupt: its CRC-32C does not match its contents")
    if header.base_offset != 0 or header.count < 1 or header.last_offset_delta != header.count - 1:
        raise RefusedBatch("invalid_record", "the batch's base offset, record count and last offset are inconsistent")
    if header.base_sequence < 0 <= header.producer_id:
        raise RefusedBatch("invalid_record", "a batch from an idempotent producer must have a sequence number")
    limit = min(MAX_RECORDS, PER_BYTE * header.size)
    if header.count > limit:
        text = f"{header.count} records in a batch of {header.size} bytes; the maximum is {limit}"
        raise RefusedBatch("too_large", text)
    if header.is_control:
        raise RefusedBatch("invalid_record", "clients cannot write control batches")
    if header.codec > 4:
        raise RefusedBatch("unsupported_codec", f"unknown compression codec {header.codec}")
    return header
