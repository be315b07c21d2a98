"""Expires the state that replicas keep about idempotent producers."""

from collections.abc import Collection, Mapping

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from nebula.broker.process.clock import Clock
from nebula.broker.replicas.appends import MARKS
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.rounds import visit_slowly
from nebula.cluster.config_edits import PRODUCER_EXPIRATION, in_force

INTERVAL_S = 10.0
"""Seconds between rounds over all replicas."""
MAX_PRODUCER_BYTES = 64 << 20
"""The memory for the producer state of all replicas: enough for 240,000 active producers, or 340,000 that wrote once. A
limit per partition would not bound a node with thousands of partitions."""


class ProducerExpiry:
    """Drops the state of inactive producers, and does so earlier if the node's memory limit for it is exceeded."""

    log = Logger()

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._next_round_at = 0.0
        self._running = False

    def tick(self, partitions: Collection[Replica], now: float, cluster_configs: Mapping[str, str]) -> None:
        """Start a round if one is due. Called about once a second."""
        if now < self._next_round_at or self._running:
            return
        expiration_s = float(in_force(PRODUCER_EXPIRATION, cluster_configs)) / 1000
        self._next_round_at, self._running = now + min(INTERVAL_S, expiration_s / MARKS), True
        Deferred.fromCoroutine(self._round(partitions, now, expiration_s)).addErrback(
            lambda failure: self.log.failure("expiring producers failed", failure)
        )

    async def _round(self, partitions: Collection[Replica], now: float, expiration_s: float) -> None:
        sizes, began = dict[Replica, int](), self._clock.seconds()
        try:
            async for replica in visit_slowly(partitions, self._clock):
                if size := replica.expire_producers(now + self._clock.seconds() - began, expiration_s):
                    sizes[replica] = size
            if sum(sizes.values()) > MAX_PRODUCER_BYTES:
                max_bytes = _size_limit(sizes.values(), MAX_PRODUCER_BYTES)
                async for replica in visit_slowly(sizes, self._clock):
                    replica.producers.state.forget(max_bytes=max_bytes)
        finally:
            self._running = False


def _size_limit(sizes: Collection[int], total_bytes: int) -> int:
    """Return the size to which the largest states must shrink, so that all fit into `total_bytes`."""
    remaining = len(sizes)
    for size in sorted(sizes):
        if size * remaining > total_bytes:
            break
        total_bytes, remaining = total_bytes - size, remaining - 1
    return total_bytes // max(1, remaining)
