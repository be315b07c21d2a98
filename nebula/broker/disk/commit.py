"""Group commit: many requests to make files durable, few fdatasync rounds.

Rules:

1. At most one round is in flight. What is requested meanwhile is one next round, however many requests that is.
2. `done` is called on the reactor's thread, in the order of the requests, and may run before `request` returns.
3. After one failed fdatasync nothing is synced again and every request fails (durability rule 3): Linux may have
   dropped the dirty pages, and a second fdatasync that "succeeds" proves nothing.
4. A file may be closed as soon as it was requested: the round syncs a duplicate of its descriptor.
   Where there are no more descriptors for that, the file is synced in place, at once: slower, and as durable.
5. A directory has to be opened to be synced. Where that finds no descriptor, nothing was synced and nothing has failed:
   the thread tries again until there is one.

Small rounds on a quick disk are synced in place, which is cheaper than waking a thread; all others go to one thread of
this object, so that a slow disk never stops the reactor (`sync_modes.py`). Most rounds have one file, the node's
journal (`storage/journal.py`).
"""

from collections.abc import Callable, Iterable, Sequence

from twisted.logger import Logger

from nebula.broker.disk.slow_syncs import SlowSyncs
from nebula.broker.disk.sync_modes import INLINE_FILES, QUICK_S, SyncMode, SyncModes
from nebula.broker.disk.system import SYNCFS_FROM_FILES, SYSTEM, FileSystemSync, SyncFileSystem, System
from nebula.broker.process.counters import Histogram
from nebula.broker.process.jobs import ThreadedReactor
from nebula.model import DiskFailed
from nebula.storage.background import ErrorCallback
from nebula.storage.disk import NONE_LEFT, PARKED, Syncable, has_none_left

PAUSE_S = 0.02
"""Seconds between attempts to open a directory."""


class _Round:
    """Requests that are made durable together."""

    __slots__ = ("_duplicates", "_sync", "_system", "done", "error", "files", "nbytes", "seconds")

    def __init__(self, sync: Callable[[int], object], duplicates: int, system: System) -> None:
        self._sync = sync
        self._system = system
        self._duplicates = duplicates
        """How many more descriptors it may have."""
        self.files: dict[Syncable, int] = {}
        """Each file once, with our duplicate of its descriptor, or -1 for one that has none."""
        self.nbytes = 0
        self.done: list[ErrorCallback] = []
        self.error: BaseException | None = None
        self.seconds = 0.0

    def add(self, files: Iterable[Syncable], nbytes: int, done: ErrorCallback) -> None:
        for file in files:
            if file not in self.files:
                fd = file.fileno()
                if fd >= 0:
                    self._take(file, fd)
                elif fd != PARKED:
                    self.files[file] = -1
        self.nbytes += nbytes
        self.done.append(done)

    def _take(self, file: Syncable, fd: int) -> None:
        if self._duplicates > 0:
            self._duplicates -= 1
            try:
                self.files[file] = self._system.files.dup(fd)
                return
            except OSError as error:
                if error.errno not in NONE_LEFT:
                    raise
        self._sync(fd)

    def run(self, sync_all: Callable[[Sequence[int], Sequence[Syncable]], object], slower_s: float = 0.0) -> None:
        """Sync every file, on whichever thread.
        This never raises, and may be called again if the round is `postponed`."""
        self.error = None
        began = self._system.monotonic()
        if slower_s:
            self._system.sleep(slower_s)
        try:
            directories = [file for file, fd in self.files.items() if fd < 0]
            sync_all([fd for fd in self.files.values() if fd >= 0], directories)
        except BaseException as error:  # reported to every request; the thread must live on
            self.error = error
        self.seconds = self._system.monotonic() - began
        if not self.postponed:
            self.close()

    @property
    def postponed(self) -> bool:
        """Whether a directory's sync was postponed for lack of a file descriptor (rule 5)."""
        return has_none_left(self.error)

    def close(self) -> None:
        for file, fd in self.files.items():
            if fd >= 0:
                self._system.files.close(fd)
                self.files[file] = -1


