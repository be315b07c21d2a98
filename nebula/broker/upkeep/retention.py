"""Retention: every few minutes each local replica is checked, and the logs that this node leads are trimmed.

`nebula.cluster.cleaning` has the rules. A record's arrival is the time of its segment's file (`nebula.storage`). On a
replica that was moved or rebuilt, that is the time of the copy. So the leader also uses what the other replicas have
found in their latest check.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from itertools import islice
from typing import NamedTuple, Protocol

from attrs import Factory, define
from twisted.internet.defer import Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from nebula.broker.health.problems import HoldReason, RetentionHold
from nebula.broker.process.clock import NodeClock
from nebula.broker.process.turns import TimedPace, Turns
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.replica_manager import Replicas
from nebula.broker.replicas.rounds import visit_slowly
from nebula.broker.upkeep.cleaner import Cleaner
from nebula.broker.upkeep.deleted_jobs import DeletedJobs, QueuePosition
from nebula.broker.upkeep.holds import TopicHold, by_topic
from nebula.cluster.cleaning import (
    NeededOffsets,
    RetentionConfig,
    SegmentSummaries,
    SegmentSummary,
    count_arrived,
    count_expired,
    new_start,
    wants_roll,
)
from nebula.cluster.mirrors import MIRROR
from nebula.cluster.state import ClusterState
from nebula.cluster.tiering import local_retention
from nebula.cluster.topics import COORDINATED, Topic
from nebula.model import TIME_UNITS_MS, GroupID, Offset, TopicPartition
from nebula.records.letters import has_letters, is_letter_topic
from nebula.storage.segment import Segment

CHECK_US = 40
"""The work of checking one partition."""
MAX_MARKERS = 16
"""The batches without records that are skipped on the way to a record."""
MAX_SEARCHED_BYTES = 4 << 20
"""The decompressed size of a batch that is searched for dead letters."""
MAX_FUTURE_MS = 3_600_000
"""A file's time that is further ahead than this is from a wrong clock."""
GROUP_REASONS = "active_group", "idle_group"

GroupNeedsQuery = list[tuple[int, list[str]]]
"""Rows of an idle time and topic names. A group counts as active for that many milliseconds after its last commit."""


class Arrival(NamedTuple):
    """A replica has had the committed records before `offset` for longer than `age_ms`."""

    group: GroupID
    age_ms: int
    offset: Offset


class GroupNeeds(Protocol):
    """The offsets that consumer groups have read in the requested topics, and the `Arrival`s of all nodes."""

    def needs(self, idle_ms: int, tp: TopicPartition) -> NeededOffsets: ...
    def queues(self, tp: TopicPartition) -> Sequence[QueuePosition]: ...
    def slowest(self, idle_ms: int, tp: TopicPartition, is_live: bool) -> str: ...
    def arrived(self, group: GroupID, age_ms: int) -> Offset: ...


