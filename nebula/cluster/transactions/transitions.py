"""Transitions: how each request changes a transactional ID's row. The errors for invalid requests are those of Kafka
4.3.

Each function returns the new row. If nothing is to be written, that is the row that it was given. Where a row may get
another producer id, the caller passes one as `fresh_id` once it is asked for it by `ProducerIdNeeded`.
"""

from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, replace
from enum import IntEnum
from typing import NamedTuple

from nebula.model import NebulaError
from nebula.wire import errors

NO_ID = -1
"""Stands for a producer id, or an epoch, where there is none."""
LAST_EPOCH = 32_766
"""The highest epoch that a client gets. One more is for the marker that ends its transaction."""
TransactionPartition = tuple[str, int]
"""Topic and partition."""


class TransactionRefused(NebulaError):
    """A request about a transactional id that is refused; `kafka_code` says why."""

    code = "NEB-1015"

    def __init__(self, kafka_code: int, text: str = "") -> None:
        super().__init__(text or f"rejected with Kafka error code {kafka_code}")
        self.kafka_code = kafka_code


class ProducerIdNeeded(Exception):
    """The transition needs a fresh producer ID. The caller allocates one and retries."""


class TransactionStatus(IntEnum):
    """The state of a transactional ID. The numbers are those in Kafka's log."""

    EMPTY = 0
    ONGOING = 1
    PREPARE_COMMIT = 2
    PREPARE_ABORT = 3
    COMPLETE_COMMIT = 4
    COMPLETE_ABORT = 5
    DEAD = 6
    PREPARE_EPOCH_FENCE = 7

    @property
    def ending(self) -> bool:
        """Whether the outcome is decided, but some partition has no marker yet."""
        return self in (TransactionStatus.PREPARE_COMMIT, TransactionStatus.PREPARE_ABORT)

    @property
    def committed(self) -> bool:
        return self in (TransactionStatus.PREPARE_COMMIT, TransactionStatus.COMPLETE_COMMIT)

    @property
    def label(self) -> str:
        """The state's name in Kafka's tools, such as "PrepareCommit"."""
        return self.name.title().replace("_", "")


class ProducerEpoch(NamedTuple):
    """The producer ID and epoch that a request claims."""

    producer_id: int
    epoch: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Transaction:
    """The coordinator's state for one transactional ID. Immutable: a change creates a new value."""

    producer_id: int
    epoch: int
    timeout_ms: int
    """How long a transaction may be open."""
    status: TransactionStatus = TransactionStatus.EMPTY
    partitions: frozenset[TransactionPartition] = frozenset()
    """The partitions that are part of the open transaction, and still need their markers."""
    started_ms: int = -1
    """Wall clock: when the latest transaction began."""
    changed_ms: int = -1
    """Wall clock: when this row was written."""
    previous_id: int = NO_ID
    """The previous producer ID, for a client that missed the response with the new one and retries."""
    next_id: int = NO_ID
    """The producer id that replaces this one when the transaction is complete."""
    last_epoch: int = NO_ID
    """The epoch before this one, if the same producer had it. Only with that epoch can a producer obtain this one."""

    @property
    def producer(self) -> ProducerEpoch:
        """The producer that may write now or, while the transaction is ending, afterwards."""
        return ProducerEpoch(self.producer_id, self.epoch) if self.next_id == NO_ID else ProducerEpoch(self.next_id, 0)

    @property
    def spent(self) -> bool:
        """Whether this producer ID's epochs are exhausted."""
        return self.epoch >= LAST_EPOCH

    def expired(self, before_ms: int) -> bool:
        """Whether the ID is unused since `before_ms` (wall clock). An open transaction never expires."""
        return self.status is not TransactionStatus.ONGOING and not self.status.ending and self.changed_ms <= before_ms


EMPTY, ONGOING = TransactionStatus.EMPTY, TransactionStatus.ONGOING


