"""Builds and reads the records inside a batch. The broker's hot path does not use it."""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, NamedTuple

from nebula.model import Buffer, InvalidBatch, Offset
from nebula.native import crc32c, encode_records
from nebula.records.batch import (
    CODEC_MASK,
    CRC_FROM,
    HEADER,
    HEADER_SIZE,
    LENGTH_FROM,
    LOG_APPEND_TIME,
    Header,
    read_header,
)
from nebula.records.batch_memory import ALWAYS_FITS_BYTES, STORED, check_batch_size
from nebula.records.compression import compress, decompress

HeaderPair = tuple[str, bytes | None]
PlainRecord = tuple[bytes | None, bytes | None, Sequence[HeaderPair], int]
"""Key, value, headers, timestamp in ms."""
NULL_LENGTH = 1
"""The varint of -1, which is the length of a null key or value."""
MAX_RECORDS_BYTES = 64 << 20
RECENT_SECONDS = range(10**9 + 1, (1 << 31) - 1)
"""Timestamps that were meant as seconds, from the years 2001 to 2038: as milliseconds they would be in January 1970.
The round numbers at both ends are excluded, because programs use them for other purposes."""


class Record(NamedTuple):
    offset: Offset
    timestamp: int
    key: bytes | None
    value: bytes | None
    headers: tuple[HeaderPair, ...]


def record_size(record: Record) -> int:
    """The bytes of a record's key, value and headers."""
    headers = sum(len(name) + len(content or b"") for name, content in record.headers)
    return len(record.key or b"") + len(record.value or b"") + headers


def write_varint(out: bytearray, number: int) -> None:
    """Zigzag varint, as protobuf's sint64."""
    number = (number << 1) ^ (number >> 63)
    while number > 0x7F:
        out.append(number & 0x7F | 0x80)
        number >>= 7
    out.append(number)


def read_varint(buf: Buffer, at: int) -> tuple[int, int]:
    """Return the value and the index after it. :raises InvalidBatch: it is truncated or wider than 64 bits."""
    result = shift = 0
    while True:
        if at >= len(buf) or shift > 63:
            raise InvalidBatch("an unterminated varint")
        byte = buf[at]
        at += 1
        result |= (byte & 0x7F) << shift
        if byte < 0x80:
            return (result >> 1) ^ -(result & 1), at
        shift += 7


def encode_varint(number: int) -> bytes:
    """`number` as a zigzag varint. Nearly all numbers are small, and their bytes are made only once."""
    if 0 <= number < len(_SMALL_VARINTS):
        return _SMALL_VARINTS[number]
    out = bytearray()
    write_varint(out, number)
    return bytes(out)


def _encode_small_varints() -> tuple[bytes, ...]:
    encoded = []
    for number in range(2048):
        out = bytearray()
        write_varint(out, number)
        encoded.append(bytes(out))
    return tuple(encoded)


_SMALL_VARINTS = _encode_small_varints()
_ONE_BYTE = tuple(byte >> 1 ^ -(byte & 1) for byte in range(0x80))
"""The value of each zigzag varint of one byte."""
_new_tuple = tuple.__new__
_ZERO, _NULL = b"\x00", b"\x01"


def _encode_record(
    delta: int, delta_ms: int, key: bytes | None, value: bytes | None, headers: Sequence[HeaderPair]
) -> bytes:
    parts = [b"\0", encode_varint(delta_ms) if delta_ms else _ZERO, encode_varint(delta) if delta else _ZERO]
    parts += (_NULL,) if key is None else (encode_varint(len(key)), key)
    parts += (_NULL,) if value is None else (encode_varint(len(value)), value)
    parts.append(encode_varint(len(headers)) if headers else _ZERO)
    for name, content in headers:
        encoded = name.encode()
        parts += encode_varint(len(encoded)), encoded
        parts += (_NULL,) if content is None else (encode_varint(len(content)), content)
    body = b"".join(parts)
    return encode_varint(len(body)) + body


def encode_records_in_python(rows: Sequence[PlainRecord]) -> tuple[bytearray, int]:
    """The bytes that follow a batch's header, uncompressed, and the largest timestamp."""
    base = newest = rows[0][3] if rows else 0
    body = bytearray()
    for delta, (key, value, headers, timestamp) in enumerate(rows):
        body += _encode_record(delta, timestamp - base, key, value, headers)
        if timestamp > newest:
            newest = timestamp
    return body, newest


