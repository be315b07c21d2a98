"""The futures of `publish_later` in the blocking client."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future, InvalidStateError
from typing import Any

from nebula.client.core.loop import Loop
from nebula.client.core.producing.batches import Published
from nebula.errors.client import ClientError

_FUTURE_FIELDS = frozenset(vars(Future()))


class PublishFuture(Future[Published]):
    """The result of one record. If the program drops a failed future without reading it, `unheard` gets the error.

    The lock and lists of a `Future` cost more than publishing its record, and few records need them. So they are
    created at their first use. `_early` decides the race with `resolve`: whichever sets it first, to None or to
    the result, wins.
    """

    _heard = False
    _unheard: Callable[[BaseException], object] | None = None

    def __init__(self) -> None:
        pass

    def __getattr__(self, name: str) -> Any:
        if name not in _FUTURE_FIELDS:
            raise AttributeError(f"{type(self).__name__!r} object has no attribute {name!r}", name=name, obj=self)
        fields, plain = self.__dict__, Future[Published]()
        if (early := fields.setdefault("_early", None)) is not None:
            plain.set_result(early)
        for field, value in vars(plain).items():
            fields.setdefault(field, value)
        return fields[name]

    def resolve(self, result: Published) -> None:
        if self.__dict__.setdefault("_early", result) is not result:
            self._settle(self.set_result, result)

    def reject(self, error: ClientError, unheard: Callable[[BaseException], object]) -> None:
        self._unheard = unheard
        self._settle(self.set_exception, error)

    def _settle(self, settle: Callable[[Any], None], outcome: object) -> None:
        """The first outcome counts: a thread that is ending may still run a call that it has refused."""
        try:
            settle(outcome)
        except InvalidStateError:
            if self.cancelled():
                self.set_running_or_notify_cancel()  # wakes `concurrent.futures.wait`

    def result(self, timeout: float | None = None) -> Published:
        early: Published | None = self.__dict__.get("_early")
        if early is not None:
            return early
        self._heard = True
        return super().result(timeout)

    def exception(self, timeout: float | None = None) -> BaseException | None:
        self._heard = True
        return super().exception(timeout)

    def add_done_callback(self, fn: Callable[[Future[Published]], object]) -> None:
        self._heard = True
        super().add_done_callback(fn)

    def __del__(self) -> None:
        if self._unheard is not None and not self._heard and not self.cancelled():
            error = super().exception()
            if error is not None:
                self._unheard(error)


class FutureOutcomes:
    """Settles the futures of one client in order, outside the producer's own calls,
    since their callbacks may publish."""

    def __init__(
        self,
        loop: Loop,
        unheard: Callable[[BaseException], object],
        claim: Callable[[BaseException], object] = lambda _error: None,
    ) -> None:
        """`claim` is `ClientHost.claim`."""
        self.unheard, self._claim = unheard, claim
        self._loop = loop
        self._due: list[tuple[PublishFuture, Published | ClientError]] = []

    def add(self, future: PublishFuture, outcome: Published | ClientError) -> None:
        if not self._due:
            self._loop.soon(self._settle_all)
        self._due.append((future, outcome))

    def _settle_all(self) -> None:
        due, self._due = self._due, []
        for future, outcome in due:
            if isinstance(outcome, dict):
                future.resolve(outcome)
            else:
                self._claim(outcome)
                future.reject(outcome, self.unheard)


class FutureRecord:
    """The `FutureTarget` of one record: it settles a future."""

    __slots__ = ("_outcomes", "future")

    def __init__(self, outcomes: FutureOutcomes) -> None:
        self._outcomes = outcomes
        self.future = PublishFuture()

    def stored(self, _index: int, partition: int, offset: int) -> None:
        self._outcomes.add(self.future, {"partition": partition, "offset": offset})

    def failed(self, _index: int, error: ClientError) -> None:
        self._outcomes.add(self.future, error)

    def refused(self, error: ClientError) -> None:
        self.future.reject(error, self._outcomes.unheard)
