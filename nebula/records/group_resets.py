"""Plans the reset of a group's position in one partition, for the client and the console.

Workers finish records out of order, so a position is an offset and the later records that are finished. A reset to a
later offset keeps those, and the retries of the others. Any other reset replays all records from its target.

A queue counts a job in its retry topic as finished, so its position is past that job. Only a reset that moves the queue
forward, or to "latest", skips such a job. A replay must not, and cannot be recognized by its offset: in a partition
without recent records, it is the log's end. So the request names the jobs to skip.
"""

import struct
from bisect import bisect_right
from collections.abc import Iterable, Sequence
from itertools import accumulate
from typing import NamedTuple

from nebula.model import Offset, TopicPartition
from nebula.records.committed_progress import MAX_METADATA_BYTES, KeyPosition, WorkerCommit
from nebula.records.job_selection import JobRange

PACKED_SPAN = struct.Struct(">qqbhq")
"""Records of a share partition in one state: their first offset, end, state, delivery count and due time."""
MAX_OFFSET = (1 << 63) - 1
FINISHED_STATES = (2, 4)
"""The states "acknowledged" and "archived" of KIP-932."""
PASSED_STATE = 5
"""The state of records that are finished unless their key waits; see `nebula.cluster.shares.positions`."""


class RecordOffsets:
    """The offsets of a partition that have records."""

    def __init__(self, runs: Sequence[range], unread: range) -> None:
        """:param runs: ascending ranges of records. :param unread: later offsets, each of which may have a record."""
        self.runs, self.unread = runs, unread
        self._ranges = [*runs, unread] if unread else runs
        self._sums = list(accumulate(map(len, self._ranges), initial=0))

    def count(self, first: Offset, end: Offset) -> int:
        """The number of records from `first` to before `end`."""
        return max(0, self._before(end) - self._before(first))

    def _before(self, offset: Offset) -> int:
        index = bisect_right(self._ranges, offset, key=lambda each: each.start)
        return self._sums[index] - max(0, self._ranges[index - 1].stop - offset) if index else 0


ALL_OFFSETS = RecordOffsets((), range(MAX_OFFSET))


class PartitionReset(NamedTuple):
    """A new position, and its effects. The counts are as exact as the `RecordOffsets` with which it was planned.

    If the target lies among the records of a waiting key, `skipped` and `repeated` are upper bounds.
    """

    offset: Offset
    """The first unfinished record at or after the target."""
    skipped: int = 0
    """Unfinished records that the group will not get."""
    repeated: int = 0
    """Finished records that the group will get again."""
    kept: int = 0
    """Records after the target that stay finished."""
    metadata: str = ""
    """The metadata to commit, for a consumer group."""
    spans: bytes = b""
    """The packed spans to store, for a share group."""
    skips_before: Offset = 0
    """A share group's jobs before this offset are skipped, even if they wait in its retry topic."""
    counted: range = range(0)
    """The offsets on which the counts depend."""


def plan_commit_reset(
    committed: tuple[Offset, str], target: Offset, may_keep: bool, records: RecordOffsets = ALL_OFFSETS
) -> PartitionReset:
    """Plan a consumer group's reset. A negative committed offset stands for none.

    :param may_keep: false for the targets "earliest" and "latest", which are exact.
    """
    found = WorkerCommit.decode(committed)
    plan = _plan(committed[0], found.finished(committed[0]), target, may_keep, records)
    keys = found.keys.values()
    passed = sum(min(each.records, records.count(each.offset, target)) for each in keys)
    later = sum(each.records for each in keys if each.offset >= target)
    plan = plan._replace(skipped=plan.skipped + passed, repeated=max(0, plan.repeated - later))
    if not (may_keep and 0 <= committed[0] < target):
        return plan
    rest = found.from_offset(target)
    offset, metadata = rest.encode()
    kept = max(0, plan.kept - sum(each.records for each in rest.keys.values()))
    return plan._replace(offset=offset, metadata=metadata, kept=kept)


