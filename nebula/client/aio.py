"""`Client`: the client for asyncio. It has the methods of `NebulaClient`, to be awaited."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Coroutine, Generator, Iterable
from concurrent.futures import Future
from contextlib import AbstractAsyncContextManager
from functools import cached_property, wraps
from typing import TYPE_CHECKING, Any, Self, Unpack

from nebula.client.base import BaseClient
from nebula.client.base_records import AwaitedRecords, ClosedByAsyncWith
from nebula.client.checked_calls import (
    Awaits,
    adapted,
    awaited,
    checked_call,
    immediate,
    implemented_by,
    raised_by,
    without_traceback,
)
from nebula.client.core.producing.batches import Published
from nebula.client.core.producing.outputs import SCOPE, NotifyingOutput, register
from nebula.client.host import ClientHost, CoreCall
from nebula.client.options import cluster, tls_context
from nebula.client.session import ClientSession
from nebula.client.started_tasks import LOOP_MARK
from nebula.client.views.view import BaseView
from nebula.errors.client import ClientError

if TYPE_CHECKING:
    import ssl

    from nebula.client.core.connections.network import Brokers
    from nebula.client.core.consuming.consumer import Consumer
    from nebula.client.core.loop import Promise
    from nebula.client.lent_socket import LentSocket
    from nebula.client.options import SettingArguments

UNWINDING_S = 1.0
"""How long a task may take to end after a publish has raised an error. If it runs longer, it has handled the error."""


def _call_in_event_loop(future: asyncio.Future[Any], call: Callable[..., object], *args: Any) -> None:
    try:
        future.get_loop().call_soon_threadsafe(call, *args)
    except RuntimeError:  # the event loop has ended, so no task is waiting
        return


def _settle(future: asyncio.Future[Any], settle: Callable[[Any], None], outcome: Any) -> None:
    if not future.done():
        settle(outcome)


class AsyncioFuture(NotifyingOutput, asyncio.Future[Published]):
    """The future of one record, which is also its `FutureTarget` and its `Output`.

    Cancelling it withdraws the record if it was not sent yet. A callback that did so would cost each record a call
    from the event loop.
    """

    _was_read = False
    _waiters: list[Callable[[], object]]

    def __init__(self, session: AsyncioSession, topic: str) -> None:
        asyncio.Future.__init__(self, loop=asyncio.get_running_loop())
        self._session, self._topic, self._waiters = session, topic, []

    @property
    def future(self) -> Any:
        return self

    output = future

    def _waiter_list(self) -> list[Callable[[], object]]:
        return self._waiters  # a future of asyncio does not expose its `__dict__`

    def stored(self, _index: int, partition: int, offset: int) -> None:
        self.succeeded(0, {"partition": partition, "offset": offset})

    def succeeded(self, _index: int, result: Published) -> None:
        self._session.settle_soon(self, result)
        self.is_pending = False
        if self._waiters:
            self.end()

    def failed(self, _index: int, error: ClientError) -> None:
        self.error = without_traceback(error)
        self._session.note_failure(self)
        self._session.settle_soon(self, None)
        self.end()

    def fail_future(self) -> None:
        assert self.error is not None
        self.set_exception(self.error)
        if self._was_read:
            self.exception()

    def refused(self, error: ClientError) -> None:
        raise error

    @property
    def is_read(self) -> bool:
        # This is the flag behind asyncio's "exception was never retrieved".
        return self._was_read or (self.done() and not self._log_traceback)

    def mark_read(self) -> None:
        self._was_read = True
        if self.done() and not self.cancelled():
            self.exception()

    def cancel(self, msg: Any = None) -> bool:
        if was_pending := super().cancel(msg):
            self._session.thread.submit(self._session.core.publisher.withdraw, self._topic, self)
            self.end()
        return was_pending


class TaskOutput(NotifyingOutput):
    """The `Output` of a publish that a task awaits. It fails if the error ends the task, and nobody reads that."""

    _task: asyncio.Task[Any] | None = None
    """The task in which the publish has raised an error."""
    _was_read = False

    def __init__(self) -> None:
        register(self)

    def raised(self, host: ClientHost, error: ClientError) -> None:
        """Stay pending until it is clear whether the current task handles this error."""
        if (task := _current_task()) is None:
            return self.end()

        def decide(_task: object = None) -> None:
            timer.cancel()
            task.remove_done_callback(decide)
            if self.is_pending and not self.is_read:
                self.error = error
                host.report_failure(self)
            self.end()

        self._task = task
        timer = task.get_loop().call_later(UNWINDING_S, decide)
        task.add_done_callback(decide)

    def notify(self, wake: Callable[[], object]) -> None:
        if self._task is not None and self._task is _current_task():  # it has handled the error, and goes on
            self.end()
        super().notify(wake)

    @property
    def is_read(self) -> bool:
        return self._was_read or self._task is None or not self._task._log_traceback

    def mark_read(self) -> None:
        self._was_read = True


def _current_task() -> asyncio.Task[Any] | None:
    try:
        return asyncio.current_task()
    except RuntimeError:  # no event loop runs in this thread
        return None


RecordOutcomes = list[tuple[AsyncioFuture, Published | None]]
"""Records of one event loop, each with its result; None if it has failed."""


def _settle_records(outcomes: RecordOutcomes) -> None:
    for record, result in outcomes:
        if record.done():
            continue
        if result is None:
            record.fail_future()
        else:
            record.set_result(result)


class AsyncioSession(ClientSession):
    """A client core on its own thread, which asyncio tasks await."""

    blocks = False
    has_tasks = True
    publish_one = ClientHost.publish_one  # type: ignore[assignment]
    published = ClientHost.published  # type: ignore[assignment]

    async def ask[T](self, begin: Callable[[], Promise[T]], timeout_s: float, unwanted: Callable[[T], object]) -> T:
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        promises: list[Promise[T]] = []

        def start() -> None:
            if not future.cancelled():
                self.thread.start_call(
                    begin, promises, lambda: _call_in_event_loop(future, _settle, future, future.set_result, None)
                )

        def stop() -> None:
            for promise in promises:
                promise.abandon(unwanted)

        self.schedule(start)
        try:
            await future
        except asyncio.CancelledError:
            self.thread.submit(stop)
            raise
        if promises[0].error is not None:
            self.claim(promises[0].error)
            raise without_traceback(promises[0].error)
        return promises[0].value()

    def target(self, topic: str) -> AsyncioFuture:
        return AsyncioFuture(self, topic)

    @cached_property
    def _pending_outcomes(self) -> dict[asyncio.AbstractEventLoop, RecordOutcomes]:
        return {}

    def settle_soon(self, record: AsyncioFuture, result: Published | None) -> None:
        """Settle a record's future from the core. Its event loop is woken once for all records of a response."""
        if not self._pending_outcomes:
            self.core.loop.soon(self._send_outcomes)
        self._pending_outcomes.setdefault(record.get_loop(), []).append((record, result))

    def _send_outcomes(self) -> None:
        while self._pending_outcomes:
            outcomes = self._pending_outcomes.popitem()[1]
            _call_in_event_loop(outcomes[0][0], _settle_records, outcomes)

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    def wakeup(self) -> tuple[Callable[[], object], Callable[[], asyncio.Future[None]]]:
        future, loop_thread = asyncio.get_running_loop().create_future(), threading.get_ident()

        def wake() -> None:
            if threading.get_ident() == loop_thread and not future.get_loop().is_closed():
                _settle(future, future.set_result, None)
            else:
                _call_in_event_loop(future, _settle, future, future.set_result, None)

        return wake, lambda: future

    async def has_input(self, lent: LentSocket, wait_ms: int) -> bool:
        loop = asyncio.get_running_loop()
        future: asyncio.Future[bool] = loop.create_future()
        try:
            loop.add_reader(lent.descriptor, _settle, future, future.set_result, True)
        except NotImplementedError:  # the default event loop of Windows
            return False
        timer = loop.call_later(wait_ms / 1000, _settle, future, future.set_result, False)
        try:
            return await future
        finally:
            timer.cancel()
            loop.remove_reader(lent.descriptor)

    async def work[T](self, job: Callable[[], T]) -> T:
        return await asyncio.to_thread(job)

    def start(self, task: Coroutine[Any, Any, None]) -> Callable[[], object]:
        return asyncio.create_task(task, name="nebula-worker").cancel

    async def result_of[T](self, future: Future[T]) -> T:
        return await asyncio.wrap_future(future)

    async def shut(self, timeout: float | None) -> None:
        await asyncio.get_running_loop().run_in_executor(None, self.live.close, timeout)


