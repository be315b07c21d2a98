"""The transactional IDs that this node coordinates; the entry point of the transaction APIs."""

from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import suppress
from functools import partial
from itertools import islice

from twisted.internet.defer import Deferred, gatherResults

from nebula.broker.control.links import Links
from nebula.broker.control.producer_ids import ProducerIds
from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.calls import (
    delegate_transaction,
    enter_transaction,
    list_open_partitions,
    recall_permit,
    verify_transaction,
    write_markers,
)
from nebula.broker.coordinators.coalescing import Coalescer
from nebula.broker.coordinators.shard import CoordinatedTopic, Shards
from nebula.broker.coordinators.transaction_markers import (
    MarkerSender,
    MarkerWriter,
    TransactionalOffsets,
)
from nebula.broker.coordinators.transaction_shard import TransactionShard
from nebula.broker.coordinators.verified_partitions import VerifiedPartitions
from nebula.broker.process.clock import DatedClock, pause
from nebula.broker.process.turns import turn_end
from nebula.broker.replicas.fast_path import FastPath
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.replica_manager import Replicas
from nebula.cluster.topics import INTERNAL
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
from nebula.cluster.transactions.transitions import NO_ID, ProducerIdNeeded, sort_partitions
from nebula.model import GroupID, NebulaError, NodeName, TopicPartition
from nebula.wire import errors

ENTER_TIMEOUT_S, RETRY_BACKOFF_S = 2.0, 0.02
"""Seconds for which an unready coordinator is retried, and the interval between attempts."""
MAX_LOAD_WAIT_S = 1.0
"""Seconds that a producer's request waits for its shard to load.
After a retriable error, clients would wait at least half a second."""
MAX_VERIFICATIONS = 5
"""The maximum number of verifications of one batch while markers keep arriving."""
RETRIABLE_ERRORS = frozenset((
    errors.COORDINATOR_LOAD_IN_PROGRESS, errors.COORDINATOR_NOT_AVAILABLE, errors.NOT_COORDINATOR,
    errors.CONCURRENT_TRANSACTIONS,
))  # fmt: skip
"""The retriable error codes."""
MAX_TRANSACTION_TIMEOUT_MS = 900_000
"""transaction.max.timeout.ms: no transaction may be open for longer."""
NamedProducer = tuple[str, ProducerEpoch]
"""A transactional ID, and the producer that claims it."""


