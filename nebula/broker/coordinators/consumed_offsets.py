"""How far the consumer groups of the whole cluster have read, so that retention keeps what a group still needs.

Each coordinator knows only its own groups, and each node only some share group states. So all nodes are queried, and
retention uses only their responses. If no node responds for some partition of the internal topics, the result is
unknown, and rules 3 and 4 of `nebula.cluster.cleaning` apply.

A commit made after the responses is missed: if a group rewinds just then, the records there may be deleted.

A node may become a partition's leader while the responses are in flight. It did not ask about that partition, so the
result for it is unknown.
"""

from collections.abc import Callable, Container, Iterable, Sequence

from twisted.internet.defer import DeferredList

from nebula.broker.calls.declaration import PeerCall
from nebula.broker.control.links import Links
from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.calls import (
    ConsumedResponse,
    FloorRow,
    FoundGroups,
    QueueRow,
    find_consumed_offsets,
    find_delaying_groups,
    find_idle_groups,
    find_offsets_without,
)
from nebula.broker.coordinators.consumer_groups import Coordinators
from nebula.broker.coordinators.group_positions import LocalGroups
from nebula.broker.coordinators.share_states import ShareStates
from nebula.broker.process.clock import DatedClock
from nebula.broker.upkeep.deleted_jobs import QueuePosition
from nebula.broker.upkeep.retention import Arrival, GroupNeedsQuery, latest_arrival
from nebula.cluster.cleaning import NeededOffsets
from nebula.cluster.groups.offsets import Floors, GroupPosition, PartitionKey
from nebula.cluster.groups.records import TOPIC
from nebula.cluster.shares.records import TOPIC as STATES
from nebula.levels import OLDEST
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
        for idle_ms, topic, partition, live, every in response["rows"]:
            if live is not None:
                self._floors[idle_ms].add((topic, partition), GroupPosition(live, ""), is_live=True)
            self._floors[idle_ms].add((topic, partition), GroupPosition(every, ""), is_live=False)
        for topic, partition, group, start, settled in response.get("queues", ()):
            self._queues.setdefault((topic, partition), {})[group] = QueuePosition(group, start, settled)
        for arrival in map(Arrival._make, response.get("arrivals", ())):
            self._arrivals.setdefault(arrival.group, []).append(arrival)

    def queues(self, tp: TopicPartition) -> list[QueuePosition]:
        """The positions of the share groups that read a partition, as far as their owners have responded."""
        return list(self._queues.get(tp, {}).values())

    def needs(self, idle_ms: int, tp: TopicPartition) -> NeededOffsets:
        """The offsets that groups still need in one partition."""
        if self._missing or (idle_ms, tp.topic) not in self._queried:
            return NeededOffsets(False)
        return NeededOffsets(True, self._floors[idle_ms].live.get(tp), self._floors[idle_ms].every.get(tp))

    def arrived(self, group: GroupID, age_ms: int) -> Offset:
        return latest_arrival(self._arrivals.get(group, ()), age_ms)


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

    def serve_peers(self) -> None:
        calls = self._links.peer_calls
        find_consumed_offsets.serve(calls, self.here)
        find_offsets_without.serve(calls, lambda query, without: self.here(query, frozenset(without)))
        find_delaying_groups.serve(calls, self._delaying_here)
        find_idle_groups.serve(calls, self._idle_here)

    async def ask(self, query: GroupNeedsQuery, without: Sequence[str] = ()) -> ConsumedOffsets:
        """Query all nodes for the consumed offsets of the topics in `query`. The groups in `without` do not count."""
        groups, states = self._count_shards()
        consumed = ConsumedOffsets(groups, query, states)
        if query:
            consumed.add(await self.here(query, frozenset(without)))
            call = (find_offsets_without, query, list(without)) if without else (find_consumed_offsets, query)
            for response in await self._ask_peers(*call):
                consumed.add(response)
        return consumed

    async def delaying(self, topic: str, idle_ms: int, limits: list[tuple[int, Offset, Offset]]) -> list[str] | None:
        """The result of `find_delaying_groups` for the whole cluster; None if a coordinator has not responded."""
        own = await self._delaying_here(topic, idle_ms, limits)
        return self._merge([own, *await self._ask_peers(find_delaying_groups, topic, idle_ms, limits)])

    async def idle(self, idle_ms: int) -> list[str] | None:
        """The result of `find_idle_groups` for the whole cluster; None if a coordinator has not responded."""
        return self._merge([await self._idle_here(idle_ms), *await self._ask_peers(find_idle_groups, idle_ms)])

    def _count_shards(self) -> list[int]:
        """The partition counts of the offsets topic and of the share state topic."""
        return [len(each.partitions) if each is not None else 0 for each in map(self._cluster.topic, (TOPIC, STATES))]

    async def _ask_peers[T](self, call: PeerCall[..., T], *arguments: object) -> list[T]:
        calls = self._links.peer_calls
        nodes = [name for name in self._links.hellos() if call.since <= OLDEST or calls.is_served_by(name, call)]
        responses = await DeferredList([calls.ask(name, call, *arguments) for name in nodes], consumeErrors=True)
        return [response for succeeded, response in responses if succeeded]

    def _merge(self, responses: Sequence[FoundGroups]) -> list[str] | None:
        groups, states = self._count_shards()
        if set(range(-states, groups)).difference(*(each.covered for each in responses)):
            return None
        return sorted({name for each in responses for name in each.names})

    async def here(self, query: GroupNeedsQuery, without: Container[str] = frozenset()) -> ConsumedResponse:
        """This node's response to a query."""
        if (local := await self._local_groups()) is None:
            return {"covered": [], "rows": []}
        rows, queues = list[FloorRow](), list[QueueRow]()
        for idle_ms, topics in query:
            floors = Floors()

            def add(tp: PartitionKey, position: GroupPosition, is_live: bool) -> None:
                if position.group not in without:
                    floors.add(tp, position, is_live)

            found = await local.visit(add, set(topics), idle_ms, may_summarize=not without)
            queues += (row for row in found if row[2] not in without)
            async for tp, every in local.pace.through(floors.every.items(), 2):
                rows.append((idle_ms, *tp, floors.live.get(tp), every))
        return {"covered": local.covered(), "rows": rows, "queues": queues, "arrivals": list(self._arrivals())}

    async def _delaying_here(self, topic: str, idle_ms: int, limits: list[tuple[int, Offset, Offset]]) -> FoundGroups:
        if (local := await self._local_groups()) is None:
            return FoundGroups([], [])
        ends, names = {index: (max(live, every), every) for index, live, every in limits}, set[str]()

        def add(tp: PartitionKey, position: GroupPosition, is_live: bool) -> None:
            if tp[1] in ends and position.offset < ends[tp[1]][not is_live]:
                names.add(position.group)

        await local.visit(add, {topic}, idle_ms, may_summarize=False)
        return FoundGroups(local.covered(), sorted(names))

    async def _idle_here(self, idle_ms: int) -> FoundGroups:
        if (local := await self._local_groups()) is None:
            return FoundGroups([], [])
        names = await local.idle(idle_ms)
        return FoundGroups(local.covered(), names)

    async def _local_groups(self) -> LocalGroups | None:
        """None with an outdated cluster state, with which this node would overlook the groups of newer topics."""
        if not await self._cluster.confirm_state():
            return None
        return LocalGroups(self._coordinators.shards(), self._states.shards(), self._cluster, self._clock)
