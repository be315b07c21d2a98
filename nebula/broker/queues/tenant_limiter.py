"""One node's part of a queue's limit per key. `nebula.cluster.shares.tenant_allocation` explains tickets."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable
from typing import Protocol

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from nebula.broker.process.turns import Once, Turns
from nebula.cluster.shares.allocation import SLOT_LEASE_S
from nebula.cluster.shares.tenant_allocation import TenantCounts, TenantDemand
from nebula.cluster.shares.tenants import Tenant, TenantTurns
from nebula.model import NebulaError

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


class TenantLimiter:
    """Keeps tickets for the tenants whose turns are next, and reports each change. One report is in flight at a time.

    A ticket that stays unused for a tick is returned, because another node may wait for it.
    """

    def __init__(self, queue: TicketedQueue, ask: AskForTickets, turns: Turns) -> None:
        self._queue, self._tenants, self._ask, self._now = queue, queue.turns, ask, turns.clock.seconds
        self._known = Counter[Tenant](), Counter[Tenant](), False
        """The demand as the allocator knows it."""
        self._refused = 0
        """The number of tenants at the front whose tickets other nodes have."""
        self._fresh: set[Tenant] = set()
        """The tenants that have got tickets since the latest tick."""
        self._fetch_size = 1
        self._valid_until = self._members_until = -math.inf
        self._is_asking = self._is_due = self._has_failed = self._is_closed = False
        self.report_soon = Once(turns.soon, self._report_if_changed)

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
        self._fresh, self._has_failed = set(), False
        if not self._queue.has_waiting_fetches:
            self._fetch_size = max(1, self._fetch_size // 2)
        self._is_due = self._is_due or any(self._known[:2])
        self.report_soon()

    def report_now(self) -> None:
        self._is_due = True
        self.report_soon()

    def close(self) -> None:
        """Report no more. The allocator forgets a silent node."""
        self._is_closed = True
        self._tenants.tickets.clear()

    def _has_members(self) -> bool:
        return self._queue.has_waiting_fetches or self._now() < self._members_until

    def _report_if_changed(self) -> None:
        if self._is_asking or self._has_failed or self._is_closed:
            return
        self._queue.refresh()
        tenants = self._tenants
        starts = tenants.plan_starts(2 * self._fetch_size, self._refused)
        tenants.tickets = {each: min(count, starts[each]) for each, count in tenants.tickets.items() if each in starts}
        held, wanted = Counter(tenants.running) + Counter(tenants.tickets), Counter(starts) - Counter(tenants.tickets)
        demand = held, wanted, bool(wanted) and self._has_members()
        if self._is_due or demand != self._known:
            self._known, self._is_asking, self._is_due = demand, True, False
            asked = self._ask(TenantDemand(list(held.items()), list(wanted.items()), demand[2]))
            asked.addCallbacks(self._granted, self._failed, callbackArgs=(self._now(),))

    def _granted(self, granted: TenantCounts, asked_at: float) -> None:
        if self._is_closed:
            return
        tickets, added = self._tenants.tickets, +Counter(dict(granted))
        self._is_asking, self._valid_until = False, asked_at + SLOT_LEASE_S
        for tenant, count in added.items():
            tickets[tenant] = tickets.get(tenant, 0) + count
        held, wanted, has_members = self._known
        wanted -= added
        self._known = held + added, wanted, has_members and bool(wanted)
        self._refused = sum(tenant not in tickets for tenant, _count in granted)
        self._fresh.update(added)
        if added:
            self._queue.offer_jobs()
        self.report_soon()

    def _failed(self, failure: Failure) -> None:
        """Wait for the next tick, by which the queue may have an allocator again."""
        self._is_asking, self._has_failed, self._is_due = False, True, True
        failure.trap(NebulaError)
