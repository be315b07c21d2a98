"""Snapshots: the producers' state at some place of a log, saved now and then,
so that a start need not read all headers.

There are two files. One is overwritten at each save and not synced: it is a cache. The other one is *firm*: it is
synced, and its place is committed. So after a power failure or a truncation there is still one snapshot. A snapshot is
not believed if it is torn, or if the log does not have its place.
"""

import struct
from collections.abc import Callable

from crc32c import crc32c

from nebula.model import Offset, Position
from nebula.records.entries import with_checksum
from nebula.storage.disk import Disk, write_cache
from nebula.storage.layout import LogLayout
from nebula.storage.read_errors import read_readable, read_small_file

_HEAD = struct.Struct(">Iqq")
"""CRC-32C of what follows it; the term and the offset of the state's place."""


FIRM_EVERY = 4
"""The number of saves after which the synced file is replaced, which costs a sync. A save comes after a MiB of log or
more, with a checkpoint that costs two syncs, so this adds one sync to eight. In return, a start after a power failure
reads the headers of little more than 4 MiB, and so does a truncation during a failover."""


class Snapshots:
    """The two files of one log."""

    def __init__(self, disk: Disk, layout: LogLayout) -> None:
        self._disk = disk
        self._paths = layout.snapshots
        self._positions: list[Position | None] = [None, None]
        self._firm = 0
        """The number of the firm file."""
        self._saves = 0
        """How many saves there were since that file became the firm one."""

    def save(self, position: Position, state: bytes, commit: Position | None = None) -> None:
        """Save `state`, which belongs to `position`.

        With `commit`, the snapshot that was saved before may become the firm one: if that is due, and its place is
        committed. That costs a sync. So leave `commit` out when a node stops, because it may have thousands of logs.
        """
        number = 1 - self._firm
        latest, firm = self._positions[number], self._positions[self._firm]
        if latest is not None and (firm is None or self._saves >= FIRM_EVERY):
            synced = commit is not None and latest <= commit and self._sync(self._paths[number])
            if synced or firm is None:
                self._firm, number = number, self._firm
                self._saves = 0 if synced else FIRM_EVERY
        self._saves += 1
        body = _HEAD.pack(0, *position)[4:] + state
        write_cache(self._disk, self._paths[number], with_checksum(body))
        self._positions[number] = position

    def _sync(self, path: str) -> bool:
        try:
            file = self._disk.open(path)
        except FileNotFoundError:  # an operator removed it, or its log is being deleted
            return False
        try:
            file.sync()
        finally:
            file.close()
        return True

    def forget(self) -> None:
        """The log starts over, so both snapshots are useless."""
        self._positions = [None, None]

    def oldest_offset(self) -> Offset | None:
        """The lowest offset that a file on the disk claims as its place, whether it is believed or not;
        None if there is no file."""
        found = [self._read_offset(path) for path in self._paths if self._disk.exists(path)]
        return min(found, default=None)

    def _read_offset(self, path: str) -> Offset:
        file = self._disk.open(path)
        try:
            head = read_readable(file, _HEAD.size, 0)[0]
        finally:
            file.close()
        return int(_HEAD.unpack(head)[2]) if len(head) == _HEAD.size else 0

    def newest(self, believed: Callable[[Position], bool]) -> tuple[Position, bytes] | None:
        """The latest snapshot whose place is `believed`."""
        found = [self._read(path) for path in self._paths]
        good = [(each[0], number) for number, each in enumerate(found) if each is not None and believed(each[0])]
        self._positions = [None, None]
        for position, number in good:
            self._positions[number] = position
        if not good:
            return None
        self._firm = min(good)[1]  # the later one may not be committed
        self._saves = FIRM_EVERY
        return found[max(good)[1]]

    def _read(self, path: str) -> tuple[Position, bytes] | None:
        if not self._disk.exists(path):
            return None
        data = read_small_file(self._disk, path)
        if len(data) < _HEAD.size or int.from_bytes(data[:4], "big") != crc32c(data[4:]):
            return None
        _, term, offset = _HEAD.unpack_from(data)
        return Position(term, offset), data[_HEAD.size :]
