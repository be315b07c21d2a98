"""Supervisor: tells systemd (sd_notify(3)) that the node is ready, that it stops, and that its loop still turns.

With Type=notify, `systemctl start` returns once the node is registered. With WatchdogSec=,
systemd kills the node and starts it again if its loop hangs, or if its disk is dead and the node does not end.
"""

import socket
from collections.abc import Callable, Mapping

from twisted.logger import Logger

from nebula.broker.lifecycle.service import NodeService
from nebula.broker.process.clock import Clock, Timer

WATCHDOG_S = 30
"""A node's loop that stood still for so long is stuck: no disk and no garbage collection takes a tenth of it."""
STOP_S = 60
"""Handing over leadership takes half a second, closing ten thousand partitions some seconds."""
PAUSE_S = 0.1
"""The pause before resending a state when the socket's queue is full.
Linux queues eleven unread ones (net.unix.max_dgram_qlen)."""


class Supervisor(NodeService):
    """The service manager that receives this process's notifications at $NOTIFY_SOCKET."""

    name = "supervisor"
    log = Logger()

    def __init__(self, environ: Mapping[str, str], clock: Clock, liveness_problem: Callable[[], str]) -> None:
        """:param liveness_problem: returns why the node is not live, or an empty string."""
        path = environ["NOTIFY_SOCKET"]
        self._address = "\0" + path[1:] if path.startswith("@") else path
        self._clock = clock
        self._liveness_problem = liveness_problem
        self._period_s = int(environ.get("WATCHDOG_USEC") or 0) / 2e6
        """Half of the watchdog timeout, as sd_watchdog_enabled(3) advises; 0 if there is no watchdog."""
        self._timer: Timer | None = None
        self._unsent: list[str] = []
        """The states waiting to be sent, in order."""
        self._retry_timer: Timer | None = None

    @staticmethod
    def is_configured(environ: Mapping[str, str]) -> bool:
        """Whether this process was started by a supervisor that listens for notifications."""
        return environ.get("NOTIFY_SOCKET", "")[:1] in ("/", "@")

    def notify(self, state: str) -> None:
        """Send one state, a moment later if the supervisor is busy. A failure is logged, and does not stop the node."""
        if state not in self._unsent:
            self._unsent.append(state)
        if self._retry_timer is None:
            self._send()

    def _send(self) -> None:
        self._retry_timer = None
        while self._unsent:
            state = self._unsent[0]
            try:
                with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as sender:
                    sender.sendto(state.encode(), self._address)
            except BlockingIOError:
                self._retry_timer = self._clock.callLater(PAUSE_S, self._send)
                return
            except OSError as error:
                self.log.warn("cannot notify the supervisor of {state}: {error}", state=state, error=error)
            del self._unsent[0]

    def privilegedStartService(self) -> None:
        """Begin the watch now: a start may hang, too."""
        self.notify("STATUS=starting: waiting for the cluster")
        self._ping_watchdog()

    def ready(self) -> None:
        self.notify("READY=1\nSTATUS=serving")

    def stopping(self) -> None:
        """Report that the node is stopping. The watchdog stays active, because a stop can hang too."""
        self.notify("STOPPING=1\nSTATUS=transferring leadership")

    def stopService(self) -> None:
        super().stopService()
        for timer in (self._timer, self._retry_timer):
            if timer is not None and timer.active():
                timer.cancel()

    def _ping_watchdog(self) -> None:
        if self._period_s:
            self._timer = self._clock.callLater(self._period_s, self._ping_watchdog)
            if not self._liveness_problem():
                self.notify("WATCHDOG=1")
