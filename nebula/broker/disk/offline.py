"""Reads a partition's files for `nebula log`, whether the node runs or not. Nothing is changed.

After a power failure, acknowledged batches may be only in the node's journal.
They are read from there, as if it had been replayed.
"""

import os
import re
from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path

from nebula import platforms
from nebula.cluster.state import ClusterState
from nebula.model import START, Buffer, DecodeError, InvalidBatch, NebulaError, Offset, Position
from nebula.records.batch import HEADER_SIZE, crc_ok, read_header
from nebula.records.control import ends_transaction, read_end
from nebula.records.entries import StartRecord
from nebula.records.record import Record, read_records
from nebula.storage.checkpoint import Checkpoint
from nebula.storage.durability import read_mark
from nebula.storage.journal_format import CLOSED, JournalEntry, JournalHeader
from nebula.storage.journal_replay import JournalContents, LogEntries
from nebula.storage.layout import LogLayout, NodeLayout, UnsafePath, is_cut, name_file, start_file
from nebula.storage.read_errors import read_readable, read_zero_filled
from nebula.storage.segment import BLOCK, FoundBatch, UnreadableLog, walk
from nebula.storage.small_files import Quarantine, decode_start

DELETED, ABORTED, UNDECIDED = "deleted", "aborted", "undecided"
"""The reasons why consumers do not get a stored record. UNDECIDED means that its transaction's marker is missing."""
CONTROLLER = "00000000-"
"""The beginning of the name of the controller's directory."""
MAGIC_AT = 16
MAGIC = re.compile(rb"\x02(?<=\x00.{11}\x00.{4})", re.DOTALL)
"""The magic byte of a batch, after a base offset and a term whose highest bytes are zero."""


class NotALog(NebulaError):
    """The directory holds no partition that can be read."""

    code = "NEB-1305"


class ReadOnlyFile:
    """A file opened for reading only, with the methods of `storage.disk.File`. The operating system refuses writes."""

    def __init__(self, path: str) -> None:
        self._fd = os.open(path, os.O_RDONLY | platforms.O_BINARY)
        self._overlay: list[tuple[int, bytearray]] = []

    def overlay(self, entries: Sequence[tuple[JournalEntry, bytes]]) -> None:
        """Read these entries of the journal instead of the file's own bytes from now on."""
        for entry, data in entries:
            if self._overlay and self._overlay[-1][0] + len(self._overlay[-1][1]) == entry.at:
                self._overlay[-1][1].extend(data)
            else:
                self._overlay.append((entry.at, bytearray(data)))

    def pread(self, size: int, at: int) -> bytes:
        data = platforms.pread(self._fd, size, at)
        if not self._overlay:
            return data
        merged = bytearray(data)
        for start, part in self._overlay:
            first = max(start, at)
            last = min(start + len(part), at + size)
            if first < last:
                merged.extend(bytes(max(0, last - at - len(merged))))
                merged[first - at : last - at] = part[first - start : last - start]
        return bytes(merged)

    def pwritev(self, buffers: Sequence[Buffer], at: int) -> int:
        return os.pwritev(self._fd, buffers, at)

    def truncate(self, size: int) -> None:
        os.ftruncate(self._fd, size)

    def size(self) -> int:
        return max([os.fstat(self._fd).st_size, *(start + len(part) for start, part in self._overlay)])

    def sync(self) -> None:
        """There is nothing to sync."""

    def prepare(self, size: int) -> None:
        os.posix_fallocate(self._fd, 0, size)

    def fileno(self) -> int:
        return self._fd

    def close(self) -> None:
        os.close(self._fd)


