"""HousekeepingService: the timer that calls `tick` of all services."""

from collections import deque
from collections.abc import Callable, Iterable

from nebula.broker.lifecycle.service import NodeService
from nebula.broker.process.clock import Clock, Timer
from nebula.broker.process.repeated import Repeated
from nebula.broker.process.turns import should_postpone

TIME_SLICE_S, PAUSE_S = 0.001, 0.002
"""The time for ticks in one reactor turn, and the pause before the remaining services are ticked."""


class HousekeepingService(NodeService):
    """One timer for all periodic work, so that an idle node wakes for it only once a second."""

    def __init__(
        self, clock: Clock, services: Callable[[], Iterable[NodeService]], interval_s: Callable[[], float]
    ) -> None:
        self._clock, self._services = clock, services
        self._due: deque[NodeService] = deque()
        self._resume_timer: Timer | None = None
        self._timer = Repeated(clock, self._tick_services, interval_s)
        self.tick_within = self._timer.call_within

    def startService(self) -> None:
        super().startService()
        self._timer.start()

    def _tick_services(self, _late: float) -> None:
        if self._resume_timer is None:
            self._due = deque(self._services())
            self._run_time_slice()

    def _run_time_slice(self) -> None:
        self._resume_timer, began = None, self._clock.seconds()
        while self._due:
            if self._clock.seconds() - began > TIME_SLICE_S:
                self._resume_timer = self._clock.callLater(PAUSE_S, self._resume, self._clock.seconds() + PAUSE_S)
                return
            self._due.popleft().tick()

    def _resume(self, due: float) -> None:
        if should_postpone(self._clock, due):
            self._resume_timer = self._clock.callLater(0, self._resume, due)
        else:
            self._run_time_slice()

    def _stop_timers(self) -> None:
        self._timer.stop()
        self._due.clear()
        if self._resume_timer is not None:
            self._resume_timer.cancel()
            self._resume_timer = None

    def disk_failed(self) -> None:
        self._stop_timers()  # the controller's replica may be gone already

    def stopService(self) -> None:
        super().stopService()
        self._stop_timers()
