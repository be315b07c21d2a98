"""JobReader: lists the jobs of a group in one partition that this node leads, and counts their keys."""

from collections import deque
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from functools import partial
from heapq import nlargest
from itertools import chain, takewhile
from typing import NamedTuple

from attrs import define

from nebula.broker.admin.calls import JobPart, JobQuery, KeyTally, RecordForm
from nebula.broker.admin.partition_search import NotHere, PartitionSearcher, UncommittedRecords
from nebula.broker.admin.queues import QueueCounter
from nebula.broker.admin.responses.jobs import JobRow
from nebula.broker.process.clock import DatedClock
from nebula.broker.process.turns import Pace, Turns
from nebula.broker.queues.key_reader import tenant_of
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.replica_manager import Replicas
from nebula.broker.schedules.service import Schedules
from nebula.broker.schedules.steering import WaitingRetry
from nebula.cluster.shares import RecordState, SharePartition
from nebula.cluster.shares.records import ShareKey
from nebula.cluster.shares.spans import AVAILABLE, PASSED, UNBOUNDED
from nebula.model import InvalidBatch, NotLeading, Offset, TopicPartition
from nebula.records.batch import walk
from nebula.records.columns import records_at
from nebula.records.committed_progress import WorkerCommit
from nebula.records.job_selection import JobId, first_line, key_name
from nebula.records.letters import details_of, failure_of, origin_of
from nebula.records.record import Record
from nebula.records.resends import ResendProgress, job_of_letter, key_of_letter
from nebula.records.retries import RetryState, job_headers, retry_topic
from nebula.records.schedules import DUE_MS, schedule_topic
from nebula.storage import CorruptLog, NotLocal

PREVIEW_BYTES = 100
READ_BYTES = 128 << 10
SEARCH_S = 0.5
"""Seconds after which a search returns what it has found, with the offset at which it continues."""
MAX_TALLIED_KEYS = 5000
"""The keys in one response, and in the sums of all responses."""
READ_COST, BATCH_COST, RECORD_COST = 300, 10, 40
"""The work of a read, and of each batch and record in it, in the units of `Pace`."""


class JobSpan(NamedTuple):
    """Adjacent records in the wanted state."""

    first: Offset
    end: Offset
    attempts: int | None = None
    due_ms: int | None = None
    worker: str | None = None
    has: Callable[[Offset, bytes | None], bool] | None = None
    """Whether the record with an offset and a key is in that state; None if all are."""


class FoundJob(NamedTuple):
    id: JobId
    record: Record
    """The record as the job's handler gets it."""
    span: JobSpan
    error: str = ""
    traceback: str | None = None
    key: str | None = None
    """The name of the job's key, once the job is `listed`."""

    def listed(self, form: RecordForm) -> FoundJob:
        """The job with only what a list shows of it."""
        key, value = key_name(self.record.key), self.record.value and self.record.value[:PREVIEW_BYTES]
        if form != "short":
            return self._replace(key=key)
        return FoundJob(self.id, Record(0, 0, None, value, ()), self.span, first_line(self.error), None, key)