class TransactionCoordinators(CoordinatedTopic[TransactionShard]):
    """The transaction coordinators of this node.

    Each request returns the ID's new row once that is committed, or fails with `TransactionRefused`.
    """

    def __init__(
        self,
        cluster: ClusterView,
        replicas: Replicas,
        links: Links,
        clock: DatedClock,
        offsets: TransactionalOffsets,
        producer_ids: ProducerIds,
        fast_path: FastPath | None = None,
    ) -> None:
        self._verified = VerifiedPartitions(replicas)
        if fast_path is not None:
            fast_path.permits = self._verified.permits
        replicas.listen(self._verified)
        self.markers = MarkerWriter(
            replicas, offsets, clock, clock.wall_ms, cluster.topic, self._verified.ending, fast_path
        )
        """Ends transactions in this node's partitions."""
        self._sender = MarkerSender(cluster, links, clock, self.markers.write)
        shards = TransactionShards(clock, self._sender, self._count_reservable)
        super().__init__(TOPIC, TransactionRefused, shards, cluster, replicas)
        self._calls = links.peer_calls
        self._clock = clock
        self._producer_ids = producer_ids
        self._additions = Coalescer(lambda key: self.shard(key[0]).settle(key[0]), self._add_all)
        """As coordinator: one change for all partitions that arrive while the ID's previous change is in progress."""
        self._entries = Coalescer(lambda _key: turn_end(clock), self._enter_all)
        """As partition leader: one call for all first batches of a reactor turn,
        or that arrive during the previous call."""

    def serve_peers(self) -> None:
        """Register the peer calls: markers from other coordinators, and verifications from other partition leaders."""
        write_markers.serve(self._calls, self.markers.write_in_term)
        enter_transaction.serve(self._calls, self._entered)
        verify_transaction.serve(self._calls, self._answer)
        delegate_transaction.serve(self._calls, self._delegate)
        recall_permit.serve(self._calls, self._verified.recall)
        list_open_partitions.serve(self._calls, self._open_here)

    def _count_reservable(self, name: str) -> int:
        topic = self._cluster.topic(name)
        return len(topic.partitions) if topic is not None and name not in INTERNAL else 0

    def shard(self, name: str) -> TransactionShard:
        """The loaded shard of a transactional ID.

        :raises TransactionRefused: another node coordinates the ID, its shard is loading, or it is empty.
        """
        if not name:
            raise TransactionRefused(errors.INVALID_REQUEST, "the transactional id must not be empty")
        return self.shard_of(name)

    async def begin(self, name: str, timeout_ms: int, producer: ProducerEpoch | None) -> Transaction:
        """Handle InitProducerId: a producer takes the ID over. It waits briefly for a shard that is loading."""
        until = self._clock.seconds() + MAX_LOAD_WAIT_S
        while self._is_loading(name) and self._clock.seconds() < until:
            await pause(self._clock, RETRY_BACKOFF_S)
        if not 0 < timeout_ms <= MAX_TRANSACTION_TIMEOUT_MS:
            text = f"the transaction timeout must be between 1 and {MAX_TRANSACTION_TIMEOUT_MS} ms, not {timeout_ms}"
            raise TransactionRefused(errors.INVALID_TRANSACTION_TIMEOUT, text)
        row = await self._change(name, partial(_begin, producer, timeout_ms, self._clock.wall_ms()))
        if row.status.ending:
            text = "an open transaction with this id is being aborted; try again"
            raise TransactionRefused(errors.CONCURRENT_TRANSACTIONS, text)
        return row

    def _is_loading(self, name: str) -> bool:
        try:
            self.shard(name)
        except TransactionRefused as refused:
            if refused.kafka_code != errors.COORDINATOR_LOAD_IN_PROGRESS:
                raise
            return True
        return False

    async def add(self, name: str, producer: ProducerEpoch, partitions: Iterable[TransactionPartition]) -> Transaction:
        """Add partitions to the transaction.
        Fast producers send this while their previous transaction is still getting its markers."""
        return await self._additions.submit((name, producer), partitions)

    async def _add_all(self, key: NamedProducer, partitions: list[TransactionPartition]) -> Transaction:
        (name, producer), now_ms = key, self._clock.wall_ms()
        self.shard(name).keep_delegated(name, partitions)
        return await self._change(name, lambda row, _id: transitions.add(row, producer, partitions, now_ms))

    async def verify(
        self, name: str, producer: ProducerEpoch, partitions: Iterable[TransactionPartition]
    ) -> Partitions:
        """Return all partitions of the open transaction.

        :raises TransactionRefused: none is open, or it lacks one of `partitions`.
        """
        shard = self.shard(name)
        try:
            transitions.verify(shard.rows.get(name), producer, partitions)
            shard.keep_delegated(name, shard.rows[name].partitions)
            return shard.rows[name].partitions
        finally:
            await self._confirm(shard)

    async def end(self, name: str, producer: ProducerEpoch, commit: bool, next_epoch: bool) -> Transaction:
        """Handle EndTxn: commit or abort. The outcome is then final, and the markers are sent to the partitions."""
        now_ms = self._clock.wall_ms()
        shard = self.shard(name)
        await self._recall(shard, name, producer)
        ended = await self._change(
            name, lambda row, fresh_id: transitions.end(row, producer, commit, now_ms, fresh_id, next_epoch=next_epoch)
        )
        shard.note_end(name, ended.producer if next_epoch else None, len(ended.partitions))
        return ended

    async def _recall(self, shard: TransactionShard, name: str, producer: ProducerEpoch) -> None:
        """Recall a transaction's permits, so that only the partitions with records get markers."""
        delegation = shard.delegations.get(name)
        if delegation is None or delegation.is_recalled or delegation.producer != producer or not delegation.removable:
            return
        delegation.is_recalled = True
        me = self._cluster.me.node
        calls = [self._calls.ask(node, recall_permit, name, *producer) for node in delegation.holders if node != me]
        responses = [self._verified.recall(name, *producer)] if me in delegation.holders else []
        responses += await gatherResults([call.addErrback(lambda _failure: None) for call in calls])
        shard.remove_unused(name, delegation, delegation.unused(responses))

    async def open_partitions(self, producer_ids: list[int]) -> set[tuple[str, int, int]]:
        """Ask all coordinators for `list_open_partitions`.

        :raises NebulaError: a coordinator is not available.
        """
        await self._cluster.wait_for_seen_topics()
        topic, found = self._cluster.topic(TOPIC), set[tuple[str, int, int]]()
        for index, info in enumerate(topic.partitions if topic is not None else ()):
            rows = await self._cluster.ask_leader(info.group, list_open_partitions, index, producer_ids)
            found.update(rows)
        return found

    async def _open_here(self, index: int, producer_ids: list[int]) -> list[tuple[str, int, int]]:
        shard, wanted = self._led.get(index), set(producer_ids)
        if shard is None:
            raise TransactionRefused(errors.COORDINATOR_LOAD_IN_PROGRESS)
        await self._confirm(shard)
        rows = (shard.rows[name] for name in (*shard.ongoing, *shard.ending))
        return sorted((*tp, row.producer_id) for row in rows if row.producer_id in wanted for tp in row.partitions)

    # ── requests of partitions' leaders ─────────────────────────────────────────────────────────────────────────────

    async def enter(
        self,
        name: str,
        producer: ProducerEpoch,
        partitions: list[TransactionPartition],
        add: bool,
        wants_permit: bool = False,
    ) -> Collection[TransactionPartition]:
        """Ask the ID's coordinator whether its producer may write to these partitions now.

        Returns the partitions of a permit, if the coordinator gives one.

        :param add: add them to the transaction, for clients that leave that to the partitions (KIP-890).
        :raises TransactionRefused: it may not; or the coordinator could not be asked, and the client has to try again.
        """
        until = self._clock.seconds() + ENTER_TIMEOUT_S
        while True:
            code, listed = await self._ask(name, producer, partitions, add, wants_permit)
            if not code:
                return listed
            if code not in RETRIABLE_ERRORS or self._clock.seconds() >= until:
                raise TransactionRefused(code)
            await pause(self._clock, RETRY_BACKOFF_S)

    async def admit(
        self, replica: Replica, tp: TopicPartition, name: str, producer: ProducerEpoch, *, add: bool
    ) -> None:
        """Verify that a locally led partition may accept a batch of the producer's transaction.

        A marker that arrives during the verification may end that transaction, and the batch would then open a hanging
        one. So the verification is repeated in that case.

        :raises TransactionRefused: see `enter`.
        """
        wanted = [(tp.topic, tp.partition)]
        if not replica.serving:  # it may be so new a leader that the change has not been announced
            self._verified.forget(producer.producer_id)
        for _ in range(MAX_VERIFICATIONS):
            if self._verified.use(name, producer, wanted):
                return
            before = replica.producers.state.transactions.last_ends.get(producer.producer_id)
            if not await self._entries.submit(((name, producer), add), wanted):
                await self.enter(name, producer, wanted, add)
            if replica.producers.state.transactions.last_ends.get(producer.producer_id) == before:
                return
        raise TransactionRefused(
            errors.CONCURRENT_TRANSACTIONS, "the producer's transactions end faster than they begin"
        )

    async def obtain_permit(self, group: GroupID, name: str, producer: ProducerEpoch, *, add: bool) -> bool:
        """Enter a locally led partition, and return whether the producer has a permit now.
        Without one, its batch needs `admit`."""
        replica = self._replicas.groups.get(group)
        if replica is not None and replica.tp is not None:
            with suppress(NebulaError):  # `admit` meets the same error, and reports it
                await self._entries.submit(((name, producer), add), [(replica.tp.topic, replica.tp.partition)])
        return bool(self._verified.of(name, producer))

    async def _enter_all(self, key: tuple[NamedProducer, bool], partitions: list[TransactionPartition]) -> bool:
        """Enter several partitions at once.
        Return False if only some may be in the transaction, so that each has to ask."""
        (name, producer), add = key
        if self._verified.use(name, producer, partitions):
            return True
        if add and self._verified.of(name, producer):  # a recall needs the permit that this node has
            await self.enter(name, producer, partitions, add)
            return True
        try:
            ask = partial(self.enter, name, producer, partitions, add, True)
            await self._verified.learn(name, producer, ask, is_delegation=add)
        except TransactionRefused as refused:
            if add or refused.kafka_code != errors.TRANSACTION_ABORTABLE or len(partitions) == 1:
                raise
            return False
        return True

    async def _ask(
        self, name: str, producer: ProducerEpoch, partitions: list[TransactionPartition], add: bool, wants_permit: bool
    ) -> tuple[int, list[TransactionPartition]]:
        """Ask the coordinator once. Return its error code, and the transaction's partitions if it lists them."""
        location = self.locate(name)
        leader = self._cluster.live_leader(location[1])[0] if location is not None else None
        if leader is None:
            return errors.COORDINATOR_NOT_AVAILABLE, []
        me, request = self._cluster.me.node, (name, *producer, partitions)
        if leader == me:
            return await (self._delegate(*request, me) if add and wants_permit else self._answer(*request, add))
        try:
            if not wants_permit:
                return await self._calls.ask(leader, enter_transaction, *request, add), []
            if add:
                return await self._calls.ask(leader, delegate_transaction, *request, me)
            return await self._calls.ask(leader, verify_transaction, *request)
        except NebulaError:
            return errors.COORDINATOR_NOT_AVAILABLE, []

    def _entered(
        self, name: str, producer_id: int, epoch: int, partitions: list[TransactionPartition], add: bool
    ) -> Deferred[int]:
        """Handle a peer's request to add or verify partitions, and return a Kafka error code."""
        return self._answer(name, producer_id, epoch, partitions, add).addCallback(lambda answer: answer[0])

    def _delegate(
        self, name: str, producer_id: int, epoch: int, partitions: list[TransactionPartition], node: NodeName
    ) -> Deferred[tuple[int, list[TransactionPartition]]]:
        """Add partitions. Return a Kafka error code, and the partitions of a permit for `node`."""

        def added(code: int) -> tuple[int, list[TransactionPartition]]:
            location = self.locate(name)
            shard = self._led.get(location[0]) if location is not None and not code else None
            return code, sorted(shard.delegate(name, ProducerEpoch(producer_id, epoch), node)) if shard else []

        return self._entered(name, producer_id, epoch, partitions, True).addCallback(added)

    def _answer(
        self, name: str, producer_id: int, epoch: int, partitions: list[TransactionPartition], add: bool = False
    ) -> Deferred[tuple[int, list[TransactionPartition]]]:
        """Add or verify partitions.
        Return a Kafka error code and, after a verification, all partitions of the transaction."""

        async def answer() -> tuple[int, list[TransactionPartition]]:
            producer = ProducerEpoch(producer_id, epoch)
            try:
                if not add:
                    return 0, sort_partitions(await self.verify(name, producer, partitions))
                await self.add(name, producer, partitions)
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
        if not await shard.still_leads():
            raise TransactionRefused(errors.NOT_COORDINATOR)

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
                if refused.kafka_code not in RETRIABLE_ERRORS:
                    await self._confirm(shard)
                raise
            # A reserved partition gets its marker from any coordinator.
            # If that has a higher epoch, no late batch can follow it.
            is_added = row is not before or name in shard.delegations
            if not written and (not is_added or not shard.ends_in_next_epoch(name, row.producer)):
                await self._confirm(shard)
            if row.status.ending:
                self._sender.send(shard, (name,))
            return row


