"""Activity: which replicas were appended to, and when.

Steady groups are not ticked (`steady.py`), so periodic work starts from here:
it depends on the traffic, not on the number of partitions.
"""

from collections.abc import Callable
from itertools import takewhile

from nebula.broker.replicas.replica import Replica

RECENT_S = 10.0
"""A group has traffic if its latest append is at most this old.
Such groups elect a leader first, and wait less for a silent node."""


class Activity:
    """The latest append of each replica of a node."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._latest: dict[Replica, None] = {}
        """Replicas in the order of their latest append, oldest first."""
        self._watched: dict[Replica, float] = {}
        """Leaders whose followers may lack records or the commit, and when each was added, oldest first."""

    def appended(self, replica: Replica) -> None:
        """Record an append to a leader's or follower's log.

        Python calls this for every batch. The fast path calls it for the first batch after a refresh, and then at
        least once in `MAX_STALE_S` while batches arrive. That is less than `RECENT_S`.
        """
        now = replica.appended_at = self._clock()
        replica.note_recent_records(now)
        self._latest.pop(replica, None)
        self._latest[replica] = None
        if replica.leads:
            self._watched.setdefault(replica, now)

    def forget(self, replica: Replica) -> None:
        """Drop a replica that has stopped."""
        self._latest.pop(replica, None)
        self._watched.pop(replica, None)

    def has_traffic(self, replica: Replica) -> bool:
        """Return whether the replica was appended to within `RECENT_S`."""
        return replica.appended_at >= self._clock() - RECENT_S

    def steady_with_traffic(self, extra_s: float = 0.0) -> list[Replica]:
        """Return the steady replicas that were appended to within `RECENT_S` plus `extra_s`, latest first."""
        since = self._clock() - RECENT_S - extra_s
        recent = takewhile(lambda replica: replica.appended_at >= since, reversed(self._latest))
        return [replica for replica in recent if replica.steady]

    def expects_records(self, replica: Replica) -> bool:
        """Return whether a replica belongs on the fast path.
        Every heartbeat detaches one that is awake, so that one needs traffic."""
        return replica.steady if replica.dormant else self.has_traffic(replica)

    @property
    def watched(self) -> int:
        """The number of leaders that wait for a check of their followers."""
        return len(self._watched)

    def watch(self, replica: Replica) -> None:
        """Queue a leader for a check of its followers, unless it is queued already."""
        self._watched.setdefault(replica, self._clock())

    def take_watched(self, until: float) -> tuple[Replica, float] | None:
        """Remove and return the first leader, and when it was queued; None if that was after `until`."""
        first = next(iter(self._watched.items()), None)
        if first is None or first[1] > until:
            return None
        del self._watched[first[0]]
        return first
