"""Sends ready batches in Produce requests, and settles or retries each batch according to the response."""

import struct
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Protocol

from nebula.client.core.connections.apis import INIT_PRODUCER_ID, METADATA, PRODUCE
from nebula.client.core.connections.cluster import Cluster, pause
from nebula.client.core.connections.connection import Connection, NodeResponse
from nebula.client.core.connections.network import Address
from nebula.client.core.producing.batches import OutgoingBatch, PartitionQueue, Publications
from nebula.client.core.producing.conditions import ConditionalBatch
from nebula.client.core.producing.transactions import OVER
from nebula.client.core.settings import CODECS
from nebula.errors.client import (
    ClientClosed,
    ClientError,
    ConnectionLost,
    DeliveryUnknown,
    InvalidRecord,
    NodeSilent,
    NoSuchTopic,
    UnsupportedByBroker,
    from_kafka,
)
from nebula.errors.words import format_count
from nebula.levels import ELEVENTH
from nebula.model import NebulaError
from nebula.records.compression import GZIP, ZSTD
from nebula.records.letters import failure_of
from nebula.records.retries import RetryState
from nebula.records.schedules import target_of
from nebula.wire import errors

if TYPE_CHECKING:
    from nebula.client.core.loop import Promise
    from nebula.client.core.producing.transactions import ClientTransactions
    from nebula.wire import bodies

SEQUENCES = 1 << 31
"""Sequence numbers wrap here (KIP-98)."""
FOREVER = float("inf")
MAX_UNCONFIRMED_BYTES = 64 << 10
"""The bytes that count as sent at once with acks=0, because a socket's buffer takes them. More could still be in this
process when `flush` returns, and `close` would discard them."""
NO_NUMBERS = (-1, -1, -1)
DUPLICATE_SEQUENCE, UNKNOWN_PRODUCER = 46, 59
UNKNOWN_OUTCOME_ERRORS = {errors.REQUEST_TIMED_OUT, errors.NOT_ENOUGH_REPLICAS_AFTER_APPEND}
"""Errors after which the batch may be in the log: a timeout, and too few replicas after the append."""
RECORD_ERRORS = {errors.INVALID_TIMESTAMP, errors.INVALID_RECORD}
"""Errors for which some records of a batch are to blame. The others are sent again without them."""
SEQUENCE_ERRORS = {errors.OUT_OF_ORDER_SEQUENCE_NUMBER, errors.INVALID_PRODUCER_EPOCH, UNKNOWN_PRODUCER}
COPY_CODECS = GZIP, ZSTD
"""The codecs with which a dead letter, a retry or a resent record is sent again if it is too large, because its
original may have been compressed. Every consumer can read the first."""
Planned = list[tuple[PartitionQueue, OutgoingBatch]]


class SettlesBatches(Protocol):
    """The producer's interface to the sender."""

    closed: ClientError | None

    def settle(self, batch: OutgoingBatch, error: ClientError | None, partition: int = -1, base: int = -1) -> None: ...
    def refuse_unnumbered(self, error: ClientError) -> None: ...
    def pump_soon(self) -> None: ...