@define
class RoundResult:
    """The result of one retention check."""

    arrivals: list[Arrival] = Factory(list)
    holds: dict[GroupID, TopicHold] = Factory(dict)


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

    def __attrs_post_init__(self) -> None:
        self._next = self._clock.seconds() + self._every_s
        self._running = False
        self.deleted_jobs = DeletedJobs(self._replicas.me.node, self._clock.seconds)
        self._latest = RoundResult()
        self._holds: list[TopicHold] = []

    @property
    def arrivals(self) -> list[Arrival]:
        return self._latest.arrivals

    def holds(self) -> list[TopicHold]:
        """The topics that the latest check has kept beyond their age, the largest first."""
        topics = self._state().topics.topics
        return [each for each in self._holds if each[0] in topics]

    def tick(self) -> None:
        """Begin a retention check if one is due and the previous one has finished."""
        now = self._clock.seconds()
        if self._running or now < self._next:
            return
        self._running, self._next = True, now + self._every_s

        def over(outcome: object) -> None:
            self._running = False
            if isinstance(outcome, Failure):
                self.log.failure("a retention check failed", failure=outcome)

        Deferred.fromCoroutine(self._round()).addBoth(over)

    async def _round(self) -> None:
        topics = TimedPace(Turns(self._clock)).through(self._state().topics.topics.values(), 10)
        policies = {topic.name: policy_of(topic, topic.configs) async for topic in topics}
        by_id = self._state().topics.by_id
        local = {by_id[each].name: local_retention(by_id[each].configs) for each in self._state().tiered & by_id.keys()}
        consumed, found = await self._consumed(self._question(policies)), RoundResult()
        async for replica in visit_slowly(self._replicas.by_name.values(), self._clock, CHECK_US):
            if (tp := replica.tp) is not None and (policy := policies.get(tp.topic)) and self._replicas.has(replica):
                self._cleaner.call_replica(replica, self._one, replica, policy, local.get(tp.topic), consumed, found)
        self._latest, self._holds = found, by_topic(found.holds.values())

    def _question(self, policies: dict[str, RetentionConfig]) -> GroupNeedsQuery:
        """The topics with partitions led by this node whose retention concerns groups."""
        led = {tp.topic for tp in self._replicas.leading.values()}
        by_idle: dict[int, list[str]] = {}
        for name, policy in policies.items():
            if name in led and policy.asks_groups:
                by_idle.setdefault(policy.idle_ms, []).append(name)
        return sorted(by_idle.items())

    def _one(
        self,
        replica: Replica,
        policy: RetentionConfig,
        local: RetentionConfig | None,
        groups: GroupNeeds,
        found: RoundResult,
    ) -> None:
        """Apply retention to one replica. `local` is the topic's local retention, if it uses tiered storage."""
        tp = replica.tp
        if tp is None or (topic := self._state().topics.topics.get(tp.topic)) is None:
            return
        check = ReplicaCheck(replica, tp, topic, policy, self._clock)
        if check.is_roll_due(local or policy) and replica.roll():
            check = ReplicaCheck(replica, tp, topic, policy, self._clock)
        if (arrived := check.arrived()) > check.pieces[0].base:
            found.arrivals.append(Arrival(replica.group, policy.ms, arrived))
        if replica.serving and (plan := check.plan(groups, max(arrived, groups.arrived(replica.group, policy.ms)))):
            if plan.start > replica.log_start:
                self.deleted_jobs.add(tp, replica.log_start, plan.start, groups.queues(tp))
                replica.follow_start(plan.start)
            self._note_hold(check, plan, groups, found)
        if replica.serving and replica.tier is not None and local is not None:
            replica.tier.release_local(check.local_start(local))
        self._cleaner.move(replica)

    def _note_hold(self, check: ReplicaCheck, plan: RetentionPlan, groups: GroupNeeds, found: RoundResult) -> None:
        """Note the expired records that stay."""
        replica, tp, policy, segments, needs = check.replica, check.tp, check.policy, plan.segments, plan.needs
        if plan.start >= (expired_end := segments[plan.expired].base):
            return
        if not needs.known:
            if replica.group in self._latest.holds:
                found.holds[replica.group] = self._latest.holds[replica.group]
            return
        is_live = needs.live is not None and _next_record(replica, needs.live, expired_end) < expired_end
        reason: HoldReason = "active_group" if is_live or not policy.by_default else "idle_group"
        if reason == "idle_group" and (plan.keeps_letters or needs.every is None):
            reason = "dead_letters" if plan.keeps_letters else "no_group"
        hold = RetentionHold(
            reason=reason,
            group=groups.slowest(policy.idle_ms, tp, reason == "active_group") if reason in GROUP_REASONS else "",
            age_ms=policy.ms,
            bytes=sum(segments.sizes[segments.count_before(plan.start) : plan.expired]),
            bytes_per_day=sum(segments.sizes[plan.expired :]) * TIME_UNITS_MS["d"] // max(1, policy.ms),
        )
        found.holds[replica.group] = tp.topic, hold


def policy_of(topic: Topic, configs: Mapping[str, str]) -> RetentionConfig:
    """The retention of a topic that has these configs."""
    policy = RetentionConfig.of(configs)
    # The coordinators decide what expires in their topics, and a mirror's log start follows its source's.
    return policy._replace(delete=False) if topic.name in COORDINATED or MIRROR in topic.own else policy


