"""The transactional IDs that this node coordinates; the entry point of the transaction APIs."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator
from functools import partial
from itertools import islice
from typing import Any, Protocol

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from nebula.broker.control.links import Links, call_leader
from nebula.broker.control.producer_ids import ProducerIds
from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.coalescing import Coalescer
from nebula.broker.coordinators.shard import CoordinatedTopic, Shards
from nebula.broker.coordinators.transaction_shard import TransactionShard
from nebula.broker.coordinators.verified_partitions import VerifiedPartitions
from nebula.broker.process.clock import Clock, DatedClock, pause
from nebula.broker.process.turns import turn_end
from nebula.broker.replicas.environment import ServeCall
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.replicas import Replicas
from nebula.cluster.commands import AllocateProducerIds
from nebula.cluster.producers import CoordinatorFenced, InvalidProducerEpoch
from nebula.cluster.topics import INTERNAL, Topic
from nebula.cluster.transactions import (
    ProducerEpoch,
    Transaction,
    TransactionPartition,
    TransactionRefused,
    TransactionStatus,
    transitions,
)
from nebula.cluster.transactions.records import TOPIC
from nebula.cluster.transactions.reservations import Partitions
from nebula.cluster.transactions.transitions import NO_ID, ProducerIdNeeded
from nebula.levels import TRANSACTION_PARTITIONS
from nebula.model import NebulaError, NodeName, NotLeading, Offset, TopicPartition
from nebula.records.control import TransactionEnd, end_batch
from nebula.wire import errors

ENTER_CALL, VERIFY_CALL = "enter_transaction", "verify_transaction"
ENTER_S, ENTER_AGAIN_S = 2.0, 0.02
"""Seconds for which an unready coordinator is retried, and the interval between attempts."""
LOADING_S = 1.0
"""Seconds that a producer's request waits for its shard to load. After a retriable error, clients would wait at least half a second."""
TRIES = 5
"""The maximum number of verifications of one batch while markers keep arriving."""
AGAIN = frozenset((
    errors.COORDINATOR_LOAD_IN_PROGRESS, errors.COORDINATOR_NOT_AVAILABLE, errors.NOT_COORDINATOR, errors.CONCURRENT_TRANSACTIONS,
))  # fmt: skip
"""The retriable error codes."""
MAX_TRANSACTION_TIMEOUT_MS = 900_000
"""transaction.max.timeout.ms: no transaction may be open for longer."""
NamedProducer = tuple[str, ProducerEpoch]
"""A transactional ID, and the producer that claims it."""


