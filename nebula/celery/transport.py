"""kombu's transport and channel. Callbacks run in the thread that drains events, which the client's thread wakes through a socket pair."""

from __future__ import annotations

import os
import socket
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, NamedTuple

from amqp.protocol import queue_declare_ok_t
from kombu import Connection
from kombu.exceptions import ChannelError
from kombu.transport import virtual
from kombu.utils.uuid import uuid

from nebula import __version__
from nebula.celery import messages
from nebula.celery.bindings import QueueBinding
from nebula.celery.namespace import DEFAULT_HOST, DEFAULT_PORT, RESULT_QUEUE, CeleryNamespace, namespace_of
from nebula.celery.private_queues import PrivateReader
from nebula.celery.task_queues import Settlement, TaskReader, enable_dead_letters, purge, queue_length
from nebula.client.core.backlog import WorkItem
from nebula.client.core.dead_letters import is_outage
from nebula.client.core.share_sessions import MAX_RECORDS_AT_ONCE
from nebula.errors.client import ClientError, ConnectError, InvalidArgument

MAX_DELIVERY_S = 0.005
"""How long messages are delivered before the worker's event loop runs again."""
CLOSE_TIMEOUT_S = 10.0
"""The maximum wait for the last acknowledgements. Tasks whose acknowledgements are lost run again."""
EXCHANGE_TYPES = frozenset({"direct", "topic", "fanout"})
SettleFunction = Callable[[WorkItem, Settlement], None]


@contextmanager
def reporting_outages() -> Iterator[None]:
    """Raise an outage as a `ConnectionError`, which Celery retries. Other errors of the client pass unchanged."""
    try:
        yield
    except ClientError as error:
        if is_outage(error) or isinstance(error, ConnectError):
            raise ConnectionError(str(error)) from error
        raise


