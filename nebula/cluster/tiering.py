"""The decisions of tiered storage: a topic's configs, and what a partition's objects cover.
`nebula.broker.tiers` carries them out."""

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import compress, count
from typing import NamedTuple

from nebula.cluster.cleaning import RetentionConfig, SegmentSummary
from nebula.cluster.configs import BadConfig, effective_config, is_tiered
from nebula.cluster.topics import INTERNAL
from nebula.model import Offset
from nebula.records.tier_metadata import Deletions
from nebula.records.tier_objects import ObjectName, outermost_objects

AS_RETENTION = -2
"""The value of `local.retention.*` that stands for the value of `retention.*`."""
GRACE_STEPS = 24
"""An object may stay for this fraction of the grace period longer."""
MAX_SUMMARIES = 5000
"""Retention sees this many objects one by one, which takes a few milliseconds,
and all later ones as a single segment."""


class TierConfig(NamedTuple):
    """A topic's configs about tiered storage."""

    uploads: bool
    """Whether records are uploaded, and local retention applies."""
    discards: bool
    """Whether tiered storage is switched off, and the records that are only in the bucket are to be deleted."""
    upload_ms: int

    @classmethod
    def of(cls, configs: Mapping[str, str]) -> TierConfig:
        return cls(
            is_tiered(configs) and effective_config(configs, "remote.log.copy.disable") == "false",
            not is_tiered(configs) and effective_config(configs, "remote.log.delete.on.disable") == "true",
            int(effective_config(configs, "nebula.tier.upload.ms")),
        )


def local_retention(configs: Mapping[str, str]) -> RetentionConfig | None:
    """The retention of a topic's segment files; None if it uploads nothing.
    Lagging groups do not count, because they read the bucket."""
    if not TierConfig.of(configs).uploads:
        return None
    total = RetentionConfig.of(configs)
    ms, size = (int(effective_config(configs, f"local.retention.{unit}")) for unit in ("ms", "bytes"))
    return total._replace(
        delete=True,
        ms=total.ms if ms == AS_RETENTION else ms,
        bytes=total.bytes if size == AS_RETENTION else size,
        segments=int(effective_config(configs, "nebula.retention.segments")),
        groups=False,
        consumed=False,
    )


def validate_tiering(topic: str, before: Mapping[str, str], after: Mapping[str, str], has_tier: bool) -> None:
    """Check a topic's new configs, including the cluster's defaults.

    :raises BadConfig: they do not allow tiered storage.
    """
    if not is_tiered(after):
        if is_tiered(before) and not TierConfig.of(after).discards:
            raise BadConfig(
                "Disabling remote.storage.enable deletes the records that are only in the bucket. "
                "To confirm that, also set"
                " remote.log.delete.on.disable=true. To keep them readable, set remote.log.copy.disable=true instead."
            )
        return
    if not has_tier and not is_tiered(before):
        raise BadConfig("remote.storage.enable needs a bucket. Start every node with --tier s3://BUCKET/PREFIX.")
    if topic in INTERNAL:
        raise BadConfig(f"Tiered storage is not supported for the internal topic {topic}.")
    if "compact" in effective_config(after, "cleanup.policy").split(","):
        raise BadConfig("Tiered storage is not supported for compacted topics. Set cleanup.policy=delete.")
    if effective_config(after, "write.caching") == "true":
        raise BadConfig("Tiered storage is not supported with write.caching. Set write.caching=false.")
    for name in ("retention.ms", "retention.bytes"):
        total, local = int(effective_config(after, name)), int(effective_config(after, f"local.{name}"))
        if local not in (AS_RETENTION, total) and not TierConfig.of(after).uploads:
            raise BadConfig(f"With remote.log.copy.disable=true, local.{name} has no effect. Set it to -2 or {total}.")
        if total >= 0 and (local == -1 or local > total):
            shown = "-1, no limit" if local == -1 else local
            raise BadConfig(f"local.{name} ({shown}) exceeds {name} ({total}). Lower the first or raise the second.")


