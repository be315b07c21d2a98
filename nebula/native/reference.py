"""The C extension's functions on batches, in Python. They run where it is missing, and specify what it must do."""

import struct
from itertools import pairwise

from crc32c import crc32c

from nebula.model import Buffer, Offset, Term

_HEADER = struct.Struct(">qiibIhiqqqhii")
"""A batch's header; `nebula.records.batch` describes it."""
_POSITION_FIELDS = struct.Struct(">qiibIhi")
"""A header up to its last offset delta."""
_HEADER_SIZE, _LENGTH_FROM, _CRC_FROM = 61, 12, 21
_TRANSACTIONAL, _CONTROL, _LATEST_COUNTS = 0x10, 0x20, 0x08 | 0x40


# ── batches in a log ────────────────────────────────────────────────────────────────────────────────────────────────

Mark = tuple[int, Offset, int]
"""Where a batch begins: index, offset, and the largest timestamp before it."""


def follow(run: Buffer, offset: Offset, term: Term, every: int) -> tuple[int, Offset, int, int, int, int, list[Mark]]:
    """Follow the batches that continue a log at `offset` in `term`: whole ones with records and the right checksum.

    It stops in front of the first other batch.
    That is no error: a control batch, one of a transaction or a higher term may follow. Returns

    1. the bytes that were followed, 2. the offset behind them, 3. their largest timestamp, or -1 if there is none,
    4. where the last batch begins, or -1 if there is none, 5. how many batches there are, 6. how many of them are
       numbered by their producers, 7. a mark for each batch that begins at least `every` bytes behind the one before;
       none if `every` is 0.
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


def verify(run: Buffer, offset: Offset, term: Term) -> tuple[int, Offset, Term]:
    """Verify the batches that continue a log at `offset` in `term`, of any kind.
    Return their size, and the offset and term after them.

    It stops in front of the first batch that is incomplete or corrupt. The checksum does not cover a batch's length,
    offset and term. A wrong length fails it nevertheless, and the other two must continue the log: only a term marker
    has a higher term.
    """
    at, size, view, unpack = 0, len(run), memoryview(run), _POSITION_FIELDS.unpack_from
    while size - at >= _HEADER_SIZE:
        base, length, epoch, magic, crc, attributes, delta = unpack(run, at)
        end = at + _LENGTH_FROM + length
        if end - at < _HEADER_SIZE or end > size or base != offset or magic != 2:
            break
        is_next = epoch == term if delta >= 0 else epoch > term and delta == -1 and attributes & _CONTROL
        if not is_next or crc32c(view[at + _CRC_FROM : end]) != crc:
            break
        at, offset, term = end, offset + delta + 1, epoch
    return at, offset, term


# ── idempotent producers ────────────────────────────────────────────────────────────────────────────────────────────

KEPT = 5
"""Batches remembered of each producer: the max.in.flight.requests.per.connection of an idempotent client."""
SEQUENCES = 1 << 31
PRODUCER = struct.Struct(">qhqB")
"""Producer id, epoch, largest timestamp of its last batch, how many batches follow."""
BATCH = struct.Struct(">iiqi")
"""First and last sequence number, offset behind the last record, term."""
IN_TRANSACTION = 0x80
"""Added to the number of batches of a producer that has a transaction open:
the fast path takes only that transaction's batches."""
OVERHEAD = 150
"""Bytes that Python needs for one more entry of a dictionary: the number, the bytes object, its place in the table."""
Producers = dict[int, bytes]
"""Producer id → `PRODUCER` and its last batches, oldest first. The longest silent producer stands first."""
NO_SEQUENCE = -1
"""The last sequence number of a producer that has written nothing in its epoch: it begins at 0."""
TRANSACTION_EVENT = struct.Struct(">qqiB")
"""A transaction's first batch or its marker: producer id, offset, the marker's coordinator epoch, and the kind."""
ABORT, COMMIT, BEGIN = range(3)
"""The kinds of transaction events."""
_MARKER_TAIL = struct.Struct(">?3xix")
"""The end of a marker: whether it commits, and its coordinator epoch."""


