"""One node's part of a queue's limits. `nebula.cluster.shares.allocation` explains slots and tokens.

A node claims scarce slots and tokens only while a fetch waits here, or a member is expected to fetch here. Some of
Kafka's share consumers fetch from one node at a time, so the node that they have just left must make way for the next.
"""

import math
from collections.abc import Callable, Collection, Iterable
from typing import Protocol

from twisted.internet.defer import Deferred

from nebula.broker.process.clock import Timer
from nebula.broker.process.turns import Turns
from nebula.broker.queues.demand_reporter import DemandReporter
from nebula.cluster.configs import INT32_MAX
from nebula.cluster.shares import SharePartition
from nebula.cluster.shares.allocation import SLOT_LEASE_S, TOKEN_LIFE_S, LimitDemand, LimitGrant
from nebula.wire.queue_restrictions import QueueRestrictions

DEMAND_S = 0.6
"""Seconds for which a fetch that has got no token counts as demand. Each tick attempts a waiting one again."""
RETURN_S = 0.05
"""Seconds in which a member that waits at all nodes repeats an empty fetch. Its node keeps its turn meanwhile."""
POLL_MS = 100
"""A fetch with a shorter wait may end before its grant arrives, so its member is expected for `DEMAND_S`."""
RESERVATION_S = 0.2
"""Seconds for which the next delivery is kept for a job that must run alone. Its worker needs a second fetch for it."""


class LimitedPartition(Protocol):
    """A partition whose acquired records count as running jobs."""

    machine: SharePartition | None


class LimitedQueue(Protocol):
    """The members of `ShareQueue` that its limiter uses."""

    @property
    def waiting(self) -> Collection[object]: ...
    def has_records(self) -> bool: ...
    def offer_withheld(self) -> None: ...


