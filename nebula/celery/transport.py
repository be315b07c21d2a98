"""kombu's transport and channel.
Callbacks run in the thread that drains events, which the client's thread wakes through a socket pair.

Where the transport differs from AMQP, beyond the settings that the manual lists:

- `basic_get` can take 10 s to return nothing while other consumers hold the messages.
- A passive `queue_declare` counts the unacknowledged messages, without scheduled ones.
- `queue_delete` keeps the empty topic, and refuses `if_unused` and `if_empty`.
- Control and event queues end with their process. A durable event queue needs the default prefix for that. A monitor
  gets all events since its start, whatever `event_queue_ttl` says.
- If the caller of `revoke` may not read the queue, a scheduled task is only deleted, and its result stays pending.
"""

import os
import socket
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial, wraps
from typing import Any, NamedTuple

from amqp.protocol import queue_declare_ok_t
from kombu import Connection
from kombu.exceptions import ChannelError
from kombu.transport import virtual
from kombu.transport.base import to_rabbitmq_queue_arguments
from kombu.utils.uuid import uuid

from nebula import __version__
from nebula.celery import messages
from nebula.celery.bindings import QueueBinding
from nebula.celery.namespace import (
    CONTROL_SUFFIX,
    DEFAULT_HOST,
    DEFAULT_PORT,
    RESULT_QUEUE,
    CeleryNamespace,
    namespace_of,
)
from nebula.celery.options import log, warn_ignored
from nebula.celery.private_queues import PrivateQueue, PrivateReader
from nebula.celery.queue_admin import purge, queue_length
from nebula.celery.task_queues import PrefetchSlots, TaskReader
from nebula.client.core.jobs.job import FetchedJob, JobOutcome, JobState
from nebula.client.core.jobs.policy import is_transient
from nebula.client.core.jobs.queue.scheduler import PROBE_S
from nebula.client.core.jobs.queue.session import MAX_RECORDS_AT_ONCE
from nebula.errors.client import ClientClosed, ClientError, ConnectError, InvalidArgument, TimedOut

MAX_DELIVERY_S = 0.005
"""How long messages are delivered before the worker's event loop runs again."""
CLOSE_TIMEOUT_S = 10.0
"""The maximum wait for the last acknowledgements. Tasks whose acknowledgements are lost run again."""
EXCHANGE_TYPES = frozenset({"direct", "topic", "fanout"})
MAX_GET_S = 10.0
"""How long `basic_get` waits for the messages that a queue's length promises. Other consumers may hold them."""
GET_POLLS = 20
"""The number of polls for a fetched message between two checks of the queue's length."""
EVENT_QUEUE_PREFIX = "celeryev."
MessageSource = TaskReader | PrivateReader | PrivateQueue


def reporting_outages[**P, T](method: Callable[P, T]) -> Callable[P, T]:
    """Raise an outage as a `ConnectionError`, which Celery retries. Other errors of the client pass unchanged."""

    @wraps(method)
    def call(*args: P.args, **kwargs: P.kwargs) -> T:
        try:
            return method(*args, **kwargs)
        except ClientError as error:
            if is_transient(error) or isinstance(error, ConnectError):
                raise ConnectionError(str(error)) from error
            raise

    return call


class ChannelConsumer(NamedTuple):
    """One topic of a call of `basic_consume`."""

    tag: str
    reader: TaskReader | PrivateReader
    no_ack: bool
    callback: Callable[[virtual.Message], object]


