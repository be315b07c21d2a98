"""Retention: each local replica is checked, and the logs that this node leads are trimmed.

That happens every few minutes, after each change of a topic's configs, and every few seconds while a disk is full.

`nebula.cluster.cleaning` has the rules. A record's arrival is the time of its segment's file (`nebula.storage`). On a
replica that was moved or rebuilt, that is the time of the copy. So the leader also uses what the other replicas have
found in their latest check.
"""

from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from itertools import islice
from typing import NamedTuple, Protocol

from attrs import Factory, define
from twisted.internet.defer import Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from nebula.broker.process.clock import NodeClock
from nebula.broker.process.turns import TimedPace, Turns
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.replica_manager import Replicas
from nebula.broker.replicas.rounds import visit_slowly
from nebula.broker.upkeep.cleaner import Cleaner
from nebula.broker.upkeep.deleted_jobs import DeletedJobs, QueuePosition
from nebula.cluster.cleaning import (
    Arrived,
    CompactionConfig,
    NeededOffsets,
    RetentionConfig,
    SegmentSummaries,
    SegmentSummary,
    count_arrived,
    count_expired,
    new_start,
    wants_roll,
)
from nebula.cluster.configs import INT64_MAX
from nebula.cluster.mirrors import MIRROR
from nebula.cluster.state import ClusterState
from nebula.cluster.tiering import local_retention
from nebula.cluster.topics import COORDINATED, Topic
from nebula.levels import ELEVENTH
from nebula.model import GroupID, Offset, TopicPartition
from nebula.storage.segment import Segment

CHECK_US = 40
"""The work of checking one partition."""
MAX_MARKERS = 16
"""The batches without records that are skipped on the way to a record."""
MAX_FUTURE_MS = 3_600_000
"""A file's time that is further ahead than this is from a wrong clock."""
MAX_STATE_BYTES = 128 << 10
"""On a full disk, a coordinator's log is rolled at this size, so that compaction frees the space of replaced rows."""
FULL_DISK_INTERVAL_S = 2.0
"""The interval between checks while a disk is full."""

GroupNeedsQuery = list[tuple[int, list[str]]]
"""Rows of an idle time and topic names. A group is live in a topic for that many milliseconds after a commit there."""


class Arrival(NamedTuple):
    """A replica has had the committed records before `offset` for longer than `age_ms`."""

    group: GroupID
    age_ms: int
    offset: Offset


class GroupNeeds(Protocol):
    """The offsets that consumer groups have read in the requested topics, and the `Arrival`s of all nodes."""

    def needs(self, idle_ms: int, tp: TopicPartition) -> NeededOffsets: ...
    def queues(self, tp: TopicPartition) -> Sequence[QueuePosition]: ...
    def arrived(self, group: GroupID, age_ms: int) -> Offset: ...


class TopicCleaning(NamedTuple):
    policy: RetentionConfig
    local: RetentionConfig | None
    """The retention of its files, if the topic uses tiered storage."""
    keeps_tombstones: bool
    """Whether its groups keep its tombstones."""


@define
class RoundResult:
    """The result of one retention check."""

    is_disk_full: bool = False
    """Whether the disk of any node was full when the check began."""
    arrivals: list[Arrival] = Factory(list)
    passed: dict[GroupID, Offset] = Factory(dict)
    """For the logs whose tombstones wait for groups, the offset that all groups of the topic have passed."""
    sizes: Counter[str] = Factory(Counter)
    """The bytes of each topic's replicas on this node."""


