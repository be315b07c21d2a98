"""A consumer's position in one partition: the offsets that are fetched, returned to the program, and processed."""

from collections import deque
from typing import TYPE_CHECKING, NamedTuple

from nebula.client.core.connections.cluster import Metadata
from nebula.client.core.consuming.starts import Start
from nebula.client.core.loop import HostLock
from nebula.client.core.producing.outputs import Output, is_stored, unread_failures
from nebula.client.core.records.building import Message, read
from nebula.errors.client import ClientError, CorruptRecords, OffsetOutOfRange
from nebula.model import InvalidBatch, TopicPartition
from nebula.records.batch import HEADER_SIZE, read_header, valid_prefix

if TYPE_CHECKING:
    from nebula.wire import bodies

NO_LIMIT = 1 << 63
"""An offset that no record reaches."""


class Chunk(NamedTuple):
    """The complete batches of one fetch response."""

    data: memoryview
    end: int
    """The offset after the last of them."""
    aborted: list[bodies.FetchResponseAbortedTransactions]
    """The aborted transactions that overlap them, ordered by first offset."""


class CaughtUp(NamedTuple):
    """A moment at which a partition had no readable record at or after `offset`."""

    offset: int
    at: float
    wall_ms: int


class Unconfirmed(NamedTuple):
    """Records that the program has processed, and the outputs that it has published for them."""

    start: int
    end: int
    outputs: list[Output]


def measure_whole_batches(data: memoryview) -> tuple[int, int]:
    """The size in bytes of the complete, valid batches, and the offset after them; (0, -1) if there are none.

    Brokers may truncate the last batch. The result also ends before a corrupt batch. The next fetch then begins with
    that batch, which lets the broker detect the corruption: see `nebula.storage.chain`.

    :raises InvalidBatch: the first batch is corrupt.
    """
    last, at = valid_prefix(data)
    if len(data) - at >= HEADER_SIZE and read_header(data, at).size <= len(data) and not at:
        raise InvalidBatch("its checksum is wrong")
    return at, read_header(data, last).end_offset if at else -1


