"""Copies one partition: appends the source's committed batches at their offsets, and detects that the source has diverged.

A source that elects an unclean leader, or is restored from an older copy, gives offsets that the mirror has to other records. So after
every leader change on either side, and after every error, copying resumes at the last local batch with records. The source must reach the
mirror's end, and must have the same committed records up to there.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from twisted.internet.defer import Deferred, succeed
from twisted.python.failure import Failure

from nebula.broker.control.change_refusals import result_or_raise
from nebula.broker.control.view import ClusterView
from nebula.broker.kafka.apis.produce import restore
from nebula.broker.mirrors.sources import SourceClient
from nebula.broker.mirrors.types import MirrorRefused
from nebula.broker.process.clock import DatedClock
from nebula.broker.process.turns import Pace
from nebula.broker.replicas.replica import Replica
from nebula.client.core.building import AbortedBatches
from nebula.client.core.committed_batches import kept, placed, without_producer
from nebula.client.core.offsets import EARLIEST, LATEST, fetch_batches
from nebula.client.core.positions import whole
from nebula.cluster.configs import effective
from nebula.cluster.mirrors import MIRROR, MirrorLosses, ReportMirrorLoss
from nebula.cluster.topics import Topic
from nebula.model import Buffer, InvalidBatch, NotLeading, Offset, TopicPartition
from nebula.records.batch import HEADER_SIZE, MAGIC_AT, Header, crc_ok, read_header
from nebula.records.compaction import filler
from nebula.records.record import Record, read_records
from nebula.storage import CorruptLog

BATCH_UNITS, BYTES_PER_UNIT = 20, 1000
"""The cost of copying a batch, in units of `Pace`."""
READ_BYTES = 1 << 20
MAX_SEARCH_STEP = 1024
"""The maximum number of offsets by which the search for the last batch with records goes back at once."""


class Diverged(MirrorRefused):
    """The source's log cannot continue the mirror's."""


def is_compacted(topic: Topic) -> bool:
    return "compact" in effective(topic.configs, "cleanup.policy")


class TailComparison:
    """Compares the source's committed records with a replica's, from its last batch with records to its end."""

    def __init__(self, batch: bytearray | None, start: Offset, end: Offset, compacted: bool) -> None:
        """`batch` is the last one with records in the log from `start` to `end`, without its producer."""
        header = read_header(batch) if batch else None
        self.first = header.base_offset if header else start
        self.end = end
        self.newest_ms = header.newest_ms if header else -1
        self.has_records = header is not None
        self.batch = batch or bytearray()
        """The local batch, until it is compared."""
        self._expected: dict[Offset, Record] = {}
        self._compacted = compacted
        self.absent: dict[bytes | None, Offset] = {}
        """The offsets of values that only the source has, and that no later record before `end` replaces, by key.

        This log's own compaction would have kept them. But a mirror may have copied from a replica that had compacted them for records
        after `end`, so they prove a divergence only in an ordinary topic.
        """
        self.has_match = False
        self.has_mismatch = False
        """Whether only one side has some record, presumably because the other has compacted it."""

    @classmethod
    async def of(cls, replica: Replica, topic: Topic) -> TailComparison:
        """:raises NebulaError: the log cannot be read."""
        start, end = replica.log_start, replica.high_watermark
        try:
            return cls(await _last_committed_batch(replica, start, end), start, end, is_compacted(topic))
        except (CorruptLog, OSError) as error:
            replica.read_failed(error)
            raise NotLeading(f"{replica.name} cannot be read: {error}") from error

    def _decode(self) -> None:
        if self.batch:
            self._expected = {record.offset: record for record in _records(self.batch)}
            self.batch = bytearray()

    def add(self, header: Header, batch: bytearray) -> None:
        """Compare a committed batch of the source, without its producer, that begins before `end`. :raises Diverged: it differs."""
        if header.end_offset > self.end:
            raise Diverged(
                f"the source's batch at offset {header.base_offset} reaches beyond the mirror's end {self.end}"
            )
        if header.base_offset == self.first and batch[MAGIC_AT:] == self.batch[MAGIC_AT:]:
            self.batch = bytearray()
            self.has_match = True
            return
        self._decode()
        for record in _records(batch):
            expected = self._expected.pop(record.offset, None)
            self.absent.pop(record.key, None)
            if expected == record:
                self.has_match = True
            elif expected is None and self._compacted:
                self.has_mismatch = True
                if record.key is not None and record.value is not None:
                    self.absent[record.key] = record.offset
            else:
                raise Diverged(f"the source has another record at offset {record.offset}")

    def finish(self, source_start: Offset) -> None:
        """End the comparison. :raises Diverged: the source lacks a record that it has neither expired nor compacted."""
        self._decode()
        for offset, record in self._expected.items():
            if self.absent.get(record.key, offset) < offset:
                del self.absent[record.key]
        missing = [offset for offset in self._expected if offset >= source_start]
        if missing and not self._compacted:
            raise Diverged(f"the source no longer has the record at offset {missing[0]}")
        self.has_mismatch |= bool(self._expected)


def _records(batch: Buffer) -> list[Record]:
    """A batch's records; none if its producer has made it unreadable."""
    with suppress(InvalidBatch):
        return read_records(batch)
    return []


