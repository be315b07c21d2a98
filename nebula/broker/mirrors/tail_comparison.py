"""Compares the last records of a replica with the source's.

Leader epochs are the exact check. This one covers the logs that have none: those of adopted topics, those with old
message formats, and those of a source that was restored from an older copy and uses the same epochs again.
"""

from nebula.broker.mirrors.source_logs import READ_BYTES, Diverged
from nebula.broker.replicas.replica import Replica
from nebula.client.core.records.committed_batches import committed_between
from nebula.cluster.configs import effective_config
from nebula.cluster.equality import readable_records
from nebula.cluster.topics import Topic
from nebula.model import NotLeading, Offset
from nebula.records.batch import MAGIC_AT, Header, read_header
from nebula.records.record import Record
from nebula.storage import CorruptLog
from nebula.wire import bodies

MAX_SEARCH_STEP = 1024
"""The maximum number of offsets by which the search for the last batch with records goes back at once."""


def is_compacted(topic: Topic) -> bool:
    return "compact" in effective_config(topic.configs, "cleanup.policy")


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
        self.has_match = False
        self.has_mismatch = False
        """Whether only one side has some record, presumably because the other has compacted it."""

    @classmethod
    async def of(cls, replica: Replica, topic: Topic) -> TailComparison:
        """:raises NebulaError: the log cannot be read."""
        start, end = replica.log_start, replica.high_watermark
        return cls(await last_committed_batch(replica, start, end), start, end, is_compacted(topic))

    @property
    def is_unproven(self) -> bool:
        """Whether either side has records, and the two have none in common."""
        return (self.has_records or self.has_mismatch) and not self.has_match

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
            if expected == record:
                self.has_match = True
            elif expected is None and self._compacted:
                self.has_mismatch = True
            else:
                raise Diverged(f"the source has another record at offset {record.offset}")

    def _add_hidden(self, header: Header) -> None:
        """Compare a batch that consumers do not see.

        Compaction empties batches, but never replaces a committed record with a transaction marker or an aborted
        record.
        """
        if header.count:
            self._decode()
            if taken := [offset for offset in self._expected if header.base_offset <= offset < header.end_offset]:
                raise Diverged(f"the source has a transaction marker or an aborted record at offset {taken[0]}")

    def finish(self, source_start: Offset) -> None:
        """End the comparison. :raises Diverged: the source lacks a record that it has neither expired nor compacted."""
        self._decode()
        missing = [offset for offset in self._expected if offset >= source_start]
        if missing and not self._compacted:
            raise Diverged(f"the source no longer has the record at offset {missing[0]}")
        self.has_mismatch |= bool(self._expected)


async def read_committed(
    replica: Replica, at: Offset, below: Offset, max_bytes: int = READ_BYTES
) -> tuple[list[tuple[Header, bytearray]], range]:
    """Some batches with committed records from either tier, without their producers, and the offsets that were read.

    :raises NebulaError: the log cannot be read.
    """
    try:
        read = await replica.await_batches(at, max_bytes, below)
    except (CorruptLog, OSError) as error:
        replica.read_failed(error)
        raise NotLeading(f"{replica.name} cannot be read: {error}") from error
    if not read.chunks:
        raise NotLeading(f"{replica.name} has no batch at offset {at}")
    aborted: list[bodies.FetchResponseAbortedTransactions] = [
        {"producer_id": row[0], "first_offset": row[1]} for row in read.aborted.between(at, read.end)
    ]
    data = memoryview(b"".join(read.chunks))
    return list(committed_between(data, aborted, at, below)), range(read_header(data).base_offset, read.end)


async def last_committed_batch(replica: Replica, start: Offset, below: Offset) -> bytearray | None:
    """The last batch with committed records. Logs are read forwards, so the search goes back in growing steps."""
    step = 1
    while below > start:
        offset = first = max(start, below - step)
        last_batch = None
        while offset < below:
            batches, offsets = await read_committed(replica, offset, below)
            last_batch = batches[-1][1] if batches else last_batch
            first = min(first, offsets.start)
            offset = offsets.stop
        if last_batch is not None:
            return last_batch
        below = first
        step = min(2 * step, MAX_SEARCH_STEP)
    return None
