"""Delays requests until after their retry, in the process of a storm's node.

It uses the test broker's `FaultInjector`.
"""

from collections.abc import Callable
from random import Random

from nebula.broker.node import NebulaNode
from nebula.testing.faults.injector import FaultInjector, PendingFault
from nebula.testing.faults.kinds import ANY, GROUP, TOPIC, TRANSACTIONAL_ID, FaultTarget, RequestFault

TICK_INTERVAL_S = 0.25
RETRY_S = 3.0
"""A request whose retry has not reached this node by then is lost."""
MAX_DELAYS_S = {
    FaultTarget(TOPIC, ANY): 2.0,
    FaultTarget(TRANSACTIONAL_ID, "nebula transactor"): 2.0,
    FaultTarget(TRANSACTIONAL_ID, ANY): 0.0,
    FaultTarget(GROUP, ANY): 0.0,
}
"""How long after its retry a request may arrive. Kafka's protocol does not protect a group's next commit against a late
one, nor the next transaction of a client without KIP-890."""


class LateRequests:
    """Delays one request at a time for each target, while `is_enabled` returns true.

    `count` is called with the number of requests that have arrived late.
    """

    def __init__(self, node: NebulaNode, is_enabled: Callable[[], bool], count: Callable[[int], None]) -> None:
        self._node = node
        self._is_enabled = is_enabled
        self._report_count = count
        self._injector: FaultInjector | None = None
        self._held_since: dict[PendingFault, float] = {}
        self._random = Random()

    def tick(self) -> None:
        if not self._node.running:
            return
        self._node.reactor.callLater(TICK_INTERVAL_S, self.tick)
        if self._injector is None and self._is_enabled():
            self._injector = FaultInjector(self._node.reactor)
            self._injector.attach(self._node)
        if self._injector is None:
            return
        self._report_count(len(self._injector.injected))
        self._injector.injected.clear()
        if self._is_enabled():
            self._renew(self._injector)
        else:
            self._injector.detach(self._node)
            self._injector = None

    def _renew(self, injector: FaultInjector) -> None:
        now = self._node.clock.seconds()
        self._held_since = {each: self._held_since.get(each, now) for each in injector.pending if each.request}
        injector.pending = [each for each in injector.pending if now - self._held_since.get(each, now) < RETRY_S]
        for target, max_delay_s in MAX_DELAYS_S.items():
            if all(each.fault.target != target for each in injector.pending):
                nth, seconds = self._random.randint(1, 4), self._random.uniform(0, max_delay_s)
                injector.add(RequestFault("delay_request", target, nth, seconds))
