"""The node's journal in simulated worlds: settings that make every step of it frequent,
and a look at what a power cut leaves of it."""

import random

from nebula.model import GroupID
from nebula.storage.journal import JournalSettings
from nebula.storage.journal_format import BLOCK_BYTES, read_journal_header, scan_ring
from tests.support.simulator.disk import SimulatedDisk, SimulatedFile
from tests.support.simulator.file_system import Inode


def tiny_journal(rng: random.Random) -> JournalSettings:
    """Draw a ring of a few blocks and a bypass size. In one world of five all writes bypass the journal."""
    return JournalSettings(
        initial_bytes=rng.choice([1, 2, 8]) * BLOCK_BYTES,
        max_bytes=rng.choice([8, 8, 32]) * BLOCK_BYTES,
        bypass_bytes=rng.choice([0, 150, 400, 1000, 1 << 20]),
        bypass_bytes_per_log=0,
        min_age_s=rng.choice([0.05, 1.0]),
        piece_bytes=500,
    )


def is_journaled(image: bytearray, data: bytes, group: GroupID | None = None) -> bool:
    """Is `data` in a live frame of this image of a journal? With `group`, only that log's entries count."""
    if data not in image:
        return False
    inode = Inode()
    inode.seen = image
    file = SimulatedFile(SimulatedDisk(), inode)
    entries = (each for frame in scan_ring(file, read_journal_header(file)).frames for each in frame.entries)
    return any(group in (None, entry.group) and data in batches for entry, batches in entries)
