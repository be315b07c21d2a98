"""An EPollReactor with a lean poll and a hook at the end of each turn. Linux only; `process/reactor.py` installs it.

Rules: A hook runs before the reactor next waits for anything, wherever it was registered, in a timed call too. A hook that raises is
logged and does not stop the others. Hooks that register hooks cannot keep the reactor from its sockets.
"""

from __future__ import annotations

import errno
import sys
import time
from collections.abc import Callable
from select import EPOLLIN
from typing import Protocol

from twisted.internet.epollreactor import EPollReactor
from twisted.internet.interfaces import IReadDescriptor
from twisted.python import log
from twisted.python.failure import Failure

from nebula import native

MAX_PASSES = 8
"""How often hooks registered by hooks still run in the same turn: drain -> responses -> flush takes three."""
MAX_WAIT_S = 3600.0
EVENTS = 256
"""Most events of one turn, so that thousands of clients do not make it a long one. epoll tells the others next."""


class WorkingWait(Protocol):
    """What stands in the place of epoll's poll, and works meanwhile: a node's `FastPath`."""

    stopped: bool

    def prepare(self) -> None: ...
    def wait(self, epoll_fd: int, seconds: float) -> list[tuple[int, int]]: ...


class TurnReactor(EPollReactor):
    """EPollReactor whose `at_turn_end` callables run once everything that was readable in this turn has been read."""

    seconds = staticmethod(time.monotonic)
    """Timers go by a clock that nobody sets. Twisted's go by the wall clock: if that is set back, they stand still for as long."""

    def __init__(self) -> None:
        self._turn_end: list[Callable[[], None]] = []
        self.fast_path: WorkingWait | None = None
        super().__init__()  # type: ignore[no-untyped-call]

    @property
    def supports_fast_path(self) -> bool:
        """Return whether the fast path can wait in this reactor's place. Of several nodes in one process, it does so for the first."""
        return hasattr(native.EXTENSION, "wait") and (self.fast_path is None or self.fast_path.stopped)

    def wait_in(self, fast_path: WorkingWait) -> None:
        self.fast_path = fast_path

    def at_turn_end(self, call: Callable[[], None]) -> None:
        """Run `call` once, at the end of this turn; from a timed call, before the reactor waits again."""
        self._turn_end.append(call)

    def doPoll(self, timeout: float | None) -> None:
        """One turn. Plain reads skip Twisted's log context and dispatch, which cost more than the reads themselves."""
        selectables = self._selectables
        for fd, event in self._poll(timeout):
            selectable = selectables.get(fd)
            if selectable is None:
                continue  # closed by an event earlier in this turn
            if event == EPOLLIN:
                self._read(selectable)
            else:
                log.callWithLogger(selectable, self._doReadOrWrite, selectable, fd, event)  # type: ignore[no-untyped-call]
        if self._turn_end:
            self._run_turn_end()

    doIteration = doPoll

    def _poll(self, timeout: float | None) -> list[tuple[int, int]]:
        fast_path = self.fast_path
        if fast_path is not None and self._turn_end:
            self._run_turn_end()  # a partition with work that waits is not attached
        if fast_path is not None and not fast_path.stopped:
            fast_path.prepare()
            left = [each for each in (timeout, self.timeout(), MAX_WAIT_S) if each is not None]
            return fast_path.wait(self._poller.fileno(), 0 if self._turn_end else min(left))
        try:
            seconds = 0 if self._turn_end else self.timeout() if fast_path is not None and timeout else timeout
            return self._poller.poll(-1 if seconds is None else seconds, EVENTS)
        except OSError as error:
            if error.errno != errno.EINTR:
                raise
            return []

    def _read(self, selectable: IReadDescriptor) -> None:
        """doRead, as Twisted does it: an exception is logged and disconnects."""
        try:
            why: Failure | BaseException | None = selectable.doRead()
        except BaseException:  # as Twisted does
            why = sys.exc_info()[1]
            log.err()  # type: ignore[no-untyped-call]
        if why:
            self._disconnectSelectable(selectable, why, True)  # type: ignore[no-untyped-call]

    def _run_turn_end(self) -> None:
        for _ in range(MAX_PASSES):
            calls, self._turn_end = self._turn_end, []
            for call in calls:
                try:
                    call()
                except BaseException:  # as Twisted does for timed calls
                    log.err(None, "a call at the end of a reactor turn failed")  # type: ignore[no-untyped-call]
            if not self._turn_end:
                return
