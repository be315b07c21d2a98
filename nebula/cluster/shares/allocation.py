"""Divides a queue's limits among the nodes that lead its partitions.

A node needs a *token* for each job that it delivers, and a *slot* for each job that is acquired and not acknowledged.
It reports its demand to the queue's one `LimitAllocator`, and gets a grant. Nothing of this is stored.

Rules:

1. Tokens come from one token bucket, first come, first served. The bucket fills a little more slowly than the limit
   allows, which leaves a margin for its capacity, for the tokens that nodes hold, and for the way to the handlers.
2. A slot goes to another node only after its holder has reported it free, or has been silent for longer than it may
   use a grant.
3. Slots are divided by max-min fairness. The nodes take turns at those that cannot be divided equally.
4. An allocator that may not know all running jobs grants no further slots until each node has had time to report.
"""

from dataclasses import dataclass
from math import inf
from typing import NamedTuple, Protocol

from nebula.model import NodeRun
from nebula.wire.queue_restrictions import QueueRestrictions

FILL_RATIO = 0.95
"""The rate of the token bucket, as a part of the limit (rule 1)."""
PORTION_S = 0.025
"""A node waits until it can get the tokens of this time, so that a high rate does not need a call for each job."""
BURST_S = 0.05
"""The bucket holds one portion and the tokens of this time, so that a late call wastes none."""
TOKEN_LIFE_S = 0.25
"""Seconds for which a node may use its tokens."""
REPORT_INTERVAL_S = 0.25
"""Seconds between the reports of a node that holds or wants anything."""
SLOT_LEASE_S, SILENCE_S = 2.0, 3.0
"""Seconds after its report for which a node may fill its slots, and after which the allocator forgets it (rule 2)."""
GRACE_S = 3 * REPORT_INTERVAL_S
"""The wait of rule 4."""
TAKEOVER_S = 2.0
"""The wait of rule 4 after a failover. A report to the former allocator times out, and workers reclaim their jobs."""
TURN_S = 0.5
"""Seconds for which a node keeps a slot that others wait for (rule 3). Each move leaves the slot unused briefly."""
SHORTAGE_S = 1.0
"""Seconds for which tokens count as scarce after a node has had to wait for some."""


class LimitDemand(NamedTuple):
    """A node's report."""

    held_slots: int = 0
    """The most jobs that it runs until it gets the response."""
    wanted_slots: int = 0
    wants_tokens: bool = False
    returned_tokens: int = 0


class LimitGrant(NamedTuple):
    """The response to a report."""

    slots: int = 0
    """The jobs that the node may run in all."""
    lacks_slots: bool = False
    """Whether the nodes want more slots than there are. They then report each free one at once."""
    tokens: int = 0
    lacks_tokens: bool = False
    """Whether tokens are scarce. A node without jobs then returns its tokens at once."""
    wait_s: float = REPORT_INTERVAL_S
    """Seconds after which a node that has got no tokens asks again."""


@dataclass(slots=True)
class NodeAllocation:
    """The allocator's knowledge of one node."""

    held_slots: int
    wanted_slots: int
    reported_at: float
    told: tuple[int, bool] | None = None
    """`slots` and `lacks_slots` of its latest grant; None once it was asked to report again."""


class ReportingNode(Protocol):
    reported_at: float


class Allocator[ReportingNodeT: ReportingNode]:
    """The nodes that report to an allocator, and the time for which it may not know all running jobs (rule 4)."""

    def __init__(self, now: float, grace_until: float, silence_s: float) -> None:
        """:param silence_s: the seconds after its latest report at which a node is forgotten."""
        self._nodes: dict[NodeRun, ReportingNodeT] = {}
        """The nodes that hold or want anything. One that has restarted is new, and its earlier process is silent."""
        self._grace_until, self._silence_s = max(now + GRACE_S, grace_until), silence_s

    def _forget_silent(self, now: float) -> None:
        for name in [name for name, each in self._nodes.items() if now - each.reported_at > self._silence_s]:
            self._forget(name)
            self._grace_until = max(self._grace_until, now + GRACE_S)  # this node itself may have stalled

    def _forget(self, node: NodeRun) -> None:
        del self._nodes[node]


