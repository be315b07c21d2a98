"""LoadMonitor: samples a node once a second, and reports whether it is saturated, by what, and by whom.

Saturation is no fault: the node stays ready, and keeps its leaderships.
"""

from collections import Counter, deque
from collections.abc import Callable, Iterator
from typing import NamedTuple, get_args

from nebula.broker.disk.commit import GroupCommit
from nebula.broker.health.load.congestion import Congestion
from nebula.broker.health.load.types import Bottleneck, LoadReport
from nebula.broker.kafka.server import NodeServer
from nebula.broker.lifecycle.operations import (
    AdminAcl,
    admin_report,
)
from nebula.broker.lifecycle.service import NodeService
from nebula.broker.process.counters import Sample

SAMPLES, MIN_INTERVAL_S = 10, 0.8
"""The number of samples in a report, and the minimum time between two of them.

The node ticks more often than once a second while its membership changes.
"""
MIN_UTILIZATION = 0.5
"""A resource that is busy for a smaller share of the time is not named as the bottleneck."""
NAMED_CLIENTS = 3


class _Counters(NamedTuple):
    """Cumulative counters, or their growth during an interval."""

    seconds: float
    cpu_s: float
    sync_s: float
    committed: float


class _Interval(NamedTuple):
    """The measurements between two samples."""

    counters: _Counters
    granted: Counter[str]
    is_link_busy: bool
    is_over_budget: bool
    is_short_of_memory: bool


class LoadMonitor(NodeService):
    """Keeps the latest samples of a node's load, and derives its bottleneck from them."""

    def __init__(
        self,
        server: NodeServer,
        syncs: GroupCommit,
        congestion: Congestion,
        seconds: Callable[[], float],
        cpu_seconds: Callable[[], float],
    ) -> None:
        """:param cpu_seconds: returns for how long the event loop has run or waited for a core."""
        self._server, self._syncs, self._congestion = server, syncs, congestion
        self._seconds, self._cpu_seconds = seconds, cpu_seconds
        self._counters = self._read_counters()
        self._intervals: deque[_Interval] = deque(maxlen=SAMPLES)

    def _read_counters(self) -> _Counters:
        return _Counters(
            self._seconds(), self._cpu_seconds(), self._syncs.timing.total_s, self._server.budget.committed
        )

    def tick(self) -> None:
        if self._seconds() < self._counters.seconds + MIN_INTERVAL_S:
            return
        before, self._counters = self._counters, self._read_counters()
        growth = _Counters._make(new - old for new, old in zip(self._counters, before, strict=True))
        self._congestion.sample(self._counters.seconds, growth.seconds)
        server, budget = self._server, self._server.budget
        # A batch waits for the sync that is in progress, and then for its own.
        granted = Counter[str]()
        for queue in budget.queues.values():
            queue.unloaded_delay_s = self._congestion.round_trip_s + 2 * self._syncs.modes.flush_s
            granted += queue.granted
            queue.granted.clear()
        lacks_memory = bool(server.request_memory.waiting or server.response_memory.waiting)
        is_link_busy = self._congestion.is_link_busy
        # A lone producer that awaits each response never waits for the budget. Distance alone may also delay it.
        is_busy = is_link_busy or growth.sync_s > MIN_UTILIZATION * growth.seconds
        is_over_budget = budget.waiting > 0 or (is_busy and budget.uncommitted > budget.limit)
        self._intervals.append(_Interval(growth, granted, is_link_busy, is_over_budget, lacks_memory))

    def bottleneck(self) -> Bottleneck | None:
        """The busiest resource, if the node is saturated. A node that commits nothing has a fault instead."""
        busy = [each for each in self._intervals if each.is_over_budget and each.counters.committed]
        if 2 * len(busy) < SAMPLES:
            return None
        busy_s: dict[Bottleneck, float] = {
            "network": sum(each.counters.seconds for each in busy if each.is_link_busy),
            "disk": sum(each.counters.sync_s for each in busy),
            "cpu": sum(each.counters.cpu_s for each in busy),
            "followers": MIN_UTILIZATION * sum(each.counters.seconds for each in busy),
        }
        return max(busy_s, key=busy_s.__getitem__)

    @admin_report("load", AdminAcl.DESCRIBE_CLUSTER)
    def report(self) -> LoadReport:
        intervals = self._intervals
        seconds = sum(each.counters.seconds for each in intervals) or 1.0
        heaviest = sum((each.granted for each in intervals), Counter[str]()).most_common(NAMED_CLIENTS)
        return {
            "bottleneck": self.bottleneck(),
            "committed_bytes_per_s": round(sum(each.counters.committed for each in intervals) / seconds),
            "clients": [{"client": name, "bytes_per_s": round(nbytes / seconds)} for name, nbytes in heaviest],
            "is_short_of_memory": 2 * sum(each.is_short_of_memory for each in intervals) >= SAMPLES,
            "max_memory_bytes": self._server.memory.total,
        }

    def samples(self) -> Iterator[Sample]:
        server, bottleneck = self._server, self.bottleneck()
        for each in get_args(Bottleneck):
            yield "nebula_saturated", (each,), int(each == bottleneck)
        yield "nebula_commit_budget_bytes", (), server.budget.limit
        yield "nebula_uncommitted_bytes", (), server.budget.uncommitted
        yield "nebula_max_memory_bytes", (), server.memory.total
        yield "nebula_buffer_bytes", ("requests",), server.request_memory.bytes
        yield "nebula_buffer_bytes", ("responses",), server.response_memory.used
