"""The bytes of the node's journal (`journal.py`): its header, its frames, and the fence files of logs.
Integers are big-endian.

The file consists of blocks of 4 KiB. The first two each hold a copy of the header, and the others are the ring.
A frame begins at a block boundary and is padded with zeros to the next, so a torn write never touches another frame:

    frame header     32 bytes: CRC-32C, length, salt, number, count of entries, count of repeated entries
    entry table      56 bytes for each entry: group, generation, length, segment base, position in the
                     file, end in the log
    repeated table   the entry table of the frame before this one, unchanged
    data             the bytes of the entries, in the order of the table

The frame's length counts these four parts, and the CRC covers all bytes after it. A frame is *live* if it has the
header's salt and a number of at least the header's `first`. Readers find live frames by scanning the ring, so the
header records no position.

The file `journal.size` has a CRC-32C and the uint64 size that the journal has durably reached.
It exists only while the journal is in use.
"""

import struct
from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple

from crc32c import crc32c

from nebula.model import DecodeError, GroupID, Position
from nebula.records.entries import checked_body, with_checksum
from nebula.storage.disk import File
from nebula.storage.read_errors import read_readable, read_zero_filled

BLOCK_BYTES = 4096
HEADER_POSITIONS = 0, BLOCK_BYTES
RING_START = 2 * BLOCK_BYTES
SCAN_BYTES = 1 << 20
"""Bytes that a scan reads at once."""
CLOSED = 0
"""The salt of a journal without live frames: after a clean stop, and after a replay."""

MAGIC = b"NEBj"
_HEADER = struct.Struct(">4sQQ")
"""Behind a CRC-32C: magic, salt, number of the first live frame."""
FRAME = struct.Struct(">IIQQII")
"""CRC-32C, length, salt, number, count of entries, count of repeated entries."""
ENTRY = struct.Struct(">qIIqqqqq")
"""Group, generation, length, term and offset of the segment's base, position in the segment's file,
term and offset of the end."""
_FENCE = struct.Struct(">QQ")
"""Behind a CRC-32C: salt, frame number."""
_ZEROS = bytes(BLOCK_BYTES)


class JournalHeader(NamedTuple):
    """Which frames are live."""

    salt: int
    first: int

    def encode(self) -> bytes:
        return with_checksum(_HEADER.pack(MAGIC, *self))


class JournalEntry(NamedTuple):
    """Whole batches that belong at byte `at` of a segment's file, and with which the log reaches `end`."""

    group: GroupID
    generation: int
    size: int
    base: Position
    at: int
    end: Position


class JournalFrame(NamedTuple):
    """A frame whose checksum is good."""

    number: int
    entries: list[tuple[JournalEntry, bytes]]
    repeated: list[JournalEntry]


class RingScan(NamedTuple):
    """The result of reading the whole ring."""

    frames: list[JournalFrame]
    """The intact live frames, ordered by number. Numbers may be missing."""
    newest: int
    """The highest number of anything that claims to be a live frame, intact or not; -1 if there is none."""
    has_read_errors: bool


def padded(size: int) -> int:
    """Round `size` up to whole blocks."""
    return size + -size % BLOCK_BYTES