def remember(run: Buffer, producers: Producers) -> tuple[int, bytes]:
    """Note the whole, stamped batches of `run` in `producers`.
    Return by how many bytes that has grown, and the transaction events."""
    at, grown, events, unpack = 0, 0, bytearray(), _HEADER.unpack_from
    while at < len(run):
        base, length, term, _, _, attributes, delta, _, last_ms, number, epoch, first, _ = unpack(run, at)
        at, end, is_transactional = at + _LENGTH_FROM + length, base + delta + 1, bool(attributes & _TRANSACTIONAL)
        if number >= 0 and not attributes & _CONTROL:
            if is_transactional and not (number in producers and producers[number][PRODUCER.size - 1] & IN_TRANSACTION):
                events += TRANSACTION_EVENT.pack(number, base, 0, BEGIN)
            grown += note_batch(producers, number, epoch, first, delta, last_ms, end, term, is_transactional)
        elif number >= 0 and is_transactional:
            is_commit, coordinator_epoch = _MARKER_TAIL.unpack_from(run, at - _MARKER_TAIL.size)
            events += TRANSACTION_EVENT.pack(number, base, coordinator_epoch, COMMIT if is_commit else ABORT)
            grown += note_marker(producers, number, epoch, last_ms, end, term)
    return grown, bytes(events)


def note_marker(producers: Producers, number: int, epoch: int, last_ms: int, end: Offset, term: Term) -> int:
    """Note a transaction marker, like `note_batch`.
    A higher epoch fences the producer: its next batch is the first of that epoch."""
    known = producers.get(number)
    if known is not None and epoch <= (known_epoch := PRODUCER.unpack_from(known)[1]):
        count = (len(known) - PRODUCER.size) // BATCH.size
        producers[number] = PRODUCER.pack(number, known_epoch, last_ms, count) + known[PRODUCER.size :]
        return 0
    producers.pop(number, None)  # back in below, as the last
    row = producers[number] = PRODUCER.pack(number, epoch, last_ms, 1) + BATCH.pack(NO_SEQUENCE, NO_SEQUENCE, end, term)
    return len(row) - len(known) if known is not None else len(row) + OVERHEAD


def note_batch(
    producers: Producers,
    number: int,
    epoch: int,
    first: int,
    delta: int,
    last_ms: int,
    end: Offset,
    term: Term,
    is_transactional: bool = False,
) -> int:
    """Note one batch, with the fields of its header and where it ends.
    Returns by how many bytes `producers` has grown."""
    known = producers.pop(number, None)  # back in below, as the last
    older = b""
    if known is not None and epoch <= PRODUCER.unpack_from(known)[1]:
        older = known[max(PRODUCER.size, len(known) - (KEPT - 1) * BATCH.size) :]
    row = producers[number] = b"".join(
        (
            PRODUCER.pack(number, epoch, last_ms, len(older) // BATCH.size + 1 + IN_TRANSACTION * is_transactional),
            older,
            BATCH.pack(first, (first + delta) % SEQUENCES, end, term),
        )
    )
    return len(row) - len(known) if known is not None else len(row) + OVERHEAD


# ── values of tables ────────────────────────────────────────────────────────────────────────────────────────────────


def json_lines(ends: Buffer, data: Buffer) -> tuple[bytes, int, int]:
    """Join an Arrow column into JSON lines. Return them, the number of non-objects, and the longest line's size.

    A value that is not enclosed in braces is replaced by `{}`. A closing and an opening brace can be adjacent only
    outside of all objects. So no object can span two lines, and a parser that finds as many objects as lines has found
    one in each. Line breaks within a value become tabs, which JSON allows in the same places.

    :param ends: the int32 positions in `data` at which the first value begins, and at which each value ends.
    """
    bare = [bytes(data[start:end]).strip(b" \t\r\n") for start, end in pairwise(memoryview(ends).cast("i"))]
    objects = [
        each.replace(b"\n", b"\t").replace(b"\r", b"\t") if each[:1] + each[-1:] == b"{}" else None for each in bare
    ]
    lines = [each or b"{}" for each in objects]
    return b"\n".join([*lines, b""]), objects.count(None), max(map(len, lines), default=0)
