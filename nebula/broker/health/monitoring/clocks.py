"""The cluster's wall-clock time on a node, assuming that a majority of the machines have the correct time.

Each node asks the others for their time and records the offset from its own monotonic clock. So it still knows their
time when its own wall clock jumps, or while they are down.

1. A node uses its own wall clock, unless a majority of machines disagree in the same direction. It then uses the
   nearest of theirs.
2. Without a majority, as with two machines, the correct time is unknown. Expiry is postponed by the difference between
   the clocks.
3. The worker nodes of one machine share one clock and one vote.
"""

import math
import time
from collections.abc import Callable, Collection

from twisted.internet.defer import Deferred

from nebula.broker.control.links import Links
from nebula.broker.health.monitoring.calls import read_wall_clock
from nebula.broker.process.clock import Clock, NodeClock
from nebula.model import NebulaError, NodeName
from nebula.supervisor.names import machine_of

MAX_SKEW_S = 5.0
"""The largest difference at which two clocks still agree."""
POLL_INTERVAL_S = 10.0
"""Seconds between requests to a node."""
RESPONSE_TIMEOUT_S = 4.0
"""The maximum round-trip time of a usable response. A slower one makes the offset too uncertain."""
UNKNOWN_MS = 1 << 42
"""The clock uncertainty of a node that has heard from no peer yet: more than the time since 1970."""


def uptime() -> float:
    """Monotonic seconds that keep advancing while the machine is suspended, as its wall clock does."""
    return time.clock_gettime(getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))


class ClusterClock(NodeClock):
    """A node's `DatedClock`. `tick` must be called about once a second."""

    def __init__(self, me: NodeName, reactor: Clock, monotonic: Callable[[], float], wall: Callable[[], float]) -> None:
        super().__init__(reactor, monotonic, wall)
        self._machine = machine_of(me)
        self._uptime_s = uptime if monotonic is time.monotonic else monotonic
        self._origins: dict[NodeName, float | None] = {}
        """Each peer's *origin*: its wall time when this node's uptime was 0. None if it does not report its time."""
        self._votes: list[float] = []
        """The origin of each other machine, sorted."""
        self._low, self._high = -math.inf, math.inf
        """A majority of machines has an origin of at least `_low`, and a majority has one of at most `_high`."""
        self._is_only_machine = False
        self._next_poll_at: dict[NodeName, float] = {}
        self._own_origin = wall() - self._uptime_s()
        self._poll_every_tick_until = -math.inf

    def wall_ms(self) -> int:
        now_s, uptime_s = self.wall_s(), self._uptime_s()
        if now_s - uptime_s > self._high + MAX_SKEW_S:
            now_s = uptime_s + self._high
        elif now_s - uptime_s < self._low - MAX_SKEW_S:
            now_s = uptime_s + self._low
        return int(now_s * 1000)

    def doubt_ms(self) -> int:
        if not self._origins:
            return 0 if self._is_only_machine else UNKNOWN_MS
        origin = self.wall_ms() / 1000 - self._uptime_s()
        distances = sorted([0.0, *(abs(vote - origin) for vote in self._votes)])
        majority = distances[len(distances) // 2]
        return int(majority * 1000) if majority > MAX_SKEW_S else 0

    def ahead_s(self) -> dict[NodeName, float]:
        """How far each machine's clock is ahead of the time that this node uses, starting with its own machine."""
        now, uptime_s = self.wall_ms() / 1000, self._uptime_s()
        others = {machine: uptime_s + origin - now for machine, origin in self._by_machine().items()}
        return {self._machine: self.wall_s() - now, **others}

    def tick(self, links: Links, nodes: Collection[NodeName]) -> None:
        """Request the time from those of `nodes` that are due."""
        now, origin = self.seconds(), self.wall_s() - self._uptime_s()
        if abs(origin - self._own_origin) > MAX_SKEW_S:  # the other clocks may be corrected at the same time
            self._poll_every_tick_until = now + POLL_INTERVAL_S
        self._own_origin = origin
        others = [name for name in nodes if machine_of(name) != self._machine]
        self._is_only_machine = bool(nodes) and not others
        if removed := self._origins.keys() - others:
            self._origins = {name: origin for name, origin in self._origins.items() if name not in removed}
            self._update_bounds()
        for name in others:
            if links.up(name) and (now >= self._next_poll_at.get(name, now) or now < self._poll_every_tick_until):
                self._next_poll_at[name] = now + POLL_INTERVAL_S
                Deferred.fromCoroutine(self._measure(links, name))

    async def _measure(self, links: Links, name: NodeName) -> None:
        """Read a node's own clock."""
        sent_at = self._uptime_s()
        peer_time: float | None = None
        try:
            peer_time = await links.peer_calls.ask(name, read_wall_clock)
        except NebulaError:
            sent_at = -math.inf
        received_at = self._uptime_s()
        if received_at - sent_at > RESPONSE_TIMEOUT_S:
            self._next_poll_at[name] = self.seconds()
        else:
            self._origins[name] = None if peer_time is None else peer_time - (sent_at + received_at) / 2
            self._update_bounds()

    def _by_machine(self) -> dict[NodeName, float]:
        """The clock offset of each machine, from the worker node that responded last: another may have been down since
        before the clock was set.
        """
        newest_last = sorted(self._origins.items(), key=lambda each: self._next_poll_at.get(each[0], -math.inf))
        return {machine_of(name): origin for name, origin in newest_last if origin is not None}

    def _update_bounds(self) -> None:
        self._votes = votes = sorted(self._by_machine().values())
        machines = len(votes) + 1  # with this one
        majority = machines // 2 + 1
        if majority <= len(votes):
            self._low, self._high = votes[-majority], votes[majority - 1]
        else:
            self._low, self._high = -math.inf, math.inf
