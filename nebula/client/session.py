"""A core with a thread of its own: what the blocking and the asyncio client stand on."""

from __future__ import annotations

import logging
import os
import socket
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from typing import TYPE_CHECKING, Any, TypeVar

from nebula.client import lifetime
from nebula.client.core.batches import Published
from nebula.client.core.client import Core
from nebula.client.core.loop import Loop
from nebula.client.core.network import Address
from nebula.client.core.promise import Promise
from nebula.client.core.settings import Settings
from nebula.client.face import ClientHost, FutureTarget
from nebula.client.iothread import GaveUp, IOThread
from nebula.errors.client import ClientClosed, ClientError, DeliveryUnknown, MadeBeforeFork, TransactionMisuse
from nebula.errors.words import counted

if TYPE_CHECKING:
    import ssl

T = TypeVar("T")
log = logging.getLogger("nebula.client")
ONE_PROCESS = "a transactional_id is for one process: make a client in the child process, with an id of its own"
TOGETHER_S = 1.0
"""How long lost records are collected for one line of the log."""
GRACE = 1.0
"""Seconds that a waiting thread waits longer than the core: the core's error says what was tried, a mere timeout does not."""


class PublishFuture(Future[Published]):
    """The result of one record. If it failed, and the program drops the future without a look at it, `unheard` gets the error."""

    def __init__(self, unheard: Callable[[BaseException], object]) -> None:
        super().__init__()
        self._unheard = unheard
        self._heard = False

    def result(self, timeout: float | None = None) -> Published:
        self._heard = True
        return super().result(timeout)

    def exception(self, timeout: float | None = None) -> BaseException | None:
        self._heard = True
        return super().exception(timeout)

    def add_done_callback(self, fn: Callable[[Future[Published]], object]) -> None:
        self._heard = True
        super().add_done_callback(fn)

    def __del__(self) -> None:
        if not self._heard and self.done() and not self.cancelled():
            error = super().exception()
            if error is not None:
                self._unheard(error)


class FutureRecord:
    """The `FutureTarget` of one record: it settles a future."""

    __slots__ = ("_loop", "future")

    def __init__(self, loop: Loop, future: PublishFuture) -> None:
        self._loop = loop
        self.future = future

    def stored(self, _index: int, partition: int, offset: int) -> None:
        self._loop.soon(self._settle, {"partition": partition, "offset": offset}, None)

    def failed(self, _index: int, error: ClientError) -> None:
        self._loop.soon(self._settle, None, error)

    def refused(self, error: ClientError) -> None:
        self.future.set_exception(error)

    def _settle(self, result: Any, error: ClientError | None) -> None:
        if not self.future.set_running_or_notify_cancel():
            return
        if error is None:
            self.future.set_result(result)
        else:
            self.future.set_exception(error)


