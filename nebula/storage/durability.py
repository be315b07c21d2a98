"""Durability: how much of a log is safe, on this disk and on a quorum,
and the marks by which the next start knows it."""

import os
import struct
from bisect import bisect_left
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from crc32c import crc32c

from nebula.model import START, GroupID, Position
from nebula.records.entries import with_checksum
from nebula.storage.background import Background, Work
from nebula.storage.disk import Disk, is_full
from nebula.storage.read_errors import read_zero_filled


class Durability:
    """The committed and the persisted position of one log.
    Everything before both is final, so a checkpoint may cover it."""

    def __init__(self, committed: Position, persisted: Position, mark: SyncMark | None) -> None:
        self.committed = committed
        """Up to here the log is on a quorum, as far as this node knows."""
        self.persisted = persisted
        """Up to here the log is on this disk."""
        self._mark = mark
        self.persist(persisted)

    @property
    def sure(self) -> Position:
        """The lower of the two."""
        return min(self.committed, self.persisted)

    def persist(self, position: Position) -> None:
        """A sync round has covered the log up to `position`."""
        if position > self.persisted:
            self.persisted = position
        if self._mark is not None:
            self._mark.move(self.persisted)

    def synced_apart(self, position: Position) -> None:
        """The log's files were synced up to `position`, but perhaps not their names. So the mark does not move yet."""
        self.persisted = position

    def commit(self, position: Position) -> None:
        """The log is on a quorum up to `position`."""
        if position > self.committed:
            self.committed = position

    def cut(self, position: Position) -> Work:
        """The log will be cut at `position`, so lower the mark. Return the work that makes that durable."""
        sync = self._mark.lower(position) if self._mark is not None else _nothing
        self.persisted = min(self.persisted, position)
        return sync


def _nothing() -> None:
    """Do no work."""


_SLOT = struct.Struct(">IIqqq")
"""CRC-32C of what follows it, the log's generation, group, term, offset."""
MAX_GROUPS = 1 << 20
"""Groups with a higher number have no mark, so that the file stays below 32 MiB.
Numbers are not used again: this allows a million partitions over time."""
SLOTS_PER_BLOCK = 4096 // _SLOT.size
_BLOCK = struct.Struct(f"{_SLOT.size}s" * SLOTS_PER_BLOCK)


def _encode_mark(group: GroupID, generation: int, position: Position) -> bytes:
    return with_checksum(_SLOT.pack(0, generation, group, *position)[4:])


def read_mark(pread: Callable[[int, int], bytes], group: GroupID) -> tuple[int, Position] | None:
    """(generation, place) in a group's slot of the file that `pread(size, at)` reads; None if there is no mark."""
    raw = pread(_SLOT.size, group * _SLOT.size) if 0 <= group < MAX_GROUPS else b""
    if len(raw) < _SLOT.size:
        return None
    crc, generation, owner, term, offset = _SLOT.unpack(raw)
    if crc != crc32c(raw[4:]) or owner != group or not generation:
        return None
    return generation, Position(term, offset)


