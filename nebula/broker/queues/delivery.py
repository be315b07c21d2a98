"""Delivery to a share group's member: the log is read,
and its available records are marked as acquired by the member."""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from nebula.broker.queues.led_partition import LedSharePartition
from nebula.broker.queues.reader import deliverable_end, walk_batches
from nebula.cluster.shares import Acquired, SharePartition, ShareSettings
from nebula.cluster.shares.spans import DeliveryRange
from nebula.model import Buffer, Offset
from nebula.records.batch import CONTROL, TRANSACTIONAL
from nebula.records.tier_objects import AbortedRow
from nebula.storage import NotLocal

MAX_READS = 20
"""Log reads per member and reactor turn. Some may find only records that the group must not receive."""
MAX_SCANNED_BATCHES = 2_000
"""Batches scanned per member and reactor turn, which takes a few milliseconds."""
UNLIMITED = 1 << 31


class FetchLimits(NamedTuple):
    """The limits of a member's fetch."""

    nbytes: int
    records: int
    strict: bool = False
    """Whether the record limit is strict. Otherwise the member gets whole batches, which may exceed it."""
    batch: int = 0
    """The preferred number of records per row of the response."""
    alone: bool = True
    """Whether the member holds no other records, and so may get a record on its last delivery attempt."""
    is_worker: bool = False
    """Whether only a record's own failures count against it (rule 6 of `cluster/shares/__init__.py`)."""
    accepts_late: bool = False
    """Whether the member accepts the records that it has finished under an earlier leader."""
    skips_last_attempts: bool = False
    """Whether the member wants the records behind those that wait for a member with no others."""
    may_block: bool = False
    """Whether a job can keep the member from renewing its locks."""

    @property
    def is_concurrent(self) -> bool:
        """Whether the member is `run` or Celery, which get a record alone only if it was in a crash.

        A loop must be told of each last attempt, because only then does it set up its dead letter topic.
        """
        return self.is_worker and self.accepts_late


class AcquiredRecords(NamedTuple):
    """The records that a member gets of one partition."""

    batches: list[Buffer]
    rows: list[Acquired]
    has_more: bool = False
    """Whether the log continues after the scanned range, which had nothing for the group."""
    last_attempt: bool = False
    """Whether this is a single record on its last attempt. Without rows: such a record is next, and waits for a member
    with no others.
    """

    @property
    def nbytes(self) -> int:
        return sum(map(len, self.batches))

    @property
    def records(self) -> int:
        return sum(row.end - row.first for row in self.rows)


NOTHING = AcquiredRecords([], [])
WITHHELD = AcquiredRecords([], [])
"""The partition has records, but its group is paused or at a limit. Compare with `is`."""


def acquire_new_records(
    led: LedSharePartition, member: str, limits: FetchLimits, count: int, max_bytes: int, now: float
) -> AcquiredRecords | None:
    """Like `acquire_records`, within `count` records and `max_bytes` bytes,
    while the next records have never been delivered and are plain ones.

    It needs no refresh of the replica. If anything is unusual, it acquires nothing and returns None.
    """
    machine, replica, settings = led.machine, led.replica, led.settings
    if machine is None or not led.alive or not replica.serving or not replica.keeps(machine.start):
        return None
    if settings.is_restricted:
        return None
    first = machine.next_undelivered(count, settings)
    committed_only = settings.committed_only
    if (
        first is None
        or 0 < limits.batch < count
        or (first < led.volatile.earlier_end and now < led.volatile.withheld_until)
    ):
        return None
    # A transaction that has begun since the latest refresh has its first batch among the new ones, and is met there.
    if committed_only and replica.had_open_transactions:
        return None
    below = replica.peek_high_watermark()
    if first >= below:
        return NOTHING
    refused_attributes = CONTROL | TRANSACTIONAL if committed_only else CONTROL
    batches, batch_end = led.tail.take(first, count, max_bytes, below, refused_attributes)
    if not batches:
        return None
    end = min(batch_end, first + count) if limits.strict else batch_end
    machine.acquire_undelivered(member, end, batch_end, now + settings.for_member(limits.may_block).lock_s)
    if limits.is_worker:
        machine.note_worker(member, alone=False)
    rows = [Acquired(first, end, 1)]
    batches = led.excerpts.reduce(batches, rows)
    replica.count_fetched(end - first, sum(map(len, batches)))
    return AcquiredRecords(batches, rows)