def with_deletion(deletions: Deletions, log_start: Offset, now_ms: int, grace_ms: int) -> Deletions:
    """The deletions of a partition that begins at `log_start` now. Those of one `GRACE_STEPS` step become the later
    one, so their number is bounded, and no grace period is shortened."""
    earlier = tuple(each for each in deletions if each[0] <= log_start)  # a former leader may have known a later start
    if earlier and earlier[-1][0] == log_start:
        return earlier
    step_ms, due = max(1, grace_ms // GRACE_STEPS), deleted_before(earlier, now_ms - grace_ms)
    kept = ((offset, ms) for offset, ms in earlier if offset >= due and ms // step_ms != now_ms // step_ms)
    return *kept, (log_start, now_ms)


def deleted_before(deletions: Deletions, time_ms: int) -> Offset:
    """The offset before which the records were deleted at this time already."""
    return max((offset for offset, ms in deletions if ms <= time_ms), default=0)


class ListedObject(NamedTuple):
    name: ObjectName
    size: int
    modified_ms: int


class ObjectList:
    """The objects of one partition, in packed arrays: 56 bytes for each."""

    def __init__(self, objects: Iterable[ListedObject] = ()) -> None:
        self._contained: list[ObjectName] = []
        """Objects that lie within another one. They are never read, and are deleted like the others."""
        self._rebuild(list(objects))

    def _rebuild(self, objects: list[ListedObject]) -> None:
        self._columns = tuple(array("q") for _ in range(7))
        self._ends, self._firsts, self._newest, self._crcs, self._sizes, self._modified, self._new_bytes = self._columns
        self._gaps: list[Offset] = []
        """The ends of the objects that the next one does not continue."""
        by_name = {each.name: each for each in objects}
        for name in outermost_objects(by_name):
            self._append(by_name.pop(name))
        self._contained += by_name

    def _append(self, listed: ListedObject) -> None:
        name = listed.name
        previous_end = self._ends[-1] if self._ends else name.first
        if previous_end < name.first:
            self._gaps.append(previous_end)
        new_bytes = _share(listed, previous_end, name.end)
        for column, value in zip(self._columns, (*name, listed.size, listed.modified_ms, new_bytes), strict=True):
            column.append(value)

    def add(self, listed: ListedObject) -> None:
        """Add an object that was uploaded."""
        if not self._ends or (listed.name.first > self._firsts[-1] and listed.name.end > self._ends[-1]):
            self._append(listed)
        else:
            self._rebuild([*map(self._at, range(len(self._ends))), listed])

    def _at(self, number: int) -> ListedObject:
        name = ObjectName(self._ends[number], self._firsts[number], self._newest[number], self._crcs[number])
        return ListedObject(name, self._sizes[number], self._modified[number])

    @property
    def size(self) -> int:
        """The bytes in the bucket, without the objects that lie within others."""
        return sum(self._sizes)

    def tail(self, matches: Callable[[ObjectName], bool], compared: int) -> list[ObjectName]:
        """The objects from the first that matches on, if one of the newest `compared` does.
        Older ones are searched by bisection."""

        def is_match(number: int) -> bool:
            return matches(self._at(number).name)

        numbers = range(len(self._ends))
        known = next(filter(is_match, numbers[-compared:]), None)
        if known is None:
            return []
        return [self._at(each).name for each in numbers[bisect_left(numbers, True, hi=known, key=is_match) :]]

    def find(self, offset: Offset) -> ListedObject | None:
        """The object that has `offset`."""
        number = bisect_right(self._ends, offset)
        return self._at(number) if number < len(self._ends) and self._firsts[number] <= offset else None

    def after(self, offset: Offset) -> ListedObject | None:
        """The first object that ends after `offset`."""
        number = bisect_right(self._ends, offset)
        return self._at(number) if number < len(self._ends) else None

    def count_after(self, offset: Offset) -> int:
        return len(self._ends) - bisect_right(self._ends, offset)

    def covered_until(self, start: Offset) -> Offset:
        """The first offset from `start` on that no object has."""
        if self.find(start) is None:
            return start
        number = bisect_right(self._gaps, start)
        return self._gaps[number] if number < len(self._gaps) else self._ends[-1]

    def gaps(self, start: Offset, end: Offset) -> Iterator[tuple[Offset, Offset]]:
        """The ranges from `start` to before `end` that no object has."""
        while (first := self.covered_until(start)) < end:
            number = bisect_right(self._firsts, first)
            start = min(end, self._firsts[number]) if number < len(self._firsts) else end
            yield first, start

    def first_at_time(self, timestamp_ms: int, start: Offset) -> ListedObject | None:
        """The first object that ends after `start` and has a timestamp at or after `timestamp_ms`."""
        first = bisect_right(self._ends, start)
        number = next(compress(count(first), map(max(0, timestamp_ms).__le__, self._newest[first:])), None)
        return self._at(number) if number is not None else None

    def newest_ms(self, start: Offset) -> int:
        """The largest timestamp of the objects that begin at or after `start`; -1 if they have none."""
        return max(self._newest[bisect_left(self._firsts, start) :], default=-1)

    def expired(self, start: Offset, limit: int) -> list[ObjectName]:
        """Up to `limit` objects that end at or before `start`, oldest first."""
        names = [name for name in self._contained if name.end <= start]
        names += [self._at(number).name for number in range(min(limit, bisect_right(self._ends, start)))]
        return names[:limit]

    def remove(self, expired: list[ObjectName]) -> None:
        """Forget the objects that `expired` has returned."""
        gone = set(expired)
        kept = [name for name in self._contained if name not in gone]
        number = len(expired) - (len(self._contained) - len(kept))
        self._contained = kept
        for column in self._columns:
            del column[:number]

    def summaries(self, start: Offset, end: Offset) -> Iterator[SegmentSummary]:
        """The offsets from `start` to before `end` as retention sees them:
        each once, and a gap as a segment without bytes or time."""
        first, stop = bisect_right(self._ends, start), bisect_left(self._firsts, end)
        for number in range(first, min(stop, first + MAX_SUMMARIES)):
            listed = self._at(number)
            if start >= end:
                return
            if start < listed.name.first:
                yield SegmentSummary(start, listed.name.first, 0, -1)
                start = listed.name.first
            until = min(end, listed.name.end)
            newest_ms = max(listed.name.newest_ms, listed.modified_ms)  # the upload stands for the records' arrival
            yield SegmentSummary(start, until, _share(listed, start, until), newest_ms)
            start = until
        rest = slice(first + MAX_SUMMARIES, stop)
        if start < end and self._ends[rest]:
            # The last of these may reach into the local log. Counting less than there is deletes less.
            size = sum(self._new_bytes[rest.start : bisect_right(self._ends, end)])
            yield SegmentSummary(start, end, size, max(max(self._newest[rest]), max(self._modified[rest])))
        elif start < end:
            yield SegmentSummary(start, end, 0, -1)


def _share(listed: ListedObject, start: Offset, end: Offset) -> int:
    """Estimate the bytes that an object has between two offsets."""
    name = listed.name
    return listed.size * (min(end, name.end) - max(start, name.first)) // (name.end - name.first)
