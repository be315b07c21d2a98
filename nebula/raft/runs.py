"""A run from a peer, taken apart and checked before any of it counts."""

import struct

from crc32c import crc32c

from nebula.model import Buffer, InvalidBatch, Position
from nebula.records.batch import CONTROL, CRC_FROM, HEADER_SIZE, LENGTH_FROM, POSITION_FIELDS, read_header
from nebula.records.control import ends_transaction, is_voters
from nebula.records.entries import DATA, TERM_MARKER, TRANSACTION_END, VOTERS, Entry, Run, follow_entry


def entries_of(run: Run, prev: Position, *, together: bool = False) -> list[Entry]:
    """The batches of `run`, which must continue at `prev` (position rule 3).

    :param together: batches with records may share an entry.
        Only where nothing of them can be in the log already: it would end within.
    :raises InvalidBatch: a bad checksum, a gap, or a term that does not begin with its marker.
    """
    entries: list[Entry] = []
    position = prev
    for chunk in run.chunks:
        if together:
            entry, size = follow_entry(chunk, position)
            if entry is not None:
                entries.append(entry)
                position = entry.end
                if size == len(chunk):
                    continue
                chunk = memoryview(chunk)[size:]
        try:
            position = _split_batches(memoryview(chunk), position, entries)
        except struct.error as short:
            raise InvalidBatch(f"the run is truncated in a batch after {position}") from short
    if position != run.end:
        raise InvalidBatch(f"a run that ends at {position}, not {run.end}")
    return entries


def _split_batches(view: memoryview, position: Position, entries: list[Entry]) -> Position:
    """Add the batches of one chunk to `entries`, and return where they end.

    It is one loop without calls, because there may be a thousand small batches.
    """
    term, offset = position
    at, size = 0, len(view)
    while at < size:
        base, length, epoch, magic, crc, attributes, delta = POSITION_FIELDS.unpack_from(view, at)
        end = at + LENGTH_FROM + length
        if magic != 2 or end > size or end - at < HEADER_SIZE or crc32c(view[at + CRC_FROM : end]) != crc:
            raise InvalidBatch(f"a batch after {offset}@{term} that is incomplete or has a wrong checksum")
        control = attributes & CONTROL
        marker = bool(control) and delta == -1
        if base != offset or epoch < term or (epoch > term) != marker or (delta < 0 and not marker):
            raise InvalidBatch(f"a batch at {base}@{epoch} cannot follow {offset}@{term}")
        term, offset = epoch, base + delta + 1
        position = Position(term, offset)
        data = view[at:end]
        entries.append(Entry(position, data, _kind(data, marker) if control else DATA))
        at = end
    return position


def _kind(data: Buffer, marker: bool) -> int:
    """Which control batch this is."""
    if marker:
        return TERM_MARKER
    header = read_header(data)
    return TRANSACTION_END if ends_transaction(header) else VOTERS if is_voters(data, header) else DATA
