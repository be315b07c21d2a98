"""The kernel in Python: it runs where the one in C does not, and says what that one must do."""

from __future__ import annotations

import struct
from typing import Protocol

from crc32c import crc32c

from nebula.model import Buffer, Offset, Term

_HEADER = struct.Struct(">qiibIhiqqqhii")
"""A batch's header; `nebula.records.batch` describes it."""
_STAMP = struct.Struct(">qii")
"""Its first fields: offset, length and term."""
_INT, _SHORT = struct.Struct(">i"), struct.Struct(">h")
_HEADER_SIZE, _LENGTH_FROM, _CRC_FROM = 61, 12, 21
_TRANSACTIONAL, _CONTROL, _LATEST_COUNTS, _CODECS = 0x10, 0x20, 0x08 | 0x40, range(5)
MAX_RECORDS, PER_BYTE = 1 << 17, 4
"""Most records of a producer's batch, and most for each of its bytes (`nebula.records.batch`)."""


# ── batches in a log ────────────────────────────────────────────────────────────────────────────────────────────────

Mark = tuple[int, Offset, int]
"""Where a batch begins: index, offset, and the largest timestamp before it."""


def follow(run: Buffer, offset: Offset, term: Term, every: int) -> tuple[int, Offset, int, int, int, int, list[Mark]]:
    """Follow the batches that continue a log at `offset` in `term`: whole ones with records and the right checksum.

    It stops in front of the first other batch. That is no error: a control batch, one of a transaction or a higher term may follow. Returns

    1. the bytes that were followed, 2. the offset behind them, 3. their largest timestamp, or -1 if there is none,
    4. where the last batch begins, or -1 if there is none, 5. how many batches there are, 6. how many of them are numbered by
    their producers, 7. a mark for each batch that begins at least `every` bytes behind the one before; none if `every` is 0.
    """
    at, newest, last, count, numbered = 0, -1, -1, 0, 0
    marks: list[Mark] = []
    size, view, unpack, due = len(run), memoryview(run), _HEADER.unpack_from, every or len(run)
    while size - at >= _HEADER_SIZE:
        base, length, epoch, magic, crc, attributes, delta, first_ms, last_ms, producer, _, _, _ = unpack(run, at)
        end = at + _LENGTH_FROM + length
        if end - at < _HEADER_SIZE or end > size or base != offset or epoch != term or magic != 2:
            break
        if attributes & (_CONTROL | _TRANSACTIONAL) or delta < 0 or crc32c(view[at + _CRC_FROM : end]) != crc:
            break
        if at >= due:
            marks.append((at, offset, newest))
            due = at + every
        newest = max(newest, last_ms if last_ms >= first_ms or attributes & _LATEST_COUNTS else first_ms)
        offset += delta + 1
        at, last, count, numbered = end, at, count + 1, numbered + (producer >= 0)
    return at, offset, newest, last, count, numbered, marks


# ── idempotent producers ────────────────────────────────────────────────────────────────────────────────────────────

KEPT = 5
"""Batches remembered of each producer: the max.in.flight.requests.per.connection of an idempotent client."""
SEQUENCES = 1 << 31
PRODUCER = struct.Struct(">qhqB")
"""Producer id, epoch, largest timestamp of its last batch, how many batches follow."""
BATCH = struct.Struct(">iiqi")
"""First and last sequence number, offset behind the last record, term."""
IN_TRANSACTION = 0x80
"""Added to the number of batches of a producer that has a transaction open: it publishes nothing in the everyday way."""
OVERHEAD = 150
"""Bytes that Python needs for one more entry of a dictionary: the number, the bytes object, its place in the table."""
Producers = dict[int, bytes]
"""Producer id → `PRODUCER` and its last batches, oldest first. The longest silent producer stands first."""


