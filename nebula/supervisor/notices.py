"""A worker node's notifications to its supervisor.

They are those that a standalone node sends to systemd, and one more when its replicas have caught up. Only then may the
next worker node be restarted. Notifications go through an anonymous pipe, which other processes cannot open.
"""

import os
from collections.abc import Callable
from contextlib import suppress

from twisted.internet.defer import Deferred

from nebula.broker.lifecycle.service import NodeService
from nebula.broker.process.clock import Clock, Timer
from nebula.broker.process.supervisor import WATCHDOG_S, Supervisor

CAUGHT_UP = "X_NEBULA_CAUGHT_UP=1"
"""Nebula's addition to the states of sd_notify(3)."""
NOTICES = 3
"""The file descriptor of the worker node's end of the pipe."""
PAUSE_S = 0.5


class WorkerNotices(Supervisor):
    """Sends the notifications of sd_notify(3) to the supervisor instead of systemd."""

    def __init__(self, clock: Clock, alive: Callable[[], str]) -> None:
        super().__init__({"NOTIFY_SOCKET": "", "WATCHDOG_USEC": str(WATCHDOG_S * 1_000_000)}, clock, alive)
        os.set_blocking(NOTICES, False)

    def notify(self, state: str) -> None:
        """Send one state. If that fails the supervisor is gone, and the worker node is about to stop."""
        with suppress(OSError):
            os.write(NOTICES, f"{state}\n".encode())


class CaughtUpNotice(NodeService):
    """Tells the supervisor when the replicas of a worker node have caught up."""

    name = "caught_up_notice"

    def __init__(self, notify: Callable[[str], None], missing: Callable[[], Deferred[list[str]]], clock: Clock) -> None:
        """`missing` returns the node's unmet readiness conditions, as /readyz does."""
        self._notify = notify
        self._missing = missing
        self._clock = clock
        self._timer: Timer | None = None
        self._stopping = False

    def ready(self) -> None:
        """Check whether the replicas have caught up. The first call comes when the node is registered."""
        if not self._stopping:
            self._missing().addCallback(self._on_readiness)

    def _on_readiness(self, missing: list[str]) -> None:
        if not missing:
            self._notify(CAUGHT_UP)
        elif not self._stopping:
            self._timer = self._clock.callLater(PAUSE_S, self.ready)

    def stopping(self) -> None:
        self._stopping = True
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
