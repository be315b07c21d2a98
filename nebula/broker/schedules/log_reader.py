"""Reads the log of a schedule topic: in order to fill the index, and by offset for the records that are due."""

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from itertools import islice
from weakref import WeakSet

from twisted.logger import Logger

from nebula.broker.process.memory_budget import MemoryAccount, MemoryBudget
from nebula.broker.process.turns import Pace, Turns
from nebula.broker.replicas.replica import Replica
from nebula.broker.schedules.index import Entry, ScheduleIndex, offset_of
from nebula.broker.schedules.retry_labels import RetryFields, retry_fields, retry_fields_in
from nebula.model import Buffer, InvalidBatch, NotLeading, Offset
from nebula.records.batch import CODEC_MASK, CONTROL, TRANSACTIONAL, Header, crc_ok, read_header, walk
from nebula.records.batch_memory import BatchExceedsMemory, check_batch_size
from nebula.records.columns import RecordColumns, decompress_batch, records_at
from nebula.records.control import ends_transaction, read_end
from nebula.records.record import Record, record_size
from nebula.records.schedules import DueRow, due_times, due_times_in
from nebula.storage import CorruptLog

READ_BYTES = 256 << 10
ONE_BATCH = 1
"""The size of a read that returns exactly one batch."""
ROWS_AT_ONCE = 250
INDEX_COST, DECODE_COST, BATCH_COST, BYTES_PER_UNIT = 4, 4, 10, 2048
"""The work of indexing a record, of decoding one, of reading a batch, and of its size, in the units of `Pace`."""
LABEL_COST, UPCOMING_COST = 4, 1
"""The work of labelling a retry, and of finding the next schedule that will be due."""
LOOKUP_COST = 150
"""The work of finding a batch by its offset, and of locating its records."""
RECURRING_ROW_COST, RULE_COST = 20, 100
"""The work of indexing a declaration or a progress record, and of evaluating a rule."""
NEAR_OFFSETS, NEAR_BYTES = 16, 64 << 10
"""The distance up to which two records are read together, and the size of such a read."""
LARGE_BATCH = 16
"""The number of records from which a batch is worth reading ahead in."""
AHEAD_MS, MAX_AHEAD_RECORDS, MAX_AHEAD_BYTES = 3000, 5000, 8 << 20
"""The limits of reading ahead.
Without it, a batch whose records are due at scattered times would be read once for each."""
KEEP_AHEAD_MS = 60_000
"""How long such records are kept. An overloaded node delivers them late, and must not have to decode them again."""
_READERS = WeakSet["ScheduleReader"]()


