"""JobDiscarder: discards the jobs that wait in one partition of a queue, by archiving them in the group's state.

The records stay in the log, for other groups. A preview and a discard are the same search. The preview returns the
ranges of offsets in which it has found jobs, and the discard searches only those. So it leaves alone the jobs that were
running during the preview, or were published later.

Each write of the state has all its spans. So jobs that alternate with others are archived only up to a limit. A fair
queue reads its keys, so there the state can instead name a key and a range (`nebula.cluster.shares.positions`).
"""

from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field

from attrs import define

from nebula.broker.admin.calls import DiscardStep, PartitionDiscard
from nebula.broker.admin.jobs.reading import (
    SEARCH_S,
    JobReader,
    JobSpan,
    committed_records,
    job_of_record,
    waiting_spans,
)
from nebula.broker.admin.partition_search import NotHere
from nebula.broker.admin.queues import QueueCounter
from nebula.broker.process.clock import DatedClock, pause
from nebula.broker.process.turns import Pace, Turns
from nebula.broker.queues.key_reader import tenant_of
from nebula.broker.queues.led_partition import LATE_ACCEPT_S, RETRY_BACKOFF_S, LedSharePartition
from nebula.broker.queues.partition_manager import LedSharePartitions
from nebula.broker.replicas.replica import Replica
from nebula.cluster.shares import SharePartition
from nebula.cluster.shares.positions import MAX_DISCARDS, Tenant
from nebula.cluster.shares.records import ShareKey
from nebula.cluster.shares.spans import ARCHIVED, AVAILABLE, PASSED, UNBOUNDED, OffsetRange
from nebula.model import NotLeading, Offset
from nebula.records.retries import retry_topic

MAX_ARCHIVED_RANGES = 2000
"""The complete spans up to which a preview plans further ones. Each adds work to each fetch and each write.
The discard itself allows twice as many, so that it can apply a plan although the state has changed."""
STEP_RANGES = 500
"""The ranges of one step, which are archived in one reactor turn."""
KEY_STEP_RANGES, MAX_KEY_SPLITS = 50_000, 16
"""The ranges of a step that discards by key, and the new spans up to which it archives them nevertheless."""
LOAD_S = LATE_ACCEPT_S + 2
"""How long a step waits for the state, and for the workers of an earlier leader."""


@dataclass
class FoundRanges:
    """The result of a search."""

    offsets: list[Offset] = field(default_factory=list)
    """The offsets of the selected jobs."""
    ranges: list[OffsetRange] = field(default_factory=list)
    """The ranges that have these jobs and no others. They include the transaction markers around them."""
    splits: int = 0
    """The ranges that follow a job which stays, and so add a span to the state."""
    end: Offset = UNBOUNDED
    """The offset at which the search has stopped early."""
    is_full: bool = False
    tenant: Tenant = 0
    """The key of the first selected job."""
    _span: JobSpan = field(default=JobSpan(0, 0))
    """The waiting jobs that are being searched."""
    _first: Offset = 0
    """The start of the next range: that of the span, or the offset after its last job that stays."""
    _is_open: bool = False
    """Whether a selected job follows `_first`."""

    @property
    def would_split(self) -> bool:
        """Whether a selected job would begin a range after a job that stays."""
        return not self._is_open and self._first > self._span.first

    def enter(self, span: JobSpan) -> None:
        if span is not self._span:
            self.close(UNBOUNDED)
            self._span, self._first = span, span.first

    def add(self, offset: Offset, is_selected: bool) -> None:
        """Note the next job of the span."""
        if is_selected:
            self.offsets.append(offset)
            self.splits += self.would_split
            self._is_open = True
        else:
            self.close(offset)
            self._first = offset + 1

    def close(self, end: Offset) -> None:
        """End the current range, at the latest with its span."""
        if self._is_open:
            self.ranges.append(OffsetRange(self._first, min(end, self._span.end)))
            self._is_open = False


