"""Follows the transactions of a cluster while a backup chooses its ends. `transaction_cut` explains the terms."""

import time
from collections import defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from nebula.backup.cluster_access import POLL_S, ClusterAccess, PartitionSpans, StoredOffset, send_concurrently
from nebula.backup.continuation import has_gaps
from nebula.cluster.equality import readable_records
from nebula.cluster.groups.records import TOPIC as OFFSETS_TOPIC
from nebula.cluster.groups.records import OffsetKey, read_key, read_offset
from nebula.errors.client import NoSuchTopic, NotAuthorised
from nebula.model import Buffer, DecodeError, Offset, TopicPartition
from nebula.records.batch import Header, walk
from nebula.records.control import read_end
from nebula.records.record import read_records
from nebula.records.schedules import delivery_mark, target_of

MARKERS_S = 2.0
"""Seconds without a marker after which a transaction counts as undecided, if its coordinator does not tell."""
ENDING = ("PrepareCommit", "PrepareAbort", "PrepareEpochFence")
"""The states of a transaction whose markers are being written."""


def is_delivery(batch: Buffer) -> bool:
    """Whether a transactional batch is a delivery of scheduled records."""
    records = readable_records(batch)
    return bool(records) and all(delivery_mark(each.headers) for each in records)


class TransactionRank(NamedTuple):
    """The place of a transaction among those of its producer. Consecutive ones may share it."""

    epoch: int
    """The producer epoch of its markers."""
    boundaries: int
    """The number of the producer's boundaries before its markers."""


@dataclass(eq=False, slots=True)
class ObservedProducer:
    """What the logs have shown of one transactional producer."""

    quiet_since_s: float
    is_application: bool = False
    """False while it has only delivered scheduled records, which `schedule_cut` deals with."""
    boundaries: int = 0
    epoch: int = -1
    """The highest epoch of its markers."""
    passed_epoch: int = -1
    """The value of `epoch` before the last observation."""
    is_boundary_assumed: bool = False
    open_parts: dict[TopicPartition, Part] = field(default_factory=dict)

    def is_complete(self, rank: TransactionRank) -> bool:
        """Whether all parts of this rank and of lower ones are known, with their markers."""
        return rank.boundaries < self.boundaries or rank.epoch < self.passed_epoch


@dataclass(eq=False, slots=True)
class Part:
    """The batches of one transaction in one partition."""

    tp: TopicPartition
    producer: ObservedProducer
    is_early: bool
    """Whether the first observation has found it."""
    spans: list[tuple[Offset, Offset]] = field(default_factory=list)
    positions: dict[OffsetKey, tuple[Offset, StoredOffset]] = field(default_factory=dict)
    """In the topic of the groups' offsets: each committed offset, after the offset of its record."""
    rank: TransactionRank | None = None
    """None until it has its marker."""
    marker: Offset = -1
    is_committed: bool = False