@define(eq=False, repr=False, slots=False)
class RetentionRounds:
    """`tick` must be called about once a second."""

    log = Logger()

    _every_s: float
    _state: Callable[[], ClusterState]
    _replicas: Replicas
    _cleaner: Cleaner
    _clock: NodeClock
    _consumed: Callable[[GroupNeedsQuery], Awaitable[GroupNeeds]]
    """Asks the groups' coordinators for their offsets."""

    _on_sizes: Callable[[Mapping[str, int]], None] = lambda _sizes: None
    """Gets `RoundResult.sizes` after each check."""
    _is_disk_full: Callable[[], bool] = lambda: False
    """Returns whether the disk of any node is full."""

    def __attrs_post_init__(self) -> None:
        self._began_at = self._clock.seconds()
        self._config_changes: int | None = None
        """`TopicManager.config_changes` at the beginning of the latest check, or at the first tick."""
        self._running = False
        self.deleted_jobs = DeletedJobs(self._replicas.me.node, self._clock.seconds)
        self._latest = RoundResult()

    @property
    def arrivals(self) -> list[Arrival]:
        return self._latest.arrivals

    def passed(self, replica: Replica) -> Offset:
        """The offset before which no group needed a replica's tombstones at the latest check."""
        is_internal = replica.tp is not None and replica.tp.topic in COORDINATED
        return INT64_MAX if is_internal else self._latest.passed.get(replica.group, 0)

    def tick(self) -> None:
        """Begin a retention check if one is due and the previous one has finished."""
        now, changes = self._clock.seconds(), self._state().topics.config_changes
        if self._config_changes is None:
            self._config_changes = changes
        interval_s = min(self._every_s, FULL_DISK_INTERVAL_S) if self._is_disk_full() else self._every_s
        if self._running or (now < self._began_at + interval_s and changes == self._config_changes):
            return
        self._running, self._began_at, self._config_changes = True, now, changes

        def over(outcome: object) -> None:
            self._running = False
            if isinstance(outcome, Failure):
                self.log.failure("a retention check failed", failure=outcome)

        Deferred.fromCoroutine(self._round()).addBoth(over)

    async def _round(self) -> None:
        state, rules = self._state(), dict[str, TopicCleaning]()
        async for topic in TimedPace(Turns(self._clock)).through(state.topics.topics.values(), 20):
            local = local_retention(topic.configs) if topic.topic_id in state.tiered else None
            policy = policy_of(topic, topic.configs, state, self._clock.wall_ms())
            rules[topic.name] = TopicCleaning(policy, local, _keeps_tombstones(topic))
        consumed = await self._consumed(self._question(rules))
        found = RoundResult(is_disk_full=self._is_disk_full())
        async for replica in visit_slowly(self._replicas.by_name.values(), self._clock, CHECK_US):
            if (tp := replica.tp) is not None and tp.topic in rules and self._replicas.has(replica):
                self._cleaner.call_replica(replica, self._one, replica, rules[tp.topic], consumed, found)
        self._latest = found
        self._on_sizes(found.sizes)

    def _question(self, rules: Mapping[str, TopicCleaning]) -> GroupNeedsQuery:
        """The topics whose groups matter here: to the retention of a leader, or to the compaction of any replica."""
        led = {tp.topic for tp in self._replicas.leading.values()}
        local = {tp.topic for tp in self._replicas.by_name}
        by_idle: dict[int, list[str]] = {}
        for name, (policy, _local, keeps_tombstones) in rules.items():
            if (name in led and policy.asks_groups) or (name in local and keeps_tombstones):
                by_idle.setdefault(policy.idle_ms, []).append(name)
        return sorted(by_idle.items())

    def _one(self, replica: Replica, rules: TopicCleaning, groups: GroupNeeds, found: RoundResult) -> None:
        """Apply retention to one replica."""
        tp, (policy, local, keeps_tombstones) = replica.tp, rules
        if tp is None or (topic := self._state().topics.topics.get(tp.topic)) is None:
            return
        check, needs = ReplicaCheck(replica, tp, topic, policy, self._clock), groups.needs(policy.idle_ms, tp)
        if check.should_roll(local or policy, needs, found.is_disk_full) and replica.roll():
            check = ReplicaCheck(replica, tp, topic, policy, self._clock)
        own = check.arrivals()
        found.arrivals += own
        found.sizes[tp.topic] += replica.log.size_bytes
        if keeps_tombstones and needs.known:
            found.passed[replica.group] = INT64_MAX if needs.every is None else needs.every

        def arrived(age_ms: int) -> Offset:
            return max(latest_arrival(own, age_ms), groups.arrived(replica.group, age_ms))

        if replica.serving and (plan := check.plan(groups, arrived)) and plan.start > replica.log_start:
            self.deleted_jobs.add(tp, replica.log_start, plan.start, groups.queues(tp))
            replica.follow_start(plan.start)
        if replica.serving and replica.tier is not None and local is not None:
            replica.tier.release_local(check.local_start(local))
        self._cleaner.move(replica)


def _keeps_tombstones(topic: Topic) -> bool:
    """Whether the topic's groups keep its tombstones."""
    if topic.name in COORDINATED or "compact" not in topic.configs.get("cleanup.policy", ""):
        return False
    return CompactionConfig.of(topic.configs).awaits_groups


