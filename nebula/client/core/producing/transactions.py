"""A client's transactions, which commit records and group offsets atomically (KIP-98, KIP-360, KIP-447).

Where the cluster has `transaction.version` 2, the client uses KIP-890's protocol: brokers add the partitions, and each
end of a transaction returns the next epoch. Elsewhere the client adds the partitions, and asks for the next epoch
when it needs one.

Rules:

1. One transaction is open at a time, and the client publishes in no other way.
   A partition is added to it before its first batch is stored.
2. A transaction of which one record was not stored cannot be committed.
3. After a transaction that was not committed, or in which a request got no response, the producer continues in the next
   epoch. So a late request cannot add records or offsets to the next transaction, or end it.
4. A fenced producer never fences its successor: it requests the next epoch under its last one, which brokers refuse.
5. A consumer takes the ID over before it reads its group's offsets, which an open transaction would hold back.
"""

from collections.abc import Callable, Mapping
from enum import Enum, auto
from typing import TYPE_CHECKING, Any, Protocol

from nebula.client.core.connections.apis import (
    ADD_OFFSETS_TO_TXN,
    ADD_PARTITIONS_TO_TXN,
    DESCRIBE_TRANSACTIONS,
    END_TXN,
    INIT_PRODUCER_ID,
    KIP_890,
    TXN_OFFSET_COMMIT,
    ApiKey,
    Body,
    by_topic,
)
from nebula.client.core.connections.cluster import NotRetried, error_without_remedy
from nebula.client.core.membership.commits import (
    CommittedOffset,
    Coordinator,
    CoordinatorKind,
    TransactionalProducer,
    commit,
)
from nebula.errors.client import (
    CancelledByCaller,
    ClientClosed,
    ClientError,
    ConnectError,
    ConnectionLost,
    DeliveryError,
    InvalidArgument,
    NoSuchTopic,
    OutOfOrderSequence,
    ProducerFenced,
    TimedOut,
    TransactionAborted,
    TransactionMisuse,
    TransactionUnknown,
)
from nebula.model import TopicPartition
from nebula.wire import errors

if TYPE_CHECKING:
    from nebula.client.core.connections.cluster import Cluster
    from nebula.client.core.connections.connection import Connection
    from nebula.client.core.loop import Promise
    from nebula.client.core.producing.batches import OutgoingBatch, PartitionQueue
    from nebula.wire import bodies

FENCED = frozenset((errors.INVALID_PRODUCER_EPOCH, errors.INVALID_PRODUCER_ID_MAPPING, errors.PRODUCER_FENCED))
OVER = FENCED | {errors.INVALID_TXN_STATE, errors.TRANSACTION_ABORTABLE}
"""Errors after which a transaction cannot continue: it timed out, was aborted,
or another producer has taken over the ID."""
LOST_GENERATION = frozenset((
    errors.UNKNOWN_MEMBER_ID, errors.ILLEGAL_GENERATION, errors.FENCED_INSTANCE_ID, errors.REBALANCE_IN_PROGRESS,
))  # fmt: skip
"""Errors that mean that the member's records may have gone to others."""
PASSING = DeliveryError, OutOfOrderSequence
"""Errors of a record that need not come again in the next transaction."""
ABORT_S = 5.0
"""The maximum seconds spent aborting a failed transaction.
Otherwise the next transaction aborts it, or the cluster's timeout."""
SEQUENCES = 1 << 31
"""Sequence numbers wrap here (KIP-98)."""
NOBODY = -1, -1


class TransactionPhase(Enum):
    """The phase of the client's transaction."""

    NONE = auto()
    BEGINNING = auto()
    OPEN = auto()
    ENDING = auto()


class HoldsRecords(Protocol):
    """The producer's interface to transactions."""

    def drop(self, error: ClientError) -> None: ...
    def pump_soon(self) -> None: ...


class Flushes(Protocol):
    """The publisher's interface to transactions."""

    async def flush(self, deadline: float) -> None: ...


class OffsetSource(Protocol):
    """The interface of a group's consumer to transactions."""

    @property
    def coordinator(self) -> Coordinator: ...
    @property
    def membership(self) -> Any: ...
    def uncommitted_offsets(self) -> dict[TopicPartition, CommittedOffset]: ...
    def note_committed(self, offsets: Mapping[TopicPartition, CommittedOffset], /) -> None: ...
    def rewind(self) -> None: ...
    def start_over(self) -> None: ...