@define(eq=False, repr=False)
class JobReader:
    """Handles the peer calls that read jobs."""

    _replicas: Replicas
    _queues: QueueCounter
    _schedules: Schedules
    _searcher: PartitionSearcher
    _clock: DatedClock
    _turns: Turns

    def led_replica(self, topic: str, partition: int) -> Replica:
        """:raises NotLeading: this node does not lead the partition."""
        replica = self._replicas.by_name.get(TopicPartition(topic, partition))
        if replica is None or not replica.serving:
            raise NotLeading(f"{topic}-{partition} has a new leader")
        return replica

    async def read(self, query: JobQuery, part: JobPart, start: int, count: int) -> tuple[list[JobRow], int | None]:
        if part.topic == schedule_topic(retry_topic(query.group)):
            steering = self._schedules.steering(part.topic)
            jobs, after = await steering.page(
                query.jobs, start, count, lambda each: _stored_retry(each).listed(query.form)
            )
        else:
            jobs, after = await self._search(query, part, start, count)
        return [await self._row(each, query, part) for each in jobs], after

    async def count_keys(self, query: JobQuery, part: JobPart, start: Offset, seconds: float) -> KeyTally:
        counts, oldest = dict[str | None, int](), dict[str | None, int]()
        deadline, after = self._clock.seconds() + min(seconds, SEARCH_S), None
        async for offset, job in self._selected_jobs(query, part, start):
            if offset > start and self._clock.seconds() >= deadline:
                after = offset
                break
            if job is not None:
                key, timestamp = key_name(job.record.key), job.record.timestamp
                counts[key], oldest[key] = counts.get(key, 0) + 1, min(timestamp, oldest.get(key, timestamp))
        largest = nlargest(MAX_TALLIED_KEYS, counts, counts.__getitem__)
        omitted = sum(counts.values()) - sum(map(counts.__getitem__, largest))
        return KeyTally([(key, counts[key], oldest[key]) for key in largest], omitted, after)

    async def _row(self, job: FoundJob, query: JobQuery, part: JobPart) -> JobRow:
        tp, value, due_ms = TopicPartition(*job.id[:2]), job.record.value, job.span.due_ms
        is_raw = query.form == "raw"
        return {
            "id": str(job.id),
            "state": part.state,
            "stored_in": part.topic,
            "key": job.key,
            "attempts": job.span.attempts,
            "error": job.error or None,
            "next_attempt_ms": due_ms if due_ms is not None and due_ms in DUE_MS else None,
            "worker": job.span.worker,
            "preview": None if value is None else value[:PREVIEW_BYTES].decode(errors="backslashreplace"),
            "hidden": False,
            "record": None if query.form == "short" else await self._searcher.describe(tp, job.record, is_raw),
            "traceback": job.traceback,
        }

    async def _search(
        self, query: JobQuery, part: JobPart, start: Offset, count: int
    ) -> tuple[list[FoundJob], Offset | None]:
        jobs, deadline = list[FoundJob](), self._clock.seconds() + SEARCH_S
        async for offset, job in self._selected_jobs(query, part, start):
            if (offset > start and self._clock.seconds() >= deadline) or (job is not None and len(jobs) == count):
                return jobs, offset
            if job is not None:
                jobs.append(job.listed(query.form))
        return jobs, None

    async def _selected_jobs(
        self, query: JobQuery, part: JobPart, start: Offset
    ) -> AsyncIterator[tuple[Offset, FoundJob | None]]:
        """The offsets that are read of a part, in order, each with its job if that is selected."""
        if part.topic == schedule_topic(retry_topic(query.group)):
            async for offset, retry in self._schedules.steering(part.topic).scan(query.jobs, start):
                yield offset, None if retry is None else _stored_retry(retry)
            return
        replica, end, pace = self.led_replica(part.topic, part.partition), UNBOUNDED, Pace(self._turns)
        resent = ResendProgress(*part.commit, query.group) if part.commit and part.state == "dead" else None
        tp, is_retry, has = (part.topic, part.partition), part.topic == retry_topic(query.group), query.jobs.has
        if resent is None and not is_retry and query.jobs.ranges:
            start, end = max(start, query.jobs.ranges[0].first), query.jobs.ranges[-1].end
        spans = [JobSpan(resent.start, end)] if resent else await self._spans(query.group, part, replica)
        wanted = (span._replace(first=max(start, span.first), end=min(end, span.end)) for span in spans)
        async for span, offset, record in committed_records(replica, wanted, pace):
            job = record and (_dead_job(record, resent) if resent else job_of_record(record, tp, span, is_retry))
            yield offset, job if job and has(job.id, job.error, job.record.key) else None

    async def _spans(self, group: str, part: JobPart, replica: Replica) -> list[JobSpan]:
        if part.commit is not None:
            return list(_committed_spans(part.commit, part.state == "retrying"))
        state = await self._queues.state(ShareKey(group, part.topic_id, part.partition), replica)
        if state is None:
            raise NotHere(f"the group's state in {replica.name} is unavailable")
        if part.state == "running":
            acquired = (each for each in state.spans if each.state is RecordState.ACQUIRED)
            return [JobSpan(*each[:2], max(0, each.delivery_count - 1), worker=each.member) for each in acquired]
        if part.state == "retrying":
            zero_ms = self._clock.wall_ms() - 1000 * self._clock.seconds()
            delayed = (each for each in state.spans if each.delayed)
            return [JobSpan(*each[:2], each.delivery_count, round(zero_ms + 1000 * each.until)) for each in delayed]
        return waiting_spans(state, ["ready"])


def waiting_spans(state: SharePartition, states: Sequence[str]) -> list[JobSpan]:
    """The spans of a queue's jobs that are in these states, of "retrying" and "ready"."""

    def has(is_passed: bool, offset: Offset, key: bytes | None) -> bool:
        return state.keys.is_waiting(tenant_of(key), offset, is_passed)

    return [
        JobSpan(
            *each[:2], each.delivery_count, has=partial(has, each.state is PASSED) if state.keys.is_in_use else None
        )
        for each in (*state.spans, state.span_at(state.end))
        if each.state in (AVAILABLE, PASSED) and ("retrying" if each.delayed else "ready") in states
    ]


