"""Retention: every few minutes each local replica is checked, and the logs that this node leads are trimmed.

`nebula.cluster.cleaning` has the rules. A record's arrival is the time of its segment's file (`nebula.storage`). On a
replica that was moved or rebuilt, that is the time of the copy. So the leader also uses what the other replicas have
found in their latest check.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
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
        policies = {topic.name: RetentionConfig.of(topic.configs) async for topic in topics}
        by_id = self._state().topics.by_id
        local = {by_id[each].name: local_retention(by_id[each].configs) for each in self._state().tiered & by_id.keys()}
        for name in COORDINATED & policies.keys():  # the coordinators decide what expires in these topics
            policies[name] = policies[name]._replace(delete=False)
        for name, topic in self._state().topics.topics.items():
            if MIRROR in topic.own and name in policies:  # its log start follows the source's
                policies[name] = policies[name]._replace(delete=False)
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
        log, now_ms, high = replica.log, self._clock.wall_ms() - self._clock.doubt_ms(), replica.high_watermark
        slow_ms = max(0, self._clock.wall_ms() - int(self._clock.wall_s() * 1000))
        pieces = _roll_if_due(replica, local or policy, now_ms, slow_ms)
        count = count_expired(pieces, now_ms, policy)
        count = count_arrived(count, log.ages.arrival_ms, now_ms - policy.ms - slow_ms)
        arrived = min(high, pieces[count].base)
        if count:
            found.arrivals.append(Arrival(replica.group, policy.ms, arrived))
        cold = replica.tier.summaries() if replica.tier is not None else None
        cold = cold if replica.has_cold_records else []
        if replica.serving and cold is not None:
            segments = SegmentSummaries.of([*cold, *pieces] if cold else pieces)
            arrived = max(arrived, groups.arrived(replica.group, policy.ms))
            self._trim(replica, segments, policy, groups, now_ms, arrived, found)
        if replica.serving and replica.tier is not None and local is not None:
            # A timestamp in the future must not keep a file on the disk.
            aged = [
                piece._replace(newest_ms=log.ages.modified_ms(number) + slow_ms) if piece.newest_ms > now_ms else piece
                for number, piece in enumerate(pieces)
            ]
            replica.tier.release_local(new_start(aged, high, now_ms, local, NeededOffsets(True)))
        self._cleaner.move(replica)

    def _trim(
        self,
        replica: Replica,
        segments: SegmentSummaries,
        policy: RetentionConfig,
        groups: GroupNeeds,
        now_ms: int,
        arrived: Offset,
        found: RoundResult,
    ) -> None:
        """Move a leader's log start, and note the expired records that stay."""
        tp, high = replica.tp, replica.high_watermark
        if tp is None or (topic := self._state().topics.topics.get(tp.topic)) is None:
            return
        needs = groups.needs(policy.idle_ms, tp)
        expired = count_expired(segments, now_ms, policy, min(arrived, high))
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
        start = new_start(segments, high, now_ms, policy, needs, arrived)
        if start > replica.log_start:
            self.deleted_jobs.add(tp, replica.log_start, start, groups.queues(tp))
            replica.follow_start(start)
        if (start := max(start, replica.log_start)) >= expired_end:
            return
        if not needs.known:
            if replica.group in self._latest.holds:
                found.holds[replica.group] = self._latest.holds[replica.group]
            return
        is_live = needs.live is not None and _next_record(replica, needs.live, expired_end) < expired_end
        reason: HoldReason = "active_group" if is_live or not policy.by_default else "idle_group"
        if reason == "idle_group" and (keeps_letters or needs.every is None):
            reason = "dead_letters" if keeps_letters else "no_group"
        hold = RetentionHold(
            reason=reason,
            group=groups.slowest(policy.idle_ms, tp, reason == "active_group") if reason in GROUP_REASONS else "",
            age_ms=policy.ms,
            bytes=sum(segments.sizes[segments.count_before(start) : expired]),
            bytes_per_day=sum(segments.sizes[expired:]) * TIME_UNITS_MS["d"] // max(1, policy.ms),
        )
        found.holds[replica.group] = tp.topic, hold


def _roll_if_due(replica: Replica, policy: RetentionConfig, now_ms: int, slow_ms: int) -> SegmentSummaries:
    """Roll the active segment if it is too old, and return the log's segments."""
    log, pieces = replica.log, pieces_of(replica, slow_ms=slow_ms)
    facts = pieces[-1], log.ages.active_ms(), log.log_start, replica.high_watermark, now_ms, policy
    if not wants_roll(*facts):  # this needs no system call
        return pieces
    opened_ms = log.ages.arrival_ms(len(pieces) - 2) + slow_ms if len(pieces) > 1 else 0
    is_due = opened_ms > now_ms + MAX_FUTURE_MS or wants_roll(*facts, min(now_ms, opened_ms))
    return pieces_of(replica, slow_ms=slow_ms) if is_due and replica.roll() else pieces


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
