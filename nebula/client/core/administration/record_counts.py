"""Finds the offsets that have records. Markers, aborted transactions and compaction leave offsets without one."""

from __future__ import annotations

import math
from collections.abc import Mapping

from nebula.client.core.connections.cluster import Cluster
from nebula.client.core.consuming.offsets import COMMITTED, EARLIEST, LATEST, fetch_batches, list_offsets
from nebula.client.core.consuming.positions import measure_whole_batches
from nebula.client.core.records.building import AbortedBatches
from nebula.errors.client import CancelledByCaller, ClientClosed, ClientError
from nebula.model import InvalidBatch, TopicPartition
from nebula.records.batch import walk
from nebula.records.group_resets import MAX_OFFSET, RecordOffsets
from nebula.records.record import read_records

MAX_BYTES, MAX_SECONDS, FETCH_BYTES = 8 << 20, 3.0, 256 << 10
"""The limits of one count, and the size of each read."""


async def find_records(
    cluster: Cluster, spans: Mapping[TopicPartition, range], deadline: float, limit: float = math.inf
) -> dict[TopicPartition, RecordOffsets]:
    """The offsets of the committed records in a range of each partition.

    An offset counts as a record if it was not read: beyond the limits, behind an open transaction, or after an error.

    :param limit: the number of ranges of records after which a partition is read no further.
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
                end, size = await _read(cluster, tp, span, runs[tp], deadline)
                unread[tp] = span = range(end, span.stop)
                budget -= max(size, 1024)
    except (CancelledByCaller, ClientClosed):
        raise
    except (ClientError, InvalidBatch):
        pass
    return {tp: RecordOffsets(runs[tp], unread.get(tp, range(0))) for tp in spans}


async def _read(
    cluster: Cluster, tp: TopicPartition, span: range, runs: list[range], deadline: float
) -> tuple[int, int]:
    """Add the records at the beginning of `span` to `runs`. Return the offset after them, and the bytes read."""
    data, transactions = await fetch_batches(cluster, tp, span.start, FETCH_BYTES, deadline)
    data, aborted, end = data[: measure_whole_batches(data)[0]], AbortedBatches(transactions), span.start
    found = list[range]()
    for at, header in walk(data):
        if not (aborted.covers(data, at, header) or header.is_control):
            if header.count == header.width:
                found.append(range(header.base_offset, header.end_offset))
            else:
                found += (range(each.offset, each.offset + 1) for each in read_records(data, at))
        end = max(end, header.end_offset)
    runs += filter(None, (range(max(span.start, each.start), min(span.stop, each.stop)) for each in found))
    return end, len(data)


async def count_records(cluster: Cluster, topic: str, deadline: float) -> tuple[int | None, bool]:
    """The number of a topic's records, and whether that is exact instead of an upper bound. None if it is unknown."""
    everything = range(MAX_OFFSET)
    partitions = range(len((await cluster.topic(topic, deadline)).leaders))
    found = await find_records(cluster, {TopicPartition(topic, index): everything for index in partitions}, deadline)
    if any(each.unread == everything for each in found.values()):
        return None, False
    return sum(each.count(0, MAX_OFFSET) for each in found.values()), not any(each.unread for each in found.values())
