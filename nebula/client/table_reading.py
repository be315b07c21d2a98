"""Implements `table` and `table_batches`: fetches a range of a topic and converts it with `nebula.tables`."""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator, Iterator, Sequence
from functools import partial
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import pyarrow as pa

from nebula.client.checked_calls import at_once
from nebula.client.core.consuming.offsets import (
    COMMITTED,
    Fetched,
    fetch_batches,
    offsets_at,
    require_read,
    unblock_ends,
)
from nebula.client.core.consuming.starts import Start, is_time, scan_end, starts_by_partition, time_range
from nebula.errors.client import ClientError, CorruptRecords, InvalidArgument, NotAuthorised, OffsetOutOfRange
from nebula.errors.words import format_count
from nebula.model import Offset, TopicPartition
from nebula.records.aborted import AbortedBatches
from nebula.tables.batches import raw_rows, within_times
from nebula.tables.shapes import Shape, may_be_framed

if TYPE_CHECKING:
    from nebula.client.core.loop import Promise
    from nebula.client.host import ClientHost

log = logging.getLogger("nebula.client")
Spans = dict[TopicPartition, tuple[Offset, Offset]]
"""The first offset to read and the end offset, for each partition."""
FETCH_BYTES, SAMPLE_FETCH_BYTES = 4 << 20, 64 << 10
"""The size of a normal fetch, and of a fetch for the sample."""
SAMPLED, SAMPLED_PARTITIONS = 200, 16
"""The records sampled from each end of a partition, and the partitions sampled.
Fields appear and disappear over time."""


