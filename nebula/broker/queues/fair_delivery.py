"""Delivery in a fair queue: a member gets one job after the other, each from the line whose turn it is.

The lines of all the member's partitions on this node compete. The response has the same form as any other: each
partition's batches and acquired offsets ascend.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from heapq import heapify, heappop, heapreplace

from nebula.broker.queues.delivery import AcquiredRecords, FetchLimits, merge_rows
from nebula.broker.queues.fair_queue import FairQueue
from nebula.broker.queues.key_reader import KeyedPartition
from nebula.broker.queues.led_partition import LedSharePartition
from nebula.broker.queues.reader import walk_batches
from nebula.cluster.shares import Acquired
from nebula.cluster.shares.spans import DeliveryRange, OffsetRange
from nebula.cluster.shares.tenants import Line
from nebula.model import Buffer, Offset
from nebula.storage import CorruptLog, NotLocal


@dataclass(eq=False, slots=True)
class TakenJobs:
    """The jobs that one response has of one partition."""

    led: LedSharePartition
    keys: KeyedPartition
    rows: list[Acquired] = field(default_factory=list)
    """The jobs, in the order of their turns."""
    batches: dict[OffsetRange, Buffer] = field(default_factory=dict)
    last_attempt: bool = False
    """Whether a job on its last attempt is in the response, or waits."""
    has_failed: bool = False
    """Whether the log cannot be read."""

    def records(self, batch_size: int) -> AcquiredRecords:
        """The jobs as one row of a ShareFetch response has them."""
        rows = merge_rows(sorted(self.rows), batch_size)
        has_more = not rows and self.keys.lines.has_unchecked
        return AcquiredRecords(self._excerpts(sorted(self.batches), rows), rows, has_more, self.last_attempt)

    def ranges(self) -> Iterator[tuple[Acquired, list[Buffer]]]:
        """Each range of adjacent jobs, with its batches."""
        batches = sorted(self.batches)
        for row in merge_rows(sorted(self.rows), 0):
            yield (
                row,
                self._excerpts([each for each in batches if each.first < row.end and row.first < each.end], [row]),
            )

    def _excerpts(self, batches: Iterable[OffsetRange], rows: list[Acquired]) -> list[Buffer]:
        found = self.led.excerpts.reduce([self.batches[each] for each in batches], rows, is_scattered=True)
        self.led.replica.count_fetched(sum(row.end - row.first for row in rows), sum(map(len, found)))
        return found


def next_must_run_alone(fair: FairQueue, led: LedSharePartition) -> bool:
    """Whether the job whose turn it is was in a crash, and waits for a worker without other jobs."""
    fair.refresh()
    lines = fair.partition(led).lines
    line = lines.next_line()
    return line is not None and lines.machine.delivery_of(line.first, led.settings, only_crashed=True).last_attempt


class FairDelivery:
    """Acquires the jobs of one response."""

    def __init__(self, fair: FairQueue, member: str, limits: FetchLimits, now: float, only_new: bool = False) -> None:
        """:param only_new: whether the response is that of NextJobs. It has no job that was delivered before,
        and repeats a batch for each range of jobs."""
        self._fair, self._member, self._limits, self._now, self._only_new = fair, member, limits, now, only_new
        self._count, self._room = 0, limits.nbytes
        self._wanted = limits.records
        self._has_set_aside = False

    def acquire(self, partitions: Iterable[LedSharePartition]) -> list[TakenJobs]:
        """Acquire jobs of these partitions, as far as the queue's pause and limits allow."""
        fair = self._fair
        fair.refresh()
        if fair.limiter is not None:
            fair.limiter.note_fetch(self._wanted)
        served = []
        for led in partitions:
            if self._is_open(led):
                served.append(TakenJobs(led, fair.partition(led)))
            else:
                led.queue.visited(led)
        heap = [(rank, number) for number, each in enumerate(served) if (rank := self._rank(each)) is not None]
        if heap and not self._take_permits(served[0].led):
            return []
        heapify(heap)
        while heap and self._count < self._wanted:
            rank, number = heap[0]
            line = served[number].keys.lines.next_line()
            if line is not None and (line.running, line.turn) != rank:
                heapreplace(heap, ((line.running, line.turn), number))
            elif line is None or not self._take(served[number], line):
                heappop(heap)
        for each in served:
            self._finish(each)
        return served

    def _is_open(self, led: LedSharePartition) -> bool:
        """Whether a partition may deliver. With a limit, it must know the jobs that an earlier leader has started."""
        if led.machine is None or not led.alive or not led.replica.serving:
            return False
        led.machine.trim(led.replica.log_start)
        is_withheld = led.machine.start < led.volatile.earlier_end and self._now < led.volatile.withheld_until
        return not (is_withheld and (self._limits.accepts_late or self._fair.limiter is not None))

    def _rank(self, taken: TakenJobs) -> tuple[int, int] | None:
        line = taken.keys.lines.next_line()
        taken.has_failed = taken.keys.error is not None and not taken.keys.lines.lines
        return None if line is None else (line.running, line.turn)

    def _take_permits(self, led: LedSharePartition) -> bool:
        """Apply the queue's pause and its other limits. Returns whether they allow any job."""
        queue = led.queue
        if led.settings.restrictions.paused:
            self._wanted = 0
        elif queue.limiter is not None:
            self._wanted = min(self._wanted, queue.limiter.permits(self._now, self._limits.alone))
        if not self._wanted:
            queue.withhold()
        return self._wanted > 0

    def _take(self, taken: TakenJobs, line: Line) -> bool:
        """Acquire a line's first job, if it may join the response. Returns whether its partition may have more."""
        led, lines, limits, first = taken.led, taken.keys.lines, self._limits, line.first
        machine, settings = lines.machine, led.settings.for_member(limits.may_block)
        delivery = DeliveryRange(first)
        if machine.span_at(first).delivery_count or first in machine.uncounted.total:
            if self._only_new:
                self._wanted = 0
                return False
            delivery = machine.delivery_of(first, settings, limits.is_concurrent)
        if delivery.last_attempt and limits.skips_last_attempts:
            self._has_set_aside = True
            lines.set_aside(line)
            return True
        if delivery.last_attempt and not limits.alone:
            taken.last_attempt = True
            return False
        if delivery.suspect and self._count:  # it is the first of the next response
            self._wanted = 0
            return False
        if (batch := self._read(taken, first)) is None:
            return not taken.has_failed and machine.span_at(first).state.is_terminal
        if rows := lines.acquire(line, self._member, self._now, settings):
            taken.rows += rows
            taken.batches[batch[0]], taken.last_attempt = batch[1], delivery.last_attempt
            self._count += 1
            if limits.is_worker:
                machine.note_worker(self._member, delivery.last_attempt)
            if delivery.suspect:
                self._wanted = 0
        return True

    def _read(self, taken: TakenJobs, offset: Offset) -> tuple[OffsetRange, Buffer] | None:
        """The batch of a job. None: it must be loaded, cannot be read, is gone, or does not fit into the response."""
        led, latest = taken.led, next(reversed(taken.batches), None)
        if latest is not None and latest.first <= offset == taken.rows[-1].end < latest.end:
            return latest, taken.batches[latest]
        try:
            chunks = led.reader.read(offset, 1, 1, led.replica.high_watermark).chunks
        except (CorruptLog, NotLocal, OSError) as error:
            led.replica.read_failed(error)
            taken.has_failed = not taken.rows  # acquired jobs must reach the member
            return None
        for batch, header, has_jobs in walk_batches(chunks, ()):
            offsets = OffsetRange(header.base_offset, header.end_offset)
            if offsets.end <= offset:
                continue
            if offsets.first > offset or not has_jobs:  # compaction has removed the record
                taken.keys.lines.machine.skip(offset, offsets.first if has_jobs else offsets.end)
                return None
            if self._only_new or offsets not in taken.batches:
                self._room -= header.size
            if self._room < 0 and self._count:
                self._wanted = 0
                return None
            return offsets, batch
        return None

    def _finish(self, taken: TakenJobs) -> None:
        led, limiter = taken.led, taken.led.queue.limiter
        if self._has_set_aside:
            taken.keys.lines.restore_held_back()
        if limiter is not None and taken.rows:
            limiter.note_acquired(led, len(taken.rows))
        elif limiter is not None and taken.last_attempt:
            limiter.reserve(self._now)
        led.queue.visited(led)