class ShareLimiter(DemandReporter[LimitDemand, LimitGrant]):
    """Holds a queue's slots and tokens on this node, and reports its demand."""

    def __init__(
        self,
        queue: LimitedQueue,
        partitions: Iterable[LimitedPartition],
        ask: Callable[[LimitDemand], Deferred[LimitGrant]],
        turns: Turns,
    ) -> None:
        super().__init__(ask, turns)
        self.limits = QueueRestrictions()
        self.grant = LimitGrant()
        """The latest grant."""
        self._queue = queue
        self._busy = set(partitions)
        """The partitions that may have running jobs."""
        self._moved: list[tuple[float, int]] = []
        """For each partition that this node has ceased to serve, until when its running jobs count, and how many."""
        self._slots = self._tokens = 0
        self._slots_until = self._tokens_until = self._wants_tokens_until = self._reserved_until = -math.inf
        self._peak = self._earlier_peak = 0
        """The most slots that members could have filled since the latest tick, and before it."""
        self._expected_until: dict[str, float] = {}
        """The members that may fetch here soon, each with the time until which it is expected."""
        self._reported = LimitDemand()
        self._token_timer: Timer | None = None
        self._return_timer: Timer | None = None

    def permits(self, now: float, is_alone: bool) -> int:
        """The number of jobs that a member may acquire now. If there are none, ask for more.

        :param is_alone: whether the member can take a job that must run alone.
        """
        running = self._running()
        slots = tokens = INT32_MAX
        if self.limits.max_running_jobs is not None:
            slots = (self._slots if now < self._slots_until else 0) - running
        if self.limits.max_jobs_per_second is not None:
            tokens = self._tokens if now < self._tokens_until else 0
        self._peak = max(self._peak, running + 1, 2 * running if slots <= 0 else 0)
        if slots > 0 and not tokens:
            self._wants_tokens_until = now + DEMAND_S
        self.report_soon()
        return max(0, min(slots, tokens)) if is_alone or now >= self._reserved_until else 0

    def expect(self, member: str, seconds: float = DEMAND_S) -> None:
        """Count a member as demand for this long, although no fetch of it waits here."""
        self._expected_until[member] = self._clock.seconds() + seconds

    def note_answered(self, member: str, is_empty: bool) -> None:
        """Take note that a member has got its response, and may fetch from another node next."""
        self.expect(member, RETURN_S if is_empty else 0.0)
        self.report_soon()
        if is_empty:
            _cancel(self._return_timer)
            self._return_timer = self._clock.callLater(RETURN_S, self.report_soon)

    def note_acquired(self, partition: LimitedPartition, count: int) -> None:
        self._busy.add(partition)
        self._tokens, self._reserved_until = max(0, self._tokens - count), -math.inf
        self._peak = max(self._peak, self._running())

    def note_reclaimed(self, partition: LimitedPartition) -> None:
        """Count jobs that were running before this node served their partition. They use no tokens."""
        self._busy.add(partition)
        self.report_now()

    def reserve(self, now: float) -> None:
        """Keep the next delivery for a job that must run alone. Otherwise the other partitions would always get it."""
        self._reserved_until = now + RESERVATION_S

    def note_settled(self) -> None:
        """Take note that running jobs may have ended."""
        if self.limits.max_running_jobs is not None:
            self._queue.offer_withheld()
            self.report_soon()

    def forget(self, partition: LimitedPartition, after_s: float) -> None:
        """Stop counting the jobs of a partition that this node no longer serves, once its next leader counts them."""
        if partition in self._busy and partition.machine is not None:
            self._moved.append((self._clock.seconds() + after_s, partition.machine.acquired_count))
        self._busy.discard(partition)

    def tick(self) -> None:
        """Renew the grant, and give up what members have not used. Call this every `REPORT_INTERVAL_S`."""
        now = self._clock.seconds()
        self._expected_until = {member: until for member, until in self._expected_until.items() if now < until}
        self._moved = [(until, count) for until, count in self._moved if now < until]
        self._earlier_peak, self._peak = self._peak, self._running()
        self._report_at_tick(any(self._reported) or any(self._demand(now)))

    def close(self) -> None:
        super().close()
        _cancel(self._token_timer)
        _cancel(self._return_timer)

    def _running(self) -> int:
        counts = {each: each.machine.acquired_count for each in self._busy if each.machine is not None}
        self._busy = {each for each, count in counts.items() if count}
        return sum(counts.values()) + sum(count for _until, count in self._moved)

    def _has_members(self, now: float) -> bool:
        return bool(self._queue.waiting) or any(now < until for until in self._expected_until.values())

    def _demand(self, now: float) -> LimitDemand:
        has_members, held, wanted = self._has_members(now), 0, 0
        if self.limits.max_running_jobs is not None:
            running = self._running()
            wanted = max(running, self._peak, self._earlier_peak)
            held = max(running, min(self._slots if now < self._slots_until else 0, wanted))
        has_slots = self.limits.max_running_jobs is None or self._slots > 0
        can_deliver = has_members and self._queue.has_records()
        keeps_tokens = has_slots and now < self._tokens_until and (can_deliver or not self.grant.lacks_tokens)
        wants_tokens = has_slots and has_members and now < self._wants_tokens_until
        return LimitDemand(held, wanted, wants_tokens, 0 if keeps_tokens else self._tokens)

    def _is_urgent(self, demand: LimitDemand) -> bool:
        """Whether this node or another could start a job sooner if the allocator knew of this demand."""
        grant, reported, waits_for_tokens = self.grant, self._reported, self._token_timer is not None
        return (
            demand.wants_tokens != waits_for_tokens
            or demand.returned_tokens > 0
            or reported.wanted_slots <= grant.slots < demand.wanted_slots
            or (grant.lacks_slots and demand.held_slots < max(reported.held_slots, grant.slots))
        )

    def _next_report(self, now: float, is_due: bool) -> LimitDemand | None:
        if self.grant.lacks_slots:  # other nodes need the slots that this one cannot fill
            if not self._queue.has_records():
                self._peak = self._earlier_peak = 0
            elif not self._has_members(now):
                self._peak = self._earlier_peak = self._running()
        demand = self._demand(now)
        if not (is_due or self._is_urgent(demand)):
            return None
        _cancel(self._token_timer)
        self._token_timer, self._reported = None, demand
        self._slots, self._tokens = min(self._slots, demand.held_slots), self._tokens - demand.returned_tokens
        return demand

    def _apply_grant(self, grant: LimitGrant, asked_at: float) -> None:
        has_more = grant.tokens > 0 or grant.slots > self._slots
        self.grant = grant
        self._slots, self._slots_until = grant.slots, asked_at + SLOT_LEASE_S
        if grant.tokens:
            self._tokens, self._tokens_until = grant.tokens, self._clock.seconds() + TOKEN_LIFE_S
            self._wants_tokens_until = -math.inf
        elif self._reported.wants_tokens:
            self._token_timer = self._clock.callLater(grant.wait_s, self.report_now)
        if has_more:
            self._queue.offer_withheld()


def _cancel(timer: Timer | None) -> None:
    if timer is not None and timer.active():
        timer.cancel()
