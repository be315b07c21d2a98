"""The parsers of the node's journal, which a crash or bit rot may have left in any state."""

from contextlib import suppress

from crc32c import crc32c

from nebula.model import DecodeError
from nebula.storage.journal_format import (
    BLOCK_BYTES,
    ENTRY,
    FRAME,
    RING_START,
    JournalHeader,
    decode_fence,
    decode_frame,
    encode_fence,
    encode_frame,
)
from nebula.storage.journal_replay import JournalContents
from tests.support.fuzzing.inputs import Parser
from tests.support.simulator.disk import SimulatedDisk, SimulatedFile
from tests.support.simulator.file_system import Inode

SALT = 0x0123456789ABCDEF
SEPARATOR = b"<frame>"
MAX_FRAMES = 8


def _frame(number: int, data: list[bytes], repeated: int = 0) -> bytes:
    table = b"".join(ENTRY.pack(group, 1, len(each), 0, 0, 100, 1, 5) for group, each in enumerate(data))
    return b"".join(encode_frame(SALT, number, table, table[: repeated * ENTRY.size], data)[:-1])


def _with_checksum(frame: bytes) -> bytes:
    """Give a frame the checksum of its claimed length. Otherwise hardly any input would get past that check."""
    length = int.from_bytes(frame[4:8], "big")
    return crc32c(frame[4:length]).to_bytes(4, "big") + frame[4:]


def parse_frame(data: bytes) -> None:
    """Decode a frame, and check that its parts account for exactly its length."""
    with suppress(DecodeError):
        decode_frame(data)
    frame = decode_frame(_with_checksum(data))
    assert all(entry.size == len(batches) for entry, batches in frame.entries)
    size = sum(ENTRY.size + entry.size for entry, _batches in frame.entries) + len(frame.repeated) * ENTRY.size
    assert FRAME.size + size == int.from_bytes(data[4:8], "big")


def parse_ring(data: bytes) -> None:
    """Scan a journal that has each piece of `data` in a block of its own."""
    frames = (_with_checksum(piece)[:BLOCK_BYTES] for piece in data.split(SEPARATOR)[:MAX_FRAMES])
    image = JournalHeader(SALT, 7).encode().ljust(RING_START, b"\0")
    image += b"".join(frame.ljust(BLOCK_BYTES, b"\0") for frame in frames)
    contents = JournalContents.read(SimulatedFile(SimulatedDisk(), Inode(image)))
    for rows in contents.groups.values():
        numbers = [number for number, _entry, _data in rows]
        assert numbers == sorted(numbers) and numbers[0] >= 7 and numbers[-1] < contents.next_number


FRAMES = [_frame(7, [b"a" * 70]), _frame(8, [b"b" * 61, b"c" * 90], 1), _frame(10, [b"d" * 61, b""], 2)]
JOURNAL = {
    "journal frame": Parser(parse_frame, FRAMES),
    "journal ring": Parser(parse_ring, [SEPARATOR.join(FRAMES), SEPARATOR.join(reversed(FRAMES[:2]))]),
    "journal fence": Parser(lambda data: decode_fence(data, SALT), [encode_fence(SALT, 9)]),
}