class TransactionHistory:
    """The parts of the transactions from some partitions' last stable offsets on, and of the groups' offsets in them.

    Every method may raise `ClientError`, and `DecodeError` for an unreadable record of a group's offset.
    """

    def __init__(self, cluster: ClusterAccess, spans: PartitionSpans) -> None:
        self._cluster, self._copied = cluster, set(spans)
        self._has_no_groups, self._reads_offsets = False, False
        self.read_to = {tp: end for tp, (_first, end) in (spans | self._offsets_topic()).items()}
        """How far each partition has been read."""
        self.written_before = cluster.high_watermarks(spans)
        self.parts: list[Part] = []
        self.plain_ends: dict[TopicPartition, Offset] = {}
        """The end of the last batch without a transaction that the first observation has found."""
        self.now_s = time.monotonic()
        self._producers: dict[int, ObservedProducer] = defaultdict(lambda: ObservedProducer(self.now_s))
        self._applications: set[int] = set()
        """The producers that have written other records than deliveries and schedules."""
        self._is_first = True

    def _offsets_topic(self) -> PartitionSpans:
        try:
            count = self._cluster.partition_count(OFFSETS_TOPIC)
        except (NoSuchTopic, NotAuthorised) as error:
            self._has_no_groups = isinstance(error, NoSuchTopic)
            return {}
        spans = self._cluster.available_offsets([TopicPartition(OFFSETS_TOPIC, number) for number in range(count)])
        self._reads_offsets = len(spans) == count
        return spans

    def knows_positions(self) -> bool:
        """Whether `parts` has all offsets that transactions have committed."""
        if self._has_no_groups:
            return OFFSETS_TOPIC not in self._cluster.client.topics(internal=True)
        return self._reads_offsets

    def observe_first(self) -> None:
        self.read(self._cluster.high_watermarks(self.read_to))
        self._is_first = False

    def observe(self) -> None:
        """Read the new batches, and look for a boundary of each producer. Wait a little if none has moved."""
        # Only the partitions with transactions are sampled next to the states, which keeps the interval short.
        busy, producers = {part.tp for part in self.parts}, dict(self._producers)
        before = self.read_to | self._cluster.high_watermarks(busy)
        states = self._cluster.transaction_states(producers)
        after = self._cluster.high_watermarks(busy)
        after |= self._cluster.high_watermarks(self.read_to.keys() - busy)
        for producer in producers.values():
            producer.passed_epoch = producer.epoch
        ended = self.read(after)
        disturbed = {part.producer for part in ended if part.marker >= before[part.tp]}
        for number, producer in producers.items():
            if producer in disturbed or not states.get(number, set()).isdisjoint(ENDING):
                continue
            if number in states or not producer.open_parts:
                producer.boundaries += 1
            elif not producer.boundaries and self.now_s - producer.quiet_since_s >= MARKERS_S:
                producer.boundaries, producer.is_boundary_assumed = 1, True
        if not ended and any(not each.boundaries for each in producers.values()):
            self._cluster.pause(POLL_S)
            self.now_s += POLL_S
        self.now_s = max(self.now_s, time.monotonic())

    def read(self, ends: Mapping[TopicPartition, Offset]) -> list[Part]:
        """Read the batches up to these offsets. Return the parts whose markers were among them."""
        grown = [tp for tp, end in ends.items() if end > self.read_to[tp]]
        ended = []
        for tp, batches in zip(grown, send_concurrently(lambda tp: self._fetch(tp, ends[tp]), grown), strict=True):
            for header, batch in batches:
                if not header.is_control:
                    self._add_batch(tp, header, batch)
                elif (part := self._add_marker(tp, header, batch)) is not None:
                    ended.append(part)
            self.read_to[tp] = ends[tp]
        return ended

    def _fetch(self, tp: TopicPartition, end: Offset) -> list[tuple[Header, bytes]]:
        """The new transactional batches. To save memory, only markers and offsets come with their records."""
        found = []
        try:
            for header, batch in self._batches(tp, end):
                if header.is_transactional and header.count:
                    if header.is_control or tp.topic == OFFSETS_TOPIC:
                        found.append((header, bytes(batch)))
                        continue
                    if (
                        header.producer_id not in self._applications
                        and not target_of(tp.topic)
                        and not is_delivery(batch)
                    ):
                        self._applications.add(header.producer_id)
                    found.append((header, b""))
                elif self._is_first and header.count and not header.is_control and tp in self._copied:
                    self.plain_ends[tp] = header.end_offset
        except NotAuthorised:
            if tp.topic != OFFSETS_TOPIC:
                raise
            self._reads_offsets = False
        return found

    def _batches(self, tp: TopicPartition, end: Offset) -> Iterator[tuple[Header, memoryview]]:
        first = self.read_to[tp]
        while first < end:
            data = self._cluster.fetch_uncommitted(tp, first)
            if tp.topic == OFFSETS_TOPIC and has_gaps(data, first, end):  # compaction has removed offsets
                self._reads_offsets = False
            for at, header in walk(data):
                if header.base_offset >= end:
                    return
                first = header.end_offset
                yield header, data[at : at + header.size]

    def _add_batch(self, tp: TopicPartition, header: Header, batch: bytes) -> None:
        positions = dict(self._positions(batch)) if tp.topic == OFFSETS_TOPIC else {}
        if tp.topic == OFFSETS_TOPIC and not positions:
            return
        producer = self._producers[header.producer_id]
        producer.is_application |= bool(positions) or header.producer_id in self._applications
        if (part := producer.open_parts.get(tp)) is None:
            part = producer.open_parts[tp] = Part(tp, producer, self._is_first)
            self.parts.append(part)
        part.spans.append((header.base_offset, header.end_offset))
        part.positions |= positions

    def _positions(self, batch: bytes) -> Iterator[tuple[OffsetKey, tuple[Offset, StoredOffset]]]:
        for record in read_records(batch):
            key = read_key(record.key or b"")
            if not isinstance(key, OffsetKey) or record.value is None:
                raise DecodeError(f"a transaction has written an unknown record to {OFFSETS_TOPIC}")
            if TopicPartition(key.topic, key.partition) in self._copied:
                row = read_offset(record.value)
                yield key, (record.offset, StoredOffset(row.offset, row.metadata, row.source_offset, row.writer))

    def _add_marker(self, tp: TopicPartition, header: Header, batch: bytes) -> Part | None:
        if (producer := self._producers.get(header.producer_id)) is None:
            return None
        producer.epoch, producer.quiet_since_s = max(producer.epoch, header.producer_epoch), self.now_s
        if (part := producer.open_parts.pop(tp, None)) is not None:
            part.rank, part.marker = TransactionRank(header.producer_epoch, producer.boundaries), header.base_offset
            part.is_committed = read_end(batch).committed
        return part