def skip_records(
    committed: tuple[Offset, str], offsets: set[Offset], records: RecordOffsets = ALL_OFFSETS
) -> PartitionReset | None:
    """Plan a consumer group's commit in which these records are finished too. None if its metadata cannot say so."""
    found = WorkerCommit.decode(committed)
    if committed[0] < 0 or (end := max(found.end, max(offsets) + 1)) - found.end > 8 * MAX_METADATA_BYTES:
        return None
    heads = {each.offset for each in found.keys.values()}
    if heads and any(each > min(heads) for each in offsets.difference(heads, found.listed)):
        return None  # it may be in the midst of a waiting key's records
    unfinished = {*found.listed, *(each for each in range(found.end, end) if records.count(each, each + 1))}
    keys = {
        digest: KeyPosition(each.offset + 1, max(0, each.records - 1)) if each.offset in offsets else each
        for digest, each in found.keys.items()
    }
    retries = [each for each in found.retries if each.offset not in offsets]
    offset, metadata = WorkerCommit(sorted(unfinished - offsets), end, keys, retries).encode()
    if WorkerCommit.decode((offset, metadata)).end < end:
        return None
    return PartitionReset(offset, len(offsets & (unfinished | heads)), metadata=metadata)


def plan_share_reset(
    start: Offset, spans: bytes, target: Offset, may_keep: bool, is_latest: bool, records: RecordOffsets = ALL_OFFSETS
) -> PartitionReset:
    """Plan a share group's reset from its start offset and packed spans. See `plan_commit_reset`."""
    rows = list(PACKED_SPAN.iter_unpack(spans))
    finished = [range(first, end) for first, end, state, *_rest in rows if state in FINISHED_STATES]
    plan = _plan(start, finished, target, may_keep, records)
    if passed := [range(first, end) for first, end, state, *_rest in rows if state == PASSED_STATE]:
        plan = _count_passed(plan, passed, next(row[4] for row in reversed(rows) if row[2] == PASSED_STATE), records)
        if may_keep and 0 <= start < target:
            plan = plan._replace(repeated=0)
    if not (may_keep and 0 <= start < target):
        return plan._replace(skips_before=target) if is_latest else plan
    later = (PACKED_SPAN.pack(max(first, plan.offset), end, *rest) for first, end, *rest in rows if end > plan.offset)
    return plan._replace(spans=b"".join(later), skips_before=target)


def _count_passed(plan: PartitionReset, passed: Sequence[range], stored: int, records: RecordOffsets) -> PartitionReset:
    """Correct the counts of a plan that has taken all passed records as unfinished."""
    before = sum(records.count(each.start, min(each.stop, plan.offset)) for each in passed)
    after = sum(records.count(max(each.start, plan.offset), each.stop) for each in passed)
    waiting = ~stored if stored < 0 else before + after
    return plan._replace(
        skipped=plan.skipped - max(0, before - waiting),
        repeated=plan.repeated + max(0, after - max(0, waiting - before)),
        counted=range(plan.counted.start, max(plan.counted.stop, passed[-1].stop)),
    )


def jobs_to_deliver(tp: TopicPartition, start: Offset, spans: Iterable[Sequence[int]]) -> list[JobRange]:
    """The jobs that a share group gets from their partition after a reset, so that their retries would repeat them."""
    found, at = [], start
    # A passed job is finished, or was never delivered and so has no retry.
    for first, end in (row[:2] for row in spans if row[2] in (*FINISHED_STATES, PASSED_STATE)):
        if at < first:
            found.append(JobRange(*tp, at, first))
        at = max(at, end)
    return [*found, JobRange(*tp, at, MAX_OFFSET)]


def _plan(
    current: Offset, finished: Sequence[range], target: Offset, may_keep: bool, records: RecordOffsets
) -> PartitionReset:
    current = max(0, current)  # a group without a position has finished nothing
    counted = range(min(current, target), max(current, target, finished[-1].stop if finished else 0))
    earlier = sum(records.count(max(each.start, current), min(each.stop, target)) for each in finished)
    later = sum(records.count(max(each.start, target), each.stop) for each in finished)
    skipped = records.count(current, target) - earlier
    if not may_keep or target <= current:
        return PartitionReset(target, skipped, repeated=records.count(target, current) + later, counted=counted)
    for each in finished:
        if target in each:
            target = each.stop
    return PartitionReset(target, skipped, kept=later, counted=counted)