@adapted(awaited)
class Records(AwaitedRecords, Awaits):
    """The consumer that `Client.consume` returns: use ``async for``, or await `poll`.
    It starts fetching when ``async with`` is entered, or else at the first read.

    It has the methods of the blocking client's `nebula.client.Records`; all but `assignment`,
    `position` and `lag` are awaited. One task at a time may read. Cancelling a read loses no record.
    """


@adapted(awaited)
class View[V](BaseView[V], ClosedByAsyncWith, Awaits):
    """The mapping that `Client.view` returns. ``async with`` or ``await`` loads it, and a task keeps it current.

    It has the methods of the blocking client's `nebula.client.View`. Those that can wait are awaited.
    """

    async def __aenter__(self) -> Self:
        return await self._open()

    def __await__(self) -> Generator[Any, None, Self]:
        return self._open().__await__()


_consume = immediate(BaseClient[Records, Any, Any, Any].consume)
_unloaded_view = immediate(BaseClient[Any, Any, Any, View[Any]].view, may_be_awaited=True)


def _awaited_as_output(method: Callable[..., Any]) -> Callable[..., Any]:
    """Like `awaited`, but a publish is an output, because the program may run it in a task that nobody awaits."""
    if not method.__name__.startswith("publish"):
        return awaited(method)
    begin, waits = checked_call(method), method.__name__ != "publish_later"

    @wraps(method)
    async def call(self: Client, /, *args: Any, **kwargs: Any) -> Any:
        output = None
        if (scope := SCOPE.get(None)) is not None and scope.collectors:
            output = TaskOutput() if waits else None
            if scope.has_ended or ((mark := LOOP_MARK.get(None)) is not None and mark.is_finished):
                self._host.warn_of_late_publish()
        try:
            return await begin(self, *args, **kwargs)
        except ClientError as error:
            failed, output = output or TaskOutput(), None
            failed.raised(self._host.live, error)
            raise raised_by(self, error)  # noqa: B904  # it is the same error
        finally:
            if output is not None:
                output.end()

    return call


