"""Decides what to delete of a partition's log, by its topic's configs. The broker's cleaner carries it out.

Retention decides where the log shall begin. Without a limit, and without rule 4, it deletes nothing.

Rules:

1. Only whole segments are deleted, oldest first.
   The active segment (the one that is written to) and segments that are not committed stay.
2. A segment is *due* if it is too old (`retention.ms`), by both its timestamps and its arrival,
   or if the log is too large (`retention.bytes`) or has too many segments (`nebula.retention.segments`).
3. A due segment stays while a *live* group, which still reads the topic, has not passed it (`nebula.retention.groups`).
   That keeps at most `nebula.retention.group.bytes`, and lasts for at most `nebula.retention.group.idle.ms`.
   While the groups' positions are unknown, they count as having passed nothing.
4. With `nebula.retention.consumed`, a segment is also deleted once it has the minimum age, and *every* group of the
   topic has passed it, live or not. A topic without a group keeps it.

Compaction is worth a pass in two cases. Either at least `min.cleanable.dirty.ratio` of the bytes that may be compacted
were not compacted before, or one of their records is older than `max.compaction.lag.ms`. Active segments cannot be
compacted, so the active segment ends by that age.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from nebula.cluster.configs import (
    CONSUMED,
    INT64_MAX,
    TOMBSTONE_MS,
    UNRECONCILED,
    effective_config,
    is_being_promoted,
    is_tiered,
    tombstone_ms,
)
from nebula.model import Offset

MAX_AGE_CHECKS = 8
"""How many uncompacted segments are checked for their age at once, oldest first.
Each check is a read on the reactor's thread. The others are checked when these are compacted."""


class SegmentSummary(NamedTuple):
    """The facts about a segment that retention needs."""

    base: Offset
    end: Offset
    size: int
    newest_ms: int
    """The largest timestamp of its records; -1 if it has none."""


class SegmentSummaries(Sequence[SegmentSummary]):
    """The summaries of a log's segments, each made when it is needed. A log may have tens of thousands."""

    def __init__(self, offsets: Callable[[int], tuple[Offset, Offset]], sizes: list[int], times_ms: list[int]) -> None:
        """`offsets` returns the base and the end of the segment with a number."""
        self._offsets = offsets
        self.sizes = sizes
        self.times_ms = times_ms

    @classmethod
    def of(cls, segments: Sequence[SegmentSummary]) -> SegmentSummaries:
        if isinstance(segments, SegmentSummaries):
            return segments
        return cls(
            lambda number: segments[number][:2], [each.size for each in segments], [each.newest_ms for each in segments]
        )

    def __len__(self) -> int:
        return len(self.sizes)

    def __getitem__(self, number: Any) -> Any:
        if isinstance(number, slice):
            return [self[each] for each in range(len(self))[number]]
        return SegmentSummary(*self._offsets(number), self.sizes[number], self.times_ms[number])

    def count_before(self, offset: Offset) -> int:
        """The number of segments that end at `offset` or earlier."""
        return bisect_right(self, offset, key=lambda segment: segment.end)

    def count_older(self, time_ms: int) -> int:
        """The number of segments before the first that has a record of `time_ms` or later."""
        return next((number for number, newest in enumerate(self.times_ms) if newest >= time_ms), len(self))


class NeededOffsets(NamedTuple):
    """The offsets that consumer groups still need in one partition (`nebula.cluster.groups.offsets`)."""

    known: bool
    """Whether all coordinators have responded."""
    live: Offset | None = None
    """The smallest position of the groups that still read the topic; None if there is none."""
    every: Offset | None = None
    """The smallest offset that any group has committed, which is 0 for a group without a position here;
    None if the topic has no group."""


