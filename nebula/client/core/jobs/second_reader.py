"""The reader that fetches the records of waiting keys again. `nebula.client.core.jobs.progress` has its rules."""

from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Collection
from dataclasses import dataclass, field

from nebula.client.core.connections.cluster import Cluster
from nebula.client.core.consuming.consumer import Consumer
from nebula.client.core.jobs.progress import TAKE_RECORDS, BufferShare, HandledOffsets, TopicTurn
from nebula.client.core.membership.group import GroupConsumer
from nebula.client.core.records.building import Message
from nebula.model import Offset


@dataclass(slots=True)
class RereadRecords:
    """The records of a partition that were fetched again, and are not examined yet."""

    start: Offset
    """The offset from which `records` has all that were taken from the position."""
    records: deque[Message] = field(default_factory=deque)
    taken: list[Message] = field(default_factory=list)
    """The records that were last taken from the position. A key can go back among them without a fetch."""


class SecondReader:
    """Has one position in each partition with waiting keys, which moves to the key that needs records."""

    def __init__(self, cluster: Cluster, first: GroupConsumer, on_records: Callable[[], object]) -> None:
        self._consumer = Consumer(cluster, f"{first.name} again")
        self._consumer.on_pollable = on_records
        self._reset = None if first.reset is None else "earliest"
        """If records of a waiting key were deleted, the program's `reset` decides whether that is an error."""
        self._partitions: dict[HandledOffsets, RereadRecords] = {}

    def poll(self, partitions: Collection[HandledOffsets]) -> None:
        """Continue fetching, but only in those of these partitions that have waiting keys.

        :raises ClientError: reading has failed.
        """
        if self._partitions:
            kept = {each: read for each, read in self._partitions.items() if each.keys and each in partitions}
            if len(kept) < len(self._partitions):
                self._partitions = kept
                self._assign()
            self._consumer.poll(0, mark=False)

    def _assign(self) -> None:
        self._consumer.assign({each.position.tp: read.start for each, read in self._partitions.items()}, self._reset)

    def read(self, progress: HandledOffsets, share: BufferShare, turn: TopicTurn) -> list[Message] | None:
        """The next records for the backlog, which may be none; None if nothing can be read now."""
        if (key := progress.wanted_key(share, turn)) is None or key.unread is None:
            return None
        tp = progress.position.tp
        if (read := self._partitions.get(progress)) is None:
            read = self._partitions[progress] = RereadRecords(key.unread)
            self._assign()
            self._consumer.position(tp).source = progress.position.source
        position = self._consumer.position(tp)
        if read.taken and read.taken[0].offset <= key.unread < read.start:
            index = bisect_left(read.taken, key.unread, key=lambda record: record.offset)
            read.start, read.records = key.unread, deque(read.taken[index:])
        if key.unread < read.start or 0 <= position.fetch_at < key.unread:
            read = self._partitions[progress] = RereadRecords(key.unread)
            self._consumer.seek(tp, key.unread)
        if not read.records:
            read.taken = position.take(TAKE_RECORDS, mark=True)
            read.records += read.taken
            position.settle()
        start = read.start
        records, read.start = progress.readmit(read.records, range(start, position.handed), key, share, turn)
        return records if read.start > start else None

    def close(self) -> None:
        self._consumer.close()
