"""Enforces a queue's limit of running jobs per tenant over all nodes.

A tenant's jobs can lie on several nodes: its retries are in another topic, and its key can be in several partitions. So
a node needs a *ticket* for each job that it starts. It asks the queue's one `TenantAllocator` for those of the tenants
whose turns are next. Nothing of this is stored.

Rules:

1. The running jobs and the unused tickets of a tenant, on all nodes together, do not exceed the limit.
2. Nodes that wait for the same tenant get its tickets in turn. A node without members does not wait.
3. Jobs keep running while their partition changes its leader, and their workers then reclaim them. So they count for
   `HANDOVER_S` after a node has lost their partition, or has fallen silent.
4. An allocator that may not know all running jobs gives no tickets until each node has had time to report.
"""

from dataclasses import dataclass
from itertools import count
from math import inf
from typing import NamedTuple

from nebula.cluster.shares.allocation import GRACE_S, Allocator
from nebula.cluster.shares.positions import Tenant
from nebula.model import NodeRun

HANDOVER_S = 5.0
"""Seconds in which a partition gets a new leader, and workers reclaim their running jobs there (rule 3)."""
TenantCounts = list[tuple[Tenant, int]]


class TenantDemand(NamedTuple):
    """A node's report."""

    held: TenantCounts
    """The running jobs and the unused tickets of each tenant."""
    wanted: TenantCounts
    """The further tickets that the node could use."""
    has_members: bool


@dataclass(slots=True)
class NodeTickets:
    """The allocator's knowledge of one node."""

    held: dict[Tenant, int]
    waiting: dict[Tenant, int]
    """The node's place among those that wait for each tenant; the lowest is next."""
    reported_at: float


class TenantAllocator(Allocator[NodeTickets]):
    """The tickets of one queue."""

    def __init__(self, now: float, taken_over_at: float) -> None:
        """:param taken_over_at: the time until which another node may have had the queue's allocator."""
        super().__init__(now, taken_over_at + HANDOVER_S, HANDOVER_S)
        self._next_place = count().__next__

    def allocate(
        self, node: NodeRun, demand: TenantDemand, limit: int, now: float
    ) -> tuple[TenantCounts, list[NodeRun]]:
        """Handle a report. Returns the new tickets, and the other nodes that would get some if they reported now.

        A tenant is listed with 0 tickets if other nodes have them, or wait for them.
        """
        self._forget_silent(now)
        for each in self._nodes.values():
            if now - each.reported_at > GRACE_S:  # a node that has missed its reports holds up no other
                each.waiting = {}
        waited = self._nodes[node].waiting if node in self._nodes else {}
        own = self._nodes[node] = NodeTickets(dict(demand.held), {}, now)
        if not (demand.held or demand.wanted):
            del self._nodes[node]
        if now < self._grace_until:
            return [], []

        granted, last_place = [], self._next_place()
        for tenant, wanted in demand.wanted:
            place = waited.get(tenant, last_place)
            tickets = min(wanted, self._free(tenant, place if demand.has_members else inf, limit))
            granted.append((tenant, tickets))
            own.held[tenant] = own.held.get(tenant, 0) + tickets
            if demand.has_members and tickets < wanted:
                own.waiting[tenant] = last_place if tickets else place
        others = ((name, each.waiting) for name, each in self._nodes.items() if each is not own)
        return granted, [name for name, waiting in others if any(self._free(*row, limit) for row in waiting.items())]

    def _free(self, tenant: Tenant, place: float, limit: int) -> int:
        """The tickets that a node can get at this place. One is kept for each node before it (rules 1 and 2)."""
        for each in self._nodes.values():
            limit -= each.held.get(tenant, 0) + (each.waiting.get(tenant, inf) < place)
        return max(0, limit)
