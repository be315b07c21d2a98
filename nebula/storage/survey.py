"""Surveying a corrupt log: reading it whole and cutting it at the corruption, in steps and on another thread, so that
it can be opened quickly.

A start does this in place, because nothing else waits then. When a replica is repaired while its node runs, opening its
log must not read gigabytes on the reactor's thread. So the survey leaves a checkpoint of what is whole, and a note in
`quarantine` that the checkpoint may be believed. After a crash at any moment the next start finds a corrupt log or a
surveyed one. The note holds for one opening.
"""

from collections.abc import Generator

from nebula.model import START, Position
from nebula.storage.checkpoint import Checkpoint
from nebula.storage.disk import Disk, write_cache
from nebula.storage.layout import LogLayout, SegmentFiles
from nebula.storage.recovery import Recovery
from nebula.storage.small_files import SURVEYED, Cleaning, Quarantine, decode_start, read_cleaning


def survey(disk: Disk, path: str, mark: tuple[int, Position] | None) -> Generator[None]:
    """Job: survey the log in `path`, which must not be open. `mark` is its mark: (generation, place).

    :raises CorruptLog: there is no other replica to fetch the rest from. Nothing was cut.
    :raises DecodeError: the start file is corrupt. Nothing was cut.
    """
    layout = LogLayout(path)
    generation, start = decode_start(disk.read_file(layout.start))
    had = mark[1] if mark is not None else START
    marked = had if mark is not None and mark[0] == generation else None
    files = SegmentFiles(disk, layout, generation)
    found = Recovery(files, start, verify=True, marked=marked, had=had)
    yield from found.steps()
    assert found.active is not None
    last, (file, index) = found.segments[-1], found.active
    file.close()
    write_cache(disk, files.index(last.base), index.encode(last.size, last.last))
    outline, rows = found.outline(), tuple(found.segments)
    checkpoint = Checkpoint(generation, found.end, outline.terms.upto(found.end), tuple(outline.configs), rows)
    disk.replace_file(layout.checkpoint, checkpoint.encode())
    # A compaction pass that was in progress is over, because the checkpoint has the present rows.
    clean = min(read_cleaning(files).clean, found.end)
    disk.replace_file(layout.cleaning, Cleaning(generation, clean).encode())
    if found.quarantine is not None:
        disk.replace_file(layout.quarantine, Quarantine(found.quarantine, SURVEYED, found.former_end_unknown).encode())
