"""The client's cores through which the HTTP API publishes and reads.

A request borrows a core, which has the identity of the request's user until it is returned. So the number of cores and
of producer IDs depends on the number of concurrent requests, and not on the number of users or addresses.
A core keeps no credentials: each request is authenticated before it gets one.
"""

import itertools
import math
from collections import deque
from collections.abc import Callable, Coroutine, Hashable, Iterable
from typing import Any, cast

from twisted.python.failure import Failure

from nebula.broker.admin.in_process import InProcessHost
from nebula.broker.admin.relay import KafkaRelay
from nebula.broker.admin.source import RecordRequestRefused
from nebula.broker.control.view import ClusterView
from nebula.broker.http.rest.reading import CHUNK_BYTES
from nebula.broker.kafka.connection import Caller
from nebula.broker.process.clock import DatedClock
from nebula.client.core.connections.connection import Connection
from nebula.client.core.connections.network import Receiver
from nebula.client.core.settings import Settings
from nebula.cluster.topics import Topic
from nebula.errors.client import ClientError, DeliveryError, NoSuchTopic
from nebula.model import TopicPartition
from nebula.wire import errors

CLIENT_ID = "http"
"""The client ID of HTTP requests in quotas and the audit log."""
RETRY_TIMEOUT_S = 20.0
"""The time allowed for finding a responsive leader."""
SETTINGS = Settings(
    client_id=CLIENT_ID,
    timeout=RETRY_TIMEOUT_S,
    delivery_timeout=RETRY_TIMEOUT_S,
    request_timeout=4.0,  # less than the timeout of a call to another node
    topic_wait=0,
    max_in_flight=1,  # so that one reactor turn encodes one request for each leader
    partition_fetch_bytes=CHUNK_BYTES,
    # After these times a core would ask for the topics of its earlier users, in the name of the present one.
    stall_timeout=math.inf,
    metadata_max_age=math.inf,
)
IDLE_S = 60.0
"""Seconds without use after which a core may be closed."""
MAX_ROUTES = 1000
"""A core that knows more topics, or has published to more partitions, is not lent again."""
STATUS = {
    errors.TOPIC_AUTHORIZATION_FAILED: 403, errors.CLUSTER_AUTHORIZATION_FAILED: 403, errors.OFFSET_OUT_OF_RANGE: 416,
    errors.MESSAGE_TOO_LARGE: 413, errors.INVALID_RECORD: 422, errors.INVALID_TIMESTAMP: 422,
    errors.INVALID_TOPIC_EXCEPTION: 400,
}  # fmt: skip
"""The HTTP status for Kafka's error codes. Any other has 503."""


class PooledCore(InProcessHost):
    """A core of the `CorePool`."""

    topic: Topic
    """The topic of the requests that have borrowed it."""
    borrowers = 0
    has_failed = False
    """Whether a call has raised an error, and so may have left tasks behind."""
    returned_at = 0.0
    on_throttle: Callable[[Caller, int, float], None]
    """Takes a user, an API, and the end of the user's throttling."""

    def deliver(self, receiver: Receiver, api: int, frame: bytes) -> None:
        """Pass on a throttling, instead of delaying this core, which the next user may get."""
        receiver.received(frame)
        if (connection := cast(Connection, receiver)).muted_until:
            self.on_throttle(self.caller, api, connection.muted_until)
            connection.muted_until = 0.0

    @property
    def is_reusable(self) -> bool:
        producer, topics = self.core.producer, self.core.cluster.metadata.topics
        return producer.is_idle and not self.has_failed and max(len(topics), len(producer.routes.queues)) <= MAX_ROUTES


