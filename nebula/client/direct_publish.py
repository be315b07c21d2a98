"""Lets a thread that publishes one record after another send its own requests.

The thread uses the producer's connections, ID and sequence numbers (`nebula.client.producer_lease`), so a node sees the
same requests as from the core. It handles only a prompt acknowledgement. The core handles any other response, or waits
for it.
"""

import struct
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from threading import get_ident
from time import monotonic

from nebula.client.core.client import Core
from nebula.client.core.connections.apis import PRODUCE
from nebula.client.core.loop import Promise
from nebula.client.core.producing.batches import Outgoing, Publication, Published
from nebula.client.core.producing.conditions import ConditionalRecord
from nebula.client.core.producing.sender import SEQUENCES
from nebula.client.core.settings import CODECS
from nebula.client.iothread import IOThread
from nebula.client.lent_socket import can_lend
from nebula.client.producer_lease import HOLDER, VERSIONS, DirectAttempt, ProducerLease
from nebula.errors.client import UnsupportedByBroker
from nebula.records.partitioner import partition_of
from nebula.records.record import build_batch
from nebula.wire.encoding import COMPACT

LONE_PUBLISHES = 3
"""The number of consecutive publishes, each without concurrent ones, after which a lease is granted."""
MAX_WAIT_MS = 20
"""How long a caller waits on its socket. The records of other threads wait behind it meanwhile."""
MAX_RECORD_BYTES = 64 << 10
"""The core sends larger records, with fewer copies."""
REQUEST_HEADER = struct.Struct(">ihhi")
REQUEST_END = bytes(3)
"""No tags for the partition, the topic and the request."""
RESPONSE_END = COMPACT[0] + bytes(8)
"""No record errors, no error message, no throttle time and no tags."""
CorePublish = Callable[[float | None], Publication]
"""Begins or continues a publish in the core, as for `ClientHost.published`."""


class DirectPublisher:
    """Sends a blocking client's single records from the caller's thread if possible, or else through the core."""

    def __init__(self, core: Core, thread: IOThread) -> None:
        settings = core.settings
        self._core, self._thread = core, thread
        self._topics, self._routes = core.cluster.metadata.topics, core.producer.routes.topics
        self._codec = CODECS[settings.compression]
        # Only an idempotent producer can repeat an interrupted request without storing its record twice.
        self._is_enabled = settings.idempotence and settings.acks == -1 and settings.transactional_id is None
        self._lone_publishes = 0

    # In the caller's thread.

    def publish(self, topic: str, row: Outgoing) -> Published | CorePublish:
        """Publish a record, and return its result, or what is left for the core to do."""
        thread, (record, size, partition) = self._thread, row
        if record.__class__ is ConditionalRecord:
            return lambda _seconds: self._core.publisher.one(topic, row)
        lease: ProducerLease | None = self._core.producer.lease  # type: ignore[assignment]
        # A call that the core has not finished may hold earlier records of this thread.
        if lease is None or thread.calls or lease.is_recalled or size > MAX_RECORD_BYTES or get_ident() == thread.ident:
            return partial(self._publish_in_core, topic, row)
        known = self._topics.get(topic) if topic.__class__ is str and topic in self._routes else None
        if known is None or known.error or not known.leaders:
            return partial(self._publish_in_core, topic, row)
        if partition is None:
            key = record[0]
            partition = self._routes[topic].sticky.move(known) if key is None else partition_of(key, len(known.leaders))
        route = lease.routes.get((topic, partition)) or lease.find_route(topic, partition)
        if route is None:
            return partial(self._publish_in_core, topic, (record, size, partition))
        attempt = DirectAttempt(route, row, monotonic())
        try:
            if lease.claim.setdefault(HOLDER, attempt) is attempt:
                if lease.is_recalled or route.socket.has_input(0):
                    attempt.response = b""
                elif (offset := self._exchange(attempt)) is not None:
                    del lease.claim[HOLDER]
                    if lease.is_recalled:
                        thread.submit(lease.recall)
                    return {"partition": partition, "offset": offset}
        except BaseException:  # from a signal handler
            thread.submit(lease.end_if_held_by, attempt)
            raise
        return partial(self._continue_in_core, lease, attempt)

    def _exchange(self, attempt: DirectAttempt) -> int | None:
        """Send the record, and return its offset. None: the response is late, or is not a plain acknowledgement."""
        route = attempt.route
        sequence, correlation_id = route.sequence, route.connection.next_correlation_id()
        batch = build_batch(
            attempt.row[:1],
            codec=self._codec,
            producer_id=route.producer_id,
            producer_epoch=route.epoch,
            base_sequence=sequence,
        )
        body = b"".join((route.before_batch, COMPACT[len(batch)], batch, REQUEST_END))
        request = REQUEST_HEADER.pack(len(body) + 8, PRODUCE, route.version, correlation_id) + body
        attempt.sequence = sequence
        attempt.response = response = route.socket.exchange(request, MAX_WAIT_MS)
        if len(response) != route.response.size:
            return None
        fields = route.response.unpack(response)
        offset: int = fields[3]
        if fields != (len(response) - 4, correlation_id, route.before_offset, offset, RESPONSE_END):
            return None
        route.sequence = (sequence + 1) % SEQUENCES
        route.connection.heard_at = attempt.began
        return offset

    # In the I/O thread.

    def _continue_in_core(self, lease: ProducerLease, attempt: DirectAttempt, _seconds: float | None) -> Publication:
        lease.end_if_held_by(attempt)
        return attempt.promise or self._core.publisher.one(attempt.route.queue.tp.topic, attempt.row)

    def _publish_in_core(self, topic: str, row: Outgoing, _seconds: float | None) -> Publication:
        core = self._core
        is_alone = self._is_enabled and not core.producer.held and row[1] <= MAX_RECORD_BYTES
        promise = core.publisher.one(topic, row)
        if is_alone:
            promise.then(partial(self._count_publish, core.loop.now))
        else:
            self._lone_publishes = 0
        return promise

    def _count_publish(self, began: float, promise: Promise[Published]) -> None:
        """Count a publish that has ended, and grant a lease after enough fast ones without concurrency."""
        core = self._core
        is_prompt = promise.error is None and core.loop.now - began < MAX_WAIT_MS / 1000
        self._lone_publishes = self._lone_publishes + 1 if is_prompt and not core.producer.held else 0
        if self._lone_publishes >= LONE_PUBLISHES and core.producer.is_idle and not core.publisher and can_lend():
            self._lone_publishes = 0
            with suppress(UnsupportedByBroker):
                idle = (each for each in core.cluster.connections("produce") if each.is_idle)
                if usable := [each for each in idle if each.version(PRODUCE) in VERSIONS]:
                    core.producer.lease = ProducerLease(core, usable)