class RetentionConfig(NamedTuple):
    """A topic's configs about retention; times in milliseconds, sizes in bytes, -1 for no limit."""

    delete: bool
    ms: int
    bytes: int
    segments: int
    groups: bool
    group_bytes: int
    idle_ms: int
    consumed: bool
    segment_ms: int
    """The age at which the active segment ends. A record can outlast its limit by the age of its segment."""
    consumed_ms: int = 0
    """The minimum age of rule 4."""
    delay_ms: int = -1
    """The time limit of rule 3."""

    @classmethod
    def of(cls, configs: Mapping[str, str]) -> RetentionConfig:
        """Read the effective values from the configs that are set for a topic or its cluster."""

        def number(name: str) -> int:
            return int(effective_config(configs, name))

        policies, consumed = effective_config(configs, "cleanup.policy").split(","), effective_config(configs, CONSUMED)
        consumed_ms = 0 if consumed in ("true", "false") else int(consumed)
        ages_ms = [number("segment.ms"), *([number("max.compaction.lag.ms")] if "compact" in policies else ())]
        ages_ms += [each for each in (number("retention.ms"), consumed_ms) if each > 0 and "delete" in policies]
        return cls(
            delete="delete" in policies,
            ms=number("retention.ms"),
            bytes=number("retention.bytes"),
            segments=-1 if is_tiered(configs) else number("nebula.retention.segments"),  # it limits only local files
            groups=effective_config(configs, "nebula.retention.groups") == "true",
            group_bytes=number("nebula.retention.group.bytes"),
            idle_ms=number("nebula.retention.group.idle.ms"),
            consumed=consumed != "false",
            segment_ms=min(ages_ms),
            consumed_ms=consumed_ms,
            delay_ms=number("nebula.retention.group.idle.ms"),
        )

    @property
    def has_limit(self) -> bool:
        """Whether rule 2 applies."""
        return self.delete and (self.ms >= 0 or self.bytes >= 0 or self.segments > 0)

    @property
    def asks_groups(self) -> bool:
        """Whether the groups' positions are needed: for the decision, or to count the jobs that it deletes."""
        return self.has_limit or (self.delete and self.consumed)

    @property
    def ages_ms(self) -> set[int]:
        """The ages for which the rules need to know which records have arrived before them."""
        ages = {self.consumed_ms} if self.consumed and self.consumed_ms else set()
        delays = (0, self.delay_ms) if self.groups and self.delay_ms > 0 else (0,)
        ages |= {self.ms + each for each in delays if self.ms >= 0}
        ages |= {each for each in delays if each and (self.bytes >= 0 or self.segments > 0)}
        return ages if self.delete else set()


Arrived = Callable[[int], Offset]
"""Takes an age in milliseconds, and returns the offset before which the records have been in the log for longer."""


def all_arrived(_age_ms: int) -> Offset:
    """The `Arrived` with which the timestamps decide alone."""
    return INT64_MAX


def new_start(
    segments: Sequence[SegmentSummary],
    high_watermark: Offset,
    now_ms: int,
    policy: RetentionConfig,
    needs: NeededOffsets,
    arrived: Arrived = all_arrived,
) -> Offset:
    """The new log start: the first segment's base if nothing is deleted. The last segment is the active one."""
    segments = SegmentSummaries.of(segments)
    sealed = min(segments.count_before(high_watermark), len(segments) - 1)  # rule 1
    if not policy.delete or not sealed:
        return segments[0].base

    def count_older(age_ms: int) -> int:
        count = min(sealed, count_expired(segments, now_ms, age_ms))
        return count and min(count, segments.count_before(arrived(age_ms)))

    def count_due(ago_ms: int) -> int:
        """The segments that were due some time ago. Those that have arrived since do not count for the size."""
        sizes = segments.sizes[: count_older(ago_ms)] if ago_ms else segments.sizes
        by_age = count_older(policy.ms + ago_ms) if policy.ms >= 0 else 0
        by_number = len(sizes) - policy.segments if policy.segments > 0 else 0
        return min(sealed, max(by_age, by_number, _count_over_size(sizes, policy.bytes)))

    count = count_due(0)
    if policy.groups and count:
        overdue = count_due(policy.delay_ms) if policy.delay_ms >= 0 else 0
        count = max(overdue, _limit_by_groups(segments, count, policy.group_bytes, needs))
    if policy.consumed and needs.known and needs.every is not None:
        old_enough = count_older(policy.consumed_ms) if policy.consumed_ms else sealed
        count = max(count, min(old_enough, segments.count_before(needs.every)))
    return segments[count].base


def count_expired(segments: SegmentSummaries, now_ms: int, age_ms: int) -> int:
    """How many sealed segments have only timestamps beyond an age.
    Compaction can leave one without records: it is deleted with the next old one behind it."""
    count = segments.count_older(now_ms - age_ms)
    while count and segments.times_ms[count - 1] < 0:
        count -= 1
    return min(count, len(segments) - 1)


def count_arrived(count: int, arrival_ms: Callable[[int], int], before_ms: int) -> int:
    """How many of the first `count` segments are known to have arrived before a time.

    Records arrive in order, so one old segment proves that for all earlier ones, whatever their files say.
    """
    if not count or arrival_ms(count - 1) < before_ms:
        return count
    return bisect_left(range(count - 1), True, key=lambda number: arrival_ms(number) >= before_ms)


