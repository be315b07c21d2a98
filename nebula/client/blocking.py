"""`NebulaClient`: the blocking client. It may be used from several threads."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future
from contextlib import AbstractContextManager
from functools import update_wrapper
from math import floor
from os import getpid
from typing import TYPE_CHECKING, Any, Self, Unpack

from nebula.client.base import BaseClient
from nebula.client.base_records import BaseRecords
from nebula.client.checked_calls import Blocks, adapted, at_once, immediate, raised_by
from nebula.client.core.arguments import REQUIRED
from nebula.client.core.producing.batches import MAX_RECORD, Published, outgoing
from nebula.client.core.producing.outputs import SCOPE, register
from nebula.client.core.records.building import PER_RECORD
from nebula.client.futures import FutureRecord, PublishFuture
from nebula.client.host import ClientHost, CoreCall
from nebula.client.options import cluster, tls_context
from nebula.client.session import ClientSession
from nebula.client.views.view import BaseView
from nebula.errors.client import ClientClosed, ClientError

if TYPE_CHECKING:
    import ssl

    from nebula.client.core.connections.network import Brokers
    from nebula.client.core.consuming.consumer import Consumer
    from nebula.client.core.records.building import Message
    from nebula.client.options import SettingArguments

RECORD_OPTIONS = frozenset(("partition", "headers", "timestamp_ms"))


class ClosedByWith(Blocks):
    """A client or consumer that ``with`` closes."""

    _exit: Any

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, value: BaseException | None, tb: object) -> None:
        at_once(self._exit(value))

    if not TYPE_CHECKING:

        def __aenter__(self):
            raise TypeError("NebulaClient uses `with` and `for`; the asyncio client is nebula.client.aio.Client")

        __aexit__ = __aenter__


@adapted(immediate)
class Records(BaseRecords, ClosedByWith):
    """The consumer that `NebulaClient.consume` returns: iterate over it, or call `poll`.

    The iterator ends after `timeout` seconds without a record, or at the end set by `until` or `until_end`. Without
    these, it waits forever, through any cluster outage; the logger `nebula.client` warns when reading fails and when it
    recovers. With them, an outage raises its cause when `timeout` expires.

    In a group, `commit()` commits the current record and all earlier ones. With auto_commit, the client commits only
    the records before the current one, so after a crash the record that was being processed is delivered again. A new
    loop begins with that record too. No record is committed before those that its code has published are stored.

    Only one thread at a time may iterate or poll; any thread may call `close`.
    """

    def __iter__(self) -> Iterator[Message]:
        # The iterator is another object, so that `islice` and `iter` on it begin no new loop. It has no `close`, which
        # `yield from` would call without the exception when the caller's loop fails.
        self._begin_loop()
        return iter(self.__next__, None)

    def __next__(self) -> Message:
        try:
            while (record := next(self._records, None)) is None:
                if not at_once(self._more()):
                    raise StopIteration
            return record
        except (ClientError, KeyboardInterrupt) as error:
            raise raised_by(self, error)  # noqa: B904  # it is the same error

    if not TYPE_CHECKING:
        __aiter__ = ClosedByWith.__aenter__


@adapted(immediate)
class View[V](BaseView[V], ClosedByWith):
    """The mapping that `NebulaClient.view` returns. A thread of its own keeps it current, and any thread may read it.

    Keys are str, and can also be looked up as bytes or UUID. Reading never waits for the cluster.
    """


def _appending_to_inbox(general: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap `publish_later`, so that a record for the open inbox needs no further call.

    The wrapper inlines `PublishInbox.is_open`, `add` and the future's constructor. `general` opens inboxes, waits,
    traces and schedules.
    """
    current_scope, allocate = SCOPE.get, object.__new__

    def publish_later(
        self: Any, /, topic: Any = REQUIRED, key: Any = None, value: Any = REQUIRED, *extra: Any, **more: Any
    ) -> Any:
        inbox = self._inbox
        try:
            fields = inbox.topics[topic]
            is_open = (
                inbox.calls[-1][0] is inbox
                and inbox.free_bytes > 0
                and (inbox.fork_marker[0] or inbox.process == getpid())
            )
        except AttributeError, LookupError, TypeError:  # no inbox, a new or an invalid topic, or no submitted call
            is_open = False
        if not is_open or extra or value is REQUIRED or (more and not RECORD_OPTIONS.issuperset(more)):
            try:
                future = general(self, *(() if topic is REQUIRED else (topic, key, value)), *extra, **more)
            except (ClientError, KeyboardInterrupt) as error:
                raise raised_by(self, error)  # noqa: B904  # it is the same error
            self._inbox = self._host.live.inbox if self._tracer is None else None
            return future
        future, now_ms = allocate(PublishFuture), floor(time.time() * 1000.0)
        future._offset = future.scope = None
        try:
            if (
                type(value) is bytes
                and (key is None or type(key) is bytes)
                and not more
                and (size := len(value) + (len(key) + PER_RECORD if key else PER_RECORD)) <= MAX_RECORD
            ):
                fields += (key, value, (), now_ms), size, None, future
            else:
                row, size, partition = outgoing(
                    key, value, more.get("partition"), more.get("headers", ()), more.get("timestamp_ms"), now_ms
                )
                fields += row, size, partition, future
            inbox.free_bytes -= size
            if inbox.is_taken and not inbox.thread.submit(inbox.take):
                raise ClientClosed()
        except ClientError as error:
            self._host.live.refuse(FutureRecord(inbox.outcomes, future), error)
        if (scope := current_scope(None)) is None or scope.collectors:
            register(future)
        else:
            future.scope = scope
        return future

    update_wrapper(publish_later, general)
    return publish_later