class ReadPosition:
    """The state of reading one partition. Its offsets only grow, except with `seek`, which begins a new token."""

    __slots__ = (
        "_at",
        "_chunks",
        "_is_undecodable",
        "_records",
        "again",
        "awaits_hook",
        "base",
        "caught_up",
        "done",
        "error",
        "failures",
        "fetch_at",
        "fetching",
        "given",
        "handed",
        "held",
        "high",
        "is_drained",
        "is_recreated",
        "key",
        "limit",
        "lock",
        "low",
        "not_before",
        "paused",
        "source",
        "start",
        "stop",
        "taken",
        "times",
        "token",
        "tp",
        "tries",
        "unconfirmed",
    )  # fmt: skip

    def __init__(self, tp: TopicPartition, start: Start, lock: HostLock) -> None:
        self.tp = tp
        self.start: Start = start
        self.fetch_at = _known(start)
        """The next offset to fetch; -1 until the start is known as a number."""
        self.stop: int | None = None
        """Records from this offset on are not given to the program."""
        self.times: range | None = None
        """In a range with a time as a bound, the timestamps of the records that are given to the program."""
        self.key: bytes | None = None
        """If set, only the records with this key are given to the program."""
        self.handed = self.fetch_at
        """The offset after the last record that the program has got. `commit()` commits it."""
        self.done = self.fetch_at
        """The offset after the last record that the program has processed."""
        self.unconfirmed: deque[Unconfirmed] = deque()
        """The processed records whose outputs may not be stored yet. The program's thread adds and removes them."""
        self.base = self.fetch_at
        """The offset at which reading began or, after a commit, the committed offset.
        Reading resumes here after an aborted transaction."""
        self.taken = self.fetch_at
        """The offset after the last record that `take` returned.
        It is ahead of `handed` while an iterator still goes through them."""
        self.given: Message | None = None
        """The record that an iterator has given to the program last, while the program works on it."""
        self.tries = 0
        """The number of the program's failed attempts with the record `given`."""
        self.again = False
        """Whether the iterator is to yield the record `given` again."""
        self.token = 0
        """Grows with every seek, and when a rebalance takes the partition away.
        Records fetched under an older token are dropped."""
        self.limit = NO_LIMIT
        """An iterator gives the program no records from this offset on, because they go to other members."""
        self.lock = lock
        """Makes an iterator's check of `limit` and its change of `handed` one step:
        it may run in another thread than the core."""
        self.source: tuple[str | None, bytes] | None = None
        """The IDs of the cluster and of the topic that the offsets belong to.
        None before the first fetch, and before Kafka 3.1."""
        self.is_recreated = False
        """Whether another topic has that topic's name now."""
        self.is_drained = False
        """Whether the latest fetch has shown that no further records wait."""
        self.caught_up: CaughtUp | None = None
        """The latest fetch that has reached the partition's end."""
        self.paused = False
        self.awaits_hook = False
        """Whether the program's `on_assign` has yet to return. Until then the partition counts as paused."""
        self.fetching = False
        self.error: ClientError | None = None
        """The error that the next poll raises. Fetching stops until then."""
        self.high = -1
        self.low = -1
        """The partition's end and start offsets as of the last fetch; -1 until they are known."""
        self.held = 0
        """Bytes that are fetched and not yet decoded."""
        self.not_before = 0.0
        """The earliest time for the next fetch, after a failure."""
        self.failures = 0
        self._chunks: deque[Chunk] = deque()
        self._records: list[Message] = []
        self._at = 0
        self._is_undecodable = False
        """Whether the next response has turned out to be corrupt."""

    def seek(self, start: Start) -> None:
        """Continue from another offset. Fetched records are dropped."""
        self.token += 1
        self._chunks.clear()
        with self.lock:
            self.unconfirmed.clear()
        self._records, self._at, self.held, self._is_undecodable = [], 0, 0, False
        self.start, self.caught_up = start, None
        self.fetch_at = self.handed = self.done = self.taken = self.base = _known(start)
        self.error, self.failures, self.not_before, self.is_drained = None, 0, 0.0, False
        if self.fetch_at <= 0:  # this start means the same in any topic
            self.forget_source()

    def forget_source(self) -> None:
        """Let the offsets refer to the topic that has the name now."""
        self.source, self.is_recreated = None, False

    def topic_id(self, metadata: Metadata) -> bytes:
        """The ID to use in requests; empty if topics have none.
        A mirror that has taken over has other IDs, but the same offsets."""
        if self.source is not None and self.source[0] == metadata.cluster_id:
            return self.source[1]
        return metadata.topic_id(self.tp.topic)

    def revoke(self) -> None:
        """Give the program no more records. It may still finish those that it has."""
        with self.lock:
            self.limit = 0

    @property
    def committable(self) -> int:
        """The offset before which all records are processed, and their outputs stored. Auto-commit commits it."""
        done = self.done  # first, because the program's thread adds to `unconfirmed` before it raises `done`
        for each in self.unconfirmed.copy() if self.unconfirmed else ():
            if not all(map(is_stored, each.outputs)):
                return min(each.start, done)
        return done

    def unconfirmed_outputs(self) -> list[Output]:
        return [output for each in self.unconfirmed.copy() for output in each.outputs]

    def confirm(self) -> bool:
        """Forget the oldest records whose outputs have ended. False: the next one has a failure that is unread.

        A failure that the program has read ends here, and not in `committable`: only by going on does the program show
        that it has handled the exception.
        """
        with self.lock:
            while self.unconfirmed:
                outputs = self.unconfirmed[0].outputs
                for output in outputs:
                    if output.is_pending:
                        return True
                if unread_failures(outputs):
                    return False
                self.unconfirmed.popleft()
        return True

    def repeat_given(self) -> None:
        """Let the iterator yield the record `given` again."""
        if not self.again:
            self.again = True
            self.handed -= 1

    @property
    def has_unfinished_record(self) -> bool:
        """Whether the program has a record from an iterator, and has not committed it."""
        return self.given is not None and max(self.done, self.base) <= self.given.offset < self.taken

    @property
    def has_unprocessed(self) -> bool:
        """Whether the program has received records that do not count as processed yet."""
        return self.handed > self.done

    def resolved(self, offset: int) -> None:
        """Set the offset that a start given by name or time stands for."""
        self.fetch_at = self.handed = self.done = self.taken = self.base = offset

    def fetched(self, data: memoryview, aborted: list[bodies.FetchResponseAbortedTransactions]) -> bool:
        """Add the records of a response. Return whether it had any complete batches."""
        size, end = measure_whole_batches(data)
        if not size:
            return False
        self._chunks.append(Chunk(data[:size], end, aborted))
        self.held += size
        self.fetch_at = max(end, self.fetch_at)
        return True

    @property
    def lag(self) -> int:
        """The records between `handed` and the partition's end as of the last fetch; -1 until both are known."""
        return max(0, self.high - self.handed) if self.high >= 0 and self.handed >= 0 else -1

    @property
    def past_end(self) -> bool:
        """Whether the partition was found to end before this position, or its topic was created again."""
        return self.is_recreated or (isinstance(self.error, OffsetOutOfRange) and 0 <= self.error.high < self.fetch_at)

    @property
    def at_stop(self) -> bool:
        """Whether the program has received all records before `stop`."""
        return self.stop is not None and self.fetch_at >= 0 and self.handed >= self.stop

    @property
    def has_records(self) -> bool:
        is_open = not self.paused and not self.awaits_hook and self.limit > 0
        return is_open and (bool(self._chunks) or self._at < len(self._records))

    @property
    def has_reached_error(self) -> bool:
        """Whether the partition has an error, and no records before it."""
        return self.error is not None and (self._is_undecodable or not self.has_records)

    def take(self, max_records: int, mark: bool) -> list[Message]:
        """Return up to `max_records` records; they are decoded one response at a time.
        `mark` counts them as delivered to the program.

        :raises CorruptRecords: the next response is corrupt.
            It stays the next one until a seek, so no position passes its records.
        """
        while self._at >= len(self._records) and self._chunks:
            self._decode(self._chunks[0])
            self.held -= len(self._chunks.popleft().data)
        taken = self._records[self._at : self._at + max_records]
        self._at += len(taken)
        if taken:
            self.taken = taken[-1].offset + 1
            if mark:
                self.handed = self.taken
        return taken

    def take_back(self) -> None:
        """Take back the records of an iterator that the program has abandoned, so that `take` returns them again."""
        while self.taken > self.handed and self._at and self._records[self._at - 1].offset >= self.handed:
            self._at -= 1
        self.taken = self.handed

    def settle(self) -> None:
        """If no fetched records are left, advance to the next offset to fetch, past any control batches."""
        if not self._chunks and self._at >= len(self._records) and self.taken <= self.handed < self.fetch_at:
            reached = self.fetch_at if self.stop is None else min(self.fetch_at, self.stop)
            if self.base == self.handed:  # there is no record between
                self.base = reached
            if self.done == self.handed:  # else the program still works on the last records
                self.done = reached
            self.handed = self.taken = reached

    def _decode(self, chunk: Chunk) -> None:
        try:
            self._records = read(chunk.data, self.taken, self.tp, chunk.aborted)
        except InvalidBatch as error:
            self._is_undecodable = True
            raise CorruptRecords(f"{self.tp} before offset {chunk.end}: {error}") from error
        self._is_undecodable = False
        if self.stop is not None and chunk.end > self.stop:
            self._records = [record for record in self._records if record.offset < self.stop]
        if self.times is not None:
            first, end = self.times.start, self.times.stop
            self._records = [record for record in self._records if first <= record.timestamp < end]
        if self.key is not None:
            self._records = [record for record in self._records if record.key == self.key]
        self._at = 0


def _known(start: Start) -> int:
    """The offset, if `start` is one; otherwise -1."""
    return start if isinstance(start, int) and start >= 0 else -1
