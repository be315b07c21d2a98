"""DataDirectory: the directory that a node keeps everything in, locked for this process,
and the threads that work on it."""

import errno
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from nebula.broker.disk.commit import GroupCommit
from nebula.broker.disk.deleted_files import DeletedFiles
from nebula.broker.disk.descriptors import Descriptors, max_open_files, max_sync_duplicates
from nebula.broker.disk.file_thread import FileThread
from nebula.broker.disk.files import RealDisk, lock_directory
from nebula.broker.disk.probe import DiskProbe
from nebula.broker.disk.slow_syncs import SlowSyncs
from nebula.broker.disk.space import MIN_BALLAST_BYTES, Space
from nebula.broker.disk.system import SYSTEM, System
from nebula.broker.process.counters import Sample
from nebula.broker.process.jobs import ThreadedReactor
from nebula.model import StartRefused

STALLED_S = 1.0
"""While a sync is older than this, no other one runs on the reactor's thread: it might never return either."""


@contextmanager
def refuse_start_on_disk_error(path: str) -> Iterator[None]:
    """While a node starts: a disk that fails is a reason not to.

    :raises StartRefused: a file could not be read or written.
    """
    try:
        yield
    except OSError as error:
        where = f" ({error.filename})" if error.filename else ""
        raise StartRefused(
            f"NEB-1301 the files in data directory {path} cannot be used: {error.strerror or error}{where}. "
            "Check the disk (`dmesg`) and the files' owner, then restart the node."
        ) from error


def _make_durably(path: str, system: System) -> None:
    """Make the data directory, and sync the names that lead to it:
    a power failure must not take it with all its synced files."""
    parents = [os.path.dirname(os.path.abspath(path))]
    while not system.isdir(parents[-1]):
        parents.append(os.path.dirname(parents[-1]))
    system.files.makedirs(path, mode=0o700, exist_ok=True)  # other users must not read the records
    for parent in parents:
        try:
            fd = system.files.open(parent, os.O_RDONLY | os.O_DIRECTORY)
        except PermissionError:
            continue  # an administrator has made the directory for this user
        try:
            system.files.fsync(fd)
        except OSError as error:
            if error.errno not in (errno.EINVAL, errno.EROFS):  # a read-only file system around a mount point
                raise
        finally:
            system.files.close(fd)


class DataDirectory:
    """A node's data directory, locked from construction until `release`."""

    def __init__(
        self,
        path: str,
        open_files: int,
        reactor: ThreadedReactor,
        failed: Callable[[BaseException], None],
        system: System = SYSTEM,
    ) -> None:
        """Open the data directory.

        :param open_files: the maximum number of open files; 0 for half of the process's limit.
        :param failed: called when a background write fails.

        :raises StartRefused: the directory cannot be used, or is in use.
        """
        try:
            _make_durably(path, system)
        except OSError as error:
            raise StartRefused(
                f"NEB-1201 cannot use data directory {path}: {error.strerror}. Choose another with --data-dir."
            ) from error
        self.path = path
        self._lock = lock_directory(path, system)
        descriptors = Descriptors(max_open_files(open_files, system.allowed()), system)
        self.disk = RealDisk(descriptors, system, system.syncfs_from_now(path))
        self.disk.descriptors.fill_reserve()
        self.is_in_memory = system.is_in_memory(path)
        self.usage = self.disk.usage(path)
        """The file system's usage at the latest `tick`."""
        ballast = max(MIN_BALLAST_BYTES, min(self.usage.size // 8, system.max_ballast_bytes(path)))
        self.space = Space(self.disk, path, ballast=ballast)
        try:
            self.space.begin()
        except StartRefused:
            self.release()
            raise
        self.slow_syncs = SlowSyncs(system.monotonic)
        self.log_syncs = GroupCommit(
            reactor,
            sync_system=system.syncfs_from_now(path),
            duplicates=max_sync_duplicates(system.allowed()),
            system=system,
            is_disk_stalled=self.is_stalled,
            slow_syncs=self.slow_syncs,
        )
        """Sync rounds of the replicas' logs, and of the node's journal."""
        self.ballot_syncs = GroupCommit(
            reactor, system=system, is_disk_stalled=self.is_stalled, slow_syncs=self.slow_syncs
        )
        """Sync rounds of the journal of terms and votes."""
        self.background = FileThread(reactor, failed, system)
        """Writes the files that no request waits for."""
        self.removals = FileThread(reactor, failed, system, "removals")
        """Deletes segments and logs. That can take minutes, so nothing else shares its queue."""
        self._deleted_files = self.disk.deleted_files = DeletedFiles(reactor, system, lambda: self.space.full)
        self._probe = DiskProbe(reactor, self._lock.rewrite, failed, system, self.slow_syncs)

    @property
    def sync_age_s(self) -> float:
        """The age of the oldest unfinished sync; 0 if there is none."""
        return max(self.log_syncs.age_s, self.ballot_syncs.age_s, self._probe.age_s)

    def is_stalled(self) -> bool:
        """Whether the latest sync was slow, or an unfinished one is."""
        return self.sync_age_s >= STALLED_S or bool(self.slow_syncs.latest_s)

    def tick(self) -> None:
        """Measure the disk's usage, and probe the disk if it has been idle. Called about once a second."""
        with suppress(OSError):  # a disk that fails ends the node at its next write
            self.usage = self.disk.usage(self.path)
        self._probe.tick(self.log_syncs.rounds)

    def sign(self) -> None:
        """Write this process's identity to the lock file. Called again after twistd has daemonized."""
        self._lock.sign()

    def samples(self) -> Iterator[Sample]:
        """The disk's metrics."""
        yield "nebula_disk_full", (), int(self.space.is_disk_full)
        yield "nebula_disk_free_bytes", (), self.disk.free(self.path)
        yield "nebula_disk_size_bytes", (), self.disk.size(self.path)
        yield "nebula_log_files_open", (), len(self.disk.descriptors)
        yield "nebula_log_files_reopened", (), self.disk.descriptors.reopened
        yield "nebula_fsync_seconds", ("log",), self.log_syncs.timing
        yield "nebula_fsync_seconds", ("ballots",), self.ballot_syncs.timing
        yield "nebula_fsync_age_seconds", (), round(self.sync_age_s, 3)

    def stop(self) -> None:
        """Complete the requested syncs, and end the threads. Blocks for as long as the disk takes."""
        self.log_syncs.stop()
        self.ballot_syncs.stop()
        self.removals.abandon()  # the next start finds what is left
        self.background.stop()
        self._deleted_files.stop()
        self._probe.stop()

    def release(self) -> None:
        """Let another process have the directory."""
        self.disk.descriptors.release_reserve()
        self.disk.syncfs.close()
        self._lock.release()