class TransactionCoordinators(CoordinatedTopic[TransactionShard]):
    """Each request returns the id's new row once that is committed, or fails with `TransactionRefused`."""

    def __init__(
        self, cluster: ClusterView, replicas: Replicas, links: Links, clock: DatedClock, offsets: TransactionalOffsets
    ) -> None:
        self._verified = VerifiedPartitions()
        replicas.listen(self._verified)
        self.markers = MarkerWriter(replicas, offsets, clock, clock.wall_ms, cluster.topic, self._verified.forget)
        """Ends transactions in this node's partitions."""
        self._sender = MarkerSender(cluster, links, clock, self.markers.write)
        shards = TransactionShards(clock, self._sender, self._reservable)
        super().__init__(TOPIC, TransactionRefused, shards, cluster, replicas)
        self._links = links
        self._clock = clock
        self._producer_ids = ProducerIds(lambda count: cluster.submit(AllocateProducerIds(cluster.me.node, count)))
        self._additions = Coalescer(lambda key: self.shard(key[0]).settle(key[0]), self._add_all)
        """As coordinator: one change for all partitions that arrive while the ID's previous change is in progress."""
        self._entries = Coalescer(lambda _key: turn_end(clock), self._enter_all)
        """As partition leader: one call for all first batches of a reactor turn, or that arrive during the previous call."""

    def serve_peers(self, serve: ServeCall) -> None:
        """Register the peer calls: markers from other coordinators, and verifications from other partition leaders."""
        serve(MARKERS_CALL, self.markers.write, [MARKER_FORM])
        serve(ENTER_CALL, self._entered, (str, int, int, [(str, int)], bool))
        serve(VERIFY_CALL, self._answer, (str, int, int, [(str, int)]))

    def _reservable(self, name: str) -> int:
        topic = self._cluster.topic(name)
        return len(topic.partitions) if topic is not None and name not in INTERNAL else 0

    def shard(self, name: str) -> TransactionShard:
        """The loaded shard of a transactional id. :raises TransactionRefused: not this node's, not loaded yet, or no name."""
        if not name:
            raise TransactionRefused(errors.INVALID_REQUEST, "the transactional id must not be empty")
        return self.shard_of(name)

    async def begin(self, name: str, timeout_ms: int, asker: ProducerEpoch | None) -> Transaction:
        """InitProducerId: a producer takes the id over. The first one may come before its shard is loaded."""
        until = self._clock.seconds() + LOADING_S
        while self._loading(name) and self._clock.seconds() < until:
            await pause(self._clock, ENTER_AGAIN_S)
        if not 0 < timeout_ms <= MAX_TRANSACTION_TIMEOUT_MS:
            text = f"the transaction timeout must be between 1 and {MAX_TRANSACTION_TIMEOUT_MS} ms, not {timeout_ms}"
            raise TransactionRefused(errors.INVALID_TRANSACTION_TIMEOUT, text)
        row = await self._change(name, partial(_begin, asker, timeout_ms, self._clock.wall_ms()))
        if row.status.ending:
            text = "an open transaction with this id is being aborted; try again"
            raise TransactionRefused(errors.CONCURRENT_TRANSACTIONS, text)
        return row

    def _loading(self, name: str) -> bool:
        try:
            self.shard(name)
        except TransactionRefused as refused:
            if refused.kafka_code != errors.COORDINATOR_LOAD_IN_PROGRESS:
                raise
            return True
        return False

    async def add(self, name: str, asker: ProducerEpoch, partitions: Iterable[TransactionPartition]) -> Transaction:
        """Add partitions to the transaction. Fast producers send this while their previous transaction is still getting its markers."""
        return await self._additions.submit((name, asker), partitions)

    async def _add_all(self, key: NamedProducer, partitions: list[TransactionPartition]) -> Transaction:
        (name, asker), now_ms = key, self._clock.wall_ms()
        return await self._change(name, lambda row, _id: transitions.add(row, asker, partitions, now_ms))

    async def verify(self, name: str, asker: ProducerEpoch, partitions: Iterable[TransactionPartition]) -> Partitions:
        """Return all partitions of the open transaction. :raises TransactionRefused: none is open, or it lacks one of `partitions`."""
        shard = self.shard(name)
        try:
            transitions.verify(shard.rows.get(name), asker, partitions)
            return shard.rows[name].partitions
        finally:
            await self._confirm(shard)

    async def end(self, name: str, asker: ProducerEpoch, commit: bool, next_epoch: bool) -> Transaction:
        """Handle EndTxn: commit or abort. The outcome is then final, and the markers are sent to the partitions."""
        now_ms = self._clock.wall_ms()
        shard = self.shard(name)
        ended = await self._change(
            name, lambda row, fresh: transitions.end(row, asker, commit, now_ms, fresh, next_epoch=next_epoch)
        )
        if next_epoch:
            shard.note_next_epoch(name, ended.producer)
        return ended

    # ── what partitions ask ─────────────────────────────────────────────────────────────────────────────────────────

    async def enter(
        self, name: str, asker: ProducerEpoch, partitions: list[TransactionPartition], add: bool
    ) -> Collection[TransactionPartition]:
        """Ask the id's coordinator, wherever it is, whether its producer may write to these partitions now.

        Returns these partitions, and any others of the transaction that the coordinator names.

        :param add: add them to the transaction, for clients that leave that to the partitions (KIP-890).
        :raises TransactionRefused: it may not; or the coordinator could not be asked, and the client has to try again.
        """
        until = self._clock.seconds() + ENTER_S
        while True:
            code, listed = await self._ask(name, asker, partitions, add)
            if not code:
                return listed or partitions
            if code not in AGAIN or self._clock.seconds() >= until:
                raise TransactionRefused(code)
            await pause(self._clock, ENTER_AGAIN_S)

    async def admit(self, replica: Replica, tp: TopicPartition, name: str, asker: ProducerEpoch, *, add: bool) -> None:
        """Verify that a locally led partition may accept a batch of the producer's transaction.

        A marker that arrives during the verification may end that transaction, and the batch would then open a hanging
        one. So the verification is repeated in that case.

        :raises TransactionRefused: see `enter`.
        """
        ends = replica.producers.state.transactions.last_ends
        wanted = [(tp.topic, tp.partition)]
        if not replica.serving:  # it may be so new a leader that the change has not been announced
            self._verified.forget(asker.producer_id)
        if not add and wanted[0] in self._verified.of(name, asker):
            return
        for _ in range(TRIES):
            before = ends.get(asker.producer_id)
            if not await self._entries.submit(((name, asker), add), wanted):
                await self.enter(name, asker, wanted, add)
            if ends.get(asker.producer_id) == before:
                return
        raise TransactionRefused(
            errors.CONCURRENT_TRANSACTIONS, "the producer's transactions end faster than they begin"
        )

    async def _enter_all(self, key: tuple[NamedProducer, bool], partitions: list[TransactionPartition]) -> bool:
        """Enter several partitions at once. Return False if only some may be in the transaction, so that each has to ask."""
        (name, asker), add = key
        if add:
            await self.enter(name, asker, partitions, add)
        elif not all(tp in self._verified.of(name, asker) for tp in partitions):
            try:
                await self._verified.learn(name, asker, partial(self.enter, name, asker, partitions, add))
            except TransactionRefused as refused:
                if refused.kafka_code != errors.TRANSACTION_ABORTABLE or len(partitions) == 1:
                    raise
                return False
        return True

    async def _ask(
        self, name: str, asker: ProducerEpoch, partitions: list[TransactionPartition], add: bool
    ) -> tuple[int, list[TransactionPartition]]:
        """Ask the coordinator once. Return its error code, and the transaction's partitions if it lists them."""
        location = self.locate(name)
        leader = self._cluster.live_leader(location[1])[0] if location is not None else None
        if leader is None:
            return errors.COORDINATOR_NOT_AVAILABLE, []
        if leader == self._cluster.me.node:
            return await self._answer(name, *asker, partitions, add)
        try:
            if add or not self._cluster.finalized(TRANSACTION_PARTITIONS):
                return int(
                    await call_leader(self._links, self._clock, leader, ENTER_CALL, (name, *asker, partitions, add))
                ), []
            code, listed = await call_leader(self._links, self._clock, leader, VERIFY_CALL, (name, *asker, partitions))
        except NebulaError:
            return errors.COORDINATOR_NOT_AVAILABLE, []
        return code, [(topic, index) for topic, index in listed]

    def _entered(
        self, name: str, producer_id: int, epoch: int, partitions: list[TransactionPartition], add: bool
    ) -> Deferred[int]:
        """Handle a peer's request to add or verify partitions, and return a Kafka error code."""
        return self._answer(name, producer_id, epoch, partitions, add).addCallback(lambda answer: answer[0])

    def _answer(
        self, name: str, producer_id: int, epoch: int, partitions: list[TransactionPartition], add: bool = False
    ) -> Deferred[tuple[int, list[TransactionPartition]]]:
        """Add or verify partitions. Return a Kafka error code and, after a verification, all partitions of the transaction."""

        async def answer() -> tuple[int, list[TransactionPartition]]:
            asker, wanted = ProducerEpoch(producer_id, epoch), [(topic, index) for topic, index in partitions]
            try:
                if not add:
                    return 0, sorted(await self.verify(name, asker, wanted))
                await self.add(name, asker, wanted)
            except TransactionRefused as refused:
                return refused.kafka_code, []
            return 0, []

        return Deferred.fromCoroutine(answer())

    async def _confirm(self, shard: TransactionShard) -> None:
        """Confirm that this node is still the coordinator, before a response that needs no write to its log.

        If another node is, the producer may be in its next transaction. This node would then report that one as
        committed, admit a late batch, or report the producer as fenced.

        :raises TransactionRefused: another node may be the coordinator.
        """
        try:
            await shard.replica.confirmed()
        except NotLeading:
            raise TransactionRefused(errors.NOT_COORDINATOR) from None

    async def _change(self, name: str, transition: Callable[[Transaction | None, int], Transaction]) -> Transaction:
        fresh_id = NO_ID
        while True:
            shard = self.shard(name)
            before = shard.rows.get(name)
            try:
                done: Deferred[Transaction] = shard.change(name, partial(_with_id, transition, fresh_id))
            except ProducerIdNeeded:
                fresh_id = await self._producer_ids.take()
                continue
            written = not done.called
            try:
                row = await done
            except TransactionRefused as refused:
                if refused.kafka_code not in AGAIN:
                    await self._confirm(shard)
                raise
            # A reserved partition gets its marker from any coordinator. If that has a higher epoch, no late batch can follow it.
            if not written and (row is before or not shard.ends_in_next_epoch(name, row.producer)):
                await self._confirm(shard)
            if row.status.ending:
                self._sender.send(shard, (name,))
            return row