def remember(run: Buffer, producers: Producers) -> int:
    """Note the numbered batches of `run` in `producers`. They are whole and stamped. Returns by how many bytes that has grown."""
    at, grown, unpack = 0, 0, _HEADER.unpack_from
    while at < len(run):
        base, length, term, _, _, attributes, delta, _, last_ms, number, epoch, first, _ = unpack(run, at)
        if number >= 0 and not attributes & _CONTROL:
            grown += note(producers, number, epoch, first, delta, last_ms, base + delta + 1, term)
        at += _LENGTH_FROM + length
    return grown


def note(
    producers: Producers, number: int, epoch: int, first: int, delta: int, last_ms: int, end: Offset, term: Term
) -> int:
    """Note one batch, with the fields of its header and where it ends. Returns by how many bytes `producers` has grown."""
    known = producers.pop(number, None)  # back in below, as the last
    older = b""
    if known is not None and epoch <= PRODUCER.unpack_from(known)[1]:
        older = known[max(PRODUCER.size, len(known) - (KEPT - 1) * BATCH.size) :]
    row = producers[number] = b"".join((
        PRODUCER.pack(number, epoch, last_ms, len(older) // BATCH.size + 1),
        older,
        BATCH.pack(first, (first + delta) % SEQUENCES, end, term),
    ))  # fmt: skip
    return len(row) - len(known) if known is not None else len(row) + OVERHEAD


def _continues(known: bytes | None, epoch: int, first: int) -> bool:
    """Does a batch with these numbers come right behind the last one of its producer? An unknown producer may begin anywhere."""
    if known is None:
        return True
    if known[PRODUCER.size - 1] & IN_TRANSACTION:
        return False
    before = PRODUCER.unpack_from(known)[1]
    if epoch != before:
        return epoch > before and first == 0
    return bool(first == (BATCH.unpack_from(known, len(known) - BATCH.size)[1] + 1) % SEQUENCES)


# ── everyday publishes ──────────────────────────────────────────────────────────────────────────────────────────────

LOWEST, FLEXIBLE, BY_ID, HIGHEST = 7, 9, 13, 13
"""Versions of Produce: 7 is the first that allows every compression codec, from 9 on lengths are compact (KIP-482), and 13 has the
topic's id instead of its name."""
MOST_BATCHES = 64
"""Batches of one request. A request with more of them is not an everyday one."""


class RunFields(Protocol):
    """The batches that clients have sent a partition in this turn."""

    data: bytearray
    """The batches, stamped, one behind the other."""
    offset: Offset
    """Where the next one begins."""
    term: Term
    log_start: Offset
    """Of the partition, for the answers."""
    room: int
    """With more bytes than this the run takes no more: it has to be closed, and another one opened."""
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
Answers = tuple[bytearray, int, tuple[RunFields, ...], int, bytes]
"""Answers to requests of one producer, which have batches for the same partitions: the frames, how many they are, the runs that must be
committed before they are true, the version, and the header of the last batch for each of these runs."""
Row = tuple[int, RunFields, memoryview, tuple[int, ...]]
"""Partition, its run, the batch and its header."""


class _Missing(Exception):
    """The partition has no open run, or its run is full."""


def take(
    data: Buffer, at: int, end: int, bare: bool, most: int, topics: Topics
) -> tuple[int, list[Answers], tuple[bytes, int] | None]:
    """Take the everyday publishes that stand one behind the other in `data`, from `at` on and before `end`. `most` bounds their number.

    An everyday publish has plain batches for partitions with open runs. They are stamped and copied into these runs, and the answers are
    ready, although they are not true yet. With `bare` there is a single request, without its length before it.

    It stops in front of the first other request, of which nothing is taken. Returns where that is, the answers, and which partition has no
    open run if this is why.
    """
    if at < 0 or end > len(data):
        raise ValueError("take(): places outside of the data")
    answers: list[Answers] = []
    view = memoryview(data)
    while most > 0 and (bare or end - at >= 4):
        start = at if bare else at + 4
        stop = end if bare else start + _INT.unpack_from(data, at)[0]
        if not start < stop <= end:
            break
        try:
            found = _read(view[start:stop], topics)
        except _Missing as missing:
            return at, answers, missing.args
        except (struct.error, IndexError):
            break
        if found is None:
            break
        version, chosen = found
        rows = [row for _name, rows in chosen for row in rows]
        runs, headers = tuple(row[1] for row in rows), b"".join(row[2][:_HEADER_SIZE] for row in rows)
        if not answers or not _same_kind(answers[-1], runs, version, headers):
            answers.append((bytearray(), 0, runs, version, headers))
        frames, count = answers[-1][:2]
        frames += _carry_out(version, view[start + 4 : start + 8], chosen)
        answers[-1] = frames, count + 1, runs, version, headers
        at, most = stop, most - 1
    return at, answers, None


def _same_kind(answers: Answers, runs: tuple[RunFields, ...], version: int, headers: bytes) -> bool:
    """Are these the answers to requests of the same producer and version, and for the same partitions?"""
    same = answers[2] == runs and answers[3] == version
    producers = [slice(at + 43, at + 51) for at in range(0, len(headers), _HEADER_SIZE)] if same else []
    return same and all(headers[each] == answers[4][each] for each in producers)


def _read(frame: memoryview, topics: Topics) -> tuple[int, list[tuple[bytes, list[Row]]]] | None:
    """The version of an everyday publish, and its batches by topic. None: it is not one.

    :raises _Missing: a partition has no open run. :raises struct.error, IndexError: the frame is cut short.
    """
    key, version = _SHORT.unpack_from(frame)[0], _SHORT.unpack_from(frame, 2)[0]
    if key != 0 or not LOWEST <= version <= HIGHEST:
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
    if _SHORT.unpack_from(frame, at)[0] not in (1, -1):
        return None
    count, at = _count(frame, at + 6, compact)
    chosen: list[tuple[bytes, list[Row]]] = []
    seen: list[RunFields] = []
    for _ in range(count):
        name, at = _name(frame, at, version)
        parts, at = _count(frame, at, compact)
        if parts < 1 or len(seen) + parts > MOST_BATCHES or not name:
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
    return (version, chosen) if chosen and at == len(frame) else None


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
    """One partition's batch, and the index behind it. None: it must go another way. :raises _Missing: the partition has no open run."""
    index = _INT.unpack_from(frame, at)[0]
    run = topics.get(topic, _NOTHING_OPEN).get(index)
    if run is None or len(run.data) > run.room:
        raise _Missing(topic, index)
    size, at = _count(frame, at + 4, compact)
    if not _HEADER_SIZE <= size <= min(run.most_bytes, len(frame) - at):
        return None, at
    batch = frame[at : at + size]
    at += size + compact
    if compact and frame[at - 1]:  # tags
        return None, at
    header = _HEADER.unpack_from(batch)
    return ((index, run, batch, header) if _is_plain(batch, header, run) else None), at


def _is_plain(batch: memoryview, header: tuple[int, ...], run: RunFields) -> bool:
    """Is the batch valid and ordinary, and does it continue what its producer has sent before? (`nebula.records.batch.plain_batch`)"""
    base, length, _, magic, crc, attributes, delta, first_ms, last_ms, producer, epoch, first, count = header
    return (
        base == 0
        and length == len(batch) - _LENGTH_FROM
        and magic == 2
        and attributes in _CODECS
        and count == delta + 1
        and 0 <= delta < min(MAX_RECORDS, PER_BYTE * len(batch))
        and last_ms >= 0
        and run.oldest_ms <= first_ms <= last_ms <= run.latest_ms
        and (producer < 0 or (first >= 0 and _continues(run.producers.get(producer), epoch, first)))
        and crc32c(batch[_CRC_FROM:]) == crc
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
    run.data += _STAMP.pack(base, length, run.term)
    run.data += batch[_STAMP.size :]
    run.offset = end = base + delta + 1
    if producer >= 0:
        run.grown += note(run.producers, producer, epoch, first, delta, last_ms, end, run.term)
    return base
