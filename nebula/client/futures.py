"""The futures of `publish_later` in the blocking client."""

import logging
from collections.abc import Callable
from concurrent.futures import Future, InvalidStateError
from typing import Any

from nebula.client.core.loop import Loop
from nebula.client.core.producing.batches import BatchTarget, Published
from nebula.client.core.producing.outputs import Output, OutputScope
from nebula.errors.client import ClientError

log = logging.getLogger("concurrent.futures")
DoneCallback = Callable[[Future[Published]], object]


class PublishFuture(Future[Published]):
    """The result of one record. It is an `Output`.

    The lock and lists of a `Future` cost more than publishing its record. So they are created only for waiting,
    cancelling and failing. Until then no lock is needed: the core sets `_offset` and then reads `_is_watched`, and the
    program does the reverse, so at least one of them sees the other.

    What the core sets for each record is in slots. Otherwise it would create the `__dict__` of each future, which is
    slow.
    """

    __slots__ = ("_offset", "_partition", "scope")

    _partition: int
    _has_fields = False
    """Whether the fields of `Future` hold the state."""
    _is_watched = False
    """Whether the future has the fields of `Future`, or `_callbacks`."""
    _callbacks: list[DoneCallback] | None = None
    """The callbacks that were added before the fields of `Future` were created."""
    _was_read = False
    error: BaseException | None = None
    was_raised = False

    def __init__(self) -> None:
        self._offset: int | None = None
        self.scope: OutputScope | None = None

    def _create_fields(self) -> None:
        self._has_fields = self._is_watched = True
        fields, plain = self.__dict__, Future[Published]()
        if (offset := fields.setdefault("_early", self._offset)) is None:  # concurrent callers must agree
            plain.add_done_callback(PublishFuture._run_callbacks)  # type: ignore[arg-type]  # it moves to `self`
        else:
            plain.set_result({"partition": self._partition, "offset": offset})
        for field, value in vars(plain).items():
            fields.setdefault(field, value)

    def _run_callbacks(self) -> None:
        while self._callbacks:
            try:
                callback = self._callbacks.pop(0)
            except IndexError:  # another thread has taken it
                return
            try:
                callback(self)
            except Exception:
                log.exception("exception calling callback for %r", self)

    def reject(self, error: ClientError) -> None:
        self.error = error
        self._settle(self.set_exception, error)

    @property
    def is_pending(self) -> bool:
        return self._offset is None and not self.done()

    @property
    def is_read(self) -> bool:
        return self._was_read or self.cancelled()

    def mark_read(self) -> None:
        self._was_read = True

    def notify(self, wake: Callable[[], object]) -> None:
        self.add_done_callback(lambda _future: wake())

    def _settle(self, settle: Callable[[Any], None], outcome: object) -> None:
        """Set the outcome unless there is one already: a thread that is ending may still run a call that it has
        refused.
        """
        try:
            settle(outcome)
        except InvalidStateError:
            if self.cancelled():
                self.set_running_or_notify_cancel()  # wakes `concurrent.futures.wait`

    def done(self) -> bool:
        return self._offset is not None if not self._has_fields else super().done()

    def cancelled(self) -> bool:
        return self._has_fields and super().cancelled()

    def result(self, timeout: float | None = None) -> Published:
        if self._offset is not None and not self._has_fields:
            return {"partition": self._partition, "offset": self._offset}
        self.exception(timeout)
        return super().result()

    def exception(self, timeout: float | None = None) -> BaseException | None:
        if self._offset is not None and not self._has_fields:
            return None
        was_read, self._was_read = self._was_read, True  # also while this waits, for the `flush` of another thread
        try:
            return super().exception(timeout)
        except BaseException:
            self._was_read = was_read
            raise

    def __repr__(self) -> str:
        was_read = self._was_read
        try:
            return super().__repr__()
        finally:
            self._was_read = was_read

    def add_done_callback(self, fn: DoneCallback) -> None:
        if self._has_fields:
            return super().add_done_callback(fn)
        self.__dict__.setdefault("_callbacks", []).append(fn)
        self._is_watched = True
        if self.done():
            self._run_callbacks()


class LazyField:
    """A field of `Future` that a `PublishFuture` does not have yet. `__getattr__` would slow down all attributes."""

    def __init__(self, name: str) -> None:
        self._name = name

    def __get__(self, future: PublishFuture | None, _owner: type) -> Any:
        if future is None:
            return self
        future._create_fields()
        return future.__dict__[self._name]


class ExceptionField(LazyField):
    """The field in which `Future` keeps its exception. Getting the exception from it counts as reading the failure,
    whichever method does so: `asyncio.wrap_future` uses a private one."""

    def __get__(self, future: PublishFuture | None, owner: type) -> Any:
        if future is None or self._name not in future.__dict__:
            return super().__get__(future, owner)
        if (error := future.__dict__[self._name]) is not None:
            future.mark_read()
        return error

    def __set__(self, future: PublishFuture, error: BaseException) -> None:
        future.__dict__[self._name] = error


_failed = Future[None]()
_failed.set_exception(Exception())
for _name, _value in vars(_failed).items():
    setattr(PublishFuture, _name, (ExceptionField if _value is _failed.exception() else LazyField)(_name))


class FutureOutcomes(BatchTarget):
    """The target of all records of one client that have futures. A record's index is its future.

    It settles them in order, outside the producer's own calls, since their callbacks may publish.
    """

    def __init__(self, loop: Loop, on_failure: Callable[[Output], object]) -> None:
        """`on_failure` is `ClientHost.note_failure`."""
        self._on_failure = on_failure
        self._loop = loop

    def stored(self, future: PublishFuture, partition: int, offset: int) -> None:
        self._loop.soon(self._resolve, [future], partition, offset)

    def stored_all(self, futures: list[PublishFuture], partition: int, base: int) -> None:
        self._loop.soon(self._resolve, futures, partition, base)

    def succeeded(self, future: PublishFuture, result: Published) -> None:
        self._loop.soon(future._settle, future.set_result, result)

    def failed(self, future: PublishFuture, error: ClientError) -> None:
        future.error = error
        self._on_failure(future)
        self._loop.soon(future.reject, error)

    @staticmethod
    def _resolve(futures: list[PublishFuture], partition: int, base: int) -> None:
        for offset, future in enumerate(futures, base):
            future._partition = partition
            future._offset = offset
            if future._is_watched:
                if future._has_fields:
                    future._settle(future.set_result, {"partition": partition, "offset": offset})
                future._run_callbacks()


class FutureRecord:
    """The `FutureTarget` of one record: it settles a future."""

    __slots__ = ("_outcomes", "future")

    def __init__(self, outcomes: FutureOutcomes, future: PublishFuture | None = None) -> None:
        self._outcomes = outcomes
        self.future = future or PublishFuture()

    @property
    def output(self) -> Output:
        return self.future

    def stored(self, _index: int, partition: int, offset: int) -> None:
        self._outcomes.stored(self.future, partition, offset)

    def succeeded(self, _index: int, result: Published) -> None:
        self._outcomes.succeeded(self.future, result)

    def failed(self, _index: int, error: ClientError) -> None:
        self._outcomes.failed(self.future, error)

    def refused(self, error: ClientError) -> None:
        self.future.reject(error)
