"""The consumer lag of the groups that this node coordinates, in records and in seconds.

Their partitions may be led by any node, so the leaders are queried, once for all groups and at most every ROUND_S
seconds. One group can also be measured on request. Lag in seconds is the age of the first unconsumed record, and 0 at
the end of a partition.

Share groups commit no offsets. Their states give each partition's first unsettled record, and how many later ones are
settled. A job that was released with a delay is not late, so their lag in seconds is that of the first job that is due.

A consumer group's offset is stalled while the group has members, records wait behind the offset, and it does not move.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import cache
from itertools import islice
from typing import NamedTuple

from twisted.internet.defer import Deferred, TimeoutError, succeed
from twisted.logger import Logger

from nebula.broker.control.links import Links
from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.calls import LagQuestion, LagResult, measure_lags
from nebula.broker.coordinators.consumer_groups import AnyGroup, Coordinators
from nebula.broker.coordinators.share_states import ShareStates
from nebula.broker.coordinators.unstarted_partitions import needs_unstarted, unstarted_partitions
from nebula.broker.process.clock import DatedClock, with_timeout
from nebula.broker.process.counters import Sample
from nebula.broker.process.turns import Pace, TimedPace, Turns, WaitList, pause_for_own_turn
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.replicas import Replicas
from nebula.cluster.group_configs import in_effect, share_settings
from nebula.cluster.groups.share import ShareGroup
from nebula.cluster.shares import SharePartition
from nebula.cluster.shares.partition import ShareRefused
from nebula.cluster.shares.records import UNKNOWN, ShareKey, ShareState
from nebula.levels import SHARE_SPANS
from nebula.model import Buffer, InvalidBatch, NebulaError, NodeName, Offset, TopicPartition
from nebula.records.batch import LOG_APPEND_TIME, Header, read_header
from nebula.records.letters import resend_group
from nebula.records.record import read_records
from nebula.storage import CorruptLog

ROUND_S = 10.0
"""Seconds for which a measurement is reused. Lag is usually watched over minutes."""
MAX_GROUP_PARTITIONS = 10_000
"""The maximum number of (group, partition) pairs measured per round. Further ones are omitted, which is logged once."""
ASKED = 500
"""Pairs per request to a leader, which reads a record for each."""
SLICE_S, PAIRS_PER_STEP = 0.001, 2
"""Seconds for which a leader measures in one reactor turn, and the pairs after which it checks that."""
MAX_SLICED_S = 3.0
"""Seconds after which a busy leader measures the rest at once, so that the request does not time out."""

MAX_PARSED_RECORDS, MAX_PARSED_BYTES = 5_000, 4 << 20
"""The records that one step may parse to find timestamps within batches,
and the size of such a batch when it is decompressed."""
MAX_MARKERS = 16
"""Transaction markers and batches without records that are skipped on the way to the next record."""

NO_COMMIT = 1 << 62
"""The offset that stands for a missing commit.
It is beyond every log, so the leader reports its end and reads nothing."""
UNSTARTED = -1
"""The offset of a group in one of its `unstarted_partitions`. It is before every log, so all records count as lag."""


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
    stalled_s: float = 0.0
    """How long a consumer group's offset has been stalled."""
    delayed: int = 0
    """A share group's jobs that were released with a delay that is not over."""
    lock_limit: int = 0
    """The group's share.partition.max.record.locks, if delayed jobs have filled it so that due ones are not
    delivered; otherwise 0."""

    @property
    def records(self) -> int:
        """Offsets between the committed one and the end; markers of transactions count, as everywhere in Kafka."""
        return max(0, self.end - max(self.committed, self.start) - self.settled)


