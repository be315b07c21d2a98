"""Compares every committed record of a mirrored partition with the source's, for `nebula mirror verify --records`.

`nebula.cluster.equality` defines the result. This module reads the logs for it, while both clusters keep running.
"""

from collections import deque
from collections.abc import Sequence

from nebula.broker.mirrors.source_logs import Diverged, SourceBatch, read_source
from nebula.broker.mirrors.sources import SourceClient
from nebula.broker.mirrors.tail_comparison import is_compacted, read_committed
from nebula.broker.mirrors.types import MirrorRefused
from nebula.broker.process.turns import Pace
from nebula.broker.replicas.replica import Replica
from nebula.client.core.consuming.offsets import COMMITTED, EARLIEST, LATEST
from nebula.cluster.equality import LogSide, RecordDifference, RecordEquality, readable_records
from nebula.cluster.topics import Topic
from nebula.errors.client import OffsetOutOfRange
from nebula.model import Offset
from nebula.records.batch import MAGIC_AT, Header
from nebula.records.record import Record

MAX_KEYS = 1_000_000
"""The maximum number of keys that wait for a later record. They take some 200 MB."""
BATCH_UNITS, RECORD_UNITS = 10, 5
Batch = tuple[Header, bytearray]


class RecordComparison:
    """Compares one partition, holding one response of each log at a time.

    A log is read a second time only if it lacks a tombstone that the other has.
    """

    def __init__(self, client: SourceClient, replica: Replica, topic: Topic, pace: Pace) -> None:
        assert replica.tp is not None
        self._client = client
        self._replica = replica
        self._tp = replica.tp
        self._equality = RecordEquality(is_compacted(topic))
        self._pace = pace
        self._end = replica.high_watermark
        self._start: Offset = 0
        """The higher of the two log starts. It moves if retention overtakes the comparison."""
        self._local: deque[Batch] = deque()
        self._local_end: Offset = 0
        self._expected: deque[Record] = deque()
        """The decoded local records that are not compared yet."""
        self.is_other_history = False
        """Whether `run` has found a difference that no compaction can cause."""

    async def run(self) -> tuple[int, str]:
        """Return the number of equal records, and the first difference or an empty string. :raises NebulaError: a log
        cannot be read.

        :raises NebulaError: a log cannot be read.
        """
        try:
            await self._compare_logs()
            for side in self._equality.sides_to_reread():
                await self._reread(side)
            differences = (each for each in self._equality.key_differences() if each.offset >= self._start)
            self._raise_if_different(min(differences, key=lambda each: each.offset, default=None))
        except Diverged as diverged:
            return self._equality.equal_count, str(diverged)
        return self._equality.equal_count, ""

    async def _source_offset(self, timestamp: int) -> Offset:
        return (await self._client.list_offsets({self._tp: timestamp}, COMMITTED))[self._tp][0]

    async def _compare_logs(self) -> None:
        position = self._start = max(self._replica.log_start, await self._source_offset(EARLIEST))
        source_end = await self._source_offset(LATEST)
        while position < min(self._end, source_end):
            position = await self._compare_from(position)
        await self._skip_local_records(self._end)
        # The source may have compacted for records that are not copied yet.
        source_end = await self._source_offset(LATEST) if self._equality.open_keys else 0
        while self._equality.open_keys and position < source_end:
            position = await self._compare_from(position)

    async def _reread(self, side: LogSide) -> None:
        position = self._start
        while position < self._end:
            batches: Sequence[SourceBatch]
            if side == "copy":
                batches, offsets = await read_committed(self._replica, position, self._end)
                position = offsets.stop
            else:
                batches = await read_source(self._client, self._tp, position)
                position = batches[-1][0].end_offset if batches else position + 1
            for batch in filter(None, (batch for _header, batch in batches)):
                for record in await self._decoded(batch):
                    self._equality.add_reread(side, record)

    async def _compare_from(self, position: Offset) -> Offset:
        """Compare the source's next batches, and return the offset after them."""
        try:
            batches = await read_source(self._client, self._tp, position)
        except OffsetOutOfRange:
            self._start = max(self._start, await self._source_offset(EARLIEST))
            if self._start <= position:
                raise
            return self._start
        for header, batch in batches:
            if batch is not None:
                await self._compare_batch(header, batch)
        return batches[-1][0].end_offset if batches else position + 1

    async def _compare_batch(self, header: Header, batch: bytearray) -> None:
        await self._skip_local_records(header.base_offset)
        local = None if self._expected else await self._next_local()
        is_plain = not self._equality.open_keys and header.base_offset >= self._start
        if (
            is_plain
            and local is not None
            and local[0].base_offset == header.base_offset
            and local[1][MAGIC_AT:] == batch[MAGIC_AT:]
        ):
            self._local.popleft()
            self._equality.equal_count += header.count
            return await self._spend(0)
        for record in await self._decoded(batch):
            await self._skip_local_records(record.offset)
            if await self._has_local(record.offset + 1):
                local_record = self._expected.popleft()
                self._raise_if_different(
                    self._equality.add_pair(record, local_record) if record.offset >= self._start else None
                )
            elif record.offset < self._end:
                self._add_single("source", record)
            else:
                self._equality.add_replacement(record)

    async def _next_local(self) -> Batch | None:
        """The first local batch that is not decoded yet; None at the end."""
        while not self._local:
            self._start = max(self._start, self._replica.log_start)
            offset = max(self._local_end, self._start)
            if offset >= self._end:
                return None
            batches, offsets = await read_committed(self._replica, offset, self._end)
            self._local += batches
            self._local_end = offsets.stop
        return self._local[0]

    async def _has_local(self, below: Offset) -> bool:
        """Whether a local record below this offset is not compared yet. It is then the first of `_expected`."""
        while not self._expected and (local := await self._next_local()) is not None and local[0].base_offset < below:
            self._expected += await self._decoded(self._local.popleft()[1])
        return bool(self._expected) and self._expected[0].offset < below

    async def _skip_local_records(self, below: Offset) -> None:
        """Handle the local records below an offset, which the source has passed."""
        while await self._has_local(below):
            self._add_single("copy", self._expected.popleft())

    def _add_single(self, side: LogSide, record: Record) -> None:
        if record.offset >= self._start:
            self._raise_if_different(self._equality.add_single(side, record))
        if self._equality.open_keys > MAX_KEYS:
            raise MirrorRefused(f"only one cluster has compacted more than {MAX_KEYS:,} keys. Compare them later")

    async def _decoded(self, batch: bytearray) -> list[Record]:
        records = readable_records(batch)
        await self._spend(len(records))
        return records

    async def _spend(self, records: int) -> None:
        if self._pace.spend(BATCH_UNITS + RECORD_UNITS * records):
            await self._pace.rest()

    def _raise_if_different(self, difference: RecordDifference | None) -> None:
        """:raises Diverged: there is a difference."""
        if difference is not None and difference.only_in is None:
            self.is_other_history = True
            raise Diverged(f"the records at offset {difference.offset:,} differ")
        if difference is not None:
            side = "the mirror" if difference.only_in == "copy" else "the source"
            raise Diverged(f"only {side} has the record at offset {difference.offset:,}")