class TransactionalIdCoordinator(Coordinator):
    """The transaction coordinator of one transactional ID."""

    kind = CoordinatorKind(1, "transactional id", "WRITE", "TRANSACTIONAL_ID")


class ClientTransactions:
    """The transactions of a client with the setting `transactional_id`."""

    def __init__(self, cluster: Cluster, name: str, owner: HoldsRecords) -> None:
        settings = cluster.settings
        if not name or settings.acks != -1 or not settings.idempotence:
            raise InvalidArgument("transactional_id must not be empty, and requires acks=-1 and idempotence=True")
        self.name = name
        self.is_resend = False
        """Whether the transactions send dead letters back, so that their records may be compressed to fit."""
        self.phase = TransactionPhase.NONE
        self.over: ClientError | None = None
        """Why this client can begin no transaction any more."""
        self._cluster = cluster
        self._loop = cluster.loop
        self._owner = owner
        self._coordinator = TransactionalIdCoordinator(cluster, name)
        self._identity = NOBODY
        """Producer id and epoch."""
        self._renew_first = True
        """The next transaction begins with another epoch."""
        self._kip_890 = False
        """Whether KIP-890's protocol is in use. It changes only together with the epoch."""
        self._begun = False
        """The coordinator may know of the open transaction."""
        self._error: ClientError | None = None
        """Why the open transaction cannot be committed."""
        self._partitions: set[TopicPartition] = set()
        """The partitions of the open transaction."""
        self._wanted: set[TopicPartition] = set()
        """The partitions that have records and still need to be added to the transaction."""
        self._adding = False
        self._reason_lookup: Promise[None] | None = None
        """Finds out why the transaction is over."""
        self._renewing: Promise[None] | None = None
        """The next epoch is being asked for."""

    # The interface for publishing.

    def check(self) -> None:
        """Check that a record can be published now. :raises ClientError: it cannot."""
        if self.over is not None:
            raise type(self.over)(self.over.text)
        if self.phase is not TransactionPhase.OPEN:
            raise TransactionMisuse(f"no transaction of {self.name!r} is open")
        if self._error is not None:
            reason = self._reason(self._error)
            raise type(reason)(reason.text) from reason.__cause__

    @property
    def sends(self) -> bool:
        """Whether batches may be sent."""
        return self.phase is TransactionPhase.OPEN and self._error is None and self._reason_lookup is None

    @property
    def aborts(self) -> bool:
        """Whether the transaction is going to abort, which makes retrying a batch pointless."""
        return self.phase is not TransactionPhase.OPEN or self._error is not None

    def highest(self, api_key: int) -> int | None:
        """The highest version of a request in the protocol that is in use; None if that is the client's usual one."""
        return KIP_890.get(api_key) if self._kip_890 else None

    def number(self, queue: PartitionQueue, batch: OutgoingBatch) -> bool:
        """Give a batch its sequence number.
        False: its partition has to be added first; the producer is pumped when it is."""
        if self._kip_890:
            self._begun = True
        elif queue.tp not in self._partitions:
            self._wanted.add(queue.tp)
            if not self._adding:
                self._adding = True
                self._loop.background(self._add())
            return False
        if batch.producer[0] < 0:
            if queue.identity != self._identity:
                queue.identity, queue.sequence = self._identity, 0
            batch.producer = (*self._identity, queue.sequence)
            queue.sequence = (queue.sequence + len(batch.rows)) % SEQUENCES
        return True

    async def _add(self) -> None:
        """Add the pending partitions to the transaction.
        A response that arrives after it has ended does not affect the next one."""
        wanted, self._wanted = self._wanted, set()
        partitions = self._partitions
        body: bodies.AddPartitionsToTxnRequest = {
            "v3_and_below_transactional_id": self.name,
            "v3_and_below_producer_id": self._identity[0],
            "v3_and_below_producer_epoch": self._identity[1],
            "v3_and_below_topics": [
                {"name": topic, "partitions": [tp.partition for tp in tps]} for topic, tps in by_topic(sorted(wanted))
            ],
        }

        async def once() -> None:
            if partitions is not self._partitions:
                return
            response = await self._call(ADD_PARTITIONS_TO_TXN, body, deadline)
            codes = {
                row["partition_error_code"]
                for topic in response["results_by_topic_v3_and_below"]
                for row in topic["results_by_partition"]
            }
            for code in codes - {errors.NONE, errors.OPERATION_NOT_ATTEMPTED}:
                self._coordinator.refused(code, ", adding partitions to the transaction")

        self._begun, deadline = True, self._loop.now + self._cluster.settings.delivery_timeout
        try:
            await self._cluster.retried("adding partitions to a transaction", once, deadline)
            partitions |= wanted  # of that transaction, which may be over
        except ClientError as failed:
            if partitions is self._partitions and (failed.kafka_code not in OVER or not self.lost()):
                self.fail(failed)
        finally:
            self._adding = False
            self._owner.pump_soon()

    def fail(self, error: ClientError) -> None:
        """Mark the open transaction as failed, because a record was not stored. Queued records need not be sent."""
        if self.phase is TransactionPhase.OPEN and self._error is None:
            self._error = error
            self._loop.soon(self._owner.drop, self._reason(error))

    def lost(self) -> bool:
        """Find out why a broker has rejected the transaction, and fail its records with that error.
        False if they have already failed."""
        if self.aborts:
            return False
        if self._reason_lookup is None:
            self._reason_lookup = self._loop.background(self._fail_with_abort_reason())
        return True

    async def _fail_with_abort_reason(self) -> None:
        try:
            self.fail(await self._abort_reason())
        finally:
            self._reason_lookup = None

    # Beginning and ending.

    async def begin(self, deadline: float) -> None:
        """Open a transaction. The first one takes over the ID, and fences its previous owner.

        :raises TransactionMisuse: one is open. :raises ProducerFenced: another producer has the id.
        """
        if self._cluster.closed:
            raise ClientClosed()
        if self.over is not None:
            raise type(self.over)(self.over.text)
        if self.phase is not TransactionPhase.NONE:
            raise TransactionMisuse(
                f"a transaction of {self.name!r} is already open, and a client can have only one at a time"
            )
        self.phase, ready, self._wanted = TransactionPhase.BEGINNING, False, set()
        try:
            await self._next_epoch(deadline)
            ready = True
        finally:
            self.phase = TransactionPhase.OPEN if ready else TransactionPhase.NONE
            self._error = None

    async def end_earlier(self, deadline: float) -> None:
        """End any transaction that this ID left open, so that consumers need not wait for its timeout.
        `begin` reports a failure."""
        if self.phase is TransactionPhase.NONE and self.over is None:
            try:
                await self._next_epoch(deadline)
            except CancelledByCaller, ClientClosed:
                raise
            except ClientError:
                pass

    async def commit(self, publisher: Flushes, reader: OffsetSource | None, deadline: float) -> None:
        """Commit the open transaction, with the offsets of the records that the program has received from `reader`.

        :raises TransactionUnknown: it may be committed. :raises ClientError: it is aborted.
        """
        if self.phase is not TransactionPhase.OPEN:
            raise ClientClosed("the client was closed during the transaction, so the transaction is aborted")
        try:
            await self._stored(publisher, deadline)
            self.phase = TransactionPhase.ENDING
            offsets = reader.uncommitted_offsets() if reader is not None else {}
            if reader is not None and offsets:
                await self._add_offsets(reader, offsets, deadline)
            if self._begun:
                await self._decide(deadline)
        except TransactionUnknown:
            self._renew_first, self.phase = True, TransactionPhase.NONE
            if reader is not None:
                reader.start_over()
            raise
        except Exception:
            await self.abort(publisher, reader, self._loop.now + ABORT_S)
            raise
        self._begun, self.phase = False, TransactionPhase.NONE
        self._partitions = set()
        if reader is not None:
            reader.note_committed(offsets)

    async def wait_for_markers(self, deadline: float) -> None:
        """Wait until all partitions of the last commit have their markers, which makes its records readable.

        :raises ClientError: that is not confirmed by the deadline.
        """
        cluster = self._cluster
        body: bodies.DescribeTransactionsRequest = {"transactional_ids": [self.name]}

        async def is_committing() -> bool:
            response = await self._coordinator.call("main", DESCRIBE_TRANSACTIONS, body, cluster.timeout(deadline))
            row = response["transaction_states"][0]
            if row["error_code"]:
                self._coordinator.refused(row["error_code"])
            return bool(row["transaction_state"] == "PrepareCommit")

        while await cluster.retried("describing a transaction", is_committing, deadline):
            if self._loop.now >= deadline:
                raise TimedOut(f"the markers of the transaction of {self.name!r} are not written yet")
            await self._loop.sleep(cluster.settings.retry_first)

    async def abort(self, publisher: Flushes, reader: OffsetSource | None, deadline: float) -> None:
        """Abort the open transaction. `reader` gives its records to the program again."""
        self.phase, identity = TransactionPhase.ENDING, self._identity
        self._owner.drop(TransactionAborted("it was aborted before the record was stored"))
        try:
            # Wait for in-flight batches: one that arrived after EndTxn would wait for the timeout.
            await publisher.flush(deadline)
            if self._reason_lookup is not None:
                await self._reason_lookup
            if self._begun and self.over is None:
                await self._cluster.retried("aborting a transaction", lambda: self._end(False, deadline), deadline)
        except ClientError:
            pass  # the next transaction ends this one first, and the cluster does after its timeout
        finally:
            if self._begun and self._identity == identity:  # rule 3, also if the wait for the batches has failed
                self._renew_first = True
            self._begun, self.phase = False, TransactionPhase.NONE
            self._partitions = set()
            if reader is not None:
                reader.rewind()

    async def _stored(self, publisher: Flushes, deadline: float) -> None:
        """Wait until all records are stored. :raises ClientError: one was not."""
        try:
            await publisher.flush(deadline)
        except TimedOut as late:
            raise TransactionAborted(f"the timeout expired: {late.text}") from late
        if self._error is not None:
            raise self._reason(self._error)

    def _reason(self, error: ClientError) -> ClientError:
        """The error to raise: `TransactionAborted` if retrying the transaction can help,
        otherwise the original error."""
        is_transient = (error.retriable and not isinstance(error, NoSuchTopic)) or isinstance(error, PASSING)
        if isinstance(error, TransactionAborted) or not is_transient:
            return error
        reason = TransactionAborted(f"a record was not stored: {error_without_remedy(error)}")
        reason.__cause__ = error
        return reason

    # Requests.

    def _producer_fields(self) -> TransactionalProducer:
        producer_id, epoch = self._identity
        return {"transactional_id": self.name, "producer_id": producer_id, "producer_epoch": epoch}

    async def _call[RequestT: Body, ResponseT: Body](
        self, api_key: ApiKey[RequestT, ResponseT], body: RequestT, deadline: float
    ) -> ResponseT:
        try:
            timeout = self._cluster.timeout(deadline)
            return await self._coordinator.call("main", api_key, body, timeout, self.highest(api_key))
        except ClientError as failed:
            self._note_failure(failed)
            raise

    def _note_failure(self, error: ClientError) -> None:
        """Give up the epoch after this transaction if the failed request may still reach the broker (rule 3)."""
        if _may_arrive(error):
            self._renew_first = True

    async def _next_epoch(self, deadline: float) -> None:
        """Ensure that the next transaction has its own epoch. Concurrent callers share one request."""
        while self._renewing is not None:
            await self._renewing
        if not self._renew_first:
            return
        self._renewing = done = self._loop.promise()
        try:
            await self._renew(deadline)
        finally:
            self._renewing = None
            done.resolve(None)

    async def _renew(self, deadline: float) -> None:
        """Get the next epoch, which aborts any open transaction.

        :raises ProducerFenced: another producer has the ID.
        """

        again = True

        async def once() -> None:
            nonlocal again
            body: bodies.InitProducerIdRequest = {
                **self._producer_fields(),
                "transaction_timeout_ms": int(self._cluster.settings.transaction_timeout * 1000),
            }
            try:
                response = await self._call(INIT_PRODUCER_ID, body, deadline)
            except ClientError as failed:
                # Brokers accept the previous epoch in this request,
                # so a late one is harmless only after another renewal.
                again = again or (_may_arrive(failed) and self._identity != NOBODY)
                raise
            self._identity = response["producer_id"], response["producer_epoch"]
            self._kip_890 = _has_kip_890(await self._coordinator.connection("main", deadline))

        try:
            while again:
                again = False
                await self._cluster.retried(f"initializing the transactional id {self.name!r}", once, deadline)
        except ClientError as refused:
            if refused.kafka_code == errors.INVALID_TRANSACTION_TIMEOUT:
                raise InvalidArgument(
                    f"the cluster refuses transaction_timeout={self._cluster.settings.transaction_timeout:g}: it must "
                    "be between 0.001 and 900 seconds (with Apache Kafka, at most transaction.max.timeout.ms)",
                    kafka_code=refused.kafka_code,
                ) from None
            if refused.kafka_code not in FENCED:
                raise
            self.over = ProducerFenced(
                f"another producer has fenced {self.name!r}, or an operator has aborted its transaction"
            )
            raise self.over from refused
        self._renew_first = self._begun = False
        self._partitions = set()

    async def _abort_reason(self) -> ClientError:
        """The reason why the cluster ended the transaction.
        If the next epoch is available, no other producer has the ID."""
        self._renew_first = True
        try:
            await self._renew(self._loop.now + self._cluster.settings.request_timeout)
        except ProducerFenced as fenced:
            return fenced
        except ClientError as failed:
            return TransactionAborted(
                f"the cluster has ended it, and the reason could not be determined: {error_without_remedy(failed)}"
            )
        limit = self._cluster.settings.transaction_timeout
        return TransactionAborted(
            f"it was open for more than {limit:g} s (transaction_timeout), or an operator aborted it"
        )

    async def _add_offsets(self, reader: OffsetSource, offsets: Any, deadline: float) -> None:
        """Commit offsets of the reader's group with the transaction.

        :raises TransactionAborted: others may have its records, or the transaction is over.
        """
        member, group = reader.membership, reader.coordinator

        async def once() -> None:
            if not self._kip_890:
                request: bodies.AddOffsetsToTxnRequest = {**self._producer_fields(), "group_id": group.group}
                await self._call(ADD_OFFSETS_TO_TXN, request, deadline)
            try:
                await commit(
                    group,
                    offsets,
                    deadline,
                    member.generation,
                    member.member,
                    member.instance,
                    self._producer_fields(),
                    self.highest(TXN_OFFSET_COMMIT),
                )
            except ClientError as failed:
                self._note_failure(failed)
                if failed.kafka_code not in LOST_GENERATION:
                    raise
                text = f"group {group.group!r} has reassigned the partitions to other members"
                raise NotRetried(TransactionAborted(text)) from failed

        self._begun = True
        await self._retry_while_open("committing offsets in a transaction", once, deadline)

    async def _retry_while_open(self, what: str, once: Callable[[], Any], deadline: float) -> None:
        """Try until the deadline. :raises TransactionAborted: the transaction or the timeout is over."""
        try:
            await self._cluster.retried(what, once, deadline)
        except NotRetried as final:
            raise final.error from final.__cause__
        except ClientError as failed:
            if failed.kafka_code in OVER:
                raise await self._abort_reason() from failed
            raise self._reason(failed)  # noqa: B904  # it may be the same error, which must not be its own cause

    async def _decide(self, deadline: float) -> None:
        """Commit at the coordinator.

        :raises TransactionUnknown: the outcome is unknown.
        :raises ClientError: it did not commit.
        """
        doubt = False

        async def once() -> None:
            nonlocal doubt
            try:
                await self._end(True, deadline)
            except ClientError as failed:
                doubt = doubt or _has_unknown_outcome(failed)
                raise

        try:
            await self._cluster.retried("committing a transaction", once, deadline)
        except ClientError as failed:
            if failed.kafka_code in OVER:
                reason = await self._abort_reason()
                if doubt and self._renew_first:  # the ID's new owner may have taken it over after the commit
                    raise TransactionUnknown(
                        f"an earlier attempt had no definite response, and now {error_without_remedy(reason)}"
                    ) from failed
                raise reason from failed
            if doubt:
                raise TransactionUnknown(f"last error: {error_without_remedy(failed)}") from failed
            raise self._reason(failed)  # noqa: B904  # it may be the same error, which must not be its own cause

    async def _end(self, committed: bool, deadline: float) -> None:
        request: bodies.EndTxnRequest = {**self._producer_fields(), "committed": committed}
        response = await self._call(END_TXN, request, deadline)
        if self._kip_890:
            self._identity, self._renew_first = (response["producer_id"], response["producer_epoch"]), False


def _has_kip_890(connection: Connection) -> bool:
    """Whether the cluster has enabled KIP-890's protocol, and this connection has the versions for it."""
    return (
        connection.usable
        and connection.features.get("transaction.version", 0) >= 2
        and all(connection.version(api_key, version) == version for api_key, version in KIP_890.items())
    )


def _may_arrive(error: ClientError) -> bool:
    """Whether a request that failed with this error may still be on its way to the broker."""
    return error.kafka_code is None and _has_unknown_outcome(error)


def _has_unknown_outcome(error: ClientError) -> bool:
    """Whether a request that failed with this error may have been executed."""
    if error.kafka_code is not None:
        return error.retriable
    return isinstance(error, ConnectionLost) or not isinstance(error, ConnectError)