class KombuChannel(virtual.Channel):  # type: ignore[misc]
    """A channel. Its base class prepares messages and remembers the declared exchanges."""

    def __init__(self, connection: KombuTransport, **options: Any) -> None:
        super().__init__(connection, **options)
        self._transport = connection
        self._pid = os.getpid()
        self._prefetch_count = 0
        self._slots = PrefetchSlots(self._capacity, connection.wake)
        self._consumers: dict[ChannelConsumer, None] = {}
        """The consumers. Those of equal rank are served in this order."""
        self._getters: dict[str, list[TaskReader]] = {}
        """The readers of each task queue that `basic_get` has read."""
        self._awaited_queue = ""
        """The queue for which `basic_get` waits."""
        self._task_readers: list[TaskReader] = []
        """The group members that `close` waits for, including cancelled ones."""
        self._unacknowledged: dict[str, tuple[MessageSource, FetchedJob[Any]]] = {}
        self._interrupted: set[str] = set()
        """The tags of the unacknowledged messages whose tasks Celery has cancelled."""
        self._temporary: dict[str, bool] = {}
        """For each exclusive or auto-delete queue, whether it is durable.
        Its exchange may decide whether it is private."""
        self._max_ages_ms: dict[str, float | None] = {}
        """The `x-message-ttl` of each control queue."""

    @property
    def _namespace(self) -> CeleryNamespace:
        return self._transport.namespace

    def _exchange_type(self, exchange: str) -> str:
        return self.state.exchanges.get(exchange, {}).get("type", "direct")

    def exchange_declare(self, *names: Any, **options: Any) -> None:
        warn_ignored("exchange arguments", options.get("arguments") or ())
        super().exchange_declare(*names, **options)

    # Queues.

    def prepare_queue_arguments(self, arguments: dict[str, Any], **options: Any) -> Any:
        return to_rabbitmq_queue_arguments(arguments, **options)

    @reporting_outages
    def queue_declare(self, queue: str | None = None, passive: bool = False, **options: Any) -> Any:
        """Declare a queue. Only a passive declaration counts its messages, because that takes several requests."""
        queue, namespace = queue or f"amq.gen-{uuid()}", self._namespace
        if passive:
            return queue_declare_ok_t(queue, self._size(queue), 0)
        arguments = dict(options.get("arguments") or {})
        is_monitor = queue.startswith(EVENT_QUEUE_PREFIX) and "x-expires" in arguments
        is_celery_internal = is_monitor or queue.endswith(CONTROL_SUFFIX)  # these are private, whatever their flags
        if not (is_celery_internal or options.get("auto_delete") or options.get("exclusive")):
            namespace.topics.queue(queue)
        elif RESULT_QUEUE.fullmatch(queue):
            namespace.bind_private(QueueBinding("", "direct", queue, queue))
        else:
            self._temporary[queue] = not is_celery_internal and options.get("durable", False)
        if queue.endswith(CONTROL_SUFFIX):
            self._max_ages_ms[queue] = arguments.get("x-message-ttl")
        if is_celery_internal or RESULT_QUEUE.fullmatch(queue):
            arguments = {name: value for name, value in arguments.items() if name not in ("x-expires", "x-message-ttl")}
        warn_ignored("queue arguments", arguments)
        return queue_declare_ok_t(queue, 0, 0)

    def _size(self, queue: str) -> int:
        namespace = self._namespace
        if queue in namespace.private_queues:
            return len(namespace.private_queues[queue].records)
        if not (topics := namespace.topics.existing_steps(queue)):
            raise ChannelError(f"NOT_FOUND - no queue {queue!r}", (50, 10), "Channel.queue_declare", "404")
        return sum(queue_length(namespace.client, topic) for topic in topics.values())

    @reporting_outages
    def queue_bind(self, queue: str, exchange: str | None = None, routing_key: str = "", **options: Any) -> None:
        warn_ignored("binding arguments", options.get("arguments") or ())
        if not exchange:
            return
        kind = self._exchange_type(exchange)
        if kind not in EXCHANGE_TYPES:
            raise InvalidArgument(f"the exchange {exchange!r} has the type {kind!r}: use direct, topic or fanout")
        binding = QueueBinding(exchange, kind, routing_key or "", queue)
        if queue in self._temporary and (kind == "fanout" or not self._temporary[queue]):
            self._namespace.bind_private(binding, self._max_ages_ms.get(queue))
        else:
            self._namespace.bindings.add(binding)

    @reporting_outages
    def queue_unbind(self, queue: str, exchange: str | None = None, routing_key: str = "", **_options: Any) -> None:
        if private := self._namespace.private_queues.get(queue):
            private.bindings = frozenset(each for each in private.bindings if each.routing_key != routing_key)
        else:
            self._namespace.bindings.remove(queue, exchange or "", routing_key or "")

    @reporting_outages
    def queue_purge(self, queue: str, **_options: Any) -> int:
        if private := self._namespace.private_queues.get(queue):
            return sum(1 for _job in iter(private.get, None))
        return sum(
            purge(self._namespace.client, each) for each in self._namespace.topics.existing_steps(queue).values()
        )

    @reporting_outages
    def queue_delete(self, queue: str, if_unused: bool = False, if_empty: bool = False, **_options: Any) -> None:
        """Remove a queue's bindings and messages. Its topic stays."""
        if if_unused or if_empty:
            raise InvalidArgument("a queue cannot be deleted conditionally: omit if_unused and if_empty")
        if self._namespace.private_queues.pop(queue, None) is None:
            self._namespace.bindings.remove(queue)
            self.queue_purge(queue)

    # Messages.

    @reporting_outages
    def basic_publish(self, message: dict[str, Any], exchange: str, routing_key: str, **options: Any) -> None:
        namespace, kind, exchange = self._namespace, self._exchange_type(exchange), exchange or ""
        if kind == "fanout" and exchange.endswith(CONTROL_SUFFIX):
            namespace.cancel_revoked(message)
        if options.get("immediate"):
            warn_ignored("publish option", ["immediate"])
        self._inplace_augment_message(message, exchange, routing_key)
        timeout = options.get("confirm_timeout") or options.get("timeout") or None
        if messages.is_event(message, kind):
            namespace.publish_event(message, exchange, routing_key or "")
        elif not namespace.publish(message, exchange, routing_key or "", timeout) and options.get("mandatory"):
            log.warning(
                "a mandatory message to the exchange %r with the key %r matches no queue", exchange, routing_key
            )

    @reporting_outages
    def basic_consume(
        self, queue: str, no_ack: bool, callback: Callable[..., object], consumer_tag: str, **options: Any
    ) -> None:
        warn_ignored("consumer arguments", options.get("arguments") or ())
        private, wake = self._namespace.private_queues.get(queue), self._transport.wake
        readers = [PrivateReader(private, wake)] if private else self._join_groups(queue, self._slots)
        self._consumers.update(dict.fromkeys(ChannelConsumer(consumer_tag, each, no_ack, callback) for each in readers))
        wake()

    def _join_groups(self, queue: str, slots: PrefetchSlots) -> list[Any]:
        """Start a reader for each topic of a queue, including those of priority steps that only senders use."""
        namespace, readers = self._namespace, []
        for step in sorted({*namespace.order.steps, *namespace.topics.existing_steps(queue)}):
            rank = namespace.order.rank(step, queue, len(self._task_readers))
            readers.append(TaskReader(namespace.client._host.live, namespace.topics.queue(queue, step), slots, rank))
        for reader in readers:
            namespace.client._call(reader.join, None)
            self._task_readers.append(reader)
        return readers

    def basic_cancel(self, consumer_tag: str) -> None:
        for consumer in [each for each in list(self._consumers) if each.tag == consumer_tag]:
            self._consumers.pop(consumer, None)
            consumer.reader.cancel()

    @reporting_outages
    def basic_get(self, queue: str, no_ack: bool = False, **_options: Any) -> virtual.Message | None:
        private = self._namespace.private_queues.get(queue)
        while True:
            source, job = (private, private.get()) if private else self._get_task(queue)
            if source is None or job is None:
                return None
            if message := self._receive(source, job, no_ack):
                return message

    def _get_task(self, queue: str) -> tuple[TaskReader, FetchedJob[Any]] | tuple[None, None]:
        """Acquire one message of a task queue, unless this channel has all of them already."""
        if queue not in self._getters:
            slots = PrefetchSlots(lambda: self._awaited_queue == queue, wake=lambda: None, max_wait_s=PROBE_S)
            self._getters[queue] = self._join_groups(queue, slots)
        readers, deadline = self._getters[queue], time.monotonic() + MAX_GET_S
        self._awaited_queue = queue
        try:
            while time.monotonic() < deadline:
                for _ in range(GET_POLLS):
                    if found := next(((each, job) for each in readers if (job := each.take())), None):
                        return found
                    time.sleep(PROBE_S / GET_POLLS)
                if self._size(queue) <= sum(source in readers for source, _job in self._unacknowledged.values()):
                    break
            return None, None
        finally:
            self._awaited_queue = ""

    def basic_qos(self, prefetch_size: int = 0, prefetch_count: int = 0, apply_global: bool = False) -> None:
        self._prefetch_count = prefetch_count
        self._transport.wake()

    def _capacity(self) -> int:
        return self._prefetch_count - len(self._unacknowledged) if self._prefetch_count else MAX_RECORDS_AT_ONCE

    def deliver_one(self) -> bool:
        """Pass one fetched message to its consumer, and return whether there was one. Equal ranks take turns."""
        for consumer in sorted(self._consumers.copy(), key=lambda each: each.reader.rank):
            while job := consumer.reader.take():
                if message := self._receive(consumer.reader, job, consumer.no_ack):
                    with suppress(KeyError):  # the finalizer of a Celery result can cancel its consumer at any time
                        self._consumers[consumer] = self._consumers.pop(consumer)
                    consumer.callback(message)
                    return True
        return False

    def _receive(self, source: MessageSource, job: FetchedJob[Any], no_ack: bool) -> virtual.Message | None:
        message = messages.decode(job.record, self)
        if message is None:
            source.settle(job, JobOutcome.REJECTED)
        elif messages.has_expired(job.record, message, source.max_age_ms):
            source.settle(job, JobOutcome.FINISHED)
            return None
        elif no_ack:
            source.settle(job, JobOutcome.FINISHED)
        else:
            job.move(JobState.RUNNING)
            self._unacknowledged[message.delivery_tag] = source, job
        return message

    def defer_start(self, delivery_tag: str, acknowledge: bool) -> Callable[[], bool] | None:
        """Record that a message's task is only prefetched. Returns the function to call at its start, if it has a lock.

        :param acknowledge: whether that function acknowledges the message.
        """
        source, job = self._unacknowledged.get(delivery_tag, (None, None))
        if not isinstance(source, TaskReader) or job is None:
            return None
        if job.has_started:
            job.move(JobState.TAKEN)
        return partial(self._start, delivery_tag, source, job, acknowledge)

    def _start(self, tag: str, reader: TaskReader, job: FetchedJob[Any], acknowledge: bool) -> bool:
        if not (may_start := reader.start(job)):
            log.info(
                "a prefetched task is skipped, because its lock was lost or its queue is paused. It will come again"
            )
            self._settle(tag, JobOutcome.RETURNED)
        elif acknowledge:
            self._settle(tag, JobOutcome.FINISHED)
        return may_start

    def basic_ack(self, delivery_tag: str, multiple: bool = False) -> None:
        tags = list(self._unacknowledged) if multiple and delivery_tag in self._unacknowledged else [delivery_tag]
        for tag in tags[: tags.index(delivery_tag) + 1]:
            self._settle(tag, JobOutcome.FINISHED)

    def basic_reject(self, delivery_tag: str, requeue: bool = False) -> None:
        self._settle(delivery_tag, JobOutcome.RELEASED if requeue else JobOutcome.REJECTED)

    def basic_recover(self, requeue: bool = False) -> None:
        for tag in reversed(list(self._unacknowledged)):
            self._settle(tag, JobOutcome.RETURNED)

    def interrupt(self, delivery_tag: str) -> None:
        """Record that a message's task will not finish. However Celery settles the message, it returns to its queue."""
        if delivery_tag in self._unacknowledged:
            self._interrupted.add(delivery_tag)

    def _settle(self, tag: str, outcome: JobOutcome) -> None:
        if delivery := self._unacknowledged.pop(tag, None):
            if tag in self._interrupted:
                self._interrupted.remove(tag)
                outcome = JobOutcome.RETURNED
            source, job = delivery
            source.settle(job, outcome)
            if any(consumer.reader.has_records for consumer in list(self._consumers)):
                self._transport.wake()

    def close(self) -> None:
        """Return the unacknowledged messages, and leave the groups. After a fork, both are left to the parent."""
        if self._pid == os.getpid():
            for reader in {*(each.reader for each in list(self._consumers)), *self._task_readers}:
                reader.cancel()
            self._consumers.clear()
            self.basic_recover()
            deadline = time.monotonic() + CLOSE_TIMEOUT_S
            while self._task_readers and (remaining := deadline - time.monotonic()) > 0:
                with suppress(ClientClosed, TimedOut):
                    self._namespace.client._call(self._task_readers.pop().ended, remaining)
        super().close()