def _with_id(
    transition: Callable[[Transaction | None, int], Transaction], fresh_id: int, row: Transaction | None
) -> Transaction:
    return transition(row, fresh_id)


def _begin(
    asker: ProducerEpoch | None, timeout_ms: int, now_ms: int, row: Transaction | None, fresh_id: int
) -> Transaction:
    return transitions.begin(row, asker, timeout_ms, now_ms, fresh_id)


AGAIN_S = 0.1
"""Seconds between two tries: an election takes as long."""
IN_ONE_CALL = 5_000
"""Markers in one call to a node."""
MARKERS_CALL = "end_transactions"
"""The name of the call between nodes."""
FENCED = frozenset((errors.INVALID_PRODUCER_EPOCH,))
"""The partition knows a later epoch of the producer: it has had this marker, or another that stood for it."""


class PendingMarkers:
    """A decided transaction, and the partitions that still need its marker."""

    __slots__ = ("flying", "left", "name", "row", "shard")

    def __init__(self, shard: TransactionShard, name: str, row: Transaction) -> None:
        self.shard, self.name, self.row = shard, name, row
        self.left = set(row.partitions)
        self.flying: set[TransactionPartition] = set()

    def marker(self, tp: TransactionPartition) -> MarkerRow:
        row = self.row
        return (*tp, row.producer_id, row.epoch, row.status.committed, self.shard.term)


