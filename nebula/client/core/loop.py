"""The core's event loop: queued calls and timers. It reads no clock: the host passes the time.

The host calls `run(now)` after every call into the core, and again not later than `next_time()`.
So the same core runs in a thread with a selector, on any Twisted reactor, and in tests with a simulated clock.
"""

import heapq
from collections import deque
from collections.abc import Callable, Coroutine, Generator, Iterable
from contextlib import AbstractContextManager, nullcontext
from typing import Any

from nebula.errors.client import CancelledByCaller, ClientClosed

NEVER = float("inf")
HostLock = AbstractContextManager[Any]
"""A lock, of which the core needs only ``with``."""


class LoopTimer:
    """A call that is scheduled on a `Loop`, and can be cancelled."""

    __slots__ = ("args", "call", "when")

    def __init__(self, when: float, call: Callable[..., object], args: tuple[Any, ...]) -> None:
        self.when = when
        self.call: Callable[..., object] | None = call
        self.args = args

    def cancel(self) -> None:
        self.call = None
        self.args = ()

    def fire(self) -> None:
        """Run the callback, unless it was cancelled earlier in this iteration."""
        if self.call is not None:
            self.call(*self.args)


class Loop:
    """Runs queued calls, timers and coroutines."""

    def __init__(self, now: float = 0.0) -> None:
        self.now = now
        """Seconds on the host's monotonic clock, as of this iteration."""
        self.on_error: Callable[[BaseException], object] = lambda _error: None
        """Called with the error if a background task or a queued call fails. That is always a bug."""
        self.new_lock: Callable[[], HostLock] = nullcontext
        """Makes a lock for the little state that the program's threads share with the core.
        A host that has threads replaces it."""
        self._ready: deque[tuple[Callable[..., object], tuple[Any, ...]]] = deque()
        self._timers: list[tuple[float, int, LoopTimer]] = []
        self._timer_count = 0
        self._calls: dict[Promise[Any], None] = {}
        """The unsettled promises for which the program waits, oldest first."""
        self._is_stopped = False

    def soon(self, call: Callable[..., object], *args: Any) -> None:
        """Run `call` in this iteration, after everything already queued."""
        self._ready.append((call, args))

    def at(self, when: float, call: Callable[..., object], *args: Any) -> LoopTimer:
        """Schedule a call for the first iteration at or after `when`."""
        timer = LoopTimer(when, call, args)
        self._timer_count += 1
        heapq.heappush(self._timers, (when, self._timer_count, timer))
        return timer

    def promise(self, canceller: Callable[[], object] | None = None) -> Promise[Any]:
        return Promise(self, canceller)

    def promised[T](self, begin: Callable[[], Promise[T]]) -> Promise[T]:
        """Return the promise from `begin`. If `begin` raises, return a promise that is rejected with the exception."""
        try:
            return begin()
        except Exception as raised:
            rejected: Promise[T] = Promise(self)
            rejected.reject(raised)
            return rejected

    def add_call[T](self, promise: Promise[T], on_settled: Callable[[Promise[T]], object]) -> None:
        """Register a promise for which the program waits, so that `on_settled` is called also if the loop stops."""

        def settled(_promise: Promise[T]) -> None:
            self._calls.pop(promise, None)
            on_settled(promise)

        self._calls[promise] = None
        promise.then(settled)

    def stop(self) -> None:
        """Note that the host runs no more timers. Each iteration then ends by failing the calls that still wait."""
        self._is_stopped = True

    def sleep(self, seconds: float) -> Promise[None]:
        """Resolved after `seconds`."""
        promise: Promise[None] = Promise(self)
        timer = self.at(self.now + seconds, promise.resolve, None)
        promise.canceller = timer.cancel
        return promise

    def spawn[T](self, coroutine: Coroutine[Any, None, T]) -> Task[T]:
        """Run a coroutine whose result is awaited."""
        return Task(self, coroutine)

    async def gather[T](self, coroutines: Iterable[Coroutine[Any, None, T]]) -> list[T]:
        """Run coroutines concurrently, and return their results in order.
        An error is raised when those before it have ended. The others are then cancelled."""
        tasks = [self.spawn(each) for each in coroutines]
        try:
            return [await task for task in tasks]
        finally:
            for task in tasks:
                task.cancel()

    def background(self, coroutine: Coroutine[Any, None, None]) -> Task[None]:
        """Run a coroutine whose result is not awaited."""
        task = Task(self, coroutine)
        task.then(self._finished)
        return task

    def _finished(self, task: Promise[None]) -> None:
        if task.error is not None and not isinstance(task.error, CancelledByCaller | ClientClosed):
            self.on_error(task.error)

    def run(self, now: float) -> None:
        """Run one iteration: the timers that are due, then all queued calls, and those that they queue."""
        if now > self.now:
            self.now = now
        timers, ready = self._timers, self._ready
        while timers and timers[0][0] <= self.now:
            timer = heapq.heappop(timers)[2]
            if timer.call is not None:
                ready.append((timer.fire, ()))
        while ready:
            call, args = ready.popleft()
            try:
                call(*args)
            except Exception as error:  # the calls queued after it must still run
                self.on_error(error)
        if self._is_stopped and self._calls:  # last, so that a call with a more specific result keeps it
            waiting, self._calls = self._calls, {}
            for promise in waiting:
                promise.reject(ClientClosed())
            self.run(now)

    @property
    def has_calls(self) -> bool:
        """Whether calls are queued for the next iteration."""
        return bool(self._ready)

    def next_time(self) -> float | None:
        """When the next iteration is due; None if none is scheduled."""
        if self._ready:
            return self.now
        while self._timers and self._timers[0][2].call is None:
            heapq.heappop(self._timers)
        return self._timers[0][0] if self._timers else None


