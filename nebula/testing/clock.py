"""The clock of a test broker, which a test can set forward.

The wall clock jumps, and with it the clock of share groups' locks and delays.
The monotonic clock does not, so sessions, transactions and elections do not time out.
"""

import math
import time
from collections.abc import Callable, Collection
from datetime import timedelta

from nebula.broker.disk.system import RealSystem
from nebula.broker.node import NebulaNode
from nebula.broker.process.clock import NodeClock, pause
from nebula.broker.schedules.scheduler import Scheduler
from nebula.records.schedules import target_of
from nebula.testing.faults.named import is_number
from nebula.testing.processes import PATIENT_S, ClusterFailed
from nebula.testing.record_ages import ClockAdvances

POLL_S = 0.01
UNITS_S = {"days": 86_400, "hours": 3600, "minutes": 60, "seconds": 1}
MAX_DAYS = 36_500
"""The longest advance. Dates must stay within the range of Python's `datetime`."""


def total_seconds(by: timedelta | None, **duration: float) -> float:
    """The seconds of an advance by days, hours, minutes and seconds.

    :raises ValueError: the clock cannot advance by that.
    """
    if not isinstance(by, timedelta | None):
        raise ValueError(f"advance: pass a timedelta, or a unit as in seconds={by!r}")
    for unit, count in duration.items():
        if not is_number(count) or math.isnan(count):
            raise ValueError(f"advance: {unit} must be a number, not {count!r}")
    total = sum(UNITS_S[unit] * count for unit, count in duration.items()) + (by.total_seconds() if by else 0)
    if total < 0:
        raise ValueError("the broker's clock cannot be set back")
    if not total <= MAX_DAYS * UNITS_S["days"]:
        raise ValueError(f"the broker's clock can advance by at most {MAX_DAYS} days at once")
    return total


class AdjustableSystem(RealSystem):
    """The real system, with a wall clock that is `ahead_s` seconds ahead."""

    def __init__(self) -> None:
        self.ahead_s = 0.0
        self._advances = ClockAdvances()
        self.time = lambda: time.time() + self.ahead_s

    def adopt(self, node: NebulaNode) -> None:
        """Let the locks, delays and record ages of a node that has not started yet follow this clock."""
        clock = NodeClock(node.reactor, lambda: time.monotonic() + self.ahead_s, self.time)
        node.broker.shares._clock = clock
        node.replicas.listen(self._advances)
        for replica in node.replicas.groups.values():
            self._advances.opened(replica)

    async def advance(self, nodes: Collection[NebulaNode], seconds: float) -> None:
        """Set the clock forward. Return when due locks and delays have ended, due schedules are delivered,
        and retention is applied."""
        for node in nodes:
            await until(node, "the replicas are open", lambda: not node.replicas.opening)
            await until(node, "all partitions have leaders", lambda: not _awaits_election(nodes))
        self.ahead_s += seconds
        self._advances.add(nodes, self.ahead_s)
        for node in nodes:
            shares = node.broker.shares
            for led in list(shares._led.values()):
                led.used_at += seconds  # its members are not idle
                led.tick(shares.now())
        for node in nodes:
            await until(node, "the nodes agree on the time", lambda: _trusts_its_clock(node))
        await deliver_schedules(nodes, int(self.time() * 1000))
        for node in nodes:
            node.coordinators.sweeps._next = node.upkeep.compaction._looked_at = -math.inf
            await node.upkeep.retention._round()
        for node in nodes:
            replicas = node.replicas.by_name.values()
            await until(
                node,
                "retention is applied",
                lambda: all(replica.log_start >= replica.start_goal for replica in replicas if replica.serving),
            )


async def deliver_schedules(nodes: Collection[NebulaNode], due_ms: int) -> None:
    """Return when the schedules that are due at `due_ms` are refused, or their records can be read."""

    def is_done(scheduler: Scheduler) -> bool:
        return due_ms < scheduler.done_before_ms or scheduler.is_done_until(due_ms)

    for node in nodes:
        schedulers = node.schedules.schedulers.values()
        for scheduler in schedulers:
            scheduler.wake()
        await until(
            node,
            "due schedules are delivered",
            lambda: all(map(is_done, schedulers)),
            progress=lambda: sum(each.delivered for each in schedulers if not is_done(each)),
        )
    for node in nodes:
        shards = node.broker.transactions.shards
        await until(
            node,
            "deliveries are committed",
            lambda: not any(target_of(name) for each in shards() for name in each.ending),
        )


def _awaits_election(nodes: Collection[NebulaNode]) -> bool:
    """Whether a partition has no leader although all nodes run. Only leaders apply retention and deliver schedules."""
    replicas = [row for node in nodes for row in node.replicas.by_name.items()]
    served = {tp for tp, replica in replicas if replica.serving}
    return all(node.running for node in nodes) and any(tp not in served for tp, _replica in replicas)


def _trusts_its_clock(node: NebulaNode) -> bool:
    """Whether a node uses its own wall clock. It does so once it has read the clocks of the others."""
    return not node.clock.doubt_ms() and abs(node.clock.wall_ms() / 1000 - node.clock.wall_s()) < 1


async def until(
    node: NebulaNode, what: str, check: Callable[[], object], progress: Callable[[], int] = lambda: 0
) -> None:
    """Wait on a node's reactor until `check` returns something true.

    :param progress: returns a count. The timeout begins again whenever that changes.
    :raises ClusterFailed: the timeout has expired.
    """
    deadline, done = time.monotonic() + PATIENT_S, progress()
    while not check():
        if done != (done := progress()):
            deadline = time.monotonic() + PATIENT_S
        if time.monotonic() > deadline:
            raise ClusterFailed(f"not within {PATIENT_S:g} s: {what}")
        await pause(node.reactor, POLL_S)