class KombuTransport(virtual.Transport):  # type: ignore[misc]
    """The transport of ``nebula://`` URLs."""

    Channel = KombuChannel
    driver_type = driver_name = "nebula"
    default_port = DEFAULT_PORT
    connection_errors = (*virtual.Transport.connection_errors, ConnectionError)
    implements = virtual.Transport.implements.extend(asynchronous=True, exchange_type=EXCHANGE_TYPES)

    def __init__(self, client: Connection, **options: Any) -> None:
        super().__init__(client, **options)
        self._namespaces_by_pid: dict[int, CeleryNamespace] = {}
        self._hub: Any = None

    @property
    def default_connection_params(self) -> dict[str, Any]:
        return {"hostname": DEFAULT_HOST, "port": DEFAULT_PORT}

    def driver_version(self) -> str:
        return __version__

    @property
    def namespace(self) -> CeleryNamespace:
        if (pid := os.getpid()) not in self._namespaces_by_pid:
            self._namespaces_by_pid[pid] = namespace_of(self.client)
        return self._namespaces_by_pid[pid]

    @reporting_outages
    def establish_connection(self) -> Any:
        self.namespace.client.nodes(timeout=self.client.connect_timeout)
        self._pid = os.getpid()
        self._wakeup_reader, self._wakeup_writer = socket.socketpair()
        self._wakeup_writer.setblocking(False)
        return super().establish_connection()

    def close_connection(self, connection: Any) -> None:
        super().close_connection(connection)
        if self._hub is not None and self._pid == os.getpid():  # a forked child shares its parent's epoll instance
            self._hub.remove(self._wakeup_reader)
        self._hub = None
        self._wakeup_reader.close()
        self._wakeup_writer.close()

    def wake(self) -> None:
        """Have the channels checked for messages. Any thread may call this."""
        with suppress(OSError):  # the socket is full, which wakes the reader too, or the connection is closed
            self._wakeup_writer.send(b"\0")

    def _wait(self, timeout: float | None) -> None:
        self._wakeup_reader.settimeout(timeout)
        with suppress(BlockingIOError, TimeoutError):
            self._wakeup_reader.recv(4096)

    def _deliver_round(self) -> int:
        return sum(channel.deliver_one() for channel in list(self.channels))

    @reporting_outages
    def drain_events(self, connection: Any, timeout: float | None = None) -> None:
        """Deliver a message. :raises TimeoutError: none has arrived within `timeout` seconds."""
        start = time.monotonic()
        while not self._deliver_round():
            remaining = None if timeout is None else start + timeout - time.monotonic()
            if remaining is not None and remaining <= 0:
                raise TimeoutError
            self._wait(remaining)
        if self._hub is not None:
            self.wake()  # the event loop delivers the rest

    def register_with_event_loop(self, connection: Any, loop: Any) -> None:
        self._hub = loop
        loop.add_reader(self._wakeup_reader, self._on_woken)
        self.wake()

    @reporting_outages
    def _on_woken(self) -> None:
        self._wait(0)
        deadline = time.monotonic() + MAX_DELIVERY_S
        while self._deliver_round():
            if time.monotonic() >= deadline:
                self.wake()
                return
