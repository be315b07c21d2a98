"""Idempotent producers (KIP-98, KIP-360): how a replica recognises a batch that was sent again, or out of order.

Every replica updates this state as it appends, so a new leader knows what the old one knew. It remembers the last five
batches of each producer: a client has at most five in flight, so a retry is always among them.

Each producer takes a few packed bytes.
That is a sixth of the memory that objects would need, and a snapshot is a plain copy.

With the producers goes what a replica knows of their transactions (`PartitionTransactions`). In a snapshot it stands
behind them, in rows of producers with the id -2. So versions that know no transactions can read it: for them it is a
producer that never writes again.

A snapshot is a format byte and a row for each producer: int64 ID, int16 epoch, int64
timestamp, int8 number of batches, and for each of the last five batches the int32 first and last sequence number, int64
end offset and int32 term.
"""

import sys
from array import array
from bisect import bisect_left
from collections import deque
from collections.abc import Collection, Iterator
from itertools import islice
from typing import NamedTuple

from nebula.model import Buffer, DecodeError, NebulaError, Offset, Position
from nebula.native import remember
from nebula.native.boundary import NEVER, UnstableTransaction
from nebula.native.reference import (
    BATCH,
    BEGIN,
    COMMIT,
    IN_TRANSACTION,
    NO_SEQUENCE,
    OVERHEAD,
    PRODUCER,
    SEQUENCES,
    TRANSACTION_EVENT,
    Producers,
    note_batch,
    note_marker,
)
from nebula.old_formats.logs import current_producers
from nebula.records.batch import Header
from nebula.records.control import TransactionEnd

FORMAT = b"\x01"
"""First byte of a snapshot."""

MAX_BYTES = 8 << 20
"""Memory for the producers of one partition: enough for 30,000 that write all the time, or 43,000 that wrote once. A
snapshot of them has at most 4 MB, which are copied in two milliseconds. Above the limit the longest silent
producers are forgotten."""
EVICTION_BYTES = MAX_BYTES // 8
"""Bytes freed at once when the memory is full. Freeing less would cost a full scan for every new producer."""
TRANSACTIONS = -2
"""In a snapshot, the producer id of the rows that hold the transactions."""
ROW_BATCHES = 255
"""The maximum number of batches per row, since their count is one byte."""


class ProducerError(NebulaError):
    """The batch's sequence number or epoch does not fit. Nothing is appended."""

    code = "NEB-1010"


class SequenceGap(ProducerError):
    """A batch before this one is missing."""

    code = "NEB-1011"


class SequenceReused(SequenceGap):
    """A transactional batch has a sequence number that an earlier transaction has used.

    When librdkafka aborts, it drops the batches that wait for a retry, even if they were stored. It gives their numbers
    to the next transaction's records, in the same epoch. Acknowledging those as duplicates would lose them.
    """


class InvalidProducerEpoch(ProducerError):
    """The producer's epoch is outdated: a newer one has fenced it."""

    code = "NEB-1012"


class TransactionMismatch(ProducerError):
    """A producer has a transaction open, and sends a batch that does not belong to it."""

    code = "NEB-1013"


class CoordinatorFenced(NebulaError):
    """Another transaction coordinator has taken the place of the one that ends a transaction."""

    code = "NEB-1014"


class DuplicateBatch(NamedTuple):
    """The result for a retried batch: where its original is in the log."""

    base_offset: Offset
    end: Position
    """The end of the original. The retry is acknowledged once that is committed."""


class ActiveProducer(NamedTuple):
    """A producer as DescribeProducers lists it."""

    number: int
    epoch: int
    last_sequence: int
    last_timestamp: int


