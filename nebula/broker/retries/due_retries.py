"""The retries that have arrived in a retry topic. A reset archives them in the group's state of that topic."""

from bisect import bisect_right
from collections.abc import Sequence
from operator import attrgetter
from typing import NamedTuple

from nebula.broker.control.view import ClusterView
from nebula.broker.retries.calls import scan_passed_retries, scan_retries
from nebula.cluster.shares import RecordState, StoredSpan
from nebula.cluster.shares.records import KEY_STATES, ShareState
from nebula.cluster.shares.spans import TERMINAL_STATES
from nebula.model import GroupID, Offset
from nebula.records.job_selection import JobRange

UNDELIVERED = RecordState.AVAILABLE, 0, 0
"""The delivery state of a record that no span covers."""


class DueRetries(NamedTuple):
    """The unfinished retries of some jobs in one partition, and the group's position without them."""

    offsets: list[Offset]
    start: Offset
    spans: list[StoredSpan]


async def find_due_retries(
    cluster: ClusterView, partition: GroupID, state: ShareState, jobs: list[JobRange] | None
) -> DueRetries:
    """Find the unfinished retries of `jobs`, or of all jobs if it is None.

    :raises NebulaError: the partition cannot be read.
    """
    retries, spans, next_offset, end = list[Offset](), list[StoredSpan](), max(0, state.start), None
    start, of_keys = next_offset, [each for each in state.spans if each.state in KEY_STATES]
    stored = [each for each in state.spans if each.state not in KEY_STATES]

    def extend(span: StoredSpan) -> None:
        if spans and _delivery_state(spans[-1]) == _delivery_state(span):
            spans[-1] = spans[-1]._replace(end=span.end)
        elif span.first < span.end:
            spans.append(span)

    def archive_until(offset: Offset) -> None:
        extend(StoredSpan(spans[-1].end if spans else start, offset, RecordState.ARCHIVED, 0, 0))

    while end is None or next_offset < end:
        if any(each.state == RecordState.PASSED for each in stored):
            scan = await cluster.ask_leader(
                partition, scan_passed_retries, partition, next_offset, jobs, [*state.spans]
            )
        else:
            scan = await cluster.ask_leader(partition, scan_retries, partition, next_offset, jobs)
        selected, others, next_offset, log_end = scan
        end = log_end if end is None else end  # the retries of other jobs may keep arriving
        retries += [each for each in selected if _span_at(stored, each).state not in TERMINAL_STATES]
        for offset in others:
            if (span := _span_at(stored, offset)).state not in TERMINAL_STATES:
                archive_until(offset)
                extend(span)
    archive_until(next_offset)
    if spans and spans[0].state == RecordState.ARCHIVED:
        start = spans.pop(0).end
    return DueRetries(retries, start, [each for each in spans if _delivery_state(each) != UNDELIVERED] + of_keys)


def _delivery_state(span: StoredSpan) -> tuple[object, ...]:
    """The fields of a span other than its offsets."""
    _first, _end, *fields = span
    return tuple(fields)


def _span_at(spans: Sequence[StoredSpan], offset: Offset) -> StoredSpan:
    """The state of one record."""
    index = bisect_right(spans, offset, key=attrgetter("first"))
    if index and offset < spans[index - 1].end:
        return spans[index - 1]._replace(first=offset, end=offset + 1)
    return StoredSpan(offset, offset + 1, RecordState.AVAILABLE, 0, 0)
