"""DiskProbe: a small write and sync every few seconds, so that a hung or failed disk is noticed on an idle node too."""

from collections.abc import Callable

from nebula.broker.disk.slow_syncs import SlowSyncs
from nebula.broker.disk.system import System
from nebula.broker.process.jobs import ThreadedReactor
from nebula.storage.disk import is_full

EVERY_S = 5.0


class DiskProbe:
    """Runs `write_and_sync` on a thread of its own, unless other syncs have shown that the disk works."""

    def __init__(
        self,
        reactor: ThreadedReactor,
        write_and_sync: Callable[[], None],
        failed: Callable[[BaseException], None],
        system: System,
        slow_syncs: SlowSyncs,
    ) -> None:
        """`failed` is called on the reactor's thread if a probe fails, unless the disk is only full."""
        self._failed = failed
        self._error: OSError | None = None
        self._write_and_sync = write_and_sync
        self._system = system
        self._slow_syncs = slow_syncs
        self._seconds = 0.0
        self._thread = system.thread(reactor, "probe", self._run, self._over)
        self._given_at: float | None = None
        self._next = system.monotonic() + EVERY_S
        self._other_syncs = 0

    @property
    def age_s(self) -> float:
        """How long the current probe has been running; 0 if there is none."""
        return 0.0 if self._given_at is None else self._system.monotonic() - self._given_at

    def tick(self, other_syncs: int) -> None:
        """Begin a probe if one is due, which it always is after a slow sync.
        `other_syncs` counts the node's completed syncs."""
        now = self._system.monotonic()
        if other_syncs != self._other_syncs:
            self._other_syncs, self._next = other_syncs, now + EVERY_S
        elif (now >= self._next or self._slow_syncs.latest_s) and self._given_at is None:
            self._given_at, self._next = now, now + EVERY_S
            self._thread.give(now)

    def stop(self) -> None:
        self._thread.stop()

    def _run(self, _given_at: float) -> None:
        began = self._system.monotonic()
        try:
            self._write_and_sync()
        except OSError as error:
            self._error = None if is_full(error) else error
        self._seconds = self._system.monotonic() - began

    def _over(self, _given_at: float) -> None:
        self._given_at = None
        self._slow_syncs.observe(self._seconds)
        if self._error is not None:
            self._failed(self._error)