def begin(
    row: Transaction | None, producer: ProducerEpoch | None, timeout_ms: int, now_ms: int, fresh_id: int = NO_ID
) -> Transaction:
    """Handle InitProducerId: a producer takes the ID over, and its previous owner is fenced.

    An open transaction is aborted first: the row returned is that of its end, and the client has to ask again.

    :param producer: the producer's previous ID and epoch, if it continues after an error (KIP-360).
        It is not fenced by its own earlier attempts.
    :raises TransactionRefused: the producer was fenced, or the last transaction is still being ended.
    """
    if row is None:
        return Transaction(producer_id=_require_id(fresh_id), epoch=0, timeout_ms=timeout_ms, changed_ms=now_ms)
    if producer is not None and not _may_continue(row, producer):
        raise TransactionRefused(errors.PRODUCER_FENCED, f"epoch {producer.epoch} of the producer was fenced")
    if row.status.ending:
        raise _still_completing()
    if row.status is ONGOING:
        fenced = fence(row, now_ms)
        return fenced if producer is not None else replace(fenced, last_epoch=NO_ID)  # transaction rule 1
    row = replace(row, status=EMPTY, timeout_ms=timeout_ms, started_ms=-1, changed_ms=now_ms, partitions=frozenset())
    if producer is not None and producer != row.producer and row.epoch <= LAST_EPOCH:
        return row  # it missed the response with its new epoch
    last = producer.epoch if producer is not None else NO_ID
    if row.spent:
        return replace(row, producer_id=_require_id(fresh_id), epoch=0, previous_id=row.producer_id, last_epoch=last)
    return replace(row, epoch=row.epoch + 1, last_epoch=last)


def _require_id(fresh_id: int) -> int:
    if fresh_id == NO_ID:
        raise ProducerIdNeeded
    return fresh_id


def _may_continue(row: Transaction, producer: ProducerEpoch) -> bool:
    if producer.producer_id == row.producer_id:
        return producer.epoch in (row.epoch, row.last_epoch)
    return producer.producer_id == row.previous_id and row.epoch == 0 and producer.epoch == row.last_epoch


def _still_completing() -> TransactionRefused:
    return TransactionRefused(errors.CONCURRENT_TRANSACTIONS, "the previous transaction is still completing; try again")


def _check(row: Transaction | None, producer: ProducerEpoch) -> Transaction:
    """Return the row. :raises TransactionRefused: it belongs to another producer or epoch."""
    if row is None or row.producer_id != producer.producer_id:
        raise TransactionRefused(
            errors.INVALID_PRODUCER_ID_MAPPING,
            f"the transactional id does not belong to producer {producer.producer_id}",
        )
    if row.epoch != producer.epoch or producer.epoch > LAST_EPOCH:
        raise TransactionRefused(errors.PRODUCER_FENCED, f"epoch {producer.epoch} of the producer was fenced")
    return row


def add(
    row: Transaction | None, producer: ProducerEpoch, partitions: Iterable[TransactionPartition], now_ms: int
) -> Transaction:
    """Add partitions to the producer's transaction, as AddPartitionsToTxn does. The first addition begins it.

    :raises TransactionRefused: the producer is fenced or unknown, or its last transaction is still being ended.
    """
    if row is not None and row.status.ending and producer == row.producer:
        raise _still_completing()
    row, wanted = _check(row, producer), frozenset(partitions)
    if row.status is ONGOING:
        if wanted <= row.partitions:
            return row
        return replace(row, partitions=row.partitions | wanted, changed_ms=now_ms)
    return replace(row, status=ONGOING, partitions=wanted, started_ms=now_ms, changed_ms=now_ms)


def verify(row: Transaction | None, producer: ProducerEpoch, partitions: Iterable[TransactionPartition]) -> None:
    """Check that a transaction is open and has these partitions, before one of them takes its first batch.

    :raises TransactionRefused: the check fails, because the batch is late or its client forgot to add the partition.
    """
    if row is not None and row.status.ending and producer == row.producer:
        raise _still_completing()
    row = _check(row, producer)
    if row.status is not ONGOING or not row.partitions.issuperset(partitions):
        raise TransactionRefused(errors.TRANSACTION_ABORTABLE, "the partition was not added to the transaction")


