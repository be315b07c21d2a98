"""How compaction changes batches: it removes records, and leaves an empty header where a batch had none to keep.

Rules that keep a compacted log valid (position rule 3):

1. Every offset stays covered. Batches keep their base offset and width, however many records are removed.
   So there is no hole where a reader could stall (gotcha 20), and each batch still begins where the one before ends.
2. A batch without any records left becomes *emptied* or part of a *filler*. An emptied batch is a header that keeps its
   producer, epoch and sequence, because its producer may still send it again. A filler is a header without a producer
   that covers a run of such batches of one term.
3. A position inside a filler is still a position of the log. A reader that continues there gets the rest of the filler
   (`filler_from`). Only fillers have positions inside.
4. Term markers and memberships are never touched. Transaction markers are removed long after their records
   (`nebula.storage.ended_transactions`), and the records of aborted transactions in the next pass. An emptied batch
   is no longer transactional, because it would open a transaction whose marker is gone.
5. A *tombstone* is a record with a key and no value: it deletes the key. When compaction first sees a batch with
   tombstones, it writes the batch's delete horizon as Kafka does (KIP-534): attribute bit 6, and the time in the base
   timestamp. The records' times are then relative to that.
6. A batch whose checksum is right and whose records cannot be read stays as it is. The broker does not read records
   when they are published, so this is a client error and not corruption: every replica has the same bytes.
   A batch that only exceeds this node's memory ends the pass instead, or a key in it could outlast its tombstone.
"""

from collections.abc import Callable, Iterator
from hashlib import blake2b
from typing import NamedTuple

from crc32c import crc32c

from nebula.model import Buffer, InvalidBatch, Offset, Term
from nebula.records.batch import (
    CRC_FROM,
    HEADER,
    HEADER_SIZE,
    HORIZON,
    LENGTH_FROM,
    LOG_APPEND_TIME,
    Header,
)
from nebula.records.batch_memory import BatchExceedsMemory
from nebula.records.compression import compress
from nebula.records.record import read_varint, uncompressed_records, write_varint

DIGEST_BYTES = 16
"""Bytes of the digest that stands for a longer key. Two keys with the same digest would lose data; among 2**32 keys the
probability of that is 2**-64."""
MAX_FILLER_OFFSETS = 1 << 30
"""How many offsets one filler covers at most: its width is an int32."""
LAST_HORIZON_MS = 1 << 62
"""`delete.retention.ms` may be the largest int64, and the horizon and the times relative to it must fit into one."""


class RecordSummary(NamedTuple):
    """A record inside a batch, as compaction sees it."""

    offset: Offset
    key: bytes | None
    tombstone: bool
    time: int
    """Relative to the base timestamp."""
    at: int
    """The index of the record's length field in the uncompressed records."""
    body: int
    """The index of the fields after its timestamp."""
    end: int


def key_or_digest(key: bytes) -> bytes:
    """The key itself, or its digest if the key is longer than that."""
    return key if len(key) < DIGEST_BYTES else blake2b(key, digest_size=DIGEST_BYTES).digest()


def is_filler(header: Header) -> bool:
    """Whether the batch is a filler, which only covers offsets."""
    return header.count == 0 and header.producer_id < 0 and not header.is_control


def filler_batch(base: Offset, end: Offset, term: Term) -> bytes:
    """A batch without records that covers `base` to `end`."""
    header = Header(
        base_offset=base,
        length=0,
        leader_epoch=term,
        magic=2,
        crc=0,
        attributes=0,
        last_offset_delta=end - base - 1,
        base_timestamp=-1,
        max_timestamp=-1,
        producer_id=-1,
        producer_epoch=-1,
        base_sequence=-1,
        count=0,
    )
    return _encode_batch(header, b"")


def filler_from(header: Header, offset: Offset) -> bytes:
    """The part of a filler from `offset` on. :raises InvalidBatch: it is no filler, or `offset` is not inside."""
    if not is_filler(header) or not header.base_offset < offset < header.end_offset:
        raise InvalidBatch(f"offset {offset} is not inside a filler at {header.base_offset}")
    return filler_batch(offset, header.end_offset, header.leader_epoch)


def locate_records(batch: Buffer, header: Header) -> tuple[bytes, list[RecordSummary]]:
    """Return the uncompressed records and the position of each. :raises InvalidBatch: they are corrupt."""
    data = uncompressed_records(batch, header)
    if header.count > len(data):
        raise InvalidBatch(f"{header.count} records in {len(data)} bytes")
    return data, list(_summarize_records(data, header))


