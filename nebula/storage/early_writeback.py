"""EarlyWriteback: starts the write-back of segments between the checkpoints of a large journal.

With many logs, checkpoints are rare, and the dirty pages of thousands of segments accumulate. Linux writes all of them
at once when it reclaims memory, or when another program calls sync(2), and the journal's syncs wait for that. Starting
a file's write-back costs a fraction of a sync, so it can be done more often than a checkpoint.

It promises nothing and consumes no error (rule 7 of `journal.py`). So a wrong list of segments can cost time, but no
records.
"""

from collections.abc import Callable
from math import ceil

from nebula.storage.background import ErrorCallback, Work
from nebula.storage.disk import Disk
from nebula.storage.spread_sync import CancellableCall, Timers, UnsyncedSegments

STEPS, STEP_INTERVAL_S = 10, 0.09
"""The work that one `advance` adds is divided into so many background jobs, which together take about a second."""
MAX_LOGS_AT_ONCE = 32
"""The limit of one job. Work beyond it is left to the next checkpoint."""


class EarlyWriteback:
    """Goes through the written logs in passes. One job is in the background at a time."""

    def __init__(
        self,
        disk: Disk,
        timers: Timers,
        *,
        written: Callable[[], UnsyncedSegments],
        submit: Callable[[Work, ErrorCallback], None],
    ) -> None:
        """`written` returns the segments of a new pass, in an object that is then emptied."""
        self._disk = disk
        self._timers = timers
        self._written = written
        self._submit = submit
        self._left = UnsyncedSegments()
        self._logs_in_pass = 0
        self._logs_due = 0
        self._logs_at_once = 0
        self._pause: CancellableCall | None = None
        self._in_background = False

    def advance(self, share: float) -> None:
        """Write back this share of the logs within about a second, in place of what is still due."""
        if not self._left.groups:
            self._begin_pass()
        self._logs_due = ceil(min(share, 1) * self._logs_in_pass)
        self._logs_at_once = min(ceil(self._logs_due / STEPS), MAX_LOGS_AT_ONCE)
        if self._pause is None and not self._in_background:
            self._submit_next()

    def stop(self) -> None:
        """Begin no further job."""
        self._logs_due = 0
        if self._pause is not None:
            self._pause.cancel()
            self._pause = None

    def _begin_pass(self) -> None:
        self._left = self._written()
        self._logs_in_pass = len(self._left.groups)

    def _submit_next(self) -> None:
        self._pause = None
        if not self._left.groups:
            self._begin_pass()
        count = min(self._logs_due, self._logs_at_once, len(self._left.groups))
        if not count:
            return
        self._logs_due -= count
        logs = [self._left.groups.popitem()[1] for _ in range(count)]
        disk, paths = self._disk, [files.segment(base) for bases in logs for base, files in bases.items()]
        self._in_background = True
        self._submit(lambda: disk.start_writeback_of_files(paths), self._job_done)

    def _job_done(self, _error: BaseException | None) -> None:
        """An error is ignored: if it lasts, the checkpoint that syncs these files reports it."""
        self._in_background = False
        if self._logs_due:
            self._pause = self._timers.callLater(STEP_INTERVAL_S, self._submit_next)
