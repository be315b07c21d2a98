"""Reads a partition's log for a share group, at any offset."""

from collections.abc import Iterable, Iterator, Sequence

from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.replica_state import Batches
from nebula.cluster.shares import ShareSettings
from nebula.model import Buffer, Offset
from nebula.records.batch import Header, read_header, walk
from nebula.records.tier_objects import AbortedRow


class ShareReader:
    """Reads about as much of a partition as a member may take.
    Members allow megabytes, even if they take one record of a backlog."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._offset_bytes = 1024
        """The bytes per offset of the latest read."""
        self._kept: tuple[Offset, Batches] | None = None
        """The latest read and its offset, if it was one batch with several offsets:
        further members may take their parts of it."""

    def read(self, offset: Offset, count: int, max_bytes: int, below: Offset) -> Batches:
        """Read the batch that has `offset`, and further ones up to about `count` offsets, within the other two limits.

        If they must be loaded first, there are none, and the replica's watchers are woken later.

        :raises CorruptLog, NotLocal, OSError: the log cannot be read.
        """
        if self._kept is not None and self._kept[0] <= offset < self._kept[1].end <= below:
            return self._kept[1]
        nbytes = max(1, min(max_bytes, count * self._offset_bytes))
        if self._replica.cold_reads.must_wait(offset, nbytes):
            return Batches([], offset, self._replica.producers.state.transactions.aborted)
        found = self._replica.batches_at(offset, nbytes, below)
        if found.chunks:
            first, size = read_header(found.chunks[0]), found.size
            self._offset_bytes = -(-size // max(1, found.end - first.base_offset))
            self._kept = (offset, found) if first.size == size and offset + count < found.end else None
        return found

    def forget(self) -> None:
        """Release the batch that is kept."""
        self._kept = None


def walk_batches(chunks: Iterable[Buffer], aborted: Sequence[AbortedRow]) -> Iterator[tuple[Buffer, Header, bool]]:
    """Each batch with its header, and whether it has jobs: records that are neither markers nor aborted.
    `aborted` is sorted by first offset."""
    aborted_ahead = list(reversed(aborted))
    aborted_ends: dict[int, Offset] = {}  # the end of each producer's latest aborted transaction
    for chunk in (memoryview(each) for each in chunks):
        for at, header in walk(chunk):
            while aborted_ahead and aborted_ahead[-1][1] <= header.base_offset:
                producer_id, _first, aborted_end = aborted_ahead.pop()
                aborted_ends[producer_id] = aborted_end
            is_aborted = header.is_transactional and header.base_offset < aborted_ends.get(header.producer_id, -1)
            yield chunk[at : at + header.size], header, not (is_aborted or header.is_control or not header.count)


def deliverable_end(replica: Replica, settings: ShareSettings) -> Offset:
    """The offset below which records may be delivered: the high watermark, or the last stable offset."""
    high = replica.high_watermark
    return replica.producers.last_stable(high) if settings.committed_only else high