class MarkerSender:
    """Sends the markers of decided transactions, retrying until each partition has its own.

    The markers of many transactions for partitions that one node leads travel in one call. A transaction is complete when all its
    partitions have theirs. Partitions whose topics were deleted meanwhile need none.

    `send` may be called for the same transactions repeatedly.
    """

    log = Logger()

    def __init__(
        self,
        cluster: ClusterView,
        links: Links,
        clock: DatedClock,
        here: Callable[[list[MarkerRow]], Deferred[list[int]]],
    ) -> None:
        """`here` writes the markers for partitions that this node leads, and fires with Kafka's code for each."""
        self._cluster = cluster
        self._links = links
        self._clock = clock
        self._here = here
        self._endings: dict[tuple[int, str], PendingMarkers] = {}
        self._again_at = 0.0
        self._soon = False

    def send(self, shard: TransactionShard, names: Iterable[str]) -> None:
        """Start sending the markers of these decided transactions."""
        for name in names:
            known = self._endings.get((shard.index, name))
            if known is None or known.shard is not shard or known.row is not shard.rows[name]:
                self._endings[shard.index, name] = PendingMarkers(shard, name, shard.rows[name])
                if not self._soon:
                    self._soon = True
                    self._clock.callLater(0, self._round)

    def tick(self, now: float) -> None:
        """Retry the markers that could not be sent."""
        if self._endings and now >= self._again_at and not self._soon:
            self._round()

    def _round(self) -> None:
        self._soon = False
        self._again_at = self._clock.seconds() + AGAIN_S
        calls: dict[NodeName, list[tuple[PendingMarkers, TransactionPartition]]] = {}
        missing: list[tuple[PendingMarkers, TransactionPartition]] = []
        for key, ending in list(self._endings.items()):
            if not ending.shard.alive:
                del self._endings[key]  # the next coordinator sends them
                continue
            if not ending.left:
                self._complete(ending)
            for tp in ending.left - ending.flying:
                leader = self._leader(tp)
                if leader is None:
                    missing.append((ending, tp))
                elif leader and len(calls.setdefault(leader, [])) < IN_ONE_CALL:
                    calls[leader].append((ending, tp))
                    ending.flying.add(tp)
        for leader, sent in calls.items():
            self._call(leader, [ending.marker(tp) for ending, tp in sent]).addCallbacks(
                partial(self._answered, sent), partial(self._failed, sent)
            )
        if missing:
            self._find(missing)

    def _leader(self, tp: TransactionPartition) -> NodeName | None:
        """The partition's leader; "" if it has none right now, None if the partition seems not to exist."""
        topic = self._cluster.topic(tp[0])
        if topic is None or tp[1] >= len(topic.partitions):
            return None
        return self._cluster.live_leader(topic.partitions[tp[1]].group)[0] or ""

    def _call(self, leader: NodeName, rows: list[MarkerRow]) -> Deferred[Any]:
        if leader == self._cluster.me.node:
            return self._here(rows)
        return call_leader(self._links, self._clock, leader, MARKERS_CALL, rows)

    def _answered(self, sent: list[tuple[PendingMarkers, TransactionPartition]], codes: list[int]) -> None:
        for (ending, tp), code in zip(sent, codes, strict=True):
            ending.flying.discard(tp)
            if not code or code in FENCED:
                self._done(ending, tp)

    def _failed(self, sent: list[tuple[PendingMarkers, TransactionPartition]], failure: Any) -> None:
        for ending, tp in sent:
            ending.flying.discard(tp)
        failure.trap(NebulaError)

    def _done(self, ending: PendingMarkers, tp: TransactionPartition) -> None:
        ending.left.discard(tp)
        if not ending.left:
            self._complete(ending)

    def _find(self, missing: list[tuple[PendingMarkers, TransactionPartition]]) -> None:
        """Ask the controller about unknown partitions: their topics are either deleted or not known here yet."""
        controller = self._cluster.controller
        if controller is None:
            return

        def on_read_point(decided: Offset) -> None:
            for ending, tp in missing:
                if controller.applied >= decided and self._leader(tp) is None:
                    self._done(ending, tp)

        controller.read_point().addCallbacks(on_read_point, lambda failure: failure.trap(NebulaError) and None)

    def _complete(self, ending: PendingMarkers) -> None:
        """All partitions have their markers."""
        shard, name = ending.shard, ending.name
        if self._endings.get((shard.index, name)) is ending:
            del self._endings[shard.index, name]
        if shard.alive and shard.rows.get(name) is ending.row:
            shard.complete(name)