@dataclass(slots=True)
class Corruption:
    """A place where a segment's valid batches end too early."""

    segment: str
    at: int
    position: Position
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
    journaled: LogEntries = field(default_factory=LogEntries)
    """The log's entries in the node's journal."""
    needs_replay: bool = False
    """The last walk found batches that are only in the journal."""
    corruptions: list[Corruption] = field(default_factory=list)
    end: Position = START
    """Where the last walk ended."""

    @property
    def name(self) -> str:
        """The partition's name, also for what was cut off its log (`storage/cut_off_segments.py`)."""
        parent_directory = os.path.dirname(self.directory)
        directory = parent_directory if LogLayout(parent_directory).remains == self.directory else self.directory
        name = os.path.basename(directory)
        if not is_cut(directory):
            return name
        with open(name_file(directory), encoding="ascii") as file:
            return f"{name.partition('-')[0]}-{file.read()}"

    @classmethod
    def open(cls, directory: str, journal: JournalContents | None = None) -> PartitionFiles:
        """Open a partition's directory. `journal` is its node's, if that was read already.

        :raises NotALog: `directory` is not a partition's, or its start file is corrupt.
        """
        directory = os.path.abspath(directory)
        try:
            layout = LogLayout(directory)
            with open(layout.start, "rb") as file:
                generation, start = decode_start(file.read())
        except (FileNotFoundError, NotADirectoryError, UnsafePath) as error:
            raise NotALog(f"{directory} is not a partition directory: it has no file named start") from error
        except DecodeError as error:
            raise NotALog(f"{layout.start} is corrupt: {error}") from error
        found = layout.segments(os.listdir(directory))
        bases = [base for number, base in found if number == generation]
        quarantined = os.path.exists(layout.quarantine)
        journal = journal or _read_journal(layout.parent)
        journaled = journal.entries(layout.group, layout, lambda path: Path(path).read_bytes())
        return cls(directory, generation, start, bases, _synced_position(layout, generation), quarantined, journaled)

    def cut_off(self) -> PartitionFiles | None:
        """The segments that an unfinished repair has cut off this log, if any."""
        kept = LogLayout(self.directory).remains
        return PartitionFiles.open(kept) if os.path.exists(start_file(kept)) else None

    def path(self, base: Position) -> str:
        return LogLayout(self.directory).segment(self.generation, base)

    def size(self) -> int:
        """Bytes that its segment files take on disk."""
        return sum(os.stat(self.path(base)).st_blocks * 512 for base in self.bases)

    def batches(self, *, check: bool, first: Offset = 0) -> Iterator[tuple[ReadOnlyFile, FoundBatch]]:
        """Every batch, beginning with the segment that holds offset `first`.
        Afterwards `end` and `corruptions` are set."""
        self.end, self.corruptions = self.start.position, []
        self.needs_replay = False
        bases = self._segments_from(first)
        for number, base in enumerate(bases):
            following = bases[number + 1] if number + 1 < len(bases) else None
            with closing(ReadOnlyFile(self.path(base))) as file:
                for batch in self._segment_batches(file, base, following, check):
                    yield file, batch

    def _segment_batches(
        self, file: ReadOnlyFile, base: Position, following: Position | None, check: bool
    ) -> Iterator[FoundBatch]:
        """Yield one segment's batches. Where they end early, continue in the journal, or after the corrupt bytes."""
        entries = self.journaled.segments.get(self.path(base), [])
        resume_at: tuple[int, Position] | None = (0, base)
        while resume_at is not None:
            at, self.end = resume_at
            for batch in _readable_batches(file, at, self.end, check):
                yield batch
                at, self.end = batch.at + batch.header.size, batch.end
            # The journal is applied only now, because a running node may have compacted the segment since.
            if entries and entries[-1][0].end > self.end:
                file.overlay(entries)
                entries = []
                resume_at = at, self.end
                self.needs_replay = True
            elif self._check_segment_end(base, following, at):
                resume_at = _next_intact_batch(file, at, self.end, following or self.durable or self.end)
            else:
                resume_at = None

    def _segments_from(self, first: Offset) -> list[Position]:
        later = [number for number, base in enumerate(self.bases) if base.offset <= first]
        return self.bases[later[-1] if later else 0 :]

    def _check_segment_end(self, base: Position, following: Position | None, at: int) -> bool:
        """Record corruption if this segment's chain of batches ends too early, at the byte `at`.
        Return whether it does."""
        goal = following if following is not None else self.durable
        if goal is None or self.end >= goal:
            return False
        why = f"the log should continue to {goal}" + (
            "" if following is not None else ", according to the node's record of synced offsets"
        )
        self.corruptions.append(Corruption(os.path.basename(self.path(base)), at, self.end, why))
        return True


