"""TransactionShard: the transactional IDs in one partition of ``__transaction_state``,
and how their changes are logged."""

from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import replace
from typing import NamedTuple

from twisted.internet.defer import Deferred, TimeoutError, fail, succeed

from nebula.broker.coordinators.shard import KeyedRow, Shard
from nebula.broker.process.clock import DatedClock, with_timeout
from nebula.broker.replicas.replica import Replica
from nebula.cluster.transactions import (
    ProducerEpoch,
    Transaction,
    TransactionPartition,
    TransactionRefused,
    TransactionStatus,
    transitions,
)
from nebula.cluster.transactions import records as formats
from nebula.cluster.transactions.delegation import Delegation, is_worthwhile
from nebula.cluster.transactions.reservations import MAX_TRANSACTION_PARTITIONS, Partitions, reserve
from nebula.model import NodeName
from nebula.wire import errors

ID_BYTES, PARTITION_BYTES = 900, 150
"""The memory of an ID without its name, and that of each partition of its transaction."""
MAX_SHARD_BYTES = 256 << 20
"""The maximum memory for one shard's transactional IDs, about 250,000.
New ones are then rejected; unused ones expire after a week."""
COMPLETE_RECORD_DELAY_S = 0.01
"""Seconds for which the record of a complete transaction waits for another one, with which it shares a commit."""
MAX_SETTLE_WAIT_S = 0.5
"""Seconds that a new transaction waits for the previous one to complete, before its client gets a retriable error."""
RESERVATION_S = 60.0
"""Seconds after which an ID's reserved partitions are forgotten, so that those that it no longer uses drop out."""
Transition = Callable[[Transaction | None], Transaction]


class Reservation(NamedTuple):
    """The partitions in an ID's latest record of an open transaction, and when they are forgotten."""

    partitions: Partitions
    until: float
    next_producer: ProducerEpoch | None = None
    """The producer and epoch that the ID's latest EndTxn of KIP-890 has returned."""
    used: int = 0
    """The number of partitions in the transaction that it ended."""


