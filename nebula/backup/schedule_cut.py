"""Chooses end offsets for a topic and its schedule topic that divide no delivery of scheduled records.

A delivery is a transaction with records in the topic and tombstones in its schedule topic.
A backup with only the tombstones would lose the records, and one with only the records would deliver them again.

1. Ask the leader of the schedule topic how many deliveries it has made.
   Then read the high watermarks, which are beyond all of those.
2. Wait until the last stable offsets have reached these high watermarks.
3. Ask the leader for its later deliveries, and lower the ends to leave out those that they do not include completely.

Those deliveries were not committed in step 1, so no earlier backup,
uploaded object or `read_committed` consumer is beyond the ends.
"""

from collections.abc import Mapping, Sequence
from typing import Any

from nebula.backup.catalog import BackupFailed
from nebula.backup.cluster_access import ClusterAccess, PartitionSpans, is_transient
from nebula.errors.client import ClientError
from nebula.model import Offset, TopicPartition
from nebula.records.schedules import schedule_topic

TRIES, STABLE_S, BACKOFF_S = 5, 15.0, 0.4
"""Attempts, the seconds for which each waits for the last stable offsets, and those between them.
Together they outlast the clients' default transaction timeout."""
NO_DELIVERIES = 10**18
"""A serial number that no delivery follows."""


def consistent_offsets(cluster: ClusterAccess, target: str, partitions: Sequence[TopicPartition]) -> PartitionSpans:
    """The start and end offsets of `partitions`, the partitions of `target` and of its schedule topic.
    Empty if the cluster is not Nebula.

    :raises BackupFailed: no such ends were found; the text is the reason.
    """
    for _ in range(TRIES - 1):
        try:
            return _attempt(cluster, target, partitions)
        except BackupFailed:
            cluster.pause(BACKOFF_S)
    return _attempt(cluster, target, partitions)


def _attempt(cluster: ClusterAccess, target: str, partitions: Sequence[TopicPartition]) -> PartitionSpans:
    try:
        before = _deliveries(cluster, target, NO_DELIVERIES)
        if before is None:
            return {}
        spans = _stable_beyond(cluster, cluster.high_watermarks(partitions))
        after = _deliveries(cluster, target, before["serial"])
    except ClientError as failed:
        if not is_transient(failed):
            raise
        raise BackupFailed(failed.text or failed.what) from failed
    if after is None or after["term"] != before["term"] or after["rows"] is None:
        raise BackupFailed(f"the leader of {schedule_topic(target)} has changed, or has made too many deliveries")
    ends = lowered({tp: end for tp, (_first, end) in spans.items()}, target, after["rows"])
    return {tp: (min(first, ends[tp]), ends[tp]) for tp, (first, _end) in spans.items()}


def _deliveries(cluster: ClusterAccess, target: str, after: int) -> dict[str, Any] | None:
    """The leader's `RecentDeliveries`. :raises BackupFailed: it does not know all of them yet."""
    report: dict[str, Any] | None = cluster.topic_report(
        schedule_topic(target), f"scheduled/deliveries/{target}/{after}"
    )
    if report is not None and "error" in report:
        raise BackupFailed(report["error"]["text"])
    if report is not None and not report["settled"]:
        raise BackupFailed(f"{schedule_topic(target)} has a new leader, and a delivery of the previous one may be open")
    return report


def _stable_beyond(cluster: ClusterAccess, written: Mapping[TopicPartition, Offset]) -> PartitionSpans:
    """The offsets of the partitions, once no transaction is open before `written`.

    :raises BackupFailed: one stays open.
    """
    spans = cluster.offsets_when_stable(written, STABLE_S)
    if held := [tp for tp, end in written.items() if spans[tp][1] < end]:
        raise BackupFailed(f"a transaction stays open in {held[0]}")
    return spans


def lowered(
    ends: Mapping[TopicPartition, Offset], target: str, deliveries: Sequence[Mapping[str, Any]]
) -> dict[TopicPartition, Offset]:
    """Lower the ends to leave out the first delivery that is not completely before them, and all later ones."""
    result, is_left_out = dict(ends), False
    for delivery in deliveries:
        parts = {TopicPartition(target, number): (first, end) for number, first, end in delivery["records"]}
        parts[TopicPartition(schedule_topic(target), 0)] = tuple(delivery["tombstones"])
        is_left_out = is_left_out or any(end > result.get(tp, 0) for tp, (_first, end) in parts.items())
        if is_left_out:
            result |= {tp: min(result[tp], first) for tp, (first, _end) in parts.items() if tp in result}
    return result
