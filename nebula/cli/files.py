"""Reads a partition's files for `nebula log`, whether the node runs or not. Nothing is changed."""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field

from nebula.model import START, Buffer, DecodeError, InvalidBatch, NebulaError, Offset, Position
from nebula.records.batch import HEADER_SIZE, crc_ok, read_header
from nebula.records.entries import StartRecord
from nebula.storage.checkpoint import Checkpoint
from nebula.storage.durability import read_mark
from nebula.storage.layout import LogLayout, NodeLayout, UnsafePath, is_cut, name_file, start_file
from nebula.storage.segment import FoundBatch, walk
from nebula.storage.small_files import decode_start


class NotALog(NebulaError):
    """The directory holds no partition that can be read."""

    code = "NEB-1305"


class ReadOnlyFile:
    """A file opened for reading only, with the methods of `storage.disk.File`. The operating system refuses writes."""

    def __init__(self, path: str) -> None:
        self._fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)

    def pread(self, size: int, at: int) -> bytes:
        return os.pread(self._fd, size, at)

    def pwritev(self, buffers: Sequence[Buffer], at: int) -> int:
        return os.pwritev(self._fd, buffers, at)

    def truncate(self, size: int) -> None:
        os.ftruncate(self._fd, size)

    def size(self) -> int:
        return os.fstat(self._fd).st_size

    def sync(self) -> None:
        """There is nothing to sync."""

    def prepare(self, size: int) -> None:
        os.posix_fallocate(self._fd, 0, size)

    def fileno(self) -> int:
        return self._fd

    def close(self) -> None:
        os.close(self._fd)


@dataclass(slots=True)
class Damage:
    """The place where a chain of batches ends although the log went on there."""

    segment: str
    at: int
    place: Position
    why: str


@dataclass(slots=True)
class PartitionFiles:
    """One partition's directory."""

    directory: str
    generation: int
    start: StartRecord
    bases: list[Position]
    durable: Position | None
    """How far the log was once synced, by its checkpoint or the node's marks; None if neither can be read."""
    quarantined: bool
    damage: list[Damage] = field(default_factory=list)
    end: Position = START
    """Where the last walk ended."""

    @property
    def name(self) -> str:
        """The partition's name, also for what was cut off its log (`storage/cut_off_segments.py`)."""
        above = os.path.dirname(self.directory)
        directory = above if LogLayout(above).remains == self.directory else self.directory
        name = os.path.basename(directory)
        if not is_cut(directory):
            return name
        with open(name_file(directory), encoding="ascii") as file:
            return f"{name.partition('-')[0]}-{file.read()}"

    @classmethod
    def open(cls, directory: str) -> PartitionFiles:
        """:raises NotALog: `directory` is not a partition's, or its start file is damaged."""
        directory = os.path.abspath(directory)
        try:
            layout = LogLayout(directory)
            with open(layout.start, "rb") as file:
                generation, start = decode_start(file.read())
        except (FileNotFoundError, NotADirectoryError, UnsafePath) as error:
            raise NotALog(f"{directory} is no partition's directory: it has no file named start") from error
        except DecodeError as error:
            raise NotALog(f"{layout.start} is damaged: {error}") from error
        found = layout.segments(os.listdir(directory))
        bases = [base for number, base in found if number == generation]
        quarantined = os.path.exists(layout.quarantine)
        return cls(directory, generation, start, bases, _durable(layout, generation), quarantined)

    def cut_off(self) -> PartitionFiles | None:
        """What a repair has cut off this log, if it is not over."""
        kept = LogLayout(self.directory).remains
        return PartitionFiles.open(kept) if os.path.exists(start_file(kept)) else None

    def path(self, base: Position) -> str:
        return LogLayout(self.directory).segment(self.generation, base)

    def size(self) -> int:
        """Bytes that its segment files take on disk."""
        return sum(os.stat(self.path(base)).st_blocks * 512 for base in self.bases)

    def batches(self, *, check: bool, first: Offset = 0) -> Iterator[tuple[ReadOnlyFile, FoundBatch]]:
        """Every batch, beginning with the segment that holds offset `first`. Afterwards `end` and `damage` are set."""
        self.end, self.damage = self.start.position, []
        bases = self._needed(first)
        for number, base in enumerate(bases):
            file = ReadOnlyFile(self.path(base))
            try:
                following = bases[number + 1] if number + 1 < len(bases) else None
                found: tuple[int, Position] | None = (0, base)
                while found is not None:
                    at, self.end = found
                    for last in walk(file, at, self.end, file.size(), check=check):
                        yield file, last
                        at, self.end = last.at + last.header.size, last.end
                    found = _behind(file, at) if self._judge(base, following, at) else None
            finally:
                file.close()

    def _needed(self, first: Offset) -> list[Position]:
        later = [number for number, base in enumerate(self.bases) if base.offset <= first]
        return self.bases[later[-1] if later else 0 :]

    def _judge(self, base: Position, following: Position | None, at: int) -> bool:
        """Note damage if this segment's chain of batches ends too early, at the byte `at`. Does it?"""
        goal = following if following is not None else self.durable
        if goal is None or self.end >= goal:
            return False
        why = f"the log went on to {goal}" + (
            "" if following is not None else ", by the node's notes of what it synced"
        )
        self.damage.append(Damage(os.path.basename(self.path(base)), at, self.end, why))
        return True


def _behind(file: ReadOnlyFile, at: int) -> tuple[int, Position] | None:
    """Where the chain goes on behind the damaged batch at `at`, if that batch still says how long it is."""
    try:
        at += read_header(file.pread(HEADER_SIZE, at)).size
        header = read_header(file.pread(HEADER_SIZE, at))
    except InvalidBatch:
        return None
    if not crc_ok(file.pread(header.size, at)):
        return None
    return at, Position(header.leader_epoch - header.is_marker, header.base_offset)


def _durable(layout: LogLayout, generation: int) -> Position | None:
    places = [START]
    with suppress(FileNotFoundError, DecodeError), open(layout.checkpoint, "rb") as file:
        checkpoint = Checkpoint.decode(file.read())
        if checkpoint.generation == generation:
            places.append(checkpoint.position)
    group = os.path.basename(layout.directory).partition("-")[0]
    with suppress(FileNotFoundError):
        marks = ReadOnlyFile(NodeLayout(os.path.dirname(layout.parent)).marks)
        try:
            found = read_mark(marks.pread, int(group)) if group.isdigit() else None
        finally:
            marks.close()
        if found is not None and found[0] == generation:
            places.append(found[1])
    return max(places) if len(places) > 1 else None


def partitions(directory: str) -> list[PartitionFiles]:
    """The partitions in a node's data directory; just one if `directory` is a partition's own.

    :raises NotALog: there is none.
    """
    if os.path.exists(start_file(directory)):
        return [PartitionFiles.open(directory)]
    root = NodeLayout(directory).partitions
    if not os.path.isdir(root):
        root = directory
    try:
        names = sorted(os.listdir(root))
    except (FileNotFoundError, NotADirectoryError) as error:
        raise NotALog(f"{directory} is no directory") from error
    found = [path for path in (os.path.join(root, name) for name in names) if os.path.exists(start_file(path))]
    if not found:
        raise NotALog(f"{directory} is neither a node's data directory nor a partition's")
    return [PartitionFiles.open(path) for path in found]
