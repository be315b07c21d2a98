"""Resolves start positions to offsets.
The client and the broker's HTTP API both use it, so a position means the same in both."""

from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol

from nebula.client.core.consuming.positions import measure_whole_batches
from nebula.client.core.consuming.starts import Start, time_hint
from nebula.client.core.records.building import read
from nebula.errors.client import InvalidArgument
from nebula.model import InvalidBatch, Offset, TopicPartition

if TYPE_CHECKING:
    from nebula.wire import bodies

LATEST = -1
EARLIEST = -2
MAX_CONCURRENT_COUNTS = 16
"""Partitions whose last records are counted at the same time."""


class OffsetLookup(Protocol):
    """The requests that resolving a position needs."""

    async def list_offsets(self, wanted: Mapping[TopicPartition, int], found: dict[TopicPartition, int]) -> None:
        """Store the ListOffsets result for each timestamp in `found`, even if other partitions fail."""

    async def fetch(
        self, tp: TopicPartition, offset: Offset
    ) -> tuple[memoryview, Sequence[bodies.FetchResponseAbortedTransactions]] | None:
        """Record batches and aborted transactions from an offset on; None if the offset is out of range."""

    async def earliest(self, tp: TopicPartition) -> Offset:
        """The partition's current log start offset."""

    async def compute[T](self, function: Callable[[], T]) -> T:
        """Call a function that may decompress megabytes."""

    async def gather(self, tasks: Sequence[Callable[[], Coroutine[Any, Any, None]]]) -> None:
        """Run tasks concurrently, and raise the first failure."""


async def resolve_starts(
    lookup: OffsetLookup, wanted: Mapping[TopicPartition, Start], found: dict[TopicPartition, int] | None = None
) -> dict[TopicPartition, int]:
    """The offset of each start position, clamped to the offsets that its partition holds.

    :param found: receives the results, so the caller has some even if others fail.
    :raises InvalidArgument: an offset looks like a time, and no partition reaches it.
    """
    known: dict[TopicPartition, int] = {} if found is None else found
    ends: dict[TopicPartition, int] = {}
    named = {tp for tp, start in wanted.items() if start in ("earliest", "latest")}
    try:
        await lookup.list_offsets(
            {tp: EARLIEST if start == "earliest" else LATEST for tp, start in wanted.items()}, ends
        )
    finally:
        known.update((tp, at) for tp, at in ends.items() if at >= 0 and tp in named)
    _check_offsets(wanted.values(), max(ends.values(), default=0))
    # A time is looked up after the end.
    # In the other order, a record that arrives between the two requests would be skipped.
    timestamps = {tp: _timestamp(wanted[tp]) for tp in ends if tp not in named}
    offsets: dict[TopicPartition, int] = {}
    to_count: list[tuple[TopicPartition, range, int]] = []
    try:
        if timestamps:
            await lookup.list_offsets(timestamps, offsets)
    finally:
        for tp, offset in offsets.items():
            start = wanted[tp]
            end = ends[tp]
            if not isinstance(start, int):
                known[tp] = offset if offset >= 0 else end
            elif start >= 0 or end + start <= offset:
                known[tp] = max(offset, min(end, start))
            else:
                to_count.append((tp, range(offset, end), -start))

    async def count() -> None:
        while to_count:
            tp, available, records = to_count.pop()
            known[tp] = await _offset_of_last_records(lookup, tp, available, records)

    await lookup.gather([count] * min(len(to_count), MAX_CONCURRENT_COUNTS))
    return known


async def _offset_of_last_records(lookup: OffsetLookup, tp: TopicPartition, available: range, count: int) -> int:
    """The offset from which `count` records can be read.
    Markers and aborted or compacted records take offsets too, so this fetches."""
    end = available.stop
    step = count
    while end > available.start:
        begin = max(available.start, end - step)
        at = begin
        found: list[int] = []
        while at < end:
            fetched = await lookup.fetch(tp, at)
            if fetched is None:  # deleted meanwhile
                return await lookup.earliest(tp)
            try:
                offsets, after = await lookup.compute(partial(_visible_offsets, tp, range(at, end), *fetched))
            except InvalidBatch:  # the error is reported when the records are read
                return begin
            found += offsets
            at = after if after > at else end
        if len(found) >= count:
            return found[-count]
        count -= len(found)
        end = begin
        step *= 2
    return available.start


def _visible_offsets(
    tp: TopicPartition, wanted: range, data: memoryview, aborted: Sequence[bodies.FetchResponseAbortedTransactions]
) -> tuple[list[int], int]:
    """The offsets of the wanted records that a consumer would get, and the offset after the batches."""
    length, after = measure_whole_batches(data)
    records = read(data[:length], wanted.start, tp, aborted)
    return [record.offset for record in records if record.offset < wanted.stop], after


def _check_offsets(starts: Iterable[Start], highest: int) -> None:
    """:raises InvalidArgument: an offset is probably a time.
    It would be clamped to the end, and a group would skip its backlog."""
    for start in starts:
        if isinstance(start, int) and start > highest and (hint := time_hint(start)):
            raise InvalidArgument(f"no partition reaches offset {start}{hint}")


def _timestamp(start: Start) -> int:
    """The timestamp for the second ListOffsets request: the start's time, or EARLIEST to clamp an offset."""
    return EARLIEST if isinstance(start, int) else int(start[1:])