async def _last_committed_batch(replica: Replica, start: Offset, below: Offset) -> bytearray | None:
    """The last batch with committed records, from either tier. Logs are read forwards, so the search goes back in growing steps."""
    step = 1
    while below > start:
        at = first = max(start, below - step)
        found = None
        while at < below:
            read = await replica.await_batches(at, READ_BYTES, below)
            if not read.chunks:
                raise NotLeading(f"{replica.name} has no batch at offset {at}")
            data = memoryview(b"".join(read.chunks))
            aborted = [{"producer_id": row[0], "first_offset": row[1]} for row in read.aborted.between(at, read.end)]
            for _header, batch in kept(data, aborted, at, below):
                found = batch
            first = min(first, read_header(data).base_offset)
            at = read.end
        if found is not None:
            return found
        below = first
        step = min(2 * step, MAX_SEARCH_STEP)
    return None


async def source_ranges(
    client: SourceClient, places: Sequence[TopicPartition]
) -> dict[TopicPartition, tuple[Offset, Offset]]:
    """The log start and the high watermark of partitions of the source."""
    starts = await client.list_offsets(dict.fromkeys(places, EARLIEST))
    ends = await client.list_offsets(dict.fromkeys(places, LATEST))
    return {place: (starts[place][0], ends[place][0]) for place in places}


async def check_adoptable(client: SourceClient, replica: Replica, topic: Topic) -> None:
    """Check that the source continues a partition of an ordinary topic. Unlike a running mirror, this needs a record in common as evidence.

    :raises Diverged: it does not. :raises NebulaError: that cannot be found out now.
    """
    place = replica.place
    assert place is not None
    if replica.producers.state.transactions.open:
        raise MirrorRefused(f"a transaction is open in {place}")
    tail = await TailComparison.of(replica, topic)
    start, end = (await source_ranges(client, [place]))[place]
    if end < tail.end:
        raise Diverged(f"it ends at offset {tail.end} here, and at {end} at the source")
    position = max(start, tail.first) if tail.has_records else start
    while position < tail.end:
        fetched = await client.call(partial(fetch_batches, client.cluster, place, position, READ_BYTES))
        size, after = whole(fetched.data)
        for header, batch in kept(fetched.data[:size], fetched.aborted, position, tail.end):
            tail.add(header, batch)
        position = max(position + 1, after)
    tail.finish(start)
    if tail.absent:
        raise Diverged(f"the source has another record at offset {min(tail.absent.values())}")
    if tail.has_mismatch and not tail.has_match:
        raise Diverged("the source has none of its last records")


