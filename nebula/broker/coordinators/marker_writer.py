"""MarkerWriter: ends transactions in the partitions that this node leads, as their coordinators say."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import Protocol

from twisted.internet.defer import Deferred, TimeoutError, gatherResults, succeed
from twisted.python.failure import Failure

from nebula.broker.process.clock import Clock, within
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
        self._waiting: dict[MarkerRow, list[Deferred[int]]] = {}

    def write(self, rows: Iterable[MarkerRow]) -> Deferred[list[int]]:
        """End these transactions; fires with Kafka's code for each, 0 once the marker is committed."""
        return gatherResults(
            [
                self._write((topic, index, producer_id, epoch, committed, term))
                for topic, index, producer_id, epoch, committed, term in rows
            ]
        )

    def _write(self, row: MarkerRow) -> Deferred[int]:
        topic, index, producer_id, epoch, committed, coordinator_epoch = row
        done: Deferred[int] = Deferred()
        if row in self._waiting:
            self._waiting[row] = [*(each for each in self._waiting[row] if not each.called), done]
        else:
            place = TopicPartition(topic, index)
            replica = self._replicas.by_name.get(place)
            if replica is None or not replica.serving:
                return succeed(errors.NOT_LEADER_OR_FOLLOWER)
            if not self._offsets.takes_markers(place):
                return succeed(errors.COORDINATOR_LOAD_IN_PROGRESS)
            end = TransactionEnd(committed, coordinator_epoch)
            self._waiting[row] = [done]
            try:
                replica.appends.end_transaction(
                    end_batch(producer_id, epoch, end, self._wall_ms()), partial(self._done, row)
                )
            except NebulaError as refused:
                self._done(row, -1, refused)
        return within(self._clock, ANSWER_S, done).addErrback(_late)

    def _done(self, row: MarkerRow, _offset: int, error: Exception | None) -> None:
        code = 0 if error is None else CODES.get(type(error), errors.NOT_LEADER_OR_FOLLOWER)
        if not code:
            self._offsets.transaction_ended(TopicPartition(row[0], row[1]), row[2], row[4])
        for done in self._waiting.pop(row):
            if not done.called:
                done.callback(code)


def _late(failure: Failure) -> int:
    failure.trap(TimeoutError)
    return errors.REQUEST_TIMED_OUT