def encode_frame(salt: int, number: int, table: bytes, repeated: bytes, data: Sequence[bytes]) -> list[bytes]:
    """Return the buffers of a frame, with its padding. `table` and `repeated` are rows of `ENTRY`."""
    body = b"".join((table, repeated, *data))
    length = FRAME.size + len(body)
    header = FRAME.pack(0, length, salt, number, len(table) // ENTRY.size, len(repeated) // ENTRY.size)[4:]
    return [crc32c(body, crc32c(header)).to_bytes(4, "big"), header, body, _ZEROS[: -length % BLOCK_BYTES]]


def decode_frame(data: bytes) -> JournalFrame:
    """Decode the frame with which `data` begins. :raises DecodeError: it is torn or corrupt."""
    if len(data) < FRAME.size:
        raise DecodeError("a journal frame is shorter than its header")
    crc, length, _salt, number, count, repeated = FRAME.unpack_from(data)
    at = FRAME.size + (count + repeated) * ENTRY.size
    if not at <= length <= len(data) or crc32c(memoryview(data)[4:length]) != crc:
        raise DecodeError(f"journal frame {number} has a wrong length or checksum")
    table = [_entry(*row) for row in ENTRY.iter_unpack(data[FRAME.size : at])]
    entries = []
    for entry in table[:count]:
        entries.append((entry, data[at : at + entry.size]))
        at += entry.size
    if at != length:
        raise DecodeError(f"the entries of journal frame {number} do not add up to its length")
    return JournalFrame(number, entries, table[count:])


def _entry(group: GroupID, generation: int, size: int, *positions: int) -> JournalEntry:
    if min(group, *positions) < 0:
        raise DecodeError("a journal entry has a negative group or position")
    base_term, base_offset, at, end_term, end_offset = positions
    return JournalEntry(group, generation, size, Position(base_term, base_offset), at, Position(end_term, end_offset))


def read_journal_header(file: File) -> JournalHeader:
    """Read the first intact copy of the header. A file whose ring was never written needs none.

    :raises DecodeError: both copies are corrupt.
    """
    for at in HEADER_POSITIONS:
        try:
            magic, salt, first = _HEADER.unpack(
                checked_body(read_readable(file, 4 + _HEADER.size, at)[0], "a journal header")
            )
        except DecodeError, struct.error:
            continue
        if magic == MAGIC:
            return JournalHeader(salt, first)
    if file.size() <= RING_START:
        return JournalHeader(CLOSED, 0)
    raise DecodeError("both copies of its header are corrupt")


def write_journal_header(file: File, header: JournalHeader) -> None:
    """Write and sync one copy after the other, so that a crash tears at most one.
    The header is in force when this returns."""
    for at in HEADER_POSITIONS:
        file.pwritev([header.encode()], at)
        file.sync()


def scan_ring(file: File, header: JournalHeader) -> RingScan:
    """Find the live frames."""
    if header.salt == CLOSED:
        return RingScan([], -1, False)
    frames, newest, has_read_errors, size = dict[int, JournalFrame](), -1, False, file.size()
    for chunk_at in range(RING_START, size, SCAN_BYTES):
        chunk, failed = read_zero_filled(file, min(SCAN_BYTES, size - chunk_at), chunk_at)
        has_read_errors |= failed
        for at in range(0, len(chunk) - FRAME.size + 1, BLOCK_BYTES):
            _crc, length, salt, number, _count, _repeated = FRAME.unpack_from(chunk, at)
            if salt == header.salt and number >= header.first:
                newest = max(newest, number)
                with suppress(DecodeError):
                    frames[number] = decode_frame(read_readable(file, min(length, size), chunk_at + at)[0])
    return RingScan([frames[number] for number in sorted(frames)], newest, has_read_errors)


def encode_size(size: int) -> bytes:
    """Encode the file `journal.size`."""
    return with_checksum(size.to_bytes(8, "big"))


def decode_size(data: bytes) -> int:
    """Decode the file `journal.size`. A corrupt one proves nothing, and counts as 0."""
    try:
        return int.from_bytes(checked_body(data, "the journal's size"), "big")
    except DecodeError:
        return 0


def encode_fence(salt: int, number: int) -> bytes:
    """Encode a log's fence file: a replay skips the log's entries in frames that have this salt and a lower number."""
    return with_checksum(_FENCE.pack(salt, number))


def decode_fence(data: bytes, salt: int) -> int:
    """Return the number of the first frame that counts for the log. :raises DecodeError: the file is corrupt."""
    body = checked_body(data, "a fence file")
    if len(body) != _FENCE.size:
        raise DecodeError("a fence file has a wrong length")
    fence_salt, number = _FENCE.unpack(body)
    return int(number) if fence_salt == salt else 0
