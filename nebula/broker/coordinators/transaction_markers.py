"""Transaction markers: a coordinator sends them to the partitions' leaders, which write them.

A marker ends whichever transaction its producer has open in the partition, so a late copy must never be written.
Three numbers prevent that (call rule 2). A copy is late because its retry was written, and that was done:

- by the same leader for the same coordinator, which then refuses the copy by the call's number (call rule 1);
- or for a later coordinator, whose epoch the partition has stored with the marker;
- or by a later leader. The copy names the term of the leader that it was sent to, and is refused in any other.
"""

from collections.abc import Callable, Iterable, Sequence
from functools import lru_cache, partial
from itertools import compress
from typing import Any, Protocol

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from nebula.broker.control.links import Links
from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.calls import AddressedMarker, MarkerRow, write_markers
from nebula.broker.coordinators.transaction_shard import TransactionShard
from nebula.broker.process.clock import Clock, DatedClock
from nebula.broker.process.turns import Once, SlicedQueue, at_turn_end
from nebula.broker.replicas.fast_path import FastPath
from nebula.broker.replicas.replica_manager import Replicas
from nebula.cluster.producers import CoordinatorFenced, InvalidProducerEpoch
from nebula.cluster.topics import Topic
from nebula.cluster.transactions import (
    Transaction,
    TransactionPartition,
)
from nebula.cluster.transactions.transitions import sort_partitions
from nebula.model import NebulaError, NodeName, Offset, Term, TopicPartition
from nebula.rare_branches import mark_rare
from nebula.records.control import TransactionEnd, end_batch
from nebula.wire import errors

RETRY_S = 0.1
"""Seconds between two attempts: an election takes as long."""
MARKERS_AT_ONCE = 200
"""The markers that are sent together, in one call for each node. Writing so many takes a few milliseconds."""
FENCED = frozenset((errors.INVALID_PRODUCER_EPOCH,))
"""The errors of a partition that knows a later epoch of the producer. It has this marker, or one that replaces it."""


class PendingMarkers:
    """A decided transaction, and the partitions that still need its marker."""

    __slots__ = ("in_flight", "left", "name", "row", "shard")

    def __init__(self, shard: TransactionShard, name: str, row: Transaction) -> None:
        self.shard, self.name, self.row = shard, name, row
        self.left = set(row.partitions)
        self.in_flight: set[TransactionPartition] = set()
        """The partitions whose markers wait for a time slice or for a response."""

    def take_unsent(self) -> list[Marker]:
        """Return the markers that are to be sent, and count them as in flight.
        They are sorted, because a simulated run must not depend on hashes."""
        unsent = self.left - self.in_flight
        self.in_flight |= unsent
        return [(self, tp) for tp in sort_partitions(unsent)]

    def marker(self, tp: TransactionPartition) -> MarkerRow:
        row = self.row
        return (*tp, row.producer_id, row.epoch, row.status.committed, self.shard.term)


Marker = tuple[PendingMarkers, TransactionPartition]
"""A transaction's marker for one partition."""


