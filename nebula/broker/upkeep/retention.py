"""Retention: every few minutes each local replica is checked, and the logs that this node leads are trimmed."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Protocol

from attrs import define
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
from nebula.cluster.cleaning import NeededOffsets, RetentionConfig, SegmentSummaries, new_start, wants_roll
from nebula.cluster.mirrors import MIRROR
from nebula.cluster.state import ClusterState
from nebula.cluster.tiering import local_retention
from nebula.cluster.topics import COORDINATED
from nebula.model import TopicPartition
from nebula.storage.segment import Segment

CHECK_US = 40
"""The work of checking one partition."""

GroupNeedsQuery = list[tuple[int, list[str]]]
"""Rows of an idle time and topic names. A group counts as active for that many milliseconds after its last commit."""


class GroupNeeds(Protocol):
    """The offsets that consumer groups have read in the requested topics."""

    def needs(self, idle_ms: int, tp: TopicPartition) -> NeededOffsets: ...
    def queues(self, tp: TopicPartition) -> Sequence[QueuePosition]: ...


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
        consumed = await self._consumed(self._question(policies))
        async for replica in visit_slowly(self._replicas.by_name.values(), self._clock, CHECK_US):
            if (tp := replica.tp) is not None and (policy := policies.get(tp.topic)) and self._replicas.has(replica):
                self._cleaner.call_replica(replica, self._one, tp, replica, policy, local.get(tp.topic), consumed)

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
        tp: TopicPartition,
        replica: Replica,
        policy: RetentionConfig,
        local: RetentionConfig | None,
        groups: GroupNeeds,
    ) -> None:
        """Apply retention to one replica. `local` is the topic's local retention, if it uses tiered storage."""
        needs = groups.needs(policy.idle_ms, tp)
        log, now_ms = replica.log, self._clock.wall_ms() - self._clock.doubt_ms()
        slow_ms = max(0, self._clock.wall_ms() - int(self._clock.wall_s() * 1000))
        pieces = pieces_of(replica, slow_ms=slow_ms)
        high = replica.high_watermark
        if wants_roll(pieces[-1], log.ages.active_ms(), log.log_start, high, now_ms, local or policy):
            if replica.roll():
                pieces = pieces_of(replica, slow_ms=slow_ms)
        cold = replica.tier.summaries() if replica.tier is not None else None
        cold = cold if replica.has_cold_records else []
        if replica.serving and cold is not None:
            start = new_start([*cold, *pieces] if cold else pieces, high, now_ms, policy, needs)
            if start > replica.log_start:
                self.deleted_jobs.add(tp, replica.log_start, start, groups.queues(tp))
                replica.follow_start(start)
        if replica.serving and replica.tier is not None and local is not None:
            # A timestamp in the future must not keep a file on the disk.
            aged = [
                piece._replace(newest_ms=log.ages.modified_ms(number) + slow_ms) if piece.newest_ms > now_ms else piece
                for number, piece in enumerate(pieces)
            ]
            replica.tier.release_local(new_start(aged, high, now_ms, local, needs))
        self._cleaner.move(replica)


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