def _readable_batches(file: ReadOnlyFile, at: int, position: Position, check: bool) -> Iterator[FoundBatch]:
    """Walk a segment. A batch that cannot be read ends the chain, as a corrupt one does."""
    with suppress(UnreadableLog):
        yield from walk(file, at, position, file.size(), check=check)


def _next_intact_batch(file: ReadOnlyFile, at: int, end: Position, goal: Position) -> tuple[int, Position] | None:
    """Find the next intact batch after the corrupt one at `at`.
    It has to begin between the chain's `end` and `goal`."""
    for candidate in _possible_batches(file, at):
        with suppress(InvalidBatch):
            header = read_header(read_readable(file, HEADER_SIZE, candidate)[0])
            before = Position(header.leader_epoch - header.is_term_marker, header.base_offset)
            fits = end.term <= before.term and end.offset <= before.offset <= goal.offset
            if fits and candidate + header.size <= file.size():
                if crc_ok(read_zero_filled(file, header.size, candidate)[0]):
                    return candidate, before
    return None


def _possible_batches(file: ReadOnlyFile, at: int) -> Iterator[int]:
    """The file positions at which a batch may follow the corrupt one at `at`:
    first by its length, which may be corrupt too."""
    with suppress(InvalidBatch):
        yield at + read_header(read_readable(file, HEADER_SIZE, at)[0]).size
    for start in range(at + HEADER_SIZE, file.size(), BLOCK):
        block = read_zero_filled(file, BLOCK + MAGIC_AT, start)[0]
        yield from (start + found.start() - MAGIC_AT for found in MAGIC.finditer(block))


def _read_journal(partitions_directory: str) -> JournalContents:
    """Read the journal beside a node's directory of partitions.
    Without an intact one, the marks show what is missing."""
    path = NodeLayout(os.path.dirname(os.path.abspath(partitions_directory))).journal
    with suppress(FileNotFoundError, DecodeError), closing(ReadOnlyFile(path)) as file:
        return JournalContents.read(file)
    return JournalContents(JournalHeader(CLOSED, 0), 0)


def journal_notice(found: Iterable[PartitionFiles]) -> str:
    """A notice for the user if the journal is not empty for these partitions; otherwise an empty string."""
    count = sum(bool(files.journaled.segments) for files in found)
    if not count:
        return ""
    return (
        "The node's journal is not empty: "
        f"it has recent writes for {count} of these partitions, because the node is running or did not "
        "stop cleanly. They are included here. Copy the whole data directory, not single partitions."
    )


def _synced_position(layout: LogLayout, generation: int) -> Position | None:
    positions = [START]
    if os.path.basename(layout.directory) == os.path.basename(layout.remains):  # a repair has cut these segments off
        with suppress(FileNotFoundError, DecodeError, UnsafePath):
            positions.append(Quarantine.decode(Path(LogLayout(layout.parent).quarantine).read_bytes())[0])
    with suppress(FileNotFoundError, DecodeError), open(layout.checkpoint, "rb") as file:
        checkpoint = Checkpoint.decode(file.read())
        if checkpoint.generation == generation:
            positions.append(checkpoint.position)
    with suppress(FileNotFoundError):
        marks = ReadOnlyFile(NodeLayout(os.path.dirname(layout.parent)).marks)
        try:
            found = read_mark(marks.pread, layout.group)
        finally:
            marks.close()
        if found is not None and found[0] == generation:
            positions.append(found[1])
    return max(positions) if len(positions) > 1 else None