def _summarize_records(data: bytes, header: Header) -> Iterator[RecordSummary]:
    base, cursor = header.base_offset, 0
    for _ in range(header.count):
        at = cursor
        size, cursor = read_varint(data, cursor)
        end = cursor + size
        timestamp_delta, body = read_varint(data, cursor + 1)
        offset_delta, cursor = read_varint(data, body)
        key_length, cursor = read_varint(data, cursor)
        key = None
        if key_length >= 0:
            key, cursor = data[cursor : cursor + key_length], cursor + key_length
        value_length, cursor = read_varint(data, cursor)
        if size < 0 or end > len(data) or cursor > end:
            raise InvalidBatch("a record longer than its batch")
        yield RecordSummary(base + offset_delta, key, value_length < 0, timestamp_delta, at, body, end)
        cursor = end


def compact_batch(
    batch: Buffer,
    header: Header,
    latest: Callable[[bytes], Offset | None],
    *,
    below: Offset,
    settled: Offset,
    now_ms: int,
    delete_after_ms: int,
    needed: bool,
    aborted: bool = False,
) -> Buffer | None:
    """The batch without the records that later ones have replaced.

    Returns `batch` itself if nothing changes, and None if the batch becomes part of a filler.

    :param latest: gives the offset of a key's last record below `below`.
    :param below: records from this offset on are kept.
    :param settled: tombstones below this offset are removed once their horizon has passed.
    :param needed: if no record is left, keep the header, because the producer may send the batch again.
    :param aborted: the batch belongs to an aborted transaction.
    """
    if aborted:
        return _empty_batch(header) if needed else None
    try:
        data, records = locate_records(batch, header)
    except BatchExceedsMemory:
        raise
    except InvalidBatch:
        return batch
    is_past_horizon = bool(header.attributes & HORIZON) and header.base_timestamp <= now_ms
    kept = []
    for row in records:
        if row.offset < below:
            if row.key is None or (latest(key_or_digest(row.key)) or 0) > row.offset:
                continue
            if row.tombstone and is_past_horizon and row.offset < settled:
                continue
        kept.append(row)
    has_horizon = bool(header.attributes & HORIZON) or not any(row.tombstone for row in kept)
    if len(kept) == len(records) and has_horizon:
        return batch
    if not kept:
        return _empty_batch(header) if needed else None
    return _rebuild_batch(header, data, kept, None if has_horizon else now_ms + delete_after_ms)


def _empty_batch(header: Header) -> bytes:
    attributes = header.attributes & LOG_APPEND_TIME
    fields = header._replace(attributes=attributes, base_timestamp=-1, max_timestamp=-1, count=0)
    return _encode_batch(fields, b"")


def with_delete_horizon(batch: Buffer, header: Header, horizon_ms: int) -> bytes:
    """The batch with the time when all of it may be deleted (rule 5)."""
    data, records = locate_records(batch, header)
    return _rebuild_batch(header, data, records, horizon_ms)


def with_later_horizon(batch: Buffer, header: Header, horizon_ms: int) -> bytes | None:
    """The batch with its tombstones kept until this time; None if none of them could be removed before."""
    if not header.attributes & HORIZON or header.base_timestamp >= horizon_ms:
        return None
    try:
        data, records = locate_records(batch, header)
    except BatchExceedsMemory:
        raise
    except InvalidBatch:  # rule 6
        return None
    return _rebuild_batch(header, data, records, horizon_ms) if any(row.tombstone for row in records) else None


def _rebuild_batch(header: Header, data: bytes, kept: list[RecordSummary], horizon_ms: int | None) -> bytes:
    """The batch with only the records in `kept`. With `horizon_ms` their times become relative to it."""
    base = header.base_timestamp if horizon_ms is None else min(horizon_ms, LAST_HORIZON_MS)
    body, view = bytearray(), memoryview(data)
    for row in kept:
        if horizon_ms is not None:
            _write_shifted_head(body, row, header.base_timestamp - base)
        body += view[row.at if horizon_ms is None else row.body : row.end]
    newest = header.max_timestamp
    if not header.attributes & LOG_APPEND_TIME:
        newest = max(header.base_timestamp + row.time for row in kept)
    attributes = header.attributes | (0 if horizon_ms is None else HORIZON)
    fields = header._replace(attributes=attributes, base_timestamp=base, max_timestamp=newest, count=len(kept))
    return _encode_batch(fields, compress(header.codec, body) if header.codec else body)


def _write_shifted_head(out: bytearray, row: RecordSummary, shift: int) -> None:
    """Write a record's length, attributes and relative timestamp, with `shift` added to that."""
    fields = bytearray(b"\0")
    write_varint(fields, row.time + shift)
    write_varint(out, len(fields) + row.end - row.body)
    out += fields


def _encode_batch(header: Header, body: bytes | bytearray) -> bytes:
    """Join a header and its records, and set the length and the checksum."""
    fields = header._replace(length=HEADER_SIZE - LENGTH_FROM + len(body))
    crc = crc32c(body, crc32c(HEADER.pack(*fields)[CRC_FROM:]))
    return HEADER.pack(*fields._replace(crc=crc)) + body
