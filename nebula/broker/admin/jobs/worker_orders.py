"""WorkerOrders: passes an operator's orders to the running workers of a consumer group, and their results back.

Only a member may commit for its group, and its failed records are in its memory. So the worker carries the order out.
While it has failed records or waiting keys, it asks the group's coordinator for orders, through any node. It returns
the result only after it has committed it. Nothing is stored here: an order that is lost fails its command, which can be
repeated.
"""

from collections.abc import Sequence

from twisted.internet.defer import Deferred, TimeoutError

from nebula.broker.admin.jobs.calls import exchange_worker_orders, post_worker_order
from nebula.broker.calls.declaration import Handlers
from nebula.broker.process.clock import Clock, with_timeout
from nebula.records.worker_orders import JobOrder, WorkerResult

ORDER_S = 5.0
"""Seconds for which an order waits for its result."""


class WorkerOrders:
    """The orders that wait for workers of the groups that this node coordinates."""

    def __init__(self, clock: Clock, calls: Handlers) -> None:
        self._clock = clock
        self._number = 0
        """The latest order's number. It follows the clock, since results for an earlier coordinator may come here."""
        self._posted: dict[tuple[str, int], JobOrder] = {}
        """The orders that no worker has taken, by group and number."""
        self._results: dict[tuple[str, int], Deferred[WorkerResult]] = {}
        post_worker_order.serve(calls, self.post)
        exchange_worker_orders.serve(calls, self.exchange)

    async def post(self, group: str, order: JobOrder) -> WorkerResult | None:
        self._number = max(self._number + 1, round(self._clock.seconds() * 1e6))
        key = group, self._number
        self._posted[key], self._results[key] = order, Deferred()
        try:
            return await with_timeout(self._clock, ORDER_S, self._results[key])
        except TimeoutError:
            return None
        finally:
            self._posted.pop(key, None)
            self._results.pop(key, None)

    def exchange(
        self, group: str, partitions: Sequence[tuple[str, int]], results: Sequence[tuple[int, WorkerResult]]
    ) -> list[tuple[int, JobOrder]]:
        for number, result in results:
            if (waiting := self._results.pop((group, number), None)) is not None:
                waiting.callback(result)
        taken = [key for key, at in self._posted.items() if key[0] == group and (at.topic, at.partition) in partitions]
        return [(key[1], self._posted.pop(key)) for key in taken]