def find_partitions(directory: str) -> list[PartitionFiles]:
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
        raise NotALog(f"{directory} is not a directory") from error
    found = [path for path in (os.path.join(root, name) for name in names) if os.path.exists(start_file(path))]
    if not found:
        raise NotALog(f"{directory} is neither a node's data directory nor a partition directory")
    journal = _read_journal(root)
    return [PartitionFiles.open(path, journal) for path in found]


def read_cluster_state(partitions_directory: str) -> ClusterState | None:
    """The cluster's state as far as a node's copy of the controller's log has it; None if that lacks a command."""
    for path in Path(partitions_directory).glob(CONTROLLER + "*"):
        with suppress(NotALog, DecodeError, InvalidBatch):
            files = PartitionFiles.open(str(path))
            state = ClusterState.decode(files.start.snapshot) if files.start.snapshot else ClusterState()
            for record in raw_records(files, files.start.position.offset):
                state.apply(bytes(record.value or b""))
            return None if files.corruptions or files.quarantined else state
    return None


def _intact_batches(files: PartitionFiles, first: int) -> Iterator[tuple[ReadOnlyFile, FoundBatch]]:
    """The complete batches from offset `first` on, followed by those that an unfinished repair has truncated."""
    yield from (each for each in files.batches(check=True, first=first) if each[1].end.offset > first)
    kept = files.cut_off()
    if kept is not None:
        yield from _intact_batches(kept, max(first, files.end.offset))


def classified_batches(files: PartitionFiles, first: int) -> Iterator[tuple[ReadOnlyFile, FoundBatch, str]]:
    """Yield each data batch from offset `first` on, with its state: ABORTED, UNDECIDED, or empty if consumers get
    it."""
    ends: _TransactionEnds | None = None
    for file, batch in _intact_batches(files, first):
        header, state = batch.header, ""
        if header.is_control:
            continue
        if header.is_transactional:
            ends = _TransactionEnds(replace(files), header.base_offset) if ends is None else ends
            state = ends.state(header.producer_id, header.base_offset)
        yield file, batch, state


class _TransactionEnds:
    """The outcomes of the transactions in a partition's files, from offset `first` on."""

    def __init__(self, files: PartitionFiles, first: int) -> None:
        self._ends: dict[int, list[tuple[int, bool]]] = {}
        """For each producer, the offsets at which its transactions end, and whether each was committed."""
        self._gaps: list[int] = []
        """The first offset of each range that corruption has made unreadable."""
        reached = first
        for file, batch in _intact_batches(files, first):
            if batch.header.base_offset > reached:
                self._gaps.append(reached)
            reached = batch.end.offset
            if ends_transaction(batch.header):
                committed = read_end(batch_bytes(file, batch)).committed
                self._ends.setdefault(batch.header.producer_id, []).append((batch.header.base_offset, committed))

    def state(self, producer_id: int, offset: int) -> str:
        """Return ABORTED or UNDECIDED for a producer's batch, or an empty string if it is committed.

        A marker after a gap decides nothing, because it may belong to a later transaction.
        """
        own = self._ends.get(producer_id, [])
        after = bisect_left(own, (offset, False))
        if after == len(own):
            return UNDECIDED
        end, committed = own[after]
        if bisect_left(self._gaps, offset) < bisect_left(self._gaps, end):
            return UNDECIDED
        return "" if committed else ABORTED


def classified_records(files: PartitionFiles, first: int) -> Iterator[tuple[Record, str]]:
    """Yield each record from offset `first` on, with its state: DELETED, or that of its batch."""
    for file, batch, state in classified_batches(files, first):
        for record in read_records(batch_bytes(file, batch)):
            if record.offset >= first:
                yield record, DELETED if record.offset < files.start.log_start else state


def raw_records(files: PartitionFiles, first: int) -> Iterator[Record]:
    """The records from offset `first` on, whether consumers get them or not."""
    return (record for record, _state in classified_records(files, first))


def batch_bytes(file: ReadOnlyFile, batch: FoundBatch) -> bytes:
    data = file.pread(batch.header.size, batch.at)
    if len(data) < batch.header.size:
        raise InvalidBatch(f"the batch after {batch.before} changed while it was being read")
    return data
