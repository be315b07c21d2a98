"""Handling of a full disk: writes are refused until there is space, and everything else continues.

A ballast file reserves space. The first write that finds the disk full releases it, so that small writes that must not
fail (ballots, start records, checkpoints, the controller's log) still succeed; from then on no other log is written.
Entries that Raft had already accepted stay in memory: a leader accepts nothing new, and a follower is sent no more than
its window (scenario 10).
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Protocol

from twisted.logger import Logger

from nebula.errors.words import MAKE_DISK_SPACE
from nebula.model import StartRefused
from nebula.storage.disk import Disk, has_none_left, is_full
from nebula.storage.layout import NodeLayout

BALLAST_BYTES = 4 << 20
"""Ballots (1 MiB between two rewrites, and the rewrite itself), and some kilobytes for each partition's small files."""
MIN_FREE_BYTES = 16 << 20
"""How much must be free beside the ballast before logs are written to again: two segments.
With less, the disk would be full again at once, and each time clients are refused."""
MIN_START_BYTES = 1 << 20
"""A node does not start with less: it would fail at its first ballot."""


class DiskSpace(Protocol):
    """The part of a `Space` that writers need."""

    full: bool

    def ran_out(self, error: BaseException | None = None) -> None: ...


def retry_if_disk_full[**P, R](room: DiskSpace, call: Callable[P, R], *args: P.args, **more: P.kwargs) -> R:
    """Run `call`, which writes something small. If the disk is full, release the ballast and retry once."""
    try:
        return call(*args, **more)
    except OSError as error:
        if not is_full(error):
            raise
        room.ran_out(error)
        return call(*args, **more)


class Space:
    log = Logger()

    def __init__(self, disk: Disk, directory: str, *, ballast: int = BALLAST_BYTES, room: int = MIN_FREE_BYTES) -> None:
        self._disk = disk
        self._directory = directory
        self._path = NodeLayout(directory).ballast
        self._ballast = ballast
        self._room = room
        self._held = False
        self.full = False
        """No log is written to but the controller's."""
        self.lacks_descriptors = False
        """Whether the cause of `full` is that no file can be opened."""
        self.shut = False
        """Treat the disk as full regardless of free space. Development clusters use this to simulate a full disk."""

    @property
    def is_disk_full(self) -> bool:
        """Whether the cause of `full` is the disk."""
        return self.full and not self.lacks_descriptors

    @property
    def is_scarce(self) -> bool:
        """Whether the ballast is given up, or is about to be. Deletions must then free their space at once."""
        return not self._held

    def hold(self) -> bool:
        """Put the ballast on the disk, unless it is there. False if there is no space for it."""
        if self._held:
            return True
        try:
            self._reserve(self._ballast)
        except OSError as error:
            if not is_full(error):
                raise
            self._release()
            return False
        self._held = True
        return True

    def begin(self) -> None:
        """Reserve the ballast at startup. Whatever space an earlier run left of it is enough.

        :raises StartRefused: there is no disk space at all.
        """
        if self.hold():
            return
        try:
            self._reserve(min(MIN_START_BYTES, self._ballast))
        except OSError as error:
            if not is_full(error) or has_none_left(error):
                raise
            raise StartRefused(
                f"NEB-1208 the disk of {self._directory} is too full even for Raft votes. "
                f"Free {self._ballast + self._room >> 20} MiB outside that directory, then start the node again. "
                "Nothing was changed."
            ) from None
        finally:
            self._release()

    def _is_given(self) -> bool:
        """Whether this process can use the free space. A user, group or directory quota may prevent that."""
        try:
            self._reserve(self._ballast + self._room)
        except OSError as error:
            if not is_full(error):
                raise
            self.lacks_descriptors = has_none_left(error)
            return False
        finally:
            self._release()
        return self.hold()

    def _reserve(self, size: int) -> None:
        file = self._disk.open(self._path, create=True)
        try:
            file.prepare(size)
        finally:
            file.close()

    def _release(self) -> None:
        self._held = False
        with suppress(FileNotFoundError):
            self._disk.unlink(self._path)

    def ran_out(self, error: BaseException | None = None) -> None:
        """Handle a write that ran out of disk space or file descriptors. `error` says which, if known."""
        if has_none_left(error):
            self._no_files()
            return
        self._release()
        if not self.full:
            self.full = True
            self.log.critical(
                "NEB-1306 the disk of {dir} is full: produce requests are rejected until {need} MiB are free. "
                "Reads and elections continue. " + MAKE_DISK_SPACE,
                dir=self._directory,
                need=(self._ballast + self._room) >> 20,
            )

    def _no_files(self) -> None:
        self._held = False  # `hold` will try to open a file again
        if not self.full:
            self.full = self.lacks_descriptors = True
            self.log.critical(
                "NEB-1308 this process cannot open more files: produce requests are rejected until it can. "
                "Raise its limit (ulimit -n, LimitNOFILE), or the system's (fs.file-max). "
                "The node resumes without a restart once it can open files."
            )

    def tick(self) -> bool:
        """Called about once a second. Return True when disk space is available again."""
        if not self.full:
            self.hold()
            return False
        self.lacks_descriptors = False  # unless `_is_given` finds that again
        if self.shut or self._disk.free(self._directory) < self._ballast + self._room or not self._is_given():
            return False
        self.full = False
        self.log.info("{dir} has free space again: produce requests are accepted", dir=self._directory)
        return True


class Unlimited:
    """A disk that never fills: for simulated worlds that are about something else."""

    full = False

    def ran_out(self, error: BaseException | None = None) -> None:
        """There is no ballast to give up, so the write fails."""