class ProducerState:
    """All producers of one partition, as of the end of its log."""

    def __init__(self) -> None:
        self.rows: Producers = {}
        """Shared with the C extension, which updates it on the fast path, so this dictionary must never be replaced."""
        self.size = 0
        """Roughly how many bytes of memory they take."""
        self.transactions = PartitionTransactions()

    def __len__(self) -> int:
        return len(self.rows)

    def __contains__(self, number: int) -> bool:
        return number in self.rows

    def check(self, header: Header) -> DuplicateBatch | None:
        """Decide what to do with a batch: None to append it, a `DuplicateBatch` if it is in the log already.

        An unknown producer may begin with any sequence number: it was forgotten, or its topic was deleted and made
        again. If it were refused with OUT_OF_ORDER_SEQUENCE_NUMBER or UNKNOWN_PRODUCER_ID, a producer of librdkafka
        would never publish again anywhere, and one of aiokafka not to this partition.

        :raises InvalidProducerEpoch: a newer epoch of the producer is known.
        :raises SequenceGap: a batch is missing before this one, or a new epoch does not begin at 0.
        :raises SequenceReused: the batch's sequence number belongs to a transaction that has ended.
        :raises TransactionMismatch: the producer has a transaction open, and the batch does not belong to it.
        """
        if header.producer_id < 0:
            return None
        known = self.rows.get(header.producer_id)
        first = header.base_sequence
        if known is None:
            return None
        epoch = PRODUCER.unpack_from(known)[1]
        if header.producer_epoch < epoch:
            raise InvalidProducerEpoch(
                f"producer {header.producer_id} with epoch {header.producer_epoch} was fenced by epoch {epoch}"
            )
        expected = (BATCH.unpack_from(known, len(known) - BATCH.size)[1] + 1) % SEQUENCES
        if header.producer_epoch > epoch:
            if first != 0:
                raise SequenceGap(
                    f"epoch {header.producer_epoch} of producer {header.producer_id} starts at sequence {first}"
                )
        elif first != expected:
            self._check_reuse(known, header)
            return self._find(known, header, expected)
        if header.producer_id in self.transactions.open and not header.is_transactional:
            raise TransactionMismatch(
                f"producer {header.producer_id} has an open transaction, but the batch is not transactional"
            )
        return None

    def check_first(self, header: Header) -> None:
        """A producer that gets a new epoch for each transaction (KIP-890) begins at 0, also where it is unknown.

        :raises SequenceGap: it does not, so the transaction would lack its first records.
        """
        if header.base_sequence and header.producer_id not in self.rows:
            raise SequenceGap(
                f"producer {header.producer_id} begins its transaction at sequence {header.base_sequence}"
            )

    def repeats(self, header: Header) -> bool:
        """Whether this batch is a retry of one that is already in the log."""
        try:
            return self.check(header) is not None
        except ProducerError:
            return False

    def batch_from(self, header: Header) -> DuplicateBatch | None:
        """The producer's recent batch that begins with the same sequence number, whatever its length."""
        known = self.rows.get(header.producer_id)
        if known is not None and PRODUCER.unpack_from(known)[1] == header.producer_epoch:
            for first, last, end, term in _batches(known):
                if first == header.base_sequence:
                    return DuplicateBatch(end - (last - first) % SEQUENCES - 1, Position(term, end))
        return None

    def expects(self, header: Header) -> bool:
        """Whether this batch is known to be its producer's next."""
        return 0 < header.base_sequence == self.next_sequence(header.producer_id, header.producer_epoch)

    def skips(self, header: Header) -> bool:
        """Whether earlier batches of this batch's producer and epoch are missing here,
        or the producer was forgotten."""
        if header.producer_id < 0 or not header.base_sequence:
            return False
        try:
            return self.check(header) is None and header.producer_id not in self.rows
        except SequenceReused:
            return False
        except ProducerError as error:
            return isinstance(error, SequenceGap)

    def in_transaction(self, number: int, epoch: int) -> bool:
        """Whether the producer has an open transaction here that began in this epoch."""
        known = self.rows.get(number)
        return number in self.transactions.open and known is not None and PRODUCER.unpack_from(known)[1] == epoch

    def next_sequence(self, number: int, epoch: int) -> int:
        """The next sequence number expected from a producer in this epoch."""
        known = self.rows.get(number)
        if known is None or PRODUCER.unpack_from(known)[1] < epoch:
            return 0
        return int(BATCH.unpack_from(known, len(known) - BATCH.size)[1] + 1) % SEQUENCES

    def _check_reuse(self, known: bytes, header: Header) -> None:
        """Check that a transactional batch begins after the batches of its producer's earlier transactions.

        Committed transactions count too. No client waits for a batch after its commit, and retention or compaction may
        have removed the marker that tells the outcome.

        :raises SequenceReused: it does not.
        """
        if not header.is_transactional:
            return
        began = self.transactions.open.get(header.producer_id, NEVER)
        for _first, last, end, _term in _batches(known):
            if end <= began and last != NO_SEQUENCE and (last - header.base_sequence) % SEQUENCES < SEQUENCES // 2:
                raise SequenceReused(
                    f"producer {header.producer_id} has used sequence {header.base_sequence} in an earlier transaction;"
                    " abort this transaction, and repeat it with a new epoch"
                )

    def _find(self, known: bytes, header: Header, expected: int) -> DuplicateBatch:
        """Find the batch that this one repeats. :raises SequenceGap: it repeats none of the last ones."""
        last = (header.base_sequence + header.last_offset_delta) % SEQUENCES
        for kept_first, kept_last, end, term in _batches(known):
            if (kept_first, kept_last) == (header.base_sequence, last):
                return DuplicateBatch(end - header.last_offset_delta - 1, Position(term, end))
        raise SequenceGap(
            f"producer {header.producer_id} sent sequence {header.base_sequence} where {expected} was expected"
        )

    def append(self, header: Header, end: Position, ended: TransactionEnd | None = None) -> None:
        """Record an appended batch that ends at `end`. `ended` is its content if it is a transaction marker."""
        number = header.producer_id
        if ended is not None:
            self.transactions.end(number, end.offset - 1, ended)
            self.grow(note_marker(self.rows, number, header.producer_epoch, header.max_timestamp, end.offset, end.term))
        if number < 0 or header.is_control:
            return
        if header.is_transactional:
            self.transactions.add(number, end.offset - header.width)
        self.grow(
            note_batch(
                self.rows,
                number,
                header.producer_epoch,
                header.base_sequence,
                header.last_offset_delta,
                header.max_timestamp,
                end.offset,
                end.term,
                header.is_transactional,
            )
        )

    def _flag(self, number: int, flag: int) -> None:
        """Mark in a producer's row whether it has a transaction open."""
        self.rows[number] = _with_transaction_flag(self.rows[number], flag)

    def check_end(self, header: Header, ended: TransactionEnd) -> None:
        """Check the end of a transaction before it is appended.

        :raises InvalidProducerEpoch: a newer epoch of the producer is known, or it can have no transaction.
        :raises CoordinatorFenced: a later coordinator has ended one.
        """
        if min(header.producer_id, header.producer_epoch) < 0:
            raise InvalidProducerEpoch(f"there is no producer {header.producer_id} with epoch {header.producer_epoch}")
        known, last = self.rows.get(header.producer_id), self.transactions.last_ends.get(header.producer_id)
        if known is not None and header.producer_epoch < PRODUCER.unpack_from(known)[1]:
            raise InvalidProducerEpoch(f"epoch {header.producer_epoch} of producer {header.producer_id} was fenced")
        if last is not None and ended.coordinator_epoch < last.coordinator_epoch:
            raise CoordinatorFenced(
                f"a coordinator of epoch {last.coordinator_epoch} has ended a transaction of producer"
                f" {header.producer_id}; this one has epoch {ended.coordinator_epoch}"
            )

    def append_all(self, batches: Buffer) -> None:
        """Remember all of these stamped batches."""
        self.rows_changed(*remember(batches, self.rows))

    def rows_changed(self, grown: int, events: bytes) -> None:
        """Account for batches that `remember` or the fast path has recorded in `rows`."""
        transactions = self.transactions
        for number, offset, coordinator_epoch, kind in TRANSACTION_EVENT.iter_unpack(events):
            if kind == BEGIN:
                transactions.add(number, offset)
            else:
                transactions.end(number, offset, TransactionEnd(kind == COMMIT, coordinator_epoch))
        self.grow(grown)  # last, because producers with an open transaction are not evicted

    def grow(self, by: int) -> None:
        """Account for `rows` growing by `by` bytes, and evict the longest-idle producers if it is now too large."""
        self.size += by
        if self.size > MAX_BYTES:
            self.forget(max_bytes=MAX_BYTES - EVICTION_BYTES)

    def forget(self, before: Offset = 0, max_bytes: int = MAX_BYTES) -> None:
        """Forget the producers whose last batch ends at `before` or earlier,
        and the longest silent ones until `max_bytes` bytes remain.

        Those with an open transaction stay.
        """
        gone, open_ones = [], self.transactions.open
        for number, row in self.rows.items():
            if self.size <= max_bytes and BATCH.unpack_from(row, len(row) - BATCH.size)[2] > before:
                break
            if number not in open_ones:
                self.size -= len(row) + OVERHEAD
                gone.append(number)
        for number in gone:
            del self.rows[number]
            self.transactions.forget(number)

    def keep(self, known: Collection[int]) -> None:
        """Forget all producers except these and those with an open transaction."""
        for number in self.rows.keys() - known - self.transactions.open.keys():
            del self.rows[number]
            self.transactions.forget(number)
        self.size = sum(len(row) + OVERHEAD for row in self.rows.values())

    def rewind(self, end: Offset, commit: Offset) -> bool:
        """Drop the batches after `end`, to get the state for a log that begins there. Return False, and change nothing,
        if the log's batches are needed for that.

        A producer may lack batches that five later ones have displaced. Replaying the log displaces them anyway. But a
        truncation could remove all that are remembered, so each producer needs one that is committed.
        """
        if self.transactions or any(next(_batches(row))[2] > commit for row in self.rows.values()):
            return False
        rows = list(self.rows.values())
        self.rows.clear()
        kept = [(row, [batch for batch in _batches(row) if batch[2] <= end]) for row in rows]
        for row, batches in sorted((each for each in kept if each[1]), key=lambda each: each[1][-1][2]):
            number, epoch, time_ms, _count = PRODUCER.unpack_from(row)
            packed = row[PRODUCER.size : PRODUCER.size + len(batches) * BATCH.size]
            self.rows[number] = PRODUCER.pack(number, epoch, time_ms, len(batches)) + packed
        self.size = sum(len(row) + OVERHEAD for row in self.rows.values())
        return True

    def numbers(self) -> frozenset[int]:
        """The ids of all remembered producers."""
        return frozenset(self.rows)

    def active(self) -> Iterator[ActiveProducer]:
        """All remembered producers, the longest silent first."""
        for row in self.rows.values():
            number, epoch, time_ms, _count = PRODUCER.unpack_from(row)
            yield ActiveProducer(number, epoch, BATCH.unpack_from(row, len(row) - BATCH.size)[1], time_ms)

    def base_offsets(self) -> frozenset[Offset]:
        """The base offsets of all remembered batches. Compaction must keep the headers of these."""
        return frozenset(
            end - (last - first) % SEQUENCES - 1 for row in self.rows.values() for first, last, end, _ in _batches(row)
        )

    def encode(self) -> bytes:
        """The state as a snapshot."""
        if not self.transactions:
            return b"".join((FORMAT, *self.rows.values()))
        rows = {
            **self.rows,
            **{number: _with_transaction_flag(self.rows[number], 0) for number in self.transactions.open},
        }
        return b"".join((FORMAT, *rows.values(), *_transaction_rows(self.transactions.encode())))

    @classmethod
    def decode(cls, data: bytes) -> ProducerState:
        """The state in a snapshot. Empty bytes stand for no producers.
        The caller has checked the checksum of the snapshot's file.

        :raises DecodeError: it has another format.
        """
        state, transactions = cls(), b""
        data = current_producers(data)
        if data[:1] != FORMAT and data:
            raise DecodeError(f"producer state has format {data[0]}, but this release supports only format {FORMAT[0]}")
        at = 1
        while at < len(data):
            number, _epoch, _time, count = PRODUCER.unpack_from(data, at)
            end = at + PRODUCER.size + count * BATCH.size
            if number == TRANSACTIONS:
                transactions += data[at + PRODUCER.size : end - BATCH.size]
            else:
                state.rows[number] = data[at:end]
            at = end
        state.size = len(data) + len(state.rows) * OVERHEAD
        if transactions:
            state.transactions = PartitionTransactions.decode(transactions)
            for number in state.transactions.open:
                state._flag(number, IN_TRANSACTION)
        return state


