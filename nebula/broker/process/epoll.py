"""An EPollReactor with a lean poll and a hook at the end of each iteration.
Linux only; `process/reactor.py` installs it."""

import errno
import math
import sys
from collections.abc import Callable
from select import EPOLLIN
from typing import Protocol

from twisted.internet.epollreactor import EPollReactor
from twisted.internet.interfaces import IReadDescriptor
from twisted.python import log
from twisted.python.failure import Failure

from nebula import native
from nebula.broker.process.turns import BUSY_TURN_S, PostponedTasks, SliceLength, SocketClass, TurnEndHooks

MAX_WAIT_S = 3600.0
EVENTS = 256
"""The maximum events of one poll. epoll reports the rest next time."""


class WorkingWait(Protocol):
    """A replacement for epoll's poll that does work while it waits: a node's `FastPath`."""

    stopped: bool
    woke_at: float
    """When the latest wait returned to Python, on the monotonic clock."""

    def prepare(self) -> None: ...
    def wait(self, epoll_fd: int, seconds: float) -> list[tuple[int, int]]: ...


class TurnReactor(TurnEndHooks, EPollReactor):
    """EPollReactor whose `at_turn_end` callables run once everything that was readable in this
    iteration has been read, as far as its time slices allow."""

    def __init__(self) -> None:
        self.fast_path: WorkingWait | None = None
        self._woke_at = self.seconds()
        self.postponed_tasks = PostponedTasks()
        self.slice_length = SliceLength()
        self._postponed_at: dict[int, float] = {}
        """Since when each descriptor has been ready while the time slice of its class was used up."""
        self._worked_s, self._work_interval_s = 0.0, math.inf
        self._after_work: Callable[[], None] = lambda: None
        super().__init__()  # type: ignore[no-untyped-call]

    @property
    def supports_fast_path(self) -> bool:
        """Return whether the fast path can wait in this reactor's place.
        Of several nodes in one process, it does so for the first."""
        return hasattr(native.EXTENSION, "wait") and (self.fast_path is None or self.fast_path.stopped)

    def wait_in(self, fast_path: WorkingWait) -> None:
        self.fast_path = fast_path

    def turn_seconds(self) -> float:
        """Return the time since the latest wait."""
        return self.seconds() - (max(self._woke_at, self.fast_path.woke_at) if self.fast_path else self._woke_at)

    def repeat_after_work(self, seconds: float, call: Callable[[], None]) -> None:
        """Make `call` whenever the turns have taken `seconds` together. Unlike a timer, this wakes no idle node."""
        self._work_interval_s, self._after_work = seconds, call

    def _count_work(self) -> None:
        turn_s = self.turn_seconds()
        if self.fast_path is not None:  # without it, short turns would serve no client sooner
            self.slice_length.end_turn(self.seconds())
        self._worked_s += turn_s
        if self._worked_s >= self._work_interval_s * (2 if turn_s > BUSY_TURN_S else 1):  # a short turn is preferred
            self._worked_s = 0.0
            self._after_work()

    def doPoll(self, timeout: float | None) -> None:
        """Run one iteration."""
        self._count_work()
        self.postponed_tasks.begin_turn()
        if events := self._poll(timeout):
            self._handle(events)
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
        finally:
            self._woke_at = self.seconds()

    def _handle(self, events: list[tuple[int, int]]) -> None:
        """Give each class of sockets one time slice, the longest waiting first. epoll reports the others again.
        Plain reads skip Twisted's log context and dispatch, which cost more than the reads themselves."""
        selectables, postponed_at = self._selectables, self._postponed_at
        if postponed_at:
            events.sort(key=lambda event: postponed_at.get(event[0], math.inf))
        used_s: dict[SocketClass, float] = {}
        now, has_postponed = self.seconds(), False
        for fd, event in events:
            selectable = selectables.get(fd)
            if selectable is None:
                continue  # closed by an earlier event of this iteration
            socket_class = getattr(selectable, "socket_class", SocketClass.CLIENTS)
            used = used_s.get(socket_class, 0.0)
            if used >= self.slice_length.seconds:
                postponed_at.setdefault(fd, now)
                has_postponed = True
                continue
            postponed_at.pop(fd, None)
            if event == EPOLLIN:
                self._read(selectable)
            else:
                log.callWithLogger(selectable, self._doReadOrWrite, selectable, fd, event)  # type: ignore[no-untyped-call]
            began, now = now, self.seconds()
            used_s[socket_class] = used + now - began
        if has_postponed:
            self.slice_length.has_work_left = True
        else:
            postponed_at.clear()

    def _read(self, selectable: IReadDescriptor) -> None:
        """doRead, as Twisted does it: an exception is logged and disconnects."""
        try:
            why: Failure | BaseException | None = selectable.doRead()
        except BaseException:  # as Twisted does
            why = sys.exc_info()[1]
            log.err()  # type: ignore[no-untyped-call]
        if why:
            self._disconnectSelectable(selectable, why, True)  # type: ignore[no-untyped-call]
