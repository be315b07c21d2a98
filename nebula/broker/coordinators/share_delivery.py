"""Delivery to a share group's member: the log is read,
and its available records are marked as acquired by the member."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from nebula.broker.coordinators.led_share_partitions import LedSharePartition
from nebula.broker.coordinators.share_reader import deliverable_end
from nebula.cluster.shares import Acquired, SharePartition, ShareSettings
from nebula.cluster.shares.partition import (
    READ_COMMITTED,
    Portion,
)
from nebula.model import Buffer, Offset
from nebula.records.batch import CONTROL, TRANSACTIONAL, walk
from nebula.records.tier_objects import AbortedRow
from nebula.storage import NotLocal

READS = 20
"""Log reads per member and reactor turn. Some may find only records that the group must not receive."""
BATCHES = 2_000
"""Batches scanned per member and reactor turn, which takes a few milliseconds."""
MANY = 1 << 31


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
    read_committed: bool = False
    """Whether the member's own isolation level hides the records of open and aborted transactions."""
    is_worker: bool = False
    """Whether only a record's own failures count against it (rule 6 of `cluster/shares/__init__.py`)."""
    accepts_late: bool = False
    """Whether the member accepts the records that it has finished under an earlier leader."""
    skips_last_tries: bool = False
    """Whether the member wants the records behind those that wait for a member with no others."""
    may_block: bool = False
    """Whether a job can keep the member from renewing its locks."""

    @property
    def is_concurrent(self) -> bool:
        """Whether the member is `run` or Celery, which get a record alone only if it was in a crash.

        A loop must be told of each last attempt, because only then does it set up its dead letter topic.
        """
        return self.is_worker and self.accepts_late

    def applied_to(self, settings: ShareSettings) -> ShareSettings:
        """The group's settings as they apply to this fetch."""
        settings = settings.for_member(self.may_block)
        return settings._replace(isolation=READ_COMMITTED) if self.read_committed else settings


class AcquiredRecords(NamedTuple):
    """The records that a member gets of one partition."""

    batches: list[Buffer]
    rows: list[Acquired]
    more: bool = False
    """Whether the log continues after the scanned range, which had nothing for the group."""
    last_try: bool = False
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


def give_new(
    led: LedSharePartition, member: str, wanted: FetchLimits, count: int, room: int, now: float
) -> AcquiredRecords | None:
    """Like `acquire_records`, within `count` records and `room` bytes,
    while the next records have never been delivered and are plain ones.

    It needs no refresh of the replica. If anything is unusual, it acquires nothing and returns None.
    """
    machine, replica, settings = led.machine, led.replica, led.settings
    if machine is None or not led.alive or not replica.serving or not replica.keeps(machine.start):
        return None
    first, committed_only = machine.next_new(count, settings), wanted.read_committed or settings.committed_only
    if (
        first is None
        or 0 < wanted.batch < count
        or (first < led.memory.earlier_end and now < led.memory.withheld_until)
    ):
        return None
    # A transaction that has begun since the latest refresh has its first batch among the new ones, and is met there.
    if committed_only and replica.had_open_transactions:
        return None
    below = replica.peek_high_watermark()
    if first >= below:
        return NOTHING
    batches, batch_end = led.tail.take(first, count, room, below, CONTROL | TRANSACTIONAL * committed_only)
    if not batches:
        return None
    end = min(batch_end, first + count) if wanted.strict else batch_end
    machine.acquire_new(member, end, batch_end, now + settings.for_member(wanted.may_block).lock_s)
    if wanted.is_worker:
        machine.note_worker(member, False)
    rows = [Acquired(first, end, 1)]
    batches = led.excerpts.reduce(batches, rows)
    replica.count_fetched(end - first, sum(map(len, batches)))
    return AcquiredRecords(batches, rows)


def acquire_records(led: LedSharePartition, member: str, wanted: FetchLimits, now: float) -> AcquiredRecords:
    """Acquire records for a member, as far as they are available.

    :raises CorruptLog, OSError: the log cannot be read.
    """
    if (new := give_new(led, member, wanted, wanted.records, wanted.nbytes, now)) is not None:
        return new
    given = _acquire_from_log(led, member, wanted, now)
    return given._replace(batches=led.excerpts.reduce(given.batches, given.rows))


