"""The IDs in the recent records of the partitions that this node leads."""

from bisect import bisect_right
from collections import defaultdict, deque
from collections.abc import Callable, Iterator, Mapping
from hashlib import blake2s
from typing import NamedTuple

from nebula.broker.kafka.conditions.log_slices import LogSlices
from nebula.broker.replicas.replica import Replica, ReplicaListener
from nebula.cluster.cleaning import count_arrived
from nebula.cluster.configs import CONSUMED, ID_WINDOW_MS, ID_WINDOW_RECORDS, effective_config
from nebula.model import GroupID, Offset, Term, Voter
from nebula.records.batch import TRANSACTIONAL

DIGEST_BYTES, ENTRY_BYTES = 16, 24
"""An entry is the digest of an ID, and an offset. Among 2**32 IDs, two have one digest with a probability of 2**-64."""
BUCKET_ENTRIES, BUCKET_OVERHEAD_BYTES = 64, 160
"""The entries of a bucket in a full window, and the memory of an empty one."""
MARKS = 256
"""The number of arrival times that are kept per window. An ID expires up to that fraction of the window late."""
REPORTED_MS = 3_600_000
"""For how long a shortened window, or a lack of memory, is reported."""


class IdWindow(NamedTuple):
    """For how long, and for how many records, a topic's partitions remember IDs."""

    ms: int
    records: int

    @classmethod
    def of(cls, configs: Mapping[str, str]) -> IdWindow:
        return cls(int(effective_config(configs, ID_WINDOW_MS)), int(effective_config(configs, ID_WINDOW_RECORDS)))

    def shorter_config(self, configs: Mapping[str, str]) -> str:
        """The name of a config by which the topic removes records, and so their IDs, within this window."""
        policy = effective_config(configs, "cleanup.policy")
        if "compact" in policy and int(effective_config(configs, "min.compaction.lag.ms")) < self.ms:
            return "min.compaction.lag.ms"
        if "delete" in policy and 0 <= int(effective_config(configs, "retention.ms")) < self.ms:
            return "retention.ms"
        consumed = effective_config(configs, CONSUMED)
        is_early = consumed == "true" or (consumed != "false" and int(consumed) < self.ms)
        return CONSUMED if "delete" in policy and is_early else ""


