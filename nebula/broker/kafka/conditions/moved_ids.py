"""Finds the IDs that other partitions have, because added partitions have changed where a record goes.

A topic lists its recent partition counts in a config. Until the window has passed, a leader first asks the partitions
to which a record would go with any of these counts. That includes the present one, for clients that do not know it yet.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable
from dataclasses import dataclass

from twisted.internet.defer import Deferred

from nebula.broker.control.view import ClusterView
from nebula.broker.kafka.calls import find_record_ids
from nebula.broker.kafka.conditions.id_tables import IdTables, IdWindow
from nebula.broker.kafka.conditions.log_slices import LogSlices
from nebula.broker.process.turns import Turns
from nebula.broker.replicas.replica_manager import Replicas
from nebula.cluster.commands import EditConfigs
from nebula.cluster.configs import FORMER_PARTITIONS
from nebula.cluster.former_partitions import former_counts, former_counts_config
from nebula.cluster.topics import Topic
from nebula.model import NebulaError, NotLeading, Offset, TopicPartition
from nebula.raft import Overloaded
from nebula.records.partitioner import partition_of

STALE_METADATA_MS = 3_600_000
"""For how long clients may still use a former partition count. They refresh it after five minutes by default."""


def _recent_counts(topic: Topic, now_ms: int) -> dict[int, int]:
    """The partition counts with which records of the window may have been routed, and when each ended."""
    if FORMER_PARTITIONS not in topic.configs:
        return {}
    since_ms = now_ms - IdWindow.of(topic.configs).ms - STALE_METADATA_MS
    counts = former_counts(topic.configs).items()
    return {count: end_ms for count, end_ms in counts if 0 < count <= len(topic.partitions) and end_ms >= since_ms}


def note_partition_count(topic: Topic, now_ms: int) -> EditConfigs:
    """The command that must precede the addition of partitions."""
    text = former_counts_config(_recent_counts(topic, now_ms), {len(topic.partitions): now_ms})[FORMER_PARTITIONS]
    return EditConfigs("topic", topic.name, ((FORMER_PARTITIONS, "set", text),))


@dataclass(eq=False, repr=False)
class MovedIds:
    """Asks the leaders of other partitions for IDs, and responds to them."""

    cluster: ClusterView
    replicas: Replicas
    tables: IdTables
    turns: Turns
    wall_ms: Callable[[], int]

    async def find(
        self, topic: Topic, index: int, records: Iterable[tuple[bytes | None, bytes]]
    ) -> dict[bytes, tuple[int, Offset]]:
        """The partition and the offset of the IDs that other partitions have, for records given as key and ID.

        :raises Overloaded: one of those partitions cannot tell at present.
        """
        if not (counts := _recent_counts(topic, self.wall_ms())):
            return {}
        wanted = defaultdict[int, list[bytes]](list)
        for key, record_id in records:
            # The lines of an HTTP request go by the request's ID.
            for route in {record_id, record_id.rpartition(b"/")[0] or record_id} if key is None else (key,):
                if index in (candidates := {partition_of(route, count) for count in (*counts, len(topic.partitions))}):
                    for other in candidates - {index}:
                        wanted[other].append(record_id)
        found: dict[bytes, tuple[int, Offset]] = {}
        for other, ids in sorted(wanted.items()):
            group, texts = topic.partitions[other].group, [each.hex() for each in ids]
            try:
                offsets = await self.cluster.ask_leader(group, find_record_ids, topic.name, other, texts)
            except NebulaError as error:
                raise Overloaded(f"{topic.name}-{other} may have the ID, and cannot be asked: {error}") from error
            found |= {each: (other, offset) for each, offset in zip(ids, offsets, strict=True) if offset >= 0}
        return found

    def find_here(self, name: str, index: int, ids: list[str]) -> Deferred[list[Offset]]:
        """Handle `find_record_ids`."""
        return Deferred.fromCoroutine(self._find_here(name, index, ids))

    async def _find_here(self, name: str, index: int, ids: list[str]) -> list[Offset]:
        topic, replica = self.cluster.topic(name), self.replicas.by_name.get(TopicPartition(name, index))
        if topic is None or replica is None:
            raise NotLeading(f"{name}-{index} is not on this node")
        slices = LogSlices(replica, self.turns)
        await replica.confirmed()
        table = self.tables.table(replica, IdWindow.of(topic.configs))
        await table.catch_up(slices, self.wall_ms())
        offsets = [-1 if (found := table.find(bytes.fromhex(each))) is None else found for each in ids]
        committed: Deferred[list[Offset]] = Deferred()
        replica.appends.when_committed(
            max(offsets, default=-1) + 1,
            -1,
            lambda _offset, error: committed.callback(offsets) if error is None else committed.errback(error),
        )
        return await committed
