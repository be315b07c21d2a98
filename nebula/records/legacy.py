"""Converts Kafka's message formats v0 and v1 to batches of format v2, keeping offsets, keys, values and timestamps.

A message is: offset, size, CRC-32, magic, attributes, timestamp (v1 only), key, value. The value of a compressed
message is a sequence of such messages. Their offsets are absolute in v0. In v1 they are relative, and the wrapper has
the absolute offset of the last one.
"""

import struct
import zlib
from collections.abc import Iterator
from itertools import groupby
from typing import NamedTuple

from nebula.model import InvalidBatch, Offset
from nebula.records.batch import CODEC_MASK, LENGTH_FROM, LOG_APPEND_TIME, MAGIC_AT, stamp
from nebula.records.compression import decompress
from nebula.records.record import MAX_RECORDS_BYTES, build_batch

_PREFIX = struct.Struct(">qiIbb")
_TIMESTAMP = struct.Struct(">q")
_SIZE = struct.Struct(">i")
LZ4_HEADER = bytes.fromhex("04224d18 60 40 82")
"""The frame header that Kafka's clients write. In format v0 its last byte, a checksum, is wrong (KIP-57)."""


class LegacyMessage(NamedTuple):
    offset: Offset
    magic: int
    attributes: int
    timestamp: int
    """-1 in format v0."""
    key: bytes | None
    value: bytes | None


def message_size(data: memoryview, at: int = 0) -> int:
    """The size of the message at `at`, according to its first twelve bytes."""
    return LENGTH_FROM + int(_SIZE.unpack_from(data, at + LENGTH_FROM - _SIZE.size)[0])


def convert_message(data: memoryview) -> list[bytearray]:
    """The batches for one message: one for each run of consecutive offsets. :raises InvalidBatch: it is corrupt."""
    try:
        outer = _decode_message(data)
        messages = list(_inner_messages(outer)) if outer.attributes & CODEC_MASK else [outer]
    except struct.error as error:
        raise InvalidBatch(f"a message of format v0 or v1 is malformed: {error}") from None
    time_type = outer.attributes & LOG_APPEND_TIME if outer.magic else 0
    batches = []
    # Within a run of consecutive offsets, the offset minus the index is constant.
    for _gap, numbered in groupby(enumerate(messages), lambda pair: pair[1].offset - pair[0]):
        run = [message for _number, message in numbered]
        rows = [(each.key, each.value, (), (outer if time_type else each).timestamp) for each in run]
        batch = build_batch(rows, codec=outer.attributes & CODEC_MASK, attributes=time_type)
        stamp(batch, run[0].offset, -1)
        batches.append(batch)
    return batches


def in_format_v2(data: memoryview) -> memoryview:
    """The records of a fetch response, with its complete messages converted.

    :raises InvalidBatch: one of those is corrupt.
    """
    parts: list[bytearray | memoryview] = []
    at = unchanged = 0
    while len(data) - at > MAGIC_AT:
        end = at + message_size(data, at)
        if data[at + MAGIC_AT] < 2:
            parts.append(data[unchanged:at])
            parts += convert_message(data[at : max(at, end)]) if end <= len(data) else []
            unchanged = end
        elif end <= at:
            break
        at = end
    return memoryview(b"".join([*parts, data[unchanged:]])) if parts else data


def _decode_message(data: memoryview) -> LegacyMessage:
    offset, _size, crc, magic, attributes = _PREFIX.unpack_from(data)
    if zlib.crc32(data[MAGIC_AT:]) != crc:
        raise InvalidBatch(f"the message at offset {offset} has a wrong checksum")
    timestamp = _TIMESTAMP.unpack_from(data, _PREFIX.size)[0] if magic else -1
    key, at = _read_field(data, _PREFIX.size + (_TIMESTAMP.size if magic else 0))
    return LegacyMessage(offset, magic, attributes, timestamp, key, _read_field(data, at)[0])


def _read_field(data: memoryview, at: int) -> tuple[bytes | None, int]:
    """A key or a value, and the index after it."""
    (size,) = _SIZE.unpack_from(data, at)
    at += _SIZE.size
    if at + size > len(data):
        raise InvalidBatch("a key or value is longer than its message")
    return (None, at) if size < 0 else (bytes(data[at : at + size]), at + size)


def _inner_messages(wrapper: LegacyMessage) -> Iterator[LegacyMessage]:
    """The messages inside a compressed one, with absolute offsets."""
    packed = wrapper.value or b""
    if not wrapper.magic and packed.startswith(LZ4_HEADER[:-1]):
        packed = LZ4_HEADER + packed[len(LZ4_HEADER) :]
    data = memoryview(decompress(wrapper.attributes & CODEC_MASK, packed, MAX_RECORDS_BYTES))
    inner = []
    while data:
        size = max(0, message_size(data))
        inner.append(_decode_message(data[:size]))
        data = data[size:]
    if not inner:
        raise InvalidBatch(f"the compressed message at offset {wrapper.offset} is empty")
    shift = wrapper.offset - inner[-1].offset if wrapper.magic else 0
    return (each._replace(offset=each.offset + shift) for each in inner)
