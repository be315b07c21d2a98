"""Handling of a full disk: producers are refused until there is space, and everything else continues.

A ballast file reserves space. Each write that finds the disk full releases a part of it, and ends one more kind of
write (`Room`). So producers are refused while the node can still store what ends the shortage: commits,
acknowledgements, elections and deletions. That works with any file system and quota, and at any rate of writes.

Entries that Raft had accepted and that cannot be written stay in memory: a leader accepts nothing new, and a follower
is sent no more than its window (scenario 10).
"""

from collections.abc import Callable
from contextlib import closing, suppress
from enum import IntEnum
from typing import Protocol

from twisted.logger import Logger

from nebula.errors.words import MAKE_DISK_SPACE
from nebula.model import StartRefused
from nebula.storage.disk import Disk, has_none_left, is_full
from nebula.storage.layout import NodeLayout

MIN_BALLAST_BYTES = 4 << 20
MIN_FREE_BYTES = 16 << 20
"""How much must be free beside the ballast before producers are accepted again: two segments.
With less, the disk would be full again at once, and each time clients are refused."""
MIN_START_BYTES = 1 << 20
"""A node does not start with less: it would fail at its first ballot."""


class Room(IntEnum):
    """The kinds of writes for which a node has space. Each value includes the lower ones."""

    BALLOTS = 0
    """Ballots, start records, checkpoints and the controller's log."""
    MARKERS = 1
    """Term markers, memberships and transaction markers, in any log."""
    STATE = 2
    """The logs of the coordinators: groups, offsets, acknowledgements and transactions."""
    ACCEPTED = 3
    """The records that a leader has accepted already."""
    PRODUCERS = 4
    """New records."""


KEPT_SIXTEENTHS = 0, 1, 2, 8, 16
"""For each `Room`, the part of the ballast that is on the disk."""


class DiskSpace(Protocol):
    """The part of a `Space` that writers need."""

    @property
    def full(self) -> bool: ...
    @property
    def room(self) -> Room: ...
    def ran_out(self, error: BaseException | None = None) -> bool: ...


def retry_if_disk_full[**P, R](space: DiskSpace, call: Callable[P, R], *args: P.args, **more: P.kwargs) -> R:
    """Run `call`, which writes something small. While the disk is full, release a part of the ballast and retry."""
    while True:
        try:
            return call(*args, **more)
        except OSError as error:
            if not is_full(error) or not space.ran_out(error):
                raise