class ScheduleReader:
    """Reads one schedule topic during one term of its leader.

    Private generators yield the cost of each step, so that their callers can give way to clients. Each coroutine raises
    CorruptLog or OSError if the log cannot be read, and NotLeading once the leadership is lost. It raises
    BatchExceedsMemory for a batch that this node cannot decode, which may hold any schedule or cancellation.
    """

    log = Logger()

    def __init__(
        self, replica: Replica, index: ScheduleIndex, turns: Turns, memory: MemoryBudget, has_retries: bool = False
    ) -> None:
        self.memory = MemoryAccount(memory)
        _READERS.add(self)
        self._has_retries = has_retries
        self._replica, self._index, self._turns = replica, index, turns
        self._term = replica.first_led_term
        self.position: Offset = 0
        """The index has all records before this offset."""
        self.read_until: Offset = 0
        """Like `position`, but the entries of recurring schedules may be outdated."""
        self._ahead: dict[Offset, Record] = {}
        """The records that were decoded before they were requested."""
        self._ahead_bytes = 0
        self._upcoming: list[Offset] = []
        """The sorted offsets of the schedules that were to be due soon at `_upcoming_at_ms`."""
        self._upcoming_at_ms = 0

    @property
    def leads(self) -> bool:
        return self._replica.first_led_term == self._term >= 0

    def _read(self, offset: Offset, max_bytes: int) -> list[Buffer]:
        replica = self._replica
        if not self.leads:
            raise NotLeading(f"{replica.name} has a new leader")
        return replica.batches_at(max(offset, replica.log_start), max_bytes, replica.high_watermark).chunks

    def _verify(self, chunk: Buffer, at: int, header: Header) -> None:
        if not crc_ok(chunk, at):
            raise CorruptLog(f"{self._replica.name}: the checksum of the batch at offset {header.base_offset} is wrong")

    # ── in order ────────────────────────────────────────────────────────────────────────────────────────────────────

    async def catch_up(self) -> None:
        """Give the index all records that are committed now."""
        until, pace = self._replica.high_watermark, Pace(self._turns)
        while self.read_until < until:
            await self.memory.wait()
            for cost in self._index_next(until):
                if pace.spend(cost):
                    await pace.rest()
                    await self.memory.wait()  # other readers may have used it up
        for _ in self._index.update_recurring():
            if pace.spend(RULE_COST):
                await pace.rest()
        self.position = self.read_until

    def _index_next(self, until: Offset) -> Iterator[int]:
        chunks = self._read(self.read_until, READ_BYTES)
        if not chunks:  # the rest of the log holds no records
            self.read_until = until
        for chunk in chunks:
            check_batch_size(len(chunk))
            with self.memory.holding(len(chunk) if len(chunk) > READ_BYTES else 0):
                yield from self._index_chunk(memoryview(chunk))

    def _index_chunk(self, chunk: memoryview) -> Iterator[int]:
        """Index whole batches, and yield the cost of each step. Consecutive ordinary batches are decoded together."""
        start, end_offset = 0, self.read_until
        for at, header in self._batches(chunk):
            end_offset = header.end_offset
            if not header.attributes & (CODEC_MASK | TRANSACTIONAL | CONTROL):
                continue
            yield from self._index_records(chunk[start:at])
            start = at + header.size
            if ends_transaction(header):
                for _ in self._index.end_transaction(header.producer_id, read_end(chunk[at:start]).committed):
                    yield Pace.SLICE
            elif not header.is_control:
                yield from self._index_batch(chunk[at:start], header)
            yield BATCH_COST
        yield from self._index_records(chunk[start:])
        self.read_until = end_offset

    def _batches(self, chunk: memoryview) -> list[tuple[int, Header]]:
        try:
            batches = list(walk(chunk))
        except InvalidBatch as bad:
            raise CorruptLog(f"{self._replica.name} at {self.read_until}: {bad}") from bad
        for at, header in batches:
            self._verify(chunk, at, header)
        return batches

    def _index_batch(self, batch: memoryview, header: Header) -> Iterator[int]:
        try:
            plain = memoryview(decompress_batch(batch, header))
            producer_id = header.producer_id if header.is_transactional else None
            retries = retry_fields(plain) if self._has_retries and producer_id is None else None
            with self.memory.holding(len(plain)):
                yield from self._index_rows(due_times(plain, read_header(plain)), producer_id, retries)
                yield len(plain) // BYTES_PER_UNIT
        except BatchExceedsMemory:
            raise
        except InvalidBatch as bad:  # produce requests are validated, so it was copied from another cluster
            self.log.warn("{name} has a batch that cannot be decoded: {bad}", name=self._replica.name, bad=bad)

    def _index_records(self, batches: memoryview) -> Iterator[int]:
        if not batches:
            return
        columns = RecordColumns.of(batches)
        if columns is not None:
            retries = retry_fields_in(columns) if self._has_retries else None
            yield from self._index_rows(due_times_in(columns), None, retries)
        else:
            for at, header in walk(batches):
                yield from self._index_batch(batches[at : at + header.size], header)

    def _index_rows(
        self, rows: Iterator[DueRow], producer_id: int | None, retries: Iterator[RetryFields | None] | None = None
    ) -> Iterator[int]:
        while group := list(islice(rows, ROWS_AT_ONCE)):
            self._index.add(group, producer_id, retries)
            recurring = _count_recurring(group) if self._index.recurrences.states else 0
            row_cost = INDEX_COST + LABEL_COST if retries else INDEX_COST
            yield row_cost * len(group) + RECURRING_ROW_COST * recurring

    # ── by offset ───────────────────────────────────────────────────────────────────────────────────────────────────

    async def records(self, entries: Sequence[Entry], max_bytes: int, now_ms: int) -> dict[Entry, Record | None]:
        """The records of the first entries, up to about `max_bytes`, or fewer if the node's memory is short.
        None stands for a record that is no longer in the log."""
        offsets, pace = sorted(map(offset_of, entries)), Pace(self._turns)
        found, total = dict[Entry, Record | None](), 0
        for entry in entries:
            offset = offset_of(entry)
            if offset not in self._ahead:
                if found and self.memory.budget.is_used_up:
                    break
                await self.memory.wait()
                with self.memory.holding(total + self._ahead_bytes):
                    for cost in self._read_batch(offset, offsets, now_ms):
                        if pace.spend(cost):
                            await pace.rest()
            found[entry] = record = self._ahead.pop(offset, None)
            size = record_size(record) if record is not None else 0
            self._ahead_bytes -= size
            total += size
            if total >= max_bytes:
                break
        if self._ahead and sum(each._ahead_bytes for each in _READERS) > self.memory.budget.limit:
            self._ahead, self._ahead_bytes = {}, 0
        return found

    def codec_of(self, entry: Entry) -> int:
        """The compression of the batch that has an entry's record."""
        return next((header.codec for header in self._replica.log.headers_from(offset_of(entry))), 0)

    def in_order(self, entries: Sequence[Entry], only_keys: bool) -> Iterator[tuple[Entry, Record | None, int]]:
        """Each of these entries, whose offsets ascend, with its record and the cost of reading that."""
        done = 0
        while done < len(entries):
            first, *following = map(offset_of, entries[done : done + 2])
            is_next_near = following and following[0] - first <= NEAR_OFFSETS
            chunks = self._read(first, NEAR_BYTES if is_next_near else ONE_BATCH)
            if not chunks:
                return
            cost = LOOKUP_COST
            for chunk, at, header in ((part, *each) for part in chunks for each in walk(part)):
                cost += BATCH_COST + header.size // BYTES_PER_UNIT
                end = bisect_left(entries, header.end_offset, done, key=offset_of)
                if end > done:
                    self._verify(chunk, at, header)
                    wanted = {offset_of(each): each for each in entries[done:end]}
                    for record in records_at(memoryview(chunk)[at : at + header.size], header, list(wanted), only_keys):
                        yield wanted.pop(record.offset), record, cost
                        cost = DECODE_COST
                    yield from ((each, None, LOOKUP_COST) for each in wanted.values())
                done = end

    def _read_batch(self, offset: Offset, taken: Sequence[Offset], now_ms: int) -> Iterator[int]:
        """Keep the record at `offset`, and others of its batch that are taken or will be soon.
        Yield the cost of each step."""
        chunks = self._read(offset, ONE_BATCH)
        if not chunks:
            return
        header = read_header(chunks[0])
        self._verify(chunks[0], 0, header)
        plain = memoryview(decompress_batch(memoryview(chunks[0])[: header.size], header))
        with self.memory.holding(len(plain)):
            yield LOOKUP_COST + len(plain) // BYTES_PER_UNIT
            yield from self._keep_records(plain, read_header(plain), offset, taken, now_ms)

    def _keep_records(
        self, batch: memoryview, header: Header, offset: Offset, taken: Sequence[Offset], now_ms: int
    ) -> Iterator[int]:
        wanted = {offset}
        if header.count > 1 and self._ahead_bytes < MAX_AHEAD_BYTES:
            if header.count >= LARGE_BATCH:
                yield from self._find_upcoming(now_ms)
            for offsets in (taken, self._upcoming):
                wanted.update(
                    offsets[bisect_left(offsets, header.base_offset) : bisect_left(offsets, header.end_offset)]
                )
        for record in records_at(batch, header, sorted(wanted.difference(self._ahead))):
            self._ahead[record.offset] = record
            self._ahead_bytes += record_size(record)
            yield DECODE_COST

    def _find_upcoming(self, now_ms: int) -> Iterator[int]:
        if abs(now_ms - self._upcoming_at_ms) > AHEAD_MS // 4:
            offsets = []
            for entry in self._index.first(MAX_AHEAD_RECORDS, now_ms + AHEAD_MS):
                offsets.append(offset_of(entry))
                yield UPCOMING_COST
            self._upcoming, self._upcoming_at_ms = sorted(offsets), now_ms

    def expire(self, now_ms: int) -> None:
        """Forget the records that were read ahead and not used."""
        if abs(now_ms - self._upcoming_at_ms) > KEEP_AHEAD_MS or len(self._ahead) > 2 * MAX_AHEAD_RECORDS:
            self._ahead, self._ahead_bytes, self._upcoming = {}, 0, []


def _count_recurring(rows: Sequence[DueRow]) -> int:
    """Count the declarations and progress records, which have no plain due time."""
    return sum(not isinstance(timing, int) for _offset, _key, timing in rows)
