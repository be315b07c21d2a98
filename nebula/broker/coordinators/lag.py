"""The consumer lag of the groups that this node coordinates, in records and in seconds.

Their partitions may be led by any node, so the leaders are queried, once for all groups and at most every ROUND_S
seconds. Lag in seconds is the age of the first unconsumed record, and 0 at the end of a partition.

Share groups commit no offsets. Their states give each partition's first unsettled record, and how many later ones are
settled.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import islice
from typing import NamedTuple

from twisted.internet.defer import Deferred, TimeoutError, succeed
from twisted.logger import Logger

from nebula.broker.control.links import Links
from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.consumer_groups import Coordinators
from nebula.broker.coordinators.share_states import ShareStates
from nebula.broker.process.clock import DatedClock, within
from nebula.broker.process.counters import Sample
from nebula.broker.process.turns import Pace, Turns, WaitList
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.replicas import Replicas
from nebula.cluster.groups.share import ShareGroup
from nebula.cluster.shares.records import UNKNOWN, ShareKey
from nebula.model import NebulaError, NodeName, Offset, TopicPartition
from nebula.records.batch import read_header
from nebula.storage import CorruptLog

ROUND_S = 10.0
"""Seconds for which a measurement is reused. Lag is usually watched over minutes."""
MAX_GROUP_PARTITIONS = 10_000
"""The maximum number of (group, partition) pairs measured per round. Further ones are omitted, which is logged once."""
ASKED = 500
"""Pairs per request to a leader, which reads a record for each."""

LagQuestion = Sequence[tuple[str, int, Offset]]
"""Rows of (topic, partition, committed offset)."""
LagResult = list[tuple[Offset, float, Offset] | None]
"""For each row: (end, seconds since the first unconsumed record was appended, start), or None if another node leads the partition."""


class PartitionLag(NamedTuple):
    """One group on one partition."""

    group: str
    topic: str
    partition: int
    committed: Offset
    end: Offset
    seconds: float
    start: Offset = 0
    """The log start offset. Deleted records can no longer be consumed, so they do not count as lag."""
    settled: int = 0
    """The number of records after `committed` that a share group has already settled."""

    @property
    def records(self) -> int:
        """Offsets between the committed one and the end; markers of transactions count, as everywhere in Kafka."""
        return max(0, self.end - max(self.committed, self.start) - self.settled)


GroupPlace = tuple[str, str, int, Offset]
"""A group, a topic, a partition, and the offset where the group is there."""


class LagWatch:
    """The newest known lag of all groups coordinated here."""

    log = Logger()

    def __init__(
        self,
        coordinators: Coordinators,
        states: ShareStates,
        cluster: ClusterView,
        replicas: Replicas,
        links: Links,
        clock: DatedClock,
    ) -> None:
        self._coordinators = coordinators
        self._states = states
        self._cluster = cluster
        self._replicas = replicas
        self._links = links
        self._clock = clock
        self._rows: list[PartitionLag] = []
        self._asked_at = float("-inf")
        self._warned = False
        self._going = False
        """Whether a measurement is in progress."""
        self._waiting = WaitList[None]()
        self.measured_at = float("-inf")
        """When the latest round was over, in the clock's seconds."""

    def rows(self) -> list[PartitionLag]:
        """Return the latest measurements. If they are stale, start a new round, whose results a later call returns."""
        now = self._clock.seconds()
        if now - self._asked_at >= ROUND_S and not self._going:
            self._asked_at, self._going = now, True
            Deferred.fromCoroutine(self._round()).addErrback(
                lambda failure: self.log.failure("the lag of consumer groups could not be measured", failure)
            ).addCallback(self._over)
        return self._rows

    def _over(self, _none: None) -> None:
        self._going, self.measured_at = False, self._clock.seconds()
        self._waiting.fire(None)

    def settled(self, seconds: float) -> Deferred[None]:
        """Fires when `rows` has fresh measurements, or after `seconds`."""
        self.rows()
        if not self._going:
            return succeed(None)
        return within(self._clock, seconds, self._waiting.add()).addErrback(
            lambda late: late.trap(TimeoutError) and None
        )

    def samples(self) -> Iterator[Sample]:
        for row in self.rows():
            labels = (row.group, row.topic, str(row.partition))
            yield "nebula_group_lag_records", labels, row.records
            yield "nebula_group_lag_seconds", labels, row.seconds

    async def _round(self) -> None:
        rows: list[PartitionLag] = []
        keys = self._shared()
        pace = Pace(Turns(self._clock))
        for leader, everywhere in (await self._by_leader(await self._starts(keys), pace)).items():
            for first in range(0, len(everywhere), ASKED):
                places = everywhere[first : first + ASKED]
                if first:
                    await pace.rest()
                try:
                    responses = await self._ask(leader, [place[1:] for place in places])
                except NebulaError:
                    break  # its partitions are leaderless: omit them rather than report zero lag
                for (group, topic, index, committed), response in zip(places, responses, strict=False):
                    if response is not None:
                        end, seconds, start = (*response, 0)[:3]  # version 0.1.0 does not say the start
                        rows.append(PartitionLag(group, topic, index, committed, int(end), float(seconds), int(start)))
        self._rows = await self._without_settled(rows, keys)

    def _shared(self) -> dict[tuple[str, str, int], ShareKey]:
        """The partitions that share groups read, by group, topic and number."""
        groups = [group for shard in self._coordinators.shards() for group in shard.groups.values()]
        places = (
            ((group.name, topic.name, number), ShareKey(group.name, topic_id.hex(), number))
            for group in groups
            if isinstance(group, ShareGroup)
            for topic_id, topic in group.begun.items()
            for number in topic.partitions
        )
        return dict(islice(places, MAX_GROUP_PARTITIONS))

    async def _starts(self, keys: Mapping[tuple[str, str, int], ShareKey]) -> list[GroupPlace]:
        """The positions of share groups in the partitions that they have begun to read."""
        states = await self._states.describe([(key, 0) for key in keys.values()], 0.0) if keys else []
        return [
            (*place, state.start)
            for place, state in zip(keys, states, strict=True)
            if state is not None and state.start != UNKNOWN
        ]

    async def _without_settled(
        self, rows: Sequence[PartitionLag], keys: Mapping[tuple[str, str, int], ShareKey]
    ) -> list[PartitionLag]:
        """Add to share groups' rows the number of settled records after the log start, which is known only now."""
        shared = [row for row in rows if row[:3] in keys]
        states = await self._states.describe([(keys[row[:3]], row.start) for row in shared], 0.0) if shared else []
        known = {
            row[:3]: row._replace(committed=state.start, settled=state.settled)
            for row, state in zip(shared, states, strict=True)
            if state is not None
        }
        return [known.get(row[:3], row) for row in rows]

    async def _by_leader(self, shared: Iterable[GroupPlace], pace: Pace) -> dict[NodeName, list[GroupPlace]]:
        """Group the positions to measure by the leader of their partition. `shared` has those of share groups."""
        found: dict[NodeName, list[GroupPlace]] = {}
        cluster, count = self._cluster, 0
        for place in shared:
            topic = cluster.topic(place[1])
            if topic is not None and place[2] < len(topic.partitions):
                leader, _ = cluster.live_leader(topic.partitions[place[2]].group)
                count += 1
                if leader is not None:
                    found.setdefault(leader, []).append(place)
        for shard in self._coordinators.shards():
            for group in list(shard.groups.values()):
                if pace.spend(1):
                    await pace.rest()
                if count >= MAX_GROUP_PARTITIONS:  # counted only: looking is what takes long
                    count += len(group.offsets)
                    continue
                async for (name, index), committed in pace.through(group.offsets.items(), 4):
                    topic = cluster.topic(name)
                    if topic is None or index >= len(topic.partitions) or not cluster.is_current_topic(name, committed):
                        continue
                    leader, _ = cluster.live_leader(topic.partitions[index].group)
                    count += 1
                    if leader is not None and count <= MAX_GROUP_PARTITIONS:
                        found.setdefault(leader, []).append((group.name, name, index, committed.offset))
        if count > MAX_GROUP_PARTITIONS and not self._warned:
            self._warned = True
            self.log.warn(
                "this node has {count} committed offsets; lag is measured for only {most} of them",
                count=count,
                most=MAX_GROUP_PARTITIONS,
            )
        return found

    async def _ask(self, leader: NodeName, asks: LagQuestion) -> LagResult:
        if leader == self._cluster.me.node:
            return self.here(asks)
        return list(await self._links.call(leader, "lags", asks))

    def here(self, asks: LagQuestion) -> LagResult:
        """Respond to another node's lag query."""
        responses: LagResult = []
        for topic, index, committed in asks[:MAX_GROUP_PARTITIONS]:
            replica = self._replicas.by_name.get(TopicPartition(topic, index))
            if replica is None or not replica.serving:
                responses.append(None)
                continue
            try:
                seconds = self._age(replica, max(committed, replica.log_start))
            except (CorruptLog, OSError) as error:
                replica.read_failed(error)
                responses.append(None)
            else:
                responses.append((replica.records_end, seconds, replica.log_start))
        return responses

    def _age(self, replica: Replica, offset: Offset) -> float:
        """Seconds since the record at `offset` was written; 0 if none is there yet. :raises CorruptLog, OSError: it cannot be read."""
        if offset < replica.local_start:  # an object's name has a timestamp, so nothing is downloaded
            newest_ms = replica.tier.newest_ms_at(offset) if replica.tier is not None else -1
            if newest_ms >= 0:
                return max(0.0, (self._clock.wall_ms() - newest_ms) / 1000)
            offset = replica.local_start
        chunks = replica.log.read_records_at(offset, 1, replica.records_end) if offset < replica.records_end else []
        return max(0.0, (self._clock.wall_ms() - read_header(chunks[0]).newest_ms) / 1000) if chunks else 0.0
