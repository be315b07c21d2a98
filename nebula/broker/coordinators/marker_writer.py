"""MarkerWriter: ends transactions in the partitions that this node leads, as their coordinators say."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import Protocol

from twisted.internet.defer import Deferred

from nebula.broker.process.clock import Clock
from nebula.broker.replicas.replicas import Replicas
from nebula.cluster.producers import CoordinatorFenced, InvalidProducerEpoch
from nebula.model import NebulaError, TopicPartition
from nebula.records.control import TransactionEnd, end_batch
from nebula.wire import errors

MarkerRow = tuple[str, int, int, int, bool, int]
"""Topic, partition, producer id, epoch, whether the transaction counts, and the coordinator's epoch."""
MARKER_FORM = (str, int, int, int, bool, int)
ANSWER_S = 1.0
"""A partition that has not committed its marker by then does not hold up the answers for the others. Its coordinator asks again."""
CODES: dict[type[Exception], int] = {
    InvalidProducerEpoch: errors.INVALID_PRODUCER_EPOCH,
    CoordinatorFenced: errors.TRANSACTION_COORDINATOR_FENCED,
}


class TransactionalOffsets(Protocol):
    """What holds the offsets that wait for their transactions."""

    def takes_markers(self, place: TopicPartition) -> bool:
        """Does it know all that the partition holds, so that a marker may follow?"""

    def transaction_ended(self, place: TopicPartition, producer_id: int, committed: bool) -> None:
        """A marker is committed there."""


class MarkerWriter:
    """Who asks again for a marker that is not committed yet waits for the same one."""

    def __init__(
        self, replicas: Replicas, offsets: TransactionalOffsets, clock: Clock, wall_ms: Callable[[], int]
    ) -> None:
        self._replicas = replicas
        self._offsets = offsets
        self._clock = clock
        self._wall_ms = wall_ms
        self._waiting: dict[MarkerRow, list[MarkerCall]] = {}

    def write(self, rows: Iterable[MarkerRow]) -> Deferred[list[int]]:
        """End these transactions; fires with Kafka's code for each, 0 once the marker is committed."""
        call = MarkerCall(
            [(topic, index, number, epoch, counts, term) for topic, index, number, epoch, counts, term in rows],
            self._clock,
        )
        for row in list(call.left):
            calls = self._waiting.get(row)
            self._waiting[row] = [*(each for each in calls or () if not each.done.called), call]
            if calls is None:
                self._append(row)
        return call.done

    def _append(self, row: MarkerRow) -> None:
        topic, index, producer_id, epoch, committed, coordinator_epoch = row
        place = TopicPartition(topic, index)
        replica = self._replicas.by_name.get(place)
        if replica is None or not replica.serving:
            return self._tell(row, errors.NOT_LEADER_OR_FOLLOWER)
        if not self._offsets.takes_markers(place):
            return self._tell(row, errors.COORDINATOR_LOAD_IN_PROGRESS)
        batch = end_batch(producer_id, epoch, TransactionEnd(committed, coordinator_epoch), self._wall_ms())
        try:
            replica.appends.end_transaction(batch, partial(self._done, row))
        except NebulaError as refused:
            self._done(row, -1, refused)

    def _done(self, row: MarkerRow, _offset: int, error: Exception | None) -> None:
        code = 0 if error is None else CODES.get(type(error), errors.NOT_LEADER_OR_FOLLOWER)
        if not code:
            self._offsets.transaction_ended(TopicPartition(row[0], row[1]), row[2], row[4])
        self._tell(row, code)

    def _tell(self, row: MarkerRow, code: int) -> None:
        for call in self._waiting.pop(row):
            call.settle(row, code)


class MarkerCall:
    """The markers that one call has asked for. It is answered when all have their codes, or after `ANSWER_S`."""

    def __init__(self, rows: list[MarkerRow], clock: Clock) -> None:
        self.done: Deferred[list[int]] = Deferred()
        self.left = dict.fromkeys(rows)
        self._rows = rows
        self._codes: dict[MarkerRow, int] = {}
        self._timer = clock.callLater(ANSWER_S if rows else 0, self._answer)

    def settle(self, row: MarkerRow, code: int) -> None:
        self._codes[row] = code
        del self.left[row]
        if not self.left and self._timer.active():
            self._timer.cancel()
            self._answer()

    def _answer(self) -> None:
        self.done.callback([self._codes.get(row, errors.REQUEST_TIMED_OUT) for row in self._rows])