def build_batch(
    records: Iterable[PlainRecord],
    *,
    codec: int = 0,
    producer_id: int = -1,
    producer_epoch: int = -1,
    base_sequence: int = -1,
    attributes: int = 0,
) -> bytearray:
    """A batch of records given as (key, value, headers, timestamp_ms), ready to be stamped."""
    rows = tuple(records)
    body, newest = (encode_records and encode_records(rows)) or encode_records_in_python(rows)
    packed = compress(codec, body) if codec else body
    head = HEADER.pack(
        0,  # base offset
        HEADER_SIZE - LENGTH_FROM + len(packed),
        -1,  # leader epoch
        2,  # magic
        0,  # checksum
        attributes | codec,
        len(rows) - 1,  # last offset delta
        rows[0][3] if rows else 0,  # base timestamp
        newest,
        producer_id,
        producer_epoch,
        base_sequence,
        len(rows),
    )
    return sealed_batch(head, packed)


def sealed_batch(head: bytes, packed: bytes | bytearray) -> bytearray:
    """A batch of a header and its records, with the checksum."""
    batch = bytearray(head) + packed
    batch[CRC_FROM - 4 : CRC_FROM] = crc32c(memoryview(batch)[CRC_FROM:]).to_bytes(4, "big")
    return batch


def compress_batch(batch: bytes | bytearray, codec: int) -> bytearray:
    """A copy of an uncompressed batch with its records compressed. :raises InvalidBatch: unknown codec."""
    header = read_header(batch)
    packed = compress(codec, memoryview(batch)[HEADER_SIZE:])
    length = HEADER_SIZE - LENGTH_FROM + len(packed)
    return sealed_batch(HEADER.pack(*header._replace(length=length, attributes=header.attributes | codec)), packed)


def _read_bytes(buf: Buffer, at: int) -> tuple[bytes | None, int]:
    size, at = read_varint(buf, at)
    if size < 0:
        return None, at
    if at + size > len(buf):
        raise InvalidBatch("a record field longer than its batch")
    return bytes(buf[at : at + size]), at + size


def _read_headers(buf: Buffer, at: int) -> tuple[tuple[HeaderPair, ...], int]:
    count, at = read_varint(buf, at)
    if count < 0 or count > len(buf) - at:
        raise InvalidBatch("invalid header count")
    pairs: list[HeaderPair] = []
    for _ in range(count):
        name, at = _read_bytes(buf, at)
        content, at = _read_bytes(buf, at)
        pairs.append(((name or b"").decode("utf-8", "replace"), content))
    return tuple(pairs), at


def uncompressed_records(batch: Buffer, header: Header, divisor: int = STORED) -> bytes:
    """The bytes of a batch's records.

    :raises InvalidBatch: they do not decompress, or have more than `MAX_RECORDS_BYTES`.
    :raises BatchExceedsMemory: they exceed this part of the process's memory.
    """
    check_batch_size(header.size, divisor)
    data = bytes(memoryview(batch)[HEADER_SIZE : header.size])
    return decompress(header.codec, data, MAX_RECORDS_BYTES, divisor) if header.codec else data


def read_records(buf: Buffer, at: int = 0, max_bytes: int = MAX_RECORDS_BYTES) -> list[Record]:
    """The records of the batch at `at`.

    :raises InvalidBatch: the bytes are corrupt, or the records have more than `max_bytes` when decompressed.
    """
    records: list[Record] = []
    add_records(records, Record, (), read_header(buf, at), buf, at, max_bytes)
    return records


