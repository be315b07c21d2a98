"""Giving records of a led partition to a member of a share group: the log is read, and what is available in it is noted as the member's."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from nebula.broker.coordinators.led_share_partition import LedSharePartition
from nebula.broker.replicas.replica import Replica
from nebula.cluster.partition_transactions import AbortedTransaction
from nebula.cluster.shares import Acquired, SharePartition, ShareSettings
from nebula.cluster.shares.partition import Portion
from nebula.model import Buffer, Offset
from nebula.records.batch import walk

READS = 20
"""Reads of the log for one member in one turn. Some may find only what the group may not have."""
BATCHES = 2_000
"""Batches that are looked at for one member in one turn: some milliseconds."""
MANY = 1 << 31


class Wanted(NamedTuple):
    """What a member asks for."""

    nbytes: int
    records: int
    strict: bool = False
    """It wants no more records than that. Otherwise it gets whole batches, and may get more."""
    batch: int = 0
    """How many records it likes to have in one row of the answer."""
    alone: bool = True
    """It has no other records, so it may get one on its last try."""


class Given(NamedTuple):
    """What it gets."""

    batches: list[Buffer]
    rows: list[Acquired]
    more: bool = False
    """The log goes on behind what was looked at, which had nothing for the group."""
    last_try: bool = False
    """It is one record on its last try. Without rows: such a record is next, and waits for a member that has no others."""

    @property
    def nbytes(self) -> int:
        return sum(map(len, self.batches))

    @property
    def records(self) -> int:
        return sum(row.end - row.first for row in self.rows)


def give(led: LedSharePartition, member: str, wanted: Wanted, now: float) -> Given:
    """Give a member what it asks for, as far as there is something. :raises DamagedLog, OSError: the log cannot be read."""
    machine, replica, settings = led.machine, led.replica, led.settings
    if machine is None or not replica.serving:
        return Given([], [])
    machine.trim(replica.log_start)
    below, giving = _below(replica, settings), Giving(machine, member, wanted, now, settings)
    for _ in range(READS):
        portion = machine.portion(settings)
        if portion is None or portion.first >= below or (portion.suspect and giving.rows):
            break
        if portion.last_try and not wanted.alone:
            return Given([], [], last_try=True)
        at, room = portion.first, wanted.nbytes - giving.nbytes
        most = min(wanted.records, giving.records + machine.end - at + max(0, settings.most_out - machine.held))
        if giving.records >= most or (giving.rows and room <= 0):
            break
        chunks = replica.log.read_records_at(at, 1 if portion.last_try else max(1, room), below)
        size = sum(map(len, chunks))
        if not chunks or (giving.rows and size > room):
            break
        replica.fetched.add(replica.log.read_to - at, size)
        giving.take(chunks, portion, _aborted(replica, at, replica.log.read_to, settings), most)
        if giving.looks <= 0 or (portion.suspect and giving.rows):
            return Given(giving.batches, _rows(giving.rows, wanted.batch), not giving.rows, portion.last_try)
    else:
        return Given(giving.batches, _rows(giving.rows, wanted.batch), not giving.rows)
    return Given(giving.batches, _rows(giving.rows, wanted.batch))


def waiting_bytes(led: LedSharePartition, wanted: Wanted) -> int:
    """About how large the batches are that a member could get now, counted up to `wanted.nbytes`. If more lies there than one answer takes,
    they are that large. :raises DamagedLog, OSError: the log cannot be read."""
    machine, replica, settings, found = led.machine, led.replica, led.settings, 0
    if machine is None or not replica.serving:
        return 0
    machine.trim(replica.log_start)
    below, log = _below(replica, settings), replica.log
    ranges = machine.available(below, settings)
    if len(ranges) > READS or sum(end - first for first, end in ranges) >= wanted.records:
        return wanted.nbytes
    for first, end in ranges:
        chunks = log.read_records_at(first, wanted.nbytes - found, end)
        if chunks and log.read_to < end:
            return wanted.nbytes
        found += sum(map(len, chunks or log.read_records_at(first, 1, below)))  # the range may end within a batch
        if found >= wanted.nbytes:
            break
    return min(found, wanted.nbytes)


def _below(replica: Replica, settings: ShareSettings) -> Offset:
    """Nobody gets what lies behind this offset."""
    high = replica.high_watermark
    return replica.producers.last_stable(high) if settings.committed_only else high


def _aborted(replica: Replica, first: Offset, end: Offset, settings: ShareSettings) -> list[AbortedTransaction]:
    """The transactions whose records the group may not have, between two offsets."""
    return replica.producers.state.transactions.aborted.between(first, end) if settings.committed_only else []


class Giving:
    """What one member gets of one partition in one answer, while the log is gone through."""

    def __init__(
        self, machine: SharePartition, member: str, wanted: Wanted, now: float, settings: ShareSettings
    ) -> None:
        self._machine, self._member, self._wanted, self._now, self._settings = machine, member, wanted, now, settings
        self.batches: list[Buffer] = []
        self.rows: list[Acquired] = []
        self.nbytes = self.records = 0
        self.looks = BATCHES
        """How many more batches may be looked at."""
        self._last: Offset = -1
        """Where the last of `batches` begins."""

    def take(self, chunks: Iterable[Buffer], portion: Portion, aborted: list[AbortedTransaction], most: int) -> None:
        """Give out what some batches have of a portion, until the member has `most` records. `aborted` is in the order of first offsets."""
        ahead, ends = aborted[::-1], dict[int, Offset]()
        seen = done = portion.first  # between the two lies nothing for the group: holes, markers, aborted records
        for chunk, place, header in ((view, *found) for view in map(memoryview, chunks) for found in walk(view)):
            if self.records >= most or self.looks <= 0 or seen >= portion.end:
                break
            self.looks -= 1
            while ahead and ahead[-1].first <= header.base_offset:
                producer_id, _first, ends[producer_id] = ahead.pop()
            first, seen = max(seen, header.base_offset), header.end_offset
            hidden = header.is_transactional and header.base_offset < ends.get(header.producer_id, -1)
            if hidden or header.is_control or not header.count:
                continue
            if first > done:
                self._machine.skip(done, first)
            done, left = seen, most - self.records if self._wanted.strict else MANY
            rows = self._machine.acquire(self._member, first, min(seen, portion.end), left, self._now, self._settings)
            if rows and header.base_offset != self._last:
                self._last = header.base_offset
                self.batches.append(chunk[place : place + header.size])
                self.nbytes += header.size
            self.rows += rows
            self.records += sum(row.end - row.first for row in rows)
        if seen > done:
            self._machine.skip(done, seen)


def _rows(rows: Iterable[Acquired], batch: int) -> list[Acquired]:
    """Rows that lie side by side as one, until that has as many records as the member likes."""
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
