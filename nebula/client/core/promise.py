"""Promises, and coroutines that wait for them. Nothing here knows time or sockets.

Rules:

1. Callbacks never run inside `resolve` or `reject`: they are queued, and `Loop.run` calls them. So no function is re-entered.
2. A promise is settled once; later results are dropped.
3. Cancelling a task raises `CancelledByCaller` where it waits; cancelling a promise calls its canceller.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Generator
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from nebula.errors.client import CancelledByCaller

if TYPE_CHECKING:
    from nebula.client.core.loop import Loop

T = TypeVar("T")
PENDING, VALUE, ERROR = range(3)


class Promise(Generic[T]):
    """A value or an error that comes later."""

    __slots__ = ("_callbacks", "_outcome", "_state", "canceller", "loop")

    def __init__(self, loop: Loop, canceller: Callable[[], object] | None = None) -> None:
        self.loop = loop
        self.canceller = canceller
        """`cancel` calls this first, then rejects the promise unless this has settled it."""
        self._state = PENDING
        self._outcome: Any = None
        self._callbacks: list[Callable[[Promise[T]], object]] | None = None

    @property
    def done(self) -> bool:
        return self._state != PENDING

    @property
    def error(self) -> BaseException | None:
        """The error that it was rejected with; None if it was not."""
        return self._outcome if self._state == ERROR else None

    def value(self) -> T:
        """The value it was resolved with. :raises BaseException: it was rejected. :raises RuntimeError: it is not settled."""
        if self._state == VALUE:
            return self._outcome
        if self._state == ERROR:
            raise self._outcome
        raise RuntimeError("the promise is not settled")

    def resolve(self, value: T) -> None:
        self._settle(VALUE, value)

    def reject(self, error: BaseException) -> None:
        self._settle(ERROR, error)

    def _settle(self, state: int, outcome: Any) -> None:
        if self._state != PENDING:
            return
        self._state, self._outcome = state, outcome
        if self._callbacks:
            for call in self._callbacks:
                self.loop.soon(call, self)
        self._callbacks = None

    def then(self, call: Callable[[Promise[T]], object]) -> None:
        """Run `call(self)` in a turn of the loop, once the promise is settled."""
        if self._state != PENDING:
            self.loop.soon(call, self)
        elif self._callbacks is None:
            self._callbacks = [call]
        else:
            self._callbacks.append(call)

    def cancel(self) -> None:
        """Stop waiting: reject the promise with `CancelledByCaller`."""
        if self._state == PENDING:
            if self.canceller is not None:
                self.canceller()
            self.reject(CancelledByCaller())

    def abandon(self, unwanted: Callable[[T], object]) -> None:
        """Nobody waits any more: cancel it or, if its value has just come, give that to `unwanted`."""
        if self._state == VALUE:
            unwanted(self._outcome)
        self.cancel()

    def __await__(self) -> Generator[Promise[T], None, T]:
        if self._state == PENDING:
            yield self
        return self.value()


class Task(Promise[T]):
    """A coroutine that runs in the loop's turns."""

    __slots__ = ("_coroutine", "_waits_for")

    def __init__(self, loop: Loop, coroutine: Coroutine[Any, None, T]) -> None:
        super().__init__(loop)
        self._coroutine = coroutine
        self._waits_for: Promise[Any] | None = None
        loop.soon(self._step, None)

    def _step(self, waited: Promise[Any] | None) -> None:
        if waited is self._waits_for and self._state == PENDING:  # otherwise it was cancelled meanwhile
            self._advance(None)

    def _advance(self, error: BaseException | None) -> None:
        try:
            awaited = self._coroutine.throw(error) if error is not None else self._coroutine.send(None)
        except StopIteration as end:
            self.resolve(end.value)
        except Exception as failed:
            self.reject(failed)
        else:
            self._waits_for = awaited
            awaited.then(self._step)

    def cancel(self) -> None:
        """Raise `CancelledByCaller` where the coroutine waits. The coroutine may still clean up."""
        if self._state == PENDING:
            self._waits_for = Promise(self.loop)  # so that the promise it waited for does not resume it
            self._advance(CancelledByCaller())