@define(eq=False, repr=False)
class JobDiscarder:
    """Handles the peer call "discard_jobs"."""

    _reader: JobReader
    _queues: QueueCounter
    _shares: LedSharePartitions
    _clock: DatedClock
    _turns: Turns

    async def step(self, request: PartitionDiscard, execute: bool) -> DiscardStep:
        """:raises NotHere, NotLeading: the step has failed, and can be repeated."""
        replica = self._reader.led_replica(request.topic, request.partition)
        key = ShareKey(request.group, request.topic_id, request.partition)
        led = await self._load(key, replica) if execute else None
        if (state := await self._queues.state(key, replica) if led is None else led.machine) is None:
            raise NotHere(f"the group's state in {replica.name} is unavailable")
        stable = [OffsetRange(0, replica.producers.last_stable(replica.high_watermark))]
        ranges = list(_intersection(_intersection(request.ranges, stable), _named_ranges(request)))
        waiting, held = waiting_spans(state, request.states), _held(state, request)
        archived = request.splits + sum(each.state.is_terminal for each in state.spans)
        room = MAX_ARCHIVED_RANGES * (2 if execute else 1) - archived
        is_by_key = self._is_by_key(request) and sum(map(len, state.keys.discards.values())) + len(held) < MAX_DISCARDS
        found = await self._search(request, replica, _parts(waiting, ranges), None if is_by_key else room)
        if led is None:
            jobs = len(found.offsets)
        elif is_by_key and found.splits > MAX_KEY_SPLITS:
            searched = _intersection(_joined([OffsetRange(*each[:2]) for each in waiting], held), ranges)
            jobs = await self._store(led, _discard_key(led, state, request, found, searched))
        else:
            jobs = await self._store(led, _archive(state, found))
        rest = [(max(first, found.end), end) for first, end in ranges if end > found.end]
        splits = request.splits + (0 if is_by_key else found.splits)
        return DiscardStep(jobs, _joined(found.ranges, held), rest, splits, found.is_full)

    def _is_by_key(self, request: PartitionDiscard) -> bool:
        """Whether a request takes all ready jobs of one key, and the state may say so."""
        is_whole_key = request.jobs.key is not None and request.jobs.error is None and "ready" in request.states
        may_position = self._shares.settings(request.group).may_position and request.topic != retry_topic(request.group)
        return is_whole_key and may_position

    async def _load(self, key: ShareKey, replica: Replica) -> LedSharePartition:
        """Load a partition's state, and wait until the jobs that an earlier leader has delivered are known."""
        led, deadline = self._shares.get(key, replica), self._clock.seconds() + LOAD_S
        while led.machine is None or (
            led.machine.start < led.volatile.earlier_end and self._clock.seconds() < led.volatile.withheld_until
        ):
            if not led.alive or self._clock.seconds() >= deadline:
                raise NotHere(f"the group's state in {replica.name} is unavailable")
            await pause(self._clock, RETRY_BACKOFF_S)
        return led

    async def _search(
        self, request: PartitionDiscard, replica: Replica, waiting: Iterable[JobSpan], room: int | None
    ) -> FoundRanges:
        """:param room: the spans that the state may gain; None if the jobs need none."""
        found, deadline, pace = FoundRanges(), self._clock.seconds() + SEARCH_S, Pace(self._turns)
        tp, is_retry = (request.topic, request.partition), request.topic == retry_topic(request.group)
        max_ranges = KEY_STEP_RANGES if room is None else STEP_RANGES
        is_first = True  # each step makes progress
        async for span, offset, record in committed_records(replica, waiting, pace, is_strict=True):
            job = record and job_of_record(record, tp, span, is_retry)
            is_selected = job is not None and request.jobs.has(job.id, job.error, job.record.key)
            found.enter(span)
            found.is_full = is_selected and found.would_split and room is not None and found.splits >= room
            is_over = len(found.ranges) >= max_ranges or (job is None and self._clock.seconds() >= deadline)
            if found.is_full or (is_over and not is_first):
                found.end = offset
                break
            is_first = False
            if job is not None:
                found.add(offset, is_selected)
            if job is not None and is_selected and len(found.offsets) == 1:
                found.tenant = tenant_of(job.record.key)
        found.close(found.end)
        return found

    async def _store(self, led: LedSharePartition, count: int) -> int:
        led.notify_available()
        if await led.persist():
            raise NotLeading(f"the group's state in {led.replica.name} could not be stored")
        return count


