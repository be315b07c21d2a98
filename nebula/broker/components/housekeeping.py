"""HousekeepingService: the timer that calls `tick` of all services."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from nebula.broker.process.clock import Clock
from nebula.broker.process.repeated import Repeated
from nebula.broker.services.service import NodeService


class HousekeepingService(NodeService):
    """One timer for all periodic work, so that an idle node wakes for it only once a second."""

    def __init__(
        self, clock: Clock, services: Callable[[], Iterable[NodeService]], interval_s: Callable[[], float]
    ) -> None:
        self._services = services
        self._timer = Repeated(clock, self._tick_services, interval_s)
        self.tick_within = self._timer.call_within

    def startService(self) -> None:
        super().startService()
        self._timer.start()

    def _tick_services(self, _late: float) -> None:
        for service in self._services():
            service.tick()

    def disk_failed(self) -> None:
        self._timer.stop()  # the controller's replica may be gone already

    def stopService(self) -> None:
        super().stopService()
        self._timer.stop()