class Space:
    log = Logger()

    def __init__(
        self, disk: Disk, directory: str, *, ballast: int = MIN_BALLAST_BYTES, margin: int = MIN_FREE_BYTES
    ) -> None:
        """:param margin: the free space beside the ballast from which producers are accepted again."""
        self._disk = disk
        self._directory = directory
        self._path = NodeLayout(directory).ballast
        self._ballast = ballast
        self._margin = margin
        self._room = Room.PRODUCERS
        self.full = False
        """Whether producers are refused."""
        self.lacks_descriptors = False
        """Whether the cause of `full` is that no file can be opened."""
        self.shut = False
        """Treat the disk as full regardless of free space. Development clusters use this to simulate a full disk."""

    @property
    def room(self) -> Room:
        if self.lacks_descriptors:
            return Room.BALLOTS
        return min(self._room, Room.STATE) if self.shut else self._room

    @property
    def is_disk_full(self) -> bool:
        """Whether the cause of `full` is the disk."""
        return self.full and (self._room < Room.PRODUCERS or not self.lacks_descriptors)

    def free(self) -> int:
        """The bytes that producers can still write."""
        return 0 if self.full else self._disk.free(self._directory)

    def _kept(self, room: Room) -> int:
        return self._ballast * KEPT_SIXTEENTHS[room] // 16

    def begin(self) -> None:
        """Reserve as much of the ballast as there is space for, at startup.

        :raises StartRefused: there is no disk space at all.
        """
        for room in reversed(Room):
            if self._reserve(self._kept(room) or min(MIN_START_BYTES, self._ballast // 32), then=self._kept(room)):
                self._room = room
                if room < Room.PRODUCERS:
                    self._refuse_producers()
                return
        raise StartRefused(
            f"NEB-1208 the disk of {self._directory} is too full even for Raft votes. "
            f"Free {self._ballast + self._margin >> 20} MiB outside that directory, then start the node again. "
            "Nothing was changed."
        )

    def _reserve(self, size: int, then: int, otherwise: int = 0) -> bool:
        """Return whether this process can allocate `size` bytes for the ballast, which a quota may prevent.
        The ballast is left with the size `then`, or else `otherwise`.

        :raises OSError: no file can be opened.
        """
        try:
            with closing(self._disk.open(self._path, create=True)) as file:
                file.prepare(size)
        except OSError as error:
            if not is_full(error) or has_none_left(error):
                raise
            self._shrink(otherwise)
            return False
        self._shrink(then)
        return True

    def _shrink(self, size: int) -> None:
        with suppress(FileNotFoundError):
            if not size:
                return self._disk.unlink(self._path)
            with closing(self._disk.open(self._path)) as file:
                if file.size() > size:
                    file.truncate(size)

    def ran_out(self, error: BaseException | None = None) -> bool:
        """Handle a write that ran out of disk space or file descriptors. `error` says which, if known.
        Return whether another attempt may succeed."""
        if has_none_left(error):
            return self._no_files()
        if self._room is Room.BALLOTS:
            return False
        self._room = Room(self._room - 1)
        try:
            self._shrink(self._kept(self._room))
        except OSError as failure:  # without a descriptor or a free block, the file can only be removed
            if not is_full(failure):
                raise
            self._room = Room.BALLOTS
            self._shrink(0)
        self._refuse_producers()
        return True

    def _refuse_producers(self) -> None:
        if not self.full:
            self.full = True
            self.log.critical(
                "NEB-1306 the disk of {dir} is full: produce requests are rejected until {need} MiB are freed. "
                "Consumers, workers, elections and administration continue. " + MAKE_DISK_SPACE,
                dir=self._directory,
                need=(self._ballast + self._margin) >> 20,
            )

    def _no_files(self) -> bool:
        if self.lacks_descriptors:
            return False
        self.full = self.lacks_descriptors = True
        self.log.critical(
            "NEB-1308 this process cannot open more files: produce requests are rejected until it can. "
            "Raise its limit (ulimit -n, LimitNOFILE), or the system's (fs.file-max). "
            "The node resumes without a restart once it can open files."
        )
        return True

    def tick(self) -> bool:
        """Called about once a second. Return True when the node has room for more kinds of writes again."""
        if not self.full:
            return False
        before = self.room
        try:
            self._regain()
            self.lacks_descriptors = False
        except OSError as error:
            if not has_none_left(error):
                raise
        if self.room is Room.PRODUCERS:
            self.full = False
            self.log.info("{dir} has free space again: produce requests are accepted", dir=self._directory)
        return not self.full or self.room > before

    def _regain(self) -> None:
        """Enlarge the ballast as far as that leaves space for the writes which it allows."""
        kept, free = self._kept(self._room), self._disk.free(self._directory)
        for room in reversed([each for each in Room if each > self._room]):
            size = self._kept(room) + (self._margin if room is Room.PRODUCERS else self._kept(room) // 2)
            if size - kept <= free and self._reserve(size, then=self._kept(room), otherwise=kept):
                self._room = room
                return
        if self.lacks_descriptors:
            self._disk.open(self._path, create=True).close()


class Unlimited:
    """A disk that never fills: for simulated worlds that are about something else."""

    full, room = False, Room.PRODUCERS

    def ran_out(self, error: BaseException | None = None) -> bool:
        """There is no ballast to give up, so the write fails."""
        return False