@adapted(_awaited_as_output)
class Client(
    BaseClient[Records, asyncio.Future[Published], AbstractAsyncContextManager[None, None], View[Any]],
    ClosedByAsyncWith,
    Awaits,
):
    """A client of a Nebula or Kafka cluster for asyncio.

    It has the methods of `NebulaClient`. All but `consume`, `view`, `transaction` and `dead_letters` are awaited; a
    topic that does not exist is reported when reading starts. The client has a thread for its connections. So it may
    be created before the event loop runs, and a slow handler does not delay a group's heartbeats.

    ::

        async with Client("127.0.0.1:7001") as client:
            await client.publish("alerts", "key1", "Hello")
            async for record in client.consume("alerts"):
                print(record.value)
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
        """Create a client; it connects at its first call. The arguments are those of `NebulaClient`."""
        self._host = AsyncioSession(*cluster(brokers, port, seeds, dict(settings)), tls_context(ssl_context))

    @implemented_by(_consume)
    def consume(self) -> None: ...  # type: ignore[override]

    @implemented_by(_unloaded_view)
    def view(self) -> None: ...  # type: ignore[override]

    async def _view(self, *arguments: Any) -> View[Any]:
        return View(self, *arguments)

    async def _records(self, host: ClientHost, begin: CoreCall[Consumer], timeout: float | None) -> Records:
        return Records(host, begin, timeout)