def add_records(
    records: list[Any],
    kind: type[tuple[Any, ...]],
    prefix: tuple[Any, ...],
    header: Header,
    buf: Buffer,
    at: int,
    max_bytes: int = MAX_RECORDS_BYTES,
) -> None:
    """Like `read_records`, but append each record as a tuple of the class `kind`, with `prefix` before its fields.

    Most numbers have one or two bytes and are read in place, because a call costs more.
    """
    base_offset, base_ms, attributes, count = header.base_offset, header.base_timestamp, header.attributes, header.count
    if header.length > ALWAYS_FITS_BYTES:
        check_batch_size(header.length)
    data = bytes(buf[at + HEADER_SIZE : at + LENGTH_FROM + header.length])
    if attributes & CODEC_MASK:
        data = decompress(attributes & CODEC_MASK, data, max_bytes)
    if not 0 <= count <= len(data):
        raise InvalidBatch(f"{count} records in {len(data)} bytes")
    at, is_append_time = 0, attributes & LOG_APPEND_TIME
    try:
        while count:
            count -= 1
            # Skip the record's length and its attributes byte.
            at = at + 2 if data[at] < 0x80 else at + 3 if data[at + 1] < 0x80 else read_varint(data, at)[1] + 1
            if (byte := data[at]) < 0x80:
                delta_ms, at = _ONE_BYTE[byte], at + 1
            else:
                delta_ms, at = read_varint(data, at)
            if (byte := data[at]) < 0x80:
                delta, at = _ONE_BYTE[byte], at + 1
            else:
                delta, at = read_varint(data, at)
            key, at = (None, at + 1) if data[at] == NULL_LENGTH else _read_field(data, at)
            value, at = _read_field(data, at)
            if data[at]:
                headers, at = _read_headers(data, at)
            else:
                headers, at = (), at + 1
            timestamp = header.max_timestamp if is_append_time else base_ms + delta_ms
            fields = base_offset + delta, timestamp, key, value, headers
            records.append(_new_tuple(kind, prefix + fields))
    except IndexError:
        raise InvalidBatch("a record field longer than its batch") from None


def timed_records(batch: Buffer) -> list[Record]:
    """The records of a batch, for a lookup by time.
    A batch that cannot be decoded counts as one record with its largest timestamp.

    Such a batch is a client's mistake: the broker does not decode records when they are produced.
    """
    try:
        return read_records(batch)
    except InvalidBatch:
        header = read_header(batch)
        return [Record(header.base_offset, header.newest_ms, None, None, ())]


def _read_field(data: bytes, at: int) -> tuple[bytes | None, int]:
    """Return a key or value and the index after it.
    If the field is truncated, that index is past the end of the data."""
    size = data[at]
    if size < 0x80:
        size, at = _ONE_BYTE[size], at + 1
    elif (high := data[at + 1]) < 0x80:
        size, at = (high << 6 | size >> 1 & 0x3F) ^ -(size & 1), at + 2
    else:
        size, at = read_varint(data, at)
    return (None, at) if size < 0 else (data[at : at + size], at + size)


# A quick scan of a batch's records, which skips their values and headers.


def scan_records(data: bytes, header: Header) -> Iterator[tuple[int, bool, int]]:
    """Read `uncompressed_records` one at a time. Yield the timestamp of each, whether it has a key, and the index of
    its offset delta. Most numbers have one byte and are read in place, because a call costs more.

    :raises InvalidBatch: the records are not as many as the header says.
    """
    end, varint, count, base = 0, read_varint, header.count, header.base_timestamp
    try:
        for _ in range(count):
            size = data[end]
            size, at = (size >> 1 ^ -(size & 1), end + 1) if size < 0x80 else varint(data, end)
            if size < 0:
                raise InvalidBatch("a record with a negative length")
            end = at + size
            time = data[at + 1]  # after an unused attributes byte
            time, delta_at = (time >> 1 ^ -(time & 1), at + 2) if time < 0x80 else varint(data, at + 1)
            at = delta_at
            while data[at] >= 0x80:  # skip the delta of its offset, except for the last byte
                at += 1
            yield base + time, not data[at + 1] & 1, delta_at  # the low bit of a zigzag number is its sign
    except IndexError:
        raise InvalidBatch("a record longer than its batch") from None
    if end != len(data):
        raise InvalidBatch(f"{count} records take {end} bytes, but the batch has {len(data)}")


def record_keys(batch: Buffer, header: Header) -> Iterator[tuple[Offset, bytes | None]]:
    """The offset and the key of each record, read one at a time. :raises InvalidBatch: a record is invalid."""
    data, base, width = uncompressed_records(batch, header), header.base_offset, header.width
    for _timestamp, _has_key, at in scan_records(data, header):
        delta, at = read_varint(data, at)
        if not 0 <= delta < width:
            raise InvalidBatch("a record with an offset outside its batch")
        yield base + delta, _read_bytes(data, at)[0]
