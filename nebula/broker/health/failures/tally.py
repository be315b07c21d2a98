"""LetterTally: the dead letters of one partition, by group and error."""

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import NamedTuple

from nebula.broker.process.jobs import Job
from nebula.model import Buffer, InvalidBatch, Offset
from nebula.records.batch import walk
from nebula.records.job_selection import error_pattern, first_line
from nebula.records.letters import failure_of
from nebula.records.record import read_records
from nebula.records.resends import ResendProgress
from nebula.records.tier_objects import AbortedRow

SPAN_BYTES = 4 << 20
"""The size of a span: a part of a log that is counted as a unit.

If the start offset moves into a span, the rest of that span is read again.
"""
MAX_GROUP_LENGTH = 1000
MAX_PATTERNS, MAX_TYPES, MAX_GROUPS = 50, 100, 1000
"""Limits on the number of keys.

Beyond them, a new error is counted only by its type, then only by its group, and then without a group.
"""
RECORDS_PER_STEP = 500


class ErrorKey(NamedTuple):
    group: str
    pattern: str


class ErrorCount(NamedTuple):
    letters: int
    newest_ms: int
    error: str
    """The error of the newest letter."""


ErrorCounts = dict[ErrorKey, ErrorCount]


def add_count(counts: ErrorCounts, key: ErrorKey, count: ErrorCount) -> None:
    """Add `count` to the entry for `key`, and keep the newer error."""
    known = counts.get(key, count._replace(letters=0))
    newest = count if count.newest_ms >= known.newest_ms else known
    counts[key] = newest._replace(letters=known.letters + count.letters)


def count_letters(
    chunks: Iterable[Buffer], first: Offset, end: Offset, aborted: Sequence[AbortedRow], resent: ResendProgress
) -> Job[ErrorCounts]:
    """Count the committed letters between two offsets that were not resent."""
    counts: ErrorCounts = {}
    records_read = 0
    for chunk in chunks:
        for position, header in walk(chunk):
            if header.is_control or (
                header.is_transactional
                and any(
                    producer_id == header.producer_id and low <= header.base_offset < high
                    for producer_id, low, high in aborted
                )
            ):
                continue
            with suppress(InvalidBatch):  # no consumer can read it either
                for record in read_records(chunk, position):
                    failure = failure_of(record.headers) if first <= record.offset < end else None
                    if failure is not None and not resent.was_resent(record, failure):
                        error = first_line(failure.error)
                        key = ErrorKey(failure.group[:MAX_GROUP_LENGTH], error_pattern(error))
                        add_count(counts, key, ErrorCount(1, record.timestamp, error))
                    records_read += 1
                    if records_read % RECORDS_PER_STEP == 0:
                        yield
    return counts


@dataclass
class CountedSpan:
    """The letters from the offset `first` to before `end`."""

    first: Offset
    end: Offset
    nbytes: int = 0
    counts: ErrorCounts = field(default_factory=dict)


class LetterTally:
    """Counts by span, so that neither new letters nor a resend make a leader read all letters again."""

    def __init__(self) -> None:
        self._spans: list[CountedSpan] = []
        """The counted spans, in the order of their offsets. There may be gaps between them."""
        self._start: Offset = 0
        self.totals: ErrorCounts = {}

    def move_start(self, start: Offset) -> None:
        """Count only the letters from this offset on."""
        self._start = start
        if self._spans and self._spans[0].first < start:
            self._spans, self.totals = [span for span in self._spans if span.first >= start], {}
            for span in self._spans:
                for key, count in span.counts.items():
                    add_count(self.totals, key, count)

    def gaps(self, end: Offset) -> Iterator[tuple[Offset, Offset]]:
        """The ranges of offsets before `end` that are not counted yet."""
        offset = self._start
        for span in self._spans:
            if offset < span.first:
                yield offset, span.first
            offset = span.end
        if offset < end:
            yield offset, end

    def add(self, first: Offset, end: Offset, nbytes: int, counts: ErrorCounts) -> None:
        """Add the letters at the beginning of a gap."""
        index = bisect_left(self._spans, first, key=lambda span: span.first)
        if index and self._spans[index - 1].end == first and self._spans[index - 1].nbytes < SPAN_BYTES:
            span = self._spans[index - 1]
        else:
            self._spans.insert(index, span := CountedSpan(first, end))
        span.end, span.nbytes = end, span.nbytes + nbytes
        for key, count in counts.items():
            bounded_key = self._bounded_key(key)
            add_count(span.counts, bounded_key, count)
            add_count(self.totals, bounded_key, count)

    def _bounded_key(self, key: ErrorKey) -> ErrorKey:
        """The key, or a more general one if there are too many. Errors can quote anything."""
        for limit, pattern in (MAX_PATTERNS, key.pattern), (MAX_TYPES, key.pattern.partition(":")[0]), (MAX_GROUPS, ""):
            if (candidate := ErrorKey(key.group, pattern)) in self.totals or len(self.totals) < limit:
                return candidate
        return ErrorKey("", "")