class CorePool:
    """Lends cores to HTTP requests."""

    def __init__(self, cluster: ClusterView, relay: KafkaRelay, clock: DatedClock) -> None:
        self._cluster, self._relay, self._clock = cluster, relay, clock
        self._lent: dict[Hashable, PooledCore] = {}
        self._idle: deque[PooledCore] = deque()
        """In the order of their return."""
        self._throttled: dict[tuple[str, int], float] = {}
        """The time until which a principal is throttled for a Kafka API."""
        self._seeds = itertools.count()
        self._is_stopped = False

    async def run[T](
        self,
        caller: Caller,
        topic: Topic,
        call: Callable[[PooledCore], Coroutine[Any, Any, T]],
        shared_partition: int | None = None,
    ) -> T:
        """Run a coroutine on a core's loop, as a user.

        :param shared_partition: the user's concurrent calls for this partition get one core, and so share batches.
        :raises RecordRequestRefused: the node is stopping.
        """
        if self._is_stopped:
            raise RecordRequestRefused(503, "This node is stopping. Use another node.")
        key = (
            object() if shared_partition is None else (caller.principal, caller.host, topic.topic_id, shared_partition)
        )
        if (host := self._lent.get(key)) is None:
            host = self._lent[key] = self._idle.pop() if self._idle else self._create(caller)
            host.caller, host.topic = caller, topic
        host.borrowers += 1
        # Not `finally`: the garbage collector runs that too, and stopping the core would resume this coroutine.
        return await host.run(call(host)).addBoth(self._end_call, key)

    def _end_call[T](self, outcome: T, key: Hashable) -> T:
        host = self._lent[key]
        host.has_failed |= isinstance(outcome, Failure)
        host.borrowers -= 1
        if not host.borrowers:
            self._take_back(self._lent.pop(key))
        return outcome

    def _create(self, caller: Caller) -> PooledCore:
        host = PooledCore(self._relay, self._clock, self._clock.wall_ms, caller, SETTINGS, next(self._seeds))
        host.on_throttle = self._note_throttle

        def drop_if_deleted() -> None:
            """Keep records for a deleted topic out of its successor."""
            if host.borrowers and not self._exists(host.topic):
                host.core.producer.close(NoSuchTopic())

        host.core.cluster.may_create = lambda _name: False
        host.core.cluster.on_metadata.append(drop_if_deleted)
        return host

    def _take_back(self, host: PooledCore) -> None:
        if self._is_stopped or not host.is_reusable:
            return host.stop()
        host.returned_at = now = self._clock.seconds()
        self._idle.append(host)
        while self._idle[0].returned_at < now - IDLE_S:
            self._idle.popleft().stop()

    def forget_old_leaders(self, host: PooledCore, indexes: Iterable[int]) -> None:
        """Spare a core the timeout at a leader that this node knows to be gone."""
        metadata, topic = host.core.cluster.metadata, host.topic
        for index in indexes:
            address = metadata.nodes.get(metadata.leader(tp := TopicPartition(topic.name, index)))
            if address is not None and address.host != self._cluster.live_leader(topic.partitions[index].group)[0]:
                metadata.lost(tp)

    def _exists(self, topic: Topic) -> bool:
        current = self._cluster.topic(topic.name)
        return current is not None and current.topic_id == topic.topic_id

    def current(self, topic: Topic) -> Topic:
        """A topic as it is now. :raises RecordRequestRefused: it was deleted."""
        current = self._cluster.topic(topic.name)
        if current is None or current.topic_id != topic.topic_id:
            raise _deleted(topic)
        return current

    def refusal(self, topic: Topic, error: ClientError) -> RecordRequestRefused:
        """The response for an error of a core."""
        if not self._exists(topic):
            return _deleted(topic)
        status = 503 if isinstance(error, DeliveryError) else STATUS.get(error.kafka_code or 0, 503)
        return RecordRequestRefused(
            status, f"{error.what.removesuffix('.')}: {error.text}" if error.text else error.what
        )

    def _note_throttle(self, caller: Caller, api: int, until: float) -> None:
        now = self._clock.seconds()
        self._throttled = {each: end for each, end in self._throttled.items() if end > now}
        self._throttled[caller.principal, api] = until

    def throttled_s(self, caller: Caller, api: int) -> float:
        """The seconds for which a user is still over the quota of an API."""
        until = self._throttled.get((caller.principal, api))
        return 0.0 if until is None else max(0.0, until - self._clock.seconds())

    def stop(self) -> None:
        """Close all cores, and fail the calls in progress."""
        self._is_stopped = True
        for host in [*self._lent.values(), *self._idle]:
            host.stop()
        self._idle.clear()


def _deleted(topic: Topic) -> RecordRequestRefused:
    return RecordRequestRefused(404, f"The topic {topic.name} was deleted.")