class ClientSession(ClientHost):
    """A core with a thread of its own, for which other threads wait. After a fork, `live` is another one in the child process."""

    blocks = True

    def __init__(self, addresses: Sequence[Address], settings: Settings, tls: ssl.SSLContext | None) -> None:
        self._tls = tls
        self.thread = IOThread(tls, lambda: lifetime.opened(self))
        self.core = Core(self.thread.loop, self.thread, self.thread, addresses, settings)
        self.core.cluster.name_process(socket.gethostname(), os.getpid())
        self._forked = False
        self._unheard: list[BaseException] = []
        self._successor: ClientSession | None = None
        self._succession = threading.Lock()
        lifetime.finish_when_stopped()  # a web server's threads cannot ask for it, and its main thread makes no call

    @property
    def live(self) -> ClientSession:
        """The session to use in this process."""
        if not self._forked:
            return self
        with self._succession:
            if self._successor is None:
                known = [*self.core.cluster.seeds, *self.core.cluster.metadata.nodes.values()]
                self._successor = type(self)(known, self.core.settings, self._tls)
                transactions = self._successor.core.producer.transactions
                if transactions is not None:
                    transactions.over = MadeBeforeFork(ONE_PROCESS)
                if self.core.cluster.closed:
                    self._successor.close(0.0)
        return self._successor.live

    def tell(self, act: Callable[..., object], *args: Any) -> None:
        if not self.thread.submit(act, *args):
            raise ClientClosed()

    async def ask(self, begin: Callable[[], Promise[T]], patience: float, unwanted: Callable[[T], object]) -> T:
        return self.thread.wait(begin, patience + GRACE, lambda promise: promise.abandon(unwanted))

    async def published(self, begin: Callable[[float | None], Promise[T]], timeout: float | None) -> T:
        """The waiting thread keeps the time. When that is over, or at Ctrl-C, the core says whether the records were sent."""
        patience = self.core.settings.delivery_timeout + GRACE if timeout is None else timeout
        give_up = self.core.publisher.give_up
        try:
            return self.thread.wait(lambda: begin(None), patience, lambda left: left.done or give_up(left, patience))
        except GaveUp as late:
            raise DeliveryUnknown(f"no acknowledgement within {patience:g} s") from late

    def target(self, topic: str) -> FutureTarget:
        return FutureRecord(self.core.loop, PublishFuture(self.unheard))

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    async def work(self, job: Callable[[], T]) -> T:
        return job()

    async def shut(self, timeout: float | None, finished: bool) -> None:
        self.live.close(timeout, finished)

    def guard(self) -> None:
        lifetime.finish_when_stopped()

    def leave_to_parent(self, between_turns: bool) -> None:
        """The process has forked, and this is the child. What is under way is the parent's; who waits for it here hears that.

        :param between_turns: the thread was not in the middle of something.
        """
        self._forked, self._succession = True, threading.Lock()
        calls, core = self.thread.leave_to_parent(), self.core
        if between_turns and not core.cluster.closed:
            core.producer.close(MadeBeforeFork("the parent process publishes the record, and learns the outcome"))
            for call, args in calls:
                if call == core.publisher.publish:
                    call(*args)
            core.loop.run(core.loop.now)

    def unheard(self, error: BaseException) -> None:
        """A record was not stored, and the program does not look at its result. Many that fail together make one line of the log."""
        if self.core.producer.transactions is not None and not isinstance(error, TransactionMisuse):
            return  # the program hears it at the end of the transaction
        self._unheard.append(error)
        if len(self._unheard) == 1:
            try:
                told = self.thread.submit(self._report_soon)
            except MadeBeforeFork:
                told = False
            if not told:
                self.report()

    def _report_soon(self) -> None:
        self.core.loop.at(self.core.loop.now + TOGETHER_S, self.report)

    def report(self) -> None:
        """Write to the log how many records were not stored although the program may think so."""
        lost, self._unheard = self._unheard, []
        if lost:
            log.error("%s not stored, and nobody looked at the result. %s", counted(len(lost), "record"), lost[-1])

    def begin_to_close(self, seconds: float, finished: bool) -> threading.Event:
        """Leave groups and send what waits, within so many seconds. The event is set after that. `finished` as for `Core.shut`."""
        done, core = threading.Event(), self.core

        def begin() -> None:
            core.loop.spawn(core.shut(core.loop.now + seconds, finished)).then(lambda _shut: done.set())

        if not self.thread.submit(begin):
            done.set()
        return done

    def close(self, timeout: float | None, finished: bool = True) -> None:
        """Close, and wait for it. Records that are not acknowledged by then fail with `ClientClosed`."""
        if self.core.cluster.closed:
            return
        seconds = self.core.settings.timeout if timeout is None else timeout
        if self.thread.started:
            try:
                self.begin_to_close(seconds, finished).wait(seconds + GRACE)
            finally:
                self.thread.submit(self.core.close)
        else:
            self.core.close()
        self.thread.stop()
        self.report()
        lifetime.closed(self)
