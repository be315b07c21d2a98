"""The progress of one HTTP read, and the conversion of its fetched records to lines or events."""

import math
from collections.abc import Generator, Iterator
from dataclasses import dataclass
from itertools import islice
from typing import Any

from nebula.broker.admin.decoders import with_decoded_parts
from nebula.broker.http.rest.registry import SchemaRegistry
from nebula.broker.kafka.connection import Caller
from nebula.cluster.topics import Topic
from nebula.model import Offset
from nebula.records.aborted import AbortedBatches
from nebula.records.batch import Header, read_header, walk
from nebula.records.batch_memory import PROCESSED, BatchExceedsMemory
from nebula.records.columns import batch_records, decompress_batch
from nebula.records.lines import format_line
from nebula.records.record import Record

CHUNK_BYTES = 256 << 10
"""Bytes that are fetched from a leader at once, and that are written out at once."""
MAX_READERS = 64
"""The maximum number of concurrent responses with a range of lines."""
MAX_BUSY_STREAMS = 32
"""The streams that may work on large or compressed records at the same time."""
USUAL_BATCH = 3 * (MAX_READERS + MAX_BUSY_STREAMS)
"""The divisor of the node's memory for a batch that all of these may hold at once."""
MAX_PARTITIONS_WITH_EVENT_IDS = 32
"""The number of partitions up to which every event has an ID.

With more, IDs are long, so only the last event of a chunk has one.
"""


@dataclass
class HttpReading:
    """The parameters and progress of one read request."""

    topic: Topic
    caller: Caller
    offsets: dict[int, Offset]
    """The next offset in each partition that is read."""
    ends: dict[int, Offset] | None
    """The offset at which to stop in each partition; None for a stream."""
    left: float
    """The number of records that are still wanted."""
    whole: bool
    """Whether the whole topic is read, including partitions that are added later."""
    schemas: SchemaRegistry | None
    """The registry for decoding; None if nothing is decoded."""
    tag: str = ""
    """The suffix of event ids."""
    as_declared: bool = False
    times: range | None = None
    """The timestamps of the wanted records, in a range that has a time as a bound."""
    key: bytes | None = None
    """The key of the wanted records; None: any."""
    turn_for: int | None = None
    """While the request is one of the few that may decode large batches: the partition for which it has waited."""
    has_stream_turn: bool = False
    """See `StreamTurns`."""
    stopped_at: Offset | None = None
    """The base offset of a large batch at which `records` has stopped for lack of a turn."""

    def records(self, index: int, row: dict[str, Any]) -> Iterator[Record]:
        """The records of a fetch response that are in the requested range. Only one batch at a time is decoded.

        :raises InvalidBatch: a batch is corrupt, or too large for this node.
        """
        data, aborted = row["records"], AbortedBatches(row["aborted_transactions"] or ())
        start, end = self.offsets[index], math.inf if self.ends is None else self.ends[index]
        for at, header in walk(data):
            if not aborted.covers(data, at, header) and not header.is_control:
                if (records := self._decode(memoryview(data)[at : at + header.size], header)) is None:
                    self.stopped_at = header.base_offset
                    return
                if self.times is not None:
                    records = [record for record in records if record.timestamp in self.times]
                if self.key is not None:
                    records = [record for record in records if record.key == self.key]
                yield from [record for record in records if start <= record.offset < end]

    def _decode(self, batch: memoryview, header: Header) -> list[Record] | None:
        """The records of a batch; None if that needs a turn."""
        try:
            plain = decompress_batch(batch, header, USUAL_BATCH if self.turn_for is None else PROCESSED)
        except BatchExceedsMemory:
            if self.turn_for is None:
                return None
            raise
        return batch_records(plain, 0, read_header(plain))

    def lines(self, index: int, row: dict[str, Any]) -> Generator[bytes]:
        """Yield a partition's fetched records as JSON lines or as events, in chunks.
        Only the last chunk can be shorter than `CHUNK_BYTES`."""
        topic, lines, size = self.topic.name, list[str](), 0
        is_stream, has_ids = self.ends is None, len(self.offsets) <= MAX_PARTITIONS_WITH_EVENT_IDS
        records = islice(self.records(index, row), None if self.left == math.inf else int(self.left))
        for record, decoded in with_decoded_parts(self.schemas, topic, records, as_declared=self.as_declared):
            self.offsets[index], self.left = record.offset + 1, self.left - 1
            line = format_line(topic, index, *record, {part: text for part, (_kind, text) in decoded.items()})
            lines.append(f"{self.event_id() if has_ids else ''}data: {line}\n\n" if is_stream else line + "\n")
            size += len(lines[-1])
            if size >= CHUNK_BYTES:
                yield "".join(lines).encode()
                lines, size = [], 0
        if self.left:
            ends = (each.end_offset for _at, each in walk(row["records"]))
            self.offsets[index] = max([self.offsets[index], *(ends if self.stopped_at is None else [self.stopped_at])])
        yield "".join([*lines, self.event_id() + "\n"] if is_stream and not has_ids else lines).encode()

    def keep_alive(self) -> bytes:
        """A comment for an idle stream. That of a key also has an ID, or it would resume before all it has skipped."""
        return f": still here\n{'' if self.key is None else self.event_id()}\n".encode()

    def event_id(self) -> str:
        """The line of an event with which a stream can be resumed."""
        return f"id: {','.join(f'{index}:{offset}' for index, offset in self.offsets.items())}{self.tag}\n"