def end(
    row: Transaction | None,
    producer: ProducerEpoch,
    commit: bool,
    now_ms: int,
    fresh_id: int = NO_ID,
    *,
    next_epoch: bool,
) -> Transaction:
    """Handle EndTxn. For a retry of a request that has already taken effect, return the row unchanged.

    :param next_epoch: the client uses the KIP-890 protocol, and continues with the epoch from the response.
    :raises TransactionRefused: the producer is fenced or unknown, or its transaction is not open, had the other
        outcome, or is still being ended.
    """
    if row is not None and next_epoch and _ended_before(row, producer):
        _check_same_end(row, commit)
        if row.epoch > LAST_EPOCH:  # `fence` took the last epoch for its markers (rule 3)
            return replace(row, producer_id=_require_id(fresh_id), epoch=0, previous_id=row.producer_id)
        return row
    known = _check(row, producer)
    if known.status is ONGOING:
        return _decide(known, commit, fresh_id, now_ms, next_epoch)
    if not next_epoch:
        _check_same_end(known, commit)
        return known
    if known.status.ending:
        raise _still_completing()  # the request ends the next transaction, which cannot have begun yet
    if commit:
        raise TransactionRefused(errors.INVALID_TXN_STATE, "there is no transaction to commit")
    return complete(_decide(replace(known, started_ms=now_ms), commit, fresh_id, now_ms, next_epoch), now_ms)


def _ended_before(row: Transaction, producer: ProducerEpoch) -> bool:
    """Whether the request retries the end of a transaction that has already advanced the producer's epoch."""
    if row.status in (EMPTY, ONGOING) or producer.epoch != row.last_epoch:  # transaction rule 1
        return False
    if row.producer_id == producer.producer_id:
        return row.epoch == producer.epoch + 1
    return row.previous_id == producer.producer_id and row.epoch == 0 and producer.epoch == LAST_EPOCH


def _check_same_end(row: Transaction, commit: bool) -> None:
    if row.status is EMPTY or row.status.committed != commit:
        was = row.status.label
        raise TransactionRefused(
            errors.INVALID_TXN_STATE,
            f"the transaction is in state {was}, and cannot be {'committed' if commit else 'aborted'}",
        )
    if row.status.ending:
        raise _still_completing()


def _decide(row: Transaction, commit: bool, fresh_id: int, now_ms: int, next_epoch: bool) -> Transaction:
    status = TransactionStatus.PREPARE_COMMIT if commit else TransactionStatus.PREPARE_ABORT
    row = replace(row, status=status, changed_ms=now_ms)
    if not next_epoch:
        return row
    next_id = _require_id(fresh_id) if row.spent else NO_ID
    return replace(row, epoch=row.epoch + 1, last_epoch=row.epoch, next_id=next_id)


def fence(row: Transaction, now_ms: int) -> Transaction:
    """Abort an open transaction under a higher epoch than its producer's.
    The producer may continue once it has learned that epoch."""
    return replace(
        row, status=TransactionStatus.PREPARE_ABORT, epoch=row.epoch + 1, last_epoch=row.epoch, changed_ms=now_ms
    )


def complete(row: Transaction, now_ms: int) -> Transaction:
    """Complete a transaction whose partitions all have their markers."""
    status = TransactionStatus.COMPLETE_COMMIT if row.status.committed else TransactionStatus.COMPLETE_ABORT
    row = replace(row, status=status, partitions=frozenset(), changed_ms=now_ms)
    if row.next_id == NO_ID:
        return row
    return replace(row, producer_id=row.next_id, epoch=0, previous_id=row.producer_id, next_id=NO_ID)


def by_topic(partitions: Iterable[TransactionPartition]) -> dict[str, list[int]]:
    """The sorted partition numbers of each topic, in the order of the topics' names."""
    numbers = defaultdict[str, list[int]](list)
    for topic, number in partitions:
        numbers[topic].append(number)
    return {topic: sorted(numbers[topic]) for topic in sorted(numbers)}


def sort_partitions(partitions: Iterable[TransactionPartition]) -> list[TransactionPartition]:
    """Like `sorted`, which takes several times as long for thousands of pairs."""
    return [(topic, number) for topic, numbers in by_topic(partitions).items() for number in numbers]
