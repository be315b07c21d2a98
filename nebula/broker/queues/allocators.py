"""The allocators of limited queues. Each is on the leader of its group's partition of ``__share_group_state``."""

from __future__ import annotations

from collections.abc import Callable

from attrs import define, field
from twisted.internet.defer import Deferred, fail

from nebula.broker.calls.peer_calls import PeerCalls
from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.calls import allocate_queue_limits, request_queue_demand
from nebula.broker.coordinators.shard import Shard
from nebula.broker.queues.states import ShareStates
from nebula.cluster.shares import ShareRefused
from nebula.cluster.shares.allocation import LimitAllocator, LimitDemand, LimitGrant
from nebula.model import NebulaError, NodeName
from nebula.wire import errors
from nebula.wire.queue_restrictions import QueueRestrictions


@define(eq=False, repr=False)
class ShareAllocators:
    """Sends this node's reports to their allocators, and serves those that are here."""

    _states: ShareStates
    _cluster: ClusterView
    _calls: PeerCalls
    _now: Callable[[], float]
    _allocators: dict[str, tuple[Shard, LimitAllocator]] = field(factory=dict)
    """Each group's allocator, with the shard whose leadership it lasts for."""

    def ask(self, group: str, demand: LimitDemand) -> Deferred[LimitGrant]:
        """:raises NebulaError: (as failure) the group's allocator is unavailable."""
        if (location := self._states.locate(group)) is None:
            return fail(ShareRefused(errors.COORDINATOR_NOT_AVAILABLE))
        return self._cluster.ask_leader(location[1], allocate_queue_limits, group, self._cluster.me.node, demand)

    def allocate(self, group: str, node: NodeName, demand: LimitDemand) -> LimitGrant:
        """:raises ShareRefused: the group's allocator is not on this node."""
        shard, now = self._states.shard_of(group), self._now()
        if group not in self._allocators or self._allocators[group][0] is not shard:
            self._allocators[group] = shard, LimitAllocator(now)
        grant, outdated = self._allocators[group][1].allocate(node, demand, self._limits(group), now)
        for name in outdated:  # a node that misses this reports at its next tick
            self._calls.ask(name, request_queue_demand, group).addErrback(lambda failure: failure.trap(NebulaError))
        return grant

    def drop_unused(self) -> None:
        """Drop the allocators that have moved to other nodes, or whose groups have no limits any more."""
        for group, (shard, _allocator) in list(self._allocators.items()):
            if not (shard.alive and self._limits(group).is_limited):
                del self._allocators[group]

    def _limits(self, group: str) -> QueueRestrictions:
        return QueueRestrictions.of(self._cluster.state.group_configs.get(group, {}), 0)