def _archive(state: SharePartition, found: FoundRanges) -> int:
    """Archive the jobs that no member has acquired during the search, and return their number."""
    count = _count_waiting(state, found)
    passed = [OffsetRange(*each[:2]) for each in state.spans if each.state is PASSED]
    for first, end in _intersection(passed, found.ranges):
        state.set_state(first, end, ARCHIVED)
        state.mark_dirty()
    for first, end in found.ranges:
        state.skip(first, end)
    return count


def _discard_key(
    led: LedSharePartition,
    state: SharePartition,
    request: PartitionDiscard,
    found: FoundRanges,
    ranges: Iterable[OffsetRange],
) -> int:
    """Like `_archive`, but name the key, and those parts of the searched `ranges` in which no member holds a job."""
    count = _count_waiting(state, found)
    searched = list(_intersection(ranges, [(found.offsets[0], found.offsets[-1] + 1)]))
    free = _joined([OffsetRange(*each[:2]) for each in waiting_spans(state, request.states)], _held(state, request))
    for first, end in _intersection(free, searched):
        state.keys.discard(found.tenant, first, end)
    state.mark_dirty()
    led.queue.review_settings()
    if led.queue.fair is not None:
        led.queue.fair.forget(led)  # the lines are read anew
    return count


def _count_waiting(state: SharePartition, found: FoundRanges) -> int:
    """The number of found jobs that still wait. Those in PASSED spans are deducted from the state's count."""
    states = Counter(state.span_at(offset).state for offset in found.offsets)
    state.keys.waiting = max(0, state.keys.waiting - states[PASSED])
    return states[AVAILABLE] + states[PASSED]


def _held(state: SharePartition, request: PartitionDiscard) -> list[Offset]:
    """The first offsets of the spans of unfinished jobs that a request leaves alone."""
    waiting = {each.first for each in waiting_spans(state, request.states)}
    return [each.first for each in state.spans if not each.state.is_terminal and each.first not in waiting]


def _parts(spans: Iterable[JobSpan], ranges: Sequence[tuple[Offset, Offset]]) -> Iterator[JobSpan]:
    """The parts of spans that lie in sorted ranges."""
    spans = list(spans)
    for first, end in _intersection([each[:2] for each in spans], ranges):
        yield spans[bisect_right(spans, first, key=lambda each: each.first) - 1]._replace(first=first, end=end)


def _named_ranges(request: PartitionDiscard) -> list[tuple[Offset, Offset]]:
    """The offsets at which the selected jobs can be. A retry can be anywhere in the retry topic."""
    if request.jobs.ranges is None or request.topic == retry_topic(request.group):
        return [(0, UNBOUNDED)]
    return [(each.first, each.end) for each in request.jobs.ranges if each[:2] == (request.topic, request.partition)]


def _intersection(
    some: Iterable[tuple[Offset, Offset]], others: Sequence[tuple[Offset, Offset]]
) -> Iterator[OffsetRange]:
    """The offsets that are in both of two sorted lists of ranges."""
    ends = [end for _first, end in others]
    for first, end in some:
        at = bisect_right(ends, first)
        while first < end and at < len(others) and others[at][0] < end:
            yield OffsetRange(max(first, others[at][0]), min(end, ends[at]))
            at += 1


def _joined(ranges: Iterable[OffsetRange], held: Sequence[Offset]) -> list[tuple[Offset, Offset]]:
    """Join neighboring ranges, unless one of the sorted offsets `held` lies between them."""
    joined: list[tuple[Offset, Offset]] = []
    for first, end in ranges:
        if joined and bisect_left(held, joined[-1][1]) == bisect_left(held, first):
            first = joined.pop()[0]
        joined.append((first, end))
    return joined