class ChannelConsumer(NamedTuple):
    """One call of `basic_consume`."""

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
        self._by_tag: dict[str, ChannelConsumer] = {}
        """The consumers, in the order in which they are next served."""
        self._task_readers: list[TaskReader] = []
        """The group members that `close` waits for, including cancelled ones."""
        self._unacknowledged: dict[str, tuple[SettleFunction, WorkItem]] = {}
        self._interrupted: set[str] = set()
        """The tags of the unacknowledged messages whose tasks Celery has cancelled."""
        self._temporary: dict[str, bool] = {}
        """For each exclusive or auto-delete queue, whether it is durable. Its exchange may decide whether it is private."""

    @property
    def _namespace(self) -> CeleryNamespace:
        return self._transport.namespace

    def _exchange_type(self, exchange: str) -> str:
        return self.state.exchanges.get(exchange, {}).get("type", "direct")

    # Queues.

    @reporting_outages()
    def queue_declare(self, queue: str | None = None, passive: bool = False, **options: Any) -> Any:
        """Declare a queue. Only a passive declaration counts its messages, because that takes several requests."""
        queue, namespace = queue or f"amq.gen-{uuid()}", self._namespace
        if passive:
            return queue_declare_ok_t(queue, self._size(queue), 0)
        if not (options.get("auto_delete") or options.get("exclusive")):
            namespace.topics.queue(queue)
        elif RESULT_QUEUE.fullmatch(queue):
            namespace.bind_private(QueueBinding("", "direct", queue, queue))
        else:
            self._temporary[queue] = options.get("durable", False)
        return queue_declare_ok_t(queue, 0, 0)

    def _size(self, queue: str) -> int:
        namespace = self._namespace
        if queue in namespace.private_queues:
            return len(namespace.private_queues[queue].records)
        topic = namespace.topics.queue_name(queue)
        if topic not in namespace.client.topics():
            raise ChannelError(f"NOT_FOUND - no queue {queue!r}", (50, 10), "Channel.queue_declare", "404")
        return queue_length(namespace.client, topic)

    @reporting_outages()
    def queue_bind(self, queue: str, exchange: str | None = None, routing_key: str = "", **_options: Any) -> None:
        if not exchange:
            return
        kind = self._exchange_type(exchange)
        if kind not in EXCHANGE_TYPES:
            raise InvalidArgument(f"the exchange {exchange!r} has the type {kind!r}: use direct, topic or fanout")
        binding = QueueBinding(exchange, kind, routing_key or "", queue)
        if queue in self._temporary and (kind == "fanout" or not self._temporary[queue]):
            self._namespace.bind_private(binding)
        else:
            self._namespace.bindings.add(binding)

    @reporting_outages()
    def queue_unbind(self, queue: str, exchange: str | None = None, routing_key: str = "", **_options: Any) -> None:
        if private := self._namespace.private_queues.get(queue):
            private.bindings = frozenset(each for each in private.bindings if each.routing_key != routing_key)
        else:
            self._namespace.bindings.remove(queue, exchange or "", routing_key or "")

    @reporting_outages()
    def queue_purge(self, queue: str, **_options: Any) -> int:
        if private := self._namespace.private_queues.get(queue):
            return sum(1 for _item in iter(private.get, None))
        return purge(self._namespace.client, self._namespace.topics.queue_name(queue))

    @reporting_outages()
    def queue_delete(self, queue: str, if_unused: bool = False, if_empty: bool = False, **_options: Any) -> None:
        """Remove a queue's bindings and messages. Its topic stays."""
        if if_unused or if_empty:
            raise InvalidArgument("a queue cannot be deleted conditionally: omit if_unused and if_empty")
        if self._namespace.private_queues.pop(queue, None) is None:
            self._namespace.bindings.remove(queue)
            self.queue_purge(queue)

    # Messages.

    @reporting_outages()
    def basic_publish(self, message: dict[str, Any], exchange: str, routing_key: str, **_options: Any) -> None:
        self._inplace_augment_message(message, exchange, routing_key)
        is_event = messages.is_event(message, self._exchange_type(exchange))
        publish = self._namespace.publish_event if is_event else self._namespace.publish
        publish(message, exchange or "", routing_key or "")

    @reporting_outages()
    def basic_consume(
        self, queue: str, no_ack: bool, callback: Callable[..., object], consumer_tag: str, **_options: Any
    ) -> None:
        namespace, wake = self._namespace, self._transport.wake
        reader: TaskReader | PrivateReader
        if private := namespace.private_queues.get(queue):
            reader = PrivateReader(private, wake)
        else:
            enable_dead_letters(namespace.client, namespace.topics, queue)
            reader = TaskReader(namespace.client, namespace.topics.queue(queue), self._capacity, wake)
            self._task_readers.append(reader)
        self._by_tag[consumer_tag] = ChannelConsumer(reader, no_ack, callback)
        wake()

    def basic_cancel(self, consumer_tag: str) -> None:
        if consumer := self._by_tag.pop(consumer_tag, None):
            consumer.reader.cancel()

    @reporting_outages()
    def basic_get(self, queue: str, no_ack: bool = False, **_options: Any) -> virtual.Message | None:
        if (private := self._namespace.private_queues.get(queue)) is None:
            raise InvalidArgument(f"the task queue {queue!r} cannot be polled with basic_get: use a consumer")
        while item := private.get():
            if message := self._receive(private.settle, item, no_ack):
                return message
        return None

    def basic_qos(self, prefetch_size: int = 0, prefetch_count: int = 0, apply_global: bool = False) -> None:
        self._prefetch_count = prefetch_count
        self._transport.wake()

    def _capacity(self) -> int:
        return self._prefetch_count - len(self._unacknowledged) if self._prefetch_count else MAX_RECORDS_AT_ONCE

    def deliver_one(self) -> bool:
        """Pass one fetched message to its consumer, and return whether there was one. The consumers take turns."""
        for tag, consumer in self._by_tag.copy().items():
            while item := consumer.reader.take():
                if message := self._receive(consumer.reader.settle, item, consumer.no_ack):
                    with suppress(KeyError):  # the finalizer of a Celery result can cancel its consumer at any time
                        self._by_tag[tag] = self._by_tag.pop(tag)
                    consumer.callback(message)
                    return True
        return False

    def _receive(self, settle: SettleFunction, item: WorkItem, no_ack: bool) -> virtual.Message | None:
        message = messages.decode(item.record, self)
        if message is None:
            settle(item, "reject")
        elif no_ack:
            settle(item, "accept")
        else:
            self._unacknowledged[message.delivery_tag] = settle, item
        return message

    def basic_ack(self, delivery_tag: str, multiple: bool = False) -> None:
        tags = list(self._unacknowledged) if multiple and delivery_tag in self._unacknowledged else [delivery_tag]
        for tag in tags[: tags.index(delivery_tag) + 1]:
            self._settle(tag, "accept")

    def basic_reject(self, delivery_tag: str, requeue: bool = False) -> None:
        self._settle(delivery_tag, "requeue" if requeue else "reject")

    def basic_recover(self, requeue: bool = False) -> None:
        for tag in reversed(list(self._unacknowledged)):
            self._settle(tag, "return")

    def interrupt(self, delivery_tag: str) -> None:
        """Note that a message's task will not finish. However Celery settles the message, it returns to its queue."""
        if delivery_tag in self._unacknowledged:
            self._interrupted.add(delivery_tag)

    def _settle(self, tag: str, how: Settlement) -> None:
        if delivery := self._unacknowledged.pop(tag, None):
            if tag in self._interrupted:
                self._interrupted.remove(tag)
                how = "return"
            settle, item = delivery
            settle(item, how)
            if any(consumer.reader.has_records for consumer in list(self._by_tag.values())):
                self._transport.wake()

    def close(self) -> None:
        """Return the unacknowledged messages, and leave the groups. After a fork, both are left to the parent."""
        if self._pid == os.getpid():
            for tag in list(self._by_tag):
                self.basic_cancel(tag)
            self.basic_recover()
            deadline = time.monotonic() + CLOSE_TIMEOUT_S
            while self._task_readers and (left := deadline - time.monotonic()) > 0:
                self._task_readers.pop().wait_closed(left)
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
        self._by_process: dict[int, CeleryNamespace] = {}
        self._hub: Any = None

    @property
    def default_connection_params(self) -> dict[str, Any]:
        return {"hostname": DEFAULT_HOST, "port": DEFAULT_PORT}

    def driver_version(self) -> str:
        return __version__

    @property
    def namespace(self) -> CeleryNamespace:
        if (pid := os.getpid()) not in self._by_process:
            self._by_process[pid] = namespace_of(self.client)
        return self._by_process[pid]

    @reporting_outages()
    def establish_connection(self) -> Any:
        self.namespace.client.nodes(timeout=self.client.connect_timeout)
        self._pid = os.getpid()
        self._awake, self._waker = socket.socketpair()
        self._waker.setblocking(False)
        return super().establish_connection()

    def close_connection(self, connection: Any) -> None:
        super().close_connection(connection)
        if self._hub is not None and self._pid == os.getpid():  # a forked child shares its parent's epoll instance
            self._hub.remove(self._awake)
        self._hub = None
        self._awake.close()
        self._waker.close()

    def wake(self) -> None:
        """Have the channels checked for messages. Any thread may call this."""
        with suppress(OSError):  # the socket is full, which wakes the reader too, or the connection is closed
            self._waker.send(b"\0")

    def _wait(self, timeout: float | None) -> None:
        self._awake.settimeout(timeout)
        with suppress(BlockingIOError, TimeoutError):
            self._awake.recv(4096)

    def _deliver_round(self) -> int:
        return sum(channel.deliver_one() for channel in list(self.channels))

    @reporting_outages()
    def drain_events(self, connection: Any, timeout: float | None = None) -> None:
        """Deliver a message. :raises TimeoutError: none has arrived within `timeout` seconds."""
        began = time.monotonic()
        while not self._deliver_round():
            left = None if timeout is None else began + timeout - time.monotonic()
            if left is not None and left <= 0:
                raise TimeoutError
            self._wait(left)
        if self._hub is not None:
            self.wake()  # the event loop delivers the rest

    def register_with_event_loop(self, connection: Any, loop: Any) -> None:
        self._hub = loop
        loop.add_reader(self._awake, self._on_woken)
        self.wake()

    @reporting_outages()
    def _on_woken(self) -> None:
        self._wait(0)
        deadline = time.monotonic() + MAX_DELIVERY_S
        while self._deliver_round():
            if time.monotonic() >= deadline:
                self.wake()
                return