GroupPosition = tuple[str, str, int, Offset]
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
        self._stalls: dict[GroupPosition, int] = {}
        """Since when each offset that was stalled in the latest round has been so, in milliseconds since 1970."""
        self.measured_ms = 0
        """The time of the latest round, in milliseconds since 1970."""
        self._timestamps: dict[tuple[Offset, int], int] = {}
        """The timestamps that were found within batches, by offset and by the batch's checksum."""
        self._first_seen_ms: dict[tuple[str, int, Offset], int] = {}
        """When each position without a known timestamp was first measured."""
        self._parsed = 0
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
        return with_timeout(self._clock, seconds, self._waiting.add()).addErrback(
            lambda late: late.trap(TimeoutError) and None
        )

    def samples(self) -> Iterator[Sample]:
        for row in self.rows():
            labels = (row.group, row.topic, str(row.partition))
            yield "nebula_group_lag_records", labels, row.records
            if row.group != resend_group(row.topic):  # dead letters have an alert of their own
                yield "nebula_group_lag_seconds", labels, row.seconds
            yield "nebula_group_stalled_seconds", labels, row.stalled_s
            if row.stalled_s:
                yield "nebula_group_stalled_offset", labels, max(row.committed, row.start)

    async def of_group(self, group: AnyGroup, assigned: Iterable[tuple[str, int]]) -> list[PartitionLag] | None:
        """Measure one group now, without its stalls; None unless all its partitions could be measured.

        :param assigned: the partitions that a consumer group's members read.
            Those of a topic without any commit get rows with NO_COMMIT.
        """
        pace, keys = TimedPace(Turns(self._clock)), self._shared([group])
        offsets = dict.fromkeys(assigned, NO_COMMIT) | dict.fromkeys(await self._unstarted(group, pace), UNSTARTED)
        async for partition, commit in pace.through(list(group.offsets.items()), 2):
            if commit.offset >= 0 and self._cluster.is_current_topic(partition[0], commit):
                offsets[partition] = commit.offset
        try:
            starts = await self._starts(keys, strict=True)
        except ShareRefused:
            return None
        wanted = [*starts, *((group.name, *each, offset) for each, offset in offsets.items())]
        rows = await self._measure(self._group_by_leader(wanted), pace)
        is_complete = len(rows) == len(wanted) < MAX_GROUP_PARTITIONS
        return await self._with_states(rows, keys, pace) if is_complete else None

    def partition_count(self, name: str) -> int:
        """The number of a topic's partitions; 0 if it does not exist."""
        topic = self._cluster.topic(name)
        return 0 if topic is None else len(topic.partitions)

    async def _unstarted(self, group: AnyGroup, pace: Pace) -> list[tuple[str, int]]:
        """The partitions without an offset whose records count as the group's lag."""
        found: list[tuple[str, int]] = []
        for partitions in unstarted_partitions(group, self._cluster) if needs_unstarted(group) else ():
            found += partitions
            if pace.spend(5 + len(partitions)):
                await pace.rest()
        return found

    async def _round(self) -> None:
        keys = self._shared([group for shard in self._coordinators.shards() for group in shard.groups.values()])
        pace = TimedPace(Turns(self._clock))
        rows = await self._measure(await self._by_leader(await self._starts(keys), pace), pace)
        rows = await self._with_states(rows, keys, pace)
        self._rows = await self._with_stalls(rows, pace)

    async def _measure(self, by_leader: Mapping[NodeName, list[GroupPosition]], pace: Pace) -> list[PartitionLag]:
        rows: list[PartitionLag] = []
        for leader, everywhere in by_leader.items():
            for first in range(0, len(everywhere), ASKED):
                partitions = everywhere[first : first + ASKED]
                if first:
                    await pace.rest()
                try:
                    responses = await self._ask(leader, [key[1:] for key in partitions])
                except NebulaError:
                    break  # its partitions are leaderless: omit them rather than report zero lag
                for (group, topic, index, committed), response in zip(partitions, responses, strict=False):
                    if response is not None:
                        end, seconds, start = (*response, 0)[:3]  # version 0.1.0 does not say the start
                        rows.append(PartitionLag(group, topic, index, committed, int(end), float(seconds), int(start)))
        return rows

    async def _with_stalls(self, rows: Sequence[PartitionLag], pace: Pace) -> list[PartitionLag]:
        """Add how long each offset has been stalled.

        Rounds run only on demand. So a stall that is new began with the last event that rules it out:
        the previous round, the commit, the waiting record's timestamp, or the group's last change of state.
        """
        groups = {name: group for shard in self._coordinators.shards() for name, group in shard.groups.items()}
        subscribed = cache(lambda name: groups[name].subscribed())
        now_ms, stalls, found = self._clock.wall_ms(), dict[GroupPosition, int](), []
        async for row in pace.through(rows, 2):
            group, key = groups.get(row.group), row[:4]
            commit = group.offsets.get(row[1:3]) if row.seconds and group is not None and group.members else None
            if group is not None and commit is not None and row.topic in (subscribed(row.group) or (row.topic,)):
                begun_ms = max(self.measured_ms, commit.time_ms, now_ms - round(row.seconds * 1000), group.since_ms)
                stalls[key] = self._stalls.get(key, begun_ms)
                row = row._replace(stalled_s=max(0, now_ms - stalls[key]) / 1000)
            found.append(row)
        self._stalls, self.measured_ms = stalls, now_ms
        return found

    def _shared(self, groups: Iterable[AnyGroup]) -> dict[tuple[str, str, int], ShareKey]:
        """The partitions that the share groups among `groups` read, by group, topic and number."""
        partitions = (
            ((group.name, topic.name, number), ShareKey(group.name, topic_id.hex(), number))
            for group in groups
            if isinstance(group, ShareGroup)
            for topic_id, topic in group.initialized.items()
            for number in topic.partitions
        )
        return dict(islice(partitions, MAX_GROUP_PARTITIONS))

    async def _starts(self, keys: Mapping[tuple[str, str, int], ShareKey], strict: bool = False) -> list[GroupPosition]:
        """The positions of share groups in the partitions that they have begun to read.
        `strict` is that of `ShareStates.describe`."""
        states = await self._states.describe([(key, 0) for key in keys.values()], 0.0, strict=strict) if keys else []
        return [
            (*partition, state.start)
            for partition, state in zip(keys, states, strict=True)
            if state is not None and state.start != UNKNOWN
        ]

    async def _with_states(
        self, rows: Sequence[PartitionLag], keys: Mapping[tuple[str, str, int], ShareKey], pace: Pace
    ) -> list[PartitionLag]:
        """Add to share groups' rows their settled and delayed records after the log start, which is known only now."""
        if not keys:
            return list(rows)
        shared = [row for row in rows if row[:3] in keys]
        asked = [(keys[row[:3]], row.start) for row in shared]
        states = await self._states.describe(asked, 0.0, self._cluster.finalized(SHARE_SPANS)) if shared else []
        known: dict[tuple[str, str, int], PartitionLag] = {}
        later: dict[NodeName, list[GroupPosition]] = {}
        for row, state in zip(shared, states, strict=True):
            if state is None:
                continue
            if pace.spend(len(state.spans)):
                await pace.rest()
            known[row[:3]], due = self._with_jobs(
                row._replace(committed=state.start, settled=state.delivery_complete_count), state
            )
            if due is not None and (leader := self._leader(row.topic, row.partition)) is not None:
                later.setdefault(leader, []).append((*row[:3], due))
        for row in await self._measure(later, pace):
            known[row[:3]] = known[row[:3]]._replace(seconds=row.seconds)
        return [known.get(row[:3], row) for row in rows]

    def _with_jobs(self, row: PartitionLag, state: ShareState) -> tuple[PartitionLag, Offset | None]:
        """Add a share partition's delayed jobs to its row.
        If it has any, also return the offset of the first job that is due."""
        now_ms = self._clock.wall_ms()
        if not any(due_ms > now_ms for *_span, due_ms in state.spans):
            return row, None
        jobs = SharePartition(state.start, state.spans, None, self._clock.seconds(), now_ms)
        jobs.trim(row.start)
        configs = self._cluster.state
        settings = share_settings(in_effect(configs.group_configs.get(row.group, {}), configs.cluster_configs))
        acquired = sum(span.size for span in jobs.spans if not span.delivery_count and not span.state.is_terminal)
        is_full = (
            jobs.in_flight_count >= settings.max_record_locks + min(acquired, settings.extra_worker_locks)
            and row.end > jobs.end
        )
        delayed = sum(span.size for span in jobs.spans if span.delayed)
        due = next((span.first for span in jobs.spans if not span.delayed and not span.state.is_terminal), jobs.end)
        return row._replace(delayed=delayed, lock_limit=settings.max_record_locks if is_full else 0), due

    def _leader(self, name: str, index: int) -> NodeName | None:
        topic = self._cluster.topic(name)
        if topic is None or index >= len(topic.partitions):
            return None
        return self._cluster.live_leader(topic.partitions[index].group)[0]

    def _group_by_leader(self, positions: Iterable[GroupPosition]) -> dict[NodeName, list[GroupPosition]]:
        """Group positions by the leader of their partition, omitting those without a leader."""
        found: dict[NodeName, list[GroupPosition]] = {}
        for position in positions:
            if (leader := self._leader(*position[1:3])) is not None:
                found.setdefault(leader, []).append(position)
        return found

    async def _by_leader(self, shared: Sequence[GroupPosition], pace: Pace) -> dict[NodeName, list[GroupPosition]]:
        """Return the positions of all groups, by the leader of their partition. `shared` has those of share groups."""
        cluster, count, found = self._cluster, len(shared), self._group_by_leader(shared)
        for shard in self._coordinators.shards():
            for group in list(shard.groups.values()):
                if pace.spend(1):
                    await pace.rest()
                if count >= MAX_GROUP_PARTITIONS:  # counted only: looking is what takes long
                    count += len(group.offsets)
                    continue
                async for (name, index), committed in pace.through(group.offsets.items(), 8):
                    topic = cluster.topic(name)
                    if topic is None or index >= len(topic.partitions) or not cluster.is_current_topic(name, committed):
                        continue
                    leader, _ = cluster.live_leader(topic.partitions[index].group)
                    count += 1
                    if leader is not None and count <= MAX_GROUP_PARTITIONS:
                        found.setdefault(leader, []).append((group.name, name, index, committed.offset))
                async for tp in pace.through(await self._unstarted(group, pace), 8):
                    count += 1
                    if count <= MAX_GROUP_PARTITIONS and (leader := self._leader(*tp)) is not None:
                        found.setdefault(leader, []).append((group.name, *tp, UNSTARTED))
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
            return await self.measure_in_slices(asks)
        return await self._links.peer_calls.ask(leader, measure_lags, asks)

    async def measure_in_slices(self, asks: LagQuestion) -> LagResult:
        """Respond to a coordinator's lag query, over several reactor turns if it takes long."""
        responses: LagResult = []
        asks, began = asks[:MAX_GROUP_PARTITIONS], self._clock.seconds()
        slice_began = began
        while (first := len(responses)) < len(asks):
            if self._clock.seconds() - slice_began > SLICE_S:
                await pause_for_own_turn(self._clock)
                slice_began = self._clock.seconds()
            is_late = slice_began - began > MAX_SLICED_S
            responses += self.here(asks[first : None if is_late else first + PAIRS_PER_STEP])
        return responses

    def here(self, asks: LagQuestion) -> LagResult:
        """Measure positions in the partitions that this node leads."""
        responses: LagResult = []
        self._parsed = 0
        for topic, index, committed in asks:
            replica = self._replicas.by_name.get(TopicPartition(topic, index))
            if replica is None or not replica.serving:
                responses.append(None)
                continue
            offset = max(committed, replica.log_start)
            try:
                age = self._age(replica, offset)
            except (CorruptLog, OSError) as error:
                replica.read_failed(error)
                responses.append(None)
            else:
                seconds = self._since_first_seen((topic, index, offset)) if age is None else age
                responses.append((replica.records_end, seconds, replica.log_start))
        return responses

    def _since_first_seen(self, position: tuple[str, int, Offset]) -> float:
        """A lower bound for the age of a record without a timestamp.
        It grows, so a group that is stuck there is still noticed."""
        if position not in self._first_seen_ms and len(self._first_seen_ms) >= MAX_GROUP_PARTITIONS:
            self._first_seen_ms.clear()
        now_ms = self._clock.wall_ms()
        return max(0.0, (now_ms - self._first_seen_ms.setdefault(position, now_ms)) / 1000)

    def _age(self, replica: Replica, offset: Offset) -> float | None:
        """Seconds since the first record from `offset` on was written;
        0 if none is there yet, and None if no timestamp is found.

        :raises CorruptLog, OSError: it cannot be read.
        """
        if offset < replica.local_start:  # an object's name has a timestamp, so nothing is downloaded
            newest_ms = replica.tier.newest_ms_at(offset) if replica.tier is not None else -1
            if newest_ms >= 0:
                return max(0.0, (self._clock.wall_ms() - newest_ms) / 1000)
            offset = replica.local_start
        for _ in range(MAX_MARKERS):
            chunks = replica.log.read_records_at(offset, 1, replica.records_end) if offset < replica.records_end else []
            if not chunks:
                return 0.0
            header = read_header(chunks[0])
            if header.count and not header.is_control:
                break
            offset = header.end_offset  # a consumer that has read everything may commit the offset of the last marker
        written_ms = self._timestamp(chunks[0], header, offset)
        return max(0.0, (self._clock.wall_ms() - written_ms) / 1000) if written_ms >= 0 else None

    def _timestamp(self, batch: Buffer, header: Header, offset: Offset) -> int:
        """The timestamp of a batch's record at or after `offset`.

        A step that has parsed enough takes that of the batch's first record instead.
        Results are kept, so for an offset that does not move, a later round is exact.
        """
        if header.count <= 1 or header.attributes & LOG_APPEND_TIME:
            return header.newest_ms
        key, estimate = (offset, header.crc), min(header.base_timestamp, header.newest_ms)
        is_first = offset <= header.base_offset and header.count == header.width
        if key in self._timestamps or is_first or self._parsed >= MAX_PARSED_RECORDS:
            return self._timestamps.get(key, estimate)
        self._parsed += header.count + header.size // 1000
        if len(self._timestamps) >= MAX_GROUP_PARTITIONS:
            self._timestamps.clear()
        try:
            records = read_records(batch, 0, MAX_PARSED_BYTES)
        except InvalidBatch:
            records = []
        found = self._timestamps[key] = next((each.timestamp for each in records if each.offset >= offset), estimate)
        return found
