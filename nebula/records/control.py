"""Control batches: term markers, membership changes and transaction markers.

A term marker covers no offset, and may carry a membership change. The other two cover one offset each.
"""

import json
import struct
from typing import NamedTuple

from crc32c import crc32c

from nebula.model import Buffer, InvalidBatch, Offset, Term, Voter
from nebula.records.batch import (
    CONTROL,
    CRC_FROM,
    HEADER,
    HEADER_SIZE,
    LENGTH_FROM,
    TRANSACTIONAL,
    Header,
    read_header,
    walk,
)
from nebula.records.compaction import filler_batch, is_filler
from nebula.records.record import build_batch, read_records

VOTERS_KEY = b"\x00\x00\x4e\x01"
"""Control record key: version 0, type 0x4E01; Kafka's clients skip control types they do not know."""


def term_marker(term: Term, offset: Offset, timestamp_ms: int) -> bytearray:
    """Build a new leader's first entry, which advances the term but not the offset."""
    fields = Header(
        base_offset=offset,
        length=HEADER_SIZE - LENGTH_FROM,
        leader_epoch=term,
        magic=2,
        crc=0,
        attributes=CONTROL,
        last_offset_delta=-1,
        base_timestamp=timestamp_ms,
        max_timestamp=timestamp_ms,
        producer_id=-1,
        producer_epoch=-1,
        base_sequence=-1,
        count=0,
    )
    return _with_crc(bytearray(HEADER.pack(*fields)))


def voters_batch(voters: tuple[Voter, ...], learners: tuple[Voter, ...], timestamp_ms: int) -> bytearray:
    """A membership change; the leader stamps it like any batch."""
    value = json.dumps({"voters": voters, "learners": learners}).encode()
    return build_batch([(VOTERS_KEY, value, (), timestamp_ms)], attributes=CONTROL)


def members_term_marker(
    term: Term, offset: Offset, voters: tuple[Voter, ...], learners: tuple[Voter, ...]
) -> bytearray:
    """A term marker with the record of a membership change.
    Like every marker it covers no offset (membership rule 4)."""
    buf = voters_batch(voters, learners, 0)
    header = read_header(buf)._replace(base_offset=offset, leader_epoch=term, last_offset_delta=-1)
    HEADER.pack_into(buf, 0, *header)
    return _with_crc(buf)


def _with_crc(buf: bytearray) -> bytearray:
    buf[CRC_FROM - 4 : CRC_FROM] = crc32c(memoryview(buf)[CRC_FROM:]).to_bytes(4, "big")
    return buf


def without_voters(data: Buffer) -> list[Buffer]:
    """Prepare batches for clients by replacing each membership change with an empty batch.

    Kafka has control batches only in topics with transactions, and librdkafka (2.16) has a bug with them: closing a
    consumer commits the offset after a control batch, even if the program never received the records before it.
    """
    view, chunks, unchanged_from = memoryview(data), list[Buffer](), 0
    for at, header in walk(view):
        if header.width and is_voters(view[at : at + header.size], header):
            chunks += [view[unchanged_from:at], _voters_placeholder(header)]
            unchanged_from = at + header.size
    return [each for each in (*chunks, view[unchanged_from:]) if len(each)]


def _voters_placeholder(change: Header) -> bytearray:
    """A filler for a membership change. Its timestamp distinguishes it from those that compaction leaves."""
    buf = bytearray(filler_batch(change.base_offset, change.end_offset, change.leader_epoch))
    time_ms = max(0, change.base_timestamp)
    HEADER.pack_into(buf, 0, *read_header(buf)._replace(base_timestamp=time_ms, max_timestamp=time_ms))
    return _with_crc(buf)


def is_voters_placeholder(header: Header) -> bool:
    """Whether a fetched batch stands for a membership change, so that its offset has never had a record."""
    return is_filler(header) and header.width == 1 and not header.attributes and header.base_timestamp >= 0


def is_voters(buf: Buffer, header: Header) -> bool:
    """Whether this control batch is a membership change, or a term marker that carries one."""
    return header.is_control and header.count == 1 and read_records(buf)[0].key == VOTERS_KEY


def read_voters(buf: Buffer) -> tuple[tuple[Voter, ...], tuple[Voter, ...]]:
    """Voters and learners of a membership change. :raises InvalidBatch: the batch is not one."""
    try:
        raw = json.loads(read_records(buf)[0].value or b"")
        return tuple(Voter(*v) for v in raw["voters"]), tuple(Voter(*v) for v in raw["learners"])
    except (ValueError, KeyError, TypeError, IndexError) as error:
        raise InvalidBatch(f"not a membership change: {error}") from error


# A transaction's end in a partition's log: a control batch that covers one offset, as Kafka writes it.
# Clients call it a marker.

_KEY, _VALUE = struct.Struct(">hh"), struct.Struct(">hi")
"""The record's key: version and type. Its value: version and the coordinator's epoch."""
ABORT, COMMIT = 0, 1


class TransactionEnd(NamedTuple):
    """The content of a transaction marker."""

    committed: bool
    """False if the transaction was aborted."""
    coordinator_epoch: int
    """The term of the coordinator that made the decision."""


def ends_transaction(header: Header) -> bool:
    return header.is_control and header.is_transactional


def end_batch(producer_id: int, producer_epoch: int, end: TransactionEnd, timestamp_ms: int) -> bytearray:
    """Build a transaction marker, ready to be stamped."""
    key, value = _KEY.pack(0, COMMIT if end.committed else ABORT), _VALUE.pack(0, end.coordinator_epoch)
    return build_batch(
        [(key, value, (), timestamp_ms)],
        producer_id=producer_id,
        producer_epoch=producer_epoch,
        attributes=CONTROL | TRANSACTIONAL,
    )


def read_end(batch: Buffer) -> TransactionEnd:
    """Decode a transaction marker. :raises InvalidBatch: the batch is not one."""
    try:
        record = read_records(batch)[0]
        kind, epoch = _KEY.unpack_from(record.key or b"")[1], _VALUE.unpack_from(record.value or b"")[1]
    except (struct.error, IndexError) as error:
        raise InvalidBatch(f"not a transaction marker: {error}") from error
    if kind not in (ABORT, COMMIT):
        raise InvalidBatch(f"a transaction marker of unknown type {kind}")
    return TransactionEnd(kind == COMMIT, epoch)
