"""The consumer lag of the groups that this node coordinates, in records and in seconds.

Their partitions may be led by any node, so the leaders are queried, once for all groups and at most every ROUND_S
seconds. One group can also be measured on request. Lag in seconds is the age of the first unconsumed record, and 0 at
the end of a partition.

Groups with members come first, wherever a limit applies. A lag that cannot be measured although its partition has a
leader is a health problem.

Share groups commit no offsets. Their states give each partition's first unsettled record, and how many later ones are
settled. A job that was released with a delay is not late, so their lag in seconds is that of the first job that is due.

A consumer group's worker commits which later records are finished, and which wait for a retry. These are treated like
settled and delayed jobs. A group is stalled while it has members, and its first record that is due stays the same.
"""

from collections import Counter, deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cache
from itertools import compress
from typing import NamedTuple

from twisted.internet.defer import Deferred, TimeoutError, gatherResults, succeed
from twisted.logger import Logger

from nebula.broker.control.links import Links
from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.calls import LagQuestion, LagResult, measure_lags
from nebula.broker.coordinators.consumer_groups import AnyGroup, Coordinators
from nebula.broker.coordinators.share_states import ShareStates
from nebula.broker.coordinators.unstarted_partitions import needs_unstarted, unstarted_partitions
from nebula.broker.health.problem_kinds import ProblemKind
from nebula.broker.health.problems import HealthProblem, health_problem
from nebula.broker.process.clock import DatedClock, with_timeout
from nebula.broker.process.counters import Sample
from nebula.broker.process.turns import Pace, TimedPace, Turns, WaitList, pause_for_own_turn
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.replica_manager import Replicas
from nebula.cluster.group_configs import in_effect, share_settings
from nebula.cluster.groups.consumer import TopicIdPartition
from nebula.cluster.groups.share import ShareGroup
from nebula.cluster.shares import SharePartition
from nebula.cluster.shares.partition import ShareRefused
from nebula.cluster.shares.records import UNKNOWN, ShareKey, ShareState
from nebula.errors.words import format_count
from nebula.model import Buffer, GroupID, InvalidBatch, NebulaError, NodeName, Offset, TopicPartition
from nebula.records.batch import LOG_APPEND_TIME, Header, read_header
from nebula.records.committed_progress import describe_waiting, progress_of
from nebula.records.letters import resend_group
from nebula.records.record import read_records
from nebula.records.retries import PREFIX as RETRY_PREFIX
from nebula.records.retries import retry_topic
from nebula.storage import CorruptLog

ROUND_S, LARGE_ROUND_S = 10.0, 20.0
"""Seconds for which a measurement is reused, and the same beyond MAX_PARTITION_SERIES pairs.
Lag is usually watched over minutes."""
BACKLOG_S = 1.0
"""The lag from which a partition of a large share group may get more readers."""
BACKLOG_PARTITIONS_PER_S = 500
"""The backlogs of such groups are measured every `BACKLOG_S`, or less often if they have more partitions than this."""
MAX_GROUP_PARTITIONS = 250_000
"""The maximum number of (group, partition) pairs measured per round. Each takes about 400 bytes meanwhile."""
MAX_PARTITION_SERIES = 10_000
"""The pairs that have metrics of their own, which take about 0.1 ms per scrape. Further groups have them per topic."""
MAX_UNANSWERED_ROUNDS = 2
"""Consecutive rounds that a leader may fail to answer, as in a restart, before that is a health problem."""
PAIRS_PER_PART = 5_000
"""Groups and pairs that are measured together."""
PAIRS_PER_REQUEST = 500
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
    """The lag of one group in one partition."""

    group: str
    topic: str
    partition: int
    committed: Offset
    end: Offset
    seconds: float
    start: Offset = 0
    """The log start offset. Deleted records can no longer be consumed, so they do not count as lag."""
    settled: int = 0
    """The number of records after `committed` that a share group has settled, or a worker has finished."""
    stalled_s: float = 0.0
    """How long a consumer group's offset has been stalled."""
    delayed: int = 0
    """A share group's jobs that were released with a delay that is not over."""
    lock_limit: int = 0
    """The group's share.partition.max.record.locks, if delayed jobs have filled it so that due ones are not
    delivered; otherwise 0."""
    next_due: Offset = -1
    """A worker's first unfinished record that does not wait for a retry; -1 for other consumers."""
    first_retry: Offset | None = None
    """A worker's first record that waits for a retry."""
    waiting: str = ""
    """A worker's account of the keys that wait, and of the cause."""
    scheduled: int = 0
    """The retries that have yet to arrive in a share group's retry topic. They count in its first partition."""

    @property
    def next_offset(self) -> Offset:
        """The record for which a consumer group's lag in seconds and its stall are measured."""
        return max(self.committed, self.start, self.next_due)

    @property
    def records(self) -> int:
        """Offsets between the committed one and the end; markers of transactions count, as everywhere in Kafka."""
        return max(0, self.end - max(self.committed, self.start) - self.settled) + self.scheduled