class Sender:
    """Plans the next batch of each queue, then sends them all:
    a request has at most one batch of each partition."""

    def __init__(self, cluster: Cluster, owner: SettlesBatches, transactions: ClientTransactions | None = None) -> None:
        self._cluster = cluster
        self._loop = cluster.loop
        self._settings = cluster.settings
        self._owner = owner
        self._transactions = transactions
        self._plans: dict[Connection, Planned] = {}
        self._identity = ProducerIdentity(cluster, owner.pump_soon, self._on_producer_id_error)
        self._finding_leaders: set[str] = set()
        self._watched: set[Connection] = set()
        """Connections that are being made."""
        self._avoided: dict[Address, tuple[float, int]] = {}
        """Nodes that could not be reached: until when they are avoided, and their failures in a row.
        At most one for each known node."""
        self.last_error: ClientError | None = None
        self._codec = CODECS[self._settings.compression]
        self._numbered = self._settings.idempotence and self._settings.acks == -1
        self._window = self._settings.max_in_flight if self._numbered or not self._settings.acks else 1

    # Planning.

    def send_ready(self, queues: list[PartitionQueue], now: float, flushing: bool) -> float:
        """Send every batch that may be sent now. Returns when to call this again."""
        wake, has_more = FOREVER, True
        while has_more:
            unsent = 0
            for queue in queues:
                unsent += len(queue.waiting) + len(queue.again)
                due = self._plan(queue, now, flushing)
                if due < wake:
                    wake = due
            has_more = 0 < self._send_planned() < unsent
        return wake

    def _plan(self, queue: PartitionQueue, now: float, flushing: bool) -> float:
        """Plan the queue's next batch if it may be sent now. Returns when to call this again."""
        if queue.sent and queue.node.late:
            self._abandon_stalled(queue)
        wake = queue.expires_at
        # In a transaction only one batch is in flight, so that a rejected one's sequence numbers can be reused.
        if queue.sent and (queue.again or self._transactions is not None):
            return wake
        if self._transactions is not None and not self._transactions.sends:
            return wake
        if queue.pause_until > now:
            return min(wake, queue.pause_until)
        batch, ready_at = self._next(queue, now, flushing)
        if batch is None:
            return min(wake, ready_at)
        if queue.sent and ConditionalBatch in (batch.__class__, queue.sent[0].__class__):
            return wake
        connection = self._leader(queue)
        if connection is None and self._numbered and self._transactions is None and self._identity.given is None:
            self._identity.ask()  # while the connection is being made
        if connection is None or (queue.sent and queue.node is not connection):
            return wake
        if connection.muted_until > now:
            return min(wake, connection.muted_until)
        if batch.__class__ is ConditionalBatch and connection.supported_level < ELEVENTH:
            self._refuse_conditions(queue, batch, connection)
            return wake
        plan = self._plans.get(connection)
        if plan is None:
            if connection.in_flight >= self._window:
                return wake
        elif sum(each.size for _queue, each in plan) + batch.size > self._settings.max_request_bytes:
            return wake
        if self._number(queue, batch):
            self._plans.setdefault(connection, []).append((queue, batch))
        return wake

    def _refuse_conditions(self, queue: PartitionQueue, batch: OutgoingBatch, connection: Connection) -> None:
        """Fail a batch whose conditions the broker would ignore.
        A new connection is tried first, because a node reports no level until it has found its cluster."""
        if isinstance(batch.error, UnsupportedByBroker):
            (queue.again if batch in queue.again else queue.waiting).remove(batch)
            queue.sent.append(batch)
            self._give_up(queue, batch, batch.error)
        elif connection.in_flight or connection in self._plans:
            return
        else:
            batch.error = UnsupportedByBroker(
                f"IDs and if_version need Nebula 0.9.0, which {connection.address} is not"
            )
            connection.close()
        self._owner.pump_soon()

    def _next(self, queue: PartitionQueue, now: float, flushing: bool) -> tuple[OutgoingBatch | None, float]:
        """The next batch to send; or None, and when the first waiting one has lingered long enough."""
        if queue.again:
            # If the chain is broken, batches with old numbers are sent first, to learn whether they are in the log.
            probes = [batch for batch in queue.again if batch.producer[0] >= 0] if queue.broken else []
            return (probes or queue.again)[0], FOREVER
        if not queue.waiting:
            return None, FOREVER
        batch = queue.waiting[0]
        is_awaiting = queue.awaited_calls and now < queue.awaited_until and not flushing
        if is_awaiting and batch.__class__ is ConditionalBatch and len(queue.waiting) == 1:
            return None, queue.awaited_until
        full = batch.closed or batch.size >= self._settings.batch_bytes
        if full or flushing or not queue.sent or batch.created + self._settings.linger <= now:
            return batch, FOREVER
        return None, batch.created + self._settings.linger

    def _number(self, queue: PartitionQueue, batch: OutgoingBatch) -> bool:
        """Give the batch its sequence number. False: not possible yet; the producer is pumped when it is."""
        if self._transactions is not None:
            return self._transactions.number(queue, batch)
        if not (self._numbered or batch.__class__ is ConditionalBatch) or batch.producer[0] >= 0:
            return True
        if queue.broken:
            if any(other.producer[0] >= 0 for other in (*queue.sent, *queue.again)):
                return False
            queue.identity, queue.broken = None, False
        if queue.identity is None:
            if self._identity.given is None or self._identity.given == queue.used:
                self._identity.ask()
                return False
            queue.identity, queue.sequence = self._identity.given, 0
        batch.producer = queue.identity[0], queue.identity[1], queue.sequence
        queue.sequence = (queue.sequence + len(batch.rows)) % SEQUENCES
        return True

    def _on_producer_id_error(self, error: ClientError) -> None:
        """Handle a failure to get a producer ID. If it is permanent, fail the batches that wait for one."""
        if not self._finding_leaders or self.last_error is None:  # a missing leader is the more useful cause
            self.last_error = error
        if not error.retriable:
            self._owner.refuse_unnumbered(error)

    # Finding the leader.

    def _leader(self, queue: PartitionQueue) -> Connection | None:
        """A usable connection to the leader. None while there is none; the producer is pumped when there is one."""
        address = self._reachable_leader(queue)
        if address is None:
            self._find_leader_soon(queue)
            return None
        connection = self._cluster.connection(address, "produce")
        if connection.usable:
            return connection
        if connection not in self._watched:
            self._watched.add(connection)
            connection.ready.then(partial(self._connected, connection))
        return None

    def _abandon_stalled(self, queue: PartitionQueue) -> None:
        """Handle a stalled node. If another node leads the partition now, close the connection, so that the batches go
        to the new leader.
        """
        address = self._cluster.metadata.nodes.get(self._cluster.metadata.leader(queue.tp))
        if address not in (None, queue.node.address):
            queue.node.close(
                NodeSilent(f"{queue.node.address} did not respond, and {address} is now the leader of {queue.tp}")
            )

    def _reachable_leader(self, queue: PartitionQueue) -> Address | None:
        """The leader's address, if the leader is known, is not hung, and has not just refused a connection."""
        address = self._cluster.metadata.nodes.get(self._cluster.metadata.leader(queue.tp))
        if address is None or self._cluster.hangs(address):
            return None
        return None if self._avoided and self._avoided.get(address, (0.0, 0))[0] > self._loop.now else address

    def _connected(self, connection: Connection, ready: Promise[None]) -> None:
        error = ready.error
        self._watched.discard(connection)
        if error is None:
            self._avoided.pop(connection.address, None)
        else:
            failures = self._avoided.get(connection.address, (0.0, 0))[1]
            until = self._loop.now + pause(self._settings, self._cluster.environment, failures)
            self._avoided[connection.address] = until, failures + 1
            self.last_error = error if isinstance(error, ClientError) else None
        self._owner.pump_soon()

    def _find_leader_soon(self, queue: PartitionQueue) -> None:
        """Refresh the topic's metadata, with pauses, until the partition has a leader or its queue is empty."""
        topic = queue.tp.topic
        if topic not in self._finding_leaders:
            self._finding_leaders.add(topic)
            self._loop.background(self._find_leader(topic, queue))

    async def _find_leader(self, topic: str, queue: PartitionQueue) -> None:
        failures = 0
        try:
            while not queue.idle and not self._cluster.closed:
                try:
                    await self._cluster.refresh([topic], await self._has_lost_schedule_topic(topic))
                except ClientError as failed:
                    self.last_error = failed
                self._fail_if_gone(queue)
                if queue.idle or self._reachable_leader(queue) is not None:
                    break
                if self._cluster.metadata.leader(queue.tp) < 0:
                    self.last_error = from_kafka(errors.LEADER_NOT_AVAILABLE, f"{queue.tp} has no leader")
                await self._loop.sleep(pause(self._settings, self._cluster.environment, failures))
                failures += 1
                self._owner.pump_soon()  # so that overdue batches expire
        finally:
            self._finding_leaders.discard(topic)
            self._owner.pump_soon()

    def _fail_if_gone(self, queue: PartitionQueue) -> None:
        """Fail the queued batches if their topic was created again without their partition.
        In another partition, their records could follow later ones with the same key."""
        metadata, topic = self._cluster.metadata, queue.tp.topic
        count = metadata.partitions(topic)
        if not 0 < count <= queue.tp.partition or metadata.topic_id(topic) == queue.topic_id:
            return
        text = f"{queue.tp}: the topic was created again, with {format_count(count, 'partition')}. Publish again"
        queued, queue.again, queue.waiting = [*queue.again, *queue.waiting], [], []
        queue.break_chain()
        for batch in queued:
            batch.closed = True
            self._owner.settle(batch, NoSuchTopic(text))

    async def _has_lost_schedule_topic(self, name: str) -> bool:
        """Whether `name` is a schedule topic that was deleted with its target, which exists again."""
        known, target = self._cluster.metadata.topics.get(name), target_of(name)
        if not target or known is None or known.error != errors.UNKNOWN_TOPIC_OR_PARTITION:
            return False
        return not await self._cluster.missing_topics([target], self._cluster.loop.now + self._settings.request_timeout)

    # Requests and responses.

    def _send_planned(self) -> int:
        """Send the planned batches, and return their number."""
        plans, self._plans, count = self._plans, {}, 0
        for connection, plan in plans.items():
            count += len(plan)
            sent: Planned = []
            topics: dict[str, bodies.ProduceRequestTopicData] = {}
            for queue, batch in plan:
                records = self._take(queue, batch)
                if records is not None:
                    queue.node, name = connection, queue.tp.topic
                    if name not in topics:
                        topics[name] = {"name": name, "partition_data": []}
                    part: bodies.ProduceRequestPartitionData = {"index": queue.tp.partition, "records": records}
                    if isinstance(batch, ConditionalBatch):
                        part["conditions"], batch.sent_at = batch.conditions(), self._loop.now
                    topics[name]["partition_data"].append(part)
                    sent.append((queue, batch))
            if sent:
                self._request(connection, sent, [*topics.values()])
        return count

    def _take(self, queue: PartitionQueue, batch: OutgoingBatch) -> memoryview | None:
        """Encode the batch and mark it as sent. Returns None, and fails the batch, if it cannot be encoded."""
        (queue.again if batch in queue.again else queue.waiting).remove(batch)
        queue.sent.append(batch)
        batch.closed = True
        batch.attempts += 1
        try:
            return memoryview(batch.bytes(self._codec, self._transactions is not None))
        except (TypeError, ValueError, OverflowError, struct.error, NebulaError) as error:
            self._give_up(queue, batch, InvalidRecord(f"a batch for {queue.tp} cannot be built: {error}"))
            return None

    def _request(self, connection: Connection, plan: Planned, topics: list[bodies.ProduceRequestTopicData]) -> None:
        body: bodies.ProduceRequest = {
            "transactional_id": self._settings.transactional_id,
            "acks": self._settings.acks,
            "timeout_ms": int(self._settings.request_timeout * 1000),
            "topic_data": topics,
        }
        if self._settings.acks == 0:
            self._unanswered(connection, plan, body)
            return
        # The node's own timeout is shorter, because an error response is more informative than none.
        highest = self._transactions.highest(PRODUCE) if self._transactions is not None else None
        promise = connection.send(PRODUCE, body, self._settings.request_timeout + 1, highest)
        promise.then(partial(self._answered, plan))

    def adopt(self, queue: PartitionQueue, batch: OutgoingBatch, connection: Connection, version: int) -> None:
        """Wait for the response to a batch that a borrower of the connection has sent."""
        queue.sent.append(batch)
        queue.node, batch.closed, batch.attempts = connection, True, 1
        promise = connection.adopt(PRODUCE, version, self._settings.request_timeout + 1)
        promise.then(partial(self._answered, [(queue, batch)]))

    def _unanswered(self, connection: Connection, plan: Planned, body: bodies.ProduceRequest) -> None:
        error: ClientError | None = None
        try:
            connection.send_unanswered(PRODUCE, body)
        except ClientError as failed:
            error = failed
        connection.unconfirmed_bytes += sum(batch.size for _queue, batch in plan)
        if error is not None or connection.unconfirmed_bytes < MAX_UNCONFIRMED_BYTES:
            return self._settle_unanswered(plan, error)
        # The response to a later request shows that the node has read these batches.
        connection.unconfirmed_bytes = 0
        no_topics: bodies.MetadataRequest = {"topics": []}
        confirmed = connection.send(METADATA, no_topics, self._settings.request_timeout)
        confirmed.then(lambda _response: self._settle_unanswered(plan, None))
        confirmed.then(lambda _response: self._owner.pump_soon())

    def _settle_unanswered(self, plan: Planned, error: ClientError | None) -> None:
        if self._owner.closed is not None:
            return
        for queue, batch in plan:
            queue.sent.remove(batch)
            self._owner.settle(batch, error, queue.tp.partition)

    def _answered(self, plan: Planned, promise: Promise[NodeResponse[bodies.ProduceResponse]]) -> None:
        error = promise.error
        if self._owner.closed is not None:  # all records have failed already, and nothing is sent any more
            return
        if error is not None:
            for queue, batch in plan:
                known = error if isinstance(error, ClientError) else ConnectionLost(str(error))
                if known.retriable:
                    batch.doubt = True
                    self._retry(queue, batch, known)
                else:
                    self._give_up(queue, batch, known)
        else:
            rows = {}
            for topic in promise.value().body["responses"]:
                for row in topic["partition_responses"]:
                    rows[topic["name"], row["index"]] = row
            for queue, batch in plan:
                self._on_partition_response(queue, batch, rows.get(queue.tp))
        self._owner.pump_soon()

    def _on_partition_response(
        self, queue: PartitionQueue, batch: OutgoingBatch, row: bodies.ProduceResponsePartitionResponses | None
    ) -> None:
        code = row["error_code"] if row is not None else errors.UNKNOWN_SERVER_ERROR
        if row is not None and not code and isinstance(batch, ConditionalBatch):
            return self._on_outcomes(queue, batch, row)
        if row is not None and code in (errors.NONE, DUPLICATE_SEQUENCE):
            queue.sent.remove(batch)
            queue.pause_until = 0.0
            self._owner.settle(batch, None, queue.tp.partition, row["base_offset"] if not code else -1)
            return
        message = (row or {}).get("error_message")
        error = from_kafka(code, f"publishing to {queue.tp}" + (f": {message}" if message else ""))
        if self._transactions is not None and code in OVER and self._transactions.lost():
            queue.sent.remove(batch)
            queue.put_back(batch)  # it fails when the reason is known
        elif code in SEQUENCE_ERRORS and self._transactions is None:
            self._on_sequence_gap(queue, batch, error)
        elif isinstance(batch, ConditionalBatch) and not error.retriable:
            # With new sequence numbers, the records of an earlier attempt would count as somebody else's.
            is_of_some = code == errors.MESSAGE_TOO_LARGE or (row or {}).get("record_errors")
            if is_of_some and batch.is_divisible and not batch.doubt:
                self._split(queue, batch)
            else:
                self._give_up(queue, batch, error)
        elif code == errors.MESSAGE_TOO_LARGE and batch.is_divisible:
            self._split(queue, batch)
        elif code == errors.MESSAGE_TOO_LARGE and (codec := self._next_codec(batch)):
            queue.sent.remove(batch)
            self._release_sequence(queue, batch)
            batch.codec = codec
            queue.put_back(batch)
        elif code in RECORD_ERRORS and batch.is_divisible and not batch.doubt:
            self._fail_rejected_records(queue, batch, error, row or {})
        elif error.retriable:
            # If the response has an offset, the batch was in the leader's log, and the next leader may have it.
            batch.doubt = (
                batch.doubt or code in UNKNOWN_OUTCOME_ERRORS or (row is not None and row.get("base_offset", -1) >= 0)
            )
            hinted = row is not None and self._cluster.metadata.hint(queue.tp, row)
            self._retry(queue, batch, error, hinted)
        else:
            self._give_up(queue, batch, error)

    def _on_outcomes(
        self, queue: PartitionQueue, batch: ConditionalBatch, row: bodies.ProduceResponsePartitionResponses
    ) -> None:
        """Settle a batch with conditions. Only its stored records have used sequence numbers."""
        if (outcomes := row.get("outcomes")) is None:
            text = f"the leader of {queue.tp} has stored the records without checking their IDs and versions"
            return self._give_up(queue, batch, UnsupportedByBroker(text))
        queue.sent.remove(batch)
        queue.pause_until, queue.sequence = 0.0, (batch.producer[2] + outcomes["stored"]) % SEQUENCES
        if batch.doubt and not outcomes["stored"]:  # a delayed attempt must not pass for the next batch
            queue.break_chain()
        targets, now = set(batch.targets), self._loop.now
        batch.report(queue.tp, row["base_offset"], outcomes)
        # The callers that are released now usually publish again at once. If the next batch left without them, they
        # would each wait for two round trips, because only one batch can be in flight.
        queue.awaited_calls = sum(not isinstance(each, Publications) or each.done for each in targets)
        queue.awaited_until = now + min(self._settings.linger, now - batch.sent_at)
        self._owner.settle(batch, None)

    def _next_codec(self, batch: OutgoingBatch) -> int:
        """The next of `COPY_CODECS` for a batch of one record; 0 if none is left, or the record is not a copy."""
        headers, is_resend = batch.rows[0][2], self._transactions is not None and self._transactions.is_resend
        if not batch.targets or not (is_resend or failure_of(headers) or RetryState.of(headers)):
            return 0
        return next((codec for codec in COPY_CODECS if batch.codec < codec != self._codec), 0)

    def _retry(self, queue: PartitionQueue, batch: OutgoingBatch, error: ClientError, at_once: bool = False) -> None:
        if self._transactions is not None and self._transactions.aborts:
            self._give_up(queue, batch, error)
            return
        queue.sent.remove(batch)
        batch.error = error
        if not batch.targets:  # its callers have already got a timeout
            queue.break_chain()
        else:
            queue.put_back(batch)
        if not at_once:
            self._cluster.metadata.lost(queue.tp)
            queue.pause_until = self._loop.now + pause(self._settings, self._cluster.environment, batch.attempts - 1)

    def _give_up(self, queue: PartitionQueue, batch: OutgoingBatch, error: ClientError) -> None:
        queue.sent.remove(batch)
        queue.break_chain()
        if batch.doubt:  # this attempt was refused, but an earlier one may have been stored
            error = DeliveryUnknown(
                f"{format_count(len(batch.rows), 'record')} for {queue.tp}: "
                "one attempt had no definite response, and the next was "
                f"rejected: {error}",
                kafka_code=error.kafka_code,
            )
        self._owner.settle(batch, error)

    def _on_sequence_gap(self, queue: PartitionQueue, batch: OutgoingBatch, error: ClientError) -> None:
        """Handle a sequence gap: the broker lacks an earlier batch of the chain, so this one is not in the log."""
        older = any(other.serial < batch.serial and other.producer[0] >= 0 for other in queue.again)
        queue.sent.remove(batch)
        batch.error = error
        if not batch.targets:
            queue.break_chain()
            return
        if not older:  # the missing batch will not come any more: give this one a new number under a new identity
            batch.producer = NO_NUMBERS
            batch.doubt = False
            queue.break_chain()
        queue.put_back(batch)

    def _fail_rejected_records(
        self,
        queue: PartitionQueue,
        batch: OutgoingBatch,
        error: ClientError,
        row: bodies.ProduceResponsePartitionResponses,
    ) -> None:
        """Fail the records that a rejection names, and resend the rest of the batch."""
        named = {each["batch_index"]: each["batch_index_error_message"] for each in row.get("record_errors") or ()}
        rejected = sorted(index for index in named if 0 <= index < len(batch.rows))
        if not rejected:  # older brokers name none: bisection finds the record
            self._split(queue, batch)
            return
        queue.sent.remove(batch)
        self._release_sequence(queue, batch)
        for index in reversed(rejected):
            target, target_index = batch.take_out(index)
            text = f"publishing to {queue.tp}: {named[index]}" if named[index] else error.text
            refused = from_kafka(error.kafka_code or 0, text)
            if self._transactions is not None:
                self._transactions.fail(refused)
            target.failed(target_index, refused)
        if batch.targets:
            queue.put_back(batch)
        else:
            self._owner.settle(batch, None)

    def _release_sequence(self, queue: PartitionQueue, batch: OutgoingBatch) -> None:
        """Clear the sequence numbers of a refused batch.

        Its parts get new numbers or, in a transaction, the same again.
        """
        if self._transactions is None:
            queue.break_chain()
        else:
            queue.sequence = batch.producer[2]
        batch.producer = NO_NUMBERS

    def _split(self, queue: PartitionQueue, batch: OutgoingBatch) -> None:
        """The batch is too large: send it as two halves, with new numbers."""
        queue.sent.remove(batch)
        self._release_sequence(queue, batch)
        if not batch.targets:
            return
        for half in batch.halves():
            queue.put_back(half)


