"""Golden scripts for storage: text commands drive one log on a simulated disk, and the result is text too.

The format is that of `tests.raft.script`. `python -m tests.storage.script FILE` shows a script with its actual output,
and `NEBULA_REWRITE=1 trial tests.storage.test_scripts` writes that output into the scripts.

    append COUNT ...        write a batch of 700-byte records for each COUNT; they are only in the page cache
    sync                    sync what was written, commit it, and record that in the sync mark
    power-cut               lose everything that was not synced
    power-cut keeping N ... the same, but these dirty sectors of the last segment reach the disk, counted from 1
    flip OFFSET             flip a bit in the batch that begins at OFFSET, as bit rot does
    recover                 open the log, as a starting node does
    files                   show the batches in the segment files, as a program would read them now
"""

import os
import random
import sys
from pathlib import Path

from nebula.records.batch import HEADER_SIZE, crc_ok, read_header
from tests.raft.script import replay
from tests.storage import world
from tests.support.simulator.file_system import Worst

MARKS = "/n1/marks"
SEGMENT_BYTES = 4000
RECORD_BYTES = 700


class Keeping(random.Random):
    """The choices of a power cut that keeps only these dirty sectors."""

    def __init__(self, sectors):
        super().__init__()
        self._sectors, self._asked = sectors, 0

    def random(self):
        self._asked += 1
        return 0.0 if self._asked in self._sectors else 1.0


class StorageScript:
    """A log whose first term has begun, and what was told since the last `take`."""

    def __init__(self):
        self.disk, self.lines = world.StoppableDisk(), []
        self.log = world.create(self.disk, SEGMENT_BYTES, mark=world.mark_on(self.disk))
        self.log.append([world.mark(1, self.log.end())])
        self.sync()
        self.take()

    def run(self, line):
        command, *words = line.split()
        getattr(self, command.replace("-", "_"))(*(int(word) for word in words if word != "keeping"))

    def take(self):
        lines, self.lines = self.lines, []
        return lines

    def append(self, *counts):
        for count in counts:
            self.log.append([world.data(self.log.end(), count, RECORD_BYTES)])
        self.lines.append(f"the log ends at {self.log.end()}")

    def sync(self):
        world.settle(self.log)
        world.tick(self.log)
        self.disk.open(MARKS).sync()  # a node syncs its marks about once a second
        self.lines.append(f"synced up to {self.log.end()}")

    def power_cut(self, *sectors):
        self.disk.open(self.disk.files()[-1]).inode.settle(Keeping(sectors))
        self.disk.crash(Worst())

    def flip(self, offset):
        path, at = next(
            (path, at) for path, at, header, _ in self._batches() if header.count and header.base_offset == offset
        )
        self.disk.damage(path, at + HEADER_SIZE + 20)

    def recover(self):
        self.log = world.reopen(self.disk, SEGMENT_BYTES, mark=world.mark_on(self.disk))
        quarantine = f", in quarantine until it reaches {self.log.quarantine} again" if self.log.quarantine else ""
        self.lines.append(f"recovered: the log ends at {self.log.end()}{quarantine}")

    def files(self):
        shown = None
        for path, at, header, is_intact in self._batches():
            if path != shown:
                self.lines.append(os.path.relpath(shown := path, world.PATH))
            what = f"offsets {header.base_offset} to {header.end_offset - 1}" if header.count else "term marker"
            self.lines.append(f"  byte {at:4}  {what}{'' if is_intact else ', wrong checksum'}")

    def _batches(self):
        for path in self.disk.files():
            content, at = self.disk.read_file(path), 0
            while any(content[at : at + HEADER_SIZE]) and at + HEADER_SIZE <= len(content):
                header = read_header(content[at:])
                batch = content[at : at + header.size]
                yield path, at, header, len(batch) == header.size and crc_ok(batch)
                at += header.size


if __name__ == "__main__":
    print(replay(Path(sys.argv[1]), StorageScript())[1], end="")