def _committed_spans(commit: tuple[Offset, str], is_retrying: bool) -> Iterator[JobSpan]:
    """A consumer group's records that wait for a retry, or else its other unfinished ones."""
    found = WorkerCommit.decode(commit)
    if is_retrying:
        yield from (JobSpan(at.offset, at.offset + 1, at.attempts, at.due_ms) for at in sorted(found.retries))
        return
    first, waiting = commit[0], {each.offset for each in found.retries}
    for offset in [*sorted(waiting.union(found.listed)), UNBOUNDED]:
        if found.keys:
            yield JobSpan(first, min(offset, found.end), has=found.is_waiting)
        yield JobSpan(max(first, found.end), offset)
        if offset not in waiting and offset < UNBOUNDED:
            yield JobSpan(offset, offset + 1)
        first = offset + 1


async def committed_records(
    replica: Replica, spans: Iterable[JobSpan], pace: Pace, is_strict: bool = False
) -> AsyncIterator[tuple[JobSpan, Offset, Record | None]]:
    """The committed records in sorted spans, each with its span. Before each read, there is an item without a record.

    :param is_strict: whether a batch that cannot be decoded is an error. Otherwise it is skipped.
    :raises NotHere, NotLeading: the partition cannot be read here.
    """
    left, position = deque(span for span in spans if span.first < span.end), 0
    while left and (position := max(position, left[0].first, replica.log_start)) < replica.high_watermark:
        if position >= left[0].end:
            left.popleft()
            continue
        if not replica.serving:
            raise NotLeading(f"{replica.name} has a new leader")
        yield left[0], position, None
        size = 1 if left[0].end == position + 1 else READ_BYTES
        try:
            chunks, read_to, aborted = await replica.await_batches(position, size, replica.high_watermark)
        except (CorruptLog, NotLocal, OSError) as error:
            replica.read_failed(error)
            raise NotHere(f"{replica.name} cannot be read: {error}") from error
        if not chunks:
            return
        uncommitted = UncommittedRecords(replica.producers.state.transactions.open, aborted.between(position, read_to))
        pace.spend(READ_COST)
        for chunk, at, header in ((each, *batch) for each in chunks for batch in walk(each)):
            offsets = _offsets_in(left, max(position, header.base_offset), header.end_offset)
            if offsets and not header.is_control and uncommitted.state(header) is None:
                try:
                    for record in records_at(memoryview(chunk)[at : at + header.size], header, offsets):
                        while left[0].end <= record.offset:
                            left.popleft()
                        if left[0].has is None or left[0].has(record.offset, record.key):
                            yield left[0], record.offset, record
                        if pace.spend(RECORD_COST):
                            await pace.rest()
                except InvalidBatch as error:
                    if is_strict:
                        raise NotHere(f"offset {offsets[0]} of {replica.name} cannot be decoded: {error}") from error
            if pace.spend(BATCH_COST):
                await pace.rest()
        position = read_to


def _offsets_in(spans: deque[JobSpan], first: Offset, end: Offset) -> Sequence[Offset]:
    """The offsets of the spans from `first` to before `end`. Earlier spans are removed."""
    while spans and spans[0].end <= first:
        spans.popleft()
    parts = [range(max(first, each.first), min(end, each.end)) for each in takewhile(lambda at: at.first < end, spans)]
    return parts[0] if len(parts) == 1 else list(chain(*parts))


def job_of_record(record: Record, tp: tuple[str, int], span: JobSpan, is_retry: bool) -> FoundJob:
    """:param is_retry: whether the partition is one of the group's retry topic."""
    if is_retry and (state := RetryState.of(record.headers)):
        return _retried_job(record, state, span._replace(attempts=state.attempts + (span.attempts or 0)))
    return FoundJob(JobId(*tp, record.offset), record, span)


def _stored_retry(retry: WaitingRetry) -> FoundJob:
    record, schedule, state = retry.record, retry.schedule, retry.state
    delivered = record._replace(key=schedule.key, value=schedule.value)
    return _retried_job(delivered, state, JobSpan(record.offset, record.offset + 1, state.attempts, schedule.due_ms))


def _retried_job(record: Record, state: RetryState, span: JobSpan) -> FoundJob:
    original = Record(state.offset, state.timestamp, record.key, record.value, job_headers(record.headers))
    return FoundJob(JobId(*state[:3]), original, span, state.error)


def _dead_job(letter: Record, resent: ResendProgress) -> FoundJob | None:
    failure, origin = failure_of(letter.headers), origin_of(letter.key, letter.value, letter.headers)
    if failure is None or origin is None or not resent.select(letter):
        return None
    job, details = job_of_letter(letter.headers, failure.group), details_of(letter.headers)
    headers = tuple(origin.headers) if job.topic == origin.topic else job_headers(origin.headers)
    record = Record(job.offset, details.timestamp or letter.timestamp, key_of_letter(letter), letter.value, headers)
    span = JobSpan(letter.offset, letter.offset + 1, details.attempts)
    return FoundJob(job, record, span, failure.error, details.traceback)