LATE_S, EXPIRY_S = 10.0, 3600.0
"""Seconds between checks for timed-out transactions, and between checks for expired IDs."""
EXPIRY_MS = 7 * 24 * 3_600_000
"""transactional.id.expiration.ms: ids go so long after their last use."""
PORTION = 1_000
"""The number of IDs checked per tick."""


class TransactionShards(Shards[TransactionShard]):
    """All transactional ids that this node coordinates, with their timeouts and expiry.

    `sender` ends their transactions in the partitions.
    """

    def __init__(self, clock: DatedClock, sender: MarkerSender, size: Callable[[str], int]) -> None:
        super().__init__(lambda index, replica: TransactionShard(index, replica, clock, size), clock)
        self._wall_ms, self._doubt_ms = clock.wall_ms, clock.doubt_ms
        self._sender = sender
        self._late_at = self._expiry_at = 0.0
        self._old: Iterator[None] = iter(())

    def tick(self) -> None:
        """Abort transactions that have timed out, resend markers, and expire unused IDs."""
        super().tick()
        now = self.now()
        if now >= self._late_at:
            self._late_at = now + LATE_S
            for shard in self.all():
                self._abort_late(shard, now)
                shard.expire_reservations(now)
        for shard in [each for each in self._shards.values() if each.ending]:
            if shard.alive and shard.loaded:
                self._sender.send(shard, shard.ending)
        self._sender.tick(now)
        if now >= self._expiry_at:
            self._expiry_at = now + EXPIRY_S
            self._old = self._forget_old()
        next(self._old, None)

    def _abort_late(self, shard: TransactionShard, now: float) -> None:
        for name in [name for name, until in shard.ongoing.items() if until <= now]:
            done = shard.change(name, partial(_abort, self._wall_ms()))
            done.addErrback(lambda failure: failure.trap(TransactionRefused) and None)  # the next sweep retries it

    def _forget_old(self) -> Iterator[None]:
        """Delete expired IDs, a portion at each step."""
        for shard in self.all():
            names = iter(list(shard.rows))
            while some := list(islice(names, PORTION)):
                if shard.alive:
                    shard.forget(some, self._wall_ms() - self._doubt_ms() - EXPIRY_MS)
                yield


