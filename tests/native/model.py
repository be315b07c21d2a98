"""A Python model of the fast path's handling of a client's bytes, without a node: `take`."""

import struct
from typing import Protocol

from crc32c import crc32c

from nebula.model import Buffer, Offset, Term
from nebula.native.reference import BATCH, IN_TRANSACTION, PRODUCER, SEQUENCES, Producers, note_batch
from nebula.records.batch import BEGINNING, CRC_FROM, HEADER, HEADER_SIZE, LENGTH_FROM, MAX_RECORDS, PER_BYTE
from tests.support.apis import Api

_INT, _SHORT = struct.Struct(">i"), struct.Struct(">h")


def _continues(known: bytes | None, epoch: int, first: int) -> bool:
    """Does a batch with these numbers come right behind the last one of its producer? An unknown
    producer begins with 0."""
    if known is None:
        return first == 0
    if known[PRODUCER.size - 1] & IN_TRANSACTION:
        return False
    before = PRODUCER.unpack_from(known)[1]
    if epoch != before:
        return epoch > before and first == 0
    return bool(first == (BATCH.unpack_from(known, len(known) - BATCH.size)[1] + 1) % SEQUENCES)


LOWEST, FLEXIBLE, BY_ID, HIGHEST = 7, 9, 13, 13
"""Versions of Produce: 7 is the first that allows every compression codec, from 9 on lengths are compact (KIP-482),
and 13 has the topic's id instead of its name."""


class RunFields(Protocol):
    """The batches that clients have sent a partition."""

    data: bytearray
    """The batches, stamped, one behind the other."""
    offset: Offset
    """Where the next one begins."""
    term: Term
    log_start: Offset
    """Of the partition, for the answers."""
    most_bytes: int
    """Of a batch."""
    oldest_ms: int
    latest_ms: int
    """The times that a batch's records may have."""
    producers: Producers
    grown: int
    """By how many bytes `producers` has grown."""


Topics = dict[bytes, dict[int, RunFields]]
"""A topic's name, or a zero byte and its id for newer clients → the open runs of its partitions."""
_NOTHING_OPEN: dict[int, RunFields] = {}
Row = tuple[int, RunFields, memoryview, tuple[int, ...]]
"""Partition, its run, the batch and its header."""


def take(data: Buffer, topics: Topics) -> tuple[int, list[bytes]]:
    """Take the everyday publishes at the head of `data`:
    their batches are stamped and copied into the runs of their partitions.

    It stops in front of the first other request, of which nothing is taken. Returns where that is, and the answers.
    """
    at, view, answers = 0, memoryview(data), list[bytes]()
    while len(data) - at >= 4 and at + 4 < (stop := at + 4 + _INT.unpack_from(data, at)[0]) <= len(data):
        try:
            found = _read(view[at + 4 : stop], topics)
        except struct.error, IndexError:
            break
        if found is None:
            break
        version, acks, chosen = found
        answer = _carry_out(version, view[at + 8 : at + 12], chosen)
        if acks:
            answers.append(answer)
        at = stop
    return at, answers


def _read(frame: memoryview, topics: Topics) -> tuple[int, int, list[tuple[bytes, list[Row]]]] | None:
    """The version and acks of an everyday publish, and its batches by topic. None: it is not one.

    :raises struct.error, IndexError: the frame is cut short.
    """
    key, version = _SHORT.unpack_from(frame)[0], _SHORT.unpack_from(frame, 2)[0]
    if key != Api.Produce or not LOWEST <= version <= HIGHEST:
        return None
    compact = version >= FLEXIBLE
    at = 10 + max(0, _SHORT.unpack_from(frame, 8)[0])  # behind the client's id
    if compact:
        if frame[at] or frame[at + 1]:  # tags, a transaction
            return None
        at += 2
    else:
        if _SHORT.unpack_from(frame, at)[0] != -1:
            return None
        at += 2
    if (acks := _SHORT.unpack_from(frame, at)[0]) not in (-1, 0, 1):
        return None
    count, at = _count(frame, at + 6, compact)
    chosen: list[tuple[bytes, list[Row]]] = []
    seen: list[RunFields] = []
    for _ in range(count):
        name, at = _name(frame, at, version)
        parts, at = _count(frame, at, compact)
        if parts < 1 or not name:
            return None
        rows: list[Row] = []
        topic = b"\0" + name if version >= BY_ID else name
        for _ in range(parts):
            row, at = _row(frame, at, topic, compact, topics)
            if row is None or any(row[1] is run for run in seen):
                return None
            rows.append(row)
            seen.append(row[1])
        if compact:
            if frame[at]:
                return None
            at += 1
        chosen.append((name, rows))
    if compact:
        if frame[at]:
            return None
        at += 1
    return (version, acks, chosen) if chosen and at == len(frame) else None