def policy_of(topic: Topic, configs: Mapping[str, str], state: ClusterState, now_ms: int) -> RetentionConfig:
    """The retention of a topic that has these configs."""
    policy = RetentionConfig.of(configs)
    # 0.8.0 lets groups delay a deletion for ever. The upgrade deletes nothing, so the time limit counts from it.
    if not state.finalized(ELEVENTH) or (state.eleventh_ms and now_ms < state.eleventh_ms + policy.delay_ms):
        policy = policy._replace(delay_ms=-1)
    # The coordinators decide what expires in their topics, and a mirror's log start follows its source's.
    return policy._replace(delete=False) if topic.name in COORDINATED or MIRROR in topic.own else policy


def latest_arrival(arrivals: Iterable[Arrival], age_ms: int) -> Offset:
    """The offset before which some replica of a partition has had the records for longer than `age_ms`."""
    return max((each.offset for each in arrivals if each.age_ms >= age_ms), default=0)


class RetentionPlan(NamedTuple):
    """The decision of a partition's leader."""

    start: Offset
    """The new log start."""
    without_live: Offset
    """The new log start if no live group delayed the limits."""
    without_any: Offset
    """The new log start by `nebula.retention.consumed`, if all groups had passed all records."""


class ReplicaCheck:
    """Applies the rules to one replica as it is now. It changes nothing, so that previews can use it too."""

    def __init__(
        self, replica: Replica, tp: TopicPartition, topic: Topic, policy: RetentionConfig, clock: NodeClock
    ) -> None:
        self.replica, self.tp, self._topic, self.policy = replica, tp, topic, policy
        self._now_ms = clock.wall_ms() - clock.doubt_ms()
        self._slow_ms = max(0, clock.wall_ms() - int(clock.wall_s() * 1000))
        self.pieces = pieces_of(replica, slow_ms=self._slow_ms)

    def should_roll(self, policy: RetentionConfig, needs: NeededOffsets | None, is_disk_full: bool = False) -> bool:
        """Whether the check begins a new segment, so that the active one can be deleted or compacted.

        :param policy: the retention of the local files.
        :param needs: None if the groups are not known yet. A roll then changes no plan unless they have passed all.
        """
        if is_disk_full and self._topic.name in COORDINATED and self.pieces[-1].size > MAX_STATE_BYTES:
            return True
        # Retries and schedules keep a passed active segment while there is space.
        may_free = is_disk_full or not self._topic.holds_waiting_records
        return self._is_active_old(policy) or (may_free and self._is_active_passed(needs))

    def _is_active_old(self, policy: RetentionConfig) -> bool:
        replica, pieces, now_ms = self.replica, self.pieces, self._now_ms
        facts = pieces[-1], replica.log.ages.active_ms(), replica.log.log_start, replica.high_watermark, now_ms, policy
        if not wants_roll(*facts):  # this needs no system call
            return False
        opened_ms = replica.log.ages.arrival_ms(len(pieces) - 2) + self._slow_ms if len(pieces) > 1 else 0
        return opened_ms > now_ms + MAX_FUTURE_MS or wants_roll(*facts, min(now_ms, opened_ms))

    def _is_active_passed(self, needs: NeededOffsets | None) -> bool:
        """Whether the records of the active segment stay only because it is the active one."""
        policy, active = self.policy, self.pieces[-1]
        if not (policy.delete and policy.consumed and not policy.consumed_ms and active.newest_ms >= 0):
            return False
        if needs is None:
            return policy.segments <= 0
        if not needs.known or needs.every is None:
            return False
        return _next_record(self.replica, needs.every, active.end) >= active.end

    def assume_roll(self) -> None:
        """Continue as if the active segment had been rolled."""
        end = self.pieces[-1].end
        self.pieces = SegmentSummaries.of([*self.pieces, SegmentSummary(end, end, 0, -1)])

    def arrivals(self) -> list[Arrival]:
        """For each age that the rules ask about, the records that this replica has had for longer, if there are any."""
        replica, found = self.replica, []
        for age_ms in sorted(self.policy.ages_ms):
            count = count_expired(self.pieces, self._now_ms, age_ms)
            if count := count_arrived(count, replica.log.ages.arrival_ms, self._now_ms - age_ms - self._slow_ms):
                found.append(Arrival(replica.group, age_ms, min(replica.high_watermark, self.pieces[count].base)))
        return found

    def plan(self, groups: GroupNeeds, arrived: Arrived) -> RetentionPlan | None:
        """Decide where a leader's log shall begin. None while the content of the bucket is unknown.

        :param arrived: evaluates the `arrivals` of all replicas.
        """
        replica, tp, topic, policy, high = self.replica, self.tp, self._topic, self.policy, self.replica.high_watermark
        if not policy.asks_groups:
            return RetentionPlan(*[replica.log_start] * 3)
        if (segments := self._all_segments()) is None:
            return None

        def start(rules: RetentionConfig, needs: NeededOffsets) -> Offset:
            local = self.pieces[0].base  # the timestamps decide alone for what is only in the bucket
            offset = new_start(segments, high, self._now_ms, rules, needs, lambda age_ms: max(local, arrived(age_ms)))
            return max(replica.log_start, offset)

        without_live = start(policy, NeededOffsets(True))
        without_any = start(policy, NeededOffsets(True, 0, high)) if policy.consumed else replica.log_start
        known, live, every = groups.needs(policy.idle_ms, tp)
        if topic.retries is not None and all(each.group != topic.retries.group for each in groups.queues(tp)):
            begins = topic.retries.start_of(tp.partition)  # earlier retries were discarded with their group
            every = begins if every is None else min(begins, every)
        if max(without_live, without_any) == replica.log_start:
            return RetentionPlan(*[replica.log_start] * 3)
        live = None if live is None else _next_record(replica, live, without_live)
        every = None if every is None else _next_record(replica, every, without_any)
        return RetentionPlan(start(policy, NeededOffsets(known, live, every)), without_live, without_any)

    def _all_segments(self) -> SegmentSummaries | None:
        """The segments of the partition, including those that are only in the bucket; None while these are unknown."""
        replica = self.replica
        cold = replica.tier.summaries() if replica.tier is not None else None
        if (cold := cold if replica.has_cold_records else []) is None:
            return None
        return SegmentSummaries.of([*cold, *self.pieces] if cold else self.pieces)

    def oldest_ms(self) -> int | None:
        """The time of the first batch with records, or of the first such segment if that batch is not near the local
        start. -1 if there is no record, and None while the content of the bucket is unknown."""
        replica, start = self.replica, self.replica.log_start
        if (segments := self._all_segments()) is None:
            return None
        if not replica.has_cold_records:
            if (start := _next_record(replica, start, replica.high_watermark)) >= replica.high_watermark:
                return -1
            if (header := next(replica.log.headers_from(start))).count and not header.is_control:
                return header.newest_ms
        return next((each for each in segments.times_ms[segments.count_before(start) :] if each >= 0), -1)

    def local_start(self, local: RetentionConfig) -> Offset:
        """The offset before which a tiered topic's files may be deleted, by its local retention."""
        ages, now_ms = self.replica.log.ages, self._now_ms
        # A timestamp in the future must not keep a file on the disk.
        aged = [
            piece._replace(newest_ms=ages.modified_ms(number) + self._slow_ms) if piece.newest_ms > now_ms else piece
            for number, piece in enumerate(self.pieces)
        ]
        return new_start(aged, self.replica.high_watermark, now_ms, local, NeededOffsets(True))