class TransactionShard(Shard):
    """The transactional ids of one partition of ``__transaction_state``.

    A row changes once its record is committed; until then, other changes of it are refused. Only `complete` does not
    wait, and neither does the addition of reserved partitions (`nebula.cluster.transactions.reservations`).
    """

    def __init__(self, index: int, replica: Replica, clock: DatedClock, size: Callable[[str], int]) -> None:
        """`size` returns the number of a topic's partitions that may be reserved."""
        super().__init__(index, replica, clock.wall_ms)
        self._clock = clock
        self._topic_size = size
        self._reservations: dict[str, Reservation] = {}
        self.delegations: dict[str, Delegation] = {}
        self._unwritten: list[KeyedRow] = []
        """Records of complete transactions. They are written before the next record."""
        self.rows: dict[str, Transaction] = {}
        self.ongoing: dict[str, float] = {}
        """The IDs with an open transaction, and when each times out. While this node coordinates, the wall clock is not
        used, since it may be set.
        """
        self.ending: set[str] = set()
        """The IDs whose transactions still need markers."""
        self._changing: set[str] = set()
        self._waiting: dict[str, list[Deferred[None]]] = {}
        """Callers waiting for each ID to settle."""
        self.nbytes = 0
        """Approximate memory use of the rows, in bytes."""

    def load_record(self, key: bytes, value: bytes) -> None:
        self._set_row(formats.read_key(key), formats.read_value(value))

    def load_open_record(self, producer_id: int, key: bytes, value: bytes | None) -> None:
        """Do nothing: this topic has no transactional writes."""

    def abandon(self) -> None:
        self.ending.clear()
        for name in list(self._waiting):
            self._notify_settled(name)

    def _set_row(self, name: str, row: Transaction | None) -> None:
        before = self.rows.pop(name, None)
        self.nbytes -= _size(name, before)
        self.ending.discard(name)
        until = self.ongoing.pop(name, None)
        if row is None or row.status is not TransactionStatus.ONGOING:
            self.delegations.pop(name, None)
        if row is not None:
            self.rows[name] = row
            self.nbytes += _size(name, row)
            if row.status is TransactionStatus.ONGOING:
                self.ongoing[name] = (
                    until if until is not None else self._clock.seconds() + self._remaining_ms(row) / 1000
                )
            elif row.status.ending:
                self.ending.add(name)

    def _remaining_ms(self, row: Transaction) -> int:
        """The time left until a transaction times out, whether this coordinator loaded it or saw it begin."""
        return row.timeout_ms - min(max(self.wall_ms() - row.started_ms, 0), row.timeout_ms)

    def change(self, name: str, transition: Transition) -> Deferred[Transaction]:
        """Apply a transition to one ID. Fires with its new row once that is committed.

        :raises ProducerIdNeeded: the transition has raised it, and nothing was changed.
        :raises TransactionRefused: (as failure) the transition refuses, another change is in progress, or the write
            has failed.
        """
        before = self.rows.get(name)
        if name in self._changing:
            return fail(
                TransactionRefused(
                    errors.CONCURRENT_TRANSACTIONS, "another request for this transactional id is in progress"
                )
            )
        if before is None and self.nbytes > MAX_SHARD_BYTES:
            return fail(TransactionRefused(errors.POLICY_VIOLATION, "there are too many transactional ids"))
        try:
            row = transition(before)
        except TransactionRefused as refused:
            return fail(refused)
        if row is before:
            return succeed(row)
        if len(row.partitions) > MAX_TRANSACTION_PARTITIONS:
            text = f"a transaction can include at most {MAX_TRANSACTION_PARTITIONS} partitions"
            return fail(TransactionRefused(errors.POLICY_VIOLATION, text))
        if row.status is TransactionStatus.ONGOING:
            return self._add(name, before, row)
        return self._store(name, row, row).addCallback(lambda _none: row)

    def _add(self, name: str, before: Transaction | None, row: Transaction) -> Deferred[Transaction]:
        """Change to a row with more partitions.
        That needs no record if the open transaction's latest one names them."""
        had = before.partitions if before is not None and before.status is TransactionStatus.ONGOING else frozenset()
        earlier = self._reservations.get(name) or Reservation(frozenset(), self._clock.seconds() + RESERVATION_S)
        if had and row.partitions <= earlier.partitions:
            self._set_row(name, row)
            return succeed(row)
        # Only a producer that adds partitions in several steps gains from a reservation.
        stepwise = bool(had) or name in self._reservations
        reserved = reserve(row.partitions, had, earlier.partitions, self._topic_size)

        def stored(_none: None) -> Transaction:
            if stepwise:
                self._reservations[name] = earlier._replace(partitions=reserved)
            return row

        return self._store(name, row, replace(row, partitions=reserved)).addCallback(stored)

    def delegate(self, name: str, producer: ProducerEpoch, node: NodeName) -> Partitions:
        """The partitions of a permit for `node`; none if it gets no permit
        (`nebula.cluster.transactions.delegation`)."""
        row, reservation = self.rows.get(name), self._reservations.get(name)
        if row is None or reservation is None or name in self._changing or name not in self.ongoing:
            return frozenset()
        if not (row.producer == producer == reservation.next_producer):
            return frozenset()
        if name not in self.delegations:
            if not is_worthwhile(reservation.used, len(reservation.partitions)):
                return frozenset()
            self.delegations[name] = Delegation(producer, set(reservation.partitions - row.partitions))
            self._set_row(name, replace(row, partitions=row.partitions | reservation.partitions))
        return self.rows[name].partitions if self.delegations[name].grant(node) else frozenset()

    def keep_delegated(self, name: str, partitions: Iterable[TransactionPartition]) -> None:
        """Record that a request relies on these partitions being in the transaction."""
        if name in self.delegations:
            self.delegations[name].keep(partitions)

    def remove_unused(self, name: str, delegation: Delegation, unused: set[TransactionPartition]) -> None:
        """Remove delegated partitions from their transaction, if that is still open."""
        if self.delegations.get(name) is delegation and name not in self._changing:
            self._set_row(name, replace(self.rows[name], partitions=self.rows[name].partitions - unused))

    def note_end(self, name: str, next_producer: ProducerEpoch | None, used: int) -> None:
        """Record the end of a transaction with `used` partitions.
        With KIP-890's protocol, its producer continues as `next_producer`."""
        if name in self._reservations:
            self._reservations[name] = self._reservations[name]._replace(next_producer=next_producer, used=used)

    def ends_in_next_epoch(self, name: str, producer: ProducerEpoch) -> bool:
        """Whether the markers of this producer's transaction will have a higher epoch,
        whichever coordinator sends them."""
        return name in self._reservations and self._reservations[name].next_producer == producer

    def expire_reservations(self, now: float) -> None:
        """Forget old reservations. An open transaction then logs its next addition."""
        self._reservations = {name: each for name, each in self._reservations.items() if each.until > now}

    def complete(self, name: str) -> None:
        """Complete a transaction whose partitions all have their markers.

        This takes effect immediately. If its record is lost, so are all later ones for the ID, and the next coordinator
        merely resends the markers.
        """
        row = transitions.complete(self.rows[name], self.wall_ms())
        if not self._unwritten:
            self._clock.callLater(COMPLETE_RECORD_DELAY_S, self._write_complete, self._unwritten)
        self._unwritten.append(_record(name, row))
        self._set_row(name, row)
        self._notify_settled(name)

    def _write_complete(self, records: list[KeyedRow]) -> None:
        if records is self._unwritten:
            self._unwritten = []
            self.write(records, lambda _code: None)

    async def settle(self, name: str) -> None:
        """Wait, at most `MAX_SETTLE_WAIT_S`, until the ID has no change in progress and its last transaction has
        all its markers."""
        if name in self._changing or name in self.ending:
            done: Deferred[None] = Deferred()
            self._waiting.setdefault(name, []).append(done)
            with suppress(TimeoutError):
                await with_timeout(self._clock, MAX_SETTLE_WAIT_S, done)

    def _notify_settled(self, name: str) -> None:
        for done in self._waiting.pop(name, ()):
            if not done.called:
                done.callback(None)

    def _store(self, name: str, row: Transaction | None, logged: Transaction | None) -> Deferred[None]:
        """Write `logged`, and make `row` the ID's row once that is committed."""
        done: Deferred[None] = Deferred()
        self._changing.add(name)

        def stored(code: int) -> None:
            self._changing.discard(name)
            if code:
                done.errback(TransactionRefused(code))
            else:
                self._set_row(name, row)
                done.callback(None)
            if name in self._waiting and name not in self.ending and name not in self._changing:
                self._notify_settled(name)

        records, self._unwritten = self._unwritten, []
        self.write([*records, _record(name, logged)], stored)
        return done

    def forget(self, names: Iterable[str], before_ms: int) -> None:
        """Delete those of these IDs that are unused since `before_ms` (wall clock).
        Any that cannot be deleted now wait for the next sweep."""
        for name in names:
            row = self.rows.get(name)
            if row is not None and row.expired(before_ms) and name not in self._changing:
                self._store(name, None, None).addErrback(lambda failure: failure.trap(TransactionRefused) and None)


def _record(name: str, row: Transaction | None) -> KeyedRow:
    return formats.transaction_key(name), None if row is None else formats.transaction_value(row)


def _size(name: str, row: Transaction | None) -> int:
    return 0 if row is None else ID_BYTES + len(name) + PARTITION_BYTES * len(row.partitions)
