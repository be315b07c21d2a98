"""The reporting that a queue's limiters share: each tells its allocator what this node holds and wants."""

from abc import ABC, abstractmethod
from collections.abc import Callable

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from nebula.broker.process.turns import Once, Turns
from nebula.model import NebulaError


class DemandReporter[Demand, Grant](ABC):
    """Sends a limiter's demand to its allocator, and passes on the grants. One report is in flight at a time."""

    def __init__(self, ask: Callable[[Demand], Deferred[Grant]], turns: Turns) -> None:
        self._ask, self._clock = ask, turns.clock
        self._is_asking = self._is_due = self._has_failed = self._is_closed = False
        self.report_soon = Once(turns.soon, self._report)
        """Reports the demand if the allocator needs to know it."""

    @abstractmethod
    def _next_report(self, now: float, is_due: bool) -> Demand | None:
        """The demand to send. Unless a report is due, None says that the allocator needs none."""

    @abstractmethod
    def _apply_grant(self, grant: Grant, asked_at: float) -> None:
        """Use the response to the latest report."""

    def report_now(self) -> None:
        """Report the demand even if it has not changed."""
        self._is_due = True
        self.report_soon()

    def close(self) -> None:
        """Report no more. The allocator forgets a silent node."""
        self._is_closed = True

    def _report_at_tick(self, has_demand: bool) -> None:
        """Renew the grant if the node holds or wants anything, and repeat a report that has failed."""
        self._is_due, self._has_failed = self._is_due or has_demand, False
        self.report_soon()

    def _report(self) -> None:
        if self._is_asking or self._has_failed or self._is_closed:
            return
        now = self._clock.seconds()
        if (demand := self._next_report(now, self._is_due)) is not None:
            self._is_asking, self._is_due = True, False
            self._ask(demand).addCallbacks(self._granted, self._failed, callbackArgs=(now,))

    def _granted(self, grant: Grant, asked_at: float) -> None:
        self._is_asking = False
        if not self._is_closed:
            self._apply_grant(grant, asked_at)
            self.report_soon()

    def _failed(self, failure: Failure) -> None:
        """Wait for the next tick, by which the queue may have an allocator again."""
        self._is_asking, self._has_failed, self._is_due = False, True, True
        failure.trap(NebulaError)