class LimitAllocator(Allocator[NodeAllocation]):
    """The slots and tokens of one queue. Its nodes are in the order of their turns."""

    def __init__(self, now: float, taken_over_at: float = -inf) -> None:
        """`taken_over_at` is when this node replaced another one that may have had the queue's allocator."""
        super().__init__(now, taken_over_at + TAKEOVER_S, SILENCE_S)
        self._turn: tuple[NodeRun, float] | None = None
        """The node whose turn has begun, and when it ends."""
        self._tokens, self._filled_at = 1.0, now
        self._token_queue: dict[NodeRun, None] = {}
        self._shortage_until = now

    def allocate(
        self, node: NodeRun, demand: LimitDemand, limits: QueueRestrictions, now: float
    ) -> tuple[LimitGrant, list[NodeRun]]:
        """Handle a report. Returns the grant, and the other nodes whose slots would change if they reported now."""
        self._forget_silent(now)
        own = self._nodes[node] = NodeAllocation(demand.held_slots, demand.wanted_slots, now)
        tokens, wait_s = self._take_tokens(node, demand, limits.max_jobs_per_second, now)

        limit = limits.max_running_jobs or 0
        shares = self._fair_shares(limit, now)
        lacks_slots = sum(each.wanted_slots for each in self._nodes.values()) > limit
        own.told = self._slots_for(own, shares[node], limit, now), lacks_slots
        own.held_slots = max(own.held_slots, own.told[0])
        if self._turn is None and node == next(iter(self._nodes)) and own.told[0] == shares[node]:
            self._turn = node, now + TURN_S
        if not (own.held_slots or own.wanted_slots or node in self._token_queue):
            self._forget(node)

        outdated = []
        for name, each in self._nodes.items():
            if each.told not in (None, (self._slots_for(each, shares[name], limit, now), lacks_slots)):
                each.told = None
                outdated.append(name)
        return LimitGrant(*own.told, tokens, now < self._shortage_until, wait_s), outdated

    def _forget(self, node: NodeRun) -> None:
        super()._forget(node)
        self._token_queue.pop(node, None)
        if self._turn is not None and self._turn[0] == node:
            self._turn = None

    def _fair_shares(self, limit: int, now: float) -> dict[NodeRun, int]:
        """The slots that each node should have (rule 3)."""
        if self._turn is not None and now >= self._turn[1]:
            self._nodes[self._turn[0]], self._turn = self._nodes.pop(self._turn[0]), None
        shares = dict.fromkeys(self._nodes, 0)
        while limit and (wanting := [name for name, each in self._nodes.items() if shares[name] < each.wanted_slots]):
            step = max(1, limit // len(wanting))
            for name in wanting:
                added = min(step, limit, self._nodes[name].wanted_slots - shares[name])
                shares[name], limit = shares[name] + added, limit - added
        return shares

    def _slots_for(self, node: NodeAllocation, share: int, limit: int, now: float) -> int:
        """The part of a node's share that no other node holds (rules 2 and 4)."""
        free = limit - sum(each.held_slots for each in self._nodes.values() if each is not node)
        return max(0, min(share, free, node.held_slots if now < self._grace_until else limit))

    def _take_tokens(self, node: NodeRun, demand: LimitDemand, limit: float | None, now: float) -> tuple[int, float]:
        """The tokens for a node, or else the seconds until there should be some (rule 1)."""
        if limit is None or not demand.wants_tokens:
            self._token_queue.pop(node, None)
        if limit is None:
            return 0, REPORT_INTERVAL_S
        rate, portion = limit * FILL_RATIO, max(1, int(limit * PORTION_S))
        added = (now - self._filled_at) * rate + demand.returned_tokens
        self._tokens, self._filled_at = min(self._tokens + added, portion + limit * BURST_S), now
        if not demand.wants_tokens:
            return 0, REPORT_INTERVAL_S
        self._token_queue[node] = None
        available = self._tokens - portion * list(self._token_queue).index(node)
        if available < portion:
            self._shortage_until = now + SHORTAGE_S
            return 0, min((portion - available) / rate + 0.001, REPORT_INTERVAL_S)
        del self._token_queue[node]
        self._tokens -= int(available)
        return int(available), 0.0
