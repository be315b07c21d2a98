"""Reads a leader's log in short slices, up to its uncommitted end."""

import math

from nebula.broker.process.clock import pause
from nebula.broker.process.turns import Turns
from nebula.broker.replicas.replica import Replica
from nebula.model import Buffer, NotLeading, Offset
from nebula.raft import Overloaded
from nebula.records.ids import RecordScan, scan
from nebula.storage import CorruptLog, NotLocal

SLICE_BYTES = 128 << 10
"""The bytes that are read in one reactor turn. The smallest records take about 5 ms for that."""
MAX_SLICE_BYTES = 8 << 20
"""Slices grow up to this size while the log grows faster than it is read."""
MAX_READING_S = 3.0
"""The time after which a request gets a retriable error, which is less than the request timeout of clients."""
LOAD_PAUSE_S = 0.002
MAX_TAIL_RECORDS = 100_000
"""An older version is a conflict. Its reader can catch up with less work for the leader."""


def first_verifiable(replica: Replica) -> Offset:
    """The lowest version after which the log is complete. Compaction may have removed a tombstone."""
    return max(replica.local_start, replica.log.compacted, replica.end.offset - MAX_TAIL_RECORDS)


class LogSlices:
    """The reads of one request."""

    def __init__(self, replica: Replica, turns: Turns) -> None:
        self.replica, self._turns = replica, turns
        self._term = replica.first_led_term
        self._deadline = turns.clock.seconds() + MAX_READING_S
        self._slice_bytes = self._left_bytes = SLICE_BYTES
        self._behind = math.inf
        """The unread records at the end of the previous slice."""

    async def read(self, offset: Offset, skipped: int = 0) -> tuple[RecordScan, Offset]:
        """Return records from the batch that has `offset`, and their end. There may be none, if this had to wait.

        :param skipped: the attributes of batches to leave out.
        :raises NotLeading: the leadership has ended. :raises Overloaded: the request has read for too long.
        """
        replica, clock = self.replica, self._turns.clock
        if clock.seconds() > self._deadline:
            raise Overloaded(f"the leader of {replica.name} is still reading its recent records")
        chunks: list[Buffer] = []
        if self._left_bytes <= 0:
            if (behind := replica.end.offset - offset) >= self._behind:
                self._slice_bytes = min(2 * self._slice_bytes, MAX_SLICE_BYTES)
            self._behind, self._left_bytes = behind, self._slice_bytes
            await self._turns.next()
        elif not (chunks := self._chunks(offset)):
            await pause(clock, LOAD_PAUSE_S)
        if replica.first_led_term != self._term:
            raise NotLeading(f"{replica.name} has a new leader")
        self._left_bytes -= sum(map(len, chunks))
        records, end = scan(chunks, skipped)
        return records, max(offset, end)

    def _chunks(self, offset: Offset) -> list[Buffer]:
        """The next batches; none while they are loaded from the disk or from tiered storage."""
        replica = self.replica
        if offset >= (written := replica.log.end().offset):
            return replica.unwritten(offset)
        try:
            if offset >= replica.log.start().offset and replica.cold_reads.must_load(offset, SLICE_BYTES):
                return []
            return replica.batches_at(offset, SLICE_BYTES, written).chunks
        except (CorruptLog, NotLocal, OSError) as error:
            replica.read_failed(error)
            raise NotLocal(f"the recent records of {replica.name} cannot be read: {error}") from error
