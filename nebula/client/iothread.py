"""The thread that runs the core of a blocking or asyncio client, with its sockets and its clock. Other threads submit calls and wait.

It needs no reactor, so these clients work in any program: a script, a thread pool, beside a running Twisted reactor.
"""

from __future__ import annotations

import logging
import random
import selectors
import socket
import threading
import time
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, TypeVar

from nebula.client.core.loop import Loop
from nebula.client.core.network import Address, Receiver
from nebula.client.core.promise import Promise
from nebula.client.sockets import SocketLink, look_up
from nebula.errors.client import CancelledByCaller, ClientClosed, MadeBeforeFork, TimedOut

if TYPE_CHECKING:
    import ssl

T = TypeVar("T")
log = logging.getLogger("nebula.client")
LONGEST_SLEEP = 60.0
"""Most seconds of one wait in the selector."""
LAST_WORD = 1.0
"""Seconds that a caller whose time is over waits to hear how far the core has come."""


class GaveUp(TimedOut):
    """The waiting thread's timeout is over, and the core has given no reason."""


class IOThread:
    """The core's `Network` and `Environment`, and the way into the core for other threads."""

    def __init__(self, tls: ssl.SSLContext | None = None, on_start: Callable[[], object] = int) -> None:
        """`on_start` is called when the thread starts, which is with the first call."""
        self.loop = Loop(time.monotonic())
        self.loop.on_error = self._bug
        self.selector: selectors.BaseSelector
        self.turn = threading.Lock()
        """Held during each turn. Whoever holds it finds the core between two turns."""
        self._tls = tls
        self.secure = tls is not None
        self._on_start = on_start
        self._calls: deque[tuple[Callable[..., object], tuple[Any, ...]]] = deque()
        self._awake: socket.socket
        self._waker: socket.socket
        self._sleeping = False
        self._stopping = self._ended = self._started = self._forked = False
        self._starting = threading.RLock()
        self._thread = threading.Thread(target=self._run, name="nebula-client", daemon=True)

    def _start(self) -> None:
        with self._starting:
            if not self._started:
                self.selector = selectors.DefaultSelector()
                self._awake, self._waker = socket.socketpair()
                self._awake.setblocking(False)
                self._waker.setblocking(False)
                self.selector.register(self._awake, selectors.EVENT_READ, self._woken)
                self._thread.start()
                self._started = True
                self._on_start()

    # What the core needs.

    def connect(self, address: Address, receiver: Receiver, timeout_s: float) -> SocketLink:
        return SocketLink(self, address, receiver, timeout_s, self._tls)

    def wall_ms(self) -> int:
        return int(time.time() * 1000)

    def random(self) -> float:
        return random.random()

    def warn(self, text: str) -> None:
        log.warning("%s", text)

    def resolve(self, address: Address, tell: Callable[[list[Any] | Exception], object]) -> None:
        look_up(address, lambda found: self.submit(tell, found))

    # What other threads use.

    @property
    def started(self) -> bool:
        """Has anybody used it?"""
        return self._started

    def submit(self, call: Callable[..., object], *args: Any) -> bool:
        """Run `call(*args)` in the I/O thread, soon. False: the thread has ended, and the call will not run.

        :raises MadeBeforeFork: the thread runs in the parent process.
        """
        if self._forked:
            raise MadeBeforeFork()
        self._calls.append((call, args))
        if not self._started:
            self._start()
        if self._sleeping:
            self._sleeping = False
            try:
                self._waker.send(b"\0")
            except (BlockingIOError, OSError):
                pass  # a full pipe wakes the thread too; if it is closed, the thread has ended
        return not self._ended

    def wait(self, begin: Callable[[], Promise[T]], timeout: float, give_up: Callable[[Promise[T]], object]) -> T:
        """Call `begin` in the I/O thread and wait for its promise.

        `give_up` is called with the promise when `timeout` seconds are over, or at Ctrl-C. If it settles the promise, that counts.

        :raises GaveUp: it has not settled it. :raises ClientClosed: the client was closed.
        """
        if threading.current_thread() is self._thread:
            raise RuntimeError("a blocking call from the client's own thread would wait for itself")
        done = threading.Lock()
        done.acquire()
        cell: list[Promise[T]] = []

        def start() -> None:
            cell.append(self.loop.promised(begin))
            cell[0].then(lambda _settled: done.release())

        def stop() -> None:
            for promise in cell:
                give_up(promise)

        if self._stopping or not self.submit(start):
            raise ClientClosed()
        try:
            settled = done.acquire(timeout=max(0.0, timeout))
        except BaseException:  # Ctrl-C
            self.submit(stop)
            raise
        if settled:
            return cell[0].value()
        if not self._thread.is_alive():
            raise ClientClosed()
        self.submit(stop)
        if done.acquire(timeout=LAST_WORD) and not isinstance(cell[0].error, CancelledByCaller):
            return cell[0].value()
        raise GaveUp(f"no answer within {timeout:g} s")

    def stop(self) -> None:
        """End the thread once all submitted calls have run."""
        if not self._stopping:
            self._stopping = True
            if self._started:
                self.submit(int)
                if threading.current_thread() is not self._thread:
                    self._thread.join(5)

    def leave_to_parent(self) -> list[tuple[Callable[..., object], tuple[Any, ...]]]:
        """The process has forked, and this is the child: the thread runs in the parent, and so does all that it has begun.

        The connections are the parent's too. They are let go here without a word to anybody: the selector is shared with the parent, so
        nothing may be taken out of it. Returns the calls that were submitted and had not run yet; the parent runs them.
        """
        self._forked = True
        if self._started:
            for key in list(self.selector.get_map().values()):
                key.fileobj.close()  # type: ignore[union-attr]  # all are sockets
            self._waker.close()
            self.selector.close()
        return list(self._calls)

    # The thread itself.

    def _woken(self, _mask: int) -> None:
        try:
            self._awake.recv(4096)
        except BlockingIOError:
            pass

    def _run(self) -> None:
        try:
            while not self._stopping or self._calls:
                self._turn()
            self._ended = True
            if self._calls:  # submitted before `_ended` was set
                self._turn()
        finally:
            self._ended = True
            self.selector.close()
            self._awake.close()
            self._waker.close()

    def _turn(self) -> None:
        loop = self.loop
        self._sleeping = True
        due = loop.next_time()
        wait = LONGEST_SLEEP if due is None else max(0.0, min(LONGEST_SLEEP, due - time.monotonic()))
        events = self.selector.select(0 if self._calls else wait)
        self._sleeping = False
        with self.turn:
            loop.now = time.monotonic()
            try:
                for key, mask in events:
                    key.data(mask)
                for _ in range(len(self._calls)):
                    call, args = self._calls.popleft()
                    call(*args)
                loop.run(time.monotonic())
            except Exception as bug:
                self._bug(bug)

    def _bug(self, error: BaseException) -> None:
        log.error("a bug in the client: %s", error, exc_info=error)