def acquire_records(led: LedSharePartition, member: str, limits: FetchLimits, now: float) -> AcquiredRecords:
    """Acquire records for a member, as far as they are available, and the group's pause and limits allow.

    :raises CorruptLog, OSError: the log cannot be read.
    """
    if (new := acquire_new_records(led, member, limits, limits.records, limits.nbytes, now)) is not None:
        return new
    acquired = (_acquire_restricted if led.settings.is_restricted else _acquire_from_log)(led, member, limits, now)
    if acquired is WITHHELD:
        return acquired
    return acquired._replace(batches=led.excerpts.reduce(acquired.batches, acquired.rows))


def _acquire_restricted(led: LedSharePartition, member: str, limits: FetchLimits, now: float) -> AcquiredRecords:
    """Acquire records of a group that is paused or limited."""
    if not led.is_fetchable():
        return NOTHING
    limiter = led.queue.limiter
    if led.settings.restrictions.paused or limiter is None or not (permits := limiter.permits(now, limits.alone)):
        led.queue.withhold()
        return WITHHELD
    acquired = _acquire_from_log(led, member, limits._replace(records=min(limits.records, permits), strict=True), now)
    if acquired.rows:
        limiter.note_acquired(led, acquired.records)
    elif acquired.last_attempt:
        limiter.reserve(now)
    return acquired


def _acquire_from_log(led: LedSharePartition, member: str, limits: FetchLimits, now: float) -> AcquiredRecords:
    """Acquire new and redelivered records of any kind, with their whole batches."""
    machine, replica, settings = led.machine, led.replica, led.settings.for_member(limits.may_block)
    if machine is None or not replica.serving:
        return AcquiredRecords([], [])
    machine.trim(replica.log_start)
    below = deliverable_end(replica, settings)
    collector = RecordCollector(machine, member, limits, now, settings)
    for reads in range(MAX_READS):
        delivery = machine.next_delivery(settings, limits.skips_last_attempts, limits.is_concurrent)
        if delivery is None or delivery.first >= below or (delivery.suspect and collector.rows):
            break
        if limits.accepts_late and delivery.first < led.volatile.earlier_end and now < led.volatile.withheld_until:
            break
        if delivery.last_attempt and not limits.alone:
            return AcquiredRecords([], [], last_attempt=True)
        at = delivery.first
        max_bytes = limits.nbytes - collector.nbytes
        acquirable = machine.end - at + machine.acquirable_count(limits.records, settings)
        limit = min(limits.records, collector.records + acquirable)
        if collector.records >= limit or (collector.rows and max_bytes <= 0):
            break
        count = (limit - collector.records) << reads  # doubled for each read that has not found enough
        try:
            found = led.reader.read(at, count, 1 if delivery.last_attempt else max_bytes, below)
        except NotLocal:
            if not collector.rows:
                raise
            break  # the acquired records must reach the member
        if not found.chunks or (collector.rows and found.size > max_bytes):
            break
        replica.fetched.add(found.end - at, found.size)
        aborted = found.aborted.between(at, found.end) if settings.committed_only else []
        collector.take(found.chunks, delivery, aborted, limit)
        if limits.is_worker and collector.rows:
            machine.note_worker(member, delivery.last_attempt)
        if collector.batches_left <= 0 or (delivery.suspect and collector.rows):
            return AcquiredRecords(
                collector.batches, merge_rows(collector.rows, limits.batch), not collector.rows, delivery.last_attempt
            )
    else:
        return AcquiredRecords(collector.batches, merge_rows(collector.rows, limits.batch), not collector.rows)
    return AcquiredRecords(collector.batches, merge_rows(collector.rows, limits.batch))


