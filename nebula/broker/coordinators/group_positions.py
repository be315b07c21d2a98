"""Visits the positions of the groups that this node coordinates, in slices.

Rules:

1. A topic's groups are those that have an offset in it, or whose members subscribe to it. In a partition without an
   offset, such a group has passed nothing.
2. A consumer group is *live* in a topic while its members subscribe to it, and for some time after a commit there.
   What it does in other topics does not count.
3. A share group is live in each partition in which it has begun.
"""

from collections.abc import Callable, Container, Sequence

from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.calls import QueueRow
from nebula.broker.coordinators.consumer_groups import AnyGroup, GroupShard
from nebula.broker.coordinators.share_states import ShareStateShard
from nebula.broker.coordinators.unstarted_partitions import needs_unstarted, unstarted_partitions
from nebula.broker.process.clock import DatedClock
from nebula.broker.process.turns import TimedPace, Turns
from nebula.cluster.groups.offsets import GroupPosition, PartitionKey
from nebula.cluster.shares.records import UNKNOWN
from nebula.records.letters import resend_group

AddPosition = Callable[[PartitionKey, GroupPosition, bool], None]
"""Takes a position, and whether its group is live."""


class LocalGroups:
    """The groups of the shards that this node leads at one moment."""

    def __init__(
        self, shards: Sequence[GroupShard], states: Sequence[ShareStateShard], cluster: ClusterView, clock: DatedClock
    ) -> None:
        self._shards, self._states, self._cluster, self._clock = shards, states, cluster, clock
        self.pace = TimedPace(Turns(clock))

    def covered(self) -> list[int]:
        """The shards that this node has led throughout, as `ConsumedResponse` numbers them."""
        states = (-1 - shard.index for shard in self._states if shard.alive)
        return sorted([*states, *(shard.index for shard in self._shards if shard.alive)])

    def _ago(self, time_ms: int) -> int:
        return self._clock.wall_ms() - self._clock.doubt_ms() - time_ms

    async def visit(self, add: AddPosition, topics: set[str], idle_ms: int, may_summarize: bool) -> list[QueueRow]:
        """Call `add` with the positions in these topics, and return those of the share groups.

        :param may_summarize: of idle groups, the smallest position in each partition suffices.
        """
        since_ms = self._ago(idle_ms)
        for shard in self._shards:
            await self._add_shard(add, shard, topics, since_ms, may_summarize)
        return [row for shard in self._states for row in await self._add_queues(add, shard, topics)]

    async def idle(self, idle_ms: int) -> list[str]:
        """The groups without a member or a commit for so long. That of a resend is left out: it says which dead letters
        must not be resent again."""
        since_ms, names = self._ago(idle_ms), []
        for group in [group for shard in self._shards for group in shard.groups.values()]:
            is_used = any(
                row.time_ms > since_ms or group.name == resend_group(tp[0]) for tp, row in group.offsets.items()
            )
            if not (is_used or group.live or group.since_ms > since_ms or group.offsets.waiting):
                names.append(group.name)
            if self.pace.spend(3 + len(group.offsets)):
                await self.pace.rest()
        return names

    async def _add_queues(self, add: AddPosition, shard: ShareStateShard, topics: Container[str]) -> list[QueueRow]:
        rows: list[QueueRow] = []
        async for key, state in self.pace.through(shard.states.items(), 3):
            topic = self._cluster.topic(None, bytes.fromhex(key.topic_id))
            if topic is not None and topic.name in topics:
                has_begun = state.start != UNKNOWN
                add((topic.name, key.partition), GroupPosition(max(0, state.start), key.group), has_begun)
                if has_begun:
                    rows.append((topic.name, key.partition, key.group, state.start, state.delivery_complete_count))
        return rows

    async def _add_shard(
        self, add: AddPosition, shard: GroupShard, topics: set[str], since_ms: int, may_summarize: bool
    ) -> None:
        """Add the positions of a shard's groups. Idle ones are visited only if their topic's summary cannot be used.
        The lists are made in one reactor turn, so a group that changes between idle and active is in one of them."""
        groups, summaries = dict(shard.active), []
        for name in topics & shard.idle.topics.keys():
            idle, topic = shard.idle.topics[name], shard.topic(name)
            if may_summarize and idle.summary is not None and topic is not None and topic.topic_id == idle.topic_id:
                summaries.append((name, topic.partitions, idle.summary))
            else:
                groups.update((each, shard.groups[each]) for each in idle.groups)
        for name, partitions, summary in summaries:
            async for index in self.pace.through(range(partitions), 2):
                add((name, index), summary.floor(index), summary.newest_ms >= since_ms)
        for group in groups.values():
            await self._add_group(add, group, topics, since_ms)

    async def _add_group(self, add: AddPosition, group: AnyGroup, topics: set[str], since_ms: int) -> None:
        """Add a group's positions. Its unstarted partitions come first, so that one whose first commit arrives
        meanwhile is counted at least once. If the group may never read them, it is not live there."""
        subscribed = group.subscribed() if group.members else frozenset[str]()
        if subscribed is None or not group.commits:  # a subscription cannot be read during a rebalance
            live = topics
        else:
            live = {*subscribed, *(tp[0] for tp, row in group.offsets.items() if row.time_ms >= since_ms)}
        beginning, may_start = GroupPosition(0, group.name), needs_unstarted(group)
        for partitions in unstarted_partitions(group, self._cluster, topics & (subscribed or set())):
            async for tp in self.pace.through(partitions if partitions and partitions[0][0] in topics else (), 4):
                add(tp, beginning, may_start and tp[0] in live)
            if self.pace.spend(5):
                await self.pace.rest()
        async for tp, row in self.pace.through(group.offsets.items(), 3):
            if tp[0] in topics and self._cluster.is_current_topic(tp[0], row):
                add(tp, GroupPosition(row.offset, group.name), tp[0] in live)
        if self.pace.spend(5 + 5 * len(group.members)):
            await self.pace.rest()