NOT_TRANSACTIONAL: bodies.InitProducerIdRequest = {"transactional_id": None, "transaction_timeout_ms": 60_000}


class ProducerIdentity:
    """The id under which a producer numbers its batches, so that brokers store each of them once (KIP-98).

    Asks for an id when one is wanted, and again when the last one cannot be used any more.
    """

    def __init__(
        self, cluster: Cluster, on_attempt: Callable[[], object], on_error: Callable[[ClientError], object]
    ) -> None:
        """`on_attempt` is called after each attempt. After a failed one, `on_error` is first called with the error."""
        self.given: tuple[int, int] | None = None
        """Producer id and epoch."""
        self._cluster = cluster
        self._on_attempt = on_attempt
        self._on_error = on_error
        self._asking = False

    def ask(self) -> None:
        """Request a new producer ID, unless a request is already in flight."""
        if not self._asking:
            self._asking = True
            self._cluster.loop.background(self._ask())

    async def _ask(self) -> None:
        cluster, settings = self._cluster, self._cluster.settings

        async def attempt() -> None:
            deadline = cluster.loop.now + settings.request_timeout
            response = (await cluster.any_node(INIT_PRODUCER_ID, NOT_TRANSACTIONAL, deadline)).body
            if response["error_code"]:
                raise from_kafka(response["error_code"], "requesting a producer id")
            self.given = response["producer_id"], response["producer_epoch"]

        try:
            await cluster.retried("requesting a producer id", attempt, cluster.loop.now + settings.delivery_timeout)
        except ClientClosed:
            return
        except ClientError as error:
            self._on_error(error)
            if error.retriable:
                await cluster.loop.sleep(settings.retry_max)
        finally:
            self._asking = False
            self._on_attempt()
