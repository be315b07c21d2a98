"""The allocators of limited queues. Each is on the leader of its group's partition of ``__share_group_state``."""

from collections.abc import Callable

from attrs import define, field
from twisted.internet.defer import Deferred, fail

from nebula.broker.calls.declaration import PeerCall
from nebula.broker.calls.peer_calls import PeerCalls
from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.calls import allocate_queue_limits, allocate_tenant_tickets, request_queue_demand
from nebula.broker.coordinators.share_states import ShareStates, ShareStateShard
from nebula.cluster.shares import ShareRefused
from nebula.cluster.shares.allocation import LimitAllocator, LimitDemand, LimitGrant
from nebula.cluster.shares.tenant_allocation import TenantAllocator, TenantCounts, TenantDemand
from nebula.model import NebulaError, NodeName, NodeRun
from nebula.wire import errors
from nebula.wire.queue_restrictions import QueueRestrictions


@define
class GroupAllocators:
    """A group's allocators, with the shard whose leadership they last for. Each begins with its first report."""

    shard: ShareStateShard
    limits: LimitAllocator | None = None
    tenants: TenantAllocator | None = None


@define(eq=False, repr=False)
class ShareAllocators:
    """Sends this node's reports to their allocators, and serves those that are here."""

    _states: ShareStates
    _cluster: ClusterView
    _calls: PeerCalls
    _now: Callable[[], float]
    _allocators: dict[str, GroupAllocators] = field(factory=dict)

    def ask[Demand, Grant](
        self, call: PeerCall[[str, NodeName, Demand], Grant], group: str, demand: Demand
    ) -> Deferred[Grant]:
        """:raises NebulaError: (as failure) the group's allocator is unavailable."""
        if (location := self._states.locate(group)) is None:
            return fail(ShareRefused(errors.COORDINATOR_NOT_AVAILABLE))
        return self._cluster.ask_leader(location[1], call, group, self._cluster.me.node, demand)

    def serve_peers(self) -> None:
        allocate_queue_limits.serve(self._calls, self._allocate)
        allocate_tenant_tickets.serve(self._calls, self._allocate_tickets)

    def _allocate(self, group: str, node: NodeName, demand: LimitDemand) -> LimitGrant:
        """:raises ShareRefused: the group's allocator is not on this node."""
        own, now = self._of(group), self._now()
        own.limits = own.limits or LimitAllocator(now, own.shard.taken_over_at)
        grant, outdated = own.limits.allocate(self._calls.process_of(node), demand, self._limits(group), now)
        self._request_reports(group, outdated)
        return grant

    def _allocate_tickets(self, group: str, node: NodeName, demand: TenantDemand) -> TenantCounts:
        """:raises ShareRefused: the group's allocator is not on this node."""
        limit = self._limits(group).max_running_jobs_per_key
        if limit is None:  # one of the two nodes has yet to learn of a change
            raise ShareRefused(errors.COORDINATOR_LOAD_IN_PROGRESS)
        own, now = self._of(group), self._now()
        own.tenants = own.tenants or TenantAllocator(now, own.shard.taken_over_at)
        granted, outdated = own.tenants.allocate(self._calls.process_of(node), demand, limit, now)
        self._request_reports(group, outdated)
        return granted

    def _of(self, group: str) -> GroupAllocators:
        shard = self._states.shard_of(group)
        if group not in self._allocators or self._allocators[group].shard is not shard:
            self._allocators[group] = GroupAllocators(shard)
        return self._allocators[group]

    def _request_reports(self, group: str, nodes: list[NodeRun]) -> None:
        for name, _run in nodes:  # a node that misses this reports at its next tick
            self._calls.ask(name, request_queue_demand, group).addErrback(lambda failure: failure.trap(NebulaError))

    def drop_unused(self) -> None:
        """Drop the allocators that have moved to other nodes, or whose groups have no limits any more."""
        for group, each in list(self._allocators.items()):
            limits = self._limits(group)
            if not (each.shard.alive and limits.is_limited):
                del self._allocators[group]
            elif not limits.has_total_limit:
                each.limits = None
            elif limits.max_running_jobs_per_key is None:
                each.tenants = None

    def _limits(self, group: str) -> QueueRestrictions:
        return QueueRestrictions.of(self._cluster.state.group_configs.get(group, {}), 0)