def waiting_bytes(led: LedSharePartition, limits: FetchLimits) -> int:
    """Estimate the bytes that a member could acquire now, up to `limits.nbytes`. If more is available than one response
    holds, return that limit. :raises CorruptLog, OSError: the log cannot be read.
    """
    machine, replica, settings, found = led.machine, led.replica, led.settings.for_member(limits.may_block), 0
    if machine is None or not replica.serving:
        return 0
    machine.trim(replica.log_start)
    below = deliverable_end(replica, settings)
    ranges = machine.available(below, settings)
    if len(ranges) > MAX_READS or sum(end - first for first, end in ranges) >= limits.records:
        return limits.nbytes
    for first, end in ranges:
        if replica.cold_reads.must_wait(first, limits.nbytes - found):
            break
        batches = replica.batches_at(first, limits.nbytes - found, end)
        if batches.chunks and batches.end < end:
            return limits.nbytes
        found += batches.size or replica.batches_at(first, 1, below).size  # the range may end within a batch
        if found >= limits.nbytes:
            break
    return min(found, limits.nbytes)


class RecordCollector:
    """Collects one member's records from one partition for one response, while the log is scanned."""

    def __init__(
        self, machine: SharePartition, member: str, limits: FetchLimits, now: float, settings: ShareSettings
    ) -> None:
        self._machine, self._member, self._limits, self._now, self._settings = machine, member, limits, now, settings
        self.batches: list[Buffer] = []
        self.rows: list[Acquired] = []
        self.nbytes = self.records = 0
        self.batches_left = MAX_SCANNED_BATCHES
        """The number of batches that may still be scanned."""
        self._last_base_offset: Offset = -1
        """The base offset of the last of `batches`."""

    def take(
        self, chunks: Iterable[Buffer], delivery: DeliveryRange, aborted: Sequence[AbortedRow], limit: int
    ) -> None:
        """Deliver the part of `next_delivery` in these batches, up to `limit` records in all.
        `aborted` is sorted by first offset."""
        # Between these two offsets lie only gaps, transaction markers and aborted records.
        handled_end = scanned_end = delivery.first
        for batch, header, has_jobs in walk_batches(chunks, aborted):
            if self.records >= limit or self.batches_left <= 0 or scanned_end >= delivery.end:
                break
            self.batches_left -= 1
            first = max(scanned_end, header.base_offset)
            scanned_end = header.end_offset
            if not has_jobs:
                continue
            if first > handled_end:
                self._machine.skip(handled_end, first)
            handled_end = scanned_end
            end, max_records = delivery.end, UNLIMITED
            if first == delivery.first:
                end, max_records = delivery.within(scanned_end, header.count)
            max_records = min(max_records, limit - self.records if self._limits.strict else UNLIMITED)
            rows = self._machine.acquire(
                self._member, first, min(scanned_end, end), max_records, self._now, self._settings
            )
            if rows and header.base_offset != self._last_base_offset:
                self._last_base_offset = header.base_offset
                self.batches.append(batch)
                self.nbytes += header.size
            self.rows += rows
            self.records += sum(row.end - row.first for row in rows)
            if end != delivery.end:
                break
        if scanned_end > handled_end:
            self._machine.skip(handled_end, scanned_end)


def merge_rows(rows: Iterable[Acquired], batch: int) -> list[Acquired]:
    """Merge adjacent rows, up to the member's preferred batch size."""
    found: list[Acquired] = []
    for row in rows:
        last = found[-1] if found else None
        if (
            last
            and last.end == row.first
            and last.delivery_count == row.delivery_count
            and (batch <= 0 or last.end - last.first < batch)
        ):
            found[-1] = last._replace(end=row.end)
        else:
            found.append(row)
    return found