@adapted(immediate)
class NebulaClient(BaseClient[Records, Future[Published], AbstractContextManager[None, None], View[Any]], ClosedByWith):
    """A client of a Nebula or Kafka cluster.

    The client finds leaders by itself, asks another node when one is dead, and retries until a call's timeout. A record
    is stored once, or an error is raised. Keys and values are str (stored as UTF-8), bytes or None. A value can also be
    a dict, list, dataclass or pydantic model, which is stored as JSON.

    Every call takes `timeout` in seconds. When it expires, the call raises `nebula.errors.TimedOut`, or the error of
    the last attempt. Cancelling the future of `publish_later` does not stop its record.

    ::

        with NebulaClient("127.0.0.1:7001") as client:
            client.publish("alerts", "key1", "Hello, Nebula!")    # {"partition": 2, "offset": 0}
    """

    def __init__(
        self,
        brokers: Brokers | None = None,
        port: int | None = None,
        seeds: Iterable[tuple[str, int]] = (),
        *,
        ssl_context: ssl.SSLContext | None = None,
        **settings: Unpack[SettingArguments],
    ) -> None:
        """Create a client; it connects at its first call.

        :param brokers: one or more of the cluster's nodes: "host:port,host:port", a pair (host, port),
            or a list of these. One is enough, unless it is down at the first call. By default 127.0.0.1:7001.
        :param port: the port, if `brokers` is a host alone.
        :param seeds: more addresses.
        :param settings: fields of `nebula.client.Settings`.
        :raises TypeError: a setting is unknown.
        :raises nebula.errors.InvalidRequest: something is not an address, or a setting is not valid.
        """
        self._host = ClientSession(*cluster(brokers, port, seeds, dict(settings)), tls_context(ssl_context))

    if not TYPE_CHECKING:
        _inbox = None
        publish_later = _appending_to_inbox(immediate(BaseClient.publish_later))

    @classmethod
    def at(cls, brokers: str, **settings: Unpack[SettingArguments]) -> NebulaClient:
        """Create a client, as `NebulaClient(brokers)` does."""
        return cls(brokers, **settings)

    async def _records(self, host: ClientHost, begin: CoreCall[Consumer], timeout: float | None) -> Records:
        records = Records(host, begin, timeout)
        await records._opened()
        return records

    async def _view(self, *arguments: Any) -> View[Any]:
        return await View(self, *arguments)._open()

    def _call[T](self, begin: CoreCall[T], timeout: float | None) -> T:
        """Run a coroutine of the core and return its result. For Nebula's own tools."""
        return at_once(self._ask(begin, timeout))
