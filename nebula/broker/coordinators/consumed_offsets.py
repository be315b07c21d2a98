"""How far the consumer groups of the whole cluster have read, so that retention keeps what a group still needs.

Each coordinator knows only its own groups, and each node only some share group states. So all nodes are queried, and
retention uses only their responses. If no node responds for some partition of the internal topics, the result is
unknown, and rules 3 and 4 of `nebula.cluster.cleaning` apply.

A commit made after the responses is missed: if a group rewinds just then, the records there may be deleted.

A node may become a partition's leader while the responses are in flight. It did not ask about that partition, so the
result for it is unknown.
"""

from collections.abc import Callable, Container, Iterable

from twisted.internet.defer import DeferredList

from nebula.broker.control.links import Links
from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.calls import ConsumedResponse, FloorRow, QueueRow, find_consumed_offsets
from nebula.broker.coordinators.consumer_groups import AnyGroup, Coordinators, GroupShard
from nebula.broker.coordinators.share_states import ShareStates, ShareStateShard
from nebula.broker.coordinators.unstarted_partitions import needs_unstarted, unstarted_partitions
from nebula.broker.process.clock import DatedClock
from nebula.broker.process.turns import Pace, TimedPace, Turns
from nebula.broker.upkeep.deleted_jobs import QueuePosition
from nebula.broker.upkeep.retention import Arrival, GroupNeedsQuery
from nebula.cluster.cleaning import NeededOffsets
from nebula.cluster.groups.offsets import Floors, Holder
from nebula.cluster.groups.records import TOPIC
from nebula.cluster.shares.records import TOPIC as STATES
from nebula.cluster.shares.records import UNKNOWN
from nebula.model import GroupID, Offset, TopicPartition


class ConsumedOffsets:
    """The merged responses of all nodes."""

    def __init__(self, partitions: int, query: GroupNeedsQuery, states: int = 0) -> None:
        """`partitions` and `states` are the partition counts of the offsets topic and the share state topic. Each
        partition must be covered.
        """
        self._missing = set(range(-states, partitions))
        self._queried = {(idle_ms, topic) for idle_ms, topics in query for topic in topics}
        self._floors = {idle_ms: Floors() for idle_ms, _topics in query}
        self._queues: dict[tuple[str, int], dict[str, QueuePosition]] = {}
        self._arrivals: dict[GroupID, list[Arrival]] = {}

    def add(self, response: ConsumedResponse) -> None:
        self._missing -= set(response["covered"])
        holders = response.get("holders") or [("", "")] * len(response["rows"])
        for (idle_ms, topic, partition, live, every), names in zip(response["rows"], holders, strict=True):
            if live is not None:
                self._floors[idle_ms].add((topic, partition), Holder(live, names[0]), is_live=True)
            self._floors[idle_ms].add((topic, partition), Holder(every, names[1]), is_live=False)
        for topic, partition, group, start, settled in response.get("queues", ()):
            self._queues.setdefault((topic, partition), {})[group] = QueuePosition(group, start, settled)
        for arrival in map(Arrival._make, response.get("arrivals", ())):
            self._arrivals.setdefault(arrival.group, []).append(arrival)

    def queues(self, tp: TopicPartition) -> list[QueuePosition]:
        """The positions of the share groups that read a partition, as far as their owners have responded."""
        return list(self._queues.get(tp, {}).values())

    def needs(self, idle_ms: int, tp: TopicPartition) -> NeededOffsets:
        """The offsets that groups still need in one partition.
        A consumer group is live if it has members or committed within `idle_ms`, and a share group always."""
        if self._missing or (idle_ms, tp.topic) not in self._queried:
            return NeededOffsets(False)
        live, every = self._floors[idle_ms].live.get(tp), self._floors[idle_ms].every.get(tp)
        return NeededOffsets(True, live.offset if live else None, every.offset if every else None)

    def slowest(self, idle_ms: int, tp: TopicPartition, is_live: bool) -> str:
        """The group that has the offset `live` or `every` of `needs`; empty if its name is unknown."""
        floors = self._floors[idle_ms]
        return (floors.live if is_live else floors.every).get(tp, Holder(0, "")).group

    def arrived(self, group: GroupID, age_ms: int) -> Offset:
        """The offset before which some replica of a partition has had the records for longer than `age_ms`."""
        return max((each.offset for each in self._arrivals.get(group, ()) if each.age_ms >= age_ms), default=0)


