"""One node's part of a queue's limit per key. `nebula.cluster.shares.tenant_allocation` explains tickets."""

import math
from collections import Counter
from collections.abc import Callable
from typing import Protocol

from twisted.internet.defer import Deferred

from nebula.broker.process.turns import Turns
from nebula.broker.queues.demand_reporter import DemandReporter
from nebula.cluster.shares.allocation import SLOT_LEASE_S
from nebula.cluster.shares.positions import Tenant
from nebula.cluster.shares.tenant_allocation import TenantCounts, TenantDemand
from nebula.cluster.shares.tenants import TenantTurns

RETURN_S = 0.15
"""Seconds after a fetch in which a worker with a free handler asks again."""
MAX_FETCH = 500
"""A node keeps tickets for two fetches, each of at most this many jobs."""
AskForTickets = Callable[[TenantDemand], Deferred[TenantCounts]]


class TicketedQueue(Protocol):
    """The members of `FairQueue` that its limiter uses."""

    turns: TenantTurns

    @property
    def has_waiting_fetches(self) -> bool: ...
    def refresh(self) -> None: ...
    def offer_jobs(self) -> None: ...


class TenantLimiter(DemandReporter[TenantDemand, TenantCounts]):
    """Keeps tickets for the tenants whose turns are next, and reports each change.

    A ticket that stays unused for a tick is returned, because another node may wait for it.
    """

    def __init__(self, queue: TicketedQueue, ask: AskForTickets, turns: Turns) -> None:
        super().__init__(ask, turns)
        self._queue, self._tenants, self._now = queue, queue.turns, turns.clock.seconds
        self._known = Counter[Tenant](), Counter[Tenant](), False
        """The demand as the allocator knows it."""
        self._refused = 0
        """The number of tenants at the front whose tickets other nodes have."""
        self._fresh: set[Tenant] = set()
        """The tenants that have got tickets since the latest tick."""
        self._fetch_size = 1
        self._valid_until = self._members_until = -math.inf

    def note_fetch(self, jobs: int) -> None:
        """Take note that a member asks for jobs."""
        self._members_until, self._fetch_size = self._now() + RETURN_S, max(self._fetch_size, min(jobs, MAX_FETCH))
        self.report_soon()

    def drop_expired(self) -> None:
        """Drop the tickets if the allocator may have forgotten this node."""
        if self._now() >= self._valid_until:
            self._tenants.tickets.clear()

    def tick(self) -> None:
        """Return the unused tickets, and report. Call this every `REPORT_INTERVAL_S`."""
        kept = self._fresh if self._has_members() else ()
        self._tenants.tickets = {tenant: count for tenant, count in self._tenants.tickets.items() if tenant in kept}
        self._fresh = set()
        if not self._queue.has_waiting_fetches:
            self._fetch_size = max(1, self._fetch_size // 2)
        self._report_at_tick(any(self._known[:2]))

    def close(self) -> None:
        super().close()
        self._tenants.tickets.clear()

    def _has_members(self) -> bool:
        return self._queue.has_waiting_fetches or self._now() < self._members_until

    def _next_report(self, now: float, is_due: bool) -> TenantDemand | None:
        self._queue.refresh()
        tenants = self._tenants
        starts = tenants.plan_starts(2 * self._fetch_size, self._refused)
        tenants.tickets = {each: min(count, starts[each]) for each, count in tenants.tickets.items() if each in starts}
        held, wanted = Counter(tenants.running) + Counter(tenants.tickets), Counter(starts) - Counter(tenants.tickets)
        demand = held, wanted, bool(wanted) and self._has_members()
        if not is_due and demand == self._known:
            return None
        self._known = demand
        return TenantDemand(list(held.items()), list(wanted.items()), demand[2])

    def _apply_grant(self, grant: TenantCounts, asked_at: float) -> None:
        tickets, added = self._tenants.tickets, +Counter(dict(grant))
        self._valid_until = asked_at + SLOT_LEASE_S
        for tenant, count in added.items():
            tickets[tenant] = tickets.get(tenant, 0) + count
        held, wanted, has_members = self._known
        wanted -= added
        self._known = held + added, wanted, has_members and bool(wanted)
        self._refused = sum(tenant not in tickets for tenant, _count in grant)
        self._fresh.update(added)
        if added:
            self._queue.offer_jobs()