class SyncMarks:
    """How far each log of a node is known to be synced. They are in one small file, which nobody waits for.

    A log's mark is written within a second after the sync round. So after a crash it may be old, but never too high. It
    tells bit rot from a torn tail (durability rule 4, scenario 6): a batch before the mark was whole on this disk once,
    in its segment or in the journal. Only a truncation lowers a mark, and that is durable before the log is cut. A mark
    must not be written in the same sync round as its batch: it could survive a power failure that tears the batch. If
    that happened on all nodes, none could be elected.

    The file has slots of 32 bytes, one for each group at its number, so that none crosses the border of a sector. A
    torn slot counts as no mark. The node syncs the file about once a second in the background. A start believes that
    what lies before a mark is durable, and nothing else. If a log has no mark, not even its start file
    counts as durable.
    """

    def __init__(self, disk: Disk, path: str) -> None:
        new = not disk.exists(path)
        self._file = disk.open(path, create=True)
        if new:
            disk.sync_dir(os.path.dirname(path))  # else a power failure may take all marks of the node's first life
        self._unsynced = False
        self._syncing = False
        self._held: dict[GroupID, tuple[int, Position]] | None = None
        """Marks that wait until their logs' new files are durable, if there are such (`held`)."""
        self._moved: dict[GroupID, bytes] = {}
        """The slots of marks that have moved up and wait to be written: a busy log's moves with each sync round.
        They are encoded one by one, so that writing those of a thousand logs is short."""

    @contextmanager
    def held(self) -> Iterator[None]:
        """Hold marks back while new files are made that become durable together.
        They are written at the end of the block.

        If the block fails, the marks are dropped, so the next start knows that the files were never synced.
        """
        if self._held is not None:
            yield  # the outer one does it
            return
        self._held = {}
        try:
            yield
            held, self._held = self._held, None
            for group, (generation, position) in held.items():
                self.write(group, generation, position)
        finally:
            self._held = None

    def of(self, group: GroupID) -> SyncMark:
        return SyncMark(self, group)

    def read(self, group: GroupID) -> tuple[int, Position] | None:
        """(generation, place) in a group's slot."""
        if self._held is not None and (held := self._held.get(group)) is not None:
            return held if held[0] else None
        moved = self._moved.get(group)
        return read_mark(self._read if moved is None else lambda _size, _at: moved, group)

    def _read(self, size: int, at: int) -> bytes:
        """Read slots. Unreadable ones count as empty."""
        return read_zero_filled(self._file, size, at)[0]

    def move(self, group: GroupID, generation: int, position: Position) -> None:
        """Write a group's slot soon."""
        if self._held is not None:
            self._held[group] = generation, position
        elif 0 <= group < MAX_GROUPS:
            self._moved[group] = _encode_mark(group, generation, position)

    def write(self, group: GroupID, generation: int, position: Position, *, needed: bool = False) -> None:
        """Write a group's slot. Generation 0 empties it. Unless it is `needed`, a full disk is no error."""
        if not 0 <= group < MAX_GROUPS:
            return
        if self._held is not None:
            self._held[group] = generation, position
            return
        self._moved.pop(group, None)
        try:
            self._file.pwritev([_encode_mark(group, generation, position)], group * _SLOT.size)
        except OSError as error:
            if needed or not is_full(error):
                raise
            return  # the disk is full, so the log continues without a mark
        self._unsynced = True

    def sync(self) -> None:
        """Make the slots that were written durable. Any thread may call this."""
        self._file.sync()

    def sync_soon(self, background: Background) -> None:
        """Sync the file in the background, if anything was written and no sync is in progress."""
        if not self._unsynced or self._syncing:
            return
        self._unsynced, self._syncing = False, True

        def done(error: BaseException | None) -> None:
            self._syncing = False
            if error is not None:
                raise error

        background.submit(self._file.sync, done)

    def write_moved(self) -> None:
        """Write the marks that have moved up since the last call, by one write for each block of the file."""
        moved, self._moved = self._moved, {}
        groups = sorted(moved)
        while groups:
            first = groups[0]
            count = bisect_left(groups, (first // SLOTS_PER_BLOCK + 1) * SLOTS_PER_BLOCK)
            numbers = range(first, groups[count - 1] + 1)
            del groups[:count]
            size = len(numbers) * _SLOT.size
            stored = _BLOCK.unpack(self._read(size, first * _SLOT.size).ljust(_BLOCK.size, b"\0"))
            slots = b"".join(map(moved.get, numbers, stored, strict=False))
            try:
                self._file.pwritev([slots], first * _SLOT.size)
            except OSError as error:
                if not is_full(error):  # on a full disk the logs continue with their older marks
                    raise
            self._unsynced = True

    def close(self) -> None:
        """Make the marks durable, and close the file: logs without a new checkpoint have nothing else to tell
        corruption from a torn tail.
        """
        with suppress(OSError):  # the disk has failed, and an old mark does no harm
            self.write_moved()
            self._file.sync()
        self._file.close()


class SyncMark:
    def __init__(self, marks: SyncMarks, group: GroupID) -> None:
        self._marks = marks
        self._group = group
        self._generation = 0
        self._position: Position | None = None
        self.had = START
        """How far this log, or an earlier one in its place, is known to have come."""

    def begin(self, generation: int) -> Position | None:
        """Read the mark that an earlier run of the node left for this generation of the log."""
        found = self._marks.read(self._group)
        self._generation = generation
        self.had = found[1] if found is not None else START
        self._position = found[1] if found is not None and found[0] == generation else None
        return self._position

    def move(self, position: Position) -> None:
        """The log is durable here up to `position`."""
        if self._position != position:
            self._position = position
            self._marks.move(self._group, self._generation, position)

    def lower(self, position: Position) -> Work:
        """The log will be cut at `position`, so lower the mark. Return the work that makes that durable."""
        if self._position is None or self._position <= position:
            return _nothing
        self._marks.write(self._group, self._generation, position, needed=True)
        self._position = position
        return self._marks.sync

    def clear(self) -> None:
        """Remove the mark, because the log is new or deleted.
        Durable when this returns, or at the end of `SyncMarks.held`."""
        if self._marks.read(self._group) is not None:
            self._marks.write(self._group, 0, Position(0, 0), needed=True)
            self._marks.sync()