class ConsumedRounds:
    """Queries all coordinators, and responds for this node's."""

    def __init__(
        self,
        coordinators: Coordinators,
        states: ShareStates,
        cluster: ClusterView,
        links: Links,
        clock: DatedClock,
        arrivals: Callable[[], Iterable[Arrival]] = tuple,
    ) -> None:
        self._arrivals = arrivals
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
        if query:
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
        pace = TimedPace(Turns(self._clock))
        rows, holders, queues = list[FloorRow](), list[tuple[str, str]](), list[QueueRow]()
        for idle_ms, topics in query:
            floors, wanted = Floors(), set(topics)
            since_ms = self._clock.wall_ms() - self._clock.doubt_ms() - idle_ms
            for shard in shards:
                await self._add_shard(floors, shard, wanted, since_ms, pace)
            for state_shard in states:
                queues += await self._add_queues(floors, state_shard, wanted, pace)
            async for tp, every in pace.through(floors.every.items(), 2):
                live = floors.live.get(tp)
                rows.append((idle_ms, *tp, live.offset if live else None, every.offset))
                holders.append((live.group if live else "", every.group))
        covered = [
            *(-1 - shard.index for shard in states if shard.alive),
            *(shard.index for shard in shards if shard.alive),
        ]
        arrivals = list(self._arrivals())
        return {"covered": sorted(covered), "rows": rows, "holders": holders, "queues": queues, "arrivals": arrivals}

    async def _add_queues(
        self, floors: Floors, shard: ShareStateShard, topics: Container[str], pace: Pace
    ) -> list[QueueRow]:
        """Add the positions of share groups in these topics, and return them."""
        rows: list[QueueRow] = []
        async for key, state in pace.through(shard.states.items(), 3):
            topic = self._cluster.topic(None, bytes.fromhex(key.topic_id))
            if topic is not None and topic.name in topics:
                has_begun = state.start != UNKNOWN
                floors.add((topic.name, key.partition), Holder(max(0, state.start), key.group), has_begun)
                if has_begun:
                    rows.append((topic.name, key.partition, key.group, state.start, state.delivery_complete_count))
        return rows

    async def _add_shard(self, floors: Floors, shard: GroupShard, topics: set[str], since_ms: int, pace: Pace) -> None:
        """Add the positions of a shard's groups. Idle ones are visited only if their topic's summary is outdated.
        The lists are made in one reactor turn, so a group that changes between idle and active is in one of them."""
        groups, summaries = dict(shard.active), []
        for name in topics & shard.idle.topics.keys():
            idle, topic = shard.idle.topics[name], shard.topic(name)
            if idle.summary is not None and topic is not None and topic.topic_id == idle.topic_id:
                summaries.append((name, topic.partitions, idle.summary))
            else:
                groups.update((each, shard.groups[each]) for each in idle.groups)
        for name, partitions, summary in summaries:
            async for index in pace.through(range(partitions), 2):
                floors.add((name, index), summary.floor(index), summary.newest_ms >= since_ms)
        for group in groups.values():
            await self._add_group(floors, group, topics, since_ms, pace)

    async def _add_group(self, floors: Floors, group: AnyGroup, topics: set[str], since_ms: int, pace: Pace) -> None:
        """Add a group's positions. It is live if it has members, or a commit at or after `since_ms`.

        A partition in which it has no position counts from its beginning. If the group may never read it, that does not
        hold back a limit that somebody has set. Those partitions come first, so that one whose first commit arrives
        meanwhile is counted at least once.
        """
        is_live = group.live or not group.commits or any(row.time_ms >= since_ms for row in group.offsets.values())
        beginning, is_needed = Holder(0, group.name), is_live and needs_unstarted(group)
        subscribed = topics & (group.subscribed() or set()) if group.members else ()
        for partitions in unstarted_partitions(group, self._cluster, subscribed):
            async for tp in pace.through(partitions if partitions and partitions[0][0] in topics else (), 4):
                floors.add(tp, beginning, is_needed)
            if pace.spend(5):
                await pace.rest()
        async for tp, row in pace.through(group.offsets.items(), 3):
            if tp[0] in topics and self._cluster.is_current_topic(tp[0], row):
                floors.add(tp, Holder(row.offset, group.name), is_live)
        if pace.spend(5 + 5 * len(group.members)):
            await pace.rest()