class TableBatches:
    """A range of a topic as Arrow record batches, all with the same `schema`. The range is fixed, and each iteration
    reads it again.

    Use ``for`` with the blocking client, and ``async for`` with the others. With the blocking client, DuckDB, polars
    and `pyarrow.RecordBatchReader.from_stream` accept it directly.
    """

    def __init__(self, host: ClientHost, topic: str, timeout: float | None, **shape: Any) -> None:
        self._host, self._topic, self._timeout = host, topic, timeout
        self._shape = Shape(topic, **shape)
        self._trusts_ids = shape.get("values") == "schema"
        """Whether the caller has declared that the values reference schemas.
        Schemas of other topics then decode them too."""
        self._spans: Spans = {}
        self._bounds: Spans = {}
        """Like `_spans`, but also with the partitions that have nothing to read."""
        self._has_begun = False
        """Whether the reading of the range has begun. Until then, only the sample has been examined."""
        self._has_sought_registry = False
        self._is_read = False
        """Whether an iteration has reached the end of the range."""
        self._times: range | None = None
        self._sample: list[pa.RecordBatch] = []
        self._reported: set[str] = set()
        self.failure: ClientError | None = None
        """The error that ended the last iteration. A library that reads the batches raises its own error instead."""

    @property
    def schema(self) -> pa.Schema:
        """The columns and their types."""
        return self._shape.schema

    def _new_notices(self) -> list[str]:
        """The notices about the columns that have not been returned before."""
        notices = [each for each in self._shape.notices() if each not in self._reported]
        self._reported.update(notices)
        return [f"{self._topic}: {each}" for each in notices]

    async def _open(self, since: Start, until: Start, partitions: Sequence[int] | None) -> None:
        """Fix the range, and find the types in a sample.
        An empty range has the columns of the topic's newest records."""
        self._times = time_range(since, until)
        self._spans = await self._range(self._topic, since, scan_end(until), partitions, waits=True)
        if is_time(until):  # few records of the range follow the first later one
            await self._read_sample(await self._range(self._topic, since, until, partitions), self._times)
        sample = self._sample
        if not sample:
            await self._read_sample(self._spans, self._times)
        if not sample:
            await self._read_sample(await self._range(self._topic, "earliest", "latest", partitions), None)
        if self._shape.may_name_schemas(sample):
            await self._seek_registry(sample)
        await self._host.work(partial(self._shape.find, sample))

    async def _seek_registry(self, records: list[pa.RecordBatch]) -> None:
        self._shape.registered = await self._registry(records)
        self._has_sought_registry = True

    async def _records(self) -> AsyncIterator[pa.RecordBatch]:
        """Yield the records of the range. They may name schemas although those of the sample do not."""
        self._has_begun = True
        async for raw in self._raw_batches(self._spans, self._times):
            if not self._has_sought_registry and may_be_framed(raw):
                await self._seek_registry([raw])
            yield raw

    async def _read_sample(self, spans: Spans, times: range | None) -> None:
        """Add the first and the last records of some partitions to the sample."""
        for tp, (first, end) in list(spans.items())[:: max(1, len(spans) // SAMPLED_PARTITIONS)]:
            for begin in {first: None, max(first, end - SAMPLED): None}:
                async for raw in self._raw_batches({tp: (begin, end)}, times, SAMPLE_FETCH_BYTES):
                    self._sample.append(raw.slice(0, SAMPLED))
                    break

    async def _range(
        self, topic: str, since: Start, until: Start, partitions: Sequence[int] | None = None, waits: bool = False
    ) -> Spans:
        """:param waits: the range is the table's own. Wait for open transactions that hide its committed records,
        and require the permission to read it even if it is empty."""
        cluster = self._host.core.cluster

        async def ask(deadline: float) -> Spans:
            # The topic may have grown.
            await cluster.retried(f"finding topic {topic!r}", lambda: cluster.refresh([topic]), deadline)
            count = len((await cluster.topic(topic, deadline)).leaders)
            if partitions and not 0 <= min(partitions) <= max(partitions) < count:
                raise InvalidArgument(
                    f"partitions is {list(partitions)}, but {topic} has {format_count(count, 'partition')}"
                )
            numbers = sorted(set(partitions or range(count)))
            if waits:
                await unblock_ends(cluster, starts_by_partition(until, topic, count, numbers, "latest"), deadline)
            first, last, stable = [
                await offsets_at(cluster, starts_by_partition(at, topic, count, numbers, default), deadline, COMMITTED)
                for at, default in ((since, "earliest"), (until, "latest"), ("latest", "latest"))
            ]
            spans = {tp: (first[tp], end) for tp in sorted(first) if first[tp] < (end := min(last[tp], stable[tp]))}
            if waits:
                self._bounds = {tp: (first[tp], min(last[tp], stable[tp])) for tp in first}
            if waits and not spans:
                await require_read(cluster, min(stable), stable[min(stable)], deadline, COMMITTED)
            return spans

        return await self._host.run(ask, self._timeout)

    async def _registry(self, sample: list[pa.RecordBatch]) -> Any:
        """A lookup of the cluster's schemas; None if it has none.
        The range is fixed, so it cannot use newer schemas."""
        from nebula.schemas.store import SCHEMAS_TOPIC
        from nebula.schemas.values import UNSEEN, SchemaDecoder, parse_framing

        core = self._host.core
        if SCHEMAS_TOPIC not in await self._host.run(lambda deadline: core.topics(deadline, True), self._timeout):
            user = core.cluster.settings.user
            if user and any(parse_framing(value) for raw in sample for value in raw["value"].to_pylist()):
                log.warning(f"{self._topic} is read without schemas: {UNSEEN.format(user=user)}")
            return None
        try:
            everything = self._raw_batches(await self._range(SCHEMAS_TOPIC, "earliest", "latest"))
            rows = [SimpleNamespace(**row) async for raw in everything for row in raw.to_pylist()]
        except NotAuthorised as error:  # numbers as keys begin with a 0 too, and need no schema
            if self._spans:
                log.warning(f"{self._topic} is read without its schemas: {error}")
            return None
        decoder = SchemaDecoder(lambda offset: () if offset else rows)

        def registered(name: int | str | None, subject: str, of_any_topic: bool) -> Any:
            if name is None:
                return decoder.latest(subject)
            found = decoder.schema(name, subject) or (decoder.schema(name) if of_any_topic else None)
            if found is None and subject.endswith("-value"):
                if self._trusts_ids:
                    return decoder.schema(name)
                if "foreign schema" not in self._reported and (why := decoder.why_foreign(name, subject)):
                    self._reported.add("foreign schema")
                    log.warning(f'values of {self._topic} are not decoded: {why}, or pass values="schema"')
            return found

        return registered

    async def _raw_batches(
        self, spans: Spans, times: range | None = None, size: int = FETCH_BYTES
    ) -> AsyncIterator[pa.RecordBatch]:
        """Yield the stored records that have these timestamps, partition by partition.
        The next fetch is in flight while the caller processes one."""
        for tp, (offset, end) in spans.items():
            next_fetch = None
            while offset < end:
                try:
                    fetched = await self._await_fetch(next_fetch or await self._start_fetch(tp, offset, size))
                except OffsetOutOfRange:  # retention has deleted the records meanwhile
                    low = (await self._range(tp.topic, "earliest", "latest", [tp.partition])).get(tp, (end,))[0]
                    if low <= offset:
                        raise
                    log.warning(f"offsets {offset} to {min(low, end) - 1} of {tp} were deleted before they were read")
                    offset, next_fetch = low, None
                    continue
                hidden = AbortedBatches(fetched.aborted).covers if fetched.aborted else None
                pieces, start = raw_rows(fetched.data, tp, offset, end, hidden), offset
                piece = await self._host.work(partial(next, pieces, None))
                while piece is not None:
                    raw, offset = piece
                    piece = await self._host.work(partial(next, pieces, None))
                    should_prefetch = piece is None and offset < end and size == FETCH_BYTES
                    next_fetch = await self._start_fetch(tp, offset, size) if should_prefetch else None
                    if len(raw := within_times(raw, times)):
                        yield raw
                if offset <= start:
                    raise CorruptRecords(f"the response for offset {start} of {tp} has no complete batch")

    async def _start_fetch(self, tp: TopicPartition, offset: Offset, size: int) -> list[Promise[Fetched]]:
        """Start a fetch. The promise is wrapped in a list, so that returning it does not await it."""
        core = self._host.core

        async def begin(deadline: float) -> list[Promise[Fetched]]:
            return [core.loop.spawn(fetch_batches(core.cluster, tp, offset, size, deadline))]

        return await self._host.run(begin, self._timeout)

    async def _await_fetch(self, started_fetch: list[Promise[Fetched]]) -> Fetched:
        async def wait(_deadline: float) -> Fetched:
            return await started_fetch[0]

        return await self._host.run(wait, self._timeout)

    async def _scan_all(self, keep: bool) -> list[pa.Table] | None:
        """Widen the types until they hold all records.

        With `keep`, return the tables if no type had to change and no record was refused.
        """
        changes = self._shape.changes
        kept = await self._scan(keep)
        return await self._scan(keep) if self._shape.changes > changes and self._shape.has_inferred_decimals else kept

    async def _scan(self, keep: bool) -> list[pa.Table] | None:
        kept: list[pa.Table] | None = [] if keep else None
        self._shape.skipped = 0
        async for raw in self._records():
            table = await self._host.work(partial(self._shape.widened, raw))
            if table is None:
                kept = None
            elif kept is not None:
                kept.append(table)
        return kept

    async def _whole(self) -> pa.Table:
        """Read the range into one table. It is read twice only if the sample did not show all types."""
        tables = await self._scan_all(keep=True)
        if tables is None:
            return pa.Table.from_batches([batch async for batch in self], self.schema)
        self._log_notices()
        self._warn_skipped()
        return pa.concat_tables(tables) if tables else self.schema.empty_table()

    async def __aiter__(self) -> AsyncIterator[pa.RecordBatch]:
        self._shape.skipped, self.failure = 0, None
        self._log_notices()
        try:
            async for raw in self._records():
                table = await self._host.work(partial(self._shape.rows, raw))
                for batch in table.to_batches():
                    yield batch
        except ClientError as error:
            self.failure = error
            raise
        self._is_read = True
        self._warn_skipped()

    def _log_notices(self) -> None:
        for notice in self._new_notices():
            log.warning(notice)

    def _warn_skipped(self) -> None:
        if self._shape.skipped:
            log.warning(f"{format_count(self._shape.skipped, 'invalid record')} of {self._topic} skipped")

    def __iter__(self) -> Iterator[pa.RecordBatch]:
        if not self._host.blocks:
            raise TypeError("iterate over this client's batches with `async for`")
        return _iterate_blocking(self.__aiter__())

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        return pa.RecordBatchReader.from_batches(self.schema, iter(self)).__arrow_c_stream__(requested_schema)


def _iterate_blocking(batches: AsyncIterator[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
    while (batch := at_once(anext(batches, None))) is not None:
        yield batch
