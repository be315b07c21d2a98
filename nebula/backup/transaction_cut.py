"""Chooses end offsets that include every transaction that was committed before a backup began.

A backup ends at each partition's last stable offset. An open transaction holds that offset back, also before the
records of other transactions that have committed since. A backup with the group offsets of such a transaction, but not
all its records, would make an exactly-once application lose output. So after the groups are read:

1. Read the high watermarks, which are beyond the records of all transactions that have committed.
2. Wait briefly for the last stable offsets to reach them. By then, each committed transaction has its markers.
3. Where a transaction is still open, look for a committed one behind it. If there is one, wait longer.
4. Report the partitions in which records without a transaction remain behind an open one.

A transaction that commits meanwhile may be included in only some partitions, and without its group offsets. So the
backup reads the groups and the end offsets again, until `topics_with_commits` finds none.
"""

from collections.abc import Collection, Iterable, Iterator
from typing import NamedTuple

from nebula.backup.cluster_access import ClusterAccess, PartitionSpans, send_concurrently
from nebula.model import Offset, TopicPartition
from nebula.records.batch import Header, walk
from nebula.records.control import read_end

MAX_CUTS = 5
"""How often a backup reads the groups and the end offsets while transactions keep committing."""
MARKERS_S = 2.0
"""Seconds in which the markers of a committed transaction reach all its partitions."""
OPEN_S = 75.0
"""Seconds to wait for an open transaction: the clients' default transaction timeout,
and time for the coordinator to abort it."""
_Batch = tuple[Header, memoryview]


class TransactionCut(NamedTuple):
    spans: PartitionSpans
    """The start and end offsets of the partitions."""
    before_committed: list[TopicPartition]
    """The partitions whose end is still before a committed transaction."""
    before_plain: list[TopicPartition]
    """The partitions whose end is before acknowledged records without a transaction."""


def after_committed(cluster: ClusterAccess, partitions: Iterable[TopicPartition]) -> TransactionCut:
    """Choose the end offsets. :raises ClientError: a partition does not respond."""
    written = cluster.high_watermarks(partitions)
    spans = cluster.offsets_when_stable(written, MARKERS_S)
    held = {tp: end for tp, end in written.items() if _has_committed(cluster, tp, spans[tp][1], end)}
    if held:
        cluster.offsets_when_stable(held, OPEN_S)
        spans = cluster.offsets(written)
    return TransactionCut(
        spans,
        [tp for tp, end in held.items() if _has_committed(cluster, tp, spans[tp][1], end)],
        [tp for tp, end in written.items() if _has_plain_records(cluster, tp, spans[tp][1], end)],
    )


def topics_with_commits(
    cluster: ClusterAccess, before: PartitionSpans, after: PartitionSpans, schedule_topics: Collection[str]
) -> list[str]:
    """The topics with a commit marker between two readings of the end offsets.
    The deliveries of schedules do not count, because a restore reconciles them.

    :raises ClientError: a partition does not respond.
    """

    def committers(tp: TopicPartition) -> set[int]:
        batches = _transactional_batches(cluster, tp, max(before[tp][1], after[tp][0]), after[tp][1])
        return {header.producer_id for header, batch in batches if header.is_control and read_end(batch).committed}

    grown = [tp for tp in after if after[tp][1] > before[tp][1]]
    found = dict(zip(grown, send_concurrently(committers, grown), strict=True))
    delivering = {each for tp in grown if tp.topic in schedule_topics for each in found[tp]}
    return sorted({tp.topic for tp in grown if found[tp] - delivering})


def _batches(cluster: ClusterAccess, tp: TopicPartition, first: Offset, end: Offset) -> Iterator[_Batch]:
    while first < end:
        data = cluster.fetch_uncommitted(tp, first)
        for at, header in walk(data):
            if header.base_offset >= end:
                return
            first = header.end_offset
            yield header, data[at : at + header.size]


def _transactional_batches(cluster: ClusterAccess, tp: TopicPartition, first: Offset, end: Offset) -> Iterator[_Batch]:
    return (each for each in _batches(cluster, tp, first, end) if each[0].is_transactional)


def _has_plain_records(cluster: ClusterAccess, tp: TopicPartition, first: Offset, end: Offset) -> bool:
    return any(header.count and not header.is_transactional for header, _batch in _batches(cluster, tp, first, end))


def _has_committed(cluster: ClusterAccess, tp: TopicPartition, first: Offset, end: Offset) -> bool:
    """Whether a transaction has both a record and its commit marker between two offsets."""
    producers = set()
    for header, batch in _transactional_batches(cluster, tp, first, end):
        if not header.is_control:
            producers.add(header.producer_id)
        elif header.producer_id in producers:
            if read_end(batch).committed:
                return True
            producers.remove(header.producer_id)
    return False
