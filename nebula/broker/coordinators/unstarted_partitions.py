"""Finds the partitions in which a group has no offset, although it has one in another partition of their topic.

They are usually partitions that were added while the group was stopped. Lag and retention count their records as
unconsumed.
"""

from collections.abc import Iterable, Iterator

from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.consumer_groups import AnyGroup
from nebula.cluster.groups.offsets import PartitionKey
from nebula.cluster.groups.share import ShareGroup


def needs_unstarted(group: AnyGroup) -> bool:
    """Whether the group is stopped, and its consumers subscribe to topics. Those that never join it choose their own
    partitions. A running consumer may have skipped a partition's records, and commits only after the next one."""
    return bool(group.protocol_type) and not group.members


def unstarted_partitions(
    group: AnyGroup, cluster: ClusterView, subscribed: Iterable[str] = ()
) -> Iterator[list[PartitionKey]]:
    """Yield the group's unstarted partitions for each of its topics. The caller may pause between topics.

    :param subscribed: topics that count even if a consumer group has no offset in them.
    """
    if isinstance(group, ShareGroup):
        for topic_id, known in list(group.initialized.items()):
            if (topic := cluster.topic(None, topic_id)) is not None:
                yield [(topic.name, index) for index in range(len(topic.partitions)) if index not in known.partitions]
        return
    rows = {tp[0]: row for tp, row in group.offsets.items()}
    for name in sorted({*subscribed, *(name for name, row in rows.items() if cluster.is_current_topic(name, row))}):
        if (topic := cluster.topic(name)) is not None:
            yield [tp for index in range(len(topic.partitions)) if (tp := (name, index)) not in group.offsets]
