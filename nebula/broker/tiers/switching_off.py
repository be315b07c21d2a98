"""Switching tiered storage off: the log start moves past the records that are only in the bucket.
That needs no bucket.

If the topic is then compacted, all its objects are deleted without a grace period (tier rule 11). Tiered storage can be
enabled again about an hour later.
"""

from itertools import islice

from twisted.internet.defer import Deferred

from nebula.broker.control.view import ClusterView
from nebula.broker.replicas.replica import Replica
from nebula.cluster.configs import is_tiered
from nebula.cluster.state import ClusterState
from nebula.cluster.tiering import TierConfig
from nebula.model import NebulaError, Offset

CHECKED_PER_TICK = 100


def _cold_end(replica: Replica) -> Offset:
    """The offset before which this replica or a follower may have deleted its files."""
    return max(replica.log.start().offset, replica.local_goal)


def must_discard(replica: Replica, state: ClusterState) -> bool:
    """Whether a leader has records that are only in the bucket, although its topic no longer keeps such records."""
    tp = state.topics.by_group.get(replica.group)
    if tp is None or not replica.serving or _cold_end(replica) <= replica.log_start:
        return False
    topic = state.topics.topics[tp[0]]
    has_objects = topic.topic_id in state.tiered and topic.topic_id not in state.tier_purges
    return TierConfig.of(topic.configs).discards or not (has_objects or is_tiered(topic.configs))


async def discard_cold_records(replica: Replica, view: ClusterView) -> bool:
    """Move the log start, if `must_discard` holds in the controller's latest state too. Return whether it did."""
    if not await view.confirm_state() or replica.stopped or not must_discard(replica, view.state):
        return False
    await replica.delete_records(_cold_end(replica))
    return True


class OtherLeaders:
    """The leaders with records in the bucket that have no `TieredPartition`:
    the node has no bucket, or their objects are outdated."""

    def __init__(self, view: ClusterView) -> None:
        self._view = view
        self._replicas: dict[Replica, None] = {}
        self._discarding: set[Replica] = set()

    def add(self, replica: Replica) -> None:
        if replica.has_cold_records or replica.local_goal:
            self._replicas[replica] = None

    def remove(self, replica: Replica) -> None:
        self._replicas.pop(replica, None)

    def tick(self) -> None:
        for replica in list(islice(self._replicas, CHECKED_PER_TICK)):
            self._replicas[replica] = self._replicas.pop(replica, None)
            if replica not in self._discarding and must_discard(replica, self._view.state):
                self._discarding.add(replica)
                Deferred.fromCoroutine(self._discard(replica))

    async def _discard(self, replica: Replica) -> None:
        try:
            await discard_cold_records(replica, self._view)
        except NebulaError:
            pass  # the next tick tries again
        finally:
            self._discarding.discard(replica)
