"""The small files beside a log's segments: `start`, `quarantine` and `cleaning`.

Each is *replaced*: written to a temporary file, synced and renamed, after which the directory is synced. So a crash
leaves the old file or the new one.

    start        "NEBs", CRC-32C of the rest, int32 generation, and the start record (`records/entries.py`).
                 Replaced when a log is created, starts a new generation, or has a prefix deleted.
    quarantine   JSON (`Quarantine`). Replaced before corrupt data is truncated, and removed when the replica has
                 caught up.
    cleaning     CRC-32C, then JSON (`Cleaning`). Replaced before a pass replaces segments, and at its end.

The *generation* increases when a replica discards its log and copies the leader's. Segments of older generations are
then obsolete.
"""

import json
import struct
from dataclasses import dataclass
from typing import NamedTuple

from crc32c import crc32c

from nebula.model import START, DecodeError, Position
from nebula.old_formats.logs import current_quarantine
from nebula.records.entries import StartRecord, checked_body, with_checksum
from nebula.storage.layout import SegmentFiles
from nebula.storage.read_errors import read_small_file

# The start file: the start record, and the generation that tells this log's segments from those before a reset.  A
# reset replaces this file once. From that moment segments of an older generation do not count, even if they are removed
# later. A corrupt start file stops the partition. Nothing is ever deleted because of it (durability rule 10, scenario
# 18).

_HEAD = struct.Struct(">4sII")
"""Magic, CRC-32C of what follows it, generation."""
MAGIC = b"NEBs"


def encode_start(generation: int, start: StartRecord) -> bytes:
    body = generation.to_bytes(4, "big") + start.encode()
    return MAGIC + with_checksum(body)


def decode_start(data: bytes) -> tuple[int, StartRecord]:
    """The generation and the start record. :raises DecodeError: the file is corrupt."""
    if len(data) < _HEAD.size:
        raise DecodeError("a truncated start file")
    magic, crc, generation = _HEAD.unpack_from(data)
    if magic != MAGIC or crc32c(data[8:]) != crc:
        raise DecodeError("a start file with a wrong checksum")
    return generation, StartRecord.decode(data[_HEAD.size :])


# The quarantine file: how far a log had reached before it lost something. Until it is there again, its replica votes
# only for logs that reach as far. If the former end is unknown, the place is only a lower bound (durability rule 13).

SURVEYED = "surveyed"
"""The log was read whole after bit rot was found, and the checkpoint describes what is left (`survey.py`)."""
REPLICATED = "replicated"
"""The group had other voters when the corruption was found. The readable part of the log may not show that."""
RETURNED = "returned"
"""The note for a replica that was moved away and is being recreated (`creation.py`), rather than corrupt."""
JOURNAL_DAMAGED = "journal"
"""The note for a log that may have had entries in a corrupt part of the node's journal (`journal_replay.py`)."""


class Quarantine(NamedTuple):
    """The contents of a log's `quarantine` file."""

    position: Position
    note: str = ""
    """SURVEYED, REPLICATED, RETURNED, JOURNAL_DAMAGED or empty."""
    former_end_unknown: bool = False
    """The log may have reached further than `position`."""

    def encode(self) -> bytes:
        """JSON, whose last field is the CRC-32C of the others."""
        fields = [*self.position, self.note, self.former_end_unknown]
        return json.dumps([*fields, crc32c(json.dumps(fields).encode())]).encode()

    @classmethod
    def decode(cls, data: bytes) -> Quarantine:
        """Decode the file's content. :raises DecodeError: it is corrupt."""
        try:
            term, offset, note, former_end_unknown, crc = current_quarantine(json.loads(data))
            found = cls(Position(term, offset), note, former_end_unknown)
        except (ValueError, TypeError) as torn:
            raise DecodeError(f"a quarantine file that cannot be decoded: {torn}") from torn
        if crc is not None and found.encode() != data:
            raise DecodeError("a quarantine file with a wrong checksum")
        return found


# The cleaning file: how far a log is compacted, and which segments a pass may have replaced since the last
# checkpoint. A start believes neither the checkpoint's rows nor the indexes of these.


@dataclass(frozen=True, slots=True)
class Cleaning:
    """The contents of a log's `cleaning` file."""

    generation: int
    clean: Position = START
    """The position up to which the log is compacted."""
    running: bool = False
    """Segments may have been replaced since the last checkpoint."""
    replacing: tuple[Position, Position] | None = None
    """The range of those segments; None if they may be anywhere."""

    def encode(self) -> bytes:
        """CRC-32C, then JSON."""
        return with_checksum(json.dumps([self.generation, self.clean, self.replacing or self.running]).encode())

    @classmethod
    def decode(cls, data: bytes) -> Cleaning:
        """Decode the file's content. :raises DecodeError: it is corrupt."""
        generation, clean, running = json.loads(checked_body(data, "a cleaning file"))
        replacing = (Position(*running[0]), Position(*running[1])) if isinstance(running, list) else None
        return cls(generation, Position(*clean), bool(running), replacing)


def read_cleaning(files: SegmentFiles) -> Cleaning:
    """Read the compaction state of this generation of the log.

    If it is corrupt, nothing counts as compacted, and any segment may have been replaced.
    """
    if not files.disk.exists(files.layout.cleaning):
        return Cleaning(files.generation)
    try:
        found = Cleaning.decode(read_small_file(files.disk, files.layout.cleaning))
    except DecodeError:
        return Cleaning(files.generation, running=True)
    return found if found.generation == files.generation else Cleaning(files.generation)