def _uvarint(frame: memoryview, at: int) -> tuple[int, int]:
    """A number and the index behind it; -1 if it is wider than 32 bits."""
    number = shift = 0
    while shift < 35:
        byte = frame[at]
        at += 1
        number |= (byte & 0x7F) << shift
        if byte < 0x80:
            return number, at
        shift += 7
    return -1, at


def _count(frame: memoryview, at: int, compact: bool) -> tuple[int, int]:
    """A length or a number of elements, and the index behind it. Null is -1, or less."""
    if compact:
        number, at = _uvarint(frame, at)
        return number - 1, at
    return _INT.unpack_from(frame, at)[0], at + 4


def _name(frame: memoryview, at: int, version: int) -> tuple[bytes, int]:
    """A topic's name or id, and the index behind it. Empty if it is cut short."""
    if version >= BY_ID:
        size = 16
    elif version >= FLEXIBLE:
        size, at = _count(frame, at, True)
    else:
        size, at = _SHORT.unpack_from(frame, at)[0], at + 2
    name = bytes(frame[at : at + size]) if size > 0 else b""
    return (name if len(name) == size else b""), at + size


def _row(frame: memoryview, at: int, topic: bytes, compact: bool, topics: Topics) -> tuple[Row | None, int]:
    """One partition's batch, and the index behind it. None: it must go another way."""
    index = _INT.unpack_from(frame, at)[0]
    run = topics.get(topic, _NOTHING_OPEN).get(index)
    if run is None:
        return None, at
    size, at = _count(frame, at + 4, compact)
    if not HEADER_SIZE <= size <= min(run.most_bytes, len(frame) - at):
        return None, at
    batch = frame[at : at + size]
    at += size + compact
    if compact and frame[at - 1]:  # tags
        return None, at
    header = HEADER.unpack_from(batch)
    return ((index, run, batch, header) if _is_plain(batch, header, run) else None), at


def _is_plain(batch: memoryview, header: tuple[int, ...], run: RunFields) -> bool:
    """Is the batch valid and ordinary, and does it continue what its producer has sent before?"""
    base, length, _, magic, crc, attributes, delta, first_ms, last_ms, producer, epoch, first, count = header
    return (
        base == 0
        and length == len(batch) - LENGTH_FROM
        and magic == 2
        and attributes in range(5)
        and count == delta + 1
        and 0 <= delta < min(MAX_RECORDS, PER_BYTE * len(batch))
        and last_ms >= 0
        and run.oldest_ms <= first_ms <= last_ms <= run.latest_ms
        and (producer < 0 or (first >= 0 and _continues(run.producers.get(producer), epoch, first)))
        and crc32c(batch[CRC_FROM:]) == crc
    )


def _carry_out(version: int, correlation_id: memoryview, chosen: list[tuple[bytes, list[Row]]]) -> bytes:
    """Put the batches of a request into their runs. Returns its answer as a frame."""
    compact = version >= FLEXIBLE
    out = [correlation_id, b"\0" if compact else b"", _size(len(chosen), compact)]
    for name, rows in chosen:
        if version < FLEXIBLE:
            out.append(_SHORT.pack(len(name)))
        elif version < BY_ID:
            out.append(_size(len(name), True))
        out += name, _size(len(rows), compact)
        for index, run, batch, header in rows:
            out.append(_ANSWER.pack(index, 0, _add(run, batch, header), -1, run.log_start))
            out.append(b"\1\0\0" if compact else _NO_ERRORS if version >= 8 else b"")
        if compact:
            out.append(b"\0")
    out.append(b"\0\0\0\0\0" if compact else b"\0\0\0\0")  # it need not wait; tags
    return _INT.pack(sum(map(len, out))) + b"".join(out)


_ANSWER = struct.Struct(">ihqqq")
"""Partition, error, base offset, append time, log start."""
_NO_ERRORS = b"\0\0\0\0\xff\xff"
"""Of single records, and no message."""


def _size(number: int, compact: bool) -> bytes:
    """A length or a number of elements."""
    if not compact:
        return _INT.pack(number)
    number, out = number + 1, bytearray()
    while number > 0x7F:
        out.append(number & 0x7F | 0x80)
        number >>= 7
    return bytes((*out, number))


def _add(run: RunFields, batch: memoryview, header: tuple[int, ...]) -> Offset:
    """Stamp a batch and put it behind the others. Returns its offset."""
    base, (_, length, _, _, _, _, delta, _, last_ms, producer, epoch, first, _) = run.offset, header
    run.data += BEGINNING.pack(base, length, run.term)
    run.data += batch[BEGINNING.size :]
    run.offset = end = base + delta + 1
    if producer >= 0:
        run.grown += note_batch(run.producers, producer, epoch, first, delta, last_ms, end, run.term)
    return base