def _acquire_from_log(led: LedSharePartition, member: str, wanted: FetchLimits, now: float) -> AcquiredRecords:
    """Acquire new and redelivered records of any kind, with their whole batches."""
    machine, replica, settings = led.machine, led.replica, wanted.applied_to(led.settings)
    if machine is None or not replica.serving:
        return AcquiredRecords([], [])
    machine.trim(replica.log_start)
    below, giving = deliverable_end(replica, settings), RecordCollector(machine, member, wanted, now, settings)
    for reads in range(READS):
        portion = machine.portion(settings, wanted.skips_last_tries, wanted.is_concurrent)
        if portion is None or portion.first >= below or (portion.suspect and giving.rows):
            break
        if wanted.accepts_late and portion.first < led.memory.earlier_end and now < led.memory.withheld_until:
            break
        if portion.last_try and not wanted.alone:
            return AcquiredRecords([], [], last_try=True)
        at, room = portion.first, wanted.nbytes - giving.nbytes
        limit = min(wanted.records, giving.records + machine.end - at + machine.room(wanted.records, settings))
        if giving.records >= limit or (giving.rows and room <= 0):
            break
        try:
            found = led.reader.read(at, (limit - giving.records) << reads, 1 if portion.last_try else room, below)
        except NotLocal:
            if not giving.rows:
                raise
            break  # the acquired records must reach the member
        if not found.chunks or (giving.rows and found.size > room):
            break
        replica.fetched.add(found.end - at, found.size)
        aborted = found.aborted.between(at, found.end) if settings.committed_only else []
        giving.take(found.chunks, portion, aborted, limit)
        if wanted.is_worker and giving.rows:
            machine.note_worker(member, portion.last_try)
        if giving.looks <= 0 or (portion.suspect and giving.rows):
            return AcquiredRecords(giving.batches, _rows(giving.rows, wanted.batch), not giving.rows, portion.last_try)
    else:
        return AcquiredRecords(giving.batches, _rows(giving.rows, wanted.batch), not giving.rows)
    return AcquiredRecords(giving.batches, _rows(giving.rows, wanted.batch))


def waiting_bytes(led: LedSharePartition, wanted: FetchLimits) -> int:
    """Estimate the bytes that a member could acquire now, up to `wanted.nbytes`. If more is available than one response
    holds, return that limit. :raises CorruptLog, OSError: the log cannot be read.
    """
    machine, replica, settings, found = led.machine, led.replica, wanted.applied_to(led.settings), 0
    if machine is None or not replica.serving:
        return 0
    machine.trim(replica.log_start)
    below = deliverable_end(replica, settings)
    ranges = machine.available(below, settings)
    if len(ranges) > READS or sum(end - first for first, end in ranges) >= wanted.records:
        return wanted.nbytes
    for first, end in ranges:
        if replica.cold_reads.must_wait(first, wanted.nbytes - found):
            break
        batches = replica.batches_at(first, wanted.nbytes - found, end)
        if batches.chunks and batches.end < end:
            return wanted.nbytes
        found += batches.size or replica.batches_at(first, 1, below).size  # the range may end within a batch
        if found >= wanted.nbytes:
            break
    return min(found, wanted.nbytes)


class RecordCollector:
    """Collects one member's records from one partition for one response, while the log is scanned."""

    def __init__(
        self, machine: SharePartition, member: str, wanted: FetchLimits, now: float, settings: ShareSettings
    ) -> None:
        self._machine, self._member, self._wanted, self._now, self._settings = machine, member, wanted, now, settings
        self.batches: list[Buffer] = []
        self.rows: list[Acquired] = []
        self.nbytes = self.records = 0
        self.looks = BATCHES
        """The number of batches that may still be scanned."""
        self._last: Offset = -1
        """Where the last of `batches` begins."""

    def take(self, chunks: Iterable[Buffer], portion: Portion, aborted: Sequence[AbortedRow], limit: int) -> None:
        """Deliver the part of `portion` in these batches, up to `limit` records in all.
        `aborted` is sorted by first offset."""
        ahead, ends = list(reversed(aborted)), dict[int, Offset]()
        seen = done = portion.first  # between the two lies nothing for the group: holes, markers, aborted records
        for chunk, at, header in ((memoryview(each), *found) for each in chunks for found in walk(each)):
            if self.records >= limit or self.looks <= 0 or seen >= portion.end:
                break
            self.looks -= 1
            while ahead and ahead[-1][1] <= header.base_offset:
                producer_id, _first, ends[producer_id] = ahead.pop()
            first, seen = max(seen, header.base_offset), header.end_offset
            hidden = header.is_transactional and header.base_offset < ends.get(header.producer_id, -1)
            if hidden or header.is_control or not header.count:
                continue
            if first > done:
                self._machine.skip(done, first)
            end, share = portion.within(seen, header.count) if first == portion.first else (portion.end, MANY)
            done, left = seen, min(share, limit - self.records if self._wanted.strict else MANY)
            rows = self._machine.acquire(self._member, first, min(seen, end), left, self._now, self._settings)
            if rows and header.base_offset != self._last:
                self._last = header.base_offset
                self.batches.append(chunk[at : at + header.size])
                self.nbytes += header.size
            self.rows += rows
            self.records += sum(row.end - row.first for row in rows)
            if end != portion.end:
                break
        if seen > done:
            self._machine.skip(done, seen)


def _rows(rows: Iterable[Acquired], batch: int) -> list[Acquired]:
    """Merge adjacent rows, up to the member's preferred batch size."""
    found: list[Acquired] = []
    for row in rows:
        last = found[-1] if found else None
        if (
            last
            and last.end == row.first
            and last.deliveries == row.deliveries
            and (batch <= 0 or last.end - last.first < batch)
        ):
            found[-1] = last._replace(end=row.end)
        else:
            found.append(row)
    return found
