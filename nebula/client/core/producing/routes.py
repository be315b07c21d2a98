"""Routes a record to its partition's queue. Every record passes through here, so this code creates few objects."""

from collections import defaultdict
from operator import itemgetter
from typing import Any

from nebula.client.core.connections.cluster import KnownTopic
from nebula.client.core.connections.network import Environment
from nebula.client.core.producing.batches import OutgoingColumns, PartitionQueue
from nebula.errors.client import NoSuchTopic
from nebula.model import TopicPartition
from nebula.records.partitioner import partition_of, partitions_of
from nebula.records.record import PlainRecord

RecordGroup = tuple[list[PlainRecord], list[int], list[Any]]
"""The rows, sizes and handles of the records for one partition."""


class Route:
    """The partition queues of one topic."""

    __slots__ = ("_all_queues", "_topic", "current", "queues", "sticky")

    def __init__(self, topic: str, environment: Environment, all_queues: list[PartitionQueue]) -> None:
        self._topic = topic
        self.queues: dict[int, PartitionQueue] = {}
        self.sticky = StickyPartitioner(environment)
        self._all_queues = all_queues
        self.current: PartitionQueue | None = None
        """The queue for records without a key, until its batch is full."""

    def queue_for(
        self, known: KnownTopic, key: bytes | None, partition: int | None, batch_bytes: int
    ) -> PartitionQueue:
        """The partition queue that a record goes to. :raises NoSuchTopic: the given partition does not exist."""
        count = len(known.leaders)
        if partition is None:
            if key is None:
                return self._keyless_queue(known, batch_bytes)
            partition = partition_of(key, count)
        elif not 0 <= partition < count:
            raise NoSuchTopic(f"{self._topic}-{partition}: the topic has {count} partitions")
        return self.queue_at(partition)

    def split(self, known: KnownTopic, records: OutgoingColumns, batch_bytes: int) -> dict[int | None, RecordGroup]:
        """Group records by partition, in order. The partition is None if any will do for all of them."""
        rows, sizes, explicit_partitions, handles = records
        keys: list[Any] = list(map(itemgetter(0), rows))
        has_partitions, keyless_count = explicit_partitions.count(None) < len(rows), keys.count(None)
        if keyless_count == len(rows) and not has_partitions:
            return {None: (rows, sizes, handles)}
        count = len(known.leaders)
        if keyless_count or has_partitions:
            sticky = self._keyless_queue(known, batch_bytes).tp.partition
            partitions = [
                each if each is not None else sticky if key is None else partition_of(key, count)
                for key, each in zip(keys, explicit_partitions, strict=True)
            ]
        else:
            partitions = partitions_of(keys, count)
        groups = defaultdict[int, list[Any]](list)
        for partition, fields in zip(partitions, zip(rows, sizes, handles, strict=True), strict=True):
            groups[partition].extend(fields)
        # Each group alternates row, size and handle.
        return {partition: (group[::3], group[1::3], group[2::3]) for partition, group in groups.items()}

    def queue_at(self, partition: int) -> PartitionQueue:
        """The queue of a partition that is known to exist."""
        queue = self.queues.get(partition)
        if queue is None:
            queue = self.queues[partition] = PartitionQueue(TopicPartition(self._topic, partition))
            self._all_queues.append(queue)
        return queue

    def _keyless_queue(self, known: KnownTopic, batch_bytes: int) -> PartitionQueue:
        queue = self.current
        if queue is not None and queue.waiting:
            last = queue.waiting[-1]
            if not last.closed and last.size < batch_bytes:
                return queue
        self.current = queue = self.queue_at(self.sticky.move(known))
        return queue


class Routes:
    """The routes of all topics that were published to."""

    def __init__(self, environment: Environment) -> None:
        self.queues: list[PartitionQueue] = []
        """All partition queues: at most one for each partition of these topics."""
        self._environment = environment
        self.topics: dict[str, Route] = {}

    def topic(self, name: str) -> Route:
        route = self.topics.get(name)
        if route is None:
            route = self.topics[name] = Route(name, self._environment, self.queues)
        return route


class StickyPartitioner:
    """Chooses the partition of records without a key: the same until its batch is full, then another (KIP-480).

    That makes batches fuller. `nebula.records.partitioner` chooses the partition of a key.
    """

    __slots__ = ("_environment", "current")

    def __init__(self, environment: Environment) -> None:
        self._environment = environment
        self.current = -1

    def move(self, known: KnownTopic) -> int:
        """Choose another partition with a leader at random, or the same if there is no other.
        May be called in any thread."""
        leaders, current = known.leaders, self.current
        with_leader = [index for index, leader in enumerate(leaders) if leader >= 0] if -1 in leaders else None
        usable = with_leader or range(len(leaders))
        is_listed = current in usable
        if other_count := len(usable) - is_listed:
            chosen = int(self._environment.random() * other_count)
            self.current = current = usable[chosen + 1 if is_listed and usable[chosen] >= current else chosen]
        return current
