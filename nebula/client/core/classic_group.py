"""A member of a group with the classic protocol: the members agree among themselves who reads what, and join again whenever one comes or
goes."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from nebula.client.core.cluster import Cluster
from nebula.client.core.commits import Coordinator
from nebula.client.core.group import GroupConsumer, is_lost
from nebula.client.core.membership import GroupMembership
from nebula.client.core.starts import Start
from nebula.errors.client import CancelledByCaller, ClientError, RebalanceInProgress
from nebula.model import TopicPartition

DEFAULT_ASSIGNORS = ("range", "cooperative-sticky")
"""Java's default, so that members of both can share a group."""
RECOUNT = 30.0
"""How often the group's leader checks whether its topics have new partitions, in seconds."""
RECOUNT_MISSING = 2.0
"""How often the leader checks while one of the topics does not exist yet, in seconds."""


class ClassicGroupConsumer(GroupConsumer):
    """It takes part in each rebalance with JoinGroup and SyncGroup."""

    membership: GroupMembership

    def __init__(
        self, cluster: Cluster, name: str, group: str, topics: Sequence[str], *,
        assignors: Sequence[str] = DEFAULT_ASSIGNORS, instance: str | None = None, **given: Any,
    ) -> None:  # fmt: skip
        coordinator = Coordinator(cluster, group, name)
        membership = GroupMembership(cluster, coordinator, topics, assignors, instance)
        self._counts: dict[str, int] | None = None
        """How many partitions each topic has, if this member leads the group."""
        self._count_at = 0.0
        super().__init__(cluster, name, coordinator, membership, **given)

    def _interval(self) -> float:
        """Seconds between heartbeats."""
        return min(self._cluster.settings.heartbeat_interval, self._cluster.settings.session_timeout / 3)

    async def _live(self) -> None:
        while self.closed is None and not self._cluster.closed:
            try:
                if self._idle_too_long():
                    await self._give_up_slow()
                while not self._stable:
                    await self._rebalance()
                    self._answers()
                await self._loop.sleep(self._interval())
                if self._stable:
                    await self._beat()
            except CancelledByCaller:
                raise
            except ClientError as failed:
                if self.closed is not None or self._cluster.closed:
                    return
                await self._trouble(failed)

    async def _trouble(self, failed: ClientError) -> None:
        if isinstance(failed, RebalanceInProgress) and not is_lost(failed):
            self._stable = False  # the next turn takes part in it
        else:
            await super()._trouble(failed)

    async def _beat(self) -> None:
        await self.membership.heartbeat()
        now = self._beat_at = self._loop.now
        self._answers()
        await self._commit_when_due()
        if self._counts is not None and now >= self._count_at:
            await self._recount(self._counts)

    async def _recount(self, before: dict[str, int]) -> None:
        counts = await self.membership.count(set(self.membership.topics))
        self._count_at = self._loop.now + (RECOUNT if len(counts) == len(self.membership.topics) else RECOUNT_MISSING)
        # A node that lags may not know a topic yet, so only a higher number counts.
        if any(count > before.get(topic, 0) for topic, count in counts.items()):
            self._stable = False

    async def _rebalance(self) -> None:
        eager = not self.membership.cooperative
        await self._hand_over(list(self.positions.values()))
        owned = list(self.positions)
        if eager:
            self._take_over([], {})
        joined = await self.membership.join(owned)
        self.rebalances += 1
        if joined.counts is not None:
            self._counts = {topic: joined.counts[topic] for topic in self.membership.topics if topic in joined.counts}
        else:
            self._counts = None
        self._count_at = self._loop.now + RECOUNT_MISSING
        self._beat_at = self._loop.now
        mine = set(joined.assignment)
        fresh = [place for place in joined.assignment if place not in self.positions]
        starts = await self._starts_meanwhile(fresh) if fresh else {}
        lost = [place for place in self.positions if place not in mine]
        self._take_over(joined.assignment, starts)
        # Partitions that a cooperative member gave up are assigned in one more rebalance.
        self._stable = eager or not lost
        self._tell(fresh, [place for place in owned if place not in mine])

    async def _starts_meanwhile(self, places: Sequence[TopicPartition]) -> dict[TopicPartition, Start]:
        """`_starts`, while heartbeats go on: a transaction of another member may hold the offsets back for longer than a session.

        :raises ClientError: they cannot be read; or the group wants another rebalance, or has removed this member.
        """
        asked = self._loop.spawn(self._starts(places))
        try:
            while not asked.done:
                rest = self._loop.sleep(self._interval())
                asked.then(lambda _asked, rest=rest: rest.resolve(None))  # type: ignore[misc]
                await rest
                if not asked.done:
                    await self._beat_while_waiting()
            return asked.value()
        finally:
            asked.cancel()

    async def _beat_while_waiting(self) -> None:
        try:
            await self.membership.heartbeat()
            self._beat_at = self._loop.now
        except ClientError as failed:
            if is_lost(failed) or not failed.retriable or isinstance(failed, RebalanceInProgress):
                raise