class IdTable:
    """The IDs of one partition's records from `floor` to before `end`.

    Each bucket is a byte string of entries in the order of their offsets. That takes a sixth of the memory of a dict,
    and never stalls for a resize.
    """

    def __init__(self, replica: Replica, window: IdWindow, now_ms: int) -> None:
        self.replica, self.window, self.term = replica, window, replica.first_led_term
        self._buckets = defaultdict[int, bytearray](bytearray)
        self._bucket_count = window.records // BUCKET_ENTRIES + 1
        self._entries = self._swept = 0
        self._marks: deque[tuple[int, Offset]] = deque()
        """Times by which the records before an offset had arrived."""
        self.used_ms = now_ms
        self.shortened_ms: int | None = None
        """When the table last forgot records that were younger than the window."""
        rows = replica.log.chain.rows
        expired = count_arrived(len(rows) - 1, replica.log.ages.arrival_ms, now_ms - window.ms)
        self.floor = self.end = max(replica.log_start, rows[expired].base.offset if expired else 0)

    @property
    def size(self) -> int:
        """About how many bytes of memory the table takes."""
        return self._entries * ENTRY_BYTES * 9 // 8 + len(self._buckets) * BUCKET_OVERHEAD_BYTES

    def find(self, record_id: bytes) -> Offset | None:
        """The offset of the first record in the window that has this ID."""
        digest = blake2s(record_id, digest_size=DIGEST_BYTES).digest()
        bucket, at = self._buckets.get(hash(digest) % self._bucket_count, b""), -1
        while (at := bucket.find(digest, at + 1)) >= 0:
            if (offset := int.from_bytes(bucket[at + DIGEST_BYTES : at + ENTRY_BYTES])) >= self.floor:
                return offset
        return None

    def add(self, ids: list[tuple[Offset, bytes]], end: Offset, arrived_ms: int) -> None:
        """Include the records up to `end`, which have these IDs."""
        buckets, count, marks = self._buckets, self._bucket_count, self._marks
        for offset, record_id in ids:
            digest = blake2s(record_id, digest_size=DIGEST_BYTES).digest()
            buckets[hash(digest) % count] += digest + offset.to_bytes(8)
        self._entries += len(ids)
        self.end = end
        if marks:
            arrived_ms, step_ms = max(arrived_ms, marks[-1][0]), self.window.ms // MARKS + 1
            if arrived_ms // step_ms == marks[-1][0] // step_ms:
                marks.pop()
        marks.append((arrived_ms, end))
        if self._entries > end - self.floor:
            self._sweep(len(ids) // 8 + 1)

    def _sweep(self, count: int) -> None:
        """Free the expired entries of the next buckets."""
        floor = self.floor.to_bytes(8)
        for _ in range(min(count, self._bucket_count)):
            self._swept = (self._swept + 1) % self._bucket_count
            bucket, at = self._buckets.get(self._swept, bytearray()), 0
            while at < len(bucket) and bucket[at + DIGEST_BYTES : at + ENTRY_BYTES] < floor:
                at += ENTRY_BYTES
            del bucket[:at]
            self._entries -= at // ENTRY_BYTES

    async def catch_up(self, slices: LogSlices, now_ms: int) -> None:
        """Read up to the end of the log. Concurrent requests share the work."""
        replica = self.replica
        while self._expire(now_ms) < replica.end.offset:
            start = self.end
            # A transaction may still be aborted, and its records have never been checked.
            records, end = await slices.read(start, TRANSACTIONAL)
            if end > start:
                ids = [each for each in records.ids() if each[0] >= start]
                self.add(ids, end, self._arrival_ms(end, now_ms))

    def _arrival_ms(self, end: Offset, now_ms: int) -> int:
        """A time by which the records before `end` had arrived. Producers choose timestamps, so these cannot tell."""
        log = self.replica.log
        if end > log.end().offset:
            return now_ms
        return log.ages.arrival_ms(max(0, bisect_right(log.chain.rows, end - 1, key=lambda row: row.base.offset) - 1))

    def _expire(self, now_ms: int) -> Offset:
        """Move the floor to the beginning of the window, and return the next offset to read."""
        replica, marks = self.replica, self._marks
        while marks and marks[0][0] < now_ms - self.window.ms:
            self.floor = max(self.floor, marks.popleft()[1])
        floor = max(replica.end.offset - self.window.records, replica.log_start)
        if floor > self.floor:
            is_known = self.shortened_ms is not None and now_ms - self.shortened_ms < 1000
            if not is_known and self._arrival_ms(floor, now_ms) >= now_ms - self.window.ms:
                self.shortened_ms = now_ms
            self.floor, self.end = floor, max(self.end, floor)
        return self.end


class IdTables(ReplicaListener):
    """A node's tables. Beyond their memory, the least recently used ones are dropped, and read again when needed."""

    def __init__(self, max_bytes: int, wall_ms: Callable[[], int]) -> None:
        self.max_bytes, self._wall_ms = max_bytes, wall_ms
        self._tables: dict[GroupID, IdTable] = {}
        """In the order of their last use."""
        self._sizes: dict[GroupID, int] = {}
        self._size = 0
        self._evicted_ms: int | None = None
        """When a table was last dropped although it had been used within the last minute."""

    def table(self, replica: Replica, window: IdWindow) -> IdTable:
        """The table of a leader, which may have to catch up."""
        now_ms, group = self._wall_ms(), replica.group
        table = self._drop(group)
        if table is None or (table.replica, table.term, table.window) != (replica, replica.first_led_term, window):
            table = IdTable(replica, window, now_ms)
        while self._tables and self._size + table.size > self.max_bytes:
            oldest = self._drop(next(iter(self._tables)))
            if oldest is not None and now_ms - oldest.used_ms < 60_000:
                self._evicted_ms = now_ms
        self._tables[group], self._sizes[group], table.used_ms = table, table.size, now_ms
        self._size += table.size
        return table

    def _drop(self, group: GroupID) -> IdTable | None:
        self._size -= self._sizes.pop(group, 0)
        return self._tables.pop(group, None)

    def closing(self, replica: Replica) -> None:
        self._drop(replica.group)

    def leader_changed(self, replica: Replica, before: tuple[Term, Voter | None]) -> None:
        if not replica.leads:
            self._drop(replica.group)

    def _is_recent(self, time_ms: int | None) -> bool:
        return time_ms is not None and self._wall_ms() - time_ms < REPORTED_MS

    @property
    def lacks_memory(self) -> bool:
        """Whether the tables that are in use have recently exceeded their memory."""
        return self._is_recent(self._evicted_ms)

    def shortened(self) -> Iterator[IdTable]:
        """The tables that have recently forgotten IDs early."""

        return (table for table in self._tables.values() if self._is_recent(table.shortened_ms))
