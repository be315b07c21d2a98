"""How far the consumer groups of the whole cluster have read, so that retention keeps what a group still needs.

Each coordinator knows only its own groups, and each node only some share group states. So all nodes are queried, and
retention uses only their responses. If no node responds for some partition of the internal topics, the result is
unknown, and rule 3 of `nebula.cluster.cleaning` applies. A commit made after the responses is missed: if a group
rewinds just then, the records there may be deleted.

A node may become a partition's leader while the responses are in flight. It did not ask about that partition, so the
result for it is unknown.
"""

from __future__ import annotations

from collections.abc import Container

from twisted.internet.defer import DeferredList

from nebula.broker.control.links import Links
from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.calls import ConsumedResponse, FloorRow, QueueRow, find_consumed_offsets
from nebula.broker.coordinators.consumer_groups import Coordinators, GroupShard
from nebula.broker.coordinators.unstarted_partitions import needs_unstarted, unstarted_partitions
from nebula.broker.process.clock import DatedClock, pause
from nebula.broker.process.turns import TimedPace, Turns
from nebula.broker.queues.states import ShareStates, ShareStateShard
from nebula.broker.upkeep.deleted_jobs import QueuePosition
from nebula.broker.upkeep.retention import GroupNeedsQuery
from nebula.cluster.cleaning import NeededOffsets
from nebula.cluster.groups.offsets import ROWS_AT_ONCE, Floor, Floors, consumed_floors, group_chunks
from nebula.cluster.groups.records import TOPIC
from nebula.cluster.shares.records import TOPIC as STATES
from nebula.cluster.shares.records import UNKNOWN
from nebula.model import TopicPartition


class ConsumedOffsets:
    """The merged responses of all nodes."""

    def __init__(self, partitions: int, query: GroupNeedsQuery, states: int = 0) -> None:
        """`partitions` and `states` are the partition counts of the offsets topic and the share state topic. Each
        partition must be covered.
        """
        self._missing = set(range(-states, partitions))
        self._queried = {(idle_ms, topic) for idle_ms, topics in query for topic in topics}
        self._floors: dict[tuple[int, str, int], tuple[int | None, int]] = {}
        self._queues: dict[tuple[str, int], dict[str, QueuePosition]] = {}

    def add(self, response: ConsumedResponse) -> None:
        self._missing -= set(response["covered"])
        for idle_ms, topic, partition, live, every in response["rows"]:
            key = idle_ms, topic, partition
            known_live, known_every = self._floors.get(key, (live, every))
            live_offsets = [offset for offset in (live, known_live) if offset is not None]
            self._floors[key] = min(live_offsets, default=None), min(every, known_every)
        for topic, partition, group, start, settled in response.get("queues", ()):
            self._queues.setdefault((topic, partition), {})[group] = QueuePosition(group, start, settled)

    def queues(self, tp: TopicPartition) -> list[QueuePosition]:
        """The positions of the share groups that read a partition, as far as their owners have responded."""
        return list(self._queues.get(tp, {}).values())

    def needs(self, idle_ms: int, tp: TopicPartition) -> NeededOffsets:
        """The offsets that groups still need in one partition.
        A consumer group is live if it has members or committed within `idle_ms`, and a share group always."""
        if self._missing or (idle_ms, tp.topic) not in self._queried:
            return NeededOffsets(False)
        return NeededOffsets(True, *self._floors.get((idle_ms, tp.topic, tp.partition), (None, None)))


class ConsumedRounds:
    """Queries all coordinators, and responds for this node's."""

    def __init__(
        self, coordinators: Coordinators, states: ShareStates, cluster: ClusterView, links: Links, clock: DatedClock
    ) -> None:
        self._coordinators = coordinators
        self._states = states
        self._cluster = cluster
        self._links = links
        self._clock = clock

    async def ask(self, query: GroupNeedsQuery) -> ConsumedOffsets:
        """Query all nodes for the consumed offsets of the topics in `query`."""
        groups, states = (
            len(topic.partitions) if topic is not None else 0 for topic in map(self._cluster.topic, (TOPIC, STATES))
        )
        consumed = ConsumedOffsets(groups, query, states)
        if query and groups:
            consumed.add(await self.here(query))
            calls = [self._links.peer_calls.ask(name, find_consumed_offsets, query) for name in self._links.hellos()]
            for succeeded, response in await DeferredList(calls, consumeErrors=True):
                if succeeded:
                    consumed.add(response)
        return consumed

    async def here(self, query: GroupNeedsQuery) -> ConsumedResponse:
        """This node's response to a query.
        With an outdated cluster state it would overlook the groups of newer topics."""
        if not await self._cluster.confirm_state():
            return {"covered": [], "rows": []}
        shards, states = self._coordinators.shards(), self._states.shards()
        rows: list[FloorRow] = []
        for idle_ms, topics in query:
            wanted = set(topics)
            for (topic, partition), floor in (await self._floors(idle_ms, shards)).items():
                if topic in wanted:
                    rows.append((idle_ms, topic, partition, floor.live, floor.every))
        idle_times = {topic: idle_ms for idle_ms, topics in query for topic in topics}
        queues = [row for shard in states for row in await self._queue_rows(idle_times, shard)]
        rows += [(idle_times[topic], topic, partition, start, start) for topic, partition, _group, start, _ in queues]
        covered = [
            *(-1 - shard.index for shard in states if shard.alive),
            *(shard.index for shard in shards if shard.alive),
        ]
        return {"covered": sorted(covered), "rows": rows, "queues": queues}

    async def _queue_rows(self, topics: Container[str], shard: ShareStateShard) -> list[QueueRow]:
        """The positions of share groups in these topics."""
        rows: list[QueueRow] = []
        for number, (key, state) in enumerate(list(shard.states.items()), 1):
            topic = self._cluster.topic(None, bytes.fromhex(key.topic_id))
            if topic is not None and topic.name in topics and state.start != UNKNOWN:
                rows.append((topic.name, key.partition, key.group, state.start, state.delivery_complete_count))
            if not number % ROWS_AT_ONCE:
                await pause(self._clock)
        return rows

    async def _floors(self, idle_ms: int, shards: list[GroupShard]) -> Floors:
        """Return how far the groups of these shards have read, by topic and partition. The scan spans several reactor
        turns."""
        found, since_ms = Floors(), self._clock.wall_ms() - self._clock.doubt_ms() - idle_ms
        for shard in shards:
            # This comes first, so that a partition whose first commit arrives between the scans is in one of them.
            await self._add_unstarted(shard, since_ms, found)
            for chunk in group_chunks(list(shard.groups.values())):
                consumed_floors(chunk, since_ms, self._cluster.is_current_topic, found)
                await pause(self._clock)
        return found

    async def _add_unstarted(self, shard: GroupShard, since_ms: int, floors: Floors) -> None:
        """Lower the floors of the partitions that a group of the shard has yet to start.

        A group that may never read them prevents only deletion by consumption, not by age or size.
        """
        pace = TimedPace(Turns(self._clock))
        for group in list(shard.groups.values()):
            is_live = group.live or not group.commits or any(row.time_ms >= since_ms for row in group.offsets.values())
            is_needed = is_live and needs_unstarted(group)
            for partitions in unstarted_partitions(group, self._cluster):
                async for tp in pace.through(partitions, 4):
                    others_need = floors[tp].live if tp in floors else None
                    floors[tp] = Floor(0 if is_needed else others_need, 0)
                if pace.spend(5):
                    await pace.rest()
            if pace.spend(5 + len(group.offsets)):
                await pace.rest()