class MarkerSender:
    """Sends the markers of decided transactions, retrying until each partition has its own.

    The markers of many transactions for partitions that one node leads travel together. A transaction is complete
    when all its partitions have theirs. Partitions whose topics were deleted meanwhile need none.

    `send` may be called for the same transactions repeatedly.
    """

    log = Logger()

    def __init__(
        self,
        cluster: ClusterView,
        links: Links,
        clock: DatedClock,
        write_locally: Callable[[list[MarkerRow]], Deferred[list[int]]],
    ) -> None:
        """`write_locally` writes markers to partitions that this node leads, and fires with an error code for each."""
        self._cluster = cluster
        self._calls = links.peer_calls
        self._clock = clock
        self._write_locally = write_locally
        self._endings: dict[tuple[int, str], PendingMarkers] = {}
        self._retry_at = 0.0
        self._sending = SlicedQueue(clock)
        self._round_soon = Once(partial(at_turn_end, clock), self._round)

    def send(self, shard: TransactionShard, names: Iterable[str]) -> None:
        """Start sending the markers of these decided transactions."""
        for name in names:
            known = self._endings.get((shard.index, name))
            if known is None or known.shard is not shard or known.row is not shard.rows[name]:
                self._endings[shard.index, name] = PendingMarkers(shard, name, shard.rows[name])
                self._round_soon()

    def tick(self, now: float) -> None:
        """Retry the markers that could not be sent."""
        if self._endings and now >= self._retry_at:
            self._round()

    def _round(self) -> None:
        self._retry_at = self._clock.seconds() + RETRY_S
        unsent: list[Marker] = []
        for key, ending in list(self._endings.items()):
            if not ending.shard.alive:
                del self._endings[key]  # the next coordinator sends them
                continue
            if not ending.left:
                self._complete(ending)
            unsent += ending.take_unsent()
        for first in range(0, len(unsent), MARKERS_AT_ONCE):
            self._sending.call(partial(self._send_markers, unsent[first : first + MARKERS_AT_ONCE]))

    def _send_markers(self, markers: list[Marker]) -> None:
        calls: dict[NodeName, list[Marker]] = {}
        missing: list[Marker] = []
        terms: dict[TransactionPartition, Term] = {}
        for ending, tp in markers:
            if not self._is_current(ending):  # after a wait for its time slice, it might end the next transaction
                continue
            leader, terms[tp] = self._leader(tp)
            if leader:
                calls.setdefault(leader, []).append((ending, tp))
                continue
            ending.in_flight.discard(tp)
            if leader is None:
                missing.append((ending, tp))
        for leader, sent in calls.items():
            self._call(leader, [(*ending.marker(tp), terms[tp]) for ending, tp in sent]).addCallbacks(
                partial(self._answered, sent), partial(self._failed, sent)
            )
        if missing:
            self._resolve_missing(missing)

    def _is_current(self, ending: PendingMarkers) -> bool:
        return ending.shard.alive and self._endings.get((ending.shard.index, ending.name)) is ending

    def _leader(self, tp: TransactionPartition) -> tuple[NodeName | None, Term]:
        """The partition's leader and its term.
        The leader is "" if there is none now, and None if the partition seems not to exist."""
        topic = self._cluster.topic(tp[0])
        if topic is None or tp[1] >= len(topic.partitions):
            return None, 0
        leader, term = self._cluster.live_leader(topic.partitions[tp[1]].group)
        return leader or "", term

    def _call(self, leader: NodeName, rows: list[AddressedMarker]) -> Deferred[list[int]]:
        if leader == self._cluster.me.node:
            return self._write_locally([row[:-1] for row in rows])
        return self._calls.ask(leader, write_markers, rows)

    def _answered(self, sent: list[Marker], codes: list[int]) -> None:
        for (ending, tp), code in zip(sent, codes, strict=True):
            ending.in_flight.discard(tp)
            if not code or code in FENCED:
                self._done(ending, tp)

    def _failed(self, sent: list[Marker], failure: Any) -> None:
        for ending, tp in sent:
            ending.in_flight.discard(tp)
        failure.trap(NebulaError)

    def _done(self, ending: PendingMarkers, tp: TransactionPartition) -> None:
        ending.left.discard(tp)
        if not ending.left:
            self._complete(ending)

    def _resolve_missing(self, missing: list[Marker]) -> None:
        """Ask the controller about unknown partitions: their topics are either deleted or not known here yet."""
        controller = self._cluster.controller
        if controller is None:
            return

        def on_read_point(decided: Offset) -> None:
            for ending, tp in missing:
                if controller.applied >= decided and self._leader(tp)[0] is None:
                    self._done(ending, tp)

        controller.read_point().addCallbacks(on_read_point, lambda failure: failure.trap(NebulaError) and None)

    def _complete(self, ending: PendingMarkers) -> None:
        """Complete a transaction whose partitions all have their markers."""
        shard, name = ending.shard, ending.name
        if self._endings.get((shard.index, name)) is ending:
            del self._endings[shard.index, name]
        if shard.alive and shard.rows.get(name) is ending.row:
            shard.complete(name)


RESPONSE_TIMEOUT_S = 1.0
"""After this time, a partition that has not committed its marker stops delaying the others' results.
The coordinator retries it."""
ERROR_CODES: dict[type[Exception], int] = {
    InvalidProducerEpoch: errors.INVALID_PRODUCER_EPOCH,
    CoordinatorFenced: errors.TRANSACTION_COORDINATOR_FENCED,
}


class TransactionalOffsets(Protocol):
    """The store of offsets that are pending in open transactions."""

    def takes_markers(self, tp: TopicPartition) -> bool:
        """Whether the partition's offsets are fully loaded, so that a marker may follow."""

    def transaction_ended(self, tp: TopicPartition, producer_id: int, committed: bool) -> None:
        """Called when a marker is committed in the partition."""