def source_batches(data: memoryview) -> Iterator[tuple[int, Header]]:
    """The whole batches of a fetch response, whose last one may be cut off.

    :raises Diverged: one has an old message format. :raises InvalidBatch: one is corrupt.
    """
    at = 0
    while len(data) - at > MAGIC_AT:
        if data[at + MAGIC_AT] < 2:
            raise Diverged(f"the source has records in message format v{data[at + MAGIC_AT]}, and a mirror needs v2")
        if len(data) - at < HEADER_SIZE or (header := read_header(data, at)).size > len(data) - at:
            return
        if not crc_ok(data, at):
            raise InvalidBatch(f"the source's batch at offset {header.base_offset} has a wrong checksum")
        yield at, header
        at += header.size


class PartitionCopy:
    """The state of copying one partition during one term of its leader."""

    def __init__(
        self, replica: Replica, topic: Topic, cluster: ClusterView, clock: DatedClock, created_ms: int
    ) -> None:
        """:param created_ms: when the mirror was created."""
        assert replica.place is not None
        self.replica = replica
        self.place = replica.place
        self.topic = topic
        self._cluster = cluster
        self._clock = clock
        self._term = replica.term
        self._end: Offset = -1
        """The log's end after the last append; -1 if the log has to be compared with the source first."""
        self._comparison: TailComparison | None = None
        self._loading: list[TailComparison | Failure] | None = None
        """Receives the next comparison. If the last batch is in tiered storage, that takes a download."""
        self._source_leader = (-1, -1)
        self._source_start: Offset = 0
        self.position: Offset = 0
        """The next offset to fetch."""
        self.source_end: Offset | None = None
        self.committed: Deferred[None] = succeed(None)
        """Fires when the last append is committed, or has failed."""
        self._caught_up_at = clock.seconds()
        """The log has all records that the source had at this time. Until that is known, the start of the term."""
        self._target: tuple[float, Offset] | None = None
        """A time and the source's end at that time. A busy partition reaches the source's former end, and never its present one."""
        self._complete_ms = created_ms
        """A wall-clock time that is not later than `_caught_up_at`, even across restarts."""

    @property
    def is_current(self) -> bool:
        """Whether the replica still leads in the same term, and its topic still follows the same source."""
        topic = self._cluster.topic(self.place.topic)
        same = topic is not None and topic.own.get(MIRROR) == self.topic.own[MIRROR]
        return same and self.replica.leads and self.replica.term == self._term

    @property
    def is_verified(self) -> bool:
        return self._end >= 0 and self._comparison is None and self.source_end is not None

    @property
    def losses(self) -> MirrorLosses:
        return self._cluster.state.mirrors.losses.get(self.replica.group) or MirrorLosses()

    @property
    def lag_seconds(self) -> float:
        return self._clock.seconds() - self._caught_up_at

    def reset(self) -> None:
        """Compare the log with the source again before anything more is appended."""
        self._end = -1
        self._comparison = None

    def prepare(self, source_leader: tuple[int, int]) -> bool:
        """Set `position` for a fetch from this broker in this leader epoch. Return False if the replica is not ready for it.

        :raises NebulaError: the log cannot be read.
        """
        replica = self.replica
        if not (replica.serving and self.committed.called and replica.end.offset == replica.high_watermark):
            return False
        if self._loading is None and (self._end != replica.end.offset or source_leader != self._source_leader):
            self.reset()
            self._source_leader = source_leader
            self._loading = []
            Deferred.fromCoroutine(TailComparison.of(replica, self.topic)).addBoth(self._loading.append)
        if self._loading is None:
            return True
        if not self._loading:
            return False
        loaded = self._loading[0]
        self._loading = None
        if isinstance(loaded, Failure):
            loaded.raiseException()
        self._comparison = loaded
        self._end = loaded.end
        self._complete_ms = max(self._complete_ms, loaded.newest_ms)
        self.position = loaded.first
        return source_leader == self._source_leader

    @property
    def held_bytes(self) -> int:
        """The size of the local batch that waits to be compared."""
        return len(self._comparison.batch) if self._comparison is not None else 0

    @property
    def is_ahead(self) -> bool:
        """Whether the source has reported a high watermark below the mirror's end. A new leader's may just be late."""
        return self.source_end is not None and self.source_end < self._end

    async def adjust(self, start: Offset, end: Offset) -> int:
        """Handle a position outside the source's log, given that log's range. Return the number of offsets that have expired uncopied.

        :raises Diverged: the source ends before the mirror.
        """
        if end < self._end:
            raise Diverged(f"the source was truncated to offset {end}, and the mirror ends at {self._end}")
        is_new = self._end == 0 and self.source_end is None
        skipped = 0 if is_new else max(0, start - max(self._end, self.losses.skipped_to))
        if skipped:
            await self.report(expired=(self._end, start))
        self.position = max(self.position, start)
        return skipped

    async def report(self, **loss: Any) -> None:
        """Commit a `ReportMirrorLoss` with these fields."""
        result_or_raise(await self._cluster.submit(ReportMirrorLoss(self.replica.group, self._clock.wall_ms(), **loss)))

    async def take(self, row: dict[str, Any], pace: Pace) -> None:
        """Compare and append the batches of a fetch response's row.

        :raises Diverged: the source contradicts the mirror. :raises NebulaError: some batches were not appended.
        """
        data = row["records"] or memoryview(b"")
        self.source_end = row["high_watermark"]
        self._source_start = row.get("log_start_offset", 0)
        aborted = AbortedBatches(row.get("aborted_transactions") or ())
        risks_tombstones = self._risks_tombstones()
        began = self.position
        pending = bytearray()
        for at, header in source_batches(data):
            is_committed = not aborted.covers(data, at, header) and header.count and not header.is_control
            if header.end_offset <= self.position:
                continue
            self._finish_comparison(header.base_offset)
            is_thinned = header.base_offset > self.position or header.count < header.width
            if risks_tombstones and is_thinned and header.end_offset > self._end:
                risks_tombstones = False
                await self.report(tombstones=True)
            if is_committed and self._comparison is not None:
                self._comparison.add(header, without_producer(data[at : at + header.size], header))
            elif is_committed:
                pending += placed(without_producer(data[at : at + header.size], header), header.base_offset)
            self.position = header.end_offset
            if pace.spend(BATCH_UNITS + header.size // BYTES_PER_UNIT):
                self._append(pending)
                pending = bytearray()
                await pace.rest()
        self._append(pending)
        self._finish_comparison(self.position)
        # After `adjust`, the position may be inside a batch that a full response has left out.
        if self.position > self._end and (self.position > began or self.position >= row["last_stable_offset"]):
            self._append(placed(filler(self.position - 1, self.position, 0), self.position - 1))
        self._follow_source()

    def _risks_tombstones(self) -> bool:
        """Whether the source has had the time to remove tombstones of keys that the mirror has."""
        if not (self._end and is_compacted(self.topic)) or self.losses.tombstones:
            return False
        return self._clock.wall_ms() - self._complete_ms > int(effective(self.topic.configs, "delete.retention.ms"))

    def _finish_comparison(self, reached: Offset) -> None:
        if self._comparison is not None and reached >= self._comparison.end:
            self._comparison.finish(self._source_start)
            self._comparison = None

    def _append(self, batches: bytearray) -> None:
        if not batches:
            return
        if not self.is_current or self.replica.end.offset != self._end:
            raise NotLeading(f"the leader or the config of {self.place} has changed")
        committed: Deferred[None] = Deferred()
        restore(self.replica, memoryview(batches), lambda _header: lambda _offset, _error: committed.callback(None))
        self.committed = committed
        self._end = self.replica.end.offset

    def _follow_source(self) -> None:
        """Note how far the mirror has caught up, and move its log start to the source's."""
        replica = self.replica
        if self._comparison is not None or self.source_end is None or not (self.is_current and replica.serving):
            return
        now = self._clock.seconds()
        if self._target is None or self._end >= self.source_end:
            self._target = now, self.source_end
        if self._end >= self._target[1]:
            self._caught_up_at = self._target[0]
            self._complete_ms = self._clock.wall_ms() - int(self.lag_seconds * 1000)
            self._target = now, self.source_end
        start = min(self._source_start, replica.high_watermark)
        if start > max(replica.log_start, replica.start_goal):
            replica.delete_records(start).addErrback(lambda _failure: None)  # the next leader repeats it
