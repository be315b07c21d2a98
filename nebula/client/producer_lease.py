"""The lease under which callers of `publish` use the idle producer's connections and sequence numbers.

A signal handler can interrupt a caller between any two statements, and can then raise an exception or wait for the
core. So the lease has these rules:

1. A caller changes only its `DirectAttempt` and the lease's copies of the sequence numbers.
2. A caller claims the lease with one atomic operation, which also tells the core its record. It sends nothing if the
   lease was recalled before that.
3. The producer sends nothing until the lease has ended.
4. The core can end the lease at any time. If the caller may still use its socket, the core first shuts that down.
5. A record that may have been sent becomes the producer's first batch, with the same sequence number.
"""

import struct
from typing import cast

from nebula.client.core.client import Core
from nebula.client.core.connections.apis import PRODUCE
from nebula.client.core.connections.connection import Connection
from nebula.client.core.loop import Promise
from nebula.client.core.producing.batches import Outgoing, OutgoingBatch, PartitionQueue, Publication
from nebula.client.core.producing.sender import SEQUENCES
from nebula.client.core.settings import Settings
from nebula.client.iothread import SocketLink
from nebula.client.lent_socket import LentSocket
from nebula.wire import INT, SHORT
from nebula.wire.encoding import COMPACT

RECALL_TIMEOUT_S = 0.25
"""How long the core waits for a caller before it closes the caller's connection. A running caller needs far less."""
VERSIONS = range(9, 13)
"""The versions of Produce that have the layout of `DirectRoute`."""
HOLDER = "holder"


class DirectRoute:
    """A partition's socket and sequence number, and the constant bytes of its produce requests and responses."""

    def __init__(
        self,
        queue: PartitionQueue,
        connection: Connection,
        socket: LentSocket,
        version: int,
        settings: Settings,
        identity: tuple[int, int],
    ) -> None:
        self.queue, self.connection, self.socket, self.version = queue, connection, socket, version
        self.producer_id, self.epoch = identity
        self.sequence = queue.sequence
        client, topic = settings.client_id.encode(), queue.tp.topic.encode()
        one_partition = COMPACT[1] + COMPACT[len(topic)] + topic + COMPACT[1] + INT.pack(queue.tp.partition)
        # No tags and no transactional ID come before the acks.
        options = struct.pack(">xxhi", settings.acks, int(settings.request_timeout * 1000))
        self.before_batch = SHORT.pack(len(client)) + client + options + one_partition
        """The bytes of a request between its correlation ID and the length of its batch."""
        self.before_offset = b"\0" + one_partition + SHORT.pack(0)
        """The bytes of a response without an error between its correlation ID and the offset."""
        self.response = struct.Struct(f">ii{len(self.before_offset)}sq16x9s")
        """Length, correlation ID, `before_offset`, offset, and the end. The append time and log start are skipped."""


class DirectAttempt:
    """A caller's attempt to publish one record under a lease."""

    __slots__ = ("began", "promise", "response", "route", "row", "sequence")

    def __init__(self, route: DirectRoute, row: Outgoing, began: float) -> None:
        self.route, self.row, self.began = route, row, began
        self.sequence: int | None = None
        """Set before the first byte is sent."""
        self.response: bytes | None = None
        """The received bytes. Set when the caller no longer uses the socket."""
        self.promise: Publication | None = None
        """Set by the core when it adopts the record."""


class ProducerLease:
    """One lease, from its grant to its end. All methods but `find_route` run in the I/O thread."""

    def __init__(self, core: Core, connections: list[Connection]) -> None:
        self.claim: dict[str, DirectAttempt | None] = {}
        """The lease's holder under the key `HOLDER`; empty while the lease is free. None stands for the core."""
        self.is_recalled = False
        self.routes: dict[tuple[str, int], DirectRoute] = {}
        self._core = core
        self._ended: Promise[None] = core.loop.promise()
        self._lent = {each.address: (each, _link(each).lend(), each.version(PRODUCE)) for each in connections}
        for each in connections:
            each.recall = self.recall

    @property
    def is_claimed(self) -> bool:
        return bool(self.claim)

    def find_route(self, topic: str, partition: int) -> DirectRoute | None:
        """Add a partition to `routes`. None: it lacks a producer ID, or a lent connection to its leader."""
        core, metadata = self._core, self._core.cluster.metadata
        queue = core.producer.routes.topics[topic].queues.get(partition)
        if queue is None or queue.broken or (identity := queue.identity) is None:
            return None
        address = metadata.nodes.get(metadata.leader(queue.tp))
        if address is None or address not in self._lent:
            return None
        route = DirectRoute(queue, *self._lent[address], core.settings, identity)
        return self.routes.setdefault((topic, partition), route)

    def recall(self) -> Promise[None]:
        """End the lease as soon as no caller uses a socket. The promise is then resolved."""
        was_recalled, self.is_recalled = self.is_recalled, True
        attempt = self.claim.setdefault(HOLDER, None)
        if attempt is None or attempt.response is not None:
            self.end()
        elif not was_recalled:
            timer = self._core.loop.at(self._core.loop.now + RECALL_TIMEOUT_S, self.end)
            self._ended.then(lambda _ended: timer.cancel())
        return self._ended

    def end_if_held_by(self, attempt: DirectAttempt) -> None:
        if self.claim.get(HOLDER) is attempt:
            self.end()

    def end(self) -> None:
        """Give the connections, the sequence numbers and an unfinished record to the producer now."""
        if self._ended.done:
            return
        self.is_recalled = True
        attempt = self.claim.setdefault(HOLDER, None)
        for route in self.routes.copy().values():
            route.queue.sequence = route.sequence
        if attempt is not None:
            self._take_over(attempt)
        for connection, _socket, _version in self._lent.values():
            connection.recall = None
            _link(connection).take_back()
        self._ended.resolve(None)
        self._core.producer.lease_ended()

    def _take_over(self, attempt: DirectAttempt) -> None:
        core, route, response = self._core, attempt.route, attempt.response
        if response is None:
            route.connection.close()
        if (sequence := attempt.sequence) is None:  # read after the close, so nothing was sent, and nothing will be
            return
        attempt.promise = Publication(core.loop, route.queue.tp.topic, core.publisher.withdraw)
        batch = OutgoingBatch(0, attempt.began, attempt.began + core.settings.delivery_timeout)
        record, size, _partition = attempt.row
        batch.add(record, size, attempt.promise, 0)
        batch.producer = route.producer_id, route.epoch, sequence
        route.queue.sequence = (sequence + 1) % SEQUENCES
        core.producer.adopt(route.queue, batch, route.connection, route.version)
        _link(route.connection).take_back(response or b"")


def _link(connection: Connection) -> SocketLink:
    return cast(SocketLink, connection.link)
