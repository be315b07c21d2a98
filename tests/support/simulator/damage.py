"""Damage to the files of a stopped node: flipped bits, unreadable sectors, truncations.

It leaves out only what no node can tell from a torn write (durability rule 4):
a flipped bit in the journal's last frame, and a flipped bit or a truncation in a segment after its mark.
"""

import random
from collections.abc import Mapping
from os.path import basename, dirname

from nebula.model import DecodeError
from nebula.storage.durability import read_mark
from nebula.storage.journal_format import BLOCK_BYTES, FRAME, RING_START, read_journal_header, scan_ring
from nebula.storage.layout import LogLayout, NodeLayout
from nebula.storage.segment import walk
from tests.support.simulator.disk import SimulatedDisk, SimulatedFile
from tests.support.simulator.file_system import Inode

REBUILT = (
    "/marks",
    "/journal.size",
    "/checkpoint",
    "/cleaning",
    "/fence",
    "/quarantine",
    "/snapshot-0",
    "/snapshot-1",
    ".index",
)
"""The ends of the names of files that a node can do without."""


def damage(files: Mapping[str, Inode], layout: NodeLayout, rng: random.Random) -> str:
    """Damage one of a node's files, given by their paths. Return what was done; an empty string if nothing."""
    ballots = [layout.ballots, layout.ballots_copy] if layout.ballots_copy in files else []
    segments = [path for path in files if path.endswith(".log") and "/damaged/" not in path]
    others = [path for path in files if path.endswith(REBUILT)]
    kind = rng.choice([[layout.journal], [layout.journal], segments, segments, ballots, others])
    paths = sorted(path for path in kind if path in files and len(files[path]))
    if not paths:
        return ""
    path, how = rng.choice(paths), rng.choice(["flip", "spoil", "cut"])
    inode, places = files[path], range(len(files[path]))
    if how != "spoil" and path in segments:
        places = range(_marked_bytes(files, layout, path))
    elif how == "cut" and path == layout.journal:
        places = range(RING_START + 1 if rng.random() < 0.5 else len(inode))
    if not places:
        return ""
    at = rng.choice(places)
    if how == "flip" and path == layout.journal and at in _last_frame(inode):
        return ""
    inode.flip(at, rng.randrange(8)) if how == "flip" else inode.spoil(at) if how == "spoil" else inode.cut(at)
    return f"{how} {path} at {at}"


def _marked_bytes(files: Mapping[str, Inode], layout: NodeLayout, path: str) -> int:
    """The number of a segment's bytes that lie before its log's mark."""
    log = LogLayout(dirname(path))
    ((generation, base),) = log.segments([basename(path)])
    marks = bytes(files[layout.marks].durable) if layout.marks in files else b""
    mark = read_mark(lambda size, at: marks[at : at + size], log.group)
    if mark is None or mark[0] != generation:
        return 0
    batches = walk(_readable(files[path]), 0, base, len(files[path]), check=True)
    return max((batch.at + batch.header.size for batch in batches if batch.end <= mark[1]), default=0)


def _last_frame(inode: Inode) -> range:
    """The bytes of the journal's newest intact frame."""
    file = _readable(inode)
    try:
        header = read_journal_header(file)
    except DecodeError:
        return range(0)
    for frame in scan_ring(file, header).frames[-1:]:
        for at in range(RING_START, len(inode) - FRAME.size, BLOCK_BYTES):
            _crc, length, salt, number, *_ = FRAME.unpack_from(inode.durable, at)
            if (salt, number) == (header.salt, frame.number):
                return range(at, at + length)
    return range(0)


def _readable(inode: Inode) -> SimulatedFile:
    return SimulatedFile(SimulatedDisk(), Inode(bytes(inode.durable)))


def replace_bad_sectors(files: Mapping[str, Inode]) -> None:
    """End the read errors that a start has not dealt with.
    Otherwise they could coincide with later damage on another node."""
    for inode in files.values():
        inode.unreadable.clear()