def _with_transaction_flag(row: bytes, flag: int) -> bytes:
    """A producer's row with IN_TRANSACTION, or without."""
    at = PRODUCER.size - 1
    return row[:at] + bytes((row[at] & ~IN_TRANSACTION | flag,)) + row[at + 1 :]


def _transaction_rows(data: bytes) -> Iterator[bytes]:
    """Rows of batches that hold `data`, as snapshots have them.
    The last batch of each is empty: it says that the producer is silent."""
    width = (ROW_BATCHES - 1) * BATCH.size
    for at in range(0, len(data), width):
        part = data[at : at + width]
        count = -(-len(part) // BATCH.size)
        yield PRODUCER.pack(TRANSACTIONS, 0, 0, count + 1) + part.ljust((count + 1) * BATCH.size, b"\0")


def _batches(row: bytes) -> Iterator[tuple[int, int, int, int]]:
    return BATCH.iter_unpack(memoryview(row)[PRODUCER.size :])


# The transactions of one partition, according to its log: which are open since which offset, and which were aborted.
#
# Every replica follows its own log, so a new leader knows what the old one knew. Records of an open transaction, and
# all behind them, are not for consumers that want committed records only (`isolation.level=read_committed`). Those of
# an aborted one are sent to them, together with the list of aborted transactions, and their clients leave them out.

ENDED_BYTES = 200
"""Memory for one producer's last end, roughly."""


class AbortedTransaction(NamedTuple):
    """An aborted transaction in one partition."""

    producer_id: int
    first: Offset
    """The offset of the transaction's first record."""
    end: Offset
    """The offset of its abort marker."""


class AbortedTransactions:
    """The aborted transactions of a partition, in the order of their ends. Each takes 32 bytes.

    Each has an abort marker in the log. A consumer that is given one skips its producer's records up to that marker.
    """

    def __init__(self) -> None:
        self._producers, self._firsts, self._ends = (array("q") for _ in range(3))
        self._unstable = array("q")
        """For each marker, the first offset of the oldest transaction still open after it.
        No later row begins before that."""

    def __len__(self) -> int:
        return len(self._ends)

    def __iter__(self) -> Iterator[AbortedTransaction]:
        return map(AbortedTransaction, self._producers, self._firsts, self._ends, strict=True)

    def add(self, producer_id: int, first: Offset, end: Offset, unstable: Offset) -> None:
        """A transaction is aborted at the offset `end`; the oldest that is still open began at `unstable`."""
        for column, value in zip(self._columns(), (producer_id, first, end, unstable), strict=True):
            column.append(value)

    @property
    def end(self) -> Offset:
        """The offset after the last abort marker; 0 if there is none."""
        return self._ends[-1] + 1 if self._ends else 0

    def between(self, low: Offset, high: Offset) -> list[AbortedTransaction]:
        """The transactions that overlap the offsets from `low` to before `high`, sorted by first offset."""
        found = []
        for number in range(bisect_left(self._ends, low), len(self._ends)):
            if self._firsts[number] < high:
                found.append(AbortedTransaction(self._producers[number], self._firsts[number], self._ends[number]))
            if self._unstable[number] >= high:
                break
        return sorted(found, key=lambda each: each.first)

    def forget(self, before: Offset) -> None:
        """Forget the transactions that ended before this offset, since none of their records are left."""
        count = bisect_left(self._ends, before)
        if count:
            for column in self._columns():
                del column[:count]

    def _columns(self) -> tuple[array[int], ...]:
        return self._producers, self._firsts, self._ends, self._unstable


class LastEnd(NamedTuple):
    """A producer's last transaction marker in a partition."""

    coordinator_epoch: int
    offset: Offset


class PartitionTransactions:
    """All transactions of one partition, as of the end of its log."""

    def __init__(self) -> None:
        self.open: dict[int, Offset] = {}
        """Producer id → offset of its transaction's first record, the oldest first."""
        self.aborted = AbortedTransactions()
        self.last_ends: dict[int, LastEnd] = {}
        """The end of each producer's last transaction, by producer ID."""
        self._ended: deque[tuple[Offset, Offset]] = deque()
        """(offset of the end, first offset) of transactions whose ends may not be committed yet."""

    def __bool__(self) -> bool:
        return bool(self.open or self.last_ends or self._ended or self.aborted)

    @property
    def size(self) -> int:
        """Roughly how many bytes it takes."""
        return 32 * len(self.aborted) + ENDED_BYTES * len(self.last_ends)

    def add(self, producer_id: int, offset: Offset) -> None:
        """Record a producer's transactional batch at `offset`,
        which opens its transaction unless that is already open."""
        self.open.setdefault(producer_id, offset)

    def end(self, producer_id: int, offset: Offset, end: TransactionEnd) -> None:
        """Record a producer's transaction marker at `offset`.
        There is no open transaction if it wrote nothing to this partition."""
        self.last_ends[producer_id] = LastEnd(end.coordinator_epoch, offset)
        first = self.open.pop(producer_id, None)
        if first is None:
            return
        self._ended.append((offset, first))
        if not end.committed:
            self.aborted.add(producer_id, first, offset, next(iter(self.open.values()), offset + 1))

    def first_unstable(self, high: Offset) -> Offset:
        """The first offset that belongs to a transaction without a committed end;
        `high`, up to which all is committed, if none does."""
        self.commit(high)
        return self.first_undecided(high)

    def first_undecided(self, limit: Offset) -> Offset:
        """Return the first offset of a transaction whose end is not known to be committed,
        or `limit` if that is lower."""
        first = next(iter(self.open.values()), limit)
        return min(limit, first, *[began for _, began in self._ended])

    def unstable(self, high: Offset, log_start: Offset) -> list[UnstableTransaction]:
        """The transactions without a marker before `high`. None of them counts as beginning before `log_start`."""
        self.commit(high)
        found = [UnstableTransaction(number, max(first, log_start), NEVER) for number, first in self.open.items()]
        return found + [UnstableTransaction(-1, max(first, log_start), marker) for marker, first in self._ended]

    def commit(self, high: Offset) -> None:
        """The log is committed up to `high`: ends before it are certain."""
        ended = self._ended
        while ended and ended[0][0] < high:
            ended.popleft()

    def forget(self, producer_id: int) -> None:
        """Drop the state of an expired producer."""
        self.last_ends.pop(producer_id, None)

    # ── saving ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def encode(self) -> bytes:
        """All as int64 numbers: four tables, each behind its number of rows."""
        numbers = array("q", [len(self.open)])
        for row in self.open.items():
            numbers.extend(row)
        numbers.append(len(self._ended))
        for row in self._ended:
            numbers.extend(row)
        numbers.append(len(self.last_ends))
        for producer_id, last in self.last_ends.items():
            numbers.extend((producer_id, *last))
        numbers.append(len(self.aborted))
        for column in self.aborted._columns():
            numbers.extend(column)
        return _big_endian(numbers).tobytes()

    @classmethod
    def decode(cls, data: bytes) -> PartitionTransactions:
        """Decode the output of `encode`, ignoring trailing bytes."""
        numbers, found = array("q"), cls()
        numbers.frombytes(data[: len(data) // 8 * 8])
        rows = iter(_big_endian(numbers))
        found.open = {next(rows): next(rows) for _ in range(next(rows))}
        found._ended = deque((next(rows), next(rows)) for _ in range(next(rows)))
        found.last_ends = {next(rows): LastEnd(next(rows), next(rows)) for _ in range(next(rows))}
        count = next(rows)
        for column in found.aborted._columns():
            column.extend(islice(rows, count))
        return found


def _big_endian(numbers: array[int]) -> array[int]:
    """Convert the numbers between native and big-endian byte order."""
    if sys.byteorder == "little":
        numbers.byteswap()
    return numbers