LagPosition = tuple[str, str, int, Offset]
"""A group, a topic, a partition, and the group's offset in that partition."""
ShareKeys = dict[tuple[str, str, int], ShareKey]
"""The keys of share states, by group, topic and partition."""


class GroupLag(NamedTuple):
    """The lag of one group in all its measured partitions."""

    partitions: list[PartitionLag]
    records: int
    seconds: float
    """The age of the oldest unconsumed record."""

    @classmethod
    def of(cls, partitions: list[PartitionLag]) -> GroupLag:
        records = [row.records for row in partitions]
        return cls(partitions, sum(records), max((row.seconds for row in compress(partitions, records)), default=0.0))


class RecentTimes[K]:
    """Times by key. A key is forgotten when it was not used during a whole period."""

    PERIOD_S = 60.0

    def __init__(self) -> None:
        self._current: dict[K, int] = {}
        self._previous: dict[K, int] = {}
        self._began = float("-inf")

    def expire(self, now: float) -> None:
        """Begin a new period if one is due."""
        if now - self._began >= self.PERIOD_S:
            self._previous, self._current, self._began = self._current, {}, now

    def get(self, key: K) -> int | None:
        if key in self._previous:
            self._current[key] = self._previous.pop(key)
        return self._current.get(key)

    def put(self, key: K, time_ms: int) -> int:
        self._current[key] = time_ms
        return time_ms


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
        self._round_began_at = self._backlogs_due_at = float("-inf")
        self._by_group: dict[str, GroupLag] = {}
        self.round_s = ROUND_S
        """Seconds for which the latest round is reused."""
        self._omitted = 0
        """The groups that the latest round has left out, because of MAX_GROUP_PARTITIONS."""
        self._unanswered = Counter[NodeName]()
        """The number of consecutive rounds that each leader has failed to answer."""
        self._stalls: dict[LagPosition, int] = {}
        """Since when each offset that was stalled in the latest round has been so, in milliseconds since 1970."""
        self.measured_ms = 0
        """The time of the latest round, in milliseconds since 1970."""
        self._timestamps = RecentTimes[tuple[GroupID, Offset, Offset]]()
        """The timestamps of waiting records, by partition, offset, and the offset to which the log was compacted.
        Reading one takes up to 0.2 ms, and most offsets of a large node do not move."""
        self._first_seen_ms = RecentTimes[tuple[str, int, Offset]]()
        """When each position without a known timestamp was first measured."""
        self._previous_batch: tuple[object, range, Buffer] = None, range(0), b""
        self._parsed = 0
        self._is_measuring = False
        """Whether a measurement is in progress."""
        self._waiting = WaitList[None]()
        self.measured_at = float("-inf")
        """When the latest round was over, in the clock's seconds."""

    def rows(self) -> list[PartitionLag]:
        """Return the latest measurements. If they are stale, start a new round, whose results a later call returns."""
        now = self._clock.seconds()
        if now - self._round_began_at >= self.round_s and not self._is_measuring:
            self._round_began_at, self._is_measuring = now, True
            Deferred.fromCoroutine(self._round()).addErrback(
                lambda failure: self.log.failure("the lag of consumer groups could not be measured", failure)
            ).addCallback(self._round_ended)
        return self._rows

    def tick(self) -> None:
        """Measure the backlogs of the large share groups, whose assignments depend on them."""
        if self._clock.seconds() >= self._backlogs_due_at:
            self._backlogs_due_at = float("inf")
            Deferred.fromCoroutine(self._note_backlogs()).addErrback(
                lambda failure: self.log.failure("the backlogs of share groups could not be measured", failure)
            )

    async def _note_backlogs(self) -> None:
        pace, failed, count = TimedPace(Turns(self._clock)), set[NodeName](), 0
        try:
            groups = (group for shard in self._coordinators.shards() for group in shard.active.values())
            for queue in [group for group in groups if isinstance(group, ShareGroup) and group.is_large]:
                count += len(keys := _share_keys(queue))
                rows = await self._measure(await self._starts(keys, pace), pace, failed)
                backlogs = _backlogs(await self._with_states(rows, keys, pace), keys)
                if queue.is_large:  # its members may have left meanwhile
                    queue.note_backlogs(backlogs)
        finally:
            self._backlogs_due_at = self._clock.seconds() + max(
                BACKLOG_S, min(count / BACKLOG_PARTITIONS_PER_S, ROUND_S)
            )

    def by_group(self) -> Mapping[str, GroupLag]:
        """Like `rows`, by group. Groups with members come first."""
        self.rows()
        return self._by_group

    def _round_ended(self, _none: None) -> None:
        self._is_measuring, self.measured_at = False, self._clock.seconds()
        self._waiting.fire(None)

    def settled(self, seconds: float) -> Deferred[None]:
        """Fires when `rows` has fresh measurements, or after `seconds`."""
        self.rows()
        if not self._is_measuring:
            return succeed(None)
        return with_timeout(self._clock, seconds, self._waiting.add()).addErrback(
            lambda late: late.trap(TimeoutError) and None
        )

    def samples(self) -> Iterator[Sample]:
        left = MAX_PARTITION_SERIES
        for group in self.by_group().values():
            if len(group.partitions) > left:
                yield from _topic_samples(group.partitions)
                continue
            left -= len(group.partitions)
            for row in group.partitions:
                yield from _lag_samples(row, str(row.partition), row.records, row.seconds, row.stalled_s)
                yield from _stall_samples(row)

    def problems(self) -> Iterator[HealthProblem]:
        """The reasons for which the latest round has omitted lags, except partitions without a leader."""
        me = self._cluster.me.node
        if self._omitted:
            text = (
                f"{me} does not measure the lag of {format_count(self._omitted, 'group')}, because it coordinates "
                f"more than {MAX_GROUP_PARTITIONS:,} offsets. Groups with members come first."
            )
            advice = "Add nodes, or delete unused groups with `nebula group delete`, which deletes their offsets."
            yield health_problem(ProblemKind.LAG, me, text, advice)
        for leader, rounds in sorted(self._unanswered.items()):
            if rounds > MAX_UNANSWERED_ROUNDS:
                text = (
                    f"{me} does not know the lag of its groups in the partitions of {leader}, which does not respond."
                )
                yield health_problem(
                    ProblemKind.LAG, me, text, f"Check that {leader} has enough CPU time, and read its log."
                )

    async def of_group(self, group: AnyGroup, assigned: Iterable[tuple[str, int]]) -> list[PartitionLag] | None:
        """Measure one group now, without its stalls; None unless all its partitions could be measured.

        :param assigned: the partitions that a consumer group's members read.
            Those of a topic without any commit get rows with NO_COMMIT.
        """
        pace, keys = TimedPace(Turns(self._clock)), _share_keys(group)
        offsets = dict.fromkeys(assigned, NO_COMMIT) | dict.fromkeys(await self._unstarted(group, pace), UNSTARTED)
        async for partition, commit in pace.through(list(group.offsets.items()), 2):
            if commit.offset >= 0 and self._cluster.is_current_topic(partition[0], commit):
                offsets[partition] = commit.offset
        try:
            starts = await self._starts(keys, pace, strict=True)
        except ShareRefused:
            return None
        wanted = [*starts, *((group.name, *each, offset) for each, offset in offsets.items())]
        rows = await self._with_states(await self._measure(wanted, pace, set()), keys, pace)
        if len(rows) < len(wanted):
            return None
        return await self._with_progress(rows, {group.name: group}, pace, set())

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
        """Measure all groups, in parts. A part with new groups is reported at once: their records are not cached."""
        pace, failed, stalls = TimedPace(Turns(self._clock)), set[NodeName](), dict[LagPosition, int]()
        waiting, now_ms = await self._groups(pace), self._clock.wall_ms()
        rows, by_group, count = list[PartitionLag](), dict[str, GroupLag](), 0
        while waiting and count < MAX_GROUP_PARTITIONS:
            groups, positions, keys = await self._take_part(waiting, MAX_GROUP_PARTITIONS - count, pace)
            count += len(positions) + len(keys)
            positions += await self._starts(keys, pace)
            part = await self._with_states(await self._measure(positions, pace, failed), keys, pace)
            part = await self._with_progress(part, groups, pace, failed)
            now_ms = self._clock.wall_ms()
            part = await self._with_stalls(part, groups, stalls, now_ms, pace)
            rows += part
            by_group |= (measured := await _by_group(groups, part, pace))
            if waiting and not measured.keys() <= self._by_group.keys():
                self._by_group = {**self._by_group, **measured}
        omitted = [group async for group in pace.through(waiting, 1) if group.offsets or isinstance(group, ShareGroup)]
        self._rows, self._by_group, self._stalls, self.measured_ms = rows, by_group, stalls, now_ms
        self._omitted, self._unanswered = len(omitted), Counter({name: self._unanswered[name] + 1 for name in failed})
        self.round_s = LARGE_ROUND_S if count > MAX_PARTITION_SERIES else ROUND_S

    async def _groups(self, pace: Pace) -> deque[AnyGroup]:
        """All watched groups, beginning with those that have members."""
        active, empty = list[AnyGroup](), list[AnyGroup]()
        for shard in self._coordinators.shards():
            async for group in pace.through(shard.watched(), 1):
                (active if group.members else empty).append(group)
        return deque(active + empty)

    async def _take_part(
        self, waiting: deque[AnyGroup], max_pairs: int, pace: Pace
    ) -> tuple[dict[str, AnyGroup], list[LagPosition], ShareKeys]:
        """Take groups from `waiting` until they fill a part, or have `max_pairs`.
        Return them by name, their positions, and the share partitions whose positions are in their states."""
        groups: dict[str, AnyGroup] = {}
        positions: list[LagPosition] = []
        keys: ShareKeys = {}
        while (
            waiting
            and len(groups) + len(positions) + len(keys) < PAIRS_PER_PART
            and len(positions) + len(keys) < max_pairs
        ):
            group = waiting.popleft()
            groups[group.name] = group
            shared = _share_keys(group)
            keys |= shared
            if pace.spend(5 + len(shared)):
                await pace.rest()
            async for (name, index), committed in pace.through(group.offsets.items(), 3):
                if self._cluster.is_current_topic(name, committed):
                    positions.append((group.name, name, index, committed.offset))
            positions += [(group.name, *tp, UNSTARTED) for tp in await self._unstarted(group, pace)]
        return groups, positions, keys

    async def _measure(self, positions: Sequence[LagPosition], pace: Pace, failed: set[NodeName]) -> list[PartitionLag]:
        """Measure positions. Those without a leader, or without a response, are omitted rather than given zero lag.
        The leaders in `failed` are not asked, and those that do not respond are added to it."""
        leader_of = cache(self._leader)
        by_leader: dict[
            NodeName, dict[tuple[str, int, Offset], None]
        ] = {}  # groups at the same offset share a question
        async for position in pace.through(positions, 3):
            if (leader := leader_of(position[1], position[2])) is not None and leader not in failed:
                by_leader.setdefault(leader, {})[position[1:]] = None
        responses: dict[tuple[str, int, Offset], tuple[Offset, float, Offset] | None] = {}
        for leader, unique in by_leader.items():
            questions = sorted(unique)
            for first in range(0, len(questions), PAIRS_PER_REQUEST):
                if first:
                    await pace.rest()
                chunk = questions[first : first + PAIRS_PER_REQUEST]
                try:
                    responses.update(zip(chunk, await self._ask(leader, chunk), strict=False))
                except NebulaError:
                    failed.add(leader)
                    break
        rows: list[PartitionLag] = []
        async for position in pace.through(positions, 3):
            if (response := responses.get(position[1:])) is not None:
                end, seconds, start = response
                rows.append(PartitionLag(*position, int(end), float(seconds), int(start)))
        return rows

    async def _with_progress(
        self, rows: list[PartitionLag], groups: Mapping[str, AnyGroup], pace: Pace, failed: set[NodeName]
    ) -> list[PartitionLag]:
        """Add the records that workers have finished or will retry, and the age of the first one that is due."""
        known: dict[tuple[str, str, int], PartitionLag] = {}
        later: list[LagPosition] = []
        async for row in pace.through(rows, 1):
            commit = groups[row.group].offsets.get(row[1:3])
            if commit is None or not commit.metadata or row.committed == NO_COMMIT:
                continue
            finished, due, retry = progress_of(
                (commit.offset, commit.metadata), row.start, row.end, self._clock.wall_ms()
            )
            if finished or retry is not None:  # the commit may be newer than the row
                known[row[:3]] = row._replace(
                    committed=commit.offset,
                    settled=finished,
                    next_due=due,
                    first_retry=retry,
                    waiting=describe_waiting((commit.offset, commit.metadata)),
                )
                later += [(*row[:3], due)] if due != row.next_offset else []
            if pace.spend(5 + 2 * len(commit.metadata)):
                await pace.rest()
        for row in await self._measure(later, pace, failed):
            known[row[:3]] = known[row[:3]]._replace(seconds=row.seconds)
        return [known.get(row[:3], row) async for row in pace.through(rows, 1)] if known else rows

    async def _with_stalls(
        self,
        rows: Sequence[PartitionLag],
        groups: Mapping[str, AnyGroup],
        stalls: dict[LagPosition, int],
        now_ms: int,
        pace: Pace,
    ) -> list[PartitionLag]:
        """Add how long each offset has been stalled, and note in `stalls` since when.

        Rounds run only on demand. So a stall that is new began with the last event that rules it out:
        the previous round, the commit, the waiting record's timestamp, or the group's last change of state.
        """
        subscribed = cache(lambda name: groups[name].subscribed())
        found = []
        async for row in pace.through(rows, 2):
            group, key = groups[row.group], (*row[:3], max(row.committed, row.next_due))
            commit = group.offsets.get(row[1:3]) if row.seconds and group.members else None
            if commit is not None and row.topic in (subscribed(row.group) or (row.topic,)):
                begun_ms = max(self.measured_ms, commit.time_ms, now_ms - round(row.seconds * 1000), group.since_ms)
                stalls[key] = self._stalls.get(key, begun_ms)
                row = row._replace(stalled_s=max(0, now_ms - stalls[key]) / 1000)
            found.append(row)
        return found

    async def _describe(
        self, rows: Sequence[tuple[ShareKey, Offset]], pace: Pace, with_spans: bool = False, strict: bool = False
    ) -> list[ShareState | None]:
        """`ShareStates.describe`, in slices."""
        states: list[ShareState | None] = []
        for first in range(0, len(rows), PAIRS_PER_REQUEST):
            if first:
                await pace.rest()
            states += await self._states.describe(rows[first : first + PAIRS_PER_REQUEST], 0.0, with_spans, strict)
        return states

    async def _starts(self, keys: ShareKeys, pace: Pace, strict: bool = False) -> list[LagPosition]:
        """The positions of share groups in the partitions that they have begun to read.
        `strict` is that of `ShareStates.describe`."""
        states = await self._describe([(key, 0) for key in keys.values()], pace, strict=strict)
        return [
            (*partition, state.start)
            for partition, state in zip(keys, states, strict=True)
            if state is not None and state.start != UNKNOWN
        ]

    async def _with_states(self, rows: list[PartitionLag], keys: ShareKeys, pace: Pace) -> list[PartitionLag]:
        """Add to share groups' rows their settled and delayed records after the log start, which is known only now."""
        if not keys:
            return rows
        share_rows = [row async for row in pace.through(rows, 1) if row[:3] in keys]
        asked = [(keys[row[:3]], row.start) for row in share_rows]
        states = await self._describe(asked, pace, with_spans=True)
        known: dict[tuple[str, str, int], PartitionLag] = {}
        later: list[LagPosition] = []
        for row, state in zip(share_rows, states, strict=True):
            if state is None:
                continue
            if pace.spend(3 + len(state.spans)):
                await pace.rest()
            known[row[:3]], due = self._with_jobs(
                row._replace(committed=state.start, settled=state.delivery_complete_count), state
            )
            if due is not None:
                later.append((*row[:3], due))
        for row in await self._measure(later, pace, set()):
            known[row[:3]] = known[row[:3]]._replace(seconds=row.seconds)
        rows = [known.get(row[:3], row) async for row in pace.through(rows, 1)]
        retry_rows = [
            row for row in share_rows if row.topic.startswith(RETRY_PREFIX) and row.topic == retry_topic(row.group)
        ]
        return await self._with_scheduled(rows, retry_rows, pace) if retry_rows else rows

    async def _with_scheduled(
        self, rows: list[PartitionLag], retry_rows: list[PartitionLag], pace: Pace
    ) -> list[PartitionLag]:
        """Add the scheduled retries to the rows of retry topics. Omit those rows if their number is unknown.
        Their ends are measured again, so that a retry which has arrived meanwhile is counted."""
        counts: dict[str, int] = {}

        async def count(group: str) -> None:
            with suppress(NebulaError):
                counts[group] = await self._coordinators.retries.scheduled(group)

        groups = sorted({row.group for row in retry_rows})
        await gatherResults([Deferred.fromCoroutine(count(each)) async for each in pace.through(groups, 30)])
        measured = await self._measure(
            [(*row[:3], NO_COMMIT) for row in retry_rows if row.group in counts], pace, set()
        )
        ends, keys, found = {row[:3]: row.end for row in measured}, {row[:3] for row in retry_rows}, []
        async for row in pace.through(rows, 1):
            if row[:3] in ends:
                found.append(row._replace(end=ends[row[:3]], scheduled=0 if row.partition else counts[row.group]))
            elif row[:3] not in keys:
                found.append(row)
        return found

    def _with_jobs(self, row: PartitionLag, state: ShareState) -> tuple[PartitionLag, Offset | None]:
        """Add a share partition's delayed jobs to its row.
        If it has any, also return the offset of the first job that is due."""
        now_ms = self._clock.wall_ms()
        if not any(due_ms > now_ms for *_span, due_ms in state.spans):
            return row, None
        jobs = SharePartition(state.start, state.spans, None, self._clock.seconds(), now_ms)
        jobs.trim(row.start)
        cluster_state = self._cluster.state
        settings = share_settings(
            row.group, in_effect(cluster_state.group_configs.get(row.group, {}), cluster_state.cluster_configs)
        )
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

    async def _ask(self, leader: NodeName, positions: LagQuestion) -> LagResult:
        if leader == self._cluster.me.node:
            return await self.measure_in_slices(positions)
        return await self._links.peer_calls.ask(leader, measure_lags, positions)

    async def measure_in_slices(self, positions: LagQuestion) -> LagResult:
        """Respond to a coordinator's lag query, over several reactor turns if it takes long."""
        responses: LagResult = []
        began = slice_began = self._clock.seconds()
        self._timestamps.expire(began)
        self._first_seen_ms.expire(began)
        while (first := len(responses)) < len(positions):
            if self._clock.seconds() - slice_began > SLICE_S:
                await pause_for_own_turn(self._clock)
                slice_began = self._clock.seconds()
            is_late = slice_began - began > MAX_SLICED_S
            responses += self.here(positions[first : None if is_late else first + PAIRS_PER_STEP])
        return responses

    def here(self, positions: LagQuestion) -> LagResult:
        """Measure positions in the partitions that this node leads."""
        responses: LagResult = []
        self._parsed = 0
        for topic, index, committed in positions:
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
        now_ms = self._clock.wall_ms()
        if (seen_ms := self._first_seen_ms.get(position)) is None:
            seen_ms = self._first_seen_ms.put(position, now_ms)
        return max(0.0, (now_ms - seen_ms) / 1000)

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
        if offset >= replica.records_end:
            return 0.0
        key = replica.group, offset, replica.log.compacted
        if (written_ms := self._timestamps.get(key)) is None:
            for _ in range(MAX_MARKERS):
                if not (batch := self._batch_at(replica, offset)):
                    return 0.0
                header = read_header(batch)
                if header.count and not header.is_control:
                    break
                offset = header.end_offset  # a consumer that has read everything may commit the last marker's offset
            written_ms, is_exact = self._timestamp(batch, header, offset)
            if is_exact and self._clock.wall_ms() - written_ms >= 1000 * ROUND_S:  # otherwise its group will move on
                self._timestamps.put(key, written_ms)
        return max(0.0, (self._clock.wall_ms() - written_ms) / 1000) if written_ms >= 0 else None

    def _batch_at(self, replica: Replica, offset: Offset) -> Buffer:
        """The committed batch at `offset`, or no bytes. Questions are sorted, so it is often the previous one."""
        log, (previous_log, offsets, batch) = (replica.group, replica.log.compacted), self._previous_batch
        if log == previous_log and offset in offsets:
            return batch
        chunks = replica.log.read_records_at(offset, 1, replica.records_end) if offset < replica.records_end else []
        if not chunks:
            return b""
        self._previous_batch = log, range(offset + 1, read_header(chunks[0]).end_offset), chunks[0]
        return chunks[0]

    def _timestamp(self, batch: Buffer, header: Header, offset: Offset) -> tuple[int, bool]:
        """The timestamp of a batch's record at or after `offset`, and whether it is exact.

        A step that has parsed enough takes that of the batch's first record instead.
        Exact results are kept, so for an offset that does not move, a later round is exact.
        """
        if header.count <= 1 or header.attributes & LOG_APPEND_TIME:
            return header.newest_ms, True
        estimate = min(header.base_timestamp, header.newest_ms)
        is_first = offset <= header.base_offset and header.count == header.width
        if is_first or self._parsed >= MAX_PARSED_RECORDS:
            return estimate, is_first
        self._parsed += header.count + header.size // 1000
        try:
            records = read_records(batch, 0, MAX_PARSED_BYTES)
        except InvalidBatch:
            records = []
        return next((each.timestamp for each in records if each.offset >= offset), estimate), True