class RetentionPlan(NamedTuple):
    """The decision of a partition's leader."""

    start: Offset
    segments: SegmentSummaries
    """The segments of the partition, including those that are only in the bucket."""
    expired: int
    """How many of them are beyond the age limit."""
    needs: NeededOffsets
    keeps_letters: bool


class ReplicaCheck:
    """Applies the rules to one replica as it is now. It changes nothing, so that previews can use it too."""

    def __init__(
        self, replica: Replica, tp: TopicPartition, topic: Topic, policy: RetentionConfig, clock: NodeClock
    ) -> None:
        self.replica, self.tp, self._topic, self.policy = replica, tp, topic, policy
        self._now_ms = clock.wall_ms() - clock.doubt_ms()
        self._slow_ms = max(0, clock.wall_ms() - int(clock.wall_s() * 1000))
        self.pieces = pieces_of(replica, slow_ms=self._slow_ms)

    def is_roll_due(self, policy: RetentionConfig) -> bool:
        """Whether the active segment is too old."""
        replica, pieces, now_ms = self.replica, self.pieces, self._now_ms
        facts = pieces[-1], replica.log.ages.active_ms(), replica.log.log_start, replica.high_watermark, now_ms, policy
        if not wants_roll(*facts):  # this needs no system call
            return False
        opened_ms = replica.log.ages.arrival_ms(len(pieces) - 2) + self._slow_ms if len(pieces) > 1 else 0
        return opened_ms > now_ms + MAX_FUTURE_MS or wants_roll(*facts, min(now_ms, opened_ms))

    def assume_roll(self) -> None:
        """Continue as if the active segment had been rolled."""
        end = self.pieces[-1].end
        self.pieces = SegmentSummaries.of([*self.pieces, SegmentSummary(end, end, 0, -1)])

    def arrived(self) -> Offset:
        """The offset before which this replica has had the records for longer than the age limit."""
        count = count_expired(self.pieces, self._now_ms, self.policy)
        count = count_arrived(count, self.replica.log.ages.arrival_ms, self._now_ms - self.policy.ms - self._slow_ms)
        return min(self.replica.high_watermark, self.pieces[count].base)

    def plan(self, groups: GroupNeeds, arrived: Offset) -> RetentionPlan | None:
        """Decide where a leader's log shall begin. None while the content of the bucket is unknown.

        :param arrived: the largest result of `arrived` among the replicas.
        """
        replica, tp, topic, policy, high = self.replica, self.tp, self._topic, self.policy, self.replica.high_watermark
        cold = replica.tier.summaries() if replica.tier is not None else None
        if (cold := cold if replica.has_cold_records else []) is None:
            return None
        segments = SegmentSummaries.of([*cold, *self.pieces] if cold else self.pieces)
        needs = groups.needs(policy.idle_ms, tp)
        expired = count_expired(segments, self._now_ms, policy, min(arrived, high))
        expired_end = segments[expired].base
        if topic.retries is not None and all(each.group != topic.retries.group for each in groups.queues(tp)):
            begins = topic.retries.start_of(tp.partition)  # earlier retries were discarded with their group
            needs = needs._replace(every=begins if needs.every is None else min(begins, needs.every))
        keeps_letters = False
        if policy.by_default and expired_end > replica.log_start:
            finished = _next_record(replica, needs.every, expired_end) if needs.every is not None else 0
            deleted_end = segments[min(expired, segments.count_before(finished))].base
            keeps_letters = _has_letters(replica, topic, deleted_end)
            if needs.every is not None and not (keeps_letters and policy.consumed):
                needs = needs._replace(every=0 if keeps_letters else finished)
        start = max(replica.log_start, new_start(segments, high, self._now_ms, policy, needs, arrived))
        return RetentionPlan(start, segments, expired, needs, keeps_letters)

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


def _has_letters(replica: Replica, topic: Topic, end: Offset) -> bool:
    """Whether a partition holds dead letters: by its topic, or by the first or the last local batch before `end`."""
    if is_letter_topic(topic.name, topic.configs):
        return True
    first = replica.local_start
    offsets = (_next_record(replica, first, end), end - 1) if first < end else ()
    batches = (batch for offset in offsets for batch in replica.log.read_records_at(offset, 1, replica.high_watermark))
    return any(has_letters(batch, MAX_SEARCHED_BYTES) for batch in batches)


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