def _with_id(
    transition: Callable[[Transaction | None, int], Transaction], fresh_id: int, row: Transaction | None
) -> Transaction:
    return transition(row, fresh_id)


def _begin(
    producer: ProducerEpoch | None, timeout_ms: int, now_ms: int, row: Transaction | None, fresh_id: int
) -> Transaction:
    return transitions.begin(row, producer, timeout_ms, now_ms, fresh_id)


TIMEOUT_CHECK_S, EXPIRY_CHECK_S = 10.0, 3600.0
"""Seconds between checks for timed-out transactions, and between checks for expired IDs."""
EXPIRY_MS = 7 * 24 * 3_600_000
"""transactional.id.expiration.ms: the time after its last use at which an ID expires."""
IDS_PER_TICK = 1_000
"""The number of IDs checked per tick."""


class TransactionShards(Shards[TransactionShard]):
    """All transactional ids that this node coordinates, with their timeouts and expiry.

    `sender` ends their transactions in the partitions.
    """

    def __init__(self, clock: DatedClock, sender: MarkerSender, size: Callable[[str], int]) -> None:
        super().__init__(lambda index, replica: TransactionShard(index, replica, clock, size), clock)
        self._wall_ms, self._doubt_ms = clock.wall_ms, clock.doubt_ms
        self._sender = sender
        self._next_timeout_check_at = self._next_expiry_at = 0.0
        self._expiry_steps: Iterator[None] = iter(())

    def tick(self) -> None:
        """Abort transactions that have timed out, resend markers, and expire unused IDs."""
        super().tick()
        now = self.now()
        if now >= self._next_timeout_check_at:
            self._next_timeout_check_at = now + TIMEOUT_CHECK_S
            for shard in self.all():
                self._abort_timed_out(shard, now)
                shard.expire_reservations(now)
        for shard in [each for each in self._shards.values() if each.ending]:
            if shard.alive and shard.loaded:
                self._sender.send(shard, shard.ending)
        self._sender.tick(now)
        if now >= self._next_expiry_at:
            self._next_expiry_at = now + EXPIRY_CHECK_S
            self._expiry_steps = self._expire_ids()
        next(self._expiry_steps, None)

    def _abort_timed_out(self, shard: TransactionShard, now: float) -> None:
        for name in [name for name, until in shard.ongoing.items() if until <= now]:
            done = shard.change(name, partial(_abort, self._wall_ms()))
            done.addErrback(lambda failure: failure.trap(TransactionRefused) and None)  # the next sweep retries it

    def _expire_ids(self) -> Iterator[None]:
        """Delete expired IDs, a portion at each step."""
        for shard in self.all():
            names = iter(list(shard.rows))
            while chunk := list(islice(names, IDS_PER_TICK)):
                if shard.alive:
                    shard.forget(chunk, self._wall_ms() - self._doubt_ms() - EXPIRY_MS)
                yield


def _abort(now_ms: int, row: Transaction | None) -> Transaction:
    if row is None or row.status is not TransactionStatus.ONGOING:
        raise TransactionRefused(errors.INVALID_TXN_STATE)
    return transitions.fence(row, now_ms)