def _share_keys(group: AnyGroup) -> ShareKeys:
    """The partitions that the group reads, if it is a share group."""
    if not isinstance(group, ShareGroup):
        return {}
    return {
        (group.name, topic.name, number): ShareKey(group.name, topic_id.hex(), number)
        for topic_id, topic in group.initialized.items()
        for number in topic.partitions
    }


def _backlogs(rows: Iterable[PartitionLag], keys: ShareKeys) -> dict[TopicIdPartition, int]:
    """A share group's due jobs in each partition in which one has been unfinished for `BACKLOG_S`."""
    return {
        TopicIdPartition(bytes.fromhex(key.topic_id), row.partition): row.records - row.scheduled - row.delayed
        for row in rows
        if row.seconds >= BACKLOG_S and (key := keys.get(row[:3])) is not None
    }


async def _by_group(names: Iterable[str], rows: Sequence[PartitionLag], pace: Pace) -> dict[str, GroupLag]:
    """Sum up the rows of each group that has any, in the order of `names`."""
    partitions: dict[str, list[PartitionLag]] = {}
    async for row in pace.through(rows, 1):
        partitions.setdefault(row.group, []).append(row)
    found = {}
    async for name in pace.through(names, 3):
        if name in partitions:
            found[name] = GroupLag.of(partitions[name])
            pace.spend(len(partitions[name]))
    return found


def _lag_samples(row: PartitionLag, partition: str, records: int, seconds: float, stalled_s: float) -> Iterator[Sample]:
    """The metrics of the group and topic of `row`."""
    labels = (row.group, row.topic, partition)
    yield "nebula_group_lag_records", labels, records
    if row.group != resend_group(row.topic):  # dead letters have an alert of their own
        yield "nebula_group_lag_seconds", labels, seconds
    yield "nebula_group_stalled_seconds", labels, stalled_s


def _stall_samples(row: PartitionLag) -> Iterator[Sample]:
    if row.stalled_s:
        yield "nebula_group_stalled_offset", (row.group, row.topic, str(row.partition)), row.next_offset


def _topic_samples(partitions: Iterable[PartitionLag]) -> Iterator[Sample]:
    """A group's metrics for each of its topics, with an empty label `partition`."""
    topics: dict[str, list[PartitionLag]] = {}
    for row in partitions:
        topics.setdefault(row.topic, []).append(row)
    for rows in topics.values():
        records, seconds = sum(row.records for row in rows), max(row.seconds for row in rows)
        yield from _lag_samples(rows[0], "", records, seconds, max(row.stalled_s for row in rows))