def _next_record(replica: Replica, offset: Offset, limit: Offset) -> Offset:
    """`offset`, or the end of the transaction markers there, if it is before `limit`.
    A consumer that has read everything may commit the offset of the last marker."""
    if replica.log.rows()[0].base.offset <= offset < limit:
        for header in islice(replica.log.headers_from(offset), MAX_MARKERS):
            if (header.count and not header.is_control) or offset >= limit:
                break
            offset = max(offset, header.end_offset)
    return offset


def pieces_of(replica: Replica, rows: Sequence[Segment] | None = None, slow_ms: int = 0) -> SegmentSummaries:
    """The log's segments as retention and compaction see them.
    `rows` begin with the log's first segment; without them, all are taken.

    :param slow_ms: by how much this machine's clock is behind.
        Records without a time are as old as their file, by that clock.
    """
    log = replica.log
    segments = log.rows() if rows is None else rows
    times_ms = log.ages.timestamps_ms(segments)
    for number in [number for number, time_ms in enumerate(times_ms) if time_ms < 0]:
        newest_ms = log.ages.newest_ms(number)
        times_ms[number] = newest_ms + slow_ms * (newest_ms >= 0)
    sizes = [row.size for row in segments]
    return SegmentSummaries(lambda number: (segments[number].base.offset, segments[number].end.offset), sizes, times_ms)