def _abort(now_ms: int, row: Transaction | None) -> Transaction:
    if row is None or row.status is not TransactionStatus.ONGOING:
        raise TransactionRefused(errors.INVALID_TXN_STATE)
    return transitions.fence(row, now_ms)


MarkerRow = tuple[str, int, int, int, bool, int]
"""Topic, partition, producer id, epoch, whether the transaction counts, and the coordinator's epoch."""
MARKER_FORM = (str, int, int, int, bool, int)
RESPONSE_TIMEOUT_S = 1.0
"""After this time, a partition that has not committed its marker stops delaying the others' results. The coordinator retries it."""
CODES: dict[type[Exception], int] = {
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
        ending: Callable[[int], None],
    ) -> None:
        """`ending` is called with the producer ID before each marker is written."""
        self._ending = ending
        self._topic = topic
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
        self._ending(producer_id)
        tp = TopicPartition(topic, index)
        replica = self._replicas.by_name.get(tp)
        if replica is None or not replica.serving:
            return self._settle(row, errors.NOT_LEADER_OR_FOLLOWER)
        if not self._offsets.takes_markers(tp):
            return self._settle(row, errors.COORDINATOR_LOAD_IN_PROGRESS)
        known = self._topic(topic)
        if known is not None and known.copies_offsets and producer_id not in replica.producers.state.transactions.open:
            return self._settle(
                row, 0
            )  # its batches were refused, and a marker would take the offset of a copied record
        batch = end_batch(producer_id, epoch, TransactionEnd(committed, coordinator_epoch), self._wall_ms())
        try:
            replica.appends.end_transaction(batch, partial(self._done, row))
        except NebulaError as refused:
            self._done(row, -1, refused)

    def _done(self, row: MarkerRow, _offset: int, error: Exception | None) -> None:
        code = 0 if error is None else CODES.get(type(error), errors.NOT_LEADER_OR_FOLLOWER)
        if not code:
            self._offsets.transaction_ended(TopicPartition(row[0], row[1]), row[2], row[4])
        self._settle(row, code)

    def _settle(self, row: MarkerRow, code: int) -> None:
        for call in self._waiting.pop(row):
            call.settle(row, code)


class MarkerCall:
    """The markers of one peer call. It completes when all have their error codes, or after `RESPONSE_TIMEOUT_S`."""

    def __init__(self, rows: list[MarkerRow], clock: Clock) -> None:
        self.done: Deferred[list[int]] = Deferred()
        self.left = dict.fromkeys(rows)
        self._rows = rows
        self._codes: dict[MarkerRow, int] = {}
        self._timer = clock.callLater(RESPONSE_TIMEOUT_S if rows else 0, self._answer)

    def settle(self, row: MarkerRow, code: int) -> None:
        self._codes[row] = code
        del self.left[row]
        if not self.left and self._timer.active():
            self._timer.cancel()
            self._answer()

    def _answer(self) -> None:
        self.done.callback([self._codes.get(row, errors.REQUEST_TIMED_OUT) for row in self._rows])