def wants_roll(
    active: SegmentSummary,
    began_ms: int,
    log_start: Offset,
    high_watermark: Offset,
    now_ms: int,
    policy: RetentionConfig,
    opened_ms: int = 0,
) -> bool:
    """Whether to roll the active segment now, because it is too old or nothing in it is needed any more.

    `began_ms` is the timestamp of its first record, or -1. None of its records has arrived before `opened_ms`, so a
    stream of old timestamps does not leave a segment at each check. An old segment rolls even if its last batches are
    uncommitted: a follower of a busy topic nearly always has one batch whose commit it has not learned yet. A segment
    with only term markers stays, since idle partitions have no other.
    """
    if active.base == active.end:
        return False
    if active.end <= log_start or (began_ms >= 0 and max(began_ms, opened_ms) <= now_ms - policy.segment_ms):
        return True
    expires = active.end <= high_watermark and policy.delete and policy.ms >= 0 and active.newest_ms >= 0
    return expires and max(active.newest_ms, opened_ms) < now_ms - policy.ms


def _count_over_size(sizes: Sequence[int], max_bytes: int) -> int:
    count, total = 0, sum(sizes)
    while max_bytes >= 0 and count < len(sizes) and total - sizes[count] >= max_bytes:
        total -= sizes[count]
        count += 1
    return count


def _limit_by_groups(segments: SegmentSummaries, due: int, max_bytes: int, needs: NeededOffsets) -> int:
    """How many of the first `due` segments are deleted although groups may need some of them (rule 3)."""
    if needs.known and needs.live is None:
        return due
    floor = needs.live if needs.known and needs.live is not None else segments[0].base
    first = min(due, segments.count_before(floor))
    kept = sum(segments.sizes[first:due])
    while first < due and 0 <= max_bytes < kept:
        kept -= segments.sizes[first]
        first += 1
    return first


class CompactionConfig(NamedTuple):
    """A topic's configs about compaction; times in milliseconds."""

    compact: bool
    ratio: float
    lag_ms: int
    tombstone_ms: int
    max_lag_ms: int = INT64_MAX
    awaits_groups: bool = False
    """Whether a tombstone also stays until every group of the topic has passed it."""
    merge_ms: int = INT64_MAX
    """Only the segments of one such period are merged. Otherwise old records would keep joining new ones, and never
    reach the age limit."""

    @property
    def limited(self) -> bool:
        """Whether the topic limits how long a record may stay uncompacted."""
        return self.compact and self.max_lag_ms < INT64_MAX

    @classmethod
    def of(cls, configs: Mapping[str, str]) -> CompactionConfig:
        """Read the effective values from a topic's configs."""
        retention = RetentionConfig.of(configs)
        has_age_limit = retention.delete and (retention.ms >= 0 or retention.consumed_ms > 0)
        is_held = bool(configs.get(UNRECONCILED)) and not configs.get("nebula.mirror")
        return cls(
            # A tiered topic may get the policy by a later default of the cluster. Its deleted keys would come back.
            "compact" in effective_config(configs, "cleanup.policy").split(",")
            and not is_tiered(configs)
            and not (is_held or is_being_promoted(configs)),
            float(effective_config(configs, "min.cleanable.dirty.ratio")),
            int(effective_config(configs, "min.compaction.lag.ms")),
            tombstone_ms(configs),
            int(effective_config(configs, "max.compaction.lag.ms")),
            retention.groups and int(effective_config(configs, TOMBSTONE_MS)) < 0,
            retention.segment_ms if has_age_limit else INT64_MAX,
        )


class CompactionGain(NamedTuple):
    """The estimated benefit of compacting a log."""

    segments: int
    """How many segments, from the first on, are old enough to be compacted."""
    dirty: float
    """The part of their bytes that was not compacted before, 0 to 1."""
    overdue: bool = False
    """Whether a record in that part has been uncompacted for too long."""


def compaction_gain(
    segments: Sequence[SegmentSummary],
    clean: Offset,
    now_ms: int,
    policy: CompactionConfig,
    first_ms: Callable[[int], int],
) -> CompactionGain:
    """Estimate the benefit of compacting `segments`, which are already compacted up to the offset `clean`.

    `first_ms` reads the time of a piece's first batch, and returns 0 or less if there is none. It is called only where
    it matters.
    """
    segments = SegmentSummaries.of(segments)
    count = segments.count_older(now_ms - policy.lag_ms + 1) if policy.lag_ms else len(segments)
    total = sum(segments.sizes[:count])
    dirty = range(segments.count_before(clean), count)
    before = now_ms - policy.max_lag_ms
    overdue = policy.limited and any(0 < first_ms(number) < before for number in dirty[:MAX_AGE_CHECKS])
    return CompactionGain(count, sum(segments.sizes[dirty.start : count]) / total if total else 0.0, overdue)


def is_due(gain: CompactionGain, policy: CompactionConfig) -> bool:
    """Whether a compaction pass would gain enough."""
    return policy.compact and gain.dirty > 0 and (gain.overdue or gain.dirty >= policy.ratio)
