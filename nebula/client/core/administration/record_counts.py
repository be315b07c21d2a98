"""Finds the offsets that have records. Markers, aborted transactions and compaction leave offsets without one."""

import math
from collections.abc import Callable, Mapping
from typing import NamedTuple

from nebula.client.core.connections.cluster import Cluster
from nebula.client.core.consuming.offsets import COMMITTED, EARLIEST, LATEST, fetch_batches, list_offsets
from nebula.client.core.consuming.positions import measure_whole_batches
from nebula.errors.client import CancelledByCaller, ClientClosed, ClientError
from nebula.errors.words import format_count
from nebula.model import InvalidBatch, Offset, TopicPartition
from nebula.records.aborted import AbortedBatches
from nebula.records.batch import walk
from nebula.records.group_resets import MAX_OFFSET, RecordOffsets
from nebula.records.record import Record, read_records

MAX_BYTES, MAX_SECONDS, FETCH_BYTES = 8 << 20, 3.0, 256 << 10
"""The limits of one count, and the size of each read."""
RecordTest = Callable[[Record], bool]


class RecordCount(NamedTuple):
    number: int | None
    """The number of records; None if it is unknown."""
    is_exact: bool = False
    """Otherwise the number is an upper bound."""

    def describe(self) -> str:
        if self.number is None:
            return "an unknown number of records"
        return f"{'' if self.is_exact else 'at most '}{format_count(self.number, 'record')}"


async def find_records(
    cluster: Cluster,
    spans: Mapping[TopicPartition, range],
    deadline: float,
    limit: float = math.inf,
    is_counted: RecordTest | None = None,
) -> dict[TopicPartition, RecordOffsets]:
    """The offsets of the committed records in a range of each partition.

    An offset counts as a record if it was not read: beyond the limits, behind an open transaction, or after an error.

    :param limit: the number of ranges of records after which a partition is read no further.
    :param is_counted: selects the records.
    """
    deadline = min(deadline, cluster.loop.now + MAX_SECONDS)
    unread = {tp: span for tp, span in spans.items() if span}
    runs, budget = {tp: list[range]() for tp in spans}, MAX_BYTES
    try:
        lows, highs, stable = [
            await list_offsets(cluster, dict.fromkeys(unread, which), deadline, isolation) if unread else {}
            for which, isolation in ((EARLIEST, 0), (LATEST, 0), (LATEST, COMMITTED))
        ]
        unread = {tp: range(max(span.start, lows[tp][0]), min(span.stop, highs[tp][0])) for tp, span in unread.items()}
        for tp, span in unread.items():
            while span.start < min(span.stop, stable[tp][0]) and budget > 0 and len(runs[tp]) < limit:
                end, size = await _read(cluster, tp, span, runs[tp], is_counted, deadline)
                unread[tp] = span = range(end, span.stop)
                budget -= max(size, 1024)
    except CancelledByCaller, ClientClosed:
        raise
    except ClientError, InvalidBatch:
        pass
    return {tp: RecordOffsets(runs[tp], unread.get(tp, range(0))) for tp in spans}


async def _read(
    cluster: Cluster, tp: TopicPartition, span: range, runs: list[range], is_counted: RecordTest | None, deadline: float
) -> tuple[int, int]:
    """Add the records at the beginning of `span` to `runs`. Return the offset after them, and the bytes read."""
    data, transactions = await fetch_batches(cluster, tp, span.start, FETCH_BYTES, deadline)
    data, aborted, end = data[: measure_whole_batches(data)[0]], AbortedBatches(transactions), span.start
    found = list[range]()
    for at, header in walk(data):
        if not (aborted.covers(data, at, header) or header.is_control):
            if header.count == header.width and is_counted is None:
                found.append(range(header.base_offset, header.end_offset))
            else:
                found += (range(each.offset, each.offset + 1) for each in filter(is_counted, read_records(data, at)))
        end = max(end, header.end_offset)
    runs += filter(None, (range(max(span.start, each.start), min(span.stop, each.stop)) for each in found))
    return end, len(data)


async def count_records(
    cluster: Cluster,
    topic: str,
    deadline: float,
    ends: Mapping[int, Offset] | None = None,
    is_counted: RecordTest | None = None,
) -> RecordCount:
    """Count all of a topic's records or, with `ends`, those before an offset in some partitions."""
    if ends is None:
        ends = dict.fromkeys(range(len((await cluster.topic(topic, deadline)).leaders)), MAX_OFFSET)
    spans = {TopicPartition(topic, index): range(end) for index, end in ends.items()}
    found = (await find_records(cluster, spans, deadline, is_counted=is_counted)).values()
    if any(each.unread.stop == MAX_OFFSET for each in found):
        return RecordCount(None)
    return RecordCount(sum(each.count(0, MAX_OFFSET) for each in found), not any(each.unread for each in found))


async def count_older(cluster: Cluster, topic: str, time_ms: int, deadline: float) -> RecordCount:
    """Count the records before the first one of each partition that has this time or a later one."""
    partitions = range(len((await cluster.topic(topic, deadline)).leaders))
    wanted = {TopicPartition(topic, index): max(0, time_ms) for index in partitions}
    try:
        found = await list_offsets(cluster, wanted, min(deadline, cluster.loop.now + MAX_SECONDS))
    except CancelledByCaller, ClientClosed:
        raise
    except ClientError:
        return RecordCount(None)
    ends = {tp.partition: offset if offset >= 0 else MAX_OFFSET for tp, (offset, _time) in found.items()}
    return await count_records(cluster, topic, deadline, ends)
