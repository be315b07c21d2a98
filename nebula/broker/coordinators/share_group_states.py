"""A group coordinator's requests to initialize and delete share states, which are sent in order for each group."""

from collections import deque
from collections.abc import Iterable, Sequence

from twisted.internet.defer import Deferred, succeed
from twisted.logger import Logger

from nebula.broker.coordinators.calls import (
    StateRow,
)
from nebula.broker.coordinators.shard import Shard
from nebula.broker.coordinators.share_states import DELETE, INITIALIZE, ShareStates
from nebula.cluster.groups.consumer import TopicIdPartition
from nebula.cluster.groups.share import NewState, ShareGroup
from nebula.cluster.shares.records import ShareKey
from nebula.wire import errors


class ShareGroupStates:
    """Initializes and deletes share partition states for one group coordinator.
    Both return an error code per partition, or 0."""

    log = Logger()

    def __init__(self, coordinator: Shard, states: ShareStates | None) -> None:
        """Without `states`, no state is stored."""
        self._coordinator = coordinator
        self._states = states
        self._queues: dict[str, deque[tuple[str, Sequence[StateRow], Deferred[list[int]]]]] = {}
        """The resets that wait for one in progress, by the group's name:
        those of a deleted group precede those of its successor."""

    def initialize(self, group: ShareGroup, rows: Sequence[NewState]) -> Deferred[list[int]]:
        """Set a group's start offset in each of these partitions, even in those that it has read before."""
        fields = [[*_key(group, row.tp), group.epoch, row.start, *row.spans] for row in rows]
        return self._reset(group.name, INITIALIZE, fields)

    def delete(self, group: ShareGroup, partitions: Iterable[TopicIdPartition]) -> Deferred[list[int]]:
        """Delete the group's states for these partitions."""
        return self._reset(group.name, DELETE, [[*_key(group, tp)] for tp in partitions])

    def _reset(self, name: str, operation: str, rows: Sequence[StateRow]) -> Deferred[list[int]]:
        if self._states is None:
            return succeed([errors.COORDINATOR_NOT_AVAILABLE] * len(rows))
        done: Deferred[list[int]] = Deferred()
        is_idle = name not in self._queues
        self._queues.setdefault(name, deque()).append((operation, rows, done))
        if is_idle:
            Deferred.fromCoroutine(self._send_in_order(self._states, name))
        return done

    async def _send_in_order(self, states: ShareStates, name: str) -> None:
        queue = self._queues[name]
        while queue:
            operation, rows, done = queue.popleft()
            try:
                codes = await states.reset(operation, rows, self._coordinator)
            except Exception:  # every reset needs a result, whatever the error
                self.log.failure("the states of a share group cannot be changed")
                codes = [errors.UNKNOWN_SERVER_ERROR] * len(rows)
            done.callback(codes)
        del self._queues[name]


def _key(group: ShareGroup, tp: TopicIdPartition) -> ShareKey:
    return ShareKey(group.name, tp.topic_id.hex(), tp.partition)
