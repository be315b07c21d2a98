"""Compares the last records of a replica with the source's.

Leader epochs are the exact check. This one covers the logs that have none: those of adopted topics, those with old message formats, and
those of a source that was restored from an older copy and uses the same epochs again.
"""

from __future__ import annotations

from contextlib import suppress

from nebula.broker.mirrors.source_logs import READ_BYTES, Diverged, read_source
from nebula.broker.mirrors.sources import SourceClient
from nebula.broker.mirrors.types import MirrorRefused
from nebula.broker.replicas.replica import Replica
from nebula.client.core.committed_batches import kept
from nebula.client.core.offsets import EARLIEST, LATEST
from nebula.cluster.configs import effective
from nebula.cluster.topics import Topic
from nebula.model import Buffer, InvalidBatch, NotLeading, Offset
from nebula.records.batch import MAGIC_AT, Header, read_header
from nebula.records.record import Record, read_records
from nebula.storage import CorruptLog

MAX_SEARCH_STEP = 1024
"""The maximum number of offsets by which the search for the last batch with records goes back at once."""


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
        return cls(await _last_committed_batch(replica, start, end), start, end, is_compacted(topic))

    def _decode(self) -> None:
        if self.batch:
            self._expected = {record.offset: record for record in readable_records(self.batch)}
            self.batch = bytearray()

    def add(self, header: Header, batch: bytearray | None) -> None:
        """Compare a `SourceBatch` that begins before `end`. :raises Diverged: it differs."""
        if batch is None:
            return self._add_hidden(header)
        if header.end_offset > self.end:
            raise Diverged(
                f"the source's batch at offset {header.base_offset} reaches beyond the mirror's end {self.end}"
            )
        if header.base_offset == self.first and batch[MAGIC_AT:] == self.batch[MAGIC_AT:]:
            self.batch = bytearray()
            self.has_match = True
            return
        self._decode()
        for record in readable_records(batch):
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

    def _add_hidden(self, header: Header) -> None:
        """Compaction empties batches, but never puts a transaction marker or an aborted record in the place of a committed one."""
        if header.count:
            self._decode()
            if taken := [offset for offset in self._expected if header.base_offset <= offset < header.end_offset]:
                raise Diverged(f"the source has a transaction marker or an aborted record at offset {taken[0]}")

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


def readable_records(batch: Buffer) -> list[Record]:
    """A batch's records; none if its producer has made it unreadable."""
    with suppress(InvalidBatch):
        return read_records(batch)
    return []


async def read_committed(replica: Replica, at: Offset, below: Offset) -> tuple[list[tuple[Header, bytearray]], range]:
    """Some batches with committed records from either tier, without their producers, and the offsets that were read.

    :raises NebulaError: the log cannot be read.
    """
    try:
        read = await replica.await_batches(at, READ_BYTES, below)
    except (CorruptLog, OSError) as error:
        replica.read_failed(error)
        raise NotLeading(f"{replica.name} cannot be read: {error}") from error
    if not read.chunks:
        raise NotLeading(f"{replica.name} has no batch at offset {at}")
    aborted = [{"producer_id": row[0], "first_offset": row[1]} for row in read.aborted.between(at, read.end)]
    data = memoryview(b"".join(read.chunks))
    return list(kept(data, aborted, at, below)), range(read_header(data).base_offset, read.end)


async def _last_committed_batch(replica: Replica, start: Offset, below: Offset) -> bytearray | None:
    """The last batch with committed records. Logs are read forwards, so the search goes back in growing steps."""
    step = 1
    while below > start:
        at = first = max(start, below - step)
        found = None
        while at < below:
            batches, offsets = await read_committed(replica, at, below)
            found = batches[-1][1] if batches else found
            first = min(first, offsets.start)
            at = offsets.stop
        if found is not None:
            return found
        below = first
        step = min(2 * step, MAX_SEARCH_STEP)
    return None


async def check_adoptable(client: SourceClient, replica: Replica, topic: Topic) -> None:
    """Check that the source continues a partition of an ordinary topic. Unlike a running mirror, this needs a record in common as evidence.

    :raises Diverged: it does not. :raises NebulaError: that cannot be found out now.
    """
    tp = replica.tp
    assert tp is not None
    if replica.producers.state.transactions.open:
        raise MirrorRefused(f"a transaction is open in {tp}")
    tail = await TailComparison.of(replica, topic)
    start = (await client.list_offsets({tp: EARLIEST}))[tp][0]
    end = (await client.list_offsets({tp: LATEST}))[tp][0]
    if end < tail.end:
        raise Diverged(f"it ends at offset {tail.end} here, and at {end} at the source")
    position = max(start, tail.first) if tail.has_records else start
    while position < tail.end:
        batches = await read_source(client, tp, position)
        for header, batch in batches:
            if header.base_offset < tail.end:
                tail.add(header, batch)
        position = batches[-1][0].end_offset if batches else position + 1
    tail.finish(start)
    if tail.absent:
        raise Diverged(f"the source has another record at offset {min(tail.absent.values())}")
    if tail.has_mismatch and not tail.has_match:
        raise Diverged("the source has none of its last records")