class MarkerWriter:
    """Writes coordinators' transaction markers to the partitions that this node leads.

    A repeated request for a marker that is not committed yet waits for the same one.
    """

    def __init__(
        self,
        replicas: Replicas,
        offsets: TransactionalOffsets,
        clock: Clock,
        wall_ms: Callable[[], int],
        topic: Callable[[str], Topic | None],
        ending: Callable[[int, int], None],
        fast_path: FastPath | None,
    ) -> None:
        """`ending` is called with the producer ID and the epoch of each marker, before that is written."""
        self._fast_path = fast_path
        self._ending = ending
        self._topic = topic
        self._replicas = replicas
        self._offsets = offsets
        self._clock = clock
        self._wall_ms = wall_ms
        self._waiting: dict[MarkerRow, list[MarkerCall]] = {}

    def write_in_term(self, rows: Sequence[AddressedMarker]) -> Deferred[list[int]]:
        """Like `write`, but refuse each marker whose partition is in another term than the one that it names."""
        replicas = (self._replicas.by_name.get(TopicPartition(row[0], row[1])) for row in rows)
        is_current = [replica is None or replica.term == row[-1] for replica, row in zip(replicas, rows, strict=True)]

        def with_refusals(codes: list[int]) -> list[int]:
            mark_rare("a marker arrives in another term")
            written = iter(codes)
            return [next(written) if each else errors.NOT_LEADER_OR_FOLLOWER for each in is_current]

        done = self.write([row[:-1] for row in compress(rows, is_current)])
        return done if all(is_current) else done.addCallback(with_refusals)

    def write(self, rows: Iterable[MarkerRow]) -> Deferred[list[int]]:
        """End these transactions; fires with Kafka's code for each, 0 once the marker is committed."""
        call = MarkerCall(list(rows), self._clock)
        now_ms = self._wall_ms()
        for row in list(call.left):
            calls = self._waiting.get(row)
            self._waiting[row] = [*(each for each in calls or () if not each.done.called), call]
            if calls is None:
                self._request(row, now_ms)
        return call.done

    def _request(self, row: MarkerRow, now_ms: int) -> None:
        """Leave a marker of an ordinary topic to the fast path, and append any other here."""
        topic, index, producer_id, epoch, _committed, _coordinator_epoch = row
        replica = self._replicas.by_name.get(TopicPartition(topic, index))
        if self._fast_path is None or replica is None or not replica.serving:
            return self._append(row)
        partitions = self._fast_path.partitions
        if replica.group not in partitions.attached or not partitions.topic(topic).accepts_produce:
            return self._append(row)
        self._ending(producer_id, epoch)
        batch = _marker_batch(*row[2:], now_ms)
        return partitions.markers.request(replica.group, batch, partial(self._done, row), partial(self._append, row))

    def _append(self, row: MarkerRow) -> None:
        topic, index, producer_id, epoch, committed, coordinator_epoch = row
        self._ending(producer_id, epoch)
        tp = TopicPartition(topic, index)
        replica = self._replicas.by_name.get(tp)
        if replica is None or not replica.serving:
            return self._settle(row, errors.NOT_LEADER_OR_FOLLOWER)
        if not self._offsets.takes_markers(tp):
            return self._settle(row, errors.COORDINATOR_LOAD_IN_PROGRESS)
        known = self._topic(topic)
        if known is not None and known.copies_offsets and producer_id not in replica.producers.state.transactions.open:
            # Its batches were refused, and a marker would take the offset of a copied record.
            return self._settle(row, 0)
        batch = bytearray(_marker_batch(producer_id, epoch, committed, coordinator_epoch, self._wall_ms()))
        try:
            replica.appends.end_transaction(batch, partial(self._done, row))
        except NebulaError as refused:
            self._done(row, -1, refused)

    def _done(self, row: MarkerRow, _offset: int, error: Exception | None) -> None:
        code = 0 if error is None else ERROR_CODES.get(type(error), errors.NOT_LEADER_OR_FOLLOWER)
        if not code:
            self._offsets.transaction_ended(TopicPartition(row[0], row[1]), row[2], row[4])
        self._settle(row, code)

    def _settle(self, row: MarkerRow, code: int) -> None:
        for call in self._waiting.pop(row):
            call.settle(row, code)


@lru_cache(maxsize=1)  # the markers of a transaction are equal, and follow each other
def _marker_batch(producer_id: int, epoch: int, committed: bool, coordinator_epoch: int, now_ms: int) -> bytes:
    return bytes(end_batch(producer_id, epoch, TransactionEnd(committed, coordinator_epoch), now_ms))


class MarkerCall:
    """The markers of one peer call. It completes when all have their error codes, or after `RESPONSE_TIMEOUT_S`."""

    def __init__(self, rows: list[MarkerRow], clock: Clock) -> None:
        self.done: Deferred[list[int]] = Deferred()
        self.left = dict.fromkeys(rows)
        self._rows = rows
        self._codes: dict[MarkerRow, int] = {}
        self._timer = clock.callLater(RESPONSE_TIMEOUT_S if rows else 0, self._finish)

    def settle(self, row: MarkerRow, code: int) -> None:
        self._codes[row] = code
        del self.left[row]
        if not self.left and self._timer.active():
            self._timer.cancel()
            self._finish()

    def _finish(self) -> None:
        self.done.callback([self._codes.get(row, errors.REQUEST_TIMED_OUT) for row in self._rows])