class GroupCommit:
    """Makes files durable in rounds. Its thread is started by the first round that needs it and ended by `stop`."""

    log = Logger()

    def __init__(
        self,
        reactor: ThreadedReactor,
        sync: Callable[[int], object] | None = None,
        inline_bytes: int = 4 << 20,
        sync_system: SyncFileSystem | None = None,
        duplicates: int = 10_000,
        system: System = SYSTEM,
        is_disk_stalled: Callable[[], bool] = lambda: False,
        slow_syncs: SlowSyncs | None = None,
    ) -> None:
        """`sync_system` makes durable all that was written to the file system of a descriptor; None: file by file.

        `duplicates` bounds the descriptors of one round; there are two at a time.
        Nothing is synced in place while `is_disk_stalled`.
        """
        self._system = system
        self.modes = SyncModes(system.monotonic, is_disk_stalled, inline_bytes)
        self._slow_syncs = slow_syncs or SlowSyncs(system.monotonic)
        self._given_at: float | None = None
        """When the thread got the round that it has now."""
        self._sync = sync or system.files.fdatasync
        self._syncfs = FileSystemSync(sync_system, system.files)
        self._duplicates = duplicates
        self._waiting = self._round()
        self._busy = False
        self._failed: BaseException | None = None
        self._stopped = False
        self._thread = system.thread(reactor, "commit", self._run, self._synced)
        self.timing = Histogram()
        """How long the rounds took that had something to sync."""
        self.slower_s = 0.0
        """Seconds that each round takes longer: in clusters for coding a disk may be slow on purpose."""
        self.rounds = 0
        """Rounds synced so far, for metrics and tests."""

    @property
    def failed(self) -> BaseException | None:
        """The error that ended this log directory, if one did."""
        return self._failed

    @property
    def age_s(self) -> float:
        """How long the round on the thread has been running; 0 if there is none."""
        return 0.0 if self._given_at is None else self._system.monotonic() - self._given_at

    def request(self, files: Iterable[Syncable], nbytes: int, done: ErrorCallback) -> None:
        """Call `done(None)` once all that `files` hold now is on disk, or `done(error)` if that will never be known.

        `nbytes` is about how much was written to them. Without files, `done` is called when all that was requested
        before is on disk.
        """
        if self._failed is not None or self._stopped:
            self._call(done, self._refusal())
            return
        files = list(files)
        if (
            files
            and not (self._busy or self._waiting.done or self.slower_s)
            and self.modes.is_quick(len(files), nbytes)
        ):
            fds = {file.fileno() for file in files}
            if min(fds) >= 0:
                return self._sync_at_once(list(fds), nbytes, done)
        try:
            self._waiting.add(files, nbytes, done)
        except OSError as error:  # no descriptor to sync by: whether the bytes are on disk is not knowable any more
            self._failed = error
            self._call(done, error)
            return
        if not self._busy:
            self._run_rounds()

    def in_place(self) -> tuple[int, int, int, bool]:
        """Return the limits for a round that the fast path syncs by itself:
        the most files, bytes and microseconds, and whether its turns continue meanwhile.

        The number of files is 0 on a slow disk, and -1 while a round runs (rule 1).
        """
        mode = self.modes.mode
        is_quick = mode is not SyncMode.ON_THREAD and self._failed is None and not (self._stopped or self.slower_s)
        max_files = -1 if self._busy else INLINE_FILES * is_quick
        return max_files, self.modes.max_bytes, int(QUICK_S * 1e6), mode is SyncMode.OVERLAPPED

    def synced_in_place(
        self, rounds: Sequence[tuple[float, int]], error: BaseException | None, nbytes: int = 0
    ) -> None:
        """Record rounds that were synced in place, as (seconds, count), the slowest last.
        `nbytes` is the size of all of them."""
        self._failed = self._failed or error
        if not rounds:
            return
        mean_bytes = nbytes // sum([count for _seconds, count in rounds])
        for seconds, count in rounds:
            self.rounds += count
            self.timing.observe(seconds, count)
            self._slow_syncs.observe(seconds, nbytes=mean_bytes)
            self.modes.observe(seconds, 1, mean_bytes, count)

    def _sync_at_once(self, fds: Sequence[int], nbytes: int, done: ErrorCallback) -> None:
        """Run the commonest round: in place, and by the files' own descriptors."""
        error = None
        began = self._system.monotonic()
        try:
            self._sync_all(fds)
        except BaseException as failed:  # reported to the requester
            error = failed
        self.synced_in_place([(self._system.monotonic() - began, 1)], error, nbytes)
        self._busy = True
        self._call(done, error)
        self._busy = False
        self._run_rounds()

    def _sync_all(self, fds: Sequence[int], directories: Sequence[Syncable] = ()) -> None:
        """Make these files and directories durable.
        The files' write-back is begun together, so that the file system can join their commits."""
        is_slow = self._slow_syncs.latest_s > 0  # each sync would add the latency of the disk
        if is_slow and len(directories) > 1:
            self._system.sync_in_parallel(lambda directory: directory.sync(), directories)
        else:
            for directory in directories:
                directory.sync()
        if len(fds) >= SYNCFS_FROM_FILES and self._syncfs.covers(fds):
            return
        if is_slow and len(fds) > 1:
            return self._system.sync_in_parallel(self._sync, fds)
        for fd in fds if len(fds) > 1 else ():
            self._system.start_writeback(fd)
        for fd in fds:
            self._sync(fd)

    def stop(self) -> None:
        """Complete the requested syncs, report them, and end the thread. Blocks for as long as the disk takes."""
        self._stopped = True
        self._thread.stop()
        self._thread.collect()
        if self._waiting.done and not self._busy:
            last, self._waiting = self._waiting, self._round()
            self._run_inline(last)
        self._syncfs.close()

    def _round(self) -> _Round:
        return _Round(self._sync, self._duplicates, self._system)

    def _refusal(self) -> BaseException:
        return self._failed or DiskFailed("the node is stopping, and no longer syncs writes")

    def _run_rounds(self) -> None:
        """Start the waiting round, and continue while rounds end in place.
        This is a loop because `done` may request again."""
        while self._waiting.done and not self._busy:
            current, self._waiting = self._waiting, self._round()
            self._busy = True
            if self._failed is not None or self._is_inline(current):
                self._run_inline(current)
            else:
                self._give(current)

    def _give(self, current: _Round) -> None:
        self._given_at = self._system.monotonic()
        self._thread.give(current)

    def _is_inline(self, current: _Round) -> bool:
        return not current.files or self.modes.is_quick(len(current.files), current.nbytes)

    def _run_inline(self, current: _Round) -> None:
        self._busy = True
        if self._failed is None:
            current.run(self._sync_all, self.slower_s)
            if current.postponed and not self._stopped:
                self._give(current)
                return
        self._finish(current)
        self._busy = False

    def _run(self, current: _Round) -> None:
        """Run a sync round, on the sync thread."""
        current.run(self._sync_all, self.slower_s)
        while current.postponed and not self._stopped:
            self._system.sleep(PAUSE_S)
            current.run(self._sync_all)

    def _synced(self, current: _Round) -> None:
        """The thread has finished a round."""
        self._given_at = None
        self._finish(current)
        self._busy = False
        if not self._stopped:
            self._run_rounds()

    def _finish(self, current: _Round) -> None:
        """Complete every request of a round.
        `_busy` is still set, so requests made by the callbacks go into the next round."""
        current.close()
        self.rounds += 1
        if current.files:
            self.timing.observe(current.seconds)
            self._slow_syncs.observe(current.seconds, len(current.files), current.nbytes)
            self.modes.observe(current.seconds, len(current.files), current.nbytes)
        if self._failed is None and current.error is not None:
            self._failed = current.error
        for done in current.done:
            self._call(done, self._failed)

    def _call(self, done: ErrorCallback, error: BaseException | None) -> None:
        try:
            done(error)
        except Exception:  # one caller's bug must not lose the other callers' results
            self.log.failure("a callback after a sync round failed")
