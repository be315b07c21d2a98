"""TrafficHistory: the traffic of the last hour, which each node samples every ten seconds even while the
console is unused.

A graph that starts only when the page is opened would be useless during an incident.
"""

import time
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

from twisted.internet.defer import Deferred

from nebula.broker.health.monitoring.types import TrafficSeries
from nebula.broker.process.clock import Clock
from nebula.broker.process.counters import Histogram
from nebula.broker.replicas.replica_manager import Replicas
from nebula.broker.replicas.rounds import visit_slowly
from nebula.cluster.topics import INTERNAL

STEP_S = 10
MAX_SAMPLES = 360


class TrafficSample(NamedTuple):
    """One node's traffic in one time step."""

    step: int
    """Seconds since 1970, divided by STEP_S: all nodes have the same steps."""
    published_per_s: float
    read_per_s: float
    ack_ms: float | None


class TrafficHistory:
    """One node's traffic samples."""

    def __init__(
        self, replicas: Replicas, acks: Histogram, clock: Clock, wall_s: Callable[[], float] = time.time
    ) -> None:
        """:param acks: the latencies of produce requests."""
        self._replicas = replicas
        self._acks = acks
        self._clock = clock
        self._wall_s = wall_s
        self.traffic_samples: deque[TrafficSample] = deque(maxlen=MAX_SAMPLES)
        self._previous_totals = wall_s(), 0, 0, list(acks.counts)

    def take_sample(self) -> None:
        """Record the traffic since the last call."""
        Deferred.fromCoroutine(self._count(self._wall_s()))

    async def _count(self, now: float) -> None:
        published = read = 0
        async for replica in visit_slowly(self._replicas.by_name.values(), self._clock, own_us=1):
            if replica.tp is not None and replica.tp.topic not in INTERNAL:
                produced, fetched = replica.peek_traffic()
                published += produced
                read += fetched
        self._append_sample(now, published, read, list(self._acks.counts))

    def _append_sample(self, now: float, published_now: int, read_now: int, acks_now: list[int]) -> None:
        previous_at, published, read, acks = self._previous_totals
        self._previous_totals = now, published_now, read_now, acks_now
        seconds = now - previous_at
        if seconds > 0:  # otherwise the clock was set back
            published_per_s = max(0, published_now - published) / seconds
            read_per_s = max(0, read_now - read) / seconds
            ack_ms = percentile_ms([new - old for new, old in zip(acks_now, acks, strict=True)])
            self.traffic_samples.append(
                TrafficSample(int(now / STEP_S), round(published_per_s, 1), round(read_per_s, 1), ack_ms)
            )

    def since(self, step: int) -> list[TrafficSample]:
        """The samples after a step."""
        return [sample for sample in self.traffic_samples if sample.step > step]


def sum_traffic(nodes: Iterable[Iterable[TrafficSample]]) -> TrafficSeries:
    """The traffic of all nodes together, one value for each step; None where no node has any."""
    published: dict[int, float] = {}
    read: dict[int, float] = {}
    ack_ms: dict[int, float] = {}
    for samples in nodes:
        for sample in samples:
            step = sample.step
            published[step] = published.get(step, 0) + sample.published_per_s
            read[step] = read.get(step, 0) + sample.read_per_s
            if sample.ack_ms is not None and sample.ack_ms >= ack_ms.get(step, 0):
                ack_ms[step] = sample.ack_ms
    last = max(read, default=0)
    steps = range(max(min(read, default=1), last - MAX_SAMPLES + 1), last + 1)
    return {
        "step_s": STEP_S,
        "published_per_s": [round(published[step], 1) if step in published else None for step in steps],
        "read_per_s": [round(read[step], 1) if step in read else None for step in steps],
        "ack_ms": list(map(ack_ms.get, steps)),
    }


# Percentiles of durations that were counted in buckets.

QUANTILE = 0.99


def percentile_ms(counts: Sequence[int]) -> float | None:
    """The 99th percentile of the durations, in milliseconds; None if there were none.

    Bucket n of `counts` counts the durations from 2**(n-1) to 2**n microseconds, as in
    `nebula.broker.process.counters`.
    """
    remaining = sum(counts) * QUANTILE
    if remaining <= 0:
        return None
    for bucket, count in enumerate(counts):
        if count >= remaining:
            low = 2 ** (bucket - 1) if bucket else 0
            return round((low + (2**bucket - low) * remaining / count) / 1000, 2)
        remaining -= count
    return None