class Alarm:
    """A call that is scheduled for at most one time, which `at` changes.

    Each request postpones its owner's alarm, so postponing is cheap: it keeps the timer, which is set again when it
    expires too early.
    """

    __slots__ = ("_call", "_loop", "_timer", "_when")

    def __init__(self, loop: Loop, call: Callable[[], object]) -> None:
        self._loop = loop
        self._call = call
        self._timer: LoopTimer | None = None
        self._when = NEVER

    def at(self, when: float) -> None:
        """Schedule the call for `when` instead of the time set before; infinity: not at all."""
        self._when = when
        if self._timer is not None:
            if self._timer.when <= when < NEVER:
                return
            self._timer.cancel()
        self._timer = self._loop.at(when, self._expired) if when < NEVER else None

    def _expired(self) -> None:
        self._timer = None
        if self._when <= self._loop.now:
            self._call()
        else:
            self.at(self._when)

    def by(self, when: float) -> None:
        """Schedule the call for `when`, unless it is scheduled between now and then. That saves a timer per call."""
        if self._timer is None or not self._loop.now < self._timer.when <= when:
            self.at(when)


# Promises, and coroutines that wait for them. They use neither time nor sockets.
#
# Rules:
#
# 1. Callbacks never run inside `resolve` or `reject`: they are queued, and `Loop.run` calls them. So no function is
#    re-entered.
# 2. A promise is settled once; later results are dropped.
# 3. Cancelling a task raises `CancelledByCaller` where it waits; cancelling a promise calls its canceller.


class Promise[T]:
    """A value or an error that comes later."""

    __slots__ = ("_callbacks", "_value", "canceller", "done", "error", "loop")

    def __init__(self, loop: Loop, canceller: Callable[[], object] | None = None) -> None:
        self.loop = loop
        self.canceller = canceller
        """`cancel` calls this first, then rejects the promise unless this has settled it."""
        self.done = False
        self.error: BaseException | None = None
        """The error that it was rejected with; None if it was not."""
        self._value: T
        self._callbacks: list[Callable[[Promise[T]], object]] = []

    def value(self) -> T:
        """Return the promise's result.

        :raises BaseException: it was rejected.
        :raises RuntimeError: it is not settled.
        """
        if self.error is not None:
            raise self.error
        if not self.done:
            raise RuntimeError("the promise is not settled")
        return self._value

    def resolve(self, value: T) -> None:
        if not self.done:
            self._value, self.done = value, True
            for call in self._callbacks:
                self.loop._ready.append((call, (self,)))
            self._callbacks.clear()

    def reject(self, error: BaseException) -> None:
        if not self.done:
            self.error = error
            self.resolve(None)  # type: ignore[arg-type]  # `value` raises instead

    def then(self, call: Callable[[Promise[T]], object]) -> None:
        """Run `call(self)` on the loop once the promise is settled."""
        if self.done:
            self.loop.soon(call, self)
        else:
            self._callbacks.append(call)

    def cancel(self) -> None:
        """Stop waiting: reject the promise with `CancelledByCaller`."""
        if not self.done:
            if self.canceller is not None:
                self.canceller()
            self.reject(CancelledByCaller())

    def abandon(self, unwanted: Callable[[T], object]) -> None:
        """Stop waiting: cancel the promise or, if its value has just arrived, pass that to `unwanted`."""
        if self.done and self.error is None:
            unwanted(self._value)
        self.cancel()

    def __await__(self) -> Generator[Promise[T], None, T]:
        if not self.done:
            yield self
        return self.value()


class Task[T](Promise[T]):
    """A coroutine that runs on a `Loop`, and the promise of its result."""

    __slots__ = ("_coroutine", "_waits_for")

    def __init__(self, loop: Loop, coroutine: Coroutine[Any, None, T]) -> None:
        super().__init__(loop)
        self._coroutine = coroutine
        self._waits_for: Promise[Any] | None = None
        loop.soon(self._step, None)

    def _step(self, waited: Promise[Any] | None) -> None:
        if waited is self._waits_for and not self.done:  # otherwise it was cancelled meanwhile
            self._advance(None)

    def _advance(self, error: BaseException | None) -> None:
        try:
            awaited = self._coroutine.throw(error) if error is not None else self._coroutine.send(None)
        except StopIteration as end:
            self.resolve(end.value)
        except Exception as raised:
            self.reject(raised)
        else:
            self._waits_for = awaited
            awaited.then(self._step)

    def cancel(self) -> None:
        """Raise `CancelledByCaller` where the coroutine waits. The coroutine may still clean up."""
        if not self.done:
            self._waits_for = Promise(self.loop)  # so that the promise it waited for does not resume it
            self._advance(CancelledByCaller())
