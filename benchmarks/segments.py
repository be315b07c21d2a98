"""How fast a log's segments take batches, each made durable before the next: on growing files and on prepared ones.

    python benchmarks/segments.py --directory /var/tmp --rounds 3 --megabytes 256

One thread appends and calls fdatasync; another one prepares files, as in a node. The ways take turns, for disks have
moods: compare the figures of one run only.
"""

from __future__ import annotations

import argparse
import shutil
import statistics
import tempfile
import time
from typing import Any

from nebula.broker.disk.commit import FileWorker
from nebula.broker.disk.files import RealDisk, RealFile
from nebula.model import START, Position
from nebula.records.batch import stamp
from nebula.records.control import marker
from nebula.records.entries import DATA, MARKER, Entry, StartRecord
from nebula.records.record import build_batch
from nebula.storage import NebulaLog, Spares

WAYS = ("growing", "allocated at the roll", "prepared", "prepared from retired")


class CalledReactor:
    """As much of a reactor as the background's thread wants."""

    def __init__(self) -> None:
        self._calls: list[Any] = []
        self.callFromThread = self._calls.append

    def run(self) -> None:
        """Let the thread report what is done; called after every append."""
        while self._calls:
            self._calls.pop(0)()


class GrowingDisk(RealDisk):
    """A disk whose files have no blocks but what was written."""

    def open(self, path: str, create: bool = False, kept: bool = False) -> RealFile:
        return GrowingFile(path, super().open(path, create)._fd, self)


class GrowingFile(RealFile):
    """See `GrowingDisk`."""

    def prepare(self, size: int) -> None:
        """Nothing is reserved."""


def failed(error: BaseException) -> None:
    raise SystemExit(f"the disk failed: {error}")


def run(way: str, directory: str, megabytes: int, batch_bytes: int) -> tuple[float, int]:
    """(MB/s, segments that began in a prepared file)."""
    disk = GrowingDisk() if way == "growing" else RealDisk()
    readers = CalledReactor()
    thread = FileWorker(readers, failed)
    spares = Spares(disk, f"{directory}/spares", thread) if way.startswith("prepared") else None
    path = f"{directory}/log"
    NebulaLog.create(disk, path, StartRecord(START, (), (), (), b"", b""))
    log = NebulaLog.open(disk, path, background=thread, spares=spares)
    log.append([Entry(Position(1, 0), marker(1, 0, 0), MARKER)])
    batch, count, prepared = build_batch([(None, b"x" * batch_bytes, (), 0)]), megabytes * 1_000_000 // batch_bytes, 0
    began = time.perf_counter()
    for offset in range(count):
        stamp(batch, offset, 1)
        segments, ready = len(log.rows()), log._reserve is not None and log._reserve.ready
        log.append([Entry(Position(1, offset + 1), batch, DATA)])
        for file in log.dirty_files():
            file.sync()
        log.synced(log.end(), log.end())
        readers.run()
        if len(log.rows()) > segments:
            prepared += ready
            if way == WAYS[3] and len(log.rows()) > 4:
                log.delete_before(StartRecord(log.rows()[-3].base, ((1, 0),), (), (), b"", b""))
    seconds = time.perf_counter() - began
    log.close()
    thread.stop()
    return count * len(batch) / seconds / 1e6, prepared


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--directory", help="where to write; a temporary directory here unless told")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--megabytes", type=int, default=256, help="written by each way in each round")
    parser.add_argument("--batch", type=int, default=100_000, help="bytes of a batch")
    options = parser.parse_args()
    figures: dict[str, list[float]] = {way: [] for way in WAYS}
    for _ in range(options.rounds):
        for way in WAYS:
            directory = tempfile.mkdtemp(dir=options.directory or ".")
            try:
                rate, prepared = run(way, directory, options.megabytes, options.batch)
            finally:
                shutil.rmtree(directory)
            figures[way].append(rate)
            print(f"{way:24} {rate:7.0f} MB/s   {prepared} segments in prepared files", flush=True)
    print(f"\nmedians of {options.rounds}, batches of {options.batch} bytes, a sync each")
    for way in WAYS:
        rate = statistics.median(figures[way])
        print(f"{way:24} {rate:7.0f} MB/s   x {rate / statistics.median(figures[WAYS[0]]):.2f}")


if __name__ == "__main__":
    main()
