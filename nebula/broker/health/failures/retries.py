"""WaitingRetries: counts the waiting retries of the groups that this node coordinates."""

from collections import Counter

from twisted.internet.defer import TimeoutError

from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.consumer_groups import Coordinators
from nebula.broker.coordinators.lag import LagWatch
from nebula.broker.health.failures.calls import CALL_S, count_committed_retries
from nebula.broker.health.failures.measurement import MAX_WAIT_S, Measurement
from nebula.broker.process.clock import with_timeout
from nebula.broker.process.turns import Pace, TimedPace, Turns
from nebula.broker.schedules.calls import count_retry_errors, get_schedule_status
from nebula.broker.schedules.types import RetryCount
from nebula.cluster.groups import GroupError
from nebula.cluster.groups.offsets import OffsetsOwner
from nebula.cluster.groups.share import ShareGroup
from nebula.model import NebulaError, NotLeading
from nebula.records.committed_retries import count_retries
from nebula.records.retries import retry_topic


class WaitingRetries:
    """The waiting retries of each group. `counts` is updated whenever `measurement` runs."""

    def __init__(self, cluster: ClusterView, groups: Coordinators, lag: LagWatch, turns: Turns) -> None:
        self._cluster, self._groups, self._lag, self._turns = cluster, groups, lag, turns
        self.counts: dict[str, int | None] = {}
        """The waiting retries of each group; None if its retry topic is unavailable.

        Delayed jobs are taken from the last lag measurement.
        """
        self.measurement = Measurement(turns.clock, self._step)

    async def scheduled(self, group: str) -> int | None:
        """The pending schedules of a group's retry topic; None if they are unknown. Works on any node."""
        topic = self._cluster.state.topics.schedules_of(retry_topic(group))
        if topic is None:
            return 0
        response = self._cluster.ask_leader(topic.partitions[0].group, get_schedule_status, topic.name, 0)
        try:
            return (await with_timeout(self._turns.clock, CALL_S, response))["pending"]
        except NebulaError, TimeoutError:
            return None

    async def errors(self, group: str) -> list[RetryCount]:
        """A queue's stored retries by topic and error; empty if they are unknown. Works on any node."""
        topics = self._cluster.state.topics
        topic = topics.retries_of(group) and topics.schedules_of(retry_topic(group))
        if topic is None:
            return []
        response = self._cluster.ask_leader(topic.partitions[0].group, count_retry_errors, topic.name)
        try:
            return await with_timeout(self._turns.clock, CALL_S, response)
        except NebulaError, TimeoutError:
            return []

    async def committed(self, group: str) -> int | None:
        """The retries that a consumer group has committed; None if they are unknown. Works on any node."""
        if (location := self._groups.locate(group)) is None:
            return 0
        response = self._cluster.ask_leader(location[1], count_committed_retries, group)
        try:
            return await with_timeout(self._turns.clock, CALL_S, response)
        except NebulaError, TimeoutError:
            return None

    async def committed_here(self, name: str) -> int:
        """Handle the peer call "committed_retries"."""
        try:
            group = self._groups.shard_of(name).groups.get(name)
        except GroupError as refused:
            raise NotLeading(f"the group {name} is not loaded here") from refused
        return 0 if group is None else await self._count_committed(group, TimedPace(self._turns))

    async def _count_committed(self, group: OffsetsOwner, pace: Pace) -> int:
        count = 0
        async for (topic, _partition), row in pace.through(group.offsets.items(), 1):
            if row.metadata and self._cluster.is_current_topic(topic, row):
                count += count_retries(row.offset, row.metadata)
        return count

    async def _step(self) -> bool:
        pace = TimedPace(self._turns)
        delayed: Counter[str] = Counter()
        counts: dict[str, int | None] = {}
        await self._lag.settled(MAX_WAIT_S / 2)
        async for row in pace.through(self._lag.rows(), 1):
            delayed[row.group] += row.delayed
        for shard in self._groups.shards():
            async for group in pace.through(shard.watched(), 5):
                name = group.name
                if isinstance(group, ShareGroup):
                    scheduled = await self.scheduled(name)
                    counts[name] = None if scheduled is None else scheduled + delayed[name]
                elif committed := await self._count_committed(group, pace):
                    counts[name] = committed
        self.counts = counts
        return False
