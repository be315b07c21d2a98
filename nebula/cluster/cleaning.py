"""Decides what to delete of a partition's log, by its topic's configs. The broker's cleaner carries it out.

Retention decides where the log shall begin.

Rules:

1. Only whole segments are deleted, oldest first.
   The active segment (the one that is written to) and segments that are not committed stay.
2. A segment is due if it is too old (`retention.ms`), by both its timestamps and its arrival,
   or if the log is too large (`retention.bytes`) or has too many segments (`nebula.retention.segments`).
3. Under a limit that somebody has set, segments that a live consumer group has not consumed are kept even if they are
   due (`nebula.retention.groups`), up to `nebula.retention.group.bytes`. While it is unknown what the groups have
   consumed, they count as having consumed nothing. A share group is always live.
4. The default age limit, which nobody has set, deletes only what every group has finished, live or not. So it deletes
   nothing without a group. `nebula.retention.group.bytes` limits this only if somebody has set that.
5. Segments that *every* group has consumed may be deleted before they are due, if the topic says so
   (`nebula.retention.consumed`).

Compaction is worth a pass in two cases. Either at least `min.cleanable.dirty.ratio` of the bytes that may be compacted
were not compacted before, or one of their records is older than `max.compaction.lag.ms`. Active segments cannot be
compacted, so the active segment ends by that age.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from nebula.cluster.configs import INT64_MAX, RETENTION_MS, UNRECONCILED, effective_config, is_being_promoted, is_tiered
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
    """The smallest offset that a live group has committed; None if no live group reads here."""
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
    by_default: bool = False
    """Whether rule 4 applies to `ms`."""
    is_group_bytes_set: bool = False

    @classmethod
    def of(cls, configs: Mapping[str, str]) -> RetentionConfig:
        """Read the effective values from the configs that are set for a topic or its cluster."""

        def number(name: str) -> int:
            return int(effective_config(configs, name))

        def flag(name: str) -> bool:
            return effective_config(configs, name) == "true"

        policies = effective_config(configs, "cleanup.policy").split(",")
        compact = "compact" in policies
        return cls(
            "delete" in policies,
            number("retention.ms"),
            number("retention.bytes"),
            -1 if is_tiered(configs) else number("nebula.retention.segments"),  # it limits only local files
            flag("nebula.retention.groups"),
            number("nebula.retention.group.bytes"),
            number("nebula.retention.group.idle.ms"),
            flag("nebula.retention.consumed"),
            min(number("segment.ms"), number("max.compaction.lag.ms")) if compact else number("segment.ms"),
            RETENTION_MS not in configs and flag("nebula.retention.groups"),
            "nebula.retention.group.bytes" in configs,
        )

    @property
    def asks_groups(self) -> bool:
        """Whether the groups' positions are needed: for the decision, or to count the jobs that it deletes."""
        return self.delete and (self.consumed or max(self.ms, self.bytes, self.segments) >= 0)


def new_start(
    segments: Sequence[SegmentSummary],
    high_watermark: Offset,
    now_ms: int,
    policy: RetentionConfig,
    needs: NeededOffsets,
    arrived: Offset = INT64_MAX,
) -> Offset:
    """The new log start: the first segment's base if nothing is deleted. The last segment is the active one.

    :param arrived: the records before this offset have been in the log for longer than the age limit.
    """
    segments = SegmentSummaries.of(segments)
    count = min(segments.count_before(high_watermark), len(segments) - 1)  # rule 1
    if not policy.delete or not count:
        return segments[0].base
    old = min(count, count_expired(segments, now_ms, policy, arrived))
    due = min(count, max(_count_over_size(segments, policy), _count_over_limit(segments, policy)))
    if not policy.by_default:
        due = max(due, old)
    if policy.groups:
        due = _limit_by_groups(segments, due, policy.group_bytes, needs)
    finished = needs.every if needs.known and needs.every is not None else -1
    if policy.by_default:
        max_bytes = policy.group_bytes if policy.is_group_bytes_set else -1
        due = max(due, _limit_by_groups(segments, old, max_bytes, NeededOffsets(True, finished)))
    if policy.consumed:
        due = max(due, min(count, segments.count_before(finished)))
    return segments[due].base


def count_expired(segments: SegmentSummaries, now_ms: int, policy: RetentionConfig, arrived: Offset = INT64_MAX) -> int:
    """How many sealed segments are beyond the age limit. `arrived` is that of `new_start`."""
    count = min(_count_too_old(segments, now_ms, policy.ms), len(segments) - 1) if policy.delete else 0
    return min(count, segments.count_before(arrived)) if count else 0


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


def _count_too_old(segments: SegmentSummaries, now_ms: int, limit_ms: int) -> int:
    """How many segments are too old.
    Compaction can leave one without records: it is deleted with the next old one behind it."""
    count = segments.count_older(now_ms - limit_ms) if limit_ms >= 0 else 0
    while count and segments.times_ms[count - 1] < 0:
        count -= 1
    return count


def _count_over_size(segments: SegmentSummaries, policy: RetentionConfig) -> int:
    sizes = segments.sizes
    count, total = 0, sum(sizes)
    if policy.bytes >= 0:
        while count < len(sizes) and total - sizes[count] >= policy.bytes:
            total -= sizes[count]
            count += 1
    return count


def _count_over_limit(segments: Sequence[SegmentSummary], policy: RetentionConfig) -> int:
    return max(0, len(segments) - policy.segments) if policy.segments >= 1 else 0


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

    @property
    def limited(self) -> bool:
        """Whether the topic limits how long a record may stay uncompacted."""
        return self.compact and self.max_lag_ms < INT64_MAX

    @classmethod
    def of(cls, configs: Mapping[str, str]) -> CompactionConfig:
        """Read the effective values from a topic's configs."""
        is_held = bool(configs.get(UNRECONCILED)) and not configs.get("nebula.mirror")
        return cls(
            # A tiered topic may get the policy by a later default of the cluster. Its deleted keys would come back.
            "compact" in effective_config(configs, "cleanup.policy").split(",")
            and not is_tiered(configs)
            and not (is_held or is_being_promoted(configs)),
            float(effective_config(configs, "min.cleanable.dirty.ratio")),
            int(effective_config(configs, "min.compaction.lag.ms")),
            int(effective_config(configs, "delete.retention.ms")),
            int(effective_config(configs, "max.compaction.lag.ms")),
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
